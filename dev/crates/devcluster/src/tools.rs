//! Provides kopia, and the tools for documentation, linting, benchmarks and releases. Those are fixed versions from
//! conda-forge, or else on `PATH`.

use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::{Context as _, Result, ensure};

use crate::{DownloadFailed, binaries, conda, paths, sh};

const VERSIONS: [(&str, &str); 6] = [
    ("actionlint", "1.7.12"),
    ("cargo-deny", "0.19.0"),
    ("crane", "0.21.6"),
    ("mdbook", "0.5.2"),
    ("mdbook-mermaid", "0.17.0"),
    ("restic", "0.18.1"),
];

/// The path of a tool, downloading it on first use. Fails if it is unavailable.
pub fn find(name: &str) -> Result<PathBuf> {
    let (_, version) = VERSIONS
        .iter()
        .find(|(known, _)| *known == name)
        .context("unknown tool")?;
    conda::fetch(name, version, &[name], &[name])?
        .map(|directory| directory.join(name))
        .or_else(|| sh::which(name))
        .with_context(|| {
            format!(
                "{name} is not on PATH: install {name} {version}, or install micromamba to have it downloaded"
            )
        })
}

/// The absolute path of kopia: `KOPIA_BIN`, or else a build of `dev/kopia` in the tool cache. The first build takes minutes.
///
/// # Errors
/// If kopia cannot be downloaded or does not compile.
pub fn kopia() -> Result<PathBuf> {
    Ok(try_kopia()??)
}

/// Like [`kopia`], for callers that continue without kopia if it cannot be downloaded, which is the inner error.
///
/// # Errors
/// If kopia does not compile, or `KOPIA_BIN` names no program.
pub fn try_kopia() -> Result<Result<PathBuf, DownloadFailed>> {
    // All steps of a command get the same answer, and only the first waits for an unreachable server.
    static FAILURE: OnceLock<DownloadFailed> = OnceLock::new();

    if let Ok(name) = std::env::var("KOPIA_BIN")
        && !name.is_empty()
    {
        let path = std::path::absolute(&name)?;
        ensure!(
            path.is_file(),
            "KOPIA_BIN is {name}, which is not a file: set it to the path of kopia, or unset it to have kopia built"
        );
        return Ok(Ok(path));
    }
    if let Some(failure) = FAILURE.get() {
        return Ok(Err(failure.clone()));
    }

    match binaries::kopia(&paths::workspace()?) {
        Ok(path) => Ok(Ok(path)),
        Err(error) => {
            let failure: DownloadFailed = error.downcast()?;
            Ok(Err(FAILURE.get_or_init(|| failure).clone()))
        }
    }
}
