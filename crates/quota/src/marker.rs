//! Detects the loss of Artifact objects, which record the backup data charged to each namespace's quota, by
//! keeping their count in the `holdfast-ledger` ConfigMap (`docs/design/quota.md#startup`).
//!
//! If a new leader finds fewer Artifacts than the ConfigMap records, it emits a Warning event and a metric.
//! Existing Backups are recorded again, but the data of deleted Backups no longer counts against any quota.
//! The ConfigMap is namespaced and Artifacts are cluster-scoped, so they are unlikely to be lost together.

use super::QuotaContext;
use crate::ledger::Startup;
use holdfast_api::names;
use holdfast_core::reasons::Reason;
use holdfast_runtime::Error;
use holdfast_runtime::events::reference_of_kind;
use holdfast_runtime::store::{Key, Record, Store};
use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference};
use kube::runtime::events::EventType;
use serde::{Deserialize, Serialize};

/// The contents of the marker ConfigMap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RecordCounts {
    /// Total number of records.
    pub records: u64,
    /// Records excluding running backups.
    pub artifacts: u64,
    /// Records of a first start that exist only in memory. The other counts exclude them.
    pub unwritten: u64,
}

impl Record for RecordCounts {
    const KIND: &'static str = "ledger";
    const VERSION: u32 = 1;
}

impl RecordCounts {
    /// The ledger's current counts.
    #[must_use]
    pub fn of(ctx: &QuotaContext) -> Self {
        let number = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        ctx.ledger.read_with_unwritten(|ledger, unwritten| Self {
            records: number(ledger.len().saturating_sub(unwritten)),
            artifacts: number(ledger.artifacts().saturating_sub(unwritten)),
            unwritten: number(unwritten),
        })
    }

    /// Whether the marker must be updated immediately: the ledger became empty or non-empty, a first start
    /// began or ended, or a legitimate removal could later be mistaken for a loss.
    #[must_use]
    pub fn is_urgent(self, stored: Option<Self>) -> bool {
        stored.is_none_or(|stored| {
            (stored.records == 0) != (self.records == 0)
                || (stored.unwritten == 0) != (self.unwritten == 0)
                || self.artifacts < stored.artifacts
        })
    }
}

/// The result of comparing the marker with the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Integrity {
    /// No marker exists.
    FirstStart,
    /// The previous leader stopped during a first start, before it had written every record.
    Interrupted,
    /// No record is missing.
    Intact,
    /// Some records are missing.
    PartlyLost {
        /// Number of missing records.
        missing: u64,
    },
    /// All records are missing.
    Lost {
        /// The last stored record count.
        records: u64,
    },
}

impl Integrity {
    /// Whether the Backups that predate quota accounting still have to be recorded.
    #[must_use]
    pub fn startup(self) -> Startup {
        match self {
            Self::FirstStart | Self::Interrupted => Startup::First,
            Self::Intact | Self::PartlyLost { .. } | Self::Lost { .. } => Startup::Subsequent,
        }
    }
}

fn evaluate(marker: Option<RecordCounts>, now: RecordCounts) -> Integrity {
    let Some(before) = marker else {
        return Integrity::FirstStart;
    };
    if before.records > 0 && now.records == 0 {
        return Integrity::Lost {
            records: before.records,
        };
    }

    let missing = before.artifacts.saturating_sub(now.artifacts);
    if missing > 0 {
        Integrity::PartlyLost { missing }
    } else if before.unwritten > 0 && now.unwritten == 0 {
        Integrity::Interrupted
    } else {
        Integrity::Intact
    }
}

fn store(ctx: &QuotaContext) -> Store<RecordCounts> {
    Store::new(&ctx.client, &ctx.writer, &ctx.settings.namespace, &ctx.clock)
}

/// Compares the marker with the ledger and reports losses. Must succeed before any record is written.
pub async fn compare(ctx: &QuotaContext) -> Result<Integrity, Error> {
    let marker = store(ctx).get(&Key::default()).await?;
    let counts = marker.as_ref().map(|marker| marker.value);
    let now = RecordCounts::of(ctx);
    let integrity = evaluate(counts, now);

    let uid = marker.and_then(|marker| marker.metadata.uid);
    match integrity {
        Integrity::FirstStart | Integrity::Intact => {}
        Integrity::Interrupted => {
            let note = "Holdfast stopped before it had created a quota record (Artifact) for every \
                existing Backup, and continues now. Backups that had no record and were deleted in the \
                meantime do not count against the backup quota. Configure a BackupStore to charge any \
                data they left";
            report_loss(ctx, uid, note).await;
        }
        Integrity::PartlyLost { missing } => {
            let note = format!(
                "{missing} quota records (Artifact objects) were deleted while Holdfast had no leader, so \
                 backup quota usage may be too low. Existing Backups are counted again, but data left by \
                 deleted Backups is not. Check the audit log for deletions of artifacts; routine cleanup \
                 just before the last leader stopped can also cause this warning"
            );
            ctx.metrics.quota.missing(missing);
            report_loss(ctx, uid, &note).await;
            store_counts(ctx, now).await?;
        }
        Integrity::Lost { records } => {
            let note = format!(
                "All {records} quota records (Artifact objects) were lost, so backup quota usage may be \
                 too low. Existing Backups are counted again, but data left by deleted Backups is not. \
                 Check the audit log for deletions of artifacts or their CRD"
            );
            ctx.metrics.quota.rebuilt();
            report_loss(ctx, uid, &note).await;

            let reset = RecordCounts {
                unwritten: counts.map_or(0, |counts| counts.unwritten),
                ..RecordCounts::default()
            };
            store_counts(ctx, reset).await?;
        }
    }

    Ok(integrity)
}

async fn report_loss(ctx: &QuotaContext, uid: Option<String>, note: &str) {
    tracing::error!("{note}");

    let regarding = ObjectReference {
        name: Some(names::LEDGER_MARKER.to_owned()),
        namespace: Some(ctx.settings.namespace.clone()),
        uid,
        ..reference_of_kind::<ConfigMap>()
    };
    ctx.events
        .publish(
            &regarding,
            EventType::Warning,
            Reason::LedgerIncomplete,
            note,
            "CountRecords",
        )
        .await;
}

/// Stores the record counts in the marker.
pub async fn store_counts(ctx: &QuotaContext, counts: RecordCounts) -> Result<(), Error> {
    let store = store(ctx);
    let key = Key::default();
    let previous = store.get(&key).await?;
    store.put(&key, previous.as_ref(), &counts).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(records: u64, artifacts: u64) -> RecordCounts {
        RecordCounts {
            records,
            artifacts,
            unwritten: 0,
        }
    }

    #[test]
    fn marker_has_its_documented_name() {
        assert_eq!(Key::default().config_map::<RecordCounts>(), names::LEDGER_MARKER);
    }

    #[test]
    fn only_non_empty_ledger_can_be_lost() {
        assert_eq!(evaluate(None, counts(0, 0)), Integrity::FirstStart);
        assert_eq!(evaluate(None, counts(5, 5)), Integrity::FirstStart);
        assert_eq!(evaluate(Some(counts(0, 0)), counts(0, 0)), Integrity::Intact);
        assert_eq!(
            evaluate(Some(counts(7, 7)), counts(0, 0)),
            Integrity::Lost { records: 7 }
        );
    }

    #[test]
    fn missing_artifacts_are_reported_but_finished_runs_are_not() {
        assert_eq!(
            evaluate(Some(counts(7, 7)), counts(3, 3)),
            Integrity::PartlyLost { missing: 4 }
        );
        assert_eq!(
            evaluate(Some(counts(7, 3)), counts(3, 3)),
            Integrity::Intact,
            "four runs ended"
        );
        assert_eq!(evaluate(Some(counts(3, 3)), counts(9, 5)), Integrity::Intact);
        assert_eq!(
            evaluate(Some(counts(9, 3)), counts(9, 2)),
            Integrity::PartlyLost { missing: 1 }
        );
    }

    #[test]
    fn legitimate_removal_updates_marker_immediately() {
        assert!(counts(3, 3).is_urgent(None));
        assert!(counts(3, 2).is_urgent(Some(counts(3, 3))));
        assert!(counts(1, 0).is_urgent(Some(counts(0, 0))));
        assert!(!counts(2, 3).is_urgent(Some(counts(3, 3))), "a run ended");
        assert!(!counts(9, 9).is_urgent(Some(counts(3, 3))));
    }
}
