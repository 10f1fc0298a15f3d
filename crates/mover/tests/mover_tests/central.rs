//! Attacks on a central mover by a tenant who controls the source volume and the policy.

use crate::kopia::{connect, manifests};
use crate::restores::restore_item;
use crate::support::{Fixture, PASSWORD, Run, batch, member, source};
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{EngineKind, Operation, PinItem, VerifyTuning};
use std::fs;
use std::os::unix::fs::symlink;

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
    let mut item = fixture.item(path);
    item.source.path = path.to_owned();
    item.options.ignore_cache_dirs = ignore_cache_dirs;
    fixture.run(Operation::Backup { items: vec![item] })
}

#[test]
#[ignore = "needs kopia"]
fn cache_directory_hides_neither_links_nor_placeholders() {
    let fixture = fixture();
    assert_eq!(back_up(&fixture, "/pvc/victim", None).code, Some(0));
    let assert_rejected = |name: &str| {
        let run = back_up(&fixture, "/pvc/data", Some(true));
        assert_eq!(
            run.class(),
            Some(FailureClass::OperationFailed),
            "{}",
            run.message
        );
        assert!(run.cause().contains(name), "{}", run.message);
        fs::remove_file(fixture.path("source").join(name)).unwrap();
    };
    symlink(
        fixture.path("secret/KOPIA_PASSWORD"),
        fixture.path("source/c/.kopiaignore"),
    )
    .unwrap();
    assert_rejected("c/.kopiaignore");
    let victim = manifests(&fixture)[0]["rootEntry"].to_string();
    fs::write(fixture.path("source/c/stolen.kopia-entry"), victim).unwrap();
    assert_rejected("c/stolen.kopia-entry");
    assert_eq!(manifests(&fixture).len(), 1);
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
    let mut item = fixture.item("guess");
    item.tags
        .extend([BackupMetadata::new("data", Default::default()).tag()]);
    let outputs = [PASSWORD, "wrong guess"].map(|guess| {
        let file = fixture.path("source").join(guess);
        fs::write(&file, "x").unwrap();
        let run = fixture.run(Operation::Backup {
            items: vec![item.clone()],
        });
        fs::remove_file(file).unwrap();
        assert_eq!(run.class(), Some(FailureClass::OperationFailed));
        run.message
    });
    assert_eq!(outputs[0], outputs[1]);
}

#[test]
#[ignore = "needs kopia"]
fn policy_above_or_below_a_source_cannot_change_its_backups() {
    let fixture = fixture();
    assert_eq!(back_up(&fixture, "/pvc/data", Some(true)).code, Some(0));
    for path in ["/", "/pvc", "/pvc/data/c", r"/pvc/data\c"] {
        let run = back_up(&fixture, path, Some(false));
        assert!(
            run.cause().contains("overlaps the path /pvc/data"),
            "{path}: {}",
            run.message
        );
    }
    assert_eq!(back_up(&fixture, "/pvc/data-2", Some(false)).code, Some(0));
    let mut item = fixture.item("second");
    item.options.ignore_cache_dirs = Some(true);
    assert_eq!(
        fixture.run(Operation::Backup { items: vec![item] }).taken()[0].size_bytes,
        1500,
        "the cache directory is still skipped"
    );
    assert_eq!(manifests(&fixture).len(), 3);
}

#[test]
#[ignore = "slow, needs kopia"]
fn first_backup_that_races_with_an_overlapping_source_does_not_block_it() {
    let fixture = fixture();
    let mut other = source();
    other.path = "/pvc".to_owned();
    // The other source's policy appears at the same instant as this one's.
    let script = format!(r#"case "$*" in *'policy set'*) set -- "$@" '{other}'; esac"#);
    let items = vec![fixture.item("racing")];
    let run = fixture.run_wrapped(&script, Operation::Backup { items });
    assert!(run.cause().contains("overlaps the path /pvc "), "{}", run.message);
    assert_eq!(back_up(&fixture, &other.path, None).code, Some(0));
}

/// The kernel must have Landlock. Runs as a privileged mover, which file permissions do not stop.
#[test]
#[ignore = "needs kopia, root"]
fn process_that_reads_the_source_cannot_open_the_keys() {
    let (mut fixture, _) = Fixture::with_two_users(EngineKind::Kopia);
    fixture.user = Some(1000);
    let script = format!(
        r#"case "$*" in *'snapshot create'*)
            for file in {} /proc/self/environ /proc/self/cwd/writing.config {}; do
                cat "$file" > /dev/null && echo "opened $file" >&2
            done
            exit 1
        esac"#,
        fixture.path("secret/KOPIA_PASSWORD").display(),
        fixture.path("source/a").display(),
    );
    for (central, opened) in [(false, 4), (true, 1)] {
        fixture.central = central;
        let items = vec![fixture.item("probe")];
        let run = fixture.run_wrapped(&script, Operation::Backup { items });
        assert_eq!(
            run.stderr.matches("kopia: opened ").count(),
            opened,
            "{}",
            run.stderr
        );
    }
    assert_eq!(fixture.back_up(0..1)[0].size_bytes, 1500);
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
            "snapshot create",
            Operation::Backup {
                items: vec![fixture.item("new")],
            },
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
    let script = r#"case "$*" in *'snapshot create'*)
        seq 500 >&2
        echo "last $KOPIA_PASSWORD" >&2
        exit 1
    esac"#;
    let mut log = |central| {
        fixture.central = central;
        let items = vec![fixture.item("new")];
        let run = fixture.run_wrapped(script, Operation::Backup { items });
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
