//! Reports the recycle bin in the status of Repository and ClusterRepository objects, and advances the time up to which
//! its entries expire (`docs/design/bin.md#expiry`).

use super::review;
use crate::cache::views::RepositoryView;
use crate::context::Error;
use crate::deletion::{MAX_DELAY, Reconciler, settings};
use crate::repository_state::acknowledgement::ANNOTATION_KEYS;
use crate::repository_state::scan;
use holdfast_api::conditions::{self, EXPIRY_HELD, HISTORY_AT_RISK};
use holdfast_api::repository::{BinStatus, DeletionProtectionStatus, RepositoryStatus};
use holdfast_core::command::Command;
use holdfast_core::deletion::messages;
use holdfast_core::reasons::Reason;
use holdfast_core::recycle_bin::Clock;
use jiff::{SignedDuration, Timestamp};
use std::time::Duration;

/// Sources named in a message.
const MAX_NAMED: usize = 3;

impl Reconciler<'_> {
    pub(crate) async fn report_bin(&mut self) -> Result<(), Error> {
        let ctx = self.ctx;
        let now = self.now;
        let window = settings(ctx).recovery_window(&self.observed.queue.repositories);
        if let Some(at) = self.bin.totals.next_attempt {
            self.requeue_at(at);
        }
        if self.bin.waiting {
            self.requeue_after(MAX_DELAY);
        }
        for view in self.repositories() {
            let bin = self.bin_status(&view, window);
            let held = self.bin.totals.held.get(&view.key).copied();
            let reports = [
                (
                    EXPIRY_HELD,
                    Reason::ExpiryHeld,
                    held.map(|held| held_message(&view, held)),
                ),
                (HISTORY_AT_RISK, Reason::HistoryAtRisk, self.risk_message(&view)),
            ];
            let entries = self.bin.totals.entries;
            let at_risk = self.bin.at_risk.len();
            ctx.metrics
                .bin(&view.key, entries, held.map_or(0, |(count, _)| count), at_risk);
            self.update_repository(&view, |status| {
                if has_lost_entries(status, bin.as_ref(), now) {
                    scan::schedule(ctx, status, now);
                }
                let protection = status.deletion_protection.get_or_insert_default();
                protection.recovery_window = window.is_positive().then(|| render(window));
                protection.bin = bin;
                if view.status.deletion_protection.is_none() {
                    status
                        .deletion_protection
                        .take_if(|p| *p == DeletionProtectionStatus::default());
                }
                let list = &mut status.conditions;
                let generation = view.metadata.generation;
                for (kind, reason, message) in &reports {
                    if let Some(message) = message {
                        conditions::set(list, kind, true, *reason, message, generation, now);
                    } else if conditions::is_true(list, kind) {
                        let message = "The recycle bin needs no attention.";
                        conditions::set(list, kind, false, Reason::AsExpected, message, generation, now);
                    }
                }
            })
            .await?;
            for (kind, reason, message) in reports {
                if let Some(message) = message
                    && !conditions::is_true(&view.status.conditions, kind)
                {
                    self.warn(&view.key, reason, &message, "ReviewDeletions").await;
                }
            }
        }
        Ok(())
    }

    /// The clock stands still while no delete Job can run, so that expiry pauses after a long outage.
    fn bin_status(&mut self, view: &RepositoryView, window: SignedDuration) -> Option<BinStatus> {
        let entries = self.bin.totals.entries;
        let bytes = self.bin.totals.bytes;
        let next_expiry = self.bin.totals.next_expiry;
        let mut clock = review::clock(view);
        if entries == 0 {
            return None;
        }
        if self.bin.usable.contains(&view.key) {
            let advanced = Clock::advance(clock, next_expiry, window, self.now);
            self.requeue_at(advanced.next_check(next_expiry, window));
            clock = Some(advanced);
        }
        let held = self.bin.totals.held.get(&view.key).map_or(0, |(count, _)| *count);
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
        // Slightly late, so that the time has passed.
        self.requeue_after(self.time_until(at).saturating_add(Duration::from_millis(50)));
    }

    fn risk_message(&self, view: &RepositoryView) -> Option<String> {
        let sources = &self.bin.at_risk;
        let named = sources.iter().take(MAX_NAMED).map(|(source, loss)| {
            format!(
                "{source} ({} of {} days)",
                loss.days(),
                loss.days() + loss.remaining_days
            )
        });
        (!sources.is_empty()).then(|| {
            format!(
                "Sources that lose more than half of their days of history when the recycle bin is emptied: {}, \
                 including {}. To list the backups and undelete them: {}",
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

fn held_message(view: &RepositoryView, (count, since): (usize, Timestamp)) -> String {
    format!(
        "Backups in the recycle bin that cannot expire without approval: {count}. Deleting them would leave too \
         many days without a backup, or a source without any. To list and undelete them: \
         {}. To let them expire on their dates: {}",
        list_command(view),
        messages::acknowledge_command(ANNOTATION_KEYS, &view.key, since)
    )
}

/// Whether the bin shrank and no scan is scheduled. If entries were deleted without their data, a scan discovers it.
fn has_lost_entries(status: &RepositoryStatus, bin: Option<&BinStatus>, now: Timestamp) -> bool {
    let count = |bin: Option<&BinStatus>| bin.map_or(0, |bin| bin.snapshots);
    let before = status.deletion_protection.as_ref().and_then(|p| p.bin.as_ref());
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
