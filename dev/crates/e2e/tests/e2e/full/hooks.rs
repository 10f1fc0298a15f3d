//! Tests hooks for a StatefulSet whose replicas have two volumes each.

use crate::cli::User;
use crate::restore::application::Wiki;
use anyhow::Result;
use holdfast_api::conditions::Reason;
use holdfast_api::conditions::{self, HOOKS_SUCCEEDED};
use holdfast_e2e::objects;
use holdfast_e2e::scenario::{REPOSITORY, Scenario};
use kube::ResourceExt as _;
use serde_json::{Value, json};

/// Writes one counter to both volumes, except while it is asked to pause.
const COUNT: &str = "while sleep 0.2; do if test -e a/pause; then touch a/paused; \
                     else n=$((n + 1)); echo $n > a/count; echo $n > b/count; fi; done";
const PAUSE: &str =
    "echo pause >> a/log; touch a/pause; until test -e a/paused; do sleep 0.1; done; sync -f a b";
const RESUME: &str = "echo resume >> a/log; rm a/pause a/paused";

fn stateful_set(wiki: &Wiki) -> Value {
    let Scenario { lab, namespace } = &wiki.scenario;
    let mut job = objects::shell_job(
        namespace,
        "wiki",
        &lab.tools_image,
        &["a".into(), "b".into()],
        COUNT,
    );
    let mut pod = job["spec"]["template"]["spec"].take();
    pod["restartPolicy"] = json!("Always");
    pod["terminationGracePeriodSeconds"] = json!(1);
    pod["containers"][0]["workingDir"] = json!("/volumes");
    pod["volumes"] = json!([]);
    let labels = json!({ "app": "wiki" });
    let claims =
        ["v0", "v1"].map(|name| json!({ "metadata": { "name": name }, "spec": wiki.pvc(name)["spec"] }));
    json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": job["metadata"], "spec": {
        "replicas": 2, "podManagementPolicy": "Parallel", "selector": { "matchLabels": labels },
        "template": { "metadata": { "labels": labels }, "spec": pod }, "volumeClaimTemplates": claims,
    } })
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn replica_is_paused_once_and_only_for_its_own_volumes() -> Result<()> {
    let wiki = Wiki::new("one-pause", "StatefulSet").await?;
    let scenario = &wiki.scenario;
    scenario.lab.create(stateful_set(&wiki)).await?;
    wiki.exec("true").await?;
    wiki.kubectl("scale statefulset/wiki --replicas=1").await?;
    wiki.kubectl("delete pod/wiki-1 --ignore-not-found").await?;

    let selector = json!({ "matchLabels": { "app": "wiki" } });
    let hook =
        |script| json!([{ "workloadExec": { "podSelector": selector, "command": ["sh", "-c", script] } }]);
    let mut policy = objects::policy(&scenario.namespace, "wiki", REPOSITORY, "unused", None);
    policy["spec"]["copyMethod"] = json!(null);
    policy["spec"]["groupBy"] = json!("None");
    policy["spec"]["sources"] = json!([{ "pvcSelector": { "labelSelector": selector } }]);
    policy["spec"]["hooks"] = json!({ "beforeSnapshot": hook(PAUSE), "afterSnapshot": hook(RESUME) });
    scenario.lab.create(policy).await?;
    let user = User::new(scenario)?;
    user.expect("backup wiki --timeout 8m", 0, "did not run").await?;
    assert_eq!(wiki.exec("cat a/log").await?, "pause\nresume\n");

    let mut counters = Vec::new();
    for snapshot in scenario.snapshots().await? {
        let name = snapshot.name_any();
        let list = snapshot.status.unwrap_or_default().conditions;
        let mut expected = Reason::ConsistencyNotGuaranteed;
        if snapshot.spec.pvc.is_some_and(|pvc| pvc.name.ends_with("wiki-0")) {
            expected = Reason::Succeeded;
            counters.push(
                user.expect(&format!("cat snapshot/{name} count"), 0, "")
                    .await?
                    .trim()
                    .parse::<u32>()?,
            );
        }
        assert!(
            conditions::get(&list, HOOKS_SUCCEEDED).is_some_and(|hooks| hooks.reason == expected),
            "{list:?}"
        );
    }
    assert_eq!(counters, [counters[0]; 2]);
    wiki.scenario.end().await
}
