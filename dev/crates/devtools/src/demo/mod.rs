//! `cargo xtask demo`: backs up an application on a real cluster, and recovers from several accidents.
//!
//! The demo verifies each result before it prints it, and stops at the first failed check.

mod application;
mod incident;
pub mod terminal;

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use holdfast_api::repository::Engine;
use holdfast_e2e::scenario::suffix;
use holdfast_e2e::{Lab, lab, objects};
use xtask::demo::{Args, LOG};

use self::application::Wiki;
use self::incident::Incident;
use self::terminal::Terminal;
use crate::cluster::{self, Mode, Options};
use crate::deploy;
use crate::image;
use crate::paths::{self, DEFAULT_CLUSTER};
use crate::progress::{ProgressStep, log_details_to, print_line, seconds};

/// The namespace of the application, and the prefix of the incident's namespace.
const NAMESPACE: &str = "holdfast-demo";
const BINARIES: [&str; 3] = ["kubectl-holdfast", "holdfast-operator", "holdfast-mover"];

/// The cluster and images used by the demo.
struct Target {
    kubeconfig: PathBuf,
    tools_image: String,
    /// Directory of the local cluster's kubectl; `None` uses `PATH`.
    kubectl: Option<PathBuf>,
    /// Directory of the kubectl plugin.
    plugin: PathBuf,
    /// Directory of the pods' logs, if the cluster is rootless.
    rootless_logs: Option<PathBuf>,
}

impl Target {
    /// The directories of the plugin and kubectl, in the syntax of `PATH`.
    fn path(&self) -> Result<PathBuf> {
        Ok(std::env::join_paths(std::iter::once(&self.plugin).chain(&self.kubectl))?.into())
    }
}

/// Runs `cargo xtask demo`.
pub fn run(args: &Args) -> Result<()> {
    let workspace = paths::workspace()?;
    log_details_to(&workspace.join(LOG))?;
    objects::set_engine(match args.engine() {
        xtask::test::Engine::Kopia => Engine::Kopia,
        xtask::test::Engine::Restic => Engine::Restic,
    });
    let target = set_up(&workspace, args)?;
    let namespace = if args.keep {
        format!("{NAMESPACE}-{}", suffix())
    } else {
        NAMESPACE.to_owned()
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    // The story's commands write a password file.
    let start = std::env::current_dir()?;
    let directory = tempfile::tempdir()?;
    std::env::set_current_dir(&directory)?;
    runtime.block_on(Box::pin(play(&target, &namespace, args)))?;
    print_next_steps(args, &target, &namespace, &start)
}

/// Brings up the cluster and installs Holdfast in it.
fn set_up(workspace: &Path, args: &Args) -> Result<Target> {
    let Some(kubeconfig) = &args.kubeconfig else {
        let options = Options {
            workspace: workspace.to_path_buf(),
            name: args.name.clone(),
            minor: None,
            control_plane_only: false,
            mode: args.mode(),
        };
        // Starting the cluster is mostly downloading and waiting, so compile at the same time.
        let (mut running, plugin) = std::thread::scope(|scope| {
            let starting = scope.spawn(|| cluster::helm(workspace).and_then(|_| cluster::up(&options)));
            let plugin = build(workspace)?;
            anyhow::Ok((xtask::test::join(starting)?, plugin))
        })?;
        deploy::deploy_local(&mut running, &settings())?;
        return Ok(Target {
            kubeconfig: running.kubeconfig(),
            tools_image: lab::TOOLS_IMAGE.to_owned(),
            kubectl: Some(running.paths.out.clone()),
            plugin,
            rootless_logs: (options.mode == Mode::Rootless).then(|| running.paths.pod_logs()),
        });
    };
    let prefix = args
        .image_prefix
        .as_deref()
        .context("--kubeconfig needs --image-prefix")?;
    let plugin = build(workspace)?;
    let images = deploy::build_images(workspace, prefix)?;
    let tools = image::tools(&workspace.join("target/images"), prefix)?;
    for image in [&images.operator, &images.mover, &tools] {
        deploy::push(image)?;
    }
    deploy::install(workspace, kubeconfig, &images, &settings())?;
    Ok(Target {
        kubeconfig: std::path::absolute(kubeconfig)?,
        tools_image: tools.reference,
        kubectl: None,
        plugin,
        rootless_logs: None,
    })
}

/// Builds the binaries, and returns the directory of the plugin.
fn build(workspace: &Path) -> Result<PathBuf> {
    let step = ProgressStep::start("building Holdfast");
    let programs = deploy::build_binaries(workspace, &step, &BINARIES, &[])?;
    step.done("built");
    let directory = programs.first().and_then(|plugin| plugin.parent());
    Ok(directory.context("cargo built no plugin")?.to_path_buf())
}

/// Chart values: the demo shows an enforced quota.
fn settings() -> [String; 1] {
    ["quota.enforcement=true".to_owned()]
}

async fn play(target: &Target, namespace: &str, args: &Args) -> Result<()> {
    let mut lab = Lab::open(&target.kubeconfig, &target.tools_image).await?;
    lab.rootless_logs.clone_from(&target.rootless_logs);
    let terminal = &Terminal {
        lab,
        path: target.path()?,
    };
    let wiki = Wiki { terminal, namespace };
    let other = incident_namespace(namespace);
    let step = ProgressStep::start(format!("preparing a wiki and {} backups", args.objects()));
    let ((), incident) = futures::try_join!(
        wiki.prepare(),
        Incident::prepare(&terminal.lab, &other, args.objects())
    )?;
    step.done("ready");

    let started = Instant::now();
    wiki.protect().await?;
    incident.hold(terminal).await?;
    incident.undelete(terminal).await?;
    wiki.reach_quota().await?;
    wiki.roll_back().await?;
    wiki.recover().await?;
    terminal::heading(&format!(
        "All checks passed. The six steps took {}.",
        seconds(started.elapsed())
    ));
    Ok(())
}

fn incident_namespace(namespace: &str) -> String {
    format!("{namespace}-incident")
}

/// Paths under `start`, the working directory of the user's shell, are printed relative to it.
fn print_next_steps(args: &Args, target: &Target, namespace: &str, start: &Path) -> Result<()> {
    let clean_up = if args.kubeconfig.is_some() {
        format!(
            "kubectl delete namespace {namespace} {}",
            incident_namespace(namespace)
        )
    } else if args.name == DEFAULT_CLUSTER {
        "cargo xtask cluster down".to_owned()
    } else {
        format!("cargo xtask cluster down --name {}", args.name)
    };
    let limit = match target.rootless_logs {
        Some(_) => ", which cannot browse files in rootless mode",
        None => "",
    };
    let export = format!(
        "export KUBECONFIG={} PATH={}:$PATH",
        target.kubeconfig.display(),
        target.path()?.display()
    );
    print_line(format!(
        "To explore these backups in the web console{limit}, run:\n  {}\n  kubectl holdfast ui\n\
         To clean up, run `{clean_up}`.",
        export.replace(&format!("{}/target/", start.display()), "$PWD/target/")
    ));
    Ok(())
}
