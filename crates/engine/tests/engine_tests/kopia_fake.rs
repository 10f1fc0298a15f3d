//! Tests the Kopia engine against a fake kopia binary: the commands it runs and how it handles rare
//! responses.

use crate::conformance::InDirectory;
use crate::fake::{FakeKopia, recorded, success};
use holdfast_engine::kopia::{Cache, FORMAT, Kopia};
use holdfast_engine::{Effort, ErrorClass, Password, PinChange, SourceId};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::work::CacheSizes;
use serde_json::{Value, json};

const FIRST: &str = "2538cfac0f51c8f3e9eb2251cabb1bb8";
const SECOND: &str = "3852e00e6e756d90551476e225232a1c";
const ABSENT: &str = "00000000000000000000000000000000";

#[test]
fn passes_cache_limits() {
    let fake = FakeKopia::new();
    let cache = Cache {
        directory: None,
        sizes: CacheSizes {
            contents: [3, 4],
            metadata: [5, 6],
        },
    };
    let kopia = Kopia {
        cache: Some(cache),
        ..fake.engine()
    };
    kopia
        .connect(&fake.repository(), &Password::new("open sesame"))
        .unwrap();
    let calls = fake.calls();
    let flags = "--content-cache-size-mb=3 --content-cache-size-limit-mb=4 --metadata-cache-size-mb=5 --metadata-cache-size-limit-mb=6";
    assert!(calls[0].contains(flags), "{calls:?}");
}

#[test]
fn ambiguous_source_is_never_passed_to_kopia() {
    let source = |username: &str| SourceId {
        username: username.to_owned(),
        hostname: "apps".to_owned(),
        path: "/data".to_owned(),
    };
    let fresh = &recorded("show global policy (a fresh repository)").stdout;
    let keeps = fresh.replace("\"keepLatest\":10", "\"keepLatest\":2147483647");
    for flag in ["--global", "-h", "@file", "a:b", ""] {
        let both = [source(flag), source("wiki")];
        let fake = FakeKopia::new();
        fake.responses("policy-list", &[success("[]"), success("[]")]);
        fake.responses("policy-show", &[success(&keeps), success(fresh)]);
        let repository = fake.connect().unwrap();
        assert!(
            repository.expiring(&both).is_err(),
            "a skipped source makes the result unknown: {flag}"
        );
        assert_eq!(repository.expiring(&both).unwrap(), both[1..]);
        for call in fake.called("policy show") {
            assert!(call.ends_with("policy show --json wiki@apps:/data"), "{call}");
        }
    }
}

#[test]
fn retention_of_a_thousand_sources_takes_two_calls() {
    let source = |n: usize| SourceId {
        username: "wiki".to_owned(),
        hostname: "apps".to_owned(),
        path: format!("/{n}"),
    };
    let row = |n: usize| {
        serde_json::json!({
            "target": { "userName": "wiki", "host": "apps", "path": source(n).path },
            "retention": { "keepLatest": if n == 999 { 10 } else { i32::MAX } },
        })
    };
    let fake = FakeKopia::new();
    let rows: serde_json::Value = (0..1000).map(row).collect();
    fake.responses("policy-list", &[success(&rows.to_string())]);
    fake.responses(
        "policy-show",
        &[recorded("show global policy (a fresh repository)")],
    );
    let sources: Vec<_> = (0..1000).map(source).collect();
    assert_eq!(fake.connect().unwrap().expiring(&sources).unwrap(), [source(999)]);
    assert_eq!(fake.called("policy show").len(), 1);
}

#[test]
fn deletes_only_listed_ids_once() {
    let fake = FakeKopia::new();
    fake.responses("snapshot-list", &[recorded("list")]);
    fake.responses(
        "snapshot-delete",
        &[recorded("delete two present ids in one call")],
    );
    let repository = fake.connect().unwrap();
    let requested = [SECOND, ABSENT, FIRST, SECOND].map(SnapshotId::from);
    repository.delete(&requested).unwrap();
    let deletions = fake.called("snapshot delete");
    assert_eq!(
        deletions,
        [format!(
            "writing.config snapshot delete --delete {FIRST} {SECOND}"
        )]
    );
    // The listing overrides exit code 0.
    assert!(repository.list().unwrap().contains(&FIRST.into()));
}

#[test]
fn absent_or_invalid_ids_run_no_delete() {
    let fake = FakeKopia::new();
    fake.responses("snapshot-list", &[recorded("list")]);
    let repository = fake.connect().unwrap();
    repository.delete(&[ABSENT.into()]).unwrap();
    for invalid in [
        "latest",
        "",
        "k5f3a888bfa685b1232139a37c1dd5896",
        &FIRST[..31],
        "--all-snapshots-for-source",
    ] {
        assert!(repository.delete(&[FIRST.into(), invalid.into()]).is_err());
    }
    assert!(fake.called("snapshot delete").is_empty());
}

#[test]
fn pin_uses_holdfast_name_and_listed_id() {
    let fake = FakeKopia::new();
    fake.responses("snapshot-list", &[recorded("list")]);
    fake.responses("snapshot-pin", &[recorded("pin rewrites the id")]);
    let repository = fake.connect().unwrap();
    for invalid in [ABSENT, "latest", "", "k5f3a888bfa685b1232139a37c1dd5896"] {
        assert!(
            repository.pin(&invalid.into(), PinChange::Add).is_err(),
            "{invalid}"
        );
    }
    // Not pinned by Holdfast, so there is nothing to remove.
    repository.pin(&FIRST.into(), PinChange::Remove).unwrap();
    assert!(fake.called("snapshot pin").is_empty());
    repository.pin(&FIRST.into(), PinChange::Add).unwrap();
    assert_eq!(
        fake.called("snapshot pin"),
        [format!("writing.config snapshot pin {FIRST} --add holdfast")]
    );
}

#[test]
fn failed_pin_is_an_error() {
    let fake = FakeKopia::new();
    fake.responses("snapshot-list", &[recorded("list")]);
    fake.responses("snapshot-pin", &[recorded("delete one absent id")]);
    let error = fake
        .connect()
        .unwrap()
        .pin(&FIRST.into(), PinChange::Add)
        .unwrap_err();
    assert_eq!(error.class(), ErrorClass::Failed);
}

#[test]
fn failed_delete_is_an_error() {
    let fake = FakeKopia::new();
    let failed = "delete a present, an absent and a present id in one call: the call fails";
    fake.responses("snapshot-list", &[recorded("list")]);
    fake.responses("snapshot-delete", &[recorded(failed)]);
    let error = fake.connect().unwrap().delete(&[FIRST.into()]).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Failed);
}

#[test]
fn no_backup_while_kopia_retention_is_active() {
    let fake = FakeKopia::new();
    let target = json!({ "userName": "wiki", "host": "apps", "path": "/data" });
    let expiring = json!([{ "target": target, "retention": { "keepLatest": 10 } }]);
    fake.responses("policy-list", &[success(&expiring.to_string())]);
    fake.responses("snapshot-list", &[recorded("list")]);
    fake.responses(
        "policy-set",
        &[recorded("set policy: kopia must never expire by itself")],
    );
    let error = fake.back_up().unwrap_err();
    assert!(error.to_string().contains("could delete it"), "{error}");
    assert!(fake.called("server start").is_empty());
    let set = fake.called("policy set");
    assert_eq!(set.len(), 1);
    assert!(set[0].starts_with("writing.config policy set wiki@apps:/data --keep-latest=2147483647"));
}

#[test]
fn listing_of_a_replaced_repository_is_an_error() {
    let fake = FakeKopia::new();
    let write_id = |id: &str| {
        std::fs::write(
            fake.repository().join(FORMAT),
            format!(r#"{{"uniqueID":"{id}"}}"#),
        )
        .unwrap();
    };
    write_id("AAr/");
    fake.responses("snapshot-list", &[recorded("list")]);
    let repository = fake.connect().unwrap();
    assert_eq!(repository.unique_id(), "000aff");
    assert_eq!(repository.list().unwrap().snapshots.len(), 5);

    write_id("AAAA");

    assert_eq!(repository.list().unwrap_err().class(), ErrorClass::Replaced);
}

/// Repositories can hold such snapshots, which `kopia snapshot create` saved for a mover that could not delete them.
#[test]
fn partial_snapshot_that_was_saved_as_complete_is_not_listed() {
    let unreadable = "unable to open file: open /data/unable to write content: permission denied";
    let not_stored = "unable to write content chunk 0 of FILE:a: despite 10 retries: Bucket quota exceeded";

    for (counter, error, device_size, listed) in [
        ("numFailed", unreadable, "7", 0),
        ("numFailed", not_stored, "7", 0),
        ("numIgnoredErrors", not_stored, "7", 0),
        ("files", "", "8", 0),
        ("numIgnoredErrors", unreadable, "7", 1),
    ] {
        let mut manifest: Value = serde_json::from_str(&recorded("first snapshot").stdout).unwrap();
        manifest["tags"] = json!({ "tag:holdfast-snapshot": "uid", "tag:holdfast-device-size": device_size });
        manifest["rootEntry"]["summ"] =
            json!({ "size": 7, counter: 1, "errors": [{ "path": "a", "error": error }] });
        let fake = FakeKopia::new();
        fake.responses("snapshot-list", &[success(&format!("[{manifest}]"))]);
        fake.responses("content-list", &[success("m0123\n")]);

        let listing = fake.connect().unwrap().list().unwrap();

        assert_eq!(listing.snapshots.len(), listed, "{manifest}");
    }
}

#[test]
fn empty_listing_is_verified() {
    let packs = r#"[{"id":"kopia.repository"},{"id":"q0123"}]"#;
    for (manifests, blobs, accepted) in [
        ("m0123\n", packs, true),
        ("", r#"[{"id":"kopia.repository"}]"#, true),
        ("", packs, false),
    ] {
        let fake = FakeKopia::new();
        fake.responses("snapshot-list", &[success("[]")]);
        fake.responses("content-list", &[success(manifests)]);
        fake.responses("blob-list", &[success(blobs)]);
        let listed = fake.connect().unwrap().list();
        match accepted {
            true => assert!(listed.unwrap().snapshots.is_empty()),
            false => assert_eq!(listed.unwrap_err().class(), ErrorClass::Damaged),
        }
    }
}

#[test]
fn changed_unique_id_blocks_deletion() {
    let fake = FakeKopia::new();
    let blobs = [crate::fake::FORMAT_BLOB, r#"{"uniqueID":"AAAA"}"#];
    fake.responses("blob-show", &blobs.map(success));
    fake.responses("snapshot-list", &[recorded("list")]);
    fake.responses("snapshot-delete", &[success("")]);
    let error = fake.connect().unwrap().delete(&[FIRST.into()]).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Replaced);
    assert!(fake.called("snapshot delete").is_empty());
}

#[test]
fn unchanged_parameters_are_not_set_again() {
    let fake = FakeKopia::new();
    let mut engine = fake.engine();
    // The value in the recorded status.
    engine.format.epoch_min_seconds = Some(86_400);
    let repository = engine
        .connect(&fake.repository(), &Password::new("open sesame"))
        .unwrap();

    repository.apply_parameters().unwrap();

    assert!(fake.called("set-parameters").is_empty());
}

#[test]
fn verification_passes_its_percentage() {
    let fake = FakeKopia::new();
    fake.responses("snapshot-list", &[recorded("list")]);
    fake.responses("snapshot-verify", &[recorded("verify")]);
    fake.responses("content-verify", &[success("")]);
    let repository = fake.connect().unwrap();
    let snapshots = repository.list().unwrap().snapshots;

    assert_eq!(repository.verify(&snapshots, 0).unwrap(), []);

    assert!(fake.called("snapshot verify")[0].contains("--verify-files-percent=0"));
}

/// The real kopia frees nothing until its safety period of several hours is over.
#[test]
fn maintenance_passes_its_effort_and_reports_the_freed_bytes() {
    for (effort, case, flag) in [
        (Effort::Quick, "maintenance quick", "--no-full"),
        (Effort::Full, "maintenance full", "--full"),
    ] {
        let before = recorded("blob stats");
        let after = success(&before.stdout.replace("273638", "173638"));
        let fake = FakeKopia::new();
        fake.responses("maintenance-info", &[recorded("maintenance info")]);
        fake.responses("maintenance-run", &[recorded(case)]);
        fake.responses("blob-stats", &[before, after]);
        fake.responses("blob-list", &[success("[\n {\"id\":\"kopia.repository\"}\n]")]);

        let reclaimed = fake
            .connect()
            .unwrap()
            .reclaim(effort, Some("wiki@apps"))
            .unwrap();

        assert_eq!(reclaimed.freed_bytes, 100_000);
        assert!(fake.called("maintenance run")[0].contains(flag));
    }
}

#[test]
fn tag_of_another_client_is_split_at_the_first_colon() {
    let fake = FakeKopia::new();
    fake.responses("snapshot-list", &[recorded("list")]);

    let listing = fake.connect().unwrap().list().unwrap();

    assert_eq!(listing.find(&FIRST.into()).unwrap().tags["kopiur"], "config:wiki");
}
