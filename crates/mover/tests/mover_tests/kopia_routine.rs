//! Tests that a routine Kopia backup starts no process, and that anything unusual still reaches kopia.

use crate::bucket::Bucket;
use crate::kopia::{connect, kopia, manifests, program};
use crate::kopia_commands::{assert_commands, run_and_record};
use crate::privileged::walk;
use crate::races::{before_reading, through_server};
use crate::restores::{restore_item, wanted};
use crate::support::{Fixture, Run, random_bytes, source};
use holdfast_protocol::outcome::{FailureClass, OperationResult, TakenSnapshot};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// The kopia commands of a routine backup.
const ROUTINE: &str = "";

fn backup(item: BackupItem) -> Operation {
    Operation::Backup { items: vec![item] }
}

#[track_caller]
fn back_up(fixture: &Fixture, item: BackupItem, commands: &str) -> TakenSnapshot {
    assert_commands(fixture, backup(item), commands).taken().remove(0)
}

/// A repository with one backup, and a connected kopia CLI.
fn with_backup() -> (Fixture, TakenSnapshot) {
    let fixture = Fixture::with(EngineKind::Kopia);
    let first = fixture.run(backup(fixture.item("first"))).taken().remove(0);
    connect(&fixture);
    (fixture, first)
}

fn vanished(run: &Run) -> &[String] {
    match &run.outcome().result {
        OperationResult::BackedUp { vanished, .. } => vanished,
        other => panic!("not the result of a backup: {other:?}"),
    }
}

#[test]
#[ignore = "needs kopia"]
fn added_bytes_count_the_new_chunks() {
    const MIB: u64 = 1 << 20;
    let (fixture, _) = with_backup();
    let added = |uid| back_up(&fixture, fixture.item(uid), ROUTINE).bytes_new.unwrap();

    let mut data = random_bytes(24 << 20);
    fs::write(fixture.path("source/large"), &data).unwrap();
    assert!((24 * MIB..25 * MIB).contains(&added("new")));

    fs::rename(fixture.path("source/large"), fixture.path("source/sub/moved")).unwrap();
    assert!(added("moved") < MIB);

    // A chunk has at most 8 MiB.
    data.extend(random_bytes(1 << 20));
    fs::write(fixture.path("source/sub/moved"), &data).unwrap();
    assert!((MIB..10 * MIB).contains(&added("appended")));

    assert_eq!(added("unchanged"), 0);
}

#[test]
#[ignore = "needs kopia"]
fn only_a_kopia_policy_that_expires_the_source_is_corrected() {
    let (fixture, _) = with_backup();
    let own = source().to_string();

    kopia(
        &fixture,
        &["policy", "set", "policy@namespace:/pvc/other", "--keep-latest=1"],
    );
    kopia(&fixture, &["policy", "set", "@neighbour", "--keep-latest=1"]);
    back_up(&fixture, fixture.item("unrelated"), ROUTINE);

    let below = format!("{own}/sub");
    for target in [
        "--global",
        "@namespace",
        "policy@namespace",
        "policy@namespace:/pvc",
        &below,
    ] {
        kopia(&fixture, &["policy", "set", target, "--keep-daily=1"]);
        back_up(&fixture, fixture.item(target), ROUTINE);
    }

    kopia(&fixture, &["policy", "set", &own, "--keep-latest=1"]);
    back_up(&fixture, fixture.item("repaired"), "policy set");
    back_up(&fixture, fixture.item("routine"), ROUTINE);
    kopia(&fixture, &["snapshot", "expire", "--all", "--delete"]);
    assert_eq!(manifests(&fixture).len(), 9, "kopia has expired no backup");
}

#[test]
#[ignore = "needs kopia"]
fn edited_options_are_applied() {
    let (fixture, _) = with_backup();
    let ignoring = |uid, rules: &[&str]| {
        let mut item = fixture.item(uid);
        item.options.ignore = Some(rules.iter().map(ToString::to_string).collect());
        item
    };

    assert_eq!(
        back_up(&fixture, ignoring("edited", &["/sub"]), ROUTINE).size_bytes,
        1000
    );
    assert_eq!(
        back_up(&fixture, ignoring("same", &["/sub"]), ROUTINE).size_bytes,
        1000
    );
    assert_eq!(
        back_up(&fixture, ignoring("reverted", &[]), ROUTINE).size_bytes,
        1500
    );
}

#[test]
#[ignore = "needs kopia"]
fn inherited_ignore_rules_are_applied_and_reported() {
    let (fixture, _) = with_backup();
    kopia(&fixture, &["policy", "set", "--global", "--add-ignore=/sub"]);

    for uid in ["changed", "routine"] {
        let taken = back_up(&fixture, fixture.item(uid), ROUTINE);
        assert_eq!(taken.size_bytes, 1000);
        assert!(
            taken
                .omitted
                .unwrap()
                .contains("the repository's own ignore rules")
        );
    }
}

#[test]
#[ignore = "needs kopia"]
fn first_backup_adds_its_rules_to_the_inherited_ones() {
    let fixture = Fixture::with(EngineKind::Kopia);
    connect(&fixture);
    let global = ["--add-ignore=/sub", "--ignore-file-errors=true"];
    kopia(&fixture, &[&["policy", "set", "--global"], &global[..]].concat());

    let mut item = fixture.item("first");
    fs::write(fixture.path("source/other"), "ignored").unwrap();
    item.options.ignore = Some(vec!["/other".to_owned()]);
    assert_eq!(back_up(&fixture, item, ROUTINE).size_bytes, 1000);
}

#[test]
#[ignore = "needs kopia"]
fn lost_index_is_reported() {
    let (fixture, _) = with_backup();
    fs::remove_dir_all(fixture.path("repository/x")).unwrap();

    let before = walk(&fixture.path("repository"));

    let run = fixture.run(backup(fixture.item("second")));

    assert_eq!(
        run.class(),
        Some(FailureClass::SnapshotsDamaged),
        "{}",
        run.message
    );
    assert_eq!(walk(&fixture.path("repository")), before);
}

#[test]
#[ignore = "needs kopia"]
fn chunks_that_the_index_has_lost_are_uploaded_again() {
    let (fixture, _) = with_backup();
    let index_blobs = || walk(&fixture.path("repository/x"));

    // The newest backup and the policy stay intact, and only an unchanged file is affected.
    let earlier = index_blobs();
    fs::write(fixture.path("source/sub/old"), random_bytes(100_000)).unwrap();
    back_up(&fixture, fixture.item("second"), ROUTINE);
    let mut lost = index_blobs();
    lost.retain(|path| path.is_file() && !earlier.contains(path));

    fs::write(fixture.path("source/sub/b"), "third").unwrap();
    back_up(&fixture, fixture.item("third"), ROUTINE);
    lost.iter().for_each(|path| fs::remove_file(path).unwrap());

    fs::write(fixture.path("source/a"), "fourth").unwrap();
    let run = fixture.run(backup(fixture.item("fourth")));
    assert_eq!(run.class(), None, "{}", run.message);

    fixture.directory("target", 0o755);
    let item = restore_item(&fixture, &run.taken()[0], Existing::Reject);
    let restored = fixture.run(Operation::Restore { item });
    assert_eq!(restored.class(), None, "{}", restored.message);
    fixture.assert_restored("");
}

#[test]
#[ignore = "needs kopia"]
fn backup_that_was_not_stored_fails() {
    let (bucket, proxy) = Bucket::for_all_runs();
    let fixture = &bucket.fixture;
    back_up(fixture, fixture.item("first"), ROUTINE);

    // The storage loses the new index blob before the next request.
    let repository = fixture.path("repository");
    let earlier = walk(&repository);
    proxy.inject(move |_| {
        let is_index = |path: &&PathBuf| path.file_name().unwrap().as_encoded_bytes().starts_with(b"xn");
        for path in walk(&repository)
            .iter()
            .filter(is_index)
            .filter(|path| !earlier.contains(path))
        {
            fs::remove_file(path).unwrap();
        }
        None
    });

    let (run, commands) = run_and_record(fixture, "", backup(fixture.item("second")));

    assert!(
        run.cause().contains("the repository does not list it"),
        "{}",
        run.message
    );
    assert!(
        commands.contains("snapshot list"),
        "only kopia says so: {commands}"
    );
}

#[test]
#[ignore = "needs kopia"]
fn only_kopia_says_that_an_older_backup_has_disappeared() {
    let (fixture, first) = with_backup();
    back_up(&fixture, fixture.item("second"), ROUTINE);
    let delete = format!(
        r#""$0" --no-auto-maintenance snapshot delete --delete {}"#,
        first.snapshot_id
    );

    let third = through_server(backup(fixture.item("third")));
    let (run, commands) = run_and_record(&fixture, &before_reading(&fixture, &delete), third);

    assert!(first.snapshot_id.starts_with(&vanished(&run)[0]));
    assert!(commands.contains("snapshot list"), "{commands}");
}

/// The config file with which a mover reads, without the values that are Go's defaults.
fn config_of(fixture: &Fixture, mut command: Command) -> Value {
    fn remove_defaults(value: &mut Value) {
        let Value::Object(fields) = value else { return };
        fields.values_mut().for_each(remove_defaults);
        fields.retain(|_, value| !(value.is_null() || *value == "" || *value == false || *value == "0s"));
    }

    let copy = fixture.path("copied.config");
    let script = format!(
        r#"case "$*" in *'snapshot list'*) cp "$KOPIA_CONFIG_PATH" '{}'; esac"#,
        copy.display()
    );
    command.env("KOPIA_BIN", program(fixture, &script));
    let run = fixture.finish(command);
    assert_eq!(run.class(), None, "{}", run.message);

    let mut config: Value = serde_json::from_slice(&fs::read(&copy).unwrap()).unwrap();
    fs::remove_file(copy).unwrap();
    // kopia shows the first only to users, and takes the second from its environment.
    config["description"].take();
    config["caching"]["cacheDirectory"].take();
    remove_defaults(&mut config);
    config
}

#[test]
#[ignore = "needs kopia"]
fn written_config_file_equals_that_of_kopia() {
    let (bucket, _) = Bucket::for_all_runs();
    fs::write(bucket.fixture.path("secret/AWS_SESSION_TOKEN"), "session-token").unwrap();

    for fixture in [&Fixture::with(EngineKind::Kopia), &bucket.fixture] {
        let taken = fixture.back_up(0..1).remove(0);
        fixture.directory("target", 0o755);
        // A restore writes the file itself, and asks kopia for an ID that it cannot find.
        let mut item = restore_item(fixture, &taken, Existing::Reject);
        item.snapshot_id = "0".repeat(32).into();
        item.start_time = Some(taken.start_time);

        let [written, connected] = [Operation::Restore { item }, wanted(0)]
            .map(|operation| config_of(fixture, fixture.command(&fixture.spec(operation))));
        assert_eq!(written, connected);
    }
}
