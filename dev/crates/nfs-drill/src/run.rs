//! Runs the steps of one case, on its own in-memory cluster and with its own operator.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use clap::Parser as _;
use holdfast_api::repository::Engine;
use holdfast_devcluster::vm::VirtualMachine;
use holdfast_fakecluster::{Cluster, Exit, Fault, NAMESPACE, Op};
use holdfast_operator::context::Context;
use holdfast_operator::controllers;
use holdfast_operator::settings::Settings;
use holdfast_runtime::foreign::Foreign;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::supervisor::Tasks;
use jiff::Timestamp;
use serde_json::json;

use crate::cases::{Apply, Step, Suite, Variant};
use crate::node::Node;

/// Stops at the first step that fails. The cluster's clock stands still while the virtual machine works.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub async fn case(suite: &Suite, variant: &Variant<'_>, machine: &Arc<VirtualMachine>) -> Result<()> {
    let node = Arc::new(Node::new(Arc::clone(machine), variant));
    let cluster = start_cluster(suite, Arc::clone(&node));
    let _operator = start_operator(&cluster);

    for step in &variant.case.steps {
        match step {
            Step::Run { run } => {
                let result = node.run(run)?;
                ensure!(result.succeeded, "`{run}` failed:\n{}", result.output);
            }
            Step::Apply(step) => apply(&cluster, suite, step, variant.engine)
                .await
                .with_context(|| step.key.clone())?,
        }
    }
    Ok(())
}

fn start_cluster(suite: &Suite, node: Arc<Node>) -> Cluster {
    let cluster = Cluster::start(Timestamp::now());
    cluster.add_namespace(NAMESPACE);
    for (key, object) in &suite.objects {
        cluster.put(key, object.clone());
    }

    // A scan could not report its result, because the virtual machine has no network.
    cluster.set_fault(Op::List, Fault::Stall);
    cluster.run_pods_with(move |pod| {
        node.run_pod(pod).unwrap_or_else(|error| {
            eprintln!("cannot run pod {}: {error:#}", pod["metadata"]["name"]);
            Exit::default()
        })
    });
    cluster
}

fn start_operator(cluster: &Cluster) -> Tasks {
    let settings = Settings::parse_from(["operator"]);
    let ctx = Arc::new(Context {
        clock: cluster.clock.clone(),
        foreign: Foreign::none(),
        ..Context::new(cluster.server.client(), settings, Leadership::always(), "drill")
    });

    let mut tasks = controllers::watch::start(&ctx, |ctx, dirty| ctx.queues.add(dirty));
    tasks.append(controllers::start(&ctx, &Default::default()));
    tasks
}

async fn apply(cluster: &Cluster, suite: &Suite, step: &Apply, engine: Engine) -> Result<()> {
    let (plural, _) = step.key.split_once('/').context("a key is PLURAL/NAME")?;
    let defaults = suite.defaults.get(plural);

    let mut object = defaults.map_or(json!({}), |defaults| defaults.with.clone());
    if let Some(patch) = &step.with {
        json_patch::merge(&mut object, patch);
    }
    if plural == "repositories" {
        object["spec"]["engine"] = json!(engine);
    }
    cluster.put(&step.key, object);
    cluster.settle().await;

    let status = cluster.get(&step.key)["status"].take();
    if let Some(expected) = step.status.as_ref().or_else(|| defaults?.status.as_ref()) {
        let mut merged = status.clone();
        json_patch::merge(&mut merged, expected);
        ensure!(merged == status, "expected {expected} in {status}");
    }
    if let Some(text) = &step.says {
        ensure!(status.to_string().contains(text), "expected {text:?} in {status}");
    }
    if let Some(text) = &step.lacks {
        ensure!(
            !status.to_string().contains(text),
            "unexpected {text:?} in {status}"
        );
    }
    Ok(())
}
