//! Tests which snapshots a delete Job may delete and which deletions it confirms.
#![allow(clippy::unwrap_used)]
use super::*;
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::work::SourceId;
use jiff::Timestamp;
use proptest::prelude::*;

mod rewritten_ids;

const CLUSTER: &[&str] = &["this-cluster"];

fn member(id: &str) -> BatchMember {
    BatchMember {
        uid: format!("uid-of-{id}"),
        snapshot_id: id.into(),
        source: SourceId {
            username: "policy".to_owned(),
            hostname: "ns".to_owned(),
            path: "/pvc/data".to_owned(),
        },
        start_time: Some(Timestamp::UNIX_EPOCH),
        justified_by: None,
        seen_here: true,
    }
}

fn listed(id: &str) -> SnapshotInfo {
    SnapshotInfo {
        // Kubernetes timestamps drop this fraction.
        start: Timestamp::new(0, 999_000_000).unwrap(),
        cluster: Some(CLUSTER[0].to_owned()),
        ..crate::test_support::snapshot(id, "/pvc/data")
    }
}

fn listing(ids: &[&str]) -> Listing {
    Listing {
        snapshots: ids.iter().map(|id| listed(id)).collect(),
        unreadable: Vec::new(),
    }
}

/// Plans without other recorded ids. See `rewritten_ids` for ids that change.
fn plan(members: &[BatchMember], kept: &[Vec<String>], listing: &Listing, cluster: &[&str]) -> BatchPlan {
    super::plan(members, kept, &[], listing, cluster)
}

fn ids(plan: &BatchPlan) -> Vec<&str> {
    plan.ids.iter().map(SnapshotId::as_str).collect()
}

/// Given ids a, gone, c and a listing of a and c, a and c are deleted, `gone` is already done.
#[test]
fn an_absent_id_is_already_done() {
    let members = [member("a"), member("gone"), member("c")];
    let plan = plan(&members, &[], &listing(&["a", "c"]), CLUSTER);
    assert_eq!(ids(&plan), ["a", "c"]);
    assert_eq!(
        plan.actions,
        [Action::Delete, Action::AlreadyGone, Action::Delete]
    );
    let result_codes = result_codes(&members, &plan, &BTreeSet::new(), &listing(&[]));
    assert_eq!(
        result_codes,
        [ResultCode::Deleted, ResultCode::Absent, ResultCode::Deleted]
    );
}

/// Without a recorded repository ID, a missing snapshot may be in another repository.
#[test]
fn absent_id_never_seen_in_repository_is_not_confirmed() {
    let unpinned = |id: &str| BatchMember {
        seen_here: false,
        ..member(id)
    };
    let members = [unpinned("a"), unpinned("elsewhere"), member("gone")];
    let plan = plan(&members, &[], &listing(&["a"]), CLUSTER);
    assert_eq!(ids(&plan), ["a"], "a listed snapshot is still deleted");
    let codes = |left: &[&str]| result_codes(&members, &plan, &BTreeSet::new(), &listing(left));
    let here = [
        ResultCode::Deleted,
        ResultCode::NotInRepository,
        ResultCode::Absent,
    ];
    assert_eq!(codes(&[]), here);
    assert!(!ResultCode::NotInRepository.confirms());
    assert_eq!(codes(&["elsewhere"])[1], ResultCode::StillListed);
}

/// Two members on one snapshot are one id that serves both.
#[test]
fn one_id_serves_two_members() {
    let mut second = member("a");
    second.uid = "another".to_owned();
    let members = [member("a"), second];
    let plan = plan(&members, &[], &listing(&["a"]), CLUSTER);
    assert_eq!(ids(&plan), ["a"]);
    let result_codes = result_codes(&members, &plan, &BTreeSet::new(), &listing(&[]));
    assert_eq!(result_codes, [ResultCode::Deleted, ResultCode::Deleted]);
}

/// With fixed ids, only the recorded id is ever deleted.
#[test]
fn nothing_is_deleted_under_another_id() {
    let members = [member("stale")];
    let plan = plan(&members, &[], &listing(&["live"]), CLUSTER);
    assert_eq!(ids(&plan), [""; 0]);
    assert_eq!(plan.actions, [Action::AlreadyGone]);
}

/// Two ids that are both there are both deleted.
#[test]
fn recorded_and_live_are_both_deleted() {
    let plan = plan(
        &[member("recorded"), member("live")],
        &[],
        &listing(&["live", "recorded"]),
        CLUSTER,
    );
    assert_eq!(ids(&plan), ["recorded", "live"]);
}

/// Candidates of the same source and time are not touched for a member that names another id.
#[test]
fn two_candidates_resolve_nothing() {
    let plan = plan(&[member("stale")], &[], &listing(&["one", "two"]), CLUSTER);
    assert_eq!(ids(&plan), [""; 0]);
}

#[test]
fn different_source_or_start_is_a_mismatch() {
    type Change = fn(&mut BatchMember);
    let changes: [Change; 5] = [
        |m| m.source.username.push('x'),
        |m| m.source.hostname.push('x'),
        |m| m.source.path.push('x'),
        |m| m.start_time = Some(Timestamp::from_second(1).unwrap()),
        |m| m.start_time = Some(Timestamp::from_second(-1).unwrap()),
    ];
    for change in changes {
        let mut wrong = member("a");
        change(&mut wrong);
        let plan = plan(std::slice::from_ref(&wrong), &[], &listing(&["a"]), CLUSTER);
        assert_eq!(plan.actions, [Action::Keep(ResultCode::Mismatch)]);
        assert_eq!(ids(&plan), [""; 0]);
    }
    let mut unknown = member("a");
    unknown.start_time = None;
    assert_eq!(
        plan(&[unknown], &[], &listing(&["a"]), CLUSTER).actions,
        [Action::Delete]
    );
}

#[test]
fn other_clusters_snapshot_is_kept_and_untagged_is_deleted() {
    for (tag, action) in [
        (Some("other"), Action::Keep(ResultCode::OtherCluster)),
        (Some("this-cluster,other"), Action::Keep(ResultCode::OtherCluster)),
        (Some(""), Action::Keep(ResultCode::OtherCluster)),
        (Some(CLUSTER[0]), Action::Delete),
        (None, Action::Delete),
    ] {
        let mut listing = listing(&["a"]);
        listing.snapshots[0].cluster = tag.map(str::to_owned);
        assert_eq!(
            plan(&[member("a")], &[], &listing, CLUSTER).actions,
            [action],
            "{tag:?}"
        );
    }
}

#[test]
fn unreadable_snapshot_is_neither_deleted_nor_confirmed() {
    let mut listing = listing(&[]);
    listing.unreadable.push("a".into());
    let members = [member("a")];
    let plan = plan(&members, &[], &listing, CLUSTER);
    assert_eq!(ids(&plan), [""; 0]);
    assert_eq!(
        result_codes(&members, &plan, &BTreeSet::new(), &listing),
        [ResultCode::Failed]
    );
}

#[test]
fn only_the_read_back_confirms() {
    let members = [member("a"), member("b"), member("gone")];
    let plan = plan(&members, &[], &listing(&["a", "b"]), CLUSTER);
    let failed = BTreeSet::from(["b".into()]);
    let mut readback = listing(&["a", "b"]);
    readback.unreadable.push("gone".into());
    let still = result_codes(&members, &plan, &failed, &readback);
    assert_eq!(
        still,
        [
            ResultCode::StillListed,
            ResultCode::Failed,
            ResultCode::StillListed
        ]
    );
    // The listing overrides a reported failure.
    let gone = result_codes(&members, &plan, &failed, &listing(&[]));
    assert_eq!(
        gone,
        [ResultCode::Deleted, ResultCode::Deleted, ResultCode::Absent]
    );
}

fn pruned(id: &str, group: u32) -> BatchMember {
    let mut member = member(id);
    member.justified_by = Some(group);
    member
}

fn groups(ids: &[&[&str]]) -> Vec<Vec<String>> {
    ids.iter()
        .map(|group| group.iter().map(|id| (*id).to_owned()).collect())
        .collect()
}

#[test]
fn prune_requires_all_kept_snapshots() {
    let kept = groups(&[&["k1", "k2"], &["k1", "gone", "lost"], &["gone"]]);
    let members = [
        pruned("a", 0),
        pruned("b", 1),
        member("c"),
        pruned("d", 1),
        pruned("e", 2),
    ];
    let plan = plan(
        &members,
        &kept,
        &listing(&["a", "b", "c", "d", "e", "k1", "k2"]),
        CLUSTER,
    );
    assert_eq!(ids(&plan), ["a", "c"]);
    assert_eq!(plan.actions[1], Action::Keep(ResultCode::KeptSnapshotMissing));
    assert_eq!(plan.missing, ["gone", "lost"], "each once");
    let left = listing(&["b", "d", "e", "k1", "k2"]);
    assert_eq!(
        result_codes(&members, &plan, &BTreeSet::new(), &left),
        [
            ResultCode::Deleted,
            ResultCode::KeptSnapshotMissing,
            ResultCode::Deleted,
            ResultCode::KeptSnapshotMissing,
            ResultCode::KeptSnapshotMissing
        ]
    );
}

#[test]
fn pin_blocks_prune_but_not_user_deletion() {
    let kept = groups(&[&["k1"]]);
    let later = Timestamp::new(7, 1).unwrap();
    let pinned = |id: &str| SnapshotInfo {
        pinned: true,
        start: later,
        snapshot_uid: Some("uid-of-b".to_owned()),
        ..listed(id)
    };
    let mut stored = listing(&["a", "k1"]);
    stored.snapshots[0].pinned = true;
    stored.snapshots[1].start = Timestamp::new(9, 1).unwrap();
    // Pinning changed the id.
    stored.snapshots.insert(1, pinned("b-anew"));
    let renamed = BatchMember {
        start_time: Some(later),
        ..pruned("b", 0)
    };
    let requested = |justified_by| {
        let justify = |member: BatchMember| BatchMember {
            justified_by,
            ..member
        };
        super::plan(
            &[justify(pruned("a", 0)), justify(renamed.clone())],
            &kept,
            &[],
            &stored,
            CLUSTER,
        )
    };
    let prunes = requested(Some(0));
    assert_eq!(prunes.actions, [Action::Keep(ResultCode::Pinned); 2]);
    assert!(prunes.ids.is_empty() && prunes.rewritten.is_empty());
    assert_eq!(ids(&requested(None)), ["a", "b-anew"]);
}

#[test]
fn missing_or_empty_kept_group_blocks_prune() {
    for (group, kept) in [
        (1, groups(&[&["k1"]])),
        (0, groups(&[&[]])),
        (0, groups(&[&[""]])),
    ] {
        let plan = plan(&[pruned("a", group)], &kept, &listing(&["a", "k1"]), CLUSTER);
        assert_eq!(
            plan.actions,
            [Action::Keep(ResultCode::KeptSnapshotMissing)],
            "{kept:?}"
        );
        assert_eq!(ids(&plan), [""; 0]);
    }
}

#[test]
fn kept_id_matches_by_prefix_only() {
    let stored = listing(&["a", "aaaa-1", "bbbb-1"]);
    let action = |kept: &str| plan(&[pruned("a", 0)], &groups(&[&[kept]]), &stored, CLUSTER).actions[0];
    assert_eq!(action("aaaa"), Action::Delete);
    assert_eq!(action("bbbb-1"), Action::Delete);
    assert_eq!(action("bbbb-2"), Action::Keep(ResultCode::KeptSnapshotMissing));
    assert_eq!(action("bbb0"), Action::Keep(ResultCode::KeptSnapshotMissing));
    assert_eq!(action("cccc"), Action::Keep(ResultCode::KeptSnapshotMissing));
}

#[test]
fn unreadable_kept_snapshot_blocks_prune() {
    let mut stored = listing(&["a"]);
    stored.unreadable.push("kept-1".into());
    let plan = plan(&[pruned("a", 0)], &groups(&[&["kept"]]), &stored, CLUSTER);
    assert_eq!(plan.actions, [Action::Keep(ResultCode::Failed)]);
    assert_eq!(plan.missing, [""; 0]);
}

#[test]
fn absent_snapshot_needs_no_kept_group() {
    let plan = plan(&[pruned("a", 0)], &groups(&[&["gone"]]), &listing(&[]), CLUSTER);
    assert_eq!(plan.actions, [Action::AlreadyGone]);
    assert_eq!(plan.missing, [""; 0]);
}

/// A snapshot with its own contents, so that it is not a rewritten copy of another one.
fn distinct(id: &str) -> SnapshotInfo {
    SnapshotInfo {
        root: Some(format!("files-of-{id}")),
        ..listed(id)
    }
}

proptest! {
    /// A prune is planned only if every kept id is a prefix of a readable snapshot's id.
    #[test]
    fn no_prune_unless_every_kept_id_is_listed(
        kept in prop::collection::vec("[ab]{1,3}", 0..4),
        stored in prop::collection::btree_set("[ab]{1,4}", 0..6),
    ) {
        let mut first = listing(&[]);
        first.snapshots = stored.iter().map(|id| distinct(id)).collect();
        first.snapshots.push(distinct("x"));
        let plan = plan(&[pruned("x", 0)], std::slice::from_ref(&kept), &first, CLUSTER);
        let whole = !kept.is_empty() && kept.iter().all(|k| stored.iter().any(|id| id.starts_with(k)));
        prop_assert_eq!(plan.ids.len(), usize::from(whole));
        prop_assert_eq!(plan.missing.is_empty(), whole || kept.is_empty());
    }

    /// Planned ids are distinct, were requested with the right source, and belong to this cluster. A snapshot
    /// that is still listed is never confirmed.
    #[test]
    fn only_requested_matching_snapshots_are_deleted(
        requested in prop::collection::vec((0u8..6, any::<bool>()), 0..12),
        stored in prop::collection::btree_map(0u8..6, (any::<bool>(), any::<bool>()), 0..6),
        left in prop::collection::btree_set(0u8..6, 0..6),
        failed in prop::collection::btree_set(0u8..6, 0..6),
    ) {
        let members: Vec<_> = requested.iter().map(|(id, right)| {
            let mut member = member(&id.to_string());
            if !right { member.source.path.push('x'); }
            member
        }).collect();
        let mut first = Listing::default();
        for (id, (ours, readable)) in &stored {
            let mut snapshot = distinct(&id.to_string());
            if !ours { snapshot.cluster = Some("other".to_owned()); }
            if *readable { first.snapshots.push(snapshot) } else { first.unreadable.push(snapshot.id) }
        }
        let plan = plan(&members, &[], &first, CLUSTER);
        let mut once = BTreeSet::new();
        for id in &plan.ids {
            prop_assert!(once.insert(id));
            let number: u8 = id.parse().unwrap();
            prop_assert!(requested.contains(&(number, true)));
            prop_assert_eq!(stored.get(&number), Some(&(true, true)));
        }
        let left: Vec<String> = left.iter().map(u8::to_string).collect();
        let left: Vec<&str> = left.iter().map(String::as_str).collect();
        let failed = failed.iter().map(|id| id.to_string().into()).collect();
        let result_codes = result_codes(&members, &plan, &failed, &listing(&left));
        prop_assert_eq!(result_codes.len(), members.len());
        for (member, code) in members.iter().zip(result_codes) {
            prop_assert!(!(code.confirms() && left.contains(&member.snapshot_id.as_str())));
        }
    }
}
