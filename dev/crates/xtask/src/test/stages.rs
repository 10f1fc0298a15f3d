//! The stages of `cargo xtask test`. Those that run tests on a cluster are in `scenarios` and `control_planes`.

use std::fmt;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;

use super::kopia_copy::{self, KopiaCopy};
use super::report::Outcome;
use super::runner::{self, Env};
use super::selection::{Need, Test};
use super::{Cleanup, Context, Engine};
use crate::cluster::Mode;
use crate::progress::print_line;
use crate::{cargo, checks, cluster, dist, sh};

/// A group of tests or checks. Each tier is a prefix of this list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Stage {
    /// Compiles every binary and test.
    Build,
    /// Formatting, dependency rules, documentation, generated files and licences.
    Lint,
    /// Clippy, which compiles everything again and therefore runs while the scenarios wait.
    Clippy,
    /// Tests that need no cluster. The quick tier ends here.
    Unit,
    /// The model check, the crash sweep and the property tests.
    Model,
    /// Quota tests against a real API server and controller manager.
    ControlPlane,
    /// Scenarios on a real cluster. The default tier ends here.
    E2e,
    /// The conformance suite on the backends that only Kopia supports, and common mistakes on real S3 servers.
    Backends,
    /// Scenarios with node-local storage, and with a drained or lost node.
    TwoNodes,
    /// Scenarios on a cluster whose pods and Services have only IPv6 addresses.
    Ipv6,
    /// The demo, disaster recovery, migration, upgrades, faults and file servers.
    Drills,
    /// The release files, doctests, and each crate on its own.
    Release,
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// The name of the cluster on which the `drills` stage runs the demo.
pub const DEMO_CLUSTER: &str = "test-demo";

/// Collects the results of checks that are not test functions.
struct Checks<'a> {
    context: &'a Context<'a>,
    outcome: Outcome,
}

impl<'a> Checks<'a> {
    fn new(context: &'a Context) -> Self {
        Self {
            context,
            outcome: Outcome::default(),
        }
    }

    /// Runs `check` if the name filter selects it and there is no reason to skip it.
    fn run(&mut self, name: &str, skip_reason: Option<&str>, check: impl FnOnce() -> Result<()>) {
        if self.context.args.matches(name) {
            match skip_reason {
                Some(reason) => self.outcome.extend(Outcome::skip(name, reason)),
                None => self.outcome.check(name, check()),
            }
        }
    }

    fn cargo(&mut self, name: &str, args: &[&str]) {
        let context = self.context;
        let installed = sh::succeeds(context.cargo().args([args[0], "--help"]));
        let reason = (!installed).then_some("needs `rustup component add`");
        self.run(name, reason, || runner::cargo(context, name, args));
    }
}

pub fn lint(context: &Context) -> Result<Outcome> {
    let workspace = &context.workspace;
    let mut all = Checks::new(context);
    all.cargo("rustfmt", &["fmt", "--all", "--", "--check"]);
    all.run("core-is-pure", None, || checks::core_is_pure(workspace));
    all.run("layers", None, || checks::layers_are_respected(workspace));
    all.run("api-has-no-client", None, || checks::api_has_no_client(workspace));
    all.run("xtask-is-small", None, || checks::xtask_is_small(workspace));
    all.run("chunker-is-patched", None, || {
        checks::chunker_is_patched(workspace)
    });
    all.run("kopia-version", None, || checks::kopia_has_one_version(workspace));
    all.run("links", None, || checks::links_resolve(workspace));
    all.run("commands", None, || checks::commands_are_unambiguous(workspace));
    all.run("generated", Need::Helm.unmet(context.args), || {
        devtools(context, &["generate", "--check"])
    });

    let missing = |tool| (!sh::available(tool) && !cluster::has_micromamba()).then_some("needs micromamba");
    all.run("site", missing("mdbook"), || devtools(context, &["docs"]));
    all.run("workflows", missing("actionlint"), || {
        let mut command = Command::new(cluster::tools::find("actionlint")?);
        for entry in std::fs::read_dir(workspace.join(".github/workflows"))? {
            command.arg(entry?.path());
        }
        sh::run("lint the workflows", &mut command).map(drop)
    });
    all.run("licences", missing("cargo-deny"), || {
        let mut command = sh::cmd(cluster::tools::find("cargo-deny")?, ["check", "licenses"]);
        sh::run("check the licences", command.current_dir(workspace)).map(drop)
    });
    Ok(all.outcome)
}

pub fn clippy(context: &Context) -> Outcome {
    let mut all = Checks::new(context);
    all.cargo(
        "clippy",
        &["clippy", "--workspace", "--all-targets", "--", "--deny=warnings"],
    );
    all.outcome
}

/// Runs the `unit` stage.
pub fn unit(context: &Context) -> Result<Outcome> {
    // Each process of these binaries generates the CRDs and compiles their rules, which takes longer than most tests.
    const IN_ONE_PROCESS: [&str; 2] = [
        "holdfast-operator::controllers",
        "kubectl-holdfast::bin/kubectl-holdfast",
    ];
    let runner = context.runner()?;
    let tests = context.select(Stage::Unit)?.into_iter();
    let (shared, isolated): (Vec<&Test>, Vec<&Test>) =
        tests.partition(|test| IN_ONE_PROCESS.contains(&test.binary.as_str()));
    let mut outcome = Outcome::default();
    for suite in shared.chunk_by(|a, b| a.binary == b.binary) {
        outcome.extend(runner.libtest(context, "unit", suite, Env::new())?);
    }
    // Tests of outages, stalls and locks mostly wait.
    let threads = std::thread::available_parallelism()?.get() + 2;
    let env: Env = vec![("NEXTEST_TEST_THREADS", threads.to_string().into())];
    outcome.extend(run_isolated(context, Stage::Unit, &isolated, env)?);
    Ok(outcome)
}

/// Runs the tests of another stage that needs no cluster.
pub fn tests(context: &Context, stage: Stage) -> Result<Outcome> {
    run_isolated(context, stage, &context.select(stage)?, Env::new())
}

/// Runs each test in its own process, with a [`KopiaCopy`] if one of them needs kopia.
fn run_isolated(context: &Context, stage: Stage, tests: &[&Test], mut env: Env) -> Result<Outcome> {
    let needs_kopia = tests.iter().any(|test| test.needs.contains(&Need::Kopia));
    let kopia = if needs_kopia {
        Some(copy_kopia(context)?)
    } else {
        None
    };

    if let Some(kopia) = &kopia {
        env.push(("KOPIA_BIN", kopia.path().into()));
    }

    let name = stage.to_string();
    context.runner()?.nextest(context, &name, &name, tests, env)
}

/// Copies kopia, with a cheap key derivation except in the full tier.
fn copy_kopia(context: &Context) -> Result<KopiaCopy> {
    let original = cluster::tools::kopia()?;
    let program = std::fs::read(&original).with_context(|| format!("cannot read {}", original.display()))?;
    if context.args.full {
        return KopiaCopy::new(&program);
    }

    match kopia_copy::with_test_cost(&program) {
        Some(cheap) => {
            print_line(
                "These tests use a copy of kopia with a cheap key derivation; --full uses the original.",
            );
            KopiaCopy::new(&cheap)
        }
        None => {
            print_line(
                "warning: this build of kopia is not recognized, so its tests use the full key derivation and take \
                 several times as long.",
            );
            KopiaCopy::new(&program)
        }
    }
}

pub fn drills(context: &Context) -> Result<Outcome> {
    let args = context.args;
    let mut all = Checks::new(context);
    let engines = args.engines().into_iter();
    for engine in engines.take(if args.full { Engine::ALL.len() } else { 1 }) {
        for (mode, need) in [
            (Mode::Privileged, Need::LocalCluster),
            (Mode::Rootless, Need::ControlPlane),
        ] {
            let name = format!("{mode} demo on {engine:?}");
            all.run(&name, need.unmet(args), || demo(context, mode, engine));
        }
    }
    let unmet = Need::Kopia.unmet(args).or(Need::Csi.unmet(args));
    for (name, missing) in [
        ("disaster", Need::Databases.unmet(args)),
        ("migration", None),
        ("upgrade", None),
    ] {
        all.run(name, unmet.or(missing), || devtools(context, &["drill", name]));
    }
    // The soak includes everything that `cargo xtask drill faults` checks.
    all.run("soak", unmet, || {
        devtools(context, &["drill", "soak", "--minutes=15"])
    });

    let needs = [Need::Kopia, Need::Root, Need::StorageServers];
    let unmet = needs.into_iter().find_map(|need| need.unmet(args));
    all.run("nfs", unmet, || devtools(context, &["drill", "nfs"]));
    Ok(all.outcome)
}

fn demo(context: &Context, mode: Mode, engine: Engine) -> Result<()> {
    let _cleanup = Cleanup(&context.workspace, &[DEMO_CLUSTER.to_owned()]);
    let engine = format!("--engine={engine:?}");
    let mut args = vec!["demo", "--name", DEMO_CLUSTER, &engine];
    if mode == Mode::Rootless {
        args.push("--rootless");
    }
    devtools(context, &args)
}

pub fn release(context: &Context) -> Result<Outcome> {
    let mut all = Checks::new(context);
    all.cargo("doctests", &["test", "--workspace", "--doc"]);
    // In a build of the workspace, a crate may compile only because another crate enables a feature.
    for entry in std::fs::read_dir(context.workspace.join("crates"))? {
        let name = entry?.file_name().display().to_string();
        all.cargo(
            &format!("crate-{name}"),
            &["check", &format!("--manifest-path=crates/{name}/Cargo.toml")],
        );
    }
    all.run("dist", None, || dist::build_and_check(&context.workspace));
    Ok(all.outcome)
}

/// Runs a command of devtools, which prints its own progress and errors.
fn devtools(context: &Context, args: &[&str]) -> Result<()> {
    let mut command = sh::cmd(cargo::devtools(&context.workspace)?, args);
    let status = command.status().context("cannot start devtools")?;
    ensure!(
        status.success(),
        "`cargo xtask {}` failed; its error is above",
        args.join(" ")
    );
    Ok(())
}
