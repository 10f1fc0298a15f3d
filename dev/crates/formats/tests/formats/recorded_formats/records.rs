//! Decodes the recorded objects, annotations, ConfigMaps, Leases and results of Jobs.
//!
//! The plugin's own tests decode the state of notifications and of a rollback.

use holdfast_api::health::{RecordedClocks, ScheduledBackups};
use holdfast_api::listing::UsableRepository;
use holdfast_api::protection::{RecordedProtection, RecordedTest};
use holdfast_api::shared::RepositoryRef;
use holdfast_api::{
    Artifact, BackupStore, ClusterRepository, DeletedSnapshot, Maintenance, Repository,
    RepositoryReplication, Restore, Snapshot, SnapshotPolicy, SnapshotSchedule, names,
};
use holdfast_core::history::{AcceptedDatabases, Provenance};
use holdfast_operator::repository_state::journal::Entry;
use holdfast_operator::repository_state::lease::DeletionLease;
use holdfast_protocol::JOB_SPEC_ANNOTATION;
use holdfast_protocol::outcome::Outcome;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::recording::{Recording, assert_defined, fields, items, name, parse, reencode, text};

fn reencode_as<T: Serialize + DeserializeOwned>(name: &str, stored: &Value) -> Value {
    reencode(name, stored, |json| {
        Some(serde_json::from_str::<T>(json).unwrap_or_else(|error| panic!("cannot decode {name}: {error}")))
    })
}

/// `KIND NAMESPACE/NAME`, or `KIND NAME`.
fn title(object: &Value) -> String {
    let kind = text(&object["kind"]);
    match object["metadata"]["namespace"].as_str() {
        Some(namespace) => format!("{kind} {namespace}/{}", name(object)),
        None => format!("{kind} {}", name(object)),
    }
}

/// Whether a label, an annotation, a finalizer or an API version is in one of Holdfast's groups.
fn is_ours(name: &str) -> bool {
    let group = name.split_once('/').map(|(group, _)| group);
    group == Some(names::GROUP) || group == Some(names::LEDGER_GROUP)
}

#[test]
fn objects_keep_every_field() {
    for recording in Recording::all() {
        let mut decoded = json!({});
        for object in &recording.objects {
            let reencode_object = match text(&object["kind"]) {
                "Artifact" => reencode_as::<Artifact>,
                "BackupStore" => reencode_as::<BackupStore>,
                "ClusterRepository" => reencode_as::<ClusterRepository>,
                "DeletedSnapshot" => reencode_as::<DeletedSnapshot>,
                "Maintenance" => reencode_as::<Maintenance>,
                "Repository" => reencode_as::<Repository>,
                "RepositoryReplication" => reencode_as::<RepositoryReplication>,
                "Restore" => reencode_as::<Restore>,
                "Snapshot" => reencode_as::<Snapshot>,
                "SnapshotPolicy" => reencode_as::<SnapshotPolicy>,
                "SnapshotSchedule" => reencode_as::<SnapshotSchedule>,
                _ => {
                    assert!(
                        !is_ours(text(&object["apiVersion"])),
                        "nothing decodes {}",
                        title(object)
                    );
                    continue;
                }
            };
            let title = title(object);
            decoded[&title] = reencode_object(&title, object);

            for pointer in [
                "/status/provenance",
                "/status/resolved/provenance",
                "/spec/snapshot/provenance",
            ] {
                if let Some(record) = object.pointer(pointer) {
                    reencode(
                        &format!("{title}{pointer}"),
                        &parse(text(record)),
                        Provenance::parse,
                    );
                }
            }
            if let Some(record) = object.pointer("/status/discovered/protection") {
                reencode(&title, &parse(text(record)), RecordedProtection::decode);
            }
        }
        recording.assert_has("/objects", &decoded);
    }
}

#[test]
fn labels_annotations_and_finalizers_keep_their_names() {
    for recording in Recording::all() {
        let used = recording.objects.iter().flat_map(|object| {
            let metadata = &object["metadata"];
            let keys = fields(&metadata["labels"]).chain(fields(&metadata["annotations"]));
            keys.map(|(key, _)| key)
                .chain(items(&metadata["finalizers"]).iter().map(text))
        });
        assert_defined(used.filter(|name| is_ours(name)));
    }
}

#[test]
fn annotations_keep_every_key() {
    for recording in Recording::all() {
        let mut decoded = json!({});
        for object in &recording.objects {
            for (key, value) in fields(&object["metadata"]["annotations"]) {
                if is_ours(key) && text(value).starts_with(['{', '[']) {
                    let (_, short_key) = key.split_once('/').unwrap();
                    decoded[title(object)][short_key] = decode_annotation(object, key, &parse(text(value)));
                }
            }
        }
        recording.assert_has("/annotations", &decoded);
    }
}

fn decode_annotation(object: &Value, key: &str, stored: &Value) -> Value {
    match key {
        names::PROVENANCE => reencode(key, stored, Provenance::parse),
        names::OVERDUE_CLOCKS => reencode_as::<RecordedClocks>(key, stored),
        names::SCHEDULED_BACKUPS => reencode_as::<ScheduledBackups>(key, stored),
        names::SAFETY_REPOSITORY => reencode_as::<RepositoryRef>(key, stored),
        names::RESTORE_TEST_SETTINGS => reencode_as::<RecordedTest>(key, stored),
        names::INCONSISTENCY_ACCEPTED => reencode(key, stored, |json| Some(AcceptedDatabases::parse(json))),
        names::QUEUE_LATCH => {
            let lease = DeletionLease::from_object(serde_json::from_value(object.clone()).unwrap());
            let latch = lease.unwrap().latch().unwrap();
            let thresholds = latch.thresholds.iter();
            let thresholds: Value = thresholds.map(|(key, count)| (key.name(), *count)).collect();
            json!({ "heldUntil": latch.latest_held_deletion_at, "thresholds": thresholds })
        }
        // The operator writes the breakdown again, and only a Job's own image reads its spec.
        names::BREAKDOWN | JOB_SPEC_ANNOTATION | names::ROLLBACK => Value::Null,
        _ => panic!("nothing decodes the annotation {key}"),
    }
}

/// The other kinds of record have private types, so `reconcilers` tests them.
#[test]
fn config_maps_keep_every_key() {
    for recording in Recording::all() {
        let mut decoded = json!({});
        for map in recording.of_kind("ConfigMap") {
            if map["metadata"]["labels"][names::RECORD_KIND_LABEL] == "journal" {
                for (id, entry) in fields(&parse(text(&map["data"]["value"]))) {
                    decoded["journal"][id] = reencode_as::<Entry>(&title(map), entry);
                }
            } else if name(map) == names::REPOSITORIES_CONFIG_MAP {
                let stored = parse(text(&map["data"][names::REPOSITORIES_KEY]));
                decoded["repositories"] = reencode_as::<Vec<UsableRepository>>(&title(map), &stored);
            }
        }
        recording.assert_has("/configMaps", &decoded);
    }
}

#[test]
fn results_of_jobs_keep_every_key() {
    for recording in Recording::all() {
        let mut decoded = json!({});
        for (job, message) in fields(&recording.results) {
            // Since format 2, the error's message and details, the backup's lookup and the log follow the JSON.
            let parts: Vec<_> = text(message).split('\u{1e}').collect();
            reencode(job, &parse(parts[0]), |json| Outcome::decode(json).ok());
            if let Some(resolved) = parts.get(3).filter(|part| !part.is_empty()) {
                reencode(job, &parse(resolved), |json| {
                    let outcome = Outcome::decode(&[parts[0], "", "", json].join("\u{1e}")).ok()?;
                    json!(outcome).pointer("/result/backedUp/first/resolved").cloned()
                });
            }
            decoded[job] = json!(Outcome::decode(text(message)).unwrap());
        }
        recording.assert_has("/results", &decoded);
    }
}
