//! Simulates a mover: runs a job spec against repositories and volumes in memory, and returns its termination message.
//!
//! Files have only a name and a size, and credentials are not checked. The mover's own tests cover the real one.

use axum::body::Body;
use axum::http::Request;
use futures::FutureExt as _;
use holdfast_api::names::MOVER_SERVICE_ACCOUNT;
use holdfast_core::history::Provenance;
use holdfast_core::restore::{Candidate, Choice, before_move, other_names, search};
use holdfast_protocol::chunks::{self, ListedMetadata};
use holdfast_protocol::metadata::{BackupMetadata, DatabaseKind, DoubtCause, PROTECTION_TAG, VolumeRead};
use holdfast_protocol::outcome::{FailureClass, Outcome};
use holdfast_protocol::restore::{
    DELETED_EXAMPLES_LIMIT, Existing, ExpectedChanges, RestoreItem, SnapshotQuery,
};
use holdfast_protocol::work::{BackupItem, FirstReading, MoverJobSpec, Operation, SourceId, short_id};
use holdfast_runtime::results::Results;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tower::ServiceExt as _;

/// The size of each file in bytes, by path.
pub type Files = BTreeMap<String, u64>;
/// The backups of each repository, oldest first, by a hash of the repository's location.
pub type Storage = BTreeMap<String, Vec<StoredBackup>>;

/// Followed by a restore's UID, names the file that marks that restore as unfinished.
const MARKER: &str = ".holdfast-restore-";

/// A file whose name has this suffix is a database that changes during every backup of the live volume.
const BUSY_SUFFIX: &str = ".busy";

/// A bucket with this suffix is a replica: on its first use, it gets the unique ID and the backups of the bucket without.
const REPLICA_SUFFIX: &str = "-replica";

/// What a Job does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    /// A bootstrap or a health probe.
    Connect,
    List,
    Backup,
    /// The first reading of a safety backup.
    Read,
    Lookup,
    /// The dry run of a restore.
    Check,
    Restore,
    Verify,
    Delete,
    Pin,
    Maintain,
    /// An operation that is not simulated, and never ends.
    Serve,
    /// A Job without a mover, such as a restore test.
    Test,
}

impl Op {
    pub(crate) fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Bootstrap { .. } | Operation::Probe => Self::Connect,
            Operation::List { .. } => Self::List,
            Operation::Backup { items } if items[0].options.first_reading == Some(FirstReading::Take) => {
                Self::Read
            }
            Operation::Backup { .. } => Self::Backup,
            Operation::Resolve { .. } => Self::Lookup,
            Operation::Restore { item } if item.dry_run => Self::Check,
            Operation::Restore { .. } => Self::Restore,
            Operation::Verify { .. } => Self::Verify,
            Operation::DeleteBatch { .. } => Self::Delete,
            Operation::Pin { .. } => Self::Pin,
            Operation::Maintain { .. } => Self::Maintain,
            Operation::Browse { .. } | Operation::Replicate(_) | Operation::Serve { .. } => Self::Serve,
        }
    }
}

/// How a Job departs from its usual course.
#[derive(Debug, Clone)]
pub enum Fault {
    /// The pod runs without doing anything, until the fault is cleared.
    Stall,
    /// The kubelet cannot mount the source or target for this cause, until the fault is cleared.
    FailMount(&'static str),
    /// An admission rule rejects the pod unless it has this label.
    RequireLabel(&'static str),
    /// The mover fails with this message before it changes anything.
    Fail(FailureClass, &'static str),
    /// A restore fails, and leaves the volume half restored.
    FailWhileWriting(FailureClass),
    /// The storage lists no backups, although it has them.
    EmptyListing,
    /// The mover does its work, and this merge patch changes its [`Outcome`].
    Report(Value),
}

/// A backup in a repository.
#[derive(Debug, Clone)]
pub struct StoredBackup {
    pub id: String,
    pub source: SourceId,
    pub start: Timestamp,
    pub duration: SignedDuration,
    /// The ID of the cluster that took it, and the UID of its Snapshot. Absent if another tool took it.
    pub cluster: Option<String>,
    pub snapshot_uid: Option<String>,
    pub tags: BTreeMap<String, String>,
    pub files: Files,
    pub pinned: bool,
    /// Whether data is missing, which verifications, restores and their dry runs notice.
    pub damaged: bool,
}

impl StoredBackup {
    fn size(&self) -> u64 {
        self.files.values().sum()
    }

    fn metadata(&self) -> Option<BackupMetadata> {
        BackupMetadata::from_tags(&self.tags)
    }

    fn data_time(&self) -> Option<Timestamp> {
        self.metadata()?.data_time(self.start)
    }

    fn provenance(&self) -> Option<Provenance> {
        Provenance::parse(&self.metadata()?.provenance?)
    }

    /// As a [`holdfast_protocol::restore::ResolvedSnapshot`].
    fn resolved(&self) -> Value {
        let tag = json!(self.metadata());
        json!({
            "snapshotId": self.id, "source": self.source, "startTime": self.start, "sizeBytes": self.size(),
            "dataTime": self.data_time(), "changedDatabase": tag["changedDatabase"],
            "backupUser": self.metadata().map(|tag| tag.user), "applicationUser": tag["application"],
            "provenance": self.provenance().map(|record| record.lineage_only().to_string()),
            "applicationAccess": tag["access"], "volume": tag["volume"], "owners": crate::keys::items(&tag["owners"]),
        })
    }

    /// As a [`chunks::ListedSnapshot`].
    fn listed(&self) -> Value {
        let metadata = ListedMetadata {
            resolved: self
                .metadata()
                .map(|_| serde_json::from_value(self.resolved()).unwrap()),
            protection: self.tags.get(PROTECTION_TAG).cloned(),
            data_time: self.data_time(),
            ..self.metadata().map(Into::into).unwrap_or_default()
        };
        json!({
            "snapshotId": self.id, "source": self.source, "startTime": self.start, "sizeBytes": self.size(),
            "cluster": self.cluster, "snapshotUid": self.snapshot_uid, "pinned": self.pinned, "pinIsOurs": self.pinned,
            "endTime": self.start + self.duration, "metadata": metadata,
        })
    }
}

/// One run of a mover. Its operations return the fields `result` and `error` of an [`Outcome`].
pub struct Mover<'a> {
    pub spec: &'a MoverJobSpec,
    pub namespace: &'a str,
    /// The source or target volume.
    pub files: &'a mut Files,
    pub results: Option<&'a Results>,
    pub fault: Option<&'a Fault>,
    pub started: Timestamp,
    pub now: Timestamp,
}

fn success(kind: &str, result: Value) -> Value {
    json!({ "result": { kind: result } })
}

fn failure(class: FailureClass, message: &str, result: Value) -> Value {
    json!({ "error": { "class": class, "message": message }, "result": result })
}

fn rejection(class: FailureClass, why: &str, message: &str) -> Value {
    failure(
        class,
        message,
        json!({ "restore": { "rejected": { "why": why } } }),
    )
}

fn id_of(value: &impl ToString) -> String {
    chunks::digest([value.to_string().as_bytes()])[..32].to_owned()
}

impl Mover<'_> {
    pub fn run(mut self, storage: &mut Storage) -> Outcome {
        let location = json!([self.spec.repository.backend, self.spec.repository.engine]).to_string();
        let [unique_id, id] = [location.replace(REPLICA_SUFFIX, ""), location].map(|text| id_of(&text));
        if !storage.contains_key(&id)
            && let Some(original) = storage.get(&unique_id)
        {
            storage.insert(id.clone(), original.clone());
        }
        let is_new = !storage.contains_key(&id);
        let mut outcome = if let Some(Fault::Fail(class, message)) = self.fault {
            self.before_writing(*class, message)
        } else if is_new && self.spec.operation != (Operation::Bootstrap { create: true }) {
            failure(
                FailureClass::RepositoryNotInitialized,
                "the storage has no repository",
                json!("none"),
            )
        } else {
            self.dispatch(storage.entry(id.clone()).or_default(), is_new)
        };
        outcome["version"] = json!(holdfast_protocol::VERSION);
        outcome["uniqueId"] = json!(storage.contains_key(&id).then_some(unique_id));
        if let Some(Fault::Report(patch)) = self.fault {
            json_patch::merge(&mut outcome, patch);
        }
        Outcome::decode(&outcome.to_string()).unwrap()
    }

    /// A restore reports a permanent failure before its first write as a rejection.
    fn before_writing(&self, class: FailureClass, message: &str) -> Value {
        let is_permanent = [FailureClass::OperationFailed, FailureClass::SnapshotsDamaged].contains(&class);
        if is_permanent && matches!(self.spec.operation, Operation::Restore { .. }) {
            return rejection(class, "SourceUnusable", message);
        }
        failure(class, message, json!("none"))
    }

    fn dispatch(&mut self, backups: &mut Vec<StoredBackup>, is_new: bool) -> Value {
        match &self.spec.operation {
            Operation::Bootstrap { .. } => success(
                "bootstrapped",
                json!({ "created": is_new, "snapshots": backups.len(), "fingerprint": "f" }),
            ),
            Operation::Probe => success("probed", json!({ "fingerprint": "f" })),
            Operation::List { .. } if matches!(self.fault, Some(Fault::EmptyListing)) => self.list(&[]),
            Operation::List { .. } => self.list(backups),
            reading if Op::of(reading) == Op::Read => success("read", json!({ "id": "notes" })),
            Operation::Backup { items } => self.back_up(backups, &items[0]),
            Operation::Resolve { wanted } => self.look_up(backups, wanted),
            Operation::Restore { item } => self.restore(backups, item),
            Operation::Verify { source, .. } => verify(backups, source),
            Operation::DeleteBatch { members, .. } => {
                backups.retain(|backup| members.iter().all(|member| member.snapshot_id != backup.id));
                success("batch", json!({ "resultCodes": "D".repeat(members.len()) }))
            }
            Operation::Pin { item } => {
                // Pinning rewrites the manifest, and so changes the ID.
                let id = id_of(&item.snapshot_id);
                for backup in backups.iter_mut().filter(|backup| backup.id == item.snapshot_id) {
                    backup.pinned = item.on;
                    backup.id.clone_from(&id);
                }
                success(
                    "pinned",
                    json!({ "uid": item.uid, "snapshotId": id, "pinned": item.on, "setByOperator": item.on }),
                )
            }
            Operation::Maintain { .. } => success("maintained", json!({ "freedBytes": 0, "markedBytes": 0 })),
            Operation::Browse { .. } | Operation::Replicate(_) | Operation::Serve { .. } => {
                unreachable!("the Job never ends")
            }
        }
    }

    fn list(&self, backups: &[StoredBackup]) -> Value {
        let mut rows: Vec<Value> = backups.iter().map(StoredBackup::listed).collect();
        if matches!(self.spec.operation, Operation::List { measure: Some(_), .. }) {
            // Files with the same path and size share their data, which counts for the newest backup.
            let mut seen = BTreeSet::new();
            for (backup, row) in backups.iter().zip(&mut rows).rev() {
                let own = backup
                    .files
                    .iter()
                    .filter(|file| seen.insert((&backup.source.hostname, *file)));
                row["storedBytes"] = json!(own.map(|(_, size)| size).sum::<u64>());
            }
        }

        let rows: Vec<_> = serde_json::from_value(rows.into()).unwrap();
        let bodies = chunks::split(&rows, chunks::CHUNK_LIMIT).unwrap();
        let digest = chunks::digest(bodies.iter().map(Vec::as_slice));
        if let Some((results, endpoint)) = self.results.zip(self.spec.results.as_ref()) {
            let token = format!(
                "Bearer system:serviceaccount:{}:{MOVER_SERVICE_ACCOUNT}",
                self.namespace
            );
            for (number, body) in (0..).zip(&bodies) {
                let request =
                    Request::post(chunks::path(&endpoint.scan, number)).header("authorization", &token);
                let upload = results
                    .router()
                    .oneshot(request.body(Body::from(body.clone())).unwrap());
                // The operator notices a rejected upload by the digest.
                let _ = tokio::task::unconstrained(upload)
                    .now_or_never()
                    .expect("an upload in memory does not wait");
            }
        }
        let measures_size = matches!(self.spec.operation, Operation::List { size: true, .. });
        let stored = measures_size.then(|| backups.iter().map(StoredBackup::size).sum::<u64>());
        success(
            "listed",
            json!({ "snapshots": backups.len(), "chunks": bodies.len(), "digest": digest, "storedBytes": stored }),
        )
    }

    fn back_up(&self, backups: &mut Vec<StoredBackup>, item: &BackupItem) -> Value {
        let mut tag = BackupMetadata::from_tags(&item.tags).unwrap();
        tag.incomplete = self.files.keys().any(|name| name.starts_with(MARKER));
        if tag.incomplete && !tag.safety {
            return self.before_writing(
                FailureClass::OperationFailed,
                "a restore into the source volume is unfinished",
            );
        }
        if tag.read == Some(VolumeRead::Live) {
            for name in self.files.keys().filter(|name| name.ends_with(BUSY_SUFFIX)) {
                tag.record_doubt(name, DoubtCause::Busy);
            }
        }
        let markers = [
            ("pg_control", DatabaseKind::Server),
            ("-wal", DatabaseKind::Embedded),
        ];
        tag.database = markers
            .into_iter()
            .find_map(|(end, kind)| self.files.keys().any(|name| name.ends_with(end)).then_some(kind));
        let backup = StoredBackup {
            id: id_of(&json!([self.spec.cluster, item.uid])),
            source: item.source.clone(),
            start: self.started,
            duration: self.now.duration_since(self.started),
            cluster: Some(self.spec.cluster.clone()),
            snapshot_uid: Some(item.uid.clone()),
            tags: item.tags.clone().into_iter().chain([tag.tag()]).collect(),
            files: self.files.clone(),
            pinned: false,
            damaged: false,
        };
        backups.retain(|earlier_attempt| earlier_attempt.id != backup.id);
        let taken = json!({
            "uid": item.uid, "snapshotId": backup.id, "startTime": backup.start, "endTime": self.now,
            "dataTime": backup.data_time(), "sizeBytes": backup.size(), "bytesNew": backup.size(),
            "filesNew": backup.files.len(), "filesModified": 0, "filesUnchanged": 0,
            "firstOfSource": backups.iter().all(|other| other.source != backup.source),
            "changedDatabase": tag.changed_database, "doubtfulDatabases": tag.doubtful_databases,
            "incomplete": tag.incomplete, "database": tag.database, "resolved": backup.resolved(),
        });
        backups.push(backup);
        success("backedUp", json!({ "taken": 1, "first": taken }))
    }

    fn look_up(&self, backups: &[StoredBackup], query: &SnapshotQuery) -> Value {
        let found = |id: &str, earlier: Option<Timestamp>| {
            let found = backups.iter().find(|backup| backup.id == id).map(|backup| {
                let mut found = backup.resolved();
                found["earlierDataTime"] = json!(earlier);
                found
            });
            json!({ "resolved": { "found": found, "of_identity": 1 } })
        };
        if let Some(id) = &query.snapshot_id {
            return success("restore", found(id, None));
        }
        let is_eligible = |backup: &&StoredBackup| {
            backup
                .metadata()
                .is_none_or(|tag| !tag.safety && !tag.inconsistent)
                && query
                    .binned
                    .iter()
                    .chain(&query.failed)
                    .all(|id| id != short_id(&backup.id))
        };
        let candidates = backups.iter().filter(is_eligible).map(|backup| Candidate {
            id: backup.id.clone().into(),
            username: backup.source.username.clone(),
            hostname: backup.source.hostname.clone(),
            path: backup.source.path.clone(),
            start: backup.start,
            data_time: backup.data_time(),
            size_bytes: Some(backup.size()),
            pvc: backup.metadata().and_then(|tag| tag.pvc),
            cluster: backup.cluster.clone(),
            provenance: backup.provenance(),
        });

        let candidates: Vec<_> = candidates.collect();
        let cluster = &self.spec.cluster;
        let result = match search(&candidates, query, cluster) {
            Choice::Found {
                snapshot,
                earlier,
                later,
            } => {
                let mut result = found(&snapshot.id, earlier);
                result["resolved"]["passed_over"] = json!(later);
                result
            }
            Choice::Nothing { of_identity, oldest } => json!({ "resolved": {
                "of_identity": of_identity + query.binned.len(), "oldest": oldest,
                "others": other_names(&candidates, query, cluster),
                "passed_over": before_move(&candidates, query, cluster),
            } }),
            Choice::Ambiguous(paths) => json!({ "resolved": { "of_identity": paths.len(), "paths": paths } }),
        };
        success("restore", result)
    }

    fn expected_changes(&self, backup: &StoredBackup) -> ExpectedChanges {
        let mut changes = ExpectedChanges::default();
        for (name, size) in self.files.iter() {
            let stored = backup.files.get(name);
            changes.current_bytes += size;
            changes.replaced_files += u64::from(stored.is_some_and(|stored| stored != size));
            if stored.is_none() {
                changes.deleted_files += 1;
                changes.deleted_bytes += size;
                changes.deleted_examples.push(name.clone());
                changes.deleted_examples.truncate(DELETED_EXAMPLES_LIMIT);
            }
        }
        changes
    }

    fn restore(&mut self, backups: &[StoredBackup], item: &RestoreItem) -> Value {
        let options = &item.options;
        let marker = format!("{MARKER}{}", item.uid);
        let by_id = backups.iter().find(|backup| backup.id == item.snapshot_id);
        let has_same_start =
            |backup: &&StoredBackup| backup.source == item.source && Some(backup.start) == item.start_time;
        let Some(backup) = by_id.or_else(|| backups.iter().find(has_same_start)) else {
            return rejection(
                FailureClass::OperationFailed,
                "SnapshotNotFound",
                "the repository lacks the backup",
            );
        };
        if backup.damaged && !options.ignore_errors {
            return self.before_writing(FailureClass::SnapshotsDamaged, "data of the backup is missing");
        }
        let must_be_empty =
            options.existing == Existing::Reject && !options.delete_extra && item.paths.is_empty();
        if must_be_empty && !self.files.is_empty() && !self.files.contains_key(&marker) {
            return rejection(
                FailureClass::OperationFailed,
                "TargetNotEmpty",
                "the target volume is not empty",
            );
        }
        let changes = self.expected_changes(backup);
        if item.dry_run {
            let is_block = backup
                .metadata()
                .and_then(|tag| tag.volume)
                .is_some_and(|volume| volume.is_block());
            let is_reported = options.delete_extra && item.paths.is_empty() && !item.skip_target && !is_block;
            return success(
                "restore",
                json!({ "checked": { "changes": is_reported.then_some(changes) } }),
            );
        }
        if let Some(Fault::FailWhileWriting(class)) = self.fault {
            self.files.insert(marker, 0);
            let result = if item.exclusive {
                json!("none")
            } else {
                json!({ "restore": "incomplete" })
            };
            return failure(
                *class,
                "cannot read the backup. The target is partly restored",
                result,
            );
        }
        let is_selected = |name: &str| {
            item.paths.is_empty()
                || item
                    .paths
                    .iter()
                    .any(|path| name.starts_with(path.trim_matches('/')))
        };
        self.files.remove(&marker);
        self.files
            .retain(|name, _| !is_selected(name) || !(options.delete_extra || name.starts_with(MARKER)));
        for (name, size) in backup.files.iter().filter(|(name, _)| is_selected(name)) {
            if options.existing != Existing::Keep || !self.files.contains_key(name) {
                self.files.insert(name.clone(), *size);
            }
        }
        let not_set = holdfast_protocol::restore::Unrestored::default();
        let sizes = backup.files.iter().filter(|(name, _)| is_selected(name));
        let (files, bytes) = sizes.fold((0, 0), |(files, bytes), (_, size)| (files + 1, bytes + size));
        let restored =
            json!({ "snapshot_id": backup.id, "files": files, "bytes": bytes, "not_set": not_set });
        success("restore", json!({ "restored": restored }))
    }
}

fn verify(backups: &[StoredBackup], source: &SourceId) -> Value {
    let of_source: Vec<_> = backups
        .iter()
        .rev()
        .filter(|backup| backup.source == *source)
        .collect();
    let damaged: Vec<_> = of_source
        .iter()
        .filter(|backup| backup.damaged)
        .map(|backup| &backup.id)
        .collect();
    let mut result = json!({ "snapshots": of_source.len(), "damaged": damaged.len(), "damagedIds": damaged });
    if !damaged.is_empty() {
        let message = format!("{} of {} backups are damaged", damaged.len(), of_source.len());
        return failure(
            FailureClass::SnapshotsDamaged,
            &message,
            json!({ "verified": result }),
        );
    }
    if let Some(newest) = of_source.first() {
        result["newestId"] = json!(newest.id);
        result["newestFiles"] = json!(newest.files.len());
        result["newestBytes"] = json!(newest.size());
    }
    success("verified", result)
}
