//! Tests that the checks of a rollback find damaged Kopia data, and report it only if kopia confirms it. The operator sets
//! `DamageFound` for every failure of the class `SnapshotsDamaged`.

use super::{backup, backup_item, dry_run, safety_backup, succeeded, take};
use crate::bucket::Bucket;
use crate::known_damage::{assert_restorable, back_up_with_cache, corrupt};
use crate::kopia::{back_up_with_cli, connect, kopia, manifests};
use crate::privileged::walk;
use crate::restores::restore_item;
use crate::support::{CLUSTER, Fixture, OUTAGE_TIMEOUT, random_bytes, source};
use holdfast_protocol::outcome::{FailureClass, TakenSnapshot};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{CacheSizes, EngineKind, KopiaFormat, Operation};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Format {
    Default,
    /// The mover reads the index and the listings, and only kopia reads compressed chunks.
    OtherCompression,
    /// Only kopia reads the repository.
    OtherHash,
}

/// A content that a backup needs.
#[derive(Debug, Clone, Copy)]
enum Part {
    Listing,
    ChunkList,
    /// Of a file with several chunks.
    LastChunk,
    SmallFile,
    SymlinkTarget,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Missing,
    Truncated,
    Corrupt,
}

/// A pack with one content.
struct Pack {
    path: PathBuf,
    /// The offset of the content's last byte.
    last_byte: u64,
    intact: Vec<u8>,
}

impl Pack {
    fn damage(&self, fault: Fault) {
        match fault {
            Fault::Missing => fs::remove_file(&self.path).unwrap(),
            Fault::Truncated => truncate(&self.path, self.last_byte),
            Fault::Corrupt => corrupt(&self.path, self.last_byte as usize),
        }
    }

    fn repair(&self) {
        fs::write(&self.path, &self.intact).unwrap();
    }
}

fn truncate(path: &Path, length: u64) {
    let file = File::options().write(true).open(path).unwrap();
    file.set_len(length).unwrap();
}

/// A Kopia repository with one backup that has every [`Part`].
struct Setup {
    fixture: Fixture,
    chosen: TakenSnapshot,
    /// The object ID of the backup's root.
    root: String,
}

impl Setup {
    /// `other_files` compete with the parts for the 32 chunks of a sample, which prefers large chunks.
    fn new(format: Format, other_files: usize) -> Self {
        let mut fixture = Fixture::empty();
        fixture.engine = EngineKind::Kopia;
        let mut create = fixture.spec(Operation::Bootstrap { create: true });
        create.repository.kopia = Some(KopiaFormat {
            splitter: Some("FIXED-128K".to_owned()),
            hash: (format == Format::OtherHash).then(|| "BLAKE3-256".to_owned()),
            ..KopiaFormat::default()
        });
        fixture.use_repository(&fixture.run_spec(&create));

        fs::write(fixture.path("source/large"), "l".repeat((128 << 10) + 500)).unwrap();
        symlink("large", fixture.path("source/link")).unwrap();
        for number in 0..other_files {
            fs::write(fixture.path(&format!("source/{number}")), random_bytes(50_000)).unwrap();
        }

        let mut item = backup_item(&fixture, "chosen", false);
        item.options.compressor = (format == Format::OtherCompression).then(|| "s2-default".to_owned());
        let chosen = take(&fixture, Operation::Backup { items: vec![item] });

        connect(&fixture);
        let root = text(&manifests(&fixture)[0]["rootEntry"]["obj"]);
        Self {
            fixture,
            chosen,
            root,
        }
    }

    /// The entries of a listing or of a chunk list.
    fn entries(&self, object: &str) -> Vec<Value> {
        let list: Value = serde_json::from_str(&kopia(&self.fixture, &["show", object])).unwrap();
        list["entries"].as_array().unwrap().clone()
    }

    fn entry(&self, name: &str) -> Value {
        let mut entries = self.entries(&self.root).into_iter();
        entries.find(|entry| entry["name"] == name).unwrap()
    }

    fn content_id(&self, part: Part) -> String {
        let object = |name| text(&self.entry(name)["obj"]);
        match part {
            Part::Listing => object("sub"),
            Part::ChunkList => object("large").trim_start_matches('I').to_owned(),
            Part::LastChunk => text(&self.entries(&self.content_id(Part::ChunkList))[1]["o"]),
            Part::SmallFile => object("a"),
            Part::SymlinkTarget => object("link"),
        }
    }

    /// Moves `part` to a pack of its own, as maintenance can, so that no other content reveals its damage.
    fn isolate(&self, part: Part) -> Pack {
        let id = self.content_id(part);
        kopia(
            &self.fixture,
            &[
                "content",
                "rewrite",
                "--safety=none",
                "--dangerous-commands=enabled",
                &id,
            ],
        );

        let listed = kopia(&self.fixture, &["content", "list", "--json"]);
        let contents: Vec<Value> = serde_json::from_str(&listed).unwrap();
        let content = contents
            .iter()
            .find(|content| content["contentID"] == id)
            .unwrap();

        let name = format!("{}.f", text(&content["packFile"]));
        let is_pack = |path: &PathBuf| path.to_string_lossy().replace('/', "").ends_with(&name);
        let path = walk(&self.fixture.path("repository"))
            .into_iter()
            .find(is_pack)
            .unwrap();
        Pack {
            last_byte: content["packOffset"].as_u64().unwrap() + content["length"].as_u64().unwrap() - 1,
            intact: fs::read(&path).unwrap(),
            path,
        }
    }

    /// The Jobs that check the two backups of a rollback.
    fn checks(&self) -> [Operation; 2] {
        [dry_run, safety_backup].map(|operation| operation(&self.fixture, &self.chosen))
    }

    /// Asserts that the dry run reports each fault in each part, and passes without them.
    fn assert_found(&self, parts: &[Part], faults: &[Fault]) {
        let check = || self.fixture.run(dry_run(&self.fixture, &self.chosen));
        for &part in parts {
            let pack = self.isolate(part);
            for &fault in faults {
                pack.damage(fault);
                let run = check();
                assert_eq!(
                    run.class(),
                    Some(FailureClass::SnapshotsDamaged),
                    "{fault:?} {part:?}: {}",
                    run.message
                );
                pack.repair();
            }
        }
        succeeded(check());
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

fn verification() -> Operation {
    Operation::Verify {
        source: source(),
        read_percent: 0,
        restore_to: None,
        tuning: Default::default(),
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn damaged_metadata_and_corrupt_sampled_data_are_reported() {
    for format in [Format::Default, Format::OtherHash] {
        println!("{format:?}");
        let setup = Setup::new(format, 0);
        setup.assert_found(
            &[Part::Listing, Part::ChunkList],
            &[Fault::Missing, Fault::Truncated, Fault::Corrupt],
        );
        setup.assert_found(&[Part::LastChunk], &[Fault::Corrupt]);
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn missing_and_truncated_packs_outside_the_sample_are_reported() {
    for format in [Format::Default, Format::OtherCompression, Format::OtherHash] {
        println!("{format:?}");
        Setup::new(format, 100).assert_found(
            &[Part::LastChunk, Part::SmallFile, Part::SymlinkTarget],
            &[Fault::Missing, Fault::Truncated],
        );
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn warm_cache_hides_no_damage_from_a_confirmation_or_a_retried_backup() {
    for (format, part, fault) in [
        (Format::Default, Part::SmallFile, Fault::Corrupt),
        (Format::Default, Part::Listing, Fault::Missing),
        (Format::Default, Part::ChunkList, Fault::Truncated),
        (Format::OtherHash, Part::SmallFile, Fault::Corrupt),
    ] {
        println!("{format:?} {part:?}");
        let setup = Setup::new(format, 0);
        let fixture = &setup.fixture;
        let pack = setup.isolate(part);
        kopia(fixture, &["show", &setup.content_id(part)]);
        fs::rename(fixture.path("person-cache"), fixture.path("cache")).unwrap();
        pack.damage(fault);

        // The cache must not answer for kopia's confirmation of a failed read.
        if format == Format::Default {
            let mut spec = fixture.spec(dry_run(fixture, &setup.chosen));
            spec.repository.cache = Some(CacheSizes::default());
            let mut command = fixture.command(&spec);
            command.env("HOLDFAST_CACHE_DIR", fixture.path("cache"));
            let run = fixture.finish(command);
            assert_eq!(
                run.class(),
                Some(FailureClass::SnapshotsDamaged),
                "{}",
                run.message
            );
        }

        let retry = back_up_with_cache(fixture, backup_item(fixture, "chosen", false));
        assert_restorable(fixture, &retry);
    }
}

#[test]
#[ignore = "needs kopia"]
fn missing_pack_is_not_damage_while_kopia_cannot_confirm_it() {
    let setup = Setup::new(Format::Default, 0);
    setup.isolate(Part::SmallFile).damage(Fault::Missing);

    for failure in ["echo 'panic: nil map' >&2; exit 2", "kill -KILL $$"] {
        let wrapper = format!(r#"case "$*" in *'logging show'*|*'content show'*) {failure};; esac"#);
        for check in setup.checks() {
            let run = setup.fixture.run_wrapped(&wrapper, check);
            assert_eq!(
                run.class(),
                Some(FailureClass::OperationFailed),
                "{failure}: {}",
                run.message
            );
            assert!(!run.stdout.contains("deleting"), "{}", run.stdout);
        }
    }
    assert_eq!(manifests(&setup.fixture).len(), 2);
}

#[test]
#[ignore = "slow, needs kopia"]
fn truncated_pack_is_not_damage_until_the_storage_serves_it() {
    let bucket = Bucket::new(EngineKind::Kopia);
    let fixture = &bucket.fixture;
    fs::write(fixture.path("source/large"), random_bytes(200_000)).unwrap();
    let chosen = bucket.run(backup(fixture, "chosen")).taken().remove(0);

    let files = walk(&fixture.path("repository")).into_iter();
    let pack = files.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    truncate(&pack, 100_000);

    let assert_fails = |operation, expected| {
        let mut command = bucket.command(fixture.spec(operation));
        command.env(OUTAGE_TIMEOUT, "0");
        let run = fixture.finish(command);
        assert_eq!(run.class(), Some(expected), "{}", run.message);
        assert!(!run.stdout.contains("deleting"), "{}", run.stdout);
    };

    for (code, expected) in [
        ("AccessDenied", FailureClass::CredentialsRefused),
        ("ServiceUnavailable", FailureClass::BackendUnreachable),
    ] {
        bucket.refuse_downloads(code);
        assert_fails(safety_backup(fixture, &chosen), expected);
    }

    // The server refuses only large objects. It answers with a part of the range, and then with HTTP 416.
    for length in [1_000, 0] {
        truncate(&pack, length);
        assert_fails(dry_run(fixture, &chosen), FailureClass::SnapshotsDamaged);
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn readable_pack_that_the_storage_does_not_list_passes_the_checks() {
    let setup = Setup::new(Format::Default, 0);
    let fixture = &setup.fixture;
    let pack = setup.isolate(Part::SmallFile);

    // A listing does not follow the link, but a read does.
    let shard = pack.path.parent().unwrap();
    fs::rename(shard, fixture.path("moved")).unwrap();
    symlink(fixture.path("moved"), shard).unwrap();

    for check in setup.checks() {
        let run = succeeded(fixture.run(check));
        assert!(!run.stdout.contains("deleting"), "{}", run.stdout);
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_listing_that_a_restore_rejects_fails_every_check_and_is_not_damage() {
    for (original, field, value) in [
        ("a", "name", json!("..")),
        ("link", "size", json!(0)),
        ("large", "size", json!(1)),
        ("a", "size", json!(1)),
    ] {
        let setup = Setup::new(Format::Default, 0);
        let fixture = &setup.fixture;
        let mut entry = setup.entry(original);
        entry["name"] = json!("invalid");
        entry[field] = value;

        // kopia's CLI copies a placeholder into the listing. The tags make it an earlier attempt of the safety backup.
        let placeholder = fixture.path("source/sub/invalid.kopia-entry");
        fs::write(&placeholder, entry.to_string()).unwrap();
        let tags = [
            format!("holdfast-cluster:{CLUSTER}"),
            "holdfast-snapshot:safety-chosen".to_owned(),
        ];
        let invalid = back_up_with_cli(fixture, &fixture.path("source"), &tags, &setup.chosen);
        fs::remove_file(placeholder).unwrap();

        let safety = fixture.run(safety_backup(fixture, &setup.chosen));
        assert_eq!(manifests(fixture).len(), 2, "{entry}: {}", safety.stdout);

        fixture.directory("target", 0o755);
        let mut item = restore_item(fixture, &invalid, Existing::Reject);
        item.options.ignore_errors = true;

        for run in [
            safety,
            fixture.run(Operation::Restore { item }),
            fixture.run(dry_run(fixture, &invalid)),
            fixture.run(verification()),
        ] {
            assert_eq!(
                run.class(),
                Some(FailureClass::OperationFailed),
                "{entry}: {}",
                run.message
            );
            assert!(run.cause().contains("sub/"), "{entry}: {}", run.message);
        }
    }
}

#[test]
fn restic_listing_that_a_restore_rejects_fails_verification_and_is_not_damage() {
    let fixture = Fixture::new();
    for (year, name, expected) in [
        (2020, "..", Some(FailureClass::OperationFailed)),
        (2021, "valid", None),
    ] {
        let tree = json!({ "nodes": [{ "name": name, "type": "file", "content": [] }] });
        crate::restic_key::write_snapshot(&fixture.path("repository"), year, &tree);

        let run = fixture.run(verification());

        assert_eq!(run.class(), expected, "{name}: {}", run.message);
    }
}
