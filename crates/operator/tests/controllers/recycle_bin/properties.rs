//! Runs random edits, undeletes and backups during a hold for lost days, with the two reconcilers in any order.

use super::Bin;
use crate::fixture::snapshot_path;
use holdfast_api::names;
use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::Value;
use std::collections::BTreeSet;

/// The default threshold.
const THRESHOLD: u32 = 10;
/// The days that the short rules, which keep one backup, cost all PVCs together.
const LOST_DAYS: u32 = 12;

#[derive(Debug, Clone, Copy)]
enum Event {
    /// The rules keep this many backups of each PVC.
    Rules(u32),
    /// Sets the annotation to this value on up to `count` entries.
    Undelete {
        first: Index,
        count: usize,
        value: &'static str,
    },
    Backup,
}

/// How far the operator gets before the next event.
#[derive(Debug, Clone, Copy)]
enum Progress {
    None,
    Retention,
    RecycleBin,
    Complete,
}

#[derive(Debug, Clone)]
struct History {
    /// A field of `spec.retention`.
    rule: &'static str,
    pvcs: u32,
    events: Vec<(Event, Progress)>,
}

fn histories() -> impl Strategy<Value = History> {
    let value = prop::sample::select(vec!["true", names::UNDELETE_BY_RETENTION]);
    let undelete = (any::<Index>(), 1..10_usize, value);
    let event = prop_oneof![
        3 => prop::sample::select(vec![1, 2, 3, 5, LOST_DAYS + 1]).prop_map(Event::Rules),
        2 => undelete.prop_map(|(first, count, value)| Event::Undelete { first, count, value }),
        2 => Just(Event::Backup),
    ];
    let progress = prop_oneof![
        1 => Just(Progress::None),
        1 => Just(Progress::Retention),
        1 => Just(Progress::RecycleBin),
        3 => Just(Progress::Complete),
    ];

    let rule = prop::sample::select(vec!["keepDaily", "keepLatest"]);
    let pvcs = prop::sample::select(vec![1, 2, 6]);
    let events = prop::collection::vec((event, progress), 1..12);
    (rule, pvcs, events).prop_map(|(rule, pvcs, events)| History { rule, pvcs, events })
}

impl Bin {
    fn back_up_pvcs(&self, pvcs: u32, name: &str, days_ago: u32) {
        for pvc in 0..pvcs {
            let name = format!("{name}-pvc{pvc}");
            self.backup(&name, days_ago);
            self.set_source(&name, &format!("/pvc/data{pvc}"));
        }
    }

    /// The names of the backups whose expiry is held.
    fn held(&self) -> BTreeSet<String> {
        let mut entries = self.fixture.entries();
        entries.retain(|(_, entry)| entry["status"]["hold"].is_object());

        let name = |entry: &Value| entry["spec"]["snapshot"]["name"].as_str().unwrap().to_owned();
        entries.iter().map(|(_, entry)| name(entry)).collect()
    }

    fn is_pinned(&self, name: &str) -> bool {
        let snapshot = self.fixture.server.get(&snapshot_path(name));
        snapshot.is_some_and(|snapshot| snapshot["spec"]["pin"] == true)
    }
}

/// Ends with the short rules, less than an hour after the hold began.
async fn run(history: &History) {
    let mut bin = Bin::new(0, THRESHOLD).await.scanned().await;
    let days = LOST_DAYS / history.pvcs + 1;
    (1..=days).for_each(|age| bin.back_up_pvcs(history.pvcs, &format!("old{age}"), age));
    for count in [days, 1] {
        bin.set_rule(history.rule, count);
        bin.converge().await;
    }
    let mut held = bin.held();
    assert_eq!(held.len(), LOST_DAYS as usize);

    for (step, (event, progress)) in history.events.iter().enumerate() {
        bin.jump(1);
        match *event {
            Event::Rules(count) => bin.set_rule(history.rule, count),
            Event::Backup => bin.back_up_pvcs(history.pvcs, &format!("new{step}"), 0),
            Event::Undelete { first, count, value } => {
                let entries = bin.fixture.entries();
                for (path, _) in entries.iter().skip(first.index(entries.len() + 1)).take(count) {
                    bin.annotate(path, names::UNDELETE, value);
                }
            }
        }

        match progress {
            Progress::None => {}
            Progress::Retention => bin.fixture.retention().await,
            Progress::RecycleBin => bin.settle().await,
            Progress::Complete => bin.converge().await,
        }
        held.extend(bin.held());
    }

    bin.jump(1);
    bin.set_rule(history.rule, 1);
    bin.converge().await;

    let mut unprotected = &held - &bin.held();
    unprotected.retain(|name| !bin.is_pinned(name));
    assert!(unprotected.is_empty(), "neither held nor pinned: {unprotected:?}");
}

fn check_histories(cases: u32) {
    let config = ProptestConfig {
        cases,
        max_shrink_iters: 60,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    proptest!(config, |(history in histories())| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(Box::pin(run(&history)));
    });
}

#[test]
fn held_backups_stay_held_or_pinned_while_the_rules_flap() {
    check_histories(12);
}

#[test]
#[ignore = "slow"]
fn held_backups_stay_held_or_pinned_in_many_histories() {
    check_histories(300);
}
