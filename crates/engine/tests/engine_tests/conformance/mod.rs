//! Test cases that every backup engine must pass, written against the `Engine` trait.
//!
//! The tests may run as root, so they simulate inaccessible directories with missing paths and plain files
//! instead of permissions.

use crate::repository_ext::RepositoryExt as _;
use holdfast_engine::{
    BackupOptions, BackupRequest, Effort, Engine, EngineError, ErrorClass, Existing, Listing, Maintainer,
    Password, PinChange, ProgressCounter, Repository, RestoreOptions, SnapshotInfo, SourceId,
};
use holdfast_protocol::ids::SnapshotId;
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// Temporary repository and source directories.
pub struct Fixture {
    dir: TempDir,
}

pub const PASSWORD: &str = "correct horse battery staple";

/// [`Engine::open`] and [`Engine::initialize`] for a local directory.
pub trait InDirectory: Engine {
    fn connect(&self, at: &Path, password: &Password) -> Result<Box<dyn Repository>, EngineError> {
        self.open(&at.into(), password)
    }

    fn create(&self, at: &Path, password: &Password) -> Result<Box<dyn Repository>, EngineError> {
        self.initialize(&at.into(), password)
    }
}

impl<E: Engine + ?Sized> InDirectory for E {}

pub fn password() -> Password {
    Password::new(PASSWORD)
}

impl Fixture {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("source/sub")).unwrap();
        fs::write(dir.path().join("source/a"), "a".repeat(1000)).unwrap();
        fs::write(dir.path().join("source/sub/b"), "b".repeat(500)).unwrap();
        Self { dir }
    }

    pub fn repository(&self) -> PathBuf {
        self.dir.path().join("repository")
    }

    pub fn source(&self) -> PathBuf {
        self.dir.path().join("source")
    }

    pub fn request(&self, uid: &str) -> BackupRequest {
        BackupRequest {
            read_from: self.source(),
            source: SourceId {
                username: "policy".to_owned(),
                hostname: "namespace".to_owned(),
                path: "/pvc/data".to_owned(),
            },
            cluster: "cluster-uid".to_owned(),
            snapshot_uid: uid.to_owned(),
            tags: BTreeMap::from([("team".to_owned(), "blue, red".to_owned())]),
            description: None,
            options: BackupOptions::default(),
            has_hooks: false,
            is_paused: false,
        }
    }
}

/// Backs up the source once per UID.
pub fn back_up(fixture: &Fixture, repository: &mut dyn Repository, uids: &[&str]) -> Vec<SnapshotInfo> {
    let requests: Vec<_> = uids.iter().map(|u| fixture.request(u)).collect();
    let mut taken = Vec::new();
    repository
        .back_up(&requests, &mut |number, info| {
            assert_eq!(number, taken.len(), "reported in order");
            taken.push(info.clone());
        })
        .unwrap();
    assert_eq!(taken.len(), uids.len());
    taken
}

pub fn ids(listing: &Listing) -> Vec<&str> {
    listing.snapshots.iter().map(|s| s.id.as_str()).collect()
}

fn class<T>(result: Result<T, EngineError>) -> ErrorClass {
    match result {
        Ok(_) => panic!("succeeded"),
        Err(error) => {
            let text = format!("{error} {error:?}");
            assert!(!text.contains(PASSWORD), "{text}");
            assert!(!text.contains("another password"), "{text}");
            error.class()
        }
    }
}

pub fn unique_id_is_stable(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let created = engine.create(&fixture.repository(), &password()).unwrap();
    assert_eq!(created.list().unwrap(), Listing::default());
    for _ in 0..2 {
        let again = engine.connect(&fixture.repository(), &password()).unwrap();
        assert_eq!(again.unique_id(), created.unique_id());
        assert!(!again.unique_id().is_empty());
    }
    let other = Fixture::new();
    let other = engine.create(&other.repository(), &password()).unwrap();
    assert_ne!(other.unique_id(), created.unique_id());
}

pub fn wrong_password_is_classified(engine: &dyn Engine) {
    let fixture = Fixture::new();
    engine.create(&fixture.repository(), &password()).unwrap();
    let wrong = Password::new("another password");
    assert_eq!(
        class(engine.connect(&fixture.repository(), &wrong)),
        ErrorClass::InvalidPassword
    );
    assert!(!format!("{wrong:?}").contains("another"));
}

pub fn absent_repository_is_not_initialized(engine: &dyn Engine) {
    let fixture = Fixture::new();
    assert_eq!(
        class(engine.connect(&fixture.repository(), &password())),
        ErrorClass::NotInitialized
    );
    assert!(!fixture.repository().exists(), "connecting creates nothing");
    fs::create_dir(fixture.repository()).unwrap();
    assert_eq!(
        class(engine.connect(&fixture.repository(), &password())),
        ErrorClass::NotInitialized
    );
    assert_eq!(fs::read_dir(fixture.repository()).unwrap().count(), 0);
}

pub fn unreadable_location_is_not_absent(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let below_a_file = fixture.source().join("a");
    for location in [below_a_file.clone(), below_a_file.join("sub")] {
        assert_eq!(
            class(engine.connect(&location, &password())),
            ErrorClass::Unreachable
        );
        assert_eq!(
            class(engine.create(&location, &password())),
            ErrorClass::Unreachable
        );
    }
}

pub fn create_never_overwrites(engine: &dyn Engine) {
    let fixture = Fixture::new();
    fs::create_dir_all(fixture.repository().join("lost+found")).unwrap();
    let unique_id = engine
        .create(&fixture.repository(), &password())
        .unwrap()
        .unique_id()
        .to_owned();
    assert_eq!(
        class(engine.create(&fixture.repository(), &password())),
        ErrorClass::Failed
    );
    let still = engine.connect(&fixture.repository(), &password()).unwrap();
    assert_eq!(still.unique_id(), &unique_id);
    assert_eq!(
        class(engine.create(&fixture.source(), &password())),
        ErrorClass::Failed
    );
    assert_eq!(fs::read_dir(fixture.source()).unwrap().count(), 2, "untouched");
}

pub fn listing_matches_backup_result(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let before = Timestamp::now();
    let taken = back_up(&fixture, repository.as_mut(), &["one", "two"]);
    let after = Timestamp::now();
    let listing = repository.list().unwrap();
    assert_eq!(listing.snapshots.len(), 2);
    assert!(listing.unreadable.is_empty());
    for (info, uid) in taken.iter().zip(["one", "two"]) {
        // The added bytes are known only right after the backup.
        let mut as_reported = listing.find(&info.id).unwrap().clone();
        if let Some(sizes) = &mut as_reported.sizes {
            sizes.bytes_new = sizes.bytes_new.or(info.sizes.unwrap().bytes_new);
        }
        assert_eq!(as_reported, *info);
        let request = fixture.request(uid);
        assert_eq!(info.source, request.source);
        assert_eq!(info.cluster, Some(request.cluster));
        assert_eq!(info.snapshot_uid, Some(request.snapshot_uid));
        let mut tags = info.tags.clone();
        tags.remove(holdfast_engine::TAG_METADATA);
        assert_eq!(tags, request.tags);
        assert!(before <= info.start && info.start <= info.end.unwrap() && info.end.unwrap() <= after);
        assert_eq!(info.sizes.unwrap().size_bytes, 1500);
    }
    let first = taken[0].sizes.unwrap();
    let second = taken[1].sizes.unwrap();
    assert_eq!(
        (first.files_new, first.files_modified, first.files_unchanged),
        (2, 0, 0)
    );
    assert_eq!(
        (second.files_new, second.files_modified, second.files_unchanged),
        (0, 0, 2)
    );
    assert!(first.bytes_new.unwrap() > 0);
    assert_eq!(
        second.bytes_new,
        Some(0),
        "nothing changed, nothing is stored again"
    );
}

pub fn changes_are_deduplicated(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let before = back_up(&fixture, repository.as_mut(), &["one"]);
    fs::write(fixture.source().join("c"), "c".repeat(2000)).unwrap();
    let progress = holdfast_engine::ProgressCounter::default();
    repository.track_backups(progress.clone());
    let taken = back_up(&fixture, repository.as_mut(), &["two", "three"]);
    assert_eq!(progress.done(), 2 * 3500, "unchanged files count as progress");
    assert_eq!(taken[0].root, taken[1].root, "the same files");
    assert_ne!(taken[0].root, before[0].root, "other files");
    assert_eq!(taken[0].sizes.unwrap().files_new, 1);
    assert!(taken[0].sizes.unwrap().bytes_new.unwrap() > 0);
    assert_eq!(
        taken[1].sizes.unwrap().bytes_new,
        Some(0),
        "the index of the batch sees its own additions"
    );
}

pub fn unreadable_source_saves_no_snapshot(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let mut bad = fixture.request("two");
    bad.read_from = fixture.source().join("absent");
    let requests = [fixture.request("one"), bad, fixture.request("three")];
    let mut taken = Vec::new();
    let result = repository.back_up(&requests, &mut |n, _| taken.push(n));
    assert_eq!(class(result), ErrorClass::SourceUnreadable);
    assert_eq!(taken, [0]);
    assert_eq!(repository.list().unwrap().snapshots.len(), 1);
}

/// Uses a path longer than `PATH_MAX`, which even root cannot read. Renaming from the inside out builds it.
pub fn partly_unreadable_source_saves_no_snapshot(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let mut deepest = fixture.source();
    for _ in 0..20 {
        deepest.push("d");
    }
    fs::create_dir_all(&deepest).unwrap();
    fs::write(deepest.join("file"), "unreachable").unwrap();
    for _ in 0..20 {
        fs::rename(&deepest, deepest.with_file_name("d".repeat(250))).unwrap();
        deepest.pop();
    }
    let result = repository.back_up(&[fixture.request("one")], &mut |_, _| panic!("taken"));
    let error = result.unwrap_err();
    // `SourceUnreadable` would advise another user.
    assert_eq!(error.class(), ErrorClass::Failed);
    assert!(error.to_string().contains("file name too long"), "{error}");
    assert!(repository.list().unwrap().snapshots.is_empty());
    fs::remove_dir_all(fixture.source().join("d".repeat(250))).unwrap();
    back_up(&fixture, repository.as_mut(), &["one"]);
}

pub fn excluded_files_are_omitted(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let files = [
        "lost+found/a",
        "sub/lost+found/b",
        "System Volume Information/c",
        "sub/@eaDir/d",
        "sub/deep/e.tmp",
        "sub/f",
        "other/sub/g",
        "kept",
        "caches/h",
    ];
    for file in files {
        let file = fixture.source().join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "x").unwrap();
    }
    let tag = "Signature: 8a477f597d28d172789f06886806bc55\n";
    fs::write(fixture.source().join("caches/CACHEDIR.TAG"), tag).unwrap();
    let mut left = |uid: &str, ignore: Option<&[&str]>, caches: Option<bool>| {
        let mut request = fixture.request(uid);
        request.options.ignore = ignore.map(|rules| rules.iter().map(ToString::to_string).collect());
        request.options.ignore_cache_dirs = caches;
        let mut id = SnapshotId::default();
        repository
            .back_up(&[request], &mut |_, info| id.clone_from(&info.id))
            .unwrap();
        let to = fixture.source().with_extension(uid);
        repository
            .restore(&id, &to, &RestoreOptions::default(), &ProgressCounter::default())
            .unwrap();
        let present = files.into_iter().filter(|file| to.join(file).exists());
        present.collect::<Vec<_>>()
    };
    let rules = ["/lost+found", "System Volume Information", "@eaDir", "*.tmp"];
    assert_eq!(
        left("some", Some(&rules), Some(true)),
        ["sub/lost+found/b", "sub/f", "other/sub/g", "kept"]
    );
    // A rule with a slash is anchored, and earlier rules do not persist.
    assert_eq!(
        left("place", Some(&["sub/f"]), Some(false)),
        files
            .into_iter()
            .filter(|file| *file != "sub/f")
            .collect::<Vec<_>>()
    );
    assert_eq!(left("none", Some(&[]), Some(false)), files);
}

pub fn reserved_tags_and_invalid_paths_are_rejected(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let mut reserved = fixture.request("one");
    reserved
        .tags
        .insert("holdfast-cluster".to_owned(), "forged".to_owned());
    let mut rejected = vec![reserved];
    for path in ["pvc/data", "/pvc/../data", "/pvc/./data", "/pvc/data/", ""] {
        let mut invalid = fixture.request("one");
        invalid.source.path = path.to_owned();
        rejected.push(invalid);
    }
    for request in rejected {
        let result = repository.back_up(&[request], &mut |_, _| panic!("taken"));
        assert_eq!(class(result), ErrorClass::Failed);
    }
    assert!(repository.list().unwrap().snapshots.is_empty());
}

pub fn delete_accepts_absent_and_duplicate_ids(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let taken = back_up(&fixture, repository.as_mut(), &["one", "two", "three"]);
    let absent = "0".repeat(taken[0].id.len());
    let requested = [&taken[0].id, &absent.as_str().into(), &taken[1].id, &taken[0].id].map(Clone::clone);
    repository.delete(&requested).unwrap();
    assert_eq!(ids(&repository.list().unwrap()), [taken[2].id.as_str()]);
    repository.delete(&requested).unwrap();
    repository.delete(&[]).unwrap();
    assert_eq!(ids(&repository.list().unwrap()), [taken[2].id.as_str()]);
}

pub fn pin_round_trips_and_does_not_block_delete(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let taken = back_up(&fixture, repository.as_mut(), &["one", "two"]);
    // Only the id may change.
    let now = |repository: &dyn Repository| {
        let listing = repository.list().unwrap();
        assert_eq!(listing.snapshots.len(), 2);
        let found = listing.snapshots.into_iter();
        let mut matching = found.filter(|s| s.snapshot_uid.as_deref() == Some("one"));
        let found = matching.next().unwrap();
        assert_eq!((&found.source, found.start), (&taken[0].source, taken[0].start));
        assert_eq!(
            (&found.cluster, &found.tags, found.end),
            (&taken[0].cluster, &taken[0].tags, taken[0].end)
        );
        assert!(found.root.is_some());
        assert_eq!(found.root, taken[0].root);
        found
    };
    assert!(!now(repository.as_ref()).pinned);
    repository.pin(&taken[0].id, PinChange::Remove).unwrap();
    assert_eq!(
        now(repository.as_ref()).id,
        taken[0].id,
        "unpinning an unpinned snapshot changes nothing"
    );
    repository.pin(&taken[0].id, PinChange::Add).unwrap();
    let pinned = now(repository.as_ref());
    assert!(pinned.pinned && pinned.pin_is_ours);
    assert_ne!(pinned.id, taken[0].id);
    assert_eq!(
        class(repository.pin(&taken[0].id, PinChange::Add)),
        ErrorClass::Failed,
        "the old id is gone"
    );
    repository.pin(&pinned.id, PinChange::Add).unwrap();
    assert_eq!(now(repository.as_ref()), pinned, "already pinned");
    assert_eq!(find_damage(repository.as_ref(), 0), []);
    repository.pin(&pinned.id, PinChange::Remove).unwrap();
    let unpinned = now(repository.as_ref());
    assert!(!unpinned.pinned && !unpinned.pin_is_ours);
    repository.pin(&unpinned.id, PinChange::Add).unwrap();
    repository.delete(&[now(repository.as_ref()).id]).unwrap();
    assert_eq!(ids(&repository.list().unwrap()), [taken[1].id.as_str()]);
}

pub fn partial_id_deletes_nothing(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let taken = back_up(&fixture, repository.as_mut(), &["one"]);
    for part in ["", "latest", &taken[0].id[..8]] {
        let result = repository.delete(&[part.into()]);
        let left = repository.list().unwrap();
        assert_eq!(left.snapshots.len(), 1, "{part:?}: {result:?}");
    }
}

pub fn listing_is_not_cached(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let ours = engine.create(&fixture.repository(), &password()).unwrap();
    assert!(ours.list().unwrap().snapshots.is_empty());
    let mut theirs = engine.connect(&fixture.repository(), &password()).unwrap();
    let taken = back_up(&fixture, theirs.as_mut(), &["one", "two"]);
    assert_eq!(ours.list().unwrap().snapshots.len(), 2);
    theirs.delete(&[taken[0].id.clone()]).unwrap();
    assert_eq!(ids(&ours.list().unwrap()), [taken[1].id.as_str()]);
}

pub fn missing_directory_fails_listing(engine: &dyn Engine, parts: &[&str]) {
    for part in parts {
        let fixture = Fixture::new();
        let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
        let taken = back_up(&fixture, repository.as_mut(), &["one"]);
        let location = match *part {
            "" => fixture.repository(),
            part => fixture.repository().join(part),
        };
        let aside = fixture.repository().with_extension("aside");
        fs::rename(&location, &aside).unwrap();
        // Only a repository that still has its other files can be damaged.
        let is_expected =
            |class| class == ErrorClass::Unreachable || (class == ErrorClass::Damaged && !part.is_empty());
        assert!(is_expected(class(repository.list())), "{part:?} missing");
        fs::write(&location, "a file instead").unwrap();
        assert!(is_expected(class(repository.list())), "{part:?} is a file");
        let _ = repository.delete(&[taken[0].id.clone()]);
        fs::remove_file(&location).unwrap();
        fs::rename(&aside, &location).unwrap();
        assert_eq!(ids(&repository.list().unwrap()), [taken[0].id.as_str()]);
    }
}

pub fn replaced_repository_is_detected(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let repository = engine.create(&fixture.repository(), &password()).unwrap();
    fs::rename(fixture.repository(), fixture.repository().with_extension("aside")).unwrap();
    engine.create(&fixture.repository(), &password()).unwrap();
    assert_eq!(class(repository.list()), ErrorClass::Replaced);
}

/// Mode and content (or symlink target) of every entry under `root`.
pub fn tree(root: &Path) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
    let mut found = BTreeMap::new();
    let mut todo = vec![root.to_owned()];
    while let Some(directory) = todo.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let metadata = fs::symlink_metadata(&path).unwrap();
            let content = if metadata.is_dir() {
                todo.push(path.clone());
                Vec::new()
            } else if metadata.is_symlink() {
                fs::read_link(&path)
                    .unwrap()
                    .into_os_string()
                    .into_encoded_bytes()
            } else {
                fs::read(&path).unwrap()
            };
            found.insert(
                path.strip_prefix(root).unwrap().to_owned(),
                (metadata.mode(), content),
            );
        }
    }
    found
}

pub fn restore_matches_source(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let source = fixture.source();
    fs::write(source.join("empty"), "").unwrap();
    fs::create_dir(source.join("hollow")).unwrap();
    fs::write(source.join("script"), "#!/bin/sh").unwrap();
    fs::set_permissions(source.join("script"), fs::Permissions::from_mode(0o750)).unwrap();
    std::os::unix::fs::symlink("sub/b", source.join("link")).unwrap();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let taken = back_up(&fixture, repository.as_mut(), &["one"]);
    let original = tree(&source);
    assert_eq!(original.len(), 7);
    fs::write(source.join("a"), "changed since").unwrap();
    back_up(&fixture, repository.as_mut(), &["two"]);
    let target = fixture.repository().with_extension("restored");
    let restored = repository
        .restore(
            &taken[0].id,
            &target,
            &RestoreOptions::default(),
            &ProgressCounter::default(),
        )
        .unwrap();
    assert_eq!(tree(&target), original);
    assert_eq!(restored.mismatches, Vec::new(), "everything could be set");
    // A second restore overwrites changed files and keeps extra files.
    fs::write(target.join("a"), "damaged").unwrap();
    fs::write(target.join("more"), "mine").unwrap();
    repository
        .restore(
            &taken[0].id,
            &target,
            &RestoreOptions::default(),
            &ProgressCounter::default(),
        )
        .unwrap();
    assert_eq!(fs::read(target.join("more")).unwrap(), b"mine");
    fs::remove_file(target.join("more")).unwrap();
    assert_eq!(tree(&target), original);
    for absent in [
        "0".repeat(taken[0].id.len()),
        taken[0].id[..8].to_owned(),
        "latest".to_owned(),
    ] {
        assert_eq!(
            class(repository.restore(
                &absent.as_str().into(),
                &target.join("absent"),
                &RestoreOptions::default(),
                &ProgressCounter::default()
            )),
            ErrorClass::Failed
        );
        assert!(!target.join("absent").exists());
    }
}

/// Verifies all snapshots, which must be readable.
fn find_damage(repository: &dyn Repository, read_percent: u8) -> Vec<holdfast_engine::Damage> {
    let listing = repository.list().unwrap();
    assert!(listing.unreadable.is_empty(), "{:?}", listing.unreadable);
    repository.verify(&listing.snapshots, read_percent).unwrap()
}

/// `damage` must corrupt file data but not snapshot metadata.
pub fn verification_finds_damaged_data(engine: &dyn Engine, damage: impl Fn(&Path)) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    assert_eq!(find_damage(repository.as_ref(), 100), []);
    back_up(&fixture, repository.as_mut(), &["one", "two"]);
    assert_eq!(find_damage(repository.as_ref(), 0), []);
    assert_eq!(find_damage(repository.as_ref(), 100), []);
    damage(&fixture.repository());
    let fresh = engine.connect(&fixture.repository(), &password()).unwrap();
    assert_ne!(find_damage(fresh.as_ref(), 100), []);
}

pub fn maintenance_marks_only_unreferenced_data(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let kept = back_up(&fixture, repository.as_mut(), &["one"]);
    let original = tree(&fixture.source());
    let nothing = repository.reclaim(Effort::Full, None).unwrap();
    assert_eq!(nothing.marked_bytes, 0);
    // Incompressible data.
    let noise: Vec<u8> = (0..100_000_u32)
        .scan(1_u32, |state, _| {
            *state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            Some((*state >> 24) as u8)
        })
        .collect();
    fs::write(fixture.source().join("noise"), noise).unwrap();
    let deleted = back_up(&fixture, repository.as_mut(), &["two"]);
    let stored = repository.stored_bytes().unwrap();
    assert!(stored > 90_000, "{stored}");
    repository.delete(&[deleted[0].id.clone()]).unwrap();
    let marked = repository.reclaim(Effort::Full, None).unwrap();
    assert!((90_000..200_000).contains(&marked.marked_bytes), "{marked:?}");
    assert_eq!(marked.freed_bytes, 0, "not before the safety period is over");
    assert_eq!(find_damage(repository.as_ref(), 100), []);
    let target = fixture.repository().with_extension("restored");
    repository
        .restore(
            &kept[0].id,
            &target,
            &RestoreOptions::default(),
            &ProgressCounter::default(),
        )
        .unwrap();
    assert_eq!(tree(&target), original);
}

pub fn restore_applies_existing_file_options(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let taken = back_up(&fixture, repository.as_mut(), &["one"]);
    let original = tree(&fixture.source());
    let target = fixture.repository().with_extension("restored");
    let restore = |options: &RestoreOptions| {
        repository
            .restore(&taken[0].id, &target, options, &ProgressCounter::default())
            .unwrap()
    };
    let keep = RestoreOptions {
        existing: Existing::Keep,
        ..RestoreOptions::default()
    };
    let exact = RestoreOptions {
        delete_extra: true,
        ..RestoreOptions::default()
    };
    fs::create_dir_all(&target).unwrap();
    fs::write(target.join("a"), "mine").unwrap();
    fs::write(target.join("more"), "mine too").unwrap();
    restore(&keep);
    assert_eq!(fs::read(target.join("a")).unwrap(), b"mine");
    let reject = RestoreOptions {
        existing: Existing::Reject,
        ..RestoreOptions::default()
    };
    let rejected = repository.restore(&taken[0].id, &target, &reject, &ProgressCounter::default());
    assert_eq!(class(rejected), ErrorClass::TargetUnwritable);
    assert_eq!(fs::read(target.join("a")).unwrap(), b"mine");
    let restored = restore(&exact);
    assert_eq!(tree(&target), original);
    let files = original
        .values()
        .filter(|(mode, _)| mode & 0o170_000 == 0o100_000);
    assert_eq!(restored.files, files.count() as u64);
    let bytes = original
        .values()
        .filter(|(mode, _)| mode & 0o170_000 == 0o100_000);
    assert_eq!(
        restored.bytes,
        bytes.map(|(_, content)| content.len() as u64).sum::<u64>()
    );

    // A link in the way of a file is replaced, never written through.
    let outside = target.with_extension("outside");
    fs::write(&outside, "not in the target").unwrap();
    fs::remove_file(target.join("a")).unwrap();
    std::os::unix::fs::symlink(&outside, target.join("a")).unwrap();
    restore(&RestoreOptions::default());
    assert_eq!(fs::read(&outside).unwrap(), b"not in the target");
    assert_eq!(tree(&target), original);
}

/// Restic records no owner, so any client may run maintenance.
pub fn only_owner_runs_maintenance(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let recorded = repository.maintainer().unwrap();
    repository.set_maintainer("cluster-a/vault").unwrap();
    let mut again = engine.connect(&fixture.repository(), &password()).unwrap();
    let name = "cluster-a/vault".to_owned();
    match recorded {
        None => assert_eq!(again.maintainer().unwrap(), None),
        Some(maintainer) => {
            assert!(maintainer.is_default, "{maintainer:?}");
            let is_default = false;
            let found: Maintainer = again.maintainer().unwrap().unwrap();
            assert_eq!((found.name, found.is_default), (name, is_default));
            for other in [None, Some("cluster-b/vault")] {
                let rejected = again.reclaim(Effort::Quick, other).unwrap_err();
                assert_eq!(rejected.class(), ErrorClass::Failed);
                assert!(rejected.to_string().contains("cluster-a/vault"), "{rejected}");
            }
            again.set_maintainer("me").unwrap_err();
        }
    }
    for effort in [Effort::Quick, Effort::Full] {
        again.reclaim(effort, Some("cluster-a/vault")).unwrap();
    }
}

pub fn reader_returns_directories_and_contents(engine: &dyn Engine) {
    use holdfast_engine::files::Entry;
    let fixture = Fixture::new();
    // Larger than the largest chunk of either engine.
    let large = "0123456789abcdef".repeat(550_000);
    fs::write(fixture.source().join("large"), &large).unwrap();
    fs::create_dir(fixture.source().join("empty")).unwrap();
    std::os::unix::fs::symlink("sub/b", fixture.source().join("link")).unwrap();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let taken = back_up(&fixture, repository.as_mut(), &["one"]);
    let reader = repository.reader().unwrap();
    let read = |directories: &[&Entry]| {
        let mut all: Vec<Vec<Entry>> = Vec::new();
        let result = reader.directories(directories, &mut |index, mut entries| {
            assert_eq!(index, all.len());
            entries.sort_by(|a, b| a.name.cmp(&b.name));
            all.push(entries);
            Ok(())
        });
        result.map(|()| all)
    };
    let top = read(&[&reader.root(&taken[0])]).unwrap().remove(0);
    let [a, empty, big, link, sub] = &top[..] else {
        panic!("{top:?}");
    };
    assert_eq!([a.size, empty.size, big.size, link.size], [1000, 0, 8_800_000, 5]);
    let below = read(&[empty, sub]).unwrap();
    assert_eq!((below[0].len(), below[1].len()), (0, 1), "{below:?}");
    let mut contents: Vec<u8> = Vec::new();
    reader
        .contents(&[a, link, big, &below[1][0]], &mut contents)
        .unwrap();
    let expected = format!("{}sub/b{large}{}", "a".repeat(1000), "b".repeat(500));
    assert!(contents == expected.as_bytes(), "got {} bytes", contents.len());

    let mut full = [0_u8; 10];
    assert!(reader.contents(&[big], &mut &mut full[..]).is_err());
    assert!(read(&[&Entry::root("--help")]).is_err());
}

/// Defines a test for each case that needs only an engine. The tests are skipped if `$engine` is `None`.
macro_rules! suite {
    ($engine:expr $(, #[$attribute:meta])?) => {
        conformance::suite!($engine, [$(#[$attribute])?];
            unique_id_is_stable,
            wrong_password_is_classified,
            absent_repository_is_not_initialized,
            unreadable_location_is_not_absent,
            create_never_overwrites,
            listing_matches_backup_result,
            changes_are_deduplicated,
            unreadable_source_saves_no_snapshot,
            partly_unreadable_source_saves_no_snapshot,
            excluded_files_are_omitted,
            reserved_tags_and_invalid_paths_are_rejected,
            delete_accepts_absent_and_duplicate_ids,
            pin_round_trips_and_does_not_block_delete,
            partial_id_deletes_nothing,
            listing_is_not_cached,
            replaced_repository_is_detected,
            reader_returns_directories_and_contents,
            restore_matches_source,
            restore_applies_existing_file_options,
            maintenance_marks_only_unreferenced_data,
            only_owner_runs_maintenance,
        );
    };
    ($engine:expr, $attributes:tt; $($name:ident,)*) => {
        $(conformance::suite!($engine, $attributes, $name);)*
    };
    ($engine:expr, [$(#[$attribute:meta])?], $name:ident) => {
        #[test]
        $(#[$attribute])?
        fn $name() {
            conformance::$name(&$engine);
        }
    };
}

pub(crate) use suite;
