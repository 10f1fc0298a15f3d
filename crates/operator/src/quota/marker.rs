//! Detects lost Artifact objects by keeping their count in the `holdfast-ledger` ConfigMap (`docs/design.md`
//! 4.1).
//!
//! If a new leader finds fewer Artifacts than the ConfigMap records, it emits a Warning event and a metric.
//! Existing Backups are recorded again, but the data of deleted Backups no longer counts against any quota.
//! The ConfigMap is namespaced and Artifacts are cluster-scoped, so they are unlikely to be lost together.

use super::Account;
use crate::context::Error;
use holdfast_api::names;
use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference};
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::events::EventType;
use serde_json::json;

const RECORDS: &str = "records";
/// The key for the record count excluding running backups.
const ARTIFACTS: &str = "artifacts";
const REBUILT_AT: &str = "ledgerRebuiltAt";

/// Number of records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counted {
    /// Total number of records.
    pub records: u64,
    /// Records excluding running backups; `None` in markers written by an older version.
    pub artifacts: Option<u64>,
}

impl Counted {
    /// The ledger's current counts.
    #[must_use]
    pub fn of(account: &Account) -> Self {
        let number = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        account.book.read(|ledger| Self {
            records: number(ledger.len()),
            artifacts: Some(number(ledger.artifacts())),
        })
    }

    /// Whether the marker must be updated immediately: the ledger became empty or non-empty, or a legitimate
    /// removal could later be mistaken for a loss.
    #[must_use]
    pub fn is_urgent(self, noted: Option<Self>) -> bool {
        noted.is_none_or(|noted| {
            (noted.records == 0) != (self.records == 0) || self.artifacts < noted.artifacts
        })
    }
}

/// The result of comparing the marker with the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// No marker exists.
    FirstStart,
    /// No record is missing.
    Known,
    /// Some records are missing.
    Fewer {
        /// Number of missing records.
        missing: u64,
    },
    /// All records are missing.
    Lost {
        /// The last stored record count.
        records: u64,
    },
}

fn judge(marker: Option<Counted>, now: Counted) -> Found {
    let Some(before) = marker else {
        return Found::FirstStart;
    };
    if before.records > 0 && now.records == 0 {
        return Found::Lost {
            records: before.records,
        };
    }
    let missing = before
        .artifacts
        .unwrap_or(0)
        .saturating_sub(now.artifacts.unwrap_or(u64::MAX));
    if missing > 0 {
        Found::Fewer { missing }
    } else {
        Found::Known
    }
}

fn api(account: &Account) -> Api<ConfigMap> {
    Api::namespaced(account.client.clone(), &account.settings.namespace)
}

/// Compares the marker with the ledger and reports losses. Must succeed before any record is written.
pub async fn compare(account: &Account) -> Result<Found, Error> {
    let marker = api(account).get_opt(names::LEDGER_MARKER).await?;
    let counted = marker.as_ref().map(|marker| {
        let noted = |key: &str| marker.data.as_ref()?.get(key)?.parse().ok();
        Counted {
            records: noted(RECORDS).unwrap_or_default(),
            artifacts: noted(ARTIFACTS),
        }
    });
    let now = Counted::of(account);
    let found = judge(counted, now);
    let uid = marker.and_then(|marker| marker.metadata.uid);
    match found {
        Found::FirstStart | Found::Known => {}
        Found::Fewer { missing } => {
            let note = format!(
                "{missing} Artifact objects were deleted while Holdfast had no leader, so backup \
                 quota usage may be too low. Existing Backups are counted again, but data left by \
                 deleted Backups is not. Check the audit log for deletions of artifacts; routine \
                 cleanup just before the last leader stopped can also cause this warning"
            );
            account.metrics.quota.missing(missing);
            say(account, uid, "RecordsMissing", &note).await;
            note_counted(account, now).await?;
        }
        Found::Lost { records } => {
            let note = format!(
                "All {records} Artifact objects were lost, so backup quota usage may be too low. \
                 Existing Backups are counted again, but data left by deleted Backups is not. Check \
                 the audit log for deletions of artifacts or their CRD"
            );
            account.metrics.quota.rebuilt();
            say(account, uid, "LedgerRebuilt", &note).await;
            let at = account.clock.now().to_string();
            write(account, json!({ RECORDS: "0", ARTIFACTS: "0", REBUILT_AT: at })).await?;
        }
    }
    Ok(found)
}

async fn say(account: &Account, uid: Option<String>, reason: &str, note: &str) {
    tracing::error!(reason, "{note}");
    let about = ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("ConfigMap".to_owned()),
        name: Some(names::LEDGER_MARKER.to_owned()),
        namespace: Some(account.settings.namespace.clone()),
        uid,
        ..ObjectReference::default()
    };
    let _ = account
        .events
        .publish(&about, EventType::Warning, reason, note, "CountRecords")
        .await;
}

/// Stores the record counts in the marker.
pub async fn note_counted(account: &Account, counted: Counted) -> Result<(), Error> {
    let artifacts = counted.artifacts.unwrap_or_default().to_string();
    write(
        account,
        json!({ RECORDS: counted.records.to_string(), ARTIFACTS: artifacts }),
    )
    .await
}

async fn write(account: &Account, data: serde_json::Value) -> Result<(), Error> {
    account.leadership.guard()?;
    let patch = json!({
        "metadata": { "labels": { names::MANAGED_BY_LABEL: names::MANAGED_BY } },
        "data": data,
    });
    let params = PatchParams {
        field_manager: Some(names::FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    };
    let written = api(account)
        .patch(names::LEDGER_MARKER, &params, &Patch::Merge(&patch))
        .await;
    match written {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 404 => {
            let mut object = patch;
            object["metadata"]["name"] = json!(names::LEDGER_MARKER);
            let object: ConfigMap = serde_json::from_value(object).unwrap_or_default();
            api(account)
                .create(&kube::api::PostParams::default(), &object)
                .await?;
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(records: u64, artifacts: u64) -> Counted {
        Counted {
            records,
            artifacts: Some(artifacts),
        }
    }

    #[test]
    fn only_non_empty_ledger_can_be_lost() {
        assert_eq!(judge(None, counted(0, 0)), Found::FirstStart);
        assert_eq!(judge(None, counted(5, 5)), Found::FirstStart);
        assert_eq!(judge(Some(counted(0, 0)), counted(0, 0)), Found::Known);
        assert_eq!(
            judge(Some(counted(7, 7)), counted(0, 0)),
            Found::Lost { records: 7 }
        );
    }

    #[test]
    fn missing_artifacts_are_reported_but_finished_runs_are_not() {
        assert_eq!(
            judge(Some(counted(7, 7)), counted(3, 3)),
            Found::Fewer { missing: 4 }
        );
        assert_eq!(
            judge(Some(counted(7, 3)), counted(3, 3)),
            Found::Known,
            "four runs ended"
        );
        assert_eq!(judge(Some(counted(3, 3)), counted(9, 5)), Found::Known);
        assert_eq!(
            judge(Some(counted(9, 3)), counted(9, 2)),
            Found::Fewer { missing: 1 }
        );
        let older = Counted {
            records: 7,
            artifacts: None,
        };
        assert_eq!(
            judge(Some(older), counted(3, 3)),
            Found::Known,
            "an older marker has no artifact count"
        );
    }

    #[test]
    fn legitimate_removal_updates_marker_immediately() {
        assert!(counted(3, 3).is_urgent(None));
        assert!(counted(3, 2).is_urgent(Some(counted(3, 3))));
        assert!(counted(1, 0).is_urgent(Some(counted(0, 0))));
        assert!(!counted(2, 3).is_urgent(Some(counted(3, 3))), "a run ended");
        assert!(!counted(9, 9).is_urgent(Some(counted(3, 3))));
    }
}
