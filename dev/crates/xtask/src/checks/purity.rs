//! Checks that `holdfast-core`, `holdfast-api` and xtask do not depend on a Kubernetes client or async runtime.
//!
//! `crates/core/clippy.toml` forbids clocks and I/O through the standard library.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::{cargo, sh};

/// Forbidden dependencies of `holdfast-core`.
const NOT_IN_CORE: &[&str] = &[
    "axum",
    "hyper",
    "k8s-openapi",
    "kube",
    "kube-client",
    "kube-core",
    "kube-runtime",
    "reqwest",
    "rustls",
    "tokio",
];

/// Forbidden dependencies of `holdfast-api`.
const NOT_IN_API: &[&str] = &[
    "hyper",
    "kube-client",
    "kube-runtime",
    "reqwest",
    "rustls",
    "tokio",
];

/// Fails if `holdfast-core` has a forbidden dependency.
pub fn core_is_pure(workspace: &Path) -> Result<()> {
    no_such_dependency(workspace, "holdfast-core", NOT_IN_CORE)
}

/// Fails if `holdfast-api` or `holdfast-quota-core` depends on a client or runtime.
pub fn api_has_no_client(workspace: &Path) -> Result<()> {
    no_such_dependency(workspace, "holdfast-api", NOT_IN_API)?;
    no_such_dependency(workspace, "holdfast-quota-core", NOT_IN_API)
}

/// Fails if xtask depends on a crate that would delay every command.
pub fn xtask_is_small(workspace: &Path) -> Result<()> {
    no_such_dependency(workspace, "xtask", &[NOT_IN_CORE, &["holdfast-core"]].concat())
}

pub(super) fn no_such_dependency(workspace: &Path, package: &str, forbidden: &[&str]) -> Result<()> {
    let tree = sh::run(
        &format!("list the dependencies of {package}"),
        cargo::command()
            .args([
                "tree",
                "--package",
                package,
                "--edges=normal,build",
                "--prefix=none",
                "--format={p}",
            ])
            .current_dir(workspace),
    )?;
    let found = forbidden_in(&tree, forbidden);
    if !found.is_empty() {
        bail!(
            "{package} must not depend on {}: trace it with `cargo tree -p {package} -i {}` and move \
             the code that needs it to another crate",
            found.join(", "),
            found[0]
        );
    }
    Ok(())
}

/// The forbidden packages that `cargo tree` named in `tree`.
fn forbidden_in<'a>(tree: &str, forbidden: &[&'a str]) -> Vec<&'a str> {
    let names: Vec<&str> = tree.lines().filter_map(|line| line.split(' ').next()).collect();
    forbidden
        .iter()
        .filter(|name| names.contains(name))
        .copied()
        .collect()
}

/// Collects the Rust files below `directory`.
pub(super) fn sources(directory: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    let entries =
        fs::read_dir(directory).with_context(|| format!("{} cannot be read", directory.display()))?;
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() {
            sources(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_dependencies_are_found() {
        let tree =
            "holdfast-core v0.1.0 (/x)\ntokio v1.54.1\ntokio-util v0.7.1\nkube v5.0.0\nserde v1.0.229 (*)\n";
        assert_eq!(forbidden_in(tree, NOT_IN_CORE), ["kube", "tokio"]);
        assert_eq!(
            forbidden_in("jiff v0.2.46\ntokio-util v0.7.1\n", NOT_IN_CORE),
            [""; 0]
        );
    }
}
