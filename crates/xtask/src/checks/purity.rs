//! Checks that `holdfast-core` performs no I/O and reads no clock, and that neither it nor `holdfast-api`
//! depends on a Kubernetes client or async runtime (`docs/design.md` section 2).

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use super::cargo;
use crate::sh;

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

/// Rust paths that read a clock or perform I/O.
const IMPURE_PATHS: &[&str] = &[
    "Timestamp::now",
    "Zoned::now",
    "TimeZone::system",
    "SystemTime",
    "Instant",
    "UNIX_EPOCH.elapsed",
    "std::env",
    "std::fs",
    "std::net",
    "std::process",
    "std::thread",
];

/// Fails if `holdfast-core` has a forbidden dependency, reads a clock or performs I/O.
pub fn core_is_pure(workspace: &Path) -> Result<()> {
    no_such_dependency(workspace, "holdfast-core", NOT_IN_CORE)?;
    let directory = workspace.join("crates/core/src");
    let mut found = Vec::new();
    let mut files = Vec::new();
    sources(&directory, &mut files)?;
    if files.is_empty() {
        bail!("{} has no source to check", directory.display());
    }
    for file in files {
        let text = fs::read_to_string(&file)?;
        let relative = file.strip_prefix(workspace).unwrap_or(&file).display();
        found.extend(
            impure_uses(&text)
                .into_iter()
                .map(|(line, item)| format!("{relative}:{line} uses {item}")),
        );
    }
    if !found.is_empty() {
        bail!(
            "holdfast-core must not read clocks, files, the network or the environment: {}; pass the \
             value as an argument",
            found.join(", ")
        );
    }
    Ok(())
}

/// Fails if `holdfast-api` depends on a client or runtime.
pub fn api_has_no_client(workspace: &Path) -> Result<()> {
    no_such_dependency(workspace, "holdfast-api", NOT_IN_API)
}

pub(super) fn no_such_dependency(workspace: &Path, package: &str, forbidden: &[&str]) -> Result<()> {
    let tree = sh::run(
        &format!("list the dependencies of {package}"),
        cargo()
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

/// Line number and path of each impure call in `source`, ignoring comments.
fn impure_uses(source: &str) -> Vec<(usize, &'static str)> {
    let mut found = Vec::new();
    for (number, line) in source.lines().enumerate() {
        let code = line.split("//").next().unwrap_or_default();
        for item in IMPURE_PATHS {
            if contains_path(code, item) {
                found.push((number + 1, *item));
            }
        }
    }
    found
}

/// Whether `item` occurs in `code` other than as part of a longer identifier.
fn contains_path(code: &str, item: &str) -> bool {
    let part = |c: char| c.is_alphanumeric() || c == '_';
    code.match_indices(item).any(|(start, _)| {
        let before = code[..start].chars().next_back();
        let after = code[start + item.len()..].chars().next();
        !before.is_some_and(part) && !after.is_some_and(part)
    })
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
    fn clock_reads_are_reported_with_line_numbers() {
        let bad = "use jiff::Timestamp;\nfn f() -> Timestamp {\n    Timestamp::now()\n}\n\
                   let t = std::time::Instant::now();\nuse std::time::{Duration, SystemTime};\n";
        assert_eq!(
            impure_uses(bad),
            [(3, "Timestamp::now"), (5, "Instant"), (6, "SystemTime")]
        );
    }

    #[test]
    fn comments_and_longer_identifiers_are_ignored() {
        let good = "// Instant and SystemTime are not for here\nlet instantly = InstantNoodles::new();\n\
                    /// never calls Timestamp::now\nfn at(now: Timestamp) {}\n";
        assert_eq!(impure_uses(good), []);
    }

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

    #[test]
    fn subdirectories_are_searched() {
        let directory = tempfile::tempdir().expect("a directory");
        let inner = directory.path().join("deletion");
        fs::create_dir_all(&inner).expect("made");
        fs::write(inner.join("wave.rs"), "let now = Timestamp::now();").expect("written");
        let mut files = Vec::new();
        sources(directory.path(), &mut files).expect("read");
        assert_eq!(files.len(), 1);
        let text = fs::read_to_string(&files[0]).expect("read");
        assert_eq!(impure_uses(&text), [(1, "Timestamp::now")]);
    }
}
