//! Tests that the backups of child tenants and deleted tenant namespaces count against their ancestor's limits.

use crate::support::*;
use holdfast_core::retention::Keep;
use holdfast_quota_core::Dimension::{Count, Size};
use holdfast_quota_core::Ledger;
use holdfast_quota_core::snapshots::LimitUsage;
use holdfast_quota_core::snapshots::verdict::{Obstacle, Outlook, Source, Verdict};
use holdfast_quota_core::tenancy::{Tenants, inherited, nearest_existing_ancestor};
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
    let usage = inherited(&ledger, &live(&["tenant-acme"]), "tenant-acme");
    assert_eq!(
        (usage.used_size(), usage.used_count()),
        (7, 2),
        "3 + 4 from the deleted children"
    );
}

#[test]
fn child_tenant_shares_each_ancestor_that_limits_a_dimension_that_it_lacks() {
    // Name, own limits, and the namespaces that are charged, as bits by row. `tenant-a-b-gone` does not exist.
    let rows = [
        ("tenant-a", vec![Count, Size], 0b0_0110_1111),
        ("tenant-a-b", vec![], 0b0_0000_1010),
        ("tenant-a-b-c", vec![], 0b0_0000_0100),
        ("tenant-a-b-gone", vec![], 0b0_0000_1000),
        ("tenant-a-both", vec![Count, Size], 0b1_0001_0000),
        ("tenant-a-count", vec![Count], 0b0_0010_0000),
        ("tenant-a-count-count", vec![Count], 0b0_0100_0000),
        ("tenant-ab", vec![], 0b0_1000_0000),
        ("tenant-a-both-x", vec![], 0b1_0000_0000),
    ];
    let mut ledger = Ledger::default();
    for (index, (name, ..)) in rows.iter().enumerate() {
        let mut fact = backup(name, 1 << index);
        fact.namespace = (*name).into();
        observe(&mut ledger, &fact, 0);
    }
    let names: Vec<&str> = rows
        .iter()
        .map(|row| row.0)
        .filter(|name| !name.ends_with("gone"))
        .collect();
    let limited = rows.iter().filter(|row| !row.1.is_empty());
    let limits = limited.map(|(name, limits, _)| ((*name).to_owned(), limits.iter().copied().collect()));
    let tenants = Tenants {
        live: live(&names).into(),
        limits: std::sync::Arc::new(limits.collect()),
    };
    for (name, _, charged) in rows {
        assert_eq!(tenants.charged(&ledger, name).used_size(), charged, "{name}");
        assert_eq!(tenants.is_limited(name), name != "tenant-ab", "{name}");
    }
}

#[test]
fn verdict_under_a_shared_limit_blames_the_policies_only_if_they_alone_exceed_it() {
    // Other tenants have used up the limit before this one's first backup.
    let usage = LimitUsage {
        limit: 10,
        used: 10,
        binned: 0,
        safety: 0,
    };
    for (kept, is_blamed) in [(10, false), (11, true)] {
        let source = Source {
            keep: Some(Keep {
                latest: Some(kept),
                ..Keep::default()
            }),
            interval: Some(jiff::SignedDuration::from_hours(24)),
            unfinished: 1,
            ..Source::default()
        };
        let outlook = Outlook {
            limits: vec![(Count, usage)],
            sources: vec![source],
            ..Outlook::default()
        };

        let Verdict::Act(remedies) = outlook.verdict() else {
            panic!("there is nothing to wait for");
        };
        let expected = if is_blamed {
            Obstacle::Retention
        } else {
            Obstacle::Shared
        };
        assert_eq!(remedies.obstacle, Some(expected), "{kept}");
        assert_eq!(remedies.limit, Some(10 + i64::from(kept)));
    }
}
