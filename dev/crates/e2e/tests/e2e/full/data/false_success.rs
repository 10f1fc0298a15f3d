//! Tests that nothing succeeds with a volume that awaits its restore, a truncated pack or a misread ignore rule.

use super::{api, checksums, is_kopia, patch, restore, sh, start, status_with};
use crate::cli::User;
use anyhow::Result;
use holdfast_api::names;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, VAULT_PVC};
use holdfast_e2e::{objects, restores};
use serde_json::json;

const ADD_LARGE_FILE: &str = "head -c 300000 /dev/urandom > large";
/// Halves the pack of the large file, and prints its path.
const TRUNCATE: &str =
    "f=$(find . -type f -size +250k) && cp $f saved && chmod u+w $f && truncate -s 150000 $f && echo $f";

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn volume_that_awaits_its_restore_is_neither_backed_up_nor_restored() -> Result<()> {
    let s = start("data-awaited").await?;
    let lab = &s.lab;
    let ns = &s.namespace;
    s.back_up("one", POLICY).await?;
    sh(&s, DATA_PVC, "rm -r blob notes").await?;
    let source = json!({ "fromPolicy": { "name": POLICY } });
    let mut slow = restores::restore(
        ns,
        "slow",
        source.clone(),
        json!({ "pvcRef": { "name": DATA_PVC } }),
    );
    slow["spec"]["mover"] = json!({ "nodeSelector": { "no": "node" } });
    lab.create(slow).await?;
    status_with(&s, "Restore", "slow", "phase").await?;
    lab.create(objects::snapshot(ns, "empty", POLICY)).await?;
    status_with(&s, "Snapshot", "empty", "WaitingForRestore").await?;

    api(&s, "Restore").delete("slow", &Default::default()).await?;
    s.succeeded("empty").await?;
    let message = restore(&s, "back", json!({ "source": source }), "SnapshotNotFound").await?;
    assert!(message.contains("The newest backup is empty"), "{message}");
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn truncated_pack_is_reported_and_its_half_restored_file_is_never_kept() -> Result<()> {
    let s = start("data-truncated").await?;
    sh(&s, DATA_PVC, ADD_LARGE_FILE).await?;
    s.back_up("one", POLICY).await?;
    let user = User::new(&s)?;
    let verify = format!("verify {POLICY} --timeout 5m");
    user.expect(&verify, 0, "quick check passed").await?;
    let pack = sh(&s, VAULT_PVC, TRUNCATE).await?;
    user.expect(&verify, 1, "Snapshot one").await?;
    s.lab.create(objects::pvc(&s.namespace, "back")).await?;
    let target = json!({ "pvcRef": { "name": "back" } });
    let once = json!({ "target": target, "failurePolicy": { "backoffLimit": 0 } });
    let message = restore(&s, "back", once, "OperationFailed").await?;
    assert!(message.contains("damaged"), "{message}");
    status_with(&s, "SnapshotPolicy", POLICY, "SnapshotsDamaged").await?;

    sh(&s, VAULT_PVC, &format!("mv -f saved {}", pack.trim())).await?;
    user.expect(&verify, 0, "quick check passed").await?;
    let with = |option: &str| json!({ "target": target, "options": { option: true } });
    restore(&s, "kept", with("skipExisting"), "TargetNotUsable").await?;
    restore(&s, "replaced", with("overwriteFiles"), "RestoreSucceeded").await?;
    assert_eq!(checksums(&s, "back").await?, checksums(&s, DATA_PVC).await?);
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn replication_fails_while_the_copy_has_a_truncated_pack() -> Result<()> {
    let s = start("data-replica").await?;
    let lab = &s.lab;
    let ns = &s.namespace;
    sh(&s, DATA_PVC, ADD_LARGE_FILE).await?;
    s.back_up("one", POLICY).await?;
    lab.create(objects::pvc(ns, "vault-copy")).await?;
    let destination = json!({ "filesystem": { "path": "/", "volume": { "pvc": { "name": "vault-copy" } } } });
    lab.create(objects::replication(ns, REPOSITORY, destination))
        .await?;
    let request = |text: &str| json!({ "metadata": { "annotations": { names::RUN_REQUESTED: text } } });
    patch(&s, "RepositoryReplication", REPOSITORY, request("first")).await?;
    let before = status_with(&s, "RepositoryReplication", REPOSITORY, "lastReplicated").await?;
    sh(&s, "vault-copy", &format!("{TRUNCATE} && rm saved")).await?;
    patch(&s, "RepositoryReplication", REPOSITORY, request("second")).await?;
    let after = status_with(&s, "RepositoryReplication", REPOSITORY, "is truncated").await?;
    assert_eq!(after["lastReplicated"], before["lastReplicated"]);
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn braces_ignore_no_file_and_a_low_download_limit_lets_a_restore_finish() -> Result<()> {
    let s = start("data-braces").await?;
    sh(&s, DATA_PVC, "echo kept > x.bak").await?;
    let rules = json!({ "spec": { "files": { "ignoreRules": ["*.{bak,old}"] } } });
    patch(&s, "SnapshotPolicy", POLICY, rules).await?;
    s.policies_observed().await?;
    s.back_up("one", POLICY).await?;
    if is_kopia() {
        let limit =
            json!({ "spec": { "moverDefaults": { "throttle": { "downloadBytesPerSecond": 700_000 } } } });
        patch(&s, "Repository", REPOSITORY, limit).await?;
        status_with(&s, "Repository", REPOSITORY, r#""observedGeneration":2"#).await?;
    }
    restore(&s, "back", json!({}), "RestoreSucceeded").await?;
    assert_eq!(checksums(&s, "back").await?, checksums(&s, DATA_PVC).await?);
    s.end().await
}
