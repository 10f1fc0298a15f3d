//! Restores and checks the repository that `crates/kopia-format/fixture/make.sh` made with real kopia. These tests need no kopia:
//! a fake one connects, and answers if it is asked about unreadable data.

use crate::fake::{FakeKopia, Response, recorded, success};
use holdfast_engine::{
    DataToRead, EngineError, ErrorClass, ProgressCounter, Repository, RestoreOptions, Restored, SnapshotInfo,
    SourceId,
};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../kopia-format/fixture");

fn fixture_text(name: &str) -> String {
    fs::read_to_string(Path::new(FIXTURE).join(name)).unwrap()
}

fn source(name: &str) -> SourceId {
    SourceId {
        username: "wiki".to_owned(),
        hostname: "apps".to_owned(),
        path: format!("/{name}"),
    }
}

fn checksum(path: &Path) -> String {
    let digest = Sha256::digest(fs::read(path).unwrap());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The entries under `root`, in the format of the fixture's `.txt` files.
fn describe(root: &Path) -> String {
    let mut lines = Vec::new();
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let found = path.symlink_metadata().unwrap();
            let (kind, contents) = if found.is_dir() {
                pending.push(path.clone());
                ('d', String::new())
            } else if found.is_symlink() {
                ('l', path.read_link().unwrap().display().to_string())
            } else {
                ('f', checksum(&path))
            };

            let name = path.strip_prefix(root).unwrap().display();
            let mode = found.mode() & 0o7777;
            lines.push(format!("{name} {kind} {mode:o} {} {contents}\n", found.mtime()));
        }
    }
    lines.sort();
    lines.concat()
}

/// A copy of the fixture, and an empty target.
struct Setup {
    kopia: FakeKopia,
    repository: Box<dyn Repository>,
    target: PathBuf,
}

impl Setup {
    fn new() -> Self {
        let kopia = FakeKopia::new();
        let mut copy = Command::new("cp");
        copy.args(["-rT", &format!("{FIXTURE}/repository")])
            .arg(kopia.repository());
        assert!(copy.status().unwrap().success());
        let repository = kopia.connect().unwrap();

        let format_blob = fixture_text("repository/kopia.repository.f");
        kopia.responses("blob-show", &[success(&format_blob)]);

        Self {
            target: kopia.source(),
            kopia,
            repository,
        }
    }

    fn snapshot(&self, name: &str) -> SnapshotInfo {
        let source = source(name);
        let listed: Vec<Value> = serde_json::from_str(&fixture_text("snapshots.json")).unwrap();
        let row = listed
            .iter()
            .find(|row| row["source"]["path"] == source.path)
            .unwrap();
        let id = row["id"].as_str().unwrap().into();
        self.repository
            .list_including(&source, &[&id])
            .unwrap()
            .snapshots
            .remove(0)
    }

    fn restore(&self, name: &str, options: RestoreOptions) -> Result<Restored, EngineError> {
        let options = RestoreOptions {
            owners: false,
            ..options
        };
        self.repository
            .plan_restore(
                &self.snapshot(name),
                &self.target,
                &options,
                &ProgressCounter::default(),
            )?
            .execute()
    }

    fn lose_contents_of_files(&self) {
        fs::remove_dir_all(self.kopia.repository().join("p")).unwrap();
    }
}

/// kopia's response if it cannot read an object.
fn failure(cause: &str) -> Response {
    Response {
        exit: 1,
        stderr: format!("error opening object: unexpected content error: {cause}"),
        ..Response::default()
    }
}

fn rollback() -> RestoreOptions {
    RestoreOptions {
        exclusive: true,
        delete_extra: true,
        ..RestoreOptions::default()
    }
}

#[test]
fn intact_backups_pass_every_data_check_without_kopia() {
    let setup = Setup::new();
    let plain = setup.snapshot("plain");

    for name in ["plain", "zstd", "image"] {
        for read in [
            DataToRead::Nothing,
            DataToRead::Sample,
            DataToRead::NotIn(Some(&plain)),
            DataToRead::All,
        ] {
            let checked = setup.repository.check_data(&setup.snapshot(name), &[], read);
            assert_eq!(checked, Ok(()), "{name} {read:?}");
        }
    }
    assert_eq!(setup.kopia.calls(), setup.kopia.called("repository connect"));
}

#[test]
fn missing_or_truncated_pack_fails_the_data_check_and_is_damage_only_if_kopia_confirms_it() {
    for (length, confirmation) in [
        (None, "BLOB not found"),
        (Some(40), "invalid length 8, expected 35"),
    ] {
        let setup = Setup::new();
        let snapshot = setup.snapshot("zstd");
        let pack = crate::kopia::files(&setup.kopia.repository().join("p")).remove(0);
        match length {
            None => fs::remove_file(pack).unwrap(),
            Some(length) => fs::write(&pack, &fs::read(&pack).unwrap()[..length]).unwrap(),
        }

        for (cause, expected) in [
            ("unknown error", ErrorClass::Failed),
            ("input/output error", ErrorClass::Unreachable),
            (confirmation, ErrorClass::Damaged),
        ] {
            setup.kopia.responses("show-any", &[failure(cause)]);
            let checked = setup.repository.check_data(&snapshot, &[], DataToRead::Nothing);
            assert_eq!(
                checked.map_err(|error| error.class()),
                Err(expected),
                "{length:?}: {cause}"
            );
        }
    }
}

#[test]
fn local_chunks_are_compared_without_a_download() {
    let setup = Setup::new();
    setup.restore("zstd", rollback()).unwrap();
    let write = |offset| {
        let large = File::options()
            .write(true)
            .open(setup.target.join("large"))
            .unwrap();
        let modified = large.metadata().unwrap().modified().unwrap();
        large.write_all_at(b"changed", offset).unwrap();
        large.set_modified(modified).unwrap();
    };

    write(200_000);
    setup.restore("zstd", rollback()).unwrap();
    assert_eq!(describe(&setup.target), fixture_text("zstd.txt"));

    write(1_000_000);
    setup.lose_contents_of_files();
    setup.restore("zstd", rollback()).unwrap();
    assert_eq!(describe(&setup.target), fixture_text("zstd.txt"));
}

#[test]
fn only_kopia_finds_that_a_backup_does_not_exist() {
    let setup = Setup::new();
    setup.kopia.responses("snapshot-list", &[recorded("list")]);
    let id = "2538cfac0f51c8f3e9eb2251cabb1bb8".into();

    let listing = setup.repository.list_including(&source("plain"), &[&id]).unwrap();

    assert!(listing.contains(&id));
}

#[test]
fn only_kopia_finds_that_data_is_lost() {
    let setup = Setup::new();
    setup.lose_contents_of_files();

    let reader = setup.repository.reader().unwrap();
    let mut program = None;
    reader
        .directories(&[&reader.root(&setup.snapshot("plain"))], &mut |_, entries| {
            program = entries.into_iter().find(|entry| entry.name == "program");
            Ok(())
        })
        .unwrap();
    let show = format!("show-{}", program.unwrap().object.display());

    for (response, expected) in [
        (failure("BLOB not found"), Some(ErrorClass::Damaged)),
        (failure("input/output error"), Some(ErrorClass::Unreachable)),
        (success("forged\n"), Some(ErrorClass::Failed)),
        (success("exit 0\n"), None),
    ] {
        setup.kopia.responses(&show, std::slice::from_ref(&response));
        let options = RestoreOptions {
            paths: vec!["program".to_owned()],
            ..RestoreOptions::default()
        };

        let error = setup.restore("plain", options).err();

        assert_eq!(error.map(|error| error.class()), expected, "{response:?}");
        assert_eq!(setup.target.join("program").exists(), expected.is_none());
    }
}
