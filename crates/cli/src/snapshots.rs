//! `kubectl holdfast snapshots`: lists Snapshot objects by the time of their backup.

use anyhow::Result;
use holdfast_api::snapshot::{DisplayValues, SnapshotPhase};
use holdfast_api::{DeletedSnapshot, Snapshot, conditions, names};
use jiff::Timestamp;
use kube::ResourceExt as _;

use crate::connect::Connection;
use crate::objects::Scope;
use crate::output::{self, Output, cell, table};
use crate::style::bytes;
use crate::submit::Run as _;
use crate::target::Target;

/// Arguments of `snapshots`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show only the backups of this SnapshotPolicy.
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
            "The recycle bin has {count} deleted backup{}. To list and undelete backups, start with: kubectl holdfast \
             deletions {}",
            if count == 1 { "" } else { "s" },
            namespace.map_or_else(|| "-A".to_owned(), |name| format!("-n {name}"))
        )
    })
}

/// Runs `snapshots`.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let mut all: Vec<Snapshot> = args.scope.list(connection).await?;
    let wanted = match &args.policy {
        Some(name) => Some(Target::policy(name, &connection.namespace)?),
        None => None,
    };
    if let Some(name) = &wanted {
        all.retain(|snapshot| policy(snapshot) == Some(name.as_str()));
    }
    all.sort_by_cached_key(|snapshot| (snapshot.namespace(), started(snapshot)));
    if args.output.is_structured() {
        return args.output.serialize(&output::list(&all));
    }
    if all.is_empty() {
        eprintln!("No matching Snapshots {}.", args.scope.describe_empty(connection));
        let binned = args
            .scope
            .list::<DeletedSnapshot>(connection)
            .await
            .unwrap_or_default();
        if let Some(hint) = bin_hint(&binned, wanted.as_deref(), args.scope.namespace(connection)) {
            eprintln!("{hint}");
        }
        return Ok(String::new());
    }
    let wide = args.output == Output::Wide;
    let columns = [
        ("NAMESPACE", args.scope.all_namespaces),
        ("NAME", true),
        ("POLICY", true),
        ("PVC", true),
        ("STATUS", true),
        ("STARTED", true),
        ("DURATION", true),
        ("SIZE", true),
        ("ID", true),
        ("ADDED", wide),
        ("REPOSITORY", wide),
        ("DESCRIPTION", wide),
    ];
    Ok(table(columns, all.iter().map(row)))
}

fn row(snapshot: &Snapshot) -> [String; 12] {
    let status = snapshot.status.clone().unwrap_or_default();
    let size = status.stats.as_ref().map(|stats| stats.size_bytes);
    let display = DisplayValues::new(status.snapshot.as_ref(), size, status.timing.as_ref());
    let mut state = status
        .phase
        .map_or_else(|| "Pending".to_owned(), |phase| format!("{phase:?}"));
    if state == "Pending"
        && let Some(ready) = conditions::get(&status.conditions, conditions::READY)
        && ready.reason != state
    {
        state = format!("{state},{}", ready.reason);
    }
    for flag in [conditions::DELETION_HELD, conditions::VANISHED] {
        if conditions::is_true(&status.conditions, flag) {
            state = format!("{state},{flag}");
        }
    }
    // Retention honors a pin before a Job has stored it, and one that another client set.
    if snapshot.spec.pin || status.pinned == Some(true) {
        state = format!("{state},{}", conditions::PINNED);
    }
    [
        cell(snapshot.namespace()),
        snapshot.name_any(),
        cell(policy(snapshot)),
        cell(pvc(snapshot)),
        state,
        cell(started(snapshot).map(|time| format!("{time:.0}"))),
        cell(display.duration),
        cell(display.size),
        cell(display.id),
        cell(status.stats.and_then(|stats| stats.bytes_new).map(bytes)),
        cell(repository(snapshot)),
        cell(snapshot.spec.description.as_ref()),
    ]
}

/// The name of the Snapshot's policy.
pub fn policy(snapshot: &Snapshot) -> Option<&str> {
    let named = snapshot.spec.policy_ref.as_ref().map(|policy| &policy.name);
    named
        .or(snapshot.labels().get(names::CONFIG_LABEL))
        .map(String::as_str)
}

/// The PVC that was backed up. For a snapshot found in a repository, the name comes from the recorded path.
pub fn pvc(snapshot: &Snapshot) -> Option<&str> {
    let resolved = snapshot.status.as_ref()?.resolved.as_ref();
    let recorded = resolved.and_then(|resolved| resolved.sources.first());
    // Kopiur records `namespace/name`.
    recorded
        .and_then(|source| source.pvc.rsplit('/').next())
        .or_else(|| path(snapshot)?.strip_prefix("/pvc/")?.rsplit('/').next())
}

/// The source path recorded in the repository.
pub fn path(snapshot: &Snapshot) -> Option<&str> {
    Some(
        &snapshot
            .status
            .as_ref()?
            .snapshot
            .as_ref()?
            .identity
            .as_ref()?
            .source_path,
    )
}

/// The name of the repository, once the backup has started.
pub fn repository(snapshot: &Snapshot) -> Option<&str> {
    Some(
        &snapshot
            .status
            .as_ref()?
            .resolved
            .as_ref()?
            .repository
            .as_ref()?
            .name,
    )
}

/// The start of the backup, or else the creation of the object.
pub fn started(snapshot: &Snapshot) -> Option<Timestamp> {
    let recorded = snapshot
        .status
        .as_ref()
        .and_then(|status| status.timing.as_ref()?.start_time);
    recorded.or(snapshot.creation_timestamp().map(|time| time.0))
}

/// Whether the Snapshot has data that is neither missing, possibly inconsistent nor being deleted.
pub fn is_restore_point(snapshot: &Snapshot) -> bool {
    snapshot
        .status
        .as_ref()
        .is_some_and(|status| status.snapshot.is_some() && status.phase != Some(SnapshotPhase::Failed))
        && snapshot.metadata.deletion_timestamp.is_none()
        && !conditions::is_true(snapshot.conditions(), conditions::VANISHED)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forecast::tests::snapshot;
    use serde_json::json;

    #[test]
    fn empty_list_points_to_the_deleted_backups_of_the_policy() {
        let binned = crate::deletions::tests::listing().entries;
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
            all.map(|one| row(&one)[4].ends_with(",Pinned")),
            [true, true, false]
        );
    }
}
