//! Tests restoring into existing, new and populated PVCs, into a new namespace, and while deletions are held.

pub mod application;
mod interrupted;
mod pvcs;
mod sub_paths;
mod table;

use anyhow::{Context, Result};
use holdfast_api::restore::{Resolution, RestorePhase, RestoreStatus};
use holdfast_api::{Restore, conditions, names};
use holdfast_e2e::restores::{
    admit, as_root, attributes, claim, completed, content, ended, move_pvc, populated_pvc, restore,
    set_attribute, wait_for_reason,
};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, SECRET, Scenario, VAULT_PVC, remove_namespace};
use holdfast_e2e::{Lab, Poll, TIMEOUT, none_left, objects, pods, until};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use serde_json::json;
use std::time::Duration;

fn reason(status: &RestoreStatus) -> &str {
    conditions::get(&status.conditions, conditions::READY).map_or("", |c| c.reason.as_str())
}

/// Files of every kind that an unprivileged mover may read, some of another owner.
async fn create_files(lab: &Lab, namespace: &str) -> Result<()> {
    admit(lab, namespace, "privileged").await?;
    let script = format!(
        "cd /volumes/{DATA_PVC} && mkdir -p deep/er/est empty && echo deep > deep/er/est/file && : > nothing \
         && ln -s deep/er target-of-link && ln -s /nowhere dangling && echo twice > one && ln one two \
         && truncate -s 64M holed && printf x | dd of=holed bs=1 seek=1000000 conv=notrunc 2>/dev/null \
         && mkfifo pipe && echo run > tool && chmod 0755 tool && chmod 0705 deep && echo 'odd name' > 'with space' \
         && echo theirs > theirs && chown -hR {user}:{user} . && chown 1001:2000 theirs && chmod 0644 theirs \
         && chmod 4755 tool && touch -d '2020-01-02 03:04:05' one nothing empty",
        user = objects::APPLICATION
    );
    let mut job = objects::shell_job(
        namespace,
        "furnish",
        &lab.tools_image,
        &[DATA_PVC.to_owned()],
        &script,
    );
    as_root(&mut job);
    pods::run(lab, job, TIMEOUT).await?;
    admit(lab, namespace, "restricted").await
}

/// CAP_NET_BIND_SERVICE, encoded as a `security.capability` attribute.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

#[tokio::test]
#[ignore = "needs cluster, local-cluster"]
async fn restores_into_a_new_namespace() -> Result<()> {
    let lab = Lab::for_test().await?;
    let old = Scenario::with_repository(&lab, "before", None).await?;
    create_files(&lab, &old.namespace).await?;
    let at = (old.namespace.as_str(), DATA_PVC);
    set_attribute(&lab, at, "one", "user.note", b"kept").await?;
    set_attribute(&lab, at, "deep/er/est/file", "security.capability", &CAPABILITY).await?;
    let had = attributes(&lab, &old.namespace, DATA_PVC).await?;
    assert_eq!(had.len(), 3, "one file is hard-linked: {had:?}");
    let original = content(&lab, &old.namespace, DATA_PVC).await?;
    let snapshot = old.back_up("kept", POLICY).await?;
    let id = snapshot
        .status
        .and_then(|s| s.snapshot)
        .context("recorded")?
        .kopia_snapshot_id;
    let host = old.namespace.clone();
    let ns = format!("{}-again", old.namespace);
    move_pvc(&lab, &host, &ns, VAULT_PVC).await?;

    lab.create(objects::secret(&ns, SECRET, objects::PASSWORD))
        .await?;
    let mut repository = objects::repository(&ns, REPOSITORY, VAULT_PVC, SECRET, None);
    repository["spec"]["create"]["enabled"] = json!(false);
    lab.create(repository).await?;
    lab.create(objects::pvc(&ns, "back")).await?;
    let identity = json!({ "identity": { "username": POLICY, "hostname": host, "sourcePath": "/pvc/data" } });
    let mut wanted = restore(&ns, "back", identity, json!({ "pvcRef": { "name": "back" } }));
    wanted["spec"]["repository"] = json!({ "name": REPOSITORY });
    // The files have two owners, so the restore needs root or a user who gets all of them.
    let mover = json!({ "securityContext": { "runAsUser": objects::APPLICATION } });
    wanted["spec"]["mover"] = mover.clone();
    lab.create(wanted).await?;
    let status = completed(&lab, &ns, "back").await?;
    assert_eq!(
        (reason(&status), status.source_kind.as_deref()),
        ("RestoreSucceeded", Some("identity"))
    );
    let resolved = status.resolved.context("status.resolved")?;
    assert_eq!(resolved.kopia_snapshot_id.as_deref(), Some(id.as_str()));

    let actual = content(&lab, &ns, "back").await?;
    assert_eq!(actual.entries, original.entries, "bytes, modes, links, times");
    assert!(
        original.entries.iter().any(|e| e.starts_with("fifo ")),
        "{:?}",
        original.entries
    );
    assert!(
        actual.entries.iter().any(|e| e.contains(" 4755 ")),
        "a setuid bit"
    );
    let blocks = actual.blocks_of("holed")?;
    assert!(
        blocks * 512 < 8 * 1024 * 1024,
        "the holes are back: {blocks} blocks"
    );

    // An unprivileged mover cannot restore ownership and reports that.
    let not_restored = status.not_restored.context("status.notRestored")?;
    assert_eq!(
        (
            not_restored.owners,
            not_restored.modes,
            not_restored.times,
            not_restored.xattrs,
            not_restored.special_files
        ),
        (1, 0, 0, 1, 0),
        "{not_restored:?}"
    );
    let mut examples = not_restored.examples;
    examples.sort();
    let expected = [
        "deep/er/est/file: extended attribute security.capability",
        "theirs: owner 1001:2000",
    ];
    assert_eq!(examples, expected);
    let mut may = had.clone();
    may.retain(|line| !line.contains(" security."));
    assert_eq!(
        attributes(&lab, &ns, "back").await?,
        may,
        "attributes that its owner may set"
    );
    let differ: Vec<_> = actual
        .owners
        .iter()
        .filter(|line| !original.owners.contains(line))
        .collect();
    assert_eq!(differ.len(), 1, "{differ:?}");
    assert!(differ[0].ends_with(" ./theirs"), "{differ:?}");
    let progress = status.progress.context("how much")?;
    assert!(progress.bytes_restored > 64 * 1024 * 1024, "{progress:?}");
    assert!(progress.files_restored >= 12, "{progress:?}");
    let timing = status.timing.context("when")?;
    assert!(timing.start_time <= timing.end_time);

    // A second restore into the non-empty PVC fails without writing.
    let identity = json!({ "identity": { "username": POLICY, "hostname": host } });
    let mut again = restore(
        &ns,
        "again",
        identity.clone(),
        json!({ "pvcRef": { "name": "back" } }),
    );
    again["spec"]["repository"] = json!({ "name": REPOSITORY });
    again["spec"]["mover"] = mover;
    lab.create(again.clone()).await?;
    let status = ended(&lab, &ns, "again").await?;
    assert_eq!(
        (status.phase, reason(&status)),
        (Some(RestorePhase::Failed), "TargetNotUsable")
    );
    assert_eq!(content(&lab, &ns, "back").await?.entries, actual.entries);
    again["metadata"]["name"] = json!("over");
    again["spec"]["options"] = json!({ "overwriteFiles": true, "ignorePermissionErrors": false });
    lab.create(again).await?;
    let status = ended(&lab, &ns, "over").await?;
    assert_eq!(status.phase, Some(RestorePhase::Failed));
    assert_eq!(reason(&status), "MetadataNotRestored");
    assert_eq!(content(&lab, &ns, "back").await?.entries, actual.entries);

    // Deleting a Restore keeps its PVC.
    let api: Api<Restore> = lab.api(&ns);
    api.delete("back", &DeleteParams::default()).await?;
    claim(&lab, &ns, "back").await?;
    remove_namespace(&lab, &ns).await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn created_pvc_outlives_the_restore() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "makes", None).await?;
    let ns = &scenario.namespace;
    scenario.back_up("first", POLICY).await?;
    let first = content(&lab, ns, DATA_PVC).await?;
    let change = format!("echo changed > /volumes/{DATA_PVC}/blob");
    let job = objects::shell_job(ns, "change", &lab.tools_image, &[DATA_PVC.to_owned()], &change);
    pods::run(&lab, job, TIMEOUT).await?;
    scenario.back_up("second", POLICY).await?;
    let second = content(&lab, ns, DATA_PVC).await?;
    assert_ne!(first.entries, second.entries);

    let cases = [
        ("named", json!({ "snapshotRef": { "name": "first" } }), &first),
        ("newest", json!({ "fromPolicy": { "name": POLICY } }), &second),
        (
            "earlier",
            json!({ "fromPolicy": { "name": POLICY, "offset": 1 } }),
            &first,
        ),
    ];
    for (name, source, expected) in cases {
        let target = json!({ "pvc": { "name": name, "capacity": "1Gi" } });
        lab.create(restore(ns, name, source, target)).await?;
        let status = completed(&lab, ns, name).await?;
        assert_eq!(status.not_restored.unwrap_or_default().examples, [""; 0]);
        assert_eq!(content(&lab, ns, name).await?.entries, expected.entries, "{name}");
        let created = claim(&lab, ns, name).await?;
        assert_eq!(
            created.metadata.owner_references, None,
            "the PVC must have no owner"
        );
    }
    let api: Api<Restore> = lab.api(ns);
    api.delete("named", &DeleteParams::default()).await?;
    tokio::time::sleep(Duration::from_secs(5)).await;
    claim(&lab, ns, "named").await?;

    // An existing PVC is not adopted.
    let source = json!({ "snapshotRef": { "name": "first" } });
    lab.create(restore(
        ns,
        "taken",
        source,
        json!({ "pvc": { "name": DATA_PVC } }),
    ))
    .await?;
    let status = ended(&lab, ns, "taken").await?;
    assert_eq!(
        (status.phase, reason(&status)),
        (Some(RestorePhase::Failed), "TargetNotUsable")
    );
    assert_eq!(content(&lab, ns, DATA_PVC).await?.entries, second.entries);
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn missing_snapshot_follows_on_missing_snapshot() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "missing", None).await?;
    let ns = &scenario.namespace;
    let source = || json!({ "fromPolicy": { "name": POLICY } });
    lab.create(restore(
        ns,
        "goes-on",
        source(),
        json!({ "pvc": { "name": "empty" } }),
    ))
    .await?;
    let mut fails = restore(ns, "fails", source(), json!({ "pvc": { "name": "never" } }));
    fails["spec"]["policy"] = json!({ "onMissingSnapshot": "Fail" });
    lab.create(fails).await?;
    let nobody = json!({ "snapshotRef": { "name": "nobody" } });
    lab.create(restore(
        ns,
        "nobody",
        nobody,
        json!({ "pvc": { "name": "never" } }),
    ))
    .await?;
    let mut waits = restore(ns, "waits", source(), json!({ "pvc": { "name": "late" } }));
    waits["spec"]["policy"] = json!({ "onMissingSnapshot": "Fail", "waitTimeout": "5m" });
    lab.create(waits).await?;

    let status = completed(&lab, ns, "goes-on").await?;
    assert_eq!(reason(&status), "NoSnapshot");
    assert_eq!(
        status.resolved.map(|r| r.resolution),
        Some(Resolution::NoSnapshot)
    );
    assert_eq!(content(&lab, ns, "empty").await?.entries, [""; 0]);
    for name in ["fails", "nobody"] {
        let status = ended(&lab, ns, name).await?;
        assert_eq!(
            (status.phase, reason(&status)),
            (Some(RestorePhase::Failed), "SnapshotNotFound"),
            "{name}"
        );
    }
    let claims: Api<PersistentVolumeClaim> = lab.api(ns);
    assert!(
        claims.get_opt("never").await?.is_none(),
        "a failed Restore created a PVC"
    );
    scenario.wait_for_events("SnapshotNotFound", 2).await?;

    // The waiting Restore uses the next snapshot.
    wait_for_reason(&lab, ns, "waits", "SnapshotNotFound").await?;
    scenario.back_up("late", POLICY).await?;
    let status = completed(&lab, ns, "waits").await?;
    assert_eq!(reason(&status), "RestoreSucceeded");
    let original = content(&lab, ns, DATA_PVC).await?;
    assert_eq!(content(&lab, ns, "late").await?.entries, original.entries);
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn restores_a_held_snapshot_from_a_suspended_repository() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "held", Some(3)).await?;
    let ns = &scenario.namespace;
    let original = content(&lab, ns, DATA_PVC).await?;
    let (_, members) = scenario.seeded("nightly", "Retain", 4).await?;
    scenario.delete_each(&members).await?;
    scenario.held(&members).await?;
    let repositories: Api<holdfast_api::Repository> = lab.api(ns);
    let suspend = Patch::Merge(json!({ "spec": { "suspend": true } }));
    repositories
        .patch(REPOSITORY, &PatchParams::default(), &suspend)
        .await?;
    let source = json!({ "snapshotRef": { "name": members[0].name } });
    lab.create(restore(
        ns,
        "rescue",
        source,
        json!({ "pvc": { "name": "rescue" } }),
    ))
    .await?;
    completed(&lab, ns, "rescue").await?;
    assert_eq!(content(&lab, ns, "rescue").await?.entries, original.entries);
    scenario.held(&members).await?;
    assert_eq!(
        scenario.count().await?,
        4,
        "a restore changes nothing in the repository"
    );
    let resume = Patch::Merge(json!({ "spec": { "suspend": false } }));
    repositories
        .patch(REPOSITORY, &PatchParams::default(), &resume)
        .await?;
    for member in &members {
        scenario.skip(&member.name).await?;
    }
    scenario.end().await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn populator_fills_new_and_recreated_pvcs() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "populates", None).await?;
    let ns = &scenario.namespace;
    let original = content(&lab, ns, DATA_PVC).await?;
    scenario.back_up("one", POLICY).await?;
    let source = json!({ "fromPolicy": { "name": POLICY } });
    lab.create(restore(ns, "fill", source, json!({ "populator": {} })))
        .await?;
    wait_for_reason(&lab, ns, "fill", "WaitingForConsumer").await?;
    lab.create(populated_pvc(ns, "app", "fill")).await?;
    let first = claim(&lab, ns, "app").await?;
    let status = wait_for_reason(&lab, ns, "fill", "RestoreSucceeded").await?;
    let filled = status.target.and_then(|t| t.pvc_ref).context("a target")?;
    assert_eq!((filled.name.as_str(), filled.uid), ("app", first.uid()));
    assert_eq!(content(&lab, ns, "app").await?.entries, original.entries);
    no_primes(&lab, ns).await?;

    // A recreated PVC is populated from the latest snapshot.
    let more = format!("echo more > /volumes/{DATA_PVC}/more");
    let job = objects::shell_job(ns, "more", &lab.tools_image, &[DATA_PVC.to_owned()], &more);
    pods::run(&lab, job, TIMEOUT).await?;
    scenario.back_up("two", POLICY).await?;
    let now = content(&lab, ns, DATA_PVC).await?;
    let claims: Api<PersistentVolumeClaim> = lab.api(ns);
    claims.delete("app", &DeleteParams::default()).await?;
    until("the PVC to be gone", TIMEOUT, || async {
        let left = claims.get_opt("app").await?.is_some();
        Ok(if left {
            Poll::Pending("still exists".into())
        } else {
            Poll::Ready(())
        })
    })
    .await?;
    lab.create(populated_pvc(ns, "app", "fill")).await?;
    let second = claim(&lab, ns, "app").await?;
    assert_ne!(first.uid(), second.uid());
    assert_eq!(content(&lab, ns, "app").await?.entries, now.entries);
    no_primes(&lab, ns).await?;

    // Without a snapshot, the default is an empty volume.
    lab.create(objects::policy(ns, "new", REPOSITORY, "new", None))
        .await?;
    let source = json!({ "fromPolicy": { "name": "new" } });
    lab.create(restore(ns, "nothing", source, json!({ "populator": {} })))
        .await?;
    lab.create(populated_pvc(ns, "new", "nothing")).await?;
    claim(&lab, ns, "new").await?;
    assert_eq!(content(&lab, ns, "new").await?.entries, [""; 0]);
    wait_for_reason(&lab, ns, "nothing", "NoSnapshot").await?;
    no_primes(&lab, ns).await?;
    scenario.end().await
}

/// Waits until the populator's temporary PVCs are gone.
async fn no_primes(lab: &Lab, namespace: &str) -> Result<()> {
    let claims: Api<PersistentVolumeClaim> = lab.api(namespace);
    none_left(&claims, "the temporary PVCs to be gone", TIMEOUT, |name| {
        name.starts_with(names::PRIME_PREFIX)
    })
    .await
}
