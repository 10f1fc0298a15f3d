//! Builds an earlier Holdfast release from Git history, as the starting point of the upgrade fault.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::drill::Context;
use crate::drill::site::Site;
use crate::progress::ProgressStep;
use crate::{cargo, deploy, paths, sh};

const COMMIT: &str = "49e2521eda33a5c392be084569827304c3aacefb";
/// Environment variable with a directory that contains that commit's operator and mover.
const PREBUILT: &str = "HOLDFAST_PREBUILT_PREVIOUS";

/// Fails if the upgrade cannot be tested in this checkout.
pub fn ensure_available(workspace: &Path) -> Result<()> {
    ensure!(
        sh::succeeds(sh::cmd("git", ["cat-file", "-e", COMMIT]).current_dir(workspace)),
        "the earlier release is not in this clone: run `git fetch --unshallow`"
    );
    ensure!(
        std::env::var_os("HOLDFAST_PREBUILT").is_none() || std::env::var_os(PREBUILT).is_some(),
        "HOLDFAST_PREBUILT has no earlier release: also set {PREBUILT}"
    );
    Ok(())
}

/// Installs the earlier release with its own chart.
pub fn install(context: &Context, site: &Site<'_>) -> Result<()> {
    // Outside the checkout, so that cargo does not read the present configuration.
    let export = tempfile::tempdir()?;
    let source = export.path();
    let archive = export.path().join("source.tar");
    let mut git = sh::cmd("git", ["archive", COMMIT, "--output"]);
    sh::run(
        "export the earlier release",
        git.arg(&archive).current_dir(&context.workspace),
    )?;
    sh::run(
        "unpack the earlier release",
        sh::cmd("tar", ["-xf"]).arg(&archive).current_dir(source),
    )?;
    let directory = match std::env::var_os(PREBUILT) {
        Some(directory) => directory.into(),
        None => build(source)?,
    };
    let programs = deploy::PACKAGES.map(|name| directory.join(name));
    let images = deploy::package_images(source, "localhost/previous", &programs)?;
    deploy::load(&site.running, &images)?;
    let chart = source.join("charts/holdfast");
    deploy::install_chart(
        &context.workspace,
        &chart,
        &site.running.kubeconfig(),
        &images,
        &[],
    )
}

/// Returns the directory of the cached binaries.
fn build(source: &Path) -> Result<PathBuf> {
    let cached = paths::cache()?.join(format!("bin/holdfast/{COMMIT}"));
    if cached.exists() {
        return Ok(cached);
    }
    let step = ProgressStep::start("building the earlier release");
    let mut cargo = cargo::command();
    cargo
        .args([
            "build",
            "--locked",
            "--target-dir=target",
            "--config=profile.dev.debug=false",
        ])
        .args(deploy::PACKAGES.map(|name| format!("--package={name}")))
        .current_dir(source);
    sh::run_streaming("build the earlier release", &mut cargo, |line| {
        step.note(line.trim())
    })?;
    let partial = cached.with_extension("partial");
    fs::create_dir_all(&partial)?;
    for name in deploy::PACKAGES {
        fs::copy(source.join("target/debug").join(name), partial.join(name))?;
    }
    fs::rename(partial, &cached)?;
    step.done("built");
    Ok(cached)
}
