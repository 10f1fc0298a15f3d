//! `kubectl holdfast snapshots`: lists Snapshot objects by the time of their backup.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use holdfast_api::snapshot::{DisplayValues, SnapshotPhase};
use holdfast_api::{DeletedSnapshot, Snapshot, conditions};
use holdfast_cache::history::{LiveObjects, verifications};
use holdfast_cache::keys::ObjectKey;
use holdfast_core::command::Command;
use holdfast_core::history::{Grade, Place};
use holdfast_core::reasons::Reason;
use holdfast_core::retention::KeepReason;
use holdfast_protocol::work::short_id;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::catalog::incomplete_lists;
use crate::backups::history::{self, Records};
use crate::backups::retention;
use crate::backups::selected_policy::BackupFilter;
use crate::backups::snapshots::{
    changed_database, cluster, data_time, is_incomplete, is_safety_backup, other_hostname, policy, pvc,
    repository, standing, taken_by,
};
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::objects::{self, Scope};
use crate::client::text::printable;
use crate::terminal::output::{self, Column, Format, Output, cell, note};
use crate::terminal::style::bytes;
use crate::terminal::transcript;

#[derive(Debug, clap::Args)]
#[command(mut_arg("output", |arg| arg.value_parser(Output::parser_with_name())))]
pub struct Args {
    /// Show only the backups of this PVC, or of the PVCs of this SnapshotPolicy or workload (KIND/NAME).
    policy: Option<String>,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    format: Format,
}

/// Points to the recycle bin if it has backups of `policy`, or any backups if `policy` is `None`.
fn bin_hint(binned: &[DeletedSnapshot], policy: Option<&str>, namespace: Option<&str>) -> Option<String> {
    let count = binned
        .iter()
        .filter(|entry| policy.is_none() || entry.spec.snapshot.policy.as_deref() == policy)
        .count();
    (count > 0).then(|| {
        format!(
            "The recycle bin has {}. To list and undelete backups, start with: {}",
            holdfast_core::units::count(count, "deleted backup"),
            Command::new("deletions").scope(namespace)
        )
    })
}

pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let mut is_complete = true;
    if !args.scope.all_namespaces {
        // A user who may not read the repositories still gets the Snapshots.
        for list in incomplete_lists(connection).await.unwrap_or_default() {
            is_complete = false;
            transcript::warn(&list.warning());
        }
    }

    let mut all: Vec<Snapshot> = args.scope.list(connection).await?;
    all.sort_by_cached_key(|snapshot| (snapshot.namespace(), data_time(snapshot)));
    // Without these objects, the Snapshots alone still show most of a history.
    let scope = args.scope.namespace(connection);
    let live = history::read_live(connection, scope).await.unwrap_or_default();
    let pvcs = objects::list(connection, scope, None).await.unwrap_or_default();
    let lost = with_lost_data(&all, &pvcs, &live);
    let kept = kept_by(&all, &pvcs, &live, args.format.output);
    let wanted = match &args.policy {
        Some(argument) => keep_selected(connection, argument, &mut all, &live).await?,
        None => None,
    };

    if args.format.output.is_structured() {
        return args.format.output.serialize(&output::list(&all));
    }
    if all.is_empty() {
        if is_complete {
            note!("No matching backups {}.", args.scope.describe_empty(connection));
        }
        // The hint is optional, so a failed list only omits it.
        let binned = args
            .scope
            .list::<DeletedSnapshot>(connection)
            .await
            .unwrap_or_default();
        if let Some(hint) = bin_hint(
            &binned,
            wanted.as_ref().map(|wanted| wanted.policy.as_str()),
            args.scope.namespace(connection),
        ) {
            note!("{hint}");
        }
        return Ok(String::new());
    }

    let rows = all.iter().map(|snapshot| row(snapshot, &lost, &kept, &live));
    Ok(args.format.table(columns(args), rows))
}

/// Keeps the Snapshots of the policy that `argument` names, and the histories of the PVCs that it selects. Returns that
/// policy, unless the argument is a PVC that has none or several.
async fn keep_selected(
    connection: &Connection,
    argument: &str,
    all: &mut Vec<Snapshot>,
    live: &LiveObjects,
) -> Result<Option<BackupFilter>> {
    let name = argument.strip_prefix("pvc/").unwrap_or(argument);
    let recorded: BTreeSet<_> = all.iter().filter_map(taken_by).collect();
    let wanted = match BackupFilter::new(connection, argument, recorded.iter().map(String::as_str)).await {
        Err(_) if all.iter().any(|snapshot| pvc(snapshot) == Some(name)) => None,
        wanted => Some(wanted?),
    };

    let matches = |policy: Option<&str>, snapshot: &Snapshot| {
        wanted
            .as_ref()
            .is_some_and(|wanted| wanted.matches(policy, pvc(snapshot)))
    };
    let is_of_selected_pvc = |snapshot: &&Snapshot| {
        let policies = live.policies(&snapshot.namespace().unwrap_or_default());
        let mut current =
            policies.filter(|policy| pvc(snapshot).is_some_and(|pvc| policy.reported_pvcs().contains(&pvc)));
        matches(taken_by(snapshot).as_deref(), snapshot)
            || current.any(|policy| matches(policy.metadata.name.as_deref(), snapshot))
    };
    let key = |snapshot: &Snapshot| Some(ObjectKey::new(snapshot.namespace()?, pvc(snapshot)?));
    let mut pvcs: BTreeSet<_> = all.iter().filter(is_of_selected_pvc).filter_map(key).collect();
    if pvcs.is_empty() {
        pvcs.extend(all.iter().filter_map(key).filter(|key| key.name == name));
    }

    all.retain(|snapshot| {
        matches(policy(snapshot), snapshot)
            || (key(snapshot).is_some_and(|key| pvcs.contains(&key))
                && history::is_in_history(live, snapshot))
    });
    Ok(wanted)
}

fn columns(args: &Args) -> [Column; 13] {
    let wide = args.format.is_wide();
    [
        Column::new("NAMESPACE").shown_if(args.scope.all_namespaces),
        Column::new("NAME"),
        Column::new("POLICY"),
        Column::new("PVC"),
        Column::new("STATUS"),
        Column::new("STARTED"),
        Column::new("DURATION").shown_if(wide),
        Column::new("SIZE"),
        Column::new("KEPT BY"),
        Column::new("ID").shown_if(wide),
        Column::new("ADDED").shown_if(wide),
        Column::new("REPOSITORY").shown_if(wide),
        Column::new("DESCRIPTION").shown_if(wide),
    ]
}

type KeptBy = BTreeMap<ObjectKey, Vec<KeepReason>>;

/// Why retention keeps each Snapshot. Only the wide table has room for more than one reason: the pin or exemption, or
/// else the shortest rule.
fn kept_by(all: &[Snapshot], pvcs: &[PersistentVolumeClaim], live: &LiveObjects, output: Output) -> KeptBy {
    let mut kept = BTreeMap::new();
    for snapshots in all.chunk_by(|a, b| a.metadata.namespace == b.metadata.namespace) {
        let namespace = snapshots[0].namespace().unwrap_or_default();
        for policy in live.policies(&namespace) {
            for outcome in retention::preview(policy, snapshots, pvcs, clock::now()) {
                let mut reasons = outcome.kept_by.into_iter().collect::<Vec<_>>();
                if output != Output::Wide {
                    reasons.sort_by_key(|why| *why < KeepReason::Pinned);
                    reasons.truncate(1);
                }
                kept.insert(ObjectKey::new(&namespace, outcome.snapshot), reasons);
            }
        }
    }
    kept
}

/// The last backups of the data that PVCs have lost. `all` is sorted by namespace.
fn with_lost_data(
    all: &[Snapshot],
    claims: &[PersistentVolumeClaim],
    live: &LiveObjects,
) -> BTreeSet<ObjectKey> {
    let mut pvcs = BTreeMap::<_, Vec<_>>::new();
    for claim in claims {
        pvcs.entry(claim.namespace()).or_default().push(claim.clone());
    }

    let mut lost = BTreeSet::new();
    for snapshots in all.chunk_by(|a, b| a.metadata.namespace == b.metadata.namespace) {
        let namespace = &snapshots[0].metadata.namespace;
        let records = Records {
            namespace: namespace.as_deref().unwrap_or_default(),
            snapshots,
            deleted: &[],
            pvcs: &pvcs.remove(namespace).unwrap_or_default(),
            live,
        };
        for name in snapshots.iter().filter_map(pvc).collect::<BTreeSet<_>>() {
            let data = records.history(name).data;
            lost.extend(
                data.losses()
                    .iter()
                    .map(|loss| ObjectKey::new(records.namespace, &loss.backup.name)),
            );
        }
    }
    lost
}

/// Whether the last verification of a policy in the Snapshot's namespace has named its backup as damaged.
fn is_damaged(snapshot: &Snapshot, live: &LiveObjects) -> bool {
    let policies = live.policies(&snapshot.namespace().unwrap_or_default());
    let mut damaged = policies.flat_map(verifications).flat_map(|run| &run.damaged_ids);
    crate::backups::snapshots::id(snapshot).is_some_and(|id| damaged.any(|other| other == short_id(id)))
}

/// The phase of the Snapshot, followed by its flags. `lost` are the last backups of lost data.
fn state(snapshot: &Snapshot, lost: &BTreeSet<ObjectKey>, live: &LiveObjects) -> String {
    let status = snapshot.status.clone().unwrap_or_default();
    let phase = status.phase.unwrap_or(SnapshotPhase::Pending);
    let name = format!("{phase:?}");
    // A safety backup has the reason `Running` between its two Jobs.
    let obstacle = conditions::get(&status.conditions, conditions::READY).filter(|ready| {
        phase == SnapshotPhase::Pending && ready.reason != name && ready.reason != Reason::Running
    });
    let is_true = |condition| conditions::is_true(&status.conditions, condition);
    let flag = |is_set: bool, word: &str| is_set.then(|| word.to_owned());
    let standing = standing(snapshot);

    let words = [
        // The name of a safety backup is long, so the usual phase is left out.
        flag(
            phase != SnapshotPhase::Succeeded || !is_safety_backup(snapshot),
            &name,
        ),
        obstacle.map(|ready| ready.reason.to_string()),
        flag(is_true(conditions::DELETION_HELD), "Held"),
        flag(is_true(conditions::VANISHED), "Vanished"),
        flag(is_damaged(snapshot, live), "Damaged"),
        flag(is_true(conditions::UNREACHABLE), "Unreachable"),
        flag(lost.contains(&ObjectKey::of(snapshot)), "EarlierData"),
        other_hostname(snapshot).map(|hostname| format!("From:{}", printable(hostname))),
        flag(cluster(snapshot).is_some(), "OtherCluster"),
        flag(is_safety_backup(snapshot), "SafetyBackup"),
        flag(standing.place == Place::Deleted, "Deleted"),
        flag(is_incomplete(snapshot), "Incomplete"),
        flag(standing.grade == Grade::Restarted, "Inconsistent"),
        flag(changed_database(snapshot).is_some(), "DatabaseChanged"),
        // Retention honors a pin before a Job has stored it, and one that another client set.
        flag(
            snapshot.spec.pin || status.pinned == Some(true),
            conditions::PINNED.name,
        ),
    ];
    words.into_iter().flatten().collect::<Vec<_>>().join(",")
}

fn row(snapshot: &Snapshot, lost: &BTreeSet<ObjectKey>, kept: &KeptBy, live: &LiveObjects) -> [String; 13] {
    let status = snapshot.status.clone().unwrap_or_default();
    let size = status.stats.as_ref().map(|stats| stats.size_bytes);
    let display = DisplayValues::new(status.snapshot.as_ref(), size, status.timing.as_ref());
    let reasons = kept
        .get(&ObjectKey::of(snapshot))
        .into_iter()
        .flatten()
        .map(|why| why.word());
    let reasons = reasons
        .chain(status.unmanaged.map(|_| "unmanaged"))
        .map(retention::short_name);

    [
        cell(snapshot.namespace()),
        snapshot.name_any(),
        cell(taken_by(snapshot)),
        cell(pvc(snapshot)),
        state(snapshot, lost, live),
        cell(data_time(snapshot).map(|time| format!("{time:.0}"))),
        cell(display.duration),
        cell(display.size),
        cell(reasons.reduce(|all, next| format!("{all},{next}"))),
        cell(display.id),
        cell(status.stats.and_then(|stats| stats.bytes_new).map(bytes)),
        cell(repository(snapshot)),
        cell(snapshot.spec.description.as_ref()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::snapshot;
    use serde_json::json;

    #[test]
    fn empty_list_points_to_the_deleted_backups_of_the_policy() {
        let binned = crate::fixtures::listing().entries;
        let hint = bin_hint(&binned, Some("p"), Some("a")).unwrap();
        assert!(hint.ends_with("kubectl holdfast deletions -n a"), "{hint}");
        assert!(bin_hint(&binned, None, None).unwrap().ends_with(" -A"));
        assert_eq!(bin_hint(&binned, Some("other"), Some("a")), None);
    }

    #[test]
    fn status_shows_every_pin_that_retention_honors() {
        let all = [
            snapshot("requested", |s| s["spec"]["pin"] = json!(true)),
            snapshot("stored", |s| s["status"]["pinned"] = json!(true)),
            snapshot("unpinned", |_| {}),
        ];
        assert_eq!(
            all.map(
                |snapshot| state(&snapshot, &BTreeSet::new(), &LiveObjects::default()).ends_with(",Pinned")
            ),
            [true, true, false]
        );
    }
}
