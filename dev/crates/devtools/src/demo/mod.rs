//! `cargo xtask demo`: shows mass-deletion protection, backup storage quota, a rollback and a recovery on a real cluster.
//!
//! The demo verifies each result before it prints it, and stops at the first failed check.

mod application;
mod incident;
mod quota;
pub mod terminal;

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use holdfast_api::repository::Engine;
use holdfast_e2e::scenario::suffix;
use holdfast_e2e::{Lab, lab, objects};
use xtask::demo::{Args, EngineChoice, LOG};

use self::application::Wiki;
use self::incident::{Incident, OnScheduleDelete};
use self::quota::Quota;
use self::terminal::Terminal;
use crate::cluster::{self, IpFamily, Mode, Options};
use crate::deploy;
use crate::image;
use crate::paths::{self, DEFAULT_CLUSTER};
use crate::progress::{ProgressStep, log_details_to, print_line, seconds};

/// The namespace of the application, and the prefix of the other namespaces.
const NAMESPACE: &str = "holdfast-demo";
/// The backups of the schedule with default settings: enough for a mass deletion.
const RETAINED_BACKUPS: usize = 12;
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

/// The namespaces of one run.
struct Namespaces {
    wiki: String,
    /// Has the schedule with default settings.
    retained: String,
    /// Has the schedule whose deletion is held.
    held: String,
    tenant: String,
}

impl Namespaces {
    fn new(args: &Args) -> Self {
        let prefix = if args.keep {
            format!("{NAMESPACE}-{}", suffix())
        } else {
            NAMESPACE.to_owned()
        };
        Self {
            retained: format!("{prefix}-shop"),
            held: format!("{prefix}-logs"),
            tenant: format!("{prefix}-tenant"),
            wiki: prefix,
        }
    }
}

/// Runs `cargo xtask demo`.
pub fn run(args: &Args) -> Result<()> {
    let workspace = paths::workspace()?;
    log_details_to(&workspace.join(LOG))?;
    let choice = args.choose_engine()?;
    objects::set_engine(match choice.engine {
        xtask::test::Engine::Kopia => Engine::Kopia,
        xtask::test::Engine::Restic => Engine::Restic,
    });
    let target = set_up(&workspace, args)?;
    let namespaces = Namespaces::new(args);

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    // The story's commands write a password file.
    let start = std::env::current_dir()?;
    let directory = tempfile::tempdir()?;
    std::env::set_current_dir(&directory)?;
    runtime.block_on(Box::pin(play(&target, &namespaces, args, &choice)))?;
    print_next_steps(args, &target, &namespaces, &start)
}

/// Brings up the cluster and installs Holdfast in it.
fn set_up(workspace: &Path, args: &Args) -> Result<Target> {
    let Some(kubeconfig) = &args.kubeconfig else {
        let options = Options {
            workspace: workspace.to_path_buf(),
            name: args.name.clone(),
            minor: None,
            control_plane_only: false,
            ip_family: IpFamily::V4,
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

async fn play(target: &Target, namespaces: &Namespaces, args: &Args, choice: &EngineChoice) -> Result<()> {
    let held_backups = args.backups(choice.engine);
    let mut lab = Lab::open(&target.kubeconfig, &target.tools_image).await?;
    lab.rootless_logs.clone_from(&target.rootless_logs);
    let terminal = &Terminal {
        lab,
        path: target.path()?,
    };

    let step = ProgressStep::start(format!(
        "preparing a wiki and {} backups",
        RETAINED_BACKUPS + held_backups
    ));
    let wiki = Wiki {
        terminal,
        namespace: &namespaces.wiki,
    };
    let quota = match args.kubeconfig {
        None => Some(Quota::prepare(terminal, &namespaces.tenant).await?),
        Some(_) => None,
    };
    let ((), retained, held) = futures::try_join!(
        wiki.prepare(),
        Incident::prepare(
            terminal,
            &namespaces.retained,
            OnScheduleDelete::Unset,
            RETAINED_BACKUPS
        ),
        Incident::prepare(terminal, &namespaces.held, OnScheduleDelete::Delete, held_backups)
    )?;
    step.done("ready");

    let started = Instant::now();
    wiki.protect().await?;
    retained.retain().await?;
    held.hold().await?;
    held.review().await?;
    if let Some(quota) = quota {
        quota.reach_limit().await?;
        quota.delete_backups().await?;
    } else {
        Quota::skip();
    }
    wiki.roll_back().await?;
    wiki.recover().await?;
    retained.check_rediscovery().await?;

    terminal::heading(&format!(
        "All checks passed. The steps took {}.",
        seconds(started.elapsed())
    ));
    print_line(choice.to_string());
    Ok(())
}

/// Paths under `start`, the working directory of the user's shell, are printed relative to it.
fn print_next_steps(args: &Args, target: &Target, namespaces: &Namespaces, start: &Path) -> Result<()> {
    let clean_up = if args.kubeconfig.is_some() {
        format!(
            "kubectl delete namespace {} {} {}",
            namespaces.wiki, namespaces.retained, namespaces.held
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
