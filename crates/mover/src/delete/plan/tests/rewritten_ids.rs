//! Tests deleting snapshots whose id changed because they were pinned.
use super::*;

/// The start time of `listed`, at full precision.
fn start() -> Timestamp {
    listed("any").start
}

fn stale(id: &str) -> BatchMember {
    BatchMember {
        start_time: Some(start()),
        ..member(id)
    }
}

fn snapshot(id: &str, uid: Option<&str>) -> SnapshotInfo {
    SnapshotInfo {
        snapshot_uid: uid.map(str::to_owned),
        pinned: false,
        pin_is_ours: false,
        ..listed(id)
    }
}

fn stored(snapshots: Vec<SnapshotInfo>) -> Listing {
    Listing {
        snapshots,
        unreadable: Vec::new(),
    }
}

fn plan_rewritten(members: &[BatchMember], listing: &Listing) -> BatchPlan {
    super::super::plan(members, &[], &[], listing, CLUSTER)
}

#[test]
fn stale_id_resolves_to_unique_match() {
    let members = [stale("stale")];
    let plan = plan_rewritten(&members, &stored(vec![snapshot("live", Some("uid-of-stale"))]));
    assert_eq!(ids(&plan), ["live"]);
    assert_eq!(plan.rewritten, BTreeMap::from([(0, "live".into())]));
    let code = |left: &[&str]| result_codes(&members, &plan, &BTreeSet::new(), &listing(left))[0];
    assert_eq!(code(&[]), ResultCode::Deleted);
    assert_eq!(
        code(&["live"]),
        ResultCode::StillListed,
        "the absent old id confirms nothing"
    );
    let failed = BTreeSet::from(["live".into()]);
    assert_eq!(
        result_codes(&members, &plan, &failed, &listing(&["live"])),
        [ResultCode::Failed]
    );
}

#[test]
fn recorded_and_live_are_both_deleted() {
    let members = [stale("recorded")];
    let plan = plan_rewritten(
        &members,
        &stored(vec![snapshot("live", None), snapshot("recorded", None)]),
    );
    assert_eq!(ids(&plan), ["recorded", "live"]);
    for left in ["live", "recorded"] {
        let code = result_codes(&members, &plan, &BTreeSet::new(), &listing(&[left]))[0];
        assert_eq!(code, ResultCode::StillListed);
    }
}

#[test]
fn repaired_copy_is_a_different_snapshot() {
    let other_files = |root: Option<&str>| SnapshotInfo {
        root: root.map(str::to_owned),
        ..snapshot("repaired", Some("uid-of-recorded"))
    };
    let recorded = snapshot("recorded", Some("uid-of-recorded"));
    let unknown = SnapshotInfo {
        root: None,
        ..recorded.clone()
    };
    for (recorded, copy) in [
        (recorded.clone(), other_files(Some("others"))),
        (recorded, other_files(None)),
        (unknown, other_files(None)),
    ] {
        let plan = plan_rewritten(&[stale("recorded")], &stored(vec![recorded, copy]));
        assert_eq!((ids(&plan), plan.rewritten.len()), (vec!["recorded"], 0));
    }
}

#[test]
fn both_ids_of_adopted_snapshot_are_deleted() {
    let both = |former: &str| {
        vec![
            snapshot("recorded", Some("uid-of-the-object-before")),
            snapshot("written-anew", Some(former)),
        ]
    };
    let plan = plan_rewritten(&[stale("recorded")], &stored(both("uid-of-the-object-before")));
    assert_eq!(ids(&plan), ["recorded", "written-anew"]);
    let plan = plan_rewritten(&[stale("recorded")], &stored(both("uid-of-another")));
    assert_eq!(ids(&plan), ["recorded"]);
}

#[test]
fn two_candidates_resolve_nothing() {
    let plan = plan_rewritten(&[stale("stale")], &listing(&["one", "two"]));
    assert_eq!(ids(&plan), [""; 0]);
    assert_eq!(
        (plan.actions, plan.rewritten.len()),
        (vec![Action::AlreadyGone], 0)
    );
}

#[test]
fn similar_snapshot_is_not_deleted() {
    type Change = fn(&mut SnapshotInfo);
    let changes: [Change; 6] = [
        |s| s.source.path = "/pvc/other".to_owned(),
        |s| s.source.hostname = "other".to_owned(),
        |s| s.source.username = "other".to_owned(),
        |s| s.start = Timestamp::new(0, 999_000_001).unwrap(),
        |s| s.cluster = Some("other-cluster".to_owned()),
        |s| s.snapshot_uid = Some("uid-of-another".to_owned()),
    ];
    for change in changes {
        let mut live = snapshot("live", Some("uid-of-stale"));
        assert_eq!(
            ids(&plan_rewritten(&[stale("stale")], &stored(vec![live.clone()]))),
            ["live"]
        );
        change(&mut live);
        let plan = plan_rewritten(&[stale("stale")], &stored(vec![live]));
        assert_eq!((ids(&plan).len(), plan.actions), (0, vec![Action::AlreadyGone]));
    }
}

#[test]
fn coarse_start_needs_uid_tag_and_missing_start_never_matches() {
    let tagged = stored(vec![snapshot("live", Some("uid-of-stale"))]);
    let untagged = stored(vec![snapshot("live", None)]);
    assert_eq!(ids(&plan_rewritten(&[member("stale")], &tagged)), ["live"]);
    assert_eq!(ids(&plan_rewritten(&[member("stale")], &untagged)), [""; 0]);
    assert_eq!(ids(&plan_rewritten(&[stale("stale")], &untagged)), ["live"]);
    let mut timeless = stale("stale");
    timeless.start_time = None;
    assert_eq!(ids(&plan_rewritten(&[timeless], &tagged)), [""; 0]);
}

#[test]
fn id_of_another_deletion_is_not_a_candidate() {
    let mut other = stale("live");
    other.uid = "uid-of-stale".to_owned();
    let plan = plan_rewritten(&[stale("stale"), other], &stored(vec![snapshot("live", None)]));
    assert_eq!(plan.rewritten.len(), 0);
    assert_eq!(plan.actions, [Action::AlreadyGone, Action::Delete]);
}

#[test]
fn id_of_another_snapshot_object_is_never_deleted() {
    for stored in [
        stored(vec![snapshot("live", None)]),
        stored(vec![snapshot("live", None), snapshot("stale", None)]),
    ] {
        let others = ["live".into()];
        let plan = super::super::plan(&[stale("stale")], &[], &others, &stored, CLUSTER);
        assert!(
            !ids(&plan).contains(&"live") && plan.rewritten.is_empty(),
            "{plan:?}"
        );
        assert!(ids(&plan_rewritten(&[stale("stale")], &stored)).contains(&"live"));
    }
}

#[test]
fn prune_under_new_id_requires_kept_snapshots() {
    let mut pruned = stale("stale");
    pruned.justified_by = Some(0);
    let listing = stored(vec![snapshot("live", None)]);
    let kept = [vec!["vanished".to_owned()]];
    let plan = super::super::plan(&[pruned], &kept, &[], &listing, CLUSTER);
    assert_eq!((ids(&plan).len(), plan.rewritten.len()), (0, 0));
    assert_eq!(plan.actions, [Action::Keep(ResultCode::KeptSnapshotMissing)]);
}
