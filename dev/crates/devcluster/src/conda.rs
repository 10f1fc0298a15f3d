//! Downloads prebuilt tools from conda-forge with micromamba into the tool cache.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::binaries::{component_dir, populate};
use crate::progress::{ProgressStep, print_line};
use crate::sh::{available, cmd, run};

/// Returns the cache directory containing `binaries`, taken from `version` of the conda `packages`.
///
/// Returns `None` if micromamba is missing or the download fails, so that the caller can build from source.
pub fn fetch(
    component: &str,
    version: &str,
    packages: &[&str],
    binaries: &[&str],
) -> Result<Option<PathBuf>> {
    let dir = component_dir(component, version)?;
    if binaries.iter().all(|binary| dir.join(binary).exists()) {
        return Ok(Some(dir));
    }
    if !available("micromamba") {
        return Ok(None);
    }
    let step = ProgressStep::start(format!("{component} {version}"));
    let download = populate(&dir, binaries, |staging| {
        let prefix = staging.join("prefix");
        // These binaries link only against system libraries.
        let mut command = cmd("micromamba", ["create", "--yes", "--quiet", "--no-deps"]);
        command
            .args(["--override-channels", "--channel=conda-forge"])
            .args(packages.iter().map(|package| format!("{package}={version}")))
            .arg("--prefix")
            .arg(&prefix);
        run(&format!("download {component} from conda-forge"), &mut command)?;
        binaries.iter().try_for_each(|binary| {
            fs::rename(prefix.join("bin").join(binary), staging.join(binary))
                .with_context(|| format!("the conda-forge package of {component} does not contain {binary}"))
        })
    });
    if let Err(error) = download {
        print_line(format!("warning: {error:#}"));
        return Ok(None);
    }
    step.done("downloaded from conda-forge");
    Ok(Some(dir))
}
