//! `cargo xtask dist`: writes the release files for this host's platform to `target/dist`. Publishes nothing.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

use crate::progress::{Step, print_line};
use crate::sh::{self, cmd};
use crate::{cluster, deploy, paths};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const PLUGIN: &str = "kubectl-holdfast";

/// Arguments of `cargo xtask dist`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Registry and path where you will publish the images. The chart defaults to PREFIX/holdfast-*:VERSION.
    #[arg(long, value_name = "PREFIX")]
    image_prefix: Option<String>,
}

/// Builds the image archives, the chart, the plugin archive and `SHA256SUMS`.
pub fn run(args: &Args) -> Result<()> {
    let workspace = paths::workspace()?;
    let out = workspace.join("target/dist");
    if out.exists() {
        fs::remove_dir_all(&out)?;
    }
    fs::create_dir_all(&out)?;
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let suffix = format!("{VERSION}-linux-{architecture}");
    let prefix = args
        .image_prefix
        .as_deref()
        .map(|prefix| prefix.trim_end_matches('/'));
    package_chart(&workspace, prefix, &out)?;
    deploy::warn_without_kopia();
    let images = deploy::build_images_as(&workspace, prefix.unwrap_or("localhost"), deploy::RELEASE)?;
    for (name, image) in [("operator", images.operator), ("mover", images.mover)] {
        fs::rename(image.archive, out.join(format!("holdfast-{name}-{suffix}.tar")))?;
    }
    package_plugin(&workspace, &out.join(format!("{PLUGIN}-{suffix}.tar.gz")))?;

    let mut files = fs::read_dir(&out)?
        .map(|entry| Ok(entry?.file_name()))
        .collect::<Result<Vec<_>>>()?;
    files.sort();
    let sums = sh::run("compute the checksums", cmd("sha256sum", files).current_dir(&out))?;
    fs::write(out.join("SHA256SUMS"), &sums)?;
    print!("{sums}");
    print_line(format!("The release files are in {}.", out.display()));
    Ok(())
}

/// Builds the release files and uses them as a user would: checks the sums, renders the chart and runs the plugin.
pub fn selftest(workspace: &Path) -> Result<()> {
    const PREFIX: &str = "registry.example/team";
    run(&Args {
        image_prefix: Some(PREFIX.to_owned()),
    })?;
    let out = workspace.join("target/dist");
    let shell = |action: &str, script: &str| sh::run(action, cmd("sh", ["-ec", script]).current_dir(&out));
    let sums = shell("verify the checksums", "sha256sum --check SHA256SUMS")?;
    ensure!(
        sums.lines().count() == 4,
        "expected two images, the chart and the plugin: {sums}"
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
    let step = Step::start("building the plugin");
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
