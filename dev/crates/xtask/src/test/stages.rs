//! The stages of `cargo xtask test`: their tier, requirements, order and implementation.

use anyhow::{Context as _, Result};
use serde_json::json;

use super::report::Outcome;
use super::runner::{self, Env, Runner};
use super::{CLUSTER, Cleanup, Context, control_planes};
use crate::progress::print_line;
use crate::{checks, cluster, deploy, image, paths, sh};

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
    stage("format",             Tier::Quick,   Needs::Source,     Phase::First,        format),
    stage("source",             Tier::Quick,   Needs::Source,     Phase::First,        source),
    stage(BUILD,                Tier::Quick,   Needs::Source,     Phase::First,        build),
    stage("generated",          Tier::Quick,   Needs::Source,     Phase::First,        |context| context.devtools("generated")),
    stage("unit",               Tier::Quick,   Needs::Binaries,   Phase::First,        unit),
    stage("unit-kopia",         Tier::Full,    Needs::Binaries,   Phase::First,        unit_kopia),
    stage("chart",              Tier::Quick,   Needs::Source,     Phase::Background,   |context| context.devtools("chart")),
    stage("clippy",             Tier::Quick,   Needs::Source,     Phase::Background,   clippy),
    stage("publishing",         Tier::Default, Needs::Source,     Phase::Background,   |context| context.devtools("publishing")),
    stage("exhaustive",         Tier::Default, Needs::Binaries,   Phase::Background,   exhaustive),
    stage("crash-sweep",        Tier::Full,    Needs::Binaries,   Phase::Background,   crash_sweep),
    stage("crates",             Tier::Full,    Needs::Source,     Phase::Background,   crates),
    stage("alerts",             Tier::Full,    Needs::Source,     Phase::Background,   |context| context.devtools("alerts")),
    stage(INSTALL,              Tier::Default, Needs::Cluster,    Phase::First,        install),
    stage("e2e",                Tier::Default, Needs::Holdfast,   Phase::First,        e2e),
    stage("e2e-serial",         Tier::Default, Needs::Holdfast,   Phase::Serial,       e2e_serial),
    stage("control-plane",      Tier::Default, Needs::OwnCluster, Phase::ControlPlane, control_planes::run),
    stage("e2e-kopia",          Tier::Default, Needs::Holdfast,   Phase::Exclusive,    e2e_kopia),
    stage("e2e-full",           Tier::Full,    Needs::Holdfast,   Phase::Exclusive,    e2e_full),
    stage("e2e-full-kopia",     Tier::Full,    Needs::Holdfast,   Phase::Exclusive,    e2e_full_kopia),
    stage("deletion-race",      Tier::Full,    Needs::Holdfast,   Phase::Exclusive,    |context| kopia_scenarios(context, "deletion-race")),
    stage("demo",               Tier::Full,    Needs::Holdfast,   Phase::Exclusive,    |context| context.devtools("demo")),
    stage("demo-kopia",         Tier::Full,    Needs::Holdfast,   Phase::Exclusive,    |context| context.devtools("demo-kopia")),
    stage("backends",           Tier::Full,    Needs::Binaries,   Phase::Last,         backends),
    stage("registry",           Tier::Full,    Needs::OwnCluster, Phase::Last,         registry),
    stage("dist",               Tier::Full,    Needs::Source,     Phase::Last,         dist),
    stage("two-clusters",       Tier::Full,    Needs::OwnCluster, Phase::Last,         two_clusters),
    stage("two-nodes",          Tier::Full,    Needs::OwnCluster, Phase::Last,         two_nodes),
    stage("disaster",           Tier::Full,    Needs::OwnCluster, Phase::Last,         |context| context.devtools("disaster")),
    stage("migration",          Tier::Full,    Needs::OwnCluster, Phase::Last,         |context| context.devtools("migration")),
    stage("corpus",             Tier::Full,    Needs::OwnCluster, Phase::Last,         |context| context.devtools("corpus")),
    stage("soak",               Tier::Full,    Needs::OwnCluster, Phase::Last,         |context| context.devtools("soak")),
    stage("bench-load",         Tier::Full,    Needs::OwnCluster, Phase::Last,         |context| context.devtools("bench-load")),
    stage("bench-fleet",        Tier::Full,    Needs::OwnCluster, Phase::Last,         |context| context.devtools("bench-fleet")),
    stage("bench-quota",        Tier::Full,    Needs::OwnCluster, Phase::Last,         |context| context.devtools("bench-quota")),
    stage("bench-small-restic", Tier::Full,    Needs::OwnCluster, Phase::Last,         |context| context.devtools("bench-small-restic")),
    stage("bench-large-restic", Tier::Full,    Needs::OwnCluster, Phase::Last,         |context| context.devtools("bench-large-restic")),
    stage("bench-small-kopia",  Tier::Full,    Needs::OwnCluster, Phase::Last,         |context| context.devtools("bench-small-kopia")),
    stage("bench-large-kopia",  Tier::Full,    Needs::OwnCluster, Phase::Last,         |context| context.devtools("bench-large-kopia")),
];

/// Why a stage that needs kopia is skipped.
pub const NO_KOPIA: &str = "no kopia (KOPIA_BIN is not set)";

/// The tests of `unit` that the full tier runs in `unit-kopia`, as a nextest filterset.
const KOPIA_TESTS: &str =
    "(binary(=engine_tests) | binary(=mover_tests)) & test(/kopia/) & not test(/^(backends|sweep)::/)";
/// The tests of `exhaustive` that the full tier runs in `crash-sweep`.
const CRASH_SWEEP: &str = "binary(=controllers) & test(/^sweep::/)";

/// The crates that are never shipped, and are only built together with the whole workspace.
const DEVELOPMENT_CRATES: [&str; 5] = [
    "holdfast-devcluster",
    "holdfast-devtools",
    "holdfast-e2e",
    "holdfast-testkit",
    "xtask",
];

/// The operator's environment in the default tier. The full tier keeps the production defaults.
const SHORT_TIMERS: [(&str, &str); 3] = [
    ("HOLDFAST_BATCH_WINDOW_SECONDS", "5"),
    ("HOLDFAST_DELETE_START_TIMEOUT_SECONDS", "90"),
    ("HOLDFAST_SCAN_DELAY_SECONDS", "6"),
];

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

fn source(context: &Context) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    outcome.check("holdfast-core", checks::core_is_pure(&context.workspace));
    outcome.check("layers", checks::layers_are_respected(&context.workspace));
    outcome.check("holdfast-api", checks::api_has_no_client(&context.workspace));
    outcome.check("xtask", checks::xtask_is_small(&context.workspace));
    outcome.check("links", checks::links_resolve(&context.workspace));
    outcome.check("commands", checks::commands_are_unambiguous(&context.workspace));
    Ok(outcome)
}

/// Finds shipped crates that compile only because another crate enables a feature, and runs the doctests.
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
        if DEVELOPMENT_CRATES.contains(&name) {
            continue;
        }
        outcome.check(
            name,
            runner::cargo(context, &format!("check-{name}"), &["check", "--package", name]),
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

/// A filterset that leaves `tests` to their own stage in the full tier. With a name filter, it leaves out nothing.
fn without(context: &Context, tests: &str) -> String {
    if context.args.full && context.args.filter.is_empty() {
        format!("not ({tests})")
    } else {
        "all()".to_owned()
    }
}

fn unit(context: &Context) -> Result<Outcome> {
    unit_tests(context, "unit", &without(context, KOPIA_TESTS))
}

fn unit_kopia(context: &Context) -> Result<Outcome> {
    unit_tests(context, "unit-kopia", KOPIA_TESTS)
}

fn unit_tests(context: &Context, profile: &str, filterset: &str) -> Result<Outcome> {
    let mut tools = Vec::new();
    if !context.args.quick && cluster::preflight::is_root() {
        tools.push(cluster::restic()?);
        tools.extend(cluster::weed()?);
    }
    let mut env: Env = vec![("PATH", cluster::path_with(&tools)?)];
    if context.args.full {
        env.push(("HOLDFAST_DIFFERENTIAL_CASES", "20".into()));
        env.push(("HOLDFAST_SWEEP", "whole".into()));
    }
    context
        .runner()?
        .nextest_matching(context, profile, filterset, env)
}

fn backends(context: &Context) -> Result<Outcome> {
    if !deploy::has_kopia() {
        return Ok(Outcome::skip("backends", NO_KOPIA));
    }
    let env: Env = vec![("PATH", cluster::path_with(&cluster::storage_servers()?)?)];
    context.runner()?.nextest(context, "backends", env)
}

fn exhaustive(context: &Context) -> Result<Outcome> {
    exhaustive_tests(context, "exhaustive", &without(context, CRASH_SWEEP))
}

fn crash_sweep(context: &Context) -> Result<Outcome> {
    exhaustive_tests(context, "crash-sweep", CRASH_SWEEP)
}

fn exhaustive_tests(context: &Context, profile: &str, filterset: &str) -> Result<Outcome> {
    let env = context.args.full.then(|| ("HOLDFAST_SWEEP", "whole".into()));
    context
        .runner()?
        .nextest_matching(context, profile, filterset, Env::from_iter(env))
}

fn install(context: &Context) -> Result<Outcome> {
    let args = context.args;
    let workspace = &context.workspace;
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
        "features.centralMovers.enabled=true".to_owned(),
    ];
    if !args.full {
        let env = SHORT_TIMERS.map(|(name, value)| json!({ "name": name, "value": value }));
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
    scenarios(context, "e2e", "Restic")
}

fn e2e_serial(context: &Context) -> Result<Outcome> {
    scenarios(context, "e2e-serial", "Restic")
}

fn e2e_full(context: &Context) -> Result<Outcome> {
    install_browser()?;
    scenarios(context, "e2e-full", "Restic")
}

fn e2e_full_kopia(context: &Context) -> Result<Outcome> {
    install_browser()?;
    kopia_scenarios(context, "e2e-full-kopia")
}

fn install_browser() -> Result<()> {
    if cluster::preflight::is_root() && sh::available("apt-get") {
        cluster::chromium()?;
    }
    Ok(())
}

fn e2e_kopia(context: &Context) -> Result<Outcome> {
    let profile = if !context.args.filter.is_empty() {
        "e2e-kopia-named"
    } else if context.args.full {
        "e2e-kopia-all"
    } else {
        "e2e-kopia"
    };
    kopia_scenarios(context, profile)
}

fn kopia_scenarios(context: &Context, profile: &str) -> Result<Outcome> {
    if !deploy::has_kopia() {
        return Ok(Outcome::skip(profile, NO_KOPIA));
    }
    scenarios(context, profile, "Kopia")
}

/// Runs a nextest profile against the test cluster.
fn scenarios(context: &Context, profile: &str, engine: &str) -> Result<Outcome> {
    let mut env: Env = vec![("HOLDFAST_E2E_ENGINE", engine.into())];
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
    env.extend(context.args.full.then(|| ("HOLDFAST_E2E_FULL", "1".into())));
    context.runner()?.nextest(context, profile, env)
}

fn two_clusters(context: &Context) -> Result<Outcome> {
    Ok(Outcome::of("two-clusters", cluster::selftest(&context.workspace)))
}

/// Runs the scenarios in `two_nodes/` on a cluster of their own, with Kopia if it is available.
fn two_nodes(context: &Context) -> Result<Outcome> {
    const NAME: &str = "two-nodes";
    if !sh::available("go") {
        return Ok(Outcome::skip(NAME, "no Go, which builds the CSI driver"));
    }
    let runner = context.runner()?;
    let names = [NAME.to_owned()];
    // A killed run may have left the cluster behind.
    drop(Cleanup(&context.workspace, &names));
    let _cleanup = (!context.args.keep).then(|| Cleanup(&context.workspace, &names));
    let mut running = cluster::up(&cluster::Options {
        workspace: context.workspace.clone(),
        name: NAME.to_owned(),
        minor: Some(context.args.minor().to_owned()),
        control_plane_only: false,
    })?;
    cluster::second_node::add(&mut running)?;
    cluster::csi::enable(&mut running)?;
    // Before the installation, so that the operator is not on the node that the scenarios drain and power off.
    let taint = ["taint", "node", cluster::SECOND_NODE, "dedicated=apps:NoSchedule"];
    sh::run("taint the second node", &mut running.kubectl(taint))?;
    deploy::run(&deploy::Args {
        name: NAME.to_owned(),
        kubeconfig: None,
        image_prefix: None,
        set: vec!["features.centralMovers.enabled=true".to_owned()],
    })?;
    let engine = if deploy::has_kopia() { "Kopia" } else { "Restic" };
    let power = format!(
        "'{}' cluster power --name {NAME}",
        runner.binary("xtask")?.display()
    );
    let env: Env = vec![
        ("HOLDFAST_E2E_ENGINE", engine.into()),
        ("HOLDFAST_E2E_KUBECONFIG", running.kubeconfig().into()),
        ("HOLDFAST_E2E_POWER", power.into()),
    ];
    runner.nextest(context, NAME, env)
}
