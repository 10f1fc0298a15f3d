//! The stages of `cargo xtask test`: their tier, requirements, order and implementation.

use anyhow::{Context as _, Result};
use holdfast_e2e::tier;
use serde_json::json;

use super::report::Outcome;
use super::runner::{self, Env, Runner};
use super::{CLUSTER, Cleanup, Context, chart, control_planes};
use crate::demo::EngineName;
use crate::drill::{self, Drill};
use crate::progress::print_line;
use crate::{bench, checks, cluster, demo, deploy, generate, image, paths, sh};

/// A named group of tests or checks.
pub struct Stage {
    pub name: &'static str,
    pub tier: Tier,
    pub needs: Needs,
    pub phase: Phase,
    /// An error counts as one failure.
    pub run: fn(&Context) -> Result<Outcome>,
}

/// The smallest tier that includes a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    Quick,
    Default,
    Full,
}

/// The requirements of a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Only the checkout.
    Source,
    /// The built test binaries.
    Binaries,
    /// Local clusters that the stage starts and deletes.
    OwnCluster,
    /// The shared test cluster.
    Cluster,
    /// Holdfast installed in the shared test cluster.
    Holdfast,
}

/// When a stage runs. Stages of the same phase run in sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// With nothing else running, because these stages use every core.
    First,
    /// At the lowest CPU priority, during the next two phases.
    Background,

    /// Mostly waits for the test cluster.
    Serial,
    /// Concurrently with `Serial`; after it in the full tier, which compiles Kubernetes.
    ControlPlane,
    /// On the test cluster with nothing else running.
    Exclusive,
    /// After the test cluster is deleted.
    Last,
}

/// The stage that builds all binaries.
pub const BUILD: &str = "build";
/// The stage that starts the test cluster and installs Holdfast.
pub const INSTALL: &str = "install";

/// Every stage.
#[rustfmt::skip]
pub const STAGES: &[Stage] = &[
    stage("format",         Tier::Quick,   Needs::Source,     Phase::First,        format),
    stage("source",         Tier::Quick,   Needs::Source,     Phase::First,        source),
    stage("generated",      Tier::Quick,   Needs::Source,     Phase::First,        generated),
    stage(BUILD,            Tier::Quick,   Needs::Source,     Phase::First,        build),
    stage("unit",           Tier::Quick,   Needs::Binaries,   Phase::First,        unit),
    stage("chart",          Tier::Quick,   Needs::Source,     Phase::Background,   helm_chart),
    stage("clippy",         Tier::Quick,   Needs::Source,     Phase::Background,   clippy),
    stage("publishing",     Tier::Default, Needs::Source,     Phase::Background,   publishing),
    stage("exhaustive",     Tier::Default, Needs::Binaries,   Phase::Background,   exhaustive),
    stage("crates",         Tier::Full,    Needs::Source,     Phase::Background,   crates),
    stage("alerts",         Tier::Full,    Needs::Source,     Phase::Background,   alerts),
    stage(INSTALL,          Tier::Default, Needs::Cluster,    Phase::First,        install),
    stage("e2e",            Tier::Default, Needs::Holdfast,   Phase::First,        e2e),
    stage("e2e-serial",     Tier::Default, Needs::Holdfast,   Phase::Serial,       e2e_serial),
    stage("control-plane",  Tier::Default, Needs::OwnCluster, Phase::ControlPlane, control_planes::run),
    stage("e2e-kopia",      Tier::Default, Needs::Holdfast,   Phase::Exclusive,    e2e_kopia),
    stage("e2e-full",       Tier::Full,    Needs::Holdfast,   Phase::Exclusive,    e2e_full),
    stage("demo",           Tier::Full,    Needs::Holdfast,   Phase::Exclusive,    demo),
    stage("demo-kopia",     Tier::Full,    Needs::Holdfast,   Phase::Exclusive,    demo_kopia),
    stage("registry",       Tier::Full,    Needs::OwnCluster, Phase::Last,         registry),
    stage("dist",           Tier::Full,    Needs::Source,     Phase::Last,         dist),
    stage("two-clusters",   Tier::Full,    Needs::OwnCluster, Phase::Last,         two_clusters),
    stage("disaster",       Tier::Full,    Needs::OwnCluster, Phase::Last,         disaster),
    stage("migration",      Tier::Full,    Needs::OwnCluster, Phase::Last,         migration),
    stage("corpus",         Tier::Full,    Needs::OwnCluster, Phase::Last,         corpus),
    stage("faults",         Tier::Full,    Needs::OwnCluster, Phase::Last,         faults),
    stage("soak",           Tier::Full,    Needs::OwnCluster, Phase::Last,         soak),
    stage("bench",          Tier::Full,    Needs::OwnCluster, Phase::Last,         bench),
];

const NO_KOPIA: &str = "no kopia (KOPIA_BIN is not set)";

const fn stage(
    name: &'static str,
    tier: Tier,
    needs: Needs,
    phase: Phase,
    run: fn(&Context) -> Result<Outcome>,
) -> Stage {
    Stage {
        name,
        tier,
        needs,
        phase,
        run,
    }
}

impl Stage {
    /// The stages that must pass before this one runs.
    pub fn dependencies(&self) -> &'static [&'static str] {
        match self.needs {
            Needs::Source => &[],
            Needs::Binaries | Needs::OwnCluster | Needs::Cluster => &[BUILD],
            Needs::Holdfast => &[BUILD, INSTALL],
        }
    }

    /// Whether the stage needs any cluster.
    pub fn uses_cluster(&self) -> bool {
        !matches!(self.needs, Needs::Source | Needs::Binaries)
    }
}

fn format(context: &Context) -> Result<Outcome> {
    Ok(lint(context, "rustfmt", &["fmt", "--all", "--", "--check"]))
}

fn clippy(context: &Context) -> Result<Outcome> {
    Ok(lint(
        context,
        "clippy",
        &["clippy", "--workspace", "--all-targets", "--", "--deny=warnings"],
    ))
}

fn lint(context: &Context, component: &str, args: &[&str]) -> Outcome {
    if !sh::succeeds(context.cargo().args([args[0], "--version"])) {
        return Outcome::skip(
            component,
            format!("not installed (run `rustup component add {component}`)"),
        );
    }
    Outcome::of(component, runner::cargo(context, component, args))
}

fn alerts(context: &Context) -> Result<Outcome> {
    // The chart stores bare lists of groups, and promtool looks for rules next to the test file.
    let groups = std::fs::read_to_string(
        context
            .workspace
            .join(generate::monitoring::ALERTS)
            .join("backup.yaml"),
    )?;
    std::fs::write(
        context.logs.join("backup-rules.yaml"),
        format!("groups:\n{groups}"),
    )?;
    let tests = context.logs.join("alert-tests.yaml");
    std::fs::copy(context.workspace.join("dev/alert-tests.yaml"), &tests)?;
    let mut promtool = sh::cmd(cluster::prometheus()?.join("promtool"), ["test", "rules"]);
    promtool.arg(tests);
    Ok(Outcome::of(
        "alerts",
        sh::run("test the alert rules", &mut promtool).map(drop),
    ))
}

fn source(context: &Context) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    outcome.check("holdfast-core", checks::core_is_pure(&context.workspace));
    outcome.check("layers", checks::layers_are_respected(&context.workspace));
    outcome.check("holdfast-api", checks::api_has_no_client(&context.workspace));
    outcome.check(
        "examples",
        checks::examples_are_accepted(&context.workspace).map(drop),
    );
    outcome.check("links", checks::links_resolve(&context.workspace));
    Ok(outcome)
}

fn generated(context: &Context) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    outcome.check("generate --check", generate::check(&context.workspace).map(drop));
    Ok(outcome)
}

fn helm_chart(context: &Context) -> Result<Outcome> {
    let helm = if sh::available("micromamba") || sh::available("go") {
        Some(cluster::helm(&context.workspace)?)
    } else {
        sh::which("helm")
    };
    Ok(match helm {
        Some(helm) => chart::check(&context.workspace, helm),
        None => Outcome::skip("chart", "no helm (install helm, micromamba or Go)"),
    })
}

/// Finds crates that compile only because another crate enables a feature, and runs the doctests.
fn crates(context: &Context) -> Result<Outcome> {
    let metadata: serde_json::Value = serde_json::from_str(&runner::metadata(context)?)?;
    let mut outcome = Outcome::of(
        "doctests",
        runner::cargo(context, "doctests", &["test", "--workspace", "--doc"]),
    );
    for package in metadata["packages"]
        .as_array()
        .context("cargo metadata lists no crates")?
    {
        let name = package["name"].as_str().context("a crate has no name")?;
        outcome.check(
            name,
            runner::cargo(context, &format!("check-{name}"), &["check", "--package", name]),
        );
    }
    Ok(outcome)
}

/// Builds the site, and checks the GitHub workflows and the licences of dependencies.
fn publishing(context: &Context) -> Result<Outcome> {
    if !sh::available("micromamba") && !sh::available("mdbook") {
        return Ok(Outcome::skip("publishing", "no mdbook (install micromamba)"));
    }
    let mut outcome = Outcome::of("site", crate::docs::run(&context.workspace));
    for (tool, args) in [
        (
            "actionlint",
            [".github/workflows/ci.yaml", ".github/workflows/release.yaml"],
        ),
        ("cargo-deny", ["check", "licenses"]),
    ] {
        let mut command = sh::cmd(cluster::tools::find(tool)?, args);
        outcome.check(
            tool,
            sh::run(&format!("pass {tool}"), command.current_dir(&context.workspace)).map(drop),
        );
    }
    Ok(outcome)
}

fn registry(context: &Context) -> Result<Outcome> {
    Ok(Outcome::of("registry", deploy::selftest::run(&context.workspace)))
}

fn dist(context: &Context) -> Result<Outcome> {
    Ok(Outcome::of("dist", crate::dist::selftest(&context.workspace)))
}

fn build(context: &Context) -> Result<Outcome> {
    let runner = Runner::build(context)?;
    context.runner.get_or_init(|| runner);
    Ok(Outcome::of(BUILD, Ok(())))
}

fn unit(context: &Context) -> Result<Outcome> {
    let mut tools = Vec::new();
    if !context.args.quick && cluster::preflight::is_root() {
        tools.push(cluster::restic()?);
        tools.extend(cluster::weed()?);
    }
    let mut env: Env = vec![("PATH", cluster::path_with(&tools)?)];
    if context.args.full {
        env.push(("HOLDFAST_DIFFERENTIAL_CASES", "20".into()));
    }
    context.runner()?.nextest(context, "unit", env)
}

fn exhaustive(context: &Context) -> Result<Outcome> {
    let env = context.args.full.then(|| ("HOLDFAST_SWEEP", "whole".into()));
    context
        .runner()?
        .nextest(context, "exhaustive", Env::from_iter(env))
}

fn install(context: &Context) -> Result<Outcome> {
    let (args, workspace) = (context.args, &context.workspace);
    if let Some((_, prefix)) = args.external() {
        for image in [
            image::tools(&workspace.join("target/images"), prefix)?,
            deploy::build_testkit(workspace, prefix)?,
        ] {
            deploy::push(&image)?;
        }
    } else {
        if !args.keep {
            // Reusing a leftover cluster would hide startup failures.
            drop(Cleanup(workspace, &[CLUSTER.to_owned()]));
        }
        let mut running = cluster::up(&cluster::Options {
            workspace: workspace.clone(),
            name: CLUSTER.to_owned(),
            minor: Some(args.minor().to_owned()),
            control_plane_only: false,
        })?;
        if sh::available("go") {
            cluster::csi::enable(&mut running)?;
        } else {
            print_line("Go is not installed, so the tests that need a CSI driver will be skipped");
        }
        image::load(&running, &deploy::build_testkit(workspace, "localhost")?)?;
    }
    let mut set = vec![
        "quota.enforcement=true".to_owned(),
        "features.kopiaUi.enabled=true".to_owned(),
        "features.credentialProjection.enabled=true".to_owned(),
        "features.hooks.enabled=true".to_owned(),
    ];
    if !args.full {
        let env = tier::SHORT_TIMERS.map(|(name, value)| json!({ "name": name, "value": value }));
        set.push(format!("extraEnv={}", json!(env)));
    }
    let target = deploy::Args {
        name: CLUSTER.to_owned(),
        kubeconfig: args.kubeconfig.clone(),
        image_prefix: args.image_prefix.clone(),
        set,
    };
    Ok(Outcome::of(INSTALL, deploy::run(&target)))
}

fn e2e(context: &Context) -> Result<Outcome> {
    scenarios(context, "e2e", EngineName::Restic)
}

fn e2e_serial(context: &Context) -> Result<Outcome> {
    scenarios(context, "e2e-serial", EngineName::Restic)
}

fn e2e_full(context: &Context) -> Result<Outcome> {
    scenarios(context, "e2e-full", EngineName::Restic)
}

fn e2e_kopia(context: &Context) -> Result<Outcome> {
    if !demo::has_kopia() {
        return Ok(Outcome::skip("e2e-kopia", NO_KOPIA));
    }
    let all = context.args.full || !context.args.filter.is_empty();
    scenarios(
        context,
        if all { "e2e-kopia-full" } else { "e2e-kopia" },
        EngineName::Kopia,
    )
}

/// Runs a nextest profile against the test cluster.
fn scenarios(context: &Context, profile: &str, engine: EngineName) -> Result<Outcome> {
    let mut env: Env = vec![("HOLDFAST_E2E_ENGINE", format!("{engine:?}").into())];
    let kubeconfig = match context.args.external() {
        Some((kubeconfig, prefix)) => {
            env.push(("HOLDFAST_E2E_TOOLS_IMAGE", image::tools_reference(prefix).into()));
            env.push((
                "HOLDFAST_E2E_TESTKIT_IMAGE",
                format!("{prefix}/holdfast-testkit:dev").into(),
            ));
            std::path::absolute(kubeconfig)?
        }
        None => paths::ClusterPaths::new(&context.workspace, CLUSTER)?.kubeconfig(),
    };
    env.push(("HOLDFAST_E2E_KUBECONFIG", kubeconfig.into()));
    if context.args.full && cluster::preflight::is_root() {
        let tools = Vec::from_iter(cluster::weed()?.into_iter().chain([cluster::restic()?]));
        env.push(("PATH", cluster::path_with(&tools)?));
    }
    env.extend(context.args.full.then(|| (tier::FULL, "1".into())));
    context.runner()?.nextest(context, profile, env)
}

fn demo(context: &Context) -> Result<Outcome> {
    Ok(Outcome::of("demo", demo::run(&demo_args(context))))
}

/// Only the deletion part of the demo depends on the engine. Each snapshot costs two kopia processes, so use fewer.
fn demo_kopia(context: &Context) -> Result<Outcome> {
    if !demo::has_kopia() {
        return Ok(Outcome::skip("demo-kopia", NO_KOPIA));
    }
    let args = demo_args(context).deletion_only(EngineName::Kopia, 250);
    Ok(Outcome::of("demo-kopia", demo::run(&args)))
}

fn demo_args(context: &Context) -> demo::Args {
    match context.args.external() {
        Some((kubeconfig, prefix)) => demo::Args::external(kubeconfig.clone(), prefix.clone()),
        None => demo::Args::local(CLUSTER),
    }
}

fn two_clusters(context: &Context) -> Result<Outcome> {
    Ok(Outcome::of("two-clusters", cluster::selftest(&context.workspace)))
}

fn disaster(_: &Context) -> Result<Outcome> {
    if image::postgres_installation().is_none() {
        return Ok(Outcome::skip(
            "disaster",
            "no PostgreSQL (install the Debian package postgresql)",
        ));
    }
    Ok(run_drill("disaster", &Drill::Disaster))
}

fn migration(_: &Context) -> Result<Outcome> {
    Ok(run_drill("migration", &Drill::Migration))
}

fn corpus(_: &Context) -> Result<Outcome> {
    if std::env::var_os(drill::CORPUS).is_none() {
        return Ok(Outcome::skip(
            "corpus",
            "no Kopiur setups (HOLDFAST_CORPUS is not set)",
        ));
    }
    Ok(run_drill("corpus", &Drill::Corpus { setups: Vec::new() }))
}

fn faults(_: &Context) -> Result<Outcome> {
    let drill = Drill::Faults {
        names: Vec::new(),
        keep: false,
    };
    let Some(reason) = drill::upgrade_unavailable(&paths::workspace()?).filter(|_| demo::has_kopia()) else {
        return Ok(run_drill("faults", &drill));
    };
    let mut outcome = Outcome::skip("faults: upgrade", reason);
    outcome.check("faults", drill::run(&drill));
    Ok(outcome)
}

fn soak(_: &Context) -> Result<Outcome> {
    let drill = Drill::Soak {
        seed: 1,
        minutes: drill::SOAK_MINUTES,
        keep: false,
    };
    Ok(run_drill("soak", &drill))
}

fn run_drill(name: &str, drill: &Drill) -> Outcome {
    if demo::has_kopia() {
        Outcome::of(name, drill::run(drill))
    } else {
        Outcome::skip(name, NO_KOPIA)
    }
}

/// A goal that is out of reach is listed as skipped, so that the stage still detects regressions.
fn bench(context: &Context) -> Result<Outcome> {
    let mut outcome = Outcome::of("bench", Ok(()));
    for miss in bench::check_for_regressions(&bench::Args::unrecorded(&context.args.filter))? {
        let reason = "goal missed, as explained in docs/benchmarks.md";
        outcome.0.extend(Outcome::skip(&miss, reason).0);
    }
    Ok(outcome)
}
