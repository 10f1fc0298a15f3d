//! Runs the operations against storage in which one object is missing, empty, truncated or altered, and against storage
//! that fills up. No operation may report a false success or make the damage worse.
//!
//! The default tier only truncates the largest object, on Restic. `HOLDFAST_SWEEP=whole` runs every combination.

use crate::privileged::walk;
use crate::restores::{restore_item, wanted};
use crate::support::{Fixture, Run, batch, member, random_bytes, source};
use crate::volumes::SmallVolume;
use holdfast_protocol::outcome::{OperationResult, TakenSnapshot};
use holdfast_protocol::replication::Replication;
use holdfast_protocol::restore::{Existing, Lookup, RestoreResult};
use holdfast_protocol::work::{Effort, EngineKind, Operation, Ownership};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Damage {
    Missing,
    Empty,
    Truncated,
    Altered,
}

impl Damage {
    const ALL: [Self; 4] = [Self::Truncated, Self::Missing, Self::Empty, Self::Altered];

    /// Replaces the file instead of changing it, because saved repositories share it through a hard link.
    fn apply(self, path: &Path) {
        let mut bytes = fs::read(path).unwrap();
        fs::remove_file(path).unwrap();
        let middle = bytes.len() / 2;
        match self {
            Self::Missing => return,
            Self::Empty => bytes.clear(),
            Self::Truncated => bytes.truncate(middle),
            Self::Altered => bytes[middle] ^= 1,
        }
        fs::write(path, bytes).unwrap();
    }
}

fn is_whole() -> bool {
    std::env::var_os("HOLDFAST_SWEEP").is_some()
}

/// A crash is not an acceptable way to fail.
fn succeeded(run: &Run) -> bool {
    run.class().is_none()
}

fn add_random_file(fixture: &Fixture, bytes: usize) {
    fs::write(fixture.path("source/large"), random_bytes(bytes)).unwrap();
}

/// A repository with two snapshots.
struct Stored {
    fixture: Fixture,
    older: TakenSnapshot,
    newest: TakenSnapshot,
    /// The objects of the newest snapshot, relative to the repository, the largest first.
    objects: Vec<PathBuf>,
}

impl Stored {
    fn new(engine: EngineKind) -> Self {
        let fixture = Fixture::with(engine);
        let older = fixture.back_up(0..1).remove(0);
        let root = fixture.path("repository");
        let before = walk(&root);
        add_random_file(&fixture, 200_000);
        let newest = fixture.back_up(1..2).remove(0);
        let mut added = walk(&root);
        added.retain(|path| path.is_file() && !before.contains(path));
        added.sort_by_key(|path| std::cmp::Reverse(path.metadata().unwrap().len()));
        let relative = added
            .iter()
            .map(|path| path.strip_prefix(&root).unwrap().to_owned());
        // kopia's own logs are not part of a snapshot.
        let objects = relative
            .filter(|path| !path.to_string_lossy().starts_with('_'))
            .collect();
        Self {
            fixture,
            older,
            newest,
            objects,
        }
    }

    fn copy(&self, from: &str, to: &str) {
        let _ = fs::remove_dir_all(self.fixture.path(to));
        let mut copy = Command::new("cp");
        copy.arg("-al")
            .args([from, to].map(|name| self.fixture.path(name)));
        assert!(copy.status().unwrap().success());
    }

    /// Whether the newest snapshot can be restored from `directory`. Panics if a success has the wrong data.
    fn restores(&self, directory: &str, case: &str) -> bool {
        let fixture = &self.fixture;
        let _ = fs::remove_dir_all(fixture.path("target"));
        fixture.directory("target", 0o755);
        let item = restore_item(fixture, &self.newest, Existing::Reject);
        let mut spec = fixture.spec(Operation::Restore { item });
        spec.repository.backend = fixture.backend(directory);
        let is_restored = succeeded(&fixture.run_spec(&spec));
        if !is_restored {
            return false;
        }
        for name in ["a", "sub/b", "large"] {
            let [original, restored] =
                ["source", "target"].map(|root| fs::read(fixture.path(root).join(name)).ok());
            assert!(
                original == restored,
                "{case}: {name} was restored with other contents"
            );
        }
        true
    }

    /// Describes the operations that misbehave on the damaged repository.
    fn check(&self, object: &Path, damage: Damage) -> Vec<String> {
        let fixture = &self.fixture;
        let case = format!("{damage:?} {}", object.display());
        let mut problems = Vec::new();
        self.copy("intact", "repository");
        damage.apply(&fixture.path("repository").join(object));
        let is_restored = self.restores("repository", &case);

        // A snapshot whose record is missing cannot be told from a deleted one.
        let run = fixture.run(wanted(0));
        let is_newest = matches!(
            &run.outcome().result,
            OperationResult::Restore(RestoreResult::Resolved(Lookup { found: Some(found), .. }))
                if found.snapshot_id == self.newest.snapshot_id
        );
        let has_vanished = succeeded(&run) && !is_newest;
        if has_vanished && damage != Damage::Missing {
            problems.push(format!("{case}: an older snapshot is selected: {}", run.message));
        }
        let run = fixture.run(Operation::Verify {
            source: source(),
            read_percent: if damage == Damage::Altered { 100 } else { 0 },
            restore_to: None,
            tuning: Default::default(),
        });
        if succeeded(&run) && !is_restored && !(has_vanished && damage == Damage::Missing) {
            problems.push(format!("{case}: verification passes: {}", run.message));
        }

        let ownership = Ownership {
            owner: "ours".to_owned(),
            take_over: true,
            predecessors: Vec::new(),
        };
        for operation in [
            Operation::Backup {
                items: vec![fixture.item("later")],
            },
            batch(vec![member(&self.older)]),
            Operation::Maintain {
                effort: Effort::Full,
                ownership,
                abandoned: None,
            },
        ] {
            succeeded(&fixture.run(operation));
        }
        let repaired = fixture.path("repository").join(object);
        fs::create_dir_all(repaired.parent().unwrap()).unwrap();
        let _ = fs::remove_file(&repaired);
        fs::copy(fixture.path("intact").join(object), repaired).unwrap();
        if !self.restores("repository", &case) {
            problems.push(format!(
                "{case}: the snapshot is lost although the object was put back"
            ));
        }
        problems
    }

    fn replicate(&self) -> Run {
        self.fixture.run(Operation::Replicate(Box::new(Replication {
            destination: self.fixture.backend("copy"),
            mount: self.fixture.path("copy").display().to_string(),
            parallel: 4,
            times: false,
            must_exist: false,
            delete_extra: None,
            stopped: false,
            approved: None,
        })))
    }
}

fn sweep(engine: EngineKind) {
    let stored = Stored::new(engine);
    stored.copy("repository", "intact");
    let count = if is_whole() { usize::MAX } else { 1 };
    let mut problems = Vec::new();
    for object in stored.objects.iter().take(count) {
        for damage in Damage::ALL.into_iter().take(count) {
            problems.extend(stored.check(object, damage));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn restic_damaged_object_causes_no_false_success_and_no_further_loss() {
    sweep(EngineKind::Restic);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_damaged_object_causes_no_false_success_and_no_further_loss() {
    sweep(EngineKind::Kopia);
}

/// Replication reads no file contents, so it cannot find an altered object.
#[test]
#[ignore = "slow, needs kopia"]
fn kopia_replication_succeeds_only_if_the_copy_can_be_restored() {
    let stored = Stored::new(EngineKind::Kopia);
    let mut problems = Vec::new();
    for object in &stored.objects {
        for damage in [Damage::Missing, Damage::Empty, Damage::Truncated] {
            let case = format!("{damage:?} {}", object.display());
            stored.copy("repository", "copy");
            damage.apply(&stored.fixture.path("copy").join(object));
            if succeeded(&stored.replicate()) && !stored.restores("copy", &case) {
                problems.push(case);
            }
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn kopia_replication_fails_if_the_destination_fills_up() {
    let stored = Stored::new(EngineKind::Kopia);
    stored.fixture.directory("copy", 0o755);
    let volume = SmallVolume::at(stored.fixture.path("copy"));
    volume.resize("128k");
    assert!(!succeeded(&stored.replicate()));
    volume.resize("4m");
    let run = stored.replicate();
    assert!(
        succeeded(&run) && stored.restores("copy", "copy"),
        "{}",
        run.message
    );
}

fn repository_fills_up(engine: EngineKind) {
    let mut fixture = Fixture::empty();
    fixture.engine = engine;
    let volume = SmallVolume::at(fixture.path("repository"));
    fixture.create_repository();
    let older = fixture.back_up(0..1).remove(0);
    add_random_file(&fixture, 5 << 20);
    let run = fixture.run(Operation::Backup {
        items: vec![fixture.item("uid-1")],
    });
    assert!(!succeeded(&run) && run.taken().is_empty(), "{}", run.message);

    volume.resize("32m");
    let newest = fixture.back_up(1..2).remove(0);
    let stored = Stored {
        fixture,
        older,
        newest,
        objects: Vec::new(),
    };
    assert!(stored.restores("repository", "after the volume grew"));
    drop(volume);
}

#[test]
#[ignore = "needs root"]
fn restic_backup_fails_until_the_full_repository_has_room() {
    repository_fills_up(EngineKind::Restic);
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn kopia_backup_fails_until_the_full_repository_has_room() {
    repository_fills_up(EngineKind::Kopia);
}
