//! Builders for the Backups, BackupJobs and timestamps used in the quota tests.

use holdfast_quota_core::capability;
use holdfast_quota_core::driver::{DriverFacts, DriverObject, Request, RunState, deletion_reported};
use holdfast_quota_core::ledger::{Change, Ledger};
use holdfast_quota_core::record::{Application, JobEntry, Record};
use holdfast_quota_core::runs::{Phase, ResultLookup, RunFact};
use holdfast_quota_core::transitions::{BackupFact, backup_deleted, backup_seen};
use holdfast_quota_core::{Capabilities, Dimensions, StrategyKind};
use jiff::Timestamp;
use std::collections::BTreeMap;

pub const GROUP: &str = "strategy.backups.cozystack.io";
pub const DIMENSIONS: Dimensions<'static> = Dimensions {
    size: "backups.cozystack.io/size",
    count: "backups.cozystack.io/count",
};
pub const MI: i64 = 1 << 20;
pub const GI: i64 = 1 << 30;
pub const NS: &str = "tenant-acme";

/// A fixed base time plus `n` seconds.
pub fn t(n: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + n).unwrap()
}

pub fn strategy(kind: &str) -> StrategyKind {
    StrategyKind {
        group: GROUP.to_owned(),
        kind: kind.to_owned(),
    }
}

pub fn capabilities(kind: &str) -> Capabilities {
    capability::effective(&strategy(kind), None).capabilities
}

/// The driver's objects after a successful deletion.
pub const DELETED: DriverFacts = DriverFacts {
    request: Request::Succeeded,
    driver_object: DriverObject::Gone,
};
/// The driver's objects after a failed deletion.
pub const NOT_DELETED: DriverFacts = DriverFacts {
    request: Request::Failed,
    driver_object: DriverObject::Exists,
};

/// The change that the driver's report of a deletion causes.
pub fn report(ledger: &Ledger, name: &str, facts: DriverFacts, at: i64) -> Option<Change> {
    deletion_reported(ledger.get(name)?, facts, t(at))
}

pub fn app(name: &str) -> Application {
    Application {
        group: "apps.cozystack.io".into(),
        kind: "Etcd".into(),
        name: name.into(),
    }
}

/// An Etcd Backup with an artifact URI.
pub fn backup(name: &str, size: i64) -> BackupFact {
    BackupFact {
        uid: format!("uid-{name}"),
        name: name.into(),
        namespace: NS.into(),
        namespace_uid: Some("ns-1".into()),
        created_at: t(0),
        strategy: strategy("Etcd"),
        capabilities: capabilities("Etcd"),
        application: app("control"),
        uri: Some(format!("s3://shared-archive/{NS}/control/{name}.db")),
        driver_metadata: BTreeMap::new(),
        size_bytes: Some(size),
    }
}

pub fn run(name: &str, kind: &str) -> RunFact {
    RunFact {
        job: JobEntry {
            uid: format!("job-{name}"),
            name: name.into(),
            created_at: Some(t(0)),
        },
        namespace: NS.into(),
        namespace_uid: Some("ns-1".into()),
        strategy: Some(strategy(kind)),
        application: app("control"),
        phase: Phase::Running,
        started_at: Some(t(0)),
        driver: RunState::Unobserved,
        result: ResultLookup::NotChecked,
    }
}

/// Applies changes as if each was written.
pub fn apply(ledger: &mut Ledger, changes: Vec<Change>) -> Vec<Change> {
    for change in &changes {
        ledger.apply(change);
    }
    changes
}

pub fn observe(ledger: &mut Ledger, fact: &BackupFact, at: i64) -> Record {
    let changes = backup_seen(ledger, fact, t(at));
    apply(ledger, changes);
    record_of(ledger, fact)
}

pub fn delete(ledger: &mut Ledger, fact: &BackupFact, at: i64) -> Record {
    let changes = backup_deleted(ledger, &fact.uid, t(at));
    apply(ledger, changes);
    record_of(ledger, fact)
}

/// The record of a Backup's artifact.
pub fn record_of(ledger: &Ledger, fact: &BackupFact) -> Record {
    ledger.get(&fact.identity().record_name()).unwrap().clone()
}

pub fn usage(ledger: &Ledger) -> (i64, i64, i64) {
    let usage = ledger.usage(NS);
    (usage.attributed(), usage.retained(), usage.used_count())
}
