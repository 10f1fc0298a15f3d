//! Races 40 snapshot deletions against 24 backups on one repository, and checks that no deletion or backup is
//! lost.
//!
//! Without exclusive access, kopia can report success and still keep the snapshots
//! (`docs/design/deletion.md#repository-lock`). Runs one round on restic and two on kopia, or
//! `HOLDFAST_E2E_RACE_ROUNDS`. On kopia, the full tier runs five rounds in each of two repositories.

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use holdfast_api::{Snapshot, conditions, names};
use holdfast_e2e::deletions::uids;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::movers::Movers;
use holdfast_e2e::progress::Wave;
use holdfast_e2e::scenario::{POLICY, VAULT_PVC, describe_condition};
use holdfast_e2e::seed::Member;
use holdfast_e2e::{Lab, Poll, Scenario, TIMEOUT, count, objects, tier, until, until_every};
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const DELETIONS: usize = 40;
const BACKUPS: usize = 24;
/// High enough that no deletion is held.
const THRESHOLD: u32 = 100;
/// Backups requested before the delete Job exists.
const BEFORE: usize = 16;
/// Delay between backup requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a round's deletions, and then its backups, may take.
const LIMIT: Duration = Duration::from_secs(900);

fn rounds() -> Result<usize> {
    match std::env::var("HOLDFAST_E2E_RACE_ROUNDS") {
        Ok(value) => value
            .parse()
            .with_context(|| format!("HOLDFAST_E2E_RACE_ROUNDS is {value:?}")),
        Err(_) if objects::deletes_need_exclusive_access() => Ok(tier::size(2, 5)),
        Err(_) => Ok(1),
    }
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn concurrent_backups_lose_no_deletion() -> Result<()> {
    let lab = Lab::for_test().await?;
    // Seeding and counting keep only one core busy, so two repositories take little longer than one.
    let repositories = if objects::deletes_need_exclusive_access() {
        tier::size(1, 2)
    } else {
        1
    };
    try_join_all((0..repositories).map(|_| race(&lab))).await?;
    Ok(())
}

/// Runs every round in a new repository.
async fn race(lab: &Lab) -> Result<()> {
    let scenario = Scenario::with_repository(lab, "race", Some(THRESHOLD)).await?;
    let watch = Watch::start(&lab.client, &scenario.namespace).await?;
    let movers = Movers::start(&lab.client, &scenario.namespace).await?;
    let rounds = rounds()?;
    let mut kept = BTreeSet::new();
    for n in 1..=rounds {
        round(&scenario, &watch, &movers, n, &mut kept)
            .await
            .with_context(|| format!("in namespace {}", scenario.namespace))?;
    }
    // No deleted snapshot reappeared.
    let reappeared = scenario.event_messages("DeletedSnapshotsReappeared").await?;
    assert!(reappeared.is_empty(), "{reappeared:?}");
    assert_eq!(
        watch.interruptions(),
        0,
        "the watch restarted and may have missed a Job"
    );
    assert_eq!(
        watch.peak(),
        1,
        "two delete Jobs ran concurrently on one repository"
    );
    scenario.end().await
}

async fn round(
    scenario: &Scenario,
    watch: &Watch,
    movers: &Movers,
    n: usize,
    kept: &mut BTreeSet<String>,
) -> Result<()> {
    let lab = &scenario.lab;
    let ns = &scenario.namespace;
    let (_, to_delete) = scenario
        .seeded(&format!("round-{n}"), "Retain", DELETIONS)
        .await?;
    let deleted_ids = recorded(scenario, &to_delete).await?;
    let before = count::ids(lab, ns, VAULT_PVC).await?;
    ensure!(
        before == kept.union(&deleted_ids).cloned().collect(),
        "round {n}: the repository has {} snapshots, expected {} plus {DELETIONS}",
        before.len(),
        kept.len()
    );

    let started = Instant::now();
    let ours = uids(&to_delete);
    let wave = Wave::follow(lab, ns, ours.clone());
    let requesting = async {
        let mut wanted = Vec::new();
        for run in 1..=BACKUPS {
            if run > BEFORE {
                until_every(Duration::from_millis(100), "the delete Job", LIMIT, || async {
                    Ok(match watch.with_member_of(&ours).len() {
                        0 => Poll::Pending("none yet".into()),
                        _ => Poll::Ready(()),
                    })
                })
                .await?;
            }
            let name = format!("backup-{n}-{run}");
            let created = lab.create(objects::snapshot(ns, &name, POLICY)).await?;
            let uid = created.metadata.uid.context("it has no UID")?;
            wanted.push(Member { name, uid });
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::Ok(wanted)
    };
    let (wanted, ()) = tokio::try_join!(requesting, scenario.delete_each(&to_delete))?;
    until_every(
        Duration::from_secs(1),
        "the deletions to finish",
        LIMIT,
        || async {
            let all = scenario.snapshots().await?;
            let left = all
                .iter()
                .filter(|s| s.uid().is_some_and(|uid| ours.contains(&uid)));
            Ok(match left.clone().next() {
                None => Poll::Ready(()),
                Some(snapshot) => {
                    Poll::Pending(format!("{} remain; {}", left.count(), blocked_reason(snapshot)))
                }
            })
        },
    )
    .await?;
    let gone = started.elapsed();
    // A removed finalizer implies that the snapshot is gone.
    after_their_batch(&wave, watch, n).await?;
    let listed = count::ids(lab, ns, VAULT_PVC).await?;
    let over: Vec<&String> = listed.intersection(&deleted_ids).collect();
    ensure!(
        over.is_empty(),
        "round {n}: finalizer removed but snapshot still listed: {over:?}"
    );

    for snapshot in &wanted {
        scenario.succeeded_within(&snapshot.name, LIMIT).await?;
    }
    let whole = started.elapsed();
    kept.extend(recorded(scenario, &wanted).await?);
    // The backups neither resurrected a snapshot nor were lost.
    let after = count::ids(lab, ns, VAULT_PVC).await?;
    let back: Vec<&String> = after.intersection(&deleted_ids).collect();
    ensure!(back.is_empty(), "round {n}: left behind: {back:?}");
    ensure!(
        after == *kept,
        "round {n}: {} snapshots are in the repository, {} were taken",
        after.len(),
        kept.len()
    );

    let batches = watch.with_member_of(&ours);
    let overlaps = movers.backups_overlapping_deletions();
    println!(
        "round {n}: {DELETIONS} gone after {:.0} s by {} delete Jobs, {BACKUPS} backups done after {:.0} s, {} overlapped a delete Job; {} snapshots in the repository",
        gone.as_secs_f64(),
        batches.len(),
        whole.as_secs_f64(),
        overlaps.len(),
        after.len()
    );
    if objects::deletes_need_exclusive_access() {
        ensure!(overlaps.is_empty(), "round {n}: {overlaps:?}");
    }
    ensure!(
        movers.runs(names::OP_BACKUP).len() >= n * BACKUPS,
        "round {n}: the watch missed a backup"
    );
    Ok(())
}

/// Checks that no Snapshot was removed before its delete Job finished.
async fn after_their_batch(wave: &Wave, watch: &Watch, n: usize) -> Result<()> {
    let gone = until("the watch to report every removal", TIMEOUT, || async {
        let gone = wave.gone();
        Ok(if gone.len() == DELETIONS {
            Poll::Ready(gone)
        } else {
            Poll::Pending(format!("of {}", gone.len()))
        })
    })
    .await?;
    watch.wait_idle().await?;
    for (uid, gone) in gone {
        // Use the last Job, because failed deletions are retried.
        let batch = watch.with_member_of(&BTreeSet::from([uid.clone()])).pop();
        let ended = batch.as_ref().and_then(|batch| batch.ended_revision);
        ensure!(
            ended.is_some_and(|ended| ended < gone),
            "round {n}: {uid} was removed at revision {gone}, before its Job finished: {batch:?}"
        );
    }
    Ok(())
}

/// The distinct snapshot ids recorded by these Snapshots.
async fn recorded(scenario: &Scenario, members: &[Member]) -> Result<BTreeSet<String>> {
    let api: Api<Snapshot> = scenario.lab.api(&scenario.namespace);
    let member_uids = uids(members);
    let all = api.list(&ListParams::default()).await?.items;
    let ids: BTreeSet<String> = all
        .into_iter()
        .filter(|s| s.uid().is_some_and(|uid| member_uids.contains(&uid)))
        .filter_map(|s| Some(s.status?.snapshot?.kopia_snapshot_id.into()))
        .collect();
    ensure!(
        ids.len() == members.len(),
        "{} ids for {} Snapshots",
        ids.len(),
        members.len()
    );
    Ok(ids)
}

fn blocked_reason(snapshot: &Snapshot) -> String {
    let list = snapshot.status.as_ref().map(|s| s.conditions.as_slice());
    describe_condition(list.unwrap_or_default(), conditions::DELETION_BLOCKED)
}
