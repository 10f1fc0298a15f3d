//! `cargo xtask dist`: writes the release files to `target/dist`, by building them for this host's platform or by
//! merging the builds of several platforms. Publishes nothing. The release images come from the Dockerfile.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::progress::{ProgressStep, print_line};
use crate::sh::{self, cmd};
use crate::{cluster, deploy, paths};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const PLUGIN: &str = "kubectl-holdfast";
/// krew requires the manifest to be named after the plugin.
const KREW_MANIFEST: &str = "holdfast.yaml";
const SUMS: &str = "SHA256SUMS";

/// Arguments of `cargo xtask dist`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Registry and path where you will publish the images. The chart defaults to PREFIX/holdfast-*:VERSION.
    #[arg(long, value_name = "PREFIX")]
    image_prefix: Option<String>,
    /// URL of the directory where you will publish the files. Adds a krew manifest for the plugin archives.
    #[arg(long, value_name = "URL")]
    download_url: Option<String>,
    /// Build nothing, and merge the builds in the subdirectories of this directory. Each needs a SHA256SUMS file.
    #[arg(long, value_name = "DIRECTORY", conflicts_with = "image_prefix")]
    merge: Option<PathBuf>,
}

/// Writes the chart, the plugin archives, the krew manifest and `SHA256SUMS`.
pub fn run(args: &Args) -> Result<()> {
    let workspace = paths::workspace()?;
    let out = workspace.join("target/dist");
    if out.exists() {
        fs::remove_dir_all(&out)?;
    }
    fs::create_dir_all(&out)?;
    match &args.merge {
        Some(builds) => merge(builds, &out)?,
        None => build(&workspace, args.image_prefix.as_deref(), &out)?,
    }
    if let Some(url) = &args.download_url {
        fs::write(out.join(KREW_MANIFEST), krew_manifest(&checksums(&out)?, url)?)?;
    }
    let sums = checksums(&out)?;
    fs::write(out.join(SUMS), &sums)?;
    print!("{sums}");
    print_line(format!("The release files are in {}.", out.display()));
    Ok(())
}

fn build(workspace: &Path, prefix: Option<&str>, out: &Path) -> Result<()> {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let suffix = format!("{VERSION}-linux-{architecture}");
    let prefix = prefix.map(|prefix| prefix.trim_end_matches('/'));
    package_chart(workspace, prefix, out)?;
    package_plugin(workspace, &out.join(format!("{PLUGIN}-{suffix}.tar.gz")))
}

/// Verifies each build, and copies its files to `out`. All builds have the same chart.
fn merge(builds: &Path, out: &Path) -> Result<()> {
    for build in fs::read_dir(builds)? {
        let build = build?.path();
        sh::run(
            &format!("verify the checksums in {}", build.display()),
            cmd("sha256sum", ["--check", SUMS]).current_dir(&build),
        )?;
        for file in fs::read_dir(&build)? {
            let name = file?.file_name();
            if name != SUMS && name != KREW_MANIFEST {
                fs::copy(build.join(&name), out.join(&name))?;
            }
        }
    }
    Ok(())
}

/// The output of `sha256sum` for the files in `directory`.
fn checksums(directory: &Path) -> Result<String> {
    let mut files = fs::read_dir(directory)?
        .map(|entry| Ok(entry?.file_name()))
        .collect::<Result<Vec<_>>>()?;
    files.sort();
    ensure!(!files.is_empty(), "{} has no release files", directory.display());
    sh::run(
        "compute the checksums",
        cmd("sha256sum", files).current_dir(directory),
    )
}

/// A krew manifest with one platform for each plugin archive in `sums`, which is the output of `sha256sum`.
fn krew_manifest(sums: &str, download_url: &str) -> Result<String> {
    let url = download_url.trim_end_matches('/');
    let prefix = format!("{PLUGIN}-{VERSION}-");
    let platform = |line: &str| {
        let (sum, file) = line.split_once("  ")?;
        let (os, arch) = file
            .strip_prefix(&prefix)?
            .strip_suffix(".tar.gz")?
            .split_once('-')?;
        Some(format!(
            "    - selector:
        matchLabels: {{os: {os}, arch: {arch}}}
      uri: {url}/{file}
      sha256: \"{sum}\"
      bin: {PLUGIN}
"
        ))
    };
    let platforms: String = sums.lines().filter_map(platform).collect();
    ensure!(
        !platforms.is_empty(),
        "the release has no plugin archive of version {VERSION}"
    );
    Ok(format!(
        "apiVersion: krew.googlecontainertools.github.com/v1alpha2
kind: Plugin
metadata:
  name: holdfast
spec:
  version: v{VERSION}
  shortDescription: Back up and restore PVCs with Holdfast
  description: |
    Protects PVCs, restores files and volumes, undeletes backups and shows
    backup quota. The cluster must run the Holdfast operator.
  platforms:
{platforms}"
    ))
}

/// Builds the release files and uses them as a user would: checks the sums, renders the chart and runs the plugin.
pub fn build_and_check(workspace: &Path) -> Result<()> {
    const PREFIX: &str = "registry.example/team";
    run(&Args {
        image_prefix: Some(PREFIX.to_owned()),
        download_url: Some("https://downloads.example/holdfast".to_owned()),
        merge: None,
    })?;
    let out = workspace.join("target/dist");
    let shell = |action: &str, script: &str| sh::run(action, cmd("sh", ["-ec", script]).current_dir(&out));
    let sums = shell("verify the checksums", "sha256sum --check SHA256SUMS")?;
    ensure!(
        sums.lines().count() == 3,
        "expected the chart, the plugin and its krew manifest: {sums}"
    );
    let mut template = cmd(
        cluster::helm(workspace)?,
        ["template", "--kube-version", cluster::DEFAULT_MINOR],
    );
    let manifests = sh::run(
        "render the packaged chart",
        template.arg(out.join(format!("holdfast-{VERSION}.tgz"))),
    )?;
    for name in deploy::PACKAGES {
        let image = format!("{PREFIX}/{name}:{VERSION}");
        ensure!(manifests.contains(&image), "the chart does not use {image}");
    }
    let unpacked = tempfile::tempdir()?;
    let directory = unpacked.path().display();
    let script = format!("tar -xzf {PLUGIN}-*.tar.gz -C {directory}; {directory}/{PLUGIN} --help");
    shell("run the packaged plugin", &script).map(drop)
}

fn package_chart(workspace: &Path, prefix: Option<&str>, out: &Path) -> Result<()> {
    let staging = tempfile::tempdir()?;
    let chart = staging.path().join("holdfast");
    sh::run(
        "copy the chart",
        cmd("cp", ["-R"])
            .arg(workspace.join("charts/holdfast"))
            .arg(&chart),
    )?;
    if let Some(prefix) = prefix {
        // Editing the text keeps the comments that `helm show values` prints.
        let mut values = fs::read_to_string(chart.join("values.yaml"))?;
        for name in ["operator", "mover"] {
            let empty = format!("\n  {name}: \"\"");
            ensure!(values.contains(&empty), "values.yaml has no empty image.{name}");
            values = values.replacen(
                &empty,
                &format!("\n  {name}: {prefix}/holdfast-{name}:{VERSION}"),
                1,
            );
        }
        fs::write(chart.join("values.yaml"), values)?;
    }
    let mut package = cmd(
        cluster::helm(workspace)?,
        [
            "package",
            "--version",
            VERSION,
            "--app-version",
            VERSION,
            "--destination",
        ],
    );
    sh::run("package the chart", package.arg(out).arg(chart)).map(drop)
}

fn package_plugin(workspace: &Path, archive: &Path) -> Result<()> {
    const COMPLETION: &str = "kubectl_complete-holdfast";
    let step = ProgressStep::start("building the plugin");
    let binary = deploy::build_binaries(workspace, &step, &[PLUGIN], deploy::RELEASE)?.remove(0);
    let staging = tempfile::tempdir()?;
    let directory = staging.path();
    fs::copy(&binary, directory.join(PLUGIN))?;
    fs::copy(workspace.join("LICENSE"), directory.join("LICENSE"))?;
    fs::write(
        directory.join(COMPLETION),
        sh::run("print the completion script", &mut cmd(&binary, ["completion"]))?,
    )?;
    fs::set_permissions(directory.join(COMPLETION), fs::metadata(&binary)?.permissions())?;
    let mut tar = cmd("tar", ["--owner=0", "--group=0", "--mtime=@0", "-czf"]);
    sh::run(
        "archive the plugin",
        tar.arg(archive)
            .args([PLUGIN, COMPLETION, "LICENSE"])
            .current_dir(directory),
    )?;
    step.done("archived");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_builds_give_a_krew_platform_for_each_plugin() -> Result<()> {
        let builds = tempfile::tempdir()?;
        let out = tempfile::tempdir()?;
        for platform in ["darwin-arm64", "linux-amd64"] {
            let build = builds.path().join(platform);
            fs::create_dir(&build)?;
            fs::write(build.join(format!("{PLUGIN}-{VERSION}-{platform}.tar.gz")), "abc")?;
            fs::write(build.join("holdfast.tgz"), "chart")?;
            fs::write(build.join(SUMS), checksums(&build)?)?;
        }
        merge(builds.path(), out.path())?;
        let manifest = krew_manifest(&checksums(out.path())?, "https://downloads.example/")?;
        let macos = format!(
            "        matchLabels: {{os: darwin, arch: arm64}}
      uri: https://downloads.example/{PLUGIN}-{VERSION}-darwin-arm64.tar.gz
      sha256: \"ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad\"
"
        );
        assert!(manifest.contains(&macos), "{manifest}");
        assert_eq!(manifest.matches("- selector:").count(), 2, "{manifest}");

        fs::write(builds.path().join("linux-amd64/holdfast.tgz"), "damaged")?;
        assert!(
            merge(builds.path(), out.path()).is_err(),
            "a damaged build was merged"
        );
        Ok(())
    }
}
