//! Tests that the Restic engine loses no data to the known faults of rustic (`docs/design/engines.md#restic`).

use crate::conformance::{Fixture, InDirectory as _, PASSWORD, back_up, password};
use crate::repository_ext::RepositoryExt as _;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Effort, ProgressCounter, Repository, RestoreOptions, SnapshotInfo};
use rand::Rng as _;
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// The stored listing of an empty directory. A file with these bytes has the same ID.
const EMPTY_TREE: &str = "{\"nodes\":[]}\n";

struct Shared {
    fixture: Fixture,
    repository: Box<dyn Repository>,
}

impl Shared {
    fn new() -> Self {
        let fixture = Fixture::new();
        let repository = Restic.create(&fixture.repository(), &password()).unwrap();
        Self { fixture, repository }
    }

    /// Writes the files of a PVC. A name that ends in `/` is a directory.
    fn volume(&self, pvc: &str, files: &[(&str, &[u8])]) -> PathBuf {
        let root = self.fixture.source().with_file_name(pvc);
        fs::create_dir_all(&root).unwrap();
        for (name, content) in files {
            if name.ends_with('/') {
                fs::create_dir(root.join(name)).unwrap();
            } else {
                fs::write(root.join(name), content).unwrap();
            }
        }
        root
    }

    fn back_up(&mut self, pvc: &str, files: &[(&str, &[u8])]) -> SnapshotInfo {
        let mut request = self.fixture.request(pvc);
        request.read_from = self.volume(pvc, files);
        request.source.path = format!("/pvc/{pvc}");
        let mut taken = None;
        self.repository
            .back_up(&[request], &mut |_, info| taken = Some(info.clone()))
            .unwrap();
        taken.unwrap()
    }

    fn restore(&self, snapshot: &SnapshotInfo) -> tempfile::TempDir {
        let target = tempfile::tempdir().unwrap();
        let (options, meter) = (RestoreOptions::default(), ProgressCounter::default());
        self.repository
            .restore(&snapshot.id, target.path(), &options, &meter)
            .unwrap();
        target
    }

    #[track_caller]
    fn restic(&self, arguments: &[&str]) -> String {
        let output = Command::new("restic")
            .args(["--no-cache", "--repo"])
            .arg(self.fixture.repository())
            .args(arguments)
            .env("RESTIC_PASSWORD", PASSWORD)
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {stderr}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn check(&self) {
        self.restic(&["check", "--read-data"]);
    }

    fn packs(&self) -> BTreeSet<PathBuf> {
        let directories = fs::read_dir(self.fixture.repository().join("data")).unwrap();
        directories
            .flat_map(|entry| files_in(entry.unwrap().path()))
            .collect()
    }

    fn index_files(&self) -> BTreeSet<PathBuf> {
        files_in(self.fixture.repository().join("index"))
    }

    /// Removes these packs from the storage and from the index.
    fn lose(&self, packs: impl IntoIterator<Item = PathBuf>) {
        for pack in packs {
            fs::remove_file(pack).unwrap();
        }
        self.restic(&["rebuild-index"]);
    }
}

fn files_in(directory: PathBuf) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(directory).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn random(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    rand::rng().fill_bytes(&mut bytes);
    bytes
}

#[test]
#[ignore = "needs restic"]
fn volume_with_a_file_that_equals_an_empty_directory_restores() {
    let mut shared = Shared::new();
    // The file's pack is full and indexed before the directory is read.
    let large = random(120 << 20);
    let files = [("a", EMPTY_TREE.as_bytes()), ("b", &large), ("c/", b"")];

    let first = shared.back_up("data", &files);
    let second = shared.back_up("data", &[]);
    shared.repository.reclaim(Effort::Full, None).unwrap();

    assert_eq!(first.root, second.root);
    let restored = shared.restore(&first);
    assert_eq!(fs::read_to_string(restored.path().join("a")).unwrap(), EMPTY_TREE);
    assert!(restored.path().join("c").is_dir());
    shared.check();
}

#[test]
#[ignore = "needs restic"]
fn backup_stores_a_directory_that_its_parent_lacks() {
    let mut shared = Shared::new();
    let other = shared.back_up("other", &[("empty/", b"")]);
    let with_empty_tree = shared.packs();
    let damaged = shared.back_up("data", &[("file", b"text"), ("empty/", b"")]);
    shared.repository.delete(&[other.id]).unwrap();
    shared.lose(with_empty_tree);
    let error = shared.repository.reclaim(Effort::Full, None).unwrap_err();
    assert!(error.to_string().contains("`restic prune`"), "{error}");

    let next = shared.back_up("data", &[]);

    for snapshot in [next, damaged] {
        assert!(shared.restore(&snapshot).path().join("empty").is_dir());
    }
    shared.check();
}

/// Which of the two blobs rustic drops depends on the order of the packs, whose names are random.
fn maintain_colliding_pvcs(trials: usize) {
    let with_other_data = [("a", EMPTY_TREE.as_bytes()), ("b", b"text")];
    for trial in 0..trials {
        let mut shared = Shared::new();
        let directory = shared.back_up("directory", &[("empty/", b"")]);
        let file = shared.back_up("file", &with_other_data[..=trial % 2]);

        for effort in [Effort::Quick, Effort::Full, Effort::Full] {
            shared.repository.reclaim(effort, None).unwrap();
            assert!(shared.restore(&directory).path().join("empty").is_dir());
            let restored = fs::read_to_string(shared.restore(&file).path().join("a"));
            assert_eq!(restored.unwrap(), EMPTY_TREE);
        }
        shared.check();
    }
}

#[test]
#[ignore = "needs restic"]
fn maintenance_keeps_a_file_and_a_directory_with_the_same_id() {
    maintain_colliding_pvcs(2);
}

#[test]
#[ignore = "slow, needs restic"]
fn maintenance_keeps_a_file_and_a_directory_with_the_same_id_in_many_trials() {
    maintain_colliding_pvcs(20);
}

#[test]
#[ignore = "needs restic"]
fn maintenance_keeps_a_pack_with_65536_needed_blobs() {
    let mut shared = Shared::new();
    let root = shared.volume("many", &[]);
    for directory in 0..256 {
        let path = root.join(directory.to_string());
        fs::create_dir(&path).unwrap();
        for file in 0..256 {
            fs::write(path.join(file.to_string()), format!("{directory} {file}")).unwrap();
        }
    }
    shared.restic(&["backup", "--pack-size=128", root.to_str().unwrap()]);

    let reclaimed = shared.repository.reclaim(Effort::Quick, None).unwrap();

    assert_eq!(reclaimed.marked_bytes, 0);
    shared.check();
}

#[test]
#[ignore = "needs restic"]
fn maintenance_changes_nothing_if_a_needed_blob_is_in_no_pack() {
    let mut shared = Shared::new();
    let lost = shared.back_up("lost", &[("a", EMPTY_TREE.as_bytes())]);
    let with_file = shared.packs();
    shared.back_up("file", &[("b", EMPTY_TREE.as_bytes())]);
    // rustic takes the directory for the file, and so sees no damage.
    shared.back_up("directory", &[("empty/", b"")]);
    let unused = back_up(&shared.fixture, shared.repository.as_mut(), &["unused"]).remove(0);
    shared.repository.delete(&[lost.id, unused.id]).unwrap();
    shared.lose(with_file);
    let before = (shared.index_files(), shared.packs());

    let error = shared.repository.reclaim(Effort::Full, None).unwrap_err();

    assert!(error.to_string().contains("`restic prune`"), "{error}");
    assert_eq!((shared.index_files(), shared.packs()), before);

    shared.back_up("file", &[]);
    assert!(
        shared
            .repository
            .reclaim(Effort::Full, None)
            .unwrap()
            .marked_bytes
            > 0
    );
    shared.check();
}

#[test]
#[ignore = "slow, needs restic"]
fn maintenance_of_a_small_repository_repacks_at_most_one_gibibyte() {
    let mut shared = Shared::new();
    for number in 0..10 {
        shared.volume("large", &[(&number.to_string(), &random(128 << 20))]);
    }
    // rustic considers packs of this size too small, as it does those of the default size in a large repository.
    let root = shared.volume("large", &[]);
    shared.restic(&["backup", "--pack-size=4", root.to_str().unwrap()]);
    let before = shared.packs();

    shared.repository.reclaim(Effort::Full, None).unwrap();

    let length = |pack: &PathBuf| pack.metadata().unwrap().len();
    let uploaded: u64 = shared.packs().difference(&before).map(length).sum();
    assert!((512..=1024).contains(&(uploaded >> 20)), "{uploaded}");
    shared.check();
}
