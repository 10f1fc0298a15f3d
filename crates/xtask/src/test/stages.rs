//! The stages of `cargo xtask test`, one function each.
//!
//! An error, too, is a failed stage; an [`Outcome`] counts several checks.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};

use super::programs::{How, Program};
use super::report::Outcome;
use super::{CLUSTER, Context, Down, cargo, chart, control_planes};
use crate::demo::EngineName;
use crate::progress::say;
use crate::{bench, checks, cluster, demo, deploy, generate, image, paths, sh};

/// One stage.
pub struct Stage {
    /// What it is called.
    pub name: &'static str,
    /// What it needs.
    pub needs: Needs,
    /// Runs it.
    pub run: fn(&Context) -> Result<Outcome>,
}

/// What a stage needs beside the checkout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Nothing: runs with `--quick` too.
    Nothing,
    /// Nothing but time of the processor: runs beside stages that wait for a cluster, else as [`Needs::Nothing`].
    Processor,
    /// To bring up clusters of its own.
    Clusters,
    /// A cluster to install Holdfast in.
    Installing,
    /// Holdfast running in the cluster of the tests.
    Holdfast,
    /// A machine that does nothing else, since it measures time.
    Quiet,
}

/// The stage after which Holdfast runs in the cluster of the tests.
pub const INSTALLED: &str = "cluster and install";

/// Every stage, in the order in which they run.
pub const STAGES: &[Stage] = &[
    stage("format", Needs::Nothing, format),
    stage("clippy", Needs::Processor, clippy),
    stage("source", Needs::Nothing, source),
    stage("generated files", Needs::Nothing, generated),
    stage("crates alone", Needs::Processor, crates_alone),
    stage("unit and integration tests", Needs::Nothing, unit_tests),
    stage("chart", Needs::Nothing, the_chart),
    stage("builds", Needs::Processor, builds),
    stage("two clusters", Needs::Clusters, two_clusters),
    stage(INSTALLED, Needs::Installing, install),
    stage("operator and API server", Needs::Holdfast, api_server),
    stage("end to end", Needs::Holdfast, end_to_end),
    stage("end to end on Kopia", Needs::Holdfast, end_to_end_on_kopia),
    stage("demo", Needs::Holdfast, demo),
    stage("demo on Kopia", Needs::Holdfast, demo_on_kopia),
    stage("control planes", Needs::Clusters, control_planes::run),
    stage("bench", Needs::Quiet, bench),
];

const fn stage(name: &'static str, needs: Needs, run: fn(&Context) -> Result<Outcome>) -> Stage {
    Stage { name, needs, run }
}

fn format(context: &Context) -> Result<Outcome> {
    if let Some(reason) = context.missing("fmt") {
        return Ok(Outcome::skip("cargo fmt", reason));
    }
    context.works("format", context.cargo().args(["fmt", "--all", "--", "--check"]))
}

fn clippy(context: &Context) -> Result<Outcome> {
    if let Some(reason) = context.missing("clippy") {
        return Ok(Outcome::skip("cargo clippy", reason));
    }
    let mut command = context.cargo();
    command.args(["clippy", "--workspace", "--all-targets", "--", "--deny=warnings"]);
    context.works("clippy", &mut command)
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
    outcome.check("links", checks::links_lead_somewhere(&context.workspace));
    outcome.check("cases", checks::every_case_has_a_test(&context.workspace));
    outcome.check(
        "quota cases",
        checks::every_quota_case_has_a_test(&context.workspace),
    );
    outcome.check("fields", checks::every_field_has_a_test(&context.workspace));
    outcome.check("manifests", checks::manifests_are_shown(&context.workspace));
    Ok(outcome)
}

fn generated(context: &Context) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    outcome.check("generate --check", generate::check(&context.workspace).map(drop));
    Ok(outcome)
}

/// A crate that only compiles because another one switches a feature on is found here.
fn crates_alone(context: &Context) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    for package in packages(context)? {
        let name = format!("check-{package}");
        let result = context.works(&name, context.cargo().args(["check", "--package", &package]));
        outcome.check(&package, result.map(drop));
    }
    Ok(outcome)
}

fn packages(context: &Context) -> Result<Vec<String>> {
    let text = sh::run(
        "list the workspace's crates",
        context
            .cargo()
            .args(["metadata", "--format-version=1", "--no-deps"]),
    )?;
    let metadata: serde_json::Value = serde_json::from_str(&text).context("cargo metadata is not JSON")?;
    let names: Vec<String> = metadata["packages"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|package| package["name"].as_str().map(str::to_owned))
        .collect();
    if names.is_empty() {
        bail!("cargo metadata names no crate");
    }
    Ok(names)
}

fn unit_tests(context: &Context) -> Result<Outcome> {
    let mut command = context.cargo();
    command.args(["test", "--workspace", "--no-fail-fast"]);
    if !context.quick {
        // They have a stage of their own.
        command.args(["--exclude", "holdfast-e2e"]);
        let mut others = vec![cluster::restic()?];
        match cluster::seaweedfs::weed() {
            Ok(weed) => others.extend(weed),
            Err(error) => say(format!("the tests that need SeaweedFS are skipped: {error:#}")),
        }
        command.env("PATH", cluster::path_with(&others)?);
    }
    command.args(["--", "--show-output"]);
    cargo::run("unit and integration tests", &context.log("tests"), &mut command)
}

fn the_chart(context: &Context) -> Result<Outcome> {
    let helm = if context.quick {
        helm_at_hand()
    } else {
        Some(cluster::helm(&context.workspace)?)
    };
    Ok(match helm {
        Some(helm) => chart::check(&context.workspace, helm),
        None => Outcome::skip("chart", "--quick: helm is neither on the path nor built yet"),
    })
}

/// A helm program that needs no building: from the cache, or from the path.
fn helm_at_hand() -> Option<PathBuf> {
    let cached = paths::cache()
        .ok()
        .and_then(|cache| std::fs::read_dir(cache.join("bin/helm")).ok())
        .into_iter()
        .flatten()
        .filter_map(|entry| Some(entry.ok()?.path().join("helm")))
        .find(|path| path.is_file());
    cached.or_else(|| sh::available("helm").then(|| PathBuf::from("helm")))
}

fn two_clusters(context: &Context) -> Result<Outcome> {
    cluster::selftest(&context.workspace)?;
    Ok(Outcome::ok())
}

fn install(context: &Context) -> Result<Outcome> {
    let mut to = deploy::Args {
        name: CLUSTER.to_owned(),
        kubeconfig: None,
        image_prefix: None,
        // The gate, and copies of credentials, are part of what is tested.
        set: vec![
            "quota.enforcement=true".to_owned(),
            "features.credentialProjection.enabled=true".to_owned(),
        ],
    };
    if let Some((kubeconfig, image_prefix)) = &context.other {
        to.kubeconfig = Some(kubeconfig.clone());
        to.image_prefix = Some(image_prefix.clone());
        let tools = image::tools(&context.workspace.join("target/images"), image_prefix)?;
        say(format!(
            "the scenarios need this image too: {} from {}",
            tools.reference,
            tools.archive.display()
        ));
        let standin = deploy::build_standin(&context.workspace, image_prefix)?;
        say(format!(
            "and this one: {} from {}",
            standin.reference,
            standin.archive.display()
        ));
        deploy::run(&to)?;
        return Ok(Outcome::ok());
    }
    // Before what runs beside the scenarios keeps cargo busy.
    context.programs()?;
    // What an interrupted run left would hide a cluster that cannot be brought up.
    drop(Down(&context.workspace));
    let running = cluster::up(&cluster::Options {
        workspace: context.workspace.clone(),
        name: CLUSTER.to_owned(),
        minor: None,
        control_plane_only: false,
    })?;
    image::load(
        &running.paths,
        &deploy::build_standin(&context.workspace, "localhost")?,
    )?;
    deploy::run(&to)?;
    Ok(Outcome::ok())
}

/// The kubeconfig of the cluster of the tests.
fn kubeconfig(context: &Context) -> Result<PathBuf> {
    Ok(match &context.other {
        Some((kubeconfig, _)) => std::path::absolute(kubeconfig)?,
        None => paths::ClusterPaths::new(&context.workspace, CLUSTER)?.kubeconfig(),
    })
}

/// What the last stages need and nothing before them does.
fn builds(context: &Context) -> Result<Outcome> {
    if context.quick {
        return Ok(Outcome::skip("builds", "--quick: only long stages need them"));
    }
    let mut outcome = Outcome::default();
    outcome.check("bench", bench::build(&context.workspace));
    if context.other.is_none() {
        outcome.check("control planes", control_planes::build(context));
    }
    Ok(outcome)
}

/// What no cluster is needed for, but too long for `--quick`: an optimised program and its measurements.
fn bench(_: &Context) -> Result<Outcome> {
    bench::run(&bench::Args::everything())?;
    Ok(Outcome::ok())
}

/// The operator's own tests that ask an API server beside a running Holdfast.
fn api_server(context: &Context) -> Result<Outcome> {
    let how = How {
        name: "api server",
        arguments: &["--show-output"],
        variables: vec![(
            "HOLDFAST_E2E_KUBECONFIG",
            kubeconfig(context)?.display().to_string(),
        )],
    };
    let program = context.programs()?.test("operator", "api_server")?;
    Ok(cargo::something(how.run(context, &[program], 1)))
}

/// The story of the README, on the cluster of the tests.
fn demo(context: &Context) -> Result<Outcome> {
    demo::run(&demo_args(context))?;
    Ok(Outcome::ok())
}

/// Its first act once more, with smaller sets, since each snapshot takes two processes of kopia; the second asks no engine.
fn demo_on_kopia(context: &Context) -> Result<Outcome> {
    if !demo::has_kopia() {
        return Ok(Outcome::skip("demo on Kopia", NO_KOPIA));
    }
    demo::run(&demo_args(context).first_act_on(EngineName::Kopia, 250))?;
    Ok(Outcome::ok())
}

fn demo_args(context: &Context) -> demo::Args {
    match &context.other {
        Some((kubeconfig, image_prefix)) => demo::Args::elsewhere(kubeconfig.clone(), image_prefix.clone()),
        None => demo::Args::here(CLUSTER),
    }
}

const NO_KOPIA: &str = "no kopia: KOPIA_BIN names no program";

/// What changes something for the whole cluster, or fills the node: each runs alone. The others run beside one another.
const ALONE: [&str; 8] = [
    "caps_delete_jobs",
    "four_thousand_prunes",
    "loses_no_deletion",
    "quota_exact_under_load",
    "quota_outlives_its_objects",
    "quota_without_the_operator",
    "survives_kill",
    "uninstalling_keeps_the_data",
];
/// So many of the others at once, and so many scenarios of each. They wait for the cluster most of the time; each command of
/// kopia derives a key, which takes the better part of a second.
const fn at_once(engine: EngineName) -> (usize, usize) {
    match engine {
        EngineName::Restic => (3, 10),
        EngineName::Kopia => (2, 4),
    }
}
/// What asks no engine, or asks it for nothing but very many snapshots: once is enough.
const WITHOUT_ENGINE: [&str; 6] = [
    "four_thousand_prunes",
    "only_those_who_may",
    "quota_exact_under_load",
    "quota_outlives_its_objects",
    "quota_without_the_operator",
    "refuses_bad_input",
];

fn end_to_end(context: &Context) -> Result<Outcome> {
    let programs = context.programs()?.tests("e2e");
    scenarios("end to end", context, programs, EngineName::Restic)
}

/// What depends on the engine once more, on the kopia program that the mover image was built with.
fn end_to_end_on_kopia(context: &Context) -> Result<Outcome> {
    const NAME: &str = "end to end on Kopia";
    if !demo::has_kopia() {
        return Ok(Outcome::skip(NAME, NO_KOPIA));
    }
    let mut programs = context.programs()?.tests("e2e");
    programs.retain(|program| program.is_integration && !WITHOUT_ENGINE.contains(&program.name.as_str()));
    scenarios(NAME, context, programs, EngineName::Kopia)
}

/// Runs scenarios on the cluster of the tests: first those that leave one another alone.
fn scenarios(name: &str, context: &Context, programs: Vec<Program>, engine: EngineName) -> Result<Outcome> {
    // A name that nothing has would let a program run beside others that must not.
    for alone in ALONE.iter().chain(&WITHOUT_ENGINE) {
        context.programs()?.test("e2e", alone)?;
    }
    let plugin = context.programs()?.path("kubectl-holdfast")?;
    let (at_once, threads) = at_once(engine);
    let mut variables = vec![
        ("HOLDFAST_E2E_ENGINE", format!("{engine:?}")),
        (
            "HOLDFAST_E2E_KUBECONFIG",
            kubeconfig(context)?.display().to_string(),
        ),
        ("HOLDFAST_PLUGIN", plugin.display().to_string()),
        ("RUST_TEST_THREADS", threads.to_string()),
    ];
    if let Some((_, prefix)) = &context.other {
        variables.push(("HOLDFAST_E2E_TOOLS_IMAGE", image::tools_reference(prefix)));
        variables.push((
            "HOLDFAST_E2E_STANDIN_IMAGE",
            format!("{prefix}/holdfast-testkit:dev"),
        ));
    }
    let how = How {
        name,
        arguments: &["--include-ignored", "--show-output"],
        variables,
    };
    let (alone, mut beside): (Vec<_>, Vec<_>) = programs
        .into_iter()
        .partition(|program| ALONE.contains(&program.name.as_str()));
    // By far the most scenarios: last, they would run beside nothing.
    beside.sort_by_key(|program| program.name != "protects");
    let mut outcome = how.run(context, &beside, at_once);
    outcome.add(how.run(context, &alone, 1));
    Ok(cargo::something(outcome))
}
