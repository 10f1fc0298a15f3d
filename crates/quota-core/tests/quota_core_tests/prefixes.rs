//! Tests that bucket listings charge every byte in a tenant's directories once, and free quota when drivers prune.

use crate::support::*;
use holdfast_quota_core::admission::{Decision, LedgerState, NameExists, Operation, Quota, Request, decide};
use holdfast_quota_core::inventory::*;
use holdfast_quota_core::runs::{
    JobStart, Phase, RunEnd, RunFact, job_deleted, locate, overdue, run_finished, run_seen,
};
use holdfast_quota_core::tenancy::inherited;
use holdfast_quota_core::transitions::{BackupFact, WriteOff, write_off};
use holdfast_quota_core::{Application, Ledger, Reason, floor};
use jiff::SignedDuration;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const DAY: i64 = 86_400;
const OTHER: &str = "tenant-acme-dev";
const DRIVERS: [&str; 8] = [
    "Altinity",
    "CNPG",
    "Etcd",
    "FoundationDB",
    "Job",
    "MariaDB",
    "MongoDB",
    "Velero",
];

/// Cozystack's shared bucket and the ledger that accounts for it.
struct Store {
    ledger: Ledger,
    /// Size and modification time by key.
    objects: BTreeMap<String, (i64, i64)>,
    scope: Scope,
    now: i64,
}

fn application(kind: &str) -> Application {
    Application {
        kind: if kind == "Altinity" { "ClickHouse" } else { kind }.into(),
        ..app(&kind.to_lowercase())
    }
}

fn request(namespace: &str, kind: &str) -> Request {
    Request {
        namespace: namespace.into(),
        uid: "new".into(),
        application: application(kind),
        class: String::new(),
        name_exists: NameExists::Unobserved,
        operation: Operation::Create,
        dry_run: false,
    }
}

impl Store {
    fn new() -> Self {
        let layout = Layout::parse("{namespace}/{application}/{artifact...}", None).unwrap();
        let scope = Scope {
            store: "shared".into(),
            base_uri: "s3://b".into(),
            prefix: String::new(),
            layout: layout.with_cozystack_preset(),
            strategy_kinds: ["Altinity", "Job"].map(str::to_owned).into(),
            namespaces: [NS, OTHER, "velero"].map(str::to_owned).into(),
            all_stores: BTreeSet::new(),
        };
        Self {
            ledger: Ledger::default(),
            objects: BTreeMap::new(),
            scope,
            now: 0,
        }
    }

    fn put(&mut self, key: &str, bytes: i64) {
        self.objects.insert(key.to_owned(), (bytes, self.now));
    }

    /// Writes 8 MiB in the driver's key layout and returns the Backup, which is not recorded yet.
    fn upload(&mut self, namespace: &str, kind: &str) -> BackupFact {
        self.now += 1;
        let name = format!("{namespace}.{}", self.now);
        let dir = format!("{namespace}/{}", kind.to_lowercase());
        let s3 = Some(format!("s3://b/{dir}/{name}"));
        let (uri, keys) = match kind {
            "Altinity" => (None, vec![format!("{namespace}/clickhouse-altinity/{name}/part")]),
            "CNPG" => (
                Some(format!("cnpg://server/{name}")),
                vec![
                    format!("{dir}/server/base/{name}/data.tar"),
                    format!("{dir}/server/wals/{name}"),
                ],
            ),
            "Etcd" | "Redis" | "Unknown" => (s3, vec![format!("{dir}/{name}")]),
            "FoundationDB" => (
                Some(format!("blobstore://key@s3:443/{name}?bucket=b&region=r")),
                vec![format!("data/{name}/logs/0"), format!("backups/{name}")],
            ),
            "MariaDB" => (s3, vec![format!("{dir}/backup.{name}.sql")]),
            "MongoDB" => (
                s3,
                vec![format!("{dir}/{name}/rs0/dump"), format!("{dir}/{name}.pbm.json")],
            ),
            "Velero" | "Kubernetes" | "NextDriver" => (
                Some(format!("velero://cozy-velero/{name}-x7k2p")),
                vec![
                    format!("velero/backups/{name}-x7k2p/backup.tar.gz"),
                    format!("velero/kopia/{namespace}/{name}"),
                ],
            ),
            _ => (None, vec![format!("{dir}/{name}.tar")]),
        };
        for key in &keys {
            self.put(key, 8 * MI / keys.len() as i64);
        }
        BackupFact {
            namespace: namespace.into(),
            created_at: t(self.now),
            strategy: strategy(kind),
            capabilities: capabilities(kind),
            application: application(kind),
            uri,
            size_bytes: ["Etcd", "Velero"].contains(&kind).then_some(8 * MI),
            ..backup(&name, 0)
        }
    }

    fn back_up(&mut self, namespace: &str, kind: &str) -> BackupFact {
        let fact = self.upload(namespace, kind);
        observe(&mut self.ledger, &fact, self.now);
        fact
    }

    fn see_run(&mut self, name: &str, kind: &str, phase: Phase) {
        let mut fact = RunFact {
            phase,
            application: application(kind),
            started_at: Some(t(self.now)),
            ..run(name, kind)
        };
        fact.job.created_at = Some(t(self.now));
        let changes = run_seen(&self.ledger, &fact, t(self.now));
        apply(&mut self.ledger, changes);
    }

    /// A run in `NS` that uploads its data but produces no Backup.
    fn abandon(&mut self, kind: &str, end: RunEnd) {
        let name = self.upload(NS, kind).name;
        // Cozystack prepends the namespace to the name of a Velero backup.
        let job = if ["Velero", "Kubernetes"].contains(&kind) {
            self.now.to_string()
        } else {
            name
        };
        self.see_run(&job, kind, Phase::Running);
        self.finish(&job, end);
    }

    fn finish(&mut self, job: &str, end: RunEnd) {
        let changes = run_finished(&self.ledger, &format!("job-{job}"), end, t(self.now));
        apply(&mut self.ledger, changes);
    }

    fn scan(&mut self) -> CompletedListing {
        self.now += 2;
        let mut listing = ListingAccumulator::begin(&self.ledger, self.scope.clone(), t(self.now - 1));
        for (key, (bytes, modified)) in &self.objects {
            if key.starts_with(&self.scope.prefix) {
                listing.object(key, *bytes, t(*modified));
            }
        }
        listing.finish(t(self.now))
    }

    fn list(&mut self) {
        let complete = self.scan();
        let changes = evaluate(&self.ledger, &complete, t(self.now));
        apply(&mut self.ledger, changes);
    }

    fn list_twice(&mut self) {
        self.list();
        self.list();
    }

    /// The namespace's bytes in the bucket, computed independently of the layout.
    fn stored(&self, namespace: &str) -> i64 {
        self.objects
            .iter()
            .filter(|(key, _)| key.split(['/', '.']).any(|part| part == namespace))
            .map(|(_, (bytes, _))| bytes)
            .sum()
    }
}

#[test]
fn every_driver_is_charged_its_stored_bytes_until_they_are_deleted() {
    for kind in DRIVERS {
        let mut store = Store::new();
        let fact = store.back_up(NS, kind);
        store.back_up(OTHER, kind);
        store.list();
        assert_eq!(usage(&store.ledger), (8 * MI, 0, 1), "{kind}");
        assert_eq!(store.ledger.usage(NS).unreported(), 0, "{kind}");
        let consumers = store.ledger.consumers(NS);
        assert_eq!(
            consumers.iter().map(|consumer| consumer.bytes).sum::<i64>(),
            8 * MI,
            "{kind}"
        );
        assert_eq!(consumers.len(), if kind == "Velero" { 2 } else { 1 }, "{kind}");
        delete(&mut store.ledger, &fact, store.now);
        store.list_twice();
        assert_eq!(usage(&store.ledger), (0, 8 * MI, 1), "{kind}");
        store.objects.retain(|key, _| key.contains(OTHER));
        store.list_twice();
        assert_eq!(usage(&store.ledger), (0, 0, 0), "{kind}");
        assert_eq!(store.ledger.usage(OTHER).used_size(), 8 * MI, "{kind}");
    }
}

#[test]
fn backup_with_a_velero_uri_is_measured_and_freed_whatever_its_kind() {
    for kind in ["Kubernetes", "NextDriver"] {
        let mut store = Store::new();
        let mut fact = store.back_up(NS, kind);
        store.list();
        // A late report of the uploads is no second charge.
        fact.size_bytes = Some(8 * MI);
        observe(&mut store.ledger, &fact, store.now);
        assert_eq!(usage(&store.ledger), (8 * MI, 0, 1), "{kind}");

        let deleted = delete(&mut store.ledger, &fact, store.now);
        assert_eq!(deleted.reason, Reason::DeletionRequested, "{kind}");
        store.list_twice();
        assert_eq!(store.ledger.usage(NS).used_count(), 1, "{kind}");
        store.objects.clear();
        store.list_twice();
        assert_eq!(usage(&store.ledger), (0, 0, 0), "{kind}");
    }
}

#[test]
fn abandoned_run_of_the_kubernetes_driver_is_charged_until_its_data_is_deleted() {
    let mut store = Store::new();
    store.abandon("Kubernetes", RunEnd::Completed);
    store.list_twice();
    let usage = store.ledger.usage(NS);
    assert_eq!((usage.used_size(), usage.used_count()), (8 * MI, 1));
    store.objects.clear();
    store.list_twice();
    assert_eq!(store.ledger.usage(NS).used_count(), 0);
}

#[test]
fn backup_without_an_artifact_is_freed_with_its_object_only_if_it_is_a_local_snapshot() {
    for (kind, count) in [("Snapshot", 0), ("Altinity", 1), ("Job", 1), ("Tape", 1)] {
        let mut store = Store::new();
        let fact = store.back_up(NS, kind);
        assert_eq!(store.ledger.usage(NS).used_count(), 1, "{kind}");
        delete(&mut store.ledger, &fact, store.now);
        assert_eq!(store.ledger.usage(NS).used_count(), count, "{kind}");

        store.abandon(kind, RunEnd::Failed);
        store.abandon(kind, RunEnd::Completed);
        assert_eq!(store.ledger.usage(NS).used_count(), 3 * count, "{kind}");
    }
}

#[test]
fn data_with_two_possible_owners_is_charged_to_both_and_data_with_none_is_reported() {
    let mut store = Store::new();
    let fact = store.back_up(NS, "FoundationDB");
    let twin = BackupFact {
        uid: "twin".into(),
        namespace: OTHER.into(),
        ..fact
    };
    observe(&mut store.ledger, &twin, store.now);
    store.put("tenant-acme2/db/x", 5);
    store.put("velero/restores/r/log", 7);
    store.list();
    let unaccounted = store.scan().unaccounted;
    assert_eq!((unaccounted[""].bytes, unaccounted["tenant-acme2"].bytes), (7, 5));
    for namespace in [NS, OTHER] {
        let usage = store.ledger.usage(namespace);
        assert_eq!((usage.used_size(), usage.shared()), (8 * MI, 1));
    }
}

#[test]
fn reported_size_is_not_counted_twice() {
    let mut store = Store::new();
    store.see_run("r", "Etcd", Phase::Running);
    let fact = store.upload(NS, "Etcd");
    store.list();
    observe(&mut store.ledger, &fact, store.now);
    assert_eq!(
        usage(&store.ledger),
        (8 * MI, 0, 1),
        "listed before its Backup existed"
    );

    let mut store = Store::new();
    let fact = BackupFact {
        size_bytes: Some(8 * MI),
        ..store.upload(NS, "MariaDB")
    };
    for _ in 0..2 {
        observe(&mut store.ledger, &fact, store.now);
        assert_eq!(usage(&store.ledger), (8 * MI, 0, 1));
        store.list();
    }
}

#[test]
fn overlapping_stores_charge_once() {
    for paths in [
        ["{namespace}/", "{namespace}/{any}/"],
        ["{namespace}/{any}/", "{namespace}/"],
    ] {
        let mut store = Store::new();
        store.back_up(NS, "CNPG");
        for path in paths {
            store.scope.store = path.into();
            store.scope.layout = Layout::parse(&format!("{path}{{artifact...}}"), None).unwrap();
            store.list_twice();
            assert_eq!(usage(&store.ledger), (8 * MI, 0, 1), "{path}");
        }
    }
}

#[test]
fn backup_that_predates_the_ledger_stays_counted_after_its_object_is_deleted() {
    let mut store = Store::new();
    let fact = store.upload(NS, "CNPG");
    store.now += 9 * DAY;
    observe(&mut store.ledger, &fact, store.now);
    store.list();
    delete(&mut store.ledger, &fact, store.now);
    store.list_twice();
    assert_eq!(usage(&store.ledger), (0, 8 * MI, 1));
}

#[test]
fn written_off_directory_is_charged_again_when_it_grows() {
    let mut store = Store::new();
    store.put("tenant-acme/db/one", 5);
    store.list();
    let name = store.ledger.records().next().unwrap().name.clone();
    let WriteOff::Done(change) = write_off(&store.ledger, &name, "jane", t(store.now)) else {
        panic!()
    };
    store.ledger.apply(&change);
    store.list();
    assert_eq!(usage(&store.ledger), (0, 0, 0));
    store.put("tenant-acme/db/two", 1);
    store.list();
    assert_eq!(usage(&store.ledger), (0, 6, 0));
}

#[test]
fn failed_run_holds_count_only_where_its_storage_is_not_listed() {
    let mut store = Store::new();
    for kind in ["MariaDB", "TapeLibrary"] {
        store.see_run(kind, kind, Phase::Running);
        store.see_run(kind, kind, Phase::Failed);
    }
    store.upload(NS, "MariaDB");
    assert_eq!(usage(&store.ledger), (0, 0, 2));
    store.list_twice();
    assert_eq!(usage(&store.ledger), (0, 8 * MI, 1));
}

#[test]
fn emptied_child_tenant_is_freed_without_an_administrator() {
    let mut store = Store::new();
    for kind in DRIVERS {
        let fact = store.back_up(OTHER, kind);
        delete(&mut store.ledger, &fact, store.now);
    }
    store.list();
    let live = [NS.to_owned()].into();
    assert_eq!(inherited(&store.ledger, &live, NS).used_size(), 64 * MI);
    store.objects.clear();
    store.list_twice();
    assert!(inherited(&store.ledger, &live, NS).is_empty());
}

#[test]
fn preset_keeps_counting_clickhouse_backups_in_their_own_bucket() {
    let mut store = Store::new();
    store.scope.strategy_kinds.clear();
    store.back_up(NS, "Altinity");
    store.back_up(NS, "Altinity");
    store.objects.clear();
    store.list_twice();
    assert_eq!(usage(&store.ledger), (0, 0, 2));
}

#[test]
fn confirmed_velero_deletion_of_listed_data_waits_for_listings() {
    let mut store = Store::new();
    let fact = store.back_up(NS, "Velero");
    store.back_up(NS, "Velero");
    store.list();
    let name = delete(&mut store.ledger, &fact, store.now).name;
    assert_eq!(report(&store.ledger, &name, DELETED, store.now), None);
    store.objects.retain(|key, _| !key.contains(&fact.name));
    store.list_twice();
    assert_eq!(usage(&store.ledger), (8 * MI, 0, 1));
}

#[test]
fn abandoned_velero_run_is_charged_its_uploads_until_it_expires_or_is_listed() {
    for (end, listed_count) in [(RunEnd::Completed, 1), (RunEnd::Failed, 0)] {
        let mut store = Store::new();
        store.see_run("r", "Velero", Phase::Running);
        let fact = store.upload(NS, "Velero");
        let at = fact.identity().location().unwrap().clone();
        // The operator crashes after the first write, and decides again.
        for written in [1, 2] {
            let changes = run_finished(&store.ledger, "job-r", end, t(store.now));
            let mut changes = locate(&store.ledger, changes, &at, Some(GI));
            changes.truncate(written);
            apply(&mut store.ledger, changes);
        }
        assert_eq!(
            (usage(&store.ledger), store.ledger.len()),
            ((0, GI, 1), 1),
            "{end:?}"
        );

        let mut unlisted = store.ledger.clone();
        unlisted.apply(&report(&store.ledger, &fact.identity().record_name(), DELETED, DAY).unwrap());
        assert_eq!(usage(&unlisted), (0, 0, 0), "{end:?}");

        store.list();
        assert_eq!(usage(&store.ledger), (0, 8 * MI, listed_count), "{end:?}");
    }
}

#[test]
fn floor_is_due_one_period_after_last_run_for_drivers_that_need_a_run_to_prune() {
    let mut store = Store::new();
    let due = |store: &Store, kind, days: i64, at| {
        floor::is_due(
            &store.ledger,
            &request(NS, kind),
            &strategy(kind),
            SignedDuration::from_hours(24 * days),
            t(at),
        )
    };
    assert!(!due(&store, "MariaDB", 7, 8 * DAY), "no backups yet");
    for kind in DRIVERS {
        store.back_up(NS, kind);
        assert_eq!(
            due(&store, kind, 7, 8 * DAY),
            ["CNPG", "MariaDB"].contains(&kind),
            "{kind}"
        );
        assert!(!due(&store, kind, 7, 7 * DAY) && !due(&store, kind, 0, 8 * DAY));
    }
    let other_driver = floor::is_due(
        &store.ledger,
        &request(NS, "MariaDB"),
        &strategy("Job"),
        SignedDuration::from_hours(1),
        t(8 * DAY),
    );
    assert!(!other_driver);
    store.now = 8 * DAY;
    store.see_run("r", "MariaDB", Phase::Running);
    store.see_run("r", "MariaDB", Phase::Failed);
    assert!(!due(&store, "MariaDB", 7, 15 * DAY - 1) && due(&store, "MariaDB", 7, 15 * DAY));
}

#[test]
fn failure_during_downtime_is_charged_once_unless_it_predates_the_ledger() {
    let mut store = Store::new();
    store.see_run("before", "MariaDB", Phase::Failed);
    store.back_up(NS, "Etcd");
    store.now += 1;
    for _ in 0..2 {
        store.see_run("missed", "MariaDB", Phase::Failed);
        assert_eq!(usage(&store.ledger), (8 * MI, 0, 2));
    }
}

#[test]
fn name_of_released_backup_can_be_reused_by_another_namespace() {
    let mut store = Store::new();
    let fact = store.back_up(NS, "FoundationDB");
    store.list();
    let objects = std::mem::take(&mut store.objects);
    store.put("unrelated", 1);
    store.list_twice();
    store.objects = objects;
    let reused = BackupFact {
        uid: "reused".into(),
        namespace: OTHER.into(),
        ..fact
    };
    observe(&mut store.ledger, &reused, store.now);
    store.list();
    assert_eq!(usage(&store.ledger), (0, 0, 0));
    assert_eq!(store.ledger.usage(OTHER).used_size(), 8 * MI);
}

#[test]
fn run_without_backup_is_charged_its_bytes_with_every_driver() {
    for kind in DRIVERS {
        for (end, count) in [(RunEnd::Failed, 1), (RunEnd::Completed, 2)] {
            let mut store = Store::new();
            store.abandon(kind, end);
            store.now += DAY;
            store.back_up(NS, kind);
            assert_eq!(usage(&store.ledger).2, 2, "{kind} {end:?}");
            store.list_twice();
            let used = store.ledger.usage(NS);
            assert_eq!(
                (used.used_size(), used.used_count()),
                (16 * MI, count),
                "{kind} {end:?}"
            );
            store.objects.retain(|_, (_, modified)| *modified > DAY);
            store.list_twice();
            assert_eq!(usage(&store.ledger), (8 * MI, 0, 1), "{kind} {end:?}");
            store.abandon(kind, RunEnd::Failed);
            assert_eq!(
                usage(&store.ledger).2,
                2,
                "{kind}: an earlier backup does not cover a new run"
            );
        }
    }
}

#[test]
fn run_without_backup_or_data_stops_counting_once_its_storage_is_listed() {
    let mut store = Store::new();
    for kind in ["CNPG", "FoundationDB", "Velero", "TapeLibrary"] {
        store.see_run(kind, kind, Phase::Running);
        store.finish(kind, RunEnd::Completed);
    }
    assert_eq!(usage(&store.ledger), (0, 0, 4));
    store.list_twice();
    assert_eq!(usage(&store.ledger), (0, 0, 1));
}

#[test]
fn deleted_job_that_uploaded_data_still_counts_after_its_deadline() {
    for kind in ["Altinity", "Job", "MariaDB"] {
        let mut store = Store::new();
        store.see_run("r", kind, Phase::Running);
        let deleted = job_deleted(&store.ledger, "job-r", JobStart::At(t(0)), t(0));
        store.ledger.apply(&deleted.unwrap());
        store.upload(NS, kind);
        store.now = DAY;
        let record = store.ledger.get("job-r").unwrap();
        let changes = overdue(&store.ledger, record, t(DAY));
        apply(&mut store.ledger, changes);
        store.list_twice();
        assert_eq!(usage(&store.ledger), (0, 8 * MI, 1), "{kind}");
    }
}

#[test]
fn failed_job_named_after_a_backup_neither_hides_nor_doubles_its_bytes() {
    for namespace in [NS, OTHER] {
        let mut store = Store::new();
        let name = store.back_up(namespace, "FoundationDB").name;
        store.now += 1;
        store.see_run(&name, "FoundationDB", Phase::Running);
        store.finish(&name, RunEnd::Failed);
        store.list();
        for namespace in [NS, OTHER] {
            assert_eq!(store.ledger.usage(namespace).used_size(), store.stored(namespace));
        }
    }
}

#[test]
fn backups_pruned_before_installation_are_released_whatever_size_they_report() {
    for (kind, size_bytes) in DRIVERS
        .into_iter()
        .flat_map(|kind| [(kind, None), (kind, Some(GI))])
    {
        let mut store = Store::new();
        for day in 0..20 {
            store.now = day * DAY;
            let fact = BackupFact {
                size_bytes,
                ..store.upload(NS, kind)
            };
            observe(&mut store.ledger, &fact, 20 * DAY);
        }
        store.now = 20 * DAY;
        store.objects.retain(|_, (_, modified)| *modified / DAY >= 17);
        store.list();
        assert_eq!(usage(&store.ledger).2, 20, "{kind}");
        store.list();
        assert_eq!(usage(&store.ledger), (24 * MI, 0, 3), "{kind}");
    }
}

#[test]
fn one_object_keeps_only_one_keyless_backup_counted() {
    let mut store = Store::new();
    for _ in 0..4 {
        store.objects.clear();
        let fact = BackupFact {
            size_bytes: Some(6 * MI),
            ..store.upload(NS, "CNPG")
        };
        observe(&mut store.ledger, &fact, store.now);
    }
    store.objects.retain(|key, _| key.contains("/base/"));
    store.list_twice();
    assert_eq!(usage(&store.ledger), (4 * MI, 0, 1));
}

#[test]
fn backups_created_and_deleted_between_two_listings_are_freed() {
    let mut store = Store::new();
    store.back_up(NS, "Redis");
    store.list();
    for _ in 0..2 {
        let fact = BackupFact {
            size_bytes: Some(8 * MI),
            ..store.upload(NS, "Redis")
        };
        observe(&mut store.ledger, &fact, store.now);
        delete(&mut store.ledger, &fact, store.now);
        store.objects.retain(|key, _| !key.ends_with(&fact.name));
    }
    assert_eq!(usage(&store.ledger), (8 * MI, 16 * MI, 3));
    store.list_twice();
    assert_eq!(usage(&store.ledger), (8 * MI, 0, 1));
}

#[test]
fn cnpg_destination_decides_coverage_instead_of_the_declaration() {
    for (bucket, preset, count) in [("b", false, 1), ("other", true, 2)] {
        let mut store = Store::new();
        if !preset {
            store.scope.layout = Layout::parse("{namespace}/{application}/{artifact...}", None).unwrap();
        }
        for day in 0..2 {
            store.now = day * DAY;
            store.objects.clear();
            let mut fact = store.upload(NS, "CNPG");
            fact.driver_metadata = [
                (
                    "cnpg.io/destination-path".into(),
                    format!("s3://{bucket}/{NS}/cnpg/"),
                ),
                ("cnpg.io/server-name".into(), "server".into()),
            ]
            .into();
            observe(&mut store.ledger, &fact, store.now);
        }
        store.list_twice();
        assert_eq!(usage(&store.ledger), (8 * MI, 0, count), "{bucket}");
    }
}

#[test]
fn keyless_backup_is_found_in_a_layout_without_applications() {
    let mut store = Store::new();
    store.scope.layout = Layout::parse("{artifact...}", Some(NS)).unwrap();
    store.back_up(NS, "Job");
    store.list_twice();
    assert_eq!(usage(&store.ledger), (8 * MI, 0, 1));
}

#[test]
fn velero_upload_size_counts_exactly_until_a_listing_charges_the_repository() {
    let mut store = Store::new();
    store.see_run("slow", "Velero", Phase::Running);
    let fact = store.back_up(NS, "Velero");
    store.list();
    assert_eq!(
        usage(&store.ledger),
        (8 * MI, 0, 1),
        "a running backup defers the repository"
    );
    store.finish("slow", RunEnd::Failed);
    store.list_twice();
    assert_eq!(usage(&store.ledger), (8 * MI, 0, 1));
    observe(
        &mut store.ledger,
        &BackupFact {
            size_bytes: Some(GI),
            ..fact
        },
        store.now,
    );
    assert_eq!(usage(&store.ledger), (8 * MI, 0, 1), "a late report adds nothing");
}

#[test]
fn velero_upload_size_is_replaced_without_the_preset_only_if_the_repository_is_charged() {
    for (prefix, path, replaced) in [
        ("", "velero/kopia/{namespace}/{artifact...}", true),
        ("velero/", "{any}/{namespace}/{artifact...}", true),
        ("", "{namespace}/{application}/{artifact...}", false),
    ] {
        let mut store = Store::new();
        store.scope.prefix = prefix.into();
        store.scope.strategy_kinds.insert("Velero".into());
        store.scope.layout = Layout::parse(path, None).unwrap();
        let fact = store.back_up(NS, "Velero");
        store.list_twice();
        assert_eq!(usage(&store.ledger), (8 * MI, 0, 1), "{path}");
        assert_eq!(
            record_of(&store.ledger, &fact).listing.is_some(),
            replaced,
            "{path}"
        );
    }
}

#[test]
fn folder_marker_keeps_no_backup_counted() {
    let mut store = Store::new();
    let fact = store.back_up(NS, "MongoDB");
    store.back_up(NS, "MongoDB");
    store.list();
    store.objects.retain(|key, _| !key.contains(&fact.name));
    store.put(&format!("{NS}/mongodb/{}/", fact.name), 0);
    store.list_twice();
    assert_eq!(usage(&store.ledger), (8 * MI, 0, 1));
}

#[test]
fn hostile_objects_are_charged_to_their_tenant_only() {
    let mut store = Store::new();
    store.back_up(OTHER, "Etcd");
    for key in [
        "app/Icon\r",
        "\t/\0",
        "//",
        "app/data/",
        &format!("{}/x", "é".repeat(3_000)),
    ] {
        store.put(&format!("{NS}/{key}"), 1);
    }
    store.objects.insert(format!("{NS}/future/x"), (1, 9_000 * DAY));
    store.list();
    assert_eq!(usage(&store.ledger), (0, 6, 0));
    for name in ["a", "b"] {
        store.put(&format!("{NS}/huge/{name}"), i64::MAX);
    }
    store.list_twice();
    assert_eq!(store.ledger.usage(OTHER).used_size(), 8 * MI);
    for record in store.ledger.records() {
        assert!(record.location().unwrap().key.chars().count() <= 2_048);
    }
}

/// Daily backups with 30-day driver retention under a count limit of 60. No Backup object is ever deleted.
fn simulate_retention(tenants: usize, days: i64) {
    let quotas = [Quota {
        hard: [(DIMENSIONS.count.to_owned(), "60".to_owned())].into(),
        ..Quota::default()
    }];
    let namespaces: BTreeSet<String> = (0..tenants).map(|n| format!("tenant-t{n}")).collect();
    for kind in ["CNPG", "MariaDB", "Velero"] {
        let mut store = Store::new();
        store.scope.namespaces = namespaces.clone();
        // An object that retention never deletes must not keep later backups counted.
        store.put("tenant-t0/cnpg/server/wals/00000002.history", 1);
        for day in 0..days {
            store.now = day * DAY;
            for namespace in &namespaces {
                let state = LedgerState::Current(store.ledger.usage(namespace));
                let decision = decide(DIMENSIONS, &request(namespace, kind), &quotas, &state, &[]);
                assert!(
                    matches!(decision, Decision::Admit(_)),
                    "{kind}, day {day}: {decision:?}"
                );
                store.back_up(namespace, kind);
            }
            store
                .objects
                .retain(|key, (_, modified)| *modified / DAY > day - 30 || key.ends_with(".history"));
            store.list();
        }
        store.list();
        for namespace in &namespaces {
            assert_eq!(
                store.ledger.usage(namespace).used_size(),
                store.stored(namespace),
                "{kind}"
            );
        }
        assert_eq!(store.ledger.usage("tenant-t1").used_count(), 30, "{kind}");
    }
}

#[test]
#[ignore = "slow"]
fn daily_retention_needs_no_administrator_and_rejects_no_run() {
    // The default size just exceeds the count limit.
    let full = std::env::var("HOLDFAST_SWEEP").is_ok_and(|size| size == "whole");
    let (tenants, days) = if full { (100, 365) } else { (11, 65) };
    simulate_retention(tenants, days);
}

/// A Backup of a random history.
struct Taken {
    fact: BackupFact,
    /// The objects that the Backup's URI names; empty for drivers that name none.
    named: Vec<String>,
    covered: bool,
}

/// Applies random steps. Listings overlap other steps, and the operator can crash while it applies one.
fn check_history(steps: Vec<(u8, usize)>) {
    let kinds: Vec<&str> = DRIVERS
        .into_iter()
        .chain(["Redis", "Unknown", "Undeclared"])
        .collect();
    let mut store = Store::new();
    // Otherwise a failed run is covered only once its application has a Backup in the bucket.
    store.scope.strategy_kinds.insert("MongoDB".into());
    let mut taken: Vec<Taken> = Vec::new();
    let mut running: Option<ListingAccumulator> = None;
    let mut scanned: Option<CompletedListing> = None;
    let size = |store: &Store, namespace| store.ledger.usage(namespace).used_size();
    for (step, n) in steps {
        let namespace = [NS, OTHER][n % 2];
        let kind = kinds[n / 2 % kinds.len()];
        let before = size(&store, namespace);
        store.now += 1;
        match step {
            0..=2 => {
                let old: BTreeSet<String> = store.objects.keys().cloned().collect();
                let mut fact = store.upload(namespace, kind);
                let mut named: Vec<String> = store
                    .objects
                    .keys()
                    .filter(|key| !old.contains(*key))
                    .cloned()
                    .collect();
                let covered = kind != "Undeclared" && n % 7 != 0;
                if !covered && kind != "Undeclared" {
                    store.objects.retain(|key, _| old.contains(key));
                    fact.uri = Some(format!("s3://elsewhere/{}", fact.name));
                }
                // Only a Backup with a URI can report a size. The report may be wrong.
                fact.size_bytes = match fact.uri {
                    Some(_) => [None, Some(MI), Some(GI)][usize::from(step)],
                    None => None,
                };
                named.retain(|key| {
                    !["Altinity", "CNPG", "Job", "MariaDB"].contains(&kind)
                        && !key.ends_with(".pbm.json")
                        && !key.contains("/kopia/")
                });
                observe(&mut store.ledger, &fact, store.now);
                taken.push(Taken { fact, named, covered });
            }
            3 => store.put(
                &format!("{namespace}/{}/extra/{}", kind.to_lowercase(), n % 3),
                n as i64,
            ),
            // A Backup is deleted, and its driver may delete the data.
            4 if !taken.is_empty() => {
                let backup = &taken[n % taken.len()];
                delete(&mut store.ledger, &backup.fact, store.now);
                if backup.fact.capabilities.deletes_data {
                    store.objects.retain(|key, _| !backup.named.contains(key));
                }
            }
            5 | 6 if !store.objects.is_empty() => {
                let key = store.objects.keys().nth(n % store.objects.len()).unwrap().clone();
                store.objects.remove(&key);
            }
            // A listing begins, reads the bucket and is applied in three steps.
            7..=9 => match (running.take(), scanned.take()) {
                (Some(mut listing), _) => {
                    for (key, (bytes, modified)) in &store.objects {
                        listing.object(key, *bytes, t(*modified));
                    }
                    scanned = Some(listing.finish(t(store.now)));
                }
                (None, Some(complete)) => {
                    let mut changes = evaluate(&store.ledger, &complete, t(store.now));
                    changes.truncate(if step == 9 { n % 4 } else { usize::MAX });
                    apply(&mut store.ledger, changes);
                    assert_eq!(store.ledger, Ledger::of(store.ledger.records().cloned()));
                }
                (None, None) => {
                    running = Some(ListingAccumulator::begin(
                        &store.ledger,
                        store.scope.clone(),
                        t(store.now),
                    ))
                }
            },
            10 => {
                (running, scanned) = (None, None);
                store.list();
                assert!(size(&store, namespace) >= store.stored(namespace));
            }
            11 => store.abandon(DRIVERS[n / 2 % 8], [RunEnd::Failed, RunEnd::Completed][n % 2]),
            _ => store.now += DAY,
        }
        assert!(
            (7..=10).contains(&step) || size(&store, namespace) >= before,
            "only a listing lowers usage"
        );
        let usage = store.ledger.usage(namespace);
        assert_eq!(usage, store.ledger.recount(namespace));
        assert_eq!(usage.used_size(), usage.attributed() + usage.retained());
    }
    store.list();
    store.list_twice();
    for namespace in [NS, OTHER] {
        let uncovered = taken
            .iter()
            .filter(|backup| !backup.covered && backup.fact.namespace == namespace);
        let reported: i64 = uncovered.filter_map(|backup| backup.fact.size_bytes).sum();
        assert_eq!(size(&store, namespace), store.stored(namespace) + reported);
    }
    for backup in taken
        .iter()
        .filter(|backup| !backup.covered || !backup.named.is_empty())
    {
        let is_stored = backup.named.iter().any(|key| store.objects.contains_key(key));
        let record = record_of(&store.ledger, &backup.fact);
        assert_eq!(
            record.state.is_charged(),
            is_stored || !backup.covered,
            "{record:?}"
        );
    }
    let failed = store
        .ledger
        .records()
        .filter(|record| record.reason == Reason::FailedRun);
    assert!(
        failed.into_iter().all(|record| record.is_size_only()),
        "a failed run still counts"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn usage_converges_to_the_covered_data_in_random_histories(
        steps in prop::collection::vec((0_u8..13, 0_usize..154), 1..40)
    ) {
        check_history(steps);
    }
}
