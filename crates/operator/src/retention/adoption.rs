//! Requests a repository scan when a SnapshotPolicy may have existing snapshots to adopt. The scan performs
//! the adoption.
//!
//! A policy requests one scan per identity and repository. The request is recorded in the policy's status
//! last, so a crash can repeat a scan but never lose one.

use crate::cache::keys::{self, ObjectKey};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::identity::source;
use crate::repository_state::adoption::{self, Outcome, is_overdue};
use crate::repository_state::{access, scan};
use crate::targets;
use holdfast_api::SnapshotPolicy;
use holdfast_api::shared::AdoptionMode;
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::work::SourceId;
use jiff::Timestamp;
use kube::runtime::events::EventType;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Action {
    /// No change.
    Nothing,
    /// Request a scan and record this source.
    Scan(String),
    /// Clear the record, because adoption is disabled.
    Forget,
}

/// One entry of `status.adoption.initialScanTargets`.
fn describe(source: &SourceId, unique_id: &RepositoryId) -> String {
    format!(
        "{}@{}:{} in {unique_id}",
        source.username, source.hostname, source.path
    )
}

fn decide(policy: &SnapshotPolicy, source: Option<&SourceId>, repository: &RepositoryView) -> Action {
    let adoption = policy.status.as_ref().and_then(|s| s.adoption.as_ref());
    let known = adoption.map_or(&[][..], |adoption| &adoption.initial_scan_targets);
    if adoption::mode(policy, repository) != AdoptionMode::Adopt {
        let skipped = adoption.and_then(|adoption| adoption.skipped_by_retention);
        return if !known.is_empty() || skipped.is_some() {
            Action::Forget
        } else {
            Action::Nothing
        };
    }

    let catalog = repository.status.catalog.as_ref();
    if catalog.is_none_or(|catalog| catalog.last_refresh_at.is_none()) {
        // The repository's first scan will consider this policy anyway.
        return Action::Nothing;
    }
    let Some((source, unique_id)) = source.zip(repository.unique_id()) else {
        return Action::Nothing;
    };

    let wanted = describe(source, unique_id);
    if known.contains(&wanted) {
        Action::Nothing
    } else {
        // The last scan's counts prove nothing: another namespace can have the Snapshots of this identity.
        Action::Scan(wanted)
    }
}

/// Makes the policy request its scans again, as if it were new. Returns whether its status was updated.
pub async fn forget_scans(ctx: &Context, policy: &SnapshotPolicy) -> Result<bool, Error> {
    let adoption = policy.status.as_ref().and_then(|status| status.adoption.as_ref());
    if adoption.is_none_or(|adoption| adoption.initial_scan_targets.is_empty()) {
        return Ok(false);
    }

    let patch = json!({ "adoption": { "initialScanTargets": null } });
    ctx.writer.update_status(policy, patch).await?;
    Ok(true)
}

/// Requests a scan if necessary. Returns whether the policy's status was updated.
pub async fn request_scan(
    ctx: &Context,
    key: &ObjectKey,
    policy: &Arc<SnapshotPolicy>,
    now: Timestamp,
) -> Result<bool, Error> {
    let mut repositories: Vec<_> = keys::repositories(policy)
        .filter_map(|key| ctx.cache.repository(&key))
        .collect();
    if is_abandoned(policy, &repositories, now) {
        // Some snapshots may have been adopted.
        adoption::finish(ctx, key, None, Outcome::Created).await?;
        return Ok(true);
    }

    repositories.retain(|view| access::check_namespace(&ctx.cache, view, &key.namespace).is_ok());
    if is_overdue(policy, now) {
        // The scan that paused retention did not finish. A new scan will resume it.
        for repository in &repositories {
            scan::request(ctx, repository, now).await?;
        }
    }
    if !holdfast_api::validate::policy(&policy.spec).is_empty() {
        return Ok(false);
    }

    let mut actions = Vec::new();
    let mut initial_scan_targets = Vec::new();
    let mut to_scan = BTreeMap::new();
    for target in targets::of(&ctx.cache, policy) {
        let Some(repository) = repositories
            .iter()
            .find(|r| Some(&r.key) == target.repository_key().as_ref())
        else {
            continue;
        };

        let source = source(&ctx.cache, key, &target);
        let action = decide(policy, source.as_ref(), repository);
        if matches!(action, Action::Scan(_)) {
            to_scan.insert(&repository.key, repository);
        }
        if adoption::mode(policy, repository) == AdoptionMode::Adopt
            && let Some(source) = &source
            && let Some(unique_id) = repository.unique_id()
        {
            initial_scan_targets.push(describe(source, unique_id));
        }
        actions.push(action);
    }

    for repository in to_scan.into_values() {
        scan::request(ctx, repository, now).await?;
        publish_request(ctx, policy, repository).await;
    }

    let patch = if actions.iter().any(|a| matches!(a, Action::Scan(_))) {
        json!({ "adoption": { "initialScanTargets": initial_scan_targets } })
    } else if !actions.is_empty() && actions.iter().all(|a| *a == Action::Forget) {
        json!({ "adoption": { "initialScanTargets": null, "skippedByRetention": null } })
    } else {
        return Ok(false);
    };
    ctx.writer.update_status(&**policy, patch).await?;
    Ok(true)
}

async fn publish_request(ctx: &Context, policy: &SnapshotPolicy, repository: &RepositoryView) {
    let note = format!(
        "Requested a scan of {} to find backups that this policy may adopt.",
        repository.key
    );
    ctx.events
        .publish(
            policy,
            EventType::Normal,
            Reason::AdoptionScanRequested,
            &note,
            "AwaitCatalogScan",
        )
        .await;
}

/// Whether the scan that started an adoption has stopped without finishing it.
fn is_abandoned(policy: &SnapshotPolicy, repositories: &[Arc<RepositoryView>], now: Timestamp) -> bool {
    let is_scanning = repositories.iter().any(|repository| {
        let catalog = repository.status.catalog.as_ref();
        catalog.is_some_and(|catalog| catalog.progress.is_some())
    });

    // A scan that reports progress gets twice as long. The progress field may be left over from a crash.
    if is_scanning {
        is_overdue(policy, now - adoption::TIMEOUT)
    } else {
        is_overdue(policy, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::SignedDuration;
    use serde_json::{Value, json};

    fn policy(adoption: Value, initial_scan_targets: &[&str]) -> SnapshotPolicy {
        serde_json::from_value(json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
            "metadata": { "name": "p", "namespace": "a" },
            "spec": {
                "repository": { "name": "r" }, "sources": [{ "pvc": { "name": "data" } }], "adoption": adoption,
            },
            "status": { "adoption": { "initialScanTargets": initial_scan_targets } },
        }))
        .unwrap()
    }

    fn repository(adoption: Value, catalog: Value) -> RepositoryView {
        RepositoryView::namespaced(
            serde_json::from_value(json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Repository",
                "metadata": { "name": "r", "namespace": "a" },
                "spec": {
                    "engine": "Restic",
                    "backend": { "filesystem": { "volume": { "pvc": { "name": "repo" } } } },
                    "encryption": { "passwordSecretRef": { "name": "s" } },
                    "catalog": { "adoption": adoption },
                },
                "status": { "uniqueId": "id", "phase": "Ready", "catalog": catalog },
            }))
            .unwrap(),
        )
    }

    /// Decides for a policy that backs up `/pvc/data` as `p@a`.
    fn decide(policy: &SnapshotPolicy, repository: &RepositoryView) -> Action {
        let source = SourceId {
            username: "p".into(),
            hostname: "a".into(),
            path: "/pvc/data".into(),
        };
        super::decide(policy, Some(&source), repository)
    }

    const WANTED: &str = "p@a:/pvc/data in id";
    const AT: &str = "2026-01-01T00:00:00Z";

    #[test]
    fn scan_is_requested_once_for_each_identity() {
        let scanned = repository(
            Value::Null,
            json!({ "lastRefreshAt": AT, "discoveredBackupCount": 0 }),
        );
        let new = policy(Value::Null, &[]);
        assert_eq!(decide(&new, &scanned), Action::Scan(WANTED.into()));
        let requested = policy(Value::Null, &[WANTED]);
        assert_eq!(decide(&requested, &scanned), Action::Nothing);
        let moved = policy(Value::Null, &["p@a:/pvc/other in id"]);
        assert_eq!(decide(&moved, &scanned), Action::Scan(WANTED.into()));

        let never = repository(Value::Null, json!({ "discoveredBackupCount": 3 }));
        assert_eq!(decide(&new, &never), Action::Nothing, "the first scan finds it");
    }

    #[test]
    fn adoption_is_overdue_after_an_hour() {
        let mut adopting = policy(Value::Null, &[]);
        let now: Timestamp = AT.parse().unwrap();
        assert!(!is_overdue(&adopting, now));
        let since = |minutes| now - SignedDuration::from_mins(minutes);
        for (minutes, left) in [(1, false), (59, false), (60, true), (600, true)] {
            let status = json!({ "adoption": { "inProgressSince": since(minutes).to_string() } });
            adopting.status = serde_json::from_value(status).unwrap();
            assert_eq!(is_overdue(&adopting, now), left, "{minutes}");
        }
    }

    #[test]
    fn disabling_adoption_clears_the_request() {
        let left = json!({ "lastRefreshAt": AT, "discoveredBackupCount": 3 });
        for (policy_mode, repository_mode, adopts) in [
            (Value::Null, Value::Null, true),
            (Value::Null, json!("Ignore"), false),
            (json!("Adopt"), json!("Ignore"), true),
            (json!("Ignore"), json!("Adopt"), false),
            (json!("Ignore"), Value::Null, false),
        ] {
            let repository = repository(repository_mode, left.clone());
            let new = decide(&policy(policy_mode.clone(), &[]), &repository);
            assert_eq!(new != Action::Nothing, adopts, "{policy_mode}");
            let requested = decide(&policy(policy_mode.clone(), &[WANTED]), &repository);
            assert_eq!(requested == Action::Forget, !adopts);
            let mut skipping = policy(policy_mode, &[]);
            let status = json!({ "adoption": { "skippedByRetention": 7 } });
            skipping.status = serde_json::from_value(status).unwrap();
            assert_eq!(decide(&skipping, &repository) == Action::Forget, !adopts);
        }
    }
}
