//! Tests that an application can use its volume after a rollback or a move to another namespace.

use super::{checksums, patch, restore, sh, start, status_with};
use crate::barrier;
use crate::cli::User;
use crate::csi;
use crate::restore::application::{FILL, LIST, PRIVATE, WRITE, Wiki};
use anyhow::{Context as _, Result};
use holdfast_api::names;
use holdfast_e2e::scenario::{
    DATA_PVC, POLICY, REPOSITORY, Scenario, VAULT_PVC, remove_namespace, shared_ready, shell, suffix,
};
use holdfast_e2e::{Lab, TIMEOUT, eventually, objects, pods, restores, testkit};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::{Value, json};

/// A policy with the default copy method and no mover settings.
fn default_policy(namespace: &str, pvc: &str) -> Value {
    let mut policy = objects::policy(namespace, "wiki", REPOSITORY, pvc, None);
    policy["spec"]["copyMethod"] = json!(null);
    policy
}

/// A hook that runs a script in the pod with this `app` label.
fn hook(app: &str, script: &str) -> Value {
    json!({ "workloadExec": {
        "podSelector": { "matchLabels": { "app": app } },
        "command": ["sh", "-c", script],
    } })
}

/// Runs a script as root in the root directory of a PVC.
async fn as_root(s: &Scenario, pvc: &str, script: &str) -> Result<()> {
    let lab = &s.lab;
    let ns = &s.namespace;
    restores::admit(lab, ns, "privileged").await?;
    let name = format!("root-{}", suffix());
    let script = format!("cd /volumes/* && {script}");
    let mut job = objects::shell_job(ns, &name, &lab.tools_image, &[pvc.to_owned()], &script);
    restores::as_root(&mut job);
    pods::run(lab, job, TIMEOUT).await?;
    restores::admit(lab, ns, "restricted").await
}

async fn kubectl(lab: &Lab, arguments: &str) -> Result<()> {
    shell(lab, &format!("kubectl {arguments}"), lab.kubeconfig.parent())
        .await
        .map(drop)
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn stateful_set_is_rolled_back_and_the_rollback_is_undone() -> Result<()> {
    let wiki = Wiki::new("rollback", "StatefulSet").await?;
    let s = &wiki.scenario;
    let lab = &s.lab;
    let ns = &s.namespace;
    wiki.deploy("sleep 3600").await?;
    let original = wiki.exec(&format!("{FILL} && {PRIVATE} && {LIST}")).await?;
    as_root(
        s,
        "v0-wiki-0",
        "mkdir -p lost+found && chown 0:0 lost+found && chmod 700 lost+found",
    )
    .await?;
    let mut policy = default_policy(ns, "v0-wiki-0");
    policy["spec"]["files"] = json!({ "ignoreRules": ["/lost+found", "/excluded"] });
    lab.create(policy).await?;
    wiki.exec("sync -f .").await?;
    s.back_up("one", "wiki").await?;

    let changed = wiki
        .exec(&format!(
            "rm -r keys && echo file | tee keys > excluded && {WRITE} && {LIST}"
        ))
        .await?;
    let tenant = User::new(s)?.with_role(s, "tenant", "edit").await?;
    let output = tenant
        .expect("rollback wiki --yes --timeout 8m", 0, "To undo")
        .await?;
    assert_eq!(wiki.exec(LIST).await?, original);
    let safety = output.split(' ').find(|word| word.starts_with("snapshot/"));
    let undo = format!(
        "rollback {} --no-safety-backup --yes --timeout 8m",
        safety.context("no safety backup")?
    );
    tenant.expect(&undo, 0, "was rolled back").await?;
    assert_eq!(
        wiki.exec(&format!("test -d lost+found && {LIST}")).await?,
        changed
    );
    wiki.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn backup_runs_as_the_user_that_has_the_permissions() -> Result<()> {
    let s = start("data-users").await?;
    let lab = &s.lab;
    let ns = &s.namespace;
    let script = "touch /volumes/data/started && sleep 3600";
    let mut app = objects::shell_job(ns, "app", &lab.tools_image, &[DATA_PVC.to_owned()], script);
    app["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = json!(1);
    lab.create(app).await?;
    sh(
        &s,
        DATA_PVC,
        "timeout 100 sh -c 'until [ -e started ]; do sleep 1; done'",
    )
    .await?;
    let writers = || {
        sh(
            &s,
            VAULT_PVC,
            "echo $(find . -type f -exec stat -c %u {} + | sort -nu)",
        )
    };

    // Other tools create repositories that only their owner can use.
    sh(&s, VAULT_PVC, "chmod -R go-rwx ./*").await?;
    s.back_up("one", POLICY).await?;
    assert_eq!(writers().await?, "65532\n");
    restore(&s, "locked", json!({}), "cannot read the repository").await?;

    // The next backup starts with the user that succeeded, and changes it for a file that only the application can read.
    sh(&s, VAULT_PVC, "chmod -R g+rwX ./*").await?;
    s.back_up("same-user", POLICY).await?;
    assert_eq!(writers().await?, "65532\n");
    pods::run_as(lab, 1000, ns, DATA_PVC, PRIVATE).await?;
    s.back_up("two", POLICY).await?;
    assert_eq!(writers().await?, "1000 65532\n");
    pods::run_as(lab, 1000, ns, DATA_PVC, "rm -r keys").await?;

    // An application can start as one user and write as another.
    pods::run_as(lab, 999, ns, DATA_PVC, PRIVATE).await?;
    s.back_up("three", POLICY).await?;
    assert_eq!(writers().await?, "999 1000 65532\n");
    s.delete("two").await?;
    s.gone("two").await?;
    assert_eq!(s.count().await?, 3);
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn failed_backup_leaves_no_temporary_copy() -> Result<()> {
    let s = csi::start("unreadable-copy").await?;
    let mut policy = csi::policy(&s.namespace, "disk", PRIVATE, "true");
    policy["spec"]["mover"] = json!({ "securityContext": { "runAsUser": 1234 } });
    s.lab.create(policy).await?;
    let mut snapshot = objects::snapshot(&s.namespace, "one", "disk");
    snapshot["spec"]["failurePolicy"] = json!({ "backoffLimit": 0 });
    s.lab.create(snapshot).await?;
    status_with(&s, "Snapshot", "one", "SourceUnreadable").await?;
    csi::end_without_leaks(s).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn restart_between_the_hooks_fails_the_backup() -> Result<()> {
    let wiki = Wiki::new("restarted", "Deployment").await?;
    let s = &wiki.scenario;
    s.lab.create(wiki.pvc("wiki")).await?;
    wiki.deploy(barrier::WAIT).await?;
    wiki.exec(FILL).await?;

    // A hook in a second pod delays the backup until the kubelet has reported the restart.
    let mut gate = objects::idle_deployment(&s.namespace, "gate", &s.lab.tools_image, "wiki");
    let pod = &mut gate["spec"]["template"]["spec"];
    pod["volumes"] = json!([]);
    pod["containers"][0]["volumeMounts"] = json!([]);
    s.lab.create(gate).await?;
    s.kubectl("rollout status deployment/gate --timeout=5m").await?;

    let mut policy = wiki.direct_policy();
    policy["spec"]["hooks"] = json!({
        "beforeSnapshot": [hook("wiki", "true"), hook("gate", barrier::WAIT)],
        "afterSnapshot": [hook("wiki", "true")],
    });
    s.lab.create(policy).await?;
    s.lab
        .create(objects::snapshot(&s.namespace, "one", "wiki"))
        .await?;

    barrier::reached(s, "deployment/gate").await?;
    barrier::release(s, "deployment/wiki").await?;
    s.kubectl(
        "wait pod -l app=wiki --for=jsonpath='{.status.containerStatuses[0].restartCount}'=1 --timeout=5m",
    )
    .await?;
    barrier::release(s, "deployment/gate").await?;

    let status = status_with(s, "Snapshot", "one", r#""phase":"Failed""#).await?;
    assert_eq!(status["failure"]["kopiaErrorClass"], "HookFailed", "{status}");
    let newest = json!({ "source": { "fromPolicy": { "name": "wiki" } } });
    restore(s, "newest", newest, "SnapshotNotFound").await?;
    restore(s, "named", json!({}), "RestoreSucceeded").await?;
    wiki.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn pvc_without_a_pod_does_not_delay_the_populators_other_pvc() -> Result<()> {
    let s = start("data-two-pvcs").await?;
    let lab = &s.lab;
    let ns = &s.namespace;
    let sources = json!([{ "pvc": { "name": "a" } }, { "pvc": { "name": DATA_PVC } }]);
    patch(
        &s,
        "SnapshotPolicy",
        POLICY,
        json!({ "spec": { "sources": sources } }),
    )
    .await?;
    s.policies_observed().await?;
    let mut snapshot = objects::snapshot(ns, "one", POLICY);
    snapshot["spec"]["pvc"] = json!({ "name": DATA_PVC });
    lab.create(snapshot).await?;
    s.succeeded("one").await?;
    let expected = checksums(&s, DATA_PVC).await?;
    kubectl(lab, &format!("-n {ns} delete pvc/{DATA_PVC} --timeout=3m")).await?;

    let source = json!({ "fromPolicy": { "name": POLICY } });
    lab.create(restores::restore(ns, "fill", source, json!({ "populator": {} })))
        .await?;
    for name in ["a", DATA_PVC] {
        let mut pvc = restores::populated_pvc(ns, name, "fill");
        pvc["spec"]["storageClassName"] = json!("holdfast-hostpath-wait");
        lab.create(pvc).await?;
    }
    assert_eq!(checksums(&s, DATA_PVC).await?, expected);
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn abandoned_populator_leaves_no_retained_volume() -> Result<()> {
    let s = csi::start("abandoned").await?;
    let lab = &s.lab;
    let ns = &s.namespace;
    s.back_up("one", POLICY).await?;
    // A privileged restore of a named Snapshot needs no Job before the one that cannot be scheduled.
    restores::admit(lab, ns, "baseline").await?;
    kubectl(
        lab,
        &format!("annotate namespace {ns} {}=true", names::PRIVILEGED_MOVERS),
    )
    .await?;
    let source = json!({ "snapshotRef": { "name": "one" } });
    let mut restore = restores::restore(ns, "fill", source, json!({ "populator": {} }));
    restore["spec"]["mover"] = json!({ "privilegedMode": true, "nodeSelector": { "no": "node" } });
    lab.create(restore).await?;
    let mut pvc = restores::populated_pvc(ns, "new", "fill");
    pvc["spec"]["storageClassName"] = json!(ns);
    lab.create(pvc).await?;
    lab.create(objects::shell_job(
        ns,
        "user",
        &lab.tools_image,
        &["new".to_owned()],
        "true",
    ))
    .await?;
    let prime = eventually("the temporary PVC", || async {
        let pvcs = lab
            .api::<PersistentVolumeClaim>(ns)
            .list(&Default::default())
            .await?;
        let mut found = pvcs.items.into_iter().map(|pvc| pvc.name_any());
        found
            .find(|name| name.starts_with(names::PRIME_PREFIX))
            .context("there is none")
    })
    .await?;
    restores::claim(lab, ns, &prime).await?;
    kubectl(lab, &format!("-n {ns} delete kopiarestore/fill")).await?;
    csi::end_without_leaks(s).await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn another_namespace_restores_only_with_the_sources_consent() -> Result<()> {
    let lab = Lab::for_test().await?;
    let name = format!("lake-{}", suffix());
    let (from, to, endpoint) = tokio::try_join!(
        Scenario::bare(&lab, "from"),
        Scenario::bare(&lab, "to"),
        testkit::s3(&lab, &name)
    )?;
    for namespace in [
        names::OPERATOR_NAMESPACE,
        from.namespace.as_str(),
        to.namespace.as_str(),
    ] {
        let mut secret = objects::secret(namespace, &name, objects::PASSWORD);
        secret["stringData"]["AWS_ACCESS_KEY_ID"] = json!(testkit::KEYS.0);
        secret["stringData"]["AWS_SECRET_ACCESS_KEY"] = json!(testkit::KEYS.1);
        lab.create(secret).await?;
    }
    let repository = objects::repository_in_bucket("", &name, &endpoint, "shared/", &name);
    lab.create(objects::shared(
        repository,
        json!({ "list": [from.namespace, to.namespace] }),
    ))
    .await?;
    shared_ready(&lab, &name).await?;
    let mut policy = objects::policy(&from.namespace, POLICY, &name, DATA_PVC, None);
    policy["spec"]["repository"]["kind"] = json!("ClusterRepository");
    lab.create(policy).await?;
    from.back_up("one", POLICY).await?;

    let restore = |name, flag| format!("restore data --to {}/{name} --name {name} {flag}", to.namespace);
    let user = User::new(&from)?;
    let cancel = format!("delete kopiarestore/cancelled -n {}", to.namespace);
    user.expect(
        &restore("cancelled", "--timeout 1s"),
        1,
        &format!("kubectl {cancel}"),
    )
    .await?;
    kubectl(&lab, &cancel).await?;
    user.expect(&restore("copy", "--wait=false"), 0, "restore/copy created")
        .await?;
    restores::wait_for_reason(&lab, &to.namespace, "copy", "RestoreNotAllowed").await?;
    let consent = format!("{}={}", names::ALLOW_RESTORES_TO, to.namespace);
    kubectl(&lab, &format!("annotate namespace {} {consent}", from.namespace)).await?;
    restores::completed(&lab, &to.namespace, "copy").await?;
    assert_eq!(checksums(&to, "copy").await?, checksums(&from, DATA_PVC).await?);
    assert_eq!(sh(&to, "copy", "stat -c %u:%g blob").await?, "1000:1000\n");

    tokio::try_join!(from.end(), to.end())?;
    let delete = format!(
        "-n {} delete kopiacrepo/{name} secret/{name}",
        names::OPERATOR_NAMESPACE
    );
    kubectl(&lab, &delete).await?;
    remove_namespace(&lab, &name).await
}
