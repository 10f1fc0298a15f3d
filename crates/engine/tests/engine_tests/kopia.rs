//! Runs the conformance suite and Kopia-specific tests against the real kopia CLI.

use crate::cli::{KopiaCli, binary, kopia};
use crate::conformance::{self, Fixture, InDirectory, back_up, password};
use crate::repository_ext::RepositoryExt as _;
use holdfast_engine::kopia::Kopia;
use holdfast_engine::{Effort, EngineError, ErrorClass, PinChange, Repository, SnapshotInfo, SourceId};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::work::KopiaFormat;
use std::fs;
use std::path::{Path, PathBuf};

conformance::suite!(kopia(), #[ignore = "needs kopia"]);

/// Creates a repository with the default format.
fn create() -> (Fixture, Box<dyn Repository>) {
    let fixture = Fixture::new();
    let created = kopia().create(&fixture.repository(), &password());
    (fixture, created.unwrap())
}

#[test]
#[ignore = "needs kopia"]
fn missing_directory_fails_listing() {
    // `x` holds the indexes, without which kopia reports an empty repository.
    conformance::missing_directory_fails_listing(&kopia(), &["", "x"]);
}

#[test]
#[ignore = "needs kopia"]
fn verification_finds_damaged_data() {
    // File data is in `p`; manifests and directories are in `q`.
    conformance::verification_finds_damaged_data(&kopia(), |root| overwrite(&root.join("p")));
}

fn overwrite(directory: &Path) {
    for pack in files(directory) {
        let length = fs::metadata(&pack).unwrap().len();
        fs::write(pack, vec![0; usize::try_from(length).unwrap()]).unwrap();
    }
}

#[test]
#[ignore = "needs kopia"]
fn kopia_retention_never_expires_holdfast_snapshots() {
    let binary = binary();
    let (fixture, mut repository) = create();
    let cli = KopiaCli::at(&binary, &fixture.repository());
    let keep_one =
        "--keep-latest=1 --keep-hourly=0 --keep-daily=0 --keep-weekly=0 --keep-monthly=0 --keep-annual=0";
    let set_global = format!("policy set --global --ignore-identical-snapshots=true {keep_one}");
    cli.ok(&set_global.split(' ').collect::<Vec<_>>());
    back_up(&fixture, repository.as_mut(), &["one", "two"]);
    // Another client tightens the source's policy. The next backup must reset it.
    cli.ok(&["policy", "set", "policy@namespace:/pvc/data", "--keep-latest=1"]);
    let ours = repository.list().unwrap().snapshots[0].source.clone();
    let other = SourceId {
        path: "/pvc/never backed up".to_owned(),
        ..ours.clone()
    };
    // One source has its own policy, the other inherits the global one.
    let both = [ours.clone(), other.clone()];
    assert_eq!(repository.expiring(&both).unwrap(), both);
    let mut repository = kopia().connect(&fixture.repository(), &password()).unwrap();
    back_up(&fixture, repository.as_mut(), &["another"]);
    assert_eq!(repository.list().unwrap().snapshots.len(), 3);
    assert_eq!(repository.expiring(&[ours, other.clone()]).unwrap(), [other]);
    // The global policy is untouched.
    let global = cli.ok(&["policy", "show", "--global", "--json"]);
    assert!(global.contains("\"keepLatest\":1,"), "{global}");
}

/// Adds a path longer than `PATH_MAX` to the source and returns a closure that removes it.
fn partly_unreadable(fixture: &Fixture) -> impl Fn() {
    let top = fixture.source().join("d".repeat(250));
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
    move || fs::remove_dir_all(&top).unwrap()
}

#[test]
#[ignore = "slow, needs kopia"]
fn ignored_read_errors_are_counted() {
    let (fixture, mut repository) = create();
    let remove = partly_unreadable(&fixture);
    let mut back_up = |uid: &str, allowed: bool| {
        let mut request = fixture.request(uid);
        request.options.ignore_dir_errors = allowed;
        request.options.ignore_file_errors = allowed;
        let mut failed = None;
        repository.back_up(&[request], &mut |_, info| {
            failed = info.sizes.map(|sizes| sizes.files_failed);
        })?;
        Ok::<_, EngineError>(failed)
    };
    assert_eq!(back_up("allowed", true).unwrap(), Some(1));
    // The option does not persist to the next backup.
    let rejected = back_up("refused", false).unwrap_err();
    assert_eq!(rejected.class(), ErrorClass::Failed);
    remove();
    assert_eq!(back_up("whole", false).unwrap(), Some(0));
}

#[test]
#[ignore = "slow, needs kopia"]
fn socket_fails_backup_only_if_configured() {
    let (fixture, mut repository) = create();
    let _socket = std::os::unix::net::UnixListener::bind(fixture.source().join("socket")).unwrap();
    for (uid, ignore, taken) in [
        ("a", None, true),
        ("b", Some(false), false),
        ("c", Some(true), true),
    ] {
        let mut request = fixture.request(uid);
        request.options.ignore_unknown_types = ignore;
        assert_eq!(
            repository.back_up(&[request], &mut |_, _| {}).is_ok(),
            taken,
            "{uid}"
        );
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn applies_compression_options() {
    let (fixture, mut repository) = create();
    let mut added = |uid: &str, compressor: Option<&str>, never: &[&str]| {
        // New data for each, which compresses well.
        let text = format!("{uid} is backed up. ").repeat(100_000);
        fs::write(fixture.source().join("text.log"), text).unwrap();
        let mut request = fixture.request(uid);
        request.options.compressor = compressor.map(str::to_owned);
        request.options.never_compress = never.iter().map(ToString::to_string).collect();
        let before = repository.stored_bytes().unwrap();
        repository.back_up(&[request], &mut |_, _| {}).unwrap();
        repository.stored_bytes().unwrap() - before
    };
    assert!(added("plain", None, &[]) > 1_000_000);
    assert!(added("zstd", Some("zstd"), &[".jpg"]) < 100_000);
    assert!(added("never", Some("zstd"), &[".log"]) > 1_000_000);
    assert!(added("no more", None, &[]) > 1_000_000);
    assert!(added("gzip", Some("gzip"), &[]) < 100_000);

    let mut request = fixture.request("typo");
    request.options.compressor = Some("zsdt".to_owned());
    let error = repository.back_up(&[request], &mut |_, _| {}).unwrap_err();
    assert!(error.to_string().contains(r#"no compressor "zsdt""#), "{error}");
}

#[test]
#[ignore = "slow, needs kopia"]
fn global_policy_applies_to_holdfast_sources() {
    let binary = binary();
    let fixture = Fixture::new();
    kopia().create(&fixture.repository(), &password()).unwrap();
    let cli = KopiaCli::at(&binary, &fixture.repository());
    let global = |flag: &str| cli.ok(&["policy", "set", "--global", flag]);
    global("--ignore-cache-dirs=false");
    global("--add-ignore=*.log");
    global("--add-never-compress=.gz");
    let source = fixture.source();
    fs::create_dir_all(source.join("cache")).unwrap();
    let tag = "Signature: 8a477f597d28d172789f06886806bc55";
    for (name, text) in [
        ("cache/CACHEDIR.TAG", tag),
        ("cache/kept", ""),
        ("x.log", ""),
        ("x.tmp", ""),
    ] {
        fs::write(source.join(name), text).unwrap();
    }
    // Takes a snapshot and reports which of the three files it contains.
    let taken = |uid: &str, ignore: Option<&[&str]>, never: &[&str]| {
        let mut request = fixture.request(uid);
        request.options.ignore = ignore.map(|rules| rules.iter().map(ToString::to_string).collect());
        request.options.never_compress = never.iter().map(ToString::to_string).collect();
        let mut repository = kopia().connect(&fixture.repository(), &password()).unwrap();
        let mut id = SnapshotId::default();
        let mut took = |_: usize, info: &SnapshotInfo| id.clone_from(&info.id);
        repository.back_up(&[request], &mut took).unwrap();
        let files = cli.ok(&["ls", "--recursive", &id]);
        ["cache/kept", "x.log", "x.tmp"]
            .map(|name| files.lines().any(|line| line.ends_with(&format!("/{name}"))))
    };
    assert_eq!(taken("said", Some(&["*.tmp"]), &[".jpg"]), [true, false, false]);
    assert_eq!(taken("nothing", Some(&[]), &[]), [true, false, true]);
    global("--remove-ignore=*.log");
    assert_eq!(taken("no more", Some(&[]), &[]), [true, true, true]);

    // Rules in the source's own policy are those of earlier options.
    cli.ok(&[
        "policy",
        "set",
        "policy@namespace:/pvc/data",
        "--add-ignore=*.tmp",
    ]);
    assert_eq!(taken("outdated", Some(&[]), &[]), [true, true, true]);

    global("--compression=zstd");
    let added = |name: &str| {
        let repository = kopia().connect(&fixture.repository(), &password()).unwrap();
        let before = repository.stored_bytes().unwrap();
        fs::write(source.join(name), name.repeat(500_000)).unwrap();
        taken(name, None, &[".jpg"]);
        repository.stored_bytes().unwrap() - before
    };
    assert_eq!(
        ["a.gz", "a.jpg", "a.txt"].map(|name| added(name) > 1_000_000),
        [true, true, false]
    );
}

#[test]
#[ignore = "needs kopia"]
fn maintenance_never_deletes_unrelated_files() {
    let (fixture, mut repository) = create();
    back_up(&fixture, repository.as_mut(), &["one"]);
    for name in ["passwords.tgz", "_config.yml"] {
        // kopia stores a blob as `<id>.f`.
        let file = fixture.repository().join(format!("{name}.f"));
        fs::write(&file, "somebody's").unwrap();
        let old = std::time::SystemTime::now() - std::time::Duration::from_secs(40 * 24 * 3600);
        let opened = fs::File::options().write(true).open(&file).unwrap();
        opened.set_modified(old).unwrap();
        for effort in [Effort::Quick, Effort::Full] {
            let error = repository.reclaim(effort, None).unwrap_err();
            assert_eq!(error.class(), ErrorClass::Failed);
            assert!(error.to_string().contains(&format!("`{name}`")), "{error}");
        }
        assert!(file.exists());
        fs::remove_file(file).unwrap();
    }
    fs::write(fixture.repository().join("photos.zip.f"), "somebody's").unwrap();
    repository.reclaim(Effort::Full, None).unwrap();
}

#[test]
#[ignore = "slow, needs kopia"]
fn applies_format_and_parameters() {
    let binary = binary();
    let fixture = Fixture::new();
    let hours = |hours: u64| Some(hours * 3600);
    let format = KopiaFormat {
        encryption: Some("CHACHA20-POLY1305-HMAC-SHA256".to_owned()),
        splitter: Some("FIXED-1M".to_owned()),
        hash: Some("BLAKE3-256".to_owned()),
        ecc: Some(("REED-SOLOMON-CRC32".to_owned(), 5)),
        epoch_min_seconds: hours(6),
        ..KopiaFormat::default()
    };
    let engine = Kopia { format, ..kopia() };
    let repository = engine.create(&fixture.repository(), &password()).unwrap();
    repository.apply_parameters().unwrap();
    let cli = KopiaCli::at(&binary, &fixture.repository());
    let status = || {
        let status = cli.ok(&["repository", "status", "--json"]);
        serde_json::from_str::<serde_json::Value>(&status).unwrap()
    };
    let initial = status();
    assert_eq!(initial["uniqueIDHex"], repository.unique_id().as_str());
    let format = &initial["contentFormat"];
    assert_eq!(format["encryption"], "CHACHA20-POLY1305-HMAC-SHA256");
    assert_eq!(format["hash"], "BLAKE3-256");
    assert_eq!(
        (&format["ecc"], &format["eccOverheadPercent"]),
        (&"REED-SOLOMON-CRC32".into(), &5.into())
    );
    assert_eq!(initial["objectFormat"]["splitter"], "FIXED-1M");
    let min_hours = |status: serde_json::Value| {
        status["contentFormat"]["epochParameters"]["MinEpochDuration"]
            .as_u64()
            .unwrap()
            / 3_600_000_000_000
    };
    assert_eq!(min_hours(initial), 6);
    // Another client's value stays unless a value is configured.
    cli.ok(&["repository", "set-parameters", "--epoch-min-duration=12h"]);
    let open = |engine: Kopia| engine.connect(&fixture.repository(), &password()).unwrap();
    open(kopia()).apply_parameters().unwrap();
    let cli = KopiaCli::at(&binary, &fixture.repository());
    let now = cli.ok(&["repository", "status", "--json"]);
    assert_eq!(min_hours(serde_json::from_str(&now).unwrap()), 12);
    let requested = KopiaFormat {
        epoch_min_seconds: hours(8),
        ..KopiaFormat::default()
    };
    open(Kopia {
        format: requested,
        ..kopia()
    })
    .apply_parameters()
    .unwrap();
    let cli = KopiaCli::at(&binary, &fixture.repository());
    let now = cli.ok(&["repository", "status", "--json"]);
    assert_eq!(min_hours(serde_json::from_str(&now).unwrap()), 8);
}

#[test]
#[ignore = "needs kopia"]
fn foreign_pin_is_listed_and_does_not_block_deletion() {
    let binary = binary();
    let (fixture, mut repository) = create();
    let taken = back_up(&fixture, repository.as_mut(), &["one", "two"]);
    assert!(taken.iter().all(|info| !info.pinned));
    let cli = KopiaCli::at(&binary, &fixture.repository());
    let pinned = |repository: &dyn Repository| -> Vec<SnapshotInfo> {
        let listed = repository.list().unwrap().snapshots.into_iter();
        listed.filter(|info| info.pinned).collect()
    };
    cli.ok(&["snapshot", "pin", &taken[0].id, "--add", "keep"]);
    let found = pinned(repository.as_ref());
    assert_eq!(found.len(), 1);
    // Only the id and the pin change.
    assert_ne!(found[0].id, taken[0].id);
    let before = SnapshotInfo {
        id: found[0].id.clone(),
        pinned: true,
        sizes: found[0].sizes,
        ..taken[0].clone()
    };
    assert_eq!(found[0], before);
    cli.ok(&["snapshot", "pin", &found[0].id, "--remove", "keep"]);
    assert!(pinned(repository.as_ref()).is_empty());

    // Removing Holdfast's pin keeps the other client's pin.
    cli.ok(&["snapshot", "pin", &taken[1].id, "--add", "keep"]);
    let theirs = pinned(repository.as_ref()).remove(0);
    assert!(!theirs.pin_is_ours);
    repository.pin(&theirs.id, PinChange::Add).unwrap();
    let both = pinned(repository.as_ref()).remove(0);
    assert!(both.pin_is_ours);
    repository.pin(&both.id, PinChange::Remove).unwrap();
    let theirs = pinned(repository.as_ref()).remove(0);
    assert!(!theirs.pin_is_ours);
    repository.pin(&theirs.id, PinChange::Remove).unwrap();
    assert_eq!(pinned(repository.as_ref()), [theirs]);
    let id = pinned(repository.as_ref()).remove(0).id;
    repository.delete(std::slice::from_ref(&id)).unwrap();
    let left = repository.list().unwrap();
    assert!(!left.contains(&id));
    assert_eq!(left.snapshots.len(), 1);
}

#[test]
#[ignore = "needs kopia"]
fn reading_does_not_modify_repository() {
    let binary = binary();
    let (fixture, created) = create();
    let cli = KopiaCli::at(&binary, &fixture.repository());
    // A writable connection compacts the manifests once they are in 16 contents. Creating the repository wrote one.
    let source = fixture.source();
    let sources = [source.to_str().unwrap(); 15];
    cli.ok(&[
        &[
            "snapshot",
            "create",
            "--flush-per-source",
            "--no-send-snapshot-report",
        ],
        &sources[..],
    ]
    .concat());
    let before = files(&fixture.repository().join("q"));
    for repository in [
        created,
        kopia().connect(&fixture.repository(), &password()).unwrap(),
    ] {
        let unread = files(&fixture.repository());
        repository.list().unwrap();
        assert_eq!(files(&fixture.repository()), unread);
    }
    cli.ok(&["snapshot", "list", "--all"]);
    assert_ne!(
        files(&fixture.repository().join("q")),
        before,
        "an ordinary connection writes when it reads; else this test proves nothing"
    );
}

fn class<T>(result: Result<T, EngineError>) -> ErrorClass {
    result.err().unwrap().class()
}

pub fn files(root: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut todo = vec![root.to_owned()];
    while let Some(directory) = todo.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                todo.push(path)
            } else {
                found.push(path)
            }
        }
    }
    found.sort();
    found
}

#[test]
#[ignore = "needs kopia"]
fn damaged_manifest_pack_fails_listing() {
    let (fixture, mut repository) = create();
    back_up(&fixture, repository.as_mut(), &["one"]);
    for pack in files(&fixture.repository().join("q")) {
        fs::write(pack, "damaged").unwrap();
    }
    let fresh = kopia().connect(&fixture.repository(), &password()).unwrap();
    assert!(fresh.list().is_err());
}

#[test]
#[ignore = "needs kopia"]
fn recovers_from_interrupted_creation() {
    let fixture = Fixture::new();
    let root = fixture.repository();
    kopia().create(&root, &password()).unwrap();
    // Simulates a crash before the format file is written.
    for entry in fs::read_dir(&root).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            fs::remove_dir_all(path).unwrap();
        }
    }
    fs::remove_file(root.join("kopia.repository.f")).unwrap();
    assert_eq!(
        class(kopia().connect(&root, &password())),
        ErrorClass::NotInitialized
    );
    let mut repository = kopia().create(&root, &password()).unwrap();
    back_up(&fixture, repository.as_mut(), &["one"]);
}

#[test]
#[ignore = "needs kopia"]
fn missing_format_file_blocks_creation() {
    let fixture = Fixture::new();
    let root = fixture.repository();
    let mut repository = kopia().create(&root, &password()).unwrap();
    back_up(&fixture, repository.as_mut(), &["one"]);
    fs::remove_file(root.join("kopia.repository.f")).unwrap();
    assert_eq!(class(kopia().connect(&root, &password())), ErrorClass::Damaged);
    assert_eq!(class(kopia().create(&root, &password())), ErrorClass::Failed);
    assert_eq!(class(repository.list()), ErrorClass::Unreachable);
}

#[test]
#[ignore = "needs kopia"]
fn ambiguous_identity_is_rejected() {
    let (fixture, mut repository) = create();
    for (username, hostname) in [
        ("a@b", "host"),
        ("a:b", "host"),
        ("user", "h:o"),
        ("", "host"),
        ("user", ""),
    ] {
        let mut invalid = fixture.request("one");
        invalid.source.username = username.to_owned();
        invalid.source.hostname = hostname.to_owned();
        let result = repository.back_up(&[invalid], &mut |_, _| panic!("taken"));
        assert_eq!(result.unwrap_err().class(), ErrorClass::Failed);
    }
    assert!(repository.list().unwrap().snapshots.is_empty());
}
