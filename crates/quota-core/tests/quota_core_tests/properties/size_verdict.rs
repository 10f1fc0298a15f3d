//! Compares the verdict at a size limit with the data that is really left after each remedy.

use crate::support::t;
use holdfast_core::retention::{Completed, Keep, KeepReason, retain};
use holdfast_quota_core::Dimension;
use holdfast_quota_core::snapshots::LimitUsage;
use holdfast_quota_core::snapshots::verdict::{Backup, Outlook, Source, Verdict};
use jiff::SignedDuration;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
use std::cell::Cell;

const DAY: i64 = 86_400;
const KEEP: Keep = Keep {
    latest: Some(3),
    hourly: None,
    daily: Some(5),
    weekly: Some(4),
    monthly: None,
    annual: None,
};

/// A nightly backup. Each bit stands for a chunk of one byte.
type Night = (u32, Option<KeepReason>);

/// Whether a PVC is still backed up, and its backups, oldest first.
fn pvc() -> impl Strategy<Value = (bool, Vec<Night>)> {
    let chunks = (any::<u32>(), any::<u32>(), any::<u32>()).prop_map(|(a, b, c)| a & b & c);
    let reasons = vec![
        KeepReason::Pinned,
        KeepReason::EarlierData,
        KeepReason::AcceptedLoss,
    ];
    let reason = prop::option::weighted(0.15, prop::sample::select(reasons));
    (any::<bool>(), prop::collection::vec((chunks, reason), 1..20))
}

fn completed(pvc: usize, nights: &[Night]) -> Vec<Completed> {
    let describe = |(night, (_, reason)): (usize, &Night)| Completed {
        uid: format!("{pvc}/{night}"),
        id: night.to_string().into(),
        ended_at: t(night as i64 * DAY),
        kept_for: reason.iter().copied().collect(),
        ..Completed::default()
    };
    nights.iter().enumerate().map(describe).collect()
}

/// The backups that `keep` retains, except the `deleted` ones, with the charges that a scan would measure.
fn measure(pvc: usize, nights: &[Night], keep: &Keep, deleted: &[String]) -> Vec<Backup> {
    let all = completed(pvc, nights);
    let kept = retain(&all, Some(keep)).why;

    let (mut newer, mut backups) = (0, Vec::new());
    for (completed, (chunks, _)) in all.into_iter().zip(nights).rev() {
        if kept.contains_key(&completed.uid) && !deleted.contains(&completed.uid) {
            backups.push(Backup {
                snapshot_name: completed.uid.clone(),
                completed,
                bytes: (chunks & !newer).count_ones().into(),
                logical_bytes: chunks.count_ones().into(),
                is_measured: true,
            });
            newer |= chunks;
        }
    }
    backups.reverse();
    backups
}

/// Checks the remedies, and returns the number of policies that they shorten and of Snapshots that they delete.
fn check_remedies(pvcs: &[(bool, Vec<Night>)], percent: i64) -> (usize, usize) {
    let stored = |keep: &dyn Fn(usize) -> Keep, deleted: &[String]| -> Vec<Backup> {
        let all = pvcs.iter().enumerate();
        all.flat_map(|(pvc, (_, nights))| measure(pvc, nights, &keep(pvc), deleted))
            .collect()
    };
    let bytes = |backups: &[Backup]| backups.iter().map(|backup| backup.bytes).sum::<i64>();
    let before = stored(&|_| KEEP, &[]);
    let usage = LimitUsage {
        limit: bytes(&before) * percent / 100,
        used: bytes(&before),
        binned: 0,
        safety: 0,
    };

    let sources = pvcs.iter().enumerate().map(|(pvc, (is_active, nights))| Source {
        policy: pvc.to_string(),
        backups: measure(pvc, nights, &KEEP, &[]),
        keep: Some(KEEP),
        interval: is_active.then_some(SignedDuration::from_secs(DAY)),
        unfinished: 0,
    });
    let outlook = Outlook {
        limits: vec![(Dimension::Size, usage)],
        sources: sources.collect(),
        has_bin: true,
        ..Outlook::default()
    };
    let Verdict::Act(remedies) = outlook.verdict() else {
        panic!("there is nothing to wait for");
    };

    if !remedies.retention.is_empty() {
        let after = stored(
            &|pvc| *remedies.retention.get(&pvc.to_string()).unwrap_or(&KEEP),
            &[],
        );
        assert!(bytes(&after) < usage.limit, "{remedies:?}");
        assert_eq!(remedies.pruned.len(), before.len() - after.len());
    }
    if !remedies.snapshots.is_empty() {
        assert!(
            bytes(&stored(&|_| KEEP, &remedies.snapshots)) < usage.limit,
            "{remedies:?}"
        );
    }
    for name in &remedies.snapshots {
        let (pvc, night) = name.split_once('/').unwrap();
        let (is_active, nights) = &pvcs[pvc.parse::<usize>().unwrap()];
        let night: usize = night.parse().unwrap();
        let may_go = nights[night]
            .1
            .map_or(!is_active, |reason| reason == KeepReason::AcceptedLoss);
        assert!(may_go && night + 1 < nights.len(), "{name}");
    }
    (remedies.retention.len(), remedies.snapshots.len())
}

#[test]
fn each_remedy_at_a_size_limit_fits_once_the_shared_data_is_charged_anew() {
    let config = ProptestConfig {
        cases: 1_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let most = Cell::new((0, 0));
    TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::default()))
        .run(
            &(prop::collection::vec(pvc(), 1..4), 40..=100_i64),
            |(pvcs, percent)| {
                let (policies, snapshots) = check_remedies(&pvcs, percent);
                most.set((most.get().0.max(policies), most.get().1.max(snapshots)));
                Ok(())
            },
        )
        .unwrap();

    assert!(most.get().0 > 1 && most.get().1 > 1, "{most:?}");
}
