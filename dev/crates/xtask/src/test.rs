//! `cargo xtask test`: runs lints, unit tests and cluster tests in stages, grouped into three tiers.
//!
//! A failed stage does not stop independent stages. The last line of standard output is
//! `N passed, N failed, N skipped`, and the exit code is 0 only if something ran and nothing failed.
//! To add a stage, add an entry to `stages::STAGES`.

mod control_planes;
mod interrupt;
mod report;
mod results;
mod runner;
mod stages;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use clap::builder::PossibleValuesParser;

pub use self::report::Outcome;
use self::report::Report;
use self::runner::Runner;
pub use self::stages::NO_KOPIA;
use self::stages::{INSTALL, Needs, Phase, STAGES, Stage, Tier};
use crate::cluster::preflight;
use crate::progress::print_line;
use crate::{cargo, cluster, paths};

/// Arguments of `cargo xtask test`.
#[derive(Debug, Default, clap::Args)]
pub struct Args {
    /// Run only lints and fast tests, without a cluster.
    #[arg(long, conflicts_with_all = ["full", "only", "kubeconfig"])]
    quick: bool,
    /// Use full sizes, production timers and every Kubernetes version; add the demos and benchmarks.
    #[arg(long)]
    full: bool,
    /// Run only these stages, from any tier, and the stages they depend on.
    #[arg(long, value_name = "STAGE", value_delimiter = ',', value_parser = PossibleValuesParser::new(STAGES.iter().map(|stage| stage.name)))]
    only: Vec<String>,
    /// Run only tests and benchmarks whose name contains one of these strings, such as `restore::` or `fleet/`.
    #[arg(requires = "only")]
    filter: Vec<String>,
    /// Reuse the test cluster if it is running, and leave it running.
    #[arg(long)]
    keep: bool,
    /// Kubernetes minor version. Default: the oldest; with --full, the newest cluster and all control planes.
    #[arg(long, value_parser = cluster::MINORS)]
    kubernetes: Option<String>,
    /// Install Holdfast into this cluster instead of starting a local one.
    #[arg(long, requires = "image_prefix")]
    kubeconfig: Option<PathBuf>,
    /// Image registry and path for that cluster, such as registry.example/team.
    #[arg(long, requires = "kubeconfig")]
    image_prefix: Option<String>,
}

impl Args {
    /// The requested stages and their dependencies.
    fn stages(&self, root: bool) -> Vec<&'static Stage> {
        let requested = |stage: &Stage| match &self.only[..] {
            [] => self.full || stage.tier != Tier::Full,
            only => only.iter().any(|name| name == stage.name),
        };
        let required = |name: &str| {
            STAGES.iter().any(|stage| {
                requested(stage)
                    && self.skip_reason(stage, root).is_none()
                    && stage.dependencies().contains(&name)
            })
        };
        STAGES
            .iter()
            .filter(|stage| requested(stage) || required(stage.name))
            .collect()
    }

    fn skip_reason(&self, stage: &Stage, root: bool) -> Option<&'static str> {
        let external = self.kubeconfig.is_some();
        if stage.tier == Tier::Quick {
            None
        } else if self.quick {
            Some("not in the quick tier")
        } else if external && stage.needs == Needs::OwnCluster {
            Some("--kubeconfig: no local cluster is started")
        } else if !root && !external && (self.only.is_empty() || stage.uses_cluster()) {
            Some("not root, so only the quick tier runs")
        } else {
            None
        }
    }

    /// The Kubernetes minor version of the test cluster.
    fn minor(&self) -> &str {
        let default = if self.full {
            cluster::MINORS[0]
        } else {
            cluster::DEFAULT_MINOR
        };
        self.kubernetes.as_deref().unwrap_or(default)
    }

    /// Kubeconfig and image prefix of an external cluster.
    fn external(&self) -> Option<(&PathBuf, &String)> {
        self.kubeconfig.as_ref().zip(self.image_prefix.as_ref())
    }
}

/// Name of the test cluster, distinct from the developer's default cluster.
pub const CLUSTER: &str = "test";

/// State shared by all stages.
struct Context<'a> {
    args: &'a Args,
    workspace: PathBuf,
    logs: PathBuf,
    /// Set by the `build` stage.
    runner: OnceLock<Runner>,
    report: Mutex<Report>,
}

/// Runs `cargo xtask test`.
pub fn run(args: &Args) -> Result<ExitCode> {
    let started = Instant::now();
    let workspace = paths::workspace()?;
    let context = Context {
        args,
        logs: workspace.join("target/test"),
        workspace,
        runner: OnceLock::new(),
        report: Mutex::default(),
    };
    std::fs::create_dir_all(&context.logs)?;
    let root = preflight::is_root();
    let mut stages = Vec::new();
    for stage in args.stages(root) {
        match args.skip_reason(stage, root) {
            Some(reason) => context.record(stage, Outcome::skip(stage.name, reason), Instant::now()),
            None => stages.push(stage),
        }
    }
    let local = args.kubeconfig.is_none();
    if local && stages.iter().any(|stage| stage.uses_cluster()) {
        preflight::check(&context.workspace, Some(args.minor()))?;
    }
    // Delete only clusters that this run uses: another run may be using the others.
    let mut clusters = Vec::new();
    if local && !args.keep && stages.iter().any(|stage| stage.name == INSTALL) {
        clusters.push(CLUSTER.to_owned());
    }
    if stages.iter().any(|stage| stage.phase == Phase::ControlPlane) {
        clusters.extend(control_planes::minors(args).into_iter().map(control_planes::name));
    }
    interrupt::watch(context.workspace.clone(), clusters.clone())?;
    context.run_all(&stages, Cleanup(&context.workspace, &clusters));

    let report = context.report();
    std::fs::write(context.logs.join("results.tsv"), report.to_tsv())?;
    print!("\n{}", report.render(started.elapsed()));
    Ok(if report.succeeded() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

impl Context<'_> {
    fn run_all(&self, stages: &[&Stage], cleanup: Cleanup) {
        let run = |phase| {
            stages
                .iter()
                .filter(|stage| stage.phase == phase)
                .for_each(|stage| self.run_stage(stage))
        };
        run(Phase::First);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // On Linux this affects only the calling thread and its child processes.
                if let Err(error) = rustix::process::nice(19) {
                    print_line(format!(
                        "warning: cannot lower the priority of background stages: {error}"
                    ));
                }
                run(Phase::Background);
            });

            let serial = scope.spawn(|| run(Phase::Serial));
            if self.args.full {
                join(serial);
            }
            run(Phase::ControlPlane);
        });
        run(Phase::Exclusive);
        drop(cleanup);
        run(Phase::Last);
    }

    fn run_stage(&self, stage: &Stage) {
        let started = Instant::now();
        let outcome = match self.failed_dependency(stage) {
            Some(name) => Outcome::skip(stage.name, format!("stage {name} failed")),
            None => {
                print_line(format!("== {}", stage.name));
                (stage.run)(self).unwrap_or_else(|error| Outcome::of(stage.name, Err(error)))
            }
        };
        self.record(stage, outcome, started);
    }

    fn failed_dependency(&self, stage: &Stage) -> Option<&'static str> {
        stage
            .dependencies()
            .iter()
            .copied()
            .find(|name| !self.report().passed(name))
    }

    fn record(&self, stage: &Stage, outcome: Outcome, started: Instant) {
        print_line(self.report().add(stage.name, outcome, started.elapsed()));
    }

    fn report(&self) -> MutexGuard<'_, Report> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn runner(&self) -> Result<&Runner> {
        self.runner
            .get()
            .ok_or_else(|| anyhow::anyhow!("the test binaries are not built"))
    }

    fn cargo(&self) -> Command {
        let mut command = cargo::command();
        command.current_dir(&self.workspace);
        command
    }

    /// Runs a stage that `devtools stage` implements.
    fn devtools(&self, stage: &str) -> Result<Outcome> {
        let results = tempfile::NamedTempFile::new()?;
        let mut command = Command::new(cargo::devtools(&self.workspace)?);
        command.args(["stage", stage]).arg(results.path());
        if let Some((kubeconfig, prefix)) = self.args.external() {
            command
                .arg("--kubeconfig")
                .arg(kubeconfig)
                .args(["--image-prefix", prefix]);
        }
        let status = command
            .arg("--")
            .args(&self.args.filter)
            .status()
            .context("cannot start devtools")?;
        ensure!(status.success(), "devtools ended with {status}");
        Ok(serde_json::from_slice(&std::fs::read(results.path())?)?)
    }

    fn log(&self, name: &str) -> PathBuf {
        self.logs.join(format!("{name}.log"))
    }
}

/// Joins a thread and propagates its panic.
pub fn join<T>(thread: std::thread::ScopedJoinHandle<'_, T>) -> T {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Deletes the named clusters of a workspace, if they exist, when dropped.
struct Cleanup<'a>(&'a Path, &'a [String]);

impl Drop for Cleanup<'_> {
    fn drop(&mut self) {
        let Self(workspace, names) = *self;
        for name in names {
            if paths::ClusterPaths::new(workspace, name).is_ok_and(|paths| paths.data.exists()) {
                drop(cluster::ClusterGuard { workspace, name });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::stages::BUILD;
    use super::*;

    fn running(args: &Args, root: bool) -> Vec<&'static str> {
        let stages = args.stages(root).into_iter();
        stages
            .filter(|stage| args.skip_reason(stage, root).is_none())
            .map(|stage| stage.name)
            .collect()
    }

    #[test]
    fn quick_tier_needs_no_cluster_and_is_the_default_without_root() {
        let quick = running(
            &Args {
                quick: true,
                ..Args::default()
            },
            true,
        );
        assert!(quick.contains(&"unit"));
        assert!(
            STAGES
                .iter()
                .all(|stage| !stage.uses_cluster() || !quick.contains(&stage.name))
        );
        assert_eq!(running(&Args::default(), false), quick);
    }

    #[test]
    fn full_tier_runs_every_stage() {
        assert_eq!(
            running(
                &Args {
                    full: true,
                    ..Args::default()
                },
                true
            )
            .len(),
            STAGES.len()
        );
    }

    #[test]
    fn external_cluster_is_used_without_starting_a_local_one() {
        let stages = running(
            &Args {
                full: true,
                kubeconfig: Some(PathBuf::new()),
                ..Args::default()
            },
            false,
        );
        assert!(stages.contains(&INSTALL) && !stages.contains(&"two-clusters"));
    }

    #[test]
    fn stage_pulls_in_its_dependencies_and_is_skipped_if_one_fails() {
        let args = Args {
            only: vec!["e2e".into()],
            ..Args::default()
        };
        assert_eq!(running(&args, true), [BUILD, INSTALL, "e2e"]);
        let context = Context {
            args: &args,
            workspace: PathBuf::new(),
            logs: PathBuf::new(),
            runner: OnceLock::new(),
            report: Mutex::default(),
        };
        let stages = args.stages(true);
        context.record(stages[0], Outcome::of(BUILD, Ok(())), Instant::now());
        assert_eq!(context.failed_dependency(stages[2]), Some(INSTALL));
    }
}
