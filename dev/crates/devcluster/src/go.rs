//! Provides the Go toolchain that builds the modules under `dev/`: the installed one if it is new enough, and otherwise
//! one from conda-forge.

use std::ffi::OsStr;
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context as _, Result};

use crate::conda;
use crate::sh::{cmd, run};

/// The newest Go that conda-forge has. It downloads the version that a module requires.
const PREBUILT: &str = "1.26.3";

/// Whether a usable Go is installed, or micromamba is there to download one.
pub fn is_available() -> bool {
    is_installed() || conda::is_available()
}

/// A `go` command with `args`, which builds static programs. Downloads Go on first use, if necessary.
///
/// # Errors
/// If no usable Go is installed and conda-forge cannot provide one.
pub fn command<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> Result<Command> {
    let mut command = if is_installed() {
        cmd("go", args)
    } else {
        let root = conda::fetch_from("", "go", PREBUILT, &["go"], &["go"])?
            .context(
                "Go 1.27 or newer is not in PATH, and cannot be downloaded from conda-forge: install Go, or check that \
                 micromamba works",
            )?
            .join("go");
        let mut command = cmd(root.join("bin/go"), args);
        // The user's GOROOT would belong to an older Go.
        command.env("GOROOT", root).env("GOTOOLCHAIN", "auto");
        command
    };

    command.env("CGO_ENABLED", "0").env("GOWORK", "off");
    Ok(command)
}

/// Whether Go is in `PATH`, and either is new enough for the modules in `dev/` or can download a version that is.
fn is_installed() -> bool {
    static INSTALLED: LazyLock<bool> = LazyLock::new(|| {
        run("query Go", &mut cmd("go", ["env", "GOVERSION", "GOTOOLCHAIN"])).is_ok_and(|env| is_usable(&env))
    });
    *INSTALLED
}

/// `env` has the values of `GOVERSION` and `GOTOOLCHAIN`. The latter is empty before Go 1.21.
fn is_usable(env: &str) -> bool {
    let minor = env
        .split(|c: char| !c.is_ascii_digit())
        .filter(|part| !part.is_empty())
        .nth(1);
    minor
        .and_then(|minor| minor.parse::<u32>().ok())
        .is_some_and(|minor| minor >= 27)
        || env.trim_end().ends_with("auto")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_go_is_usable_only_if_it_downloads_toolchains() {
        assert!(is_usable("go1.27.5\nlocal\n") && is_usable("go1.22.2\nauto\n"));
        assert!(!is_usable("go1.19.8\n\n") && !is_usable("go1.26.8\nlocal\n"));
    }
}
