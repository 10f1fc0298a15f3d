//! Lists, checks and reads a drill's repository with the restic or kopia CLI, without any Holdfast code.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use holdfast_e2e::objects;
use serde_json::Value;

use crate::drill::kopia::Kopia;
use crate::drill::s3::S3;
use crate::drill::{Context, items, text};
use crate::{cluster, sh};

/// The name of the only Kopia repository and of its bucket.
pub const KOPIA: &str = "kopia";

pub enum Repository<'a> {
    Kopia(Kopia<'a>),
    Restic(PathBuf),
}

impl<'a> Repository<'a> {
    pub fn open(context: &'a Context, storage: &S3, name: &str) -> Result<Self> {
        Ok(if name == KOPIA {
            Self::Kopia(Kopia::connect(context, &storage.bucket(name)?)?)
        } else {
            Self::Restic(storage.directory.join(name))
        })
    }

    pub fn ids(&self) -> Result<BTreeSet<String>> {
        match self {
            Self::Kopia(kopia) => kopia.ids(|_| true),
            Self::Restic(directory) => {
                let list: Value = serde_json::from_str(&restic(directory, &["snapshots", "--json"])?)?;
                Ok(items(&list).iter().map(|s| text(&s["id"]).to_owned()).collect())
            }
        }
    }

    /// Runs the engine's integrity check on all data.
    pub fn check(&self) -> Result<()> {
        match self {
            Self::Kopia(kopia) => {
                kopia.run(&["content", "verify", "--full"])?;
                kopia
                    .run(&["snapshot", "verify", "--verify-files-percent=100"])
                    .map(drop)
            }
            Self::Restic(directory) => restic(directory, &["check", "--read-data"]).map(drop),
        }
    }

    /// The content of the snapshot's only file.
    pub fn read(&self, id: &str) -> Result<Vec<u8>> {
        let target = tempfile::tempdir()?;
        let path = target.path().to_string_lossy();
        match self {
            Self::Kopia(kopia) => kopia.run(&["snapshot", "restore", id, &path])?,
            Self::Restic(directory) => restic(directory, &["restore", id, "--target", &path])?,
        };
        only_file(target.path())
    }
}

fn restic(directory: &Path, args: &[&str]) -> Result<String> {
    let mut command = sh::cmd(cluster::restic()?, ["--no-lock", "--no-cache", "--repo"]);
    sh::run(
        "run restic",
        command
            .arg(directory)
            .args(args)
            .env("RESTIC_PASSWORD", objects::PASSWORD),
    )
}

/// Reads the only file under `path`. Fails if there is anything else, such as the remains of an interrupted restore.
pub fn only_file(path: &Path) -> Result<Vec<u8>> {
    if path.is_file() {
        return Ok(fs::read(path)?);
    }
    let entries = fs::read_dir(path)?.collect::<Result<Vec<_>, _>>()?;
    ensure!(
        entries.len() == 1,
        "expected one entry in {}, found {entries:?}",
        path.display()
    );
    only_file(&entries[0].path())
}
