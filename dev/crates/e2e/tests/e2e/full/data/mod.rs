//! Tests that backups and restores report success only with the right data, despite awkward files, damage, stuck pods and
//! stolen credentials.

mod application;
mod concurrency;
mod false_success;
mod files;
mod migration;
mod mover_pods;
mod object_lock;

use anyhow::{Result, ensure};
use holdfast_api::repository::Engine;
use holdfast_api::{conditions, names};
use holdfast_e2e::scenario::{Scenario, describe_condition};
use holdfast_e2e::{Lab, Poll, objects, pods, restores, until};
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(240);

/// A scenario with a connected repository, or `None` without a cluster.
async fn start(name: &str) -> Result<Scenario> {
    Scenario::with_repository(&Lab::for_test().await?, name, None).await
}

fn is_kopia() -> bool {
    objects::engine() == Engine::Kopia
}

async fn sh(s: &Scenario, pvc: &str, script: &str) -> Result<String> {
    pods::run_on_pvc(&s.lab, &s.namespace, pvc, script).await
}

/// The checksum and path of each file on a PVC, one per line.
async fn checksums(s: &Scenario, pvc: &str) -> Result<String> {
    sh(
        s,
        pvc,
        r"find . -type f -exec sha256sum {} + | sort | tr '\350\351' 89",
    )
    .await
}

fn api(s: &Scenario, kind: &str) -> Api<DynamicObject> {
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(names::GROUP, "v1alpha1", kind));
    Api::namespaced_with(s.lab.client.clone(), &s.namespace, &resource)
}

async fn patch(s: &Scenario, kind: &str, name: &str, change: Value) -> Result<()> {
    api(s, kind)
        .patch(name, &PatchParams::default(), &Patch::Merge(change))
        .await?;
    Ok(())
}

/// Waits until the object's status, as JSON, contains `text`, and returns the status.
async fn status_with(s: &Scenario, kind: &str, name: &str, text: &str) -> Result<Value> {
    until(
        &format!("{text} in the status of {kind} {name}"),
        TIMEOUT,
        || async {
            let status = api(s, kind).get(name).await?.data["status"].take();
            let seen = status.to_string();
            Ok(if seen.contains(text) {
                Poll::Ready(status)
            } else {
                Poll::Pending(seen)
            })
        },
    )
    .await
}

/// Runs a Restore and checks the reason of its `Ready` condition, which is returned as text. Unless `spec` says otherwise, the
/// Snapshot `one` is restored to a new PVC with the Restore's name.
async fn restore(s: &Scenario, name: &str, spec: Value, reason: &str) -> Result<String> {
    let source = json!({ "snapshotRef": { "name": "one" } });
    let target = json!({ "pvc": { "name": name } });
    let mut object = restores::restore(&s.namespace, name, source, target);
    for (field, value) in spec.as_object().into_iter().flatten() {
        object["spec"][field] = value.clone();
    }
    s.lab.create(object).await?;
    let status = if reason == "IdentityMismatch" {
        restores::wait_for_reason(&s.lab, &s.namespace, name, reason).await?
    } else {
        restores::ended(&s.lab, &s.namespace, name).await?
    };
    let ready = describe_condition(&status.conditions, conditions::READY);
    ensure!(ready.contains(reason), "Restore {name}: {ready}");
    Ok(ready)
}

/// Finds a program in `PATH`, which the pods of a local cluster can mount.
fn host_program(name: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .map(|directory| directory.join(name))
        .find(|file| file.is_file())
        .ok_or_else(|| anyhow::anyhow!("{name} is not in PATH"))
}

/// A Job that runs `script` with a program from the node at `/program`, and each PVC at `/<name>`.
async fn job_with_program(s: &Scenario, program: PathBuf, pvcs: &[&str], script: &str) -> Result<Value> {
    restores::admit(&s.lab, &s.namespace, "privileged").await?;
    let mut volumes = vec![
        json!({ "name": "program", "hostPath": { "path": program, "type": "File" } }),
        json!({ "name": "tmp", "emptyDir": {} }),
    ];
    volumes.extend(
        pvcs.iter()
            .map(|pvc| json!({ "name": pvc, "persistentVolumeClaim": { "claimName": pvc } })),
    );
    let mount = |name: &&str| json!({ "name": name, "mountPath": format!("/{name}") });
    let mut job = objects::shell_job(&s.namespace, "program", &s.lab.tools_image, &[], script);
    let pod = &mut job["spec"]["template"]["spec"];
    pod["containers"][0]["volumeMounts"] = ["program", "tmp"].iter().chain(pvcs).map(mount).collect();
    pod["volumes"] = volumes.into();
    pod["terminationGracePeriodSeconds"] = json!(1);
    Ok(job)
}
