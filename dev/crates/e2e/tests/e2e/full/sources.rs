//! Tests CSI clones, failing hooks, and policies with several sources and repositories.

use crate::csi;
use anyhow::Result;
use holdfast_api::conditions::HOOKS_SUCCEEDED;
use holdfast_api::names;
use holdfast_e2e::scenario::{REPOSITORY, SECRET, Scenario};
use holdfast_e2e::{Lab, Poll, count, objects, pods, restores, until};
use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt;
use kube::api::{Api, Patch};
use serde_json::json;
use std::time::Duration;

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn clone_keeps_owners_and_modes_despite_fs_group() -> Result<()> {
    let scenario = csi::start("clone").await?;
    let lab = &scenario.lab;
    let ns = &scenario.namespace;
    let mut policy = csi::policy(ns, "disk", "echo secret > key && chmod 600 key", "rm key");
    policy["spec"]["copyMethod"] = json!("Clone");
    policy["spec"]["mover"]["podSecurityContext"] = json!({ "fsGroup": 4321 });
    lab.create(policy).await?;
    scenario.back_up("one", "disk").await?;

    // Only root can restore the recorded owners.
    restores::admit(lab, ns, "baseline").await?;
    let consent = json!({ "metadata": { "annotations": { names::PRIVILEGED_MOVERS: "true" } } });
    Api::<Namespace>::all(lab.client.clone())
        .patch(ns, &Default::default(), &Patch::Merge(consent))
        .await?;
    let mut restore = restores::restore(
        ns,
        "back",
        json!({ "snapshotRef": { "name": "one" } }),
        json!({ "pvc": { "name": "back" } }),
    );
    restore["spec"]["mover"] = json!({ "privilegedMode": true });
    lab.create(restore).await?;
    restores::completed(lab, ns, "back").await?;
    let found = pods::run_on_pvc(lab, ns, "back", "echo $(cat key) $(stat -c '%a %u:%g' key)").await?;
    assert_eq!(found.trim(), "secret 600 1000:1000");
    csi::end_without_leaks(scenario).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn failed_hook_reports_its_error_and_the_after_hook_runs() -> Result<()> {
    let scenario = csi::start("hook").await?;
    let lab = &scenario.lab;
    let ns = &scenario.namespace;
    lab.create(csi::policy(
        ns,
        "disk",
        "seq 99999; seq 99999 >&2; echo locked >&2; exit 3",
        "yes >&2",
    ))
    .await?;
    lab.create(objects::snapshot(ns, "one", "disk")).await?;
    let message = scenario
        .snapshot_condition("one", "Stalled", |c| c.status == "True")
        .await?
        .message;
    assert!(
        message.contains("exit code 3") && message.contains("locked") && message.len() < 500,
        "{message}"
    );
    scenario
        .snapshot_condition("one", HOOKS_SUCCEEDED, |c| c.message.contains("10 MiB to stderr"))
        .await?;
    csi::end_without_leaks(scenario).await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn each_source_is_stored_in_and_restored_from_each_repository() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "targets", None).await?;
    let ns = &scenario.namespace;
    for pvc in ["far", "logs"] {
        lab.create(objects::pvc(ns, pvc)).await?;
    }
    lab.create(objects::repository(ns, "far", "far", SECRET, None))
        .await?;
    for pvc in ["data", "logs"] {
        pods::run_on_pvc(&lab, ns, pvc, &format!("echo {pvc} > name")).await?;
    }
    let mut policy = objects::policy(ns, "all", REPOSITORY, "data", Some(1));
    policy["spec"]["repository"] = json!(null);
    policy["spec"]["repositories"] = json!([{ "name": REPOSITORY }, { "name": "far" }]);
    policy["spec"]["sources"] = json!([{ "pvc": { "name": "data" } }, { "pvc": { "name": "logs" }, "sourcePathOverride": "/var/log" }]);
    lab.create(policy).await?;
    scenario.back_up("one", "all").await?;
    for snapshot in scenario.snapshots().await? {
        scenario.succeeded(&snapshot.name_any()).await?;
    }
    pods::run_on_pvc(&lab, ns, "logs", "echo newer > name").await?;
    let mut second = objects::snapshot(ns, "two", "all");
    second["spec"]["repository"] = json!({ "name": "far" });
    second["spec"]["pvc"] = json!({ "name": "logs" });
    lab.create(second).await?;
    scenario.succeeded("two").await?;
    until(
        "only the replaced Snapshot to be pruned",
        Duration::from_secs(180),
        || async {
            let left: Vec<_> = scenario.snapshots().await?.iter().map(|s| s.name_any()).collect();
            let done = left.len() == 4 && !left.iter().any(|name| name.contains("pvc-logs-repo-far"));
            Ok(if done {
                Poll::Ready(())
            } else {
                Poll::Pending(left.join(", "))
            })
        },
    )
    .await?;
    assert_eq!(
        (scenario.count().await?, count::files(&lab, ns, "far").await?),
        (2, 2)
    );

    let cases = [
        ("a", "far", "/var/log", "newer"),
        ("b", REPOSITORY, "/var/log", "logs"),
        ("c", "far", "/pvc/data", "data"),
    ];
    for (name, repository, path, _) in cases {
        let mut restore = restores::restore(
            ns,
            name,
            json!({ "fromPolicy": { "name": "all", "sourcePath": path } }),
            json!({ "pvc": { "name": name } }),
        );
        restore["spec"]["repository"] = json!({ "name": repository });
        lab.create(restore).await?;
    }
    for (name, _, _, expected) in cases {
        restores::completed(&lab, ns, name).await?;
        assert_eq!(
            pods::run_on_pvc(&lab, ns, name, "cat name").await?.trim(),
            expected
        );
    }
    scenario.end().await
}

mod serial {
    use super::*;
    use holdfast_e2e::kill::Leaders;

    #[tokio::test]
    #[ignore = "slow, needs cluster, csi"]
    async fn after_hook_runs_when_the_operator_is_killed_during_a_hook() -> Result<()> {
        let scenario = csi::start("killed").await?;
        let lab = &scenario.lab;
        let ns = &scenario.namespace;
        let leaders = Leaders::start(lab);
        let leader = leaders.other_than(None).await?;
        let before = "echo freeze >> log; until grep -q thaw log; do sleep 1; done";
        lab.create(csi::policy(ns, "disk", before, "echo thaw >> log"))
            .await?;
        lab.create(objects::snapshot(ns, "one", "disk")).await?;
        pods::run_on_pvc(lab, ns, "disk", "until test -e log; do sleep 1; done").await?;
        leader.kill(lab).await?;
        scenario.succeeded("one").await?;
        assert_eq!(
            csi::restored(&scenario, "one", "echo $(cat log)").await?,
            "freeze thaw freeze"
        );
        assert_eq!(
            pods::run_on_pvc(lab, ns, "disk", "echo $(cat log)").await?.trim(),
            "freeze thaw freeze thaw"
        );
        csi::end_without_leaks(scenario).await
    }
}
