//! Marks Snapshots as `Vanished` when a backup reports that their data disappeared from the repository while
//! it ran (`docs/design/retention.md#vanished-snapshots`).
//!
//! This happens before the backup's own result is recorded, so a crash repeats it. Nothing is deleted. A
//! later repository scan clears the condition if the data is listed again.

use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::jobs::Output;
use crate::repository_state::snapshot_status::{VanishedEvent, mark_vanished};
use holdfast_core::history::Place;
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::work::short_id;
use jiff::Timestamp;
use std::sync::Arc;

/// Marks the Snapshots of the same policy that the backup of `view` reported as missing.
pub async fn report(
    ctx: &Context,
    view: &SnapshotView,
    output: &Output,
    now: Timestamp,
) -> Result<(), Error> {
    let Some(policy) = view.policy() else {
        return Ok(());
    };

    for missing in missing(view, output, &ctx.cache.snapshots_of_policy(&policy)) {
        let message = format!(
            "Snapshot data {} disappeared from the repository during backup {}, and Holdfast did not \
             delete it. It no longer counts toward retention. Check for another client or a kopia \
             retention policy that deletes from this repository. If the data is permanently lost, delete this \
             Snapshot.",
            missing.snapshot_id().unwrap_or_default(),
            view.key().name,
        );
        match mark_vanished(ctx, &missing, &message, VanishedEvent::Publish, now).await {
            // The backup result would be lost with its pod, whereas the next scan reports this again.
            Err(error) if error.is_rejection() => {
                tracing::error!(snapshot = %missing.key(), backup = %view.key(),
                    "cannot set the Vanished condition; recording the backup result anyway: {error}");
            }
            marked => marked?,
        }
    }
    Ok(())
}

/// Selects the Snapshots in the same repository whose IDs the backup reported as missing.
fn missing(view: &SnapshotView, output: &Output, others: &[Arc<SnapshotView>]) -> Vec<Arc<SnapshotView>> {
    let Output::Reported { outcome, .. } = output else {
        return Vec::new();
    };
    let OperationResult::BackedUp { vanished, .. } = &outcome.result else {
        return Vec::new();
    };

    let unique_id = view.recorded_unique_id();
    others
        .iter()
        .filter(|other| other.metadata.deletion_timestamp.is_none() && other.uid() != view.uid())
        .filter(|other| unique_id.is_some() && other.recorded_unique_id() == unique_id)
        .filter(|other| {
            let id = other.snapshot_id().map(|id| short_id(id));
            id.is_some_and(|id| vanished.iter().any(|missing| missing == id))
        })
        .filter(|other| other.place() != Place::Vanished)
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_protocol::outcome::Outcome;
    use serde_json::{Value, json};

    fn snapshot(name: &str, change: impl FnOnce(&mut Value)) -> Arc<SnapshotView> {
        let mut object = json!({
            "metadata": { "name": name, "namespace": "a", "uid": name },
            "spec": { "policyRef": { "name": "p" } },
            "status": {
                "snapshot": { "kopiaSnapshotID": format!("{name}-0123456789abcdef") },
                "resolved": { "uniqueId": "here" },
            },
        });
        change(&mut object);
        Arc::new(serde_json::from_value(object).unwrap())
    }

    fn output(vanished: &[&str]) -> Output {
        Output::Reported {
            outcome: Box::new(Outcome {
                version: holdfast_protocol::VERSION,
                unique_id: Some("here".into()),
                error: None,
                result: OperationResult::BackedUp {
                    taken: 1,
                    first: None,
                    vanished: vanished.iter().map(|id| (*id).to_owned()).collect(),
                },
            }),
            exit_ok: true,
        }
    }

    #[test]
    fn marks_only_active_snapshots_in_the_same_repository() {
        let run = snapshot("run", |_| {});
        let vanished = json!([{
            "type": "Vanished", "status": "True", "reason": "SnapshotVanished", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }]);
        let all = [
            snapshot("lost", |_| {}),
            snapshot("kept", |_| {}),
            snapshot("deleted", |o| {
                o["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
            }),
            snapshot("elsewhere", |o| {
                o["status"]["resolved"]["uniqueId"] = json!("there")
            }),
            snapshot("known", |o| o["status"]["conditions"] = vanished),
            Arc::clone(&run),
        ];
        let ids: Vec<String> = ["lost", "deleted", "elsewhere", "known", "run", "nobody"]
            .iter()
            .map(|name| short_id(&format!("{name}-0123456789abcdef")).to_owned())
            .collect();
        let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
        let names = |output: &Output| -> Vec<String> {
            missing(&run, output, &all)
                .iter()
                .map(|view| view.key().name)
                .collect()
        };
        assert_eq!(names(&output(&ids)), ["lost"]);
        assert!(names(&output(&[])).is_empty());
        assert!(names(&Output::Missing(crate::jobs::NoResult::NoPod)).is_empty());
    }
}
