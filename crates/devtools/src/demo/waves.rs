//! Demo steps b and c: a schedule is repeatedly deleted and recreated, and no backup data is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_api::repository::Repository;
use holdfast_api::snapshot::Snapshot;
use holdfast_api::{SnapshotSchedule, conditions, names};
use holdfast_e2e::scenario::describe_condition;
use holdfast_e2e::{Lab, Poll, objects, until, until_every};
use k8s_openapi::api::events::v1::Event;
use kube::api::{Api, DeleteParams, ListParams};

use super::prepare::{KEEPS, Seeded, back_up_manually, list_set};
use super::stage::{Row, Stage, VAULT};
use crate::progress::{print_line, seconds};

/// Time limit for deleting and recreating the schedule twice.
const FLAP: Duration = Duration::from_secs(30);
/// Pause after each deletion and creation.
const REST: Duration = Duration::from_secs(3);

/// The held mass deletion.
pub struct Wave {
    /// Message of the repository's condition `MassDeletionHeld`.
    pub message: String,
    /// Snapshots in the repository.
    pub count: u64,
}

/// Deletes and recreates the schedule twice.
async fn flap(lab: &Lab, seeded: &Seeded) -> Result<Duration> {
    let set = &seeded.set;
    let api: Api<SnapshotSchedule> = lab.api(&set.namespace);
    let started = Instant::now();
    for round in 1..=2 {
        api.delete(&set.schedule, &DeleteParams::background()).await?;
        until("the schedule to be gone", Duration::from_secs(20), || async {
            let existing = api.get_opt(&set.schedule).await?.is_some();
            Ok(if existing {
                Poll::Pending("still exists".into())
            } else {
                Poll::Ready(())
            })
        })
        .await?;
        lab.note(format!("deleted {round} of 2 times"));
        tokio::time::sleep(REST).await;
        let on_delete = Some(set.on_schedule_delete);
        lab.create(objects::schedule(
            &set.namespace,
            &set.schedule,
            &set.policy,
            false,
            on_delete,
        ))
        .await?;
        tokio::time::sleep(REST).await;
    }
    let took = started.elapsed();
    ensure!(
        took < FLAP,
        "recreating the schedule twice took too long: {}",
        seconds(took)
    );
    Ok(took)
}

/// Step b: by default the objects are deleted and the data is retained.
pub async fn flap_kept(stage: &mut Stage, seeded: &Seeded) -> Result<()> {
    let started = Instant::now();
    let (lab, set, total) = (stage.lab.clone(), &seeded.set, seeded.size());
    print_line(format!(
        "\nb. Delete and recreate schedule {} twice, as a misbehaving GitOps controller would.",
        set.schedule
    ));
    let took = stage.during("flapping", flap(&lab, seeded)).await?;
    print_line(format!(
        "   Deleted and re-created twice within {}; the real garbage collector deletes its {total} Snapshots.",
        seconds(took)
    ));
    stage
        .during("waiting for the Snapshots to be gone", all_gone(&lab, seeded))
        .await?;
    let gone = started.elapsed();
    let jobs = stage.watch.all();
    ensure!(
        jobs.is_empty(),
        "{} batch delete Jobs existed, the first {}",
        jobs.len(),
        jobs[0].name
    );
    let after = stage.count().await?;
    ensure!(
        after == seeded.count,
        "the repository went from {} to {after} snapshots, none may be deleted",
        seeded.count
    );
    let events = warnings(&lab, seeded, "SnapshotRetainedOnScheduleDelete");
    let events = stage.during("counting the warning events", events).await?;
    print_line(format!(
        "   All {total} Snapshot objects are gone after {}. No delete Job ever existed. The repository holds {after} snapshots, as before. {events} Warning events SnapshotRetainedOnScheduleDelete, one for each Snapshot.",
        seconds(gone)
    ));
    stage.row(Row {
        label: "b. schedule flaps, Retain".into(),
        objects: total,
        jobs: "0".into(),
        peak: "0".into(),
        took: started.elapsed(),
        before: seeded.count,
        after,
    });
    Ok(())
}

async fn all_gone(lab: &Lab, seeded: &Seeded) -> Result<()> {
    let api: Api<Snapshot> = lab.api(&seeded.set.namespace);
    let params = ListParams::default().labels(&format!("{}={}", names::SCHEDULE_LABEL, seeded.set.schedule));
    let total = seeded.size();
    until_every(
        Duration::from_secs(1),
        "every Snapshot to be gone",
        Duration::from_secs(300),
        || async {
            let left = api.list_metadata(&params).await?.items.len();
            lab.note(format!("{left} of {total} left"));
            Ok(if left == 0 {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{left} left"))
            })
        },
    )
    .await
}

/// Waits for exactly one Warning event per Snapshot and returns the count.
async fn warnings(lab: &Lab, seeded: &Seeded, reason: &str) -> Result<usize> {
    let api: Api<Event> = lab.api(&seeded.set.namespace);
    let params = ListParams::default().fields(&format!("reason={reason}"));
    let uids = seeded.uids();
    until_every(
        Duration::from_secs(1),
        &format!("an event {reason} for each Snapshot"),
        Duration::from_secs(60),
        || async {
            let mut times: BTreeMap<String, i32> = BTreeMap::new();
            for event in api.list(&params).await?.items {
                let Some(uid) = event
                    .regarding
                    .and_then(|r| r.uid)
                    .filter(|uid| uids.contains(uid))
                else {
                    continue;
                };
                ensure!(
                    event.type_.as_deref() == Some("Warning"),
                    "an event {reason} is not a Warning"
                );
                *times.entry(uid).or_default() += event.series.map_or(1, |s| s.count);
            }
            let more = times.values().filter(|n| **n > 1).count();
            if times.len() == uids.len() && more == 0 {
                return Ok(Poll::Ready(times.len()));
            }
            Ok(Poll::Pending(format!(
                "{} of {} Snapshots have one, {more} have more than one",
                times.len(),
                uids.len()
            )))
        },
    )
    .await
}

/// Step c: with `Delete`, the deletions are held while retention continues.
pub async fn flap_held(stage: &mut Stage, seeded: &Seeded) -> Result<Wave> {
    let started = Instant::now();
    let (lab, ns, set) = (stage.lab.clone(), stage.namespace.clone(), &seeded.set);
    let total = seeded.size();
    let known: BTreeSet<String> = stage.watch.all().into_iter().map(|b| b.name).collect();
    stage.watch.mark();
    print_line(format!(
        "\n   Delete and recreate schedule {} (onScheduleDelete: Delete).",
        set.schedule
    ));
    let took = stage.during("flapping", flap(&lab, seeded)).await?;
    print_line(format!(
        "   Deleted and re-created twice within {}.",
        seconds(took)
    ));

    let before_prunes = policy_uids(&lab, &ns, KEEPS.0).await?;
    let fresh = [format!("{}-late-1", KEEPS.0), format!("{}-late-2", KEEPS.0)];
    let fresh: Vec<&str> = fresh.iter().map(String::as_str).collect();
    let pruned = stage.during("two more backups of a policy with retention", async {
        back_up_manually(&lab, &ns, KEEPS.0, &fresh).await?;
        pruned(&lab, &ns, &before_prunes).await
    });
    let pruned = pruned.await?;
    let prunes: BTreeSet<String> = pruned.iter().cloned().collect();

    stage
        .during("waiting until all are held", all_held(&lab, seeded))
        .await?;
    let held = started.elapsed();
    let message = stage
        .during(
            "waiting for the repository's condition",
            held_message(&lab, &ns, total),
        )
        .await?;
    let jobs = stage
        .watch
        .all()
        .into_iter()
        .filter(|b| !known.contains(&b.name))
        .collect::<Vec<_>>();
    for job in &jobs {
        ensure!(
            job.members.is_subset(&prunes),
            "the Job {} has members that are not prunes",
            job.name
        );
    }
    let of_wave = stage.watch.with_member_of(&seeded.uids()).len();
    ensure!(
        of_wave == 0,
        "{of_wave} delete Jobs have a member of the held wave"
    );
    let after = stage.count().await?;
    let expected = seeded.count + fresh.len() as u64 - pruned.len() as u64;
    ensure!(
        after == expected,
        "the repository holds {after} snapshots; {} before, {} backups, {} prunes make {expected}",
        seeded.count,
        fresh.len(),
        pruned.len()
    );
    print_line(format!(
        "   All {total} deletions are held for approval ({}) because they reach the threshold of {}. \
         Each Snapshot has DeletionHeld=True, and none is in a delete Job.",
        seconds(held),
        names::DEFAULT_THRESHOLD
    ));
    print_line(format!(
        "   Meanwhile policy {} (keepLatest: {}) kept working: {} backups, and {} snapshots pruned by \
         {} Job(s). The repository has {after} snapshots ({} + {} - {}).",
        KEEPS.0,
        KEEPS.1,
        fresh.len(),
        pruned.len(),
        jobs.len(),
        seeded.count,
        fresh.len(),
        pruned.len()
    ));
    stage.row(Row {
        label: "c. schedule flaps, Delete: held".into(),
        objects: total,
        jobs: format!("0 (+{} prunes)", jobs.len()),
        peak: stage.watch.peak_since_mark().to_string(),
        took: started.elapsed(),
        before: seeded.count,
        after,
    });
    Ok(Wave {
        message,
        count: after,
    })
}

/// UIDs of a policy's live Snapshots.
async fn policy_uids(lab: &Lab, ns: &str, policy: &str) -> Result<BTreeSet<String>> {
    let api: Api<Snapshot> = lab.api(ns);
    let all = api.list(&ListParams::default()).await?.items;
    let matching = all
        .into_iter()
        .filter(|s| s.spec.policy_ref.as_ref().is_some_and(|p| p.name == policy));
    Ok(matching.filter_map(|s| s.metadata.uid).collect())
}

/// Waits for retention and returns the UIDs of the pruned Snapshots.
async fn pruned(lab: &Lab, ns: &str, before: &BTreeSet<String>) -> Result<Vec<String>> {
    until_every(
        Duration::from_secs(1),
        "retention to prune",
        Duration::from_secs(180),
        || async {
            let now = policy_uids(lab, ns, KEEPS.0).await?;
            let gone: Vec<String> = before.difference(&now).cloned().collect();
            lab.note(format!("{} pruned, {} left", gone.len(), now.len()));
            Ok(if now.len() == KEEPS.1 as usize {
                Poll::Ready(gone)
            } else {
                Poll::Pending(format!(
                    "{} Snapshots of {}, which keeps {}",
                    now.len(),
                    KEEPS.0,
                    KEEPS.1
                ))
            })
        },
    )
    .await
}

async fn all_held(lab: &Lab, seeded: &Seeded) -> Result<()> {
    let total = seeded.size();
    until_every(
        Duration::from_secs(2),
        "every Snapshot to be held",
        Duration::from_secs(300),
        || async {
            let all = list_set(lab, &seeded.set).await?;
            ensure!(all.len() == total, "{} Snapshots are left of {total}", all.len());
            let pending = all
                .iter()
                .filter(|s| s.metadata.deletion_timestamp.is_some())
                .count();
            let held = all
                .iter()
                .filter_map(|s| s.status.as_ref())
                .filter(|s| conditions::is_true(&s.conditions, conditions::DELETION_HELD))
                .count();
            lab.note(format!(
                "{pending} of {total} deleted by the garbage collector, {held} held"
            ));
            Ok(if held == total {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{pending} pending, {held} held"))
            })
        },
    )
    .await
}

/// Waits until the repository's condition counts every held deletion and returns its message.
async fn held_message(lab: &Lab, ns: &str, total: usize) -> Result<String> {
    let api: Api<Repository> = lab.api(ns);
    until(
        "the condition MassDeletionHeld to name all",
        Duration::from_secs(60),
        || async {
            let status = api
                .get(VAULT)
                .await?
                .status
                .context("the repository has no status")?;
            let condition = conditions::get(&status.conditions, conditions::MASS_DELETION_HELD);
            let all = format!("{total} held");
            Ok(
                match condition.filter(|c| c.status == "True" && c.message.contains(&all)) {
                    Some(condition) => Poll::Ready(condition.message.clone()),
                    None => Poll::Pending(describe_condition(
                        &status.conditions,
                        conditions::MASS_DELETION_HELD,
                    )),
                },
            )
        },
    )
    .await
}
