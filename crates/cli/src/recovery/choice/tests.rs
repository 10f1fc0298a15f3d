//! Tests which backups a recovery chooses, and when it asks.

use holdfast_api::names;
use holdfast_cache::history::LiveObjects;
use holdfast_core::history::choice::{Run, doubts};
use kube::ResourceExt as _;
use serde_json::json;

use super::*;
use crate::fixtures::discovered;

fn backups(pvc: &str, days: &[u8]) -> Vec<Snapshot> {
    days.iter()
        .map(|day| discovered(pvc, *day, |_| {}))
        .collect::<Vec<_>>()
}

/// A backup whose identity has another `username` or `hostname`.
fn renamed(pvc: &str, day: u8, field: &str) -> Snapshot {
    discovered(pvc, day, |s| {
        s["metadata"]["labels"] = json!({});
        s["status"]["snapshot"]["identity"][field] = json!(pvc);
    })
}

/// The chosen Snapshots, each with its concern, the alternatives of its doubts, and a mark if it has notes.
fn chosen(all: &[Snapshot], at: Option<&str>) -> Vec<String> {
    let records = Records {
        namespace: "a",
        snapshots: all,
        deleted: &[],
        pvcs: &[],
        live: &LiveObjects::default(),
    };
    let request = Request {
        at: at.map(|at| at.parse().unwrap()),
        ..Request::default()
    };
    let pvcs: BTreeSet<_> = all.iter().filter_map(snapshots::pvc).collect();
    let histories: Vec<_> = pvcs.iter().map(|pvc| records.history(pvc)).collect();

    let describe = |choice: &Choice<'_>| {
        let mut text = choice.snapshot.name_any();
        text += match choice.concern {
            Some(Concern::Retired) => " retired",
            Some(Concern::Ended(_)) => " ended",
            Some(Concern::OtherHostname(_)) => " foreign",
            None => "",
        };
        let run = Run::from([(choice.pvc.to_owned(), choice.entry.clone())]);
        for doubt in doubts(&[&records.history(choice.pvc)], &run, &request) {
            text += &format!(" or {}", doubt.backup.backup.name);
        }
        text + if choice.notes.is_empty() { "" } else { "*" }
    };
    of_namespace(records, &histories, &request)
        .values()
        .map(describe)
        .collect()
}

#[test]
fn interrupted_run_is_passed_over() {
    let all = [backups("db", &[1, 2]), backups("web", &[1, 2, 3])].concat();
    assert_eq!(chosen(&all, None), ["db-2", "web-2*"]);
}

#[test]
fn time_never_splits_a_run() {
    let mut all = backups("db", &[1, 2]);
    all.push(discovered("web", 1, |s| {
        s["status"]["timing"]["startTime"] = json!("2025-12-01T02:10:00Z")
    }));
    assert_eq!(chosen(&all, Some("2025-12-01T02:05:00Z")), ["db-1", "web-1"]);
    assert!(chosen(&all, Some("2025-12-01T01:00:00Z")).is_empty());
}

#[test]
fn each_pvc_gets_its_newest_backup_if_no_run_is_recorded() {
    let mut all = [backups("db", &[1, 2]), backups("web", &[1, 2, 3])].concat();
    all.iter_mut().for_each(|snapshot| snapshot.labels_mut().clear());
    assert_eq!(chosen(&all, None), ["db-2*", "web-3*"]);
}

#[test]
fn safety_and_inconsistent_backups_and_unsafe_names_are_never_chosen() {
    let all = [
        discovered("db", 1, |_| {}),
        discovered("db", 2, |s| {
            s["metadata"]["annotations"][names::SAFETY_BACKUP] = json!("true")
        }),
        discovered("db", 3, |s| {
            s["status"]["discovered"] = json!({ "inconsistent": true })
        }),
        discovered("$(reboot)", 1, |_| {}),
    ];
    assert_eq!(chosen(&all, None), ["db-1"]);
}

#[test]
fn retired_pvc_is_in_doubt_and_holds_back_no_other() {
    let mut all = [backups("db0", &[18, 19, 20]), backups("db1", &[18])].concat();
    all.extend([1, 2].map(|day| renamed("old", day, "username")));
    all.extend([7, 14].map(|day| renamed("weekly", day, "username")));
    assert_eq!(
        chosen(&all, None),
        ["db0-20", "db1-18 ended", "old-2 ended", "weekly-14"]
    );
}

#[test]
fn backups_of_another_namespace_count_only_for_a_pvc_without_its_own() {
    let mut all = backups("db", &[1]);
    all.extend([renamed("db", 2, "hostname"), renamed("web", 2, "hostname")]);
    assert_eq!(chosen(&all, None), ["db-1", "web-2 foreign"]);
}

#[test]
fn concurrent_cluster_is_in_doubt_but_a_predecessor_is_not() {
    let of = |cluster: &str, day| {
        discovered("db", day, |s| {
            s["status"]["discovered"] = json!({ "otherCluster": cluster })
        })
    };
    assert_eq!(chosen(&[of("x", 1), of("y", 2)], None), ["db-2"]);
    assert_eq!(
        chosen(&[of("x", 1), of("y", 2), of("x", 3)], None),
        ["db-3 or db-2"]
    );
}
