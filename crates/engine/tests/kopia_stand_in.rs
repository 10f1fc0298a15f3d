//! The Kopia engine against a stand-in for the program: which calls it makes, and what it concludes from answers
//! that the real program gives rarely. The answers are recorded ones (`fixtures/kopia-transcripts.json`).
#![allow(clippy::unwrap_used, missing_docs)]

// The replay of all runs needs more of it.
#[allow(dead_code)]
mod stand_in;

use holdfast_engine::kopia::{CacheSync, Kept};
use holdfast_engine::{Engine, ErrorClass, Password, SourceIdentity};
use stand_in::{StandIn, policy, recorded, says};

const FIRST: &str = "2538cfac0f51c8f3e9eb2251cabb1bb8";
const SECOND: &str = "3852e00e6e756d90551476e225232a1c";
const ABSENT: &str = "00000000000000000000000000000000";

#[test]
fn recorded_refusals_to_connect_keep_their_meaning() {
    for (case, class) in [
        ("connect to an empty location", ErrorClass::NotInitialized),
        ("connect, wrong password", ErrorClass::InvalidPassword),
        ("connect to a path that does not exist", ErrorClass::Unreachable),
    ] {
        let stand_in = StandIn::new();
        stand_in.answers("repository-connect", &[recorded(case)]);
        let error = stand_in.connect().err().unwrap();
        assert_eq!(error.class(), class, "{case}: {error}");
    }
}

#[test]
fn what_reads_connects_read_only_and_sees_the_storage_as_it_is() {
    let stand_in = StandIn::new();
    stand_in.answers("snapshot-list", &[recorded("list")]);
    stand_in.connect().unwrap().list().unwrap();
    let calls = stand_in.calls();
    assert!(
        calls.iter().all(|c| c.starts_with("reading.config ")),
        "{calls:?}"
    );
    for flag in [
        "--readonly",
        "--max-list-cache-duration=0s",
        "--disable-repository-format-cache",
    ] {
        assert!(calls[0].contains(flag), "{calls:?}");
    }
}

#[test]
fn the_program_is_told_how_much_it_may_keep() {
    let stand_in = StandIn::new();
    let cache = CacheSync {
        directory: None,
        contents: Kept { usual: 3, most: 4 },
        metadata: Kept { usual: 5, most: 6 },
    };
    let kopia = stand_in.engine().keeping(cache);
    kopia
        .connect(&stand_in.repository(), &Password::new("open sesame"))
        .unwrap();
    let calls = stand_in.calls();
    let told = "--content-cache-size-mb=3 --content-cache-size-limit-mb=4 --metadata-cache-size-mb=5 --metadata-cache-size-limit-mb=6";
    assert!(calls[0].contains(told), "{calls:?}");
}

#[test]
fn a_source_that_the_program_would_read_as_something_else_is_never_named_and_not_known() {
    let source = |username: &str| SourceIdentity {
        username: username.to_owned(),
        hostname: "apps".to_owned(),
        path: "/data".to_owned(),
    };
    let fresh = &recorded("show global policy (a fresh repository)").stdout;
    let keeps = fresh.replace("\"keepLatest\":10", "\"keepLatest\":2147483647");
    for flag in ["--global", "-h", "@file", "a:b", ""] {
        let both = [source(flag), source("wiki")];
        let stand_in = StandIn::new();
        stand_in.answers("policy-show", &[says(&keeps), says(fresh)]);
        let repository = stand_in.connect().unwrap();
        assert!(
            repository.expiring(&both).is_err(),
            "not known is not none: {flag}"
        );
        assert_eq!(repository.expiring(&both).unwrap(), both[1..]);
        for call in stand_in.called("policy show") {
            assert!(call.ends_with("policy show --json wiki@apps:/data"), "{call}");
        }
    }
}

#[test]
fn only_ids_that_were_just_listed_are_named_each_once() {
    let stand_in = StandIn::new();
    stand_in.answers("snapshot-list", &[recorded("list")]);
    stand_in.answers(
        "snapshot-delete",
        &[recorded("delete two present ids in one call")],
    );
    let repository = stand_in.connect().unwrap();
    let asked = [SECOND, ABSENT, FIRST, SECOND].map(str::to_owned);
    repository.delete(&asked).unwrap();
    let deletions = stand_in.called("snapshot delete");
    assert_eq!(
        deletions,
        [format!(
            "writing.config snapshot delete --delete {FIRST} {SECOND}"
        )]
    );
    // Exit code 0, and they are still listed: that is what counts.
    assert!(repository.list().unwrap().contains(FIRST));
}

#[test]
fn nothing_is_called_for_ids_that_are_absent_or_none() {
    let stand_in = StandIn::new();
    stand_in.answers("snapshot-list", &[recorded("list")]);
    let repository = stand_in.connect().unwrap();
    repository.delete(&[ABSENT.to_owned()]).unwrap();
    for crooked in [
        "latest",
        "",
        "k5f3a888bfa685b1232139a37c1dd5896",
        &FIRST[..31],
        "--all-snapshots-for-source",
    ] {
        assert!(
            repository
                .delete(&[FIRST.to_owned(), crooked.to_owned()])
                .is_err()
        );
    }
    assert!(stand_in.called("snapshot delete").is_empty());
}

#[test]
fn a_pin_has_our_name_and_a_listed_id() {
    let stand_in = StandIn::new();
    stand_in.answers("snapshot-list", &[recorded("list")]);
    stand_in.answers("snapshot-pin", &[recorded("pin rewrites the id")]);
    let repository = stand_in.connect().unwrap();
    for no in [ABSENT, "latest", "", "k5f3a888bfa685b1232139a37c1dd5896"] {
        assert!(repository.pin(no, true).is_err(), "{no}");
    }
    // It carries no pin of ours.
    repository.pin(FIRST, false).unwrap();
    assert!(stand_in.called("snapshot pin").is_empty());
    repository.pin(FIRST, true).unwrap();
    assert_eq!(
        stand_in.called("snapshot pin"),
        [format!("writing.config snapshot pin {FIRST} --add holdfast")]
    );
}

#[test]
fn a_pin_that_failed_is_an_error() {
    let stand_in = StandIn::new();
    stand_in.answers("snapshot-list", &[recorded("list")]);
    stand_in.answers("snapshot-pin", &[recorded("delete one absent id")]);
    let error = stand_in.connect().unwrap().pin(FIRST, true).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Failed);
}

#[test]
fn a_failed_deletion_is_an_error_whatever_it_printed() {
    let stand_in = StandIn::new();
    let failed = "delete a present, an absent and a present id in one call: the call fails";
    stand_in.answers("snapshot-list", &[recorded("list")]);
    stand_in.answers("snapshot-delete", &[recorded(failed)]);
    let error = stand_in
        .connect()
        .unwrap()
        .delete(&[FIRST.to_owned()])
        .unwrap_err();
    assert_eq!(error.class(), ErrorClass::Failed);
}

#[test]
fn no_snapshot_is_taken_while_the_programs_own_retention_is_on() {
    let stand_in = StandIn::new();
    let fresh = recorded("show global policy (a fresh repository)");
    stand_in.answers("policy-show", &[policy(&fresh.stdout), fresh]);
    stand_in.answers(
        "policy-set",
        &[recorded("set policy: kopia must never expire by itself")],
    );
    let error = stand_in.back_up().unwrap_err();
    assert!(error.to_string().contains("could delete older ones"), "{error}");
    assert!(stand_in.called("snapshot create").is_empty());
    let set = stand_in.called("policy set");
    assert_eq!(set.len(), 1);
    assert!(set[0].starts_with("writing.config policy set wiki@apps:/data --keep-latest=2147483647"));
}

#[test]
fn a_snapshot_is_reported_when_another_process_has_seen_it() {
    let stand_in = StandIn::new();
    stand_in.answers("snapshot-create", &[recorded("first snapshot")]);
    stand_in.answers("snapshot-list", &[recorded("list")]);
    let taken = stand_in.back_up().unwrap();
    assert_eq!(taken[0].id, FIRST);
    assert_eq!(taken[0].sizes.unwrap().size_bytes, 200_006);
    let created = stand_in.called("snapshot create");
    for part in [
        "--fail-fast",
        "--override-source=wiki@apps:/data",
        "--tags=holdfast-cluster:cluster",
        "--tags=holdfast-snapshot:uid",
        "--description=before 3.0",
    ] {
        assert!(created[0].contains(part), "{created:?}");
    }
}

#[test]
fn exit_code_0_alone_reports_nothing() {
    for (created, listed) in [
        (says(""), recorded("list")),
        (says("{}"), recorded("list")),
        (recorded("first snapshot"), says("[]")),
        (recorded("first snapshot"), recorded("list after")),
    ] {
        let stand_in = StandIn::new();
        stand_in.answers("snapshot-create", &[created]);
        stand_in.answers("snapshot-list", &[listed]);
        assert_eq!(stand_in.back_up().unwrap_err().class(), ErrorClass::Failed);
    }
}

#[test]
fn a_partly_read_source_that_was_recorded_as_whole_is_removed() {
    let stand_in = StandIn::new();
    let mut partly = recorded("first snapshot");
    partly.exit = 1;
    partly.stdout = partly.stdout.replace("\"numFailed\":0", "\"numFailed\":1");
    stand_in.answers("snapshot-create", &[partly]);
    stand_in.answers("snapshot-list", &[recorded("list")]);
    stand_in.answers("snapshot-delete", &[says("")]);
    assert_eq!(
        stand_in.back_up().unwrap_err().class(),
        ErrorClass::SourceUnreadable
    );
    let deletions = stand_in.called("snapshot delete");
    assert_eq!(
        deletions,
        [format!("writing.config snapshot delete --delete {FIRST}")]
    );
}

#[test]
fn an_empty_listing_is_believed_only_with_evidence() {
    let packs = r#"[{"id":"kopia.repository"},{"id":"q0123"}]"#;
    let policies = r#"[{"id":"0123","labels":{"type":"policy"}}]"#;
    for (manifests, blobs, believed) in [
        (policies, packs, true),
        ("[]", r#"[{"id":"kopia.repository"}]"#, true),
        ("[]", packs, false),
    ] {
        let stand_in = StandIn::new();
        stand_in.answers("snapshot-list", &[says("[]")]);
        stand_in.answers("manifest-list", &[says(manifests)]);
        stand_in.answers("blob-list", &[says(blobs)]);
        let listed = stand_in.connect().unwrap().list();
        match believed {
            true => assert!(listed.unwrap().snapshots.is_empty()),
            false => assert_eq!(listed.unwrap_err().class(), ErrorClass::Unreachable),
        }
    }
}

#[test]
fn another_unique_id_is_another_repository() {
    let stand_in = StandIn::new();
    let mut other = recorded("status");
    other.stdout = other.stdout.replace("ceafba2b", "00000000");
    stand_in.answers("repository-status", &[recorded("status"), other]);
    stand_in.answers("snapshot-list", &[recorded("list")]);
    stand_in.answers("snapshot-delete", &[says("")]);
    let error = stand_in
        .connect()
        .unwrap()
        .delete(&[FIRST.to_owned()])
        .unwrap_err();
    assert_eq!(error.class(), ErrorClass::Replaced);
    assert!(stand_in.called("snapshot delete").is_empty());
}
