//! Creates many Snapshot objects backed by real snapshots, using a few bulk Jobs instead of one Job each.
//!
//! The objects match those that a SnapshotSchedule creates. The repository must be Ready, and the schedule
//! must not fire meanwhile.

use crate::lab::Lab;
use crate::wait::eventually;
use crate::{objects, pods};
use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_api::repository::Engine;
use holdfast_api::{Snapshot, names};
use holdfast_protocol::backend::BackendAccess;
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::work::{BackupItem, EngineKind, MoverJobSpec, Operation, RepositoryAccess, SourceId};
use holdfast_protocol::{JOB_SPEC_ANNOTATION, REPOSITORY_DIR, SECRET_DIR, SOURCE_DIR, WORK_LIMIT, WORK_PATH};
use kube::api::{Api, ApiResource, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::gvk::GroupVersionKind;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// Concurrent API requests.
pub const CONCURRENCY: usize = 16;
/// Snapshots per Job, chosen to keep the job spec under its size limit.
pub const PER_JOB: usize = 350;

/// A seeded Snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub name: String,
    pub uid: String,
}

/// The kind and namespace of a repository.
#[derive(Debug, Clone)]
pub struct Location {
    /// `Repository` or `ClusterRepository`.
    pub kind: &'static str,
    /// Namespace of the PVCs, the Secret and the seeding Jobs.
    pub namespace: String,
}

impl Location {
    /// A Repository in this namespace.
    pub fn repository(namespace: &str) -> Self {
        Self {
            kind: "Repository",
            namespace: namespace.to_owned(),
        }
    }
}

/// The template for a set of seeded Snapshots.
#[derive(Debug, Clone)]
pub struct Set {
    pub namespace: String,
    pub repository: String,
    /// The repository's kind and namespace.
    pub location: Location,
    /// Name of the SnapshotPolicy.
    pub policy: String,
    /// Name of the source PVC.
    pub claim: String,
    /// Name of the SnapshotSchedule that owns them.
    pub schedule: String,
    pub schedule_uid: String,
    /// `Retain` or `Delete`.
    pub on_schedule_delete: &'static str,
}

impl Set {
    fn object(&self, name: &str) -> Value {
        json!({
            "apiVersion": names::API_VERSION,
            "kind": "Snapshot",
            "metadata": {
                "name": name,
                "namespace": self.namespace,
                "finalizers": [names::FINALIZER],
                "labels": {
                    names::ORIGIN_LABEL: "scheduled",
                    names::SCHEDULE_LABEL: self.schedule,
                    names::CONFIG_LABEL: self.policy,
                    names::MANAGED_BY_LABEL: names::MANAGED_BY,
                },
                "ownerReferences": [{
                    "apiVersion": names::API_VERSION,
                    "kind": "SnapshotSchedule",
                    "name": self.schedule,
                    "uid": self.schedule_uid,
                    "controller": true,
                    "blockOwnerDeletion": false,
                }],
            },
            "spec": {
                "policyRef": { "name": self.policy },
                "deletionPolicy": "Delete",
                "onScheduleDelete": self.on_schedule_delete,
            },
        })
    }

    async fn repository(&self, lab: &Lab) -> Result<Value> {
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(
            names::GROUP,
            names::VERSION,
            self.location.kind,
        ));
        let api: Api<DynamicObject> = if self.is_cluster_scoped() {
            Api::all_with(lab.client.clone(), &resource)
        } else {
            Api::namespaced_with(lab.client.clone(), &self.location.namespace, &resource)
        };
        Ok(serde_json::to_value(api.get(&self.repository).await?)?)
    }

    fn is_cluster_scoped(&self) -> bool {
        self.location.kind == "ClusterRepository"
    }

    fn source(&self) -> SourceId {
        SourceId {
            username: self.policy.clone(),
            hostname: self.namespace.clone(),
            path: format!("/pvc/{}", self.claim),
        }
    }
}

/// Creates `count` Snapshot objects without a status.
pub async fn objects(lab: &Lab, set: &Set, count: usize) -> Result<Vec<Member>> {
    let api: Api<Snapshot> = lab.api(&set.namespace);
    let api = &api;
    let params = &PostParams::default();
    let mut members: Vec<Member> = stream::iter(0..count)
        .map(|n| async move {
            let name = format!("{}-{:04}", set.schedule, n + 1);
            let object: Snapshot = serde_json::from_value(set.object(&name))?;
            let created = api
                .create(params, &object)
                .await
                .with_context(|| format!("Snapshot {name}"))?;
            anyhow::Ok(Member {
                name,
                uid: created.metadata.uid.unwrap_or_default(),
            })
        })
        .buffer_unordered(CONCURRENCY)
        .try_collect()
        .await?;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(members)
}

/// Takes a real snapshot for each member, with seeding Jobs one after another.
pub async fn snapshots(lab: &Lab, set: &Set, members: &[Member]) -> Result<Vec<TakenSnapshot>> {
    let repository = set.repository(lab).await?;
    let mut taken = BTreeMap::new();
    for (n, chunk) in members.chunks(PER_JOB).enumerate() {
        let job = job(lab, set, &repository, n, chunk)?;
        let ended = pods::run(lab, job, timeout(chunk.len())).await?;
        for line in ended.log.lines() {
            let Some(value) = serde_json::from_str::<Value>(line)
                .ok()
                .filter(|v| v["taken"].is_object())
            else {
                continue;
            };
            let snapshot: TakenSnapshot = serde_json::from_value(value["taken"].clone())?;
            taken.insert(snapshot.uid.clone(), snapshot);
        }
    }
    let all: Vec<TakenSnapshot> = members.iter().filter_map(|m| taken.remove(&m.uid)).collect();
    ensure!(
        all.len() == members.len(),
        "the seeding Jobs reported {} snapshots for {} objects",
        all.len(),
        members.len()
    );
    Ok(all)
}

/// Kopia needs longer because it commits an index for each snapshot, and lists the repository again.
fn timeout(snapshots: usize) -> Duration {
    let each = u64::try_from(snapshots).unwrap_or(u64::MAX).saturating_mul(5);
    match objects::engine() {
        Engine::Kopia => Duration::from_secs(300).saturating_add(Duration::from_secs(each)),
        Engine::Restic | Engine::Unknown => Duration::from_secs(300),
    }
}

fn job(lab: &Lab, set: &Set, repository: &Value, n: usize, members: &[Member]) -> Result<Value> {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let password = &repository["spec"]["encryption"]["passwordSecretRef"];
    let key = text(&password["key"]).unwrap_or_else(|| names::PASSWORD_KEY.to_owned());
    let secret = text(&password["name"]);
    let claim = text(&repository["spec"]["backend"]["filesystem"]["volume"]["pvc"]["name"]);
    let unique_id = text(&repository["status"]["uniqueId"]);
    let read_from = format!("{SOURCE_DIR}/{}", set.claim);
    let document = MoverJobSpec {
        version: holdfast_protocol::VERSION,
        cluster: lab.cluster.clone(),
        replaced_clusters: Vec::new(),
        central: false,
        repository: RepositoryAccess {
            engine: match repository["spec"]["engine"].as_str() {
                Some("Restic") => EngineKind::Restic,
                Some("Kopia") | None => EngineKind::Kopia,
                Some(other) => anyhow::bail!("the repository has the engine {other}"),
            },
            backend: BackendAccess::Filesystem {
                path: REPOSITORY_DIR.to_owned(),
            },
            password_key: key.clone(),
            unique_id: Some(unique_id.context("the repository is not connected")?.into()),
            user: None,
            cache: None,
            kopia: None,
            throttle: None,
        },
        operation: Operation::Backup {
            items: members
                .iter()
                .map(|m| BackupItem {
                    uid: m.uid.clone(),
                    rollback_to: None,
                    read_from: read_from.clone(),
                    source: set.source(),
                    tags: BTreeMap::new(),
                    description: None,
                    options: Default::default(),
                    default_user: None,
                    check: None,
                    known: None,
                    check_journal_replay: false,
                    has_hooks: false,
                    is_paused: false,
                })
                .collect(),
        },
        results: None,
    };
    let document = serde_json::to_string(&document)?;
    ensure!(
        document.len() <= WORK_LIMIT,
        "the job spec has {} bytes",
        document.len()
    );
    let work = Path::new(WORK_PATH);
    let part = |p: Option<&std::ffi::OsStr>| p.unwrap_or_default().to_string_lossy().into_owned();
    let field = format!("metadata.annotations['{JOB_SPEC_ANNOTATION}']");
    Ok(json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": { "name": format!("seed-{}-{}", set.schedule, n + 1), "namespace": set.location.namespace },
        "spec": { "backoffLimit": 0, "template": {
            "metadata": { "annotations": { JOB_SPEC_ANNOTATION: document } },
            "spec": {
                "restartPolicy": "Never",
                "automountServiceAccountToken": false,
                "enableServiceLinks": false,
                "securityContext": objects::pod_security(objects::USER),
                "containers": [{
                    "name": "mover",
                    "image": lab.mover_image,
                    "imagePullPolicy": "IfNotPresent",
                    "securityContext": objects::container_security(),
                    "volumeMounts": [
                        { "name": "work", "mountPath": part(work.parent().map(Path::as_os_str)), "readOnly": true },
                        { "name": "secret", "mountPath": SECRET_DIR, "readOnly": true },
                        { "name": "tmp", "mountPath": "/tmp" },
                        { "name": "repository", "mountPath": REPOSITORY_DIR },
                        { "name": "source", "mountPath": read_from, "readOnly": true },
                    ],
                }],
                "volumes": [
                    { "name": "work", "downwardAPI": { "items": [
                        { "path": part(work.file_name()), "fieldRef": { "fieldPath": field } },
                    ] } },
                    { "name": "secret", "secret": { "secretName": secret, "items": [{ "key": key, "path": key }] } },
                    { "name": "tmp", "emptyDir": {} },
                    { "name": "repository", "persistentVolumeClaim": { "claimName": claim } },
                    { "name": "source", "persistentVolumeClaim": { "claimName": set.claim } },
                ],
            },
        } },
    }))
}

/// Records the snapshots in the objects' statuses, as the operator would.
pub async fn record(lab: &Lab, set: &Set, members: &[Member], taken: &[TakenSnapshot]) -> Result<()> {
    let unique_id = set.repository(lab).await?["status"]["uniqueId"]
        .as_str()
        .map(str::to_owned);
    let api: Api<Snapshot> = lab.api(&set.namespace);
    let api = &api;
    let unique_id = &unique_id;
    stream::iter(members.iter().zip(taken))
        .map(|(member, taken)| async move {
            let status = status(set, unique_id.as_deref(), taken);
            let patch = Patch::Merge(json!({ "status": status }));

            // The pooled connections were idle while the backups were taken, and the API server can close one just as it is reused.
            eventually(&format!("the status of Snapshot {}", member.name), || async {
                api.patch_status(&member.name, &PatchParams::default(), &patch)
                    .await?;
                Ok(())
            })
            .await
        })
        .buffer_unordered(CONCURRENCY)
        .try_collect::<Vec<()>>()
        .await
        .map(drop)
}

fn status(set: &Set, unique_id: Option<&str>, taken: &TakenSnapshot) -> Value {
    let source = set.source();
    let mut pin = json!({ "kind": set.location.kind, "name": set.repository });
    if !set.is_cluster_scoped() {
        pin["namespace"] = json!(set.location.namespace);
    }
    json!({
        "phase": "Succeeded",
        "origin": "scheduled",
        "snapshot": {
            "kopiaSnapshotID": taken.snapshot_id,
            "identity": { "username": source.username, "hostname": source.hostname, "sourcePath": source.path },
        },
        "timing": {
            "startTime": taken.start_time,
            "endTime": taken.end_time,
            "durationSeconds": taken.end_time.duration_since(taken.start_time).as_secs(),
        },
        "stats": {
            "sizeBytes": taken.size_bytes, "bytesNew": taken.bytes_new, "filesNew": taken.files_new,
            "filesModified": taken.files_modified, "filesUnchanged": taken.files_unchanged,
        },
        "resolved": {
            "repository": pin,
            "uniqueId": unique_id,
            "sources": [{ "pvc": set.claim, "sourcePath": format!("/pvc/{}", set.claim) }],
        },
    })
}
