//! Tests the mover binary against Kopia repositories.

use crate::restores::{assert_reports_unrestored_owner, restore_item};
use crate::support::{Fixture, PASSWORD, batch, member};
use holdfast_protocol::outcome::{Expiring, FailureClass, OperationResult, TakenSnapshot};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{BackupOptions, BatchMember, CacheSizes, EngineKind, KopiaFormat, Operation};
use serde_json::json;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;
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
    let path = fixture.path("repository");
    kopia(
        fixture,
        &[
            "repository",
            "connect",
            "filesystem",
            "--max-list-cache-duration=0s",
            "--path",
            path.to_str().unwrap(),
        ],
    );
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
    let mut item = fixture.item("uid-0");
    item.description = Some("before the upgrade".to_owned());
    item.tags = [("team".to_owned(), "a".to_owned())].into();
    item.options = BackupOptions {
        ignore: Some(vec!["*.tmp".to_owned()]),
        ignore_cache_dirs: Some(false),
        ignore_file_errors: true,
        ignore_dir_errors: false,
        ignore_unknown_types: Some(false),
        compressor: Some("zstd".to_owned()),
        never_compress: vec![".jpg".to_owned()],
        force_hash_percent: None,
        parallel_reads: None,
    };
    let mut other = fixture.item("uid-1");
    other.source.path = "/pvc/other".to_owned();
    other.options.ignore_dir_errors = true;
    let run = fixture.run(Operation::Backup {
        items: vec![item, other],
    });
    assert_eq!(run.code, Some(0), "{}", run.message);
    connect(&fixture);
    let read = |arguments: &[&str]| -> serde_json::Value {
        serde_json::from_str(&kopia(&fixture, arguments)).unwrap()
    };
    let policy = |path: &str| {
        let source = format!("policy@namespace:{path}");
        read(&["policy", "show", &source, "--json"])
    };
    let first = policy("/pvc/data");
    assert_eq!(first["files"]["ignore"], json!(["*.tmp"]));
    assert_eq!(first["files"]["ignoreCacheDirs"], false);
    let allowed = |policy: &serde_json::Value| {
        ["File", "Directory"].map(|kind| policy["errorHandling"][format!("ignore{kind}Errors")] == true)
    };
    assert_eq!(allowed(&first), [true, false]);
    assert_eq!(allowed(&policy("/pvc/other")), [false, true]);
    assert_eq!(first["errorHandling"]["ignoreUnknownTypes"], false);
    let compression = json!({ "compressorName": "zstd", "neverCompress": [".jpg"] });
    assert_eq!(first["compression"], compression);
    let listed = read(&["snapshot", "list", "policy@namespace:/pvc/data", "--json"]);
    assert_eq!(listed[0]["description"], "before the upgrade");
    assert_eq!(listed[0]["tags"]["tag:team"], "a");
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
fn parallel_reads_are_passed_to_kopia() {
    let fixture = fixture();
    let calls = fixture.path("calls");
    let wrapper = program(&fixture, &format!("echo \"$*\" >> '{}'", calls.display()));
    let mut item = fixture.item("uid");
    item.options.parallel_reads = Some(3);
    let mut command = fixture.command(&fixture.spec(Operation::Backup { items: vec![item] }));
    command.env("KOPIA_BIN", wrapper);
    assert_eq!(fixture.finish(command).taken()[0].size_bytes, 1500);
    assert!(fs::read_to_string(calls).unwrap().contains("--parallel=3"));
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
    let mut spec = fixture.spec(Operation::Backup {
        items: vec![fixture.item("uid-0")],
    });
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
        "snapshot create",
        "UploadSpeedBytesPerSecond\":70000000",
        "DownloadSpeedBytesPerSecond\":90000000",
    ] {
        assert!(call.contains(part), "{call}");
    }
}
