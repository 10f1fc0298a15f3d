//! Tests the mover binary against Kopia repositories.

use crate::bucket::{Bucket, KEY_ID, SECRET};
use crate::races::{change_at_first_upload, through_server, write_more_than_a_pack};
use crate::restores::{assert_reports_unrestored_owner, restore_item};
use crate::support::{Fixture, PASSWORD, batch, member, source};
use holdfast_protocol::backend::BackendAccess;
use holdfast_protocol::outcome::{Expiring, FailureClass, OperationResult, TakenSnapshot};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{
    BackupOptions, BatchMember, CacheSizes, EngineKind, KopiaFormat, MoverJobSpec, Operation,
};
use serde_json::json;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

pub fn binary() -> String {
    holdfast_devcluster::tools::kopia().unwrap().display().to_string()
}

fn fixture() -> Fixture {
    Fixture::with(EngineKind::Kopia)
}

/// The kopia CLI as an independent client.
pub fn command(fixture: &Fixture) -> Command {
    let mut command = Command::new(binary());
    command
        .env("KOPIA_PASSWORD", PASSWORD)
        .env("KOPIA_CONFIG_PATH", fixture.path("person.config"))
        .env("KOPIA_CACHE_DIRECTORY", fixture.path("person-cache"))
        .env("KOPIA_LOG_DIR", fixture.path("person-logs"))
        .env("KOPIA_CHECK_FOR_UPDATES", "false")
        .args(["--no-progress", "--no-auto-maintenance"]);
    command
}

/// Runs [`command`], and returns its output.
pub fn kopia(fixture: &Fixture, arguments: &[&str]) -> String {
    let output = command(fixture).args(arguments).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {stderr}");
    String::from_utf8(output.stdout).unwrap()
}

pub fn connect(fixture: &Fixture) {
    let storage = match &fixture.bucket {
        Some(BackendAccess::S3(bucket)) => format!(
            "s3 --bucket={} --disable-tls --endpoint={} --access-key={KEY_ID} --secret-access-key={SECRET}",
            bucket.name,
            bucket.endpoint.as_ref().unwrap()
        ),
        _ => format!("filesystem --path={}", fixture.path("repository").display()),
    };
    let arguments = format!("repository connect {storage} --max-list-cache-duration=0s");
    kopia(fixture, &arguments.split(' ').collect::<Vec<_>>());
}

/// The tags of the backup with this ID, as `kopia snapshot create` takes them. Needs [`connect`].
pub fn tags_of(fixture: &Fixture, id: &str) -> Vec<String> {
    let manifest = manifests(fixture)
        .into_iter()
        .find(|row| row["id"] == id)
        .unwrap();
    let tags = manifest["tags"].as_object().unwrap().iter();
    tags.map(|(key, value)| {
        format!(
            "{}:{}",
            key.strip_prefix("tag:").unwrap(),
            value.as_str().unwrap()
        )
    })
    .collect()
}

/// Backs up `root` with the CLI, as the movers of formats 1 and 2 did. The result has the other fields of `like`. Needs
/// [`connect`].
pub fn back_up_with_cli(
    fixture: &Fixture,
    root: &Path,
    tags: &[String],
    like: &TakenSnapshot,
) -> TakenSnapshot {
    let source = format!("--override-source={}", source());
    let mut arguments = vec![
        "snapshot",
        "create",
        "--json",
        "--force-hash=100",
        &source,
        root.to_str().unwrap(),
    ];
    arguments.extend(tags.iter().flat_map(|tag| ["--tags", tag]));

    let manifest: serde_json::Value = serde_json::from_str(&kopia(fixture, &arguments)).unwrap();
    TakenSnapshot {
        snapshot_id: manifest["id"].as_str().unwrap().into(),
        start_time: manifest["startTime"].as_str().unwrap().parse().unwrap(),
        ..like.clone()
    }
}

/// Replaces the backup that the last mover has `taken` with one that names no metadata.
pub fn replace_without_metadata(fixture: &Fixture, taken: &TakenSnapshot) -> TakenSnapshot {
    let spec = MoverJobSpec::parse(&fs::read_to_string(fixture.path("work.json")).unwrap()).unwrap();
    let Operation::Backup { items } = spec.operation else {
        panic!("not a backup");
    };

    connect(fixture);
    for rule in items[0].options.ignore.iter().flatten() {
        kopia(
            fixture,
            &["policy", "set", &source().to_string(), "--add-ignore", rule],
        );
    }
    let mut tags = tags_of(fixture, &taken.snapshot_id);
    tags.retain(|tag| !tag.starts_with("holdfast-metadata:"));
    let replaced = back_up_with_cli(fixture, items[0].read_from.as_ref(), &tags, taken);
    kopia(fixture, &["snapshot", "delete", "--delete", &taken.snapshot_id]);

    // The next mover may be another user.
    let shared = Command::new("chmod")
        .args(["-R", "a+rwX"])
        .arg(fixture.path("repository"))
        .status();
    assert!(shared.unwrap().success());
    replaced
}

/// Adds or removes pins, which act as tags, on the backup with this Snapshot UID. Needs [`connect`].
pub fn change_pins(fixture: &Fixture, uid: &str, flag: &str, pins: &[String]) {
    let mut all = manifests(fixture).into_iter();
    let backup = all.find(|manifest| manifest["tags"]["tag:holdfast-snapshot"] == uid);
    let backup = backup.unwrap();
    let flags: Vec<_> = pins.iter().map(|pin| format!("{flag}={pin}")).collect();
    let mut arguments = vec!["snapshot", "pin", backup["id"].as_str().unwrap()];
    arguments.extend(flags.iter().map(String::as_str));
    kopia(fixture, &arguments);
}

/// All snapshot manifests, complete or not. Needs [`connect`].
pub fn manifests(fixture: &Fixture) -> Vec<serde_json::Value> {
    serde_json::from_str(&kopia(fixture, &["snapshot", "list", "--all", "--json"])).unwrap()
}

/// Writes a wrapper script that runs `first` before the real kopia.
pub fn program(fixture: &Fixture, first: &str) -> PathBuf {
    let program = fixture.path("kopia");
    holdfast_testkit::script::wrap(&program, first, binary().as_ref());
    program
}

fn precise_member(taken: &TakenSnapshot) -> BatchMember {
    BatchMember {
        start_time: Some(taken.start_time),
        ..member(taken)
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn new_repository_has_epochs_of_six_hours() {
    let fixture = fixture();
    connect(&fixture);
    let status = kopia(&fixture, &["repository", "status"]);
    assert!(status.contains("minimum 6h0m0s"), "{status}");
}

#[test]
#[ignore = "needs kopia"]
fn new_repository_has_the_default_key_derivation_of_kopia() {
    let format = fs::read(fixture().path("repository/kopia.repository.f")).unwrap();
    let format: serde_json::Value = serde_json::from_slice(&format).unwrap();
    // The copy of kopia that `cargo xtask test` makes has another default.
    let kopia = holdfast_devcluster::tools::kopia().unwrap();
    let help = std::process::Command::new(kopia)
        .args(["repository", "create", "filesystem", "--help"])
        .output()
        .unwrap();
    let help = String::from_utf8([help.stdout, help.stderr].concat()).unwrap();
    assert!(
        help.contains(&format!(
            "derivation-algorithm={}",
            format["keyAlgo"].as_str().unwrap()
        )),
        "{help}"
    );
}

#[test]
#[ignore = "needs kopia"]
fn creates_backs_up_and_deletes() {
    let fixture = fixture();
    let again = fixture.run(Operation::Bootstrap { create: false });
    let empty = OperationResult::Bootstrapped {
        maintenance_owner: None,
        created: false,
        snapshots: 0,
        expiring: Some(Expiring::default()),
        parameters_refused: None,
        protected_until: None,
        blob_retention: None,
        index_blobs: Some(1),
        fingerprint: fixture.run(Operation::Probe).fingerprint(),
    };
    assert_eq!((again.code, &again.outcome().result), (Some(0), &empty));
    assert_eq!(again.outcome().unique_id, fixture.unique_id);
    let taken = fixture.back_up(0..3);
    assert_eq!((taken[0].size_bytes, taken[0].files_new), (1500, 2));
    assert_eq!((taken[2].bytes_new, taken[2].files_unchanged), (Some(0), 2));
    assert_eq!(
        fixture.back_up(0..3).len(),
        3,
        "existing snapshots are reported again"
    );
    let mut absent = member(&taken[0]);
    absent.snapshot_id = "0".repeat(32).into();
    let mut elsewhere = member(&taken[2]);
    elsewhere.source.path = "/pvc/other".to_owned();
    let run = fixture.run(batch(vec![
        member(&taken[0]),
        absent,
        member(&taken[1]),
        elsewhere,
    ]));
    assert_eq!((run.result_codes(), run.code), ("DADM", Some(1)));
    connect(&fixture);
    let left = kopia(&fixture, &["snapshot", "list", "--all", "--json"]);
    assert!(
        left.contains(taken[2].snapshot_id.as_str()) && !left.contains(taken[0].snapshot_id.as_str()),
        "{left}"
    );
    let run = fixture.run(batch(vec![member(&taken[2])]));
    assert_eq!((run.result_codes(), run.code), ("D", Some(0)));
}

#[test]
#[ignore = "slow, needs kopia"]
fn bootstrap_reports_expiring_kopia_policies() {
    let fixture = fixture();
    let expiring = || match &fixture
        .run(Operation::Bootstrap { create: false })
        .outcome()
        .result
    {
        OperationResult::Bootstrapped { expiring, .. } => expiring.clone(),
        other => panic!("{other:?}"),
    };
    // No sources exist yet, and a backup disables retention for its source.
    let none = Some(Expiring::default());
    assert_eq!(expiring(), none);
    fixture.back_up(0..1);
    assert_eq!(expiring(), none);
    connect(&fixture);
    let source = &fixture.item("uid-0").source;
    let named = format!("{}@{}:{}", source.username, source.hostname, source.path);
    kopia(&fixture, &["policy", "set", &named, "--keep-latest=5"]);
    let found = expiring().unwrap();
    assert_eq!((found.sources, found.first), (1, named));
}

#[test]
#[ignore = "slow, needs kopia"]
fn bootstrap_survives_parameter_and_policy_errors() {
    let fixture = fixture();
    fixture.back_up(0..1);
    // Simulates a policy that kopia cannot load.
    let fails = "case \"$*\" in *'policy list'*) echo 'error loading policy' >&2; exit 1;; esac";
    let program = program(&fixture, fails);
    let mut spec = fixture.spec(Operation::Bootstrap { create: false });
    spec.repository.kopia = Some(KopiaFormat {
        // Below kopia's minimum.
        epoch_min_seconds: Some(1),
        ..KopiaFormat::default()
    });
    let mut command = fixture.command(&spec);
    command.env("KOPIA_BIN", program);
    let run = fixture.finish(command);
    assert_eq!((run.code, &run.outcome().error), (Some(0), &None));
    let OperationResult::Bootstrapped {
        maintenance_owner: None,
        created: false,
        snapshots: 1,
        // Unknown, as opposed to zero sources.
        expiring: None,
        parameters_refused: Some(why),
        protected_until: None,
        blob_retention: None,
        index_blobs: _,
        // The next probe retries the parameters.
        fingerprint: None,
    } = &run.outcome().result
    else {
        panic!("{}", run.message);
    };
    assert!(why.contains("cannot set the repository parameters"), "{why}");
    assert!(run.stdout.contains("error loading policy"), "{}", run.stdout);
}

#[test]
#[ignore = "needs kopia"]
fn backup_applies_options_tags_and_description() {
    let fixture = fixture();
    fixture.directory("source/cache", 0o755);
    let tag = "Signature: 8a477f597d28d172789f06886806bc55";
    fs::write(fixture.path("source/cache/CACHEDIR.TAG"), tag).unwrap();
    fs::write(fixture.path("source/photo.jpg"), "j".repeat(2000)).unwrap();
    fs::write(fixture.path("source/ignored.tmp"), "t".repeat(4000)).unwrap();

    let mut item = fixture.item("uid-0");
    item.description = Some("before the upgrade".to_owned());
    item.tags = [("team".to_owned(), "a".to_owned())].into();
    item.options = BackupOptions {
        ignore: Some(vec!["*.tmp".to_owned()]),
        ignore_cache_dirs: Some(false),
        compressor: Some("zstd".to_owned()),
        never_compress: vec![".jpg".to_owned()],
        ..BackupOptions::default()
    };
    let mut other = fixture.item("uid-1");
    other.source.path = "/pvc/other".to_owned();
    other.options.ignore_cache_dirs = Some(true);
    let run = fixture.run(Operation::Backup {
        items: vec![item, other],
    });
    assert_eq!(run.code, Some(0), "{}", run.message);
    let sizes: Vec<_> = run.taken().iter().map(|taken| taken.size_bytes).collect();
    assert_eq!(sizes, [3500 + tag.len() as u64, 7500]);

    connect(&fixture);
    let read = |arguments: &[&str]| -> serde_json::Value {
        serde_json::from_str(&kopia(&fixture, arguments)).unwrap()
    };
    let contents = read(&["content", "list", "--json", "--non-prefixed"]);
    let is_compressed = |bytes: u64| {
        let mut all = contents.as_array().unwrap().iter();
        let content = all.find(|content| content["originalLength"] == bytes).unwrap();
        content["length"].as_u64().unwrap() < bytes
    };
    assert_eq!([1000, 2000, 4000].map(is_compressed), [true, false, false]);

    let listed = read(&["snapshot", "list", "policy@namespace:/pvc/data", "--json"]);
    assert_eq!(listed[0]["description"], "before the upgrade");
    assert_eq!(listed[0]["tags"]["tag:team"], "a");
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn each_error_option_skips_only_its_kind_of_entry() {
    let (fixture, _) = Fixture::with_two_users(EngineKind::Kopia);
    let back_up = |uid: &str, ignore_file_errors, ignore_dir_errors, ignore_unknown_types| {
        let mut item = fixture.item(uid);
        item.options = BackupOptions {
            ignore_file_errors,
            ignore_dir_errors,
            ignore_unknown_types,
            force_hash_percent: Some(100),
            ..BackupOptions::default()
        };
        let run = fixture.run_as(1050, Operation::Backup { items: vec![item] });
        run.taken()
            .first()
            .map(|taken| taken.files_failed)
            .ok_or(run.class())
    };
    let unreadable = Err(Some(FailureClass::SourceUnreadable));

    fixture.directory("source/sub", 0o700);
    assert_eq!(back_up("1", true, false, None), unreadable);
    assert_eq!(back_up("2", false, true, None), Ok(1));

    fixture.directory("source/sub", 0o755);
    fs::set_permissions(fixture.path("source/a"), fs::Permissions::from_mode(0o600)).unwrap();
    assert_eq!(back_up("3", false, true, None), unreadable);
    assert_eq!(back_up("4", true, false, None), Ok(1));

    let _socket = std::os::unix::net::UnixListener::bind(fixture.path("source/socket")).unwrap();
    assert_eq!(back_up("5", true, true, Some(false)), unreadable);
    assert_eq!(back_up("6", true, true, None), Ok(1));
}

#[test]
#[ignore = "slow, needs kopia"]
fn bootstrap_applies_format_and_cache_settings() {
    let mut fixture = Fixture::empty();
    fixture.engine = EngineKind::Kopia;
    let mut spec = fixture.spec(Operation::Bootstrap { create: true });
    spec.repository.kopia = Some(KopiaFormat {
        encryption: Some("CHACHA20-POLY1305-HMAC-SHA256".to_owned()),
        splitter: Some("FIXED-1M".to_owned()),
        hash: Some("BLAKE3-256".to_owned()),
        ecc: Some(("REED-SOLOMON-CRC32".to_owned(), 5)),
        epoch_min_seconds: Some(6 * 3600),
        advance_on_count: Some(15),
        advance_on_size_mib: Some(3),
        checkpoint_frequency: Some(5),
        delete_parallelism: Some(2),
        ..KopiaFormat::default()
    });
    spec.repository.cache = Some(CacheSizes {
        contents: [11, 12],
        metadata: [13, 14],
    });
    // The config file is removed on exit, so record kopia's arguments instead.
    let calls = fixture.path("calls");
    let program = program(&fixture, &format!("echo \"$*\" >> '{}'", calls.display()));
    let mut command = fixture.command(&spec);
    command
        .env("KOPIA_BIN", program)
        .env("HOLDFAST_CACHE_DIR", fixture.path("cache"));
    let run = fixture.finish(command);
    assert_eq!(run.code, Some(0), "{}", run.message);
    connect(&fixture);
    let status = kopia(&fixture, &["repository", "status", "--json"]);
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let format = &status["contentFormat"];
    assert_eq!(format["encryption"], "CHACHA20-POLY1305-HMAC-SHA256");
    assert_eq!(status["objectFormat"]["splitter"], "FIXED-1M");
    assert_eq!(format["hash"], "BLAKE3-256");
    assert_eq!(format["ecc"], "REED-SOLOMON-CRC32");
    assert_eq!(format["eccOverheadPercent"], 5);
    let min_duration = &format["epochParameters"]["MinEpochDuration"];
    assert_eq!(*min_duration, json!(6 * 3_600_000_000_000_u64));
    assert_eq!(format["epochParameters"]["EpochAdvanceOnCountThreshold"], 15);
    assert_eq!(
        format["epochParameters"]["EpochAdvanceOnTotalSizeBytesThreshold"],
        3 << 20
    );
    assert_eq!(format["epochParameters"]["FullCheckpointFrequency"], 5);
    assert_eq!(format["epochParameters"]["DeleteParallelism"], 2);
    let calls = fs::read_to_string(calls).unwrap();
    let creations = calls.lines().filter(|call| call.contains("repository create"));
    let sizes = "--content-cache-size-mb=11 --content-cache-size-limit-mb=12 \
                 --metadata-cache-size-mb=13 --metadata-cache-size-limit-mb=14";
    assert!(creations.clone().count() > 0, "{calls}");
    assert!(creations.clone().all(|call| call.contains(sizes)), "{calls}");
    assert!(fixture.path("cache").is_dir());
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn restore_reports_unrestored_metadata() {
    let fixture = fixture();
    assert_reports_unrestored_owner(&fixture);
}

#[test]
#[ignore = "needs kopia"]
fn pinned_snapshot_is_deleted_under_new_id() {
    let fixture = fixture();
    let taken = fixture.back_up(0..2);
    connect(&fixture);
    kopia(
        &fixture,
        &["snapshot", "pin", &taken[0].snapshot_id, "--add", "keep"],
    );
    let run = fixture.run(batch(vec![precise_member(&taken[0])]));
    assert_eq!((run.result_codes(), run.code), ("D", Some(0)), "{}", run.stdout);
    let rewritten = run.stdout.lines().find(|l| l.contains("rewritten")).unwrap();
    assert!(rewritten.contains(taken[0].snapshot_id.as_str()), "{rewritten}");
    let left = kopia(&fixture, &["snapshot", "list", "--all", "--json"]);
    let rows: Vec<serde_json::Value> = serde_json::from_str(&left).unwrap();
    assert_eq!(rows.len(), 1, "{left}");
    assert_eq!(rows[0]["id"], taken[1].snapshot_id.as_str());
}

#[test]
#[ignore = "needs kopia"]
fn failures_are_classified_without_leaking_password() {
    let fixture = fixture();
    let taken = fixture.back_up(0..1);
    fs::write(fixture.path("secret/KOPIA_PASSWORD"), "wrong-but-also-secret").unwrap();
    let wrong = fixture.run(Operation::Bootstrap { create: false });
    assert_eq!(
        (wrong.code, wrong.class()),
        (Some(1), Some(FailureClass::InvalidPassword))
    );
    assert!(!wrong.message.contains("wrong-but") && !wrong.stdout.contains("wrong-but"));
    fs::write(fixture.path("secret/KOPIA_PASSWORD"), PASSWORD).unwrap();
    let mut missing = fixture.item("uid-1");
    missing.read_from = fixture.path("absent").to_str().unwrap().to_owned();
    let run = fixture.run(Operation::Backup { items: vec![missing] });
    assert_eq!(
        (run.code, run.class()),
        (Some(1), Some(FailureClass::SourceUnreadable))
    );
    fs::rename(fixture.path("repository/x"), fixture.path("aside")).unwrap();
    let run = fixture.run(batch(taken.iter().map(member).collect()));
    assert_eq!(
        (run.code, run.class()),
        (Some(1), Some(FailureClass::SnapshotsDamaged))
    );
    assert_eq!(
        run.outcome().result,
        OperationResult::None,
        "nothing is confirmed"
    );
}

#[test]
#[ignore = "slow, needs kopia"]
fn omissions_are_reported_also_by_a_retried_job() {
    let fixture = fixture();
    fs::write(fixture.path("source/.kopiaignore"), "sub").unwrap();
    for _ in 0..2 {
        let omitted = fixture.back_up(0..1).remove(0).omitted.unwrap();
        assert!(omitted.contains(".kopiaignore"), "{omitted}");
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn one_parallel_read_opens_one_file_at_a_time() {
    let bucket = Bucket::new(EngineKind::Kopia);
    let files = ["source/1", "source/2", "source/sub/3"].map(|name| bucket.fixture.path(name));
    files.iter().for_each(|path| write_more_than_a_pack(path));

    let run = change_at_first_upload(&bucket, bucket.fixture.item("uid"), || {
        let processes = fs::read_dir("/proc").unwrap().flatten();
        let descriptors = processes
            .flat_map(|process| fs::read_dir(process.path().join("fd")))
            .flatten();
        let open = descriptors
            .flatten()
            .flat_map(|descriptor| descriptor.path().read_link());
        assert_eq!(open.filter(|path| files.contains(path)).count(), 1);
    });
    assert_eq!(run.class(), None, "{}", run.message);
}

#[test]
#[ignore = "slow, needs kopia"]
fn verification_tuning_is_passed_to_kopia() {
    let fixture = fixture();
    fixture.back_up(0..1);
    let calls = fixture.path("calls");
    let wrapper = program(&fixture, &format!("echo \"$*\" >> '{}'", calls.display()));
    let tuning = json!({ "parallel": 2, "fileParallelism": 3, "fileQueueLength": 4, "maxErrors": 5, "restoreParallel": 6 });
    let mut command = fixture.command(&fixture.spec(Operation::Verify {
        source: crate::support::source(),
        read_percent: 100,
        restore_to: Some(fixture.path("scratch").display().to_string()),
        tuning: serde_json::from_value(tuning).unwrap(),
    }));
    command.env("KOPIA_BIN", wrapper);
    let run = fixture.finish(command);
    assert_eq!(run.class(), None, "{}", run.message);
    let calls = fs::read_to_string(calls).unwrap();
    let flags = "--max-errors=5 --parallel=2 --file-parallelism=3 --file-queue-length=4";
    assert!(calls.contains(flags), "{calls}");
}

#[test]
#[ignore = "slow, needs kopia"]
fn restore_skips_times_and_modes_on_request() {
    let fixture = fixture();
    let file = fs::File::open(fixture.path("source/a")).unwrap();
    file.set_permissions(fs::Permissions::from_mode(0o754)).unwrap();
    file.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(1001))
        .unwrap();
    let mut item = restore_item(&fixture, &fixture.back_up(0..1)[0], Existing::Reject);
    item.options.parallel = Some(3);
    item.options.skip_times = true;
    item.options.skip_permissions = true;
    item.options.atomic = true;
    // Skipped metadata must not count as a failure.
    item.options.strict_metadata = true;
    fs::create_dir_all(fixture.path("target")).unwrap();
    let run = fixture.run(Operation::Restore { item });
    assert_eq!(run.class(), None, "{}", run.message);
    let read = |path: &str| fs::read(fixture.path(path)).unwrap();
    assert_eq!(read("target/a"), read("source/a"));
    let restored = fs::metadata(fixture.path("target/a")).unwrap();
    assert_eq!(restored.mode() & 0o777, 0o600);
    assert!(restored.mtime() > 1001);
}

#[test]
#[ignore = "slow, needs kopia"]
fn throttle_applies_only_to_the_command_that_moves_data() {
    let fixture = fixture();
    let calls = fixture.path("calls");
    let kopia = binary();
    // kopia itself reports the limits of the config file that each command gets.
    let limits = format!("$('{kopia}' repository throttle get --json 2>/dev/null)");
    let wrapper = program(
        &fixture,
        &format!("echo \"$*\" {limits} >> '{}'", calls.display()),
    );
    let mut spec = fixture.spec(through_server(Operation::Backup {
        items: vec![fixture.item("uid-0")],
    }));
    spec.repository.throttle = Some(holdfast_protocol::work::Throttle {
        upload: Some(70_000_000),
        download: Some(90_000_000),
    });
    let mut command = fixture.command(&spec);
    command.env("KOPIA_BIN", wrapper);
    let run = fixture.finish(command);
    assert_eq!(run.class(), None, "{}", run.message);
    let calls = fs::read_to_string(calls).unwrap();
    let limited: Vec<_> = calls
        .lines()
        .filter(|call| call.contains("SpeedBytesPerSecond"))
        .collect();
    let [call] = limited[..] else { panic!("{calls}") };
    for part in [
        "server start",
        "UploadSpeedBytesPerSecond\":70000000",
        "DownloadSpeedBytesPerSecond\":90000000",
    ] {
        assert!(call.contains(part), "{call}");
    }
}
