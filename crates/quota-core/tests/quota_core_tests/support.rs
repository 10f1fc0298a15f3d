//! Builders for the Backups, BackupJobs and timestamps used in the quota tests.

use holdfast_quota_core::capability::{self, CONSERVATIVE};
use holdfast_quota_core::ledger::{Change, Ledger};
use holdfast_quota_core::record::{Application, JobEntry, Record};
use holdfast_quota_core::runs::{DriverRun, Phase, ResultLookup, RunFact, StrategyGroup};
use holdfast_quota_core::transitions::{BackupFact, BackupRemoval, backup_deleted, backup_seen};
use holdfast_quota_core::{
    Capabilities, DeclaredBy, Deletion, Dimensions, EffectiveCapabilities, StrategyKind,
};
use jiff::Timestamp;
use std::collections::BTreeMap;

pub const GROUP: &str = "strategy.backups.cozystack.io";
pub const COZYSTACK_GROUP: StrategyGroup<'static> = StrategyGroup(GROUP);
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

pub fn effective(kind: &str) -> EffectiveCapabilities {
    capability::effective(GROUP, GROUP, kind, None).0
}

/// A driver with the given deletion capability.
pub fn deleting(deletion: Deletion) -> EffectiveCapabilities {
    EffectiveCapabilities {
        capabilities: Capabilities {
            deletion,
            ..CONSERVATIVE
        },
        from: DeclaredBy::Annotation,
    }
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
        effective: effective("Etcd"),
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
        effective: effective(kind),
        application: app("control"),
        phase: Phase::Running,
        started_at: Some(t(0)),
        driver: DriverRun::Unobserved,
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
    let changes = backup_deleted(ledger, &fact.uid, BackupRemoval::Deleted, t(at));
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
