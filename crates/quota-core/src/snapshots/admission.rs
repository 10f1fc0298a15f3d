//! Decides whether one of Holdfast's own backups may start (`docs/design/quota.md#snapshot-admission`).

use super::{SnapshotFact, Stage, Tenant, application, desired_records, record_at};
use crate::admission::{
    AdmitReason, Decision, InFlight, LedgerState, NameExists, NamespaceState, Operation, RejectReason,
    Request, decide_all, lowest_limit,
};
use crate::{Dimension, Dimensions, Ledger, Location, Reason, Record, State, Usage};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// A waiting backup asks again every few seconds. One that has stopped asking loses its turn after this time.
const TURN_TIMEOUT: SignedDuration = SignedDuration::from_mins(1);

const DELETE: &str = ". Delete Snapshots, shorten retention, or ask an administrator to raise the limit";
const PURGE: &str = ". Deleting Snapshots may not be enough, because data counts until it has left the repository. Ask an \
    administrator to raise the limit, or to purge the data that is no longer needed";
const RAISE: &str = ". The backup would not fit even if no backups were stored. Wait for any running backups, or ask an \
    administrator to raise the limit";

/// A backup that is running or asks to start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// The Snapshot object when the run was admitted.
    pub snapshot: SnapshotFact,
    /// The snapshots that retention deletes once this backup succeeds.
    pub replaces: BTreeSet<Location>,
    /// The newest snapshot of the same source.
    pub previous: Option<Location>,
}

/// The running backups of one namespace. Kept in memory; [`Runs::refresh`] recovers them after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Runs {
    /// By the UID of the Snapshot.
    running: BTreeMap<String, Run>,
    turn: Option<FloorTurn>,
}

/// The oldest Snapshot that waits only because the recycle bin is larger than the limit.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FloorTurn {
    uid: String,
    created_at: Option<Timestamp>,
    asked_at: Timestamp,
}

impl Runs {
    /// Drops finished runs and adds unknown ones.
    ///
    /// An admitted run also counts while the cache shows the version that was admitted. The write that starts the
    /// backup is conditional on that version, so the next version tells whether the backup started.
    pub fn refresh(&mut self, snapshots: &[SnapshotFact]) {
        let mut before = std::mem::take(&mut self.running);
        for fact in snapshots {
            let known = before.remove(&fact.uid);
            if fact.stage == Stage::Running
                || known
                    .as_ref()
                    .is_some_and(|run| run.snapshot.version == fact.version)
            {
                let run = known.unwrap_or_else(|| Run::new(fact.clone()));
                self.running.insert(fact.uid.clone(), run);
            }
        }
    }

    /// The names of the runs' Snapshots.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.running.values().map(|run| &run.snapshot.name)
    }

    /// The runs as admission input.
    #[must_use]
    pub fn in_flight(&self, ledger: &Ledger, namespace: &str) -> Vec<InFlight> {
        self.running
            .values()
            .map(|run| run.in_flight(ledger, namespace))
            .collect()
    }

    /// Decides whether `run` may start, and counts it from now on if so. `states` must not include these runs.
    ///
    /// 1. Snapshots that are not recorded yet are added to the usage in `states`.
    /// 2. The recycle bin, recent safety backups and the snapshots that the run replaces are subtracted, up to the limit,
    ///    and [`decide_all`] decides. A backup that is admitted here therefore starts below twice the size limit. For a
    ///    safety backup, the other backups are subtracted instead, up to twice the limit and the largest of them.
    /// 3. A backup that fits only without the whole bin starts once the namespace has had no backup for `floor`, oldest
    ///    Snapshot first. A zero `floor` disables this step.
    ///
    /// The message of a rejection at a limit ends with what would make room, found by deciding again as if it were done.
    pub fn admit(
        &mut self,
        ledger: &Ledger,
        tenant: Tenant<'_>,
        (dimensions, mut states): (Dimensions<'_>, Vec<NamespaceState>),
        floor: SignedDuration,
        run: Run,
        now: Timestamp,
    ) -> Decision {
        self.refresh(tenant.snapshots);
        self.running.remove(&run.snapshot.uid);
        let records = desired_records(ledger, tenant, now);
        // The ledger is written a moment after a backup ends. Add the difference, so that the next backup cannot use
        // the same room.
        let mut unrecorded = Usage::default();
        for record in records.values() {
            if let Some(before) = ledger.get(&record.name) {
                unrecorded.remove(before);
            }
            unrecorded.add(record);
        }
        // A snapshot makes room for only one run, and stays in the repository if a second object owns it.
        let mut taken = BTreeSet::new();
        let mut take = |at: &Location| {
            let record = records
                .get(at)
                .or_else(|| record_at(ledger, tenant.namespace, at));
            record.filter(|r| r.state.is_charged() && r.backups.len() == 1 && taken.insert(at.clone()))
        };
        let replaced: Vec<&Record> = run.replaces.iter().filter_map(&mut take).collect();
        // Another run that replaces a snapshot is expected to leave usage unchanged.
        let growing: Vec<InFlight> = self
            .running
            .values()
            .filter(|other| other.replaces.iter().filter_map(&mut take).count() == 0)
            .map(|other| other.in_flight(ledger, tenant.namespace))
            .collect();
        for state in &mut states {
            state.in_flight.extend(growing.iter().cloned());
            if let LedgerState::Current(usage) = &mut state.ledger_state {
                *usage = usage.plus(unrecorded);
            }
        }
        let request = Request {
            namespace: tenant.namespace.to_owned(),
            uid: run.snapshot.uid.clone(),
            application: application(&run.snapshot.policy),
            class: String::new(),
            name_exists: NameExists::Unobserved,
            operation: Operation::Create,
            dry_run: false,
        };
        let previous = run.previous.as_ref().and_then(|at| {
            records
                .get(at)
                .or_else(|| record_at(ledger, tenant.namespace, at))
        });
        let freed_bytes = freed_bytes(&replaced, previous);
        let freed_count = i64::try_from(replaced.len()).unwrap_or(0);
        let known = || {
            let all = ledger.of_namespace(tenant.namespace).chain(records.values());
            all.filter(|record| record.is_snapshot())
        };
        let is_safety_backup = run.snapshot.is_recent_safety_backup(now);
        // Sizes are not known in advance, so one backup can exceed the limit by any amount.
        let overshoot = if is_safety_backup {
            let regular = known().filter(|record| is_regular(record));
            regular.filter_map(|record| record.size.bytes).fold(0, i64::max)
        } else {
            0
        };
        // Leaves out the recycle bin with the `deleted` bytes and count added to it: with `up_to_limit` at most one
        // limit's worth (step 2), and otherwise all of it (step 3).
        let decide = |up_to_limit: bool, deleted: (i64, i64)| {
            let mut states = states.clone();
            for state in &mut states {
                let allowance = |dimension, used: i64, binned: i64, safety: i64, overshoot: i64| {
                    let limit = lowest_limit(dimensions, state.quotas.iter(), dimension).unwrap_or(i64::MAX);
                    match (up_to_limit, is_safety_backup) {
                        (true, true) => {
                            let others = used.saturating_sub(binned).saturating_sub(safety);
                            // Without a ceiling, pinning each safety backup would renew the allowance forever.
                            let ceiling = limit.saturating_mul(2).saturating_add(overshoot);
                            others.min(ceiling).max(limit)
                        }
                        (true, false) => binned.saturating_add(safety).min(limit),
                        (false, _) => binned.saturating_add(safety.min(limit)),
                    }
                };
                if let LedgerState::Current(usage) = &mut state.ledger_state {
                    // A replaced snapshot keeps its bytes in the bin, but not its count.
                    let bytes = usage
                        .binned()
                        .saturating_add(freed_bytes)
                        .saturating_add(deleted.0);
                    let count = usage.binned_count().saturating_add(deleted.1);
                    let (safety_bytes, safety_count) = usage.safety_backups();
                    let bytes = allowance(Dimension::Size, usage.used_size(), bytes, safety_bytes, overshoot);
                    let count = allowance(Dimension::Count, usage.used_count(), count, safety_count, 0);
                    usage.discount(bytes, count.saturating_add(freed_count));
                }
            }
            decide_all(dimensions, &request, &states)
        };
        let mut decision = decide(true, (0, 0));
        if !decision.reserves(&request) && decide(false, (0, 0)).reserves(&request) {
            // Snapshots do not show the last backup, because a tenant can delete them or falsify their times.
            let last = known().filter_map(|record| record.times.last_backup_at).max();
            let due = if floor.is_positive() {
                last.and_then(|at| at.checked_add(floor).ok())
            } else {
                None
            };
            if self.claim_turn(&run.snapshot, now)
                && self.running.is_empty()
                && due.is_some_and(|at| at <= now)
            {
                decision = Decision::Admit(AdmitReason::AllowedForPruning);
            } else if let Decision::Reject { reason, message, .. } = &mut decision {
                *reason = RejectReason::RecycleBinFull;
                message.push_str(". Deleting more backups makes no room");
                if let Some(due) = due.filter(|at| *at > now) {
                    message.push_str(&format!(". One waiting backup starts at {due:.0} regardless"));
                }
            }
        } else if let Decision::Reject {
            reason: RejectReason::ExceededQuota,
            message,
            ..
        } = &mut decision
        {
            let latest: BTreeMap<_, _> = known().map(|record| (&record.name, record)).collect();
            let owned = Usage::count_all(latest.into_values().filter(|record| is_regular(record)));
            message.push_str(
                if !is_exceeded(&decide(true, (owned.used_size(), owned.used_count()))) {
                    DELETE
                } else if !is_exceeded(&decide(false, (i64::MAX, i64::MAX))) {
                    PURGE
                } else {
                    RAISE
                },
            );
        }
        if decision.reserves(&request) {
            self.turn.take_if(|turn| turn.uid == request.uid);
            self.running.insert(request.uid, run);
        }
        decision
    }

    /// Gives `snapshot` the next turn, unless a Snapshot that has waited at least as long still holds it.
    fn claim_turn(&mut self, snapshot: &SnapshotFact, now: Timestamp) -> bool {
        let is_next = self.turn.as_ref().is_none_or(|turn| {
            turn.uid == snapshot.uid
                || snapshot.created_at < turn.created_at
                || now.duration_since(turn.asked_at) > TURN_TIMEOUT
        });
        if is_next {
            self.turn = Some(FloorTurn {
                uid: snapshot.uid.clone(),
                created_at: snapshot.created_at,
                asked_at: now,
            });
        }
        is_next
    }
}

/// Whether a Snapshot owns the data, and is not a recent safety backup.
fn is_regular(record: &Record) -> bool {
    record.state == State::Attributed && record.reason != Reason::SafetyBackup
}

fn is_exceeded(decision: &Decision) -> bool {
    matches!(
        decision,
        Decision::Reject {
            reason: RejectReason::ExceededQuota,
            ..
        }
    )
}

/// The bytes of the `replaced` snapshots, less those of the new one. The new snapshot is expected to be as large as the
/// largest of them, or as its predecessor if the source has shrunk since.
fn freed_bytes(replaced: &[&Record], previous: Option<&Record>) -> i64 {
    let sizes = || replaced.iter().map(|record| record.size.bytes.unwrap_or(0));
    let Some(largest) = sizes().max() else {
        return 0;
    };
    let expected = largest.min(previous.and_then(|record| record.size.bytes).unwrap_or(0));
    // With its size accounted for, the run may fill the limit exactly, hence the extra byte.
    sizes().fold(1, i64::saturating_add) - expected
}

impl Run {
    /// A backup that replaces no other.
    #[must_use]
    pub fn new(snapshot: SnapshotFact) -> Self {
        Self {
            snapshot,
            replaces: BTreeSet::new(),
            previous: None,
        }
    }

    fn in_flight(&self, ledger: &Ledger, namespace: &str) -> InFlight {
        let application = application(&self.snapshot.policy);
        InFlight {
            uid: self.snapshot.uid.clone(),
            namespace: namespace.to_owned(),
            estimate: ledger.estimate(namespace, &application),
            application,
            deleted_job: None,
        }
    }
}
