//! The simulated cluster for the quota property tests: the bucket, the backup runs and an operator that can
//! crash.

use crate::support::t;
use holdfast_quota_core::inventory::{Layout, Scope};
use holdfast_quota_core::ledger::{Change, Ledger};
use holdfast_quota_core::record::{Reason, Record, RemoveReason, State};
use holdfast_quota_core::reservations::Reservations;
use holdfast_quota_core::runs::{
    JobStart, Phase, ResultLookup, RunFact, job_deleted, missing_jobs, run_seen,
};
use holdfast_quota_core::transitions::{BackupFact, backup_deleted, backup_seen, missing_backups};
use std::collections::{BTreeMap, BTreeSet};

pub const NAMESPACES: [&str; 2] = ["tenant-acme", "tenant-beta"];
/// The limits of every namespace.
pub const HARD_COUNT: i64 = 6;
pub const HARD_SIZE: i64 = 400;

/// The true state of a run.
#[derive(Debug, Clone)]
pub struct Run {
    pub fact: RunFact,
    /// Whether the BackupJob exists.
    pub job: bool,
    /// Whether the run has succeeded or failed.
    pub finished: bool,
    /// Whether the run succeeded and its data has not been recorded yet.
    pub unrecorded: bool,
}

#[derive(Default)]
pub struct Simulation {
    pub now: i64,
    /// The bucket: sizes by key.
    pub store: BTreeMap<String, i64>,
    pub backups: BTreeMap<String, BackupFact>,
    pub runs: BTreeMap<String, Run>,
    /// Undelivered Backups, with their creation time.
    pub unseen: BTreeMap<String, i64>,
    /// Jobs with an undelivered completion or deletion, with its time.
    pub changed: BTreeMap<String, i64>,
    /// When the operator last started.
    pub started_at: i64,
    pub created: usize,
    pub namespace_uid: [usize; 2],
    /// The records persisted on the API server.
    pub written: BTreeMap<String, Record>,
    pub ledger: Ledger,
    pub reservations: Reservations,
    /// Number of writes until the operator crashes.
    pub crashes_after: Option<usize>,
    /// The end of the new leader's admission delay.
    pub rejects_until: i64,
    pub admitted: usize,
    pub proofs: usize,
    pub reasons: BTreeSet<Reason>,
}

pub const DRIVERS: [&str; 6] = ["Etcd", "Velero", "Job", "CNPG", "Redis", "Tape"];

/// An object key under a namespace's prefix.
pub fn key(namespace: &str, kind: &str, key: usize) -> String {
    format!("{namespace}/{kind}/k{key}")
}

pub fn scope() -> Scope {
    Scope {
        store: "s".into(),
        base_uri: "s3://b".into(),
        prefix: String::new(),
        layout: Layout::parse("{namespace}/{application}/{artifact...}", None).unwrap(),
        strategy_kinds: BTreeSet::new(),
        // `prefixes` has its own random histories for directory charges.
        namespaces: BTreeSet::new(),
        all_stores: BTreeSet::new(),
    }
}

/// Charged size and count, computed independently of the code under test.
pub fn charged(records: &BTreeMap<String, Record>, namespace: &str) -> (i64, i64) {
    let mut sums = (0, 0);
    for record in records.values().filter(|record| record.namespace() == namespace) {
        match record.state {
            State::Attributed | State::PendingPurge | State::Retained | State::Unknown => {
                sums.0 += record.size.bytes.unwrap_or(0);
                sums.1 += 1;
            }
            State::InFlight | State::Released | State::WrittenOff => {}
        }
    }
    sums
}

impl Simulation {
    pub fn nth_run(&self, n: usize) -> Option<String> {
        (!self.runs.is_empty()).then(|| self.runs.keys().nth(n % self.runs.len()).unwrap().clone())
    }

    /// A run that has not ended, if there is one.
    pub fn nth_open(&self, n: usize) -> Option<String> {
        let open: Vec<&String> = self
            .runs
            .iter()
            .filter(|(_, run)| !run.finished)
            .map(|(uid, _)| uid)
            .collect();
        (!open.is_empty()).then(|| open[n % open.len()].clone())
    }

    pub fn nth_backup(&self, n: usize) -> Option<String> {
        (!self.backups.is_empty()).then(|| self.backups.keys().nth(n % self.backups.len()).unwrap().clone())
    }

    pub fn nth_record(&self, n: usize) -> Option<String> {
        (!self.written.is_empty()).then(|| self.written.keys().nth(n % self.written.len()).unwrap().clone())
    }

    pub fn alive(&self) -> bool {
        self.crashes_after != Some(0)
    }

    /// Persists changes one by one; the operator may crash in between.
    pub fn write(&mut self, changes: Vec<Change>) {
        for change in changes {
            if !self.alive() {
                return;
            }
            if let Some(left) = &mut self.crashes_after {
                *left -= 1;
            }
            let old = self.written.get(change.name()).cloned();
            match &change {
                Change::Write(record) => {
                    self.assert_decrease_justified(old.as_ref(), Some(record));
                    self.mark_recorded(record);
                    self.reasons.insert(record.reason);
                    self.written.insert(record.name.clone(), (**record).clone());
                }
                Change::Remove { name, reason } => {
                    self.assert_decrease_justified(old.as_ref(), None);
                    if *reason == RemoveReason::Replaced {
                        self.runs.get_mut(name).unwrap().unrecorded = false;
                    }
                    self.written.remove(name);
                }
            }
            self.ledger.apply(&change);
        }
    }

    /// Invariant 7 (`docs/design.md#invariants`): a write lowers usage only for data that is deleted,
    /// measured or written off.
    pub fn assert_decrease_justified(&self, old: Option<&Record>, new: Option<&Record>) {
        let bytes = |record: Option<&Record>| {
            record
                .filter(|record| record.state.is_charged())
                .map(|record| record.size.bytes.unwrap_or(0))
        };
        let (Some(before), Some(old)) = (bytes(old), old) else {
            return;
        };
        let after = bytes(new);
        if after.is_some_and(|after| after >= before) {
            return;
        }
        let new = new.unwrap_or_else(|| panic!("a charged record was deleted: {old:?}"));
        let location = old.subject.identity().and_then(|identity| identity.location());
        let stored = location.and_then(|at| self.store.get(&at.key));
        match new.state {
            State::WrittenOff => assert!(
                old.backups.is_empty(),
                "written off while a Backup exists: {old:?}"
            ),
            State::Released => assert_eq!(stored, None, "released while the data exists: {old:?}"),
            State::Attributed | State::PendingPurge | State::Retained => {
                assert_eq!(
                    new.size.bytes,
                    stored.copied(),
                    "lowered without a measurement: {old:?} {new:?}"
                );
            }
            State::InFlight | State::Unknown => panic!("{old:?} became {new:?}"),
        }
    }

    /// Marks the runs that this record covers as recorded.
    fn mark_recorded(&mut self, record: &Record) {
        let left_behind = matches!(record.reason, Reason::NoBackupRecorded | Reason::FailedRun);
        for run in self.runs.values_mut().filter(|run| run.unrecorded) {
            let job = &run.fact.job;
            let of_backup = record.namespace() == run.fact.namespace
                && record.backups.values().any(|backup| backup.name == job.name);
            let of_run = left_behind && record.job.as_ref().is_some_and(|of| of.uid == job.uid);
            run.unrecorded = !of_backup && !of_run;
        }
    }

    fn has_backup(&self, run: &Run) -> bool {
        self.backups
            .values()
            .any(|backup| backup.namespace == run.fact.namespace && backup.name == run.fact.job.name)
    }

    /// Whether a succeeded job's Backup exists but only the reservation counts it.
    pub fn waits_for_its_backup(&self, uid: &str) -> bool {
        let run = &self.runs[uid];
        let job = &run.fact.job;
        let has_result = self
            .ledger
            .has_backup_for(&run.fact.namespace, &job.name, job.created_at);
        let recorded = self.ledger.get(uid).is_some() || has_result;
        run.fact.phase == Phase::Succeeded && self.has_backup(run) && !recorded
    }

    pub fn see_job(&mut self, uid: &str) {
        let run = &self.runs[uid];
        if !run.job {
            return;
        }
        let mut fact = run.fact.clone();
        // Simulates the uncached Backup lookup.
        if fact.phase == Phase::Succeeded && !self.has_backup(run) {
            let is_new = fact
                .job
                .created_at
                .is_some_and(|created| created >= t(self.started_at));
            fact.result = if is_new {
                ResultLookup::AbsentForNewJob
            } else {
                ResultLookup::Absent
            };
        }
        self.write(run_seen(&self.ledger, &fact, t(self.now)));
        if self.alive() && !self.waits_for_its_backup(uid) {
            self.reservations.release(uid);
        }
    }

    pub fn see_job_gone(&mut self, uid: &str) {
        let run = &self.runs[uid];
        if !run.job {
            let change = job_deleted(
                &self.ledger,
                uid,
                run.fact.started_at.map_or(JobStart::Never, JobStart::At),
                t(self.now),
            );
            self.write(change.into_iter().collect());
        }
    }

    pub fn see_backup(&mut self, uid: &str) {
        self.unseen.remove(uid);
        let fact = self.backups[uid].clone();
        self.write(backup_seen(&self.ledger, &fact, t(self.now)));
    }

    /// Delivers every watch event within a minute.
    pub fn deliver_events(&mut self, until: i64) {
        let late = self.unseen.iter().filter(|(_, since)| until - **since >= 60);
        let late: Vec<String> = late.map(|(uid, _)| uid.clone()).collect();
        for uid in late {
            if self.backups.contains_key(&uid) {
                self.see_backup(&uid);
            } else {
                self.unseen.remove(&uid);
            }
        }
        let late = self.changed.iter().filter(|(_, since)| until - **since >= 60);
        let late: Vec<String> = late.map(|(uid, _)| uid.clone()).collect();
        for uid in late {
            self.changed.remove(&uid);
            self.see_job(&uid);
            self.see_job_gone(&uid);
        }
        let unseen: Vec<String> = NAMESPACES
            .iter()
            .flat_map(|namespace| self.reservations.of_namespace(namespace))
            .filter(|reservation| until - reservation.at.as_secs() as i64 >= 60)
            .map(|reservation| reservation.uid.clone())
            .collect();
        for uid in unseen {
            self.see_job(&uid);
        }
    }

    /// Starts a new leader, which reloads the ledger and resyncs.
    pub fn start(&mut self) {
        self.crashes_after = None;
        self.started_at = self.now;
        // A run that finished and was deleted before it was recorded is lost with the reservation.
        let forgotten: Vec<String> = self
            .runs
            .iter()
            .filter(|(uid, run)| run.unrecorded && !self.written.contains_key(*uid) && !self.has_backup(run))
            .map(|(uid, _)| uid.clone())
            .collect();
        for uid in forgotten {
            self.runs.get_mut(&uid).unwrap().unrecorded = false;
        }
        self.ledger = Ledger::of(self.written.values().cloned());
        self.reservations = Reservations::default();
        self.rejects_until = self.now + 60;
        self.resync();
    }

    pub fn resync(&mut self) {
        let backups: BTreeSet<String> = self.backups.keys().cloned().collect();
        for uid in &backups {
            self.see_backup(uid);
        }
        for uid in missing_backups(&self.ledger, |uid| backups.contains(uid)) {
            self.write(backup_deleted(&self.ledger, &uid, t(self.now)));
        }
        let jobs: BTreeSet<String> = self
            .runs
            .iter()
            .filter(|(_, run)| run.job)
            .map(|(uid, _)| uid.clone())
            .collect();
        for uid in &jobs {
            self.see_job(uid);
        }
        for uid in missing_jobs(&self.ledger, |uid| jobs.contains(uid)) {
            let change = job_deleted(&self.ledger, &uid, JobStart::Unknown, t(self.now));
            self.write(change.into_iter().collect());
        }
    }

    /// The number of runs that are in progress or have unrecorded data.
    pub fn in_progress(&self, namespace: &str) -> i64 {
        self.runs
            .values()
            .filter(|run| run.fact.namespace == namespace)
            .filter(|run| run.unrecorded || (!run.finished && self.now < self.latest_end(run)))
            .count() as i64
    }

    /// When a run stops counting according to the design.
    pub fn latest_end(&self, run: &Run) -> i64 {
        let second = |at: Option<jiff::Timestamp>| at.map(|at| at.as_second() - t(0).as_second());
        let deadline = match run.fact.strategy.as_ref().unwrap().kind.as_str() {
            "Etcd" => 1200,
            _ => 86_400,
        };
        match second(run.fact.started_at) {
            Some(started) => started + deadline,
            // Creation time is a lower bound for the job's deletion time.
            None => second(run.fact.job.created_at).unwrap() + deadline,
        }
    }

    /// Invariant 8: usage is never negative and equals a recount.
    pub fn check(&self) {
        for namespace in NAMESPACES {
            let usage = self.ledger.usage(namespace);
            assert_eq!(usage, self.ledger.recount(namespace));
            assert_eq!(
                (usage.used_size(), usage.used_count()),
                charged(&self.written, namespace)
            );
            assert_eq!(usage.used_size(), usage.attributed() + usage.retained());
            assert!(usage.attributed() >= 0 && usage.retained() >= usage.pending_purge());
            assert!(usage.pending_purge() >= 0 && usage.unreported() <= usage.used_count());
        }
    }

    /// The incrementally updated ledger equals one rebuilt from the persisted records.
    pub fn check_indexes(&self) {
        assert_eq!(self.ledger, Ledger::of(self.written.values().cloned()));
    }
}
