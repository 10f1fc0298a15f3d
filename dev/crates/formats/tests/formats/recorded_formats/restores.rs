//! Restores files from the recorded repositories and adds a backup to them, with this version's operator and mover.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use holdfast_api::names;
use serde_json::{Value, json};

use super::installation::Installation;
use super::recording::{Recording, fields, files, name, text};
use super::tags;

/// The target of a link, or the mode of a file with its contents. Those of a large file are summarized.
fn describe(path: &Path) -> String {
    if let Ok(target) = fs::read_link(path) {
        return format!("link to {}", target.display());
    }
    let found = fs::metadata(path).unwrap();
    let mode = found.mode() & 0o777;
    if found.file_type().is_fifo() {
        return format!("{mode:o} pipe");
    }

    let bytes = fs::read(path).unwrap();
    let mut described = if bytes.len() < 100 {
        format!("{mode:o} {}", String::from_utf8_lossy(&bytes))
            .trim_end()
            .to_owned()
    } else {
        let digest = holdfast_protocol::chunks::digest([bytes.as_slice()]);
        format!("{mode:o} {} bytes, SHA-256 {}", bytes.len(), &digest[..16])
    };
    if found.nlink() > 1 {
        described += &format!(", {} names", found.nlink());
    }
    described
}

/// The recorded kind of extended attribute, and the named users and groups of the ACLs, as in `user:1001:4`.
fn attributes(path: &Path) -> Vec<String> {
    let read = |name: &str| {
        let mut value = [0; 256];
        let length = rustix::fs::lgetxattr(path, name, &mut value).ok()?;
        Some(value[..length].to_vec())
    };
    let author = read("user.author").map(|value| format!("user.author={}", value.escape_ascii()));
    let mut found: Vec<_> = author.into_iter().collect();

    for (prefix, name) in [
        ("", "system.posix_acl_access"),
        ("default:", "system.posix_acl_default"),
    ] {
        let acl = read(name).unwrap_or_default();
        // A version precedes the entries, which have a tag, permissions and an ID.
        for [tag, _, permissions, _, id @ ..] in acl.get(4..).unwrap_or_default().as_chunks::<8>().0 {
            let kind = match tag {
                2 => "user",
                8 => "group",
                _ => continue,
            };
            found.push(format!(
                "{prefix}{kind}:{}:{permissions}",
                u32::from_le_bytes(*id)
            ));
        }
    }
    found
}

/// Describes each file, and each directory that has attributes, by path.
fn contents(directory: &Path) -> Value {
    let files = files(directory);
    let parents = files.iter().map(|path| path.parent().unwrap());
    let parents = parents.filter(|path| *path != directory);

    let mut contents = json!({});
    for path in files.iter().map(PathBuf::as_path).chain(parents) {
        let mut words = attributes(path);
        if !path.symlink_metadata().unwrap().is_dir() {
            words.insert(0, describe(path));
        }
        if !words.is_empty() {
            let relative = path.strip_prefix(directory).unwrap().as_os_str();
            contents[relative.as_bytes().escape_ascii().to_string()] = json!(words.join(", "));
        }
    }
    contents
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
            if tag.starts_with(holdfast_engine::TAG_PREFIX) && !tags::UNUSED_TAGS.contains(&tag.as_str()) {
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
