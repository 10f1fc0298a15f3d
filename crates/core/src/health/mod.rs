//! Decides the health of one PVC: its last good backup and its open problems (`docs/design/health.md`).
//!
//! Statuses, metrics, alerts and the plugin present the result of [`evaluate`]. The recycle bin holds the backups
//! that its losses name.
//!
//! A loss ends when the data is back or a user accepts it, and stopped backups when they resume or are accepted. A
//! failed or overdue backup ends with a later success, which for an overdue one must be good. An incomplete restore
//! ends with a successful restore or a later backup. Damage ends when a later verification passes, or no Snapshot is
//! `Vanished`. A changed database ends with a backup that has none, or when it is accepted. A backup is blocked while
//! it waits for a user, or for longer than [`MAX_WAIT`]. Hooks are missing until they are added or that is accepted.
//! Backups are empty until one has a file or that is accepted.

mod databases;
mod loss;
pub mod overdue;
pub mod stopped;

pub use crate::history::{Backup, Volume, covering};
pub use databases::inconsistency_warning;

use crate::history::{self, Flaw, History, Sizes};
use crate::reasons::{Reason, Severity};
use crate::schedule::Timetable;
use crate::units;
use holdfast_protocol::doubts::Doubts;
use jiff::{SignedDuration, Timestamp};

/// How long a missing PVC or namespace is an error if no policy names it.
const MISSING_IS_ERROR_FOR: SignedDuration = SignedDuration::from_hours(7 * 24);
/// How long a PVC whose policy has no schedule may be without its first backup.
const FIRST_BACKUP_GRACE: SignedDuration = SignedDuration::from_hours(24);
/// How long a backup may wait for something that usually resolves itself.
pub const MAX_WAIT: SignedDuration = SignedDuration::from_mins(30);

crate::causes! {
    /// The kinds of problem, most urgent first.
    Kind {
        Missing => PvcMissing,
        HalfRestored => RestoreIncomplete,
        Recreated => PvcRecreated,
        Shrunk => SourceShrank,
        Held => SnapshotDeletionHeld,
        Damaged => SnapshotsDamaged,
        Blocked => BackupBlocked,
        Failing => BackupFailed,
        Late => BackupsOverdue,
        NoBackup => NoBackup,
        TestFailing => RestoreTestFailed,
        HooksMissing => HooksMissing,
        Stopped => BackupsStopped,
        Empty => BackupsEmpty,
        Inconsistent => DatabaseChanged,
    }
}

/// What is known about one PVC.
#[derive(Debug, Default)]
pub struct Facts {
    /// `None` if the PVC does not exist or is being deleted.
    pub volume: Option<Volume>,
    /// The PVC is being deleted, and still has its volume.
    pub is_terminating: bool,
    /// The backups that can be restored, oldest first, without safety backups.
    pub backups: Vec<Backup>,
    /// See [`history::Facts::deleted`].
    pub deleted: Vec<Backup>,
    /// What retention has stored about the series of the newest backup.
    pub sizes: Sizes,
    /// The PVC may lack the data of the backups that started before this time.
    pub accepted_before: Option<Timestamp>,
    /// When the PVC was first missed, if that is known.
    pub missing_since: Option<Timestamp>,
    /// A restore that has left the volume partly written, or that is being retried without progress.
    pub unfinished_restore: Option<Evidence>,
    /// A backup whose deletion awaits approval.
    pub held: Option<Evidence>,
    /// A database that changed during the newest backup, unless a user has accepted that.
    pub changed_database: Option<Evidence>,
    /// The first backup, if none has a file and no user has accepted that.
    pub empty: Option<Evidence>,
    /// `None` if no policy backs up the PVC.
    pub protection: Option<Protection>,
}

impl Facts {
    /// The PVC's history at `now`.
    #[must_use]
    pub fn history(&self, now: Timestamp) -> History {
        self.history_with(&self.deleted, now)
    }

    fn history_with(&self, deleted: &[Backup], now: Timestamp) -> History {
        let facts = history::Facts {
            volume: self.volume.clone(),
            backups: self.backups.clone(),
            deleted: deleted.to_vec(),
            sizes: self.sizes.clone(),
            accepted_before: self.accepted_before,
        };
        History::new(facts, now)
    }
}

/// How a policy backs up a PVC to one repository. No field includes safety backups.
#[derive(Debug, Default)]
pub struct Protection {
    /// Since when the policy has covered the PVC.
    pub since: Timestamp,
    /// The policy or the repository is suspended.
    pub is_suspended: bool,
    /// The schedules that run the policy and are not suspended.
    pub schedules: Vec<Schedule>,
    /// The previous [`Health::clocks`], without those of suspended schedules.
    pub clocks: overdue::Clocks,
    /// The last good backup, even if it can no longer be restored.
    pub last_success: Option<Success>,
    /// The backups that have failed or are being retried, each since its start.
    pub failures: Vec<Evidence>,
    /// What keeps backups from starting.
    pub waits: Vec<Evidence>,
    /// Damage that the last verification found, or a backup that its repository lacks.
    pub damage: Option<Evidence>,
    /// A restore test whose last run failed.
    pub failed_test: Option<Evidence>,
    /// Hooks that a recovery left out of the policy, unless a user has accepted that.
    pub missing_hooks: Option<Evidence>,
}

/// The times of a successful backup. Values are ordered by their start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Success {
    pub started_at: Timestamp,
    pub ended_at: Timestamp,
}

/// A schedule that is not suspended.
#[derive(Debug, Clone)]
pub struct Schedule {
    /// The cron expression, time zone and jitter in the spec, which identify the schedule across re-creations.
    pub times: String,
    pub timetable: Timetable,
    /// When the schedule or its policy was created, whichever is later.
    pub created_at: Timestamp,
    /// When the schedule was created, resumed or given other times.
    pub active_since: Timestamp,
}

/// When a problem began, and where its details are.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Evidence {
    pub since: Timestamp,
    /// The reason of the underlying failure or wait, if this version knows it.
    pub cause: Option<Reason>,
    /// The name of a Snapshot.
    pub snapshot: Option<String>,
    /// The name of a Restore.
    pub restore: Option<String>,
    /// For a changed database: those that no user has accepted.
    pub doubts: Doubts,
    /// For overdue backups: the schedule or its policy is absent, or newer than the first missed run.
    pub is_schedule_replaced: bool,
    /// For overdue backups: the flaw of the newest backup.
    pub flaw: Option<Flaw>,
    /// For a loss: the PVC has returned to data that is older than the lost data.
    pub has_earlier_data: bool,
    /// For a loss: the sizes of the backups, if both are known.
    pub sizes: Option<SizeChange>,
}

/// The logical sizes, in bytes, of the last backup before a loss and of the newest backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeChange {
    pub earlier: u64,
    pub newest: u64,
}

impl Evidence {
    /// Evidence without an object.
    #[must_use]
    pub fn since(since: Timestamp) -> Self {
        Self {
            since,
            ..Self::default()
        }
    }
}

/// An open problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub kind: Kind,
    /// `Error` or `Warning`.
    pub severity: Severity,
    pub evidence: Evidence,
    /// The value of [`Facts::accepted_before`] that ends this problem. `None` if a user cannot accept it.
    pub accept_with: Option<Timestamp>,
}

impl Problem {
    /// One sentence about the PVC named `pvc`. That of an error has no output of a Job, because notifications send it
    /// elsewhere.
    #[must_use]
    pub fn message(&self, pvc: &str) -> String {
        let since = self.evidence.since;
        match (self.kind, self.evidence.cause) {
            (Kind::Missing | Kind::Blocked, Some(Reason::PvcTerminating)) => format!(
                "PVC {pvc} is being deleted, but its volume still has the newest data, unless its disk is gone, so keep its pods running."
            ),
            (Kind::Missing, _) => format!("PVC {pvc} does not exist, but it has backups."),
            (Kind::HalfRestored, _) => {
                format!("A restore of PVC {pvc} has not finished, so files may be missing or partly written.")
            }
            (Kind::Recreated, _) if self.evidence.has_earlier_data => format!(
                "PVC {pvc} has its earlier data back, but lacks other data that it had until it was re-created again."
            ),
            (Kind::Recreated, Some(Reason::LineageUnknown)) => format!(
                "PVC {pvc} was re-created at {since:.0}, and Holdfast cannot tell whether it still has its data."
            ),
            (Kind::Recreated, _) => {
                format!(
                    "PVC {pvc} was re-created at {since:.0}, and Holdfast has not restored its earlier data."
                )
            }
            (Kind::Shrunk, _) => match self.evidence.sizes {
                Some(SizeChange { earlier, newest }) => format!(
                    "The backups of PVC {pvc} shrank from {} to {}, so data may be missing.",
                    units::bytes(earlier),
                    units::bytes(newest)
                ),
                None => format!("The backups of PVC {pvc} shrank, so data may be missing."),
            },
            (Kind::Held, _) => format!("Backups of PVC {pvc} are kept, because their deletion is held."),
            (Kind::Damaged, Some(Reason::SnapshotVanished)) => {
                format!("Backups of PVC {pvc} are missing from their repository.")
            }
            (Kind::Damaged, _) => format!("Backups of PVC {pvc} are damaged."),
            (Kind::Blocked, Some(Reason::QuotaExceeded)) => {
                format!("Backups of PVC {pvc} are blocked by quota.")
            }
            (Kind::Blocked, Some(Reason::SourcePvcMissing)) => {
                format!("PVC {pvc} does not exist, so it cannot be backed up.")
            }
            (Kind::Blocked, _) => format!("Backups of PVC {pvc} cannot start."),
            (Kind::Failing, _) => format!("The last backup of PVC {pvc} failed."),
            (Kind::Late, _) if let Some(flaw) = self.evidence.flaw => {
                let cause = match flaw {
                    Flaw::Inconsistent => "may be inconsistent",
                    Flaw::Misdated => "is dated in the future, so correct the clocks of the nodes",
                };
                format!(
                    "PVC {pvc} has had no good backup for at least two scheduled runs. Its newest {cause}."
                )
            }
            (Kind::Late, _) if self.evidence.is_schedule_replaced => format!(
                "PVC {pvc} has had no successful backup for at least two scheduled runs. Its schedule or policy was \
                 deleted or re-created in that time, which cancels running backups, so check whether a controller \
                 keeps replacing it."
            ),
            (Kind::Late, _) => {
                format!("PVC {pvc} has had no successful backup for at least two scheduled runs.")
            }
            (Kind::NoBackup, _) => format!("PVC {pvc} has no backup."),
            (Kind::TestFailing, _) => format!("The last restore test of PVC {pvc} failed."),
            (Kind::HooksMissing, _) => format!(
                "The policy of PVC {pvc} was recovered without its hooks, so new backups can be inconsistent or have an old dump."
            ),
            (Kind::Stopped, Some(Reason::Suspended)) => {
                format!("Backups of PVC {pvc} have been suspended since {since:.0}.")
            }
            (Kind::Stopped, Some(Reason::NoSchedule)) => {
                format!("Backups of PVC {pvc} stopped at {since:.0}. Its policy no longer has a schedule.")
            }
            (Kind::Stopped, Some(Reason::InvalidSchedule)) => {
                format!("Backups of PVC {pvc} stopped at {since:.0}. Its schedule is invalid.")
            }
            (Kind::Stopped, _) => {
                format!("Backups of PVC {pvc} stopped at {since:.0}. It no longer has a policy.")
            }
            (Kind::Empty, _) => empty_warning(pvc),
            (Kind::Inconsistent, _) => inconsistency_warning(pvc, &self.evidence.doubts),
        }
    }
}

/// Says that the backups of `pvc` have no file, and names the usual cause.
#[must_use]
pub fn empty_warning(pvc: &str) -> String {
    format!(
        "No backup of PVC {pvc} has a file. Check that the application writes there: if its image declares a VOLUME \
         below the PVC's mount path, mount the PVC at that path instead."
    )
}

/// The health of one PVC.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Health {
    /// The newest good backup that has the PVC's data.
    pub last_good: Option<Backup>,
    /// The newest backup that has the PVC's data, if the week before it has no good one.
    pub doubtful: Option<Backup>,
    /// At most one of each kind, most urgent first.
    pub problems: Vec<Problem>,
    /// The PVC does not exist, and a user has accepted that.
    pub is_retired: bool,
    /// The number of failed backups since the last successful one.
    pub consecutive_failures: usize,
    /// The input of the next evaluation. Empty while the PVC is missing or its policy is suspended.
    pub clocks: overdue::Clocks,
    /// When the result can change although the facts do not.
    pub recheck_at: Option<Timestamp>,
}

impl Health {
    fn report(&mut self, kind: Kind, evidence: Option<Evidence>) {
        self.problems.extend(evidence.map(|evidence| Problem {
            kind,
            severity: Severity::Error,
            evidence,
            accept_with: None,
        }));
    }

    /// Like [`Self::report`], for a state that may be intended.
    fn warn(&mut self, kind: Kind, evidence: Option<Evidence>) {
        self.problems.extend(evidence.map(|evidence| Problem {
            kind,
            severity: Severity::Warning,
            evidence,
            accept_with: None,
        }));
    }

    /// Makes the result valid only until `time`, if there is one.
    pub fn recheck_by(&mut self, time: Option<Timestamp>) {
        self.recheck_at = self.recheck_at.into_iter().chain(time).min();
    }

    /// Whether `deadline` has passed. If not, the result is valid only until then.
    fn is_due(&mut self, deadline: Timestamp, now: Timestamp) -> bool {
        if deadline > now {
            self.recheck_by(Some(deadline));
        }
        deadline <= now
    }
}

/// Evaluates a PVC at `now`.
#[must_use]
pub fn evaluate(facts: &Facts, now: Timestamp) -> Health {
    let mut health = loss::evaluate(facts, now);
    health.report(Kind::HalfRestored, facts.unfinished_restore.clone());
    health.report(Kind::Held, facts.held.clone());

    if let Some(protection) = &facts.protection {
        health.report(Kind::Damaged, protection.damage.clone());
        // The backups of a PVC that is gone fail and fall behind, which says nothing new.
        if let Some(volume) = &facts.volume {
            health.report(Kind::TestFailing, protection.failed_test.clone());
            health.report(Kind::HooksMissing, protection.missing_hooks.clone());
            health.warn(Kind::Empty, facts.empty.clone());
            health.warn(Kind::Inconsistent, facts.changed_database.clone());
            check_attempts(&mut health, facts, protection, now);
            check_age(&mut health, facts, volume, protection, now);
        } else if facts.backups.is_empty() && !health.is_retired {
            let cause = if facts.is_terminating {
                Reason::PvcTerminating
            } else {
                Reason::SourcePvcMissing
            };
            let evidence = Evidence {
                cause: Some(cause),
                ..Evidence::since(protection.since)
            };
            health.report(Kind::Blocked, Some(evidence));
        }
    }

    health.problems.sort_by_key(|problem| problem.kind);
    health
}

/// Reports backups that fail or cannot start.
fn check_attempts(health: &mut Health, facts: &Facts, protection: &Protection, now: Timestamp) {
    let doubtful = facts
        .backups
        .iter()
        .rfind(|it| it.is_local() && !it.standing.is_good());
    let succeeded = protection.last_success.map(|success| success.started_at);
    let succeeded = succeeded.max(doubtful.map(|backup| backup.started_at));
    let failures = protection
        .failures
        .iter()
        .filter(|failure| succeeded.is_none_or(|succeeded| failure.since > succeeded));
    health.consecutive_failures = failures.clone().count();
    health.report(
        Kind::Failing,
        failures.max_by_key(|failure| failure.since).cloned(),
    );

    let blocking = protection
        .waits
        .iter()
        .find(|wait| match wait.cause.map(Reason::severity) {
            Some(Severity::Normal | Severity::Warning) => false,
            Some(Severity::Transient) => health.is_due(after(wait.since, MAX_WAIT), now),
            Some(Severity::Error) | None => true,
        });
    if !protection.is_suspended {
        health.report(Kind::Blocked, blocking.cloned());
    }

    // A long restore is no fault. If it never ends, the backups become overdue.
    let restore = protection
        .waits
        .iter()
        .find(|wait| wait.cause == Some(Reason::WaitingForRestore));
    if blocking.is_none() {
        health.warn(Kind::Blocked, restore.cloned());
    }
}

/// Reports overdue backups, and a PVC without any backup.
fn check_age(health: &mut Health, facts: &Facts, volume: &Volume, protection: &Protection, now: Timestamp) {
    if protection.is_suspended {
        return;
    }

    overdue::check(health, volume, protection, now);
    if let Some(late) = health.problems.iter_mut().find(|it| it.kind == Kind::Late) {
        late.evidence.flaw = facts.backups.last().and_then(|newest| newest.standing.flaw);
    }

    let covered = protection.since.max(volume.created_at);
    let succeeded = protection.last_success.map(|success| success.ended_at);
    if facts.backups.is_empty() && facts.held.is_none() {
        // With a schedule, a missing first backup is reported as overdue instead.
        let first_deadline = protection
            .schedules
            .is_empty()
            .then(|| after(covered, FIRST_BACKUP_GRACE));
        let due = succeeded.or(first_deadline).filter(|at| health.is_due(*at, now));
        health.report(Kind::NoBackup, due.map(Evidence::since));
    }
}

/// When a PVC or namespace that has been missing `since` then, and that no policy names, becomes a warning.
#[must_use]
pub fn warning_at(since: Timestamp) -> Timestamp {
    after(since, MISSING_IS_ERROR_FOR)
}

/// Saturates, because any client of a repository can write its times.
fn after(time: Timestamp, duration: SignedDuration) -> Timestamp {
    time.checked_add(duration).unwrap_or(Timestamp::MAX)
}
