//! Restores with real kopia, both directly and through kopia: other formats, concurrent maintenance and lost packs.

use crate::cli::{KopiaCli, binary};
use crate::conformance::{Fixture, InDirectory as _, back_up, password};
use holdfast_engine::kopia::Kopia;
use holdfast_engine::{ProgressCounter, Repository, RestoreOptions, RestorePlan, SnapshotInfo};
use holdfast_testkit::script;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Flags of `repository create`.
const DEFAULT_FORMAT: &str = "--format-version=3";
const OTHER_HASH: &str = "--block-hash=BLAKE3-256";

struct Setup {
    fixture: Fixture,
    repository: Box<dyn Repository>,
}

impl Setup {
    /// Creates a repository with small chunks, and logs the engine's kopia commands.
    fn new(format: &str) -> Self {
        let fixture = Fixture::new();
        let wrapper = fixture.source().with_file_name("kopia");
        let prelude = format!(
            r#"echo "$*" >> "$0.calls"
            case "$*" in *'repository create'*) set -- "$@" --object-splitter=FIXED-128K {format};; esac"#
        );
        script::wrap(&wrapper, &prelude, &binary());

        let engine = Kopia {
            binary: Some(wrapper),
            ..Kopia::default()
        };
        let repository = engine.create(&fixture.repository(), &password()).unwrap();
        Self { fixture, repository }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.fixture.source().with_file_name(name)
    }

    fn cli(&self, arguments: &[&str]) {
        KopiaCli::at(&binary(), &self.fixture.repository()).ok(arguments);
    }

    fn calls(&self, command: &str) -> usize {
        fs::read_to_string(self.path("kopia.calls"))
            .unwrap()
            .matches(command)
            .count()
    }

    fn write(&self, name: &str, lines: usize) {
        let text: String = (0..lines).map(|line| format!("{name} {line}\n")).collect();
        fs::write(self.fixture.source().join(name), text).unwrap();
    }

    fn back_up(&mut self, uid: &str) -> SnapshotInfo {
        back_up(&self.fixture, &mut *self.repository, &[uid]).remove(0)
    }

    fn plan(&self, snapshot: &SnapshotInfo, options: &RestoreOptions) -> RestorePlan<'_> {
        self.repository
            .plan_restore(
                snapshot,
                &self.path("target"),
                options,
                &ProgressCounter::default(),
            )
            .unwrap()
    }

    fn assert_restores(&self, plan: RestorePlan<'_>) {
        plan.execute().unwrap();
        let diff = Command::new("diff")
            .arg("-rq")
            .args([self.path("source"), self.path("target")])
            .status();
        assert!(diff.unwrap().success());
    }

    fn packs(&self) -> Vec<PathBuf> {
        crate::kopia::files(&self.fixture.repository().join("p"))
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn every_format_is_restored_and_only_unusual_ones_need_kopia() {
    for (format, compression, servers) in [
        (DEFAULT_FORMAT, "zstd-better-compression", 0),
        ("--format-version=2", "none", 0),
        (DEFAULT_FORMAT, "s2-default", 1),
        ("--format-version=1", "zstd", 1),
        (OTHER_HASH, "none", 1),
        ("--encryption=CHACHA20-POLY1305-HMAC-SHA256", "gzip", 1),
        ("--ecc-overhead-percent=2", "none", 1),
        (
            "--format-block-key-derivation-algorithm=pbkdf2-sha256-600000",
            "none",
            1,
        ),
    ] {
        let mut setup = Setup::new(format);
        setup.cli(&["policy", "set", "--global", "--compression", compression]);
        setup.write("large", 40_000);
        // The listing has several chunks too.
        for number in 0..400 {
            setup.write(&format!("{number:0250}"), number % 2);
        }
        let snapshot = setup.back_up("one");
        let for_backup = setup.calls("server start");
        assert_eq!(for_backup > 0, servers > 0, "{format} {compression}");

        setup.assert_restores(setup.plan(&snapshot, &RestoreOptions::default()));

        assert_eq!(
            setup.calls("server start") - for_backup,
            servers,
            "{format} {compression}"
        );
        assert_eq!(setup.calls("logging show"), 0, "{format} {compression}");
    }
}

#[test]
#[ignore = "needs kopia"]
fn restore_continues_after_maintenance_has_moved_its_data() {
    for (format, max_confirmations) in [(DEFAULT_FORMAT, 0), (OTHER_HASH, 1)] {
        let mut setup = Setup::new(format);
        let deleted = setup.back_up("deleted");
        setup.write("large", 40_000);
        let snapshot = setup.back_up("restored");
        let plan = setup.plan(&snapshot, &RestoreOptions::default());

        let packs = setup.packs();
        setup.cli(&["snapshot", "delete", "--delete", &deleted.id]);
        setup.cli(&["snapshot", "pin", "--add=keep", &snapshot.id]);
        for _ in 0..5 {
            if packs.iter().any(|pack| pack.exists()) {
                setup.cli(&["maintenance", "run", "--full", "--force", "--safety=none"]);
            }
        }
        assert!(!packs.iter().any(|pack| pack.exists()));

        setup.assert_restores(plan);
        assert!(setup.calls("logging show") <= max_confirmations, "{format}");
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn files_of_a_lost_pack_are_skipped_without_a_process_for_each() {
    const LOST: usize = 100;
    for format in [DEFAULT_FORMAT, OTHER_HASH] {
        let mut setup = Setup::new(format);
        setup.back_up("intact");
        let intact = setup.packs();
        for number in 0..LOST {
            setup.write(&number.to_string(), 1);
        }
        let snapshot = setup.back_up("damaged");
        for pack in setup.packs().iter().filter(|pack| !intact.contains(pack)) {
            fs::remove_file(pack).unwrap();
        }

        let options = RestoreOptions {
            ignore_errors: true,
            ..RestoreOptions::default()
        };
        let restored = setup.plan(&snapshot, &options).execute().unwrap();

        assert_eq!((restored.files, restored.skipped.len()), (2, LOST));
        // kopia confirms the damage again every few seconds.
        assert!((2..LOST / 5).contains(&setup.calls("logging show")), "{format}");
    }
}
