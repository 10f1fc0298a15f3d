//! Tests that the backups of a deleted tenant namespace are charged to its parent.

use crate::support::*;
use holdfast_quota_core::Ledger;
use holdfast_quota_core::tenancy::{inherited, nearest_existing_ancestor, stranded};
use std::collections::BTreeSet;

fn live(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[test]
fn nearest_ancestor_is_derived_from_name() {
    let all = live(&["tenant-root", "tenant-acme", "tenant-acme-dev"]);
    for (gone, ancestor) in [
        ("tenant-acme-dev-x", Some("tenant-acme-dev")),
        ("tenant-acme-qa", Some("tenant-acme")),
        ("tenant-beta-qa-x", Some("tenant-root")),
        ("tenant-beta", Some("tenant-root")),
        ("tenant-root", None),
        ("tenant-", None),
        ("cozy-velero", None),
        ("acme", None),
    ] {
        assert_eq!(nearest_existing_ancestor(gone, &all), ancestor, "{gone}");
    }
    assert_eq!(
        nearest_existing_ancestor("tenant-beta-qa", &live(&["tenant-acme"])),
        None
    );
}

#[test]
fn deleted_namespace_is_charged_to_ancestor_or_stranded() {
    let mut ledger = Ledger::default();
    for (namespace, size) in [
        ("tenant-acme-qa", 3),
        ("tenant-acme-qb", 4),
        ("apart", 5),
        ("tenant-acme", 7),
    ] {
        let mut fact = backup(namespace, size);
        fact.namespace = namespace.into();
        observe(&mut ledger, &fact, 0);
        if namespace != "tenant-acme" {
            delete(&mut ledger, &fact, 1);
        }
    }
    let result = stranded(&ledger, &live(&["tenant-acme"]));
    assert_eq!(
        result.inherited["tenant-acme"].used_size(),
        7,
        "3 + 4 from the deleted children"
    );
    assert_eq!(result.inherited["tenant-acme"].used_count(), 2);
    assert_eq!(result.uninherited["apart"].used_size(), 5);
    assert_eq!(
        result.inherited.len() + result.uninherited.len(),
        2,
        "an existing namespace is not stranded"
    );
}

#[test]
fn inherited_usage_of_one_namespace_matches_the_scan_of_all_namespaces() {
    let names = [
        "apart",
        "apart-a",
        "tenant-a",
        "tenant-a-b",
        "tenant-a-b-c",
        "tenant-ab",
        "tenant-root",
        "tenant-root-a",
    ];
    let mut ledger = Ledger::default();
    for (index, name) in names.into_iter().enumerate() {
        let mut fact = backup(name, 1 << index);
        fact.namespace = name.into();
        observe(&mut ledger, &fact, 0);
    }
    for subset in 0..1 << names.len() {
        let existing = names
            .iter()
            .enumerate()
            .filter(|(index, _)| subset & (1 << index) != 0);
        let live = existing.map(|(_, name)| (*name).to_owned()).collect();
        let all = stranded(&ledger, &live);
        for name in names {
            let expected = all.inherited.get(name).copied().unwrap_or_default();
            assert_eq!(inherited(&ledger, &live, name), expected, "{name} in {live:?}");
        }
    }
}
