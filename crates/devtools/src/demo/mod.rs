//! `cargo xtask demo`: demonstrates mass-deletion protection and backup storage quota on a real cluster.
//!
//! Every printed result is verified first, independently of the operator. The demo stops at the first failed
//! check.

mod picture;
mod prepare;
mod prometheus;
mod release;
mod restore;
mod stage;
mod tenant;
mod waves;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use holdfast_api::repository::Engine;
use holdfast_e2e::scenario::{remove_namespace, suffix};
use holdfast_e2e::{Lab, lab, objects};
use jiff::Timestamp;

use self::prometheus::Prometheus;
use self::stage::Stage;
use crate::cluster::{self, Options};
use crate::deploy;
use crate::image;
use crate::paths::{self, DEFAULT_CLUSTER};
use crate::progress::{Step, print_line, seconds};

/// The demo's namespace.
const NAMESPACE: &str = "holdfast-demo";
const BINARIES: [&str; 2] = ["holdfast-operator", "holdfast-mover"];

/// Arguments of `cargo xtask demo`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Name of the local cluster, which is started if needed.
    #[arg(long, default_value = DEFAULT_CLUSTER, conflicts_with = "kubeconfig")]
    name: String,
    /// Use this cluster instead of a local one.
    #[arg(long, requires = "image_prefix")]
    kubeconfig: Option<PathBuf>,
    /// Registry and path of the images for another cluster, as in registry.example/team.
    #[arg(long, requires = "kubeconfig")]
    image_prefix: Option<String>,
    /// Use a new namespace instead of deleting the previous run's.
    #[arg(long)]
    keep: bool,
    /// Repository engine. Kopia requires KOPIA_BIN, the path of the kopia binary.
    #[arg(long, value_enum, default_value_t = EngineName::Restic)]
    engine: EngineName,
    /// Number of Snapshots in each of the two mass deletions.
    #[arg(long, default_value_t = prepare::SET as u64, value_parser = clap::value_parser!(u64).range(50..=2000))]
    objects: u64,
    /// Run only part 1 (mass deletion) or part 2 (quota).
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=2))]
    act: Option<u8>,
    /// Also run Prometheus, check the alerts and dashboards, and draw target/prometheus/held-wave.svg.
    #[arg(long)]
    prometheus: bool,
}

/// The repository engine that the demo uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "PascalCase")]
pub enum EngineName {
    /// The restic format, built into the mover.
    Restic,
    /// The kopia CLI.
    Kopia,
}

impl EngineName {
    fn to_api(self) -> Engine {
        match self {
            Self::Restic => Engine::Restic,
            Self::Kopia => Engine::Kopia,
        }
    }
}

impl Args {
    /// Runs the whole demo on the local cluster `name`.
    pub fn local(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            kubeconfig: None,
            image_prefix: None,
            keep: false,
            engine: EngineName::Restic,
            objects: prepare::SET as u64,
            act: None,
            prometheus: true,
        }
    }

    /// Runs only part 1, with this engine and number of Snapshots.
    pub fn deletion_only(self, engine: EngineName, objects: u64) -> Self {
        Self {
            engine,
            objects,
            act: Some(1),
            ..self
        }
    }

    /// Runs the whole demo on the cluster of `kubeconfig`.
    pub fn external(kubeconfig: PathBuf, image_prefix: String) -> Self {
        Self {
            kubeconfig: Some(kubeconfig),
            image_prefix: Some(image_prefix),
            ..Self::local(DEFAULT_CLUSTER)
        }
    }
}

/// The cluster and images used by the demo.
struct Target {
    kubeconfig: PathBuf,
    tools_image: String,
    /// Directory of the local cluster's kubectl; `None` uses `PATH`.
    kubectl: Option<PathBuf>,
}

/// Runs `cargo xtask demo`.
pub fn run(args: &Args) -> Result<()> {
    let started = Instant::now();
    let workspace = paths::workspace()?;
    if args.engine == EngineName::Kopia && !deploy::has_kopia() {
        bail!("--engine Kopia requires KOPIA_BIN: set it to the path of a kopia binary");
    }
    objects::set_engine(args.engine.to_api());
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
    let kubectl = target.kubectl.clone().unwrap_or_default().join("kubectl");
    let prometheus = args
        .prometheus
        .then(|| Prometheus::start(&workspace, &kubectl, &target.kubeconfig))
        .transpose()?;
    runtime.block_on(play(&target, &namespace, args, prometheus.as_ref()))?;
    if let (Some(prometheus), None) = (prometheus, args.act) {
        prometheus.check_dashboards()?;
    }
    print_next_steps(args, &target, &namespace);
    print_line(format!(
        "demo: all checks passed ({})",
        seconds(started.elapsed())
    ));
    Ok(())
}

/// Brings up the cluster and installs Holdfast in it.
fn set_up(workspace: &Path, args: &Args) -> Result<Target> {
    let Some(kubeconfig) = &args.kubeconfig else {
        cluster::preflight::check(workspace, None)?;
        let options = Options {
            workspace: workspace.to_path_buf(),
            name: args.name.clone(),
            minor: None,
            control_plane_only: false,
        };
        // Starting the cluster is mostly downloading and waiting, so compile at the same time.
        let running = std::thread::scope(|scope| {
            let starting = scope.spawn(|| cluster::helm(workspace).and_then(|_| cluster::up(&options)));
            let step = Step::start("building Holdfast");
            deploy::build_binaries(workspace, &step, &BINARIES, &[])?;
            step.done("built");
            xtask::test::join(starting)
        })?;
        let images = deploy::build_images(workspace, "localhost")?;
        deploy::load(&running, &images)?;
        deploy::install(workspace, &running.kubeconfig(), &images, &settings())?;
        return Ok(Target {
            kubeconfig: running.kubeconfig(),
            tools_image: lab::TOOLS_IMAGE.to_owned(),
            kubectl: Some(running.paths.out.clone()),
        });
    };
    let prefix = args
        .image_prefix
        .as_deref()
        .context("--kubeconfig needs --image-prefix")?;
    let images = deploy::build_images(workspace, prefix)?;
    let tools = image::tools(&workspace.join("target/images"), prefix)?;
    for image in [&images.operator, &images.mover, &tools] {
        deploy::push(image)?;
    }
    deploy::install(workspace, kubeconfig, &images, &settings())?;
    Ok(Target {
        kubeconfig: kubeconfig.clone(),
        tools_image: tools.reference,
        kubectl: None,
    })
}

/// Chart values: part 2 needs quota enforcement.
fn settings() -> [String; 1] {
    ["quota.enforcement=true".to_owned()]
}

async fn play(target: &Target, namespace: &str, args: &Args, prometheus: Option<&Prometheus>) -> Result<()> {
    let progress = stage::Progress::default();
    let callback = progress.clone();
    let lab = Lab::open(&target.kubeconfig, &target.tools_image).await?;
    let quota = tenant::play(lab.clone());
    if args.act == Some(2) {
        print_line(progress.during("filling a tenant's quota", quota).await?);
        return Ok(());
    }
    let lab = lab.with_progress(Arc::new(move |text: &str| callback.note(text)));
    progress
        .during("cleaning up the previous run", remove_namespace(&lab, namespace))
        .await?;
    let objects = usize::try_from(args.objects)?;
    let mut stage = Stage::new(lab, namespace, progress, target.kubectl.clone(), objects).await?;
    prepare::scheduled_backups(&mut stage).await?;
    let deletions = Box::pin(mass_deletions(stage, prometheus));
    if args.act == Some(1) {
        return deletions.await;
    }
    // Both parts mostly wait for the cluster.
    let ((), report) = futures::try_join!(deletions, Box::pin(quota))?;
    print_line(report);
    Ok(())
}

/// The seeding of step a, and steps b to f.
async fn mass_deletions(mut stage: Stage, prometheus: Option<&Prometheus>) -> Result<()> {
    let first = prepare::seed_schedule(&mut stage, "nightly", "Retain").await?;
    waves::flap_kept(&mut stage, &first).await?;
    print_line("\nc. Repeat with a schedule that opts in to deleting its snapshots.");
    let second = prepare::seed_schedule(&mut stage, "hourly", "Delete").await?;
    let deleted = Timestamp::now();
    let wave = waves::flap_held(&mut stage, &second).await?;
    if let Some(prometheus) = prometheus {
        stage
            .during("waiting for the alert", prometheus.await_held_alert(true))
            .await?;
    }
    let approved = Timestamp::now();
    release::acknowledge(&mut stage, &second, &wave).await?;
    if let Some(prometheus) = prometheus {
        prometheus.await_held_alert(false).await?;
        prometheus.draw_wave(
            deleted,
            approved,
            stage.watch.with_member_of(&second.uids()).len(),
        )?;
    }
    release::delete_single(&mut stage).await?;
    restore::restore_retained(&mut stage, &first).await?;
    stage.close().await
}

fn print_next_steps(args: &Args, target: &Target, namespace: &str) {
    let kubectl = target.kubectl.as_ref().map_or_else(
        || "kubectl".to_owned(),
        |directory| directory.join("kubectl").display().to_string(),
    );
    print_line(format!(
        "\nNext steps:\n  export KUBECONFIG={}",
        target.kubeconfig.display()
    ));
    // Part 2 deletes its own namespace.
    let has_namespace = args.act != Some(2);
    if has_namespace {
        print_line(format!(
            "  {kubectl} -n {namespace} get repositories,snapshotpolicies,snapshots
  {kubectl} -n {namespace} describe repository vault
  {kubectl} -n {namespace} get events --field-selector reason=SnapshotDeletionHeld"
        ));
    }
    print_line(format!(
        "  {kubectl} -n {} logs deployment/holdfast-operator",
        deploy::NAMESPACE
    ));
    if args.kubeconfig.is_none() {
        let named = if args.name == DEFAULT_CLUSTER {
            String::new()
        } else {
            format!(" --name {}", args.name)
        };
        print_line(format!("  cargo xtask cluster down{named}"));
    } else if has_namespace {
        print_line(format!("  {kubectl} delete namespace {namespace}"));
    }
}
