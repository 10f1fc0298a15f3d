//! Tests of which Snapshots a SnapshotPolicy prunes.

use super::decide::{PolicyFacts, TargetFacts, decide};
use crate::cache::keys::ObjectKey;
use crate::cache::views::SnapshotView;
use crate::identity::{IdentityError, Resolved};
use holdfast_api::bin::Cause;
use holdfast_core::identity::{InForce, SourceIdentity};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::sync::Arc;

fn now() -> Timestamp {
    Timestamp::from_second(10_000_000).unwrap()
}

fn snapshot(n: i64, change: impl FnOnce(&mut Value)) -> Arc<SnapshotView> {
    let end = Timestamp::from_second(1_000_000 + n).unwrap().to_string();
    let mut object = json!({
        "metadata": {
            "name": format!("s{n}"), "namespace": "a", "uid": format!("u{n}"),
            "labels": { "kopiur.home-operations.com/origin": "scheduled" },
        },
        "spec": { "policyRef": { "name": "p" } },
        "status": {
            "phase": "Succeeded",
            "snapshot": { "kopiaSnapshotID": format!("id{n}") },
            "timing": { "endTime": end },
            "resolved": { "repository": { "name": "r", "namespace": "a" } },
        },
    });
    change(&mut object);
    Arc::new(serde_json::from_value(object).unwrap())
}

fn facts(spec: Value, snapshots: Vec<Arc<SnapshotView>>) -> PolicyFacts {
    let mut full = json!({ "repository": { "name": "r" }, "sources": [{ "pvc": { "name": "data" } }] });
    for (key, value) in spec.as_object().unwrap() {
        full[key] = value.clone();
    }
    let policy = serde_json::from_value(json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
        "metadata": { "name": "p", "namespace": "a", "generation": 3 }, "spec": full,
    }))
    .unwrap();
    let policy = Arc::new(policy);
    PolicyFacts {
        binned: Vec::new(),
        awaiting_adoption: Vec::new(),
        selection_problem: None,
        volumes: Default::default(),
        targets: vec![TargetFacts {
            namespace_excluded: false,
            target: crate::targets::of(&crate::cache::Cache::new(), &policy).remove(0),
            repository_exists: true,
            undecodable: None,
            unsupported: Vec::new(),
            identity: Ok(Resolved {
                in_force: InForce::Requested(SourceIdentity {
                    username: "p".into(),
                    hostname: "a".into(),
                }),
                unique_id: None,
                source_path: None,
                allowed_by: None,
                repository_annotation: None,
            }),
        }],
        policy,
        snapshots,
    }
}

fn pruned(facts: &PolicyFacts) -> Vec<String> {
    decide(facts, now())
        .prune
        .iter()
        .map(|p| p.view.key().name)
        .collect()
}

fn five() -> Vec<Arc<SnapshotView>> {
    (0..5).map(|n| snapshot(n, |_| {})).collect()
}

#[test]
fn keeps_newest_and_prunes_nothing_without_retention() {
    assert_eq!(
        pruned(&facts(json!({ "retention": { "keepLatest": 2 } }), five())),
        ["s0", "s1", "s2"]
    );
    assert!(pruned(&facts(json!({}), five())).is_empty());
    assert!(pruned(&facts(json!({ "retention": {} }), five())).is_empty());
}

#[test]
fn safety_backup_displaces_no_backup_and_is_kept_for_a_week() {
    let safety = |n| {
        snapshot(n, |o| {
            o["metadata"]["annotations"] = json!({ holdfast_api::names::SAFETY_BACKUP: "true" })
        })
    };
    let pruned = |all| pruned(&facts(json!({ "retention": { "keepLatest": 1 } }), all));
    let recent = 8_999_000;
    assert!(pruned(vec![snapshot(1, |_| {}), safety(recent)]).is_empty());
    assert_eq!(
        pruned(vec![safety(1), safety(recent), snapshot(recent + 1, |_| {})]),
        ["s1"]
    );
    let last_success = |all| decide(&facts(json!({}), all), now()).last_success;
    let regular = last_success(vec![snapshot(1, |_| {})]);
    assert!(regular.is_some());
    assert_eq!(last_success(vec![snapshot(1, |_| {}), safety(recent)]), regular);
}

#[test]
fn suspended_or_invalid_policy_prunes_nothing() {
    let keep = json!({ "keepLatest": 1 });
    assert!(pruned(&facts(json!({ "retention": keep, "suspend": true }), five())).is_empty());
    assert!(pruned(&facts(json!({ "retention": keep, "preflight": {} }), five())).is_empty());
}

#[test]
fn a_policy_without_an_identity_is_stalled_and_prunes_nothing() {
    let mut facts = facts(json!({ "retention": { "keepLatest": 1 } }), five());
    facts.targets[0].identity = Err(IdentityError::Invalid(
        "spec.identityDefaults.usernameExpr is empty".into(),
    ));
    let decision = decide(&facts, now());
    assert!(decision.stalled && !decision.ready && decision.prune.is_empty());
    assert_eq!(decision.reason.as_str(), "IdentityInvalid");
    assert!(decision.message.contains("spec.identityDefaults.usernameExpr"));
}

#[test]
fn identity_conflict_stalls_policy_but_not_retention() {
    let mut facts = facts(json!({ "retention": { "keepLatest": 2 } }), five());
    facts.targets[0].identity = Err(IdentityError::Taken {
        by: ObjectKey::new("a", "other"),
        named: SourceIdentity {
            username: "p".into(),
            hostname: "a".into(),
        },
    });
    let decision = decide(&facts, now());
    assert!(decision.stalled && !decision.ready && decision.evaluated);
    assert_eq!(
        (decision.reason.as_str(), decision.prune.len()),
        ("IdentityConflict", 3)
    );
}

#[test]
fn ignores_terminating_failed_discovered_and_unrecorded_snapshots() {
    let mut all = five();
    all.push(snapshot(10, |o| {
        o["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z")
    }));
    all.push(snapshot(11, |o| o["status"]["phase"] = json!("Failed")));
    all.push(snapshot(12, |o| o["status"]["snapshot"] = json!(null)));
    all.push(snapshot(13, |o| {
        o["metadata"]["labels"]["kopiur.home-operations.com/origin"] = json!("discovered");
    }));
    all.push(snapshot(14, |o| {
        o["metadata"]["labels"]["kopiur.home-operations.com/origin"] = json!("from-a-newer-release");
    }));
    assert_eq!(
        pruned(&facts(json!({ "retention": { "keepLatest": 4 } }), all)),
        ["s0"]
    );
}

#[test]
fn retention_applies_per_repository() {
    let mut all = five();
    for n in 20..22 {
        all.push(snapshot(n, |o| {
            o["status"]["resolved"]["repository"]["name"] = json!("new")
        }));
    }
    let left = pruned(&facts(json!({ "retention": { "keepLatest": 2 } }), all));
    assert_eq!(
        left,
        ["s0", "s1", "s2"],
        "each repository has a history of its own"
    );
}

#[test]
fn retention_applies_per_unique_id() {
    let mut all = five();
    for n in 20..22 {
        all.push(snapshot(n, |o| {
            o["status"]["resolved"]["uniqueId"] = json!("the new one")
        }));
    }
    let left = pruned(&facts(json!({ "retention": { "keepLatest": 2 } }), all));
    assert_eq!(left, ["s0", "s1", "s2"]);
}

#[test]
fn only_stale_prune_annotations_are_removed() {
    let pruned_by = |time: &str| {
        let time = time.to_owned();
        move |o: &mut Value| {
            o["metadata"]["annotations"] = json!({
                "kopiur.home-operations.com/pruned-by": "retention",
                "kopiur.home-operations.com/pruned-at": time,
            });
        }
    };
    let fresh = now().to_string();
    let all = vec![
        snapshot(0, pruned_by("2026-01-01T00:00:00Z")),
        snapshot(1, pruned_by(&fresh)),
        snapshot(2, pruned_by("rubbish")),
    ];
    let decision = decide(&facts(json!({}), all), now());
    let names: Vec<String> = decision.stale_prunes.iter().map(|s| s.key().name).collect();
    assert_eq!(names, ["s0", "s2"]);
}

#[test]
fn prune_lists_kept_ids_of_its_own_repository() {
    let mut all = five();
    all.push(snapshot(20, |o| {
        o["status"]["resolved"]["repository"]["name"] = json!("new")
    }));
    let decision = decide(&facts(json!({ "retention": { "keepLatest": 2 } }), all), now());
    let kept: Vec<&str> = decision.prune.iter().map(|p| p.kept.as_str()).collect();
    assert_eq!(kept, ["id4,id3"; 3]);
}

#[test]
fn ignores_vanished_snapshots() {
    let mut all = five();
    all[4] = snapshot(4, |o| {
        o["status"]["conditions"] = json!([{
            "type": "Vanished", "status": "True", "reason": "SnapshotVanished", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }]);
    });
    let decision = decide(
        &facts(json!({ "retention": { "keepLatest": 2 } }), all.clone()),
        now(),
    );
    let pruned: Vec<String> = decision.prune.iter().map(|p| p.view.key().name).collect();
    assert_eq!(pruned, ["s0", "s1"]);
    assert_eq!(decision.prune[0].kept, "id3,id2");
    assert_eq!(
        crate::repository_state::prune::remaining_ids(&all[0], &all, now()),
        ["id3", "id2", "id1", "id0"]
    );
}

#[test]
fn every_retention_field_takes_effect() {
    // One an hour for sixty days.
    let all: Vec<Arc<SnapshotView>> = (0..60 * 24).map(|n| snapshot(n * 3600, |_| {})).collect();
    let kept = |retention: Value| {
        let facts = facts(json!({ "retention": retention }), all.clone());
        all.len() - pruned(&facts).len()
    };
    assert_eq!(kept(json!({ "keepLatest": 5 })), 5);
    assert_eq!(kept(json!({ "keepHourly": 48 })), 48);
    assert_eq!(kept(json!({ "keepDaily": 14 })), 14);
    assert_eq!(kept(json!({ "keepWeekly": 4 })), 4);
    // The sixty days touch three months, of one year.
    assert_eq!(kept(json!({ "keepMonthly": 12 })), 3);
    assert_eq!(kept(json!({ "keepAnnual": 12 })), 1);
    assert_eq!(kept(json!({ "keepLatest": 0, "keepDaily": 2 })), 2);
    assert_eq!(kept(json!({})), all.len());
}

#[test]
fn outage_does_not_expire_daily_snapshots() {
    let day = 24 * 3600;
    let keep = json!({ "retention": { "keepDaily": 14 } });
    let before: Vec<Arc<SnapshotView>> = (0..14).map(|n| snapshot(n * day, |_| {})).collect();
    let mut all = before.clone();
    for n in 0..4 {
        // Each new day replaces one old day. Age alone prunes nothing.
        all.push(snapshot((14 + 20 + n) * day, |_| {}));
        let gone = usize::try_from(n).unwrap() + 1;
        let expected: Vec<String> = before[..gone].iter().map(|s| s.key().name).collect();
        assert_eq!(pruned(&facts(keep.clone(), all.clone())), expected);
    }
}

#[test]
fn a_pinned_snapshot_is_never_pruned() {
    let mut all = five();
    all[0] = snapshot(0, |o| o["spec"]["pin"] = json!(true));
    let keep = json!({ "retention": { "keepLatest": 2 } });
    assert_eq!(pruned(&facts(keep, all)), ["s1", "s2"]);
}

#[test]
fn snapshot_pinned_in_repository_is_never_pruned() {
    let mut all = five();
    all[0] = snapshot(0, |o| o["status"]["pinned"] = json!(true));
    let keep = json!({ "retention": { "keepLatest": 2 } });
    assert_eq!(pruned(&facts(keep, all)), ["s1", "s2"]);
}

#[test]
fn prune_is_routine_only_if_the_applied_rules_agree() {
    use Cause::{Adoption, RetentionChange, Routine};
    let applied = |keep: u32| json!({ "completedGeneration": 2, "appliedRules": { "keepLatest": keep } });
    let adopted = json!({ "lastAdoptedAt": now() });
    for (status, expected) in [
        (json!({ "retention": applied(2) }), [Routine; 3]),
        (
            json!({ "retention": applied(4) }),
            [Routine, RetentionChange, RetentionChange],
        ),
        (
            json!({ "retention": { "completedGeneration": 2 } }),
            [RetentionChange; 3],
        ),
        (json!({}), [RetentionChange; 3]),
        (
            json!({ "adoption": adopted, "retention": applied(2) }),
            [Routine; 3],
        ),
        (
            json!({ "adoption": adopted, "retention": { "appliedRules": { "keepLatest": 2 } } }),
            [Adoption; 3],
        ),
    ] {
        let mut facts = facts(json!({ "retention": { "keepLatest": 2 } }), five());
        Arc::make_mut(&mut facts.policy).status = Some(serde_json::from_value(status.clone()).unwrap());
        let causes: Vec<Cause> = decide(&facts, now()).prune.iter().map(|p| p.cause).collect();
        assert_eq!(causes, expected, "{status}");
    }
}

#[test]
fn prune_after_unpinning_is_routine_only_if_a_backup_followed() {
    for (unpinned, expected) in [(1_000_003, Cause::Routine), (1_000_004, Cause::RetentionChange)] {
        let mut all = five();
        all[0] = snapshot(0, |o| {
            o["status"]["conditions"] = json!([{
                "type": "Pinned", "status": "False", "reason": "NotPinned", "message": "",
                "lastTransitionTime": Timestamp::from_second(unpinned).unwrap(),
            }]);
        });
        let mut facts = facts(json!({ "retention": { "keepLatest": 4 } }), all);
        let status =
            json!({ "retention": { "completedGeneration": 3, "appliedRules": { "keepLatest": 4 } } });
        Arc::make_mut(&mut facts.policy).status = Some(serde_json::from_value(status).unwrap());
        assert_eq!(decide(&facts, now()).prune[0].cause, expected);
    }
}

#[test]
fn future_end_time_is_clamped() {
    let year = 366 * 24 * 3600;
    let mut all = five();
    all.extend((1..4).map(|n| snapshot(n * year, |_| {})));
    let keep = json!({ "retention": { "keepAnnual": 3 } });
    let decision = decide(&facts(keep, all), now());
    assert_eq!(decision.last_success, Some(now()));
    assert_eq!(
        decision.retained.keep.len(),
        1,
        "no year after this one has begun"
    );

    // It was recorded before the others were taken, so it is older than they are.
    let mut all = five();
    all.push(snapshot(year, |s| {
        s["status"]["conditions"] = json!([{
            "type": "Ready", "status": "True", "reason": "SnapshotCreated", "message": "",
            "lastTransitionTime": "1970-01-02T00:00:00Z",
        }]);
    }));
    let keep = json!({ "retention": { "keepLatest": 5 } });
    let ahead = format!("s{year}");
    assert_eq!(pruned(&facts(keep, all)), [ahead]);
}
