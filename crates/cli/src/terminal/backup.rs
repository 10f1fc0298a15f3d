//! Takes backups and reports their progress, for the commands `backup` and `protect`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use holdfast_api::shared::{LocalRef, PolicyRef};
use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotSpec, conditions, names};
use holdfast_cache::views::SnapshotView;
use holdfast_core::command::Command;
use holdfast_core::health::{empty_warning, inconsistency_warning};
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use kube::ResourceExt as _;
use tokio::time::Instant;

use crate::backups::runs::{self, Run as _};
use crate::backups::{retention, snapshots};
use crate::client::any_object::AnyObject;
use crate::client::clock;
use crate::client::connect::{Connection, scoped};
use crate::client::kinds::Kind;
use crate::client::objects;
use crate::client::patch::RequestMode;
use crate::client::text::printable;
use crate::client::wait::Wait;
use crate::terminal::output::{cell, note, print_stderr};
use crate::terminal::submit::{self, Flags, OutOfSight};
use crate::terminal::transcript;

/// How long to wait for the operator to prune the Snapshots that a backup displaces.
const PRUNE_WAIT: Duration = Duration::from_secs(10);

/// How long a command waits for a backup before it says that the user can leave.
const LONG_WAIT: Duration = Duration::from_mins(1);

/// Waiting ends after this many consecutive checks find an error. Errors that the operator retries get one retry.
const BLOCKED_CHECKS: u32 = 5;
const BLOCKED_INTERVAL: Duration = Duration::from_secs(5);

/// The optional fields of the new Snapshots.
#[derive(Debug, Default)]
pub struct BackupOptions<'a> {
    /// The only PVC to back up, by the name of its policy. Other policies back up all of theirs.
    pub pvcs: BTreeMap<String, String>,
    pub pin: bool,
    pub description: Option<&'a str>,
}

impl BackupOptions<'_> {
    pub fn pvc(&self, policy: &SnapshotPolicy) -> Option<&String> {
        self.pvcs.get(&policy.name_any())
    }
}

/// Creates a Snapshot for each policy, and waits for them and for those that the operator adds for further sources and
/// repositories. Returns the report, which also names the earlier Snapshots that retention pruned in their favor.
///
/// # Errors
/// Fails before creating anything if a policy is suspended. Fails later if a backup is rejected, fails, stays blocked
/// or exceeds `--timeout`. An error cancels no backup.
pub async fn back_up(
    connection: &Connection,
    policies: &[SnapshotPolicy],
    options: &BackupOptions<'_>,
    flags: &Flags,
) -> Result<String> {
    let manifests = policies
        .iter()
        .map(|policy| manifest(policy, options, flags))
        .collect::<Result<Vec<_>>>()?;
    if flags.dry_run.is_some() {
        return flags.preview(connection, &manifests).await;
    }

    let earlier = if flags.wait {
        list_earlier(connection, policies).await
    } else {
        Vec::new()
    };

    let mut created: Vec<Snapshot> = Vec::new();
    for manifest in &manifests {
        created.push(runs::create(connection, manifest, RequestMode::Persist).await?);
    }
    if !flags.wait {
        return flags.report(&created);
    }

    let deadline = flags.deadline();
    let mut finished = Vec::new();
    let mut errors = Vec::new();
    for snapshot in created {
        match wait_for_run(connection, snapshot, deadline).await {
            Ok(run) => finished.extend(run),
            Err(error) if policies.len() == 1 || error.is::<OutOfSight>() => return Err(error),
            // One blocked policy must not hide the results of the others.
            Err(error) => errors.push(format!("{error:#}")),
        }
    }

    let mut text = flags.report_with(&finished, errors)?;
    let candidates = policies
        .iter()
        .flat_map(|policy| displaced(policy, &earlier, &finished, clock::now()));
    for snapshot in wait_for_pruning(connection, candidates.collect()).await {
        let line = pruned_message(snapshot);
        if flags.output.is_structured() {
            print_stderr(&line);
        } else {
            text.push_str(&line);
        }
    }
    Ok(text)
}

/// The Snapshots that exist before the backups. Only the report needs them, so an error gives an empty list.
async fn list_earlier(connection: &Connection, policies: &[SnapshotPolicy]) -> Vec<Snapshot> {
    let here = Some(connection.namespace.as_str());
    let is_local = policies
        .iter()
        .all(|policy| policy.metadata.namespace.as_deref() == here);

    objects::list(connection, if is_local { here } else { None }, None)
        .await
        .unwrap_or_default()
}

fn pruned_message(snapshot: &Snapshot) -> String {
    let name = snapshot.name_any();
    let namespace = snapshot.namespace().unwrap_or_default();

    format!(
        "Retention pruned snapshot/{name} of {}, which this backup displaces. While it is in the recycle bin, you \
         can get it back:\n    {}\n",
        cell(snapshots::data_time(snapshot).map(|time| format!("{time:.0}"))),
        Command::new("undelete")
            .arg(format!("snapshot/{name}"))
            .namespace(&namespace)
    )
}

/// Creates a Snapshot for the policy, with the default options.
pub async fn start(connection: &Connection, policy: &SnapshotPolicy, flags: &Flags) -> Result<Snapshot> {
    let snapshot = manifest(policy, &BackupOptions::default(), flags)?;
    runs::create(connection, &snapshot, RequestMode::Persist).await
}

/// Waits for the Snapshot, and for those that the operator adds for further sources and repositories of its policy.
///
/// # Errors
/// If a backup stays blocked or `deadline` passes. A backup that fails is returned like the others.
pub async fn wait_for_run(
    connection: &Connection,
    snapshot: Snapshot,
    deadline: Option<Instant>,
) -> Result<Vec<Snapshot>> {
    let namespace = snapshot.namespace();
    let uid = snapshot.uid();
    let run = format!("{}={}", names::RUN_LABEL, snapshot.uid().unwrap_or_default());
    let mut finished = vec![wait(connection, snapshot, deadline).await?];

    let members: Vec<Snapshot> = objects::list(connection, namespace.as_deref(), Some(&run)).await?;
    for sibling in members.into_iter().filter(|member| member.uid() != uid) {
        finished.push(wait(connection, sibling, deadline).await?);
    }

    for snapshot in &finished {
        warn_if_database_changed(snapshot);
        if snapshots::stats(snapshot).is_some_and(|stats| stats.first_of_source && stats.has_no_file())
            && let Some(pvc) = snapshots::pvc(snapshot)
        {
            transcript::warn(&empty_warning(pvc));
        }
    }
    Ok(finished)
}

/// Prints the warning that `doctor` has after this backup, unless a user has accepted it.
fn warn_if_database_changed(snapshot: &Snapshot) {
    let doubts = SnapshotView::from(snapshot).doubts(None);
    let (Some(pvc), false) = (snapshots::pvc(snapshot), doubts.is_empty()) else {
        return;
    };

    let accept = Command::new("accept")
        .arg(format!("pvc/{pvc}"))
        .flag("--inconsistent");
    transcript::warn(&format!(
        "{} If you do not need that data:\n    {}",
        printable(&inconsistency_warning(pvc, &doubts)),
        accept.namespace(snapshot.namespace().unwrap_or_default())
    ));
}

/// Waits for the backup to finish. Returns an error if the backup stays blocked by a problem that a user must fix.
async fn wait(connection: &Connection, snapshot: Snapshot, deadline: Option<Instant>) -> Result<Snapshot> {
    tokio::select! {
        finished = follow(connection, snapshot.clone(), deadline) => finished,
        message = wait_until_blocked(connection, &snapshot) => bail!("{message}"),
    }
}

/// Like [`submit::wait`], and says after [`LONG_WAIT`] that the backup does not need the command.
async fn follow(connection: &Connection, snapshot: Snapshot, deadline: Option<Instant>) -> Result<Snapshot> {
    let started = Instant::now();
    let is_long = |_: &Snapshot| started.elapsed() >= LONG_WAIT && !transcript::is_recording();
    let snapshot = submit::wait_unless(connection, snapshot, deadline, is_long).await?;

    if snapshot.outcome().is_none() {
        let status = Command::new("status").namespace(snapshot.namespace().unwrap_or_default());
        note!("You can leave with Ctrl-C. The backup continues in the cluster. To watch it:\n    {status}");
    }
    submit::wait(connection, snapshot, deadline).await
}

/// Returns an error message once [`BLOCKED_CHECKS`] consecutive checks have found the backup blocked. The console shows
/// the cause and keeps waiting, because it blocks no terminal.
async fn wait_until_blocked(connection: &Connection, snapshot: &Snapshot) -> String {
    let api = scoped::<Snapshot>(connection, snapshot.metadata.namespace.as_deref());
    let mut checks = 0;

    loop {
        tokio::time::sleep(BLOCKED_INTERVAL).await;
        let Ok(current) = api.get(&snapshot.name_any()).await else {
            checks = 0;
            continue;
        };
        let cause = blocker(connection, &current).await;
        transcript::update(|transcript| transcript.obstacle.clone_from(&cause));
        let (Some(cause), false) = (cause, transcript::is_recording()) else {
            checks = 0;
            continue;
        };

        checks += 1;
        if checks >= BLOCKED_CHECKS {
            return format!(
                "stopped waiting for {}: {}\nThe backup stays in the cluster, and starts once that is fixed. To cancel it:\n    \
                 kubectl delete kopiasnap {} -n {}",
                runs::title(snapshot),
                printable(&cause),
                snapshot.name_any(),
                snapshot.namespace().unwrap_or_default()
            );
        }
    }
}

/// The error that keeps a backup from running: its own, that of its repository, or that of a backup that comes first.
async fn blocker(connection: &Connection, snapshot: &Snapshot) -> Option<String> {
    let ready = conditions::get(snapshot.conditions(), conditions::READY)?;
    if ready.reason == Reason::WaitingForBackup {
        let run = format!("{}={}", names::RUN_LABEL, snapshots::run(snapshot)?);
        let namespace = snapshot.metadata.namespace.as_deref();
        let members: Vec<Snapshot> = objects::list(connection, namespace, Some(&run)).await.ok()?;
        let mut unfinished = members.iter().filter(|member| member.outcome().is_none());
        return unfinished.find_map(|member| Some(runs::obstacle(member.conditions())?.message.clone()));
    }
    if ready.reason != Reason::RepositoryNotReady {
        return runs::obstacle(snapshot.conditions()).map(|condition| condition.message.clone());
    }

    let namespace = snapshot.metadata.namespace.as_deref();
    let policies = scoped::<SnapshotPolicy>(connection, namespace);
    let policy = policies.get(snapshots::policy(snapshot)?).await.ok()?;
    let wanted = snapshot.spec.repository.as_ref().map(|reference| &reference.name);
    let reference = policy
        .spec
        .repository_refs()
        .find(|reference| wanted.is_none_or(|name| *name == reference.name))?;

    let kind = Kind::named(reference.kind.as_str()).ok()?;
    let Ok(repository) = kind.api(connection, namespace).get(&reference.name).await else {
        // Tenants may not read a ClusterRepository.
        return Some(ready.message.clone());
    };
    runs::obstacle(AnyObject::decode(kind, repository).conditions())
        .map(|cause| format!("repository {} is not ready: {}", reference.name, cause.message))
}

/// The policy's `earlier` Snapshots that its retention rules no longer keep once the `new` ones exist.
fn displaced<'a>(
    policy: &SnapshotPolicy,
    earlier: &'a [Snapshot],
    new: &[Snapshot],
    now: Timestamp,
) -> Vec<&'a Snapshot> {
    let outcomes = retention::preview(policy, earlier.iter().chain(new), &[], now);
    let pruned = outcomes.iter().filter(|outcome| outcome.kept_by.is_empty());
    let names: BTreeSet<_> = pruned.map(|outcome| outcome.snapshot.as_str()).collect();

    earlier
        .iter()
        .filter(|s| s.namespace() == policy.namespace() && names.contains(s.name_any().as_str()))
        .collect()
}

/// Returns the candidates that the operator deletes. It may keep one, for example while retention is paused.
async fn wait_for_pruning<'a>(connection: &Connection, candidates: Vec<&'a Snapshot>) -> Vec<&'a Snapshot> {
    let wait = Wait::at_most(PRUNE_WAIT, None);
    let mut pruned = Vec::new();
    for snapshot in candidates {
        let api = scoped::<Snapshot>(connection, snapshot.metadata.namespace.as_deref());
        // Only the report needs the result, so an error skips the candidate.
        while let Ok(found) = api.get_opt(&snapshot.name_any()).await {
            let Some(kept) = found.filter(|found| found.metadata.deletion_timestamp.is_none()) else {
                pruned.push(snapshot);
                break;
            };
            if wait.is_over() {
                break;
            }
            wait.changed(&api, &kept).await;
        }
    }
    pruned
}

fn manifest(policy: &SnapshotPolicy, options: &BackupOptions<'_>, flags: &Flags) -> Result<Snapshot> {
    let name = policy.name_any();
    let namespace = policy.namespace().unwrap_or_default();
    ensure!(
        !policy.spec.suspend,
        "SnapshotPolicy {name} is suspended: run `{}` first",
        Command::new("resume").arg(&name).namespace(&namespace)
    );

    Ok(Snapshot {
        metadata: flags.metadata(&namespace, &name),
        spec: SnapshotSpec {
            policy_ref: Some(PolicyRef {
                name,
                namespace: None,
            }),
            pvc: options.pvc(policy).map(|name| LocalRef {
                name: name.to_owned(),
            }),
            pin: options.pin,
            description: options.description.map(str::to_owned),
            ..SnapshotSpec::default()
        },
        status: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{now, policy, snapshot};
    use serde_json::json;

    #[test]
    fn second_backup_of_a_day_displaces_the_first_unless_keep_latest_is_set() {
        let at = |name, end: &str| snapshot(name, |s| s["status"]["timing"]["endTime"] = json!(end));
        let earlier = [
            at("yesterday", "2026-01-01T01:00:00Z"),
            at("first", "2026-01-02T01:00:00Z"),
        ];
        let new = [at("second", "2026-01-02T02:00:00Z")];
        let mut policy = policy();
        for (rules, expected) in [
            (json!({ "keepDaily": 14 }), vec!["first"]),
            (json!({ "keepDaily": 14, "keepLatest": 3 }), vec![]),
        ] {
            policy.spec.retention = serde_json::from_value(rules).unwrap();
            let found = displaced(&policy, &earlier, &new, now());
            assert_eq!(found.iter().map(|s| s.name_any()).collect::<Vec<_>>(), expected);
        }
    }
}
