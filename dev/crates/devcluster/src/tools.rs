//! Finds the tools for documentation, linting, benchmarks and releases: fixed versions from conda-forge, or else
//! on `PATH`.

use std::path::PathBuf;

use anyhow::{Context as _, Result};

use crate::{conda, sh};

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

/// The absolute path of kopia: `KOPIA_BIN`, or else `kopia` in `PATH`, as the mover finds it.
///
/// # Errors
/// If kopia is not installed. It is never downloaded.
pub fn kopia() -> Result<PathBuf> {
    let path = std::env::var_os("KOPIA_BIN")
        .filter(|path| !path.is_empty())
        .map(PathBuf::from)
        .or_else(|| sh::which("kopia"))
        .context("kopia is not installed: add it to PATH, or set KOPIA_BIN to its path")?;
    Ok(std::path::absolute(path)?)
}
