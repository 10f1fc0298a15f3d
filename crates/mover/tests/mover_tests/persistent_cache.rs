//! Tests that a damaged or full cache volume fails no Job, and that the attempt without it hides no damage.

use crate::bucket::Bucket;
use crate::known_damage::{assert_restorable, back_up_with_cache, with_large_file};
use crate::kopia::{connect, manifests, program};
use crate::privileged::walk;
use crate::races::through_server;
use crate::support::{Fixture, Run, random_bytes};
use crate::volumes::SmallVolume;
use holdfast_protocol::PROGRESS_DEADLINE;
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::work::{CacheSizes, Effort, EngineKind, Operation, Ownership};
use std::fs;
use std::path::{Path, PathBuf};

pub const RETRY: &str = "trying again with a temporary cache";

/// Runs the operation with the cache volume, and with a kopia that first runs the shell commands `first`.
fn run_with_cache(fixture: &Fixture, first: &str, operation: Operation) -> Run {
    let mut spec = fixture.spec(operation);
    spec.repository.cache = Some(CacheSizes::default());

    let mut command = fixture.command(&spec);
    command.env("HOLDFAST_CACHE_DIR", fixture.path("cache"));
    command.env("KOPIA_BIN", program(fixture, first));
    fixture.finish(command)
}

/// Changes the source, and backs it up with the cache volume.
fn back_up(fixture: &Fixture, uid: &str) -> Run {
    fs::write(fixture.path("source/a"), uid).unwrap();
    back_up_with_cache(fixture, fixture.item_of_copy(uid))
}

/// A repository with two backups, which have filled the cache.
fn with_warm_cache() -> Fixture {
    let fixture = Fixture::with(EngineKind::Kopia);
    for uid in ["first", "second"] {
        assert_eq!(back_up(&fixture, uid).class(), None);
    }
    fixture
}

/// The endings of the names of cached files.
const PACK: &str = "q.f";
const INDEX: &str = ".sndx";
const ANY: &str = "";

fn cached_files(fixture: &Fixture, ending: &str) -> Vec<PathBuf> {
    let mut files = walk(&fixture.path("cache"));
    files.retain(|path| path.is_file() && path.to_string_lossy().ends_with(ending));
    assert!(!files.is_empty(), "the cache has no file *{ending}");
    files
}

fn fill_with_zeros(file: &Path) {
    fs::write(file, vec![0; fs::read(file).unwrap().len()]).unwrap();
}

fn truncate(file: &Path) {
    let bytes = fs::read(file).unwrap();
    fs::write(file, &bytes[..bytes.len() / 4]).unwrap();
}

/// A link to itself is unreadable even for root.
fn make_unreadable(file: &Path) {
    fs::remove_file(file).unwrap();
    std::os::unix::fs::symlink(file, file).unwrap();
}

fn snapshot_count(fixture: &Fixture) -> usize {
    connect(fixture);
    manifests(fixture).len()
}

/// Asserts that the next backup adds one intact snapshot, and that the one after it can use the cache.
#[track_caller]
fn assert_recovers(fixture: &Fixture) {
    assert_restorable(fixture, &back_up(fixture, "third"));

    let next = back_up(fixture, "fourth");
    assert_eq!(next.class(), None, "{}", next.message);
    assert!(!next.stdout.contains(RETRY), "{}", next.stdout);
    cached_files(fixture, INDEX);
    assert_eq!(snapshot_count(fixture), 4);
}

fn recovers_from(ending: &str, damage: fn(&Path)) {
    let fixture = with_warm_cache();
    cached_files(&fixture, ending)
        .iter()
        .for_each(|file| damage(file));
    assert_recovers(&fixture);
}

#[test]
#[ignore = "needs kopia"]
fn backup_recovers_from_cached_packs_of_zeros() {
    recovers_from(PACK, fill_with_zeros);
}

#[test]
#[ignore = "slow, needs kopia"]
fn backup_recovers_from_truncated_cached_packs() {
    recovers_from(PACK, truncate);
}

#[test]
#[ignore = "slow, needs kopia"]
fn backup_recovers_from_damaged_cached_indexes() {
    recovers_from(INDEX, fill_with_zeros);
    recovers_from(INDEX, truncate);
}

#[test]
#[ignore = "slow, needs kopia"]
fn backup_recovers_if_every_cached_file_is_zeros_or_unreadable() {
    recovers_from(ANY, fill_with_zeros);
    recovers_from(ANY, make_unreadable);
}

#[test]
#[ignore = "slow, needs kopia"]
fn backup_recovers_from_files_in_place_of_the_directories_and_format_blob_of_the_cache() {
    let fixture = with_warm_cache();
    for name in ["indexes", "metadata", "kopia.repository", "kopia.blobcfg"] {
        let path = fixture.path("cache").join(name);
        let _ = fs::remove_dir_all(&path);
        fs::write(path, [0; 100]).unwrap();
    }
    assert_recovers(&fixture);
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn backup_recovers_from_a_full_cache() {
    let fixture = Fixture::with(EngineKind::Kopia);
    fixture.directory("cache", 0o777);
    let _volume = SmallVolume::at(fixture.path("cache"));
    for uid in ["first", "second"] {
        assert_eq!(back_up(&fixture, uid).class(), None);
    }

    fs::write(fixture.path("cache/metadata/filler"), vec![1; 4 << 20]).unwrap_err();
    assert_recovers(&fixture);
    assert!(!fixture.path("cache/metadata/filler").exists());
}

#[test]
#[ignore = "needs kopia"]
fn backup_removes_the_old_copies_of_index_blobs_that_the_repository_no_longer_has() {
    let fixture = with_warm_cache();
    let live = cached_files(&fixture, INDEX);
    let [old, recent] = ["xn8_", "xn9_"].map(|epoch| {
        let copy = PathBuf::from(live[0].display().to_string().replace("xn0_", epoch));
        fs::copy(&live[0], &copy).unwrap();
        copy
    });
    for path in live.iter().chain([&old]) {
        fs::File::open(path)
            .unwrap()
            .set_modified(std::time::UNIX_EPOCH)
            .unwrap();
    }

    assert_eq!(back_up(&fixture, "third").class(), None);
    assert_eq!((old.exists(), recent.exists()), (false, true));
    for path in live {
        assert_eq!(
            path.metadata().unwrap().modified().unwrap(),
            std::time::UNIX_EPOCH
        );
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn maintenance_recovers_from_cached_packs_of_zeros() {
    let fixture = with_warm_cache();
    for pack in cached_files(&fixture, PACK) {
        fill_with_zeros(&pack);
    }

    let maintain = Operation::Maintain {
        effort: Effort::Full,
        ownership: Ownership {
            owner: "ours@cluster".to_owned(),
            take_over: true,
            predecessors: Vec::new(),
        },
        abandoned: None,
    };
    let run = run_with_cache(&fixture, "", maintain);
    assert_eq!(run.class(), None, "{}", run.message);
}

#[test]
#[ignore = "needs kopia"]
fn second_attempt_reports_the_snapshot_that_the_first_has_saved() {
    let fixture = Fixture::through_kopia();
    fixture.directory("cache", 0o777);
    let fail_after_saving = format!(
        r#"case "$KOPIA_CACHE_DIRECTORY $*" in '{}'*--storage-stats*)
            echo 'panic: cache' >&2; exit 2
        esac"#,
        fixture.path("cache").display()
    );

    let items = vec![fixture.item("first")];
    let run = run_with_cache(&fixture, &fail_after_saving, Operation::Backup { items });

    assert!(run.stdout.contains(RETRY), "{}", run.stdout);
    let taken = assert_restorable(&fixture, &run);
    assert_eq!(snapshot_count(&fixture), 1);
    assert_eq!(manifests(&fixture)[0]["id"], taken.snapshot_id.as_str());
    assert!(walk(&fixture.path("cache")).iter().all(|path| path.is_dir()));
}

#[test]
#[ignore = "needs kopia"]
fn running_backup_finishes_after_another_job_has_emptied_the_cache() {
    empty_the_cache_of_a_running_backup(|backup| backup);
    empty_the_cache_of_a_running_backup(through_server);
}

fn empty_the_cache_of_a_running_backup(route: fn(Operation) -> Operation) {
    let bucket = Bucket::new(EngineKind::Kopia);
    // A paused bucket answers no request, so the other Job needs a repository of its own.
    let other = Fixture::with(EngineKind::Kopia);
    other.directory("cache", 0o777);
    let cache = other.path("cache");
    let fail_with_the_cache = format!(
        r#"[ "$KOPIA_CACHE_DIRECTORY" = '{}' ] && echo 'panic: cache' >&2 && exit 2"#,
        cache.display()
    );

    let items = vec![bucket.fixture.item("running")];
    let mut spec = bucket.fixture.spec(route(Operation::Backup { items }));
    spec.repository.cache = Some(CacheSizes::default());
    let mut command = bucket.command(spec);
    command.env("HOLDFAST_CACHE_DIR", cache);
    // With the default deadline, a stall would fail this test only after half an hour.
    command.env(PROGRESS_DEADLINE, "60");

    let running = bucket.pause_backup(command, || {
        let items = vec![other.item("other")];
        let run = run_with_cache(
            &other,
            &fail_with_the_cache,
            through_server(Operation::Backup { items }),
        );
        assert_eq!(run.class(), None, "{}", run.message);
        assert!(run.stdout.contains(RETRY), "{}", run.stdout);
    });

    assert_eq!(running.class(), None, "{}", running.message);
}

#[test]
#[ignore = "slow, needs kopia"]
fn second_attempt_does_not_reuse_data_that_the_first_could_not_repair() {
    let (fixture, _, pack) = with_large_file(EngineKind::Kopia);
    fs::remove_file(pack).unwrap();
    fixture.directory("cache", 0o777);
    let prevent_repair = r#"case "$*" in *'content delete'*) exit 0; esac"#;

    // The first attempt checks and deletes the snapshot of an earlier pod.
    let items = vec![fixture.item("uid-0")];
    let run = run_with_cache(&fixture, prevent_repair, Operation::Backup { items });

    assert_eq!(
        run.class(),
        Some(FailureClass::SnapshotsDamaged),
        "{}",
        run.stdout
    );
    assert_eq!(snapshot_count(&fixture), 0);
}

#[test]
#[ignore = "slow, needs kopia"]
fn unreadable_source_is_not_tried_again_and_keeps_the_cache() {
    let fixture = with_warm_cache();
    fs::remove_dir_all(fixture.path("source")).unwrap();

    let run = back_up_with_cache(&fixture, fixture.item("third"));

    assert_eq!(run.class(), Some(FailureClass::SourceUnreadable));
    assert!(!run.stdout.contains(RETRY), "{}", run.stdout);
    cached_files(&fixture, INDEX);
}

#[test]
#[ignore = "needs kopia"]
fn error_that_a_volume_can_cause_is_tried_again_unless_it_names_the_repository() {
    let fixture = Fixture::with(EngineKind::Kopia);
    fixture.directory("cache", 0o777);
    let error_in = |volume, cause| format!("open {}/a: {cause}", fixture.path(volume).display());

    for (error, is_repeated) in [
        ("Bucket quota exceeded".to_owned(), false),
        (error_in("repository", "no space left on device"), false),
        (error_in("repository", "permission denied"), false),
        (error_in("cache", "no space left on device"), true),
        (error_in("cache", "permission denied"), true),
    ] {
        let fail = format!("echo 'cannot open storage: {error}' >&2; exit 1");
        let items = vec![fixture.item("uid")];
        let run = run_with_cache(&fixture, &fail, through_server(Operation::Backup { items }));

        assert!(run.class().is_some(), "{error}");
        assert_eq!(run.stdout.contains(RETRY), is_repeated, "{}", run.stdout);
    }
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn full_repository_volume_is_not_tried_again() {
    let mut fixture = Fixture::empty();
    fixture.engine = EngineKind::Kopia;
    let _volume = SmallVolume::at(fixture.path("repository"));
    fixture.create_repository();
    fs::write(fixture.path("source/large"), random_bytes(5_000_000)).unwrap();

    let run = back_up(&fixture, "uid");

    assert_eq!(run.class(), Some(FailureClass::RepositoryFull), "{}", run.message);
    assert!(!run.stdout.contains(RETRY), "{}", run.stdout);
}
