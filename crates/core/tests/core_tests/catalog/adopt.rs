//! Tests which snapshots found in a repository a SnapshotPolicy may adopt
//! (`docs/design/retention.md#adoption`).
use holdfast_core::catalog::adopt::{
    Adopter, Adoption, Found, Identity, JournalEntry, Recorded, SkipReason, adopt,
};
use holdfast_core::deletion::Policy;
use holdfast_core::history::Origin;

const IDENTITY: Identity<'static> = Identity {
    username: "p",
    hostname: "app",
    path: "/pvc/data",
};

const FOUND: Found<'static> = Found {
    origin: Origin::ThisCluster,
    recorded: Recorded::Free,
    identity: IDENTITY,
    journal_entry: JournalEntry::Nothing,
    pinned: false,
    retained: false,
    taken_since: false,
};

const ADOPTER: Adopter<'static> = Adopter {
    namespace: "app",
    identity: IDENTITY,
    shared: false,
    grants_hostname: false,
    policy: Policy::Delete,
    contested: false,
};

const POLICIES: [Policy; 4] = [Policy::Delete, Policy::Retain, Policy::Orphan, Policy::Unknown];

fn released(policy: Policy, pinned: bool) -> Found<'static> {
    Found {
        journal_entry: JournalEntry::Released { policy, pinned },
        ..FOUND
    }
}

#[test]
fn matching_snapshot_is_adopted_with_policy_default() {
    let adopted = Adoption::Adopt {
        policy: Policy::Delete,
        pinned: false,
    };
    for origin in [Origin::ThisCluster, Origin::OtherTool] {
        assert_eq!(adopt(&Found { origin, ..FOUND }, &ADOPTER), adopted);
    }
}

#[test]
fn untagged_snapshot_newer_than_policy_is_not_adopted() {
    let since = |origin| Found {
        origin,
        taken_since: true,
        ..FOUND
    };
    assert_eq!(
        adopt(&since(Origin::OtherTool), &ADOPTER),
        Adoption::Leave(SkipReason::CreatedByOtherClient)
    );
    assert!(matches!(
        adopt(&since(Origin::ThisCluster), &ADOPTER),
        Adoption::Adopt { .. }
    ));
}

#[test]
fn snapshot_of_other_cluster_is_not_adopted() {
    let found = Found {
        origin: Origin::OtherCluster,
        ..FOUND
    };
    assert_eq!(adopt(&found, &ADOPTER), Adoption::Leave(SkipReason::OtherCluster));
}

#[test]
fn other_namespace_hostname_needs_grant_in_cluster_repository() {
    let foreign = Identity {
        hostname: "other",
        ..IDENTITY
    };
    let found = Found {
        identity: foreign,
        ..FOUND
    };
    // The policy uses another namespace's hostname.
    let adopter = Adopter {
        identity: foreign,
        shared: true,
        ..ADOPTER
    };
    assert_eq!(
        adopt(&found, &adopter),
        Adoption::Leave(SkipReason::OtherNamespace)
    );
    let granted = Adopter {
        grants_hostname: true,
        ..adopter
    };
    assert!(matches!(adopt(&found, &granted), Adoption::Adopt { .. }));
    let namespaced = Adopter {
        shared: false,
        ..adopter
    };
    assert!(matches!(adopt(&found, &namespaced), Adoption::Adopt { .. }));
}

#[test]
fn different_user_host_or_path_is_not_adopted() {
    for identity in [
        Identity {
            username: "q",
            ..IDENTITY
        },
        Identity {
            hostname: "h",
            ..IDENTITY
        },
        Identity {
            path: "/pvc",
            ..IDENTITY
        },
    ] {
        let found = Found { identity, ..FOUND };
        assert_eq!(
            adopt(&found, &ADOPTER),
            Adoption::Leave(SkipReason::OtherIdentity),
            "{identity:?}"
        );
    }
}

#[test]
fn adoption_preserves_retain_policy_and_pin() {
    for given in POLICIES {
        let adopter = Adopter {
            policy: given,
            ..ADOPTER
        };
        for pinned in [false, true] {
            let kept = |policy| Adoption::Adopt { policy, pinned };
            assert_eq!(
                adopt(&released(Policy::Retain, pinned), &adopter),
                kept(Policy::Retain)
            );
            assert_eq!(
                adopt(&released(Policy::Orphan, pinned), &adopter),
                kept(Policy::Orphan)
            );
            assert_eq!(
                adopt(&released(Policy::Unknown, pinned), &adopter),
                kept(Policy::Retain)
            );
        }
    }
    // A snapshot with policy Delete that a rule retained becomes subject to retention again.
    let cascade = adopt(&released(Policy::Delete, false), &ADOPTER);
    assert_eq!(
        cascade,
        Adoption::Adopt {
            policy: Policy::Delete,
            pinned: false
        }
    );
    let stricter = Adopter {
        policy: Policy::Retain,
        ..ADOPTER
    };
    assert!(matches!(
        adopt(&released(Policy::Delete, false), &stricter),
        Adoption::Adopt {
            policy: Policy::Retain,
            ..
        }
    ));
}

#[test]
fn adoption_preserves_repository_pin() {
    for journal_entry in [
        JournalEntry::Nothing,
        JournalEntry::Released {
            policy: Policy::Delete,
            pinned: false,
        },
    ] {
        let found = Found {
            journal_entry,
            pinned: true,
            ..FOUND
        };
        assert!(matches!(
            adopt(&found, &ADOPTER),
            Adoption::Adopt { pinned: true, .. }
        ));
    }
}

#[test]
fn snapshot_retained_under_policy_is_not_readopted() {
    let found = Found {
        retained: true,
        ..FOUND
    };
    assert_eq!(
        adopt(&found, &ADOPTER),
        Adoption::Leave(SkipReason::RetainedUnderPolicy)
    );
    for policy in POLICIES {
        let found = Found {
            retained: true,
            ..released(policy, true)
        };
        assert_eq!(
            adopt(&found, &ADOPTER),
            Adoption::Leave(SkipReason::RetainedUnderPolicy),
            "{policy:?}"
        );
    }
}

#[test]
fn contested_identity_is_not_adopted() {
    let contested = Adopter {
        contested: true,
        ..ADOPTER
    };
    assert_eq!(adopt(&FOUND, &contested), Adoption::Leave(SkipReason::Contested));
}

#[test]
fn unknown_input_prevents_adoption() {
    let unread = Found {
        journal_entry: JournalEntry::Unreadable,
        ..FOUND
    };
    assert_eq!(adopt(&unread, &ADOPTER), Adoption::Leave(SkipReason::Unknown));
    let unknown = Found {
        recorded: Recorded::Unknown,
        ..FOUND
    };
    assert_eq!(adopt(&unknown, &ADOPTER), Adoption::Leave(SkipReason::Unknown));
}

#[test]
fn no_input_combination_adopts_unsafely() {
    let identities = [
        IDENTITY,
        Identity {
            hostname: "other",
            ..IDENTITY
        },
    ];
    let journal_entry = POLICIES
        .iter()
        .flat_map(|policy| {
            [false, true].map(|pinned| JournalEntry::Released {
                policy: *policy,
                pinned,
            })
        })
        .chain([JournalEntry::Nothing, JournalEntry::Unreadable]);
    let mut all = 0;
    let mut adopted = 0;
    for journal_entry in journal_entry {
        for origin in [Origin::ThisCluster, Origin::OtherCluster, Origin::OtherTool] {
            for recorded in [Recorded::Free, Recorded::ByObject, Recorded::Unknown] {
                for identity in identities {
                    for (policy_identity, shared, grants_hostname, policy) in
                        identities.iter().flat_map(|policy_identity| {
                            [(false, false), (true, false), (true, true)]
                                .iter()
                                .flat_map(move |(s, g)| {
                                    POLICIES.iter().map(move |p| (*policy_identity, *s, *g, *p))
                                })
                        })
                    {
                        for (retained, contested) in [(true, false), (false, true), (true, true)] {
                            let found = Found {
                                origin,
                                recorded,
                                identity,
                                journal_entry,
                                pinned: false,
                                retained,
                                taken_since: false,
                            };
                            let adopter = Adopter {
                                identity: policy_identity,
                                shared,
                                grants_hostname,
                                policy,
                                contested,
                                ..ADOPTER
                            };
                            assert!(matches!(adopt(&found, &adopter), Adoption::Leave(_)));
                        }
                        all += 1;
                        let found = Found {
                            origin,
                            recorded,
                            identity,
                            journal_entry,
                            pinned: false,
                            retained: false,
                            taken_since: false,
                        };
                        let adopter = Adopter {
                            identity: policy_identity,
                            shared,
                            grants_hostname,
                            policy,
                            ..ADOPTER
                        };
                        let Adoption::Adopt {
                            policy: becomes,
                            pinned,
                        } = adopt(&found, &adopter)
                        else {
                            continue;
                        };
                        adopted += 1;
                        assert!(origin != Origin::OtherCluster && recorded == Recorded::Free);
                        assert_eq!(identity, policy_identity);
                        assert!(!shared || grants_hostname || identity.hostname == "app");
                        assert_ne!(becomes, Policy::Unknown);
                        match journal_entry {
                            JournalEntry::Unreadable => panic!("adopted although the journal is unreadable"),
                            JournalEntry::Nothing => assert!(!pinned),
                            JournalEntry::Released {
                                policy: before,
                                pinned: was,
                            } => {
                                assert_eq!(pinned, was);
                                assert!(becomes != Policy::Delete || before == Policy::Delete);
                            }
                        }
                        assert!(becomes != Policy::Delete || policy == Policy::Delete);
                    }
                }
            }
        }
    }
    println!("{all} combinations, {adopted} adopt");
    assert!(adopted > 100);
}

#[test]
fn hostname_with_cluster_suffix_belongs_to_namespace() {
    let identity = Identity {
        hostname: "app.lab",
        ..IDENTITY
    };
    let adopter = Adopter {
        identity,
        shared: true,
        ..ADOPTER
    };
    assert!(matches!(
        adopt(&Found { identity, ..FOUND }, &adopter),
        Adoption::Adopt { .. }
    ));
    // The same namespace name in another cluster has a different suffix.
    let foreign = Identity {
        hostname: "app.other",
        ..IDENTITY
    };
    let found = Found {
        origin: Origin::OtherTool,
        identity: foreign,
        ..FOUND
    };
    assert_eq!(
        adopt(&found, &adopter),
        Adoption::Leave(SkipReason::OtherIdentity)
    );
}
