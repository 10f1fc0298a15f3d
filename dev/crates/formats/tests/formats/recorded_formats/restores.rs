//! Restores files from the recorded repositories and adds a backup to them, with this version's operator and mover.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use holdfast_api::names;
use serde_json::{Value, json};

use super::installation::Installation;
use super::recording::{Recording, fields, files, name, text};
use super::tags;

/// By path: the target of a link, or the mode of a file with its contents. Those of a large file are summarized.
fn contents(directory: &Path) -> Value {
    let describe = |path: &Path| {
        if let Ok(target) = fs::read_link(path) {
            return format!("link to {}", target.display());
        }
        let mode = fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let bytes = fs::read(path).unwrap();
        if bytes.len() < 100 {
            return format!("{mode:o} {}", String::from_utf8_lossy(&bytes).trim_end());
        }
        let digest = holdfast_protocol::chunks::digest([bytes.as_slice()]);
        format!("{mode:o} {} bytes, SHA-256 {}", bytes.len(), &digest[..16])
    };
    let relative = |path: &Path| path.strip_prefix(directory).unwrap().display().to_string();
    files(directory)
        .iter()
        .map(|path| (relative(path), describe(path)))
        .collect()
}

/// Also restores from the recycle bin and from a held deletion, which need an undelete first.
async fn restore(recording: &Recording, installation: &Installation, engine: &str) {
    let cluster = &installation.cluster;
    for entry in installation.list("deletedsnapshots", engine) {
        installation.annotate(
            &format!("deletedsnapshots/{engine}/{}", name(&entry)),
            names::UNDELETE,
            "true",
        );
    }
    installation.annotate(&format!("snapshots/{engine}/logs-3"), names::UNDELETE, "true");
    cluster.settle().await;

    let expected = format!("/files/{engine}");
    let snapshots = fields(recording.expected.pointer(&expected).unwrap());
    let snapshots: Vec<_> = snapshots.map(|(snapshot, _)| snapshot).collect();
    for snapshot in &snapshots {
        // The files belong to whoever made the recording, so only a Restore that names a user needs no root.
        let spec = json!({
            "source": { "snapshotRef": { "name": snapshot } },
            "target": { "pvc": { "name": snapshot } },
            "mover": { "securityContext": { "runAsUser": 1000, "runAsGroup": 1000 } },
        });
        cluster.put(&format!("restores/{engine}/{snapshot}"), json!({ "spec": spec }));
    }
    cluster.settle().await;

    let mut restored = json!({});
    for snapshot in snapshots {
        let restore = cluster.get(&format!("restores/{engine}/{snapshot}"));
        assert_eq!(restore["status"]["phase"], "Completed", "{restore}");
        restored[snapshot] = contents(&installation.movers.directory(text(&restore["metadata"]["uid"])));
    }
    recording.assert_is(&expected, &restored);
}

/// Collects the path of each key in `value`.
fn add_keys(path: &str, value: &Value, keys: &mut BTreeSet<String>) {
    for (key, value) in fields(value) {
        let path = format!("{path}/{key}");
        add_keys(&path, value, keys);
        keys.insert(path);
    }
}

/// Only the engine can decode some tags. A key that it has renamed is missing from the next backup.
async fn back_up(installation: &Installation, engine: &str) {
    let (cluster, movers) = (&installation.cluster, &installation.movers);
    fs::write(movers.directory("source").join("state"), "logs-6\n").unwrap();
    let key = format!("snapshots/{engine}/logs-6");
    cluster.put(&key, json!({ "spec": { "policyRef": { "name": "logs" } } }));
    cluster.settle().await;
    assert_eq!(
        cluster.get(&key)["status"]["phase"],
        "Succeeded",
        "{}",
        cluster.get(&key)
    );

    let backups = tags::list(engine, &movers.directory(engine));
    let [old, new] = ["logs-5", "logs-6"].map(|name| {
        let snapshot = cluster.get(&format!("snapshots/{engine}/{name}"));
        let uid = snapshot["metadata"]["uid"].as_str();
        let backup = backups
            .iter()
            .find(|backup| backup.snapshot_uid.as_deref() == uid);
        let mut keys = BTreeSet::new();
        for (tag, value) in &backup.expect(name).tags {
            if tag.starts_with(holdfast_engine::TAG_PREFIX) {
                add_keys(tag, &serde_json::from_str(value).unwrap_or_default(), &mut keys);
            }
        }
        keys
    });
    assert!(
        old.is_subset(&new),
        "a new backup lacks {:?}",
        old.difference(&new)
    );
}

async fn restore_and_back_up(engine: &str) {
    for recording in Recording::all() {
        let installation = Installation::start(&recording).await;
        restore(&recording, &installation, engine).await;
        back_up(&installation, engine).await;
        installation.stop().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "needs kopia"]
async fn kopia_restores_its_files_and_takes_a_backup() {
    restore_and_back_up("kopia").await;
}

/// The operator also manages the Kopia repository.
#[tokio::test(start_paused = true)]
#[ignore = "needs kopia"]
async fn restic_restores_its_files_and_takes_a_backup() {
    restore_and_back_up("restic").await;
}
