//! Decides whether one of Holdfast's own backups may start (`docs/design/quota.md#snapshot-admission`).

use super::{SnapshotFact, Stage, Tenant, application, desired_records, record_at};
use crate::admission::{
    AdmitReason, Decision, InFlight, LedgerState, NameExists, NamespaceState, Operation, Quota, RejectReason,
    Request, decide_all, lowest_limit,
};
use crate::usage::Totals;
use crate::{Dimension, Dimensions, Ledger, Location, Reason, Record, State, Usage};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// A waiting backup asks again every few seconds. One that has stopped asking loses its turn after this time.
const TURN_TIMEOUT: SignedDuration = SignedDuration::from_mins(1);

/// One limit and the usage under it, all in bytes or all as numbers of backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimitUsage {
    pub limit: i64,
    pub used: i64,
    /// The part of `used` that is in the recycle bin.
    pub binned: i64,
    /// The part of `used` that recent safety backups have.
    pub safety: i64,
}

impl LimitUsage {
    /// The part of the usage that does not count against the limit for a regular backup.
    fn allowance(self) -> i64 {
        self.binned.saturating_add(self.safety).min(self.limit)
    }

    /// The usage that admission compares with the limit.
    #[must_use]
    pub fn checked(self) -> i64 {
        self.used.saturating_sub(self.allowance())
    }

    /// Whether a regular backup that replaces no other has to wait (`docs/quota.md#at-the-limit`).
    #[must_use]
    pub fn is_reached(self) -> bool {
        self.checked() >= self.limit
    }

    /// The lowest limit that [`Self::checked`] does not exceed once the backups outside the allowance amount to `regular`,
    /// and `newly_binned` has moved to the recycle bin.
    pub(super) fn lowest_limit_for(self, regular: i64, newly_binned: i64) -> i64 {
        let parts = [self.binned, self.safety, newly_binned];
        let used = parts.into_iter().fold(regular, i64::saturating_add);
        regular.max(used - used / 2)
    }
}

/// The limits that apply to a namespace's backups.
#[derive(Debug, Clone)]
pub struct Limits<'a> {
    pub dimensions: Dimensions<'a>,
    /// The namespace, and each ancestor whose limits it shares. Must not include the namespace's [`Runs`].
    pub states: Vec<NamespaceState>,
    /// How often one backup may start although the recycle bin exceeds its allowance. Zero means never.
    pub floor: SignedDuration,
}

impl Limits<'_> {
    /// The lowest limit of each state in each dimension, with its usage. Omits the states whose usage is unknown.
    #[must_use]
    pub fn usage(&self) -> Vec<(Dimension, LimitUsage)> {
        let mut all = Vec::new();
        for state in &self.states {
            for dimension in [Dimension::Count, Dimension::Size] {
                if let LedgerState::Current(usage) = &state.ledger_state
                    && let Some(limit) = lowest_limit(self.dimensions, state.quotas.iter(), dimension)
                {
                    let usage = LimitUsage {
                        limit,
                        used: usage.used().get(dimension),
                        binned: usage.in_bin().get(dimension),
                        safety: usage.safety_backups().get(dimension),
                    };
                    all.push((dimension, usage));
                }
            }
        }
        all
    }

    /// Adds the finished and running backups that no Artifact records yet.
    fn add_pending(&mut self, unrecorded: Usage, running: &[InFlight]) {
        for state in &mut self.states {
            state.in_flight.extend_from_slice(running);
            if let LedgerState::Current(usage) = &mut state.ledger_state {
                *usage = usage.plus(unrecorded);
            }
        }
    }
}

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
            let is_starting = known
                .as_ref()
                .is_some_and(|run| run.snapshot.version == fact.version);
            if fact.stage == Stage::Running || is_starting {
                let run = known.unwrap_or_else(|| Run::new(fact.clone()));
                self.running.insert(fact.uid.clone(), run);
            }
        }
    }

    /// The names of the runs' Snapshots.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.running.values().map(|run| &run.snapshot.name)
    }

    /// The running backups, in the form in which admission counts them.
    #[must_use]
    pub fn in_flight(&self, ledger: &Ledger, namespace: &str) -> Vec<InFlight> {
        self.running
            .values()
            .map(|run| run.in_flight(ledger, namespace))
            .collect()
    }

    /// Decides whether `run` may start, and counts it from now on if so.
    ///
    /// 1. Snapshots that no Artifact records yet are added to the usage.
    /// 2. The recycle bin, recent safety backups and the snapshots that the run replaces are subtracted, up to the limit,
    ///    and [`decide_all`] decides. A backup that is admitted here therefore starts below twice the size limit. For a
    ///    safety backup, the other backups are subtracted instead, up to twice the limit and the largest of them.
    /// 3. A backup that fits only without the whole bin starts once the namespace has had no backup for
    ///    [`Limits::floor`], oldest Snapshot first.
    pub fn admit(
        &mut self,
        ledger: &Ledger,
        tenant: Tenant<'_>,
        mut limits: Limits<'_>,
        run: Run,
        now: Timestamp,
    ) -> Decision {
        self.refresh(tenant.snapshots);
        self.running.remove(&run.snapshot.uid);

        let records = Records::of(ledger, tenant, now);
        let mut claimed = BTreeSet::new();
        let replaced = records.claim_replaced(&run, &mut claimed);
        limits.add_pending(records.unrecorded_usage(), &self.growing(&records, claimed));

        let previous = run.previous.as_ref().and_then(|at| records.at(at));
        let check = LimitCheck {
            limits: &limits,
            request: run.request(tenant.namespace),
            kind: BackupKind::of(&run.snapshot, &records, now),
            freed: freed_by(&replaced, previous),
        };

        let mut decision = check.decide(BinAllowance::UpToLimit);
        if !is_admitted(&decision) && is_admitted(&check.decide(BinAllowance::Unlimited)) {
            let due = records.floor_due_at(limits.floor);
            decision = self.apply_floor(decision, &run.snapshot, due, now);
        }

        if decision.exceeds_quota()
            && let Decision::Reject { reason, .. } = &mut decision
            && check.fits_without_estimates()
        {
            *reason = RejectReason::UsageEstimated;
        }

        if is_admitted(&decision) {
            self.turn.take_if(|turn| turn.uid == run.snapshot.uid);
            self.running.insert(run.snapshot.uid.clone(), run);
        }

        decision
    }

    /// The runs that will add to the usage. A run that replaces a snapshot is expected to leave the usage unchanged.
    fn growing(&self, records: &Records<'_>, mut claimed: BTreeSet<Location>) -> Vec<InFlight> {
        let mut growing = Vec::new();
        for run in self.running.values() {
            if records.claim_replaced(run, &mut claimed).is_empty() {
                growing.push(run.in_flight(records.ledger, records.namespace));
            }
        }

        growing
    }

    /// Decides on a backup that only the recycle bin keeps from starting. One such backup starts when it is `due`.
    fn apply_floor(
        &mut self,
        mut rejection: Decision,
        snapshot: &SnapshotFact,
        due: Option<Timestamp>,
        now: Timestamp,
    ) -> Decision {
        let has_turn = self.claim_turn(snapshot, now);
        if has_turn && self.running.is_empty() && due.is_some_and(|at| at <= now) {
            return Decision::Admit(AdmitReason::AllowedForPruning);
        }

        if let Decision::Reject { message, .. } = &mut rejection
            && let Some(due) = due.filter(|at| *at > now)
        {
            message.push_str(&format!(". One waiting backup starts at {due:.0} regardless"));
        }

        rejection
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

/// The Artifacts of a namespace's Snapshots, including the changes that are not written yet.
struct Records<'a> {
    ledger: &'a Ledger,
    namespace: &'a str,
    /// The Artifacts as the next sync will write them.
    desired: BTreeMap<Location, Record>,
}

impl<'a> Records<'a> {
    fn of(ledger: &'a Ledger, tenant: Tenant<'a>, now: Timestamp) -> Self {
        Self {
            ledger,
            namespace: tenant.namespace,
            desired: desired_records(ledger, tenant, now),
        }
    }

    fn at(&self, at: &Location) -> Option<&Record> {
        self.desired
            .get(at)
            .or_else(|| record_at(self.ledger, self.namespace, at))
    }

    /// The stored Artifacts, followed by the desired ones. An Artifact can therefore appear twice.
    fn versions(&self) -> impl Iterator<Item = &Record> {
        self.ledger
            .of_namespace(self.namespace)
            .chain(self.desired.values())
            .filter(|record| record.is_snapshot())
    }

    /// The usage that the next sync adds. The ledger is written a moment after a backup ends, and the next backup must
    /// not use the same room.
    fn unrecorded_usage(&self) -> Usage {
        let mut unrecorded = Usage::default();
        for record in self.desired.values() {
            if let Some(stored) = self.ledger.get(&record.name) {
                unrecorded.remove(stored);
            }
            unrecorded.add(record);
        }

        unrecorded
    }

    /// Returns the snapshots that make room for `run`, and adds them to `claimed`. A snapshot makes room for only one
    /// run, and stays in the repository if a second object owns it.
    fn claim_replaced(&self, run: &Run, claimed: &mut BTreeSet<Location>) -> Vec<&Record> {
        let mut replaced = Vec::new();
        for at in &run.replaces {
            if let Some(record) = self.at(at)
                && record.state.is_charged()
                && record.backups.len() == 1
                && claimed.insert(at.clone())
            {
                replaced.push(record);
            }
        }

        replaced
    }

    /// When the namespace will have had no backup for `floor`. `None` if `floor` is zero or there is no backup.
    fn floor_due_at(&self, floor: SignedDuration) -> Option<Timestamp> {
        if !floor.is_positive() {
            return None;
        }

        // Snapshots do not show the last backup, because a tenant can delete them or falsify their times.
        let last_backup = self
            .versions()
            .filter_map(|record| record.times.last_backup_at)
            .max()?;
        last_backup.checked_add(floor).ok()
    }
}

/// Selects the rule for a backup's allowance.
#[derive(Debug, Clone, Copy)]
enum BackupKind {
    Regular,
    /// The safety backup of a rollback.
    Safety {
        /// The bytes of the largest regular backup. Sizes are not known in advance, so one backup can have exceeded
        /// the limit by that much.
        overshoot: Totals,
    },
}

impl BackupKind {
    fn of(snapshot: &SnapshotFact, records: &Records<'_>, now: Timestamp) -> Self {
        if !snapshot.is_recent_safety_backup(now) {
            return Self::Regular;
        }

        let bytes = records
            .versions()
            .filter(|record| is_regular(record))
            .filter_map(|record| record.size.bytes)
            .fold(0, i64::max);
        Self::Safety {
            overshoot: Totals { bytes, count: 0 },
        }
    }
}

/// How much of the recycle bin is left out of the usage.
#[derive(Debug, Clone, Copy)]
enum BinAllowance {
    /// At most one limit's worth.
    UpToLimit,
    /// All of it, as if the bin were empty.
    Unlimited,
}

/// Compares one backup with the limits, under different assumptions about the recycle bin.
struct LimitCheck<'a> {
    limits: &'a Limits<'a>,
    request: Request,
    kind: BackupKind,
    /// See [`freed_by`].
    freed: Totals,
}

impl LimitCheck<'_> {
    fn decide(&self, bin: BinAllowance) -> Decision {
        let mut states = self.limits.states.clone();
        for state in &mut states {
            let LedgerState::Current(usage) = &mut state.ledger_state else {
                continue;
            };

            // A replaced snapshot keeps its bytes in the bin, but not its count.
            let binned = usage.in_bin().plus(Totals {
                bytes: self.freed.bytes,
                count: 0,
            });
            let bytes = self.allowance(Dimension::Size, &state.quotas, usage, binned, bin);
            let count = self.allowance(Dimension::Count, &state.quotas, usage, binned, bin);
            usage.discount(Totals {
                bytes,
                count: count.saturating_add(self.freed.count),
            });
        }

        decide_all(self.limits.dimensions, &self.request, &states)
    }

    /// The part of the usage in one dimension that does not count against the limit.
    fn allowance(
        &self,
        dimension: Dimension,
        quotas: &[Quota],
        usage: &Usage,
        binned: Totals,
        bin: BinAllowance,
    ) -> i64 {
        let limit = lowest_limit(self.limits.dimensions, quotas.iter(), dimension).unwrap_or(i64::MAX);
        let used = usage.used().get(dimension);
        let safety = usage.safety_backups().get(dimension);
        let binned = binned.get(dimension);

        match (bin, self.kind) {
            (BinAllowance::UpToLimit, BackupKind::Regular) => {
                let usage = LimitUsage {
                    limit,
                    used,
                    binned,
                    safety,
                };
                usage.allowance()
            }
            (BinAllowance::UpToLimit, BackupKind::Safety { overshoot }) => {
                let others = used.saturating_sub(binned).saturating_sub(safety);
                // Without a ceiling, pinning each safety backup would renew the allowance forever.
                let ceiling = limit.saturating_mul(2).saturating_add(overshoot.get(dimension));
                others.min(ceiling).max(limit)
            }
            (BinAllowance::Unlimited, _) => binned.saturating_add(safety.min(limit)),
        }
    }

    /// Whether a measurement could bring the backup within the limits.
    fn fits_without_estimates(&self) -> bool {
        let mut limits = self.limits.clone();
        for state in &mut limits.states {
            if let LedgerState::Current(usage) = &mut state.ledger_state {
                usage.remove_estimates();
            }
        }

        let check = LimitCheck {
            limits: &limits,
            request: self.request.clone(),
            kind: self.kind,
            freed: self.freed,
        };
        !check.decide(BinAllowance::UpToLimit).exceeds_quota()
    }
}

/// Whether a Snapshot owns the data, and is not a recent safety backup.
fn is_regular(record: &Record) -> bool {
    record.state == State::Attributed && record.reason != Reason::SafetyBackup
}

fn is_admitted(decision: &Decision) -> bool {
    matches!(decision, Decision::Admit(_))
}

/// The number of the `replaced` snapshots, and their bytes less those of the new one. The new snapshot is expected to be
/// as large as the largest of them, or as its predecessor if the source has shrunk since.
fn freed_by(replaced: &[&Record], previous: Option<&Record>) -> Totals {
    let sizes = || replaced.iter().map(|record| record.size.bytes.unwrap_or(0));
    let Some(largest) = sizes().max() else {
        return Totals::default();
    };

    let expected = largest.min(previous.and_then(|record| record.size.bytes).unwrap_or(0));
    Totals {
        // With its size accounted for, the run may fill the limit exactly, hence the extra byte.
        bytes: sizes().fold(1, i64::saturating_add) - expected,
        count: i64::try_from(replaced.len()).unwrap_or(0),
    }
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

    fn request(&self, namespace: &str) -> Request {
        Request {
            namespace: namespace.to_owned(),
            uid: self.snapshot.uid.clone(),
            application: application(&self.snapshot.policy),
            class: String::new(),
            name_exists: NameExists::Unobserved,
            operation: Operation::Create,
            dry_run: false,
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
