//! Sets the Vanished condition on Snapshot objects whose data is missing from a complete repository listing.
//!
//! Nothing is deleted as a result. A vanished snapshot no longer counts for retention, which therefore keeps
//! more of the others. If there is any doubt, the condition is not set.

use super::MAX_FAILURES;
use super::plan::{Scan, is_discovered};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use crate::repository_state::journal::{fingerprint, fingerprint_of};
use crate::repository_state::snapshot_status::{VanishedEvent, mark_vanished, pin_is_older_than};
use futures::{StreamExt, stream};
use holdfast_api::conditions;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::history::Place;
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::SnapshotId;
use holdfast_runtime::tasks::CONCURRENCY;
use jiff::{SignedDuration, Timestamp};
use std::collections::HashSet;
use std::sync::Arc;

/// A Snapshot must predate the scan by this much, to allow for clock skew and eventually consistent listings.
const MIN_AGE: SignedDuration = SignedDuration::from_mins(5);
/// Above this number, one event on the repository replaces the events on each Snapshot.
const MAX_EVENTS: usize = 10;

/// Returns the Snapshots that are missing from the listing and not yet marked Vanished.
#[must_use]
pub fn missing(scan: &Scan<'_>) -> Vec<Arc<SnapshotView>> {
    let ids: HashSet<&SnapshotId> = scan.listing.iter().map(|l| &l.snapshot_id).collect();
    let fingerprints: HashSet<String> = scan
        .listing
        .iter()
        .map(|l| fingerprint(&l.source, l.start_time))
        .collect();
    let tags: HashSet<&str> = scan
        .listing
        .iter()
        .filter_map(|l| l.snapshot_uid.as_deref())
        .collect();

    scan.snapshots
        .iter()
        .filter(|view| must_be_listed(view, scan))
        .filter(|view| view.snapshot_id().is_some_and(|id| !ids.contains(id)))
        // kopia assigns a new ID when a snapshot is pinned.
        .filter(|view| match fingerprint_of(view) {
            Some(fingerprint) => !fingerprints.contains(&fingerprint),
            None => !tags.contains(view.uid()),
        })
        .cloned()
        .collect()
}

/// Whether the Snapshot's data was in the scanned repository before the scan, and nothing may have removed it since.
fn must_be_listed(view: &SnapshotView, scan: &Scan<'_>) -> bool {
    let Some(id) = view.snapshot_id().filter(|id| !id.is_empty()) else {
        return false;
    };

    view.metadata.deletion_timestamp.is_none()
        && view.phase() == Some(SnapshotPhase::Succeeded)
        && !is_discovered(view)
        && view.place() != Place::Vanished
        && pin_is_older_than(view, scan.started)
        && view.recorded_unique_id() == Some(scan.unique_id)
        && recorded_at(view).is_some_and(|time| match move_after(view, scan.repository) {
            // Nothing but the copy, which is complete, brings such a backup to the new location.
            Some(_) => time <= scan.started,
            None => time + MIN_AGE < scan.started,
        })
        && !scan.in_flight.contains(id)
}

/// When the repository moved to its present location, if the Snapshot is older than that.
fn move_after(view: &SnapshotView, repository: &RepositoryView) -> Option<Timestamp> {
    let moved_at = repository.status.catalog.as_ref()?.moved_at?;
    (view.metadata.creation_timestamp.as_ref()?.0 < moved_at).then_some(moved_at)
}

/// Whether the backup was still running when its repository moved, so that the scan of the new location did not cover it.
pub(super) fn ran_during_move(view: &SnapshotView, repository: &RepositoryView) -> bool {
    move_after(view, repository).is_some_and(|moved_at| recorded_at(view) > Some(moved_at))
}

/// The latest time at which the snapshot was known to exist.
fn recorded_at(view: &SnapshotView) -> Option<Timestamp> {
    let status = view.status.as_ref()?;
    let reported = [conditions::READY.name, conditions::VANISHED.name];
    let reported = reported.iter().filter_map(|kind| {
        let condition = conditions::get(&status.conditions, kind)?;
        Some(condition.last_transition_time.0)
    });
    let ended = status.timing.as_ref().and_then(|t| t.end_time);
    let created = view.metadata.creation_timestamp.as_ref()?.0;
    reported.chain(ended).chain([created]).max()
}

/// Marks the Snapshots and returns the number skipped because of conflicts. Continues after a failed write
/// and returns the first error at the end.
pub async fn mark(
    ctx: &Context,
    view: &RepositoryView,
    missing: &[Arc<SnapshotView>],
) -> Result<usize, Error> {
    let event = if missing.len() <= MAX_EVENTS {
        VanishedEvent::Publish
    } else {
        VanishedEvent::Omit
    };
    let repository = view.key.to_string();
    let marks: Vec<_> = missing
        .iter()
        .map(|snapshot| {
            let message = message(snapshot, &repository);
            async move { mark_vanished(ctx, snapshot, &message, event, ctx.clock.now()).await }
        })
        .collect();

    let mut running = stream::iter(marks).buffer_unordered(CONCURRENCY);
    let mut reported = 0;
    let mut conflicts = 0;
    let mut failures = 0;
    let mut first_error = None;
    while let Some(marked) = running.next().await {
        match marked {
            Ok(()) => reported += 1,
            Err(Error::Conflict) => conflicts += 1,
            Err(Error::NotLeader) => return Err(Error::NotLeader),
            Err(error) => {
                failures += 1;
                first_error.get_or_insert(error);
            }
        }
        if failures >= MAX_FAILURES {
            break;
        }
    }
    drop(running);

    if reported > 0 && event == VanishedEvent::Omit {
        let note = format!(
            "{reported} backups are missing from the repository although their Snapshot objects were \
             not deleted. They are marked Vanished and no longer count for retention; nothing is \
             deleted as a result. Check whether the bucket was rolled back or emptied, is an outdated \
             copy, or another tool deletes from it."
        );
        ctx.events
            .warn(view, Reason::SnapshotVanished, &note, "CheckRepository")
            .await;
    }
    first_error.map_or(Ok(conflicts), Err)
}

fn message(snapshot: &SnapshotView, repository: &str) -> String {
    format!(
        "Snapshot {} was missing from a listing of {repository} although this object was not deleted. It no \
         longer counts for retention. Scan the repository again. If the backup is still missing, check whether another \
         tool has changed the bucket. If it is an outdated copy, point spec.backend at the original, and copy it \
         again before the next backup. If the data is permanently lost, delete this object.",
        snapshot.snapshot_id().unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::super::adopt::Inputs;
    use super::super::plan::Limits;
    use super::*;
    use crate::repository_state::journal::Entries;
    use holdfast_api::Repository;
    use holdfast_protocol::chunks::ListedSnapshot;
    use holdfast_protocol::work::SourceId;
    use serde_json::{Value, json};

    const STARTED: i64 = 1_000_000;
    const START: i64 = 500_000;

    type Edit = fn(&mut Value);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// A listed snapshot that started within the second `start`.
    fn listed(id: &str, path: &str, start: i64, uid: Option<&str>) -> ListedSnapshot {
        ListedSnapshot {
            snapshot_id: id.into(),
            source: SourceId {
                username: "p".into(),
                hostname: "a".into(),
                path: path.into(),
            },
            start_time: at(start) + SignedDuration::from_millis(250),
            end_time: None,
            size_bytes: None,
            stored_bytes: None,
            cluster: None,
            snapshot_uid: uid.map(str::to_owned),
            pinned: false,
            pin_is_ours: false,
            partial: false,
            metadata: Default::default(),
        }
    }

    /// A Snapshot with ID `x`, recorded long before the scan.
    fn recording(edit: impl FnOnce(&mut Value)) -> Arc<SnapshotView> {
        let mut value = json!({
            "metadata": {
                "name": "s", "namespace": "a", "uid": "uid-s",
                "creationTimestamp": at(START).to_string(),
                "labels": { "kopiur.home-operations.com/origin": "scheduled" },
            },
            "spec": { "policyRef": { "name": "p" } },
            "status": {
                "phase": "Succeeded", "origin": "scheduled",
                "snapshot": {
                    "kopiaSnapshotID": "x",
                    "identity": { "username": "p", "hostname": "a", "sourcePath": "/pvc/data" },
                },
                "timing": { "startTime": at(START).to_string(), "endTime": at(START + 60).to_string() },
                "resolved": { "uniqueId": "unique" },
                "conditions": [],
            },
        });
        edit(&mut value);
        Arc::new(serde_json::from_value(value).unwrap())
    }

    fn condition(kind: &str, status: &str, second: i64) -> Value {
        json!({
            "type": kind, "status": status, "reason": "R", "message": "",
            "lastTransitionTime": at(second).to_string(),
        })
    }

    fn is_missing(view: Arc<SnapshotView>, listing: &[ListedSnapshot], in_flight: &[&str]) -> bool {
        let object: Repository = serde_json::from_value(json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Repository",
            "metadata": { "name": "vault", "namespace": "a", "uid": "repo-uid" },
            "spec": {
                "engine": "Restic",
                "backend": { "filesystem": { "volume": { "pvc": { "name": "repo" } } } },
                "encryption": { "passwordSecretRef": { "name": "s" } },
            },
            "status": { "uniqueId": "unique", "phase": "Ready" },
        }))
        .unwrap();
        let repository = RepositoryView::namespaced(object);
        let snapshots = [view];
        let in_flight = in_flight.iter().map(|id| (*id).into()).collect();
        let scan = Scan {
            repository: &repository,
            unique_id: &"unique".into(),
            started: at(STARTED),
            listing,
            snapshots: &snapshots,
            binned: &[],
            in_flight: &in_flight,
            limits: Limits::default(),
            adoption: Inputs {
                repository: &repository,
                adopters: &[],
                journal: &Entries::default(),
                incomplete: false,
                has_bin: false,
                cluster: "here",
                now: at(STARTED),
            },
        };
        !missing(&scan).is_empty()
    }

    #[test]
    fn unlisted_snapshot_is_reported_even_if_the_listing_is_empty() {
        assert!(is_missing(recording(|_| {}), &[], &[]));
        let others = [
            listed("y", "/pvc/data", START + 1, Some("uid-s")),
            listed("z", "/pvc/other", START, None),
        ];
        assert!(
            is_missing(recording(|_| {}), &others, &["z"]),
            "a different start time, path or deleted ID does not match"
        );
    }

    #[test]
    fn snapshot_listed_under_any_id_is_not_reported() {
        let present = [listed("x", "/pvc/data", START, None)];
        assert!(!is_missing(recording(|_| {}), &present, &[]));
        let renamed = [listed("y", "/pvc/data", START, None)];
        assert!(!is_missing(recording(|_| {}), &renamed, &[]));
        // Without a start time, the UID tag identifies the snapshot.
        let unknown = || recording(|o| o["status"]["timing"]["startTime"] = Value::Null);
        let tagged = |uid| [listed("y", "/pvc/data", START + 1, Some(uid))];
        assert!(!is_missing(unknown(), &tagged("uid-s"), &[]));
        assert!(is_missing(unknown(), &tagged("uid-t"), &[]));
    }

    #[test]
    fn snapshot_in_a_recent_delete_job_is_not_reported() {
        assert!(!is_missing(recording(|_| {}), &[], &["x"]));
    }

    #[test]
    fn recently_recorded_snapshot_is_not_reported() {
        let margin = MIN_AGE.as_secs();
        for (second, missing) in [
            (STARTED + 60, false),
            (STARTED - margin, false),
            (STARTED - margin - 1, true),
        ] {
            let ready =
                |o: &mut Value| o["status"]["conditions"] = json!([condition("Ready", "True", second)]);
            assert_eq!(is_missing(recording(ready), &[], &[]), missing, "{second}");
            let back =
                |o: &mut Value| o["status"]["conditions"] = json!([condition("Vanished", "False", second)]);
            assert_eq!(is_missing(recording(back), &[], &[]), missing, "{second}");
            let created = |o: &mut Value| o["metadata"]["creationTimestamp"] = json!(at(second).to_string());
            assert_eq!(is_missing(recording(created), &[], &[]), missing, "{second}");
        }
        let unknown = |o: &mut Value| o["metadata"]["creationTimestamp"] = Value::Null;
        assert!(!is_missing(recording(unknown), &[], &[]), "unknown age");
    }

    #[test]
    fn only_unmarked_succeeded_snapshots_of_this_repository_are_reported() {
        let edits: [(&str, Edit); 10] = [
            ("being deleted", |o| {
                o["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
            }),
            ("elsewhere", |o| {
                o["status"]["resolved"]["uniqueId"] = json!("other")
            }),
            ("unknown repository", |o| o["status"]["resolved"] = Value::Null),
            ("running", |o| o["status"]["phase"] = json!("Running")),
            ("failed", |o| o["status"]["phase"] = json!("Failed")),
            ("without an id", |o| {
                o["status"]["snapshot"]["kopiaSnapshotID"] = json!("")
            }),
            ("discovered", |o| {
                o["metadata"]["labels"]["kopiur.home-operations.com/origin"] = json!("discovered");
                o["status"]["origin"] = json!("discovered");
            }),
            ("already marked", |o| {
                o["status"]["conditions"] = json!([condition("Vanished", "True", 1)])
            }),
            ("pin Job running", |o| {
                o["status"]["pin"] = json!({ "job": "s-pin" })
            }),
            ("pin read after the scan started", |o| {
                o["status"]["pin"] = json!({ "readAt": at(STARTED + 1).to_string() })
            }),
        ];
        for (case, edit) in edits {
            assert!(!is_missing(recording(edit), &[], &[]), "{case}");
        }
    }
}
