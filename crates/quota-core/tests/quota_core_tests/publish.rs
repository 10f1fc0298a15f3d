//! Tests the backup usage written to ResourceQuota status and the warnings about misconfigured keys.

use crate::support::*;
use holdfast_quota_core::Ledger;
use holdfast_quota_core::admission::Quota;
use holdfast_quota_core::publish::*;
use std::collections::BTreeMap;

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs
        .iter()
        .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
        .collect()
}

fn quota(hard: &[(&str, &str)], used: &[(&str, &str)]) -> Quota {
    Quota {
        name: "tenant-quota".into(),
        scoped: false,
        hard: map(hard),
        used: map(used),
        breakdown: None,
    }
}

fn published(size: i64) -> Published {
    let mut ledger = Ledger::default();
    observe(&mut ledger, &backup("a", size), 0);
    Published {
        own: ledger.usage(NS),
        unaccounted: Some(0),
        ..Published::default()
    }
}

const BOTH: &[(&str, &str)] = &[
    ("backups.cozystack.io/size", "10Gi"),
    ("backups.cozystack.io/count", "5"),
];

#[test]
fn write_contains_exactly_the_backup_keys_in_spec_hard() {
    for (hard, used) in [
        (
            BOTH,
            map(&[
                ("backups.cozystack.io/size", "1Gi"),
                ("backups.cozystack.io/count", "1"),
            ]),
        ),
        (&BOTH[..1], map(&[("backups.cozystack.io/size", "1Gi")])),
        (&BOTH[1..], map(&[("backups.cozystack.io/count", "1")])),
    ] {
        let mut quota = quota(hard, &[("pods", "3")]);
        quota.hard.insert("pods".into(), "10".into());
        let all = writes(DIMENSIONS, &[quota], &published(GI), None);
        assert_eq!(
            (all.len(), &all[0].used, all[0].reason),
            (1, &used, WriteReason::Missing)
        );
    }
    assert!(writes(DIMENSIONS, &[quota(&[("pods", "10")], &[])], &published(GI), None).is_empty());
}

#[test]
fn key_removed_from_spec_hard_is_not_written() {
    let gone = quota(&[], &[("backups.cozystack.io/size", "1Gi")]);
    assert!(writes(DIMENSIONS, &[gone], &published(2 * GI), None).is_empty());
}

#[test]
fn all_quotas_get_same_usage() {
    let mut second = quota(BOTH, &[]);
    second.name = "tenant-quota-allocated".into();
    let all = writes(DIMENSIONS, &[quota(BOTH, &[]), second], &published(5 * GI), None);
    assert_eq!(all.len(), 2);
    assert_eq!(all[0].used, all[1].used);
}

#[test]
fn scoped_quota_is_skipped() {
    let mut scoped = quota(BOTH, &[]);
    scoped.scoped = true;
    assert!(writes(DIMENSIONS, &[scoped], &published(GI), None).is_empty());
}

#[test]
fn equal_quantity_is_not_rewritten() {
    let desired = published(GI);
    let mut current = quota(
        BOTH,
        &[
            ("backups.cozystack.io/size", "1073741824"),
            ("backups.cozystack.io/count", "1.0"),
        ],
    );
    current.breakdown = Some(desired.breakdown());
    assert!(writes(DIMENSIONS, std::slice::from_ref(&current), &desired, None).is_empty());
    current.breakdown = None;
    assert_eq!(
        writes(DIMENSIONS, &[current], &desired, None)[0].reason,
        WriteReason::Breakdown
    );
}

#[test]
fn external_edit_is_detected_as_drift() {
    let current = |size: &str| {
        quota(
            BOTH,
            &[
                ("backups.cozystack.io/size", size),
                ("backups.cozystack.io/count", "1"),
            ],
        )
    };
    let reason = |size: &str, before: Option<&Published>| {
        writes(DIMENSIONS, &[current(size)], &published(2 * GI), before)[0].reason
    };
    assert_eq!(reason("1Gi", Some(&published(GI))), WriteReason::Changed);
    assert_eq!(reason("7Gi", Some(&published(GI))), WriteReason::Drifted);
    assert_eq!(reason("7Gi", Some(&published(2 * GI))), WriteReason::Drifted);
    assert_eq!(
        reason("7Gi", None),
        WriteReason::Changed,
        "a new leader cannot detect drift"
    );
}

#[test]
fn breakdown_lists_usage_components() {
    let mut ledger = Ledger::default();
    let a = backup("a", 3 * GI);
    let b = backup("b", 2 * GI);
    for fact in [&a, &b, &backup("c", 0)] {
        observe(&mut ledger, fact, 0);
    }
    delete(&mut ledger, &b, 1);
    let mut elsewhere = Ledger::default();
    observe(&mut elsewhere, &backup("x", GI), 0);
    let all = Published {
        own: ledger.usage(NS),
        stranded: elsewhere.usage(NS),
        unaccounted: Some(7),
        ..Published::default()
    };
    let read: serde_json::Value = serde_json::from_str(&all.breakdown()).unwrap();
    for (field, value) in [
        ("attributed", 4 * GI),
        ("retained", 2 * GI),
        ("pendingPurge", 0),
        ("unreported", 1),
        ("unaccounted", 7),
        ("stranded", GI),
        ("inFlight", 0),
        ("writtenOff", 0),
    ] {
        assert_eq!(read[field], value, "{field}");
    }
    assert_eq!(read["clamped"], false);
    let unknown = Published {
        unaccounted: None,
        ..all.clone()
    };
    let read: serde_json::Value = serde_json::from_str(&unknown.breakdown()).unwrap();
    assert!(
        read["unaccounted"].is_null(),
        "unknown must not be reported as zero: {read}"
    );
    assert_eq!(all.charged().used_size(), 6 * GI);
}

#[test]
fn oversized_usage_is_clamped_and_flagged() {
    let mut ledger = Ledger::default();
    for n in 0..3 {
        observe(&mut ledger, &backup(&format!("b{n}"), i64::MAX), 0);
    }
    let all = Published {
        own: ledger.usage(NS),
        ..Published::default()
    };
    let write = &writes(DIMENSIONS, &[quota(BOTH, &[])], &all, None)[0];
    assert_eq!(write.used["backups.cozystack.io/size"], "8Pi");
    assert!(write.breakdown.contains("\"clamped\":true"));
}

#[test]
fn misconfigured_key_warning_names_key_and_fix() {
    let hard = [
        (
            "requests.backups.cozystack.io/size",
            WarningReason::RequestsPrefix,
        ),
        ("limits.backups.cozystack.io/sise", WarningReason::UnknownKey),
        (
            "count/backups.backups.cozystack.io",
            WarningReason::NativeBackupCount,
        ),
        ("backups.cozystack.io/bytes", WarningReason::UnknownKey),
    ];
    for (key, reason) in hard {
        let all = warnings(DIMENSIONS, &quota(&[(key, "1")], &[]));
        assert_eq!((all.len(), all[0].reason), (1, reason), "{key}");
        assert!(
            all[0].message.contains(key) && all[0].message.contains("backups.cozystack.io/"),
            "{}",
            all[0].message
        );
    }
    let fine = [
        ("count/backupjobs.backups.cozystack.io", "50"),
        ("pods", "1"),
        ("requests.cpu", "1"),
    ];
    assert!(warnings(DIMENSIONS, &quota(&fine, &[])).is_empty());
    assert!(warnings(DIMENSIONS, &quota(BOTH, &[])).is_empty());
    let mut scoped = quota(BOTH, &[]);
    scoped.scoped = true;
    assert!(
        warnings(DIMENSIONS, &scoped)
            .iter()
            .all(|w| w.reason == WarningReason::ScopedQuota)
    );
    assert_eq!(warnings(DIMENSIONS, &scoped).len(), 2);
}

/// The keys that Cozystack's tenant chart renders for the two backup limits.
const RENDERED: &[(&str, &str)] = &[
    ("limits.backups.cozystack.io/count", "5"),
    ("requests.backups.cozystack.io/count", "5"),
    ("limits.backups.cozystack.io/size", "10Gi"),
    ("requests.backups.cozystack.io/size", "10Gi"),
];

#[test]
fn limits_aliases_get_usage_and_their_requests_twins_are_ignored() {
    let rendered = quota(RENDERED, &[]);
    assert_eq!(warnings(DIMENSIONS, &rendered), []);
    let all = writes(DIMENSIONS, &[rendered], &published(GI), None);
    assert_eq!(all[0].used, map(&[(RENDERED[0].0, "1"), (RENDERED[2].0, "1Gi")]));
    let unpaired = warnings(DIMENSIONS, &quota(&RENDERED[1..], &[]));
    assert_eq!((unpaired.len(), unpaired[0].key.as_str()), (1, RENDERED[1].0));
}

#[test]
fn breakdown_names_the_largest_consumers() {
    let mut ledger = Ledger::default();
    for n in 0..12 {
        let mut fact = backup(&format!("b{n}"), 1 + n % 6);
        fact.application = app(&format!("db\n{}", n % 6));
        observe(&mut ledger, &fact, 0);
    }
    let breakdown = Published::of(&ledger, &Default::default(), NS, None).breakdown();
    let consumers = serde_json::from_str::<serde_json::Value>(&breakdown).unwrap()["consumers"].take();
    assert_eq!(
        consumers[0],
        serde_json::json!({ "name": "Etcd/db\\n5", "bytes": 12, "count": 2 })
    );
    assert_eq!(consumers.as_array().unwrap().len(), 5);
}
