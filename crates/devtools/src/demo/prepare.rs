//! Demo step a: runs 24 scheduled backups, then seeds the snapshots for a mass deletion.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_api::repository::{Repository, RepositoryPhase};
use holdfast_api::snapshot::{Snapshot, SnapshotPhase};
use holdfast_api::{conditions, names};
use holdfast_e2e::scenario::describe_condition;
use holdfast_e2e::seed::{self, Location, Member, Set};
use holdfast_e2e::{Lab, Poll, objects, pods, until, until_every};
use k8s_openapi::api::batch::v1::Job;
use kube::api::{Api, ListParams};

use super::stage::{Row, SECRET, Stage, VAULT};
use crate::progress::{print_line, seconds};

/// The sources; each has a policy and [`RUNS`] schedules of its own.
const SOURCES: [&str; 4] = ["orders", "invoices", "mail", "photos"];
/// Schedules for each source.
const RUNS: usize = 6;
/// The policy with retention, and its `keepLatest`.
pub const KEEPS: (&str, u32) = ("orders", 6);
/// The PVC and policy of the seeded Snapshots.
const ARCHIVE: &str = "archive";
/// The default number of Snapshots in a mass deletion.
pub const SET: usize = 700;

/// The seeded Snapshots of one schedule.
pub struct Seeded {
    pub set: Set,
    pub members: Vec<Member>,
    /// Snapshots in the repository after seeding.
    pub count: u64,
}

impl Seeded {
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// The members' UIDs.
    pub fn uids(&self) -> BTreeSet<String> {
        self.members.iter().map(|m| m.uid.clone()).collect()
    }
}

/// A script that writes a few megabytes to each source PVC and a few bytes to the archive PVC.
fn files() -> String {
    let sources = SOURCES.join(" ");
    format!(
        "set -e
for source in {sources}; do
  cd /volumes/$source
  for folder in 2024 2025 2026; do
    mkdir -p $folder
    for n in 1 2 3 4 5 6 7 8; do
      seq $n 7 $((n * 3000)) > $folder/$source-$n.csv
      head -c $((n * 15000)) /dev/urandom > $folder/$source-$n.bin
    done
  done
  ln -s 2026 current
done
cd /volumes/{ARCHIVE}
mkdir -p a/b && echo one > a/one && seq 1 50 > a/b/two
du -sk /volumes | cut -f1 > /dev/termination-log"
    )
}

/// Step a, first half: 24 snapshots through schedules and mover Jobs.
pub async fn scheduled_backups(stage: &mut Stage) -> Result<()> {
    let started = Instant::now();
    let ns = stage.namespace.clone();
    let lab = stage.lab.clone();
    print_line("\na. Back up PVCs on a schedule.");
    let volumes: Vec<String> = SOURCES
        .iter()
        .chain(&[ARCHIVE])
        .map(|s| (*s).to_owned())
        .collect();
    let written = stage.during("writing files to back up", async {
        for claim in volumes.iter().map(String::as_str).chain([VAULT]) {
            lab.create(objects::pvc(&ns, claim)).await?;
        }
        let job = objects::shell_job(&ns, "files", &lab.tools_image, &volumes, &files());
        pods::run(&lab, job, Duration::from_secs(120)).await
    });
    let kib: u64 = written
        .await?
        .message
        .trim()
        .parse()
        .context("the size of the files")?;
    print_line(format!(
        "   Wrote test files to {} PVCs ({:.1} MB).",
        volumes.len(),
        kib as f64 / 1000.0
    ));

    lab.create(objects::secret(&ns, SECRET, objects::PASSWORD))
        .await?;
    let create = Instant::now();
    let mut repository = objects::repository(&ns, VAULT, VAULT, SECRET, None);
    // Step f restores a discovered Snapshot, which a later scan would otherwise return to its policy.
    repository["spec"]["catalog"] = serde_json::json!({ "adoption": "Ignore" });
    lab.create(repository).await?;
    let unique = stage
        .during("creating the repository", repository_ready(&lab, &ns))
        .await?;
    print_line(format!(
        "   Repository {VAULT} (engine: {:?}) was created by a bootstrap Job in {}; its unique id is {}….\n   \
         The demo sets recoveryWindow: 0. By default, deleted backups stay in a recycle bin for a week.",
        objects::engine(),
        seconds(create.elapsed()),
        &unique[..unique.len().min(12)]
    ));
    for source in SOURCES {
        let keep = (source == KEEPS.0).then_some(KEEPS.1);
        lab.create(objects::policy(&ns, source, VAULT, source, keep))
            .await?;
    }
    lab.create(objects::policy(&ns, ARCHIVE, VAULT, ARCHIVE, None))
        .await?;

    let begun = Instant::now();
    for n in 1..=RUNS {
        for source in SOURCES {
            let name = format!("{source}-{n}");
            lab.create(objects::schedule(&ns, &name, source, true, None))
                .await?;
            // Concurrent Jobs share the CPU and all finish late, so the first Job runs alone.
            if (n, source) == (1, SOURCES[0]) {
                stage
                    .during("taking the first backup", all_succeeded(&lab, &ns, 1))
                    .await?;
                print_line(format!(
                    "   The first backup succeeded ({}).",
                    seconds(begun.elapsed())
                ));
            }
        }
    }
    let wanted = SOURCES.len() * RUNS;
    let taken = stage
        .during("24 schedules, 24 mover Jobs", all_succeeded(&lab, &ns, wanted))
        .await?;
    let took = begun.elapsed();
    let (mut logical, mut new, mut ids) = (0, 0, BTreeSet::new());
    for snapshot in &taken {
        let status = snapshot.status.as_ref().context("a Snapshot lost its status")?;
        let stats = status.stats.clone().unwrap_or_default();
        ensure!(stats.size_bytes > 0, "a Snapshot records no bytes");
        logical += stats.size_bytes;
        new += stats.bytes_new.unwrap_or_default();
        ids.extend(status.snapshot.iter().map(|s| s.kopia_snapshot_id.clone()));
    }
    ensure!(
        ids.len() == wanted,
        "{} snapshot ids for {wanted} Snapshots",
        ids.len()
    );
    let jobs = backup_jobs(&lab, &ns).await?;
    ensure!(jobs == wanted, "{jobs} backup Jobs for {wanted} Snapshots");
    let files = stage.count().await?;
    let scan = stage.scan().await?;
    ensure!(
        files == wanted as u64 && scan == files,
        "after {wanted} backups the repository's volume holds {files} snapshots and the operator's listing {scan}"
    );
    print_line(format!(
        "   {wanted} schedules with runOnCreate created {wanted} Snapshots. {jobs} backup Jobs \
         finished in {}: {:.1} MB read, {:.1} MB stored.",
        seconds(took),
        logical as f64 / 1e6,
        new as f64 / 1e6,
    ));
    print_line(format!(
        "   Verified: {files} snapshots on the repository's volume, {scan} in the operator's catalog \
         scan."
    ));
    stage.row(Row {
        label: "a. backups through schedules".into(),
        objects: wanted,
        jobs: jobs.to_string(),
        peak: "-".into(),
        took: started.elapsed(),
        before: 0,
        after: files,
    });
    Ok(())
}

async fn repository_ready(lab: &Lab, ns: &str) -> Result<String> {
    let api: Api<Repository> = lab.api(ns);
    until("the repository to be Ready", Duration::from_secs(120), || async {
        let status = api.get(VAULT).await?.status.unwrap_or_default();
        let reported = describe_condition(&status.conditions, conditions::READY);
        lab.note(&reported);
        Ok(match (status.phase, status.unique_id) {
            (Some(RepositoryPhase::Ready), Some(id)) => Poll::Ready(id),
            (_, _) => Poll::Pending(reported),
        })
    })
    .await
}

async fn all_succeeded(lab: &Lab, ns: &str, wanted: usize) -> Result<Vec<Snapshot>> {
    let api: Api<Snapshot> = lab.api(ns);
    until_every(
        Duration::from_secs(1),
        "every Snapshot to succeed",
        Duration::from_secs(600),
        || async {
            let all = api.list(&ListParams::default()).await?.items;
            let phase = |s: &Snapshot| s.status.as_ref().and_then(|s| s.phase);
            let done = all
                .iter()
                .filter(|s| phase(s) == Some(SnapshotPhase::Succeeded))
                .count();
            lab.note(format!("{done} of {wanted} succeeded"));
            if done == wanted && all.len() == wanted {
                return Ok(Poll::Ready(all));
            }
            let failed: Vec<String> = all
                .iter()
                .filter(|s| phase(s) == Some(SnapshotPhase::Failed))
                .map(|s| {
                    let status = s.status.clone().unwrap_or_default();
                    let why = status.failure.map(|f| f.message).unwrap_or_default();
                    format!("{} failed: {why}", s.metadata.name.clone().unwrap_or_default())
                })
                .collect();
            Ok(Poll::Pending(format!(
                "{done} of {wanted} succeeded, {} objects {}",
                all.len(),
                failed.join("; ")
            )))
        },
    )
    .await
}

/// How many backup Jobs there are.
pub async fn backup_jobs(lab: &Lab, ns: &str) -> Result<usize> {
    let api: Api<Job> = lab.api(ns);
    let params = ListParams::default().labels(&format!("{}={}", names::OP_LABEL, names::OP_BACKUP));
    Ok(api.list_metadata(&params).await?.items.len())
}

/// Lists the Snapshots of a set.
pub async fn list_set(lab: &Lab, set: &Set) -> Result<Vec<Snapshot>> {
    let api: Api<Snapshot> = lab.api(&set.namespace);
    let params = ListParams::default().labels(&format!("{}={}", names::SCHEDULE_LABEL, set.schedule));
    Ok(api.list(&params).await?.items)
}

/// Step a, second half: creates Snapshots owned by one schedule, each with real data in the repository.
pub async fn seed_schedule(stage: &mut Stage, name: &'static str, on_delete: &'static str) -> Result<Seeded> {
    let started = Instant::now();
    let (lab, ns, total) = (stage.lab.clone(), stage.namespace.clone(), stage.objects);
    let before = stage.counted;
    let jobs_before = backup_jobs(&lab, &ns).await?;
    let created = lab
        .create(objects::schedule(&ns, name, ARCHIVE, false, Some(on_delete)))
        .await?;
    let set = Set {
        namespace: ns.clone(),
        repository: VAULT.into(),
        location: Location::repository(&ns),
        policy: ARCHIVE.into(),
        claim: ARCHIVE.into(),
        schedule: name.into(),
        schedule_uid: created.metadata.uid.context("the schedule has no UID")?,
        on_schedule_delete: on_delete,
    };
    let creating = seed::objects(&lab, &set, total);
    let members = stage
        .during(
            &format!("creating {total} Snapshot objects of schedule {name}"),
            creating,
        )
        .await?;
    print_line(format!(
        "   Created {total} Snapshot objects owned by schedule {name} (onScheduleDelete: {on_delete}) \
         in {}. They have no status or data yet.",
        seconds(started.elapsed())
    ));
    let seeding = Instant::now();
    let jobs = total.div_ceil(seed::PER_JOB);
    let taken = seed::snapshots(&lab, &set, &members);
    let taken = stage
        .during(&format!("{jobs} seeding Jobs take {total} real snapshots"), taken)
        .await?;
    let took = seeding.elapsed();
    stage
        .during(
            "waiting for StatusLost on each object",
            all_lost(&lab, &set, total, true),
        )
        .await?;
    let touched = backup_jobs(&lab, &ns).await? - jobs_before;
    ensure!(
        touched == 0,
        "the operator ran {touched} Snapshots that have no status"
    );
    print_line(format!(
        "   The operator marked all {total} as StatusLost and started no Job."
    ));
    let recording = seed::record(&lab, &set, &members, &taken);
    stage
        .during("writing their ids into the statuses", recording)
        .await?;
    stage
        .during(
            "waiting for StatusLost to clear",
            all_lost(&lab, &set, total, false),
        )
        .await?;
    let after = stage.count().await?;
    ensure!(
        after == before + total as u64,
        "the seeding Jobs reported {total} snapshots, the repository went from {before} to {after}"
    );
    print_line(format!(
        "   {jobs} seeding Jobs took {total} real snapshots in {} ({:.0} ms each), and recording their \
         ids cleared StatusLost. The repository grew from {before} to {after} snapshots.",
        seconds(took),
        took.as_secs_f64() * 1000.0 / total as f64,
    ));
    stage.row(Row {
        label: match on_delete {
            "Delete" => "c. second set, seeded".into(),
            _ => format!("a. {total} of one schedule, seeded").into(),
        },
        objects: total,
        jobs: format!("{jobs} seeding"),
        peak: "1".into(),
        took: started.elapsed(),
        before,
        after,
    });
    Ok(Seeded {
        set,
        members,
        count: after,
    })
}

async fn all_lost(lab: &Lab, set: &Set, total: usize, lost: bool) -> Result<()> {
    let label = if lost {
        "StatusLost on every Snapshot"
    } else {
        "StatusLost to clear"
    };
    until_every(
        Duration::from_secs(1),
        label,
        Duration::from_secs(180),
        || async {
            let all = list_set(lab, set).await?;
            let with = all
                .iter()
                .filter_map(|s| s.status.as_ref())
                .filter(|s| conditions::is_true(&s.conditions, conditions::STATUS_LOST))
                .count();
            lab.note(format!("{with} of {} show it", all.len()));
            ensure!(all.len() == total, "{} Snapshots are left of {total}", all.len());
            let wanted = if lost { total } else { 0 };
            Ok(if with == wanted {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{with} of {total} show it"))
            })
        },
    )
    .await
}

/// Creates manual Snapshots and waits until they succeed.
pub async fn back_up_manually(lab: &Lab, ns: &str, policy: &str, names: &[&str]) -> Result<()> {
    let api: Api<Snapshot> = lab.api(ns);
    let api = &api;
    stream::iter(names)
        .map(|name| async move {
            lab.create(objects::snapshot(ns, name, policy)).await?;
            until(&format!("Snapshot {name}"), Duration::from_secs(180), || async {
                // Retention may prune the new Snapshot, but only after it has succeeded.
                let snapshot = api.get(name).await?;
                let status = snapshot.status.unwrap_or_default();
                Ok(match status.phase {
                    Some(SnapshotPhase::Succeeded) => Poll::Ready(()),
                    phase => Poll::Pending(format!(
                        "{phase:?} {}",
                        describe_condition(&status.conditions, conditions::READY)
                    )),
                })
            })
            .await
        })
        .buffer_unordered(2)
        .try_collect::<Vec<()>>()
        .await
        .map(drop)
}
