//! Tests unusual files, damaged repositories, emptied volumes and snapshots from other tools.

use super::{TIMEOUT, checksums, host_program, job_with_program, patch, restore, sh, start, status_with};
use anyhow::{Context, Result};
use holdfast_api::{conditions, names};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, VAULT_PVC};
use holdfast_e2e::{count, objects, pods, restores};
use kube::ResourceExt;
use serde_json::json;

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn growing_file_and_read_only_directory_are_restored() -> Result<()> {
    let s = start("data-live").await?;

    sh(
        &s,
        DATA_PVC,
        "head -c 20971520 /dev/urandom > log && chmod 555 notes && touch writing",
    )
    .await?;
    let writer = sh(
        &s,
        DATA_PVC,
        "while [ -e writing ]; do echo append >> log; sleep 0.01; done",
    );
    let (written, taken) = tokio::join!(writer, async {
        sh(
            &s,
            DATA_PVC,
            "timeout 100 sh -c 'until tail -c 7 log | grep -q append; do sleep 1; done'",
        )
        .await?;
        let taken = s.back_up("one", POLICY).await;
        sh(&s, DATA_PVC, "rm writing").await.and(taken)
    });
    written.and(taken)?;
    restore(&s, "back", json!({}), "RestoreSucceeded").await?;
    let size: u64 = sh(&s, "back", "stat -c %s log").await?.trim().parse()?;
    assert!(size > 20 << 20);
    let stored = format!("head -c {size} log | sha256sum && sha256sum blob notes/* && stat -c %a notes");
    let expected = sh(&s, DATA_PVC, &stored).await?;
    assert_eq!(sh(&s, "back", &stored).await?, expected);

    sh(&s, "back", "echo live | tee blob notes/1.txt notes/2.txt").await?;
    let overwrite =
        json!({ "target": { "pvcRef": { "name": "back" } }, "options": { "overwriteFiles": true } });
    let mut selection = overwrite.clone();
    selection["selection"] = json!({ "paths": ["notes/1.txt"] });
    restore(&s, "selected", selection, "RestoreSucceeded").await?;
    let seen = sh(
        &s,
        "back",
        "cat blob notes/2.txt && tail -n 1 notes/1.txt && stat -c %a notes",
    )
    .await?;
    assert_eq!(seen, "live\nlive\n400\n555\n");
    restore(&s, "again", overwrite, "RestoreSucceeded").await?;
    assert_eq!(sh(&s, "back", &stored).await?, expected);
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn invalid_names_and_hidden_changes_are_not_lost() -> Result<()> {
    let s = start("data-names").await?;

    let write = |text: &str| format!("echo {text} > same && touch -t 202001010000 same");
    sh(&s, DATA_PVC, &write("AAAA")).await?;
    s.back_up("before", POLICY).await?;
    sh(&s, DATA_PVC, &write("BBBB")).await?;
    patch(
        &s,
        "SnapshotPolicy",
        POLICY,
        json!({ "spec": { "upload": { "forceHashPercent": 100 } } }),
    )
    .await?;
    sh(
        &s,
        DATA_PVC,
        r"for n in 350 351; do f=$(printf caf\\$n.txt); echo $n > $f; done; ln -s $f caf-link; echo x | tee x x.kopia-entry",
    )
    .await?;
    s.back_up("one", POLICY).await?;
    restore(&s, "back", json!({}), "RestoreSucceeded").await?;
    assert_eq!(checksums(&s, "back").await?, checksums(&s, DATA_PVC).await?);
    assert_eq!(sh(&s, "back", "cat caf-link").await?, "351\n");
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn damaged_blob_loses_only_the_named_file() -> Result<()> {
    let s = start("data-damage").await?;

    sh(
        &s,
        DATA_PVC,
        "rm -r blob notes && for n in $(seq 10 49); do head -c 100000 /dev/urandom > file$n; done",
    )
    .await?;
    s.back_up("one", POLICY).await?;
    let damage = "f=$(find . -type f -size +1000k) && chmod u+w $f && printf XXXX | dd of=$f bs=1 seek=350000 conv=notrunc 2>&1";
    sh(&s, VAULT_PVC, damage).await?;
    let (strict, partial) = tokio::try_join!(
        restore(
            &s,
            "strict",
            json!({ "failurePolicy": { "backoffLimit": 0 } }),
            "OperationFailed"
        ),
        restore(
            &s,
            "partial",
            json!({ "options": { "ignoreErrors": true } }),
            "OperationFailed"
        ),
    )?;
    let all = checksums(&s, DATA_PVC).await?;
    let restored = checksums(&s, "partial").await?;
    let lost: Vec<&str> = all.lines().filter(|line| !restored.contains(line)).collect();
    assert_eq!((restored.lines().count(), lost.len()), (39, 1), "{partial}");
    let name = lost[0].rsplit('/').next().context("a path")?;
    assert!(strict.contains("damaged") && strict.contains(name), "{strict}");
    assert!(partial.contains(name), "{partial}");
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn empty_backups_do_not_displace_the_last_data() -> Result<()> {
    let s = start("data-emptied").await?;

    patch(
        &s,
        "SnapshotPolicy",
        POLICY,
        json!({ "spec": { "retention": { "keepLatest": 2 } } }),
    )
    .await?;
    let expected = checksums(&s, DATA_PVC).await?;
    s.back_up("one", POLICY).await?;
    sh(&s, DATA_PVC, "rm -r blob notes").await?;
    for name in ["two", "three", "four"] {
        s.back_up(name, POLICY).await?;
    }
    s.gone("two").await?;
    status_with(&s, "SnapshotPolicy", POLICY, conditions::SOURCE_SHRANK).await?;
    assert_eq!(s.event_messages(conditions::SOURCE_SHRANK).await?.len(), 1);
    restore(&s, "back", json!({}), "RestoreSucceeded").await?;
    assert_eq!(checksums(&s, "back").await?, expected);
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn renamed_policy_gets_an_empty_volume_only_on_request() -> Result<()> {
    let s = start("data-renamed").await?;

    s.repository_condition(conditions::STORAGE_AT_RISK, |c| c.status == "True")
        .await?;
    for (name, pvc) in [("old", DATA_PVC), ("renamed", DATA_PVC), ("unrelated", "other")] {
        let mut policy = objects::policy(&s.namespace, name, REPOSITORY, pvc, None);
        policy["spec"]["sources"][0]["sourcePathOverride"] = json!("/data");
        s.lab.create(policy).await?;
    }
    s.back_up("one", "old").await?;
    let from = |policy: &str| json!({ "source": { "fromPolicy": { "name": policy } } });
    let (waiting, _) = tokio::try_join!(
        restore(&s, "renamed", from("renamed"), "IdentityMismatch"),
        restore(&s, "unrelated", from("unrelated"), "NoSnapshot"),
    )?;
    assert!(waiting.contains("old@"), "{waiting}");
    patch(
        &s,
        "Restore",
        "renamed",
        json!({ "metadata": { "annotations": { names::ALLOW_SKIPPED_BACKUPS: "true" } } }),
    )
    .await?;
    restores::wait_for_reason(&s.lab, &s.namespace, "renamed", "NoSnapshot").await?;
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, restic, local-cluster"]
async fn volsync_snapshot_is_restored_in_place() -> Result<()> {
    let s = start("data-volsync").await?;

    let restic = host_program("restic")?;
    sh(&s, DATA_PVC, "mkdir data && echo inner > data/inner.txt").await?;
    let script = format!(
        "cd /data && RESTIC_PASSWORD='{}' /program --no-cache -r /vault backup --host=volsync .",
        objects::PASSWORD
    );
    let job = job_with_program(&s, restic, &[DATA_PVC, VAULT_PVC], &script).await?;
    pods::run(&s.lab, job, TIMEOUT).await?;
    let expected = checksums(&s, DATA_PVC).await?;
    assert_eq!(count::scan(&s.lab, &s.namespace, REPOSITORY).await?, 1);
    let discovered = s.snapshots().await?.pop().context("a discovered Snapshot")?;
    let source = json!({ "snapshotRef": { "name": discovered.name_any() } });
    let in_place = json!({
        "source": source, "target": { "pvcRef": { "name": DATA_PVC } }, "options": { "enableFileDeletion": true },
    });
    let from_policy = json!({ "source": { "fromPolicy": { "name": POLICY } } });
    tokio::try_join!(
        restore(&s, "back", json!({ "source": source }), "RestoreSucceeded"),
        restore(&s, "in-place", in_place, "RestoreSucceeded"),
        restore(&s, "by-policy", from_policy, "IdentityMismatch"),
    )?;
    for pvc in ["back", DATA_PVC] {
        assert_eq!(checksums(&s, pvc).await?, expected, "{pvc}");
    }
    s.end().await
}
