//! Makes a failed backup one error, which stays the same while the backup is retried.

use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Snapshot, conditions as c};
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use crate::client::any_object::AnyObject;

/// The reasons that a Snapshot's `Ready` condition has while its attempts fail.
pub const ATTEMPT_REASONS: [Reason; 7] = [
    Reason::ApiRequestRejected,
    Reason::PodNotStarted,
    Reason::JobInterrupted,
    Reason::JobStalled,
    Reason::BackendUnreachable,
    Reason::CredentialsRefused,
    Reason::RepositoryFull,
];

/// The object's conditions as they are to be reported.
pub fn conditions(object: &AnyObject, now: Timestamp) -> Vec<Condition> {
    let mut list = object.conditions().to_vec();
    let Some(status) = object
        .get::<Snapshot>()
        .and_then(|snapshot| snapshot.status.as_ref())
    else {
        return list;
    };
    let mut report = |reason: Reason, message: &str, replaced: &[Reason]| {
        list.retain(|x| x.type_ != c::STALLED && replaced.iter().all(|reason| x.reason != *reason));
        c::set(&mut list, c::STALLED, true, reason, message, None, now);
    };
    if let Some(failure) = status.retried_failure() {
        let message = format!(
            "{}. The backup is being retried.",
            failure.message.trim_end_matches('.')
        );
        report(Reason::SnapshotFailed, &message, &ATTEMPT_REASONS);
    } else if let Some(failure) = &status.failure
        && failure.class == Reason::HookFailed
        && status.phase == Some(SnapshotPhase::Failed)
    {
        // An `afterSnapshot` hook may have failed too.
        let hooks = c::get(&status.conditions, c::HOOKS_SUCCEEDED).filter(|x| x.reason == Reason::HookFailed);
        let message = match hooks {
            Some(later) if !failure.message.contains(later.message.trim_end_matches('.')) => {
                format!("{} {}", failure.message, later.message)
            }
            Some(_) | None => failure.message.clone(),
        };
        report(
            Reason::HookFailed,
            &message,
            &[Reason::HookFailed, Reason::SnapshotFailed],
        );
    }
    list
}

#[cfg(test)]
mod tests {
    use crate::diagnosis::inventory::Inventory;
    use crate::diagnosis::inventory::tests::{condition, now};
    use crate::diagnosis::{Finding, Severity, checks};
    use serde_json::{Value, json};

    /// The errors of a policy whose backup on day 2 has these status fields, and which has a good backup on `good_day`.
    fn errors(status: &Value, good_day: u8) -> Vec<Finding> {
        let mut inventory = Inventory::default();
        inventory.insert_policy(&["db"]);
        inventory.insert_backup("db", good_day, true);
        inventory.insert_backup("db", 2, false);
        let backup = inventory.objects.last_mut().unwrap();
        backup.edit(|backup| json_patch::merge(&mut backup["status"], status));
        let mut found = checks::all(&inventory, "ops", now());
        found.retain(|finding| finding.severity == Severity::Error);
        found
    }

    #[test]
    fn retried_backup_is_one_error_until_a_backup_succeeds() {
        let cause = "failed quota: q: must specify limits.cpu for: mover.";
        let interrupted = json!({
            "jobUid": "j", "attempts": 1, "nextAttemptAt": now(),
            "failure": { "kopiaErrorClass": "PodNotStarted", "message": cause },
        });
        for (phase, reason) in [
            ("Pending", "PodNotStarted"),
            ("Running", "Running"),
            ("Running", "ApiRequestRejected"),
        ] {
            let conditions = [condition("Ready", "False", reason, "")];
            let status = json!({ "phase": phase, "interrupted": interrupted, "conditions": conditions });
            let found = errors(&status, 1);
            assert_eq!(found.len(), 1, "{found:?}");
            assert_eq!(found[0].reason, "SnapshotFailed");
            assert!(found[0].commands[0].contains("moverDefaults"), "{found:?}");
            assert!(errors(&status, 3).is_empty());
        }
    }

    #[test]
    fn failed_hook_is_one_error_with_its_output() {
        let before = r#"Hook beforeSnapshot[0] failed in pod db: exit code 1, stderr "locked"."#;
        let after = "Hook afterSnapshot[0] failed in pod db: exit code 2, no output.";
        for (last, expected) in [(before, before.to_owned()), (after, format!("{before} {after}"))] {
            let status = json!({
                "failure": { "kopiaErrorClass": "HookFailed", "message": before },
                "conditions": [
                    condition("Ready", "False", "SnapshotFailed", before),
                    condition("Stalled", "True", "SnapshotFailed", before),
                    condition("HooksSucceeded", "False", "HookFailed", last),
                ],
            });
            let found = errors(&status, 1);
            assert_eq!(found.len(), 1, "{found:?}");
            assert_eq!(
                (found[0].reason.as_str(), &found[0].message),
                ("HookFailed", &expected)
            );
        }
    }
}
