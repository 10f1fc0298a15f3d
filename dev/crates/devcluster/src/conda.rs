//! Downloads prebuilt tools from conda-forge with micromamba into the tool cache.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::binaries::{component_dir, populate};
use crate::paths;
use crate::progress::{ProgressStep, print_line};
use crate::sh::{cmd, run, which};

/// The shell command that installs micromamba for the current user.
pub const INSTALL: &str = "bash <(curl -L https://micro.mamba.pm/install.sh)";

/// Whether micromamba is installed.
pub fn is_available() -> bool {
    micromamba().is_some()
}

/// The installer defines a shell function and `MAMBA_EXE`, but does not add the program to `PATH`.
fn micromamba() -> Option<PathBuf> {
    which("micromamba").or_else(|| which(&std::env::var("MAMBA_EXE").ok()?))
}

/// Gives micromamba a home directory in the cache, because it writes there. The user's settings, such as mirrors, apply.
fn environment() -> Result<Vec<(&'static str, PathBuf)>> {
    let home = paths::cache()?.join("mamba");
    let mut environment = vec![("MAMBA_ROOT_PREFIX", home.join("root")), ("HOME", home)];
    for (name, file) in [("CONDARC", ".condarc"), ("MAMBARC", ".mambarc")] {
        let file = std::env::home_dir().unwrap_or_default().join(file);
        if file.exists() && std::env::var_os(name).is_none() {
            environment.push((name, file));
        }
    }
    Ok(environment)
}

/// Returns the cache directory containing `binaries`, taken from `version` of the conda `packages`.
///
/// Returns `None` if micromamba is missing or the download fails, so that the caller can build from source.
pub fn fetch(
    component: &str,
    version: &str,
    packages: &[&str],
    binaries: &[&str],
) -> Result<Option<PathBuf>> {
    fetch_from("bin", component, version, packages, binaries)
}

/// Like [`fetch`], for the files or directories `entries` in the directory `parent` of the packages.
pub fn fetch_from(
    parent: &str,
    component: &str,
    version: &str,
    packages: &[&str],
    entries: &[&str],
) -> Result<Option<PathBuf>> {
    let dir = component_dir(component, version)?;
    if entries.iter().all(|entry| dir.join(entry).exists()) {
        return Ok(Some(dir));
    }
    let Some(micromamba) = micromamba() else {
        return Ok(None);
    };
    let step = ProgressStep::start(format!("{component} {version}"));
    let download = populate(&dir, entries, |staging| {
        let prefix = staging.join("prefix");
        // These binaries link only against system libraries.
        let mut command = cmd(&micromamba, ["create", "--yes", "--no-deps"]);
        command
            .envs(environment()?)
            .args(["--override-channels", "--channel=conda-forge"])
            .args(packages.iter().map(|package| format!("{package}={version}")))
            .arg("--prefix")
            .arg(&prefix);
        run(&format!("download {component} from conda-forge"), &mut command)?;
        entries.iter().try_for_each(|entry| {
            fs::rename(prefix.join(parent).join(entry), staging.join(entry))
                .with_context(|| format!("the conda-forge package of {component} does not contain {entry}"))
        })
    });
    if let Err(error) = download {
        print_line(format!("warning: {error:#}"));
        return Ok(None);
    }
    step.done("downloaded from conda-forge");
    Ok(Some(dir))
}
