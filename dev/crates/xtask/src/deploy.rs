//! `cargo xtask deploy`: builds Holdfast's images from this checkout, installs the Helm chart and waits until
//! the operator is ready.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::cluster::{self, Mode, Running, rootless};
use crate::image::{self, Content, Image};
use crate::paths::{self, DEFAULT_CLUSTER};
use crate::progress::{ProgressStep, print_line};
use crate::sh::{self, cmd};

/// The namespace of the operator.
pub const NAMESPACE: &str = "holdfast-system";

/// The chart's directory in a checkout.
pub const CHART: &str = "charts/holdfast";

/// The packages that have an image.
pub const PACKAGES: [&str; 2] = ["holdfast-operator", "holdfast-mover"];

/// Cargo arguments of a release build.
pub const RELEASE: &[&str] = &["--release", "--locked"];

/// Arguments of `cargo xtask deploy`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Name of the local cluster.
    #[arg(long, default_value = DEFAULT_CLUSTER, conflicts_with = "kubeconfig")]
    pub name: String,
    /// Install release builds into this cluster instead of debug builds into a local one.
    #[arg(long, requires = "image_prefix")]
    pub kubeconfig: Option<PathBuf>,
    /// Registry and path to push the images to, as in registry.example/team. Uses your Docker login.
    #[arg(long, requires = "kubeconfig")]
    pub image_prefix: Option<String>,
    /// Additional chart values, such as deletions.paused=true. A value starting with `[` is parsed as JSON.
    #[arg(long = "set")]
    pub set: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct Images {
    /// The image of the operator Deployment.
    pub operator: Image,
    /// The image of the Jobs.
    pub mover: Image,
}

/// Builds the images, loads or pushes them, installs the chart and waits for the operator.
///
/// # Errors
/// If the cluster is unreachable, which is checked before the build, or the operator is not ready in three minutes.
pub fn run(args: &Args) -> Result<()> {
    let workspace = paths::workspace()?;
    if let Some((kubeconfig, prefix)) = args.kubeconfig.as_ref().zip(args.image_prefix.as_ref()) {
        return deploy_external(&workspace, kubeconfig, prefix.trim_end_matches('/'), &args.set);
    }
    // Detect a missing cluster before the build.
    let mut running = Running::open(&workspace, &args.name)?;
    provide_kopia()?;
    deploy_local(&mut running, &args.set)
}

/// Builds Holdfast and installs it in a local cluster, with the additional chart values `set`.
pub fn deploy_local(running: &mut Running, set: &[String]) -> Result<()> {
    let workspace = &running.paths.workspace.clone();
    if !running.runs_pods() {
        bail!(
            "cluster {} cannot run Holdfast: bring it up without --control-plane-only",
            running.paths.name
        );
    }
    // The guides change Helm values, so their reader needs helm beside kubectl.
    cluster::link(&cluster::helm(workspace)?, &running.paths.out.join("helm"))?;

    match running.paths.mode {
        Mode::Privileged => {
            let images = build_images(workspace, "localhost")?;
            load(running, &images)?;
            install(workspace, &running.kubeconfig(), &images, set)
        }
        Mode::Rootless => {
            let step = ProgressStep::start("building operator and mover");
            let programs = build_binaries(workspace, &step, &PACKAGES, &[])?;
            drop(step);
            install_rootless(running, &programs[0], &programs[1], set)
        }
    }
}

/// Installs the chart in a rootless cluster, which then runs these two programs.
pub fn install_rootless(running: &mut Running, operator: &Path, mover: &Path, set: &[String]) -> Result<()> {
    rootless::prepare_upgrade(running)?;
    let images = [rootless::OPERATOR_IMAGE, rootless::MOVER_IMAGE];
    let set = [set, &["replicaCount=1".to_owned()]].concat();
    install_chart(&running.paths.workspace, &running.kubeconfig(), images, &set)?;
    rootless::start(running, NAMESPACE, operator, mover)
}

fn deploy_external(workspace: &Path, kubeconfig: &Path, prefix: &str, set: &[String]) -> Result<()> {
    // A release build is slow, so check the prerequisites first.
    cluster::tools::find("crane")?;
    let mut list = cmd(
        cluster::helm(workspace)?,
        ["list", "--namespace", NAMESPACE, "--kubeconfig"],
    );
    sh::run("reach the cluster", list.arg(kubeconfig))?;
    provide_kopia()?;
    print_line(format!(
        "The images run only on {} nodes.",
        std::env::consts::ARCH
    ));
    let images = build_images_as(workspace, prefix, RELEASE)?;
    push(&images.operator)?;
    push(&images.mover)?;
    install(workspace, kubeconfig, &images, set)?;
    print_line(
        "Next: install the plugin with `cargo install --locked --path crates/cli` and follow docs/tutorial.md.",
    );
    Ok(())
}

/// Builds kopia, or warns that the image for backup Jobs will not contain it.
fn provide_kopia() -> Result<()> {
    if let Err(failure) = cluster::tools::try_kopia()? {
        print_line(format!(
            "warning: {failure}.\nThe mover image will not contain kopia. Only repositories with `engine: Restic` \
             will work; the default engine is Kopia."
        ));
    }
    Ok(())
}

/// Pushes an image to the registry in its reference.
pub fn push(image: &Image) -> Result<()> {
    let mut command = cmd(cluster::tools::find("crane")?, ["push"]);
    let step = ProgressStep::start(format!("pushing {}", image.reference));
    sh::run(
        "push the image",
        command.arg(&image.archive).arg(&image.reference),
    )
    .context("check --image-prefix, and log in with `docker login` or `crane auth login`")?;
    step.done("pushed");
    Ok(())
}

/// Builds the images `<prefix>/holdfast-{operator,mover}`. The mover includes kopia, unless it cannot be downloaded.
pub fn build_images(workspace: &Path, prefix: &str) -> Result<Images> {
    build_images_as(workspace, prefix, &[])
}

/// Like [`build_images`], with additional cargo arguments.
pub fn build_images_as(workspace: &Path, prefix: &str, cargo_args: &[&str]) -> Result<Images> {
    let step = ProgressStep::start("building operator, mover and plugin");
    let names = [&PACKAGES[..], &["kubectl-holdfast"]].concat();
    let programs = build_binaries(workspace, &step, &names, cargo_args)?;
    step.note("images");
    let images = package_images(&workspace.join("target/images"), prefix, &programs)?;
    step.done(format!(
        "{} and {}",
        images.operator.reference, images.mover.reference
    ));
    Ok(images)
}

/// Writes the images to `directory`, given the binaries of [`PACKAGES`] followed by the plugin.
pub(crate) fn package_images(directory: &Path, prefix: &str, programs: &[PathBuf]) -> Result<Images> {
    let mut images = Vec::new();
    for (package, program) in PACKAGES.into_iter().zip(programs) {
        let mut content = Content::program(program)?;
        if package == "holdfast-operator"
            && let Some(plugin) = programs.get(PACKAGES.len())
        {
            content.add_program(plugin, "usr/bin/kubectl-holdfast")?;
        }
        if package == "holdfast-mover"
            && let Ok(kopia) = cluster::tools::try_kopia()?
        {
            content.add_program(&kopia, "usr/bin/kopia")?;
        }
        images.push(image::build(
            directory,
            &format!("{prefix}/{package}"),
            None,
            &content,
        )?);
    }
    let [operator, mover]: [Image; 2] = images
        .try_into()
        .map_err(|_| anyhow::anyhow!("two images were expected"))?;
    Ok(Images { operator, mover })
}

/// Builds `<prefix>/holdfast-testkit:dev`, which contains the S3 server and the fake backup driver.
pub fn build_testkit(workspace: &Path, prefix: &str) -> Result<Image> {
    const PACKAGE: &str = "holdfast-testkit";
    let step = ProgressStep::start("building the testkit image");
    let programs = build_binaries(workspace, &step, &[PACKAGE], &[])?;
    let program = programs.first().context("cargo built no binary")?;
    let image = image::build(
        &workspace.join("target/images"),
        &format!("{prefix}/{PACKAGE}"),
        Some("dev"),
        &Content::program(program)?,
    )?;
    step.done(&image.reference);
    Ok(image)
}

/// Builds binaries and returns their paths. If `HOLDFAST_PREBUILT` names a directory, its binaries are used instead.
pub fn build_binaries(
    workspace: &Path,
    step: &ProgressStep,
    names: &[&str],
    cargo_args: &[&str],
) -> Result<Vec<PathBuf>> {
    if let Some(directory) = std::env::var_os("HOLDFAST_PREBUILT").map(PathBuf::from) {
        return Ok(names.iter().map(|name| directory.join(name)).collect());
    }
    cluster::cargo::build(workspace, step, names, cargo_args)
}

/// Loads the images into the node of `running`.
pub fn load(running: &Running, images: &Images) -> Result<()> {
    let step = ProgressStep::start("loading images");
    image::load(running, &images.operator)?;
    image::load(running, &images.mover)?;
    step.done("loaded");
    Ok(())
}

/// Installs or upgrades the chart and waits until the operator is ready.
pub fn install(workspace: &Path, kubeconfig: &Path, images: &Images, set: &[String]) -> Result<()> {
    let references = [&images.operator, &images.mover].map(|image| image.reference.as_str());
    install_chart(workspace, kubeconfig, references, set)
}

/// Like [`install`], for the references of the two images.
fn install_chart(
    workspace: &Path,
    kubeconfig: &Path,
    [operator, mover]: [&str; 2],
    set: &[String],
) -> Result<()> {
    let helm = cluster::helm(workspace)?;
    let step = ProgressStep::start("installing the chart");
    let mut command = cmd(&helm, ["upgrade", "--install", "holdfast"]);
    command
        .arg(workspace.join(CHART))
        .arg(format!("--kubeconfig={}", kubeconfig.display()))
        .args(["--namespace", NAMESPACE, "--create-namespace"])
        .arg(format!("--set-string=image.operator={operator}"))
        .arg(format!("--set-string=image.mover={mover}"))
        .arg("--set-string=image.pullPolicy=IfNotPresent")
        .args(["--wait", "--timeout=180s"]);
    for setting in set {
        let is_json = setting
            .split_once('=')
            .is_some_and(|(_, value)| value.starts_with('['));
        command
            .arg(if is_json { "--set-json" } else { "--set" })
            .arg(setting);
    }
    sh::run("install the chart holdfast", &mut command).with_context(|| {
        format!(
            "look at the operator with `kubectl --kubeconfig={} -n {NAMESPACE} get pods,events`",
            kubeconfig.display()
        )
    })?;
    step.done(format!("installed in {NAMESPACE}"));
    Ok(())
}
