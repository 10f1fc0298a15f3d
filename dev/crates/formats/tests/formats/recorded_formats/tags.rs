//! Decodes the tags of the backups in the recorded repositories.

use std::collections::BTreeMap;
use std::path::Path;

use holdfast_api::protection::RecordedProtection;
use holdfast_core::history::Provenance;
use holdfast_engine::kopia::Kopia;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine, Location, Password, Repository, SnapshotInfo, TAG_METADATA, TAG_OMITTED};
use holdfast_protocol::metadata::{BackupMetadata, PROTECTION_TAG};
use serde_json::json;

use super::recording::{PASSWORD, Recording, assert_defined, parse, reencode};

/// The kopia in `PATH`. `cargo xtask test` sets `KOPIA_BIN` to a copy with a cheap key derivation, which cannot open a
/// real repository.
const KOPIA: &str = "kopia";
const METADATA_TAG: &str = "kopiur-meta";
/// These tags only steered the kopia CLI's next steps, and say nothing about a backup's data, so Holdfast ignores them.
pub const UNUSED_TAGS: [&str; 2] = ["holdfast-parent", "holdfast-policy"];

pub fn open(engine: &str, directory: &Path) -> Box<dyn Repository> {
    let kopia = Kopia {
        binary: Some(KOPIA.into()),
        ..Kopia::default()
    };
    let engine: &dyn Engine = if engine == "kopia" { &kopia } else { &Restic };
    let repository = engine.open(&Location::from(directory), &Password::new(PASSWORD));
    repository.unwrap()
}

/// The backups of the repository in `directory`.
pub fn list(engine: &str, directory: &Path) -> Vec<SnapshotInfo> {
    let listing = open(engine, directory).list().unwrap();
    assert!(listing.unreadable.is_empty(), "{:?}", listing.unreadable);
    listing.snapshots
}

fn keep_every_key(engine: &str) {
    for recording in Recording::all() {
        let directory = tempfile::tempdir().unwrap();
        recording.copy_repository(engine, directory.path());
        let backups = list(engine, directory.path());
        assert_defined(
            backups
                .iter()
                .flat_map(|backup| backup.tags.keys().map(String::as_str))
                .filter(|key| !UNUSED_TAGS.contains(key)),
        );

        let mut decoded = json!({});
        for backup in &backups {
            let tag = |key: &str| parse(&backup.tags[key]);
            let mut metadata = reencode(METADATA_TAG, &tag(METADATA_TAG), |json| {
                BackupMetadata::from_tags(&BTreeMap::from([(METADATA_TAG.to_owned(), json.to_owned())]))
            });
            let provenance = parse(metadata["provenance"].as_str().unwrap());
            metadata["provenance"] = reencode("provenance", &provenance, Provenance::parse);

            let name = metadata["name"].as_str().unwrap().to_owned();
            decoded[name] = json!({
                "source": backup.source.to_string(),
                "cluster": backup.cluster,
                "snapshotUid": backup.snapshot_uid,
                "pinned": backup.pinned && backup.pin_is_ours,
                "omitted": backup.tags.get(TAG_OMITTED),
                "fileMetadata": backup.tags.get(TAG_METADATA),
                "metadata": metadata,
                "protection": reencode(PROTECTION_TAG, &tag(PROTECTION_TAG), RecordedProtection::decode),
            });
        }
        recording.assert_has(&format!("/tags/{engine}"), &decoded);
    }
}

#[test]
#[ignore = "needs kopia"]
fn kopia_tags_keep_every_key() {
    keep_every_key("kopia");
}

#[test]
fn restic_tags_keep_every_key() {
    keep_every_key("restic");
}
