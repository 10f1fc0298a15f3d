//! `cargo xtask test`: runs lints, unit tests and cluster tests in stages, grouped into three tiers.
//!
//! A failed stage does not stop independent stages. The last line of standard output is
//! `N passed, N failed, N skipped`, and the exit code is 0 only if something ran and nothing failed.

mod control_planes;
mod interrupt;
mod kopia_copy;
mod operator_logs;
mod report;
mod results;
mod runner;
mod scenarios;
mod selection;
mod stages;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use clap::ValueEnum;

use self::report::{Outcome, Report};
use self::runner::Runner;
use self::selection::{Need, Test};
use self::stages::Stage;
use crate::cluster::{Mode, preflight};
use crate::progress::print_line;
use crate::{cargo, cluster, paths};

/// Arguments of `cargo xtask test`.
#[derive(Debug, Default, clap::Args)]
pub struct Args {
    /// Run only lints and fast tests, without a cluster.
    #[arg(long, conflicts_with_all = ["full", "only", "kubeconfig"])]
    quick: bool,
    /// Run every stage and the slow tests, with full sizes, production timers and every Kubernetes version.
    #[arg(long)]
    full: bool,
    /// Run only these stages, from any tier.
    #[arg(long, value_name = "STAGE", value_delimiter = ',')]
    only: Vec<Stage>,
    /// Skip the tests that need the other engine. Default: scenarios run on Kopia, and a few also on Restic; with
    /// --full, all run on both. If kopia cannot be downloaded, they run on Restic.
    #[arg(long, ignore_case = true)]
    engine: Option<Engine>,
    /// Run only the tests and checks whose name contains one of these strings, including slow tests.
    #[arg(requires = "only")]
    filter: Vec<String>,
    /// Reuse the test cluster if it is running, and leave it running.
    #[arg(long)]
    keep: bool,
    /// Skip the tests that need a node, even if this process has the privileges to run one.
    #[arg(long, conflicts_with_all = ["kubeconfig", "require_node"])]
    rootless: bool,
    /// Fail if this process cannot run a node, instead of skipping the tests that need one.
    #[arg(long)]
    require_node: bool,
    /// Kubernetes minor version. Default: 1.34; with --full, the newest cluster and all control planes.
    #[arg(long, value_parser = cluster::MINORS)]
    kubernetes: Option<String>,
    /// Install Holdfast into this cluster instead of starting a local one.
    #[arg(long, requires = "image_prefix")]
    kubeconfig: Option<PathBuf>,
    /// Image registry and path for that cluster, such as registry.example/team.
    #[arg(long, requires = "kubeconfig")]
    image_prefix: Option<String>,
}

/// A repository engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Engine {
    Kopia,
    Restic,
}

impl Engine {
    /// In order of preference.
    const ALL: [Self; 2] = [Self::Kopia, Self::Restic];
}

impl Args {
    fn runs(&self, stage: Stage) -> bool {
        if self.only.is_empty() {
            let last = if self.quick { Stage::Unit } else { Stage::E2e };
            return self.full || stage <= last;
        }
        let has_tests =
            |stage: &Stage| ![Stage::Lint, Stage::Clippy, Stage::Drills, Stage::Release].contains(stage);
        self.only.contains(&stage) || (stage == Stage::Build && self.only.iter().any(has_tests))
    }

    /// Whether the name filter selects `name`.
    fn matches(&self, name: &str) -> bool {
        self.filter.is_empty() || self.filter.iter().any(|part| name.contains(part))
    }

    /// Whether `engine` is available and `--engine` does not exclude it.
    fn allows(&self, engine: Engine) -> bool {
        self.engine.is_none_or(|only| only == engine)
            && (engine == Engine::Restic || cluster::tools::kopia().is_ok())
    }

    /// Builds kopia if a selected stage can use it. Returns a warning if those stages must do without it.
    fn provide_kopia(&self) -> Result<Option<String>> {
        let stages = [
            Stage::Unit,
            Stage::Model,
            Stage::E2e,
            Stage::Backends,
            Stage::TwoNodes,
            Stage::Ipv6,
            Stage::Drills,
        ];
        if !stages.into_iter().any(|stage| self.runs(stage)) {
            return Ok(None);
        }

        let cause = match self.engine {
            Some(Engine::Kopia) => cluster::tools::kopia().map(|_| None)?,
            Some(Engine::Restic) => Some("--engine excludes it".to_owned()),
            None => cluster::tools::try_kopia()?
                .err()
                .map(|failure| failure.to_string()),
        };
        Ok(cause.map(|cause| {
            format!("WARNING: This run tests Restic, but not Kopia, the default engine, because {cause}.")
        }))
    }

    /// The engines that this run can test, in order of preference.
    fn engines(&self) -> Vec<Engine> {
        Engine::ALL
            .into_iter()
            .filter(|engine| self.allows(*engine))
            .collect()
    }

    /// The local clusters to delete if the run is interrupted. Another run may be using the others.
    fn temporary_clusters(&self) -> Vec<String> {
        let mut clusters = vec![(Stage::Drills, stages::DEMO_CLUSTER.to_owned())];
        if !self.keep {
            clusters.push((Stage::E2e, scenarios::CLUSTER.to_owned()));
            clusters.push((Stage::TwoNodes, scenarios::TWO_NODE_CLUSTER.to_owned()));
            clusters.push((Stage::Ipv6, scenarios::IPV6_CLUSTER.to_owned()));
        }
        for minor in control_planes::minors(self) {
            clusters.push((Stage::ControlPlane, control_planes::name(minor)));
        }
        clusters.retain(|(stage, _)| self.starts_cluster(*stage));
        clusters.into_iter().map(|(_, name)| name).collect()
    }

    fn starts_cluster(&self, stage: Stage) -> bool {
        let needs = [
            (Stage::ControlPlane, Need::ControlPlane),
            (Stage::E2e, Need::LocalCluster),
            (Stage::TwoNodes, Need::LocalCluster),
            (Stage::Ipv6, Need::LocalCluster),
            (Stage::Drills, Need::ControlPlane),
        ];
        self.runs(stage)
            && needs
                .iter()
                .any(|(of, need)| *of == stage && need.unmet(self).is_none())
    }

    /// The mode of the local clusters.
    fn mode(&self) -> Mode {
        Mode::choose(self.rootless)
    }

    /// Prints the mode, and fails if a prerequisite of the whole run is missing.
    fn check(&self, workspace: &Path) -> Result<()> {
        const LEFT_OUT: &str = "the scenarios and drills, which are listed as skipped";
        if self.require_node && self.kubeconfig.is_none() {
            preflight::require_node("this run (--require-node)")?;
        }
        let stages = Stage::value_variants();
        if stages.iter().any(|stage| self.starts_cluster(*stage)) {
            preflight::check(workspace, self.mode(), LEFT_OUT)?;
        }
        if !preflight::is_privileged() {
            print_line(
                "Tests that change users or mount file systems are skipped, because this process cannot.",
            );
        }
        if self.runs(Stage::Unit) {
            for hint in selection::installation_hints(self) {
                print_line(hint);
            }
        }
        Ok(())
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
///
/// # Errors
/// If a prerequisite of the local cluster is missing, kopia does not compile, the requested engine is unavailable or
/// `target/test` is not writable. A failed test changes only the exit code.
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
    args.check(&context.workspace)?;
    let warning = args.provide_kopia()?;
    if let Some(warning) = &warning {
        print_line(warning);
    }

    std::fs::create_dir_all(&context.logs)?;
    let clusters = args.temporary_clusters();
    interrupt::watch(context.workspace.clone(), clusters.clone())?;
    context.run_all(Cleanup(&context.workspace, &clusters));

    let report = context.report();
    std::fs::write(context.logs.join("results.tsv"), report.to_tsv())?;
    print!("\n{}", report.render(started.elapsed(), warning.as_deref()));
    Ok(if report.succeeded() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

impl Context<'_> {
    /// Runs the stages that use every core one after another, and overlaps those that mostly wait.
    fn run_all(&self, cleanup: Cleanup) {
        self.run_stage(Stage::Build, || {
            let runner = Runner::build(self)?;
            self.runner.get_or_init(|| runner);
            Ok(Outcome::of("build", Ok(())))
        });
        if self.args.runs(Stage::Build) && self.runner.get().is_none() {
            return;
        }
        self.run_stage(Stage::Lint, || stages::lint(self));
        let run_tests = |stage| self.run_stage(stage, || stages::tests(self, stage));
        self.run_stage(Stage::Unit, || stages::unit(self));
        std::thread::scope(|scope| {
            let (busy, until_free) = mpsc::channel::<()>();
            let e2e = scope.spawn(|| self.run_stage(Stage::E2e, || scenarios::e2e(self, || drop(busy))));
            // Returns when `busy` is dropped, also if the stage fails or is not selected.
            let _ = until_free.recv();
            scope.spawn(|| {
                // On Linux this affects only the calling thread and its child processes.
                if let Err(error) = rustix::process::nice(19) {
                    print_line(format!(
                        "warning: cannot lower the priority of background stages: {error}"
                    ));
                }
                self.run_stage(Stage::Clippy, || Ok(stages::clippy(self)));
                run_tests(Stage::Model);
            });
            // The full tier compiles Kubernetes for its control planes.
            if self.args.full {
                join(e2e);
            }
            self.run_stage(Stage::ControlPlane, || control_planes::run(self));
        });
        drop(cleanup);
        run_tests(Stage::Backends);
        self.run_stage(Stage::TwoNodes, || scenarios::two_nodes(self));
        self.run_stage(Stage::Ipv6, || scenarios::ipv6(self));
        self.run_stage(Stage::Drills, || stages::drills(self));
        self.run_stage(Stage::Release, || stages::release(self));
    }

    /// Runs a stage if it is selected. An error counts as one failure.
    fn run_stage(&self, stage: Stage, run: impl FnOnce() -> Result<Outcome>) {
        let name = stage.to_string();
        if self.args.runs(stage) {
            let started = Instant::now();
            print_line(format!("== {stage}"));
            let outcome = run().unwrap_or_else(|error| Outcome::of(&name, Err(error)));
            print_line(outcome.describe(stage, started.elapsed()));
            self.report().add(stage, outcome, started.elapsed());
        } else if self.args.only.is_empty() {
            self.skip(stage, &name, "stage of a larger tier");
        }
    }

    /// Returns the tests of `stage` that match the name filter and can run. Reports the other matches as skipped.
    fn select(&self, stage: Stage) -> Result<Vec<&Test>> {
        let mut selected = Vec::new();
        for test in &self.runner()?.tests {
            let name = format!("{} {}", test.binary, test.name);
            if test.stage() == stage && self.args.matches(&test.name) {
                match test.skip_reason(self.args) {
                    Some(reason) => self.skip(stage, &name, &reason),
                    None => selected.push(test),
                }
            }
        }
        Ok(selected)
    }

    fn skip(&self, stage: Stage, name: &str, reason: &str) {
        self.report()
            .add(stage, Outcome::skip(name, reason), Duration::ZERO);
    }

    fn report(&self) -> MutexGuard<'_, Report> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn runner(&self) -> Result<&Runner> {
        self.runner.get().context("the test binaries are not built")
    }

    fn cargo(&self) -> Command {
        let mut command = cargo::command();
        command.current_dir(&self.workspace);
        command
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
            if paths::ClusterPaths::find(workspace, name).is_ok_and(|paths| paths.is_some()) {
                drop(cluster::ClusterGuard { workspace, name });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(args: &Args) -> String {
        let stages = Stage::value_variants().iter().filter(|stage| args.runs(**stage));
        stages.map(Stage::to_string).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn tier_or_only_selects_the_stages() {
        let mut args = Args::default();
        assert_eq!(running(&args), "build lint clippy unit model control-plane e2e");
        args.quick = true;
        assert_eq!(running(&args), "build lint clippy unit");
        args.only = vec![Stage::Backends];
        assert_eq!(running(&args), "build backends");
        args.only = vec![Stage::Lint];
        assert_eq!(running(&args), "lint");
    }

    #[test]
    fn scheduled_workflow_runs_every_stage() {
        let all = running(&Args {
            full: true,
            ..Args::default()
        });
        let matrix = format!("[{}]", all.trim_start_matches("build ").replace(' ', ", "));
        let workflow = include_str!("../../../../.github/workflows/full.yaml");
        assert!(workflow.contains(&matrix), "full.yaml lacks {matrix}");
    }

    #[test]
    fn kept_cluster_is_not_deleted() {
        let args = Args {
            keep: true,
            only: vec![Stage::E2e],
            ..Args::default()
        };
        assert!(args.temporary_clusters().is_empty());
    }
}
