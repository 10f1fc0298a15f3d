//! Reports the recycle bin in the status of Repository and ClusterRepository objects, and advances the time up to which
//! its entries expire (`docs/design/bin.md#expiry`).

use super::{HeldEntries, SourceAtRisk, review};
use crate::cache::views::RepositoryView;
use crate::context::Error;
use crate::deletion::{DEADLINE_MARGIN, MAX_DELAY, Reconciler, settings};
use crate::repository_state::acknowledgement::ANNOTATION_KEYS;
use crate::repository_state::scan;
use holdfast_api::conditions::{self, ConditionStatus, EXPIRY_HELD, HISTORY_AT_RISK};
use holdfast_api::repository::{BinStatus, DeletionProtectionStatus, RepositoryStatus};
use holdfast_core::command::Command;
use holdfast_core::deletion::messages;
use holdfast_core::reasons::Reason;
use holdfast_core::recycle_bin::Clock;
use holdfast_runtime::condition_set::ConditionSet;
use jiff::{SignedDuration, Timestamp};

/// Sources named in a message.
const MAX_NAMED: usize = 3;

/// A condition that says whether the bin needs attention.
struct Report {
    kind: &'static conditions::Type,
    reason: Reason,
    /// `None` if the condition does not apply.
    message: Option<String>,
}

impl Report {
    /// Sets the condition. One that was never True is not added.
    fn apply(&self, list: &mut ConditionSet<'_>) {
        if let Some(message) = &self.message {
            list.set(self.kind, ConditionStatus::True, self.reason, message);
        } else {
            list.resolve(self.kind, "The recycle bin needs no attention.");
        }
    }
}

impl Reconciler<'_> {
    /// Reports the bin on each repository object, and requeues for the next check.
    pub(crate) async fn report_bin(&mut self) -> Result<(), Error> {
        if let Some(at) = self.bin.totals.next_attempt {
            self.requeue_at(at);
        }
        if self.bin.waiting {
            self.requeue_after(MAX_DELAY);
        }

        let window = settings(self.ctx).recovery_window(&self.observed.queue.repositories);
        for view in self.repositories() {
            self.report_bin_on(&view, window).await?;
        }
        Ok(())
    }

    async fn report_bin_on(&mut self, view: &RepositoryView, window: SignedDuration) -> Result<(), Error> {
        let ctx = self.ctx;
        let now = self.now;
        let bin = self.bin_status(view, window);
        let held = self.bin.totals.held.get(&view.key).copied();
        let reports = [
            Report {
                kind: EXPIRY_HELD,
                reason: Reason::ExpiryHeld,
                message: held.map(|held| held_message(view, held)),
            },
            Report {
                kind: HISTORY_AT_RISK,
                reason: Reason::HistoryAtRisk,
                message: self.risk_message(view),
            },
        ];

        let entries = self.bin.totals.entries;
        let at_risk = self.bin.at_risk.len();
        ctx.metrics
            .bin(&view.key, entries, held.map_or(0, |held| held.count), at_risk);

        self.update_repository(view, |status| {
            if has_lost_entries(status, bin.as_ref(), now) {
                scan::schedule(ctx, status, now);
            }

            let protection = status.deletion_protection.get_or_insert_default();
            protection.recovery_window = window.is_positive().then(|| render(window));
            protection.bin = bin;
            if view.status.deletion_protection.is_none() {
                status
                    .deletion_protection
                    .take_if(|protection| *protection == DeletionProtectionStatus::default());
            }

            let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
            for report in &reports {
                report.apply(&mut list);
            }
        })
        .await?;

        for report in reports {
            if let Some(message) = report.message
                && !conditions::is_true(&view.status.conditions, report.kind)
            {
                self.warn(&view.key, report.reason, &message, "ReviewDeletions")
                    .await;
            }
        }
        Ok(())
    }

    /// The clock stands still while no delete Job can run, so that expiry pauses after a long outage.
    fn bin_status(&mut self, view: &RepositoryView, window: SignedDuration) -> Option<BinStatus> {
        let entries = self.bin.totals.entries;
        let bytes = self.bin.totals.bytes;
        let next_expiry = self.bin.totals.next_expiry;
        if entries == 0 {
            return None;
        }

        let mut clock = review::clock(view);
        if self.bin.usable.contains(&view.key) {
            let advanced = Clock::advance(clock, next_expiry, window, self.now);
            self.requeue_at(advanced.next_check(next_expiry, window));
            clock = Some(advanced);
        }

        let held = self.bin.totals.held.get(&view.key).map_or(0, |held| held.count);
        Some(BinStatus {
            held: i64::try_from(held).unwrap_or(i64::MAX),
            snapshots: i64::try_from(entries).unwrap_or(i64::MAX),
            size_bytes: bytes,
            next_expiry_at: next_expiry,
            checked_at: clock.map(|clock| clock.checked_at),
            paused_until: clock.and_then(|clock| clock.paused_until),
        })
    }

    fn requeue_at(&mut self, at: Timestamp) {
        self.requeue_after(self.time_until(at).saturating_add(DEADLINE_MARGIN));
    }

    fn risk_message(&self, view: &RepositoryView) -> Option<String> {
        let sources = &self.bin.at_risk;
        let named = sources.iter().take(MAX_NAMED).map(|SourceAtRisk { name, loss }| {
            format!(
                "{name} ({} of {} days)",
                loss.days(),
                loss.days() + loss.remaining_days
            )
        });

        (!sources.is_empty()).then(|| {
            format!(
                "Sources that lose more than half of their days of history when the recycle bin is emptied: {}, \
                 including {}. If retention pruned the backups by mistake, correct the policy, and they return. To \
                 list the backups and undelete them: {}",
                sources.len(),
                named.collect::<Vec<_>>().join(", "),
                list_command(view)
            )
        })
    }
}

/// Lists the deletions in the namespaces that use a repository. A tenant may not list all namespaces.
fn list_command(view: &RepositoryView) -> Command {
    Command::new("deletions").scope(view.key.namespace())
}

fn held_message(view: &RepositoryView, held: HeldEntries) -> String {
    let HeldEntries { count, since } = held;
    format!(
        "Backups in the recycle bin that cannot expire without approval: {count}. Deleting them would leave too \
         many days without a backup, or lose one that nothing replaces. To list and undelete them: \
         {}. To let them expire on their dates: {}",
        list_command(view),
        messages::acknowledge_command(ANNOTATION_KEYS, &view.key, since)
    )
}

/// Whether the bin shrank and no scan is scheduled. If entries were deleted without their data, a scan discovers it.
fn has_lost_entries(status: &RepositoryStatus, bin: Option<&BinStatus>, now: Timestamp) -> bool {
    let count = |bin: Option<&BinStatus>| bin.map_or(0, |bin| bin.snapshots);
    let before = status
        .deletion_protection
        .as_ref()
        .and_then(|protection| protection.bin.as_ref());
    count(bin) < count(before) && !scan::is_scheduled(status, now)
}

/// Formats a window in the notation of the spec.
fn render(window: SignedDuration) -> String {
    match window.as_secs() {
        seconds if seconds % 3_600 == 0 => format!("{}h", seconds / 3_600),
        seconds if seconds % 60 == 0 => format!("{}m", seconds / 60),
        seconds => format!("{seconds}s"),
    }
}
