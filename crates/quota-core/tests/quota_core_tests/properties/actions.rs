//! Executes the steps of the quota simulation, and checks on each admission that no limit is exceeded.

use super::simulation::{DRIVERS, HARD_COUNT, HARD_SIZE, NAMESPACES, Run, Simulation, charged, key, scope};
use super::steps::HistoryStep;
use crate::support::{DELETED, DIMENSIONS, NOT_DELETED, app, capabilities, report, strategy, t};
use holdfast_quota_core::admission::{
    Decision, LedgerState, NameExists, Operation, Quota, Request, decide, in_flight,
};
use holdfast_quota_core::driver::{DriverFacts, DriverObject, RunState};
use holdfast_quota_core::inventory::{ListingAccumulator, evaluate};
use holdfast_quota_core::ledger::Change;
use holdfast_quota_core::record::{JobEntry, State};
use holdfast_quota_core::reservations::Reservation;
use holdfast_quota_core::runs::{Phase, ResultLookup, RunFact};
use holdfast_quota_core::transitions::{
    BackupFact, WriteOff, backup_deleted, namespace_seen, overdue, write_off,
};
use std::collections::BTreeMap;
use std::time::Duration;

impl Simulation {
    fn create(&mut self, namespace: usize, kind: usize, application: usize, dry_run: bool) {
        let kind = DRIVERS[kind];
        let namespace_name = NAMESPACES[namespace];
        let uid = format!("j{:04}", self.created);
        self.created += 1;
        let request = Request {
            namespace: namespace_name.into(),
            uid: uid.clone(),
            application: app(&format!("app-{application}")),
            class: String::new(),
            name_exists: NameExists::Unobserved,
            operation: Operation::Create,
            dry_run,
        };
        let quota = Quota {
            name: "q".into(),
            hard: BTreeMap::from([
                (DIMENSIONS.count.to_owned(), HARD_COUNT.to_string()),
                (DIMENSIONS.size.to_owned(), HARD_SIZE.to_string()),
            ]),
            ..Quota::default()
        };
        let ledger_state = if self.now < self.rejects_until {
            LedgerState::LeaderChanged
        } else {
            LedgerState::Current(self.ledger.usage(namespace_name))
        };
        let runs = in_flight(&self.ledger, &self.reservations, namespace_name);
        let decision = decide(DIMENSIONS, &request, &[quota], &ledger_state, &runs);
        let Decision::Admit(_) = decision else { return };
        // Invariant 9, checked against the simulation's own counts (`docs/design.md#invariants`).
        let (size, count) = charged(&self.written, namespace_name);
        let in_progress = self.in_progress(namespace_name);
        assert!(
            count + in_progress < HARD_COUNT,
            "admitted over {HARD_COUNT}: {count} charged and {in_progress} going on"
        );
        assert!(size < HARD_SIZE, "admitted at {size} of {HARD_SIZE}");
        assert_eq!(decision.reserves(&request), !dry_run);
        if dry_run {
            return;
        }
        self.admitted += 1;
        self.reservations.reserve(Reservation {
            uid: uid.clone(),
            namespace: namespace_name.into(),
            application: request.application.clone(),
            at: Duration::from_secs(self.now as u64),
        });
        let fact = RunFact {
            job: JobEntry {
                uid: uid.clone(),
                name: uid.clone(),
                created_at: Some(t(self.now)),
            },
            namespace: namespace_name.into(),
            namespace_uid: Some(format!("n{}", self.namespace_uid[namespace])),
            strategy: Some(strategy(kind)),
            application: request.application,
            phase: Phase::None,
            started_at: None,
            driver: RunState::Unobserved,
            result: ResultLookup::NotChecked,
        };
        self.runs.insert(
            uid,
            Run {
                fact,
                job: true,
                finished: false,
                unrecorded: false,
            },
        );
    }

    fn finish(&mut self, uid: &str, at: usize, size: i64, delivered: bool) {
        // A run that had timed out counts again only once it is observed.
        let counted = self.now < self.latest_end(&self.runs[uid]);
        let run = self.runs.get_mut(uid).unwrap();
        run.fact.started_at.get_or_insert(t(self.now));
        run.finished = true;
        run.unrecorded = counted;
        let fact = run.fact.clone();
        let kind = fact.strategy.as_ref().unwrap().kind.clone();
        let key = key(&fact.namespace, &kind, at);
        self.store.insert(key.clone(), size.max(1));
        let backup = BackupFact {
            uid: format!("b-{uid}"),
            name: fact.job.name.clone(),
            namespace: fact.namespace.clone(),
            namespace_uid: fact.namespace_uid.clone(),
            created_at: t(self.now),
            strategy: fact.strategy.clone().unwrap(),
            capabilities: capabilities(&kind),
            application: fact.application.clone(),
            uri: (kind != "Tape").then(|| format!("s3://b/{key}")),
            driver_metadata: BTreeMap::new(),
            size_bytes: Some(size),
        };
        let backup_uid = backup.uid.clone();
        self.backups.insert(backup_uid.clone(), backup);
        self.runs.get_mut(uid).unwrap().fact.phase = Phase::Succeeded;
        self.changed.insert(uid.to_owned(), self.now);
        if delivered {
            self.see_backup(&backup_uid);
        } else {
            self.unseen.insert(backup_uid, self.now);
        }
    }

    fn list(&mut self, whole: bool) {
        let mut fold = ListingAccumulator::begin(&self.ledger, scope(), t(self.now));
        for (n, (key, bytes)) in self.store.iter().enumerate() {
            if !whole && n == 1 {
                return;
            }
            fold.object(key, *bytes, t(0));
        }
        let complete = fold.finish(t(self.now));
        let changes = evaluate(&self.ledger, &complete, t(self.now));
        self.write(changes);
        self.now += 1;
    }

    /// The driver reports a deletion result, after deleting the data on success.
    fn evidence(&mut self, name: &str) {
        let record = self.written[name].clone();
        let evidence = if record.state == State::PendingPurge && self.now % 3 == 0 {
            NOT_DELETED
        } else if record.is_deletion_requested() {
            DELETED
        } else {
            // A result for a deletion that was never requested must change nothing.
            DriverFacts {
                driver_object: DriverObject::NeverSeen,
                ..DELETED
            }
        };
        if evidence == DELETED {
            if let Some(at) = record.location() {
                self.store.remove(&at.key);
            }
            self.proofs += 1;
        }
        let change = report(&self.ledger, name, evidence, self.now);
        if evidence != NOT_DELETED && record.listing.is_some() {
            assert_eq!(change, None, "listings decide for listed data");
        }
        self.write(change.into_iter().collect());
    }

    fn wait(&mut self, seconds: i64) {
        self.deliver_events(self.now + seconds);
        self.now += seconds;
        let now = Duration::from_secs(self.now as u64);
        for old in self.reservations.expire(now, Some(now)) {
            if self.waits_for_its_backup(&old.uid) {
                self.reservations.reserve(Reservation { at: now, ..old });
            }
        }
        let due: Vec<Change> = self
            .ledger
            .timed()
            .flat_map(|record| overdue(&self.ledger, record, t(self.now)))
            .collect();
        self.write(due);
    }

    pub fn step(&mut self, step: HistoryStep) {
        self.now += 1;
        self.deliver_events(self.now);
        match step {
            HistoryStep::Create {
                namespace,
                kind,
                app,
                dry_run,
            } => self.create(namespace, kind, app, dry_run),
            HistoryStep::SeeJob(n) => {
                if let Some(uid) = self.nth_run(n) {
                    self.see_job(&uid);
                }
            }
            HistoryStep::Begin(n) => {
                let now = t(self.now);
                if let Some(uid) = self.nth_open(n) {
                    let run = self.runs.get_mut(&uid).unwrap();
                    if run.job && !run.finished && run.fact.started_at.is_none() {
                        run.fact.phase = Phase::Running;
                        run.fact.started_at = Some(now);
                        self.see_job(&uid);
                    }
                }
            }
            HistoryStep::Finish {
                job,
                key,
                size,
                delivered,
            } => {
                if let Some(uid) = self.nth_open(job) {
                    self.finish(&uid, key, size, delivered);
                }
            }
            HistoryStep::Fail(n) => {
                if let Some(uid) = self.nth_open(n) {
                    let run = self.runs.get_mut(&uid).unwrap();
                    if run.job && !run.finished {
                        run.finished = true;
                        run.fact.phase = Phase::Failed;
                    }
                }
            }
            HistoryStep::DeleteJob { job, delivered } => {
                if let Some(uid) = self.nth_open(job) {
                    let run = self.runs.get_mut(&uid).unwrap();
                    if run.job {
                        run.job = false;
                        // A job deleted before it started never runs.
                        run.finished |= run.fact.started_at.is_none();
                        if delivered {
                            self.see_job_gone(&uid);
                        } else {
                            self.changed.insert(uid, self.now);
                        }
                    }
                }
            }
            HistoryStep::ReportSize { backup, size } => {
                if let Some(uid) = self.nth_backup(backup) {
                    self.backups.get_mut(&uid).unwrap().size_bytes = Some(size);
                    self.see_backup(&uid);
                }
            }
            HistoryStep::Move { backup, key: to } => {
                if let Some(uid) = self.nth_backup(backup) {
                    let fact = self.backups.get_mut(&uid).unwrap();
                    fact.uri = Some(format!(
                        "s3://b/{}",
                        key(&fact.namespace, &fact.strategy.kind, to)
                    ));
                    self.see_backup(&uid);
                }
            }
            HistoryStep::DeleteBackup { backup, delivered } => {
                if let Some(uid) = self.nth_backup(backup) {
                    self.backups.remove(&uid);
                    if delivered {
                        self.write(backup_deleted(&self.ledger, &uid, t(self.now)));
                    }
                }
            }
            HistoryStep::Evidence(n) => {
                let pending: Vec<&String> = self
                    .written
                    .iter()
                    .filter(|(_, record)| record.state == State::PendingPurge)
                    .map(|(name, _)| name)
                    .collect();
                let name = match pending.get(n % pending.len().max(1)) {
                    Some(name) if n % 4 != 0 => Some((*name).clone()),
                    Some(_) | None => self.nth_record(n),
                };
                if let Some(name) = name {
                    self.evidence(&name);
                }
            }
            HistoryStep::Prune(n) => {
                if let Some(key) = self.store.keys().nth(n % self.store.len().max(1)).cloned() {
                    self.store.remove(&key);
                }
            }
            HistoryStep::List { whole } => self.list(whole),
            HistoryStep::WriteOff(n) => {
                if let Some(name) = self.nth_record(n)
                    && let WriteOff::Done(change) = write_off(&self.ledger, &name, "jane", t(self.now))
                {
                    self.write(vec![change]);
                }
            }
            HistoryStep::Crash(after) => self.crashes_after = Some(after),
            HistoryStep::Wait(seconds) => self.wait(seconds),
            HistoryStep::RecreateNamespace(n) => {
                self.namespace_uid[n] += 1;
                let uid = format!("n{}", self.namespace_uid[n]);
                self.write(namespace_seen(&self.ledger, NAMESPACES[n], &uid));
            }
        }
        if !self.alive() {
            self.check_indexes();
            self.start();
        }
    }
}
