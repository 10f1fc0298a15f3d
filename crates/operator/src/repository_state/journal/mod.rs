//! The journal records the deletion policy and pin of each Snapshot object that was deleted while its data was retained,
//! so that a SnapshotPolicy that later adopts the data cannot weaken them
//! (`docs/design/retention.md#journal-of-retained-snapshots`).
//!
//! The deletion controller calls [`record`] before it removes a finalizer, and repository scans read a [`Journal`].
//! The journal also has what would otherwise be lost with other objects: a deleted policy's exemptions, the pin of a
//! discovered Snapshot, the cause in a lost entry of the recycle bin, and that a backup was deleted by a user or has failed.
//! Entries are stored in ConfigMaps. If a write failed (noted in the repository's Lease) or a ConfigMap named in the
//! repository's status is missing, the journal is incomplete and nothing is adopted, until a user accepts the loss or
//! every snapshot has an object again.

mod entry;
mod store;

pub use entry::{Entries, Entry, fingerprint, fingerprint_of, stricter};
pub use store::{NewEntry, WriteReport, amend, record};

use super::lease::DeletionLease;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use entry::SnapshotSet;
use holdfast_api::approval::{Approval, time_value};
use holdfast_api::conditions::{self, ConditionStatus, JOURNAL_INCOMPLETE};
use holdfast_api::repository::RepositoryStatus;
use holdfast_core::reasons::Reason;
use holdfast_protocol::chunks::ListedSnapshot;
use jiff::{SignedDuration, Timestamp};

/// Message for entries that could not be written.
pub const WRITE_FAILED: &str = "Adoption of existing backups is paused: Snapshots were deleted with their data \
    retained, but their deletion policy and pin could not be saved in the holdfast-journal-* ConfigMaps. The operator's log \
    has the cause, such as a ResourceQuota or admission webhook that rejects ConfigMaps in its namespace.";
const LOST: &str = "Adoption of existing backups is paused: holdfast-journal-* ConfigMaps in the operator's \
    namespace, which store the deletion policy and pin of retained backups, were deleted or lost their \
    label. Restore them and request a scan by changing the repository's catalog-scan-requested-at \
    annotation.";

/// A repository's journal as read by one scan.
pub struct Journal<'a> {
    /// The stored entries.
    pub entries: Entries,
    repository: &'a RepositoryView,
    /// The repository's condition reports a gap that no user has accepted.
    reported: bool,
    /// Time of the last failed write that no user has accepted.
    write_failed: Option<Timestamp>,
    /// A ConfigMap is missing.
    lost: bool,
    /// A user has accepted all gaps before this time.
    accepted_until: Option<Timestamp>,
}

impl<'a> Journal<'a> {
    /// Reads the journal. The list of ConfigMaps is read before the ConfigMaps, so that a new one does not seem lost.
    pub async fn load(ctx: &Context, repository: &'a RepositoryView) -> Result<Self, Error> {
        let unique_id = repository.unique_id().unwrap_or_default();
        let latest = super::status::read(ctx, &repository.key).await?;
        let write_failed = DeletionLease::read(ctx, unique_id).await?.journal_gap();
        let entries = store::load(ctx, unique_id).await?;

        let latest = latest.as_ref();
        let found = entries.names();
        let catalog = latest.and_then(|view| view.status.catalog.as_ref());
        let since = latest.and_then(|view| incomplete_since(&view.status));
        let token = latest.and_then(|view| Approval::IncompleteJournal.value(&view.metadata));
        let accepted = since.filter(|since| token == Some(&time_value(*since)));
        // Condition times are truncated to seconds.
        let accepted_until = accepted.map(|at| at + SignedDuration::from_secs(1));

        Ok(Self {
            entries,
            repository,
            reported: latest.is_none() || (since.is_some() && accepted.is_none()),
            write_failed: write_failed.filter(|at| accepted_until.is_none_or(|until| *at >= until)),
            lost: catalog.is_some_and(|c| c.journal_config_maps.iter().any(|name| !found.contains(name))),
            accepted_until,
        })
    }

    /// Whether entries may be missing.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        self.reported || self.write_failed.is_some() || self.lost
    }

    /// Removes the entries of snapshots that one of `objects` records again or that have been unlisted for a day.
    pub async fn expire(
        &self,
        ctx: &Context,
        started: Timestamp,
        listing: &[ListedSnapshot],
        objects: &[&SnapshotView],
    ) -> Result<(), Error> {
        let listed = SnapshotSet::listed(listing);
        let recorded = SnapshotSet::recorded(objects.iter().copied());
        store::expire(ctx, &self.entries.shards, &listed, &recorded, started).await?;
        // A snapshot from an unknown repository may exist elsewhere, so it always counts as listed.
        let unknown = &self.entries.unknown;
        store::expire(ctx, unknown, &SnapshotSet::all_keys(unknown), &recorded, started).await
    }

    /// Updates the repository's status. `all_recorded_at` is the scan's start time if every snapshot has an object.
    pub fn report(&self, status: &mut RepositoryStatus, all_recorded_at: Option<Timestamp>, now: Timestamp) {
        let found = self.entries.names();
        if self.lost {
            set_incomplete(status, self.repository, LOST, now);
            let tracked = &mut status.catalog.get_or_insert_default().journal_config_maps;
            tracked.retain(|name| found.contains(name));
        } else if !self.reported
            && let Some(at) = self.write_failed
        {
            report_write_failure(status, self.repository, at);
        } else if let Some(until) = self.accepted_until {
            let message = "A user accepted that the record of retained backups is incomplete.";
            set_complete(status, Reason::Acknowledged, message, until, now);
        }

        if let Some(until) = all_recorded_at {
            let message = "Every backup in the repository has a Snapshot object.";
            set_complete(status, Reason::AsExpected, message, until, now);
        }
        track(status, &found);
    }

    /// Clears a resolved write failure from the Lease. Call after the status from [`Self::report`] is stored.
    pub async fn clear_gap(&self, ctx: &Context, all_recorded_at: Option<Timestamp>) -> Result<(), Error> {
        let Some(until) = self.accepted_until.max(all_recorded_at) else {
            return Ok(());
        };

        let mut lease = DeletionLease::read(ctx, self.repository.unique_id().unwrap_or_default()).await?;
        if lease.journal_gap().is_none_or(|at| at >= until) {
            return Ok(());
        }
        match lease.set_journal_gap(ctx, None).await {
            // The next scan retries.
            Err(Error::Conflict) => Ok(()),
            result => result,
        }
    }
}

/// Adds ConfigMap names to the repository's status, so that their loss is detected.
pub fn track(status: &mut RepositoryStatus, config_maps: &[String]) {
    let tracked = &mut status.catalog.get_or_insert_default().journal_config_maps;
    tracked.extend_from_slice(config_maps);
    tracked.sort();
    tracked.dedup();
}

/// Sets the repository's condition for an entry that could not be written at `at`.
pub fn report_write_failure(status: &mut RepositoryStatus, view: &RepositoryView, at: Timestamp) {
    set_incomplete(status, view, WRITE_FAILED, at);
}

fn incomplete_since(status: &RepositoryStatus) -> Option<Timestamp> {
    let condition = conditions::get(&status.conditions, JOURNAL_INCOMPLETE)?;
    (condition.status == "True").then_some(condition.last_transition_time.0)
}

fn set_incomplete(status: &mut RepositoryStatus, view: &RepositoryView, cause: &str, at: Timestamp) {
    let object = format!(
        "{}.{}/{}",
        view.key.kind().to_lowercase(),
        holdfast_api::names::GROUP,
        view.key.name()
    );
    let message = format!(
        "{cause} Adoption resumes when a scan finds an object for every backup. To adopt without the lost \
         settings, run: {}, then request a scan.",
        Approval::IncompleteJournal.command(view.key.namespace(), &object, &time_value(at)),
    );

    // Re-created so that its time is that of the latest gap, which earlier scans and acceptances do not cover.
    let list = &mut status.conditions;
    let kind = JOURNAL_INCOMPLETE;
    conditions::clear(list, kind);
    conditions::set(
        list,
        kind,
        ConditionStatus::True,
        Reason::JournalIncomplete,
        &message,
        view.metadata.generation,
        at,
    );
}

fn set_complete(
    status: &mut RepositoryStatus,
    reason: Reason,
    message: &str,
    until: Timestamp,
    now: Timestamp,
) {
    if incomplete_since(status).is_some_and(|since| since < until) {
        let list = &mut status.conditions;
        let kind = JOURNAL_INCOMPLETE;
        let generation = conditions::get(list, kind).and_then(|c| c.observed_generation);
        conditions::set(
            list,
            kind,
            ConditionStatus::False,
            reason,
            message,
            generation,
            now,
        );
    }
}
