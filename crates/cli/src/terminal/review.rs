//! Formats the review that precedes a permanent deletion.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::Snapshot;
use holdfast_core::deletion::RepositoryKey;
use holdfast_core::history::Place;
use jiff::Timestamp;
use serde::Serialize;

use crate::backups::deletions::Deletion;
use crate::terminal::output::{Column, cell, table};
use crate::terminal::style::{Style, bytes};

/// What a deletion takes from each PVC.
#[derive(Debug, Serialize)]
pub struct Loss {
    /// The cells of the table of [`render`].
    pub rows: Vec<[String; 8]>,
    /// Set if a PVC loses all of its good Snapshots.
    pub warning: Option<String>,
}

/// One PVC in one repository.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    namespace: String,
    pvc: Option<String>,
    repository: Option<RepositoryKey>,
}

impl Source {
    fn of(deletion: &Deletion) -> Self {
        Self {
            namespace: deletion.snapshot_namespace.clone(),
            pvc: deletion.pvc.clone(),
            repository: deletion.repository.clone(),
        }
    }
}

/// Finds for each PVC which snapshots will be deleted, and which good `snapshots` remain in the same repository.
pub fn loss(deleted: &[Deletion], snapshots: &[Snapshot]) -> Loss {
    let uids: BTreeSet<&str> = deleted.iter().map(|deletion| deletion.uid.as_str()).collect();
    let mut remaining: BTreeMap<_, Vec<Deletion>> = BTreeMap::new();
    for snapshot in snapshots
        .iter()
        .map(Deletion::of_snapshot)
        .filter(|it| it.standing.is_good() && it.standing.place == Place::Available)
    {
        if !uids.contains(snapshot.uid.as_str()) {
            remaining.entry(Source::of(&snapshot)).or_default().push(snapshot);
        }
    }

    let mut groups: BTreeMap<_, Vec<&Deletion>> = BTreeMap::new();
    for deletion in deleted {
        groups
            .entry((Source::of(deletion), &deletion.policy))
            .or_default()
            .push(deletion);
    }

    let rows = groups.iter().map(|((source, policy), group)| {
        let left = remaining.get(source).map_or(&[][..], Vec::as_slice);
        [
            source.namespace.clone(),
            cell(policy.as_ref()),
            cell(source.pvc.as_ref()),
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
    let warning = (emptied > 0).then(|| {
        format!(
            "No good backup remains for {emptied} of {} PVCs. This does not count other backups in the recycle \
             bin, or those that the next repository scan will discover.",
            sources.len()
        )
    });

    Loss {
        rows: rows.collect(),
        warning,
    }
}

/// Formats the [`loss`] as a table.
pub fn render(deleted: &[Deletion], snapshots: &[Snapshot], wide: bool, style: Style) -> String {
    let Loss { rows, warning } = loss(deleted, snapshots);
    let columns = [
        Column::new("NAMESPACE"),
        Column::new("POLICY").shown_if(wide),
        Column::new("PVC"),
        Column::new("DELETED"),
        Column::new("TAKEN"),
        Column::new("SIZE"),
        Column::new("REMAINING"),
        Column::new("REMAINING TAKEN"),
    ];

    let mut text = table(columns, rows);
    if let Some(warning) = warning {
        text.push_str(&format!("{}\n", style.bad(&warning)));
    }
    text + "Backups share stored data, so a deletion usually frees less than their size.\n"
}

/// The total logical size of the backups, such as `2.0 GiB`.
pub fn size(group: &[&Deletion]) -> String {
    bytes(
        group
            .iter()
            .fold(0, |sum: i64, deletion| sum.saturating_add(deletion.size_bytes)),
    )
}

/// The time of one backup, or the first and last of several, in UTC.
pub fn dates<'a>(group: impl Iterator<Item = &'a Deletion>) -> String {
    let times: BTreeSet<Timestamp> = group.filter_map(|deletion| deletion.started_at).collect();
    match (times.first().copied(), times.last().copied()) {
        (Some(first), Some(last)) if day(first) != day(last) => format!("{} to {}", day(first), day(last)),
        (Some(first), Some(last)) if minute(first) != minute(last) => {
            format!("{}-{}", first.strftime("%Y-%m-%d %H:%M"), last.strftime("%H:%MZ"))
        }
        (Some(first), Some(last)) if first != last => minute(first),
        (first, _) => cell(first.map(|time| format!("{time:.0}"))),
    }
}

fn day(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d").to_string()
}

/// The time in UTC, to the minute.
pub fn minute(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%MZ").to_string()
}
