//! `kubectl holdfast snapshots`: lists Snapshot objects by the time of their backup.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use holdfast_api::snapshot::{DisplayValues, SnapshotPhase};
use holdfast_api::{DeletedSnapshot, Snapshot, SnapshotPolicy, conditions};
use holdfast_cache::keys::ObjectKey;
use holdfast_core::command::Command;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::catalog::incomplete_lists;
use crate::backups::former::CurrentPolicies;
use crate::backups::history::PvcHistory;
use crate::backups::selected_policy::BackupFilter;
use crate::backups::snapshots::{
    is_incomplete, is_inconsistent, is_safety_backup, other_hostname, policy, pvc, repository, started,
};
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::objects::{self, Scope};
use crate::client::text::printable;
use crate::terminal::output::{self, Column, Output, cell, fitted_table, note};
use crate::terminal::style::{bytes, span};
use crate::terminal::transcript;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show only the backups of this SnapshotPolicy, PVC or workload (KIND/NAME).
    policy: Option<String>,
    #[command(flatten)]
    scope: Scope,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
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
    if !args.scope.all_namespaces {
        // A user who may not read the repositories still gets the Snapshots.
        for list in incomplete_lists(connection).await.unwrap_or_default() {
            transcript::warn(&list.warning());
        }
    }

    let mut all: Vec<Snapshot> = args.scope.list(connection).await?;
    let wanted = match &args.policy {
        Some(name) => Some(BackupFilter::new(connection, name, all.iter().filter_map(policy)).await?),
        None => None,
    };

    all.sort_by_cached_key(|snapshot| (snapshot.namespace(), started(snapshot)));
    let lost = with_lost_data(connection, args.scope.namespace(connection), &all).await;
    let current = CurrentPolicies::read(connection, args.scope.namespace(connection)).await;
    // Without the policies, none is known to be deleted.
    let former = current
        .map(|current| former_policies(&current, &all, wanted.as_ref()))
        .unwrap_or_default();
    if let Some(wanted) = &wanted {
        all.retain(|s| wanted.matches(policy(s), pvc(s)) || former.contains_key(&ObjectKey::of(s)));
    }

    if args.output.is_structured() {
        return args.output.serialize(&output::list(&all));
    }
    if all.is_empty() {
        note!("No matching backups {}.", args.scope.describe_empty(connection));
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

    let rows = all.iter().map(|snapshot| row(snapshot, &lost, &former)).collect();
    let names_policy = wanted.is_some() && !former.is_empty();
    Ok(table(rows, args, names_policy))
}

/// The policy that took each former backup. With a filter, these are the backups of that policy and of its PVCs.
fn former_policies(
    current: &CurrentPolicies,
    all: &[Snapshot],
    wanted: Option<&BackupFilter>,
) -> BTreeMap<ObjectKey, String> {
    let mut names = BTreeMap::new();
    for backup in current.former(all).iter().filter(|backup| !backup.is_foreign) {
        let pvc = pvc(&backup.snapshot);
        let is_wanted = |name: &str| wanted.is_none_or(|wanted| wanted.matches(Some(name), pvc));
        let has_pvc = |policy: &&SnapshotPolicy| pvc.is_some_and(|pvc| policy.reported_pvcs().contains(&pvc));
        let mut successors = current.beside(&backup.snapshot).filter(has_pvc);

        if is_wanted(&backup.policy) || successors.any(|policy| is_wanted(&policy.name_any())) {
            names.insert(ObjectKey::of(&backup.snapshot), printable(&backup.policy));
        }
    }
    names
}

/// How the table shows when a backup started.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TimeColumn {
    Started,
    Age,
}

fn columns(args: &Args, time: TimeColumn) -> [Column; 13] {
    let wide = args.output == Output::Wide;
    [
        Column::new("NAMESPACE").shown_if(args.scope.all_namespaces),
        Column::new("NAME"),
        Column::new("POLICY"),
        Column::new("PVC"),
        Column::new("STATUS"),
        Column::new("STARTED").shown_if(time == TimeColumn::Started),
        Column::new("AGE").shown_if(time == TimeColumn::Age),
        Column::new("DURATION"),
        Column::new("SIZE"),
        Column::new("ID"),
        Column::new("ADDED").shown_if(wide),
        Column::new("REPOSITORY").shown_if(wide),
        Column::new("DESCRIPTION").shown_if(wide),
    ]
}

/// The table with start times or, if that does not fit, with ages. With `names_policy`, it never omits that column.
fn table(rows: Vec<[String; 13]>, args: &Args, names_policy: bool) -> String {
    let wide = args.output == Output::Wide;
    let mut optional = vec!["ID", "DURATION"];
    optional.extend((!names_policy).then_some("POLICY"));
    let text = fitted_table(columns(args, TimeColumn::Started), &optional, wide, rows.clone());
    if wide || output::fits(&text) {
        return text;
    }

    // The longest names, those of safety backups and of a run's further PVCs, contain the PVC's name.
    optional.extend(["PVC", "SIZE"]);
    fitted_table(columns(args, TimeColumn::Age), &optional, wide, rows)
}

/// The last backups of the data that PVCs have lost. `all` is sorted by namespace.
async fn with_lost_data(
    connection: &Connection,
    scope: Option<&str>,
    all: &[Snapshot],
) -> BTreeSet<ObjectKey> {
    // Without these objects, the backups alone still show a loss.
    let mut pvcs = by_namespace(
        objects::list::<PersistentVolumeClaim>(connection, scope, None)
            .await
            .unwrap_or_default(),
    );
    let mut policies = by_namespace(
        objects::list::<SnapshotPolicy>(connection, scope, None)
            .await
            .unwrap_or_default(),
    );

    let mut lost = BTreeSet::new();
    for backups in all.chunk_by(|a, b| a.metadata.namespace == b.metadata.namespace) {
        let namespace = &backups[0].metadata.namespace;
        let pvcs = pvcs.remove(namespace).unwrap_or_default();
        let policies = policies.remove(namespace).unwrap_or_default();
        for name in backups.iter().filter_map(pvc).collect::<BTreeSet<_>>() {
            let losses = PvcHistory::new(name, backups, &pvcs, &policies).losses();
            lost.extend(losses.iter().map(|loss| ObjectKey::of(loss.snapshot)));
        }
    }
    lost
}

fn by_namespace<K: kube::Resource>(all: Vec<K>) -> BTreeMap<Option<String>, Vec<K>> {
    let mut groups: BTreeMap<_, Vec<K>> = BTreeMap::new();
    for object in all {
        groups.entry(object.namespace()).or_default().push(object);
    }
    groups
}

/// The phase of the Snapshot, followed by its flags. `lost` are the last backups of lost data.
fn state(snapshot: &Snapshot, lost: &BTreeSet<ObjectKey>) -> String {
    let status = snapshot.status.clone().unwrap_or_default();
    let phase = status.phase.unwrap_or(SnapshotPhase::Pending);
    let mut state = format!("{phase:?}");
    if phase == SnapshotPhase::Pending
        && let Some(ready) = conditions::get(&status.conditions, conditions::READY)
        && ready.reason != state
    {
        state = format!("{state},{}", ready.reason);
    }

    for (condition, flag) in [
        (conditions::DELETION_HELD, "Held"),
        (conditions::VANISHED, "Vanished"),
        (conditions::UNREACHABLE, "Unreachable"),
    ] {
        if conditions::is_true(&status.conditions, condition) {
            state = format!("{state},{flag}");
        }
    }

    if lost.contains(&ObjectKey::of(snapshot)) {
        state.push_str(",EarlierData");
    }
    if let Some(hostname) = other_hostname(snapshot) {
        state = format!("{state},From:{}", printable(hostname));
    }
    if is_safety_backup(snapshot) {
        // Its name is long, so the usual phase is left out.
        state = format!("{state},SafetyBackup").replace("Succeeded,", "");
    }
    if is_incomplete(snapshot) {
        state.push_str(",Incomplete");
    }
    if is_inconsistent(snapshot) {
        state.push_str(",Inconsistent");
    }

    // Retention honors a pin before a Job has stored it, and one that another client set.
    if snapshot.spec.pin || status.pinned == Some(true) {
        state = format!("{state},{}", conditions::PINNED);
    }
    state
}

fn row(
    snapshot: &Snapshot,
    lost: &BTreeSet<ObjectKey>,
    former: &BTreeMap<ObjectKey, String>,
) -> [String; 13] {
    let status = snapshot.status.clone().unwrap_or_default();
    let size = status.stats.as_ref().map(|stats| stats.size_bytes);
    let display = DisplayValues::new(status.snapshot.as_ref(), size, status.timing.as_ref());

    [
        cell(snapshot.namespace()),
        snapshot.name_any(),
        cell(policy(snapshot).or(former.get(&ObjectKey::of(snapshot)).map(String::as_str))),
        cell(pvc(snapshot)),
        state(snapshot, lost),
        cell(started(snapshot).map(|time| format!("{time:.0}"))),
        cell(started(snapshot).map(|time| span(clock::now().duration_since(time)))),
        cell(display.duration),
        cell(display.size),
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
            all.map(|snapshot| state(&snapshot, &BTreeSet::new()).ends_with(",Pinned")),
            [true, true, false]
        );
    }
}
