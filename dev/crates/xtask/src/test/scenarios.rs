//! Starts a cluster, installs Holdfast and runs end-to-end scenarios on each selected engine.

use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::json;

use super::report::Outcome;
use super::runner::Env;
use super::selection::{Need, Test};
use super::stages::Stage;
use super::{Cleanup, Context, Engine, operator_logs};
use crate::cluster::{IpFamily, Running};
use crate::progress::print_line;
use crate::{cluster, deploy, image, sh};

/// The name of the test cluster, distinct from the developer's default cluster.
pub const CLUSTER: &str = "test";
pub const TWO_NODE_CLUSTER: &str = "two-nodes";
pub const IPV6_CLUSTER: &str = "ipv6";
const KUBECONFIG: &str = "HOLDFAST_E2E_KUBECONFIG";

/// The operator's environment in the default tier. The full tier keeps the production defaults.
const SHORT_TIMERS: [(&str, &str); 3] = [
    ("HOLDFAST_BATCH_WINDOW_SECONDS", "5"),
    ("HOLDFAST_DELETE_START_TIMEOUT_SECONDS", "90"),
    ("HOLDFAST_SCAN_DELAY_SECONDS", "6"),
];

/// Runs the `e2e` stage: first the parallel scenarios, which use every core, and then the serial ones, which mostly
/// wait. Calls `cores_are_free` in between, unless it returns before that.
pub fn e2e(context: &Context, cores_are_free: impl FnOnce()) -> Result<Outcome> {
    let tests = context.select(Stage::E2e)?;
    if tests.is_empty() {
        return Ok(Outcome::default());
    }
    let env = install(context, &tests)?;
    let (serial, parallel): (Vec<&Test>, Vec<&Test>) = tests.iter().partition(|test| test.is_in("serial"));
    let mut outcome = run(context, "e2e", &parallel, &env);
    cores_are_free();
    outcome.extend(run(context, "e2e-serial", &serial, &env));
    Ok(outcome)
}

/// Prepares the cluster for `tests`, and returns the environment in which they find it.
fn install(context: &Context, tests: &[&Test]) -> Result<Env> {
    let args = context.args;
    let workspace = &context.workspace;
    let mut env: Env = if let Some((kubeconfig, prefix)) = args.external() {
        for image in [
            image::tools(&workspace.join("target/images"), prefix)?,
            deploy::build_testkit(workspace, prefix)?,
        ] {
            deploy::push(&image)?;
        }
        vec![
            (KUBECONFIG, std::path::absolute(kubeconfig)?.into()),
            ("HOLDFAST_E2E_TOOLS_IMAGE", image::tools_reference(prefix).into()),
            (
                "HOLDFAST_E2E_TESTKIT_IMAGE",
                format!("{prefix}/holdfast-testkit:dev").into(),
            ),
        ]
    } else {
        if !args.keep {
            // Reusing a leftover cluster would hide startup failures.
            drop(Cleanup(workspace, &[CLUSTER.to_owned()]));
        }
        let mut running = start_cluster(context, CLUSTER, IpFamily::V4)?;
        if tests.iter().any(|test| test.needs.contains(&Need::Csi)) {
            cluster::csi::enable(&mut running)?;
        }
        if tests.iter().any(|test| test.needs.contains(&Need::Databases)) {
            image::load(&running, &image::databases(&workspace.join("target/images"))?)?;
        }
        image::load(&running, &deploy::build_testkit(workspace, "localhost")?)?;
        vec![(KUBECONFIG, running.kubeconfig().into())]
    };
    let mut set = vec![
        "quota.enforcement=true".to_owned(),
        "features.kopiaUi.enabled=true".to_owned(),
        "features.credentialProjection.enabled=true".to_owned(),
        "features.hooks.enabled=true".to_owned(),
        "features.centralMovers.enabled=true".to_owned(),
    ];
    if args.full {
        env.push(("HOLDFAST_E2E_FULL", "1".into()));
    } else {
        let timers = SHORT_TIMERS.map(|(name, value)| json!({ "name": name, "value": value }));
        set.push(format!("extraEnv={}", json!(timers)));
    }
    let target = deploy::Args {
        name: CLUSTER.to_owned(),
        kubeconfig: args.kubeconfig.clone(),
        image_prefix: args.image_prefix.clone(),
        set,
    };
    deploy::run(&target)?;
    Ok(env)
}

/// Runs the `two-nodes` stage on a cluster of its own.
pub fn two_nodes(context: &Context) -> Result<Outcome> {
    let tests = context.select(Stage::TwoNodes)?;
    if tests.is_empty() {
        return Ok(Outcome::default());
    }
    let runner = context.runner()?;
    let names = [TWO_NODE_CLUSTER.to_owned()];
    // A killed run may have left the cluster behind.
    drop(Cleanup(&context.workspace, &names));
    let _cleanup = (!context.args.keep).then(|| Cleanup(&context.workspace, &names));
    let mut running = start_cluster(context, TWO_NODE_CLUSTER, IpFamily::V4)?;
    cluster::second_node::add(&mut running)?;
    cluster::csi::enable(&mut running)?;
    // Before the installation, so that the operator is not on the node that the scenarios drain and power off.
    let taint = ["taint", "node", cluster::SECOND_NODE, "dedicated=apps:NoSchedule"];
    sh::run("taint the second node", &mut running.kubectl(taint))?;
    deploy::run(&deploy::Args {
        name: TWO_NODE_CLUSTER.to_owned(),
        kubeconfig: None,
        image_prefix: None,
        set: vec!["features.centralMovers.enabled=true".to_owned()],
    })?;
    let power = format!(
        "'{}' cluster power --name {TWO_NODE_CLUSTER}",
        runner.binary("xtask")?.display()
    );
    let env: Env = vec![
        (KUBECONFIG, running.kubeconfig().into()),
        ("HOLDFAST_E2E_POWER", power.into()),
    ];
    Ok(run(context, "two-nodes", &tests, &env))
}

/// Runs the `ipv6` stage on a cluster of its own.
pub fn ipv6(context: &Context) -> Result<Outcome> {
    let tests = context.select(Stage::Ipv6)?;
    if tests.is_empty() {
        return Ok(Outcome::default());
    }

    let names = [IPV6_CLUSTER.to_owned()];
    // A killed run may have left the cluster behind.
    drop(Cleanup(&context.workspace, &names));
    let _cleanup = (!context.args.keep).then(|| Cleanup(&context.workspace, &names));

    let mut running = start_cluster(context, IPV6_CLUSTER, IpFamily::V6)?;
    image::load(&running, &deploy::build_testkit(&context.workspace, "localhost")?)?;
    deploy::deploy_local(&mut running, &[])?;

    let env: Env = vec![(KUBECONFIG, running.kubeconfig().into())];
    Ok(run(context, "ipv6", &tests, &env))
}

fn start_cluster(context: &Context, name: &str, ip_family: IpFamily) -> Result<Running> {
    cluster::up(&cluster::Options {
        workspace: context.workspace.clone(),
        name: name.to_owned(),
        minor: Some(context.args.minor().to_owned()),
        control_plane_only: false,
        ip_family,
        mode: cluster::Mode::Privileged,
    })
}

fn run(context: &Context, label: &str, tests: &[&Test], env: &Env) -> Outcome {
    let allowed = context.args.engines();
    let mut outcome = Outcome::default();
    for engine in Engine::ALL {
        let name = format!("{engine:?}");
        let mut tests = tests.to_vec();
        tests.retain(|test| test.runs_on(engine, &allowed, context.args.full));
        if tests.is_empty() {
            continue;
        }
        // Scenarios mostly wait for the cluster, but slow ones move more data, and every kopia command derives a key.
        let threads = match engine {
            _ if tests.iter().any(|test| test.slow) => "6",
            Engine::Kopia => "8",
            Engine::Restic => "16",
        };
        let mut env = env.clone();
        env.push(("NEXTEST_TEST_THREADS", threads.into()));
        env.push(("HOLDFAST_E2E_ENGINE", name.as_str().into()));
        if engine == Engine::Kopia
            && let Ok(kopia) = cluster::tools::kopia()
        {
            // A scenario that works with either engine does not declare kopia, but counts snapshots with it.
            env.push(("KOPIA_BIN", kopia.into()));
        }
        let label = format!("{label}-{}", name.to_lowercase());
        let result = run_with_operator_logs(context, &label, &tests, env);
        outcome.extend(
            result
                .unwrap_or_else(|error| Outcome::of(&label, Err(error)))
                .on(&name),
        );
    }
    outcome
}

fn run_with_operator_logs(context: &Context, label: &str, tests: &[&Test], env: Env) -> Result<Outcome> {
    let runner = context.runner()?;
    let (_, kubeconfig) = env
        .iter()
        .find(|(name, _)| *name == KUBECONFIG)
        .context("the scenarios have no kubeconfig")?
        .clone();
    // Like the scenarios, prefer the kubectl beside the kubeconfig.
    let beside = Path::new(&kubeconfig).with_file_name("kubectl");
    let program = if beside.exists() { beside } else { "kubectl".into() };
    let kubectl = || sh::cmd(&program, ["--kubeconfig".as_ref(), kubeconfig.as_os_str()]);

    let directory = context.logs.join(format!("{label}-operator"));
    let outcome = operator_logs::record(&directory, kubectl, || {
        runner.nextest(context, "e2e", label, tests, env)
    })?;
    if outcome.failures().count() > 0 {
        print_line(format!("the operator's logs are in {}", directory.display()));
    }
    Ok(outcome)
}
