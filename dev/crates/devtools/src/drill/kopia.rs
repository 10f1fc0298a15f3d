//! Runs the kopia CLI on the host, to write and inspect repositories without any Holdfast code.

use std::collections::BTreeSet;

use anyhow::Result;
use serde_json::Value;

use super::{Context, items, s3, text};
use crate::sh;

/// A connection to a repository.
pub struct Kopia<'a> {
    context: &'a Context,
    home: tempfile::TempDir,
}

impl<'a> Kopia<'a> {
    /// Creates a repository at `location`, given as kopia arguments.
    pub fn create(context: &'a Context, location: &[String]) -> Result<Self> {
        Self::open(context, &["create"], location)
    }

    /// Connects read-only.
    pub fn connect(context: &'a Context, location: &[String]) -> Result<Self> {
        Self::open(context, &["connect", "--readonly"], location)
    }

    fn open(context: &'a Context, verb: &[&str], location: &[String]) -> Result<Self> {
        let kopia = Self {
            context,
            home: tempfile::tempdir()?,
        };
        let location: Vec<&str> = location.iter().map(String::as_str).collect();
        // Without a cache, every listing is current.
        kopia.run(&[&["repository"], verb, &location, &["--content-cache-size-mb=0"]].concat())?;
        Ok(kopia)
    }

    pub fn run(&self, args: &[&str]) -> Result<String> {
        let mut command = sh::cmd(&self.context.kopia, args);
        command
            .env_clear()
            .envs(s3::CREDENTIALS)
            .env("HOME", self.home.path())
            .env("KOPIA_CHECK_FOR_UPDATES", "false");
        sh::run("run kopia", &mut command)
    }

    pub fn json(&self, args: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&[args, &["--json"]].concat())?)?)
    }

    /// The IDs of the snapshots whose cluster tag satisfies `wanted`. A missing tag is empty.
    pub fn ids(&self, wanted: impl Fn(&str) -> bool) -> Result<BTreeSet<String>> {
        let all = self.json(&["snapshot", "list", "--all"])?;
        let selected = items(&all)
            .iter()
            .filter(|s| wanted(text(&s["tags"]["tag:holdfast-cluster"])));
        Ok(selected.map(|s| text(&s["id"]).to_owned()).collect())
    }
}
