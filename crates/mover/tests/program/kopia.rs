//! The built mover on Kopia repositories. Needs the program: `KOPIA_BIN`.

use crate::restores::names_what_it_could_not_set;
use crate::support::{Bench, PASSWORD, batch, member};
use holdfast_protocol::outcome::{Expiring, FailureClass, OperationResult, TakenSnapshot};
use holdfast_protocol::work::{BatchMember, CacheSizes, EngineKind, How, KopiaFormat, Operation};
use serde_json::json;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Whether there is a program; otherwise with the line that makes the test count as skipped.
pub fn is_there() -> bool {
    let named = std::env::var_os("KOPIA_BIN").is_some_and(|name| !name.is_empty());
    if !named {
        println!("skipped: no kopia");
    }
    named
}

/// A bench with a Kopia repository, if there is a program.
fn bench() -> Option<Bench> {
    is_there().then(|| Bench::with(EngineKind::Kopia))
}

/// What a person does with the program.
fn kopia(bench: &Bench, arguments: &[&str]) -> String {
    let output = Command::new(std::env::var_os("KOPIA_BIN").unwrap())
        .env("KOPIA_PASSWORD", PASSWORD)
        .env("KOPIA_CONFIG_PATH", bench.path("person.config"))
        .env("KOPIA_CACHE_DIRECTORY", bench.path("person-cache"))
        .env("KOPIA_LOG_DIR", bench.path("person-logs"))
        .env("KOPIA_CHECK_FOR_UPDATES", "false")
        .args(["--no-progress", "--no-auto-maintenance"])
        .args(arguments)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {said}");
    String::from_utf8(output.stdout).unwrap()
}

fn connect(bench: &Bench) {
    let path = bench.path("repository");
    kopia(
        bench,
        &[
            "repository",
            "connect",
            "filesystem",
            "--path",
            path.to_str().unwrap(),
        ],
    );
}

/// The real program behind a script that does `first` with each call.
fn program(bench: &Bench, first: &str) -> PathBuf {
    let program = bench.path("kopia");
    let real = std::env::var("KOPIA_BIN").unwrap();
    let script = format!("#!/bin/sh\n{first}\nexec '{real}' \"$@\"\n");
    // Written by another process: a file that ours holds open for writing could not be started meanwhile.
    let write = "printf '%s' \"$1\" > \"$0\"; chmod 755 \"$0\"";
    let written = Command::new("sh")
        .args(["-c", write])
        .arg(&program)
        .arg(script)
        .status();
    assert!(written.unwrap().success());
    program
}

fn whole(taken: &TakenSnapshot) -> BatchMember {
    BatchMember {
        start_time: Some(taken.start_time),
        ..member(taken)
    }
}

#[test]
fn a_repository_is_created_backed_up_to_and_deleted_from() {
    let Some(bench) = bench() else { return };
    let again = bench.run(Operation::Bootstrap { create: false });
    let empty = OperationResult::Bootstrapped {
        created: false,
        snapshots: 0,
        expiring: Some(Expiring::default()),
        parameters_refused: None,
    };
    assert_eq!((again.code, &again.outcome().result), (Some(0), &empty));
    assert_eq!(again.outcome().unique_id, bench.unique_id);
    let taken = bench.back_up(0..3);
    assert_eq!((taken[0].size_bytes, taken[0].files_new), (1500, 2));
    assert_eq!((taken[2].bytes_new, taken[2].files_unchanged), (Some(0), 2));
    assert_eq!(bench.back_up(0..3).len(), 3, "what is there is reported again");
    let mut absent = member(&taken[0]);
    absent.snapshot_id = "0".repeat(32);
    let mut elsewhere = member(&taken[2]);
    elsewhere.source.path = "/pvc/other".to_owned();
    let run = bench.run(batch(vec![
        member(&taken[0]),
        absent,
        member(&taken[1]),
        elsewhere,
    ]));
    assert_eq!((run.letters(), run.code), ("DADM", Some(1)));
    connect(&bench);
    let left = kopia(&bench, &["snapshot", "list", "--all", "--json"]);
    assert!(
        left.contains(&taken[2].snapshot_id) && !left.contains(&taken[0].snapshot_id),
        "{left}"
    );
    let run = bench.run(batch(vec![member(&taken[2])]));
    assert_eq!((run.letters(), run.code), ("D", Some(0)));
}

#[test]
fn a_connection_tells_what_the_repository_itself_expires() {
    let Some(bench) = bench() else { return };
    let expiring = || match &bench.run(Operation::Bootstrap { create: false }).outcome().result {
        OperationResult::Bootstrapped { expiring, .. } => expiring.clone(),
        other => panic!("{other:?}"),
    };
    // Nothing is ours yet, and of what is the retention is off.
    let none = Some(Expiring::default());
    assert_eq!(expiring(), none);
    bench.back_up(0..1);
    assert_eq!(expiring(), none);
    connect(&bench);
    let source = &bench.item("uid-0").source;
    let named = format!("{}@{}:{}", source.username, source.hostname, source.path);
    kopia(&bench, &["policy", "set", &named, "--keep-latest=5"]);
    let found = expiring().unwrap();
    assert_eq!((found.sources, found.first), (1, named));
}

#[test]
fn a_connection_counts_whatever_cannot_be_adjusted_or_read_beside_it() {
    let Some(bench) = bench() else { return };
    bench.back_up(0..1);
    // As with a policy that the program cannot load.
    let fails = "case \"$*\" in *'policy show'*) echo 'error loading policy' >&2; exit 1;; esac";
    let program = program(&bench, fails);
    let mut document = bench.document(Operation::Bootstrap { create: false });
    document.repository.kopia = Some(KopiaFormat {
        // Shorter than the program takes.
        epoch_min_seconds: Some(1),
        ..KopiaFormat::default()
    });
    let mut command = bench.command(&document);
    command.env("KOPIA_BIN", program);
    let run = bench.finish(command);
    assert_eq!((run.code, &run.outcome().error), (Some(0), &None));
    let OperationResult::Bootstrapped {
        created: false,
        snapshots: 1,
        // Not known, which is not none.
        expiring: None,
        parameters_refused: Some(why),
    } = &run.outcome().result
    else {
        panic!("{}", run.message);
    };
    assert!(why.contains("the repository's parameters cannot be set"), "{why}");
    assert!(run.stdout.contains("error loading policy"), "{}", run.stdout);
}

#[test]
fn a_source_is_read_stored_and_described_as_the_document_says() {
    let Some(bench) = bench() else { return };
    let mut one = bench.item("uid-0");
    one.description = Some("before the upgrade".to_owned());
    one.tags = [("team".to_owned(), "a".to_owned())].into();
    one.how = How {
        ignore: Some(vec!["*.tmp".to_owned()]),
        ignore_cache_dirs: Some(false),
        ignore_file_errors: true,
        ignore_dir_errors: false,
        ignore_unknown_types: Some(false),
        compressor: Some("zstd".to_owned()),
        never_compress: vec![".jpg".to_owned()],
    };
    let mut other = bench.item("uid-1");
    other.source.path = "/pvc/other".to_owned();
    other.how.ignore_dir_errors = true;
    let run = bench.run(Operation::Backup {
        items: vec![one, other],
    });
    assert_eq!(run.code, Some(0), "{}", run.message);
    connect(&bench);
    let read = |arguments: &[&str]| -> serde_json::Value {
        serde_json::from_str(&kopia(&bench, arguments)).unwrap()
    };
    let policy = |path: &str| {
        let source = format!("policy@namespace:{path}");
        read(&["policy", "show", &source, "--json"])
    };
    let first = policy("/pvc/data");
    assert_eq!(first["files"]["ignore"], json!(["*.tmp"]));
    assert_eq!(first["files"]["ignoreCacheDirs"], false);
    let allowed = |policy: &serde_json::Value| {
        ["File", "Directory"].map(|what| policy["errorHandling"][format!("ignore{what}Errors")] == true)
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
fn a_repository_is_made_and_kept_on_this_side_as_the_document_says() {
    if !is_there() {
        return;
    }
    let mut bench = Bench::empty();
    bench.engine = EngineKind::Kopia;
    let mut document = bench.document(Operation::Bootstrap { create: true });
    document.repository.kopia = Some(KopiaFormat {
        encryption: Some("CHACHA20-POLY1305-HMAC-SHA256".to_owned()),
        splitter: Some("FIXED-1M".to_owned()),
        hash: Some("BLAKE3-256".to_owned()),
        ecc: Some(("REED-SOLOMON-CRC32".to_owned(), 5)),
        epoch_min_seconds: Some(6 * 3600),
    });
    document.repository.cache = Some(CacheSizes {
        contents: [11, 12],
        metadata: [13, 14],
    });
    // The connection goes with the mover, so what the program is called with is written down on the way.
    let calls = bench.path("calls");
    let program = program(&bench, &format!("echo \"$*\" >> '{}'", calls.display()));
    let mut command = bench.command(&document);
    command
        .env("KOPIA_BIN", program)
        .env("HOLDFAST_CACHE_DIR", bench.path("cache"));
    let run = bench.finish(command);
    assert_eq!(run.code, Some(0), "{}", run.message);
    connect(&bench);
    let status = kopia(&bench, &["repository", "status", "--json"]);
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let format = &status["contentFormat"];
    assert_eq!(format["encryption"], "CHACHA20-POLY1305-HMAC-SHA256");
    assert_eq!(status["objectFormat"]["splitter"], "FIXED-1M");
    assert_eq!(format["hash"], "BLAKE3-256");
    assert_eq!(format["ecc"], "REED-SOLOMON-CRC32");
    assert_eq!(format["eccOverheadPercent"], 5);
    let least = &format["epochParameters"]["MinEpochDuration"];
    assert_eq!(*least, json!(6 * 3_600_000_000_000_u64));
    let calls = fs::read_to_string(calls).unwrap();
    let connects = calls.lines().filter(|call| call.contains("repository connect"));
    let sizes = "--content-cache-size-mb=11 --content-cache-size-limit-mb=12 \
                 --metadata-cache-size-mb=13 --metadata-cache-size-limit-mb=14";
    assert!(connects.clone().count() > 0, "{calls}");
    assert!(connects.clone().all(|call| call.contains(sizes)), "{calls}");
    assert!(bench.path("cache").is_dir());
}

#[test]
fn what_a_restore_could_not_set_is_named() {
    let Some(bench) = bench() else { return };
    names_what_it_could_not_set(&bench);
}

#[test]
fn a_pinned_snapshot_is_found_under_its_new_id() {
    let Some(bench) = bench() else { return };
    let taken = bench.back_up(0..2);
    connect(&bench);
    kopia(
        &bench,
        &["snapshot", "pin", &taken[0].snapshot_id, "--add", "keep"],
    );
    let run = bench.run(batch(vec![whole(&taken[0])]));
    assert_eq!((run.letters(), run.code), ("D", Some(0)), "{}", run.stdout);
    let healed = run.stdout.lines().find(|l| l.contains("rewritten")).unwrap();
    assert!(healed.contains(&taken[0].snapshot_id), "{healed}");
    let left = kopia(&bench, &["snapshot", "list", "--all", "--json"]);
    let rows: Vec<serde_json::Value> = serde_json::from_str(&left).unwrap();
    assert_eq!(rows.len(), 1, "{left}");
    assert_eq!(rows[0]["id"], taken[1].snapshot_id.as_str());
}

#[test]
fn failures_keep_their_class_and_the_password_stays_unseen() {
    let Some(bench) = bench() else { return };
    let taken = bench.back_up(0..1);
    fs::write(bench.path("secret/KOPIA_PASSWORD"), "wrong-but-also-secret").unwrap();
    let wrong = bench.run(Operation::Bootstrap { create: false });
    assert_eq!(
        (wrong.code, wrong.class()),
        (Some(1), Some(FailureClass::InvalidPassword))
    );
    assert!(!wrong.message.contains("wrong-but") && !wrong.stdout.contains("wrong-but"));
    fs::write(bench.path("secret/KOPIA_PASSWORD"), PASSWORD).unwrap();
    let mut missing = bench.item("uid-1");
    missing.read_from = bench.path("absent").to_str().unwrap().to_owned();
    let run = bench.run(Operation::Backup { items: vec![missing] });
    assert_eq!(
        (run.code, run.class()),
        (Some(1), Some(FailureClass::SourceUnreadable))
    );
    fs::rename(bench.path("repository/x"), bench.path("aside")).unwrap();
    let run = bench.run(batch(taken.iter().map(member).collect()));
    assert_eq!(
        (run.code, run.class()),
        (Some(1), Some(FailureClass::BackendUnreachable))
    );
    assert_eq!(
        run.outcome().result,
        OperationResult::None,
        "nothing is confirmed"
    );
}
