//! Formats deletions as tables: the list of `deletions`, and the review that precedes a permanent deletion.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::Snapshot;
use holdfast_api::bin::Cause;
use jiff::Timestamp;
use serde::Serialize;

use super::{Deletion, State, argument};
use crate::output::{cell, table, wrap};
use crate::snapshots::is_restore_point;
use crate::style::{Style, ago, bytes};

/// Lists deletions by policy, followed by the commands that apply. With `each`, every snapshot has its own row.
pub fn list(all: &[Deletion], namespace: Option<&str>, each: bool, now: Timestamp, style: Style) -> String {
    if all.is_empty() {
        let scope = namespace.map_or_else(
            || "in any namespace".to_owned(),
            |namespace| format!("in namespace {namespace} (use -A for all namespaces)"),
        );
        return format!("{} {scope}.\n", style.good("No deletion is held or recoverable"));
    }
    let mut groups: BTreeMap<_, Vec<&Deletion>> = BTreeMap::new();
    for (index, one) in all.iter().enumerate() {
        let source = (&one.namespace, &one.policy, &one.pvc);
        let key = (
            source,
            each.then_some(index),
            &one.repository,
            one.state,
            &one.cause,
        );
        groups.entry(key).or_default().push(one);
    }
    let rows = groups.values().map(|group| {
        let first = group[0];
        let expires = match group.iter().filter_map(|one| one.expires_at).min() {
            _ if first.state.is_held() => "needs approval".to_owned(),
            Some(at) if first.state == State::Recoverable => format!("{} ({})", minute(at), ago(at, now)),
            Some(_) | None => "-".to_owned(),
        };
        [
            first.namespace.clone(),
            first.name.clone(),
            cell(first.policy.as_ref()),
            cell(first.pvc.as_ref()),
            group.len().to_string(),
            dates(group.iter().copied()),
            size(group),
            first.cause.clone(),
            format!("{:?}", first.state),
            expires,
        ]
    });
    let columns = [
        ("NAMESPACE", namespace.is_none()),
        ("NAME", each),
        ("POLICY", true),
        ("PVC", true),
        ("SNAPSHOTS", !each),
        ("TAKEN", true),
        ("LOGICAL SIZE", true),
        ("CAUSE", true),
        ("STATE", true),
        (if each { "EXPIRES" } else { "NEXT EXPIRY" }, true),
    ];
    table(columns, rows) + &legend(all) + &commands(all, namespace, style)
}

/// Explains the causes and states in the table that are not self-explanatory.
fn legend(all: &[Deletion]) -> String {
    let has_state = |state: State| all.iter().any(|one| one.state == state);
    let has_cause = |cause: Cause| all.iter().any(|one| one.cause == cause.as_str());
    let terms = [
        (
            has_cause(Cause::External),
            "External: a user or another controller deleted the Snapshot.",
        ),
        (
            has_cause(Cause::Routine),
            "Routine: retention pruned the Snapshot.",
        ),
        (
            has_cause(Cause::Flood),
            "Flood: many new backups displaced much of the PVC's history.",
        ),
        (
            has_state(State::Held),
            "Held: so many Snapshots were deleted at once that an approver must confirm it.",
        ),
        (
            has_state(State::ExpiryHeld),
            "ExpiryHeld: the backup stays in the recycle bin until an approver confirms the deletion, because it is \
             the last of its PVC or too many days would have no backup.",
        ),
    ];
    let used = terms.into_iter().filter(|(is_used, _)| *is_used);
    String::from_iter(used.map(|(_, text)| wrap(text) + "\n"))
}

fn commands(all: &[Deletion], namespace: Option<&str>, style: Style) -> String {
    let command = |arguments: String| style.strong(&format!("kubectl holdfast {arguments}"));
    let mut text = format!(
        "\nTo get back one snapshot, or those of a policy except routine prunes:\n    {}\n",
        command(format!(
            "undelete NAME|POLICY -n {}",
            namespace.unwrap_or("NAMESPACE")
        ))
    );
    if all.iter().any(|one| one.cause == Cause::RetentionChange.as_str()) {
        text.push_str("Correct the policy's retention first. Otherwise its snapshots come back pinned.\n");
    }
    let held = all.iter().filter(|one| one.state.is_held());
    for key in held
        .filter_map(|one| one.repository.as_ref())
        .collect::<BTreeSet<_>>()
    {
        text.push_str(&format!(
            "\n{} To get only the held snapshots back, or to review and approve their deletion:\n    {}\n    {}\n",
            style.bad(&format!("Deletions are held on {key}.")),
            command(format!("undelete {}", argument(key))),
            command(format!("approve {}", argument(key))),
        ));
    }
    text
}

/// What a deletion takes from each PVC.
#[derive(Debug, Serialize)]
pub struct Loss {
    /// The cells of the table of [`review`].
    pub rows: Vec<[String; 8]>,
    /// Set if a PVC loses all of its Snapshots.
    pub warning: Option<String>,
}

/// Finds for each PVC which snapshots will be deleted, and which of `snapshots` remain in the same repository.
pub fn loss(deleted: &[Deletion], snapshots: &[Snapshot]) -> Loss {
    let source = |one: &Deletion| {
        (
            one.snapshot_namespace.clone(),
            one.pvc.clone(),
            one.repository.clone(),
        )
    };
    let uids: BTreeSet<&str> = deleted.iter().map(|one| one.uid.as_str()).collect();
    let mut remaining: BTreeMap<_, Vec<Deletion>> = BTreeMap::new();
    for one in snapshots
        .iter()
        .filter(|s| is_restore_point(s))
        .map(Deletion::of_snapshot)
    {
        if !uids.contains(one.uid.as_str()) {
            remaining.entry(source(&one)).or_default().push(one);
        }
    }
    let mut groups: BTreeMap<_, Vec<&Deletion>> = BTreeMap::new();
    for one in deleted {
        groups.entry((source(one), &one.policy)).or_default().push(one);
    }
    let rows = groups.iter().map(|((source, policy), group)| {
        let left = remaining.get(source).map_or(&[][..], Vec::as_slice);
        [
            source.0.clone(),
            cell(policy.as_ref()),
            cell(source.1.as_ref()),
            group.len().to_string(),
            dates(group.iter().copied()),
            size(group),
            left.len().to_string(),
            dates(left.iter()),
        ]
    });
    let sources: BTreeSet<_> = groups.keys().map(|(source, _)| source).collect();
    let emptied = sources
        .iter()
        .filter(|source| !remaining.contains_key(**source))
        .count();
    Loss {
        rows: rows.collect(),
        warning: (emptied > 0)
            .then(|| format!(
                "No Snapshot remains for {emptied} of {} PVCs. This does not count other backups in the recycle bin, \
                 or retained backups that the next repository scan will find.",
                sources.len()
            )),
    }
}

/// Formats the [`loss`] as a table.
pub fn review(deleted: &[Deletion], snapshots: &[Snapshot], style: Style) -> String {
    let Loss { rows, warning } = loss(deleted, snapshots);
    let headings = [
        "NAMESPACE",
        "POLICY",
        "PVC",
        "DELETED",
        "TAKEN",
        "LOGICAL SIZE",
        "REMAINING",
        "REMAINING TAKEN",
    ];
    let mut text = table(headings.map(|heading| (heading, true)), rows);
    if let Some(warning) = warning {
        text.push_str(&format!("{}\n", style.bad(&wrap(&warning))));
    }
    text + "Backups share stored data, so a deletion usually frees less than the logical size.\n"
}

fn size(group: &[&Deletion]) -> String {
    bytes(
        group
            .iter()
            .fold(0, |sum: i64, one| sum.saturating_add(one.size_bytes)),
    )
}

/// The time of one backup, or the first and last of several, in UTC.
fn dates<'a>(group: impl Iterator<Item = &'a Deletion>) -> String {
    let times: BTreeSet<String> = group.filter_map(|one| one.started_at).map(minute).collect();
    match (times.first(), times.last()) {
        (Some(first), Some(last)) if first != last => format!("{first} to {last}"),
        (first, _) => cell(first),
    }
}

fn minute(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%MZ").to_string()
}
