//! Runs the real kopia CLI as an independent client of a test repository.

use holdfast_engine::kopia::Kopia;
use std::path::{Path, PathBuf};
use std::process::Command;

pub const PASSWORD: &str = "correct horse battery staple";

pub fn binary() -> PathBuf {
    holdfast_devcluster::tools::kopia().unwrap()
}

/// The Kopia engine with its default settings.
pub fn kopia() -> Kopia {
    Kopia {
        binary: Some(binary()),
        ..Kopia::default()
    }
}

/// A kopia client with its own config and cache.
pub struct KopiaCli<'a> {
    binary: &'a Path,
    home: tempfile::TempDir,
}

impl<'a> KopiaCli<'a> {
    pub fn at(binary: &'a Path, repository: &Path) -> Self {
        let home = tempfile::tempdir().unwrap();
        let cli = Self { binary, home };
        cli.ok(&[
            "repository",
            "connect",
            "filesystem",
            "--max-list-cache-duration=0s",
            "--path",
            repository.to_str().unwrap(),
        ]);
        cli
    }

    pub fn ok(&self, arguments: &[&str]) -> String {
        let output = Command::new(self.binary)
            .env("KOPIA_PASSWORD", PASSWORD)
            .env("KOPIA_CONFIG_PATH", self.home.path().join("config"))
            .env("KOPIA_CACHE_DIRECTORY", self.home.path().join("cache"))
            .env("KOPIA_LOG_DIR", self.home.path().join("logs"))
            .env("KOPIA_CHECK_FOR_UPDATES", "false")
            .env("KOPIA_PERSIST_CREDENTIALS_ON_CONNECT", "false")
            .args(["--no-progress", "--no-auto-maintenance"])
            .args(arguments)
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {stderr}");
        String::from_utf8(output.stdout).unwrap()
    }
}
