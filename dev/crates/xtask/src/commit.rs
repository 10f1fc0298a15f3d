//! Builds Holdfast's programs as of an earlier commit, for tests of upgrades and of stored formats.
//!
//! The sources and programs stay in the tool cache, so each commit is built once.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::deploy::{self, Images};
use crate::progress::ProgressStep;
use crate::sh::{self, cmd};
use crate::{cargo, paths};

/// The commit that defines the first format of stored data (`docs/compatibility.md#stored-data`).
pub const FORMAT_1: &str = "da8cae82";

/// In the order that [`deploy::package_images`] expects.
const PROGRAMS: [&str; 3] = [deploy::PACKAGES[0], deploy::PACKAGES[1], "kubectl-holdfast"];

/// The files and debug builds of a commit.
#[derive(Debug)]
pub struct Commit {
    /// A directory with the commit's files.
    pub source: PathBuf,
    /// A directory with the operator, the mover and the plugin.
    pub programs: PathBuf,
}

impl Commit {
    /// Exports and builds a commit of the checkout at `workspace`, unless it is cached.
    ///
    /// # Errors
    /// If the checkout's history lacks the commit, or the build fails.
    pub fn build(workspace: &Path, revision: &str) -> Result<Self> {
        let mut resolve = cmd("git", ["rev-parse", "--verify", "--end-of-options"]);
        resolve
            .arg(format!("{revision}^{{commit}}"))
            .current_dir(workspace);
        let id = sh::run("find the commit", &mut resolve)
            .with_context(|| format!("{revision} is not in this checkout: run `git fetch --unshallow`"))?;

        let cache = paths::cache()?.join("commits");
        let directory = cache.join(id.trim());
        fs::create_dir_all(&cache)?;
        let lock = fs::File::create(directory.with_extension("lock"))?;
        lock.lock()?;

        if !directory.exists() {
            let step = ProgressStep::start(format!("building {revision}"));
            let unfinished = directory.with_extension("unfinished");
            // An interrupted build leaves gigabytes here.
            if unfinished.exists() {
                fs::remove_dir_all(&unfinished)?;
            }
            export(workspace, id.trim(), &unfinished.join("src"))?;
            compile(workspace, &unfinished, &step)?;
            fs::rename(unfinished, &directory)?;
            step.done("built");
        }

        Ok(Self {
            source: directory.join("src"),
            programs: directory.join("bin"),
        })
    }

    /// Builds the images `<prefix>/holdfast-{operator,mover}`. Their tags are hashes of their contents.
    pub fn images(&self, prefix: &str) -> Result<Images> {
        let programs = PROGRAMS.map(|name| self.programs.join(name));
        deploy::package_images(&self.programs.with_file_name("images"), prefix, &programs)
    }
}

fn export(workspace: &Path, id: &str, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    let archive = tempfile::NamedTempFile::new()?;
    let mut git = cmd("git", ["archive", id, "--output"]);
    sh::run(
        "export the commit",
        git.arg(archive.path()).current_dir(workspace),
    )?;
    sh::run(
        "unpack the commit",
        cmd("tar", ["-xf"]).arg(archive.path()).current_dir(to),
    )
    .map(drop)
}

/// Builds `directory/src` into `directory/bin`.
///
/// Cargo names a workspace's artifacts alike in every checkout, and judges them by modification times. In a shared target
/// directory, either checkout could therefore run the other's code. The build gets copies of the dependencies instead.
fn compile(workspace: &Path, directory: &Path, step: &ProgressStep) -> Result<()> {
    let target = directory.join("target");
    step.note("copying compiled dependencies");
    let copies = target.join("debug");
    fs::create_dir_all(&copies)?;
    let compiled = workspace.join("target/debug");
    let artifacts = dependency_artifacts(&compiled, &fs::read_to_string(workspace.join("Cargo.lock"))?);
    for batch in artifacts.chunks(500) {
        let mut copy = cmd("cp", ["--archive", "--parents", "--reflink=auto"]);
        sh::run(
            "copy compiled dependencies",
            copy.args(batch).arg(&copies).current_dir(&compiled),
        )?;
    }

    let target_dir = format!("--target-dir={}", target.display());
    let build_dir = format!("--config=build.build-dir={target:?}");
    let args = [
        "--locked",
        "--config=build.incremental=false",
        &target_dir,
        &build_dir,
    ];
    let built = cargo::build(&directory.join("src"), step, &PROGRAMS, &args)?;

    fs::create_dir(directory.join("bin"))?;
    for (name, program) in PROGRAMS.into_iter().zip(built) {
        fs::rename(program, directory.join("bin").join(name))?;
    }
    Ok(fs::remove_dir_all(target)?)
}

/// The paths in `compiled` that belong to packages from a registry, whose sources never change.
fn dependency_artifacts(compiled: &Path, lockfile: &str) -> Vec<PathBuf> {
    let packages: BTreeSet<&str> = lockfile
        .split("[[package]]")
        .filter(|package| package.contains("\nsource = \"registry+"))
        .filter_map(|package| package.split('"').nth(1))
        .collect();
    let paths = packages
        .into_iter()
        .map(|package| Path::new("build").join(package));
    paths.filter(|path| compiled.join(path).exists()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_artifact_of_the_workspace_is_shared() -> Result<()> {
        let lockfile = "[[package]]\nname = \"holdfast-core\"\n\n[[package]]\nname = \"md-5\"\nsource = \"registry+x\"\n";
        let (shared, own) = (["build/md-5"], ["build/holdfast-core"]);

        let compiled = tempfile::tempdir()?;
        for path in shared.iter().chain(&own) {
            fs::create_dir_all(compiled.path().join(path))?;
        }
        assert_eq!(
            dependency_artifacts(compiled.path(), lockfile),
            shared.map(Path::new)
        );
        Ok(())
    }
}
