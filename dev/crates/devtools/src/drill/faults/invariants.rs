//! Checks the repositories and the cluster after Holdfast has recovered from a fault.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use serde_json::Value;

use super::Environment;
use super::repository::Repository;
use super::workload::{APP, HELD, REPOSITORIES, Workload, is_held, snapshot_id};
use crate::bench::audit::Recording;
use crate::drill::{condition, eventually, name, text};
use crate::progress::print_line;

const MINUTE: Duration = Duration::from_secs(60);

/// The checks that follow every fault.
pub fn check(workload: &mut Workload<'_>) -> Result<()> {
    let stored = data_is_intact(workload)?;
    workload.seen.extend(stored.iter().cloned());
    let deleted = &workload.seen - &stored;
    ensure!(
        deleted == workload.approved,
        "deleted without approval: {:?}; approved but still stored: {:?}",
        &deleted - &workload.approved,
        &workload.approved - &deleted
    );
    print_line(
        "ok: the engines' checks pass, every backup has the right data, only approved snapshots were deleted",
    );
    usage_matches(workload, stored.len())?;
    eventually("nothing has leaked", || nothing_leaked(workload))
}

/// Checks each repository and reads every backup with the engine's CLI. Returns all stored snapshot IDs.
fn data_is_intact(workload: &Workload<'_>) -> Result<BTreeSet<String>> {
    let snapshots = workload.list("kopiasnap")?;
    let mut stored = BTreeSet::new();
    for bucket in REPOSITORIES {
        let repository = Repository::open(workload.env.context, &workload.env.storage, bucket)?;
        repository.check()?;
        stored.extend(repository.ids()?);
        for (wanted, backup) in workload.backups.iter().filter(|(_, b)| b.repository == bucket) {
            let snapshot = snapshots.iter().find(|s| name(s) == wanted);
            let status = &snapshot.with_context(|| format!("Snapshot {wanted} has disappeared"))?["status"];
            let unchanged = if bucket == HELD {
                is_held(status)
            } else {
                status["phase"] == "Succeeded"
            };
            ensure!(unchanged, "Snapshot {wanted} has the status {status}");
            ensure!(
                repository.read(snapshot_id(status))? == backup.content,
                "Snapshot {wanted} has wrong data"
            );
        }
    }
    Ok(stored)
}

/// Compares the ResourceQuota with `count` snapshots of 1 MiB. After a scan, identical snapshots in one repository are
/// charged once.
fn usage_matches(workload: &Workload<'_>, count: usize) -> Result<()> {
    let site = &workload.env.site;
    let namespace = &workload.namespace;
    let distinct: BTreeSet<_> = workload
        .backups
        .values()
        .map(|backup| (backup.repository, &backup.content))
        .collect();
    let mut next_scan = Instant::now() + MINUTE / 4;
    eventually("quota usage equals a recount", || {
        // Only a scan finds the snapshot of a Job that lost its result
        // (`docs/design/quota.md#holdfast-snapshots`).
        if Instant::now() > next_scan {
            next_scan += MINUTE;
            print_line("usage differs from the recount; requesting catalog scans");
            for name in REPOSITORIES {
                site.request(namespace, &format!("kopiarepo/{name}"), names::SCAN_REQUESTED_AT)?;
            }
        }
        let used = &site.get(namespace, &format!("resourcequota/{APP}"))?["status"]["used"];
        let size = holdfast_quota_core::amount::units(text(&used[names::QUOTA_SIZE])).ok();
        let size = size.and_then(|bytes| usize::try_from(bytes).ok());
        ensure!(
            text(&used[names::QUOTA_COUNT]).parse() == Ok(count)
                && size.is_some_and(|size| (distinct.len() << 20..=(count << 20) / 10 * 11).contains(&size)),
            "usage is {used}, but {count} snapshots are stored"
        );
        Ok(())
    })
}

fn nothing_leaked(workload: &Workload<'_>) -> Result<()> {
    let objects = workload.list("jobs,pods,pvc,secrets,configmaps,kopiasnap,kopiarepo")?;
    let is_expected = |object: &Value| {
        let metadata = &object["metadata"];
        let status = &object["status"];
        match text(&object["kind"]) {
            "Job" => {
                object["spec"]["ttlSecondsAfterFinished"].is_number()
                    && ["Complete", "Failed"]
                        .iter()
                        .any(|kind| condition(status, kind)["status"] == "True")
            }
            "Pod" => objects
                .iter()
                .any(|job| job["metadata"]["uid"] == metadata["ownerReferences"][0]["uid"]),
            "Snapshot" => {
                metadata["deletionTimestamp"].is_null() || workload.backups.contains_key(name(object))
            }
            "Repository" => condition(status, "Ready")["status"] == "True",
            _ => [
                APP,
                "kube-root-ca.crt",
                holdfast_api::names::REPOSITORIES_CONFIG_MAP,
            ]
            .contains(&name(object)),
        }
    };
    let describe = |o: &Value| format!("{} {}: {}", text(&o["kind"]), name(o), o["status"]);
    let left: Vec<String> = objects.iter().filter(|o| !is_expected(o)).map(describe).collect();
    ensure!(left.is_empty(), "left over or not ready:\n{}", left.join("\n"));
    Ok(())
}

/// Restores every remaining backup through a Restore object.
pub fn everything_restores(workload: &Workload<'_>) -> Result<()> {
    let all: Vec<_> = workload.backups.keys().cloned().collect();
    workload.start_restores(&all)?;
    workload.finish_restores(&all)
}

/// Waits for a minute in which the operator writes only Leases. The scans that follow each deletion by ten minutes
/// may interrupt earlier minutes.
pub fn quiet_minute(env: &Environment<'_>) -> Result<()> {
    eventually("the operator writes only Leases for a minute", || {
        let mut recording = Recording::start(&env.audit)?;
        let started = Instant::now();
        while started.elapsed() < MINUTE {
            std::thread::sleep(Duration::from_secs(1));
            let write = recording.requests()?.iter().find(|request| {
                !["get", "list", "watch"].contains(&request.verb.as_str()) && request.resource() != "leases"
            });
            ensure!(write.is_none(), "the operator sent {write:?}");
        }
        ensure!(
            recording.requests()?.iter().any(|r| r.is_write()),
            "the audit log has no Lease renewals"
        );
        Ok(())
    })
}
