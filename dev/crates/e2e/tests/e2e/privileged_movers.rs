//! Tests backup and restore Jobs that run as root: they require the namespace to opt in, preserve all file
//! metadata, and leave the repository writable for unprivileged Jobs.

use anyhow::{Context, Result, ensure};
use holdfast_api::restore::RestoreStatus;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{SnapshotPolicy, conditions, names};
use holdfast_e2e::restores::{
    admit, as_root, attributes, completed, content, move_pvc, restore, set_attribute, wait_for_reason,
};
use holdfast_e2e::scenario::{
    DATA_PVC, POLICY, REPOSITORY, SECRET, Scenario, VAULT_PVC, remove_namespace, shell, suffix,
};
use holdfast_e2e::{Lab, Poll, TIMEOUT, objects, pods, until};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::api::{Api, ListParams, Patch, PatchParams};
use serde_json::{Value, json};
use std::time::Duration;

const NOT_PERMITTED: &str = "PrivilegedMoverNotPermitted";

/// CAP_NET_BIND_SERVICE, encoded as a `security.capability` attribute.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Runs `script` as root on a PVC, temporarily lifting the namespace's Pod Security level.
async fn root(lab: &Lab, namespace: &str, claim: &str, script: &str) -> Result<pods::JobOutput> {
    let original: Api<Namespace> = Api::all(lab.client.clone());
    let labels = original.get(namespace).await?.metadata.labels.unwrap_or_default();
    let level = labels
        .get("pod-security.kubernetes.io/enforce")
        .context("a level")?;
    admit(lab, namespace, "privileged").await?;
    let name = format!("root-{}", suffix());
    let script = format!("cd /volumes/{claim} && {script}");
    let mut job = objects::shell_job(namespace, &name, &lab.tools_image, &[claim.to_owned()], &script);
    as_root(&mut job);
    let ended = pods::run(lab, job, TIMEOUT).await?;
    admit(lab, namespace, level).await?;
    Ok(ended)
}

/// Every entry with kind, mode, owner, length, time, links, content, as root sees them.
async fn list_as_root(lab: &Lab, namespace: &str, claim: &str) -> Result<Vec<String>> {
    let script = r#"find . -mindepth 1 | grep -v -x ./lost+found | sort | while read -r f; do
  what=-; size=-; time=-; links=-
  if [ -L "$f" ]; then what=$(readlink "$f"); mode=link; else mode=$(stat -c %a "$f"); time=$(stat -c %Y "$f"); fi
  if [ -f "$f" ] && [ ! -L "$f" ]; then
    what=$(sha256sum < "$f" | cut -c1-64); size=$(stat -c %s "$f"); links=$(stat -c %h "$f")
  fi
  [ -d "$f" ] && [ ! -L "$f" ] && time=$(stat -c %Y "$f")
  echo "ENTRY $(stat -c %F "$f" | tr ' ' _) $mode $(stat -c %u:%g "$f") $size $links $time $what $f"
done"#;
    let ended = root(lab, namespace, claim, script).await?;
    let lines = ended.log.lines().filter_map(|line| line.strip_prefix("ENTRY "));
    Ok(lines.map(str::to_owned).collect())
}

/// Files of every kind and of many owners, some of which only root may read.
async fn create_files(lab: &Lab, namespace: &str) -> Result<()> {
    let script = "mkdir -p deep/er/est empty locked && echo deep > deep/er/est/file && : > nothing \
         && ln -s deep/er target-of-link && ln -s /nowhere dangling && echo twice > one && ln one two \
         && truncate -s 64M holed && printf x | dd of=holed bs=1 seek=1000000 conv=notrunc 2>/dev/null \
         && mkfifo pipe && echo run > tool && echo program > program && chmod 0755 program && echo odd > 'with space' \
         && echo private > private && echo inside > locked/inside && echo groups > groups \
         && chown -hR 0:0 . && chown 1000:2000 deep one private && chown -h 1001:2001 dangling && chown 999:65532 tool \
         && chown 70000:70001 'with space' && chown 3:4 pipe empty && chown 1000:2000 groups \
         && chmod 0600 private && chmod 0000 nothing && chmod 0700 locked && chmod 4755 tool && chmod 2750 deep \
         && chmod 2775 empty && chmod 2640 groups && chmod 1777 deep/er \
         && touch -d '2020-01-02 03:04:05' one nothing empty locked && chmod 0755 .";
    root(lab, namespace, DATA_PVC, script).await?;
    Ok(())
}

async fn set_mover_options(lab: &Lab, namespace: &str, asks: Value) -> Result<()> {
    let policies: Api<SnapshotPolicy> = lab.api(namespace);
    let patch = Patch::Merge(json!({ "spec": { "mover": asks } }));
    policies.patch(POLICY, &PatchParams::default(), &patch).await?;
    Ok(())
}

async fn opt_in(lab: &Lab, namespace: &str) -> Result<()> {
    let namespaces: Api<Namespace> = Api::all(lab.client.clone());
    let patch = json!({ "metadata": { "annotations": { names::PRIVILEGED_MOVERS: "true" } } });
    namespaces
        .patch(namespace, &PatchParams::default(), &Patch::Merge(patch))
        .await?;
    Ok(())
}

/// The pod of a Job.
async fn pod(lab: &Lab, namespace: &str, job: &str) -> Result<Value> {
    let pods: Api<Pod> = lab.api(namespace);
    let job_selector = ListParams::default().labels(&format!("batch.kubernetes.io/job-name={job}"));
    let pod = pods
        .list(&job_selector)
        .await?
        .items
        .pop()
        .context("the mover's pod")?;
    Ok(serde_json::to_value(pod)?)
}

fn assert_security_context(pod: &Value, capabilities: &[&str]) {
    let spec = &pod["spec"];
    assert_eq!(spec["serviceAccountName"], names::MOVER_SERVICE_ACCOUNT);
    assert_eq!(spec["automountServiceAccountToken"], false);
    assert_eq!(spec["securityContext"]["fsGroup"], Value::Null);
    let security = &spec["containers"][0]["securityContext"];
    assert_eq!(
        security,
        &json!({
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": { "drop": ["ALL"], "add": capabilities },
            "runAsUser": 0,
            "runAsNonRoot": false,
        })
    );
    let mounts = spec["containers"][0]["volumeMounts"].to_string();
    assert!(
        !mounts.contains("/var/run/secrets/kubernetes.io/serviceaccount"),
        "{mounts}"
    );
}

fn condition(status: &RestoreStatus, kind: &str) -> (String, String) {
    let found = conditions::get(&status.conditions, kind);
    found.map_or_else(Default::default, |c| (c.status.clone(), c.reason.clone()))
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn unprivileged_backup_fails_on_unreadable_files() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "unreadable", None).await?;
    let ns = &scenario.namespace;
    let script = "mkdir locked && echo private > private && chmod 0600 private && chmod 0700 locked";
    root(&lab, ns, DATA_PVC, script).await?;
    let mut run = objects::snapshot(ns, "run", POLICY);
    run["spec"]["failurePolicy"] = json!({ "backoffLimit": 0 });
    lab.create(run).await?;
    let status = until("the run to fail", TIMEOUT, || async {
        let status = scenario
            .snapshot("run")
            .await?
            .and_then(|s| s.status)
            .unwrap_or_default();
        Ok(match status.phase {
            Some(SnapshotPhase::Failed) => Poll::Ready(status),
            other => Poll::Pending(format!("{other:?}")),
        })
    })
    .await?;
    let failure = status.failure.context("why")?;
    assert_eq!(failure.class, "SourceUnreadable");
    let named = ["private", "locked"].map(|name| failure.message.contains(name));
    // Kopia names the first of them.
    let whole = objects::engine() == holdfast_api::repository::Engine::Restic;
    assert!(
        named == [true, true] || !whole && named != [false, false],
        "{}",
        failure.message
    );
    let fix = if whole {
        "privilegedMode"
    } else {
        "set spec.mover."
    };
    assert!(
        failure.message.contains(fix) && failure.message.contains("(owner "),
        "{}",
        failure.message
    );
    assert_eq!(status.snapshot, None);
    assert_eq!(scenario.count().await?, 0, "a partial snapshot was kept");
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn privileged_mover_requires_namespace_opt_in_and_pod_security() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "agrees", None).await?;
    let ns = &scenario.namespace;
    root(&lab, ns, DATA_PVC, "echo private > private && chmod 0600 private").await?;
    set_mover_options(&lab, ns, json!({ "privilegedMode": true })).await?;
    // Only the value "true" on the namespace opts in.
    let policies: Api<SnapshotPolicy> = lab.api(ns);
    let namespaces: Api<Namespace> = Api::all(lab.client.clone());
    let on = |value: &str| {
        Patch::Merge(json!({ "metadata": { "annotations": { names::PRIVILEGED_MOVERS: value } } }))
    };
    policies
        .patch(POLICY, &PatchParams::default(), &on("true"))
        .await?;
    namespaces.patch(ns, &PatchParams::default(), &on("yes")).await?;
    let mut asks = objects::snapshot(ns, "asks", POLICY);
    asks["metadata"]["annotations"] = json!({ names::PRIVILEGED_MOVERS: "true" });
    lab.create(asks).await?;
    let held = |c: &k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition| c.reason == NOT_PERMITTED;
    scenario
        .snapshot_condition("asks", conditions::READY, held)
        .await?;
    let reported = scenario
        .snapshot_condition("asks", conditions::MOVER_PERMITTED, held)
        .await?;
    assert_eq!(reported.status, "False");
    let command = format!(
        "kubectl annotate namespace {ns} {}=true",
        names::PRIVILEGED_MOVERS
    );
    assert!(reported.message.contains(&command), "{}", reported.message);
    // A requeue must not repeat the event.
    tokio::time::sleep(Duration::from_secs(15)).await;
    scenario.wait_for_events(NOT_PERMITTED, 1).await?;
    let jobs: Api<Job> = lab.api(ns);
    assert!(jobs.get_opt("asks").await?.is_none(), "nothing runs");

    // The suggested command satisfies the operator, but Pod Security admission still rejects the pod.
    shell(&lab, &format!("{command} --overwrite"), lab.kubeconfig.parent()).await?;
    let rejected = scenario
        .snapshot_condition("asks", conditions::READY, |c| {
            c.reason == "ApiRequestRejected" && c.message.contains("PodSecurity")
        })
        .await?;
    for word in [
        "violates PodSecurity \"restricted:latest\"",
        "baseline",
        ns.as_str(),
    ] {
        assert!(rejected.message.contains(word), "{word}: {}", rejected.message);
    }
    let agreed = scenario
        .snapshot_condition("asks", conditions::MOVER_PERMITTED, |c| c.status == "True")
        .await?;
    assert_eq!(agreed.reason, "AsExpected");
    admit(&lab, ns, "baseline").await?;
    scenario.succeeded_within("asks", TIMEOUT).await?;
    assert_security_context(&pod(&lab, ns, "asks").await?, &["DAC_OVERRIDE", "SETUID"]);

    // Repository files belong to the unprivileged user, so an ordinary mover can delete them.
    let owners = content(&lab, ns, VAULT_PVC).await?.owners;
    let others: Vec<_> = owners.iter().filter(|o| !o.starts_with("65532:65532 ")).collect();
    ensure!(others.is_empty() && owners.len() > 5, "{others:?} of {owners:?}");
    scenario.delete("asks").await?;
    scenario.gone("asks").await?;
    assert_eq!(scenario.count().await?, 0);
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster"]
async fn privileged_restore_preserves_all_metadata() -> Result<()> {
    let lab = Lab::for_test().await?;
    let old = Scenario::with_repository(&lab, "whole", None).await?;
    let host = old.namespace.clone();
    create_files(&lab, &host).await?;
    let at = (host.as_str(), DATA_PVC);
    for (file, name, value) in [
        ("one", "user.note", &b"kept"[..]),
        ("private", "user.note", b"of another"),
        ("locked", "user.folder", b"too"),
        ("program", "security.capability", &CAPABILITY),
    ] {
        set_attribute(&lab, at, file, name, value).await?;
    }
    opt_in(&lab, &host).await?;
    admit(&lab, &host, "baseline").await?;
    set_mover_options(
        &lab,
        &host,
        json!({ "securityContext": { "runAsUser": 0, "runAsGroup": 0 } }),
    )
    .await?;
    let had = attributes(&lab, &host, DATA_PVC).await?;
    assert_eq!(
        had.len(),
        5,
        "four attributes, one of them on a hard-linked file: {had:?}"
    );
    let original = list_as_root(&lab, &host, DATA_PVC).await?;
    let blocks = content_blocks(&lab, &host, DATA_PVC).await?;
    old.back_up("kept", POLICY).await?;
    assert_eq!(
        original,
        list_as_root(&lab, &host, DATA_PVC).await?,
        "a backup changes nothing in its source"
    );

    let ns = format!("{host}-again");
    move_pvc(&lab, &host, &ns, VAULT_PVC).await?;
    lab.create(objects::secret(&ns, SECRET, objects::PASSWORD))
        .await?;
    let mut repository = objects::repository(&ns, REPOSITORY, VAULT_PVC, SECRET, None);
    repository["spec"]["create"]["enabled"] = json!(false);
    lab.create(repository).await?;
    let identity = json!({ "identity": { "username": POLICY, "hostname": host, "sourcePath": "/pvc/data" } });
    // The Job of a new PVC is deleted before its pod could be inspected.
    lab.create(objects::pvc(&ns, "back")).await?;
    let mut wanted = restore(&ns, "back", identity, json!({ "pvcRef": { "name": "back" } }));
    wanted["spec"]["repository"] = json!({ "name": REPOSITORY });
    wanted["spec"]["options"] = json!({ "ignorePermissionErrors": false });
    wanted["spec"]["mover"] = json!({ "privilegedMode": true });
    lab.create(wanted).await?;

    // Each namespace opts in separately.
    let held = wait_for_reason(&lab, &ns, "back", NOT_PERMITTED).await?;
    let no = |word: &str| ("False".to_owned(), word.to_owned());
    assert_eq!(condition(&held, conditions::MOVER_PERMITTED), no(NOT_PERMITTED));
    opt_in(&lab, &ns).await?;
    admit(&lab, &ns, "baseline").await?;
    let status = completed(&lab, &ns, "back").await?;
    let yes = ("True".to_owned(), "AsExpected".to_owned());
    assert_eq!(condition(&status, conditions::MOVER_PERMITTED), yes);
    let job = status.job.clone().context("the Job")?.name;
    let given = ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "SETFCAP", "SETUID"];
    assert_security_context(&pod(&lab, &ns, &job).await?, &given);

    let not_restored = status.not_restored.context("status.notRestored")?;
    assert_eq!(
        (
            not_restored.owners,
            not_restored.modes,
            not_restored.times,
            not_restored.xattrs,
            not_restored.special_files
        ),
        (0, 0, 0, 0, 0),
        "{not_restored:?}"
    );
    let actual = list_as_root(&lab, &ns, "back").await?;
    assert_eq!(actual, original, "bytes, modes, owners, links, times");
    assert_eq!(attributes(&lab, &ns, "back").await?, had, "extended attributes");
    let now = content_blocks(&lab, &ns, "back").await?;
    assert!(
        now < 8 * 1024 * 1024 && blocks < 8 * 1024 * 1024,
        "the holes are back: {now} bytes for {blocks}"
    );
    remove_namespace(&lab, &ns).await
}

/// Disk usage of the sparse file in bytes.
async fn content_blocks(lab: &Lab, namespace: &str, claim: &str) -> Result<u64> {
    let reported = root(lab, namespace, claim, "echo BLOCKS $(stat -c %b holed)").await?;
    let line = reported.log.lines().find_map(|line| line.strip_prefix("BLOCKS "));
    Ok(line.context("blocks")?.parse::<u64>()? * 512)
}
