//! Tests how bucket listings measure stored backups and free the quota of deleted ones.

use crate::support::*;
use holdfast_quota_core::inventory::*;
use holdfast_quota_core::record::{Reason, SizeSource, State};
use holdfast_quota_core::transitions::{WriteOff, write_off};
use holdfast_quota_core::{Change, Ledger};
use std::collections::BTreeSet;

fn scope() -> Scope {
    Scope {
        store: "shared".into(),
        base_uri: "s3://shared-archive".into(),
        prefix: String::new(),
        layout: Layout::parse("{namespace}/{application}/{artifact...}", None).unwrap(),
        strategy_kinds: BTreeSet::new(),
        // Charging directories is tested in `prefixes`.
        namespaces: BTreeSet::new(),
        all_stores: BTreeSet::new(),
    }
}

/// Evaluates and applies a complete listing that started at second `at`.
fn listing(ledger: &mut Ledger, objects: &[(&str, i64)], at: i64) -> (CompletedListing, Vec<Change>) {
    listing_of(ledger, scope(), objects, at)
}

fn listing_of(
    ledger: &mut Ledger,
    scope: Scope,
    objects: &[(&str, i64)],
    at: i64,
) -> (CompletedListing, Vec<Change>) {
    let mut fold = ListingAccumulator::begin(ledger, scope, t(at));
    for (key, bytes) in objects {
        fold.object(key, *bytes, t(0));
    }
    let complete = fold.finish(t(at + 1));
    let changes = evaluate(ledger, &complete, t(at + 2));
    apply(ledger, changes.clone());
    (complete, changes)
}

fn key(name: &str) -> String {
    format!("{NS}/control/{name}.db")
}

/// `count` artifacts of `size` each, all found by a first listing at second 100.
fn listed(count: usize, size: i64) -> (Ledger, Vec<String>) {
    let mut ledger = Ledger::default();
    let keys: Vec<String> = (0..count).map(|n| format!("b{n:03}")).collect();
    for name in &keys {
        observe(&mut ledger, &backup(name, 0), 0);
    }
    let objects: Vec<(String, i64)> = keys.iter().map(|name| (key(name), size)).collect();
    let objects: Vec<(&str, i64)> = objects.iter().map(|(k, s)| (k.as_str(), *s)).collect();
    listing(&mut ledger, &objects, 100);
    (ledger, keys)
}

fn without<'a>(keys: &'a [String], gone: usize, size: i64) -> Vec<(String, i64)> {
    keys[gone..]
        .iter()
        .map(|name: &'a String| (key(name), size))
        .collect()
}

fn list_without(ledger: &mut Ledger, keys: &[String], gone: usize, size: i64, at: i64) -> Vec<Change> {
    let objects = without(keys, gone, size);
    let objects: Vec<(&str, i64)> = objects.iter().map(|(k, s)| (k.as_str(), *s)).collect();
    listing(ledger, &objects, at).1
}

#[test]
fn listing_measures_unsized_artifacts() {
    let (ledger, keys) = listed(3, GI);
    assert_eq!(usage(&ledger), (3 * GI, 0, 3));
    assert_eq!(ledger.usage(NS).unreported(), 0);
    assert_eq!(
        record_of(&ledger, &backup(&keys[0], 0)).size.source,
        SizeSource::Measured
    );
}

#[test]
fn measurement_overrides_previously_reported_size() {
    let mut ledger = Ledger::default();
    let fact = backup("a", 10 * GI);
    observe(&mut ledger, &fact, 0);
    listing(&mut ledger, &[(&key("a"), 4 * GI)], 100);
    assert_eq!(usage(&ledger), (4 * GI, 0, 1));
    observe(&mut ledger, &fact, 200);
    assert_eq!(
        usage(&ledger),
        (4 * GI, 0, 1),
        "an unchanged report does not undo the measurement"
    );
    observe(&mut ledger, &backup("a", 11 * GI), 201);
    assert_eq!(
        usage(&ledger),
        (11 * GI, 0, 1),
        "a larger report applies immediately"
    );
    listing(&mut ledger, &[(&key("a"), 5 * GI)], 300);
    assert_eq!(usage(&ledger), (5 * GI, 0, 1));
}

#[test]
fn directory_artifact_includes_all_objects_below_it() {
    let mut ledger = Ledger::default();
    let mut fact = backup("a", 0);
    fact.uri = Some(format!("s3://shared-archive/{NS}/mongo/2026-01-01"));
    observe(&mut ledger, &fact, 0);
    let (complete, _) = listing(
        &mut ledger,
        &[
            (&format!("{NS}/mongo/2026-01-01/a"), 3),
            (&format!("{NS}/mongo/2026-01-01/deep/b"), 4),
            (&format!("{NS}/mongo/2026-01-011/c"), 100),
        ],
        100,
    );
    assert_eq!(usage(&ledger), (7, 0, 1));
    assert_eq!(
        complete.unaccounted[NS],
        Sum {
            objects: 1,
            bytes: 100
        },
        "only whole path segments match"
    );
}

#[test]
fn release_requires_two_consecutive_misses() {
    let (mut ledger, keys) = listed(5, GI);
    list_without(&mut ledger, &keys, 1, GI, 200);
    assert_eq!(usage(&ledger), (5 * GI, 0, 5), "one miss is not enough");
    list_without(&mut ledger, &keys, 0, GI, 300);
    list_without(&mut ledger, &keys, 1, GI, 400);
    assert_eq!(usage(&ledger), (5 * GI, 0, 5), "the misses are not consecutive");
    list_without(&mut ledger, &keys, 1, GI, 500);
    assert_eq!(usage(&ledger), (4 * GI, 0, 4));
    let gone = record_of(&ledger, &backup(&keys[0], 0));
    assert_eq!(
        (gone.state, gone.reason),
        (State::Released, Reason::NoLongerListed)
    );
    observe(&mut ledger, &backup(&keys[0], GI), 600);
    assert_eq!(
        usage(&ledger),
        (4 * GI, 0, 4),
        "the remaining Backup is not charged again"
    );
}

#[test]
fn evaluating_listing_twice_is_idempotent() {
    let (mut ledger, keys) = listed(5, GI);
    let objects = without(&keys, 1, GI);
    let objects: Vec<(&str, i64)> = objects.iter().map(|(k, s)| (k.as_str(), *s)).collect();
    let (complete, _) = listing(&mut ledger, &objects, 200);
    let again = evaluate(&ledger, &complete, t(250));
    assert_eq!(again, [], "a replay after a crash changes nothing");
    assert_eq!(usage(&ledger), (5 * GI, 0, 5));
}

#[test]
fn covered_artifact_is_released_even_if_no_listing_found_it() {
    let (mut ledger, keys) = listed(5, GI);
    observe(&mut ledger, &backup("pruned", GI), 250);
    for (at, count) in [(200, 6), (300, 6), (400, 5)] {
        list_without(&mut ledger, &keys, 0, GI, at);
        assert_eq!(
            usage(&ledger),
            (count * GI, 0, count),
            "only listings that began after the backup count"
        );
    }
}

#[test]
fn store_takes_over_the_records_of_a_deleted_store() {
    let (mut ledger, keys) = listed(2, GI);
    let renamed = Scope {
        store: "renamed".into(),
        ..scope()
    };
    for at in [200, 300] {
        listing_of(&mut ledger, renamed.clone(), &[(&key(&keys[0]), GI)], at);
    }
    assert_eq!(usage(&ledger), (GI, 0, 1));
}

#[test]
fn backup_recorded_during_listing_is_not_missed() {
    let (mut ledger, keys) = listed(5, GI);
    list_without(&mut ledger, &keys, 1, GI, 200);
    // A new run rewrites the key during the next listing.
    let objects = without(&keys, 1, GI);
    let mut fold = ListingAccumulator::begin(&ledger, scope(), t(300));
    for (key, bytes) in &objects {
        fold.object(key, *bytes, t(0));
    }
    let mut again = backup(&keys[0], GI);
    again.uid = "uid-again".into();
    again.created_at = t(301);
    observe(&mut ledger, &again, 302);
    let changes = evaluate(&ledger, &fold.finish(t(303)), t(304));
    assert_eq!(changes, []);
    list_without(&mut ledger, &keys, 1, GI, 400);
    assert_eq!(
        usage(&ledger),
        (5 * GI, 0, 5),
        "the earlier miss does not count for the new data"
    );
}

#[test]
fn deleted_data_is_freed_however_much_of_it_there_is() {
    for (count, gone) in [(30, 11), (5, 3), (3, 3)] {
        let (mut ledger, keys) = listed(count, GI);
        for at in [200, 300] {
            list_without(&mut ledger, &keys, gone, GI, at);
        }
        let left = (count - gone) as i64;
        assert_eq!(usage(&ledger), (left * GI, 0, left));
    }
}

#[test]
fn interrupted_listing_changes_nothing() {
    let (ledger, _) = listed(3, GI);
    let before = ledger.clone();
    let mut fold = ListingAccumulator::begin(&ledger, scope(), t(200));
    fold.object("x", 1, t(0));
    assert_eq!(fold.progress(), Sum { objects: 1, bytes: 1 });
    drop(fold);
    assert_eq!(ledger, before, "only a complete listing is evaluated");
}

#[test]
fn unaccounted_bytes_are_reported_but_not_charged() {
    let (mut ledger, keys) = listed(2, GI);
    let (complete, _) = listing(
        &mut ledger,
        &[
            (&key(&keys[0]), GI),
            (&key(&keys[1]), GI),
            (&format!("{NS}/control/orphan"), 7),
            ("tenant-beta/x/y", 8),
            ("stray", 9),
        ],
        200,
    );
    assert_eq!(complete.unaccounted[NS].bytes, 7);
    assert_eq!(complete.unaccounted["tenant-beta"].bytes, 8);
    assert_eq!(
        complete.unaccounted[""].bytes, 9,
        "the key does not match the layout"
    );
    assert_eq!(usage(&ledger), (2 * GI, 0, 2));
}

#[test]
fn tracked_namespaces_are_bounded() {
    let ledger = Ledger::default();
    let mut fold = ListingAccumulator::begin(&ledger, scope(), t(0));
    for n in 0..20_000 {
        fold.object(&format!("made-up-{n}/a/b"), 1, t(0));
    }
    let complete = fold.finish(t(1));
    assert_eq!(complete.unaccounted.len(), 10_000);
    assert_eq!(complete.unaccounted_other.bytes, 10_000, "the overflow is summed");
    assert!(
        !complete.unaccounted.contains_key(""),
        "all keys match the layout"
    );
}

#[test]
fn reappeared_artifact_is_charged_again() {
    let (mut ledger, keys) = listed(5, GI);
    delete(&mut ledger, &backup(&keys[0], 0), 150);
    list_without(&mut ledger, &keys, 2, GI, 200);
    list_without(&mut ledger, &keys, 2, GI, 300);
    assert_eq!(usage(&ledger), (3 * GI, 0, 3));
    list_without(&mut ledger, &keys, 0, GI, 400);
    assert_eq!(
        usage(&ledger),
        (4 * GI, GI, 5),
        "attributed with a Backup, retained without"
    );
    assert_eq!(
        record_of(&ledger, &backup(&keys[0], 0)).reason,
        Reason::Reappeared
    );
}

#[test]
fn listed_written_off_artifact_is_neither_charged_nor_unaccounted() {
    let (mut ledger, keys) = listed(3, GI);
    let name = delete(&mut ledger, &backup(&keys[0], 0), 150).name;
    let WriteOff::Done(change) = write_off(&ledger, &name, "jane", t(160)) else {
        panic!()
    };
    ledger.apply(&change);
    let objects = without(&keys, 0, 2 * GI);
    let objects: Vec<(&str, i64)> = objects.iter().map(|(k, s)| (k.as_str(), *s)).collect();
    let (complete, _) = listing(&mut ledger, &objects, 200);
    assert_eq!(usage(&ledger), (4 * GI, 0, 2));
    assert!(complete.unaccounted.is_empty());
    list_without(&mut ledger, &keys, 1, 2 * GI, 300);
    list_without(&mut ledger, &keys, 1, 2 * GI, 400);
    assert_eq!(
        record_of(&ledger, &backup(&keys[0], 0)).state,
        State::Released,
        "the data was deleted"
    );
}

#[test]
fn listing_releases_only_records_in_scope() {
    let (mut ledger, keys) = listed(6, GI);
    let mut narrow = scope();
    narrow.prefix = "tenant-beta/".into();
    let mut elsewhere = scope();
    elsewhere.base_uri = "s3://another".into();
    elsewhere.strategy_kinds = BTreeSet::from(["Etcd".to_owned()]);
    let mut other_store = scope();
    other_store.store = "second".into();
    other_store.all_stores = BTreeSet::from(["shared".to_owned()]);
    for scope in [narrow, elsewhere, other_store] {
        for at in [200, 300, 400] {
            let changes = listing_of(&mut ledger, scope.clone(), &[("x/y/z", 1)], at).1;
            assert_eq!(changes, [], "{scope:?}");
        }
    }
    assert_eq!(usage(&ledger), (6 * GI, 0, 6));
    assert_eq!(keys.len(), 6);
}

#[test]
fn unchanged_listing_writes_nothing() {
    let (mut ledger, keys) = listed(5, GI);
    assert_eq!(list_without(&mut ledger, &keys, 0, GI, 200), []);
}

#[test]
fn layout_requires_one_namespace_and_trailing_artifact() {
    for (path, namespace) in [
        ("{namespace}/{application}/{artifact...}", None),
        ("velero/{any}/{namespace}/{artifact...}", None),
        ("{artifact...}", Some("tenant-acme")),
    ] {
        assert!(Layout::parse(path, namespace).is_ok(), "{path}");
    }
    for (path, namespace, expected) in [
        ("{namespace}/{application}", None, "must end with"),
        ("{artifact...}", None, "namespace exactly once"),
        ("{namespace}/{artifact...}", Some("x"), "namespace exactly once"),
        (
            "{namespace}/{namespace}/{artifact...}",
            None,
            "namespace exactly once",
        ),
        ("{namespace}/{app}/{artifact...}", None, "{app}"),
        ("{namespace}//{artifact...}", None, "invalid segment"),
        ("{namespace}-{artifact...}", None, "invalid segment"),
    ] {
        let error = Layout::parse(path, namespace).unwrap_err().to_string();
        assert!(error.contains(expected), "{path}: {error}");
    }
    let layout = Layout::parse("v/{any}/{namespace}/{artifact...}", None).unwrap();
    assert_eq!(layout.namespace_of("v/x/ns/a/b"), Some("ns"));
    assert_eq!(layout.namespace_of("w/x/ns/a"), None);
    assert_eq!(layout.namespace_of("v/x/ns"), None);
    assert_eq!(layout.namespace_of("v/x/ns/"), Some("ns"));
    assert_eq!(
        Layout::parse("{artifact...}", Some("n"))
            .unwrap()
            .namespace_of("k"),
        Some("n")
    );
}

#[test]
fn backup_observed_after_release_is_not_charged() {
    let (mut ledger, keys) = listed(5, GI);
    for at in [200, 300] {
        list_without(&mut ledger, &keys, 1, GI, at);
    }
    let mut late = backup(&keys[0], GI);
    late.uid = "uid-late".into();
    late.created_at = t(150);
    observe(&mut ledger, &late, 400);
    assert_eq!(usage(&ledger), (4 * GI, 0, 4));
    delete(&mut ledger, &backup(&keys[0], 0), 410);
    let record = record_of(&ledger, &late);
    assert_eq!(
        holdfast_quota_core::transitions::overdue(&ledger, &record, t(400 * 86_400)),
        [],
        "the record must outlive the Backup, which would otherwise be charged again"
    );
    let mut new = late.clone();
    new.uid = "uid-new".into();
    new.created_at = t(500);
    observe(&mut ledger, &new, 501);
    assert_eq!(usage(&ledger), (5 * GI, 0, 5), "a newer Backup means new data");
}
