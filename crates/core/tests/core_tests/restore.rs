//! Tests how a restore selects its snapshot and handles a missing one.

use holdfast_core::restore::{
    Candidate, Choice, Missing, MissingFacts, RepositoryScope, may_restore, missing, pvc_size_for,
};
use holdfast_protocol::restore::{IdentityScope, SnapshotQuery};
use jiff::{SignedDuration, Timestamp};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use std::collections::BTreeSet;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("a time")
}

fn candidate(id: &str, path: &str, start: i64, cluster: Option<&str>) -> Candidate {
    Candidate {
        pvc: None,
        size_bytes: None,
        provenance: None,
        id: id.into(),
        username: "p".into(),
        hostname: "n".into(),
        path: path.into(),
        start: at(start),
        data_time: None,
        cluster: cluster.map(str::to_owned),
    }
}

fn wanted(offset: u32, as_of: Option<i64>) -> SnapshotQuery {
    SnapshotQuery {
        username: "p".into(),
        hostname: "n".into(),
        path: Some("/pvc/a".into()),
        offset,
        as_of: as_of.map(at),
        ..SnapshotQuery::default()
    }
}

fn search<'a>(all: &'a [Candidate], wanted: &SnapshotQuery) -> Choice<'a> {
    holdfast_core::restore::search(all, wanted, "here")
}

fn other_names(all: &[Candidate], wanted: &SnapshotQuery, scope: &IdentityScope) -> BTreeSet<String> {
    let scoped = SnapshotQuery {
        others: Some(scope.clone()),
        ..wanted.clone()
    };
    holdfast_core::restore::other_names(all, &scoped, "here")
}

fn id<'a>(choice: &'a Choice<'a>) -> &'a str {
    match choice {
        Choice::Found { snapshot: found, .. } => &found.id,
        Choice::Nothing { .. } => "nothing",
        Choice::Ambiguous(_) => "ambiguous",
    }
}

#[test]
fn offset_and_as_of_go_back_from_the_newest() {
    let all = [
        candidate("b", "/pvc/a", 20, Some("here")),
        candidate("c", "/pvc/a", 30, Some("here")),
        candidate("a", "/pvc/a", 10, Some("here")),
        candidate("x", "/pvc/other", 40, Some("here")),
    ];
    for (offset, as_of, expected) in [
        (0, None, "c"),
        (1, None, "b"),
        (2, None, "a"),
        (3, None, "nothing"),
        (0, Some(30), "c"),
        (0, Some(29), "b"),
        (1, Some(29), "a"),
        (0, Some(9), "nothing"),
    ] {
        assert_eq!(
            id(&search(&all, &wanted(offset, as_of))),
            expected,
            "{offset} {as_of:?}"
        );
    }
    let mut any = wanted(0, None);
    any.path = None;
    assert_eq!(
        search(&all, &any),
        Choice::Ambiguous(vec!["/pvc/a".into(), "/pvc/other".into()])
    );
}

#[test]
fn other_cluster_snapshots_are_only_a_fallback() {
    let theirs = candidate("t", "/pvc/a", 90, Some("there"));
    let has_local = candidate("o", "/pvc/a", 10, Some("here"));
    assert_eq!(
        id(&search(&[theirs.clone(), has_local.clone()], &wanted(0, None))),
        "o"
    );
    assert_eq!(id(&search(std::slice::from_ref(&theirs), &wanted(0, None))), "t");
    // No fallback if local snapshots exist but are too new.
    assert_eq!(id(&search(&[theirs, has_local], &wanted(0, Some(5)))), "nothing");
}

#[test]
fn later_snapshot_of_another_cluster_is_named_until_that_cluster_is_replaced() {
    let all = [
        candidate("first", "/pvc/a", 5, Some("older")),
        candidate("trial", "/pvc/a", 10, Some("here")),
        candidate("final", "/pvc/a", 20, Some("there")),
        candidate("tool", "/pvc/a", 30, None),
    ];
    for (listed, replaced, expected) in [
        (&all[..], "older", ("trial", Some(at(20)))),
        (&all[..], "there", ("final", None)),
        (&[all[0].clone(), all[2].clone()][..], "older", ("final", None)),
    ] {
        let scope = IdentityScope {
            replaced_clusters: vec![replaced.to_owned()],
            ..IdentityScope::default()
        };
        let wanted = SnapshotQuery {
            others: Some(scope),
            ..wanted(0, None)
        };
        let Choice::Found { snapshot, later, .. } = search(listed, &wanted) else {
            panic!("expected a snapshot");
        };
        assert_eq!(
            (snapshot.id.as_str(), later.map(|later| later.start_time)),
            expected
        );
    }
}

#[test]
fn cluster_repository_restricts_restore_to_owning_namespace() {
    assert!(may_restore(RepositoryScope::Namespaced, "anything", "n"));
    assert!(may_restore(RepositoryScope::Cluster, "n", "n"));
    assert!(!may_restore(RepositoryScope::Cluster, "other", "n"));
}

prop_compose! {
    fn any_candidate()(
        id in "[a-c]{1,2}", user in "[pq]", host in "[nm]", path in "/pvc/[ab]", start in 0i64..6,
        cluster in option::of("here|there"),
    ) -> Candidate {
        Candidate { id: id.into(), username: user, hostname: host, path, pvc: None, start: at(start), data_time: None, size_bytes: None, provenance: None, cluster }
    }
}

prop_compose! {
    fn any_query()(
        path in option::of("/pvc/[ab]"), offset in 0u32..4, as_of in option::of(0i64..6),
    ) -> SnapshotQuery {
        let mut wanted = wanted(offset, as_of);
        wanted.path = path;
        wanted
    }
}

#[test]
fn other_identities_are_scoped_to_namespace() {
    let listed = |username: &str, hostname: &str, path: &str, cluster: Option<&str>| Candidate {
        username: username.into(),
        hostname: hostname.into(),
        ..candidate("i", path, 1, cluster)
    };
    let unrestricted = IdentityScope {
        pvc: None,
        namespace: None,
        cluster: None,
        ..IdentityScope::default()
    };
    let shared = |cluster: Option<&str>| IdentityScope {
        pvc: None,
        namespace: Some("n".into()),
        cluster: cluster.map(str::to_owned),
        ..IdentityScope::default()
    };
    let reported = |all: &[Candidate], scope: &IdentityScope| -> Vec<String> {
        other_names(all, &wanted(0, None), scope).into_iter().collect()
    };
    let all = [
        listed("q", "n", "/pvc/a", Some("here")),
        listed("q", "n", "/pvc/a", Some("there")),
        listed("p", "n.lab", "/pvc/a", Some("here")),
        listed("r", "n.lab", "/pvc/a", Some("there")),
        listed("p", "m", "/pvc/a", Some("here")),
        listed("p", "m", "/pvc/b", Some("here")),
        listed("p", "n", "/pvc/b", Some("here")),
    ];
    assert_eq!(
        reported(&all, &unrestricted),
        ["p@m", "p@n.lab", "q@n", "r@n.lab"]
    );
    assert_eq!(reported(&all, &shared(None)), ["p@n.lab", "q@n"]);
    assert_eq!(
        reported(&all, &shared(Some("lab"))),
        ["p@n.lab", "q@n", "r@n.lab"]
    );
    let elsewhere = IdentityScope {
        pvc: None,
        namespace: Some("x".into()),
        cluster: None,
        ..IdentityScope::default()
    };
    assert_eq!(
        reported(&all, &elsewhere),
        ["q@n"],
        "the requested hostname is always in scope"
    );
    let mut with_its_own = all.to_vec();
    with_its_own.push(candidate("i", "/pvc/a", 0, Some("there")));
    assert!(
        reported(&with_its_own, &unrestricted).is_empty(),
        "the name has snapshots"
    );
    let any_path = SnapshotQuery {
        path: None,
        ..wanted(0, None)
    };
    assert!(other_names(&all, &any_path, &unrestricted).is_empty());
}

#[test]
fn renamed_policies_and_other_tools_prevent_an_empty_volume() {
    let scope = IdentityScope {
        namespace: Some("n".into()),
        cluster: None,
        pvc: Some("a".into()),
        ..IdentityScope::default()
    };
    for (requested, (username, hostname, path), pvc, expected) in [
        ("/data", ("renamed", "n", "/data"), Some("a"), Some("renamed@n")),
        ("/data", ("unrelated", "n", "/data"), Some("b"), None),
        ("/data", ("unknown", "n", "/data"), None, Some("unknown@n")),
        ("/data", ("p", "other", "/data"), Some("a"), None),
        ("/data", ("p", "n", "/pvc/a"), None, Some("p@n:/pvc/a")),
        ("/pvc/a", ("", "volsync", "/data"), None, Some("@volsync:/data")),
        ("/pvc/a", ("a", "n", "/data"), None, Some("a@n:/data")),
        ("/pvc/a", ("k8up", "n", "/data/a"), None, Some("k8up@n:/data/a")),
        ("/pvc/a", ("k8up", "n", "/data/b"), None, None),
    ] {
        let query = SnapshotQuery {
            path: Some(requested.into()),
            ..wanted(0, None)
        };
        // The older snapshot predates the recording of PVC names.
        let all = [None, pvc].map(|pvc| Candidate {
            username: username.into(),
            hostname: hostname.into(),
            pvc: pvc.map(str::to_owned),
            ..candidate("i", path, 1, None)
        });
        assert_eq!(
            other_names(&all, &query, &scope).into_iter().collect::<Vec<_>>(),
            expected.into_iter().collect::<Vec<_>>(),
            "{all:?}"
        );
    }
}

#[test]
fn other_paths_are_reported_except_other_pvcs() {
    let scope = IdentityScope {
        pvc: None,
        namespace: Some("n".into()),
        cluster: None,
        ..IdentityScope::default()
    };
    let reported = |paths: &[&str]| -> Vec<String> {
        let all: Vec<_> = paths.iter().map(|path| candidate("i", path, 1, None)).collect();
        other_names(&all, &wanted(0, None), &scope).into_iter().collect()
    };
    assert_eq!(
        reported(&["/data", "/pvc/n/a", "/pvc/b", "/pvc/n/b"]),
        ["p@n:/data", "p@n:/pvc/n/a"]
    );
    assert!(
        reported(&["/data", "/pvc/a"]).is_empty(),
        "it has been backed up since"
    );
}

proptest! {
    #[test]
    fn selected_snapshot_matches_criteria_and_offset(
        all in vec(any_candidate(), 0..12), wanted in any_query(),
    ) {
        let fits = |c: &Candidate| {
            c.username == wanted.username
                && c.hostname == wanted.hostname
                && wanted.path.as_ref().is_none_or(|p| *p == c.path)
        };
        let follows_local = |c: &Candidate| {
            all.iter().any(|l| fits(l) && l.cluster.as_deref() == Some("here") && l.start <= c.start)
        };
        let counts = |c: &&Candidate| {
            fits(c)
                && (!follows_local(c) || c.cluster.as_deref() == Some("here"))
                && wanted.as_of.is_none_or(|t| c.start <= t)
        };
        match search(&all, &wanted) {
            Choice::Found { snapshot: found, .. } => {
                prop_assert!(counts(&found));
                let newer = all.iter().filter(counts).filter(|c| (c.start, &c.id) > (found.start, &found.id));
                prop_assert!(newer.count() <= wanted.offset as usize);
                let not_older =
                    all.iter().filter(counts).filter(|c| (c.start, &c.id) >= (found.start, &found.id));
                prop_assert!(not_older.count() > wanted.offset as usize);
            }
            Choice::Nothing { of_identity, .. } => {
                prop_assert!(all.iter().filter(counts).count() <= wanted.offset as usize);
                prop_assert_eq!(of_identity, all.iter().filter(|c| fits(c)).count());
            }
            Choice::Ambiguous(paths) => {
                prop_assert!(wanted.path.is_none() && paths.len() > 1);
            }
        }
    }

    #[test]
    fn selection_ignores_listing_order(
        all in vec(any_candidate(), 0..12).prop_shuffle(), wanted in any_query(),
    ) {
        let mut sorted = all.clone();
        sorted.sort_by(|a, b| a.id.cmp(&b.id));
        let reported = |choice: Choice<'_>| match choice {
            Choice::Found { snapshot: found, .. } => (found.id.to_string(), Some(found.start)),
            Choice::Nothing { of_identity, .. } => (format!("nothing of {of_identity}"), None),
            Choice::Ambiguous(paths) => (paths.join(","), None),
        };
        prop_assert_eq!(reported(search(&all, &wanted)), reported(search(&sorted, &wanted)));
    }

    #[test]
    fn missing_snapshot_waits_until_timeout(since in 0i64..100, wait in 0i64..100, now in 0i64..300) {
        for (on, others, end) in [
            (false, false, Missing::Fail),
            (false, true, Missing::Fail),
            (true, false, Missing::Continue),
            (true, true, Missing::HasData),
        ] {
            let facts = MissingFacts {
                may_leave_empty: on,
                since: at(since),
                wait: SignedDuration::from_secs(wait),
                has_data: others,
            };
            let decided = missing(facts, at(now));
            if now < since + wait {
                prop_assert_eq!(decided, Missing::RetryUntil(at(since + wait)));
            } else {
                prop_assert_eq!(decided, end);
            }
        }
    }

    #[test]
    fn pvc_size_fits_snapshot(bytes in any::<u64>()) {
        prop_assert!(pvc_size_for(bytes) >= bytes && pvc_size_for(bytes) >= 1 << 30);
    }
}

#[test]
fn user_keeps_the_applications_access_or_the_restore_waits_for_root() {
    use holdfast_core::restore::FileAccess::{ByOwner, OneUser, Root};
    use holdfast_core::restore::Users;
    const BACKUP: i64 = 7;
    // The last columns are the choices without and with root movers.
    for (owners, application, access, without_root, with_root) in [
        (&[5][..], Some(5), Some(OneUser), Some(5), 5),
        (&[], Some(5), Some(OneUser), Some(5), 5),
        (&[5, 0, 6], Some(5), Some(OneUser), Some(5), 0),
        (&[6], Some(5), Some(OneUser), Some(6), 0),
        (&[5, 5], Some(0), Some(Root), Some(5), 0),
        (&[0, 5], Some(0), Some(Root), Some(5), 0),
        (&[0], Some(0), Some(Root), Some(BACKUP), 0),
        (&[0, 5, 6], Some(0), Some(Root), None, 0),
        (&[0, 6], Some(5), Some(Root), None, 0),
        (&[0], Some(0), Some(ByOwner), None, 0),
        (&[], Some(0), Some(ByOwner), None, 0),
        (&[5, 6], Some(5), Some(ByOwner), None, 0),
        (&[5], None, None, Some(5), 0),
        (&[0], None, None, None, 0),
        (&[], None, None, Some(BACKUP), 0),
    ] {
        let mut users = Users {
            owners: owners.to_vec(),
            former: None,
            application,
            access,
            backup: BACKUP,
        };
        assert_eq!(users.choose_without_root(), without_root, "{users:?}");
        assert_eq!(users.choose(), Some(with_root), "{users:?}");
        users.backup = 0;
        assert_ne!(users.choose_without_root(), Some(0), "{users:?}");
    }
}
