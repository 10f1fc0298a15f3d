//! Demo steps d and e: approves the held mass deletion, then deletes a single Snapshot.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_api::names;
use holdfast_api::snapshot::Snapshot;
use holdfast_e2e::scenario::{approve_command, shell};
use holdfast_e2e::{Lab, Poll, until, until_every};
use kube::api::{Api, ListParams};

use super::prepare::Seeded;
use super::stage::{Row, Stage};
use super::waves::Wave;
use crate::progress::{print_line, seconds};

/// Maximum Snapshots per delete Job.
const BATCH: usize = 200;
/// The schedule whose Snapshot step e deletes.
const SINGLE: &str = "mail-1";

/// Step d.
pub async fn acknowledge(stage: &mut Stage, seeded: &Seeded, wave: &Wave) -> Result<()> {
    let (lab, total) = (stage.lab.clone(), seeded.size());
    let most_batches = total.div_ceil(BATCH);
    let command = approve_command(&wave.message)?;
    print_line("\nd. Approve the held deletions with the command from the repository's condition:");
    print_line(format!("   $ {command}"));
    stage.watch.mark();
    let started = Instant::now();
    shell(&lab, &command, stage.kubectl.as_deref()).await?;
    let draining = drained(stage, &lab, seeded);
    stage.during("deleting snapshots", draining).await?;
    let took = started.elapsed();
    let uids = seeded.uids();
    stage
        .during("waiting for Job cleanup", reaped(stage, &uids))
        .await?;
    let batches = stage.watch.with_member_of(&uids);
    ensure!(
        (1..=most_batches).contains(&batches.len()),
        "the wave took {} batch Jobs, at most {most_batches} are expected",
        batches.len()
    );
    let unrelated = batches
        .iter()
        .flat_map(|b| &b.members)
        .filter(|m| !uids.contains(*m))
        .count();
    let carried: BTreeSet<&String> = batches.iter().flat_map(|b| &b.members).collect();
    ensure!(
        carried.len() == total + unrelated,
        "the batches carried {} members of the wave, not {total}",
        carried.len() - unrelated
    );
    let peak = stage.watch.peak_since_mark();
    ensure!(peak <= 1, "{peak} delete Jobs ran concurrently");
    let after = stage.count().await?;
    let (backups, prunes) = (0, unrelated as u64);
    let expected = wave.count - total as u64 - prunes + backups;
    ensure!(
        after == expected,
        "the repository holds {after} snapshots; {} before, {total} of the wave, {prunes} prunes and {backups} backups make {expected}",
        wave.count
    );
    let sizes: Vec<String> = batches.iter().map(|b| b.members.len().to_string()).collect();
    print_line(format!(
        "   Deleted in {} by {} sequential Jobs ({} snapshots). All {total} objects are gone, and the \
         repository went from {} to {after} snapshots ({total} approved, {prunes} pruned, {backups} \
         added).",
        seconds(took),
        batches.len(),
        sizes.join(" + "),
        wave.count
    ));
    stage.row(Row {
        label: "d. approved: deleted".into(),
        objects: total,
        jobs: batches.len().to_string(),
        peak: peak.to_string(),
        took,
        before: wave.count,
        after,
    });
    Ok(())
}

async fn drained(stage: &Stage, lab: &Lab, seeded: &Seeded) -> Result<()> {
    let api: Api<Snapshot> = lab.api(&seeded.set.namespace);
    let params = ListParams::default().labels(&format!("{}={}", names::SCHEDULE_LABEL, seeded.set.schedule));
    let (uids, total) = (seeded.uids(), seeded.size());
    until_every(
        Duration::from_secs(1),
        "the wave to drain",
        Duration::from_secs(600),
        || async {
            let left = api.list_metadata(&params).await?.items.len();
            let jobs = stage.watch.with_member_of(&uids).len();
            let seen = format!("{left} of {total} objects left, {jobs} batch Jobs so far");
            lab.note(&seen);
            Ok(if left == 0 {
                Poll::Ready(())
            } else {
                Poll::Pending(seen)
            })
        },
    )
    .await
}

/// Waits until every batch Job with one of these members is removed.
async fn reaped(stage: &Stage, uids: &BTreeSet<String>) -> Result<()> {
    until(
        "every delete Job to be cleaned up",
        Duration::from_secs(60),
        || async {
            let left: Vec<String> = stage
                .watch
                .with_member_of(uids)
                .into_iter()
                .filter(|b| b.removed.is_none())
                .map(|b| b.name)
                .collect();
            Ok(if left.is_empty() {
                Poll::Ready(())
            } else {
                Poll::Pending(left.join(", "))
            })
        },
    )
    .await
}

/// Step e.
pub async fn delete_single(stage: &mut Stage) -> Result<()> {
    let (lab, ns) = (stage.lab.clone(), stage.namespace.clone());
    let api: Api<Snapshot> = lab.api(&ns);
    let of_schedule = ListParams::default().labels(&format!("{}={SINGLE}", names::SCHEDULE_LABEL));
    let found = api.list(&of_schedule).await?.items.into_iter().next();
    let snapshot = found.with_context(|| format!("schedule {SINGLE} has no Snapshot"))?;
    let name = snapshot.metadata.name.unwrap_or_default();
    let uids = BTreeSet::from([snapshot.metadata.uid.unwrap_or_default()]);
    let before = stage.counted;
    stage.watch.mark();
    let command = format!(
        "kubectl -n {ns} delete snapshot.{} {name} --wait=false",
        names::GROUP
    );
    print_line("\ne. Delete a single Snapshot, which needs no approval:");
    print_line(format!("   $ {command}"));
    let started = Instant::now();
    shell(&lab, &command, stage.kubectl.as_deref()).await?;
    let deleting = until("the Snapshot to be gone", Duration::from_secs(120), || async {
        let existing = api.get_opt(&name).await?.is_some();
        Ok(if existing {
            Poll::Pending("still exists".into())
        } else {
            Poll::Ready(())
        })
    });
    stage.during("waiting for the deletion", deleting).await?;
    let took = started.elapsed();
    stage
        .during("waiting for Job cleanup", reaped(stage, &uids))
        .await?;
    let batches = stage.watch.with_member_of(&uids);
    let [batch] = &batches[..] else {
        anyhow::bail!("{} batch Jobs for one Snapshot", batches.len());
    };
    ensure!(
        batch.members.len() == 1,
        "the Job {} has {} members",
        batch.name,
        batch.members.len()
    );
    let waited = batch.seen.duration_since(started);
    ensure!(
        waited >= Duration::from_secs(8) && waited < Duration::from_secs(25),
        "the Job was created after {}; expected about ten seconds",
        seconds(waited)
    );
    let after = stage.count().await?;
    ensure!(
        after + 1 == before,
        "the repository went from {before} to {after} snapshots"
    );
    print_line(format!(
        "   Job {} started after the batch window ({}). The object and its data were gone after {}, \
         and the repository went from {before} to {after} snapshots.",
        batch.name,
        seconds(waited),
        seconds(took)
    ));
    stage.row(Row {
        label: "e. single deletion".into(),
        objects: 1,
        jobs: "1".into(),
        peak: stage.watch.peak_since_mark().to_string(),
        took,
        before,
        after,
    });
    Ok(())
}
