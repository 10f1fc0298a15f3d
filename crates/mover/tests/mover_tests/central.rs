//! Attacks on a central mover by a tenant who controls the source volume and the policy.

use crate::bucket::Bucket;
use crate::known_damage::assert_restorable;
use crate::kopia::{connect, manifests};
use crate::races::{
    change_at_first_upload, change_before_reading, in_reading_order, through_server, write_more_than_a_pack,
};
use crate::restores::restore_item;
use crate::support::{Fixture, PASSWORD, Run, batch, member, source};
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{EngineKind, Operation, PinItem, VerifyTuning};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

/// The source has the cache directory `c`.
fn fixture() -> Fixture {
    let mut fixture = Fixture::with(EngineKind::Kopia);
    fixture.central = true;
    fixture.directory("source/c", 0o755);
    let tag = "Signature: 8a477f597d28d172789f06886806bc55";
    fs::write(fixture.path("source/c/CACHEDIR.TAG"), tag).unwrap();
    connect(&fixture);
    fixture
}

fn back_up(fixture: &Fixture, path: &str, ignore_cache_dirs: Option<bool>) -> Run {
    let mut item = fixture.item(&format!("{path} {}", jiff::Timestamp::now()));
    item.source.path = path.to_owned();
    item.options.ignore_cache_dirs = ignore_cache_dirs;
    fixture.run(Operation::Backup { items: vec![item] })
}

/// kopia's CLI would copy the entry that such a file describes.
#[test]
#[ignore = "needs kopia"]
fn placeholder_is_stored_as_a_file_and_copies_no_other_backup() {
    let fixture = fixture();
    assert_eq!(back_up(&fixture, "/pvc/victim", None).code, Some(0));
    let victim = manifests(&fixture)[0]["rootEntry"].to_string();
    fixture.directory("source/directory.kopia-entry", 0o755);
    for name in [
        "stolen.kopia-entry",
        "c/stolen.kopia-entry",
        "directory.kopia-entry/.kopia-entry",
    ] {
        fs::write(fixture.path("source").join(name), &victim).unwrap();
    }
    assert_restorable(&fixture, &back_up(&fixture, "/pvc/data", None));

    symlink(
        fixture.path("secret/KOPIA_PASSWORD"),
        fixture.path("source/c/.kopiaignore"),
    )
    .unwrap();
    let without_cache = back_up(&fixture, "/pvc/data", Some(true));
    assert_eq!(
        without_cache.taken()[0].size_bytes,
        1500 + 2 * victim.len() as u64
    );
}

#[test]
#[ignore = "needs kopia"]
fn link_to_the_password_does_not_confirm_a_guess() {
    let fixture = fixture();
    symlink(
        fixture.path("secret/KOPIA_PASSWORD"),
        fixture.path("source/.kopiaignore"),
    )
    .unwrap();
    let outputs = [PASSWORD, "wrong guess"].map(|guess| {
        let mut item = fixture.item(&guess.len().to_string());
        item.tags
            .extend([BackupMetadata::new("data", Default::default()).tag()]);
        let file = fixture.path("source").join(guess);
        fs::write(&file, "x").unwrap();

        let taken = assert_restorable(&fixture, &fixture.run(Operation::Backup { items: vec![item] }));
        fs::remove_file(file).unwrap();
        (taken.size_bytes, taken.omitted)
    });
    assert_eq!(outputs[0], outputs[1]);
}

#[test]
#[ignore = "needs kopia"]
fn sources_with_overlapping_paths_do_not_affect_each_other() {
    let fixture = fixture();
    let size = |path, ignore_cache_dirs| {
        let run = back_up(&fixture, path, ignore_cache_dirs);
        assert_eq!(run.class(), None, "{path}: {}", run.message);
        let taken = run.taken().remove(0);
        assert_eq!(taken.omitted, None);
        taken.size_bytes
    };
    assert_eq!(size("/pvc/data", Some(true)), 1500);

    let others = ["/", "/pvc", "/pvc/data/c", "/pvc/data/sub", r"/pvc/data\c"];
    for path in others {
        let mut item = fixture.item(path);
        item.source.path = path.to_owned();
        item.options.ignore = Some(vec!["a".to_owned(), "b".to_owned()]);
        item.options.ignore_cache_dirs = Some(false);
        let run = fixture.run(Operation::Backup { items: vec![item] });
        assert_eq!(run.class(), None, "{path}: {}", run.message);

        let taken = &run.taken()[0];
        assert_eq!(
            (taken.size_bytes, taken.first_of_source, taken.files_unchanged),
            (43, true, 0),
            "{path}"
        );
    }

    assert_eq!(size("/pvc/data", Some(true)), 1500);
    assert_eq!(size("/pvc/data", None), 1543);
    assert_eq!(size("/pvc/new", None), 1543);
    assert_eq!(manifests(&fixture).len(), others.len() + 4);
}

/// Puts a link to the mover's Secret in place of a file or directory.
fn replace_with_link(fixture: &Fixture, path: &Path) {
    if path.is_dir() {
        fs::remove_dir_all(path).unwrap();
        symlink(fixture.path("secret"), path).unwrap();
    } else {
        fs::remove_file(path).unwrap();
        symlink(fixture.path("secret/KOPIA_PASSWORD"), path).unwrap();
    }
}

/// The movers' user may read the Secret. A restore that equals the volume has each link as a link.
#[test]
#[ignore = "needs kopia"]
fn volume_cannot_make_a_backup_read_the_keys() {
    let (mut bucket, _) = Bucket::for_all_runs();
    bucket.fixture.central = true;
    let fixture = &bucket.fixture;

    let links = "ln -s /proc/self/environ source/environment && rm -r source/a source/sub \
                 && ln -s ../secret/KOPIA_PASSWORD source/a && ln -s ../secret source/sub";
    let items = vec![fixture.item("after-the-survey")];
    assert_restorable(
        fixture,
        &change_before_reading(fixture, links, Operation::Backup { items }),
    );

    // These are listed as a file and as a directory, and are links when they are opened.
    let [large, file, directory] =
        in_reading_order(&fixture.path("source"), |position, path| match position {
            2 => fs::create_dir(path).unwrap(),
            _ => fs::write(path, "decoy").unwrap(),
        });
    fs::write(directory.join("KOPIA_PASSWORD"), "decoy").unwrap();
    write_more_than_a_pack(&large);
    let run = change_at_first_upload(&bucket, fixture.item("after-the-listing"), || {
        replace_with_link(fixture, &file);
        replace_with_link(fixture, &directory);
    });
    assert_restorable(fixture, &run);
}

#[test]
#[ignore = "needs kopia"]
fn link_in_place_of_a_directory_that_is_being_read_leads_nowhere() {
    let (mut bucket, _) = Bucket::for_all_runs();
    bucket.fixture.central = true;
    let fixture = &bucket.fixture;
    let [large, file] = in_reading_order(&fixture.path("source/sub"), |_, path| {
        fs::write(path, "decoy").unwrap()
    });
    write_more_than_a_pack(&large);
    fs::write(fixture.path("secret").join(file.file_name().unwrap()), PASSWORD).unwrap();

    let [directory, moved] = ["source/sub", "moved"].map(|name| fixture.path(name));
    // In a live volume, a pass would replace whatever the walk has read there.
    let run = change_at_first_upload(&bucket, fixture.item_of_copy("uid"), || {
        fs::rename(&directory, &moved).unwrap();
        symlink(fixture.path("secret"), &directory).unwrap();
    });

    fs::remove_file(&directory).unwrap();
    fs::rename(moved, directory).unwrap();
    assert_restorable(fixture, &run);
}

#[test]
#[ignore = "needs kopia"]
fn no_operation_shows_engine_output_to_tenants() {
    let mut fixture = fixture();
    fixture.directory("target", 0o755);
    let taken = fixture.back_up(0..1).remove(0);
    let pin = PinItem {
        uid: taken.uid.clone(),
        snapshot_id: taken.snapshot_id.clone(),
        source: source(),
        start_time: None,
        on: true,
    };
    let verify = Operation::Verify {
        source: source(),
        read_percent: 0,
        restore_to: None,
        tuning: VerifyTuning::default(),
    };
    let failing = |command: &str| {
        format!(
            r#"case "$*" in *'{command}'*)
                echo '{{"errorStrings":["PRIVATE"]}}'
                echo "PRIVATE $KOPIA_PASSWORD" >&2
                exit 1
            esac"#
        )
    };
    // A restore asks kopia only about data that it cannot read itself.
    fs::remove_dir_all(fixture.path("repository/p")).unwrap();
    for (command, operation) in [
        ("repository connect", Operation::Bootstrap { create: false }),
        (
            "server start",
            through_server(Operation::Backup {
                items: vec![fixture.item("new")],
            }),
        ),
        (
            " show ",
            Operation::Restore {
                item: restore_item(&fixture, &taken, Existing::Replace),
            },
        ),
        ("snapshot pin", Operation::Pin { item: pin }),
        ("snapshot verify", verify),
        ("snapshot delete", batch(vec![member(&taken)])),
    ] {
        let run = fixture.run_wrapped(&failing(command), operation);
        let mut outcome = run.outcome().clone();
        let details = outcome.error.as_mut().unwrap().details.take().unwrap();
        assert!(details.contains("PRIVATE"), "{command}: {details}");
        assert!(!outcome.encode().contains("PRIVATE"), "{}", run.message);
        assert!(run.stderr.contains("kopia: PRIVATE (secret)"), "{}", run.stderr);
    }
    fixture.central = false;
    let run = fixture.run_wrapped(
        &failing("repository connect"),
        Operation::Bootstrap { create: false },
    );
    assert!(run.cause().contains("PRIVATE (secret)"), "{}", run.message);
}

#[test]
#[ignore = "needs kopia"]
fn failed_mover_reports_its_last_lines_without_secrets_unless_it_is_central() {
    let mut fixture = fixture();
    let script = r#"case "$*" in *'server start'*)
        seq 500 >&2
        echo "last $KOPIA_PASSWORD" >&2
        exit 1
    esac"#;
    let mut log = |central| {
        fixture.central = central;
        let items = vec![fixture.item("new")];
        let run = fixture.run_wrapped(script, through_server(Operation::Backup { items }));
        run.outcome().error.clone().unwrap().log
    };

    assert_eq!(log(true), Vec::<String>::new());
    let lines = log(false);
    assert!(lines.len() <= 20, "{lines:?}");
    for expected in ["kopia: 500", "kopia: last (secret)"] {
        assert!(lines.iter().any(|line| line == expected), "{lines:?}");
    }
    assert!(
        lines.iter().any(|line| line.starts_with("details: ")),
        "{lines:?}"
    );
}
