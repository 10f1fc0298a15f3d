//! Checks that the tests and golden files cited in `docs/reference/manifests.md` exist, and that the page
//! cites every golden file of the manifest tests.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, bail};

use super::fields::exists;
use crate::generate::manifests::{EVIDENCE, Evidence, STORED};

/// File name prefix of the manifest tests' golden files.
const OF_MANIFESTS: &str = "wave__manifests__";

/// Fails on missing or uncited evidence.
pub fn manifest_evidence_exists(workspace: &Path) -> Result<()> {
    compare(workspace, EVIDENCE.iter().map(|(_, evidence)| *evidence))
}

fn compare(workspace: &Path, evidence: impl Iterator<Item = Evidence>) -> Result<()> {
    let directory = workspace.join(STORED);
    let mut stored = BTreeSet::new();
    for entry in fs::read_dir(&directory).with_context(|| format!("{STORED} cannot be read"))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.starts_with(OF_MANIFESTS) {
            stored.insert(name);
        }
    }
    let mut named = BTreeSet::new();
    for evidence in evidence {
        match evidence {
            Evidence::OnCluster(test) => exists(workspace, test)?,
            Evidence::Stored(file) => {
                if !stored.contains(file) {
                    bail!(
                        "{STORED}/{file} is missing: run the operator's tests and review the golden \
                         files they write"
                    );
                }
                named.insert(file.to_owned());
            }
        }
    }
    let uncited: Vec<&String> = stored.difference(&named).collect();
    if !uncited.is_empty() {
        bail!("{STORED} has {uncited:?}, which no manifest names");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_uncited_evidence_is_reported() {
        let root = tempfile::tempdir().expect("a directory");
        let stored = root.path().join(STORED);
        fs::create_dir_all(&stored).expect("made");
        for file in ["wave__manifests__1.snap", "wave__others__1.snap"] {
            fs::write(stored.join(file), "").expect("written");
        }
        let check =
            |evidence: &[Evidence]| compare(root.path(), evidence.iter().copied()).map_err(|e| e.to_string());
        assert_eq!(check(&[Evidence::Stored("wave__manifests__1.snap")]), Ok(()));
        let error = check(&[
            Evidence::Stored("wave__manifests__1.snap"),
            Evidence::Stored("wave__manifests__2.snap"),
        ])
        .expect_err("two is not there");
        assert!(error.contains("manifests__2.snap"), "{error}");
        let error = check(&[]).expect_err("one is not named");
        assert!(error.contains("wave__manifests__1.snap"), "{error}");
        assert!(
            check(&[
                Evidence::Stored("wave__manifests__1.snap"),
                Evidence::OnCluster("none.rs::test")
            ])
            .is_err()
        );
    }
}
