//! Decides whether one of Holdfast's own backups may start (`docs/design/quota.md#snapshot-admission`).

use super::{SnapshotFact, Stage, Tenant, application, desired_records, record_at};
use crate::admission::{
    AdmitReason, Decision, InFlight, LedgerState, NameExists, NamespaceState, Operation, Request, decide_all,
    lowest_limit,
};
use crate::{Dimension, Dimensions, Ledger, Location, Record, Usage};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// A waiting backup asks again every few seconds. One that has stopped asking loses its turn after this time.
const TURN_TIMEOUT: SignedDuration = SignedDuration::from_mins(1);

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
                let run = known.unwrap_or_else(|| Run {
                    snapshot: fact.clone(),
                    replaces: BTreeSet::new(),
                    previous: None,
                });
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
    /// 2. The recycle bin and the snapshots that the run replaces are subtracted, up to the limit, and [`decide_all`]
    ///    decides. A backup that is admitted here therefore starts below twice the size limit.
    /// 3. A backup that fits only without the whole bin starts once the namespace has had no backup for `floor`, oldest
    ///    Snapshot first. A zero `floor` disables this step.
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
        // With `up_to_limit`, at most one limit's worth of the bin is left out of the usage (step 2). Without it, the
        // whole bin is (step 3).
        let decide = |up_to_limit: bool| {
            let mut states = states.clone();
            for state in &mut states {
                let cap = |dimension| match lowest_limit(dimensions, state.quotas.iter(), dimension) {
                    Some(limit) if up_to_limit => limit,
                    _ => i64::MAX,
                };
                if let LedgerState::Current(usage) = &mut state.ledger_state {
                    // A replaced snapshot keeps its bytes in the bin, but not its count.
                    let bytes = usage
                        .binned()
                        .saturating_add(freed_bytes)
                        .min(cap(Dimension::Size));
                    let count = usage.binned_count().min(cap(Dimension::Count)) + freed_count;
                    usage.discount(bytes, count);
                }
            }
            decide_all(dimensions, &request, &states)
        };
        let is_floor_due = || {
            // Snapshots do not show the last backup, because a tenant can delete them or falsify their times.
            let last = ledger
                .of_namespace(tenant.namespace)
                .chain(records.values())
                .filter(|record| record.is_snapshot())
                .filter_map(|record| record.times.last_backup_at)
                .max();
            floor.is_positive() && last.is_some_and(|at| now.duration_since(at) >= floor)
        };
        let mut decision = decide(true);
        if !decision.reserves(&request)
            && decide(false).reserves(&request)
            && self.claim_turn(&run.snapshot, now)
            && self.running.is_empty()
            && is_floor_due()
        {
            decision = Decision::Admit(AdmitReason::AllowedForPruning);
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
    fn in_flight(&self, ledger: &Ledger, namespace: &str) -> InFlight {
        let application = application(&self.snapshot.policy);
        InFlight {
            uid: self.snapshot.uid.clone(),
            namespace: namespace.to_owned(),
            estimate: ledger.estimate(namespace, &application),
            application,
        }
    }
}
