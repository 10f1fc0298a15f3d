//! Converts between Artifact objects and the `Record` type that quota accounting works on.
//!
//! Conversion round-trips, except that only the newest 100 Backups are stored. A missing or unrecognized
//! status never frees quota.

use crate::amount;
use crate::record::{Application, BackupEntry, Reason, Record, Size, State, Subject};
use crate::{ArtifactId, Identity, Location, StrategyKind};
use holdfast_api::backups::TypedRef;
use holdfast_api::ledger::{
    Artifact, ArtifactSpec, ArtifactState, ArtifactStatus, ArtifactStrategy, ArtifactTimes, RecordedBackup,
};
use holdfast_api::names;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::collections::BTreeMap;

/// Maximum length of `status.backups`.
const MAX_LISTED_BACKUPS: usize = 100;

impl From<&TypedRef> for Application {
    fn from(reference: &TypedRef) -> Self {
        Self {
            group: reference.application_group().to_owned(),
            kind: reference.kind.clone(),
            name: reference.name.clone(),
        }
    }
}

/// Builds the Artifact for a record. The caller writes the status in a second request.
#[must_use]
pub fn artifact(record: &Record) -> Artifact {
    let identity = record.subject.identity();
    let location = identity.and_then(Identity::location);
    let newest = record.backups.iter().max_by_key(|(_, entry)| entry.created_at);

    Artifact {
        metadata: ObjectMeta {
            name: Some(record.name.clone()),
            labels: Some(BTreeMap::from([
                (names::MANAGED_BY_LABEL.to_owned(), names::MANAGED_BY.to_owned()),
                (
                    names::ARTIFACT_NAMESPACE_LABEL.to_owned(),
                    record.namespace().to_owned(),
                ),
            ])),
            ..ObjectMeta::default()
        },
        spec: ArtifactSpec {
            namespace: record.namespace().to_owned(),
            strategy: record.subject.strategy().map(|strategy| ArtifactStrategy {
                api_group: strategy.group.clone(),
                kind: strategy.kind.clone(),
                name: None,
            }),
            base_uri: location.map(|at| at.base_uri.clone()),
            key: location.map(|at| at.key.clone()),
            backup_uid: identity.and_then(|identity| match &identity.artifact_id {
                ArtifactId::BackupUid(uid) => Some(uid.clone()),
                ArtifactId::At(_) => None,
            }),
            storage: record.storage.clone(),
            recorded_for: newest.map(recorded),
            job: record.job.as_deref().cloned(),
            application_ref: TypedRef {
                api_group: Some(record.application.group.clone()),
                kind: record.application.kind.clone(),
                name: record.application.name.clone(),
            },
        },
        status: Some(status(record)),
    }
}

/// Builds the status of a record's Artifact.
#[must_use]
pub fn status(record: &Record) -> ArtifactStatus {
    let mut backups: Vec<(&String, &BackupEntry)> = record.backups.iter().collect();
    backups.sort_by_key(|(_, entry)| std::cmp::Reverse(entry.created_at));

    ArtifactStatus {
        state: match record.state {
            State::InFlight => ArtifactState::InFlight,
            State::Attributed => ArtifactState::Attributed,
            State::PendingPurge => ArtifactState::PendingPurge,
            State::Retained => ArtifactState::Retained,
            State::Released => ArtifactState::Released,
            State::WrittenOff => ArtifactState::WrittenOff,
            State::Unknown => ArtifactState::Unknown,
        },
        reason: Some(record.reason.as_str().to_owned()),
        message: Some(record.reason.message().to_owned()),
        namespace_uid: record.namespace_uid.clone(),
        size: Some(
            record
                .size
                .bytes
                .map_or_else(|| "unknown".to_owned(), amount::bytes),
        ),
        size_bytes: record.size.bytes,
        size_source: record.size.source,
        snapshot: record.snapshot.as_deref().cloned(),
        capabilities: record.capabilities,
        backup_count: u32::try_from(backups.len()).unwrap_or(u32::MAX),
        backups: backups
            .into_iter()
            .take(MAX_LISTED_BACKUPS)
            .map(recorded)
            .collect(),
        shared_across_namespaces: record.shared_across_namespaces,
        written_off_by: record.written_off_by.clone(),
        times: record.times,
        listing: record.listing.as_deref().cloned(),
    }
}

fn recorded((uid, entry): (&String, &BackupEntry)) -> RecordedBackup {
    RecordedBackup {
        uid: uid.clone(),
        name: entry.name.clone(),
        created_at: entry.created_at,
        reported_bytes: entry.reported,
    }
}

/// Reads the record from an Artifact, even if the status is missing or unrecognized.
#[must_use]
pub fn record(artifact: &Artifact) -> Record {
    let spec = &artifact.spec;
    let created = artifact.metadata.creation_timestamp.as_ref().map(|time| time.0);
    let subject = subject(spec);
    let status = artifact
        .status
        .clone()
        .unwrap_or_else(|| assumed_status(spec, &subject, created));
    let (state, reason) = state(&status);

    Record {
        name: artifact.metadata.name.clone().unwrap_or_default(),
        state,
        reason,
        size: Size {
            bytes: status.size_bytes.map(|bytes| bytes.max(0)),
            source: status.size_source,
        },
        snapshot: status.snapshot.map(Box::new),
        capabilities: status.capabilities,
        backups: status
            .backups
            .into_iter()
            .map(|backup| {
                let entry = BackupEntry {
                    name: backup.name,
                    created_at: backup.created_at,
                    reported: backup.reported_bytes,
                };
                (backup.uid, entry)
            })
            .collect(),
        application: Application::from(&spec.application_ref).into(),
        job: spec.job.clone().map(Box::new),
        storage: spec.storage.clone(),
        namespace_uid: status.namespace_uid,
        shared_across_namespaces: status.shared_across_namespaces,
        written_off_by: status.written_off_by,
        times: ArtifactTimes {
            recorded_at: status.times.recorded_at.or(created),
            ..status.times
        },
        listing: status.listing.map(Box::new),
        subject,
    }
}

fn subject(spec: &ArtifactSpec) -> Subject {
    let strategy = spec.strategy.as_ref().map(|strategy| StrategyKind {
        group: strategy.api_group.clone(),
        kind: strategy.kind.clone(),
    });
    let artifact_id = match &spec.key {
        Some(key) => Some(ArtifactId::At(Location {
            base_uri: spec.base_uri.clone().unwrap_or_default(),
            key: key.clone(),
        })),
        None => spec.backup_uid.clone().map(ArtifactId::BackupUid),
    };

    match (artifact_id, strategy) {
        (Some(artifact_id), Some(strategy)) => Subject::Artifact(Identity {
            namespace: spec.namespace.clone(),
            strategy,
            artifact_id,
        }),
        (Some(_) | None, strategy) => Subject::Run {
            namespace: spec.namespace.clone(),
            strategy,
        },
    }
}

/// The status to assume for an Artifact whose status was never written.
fn assumed_status(spec: &ArtifactSpec, subject: &Subject, created: Option<Timestamp>) -> ArtifactStatus {
    let times = ArtifactTimes {
        recorded_at: created,
        ..ArtifactTimes::default()
    };

    match subject {
        Subject::Run { .. } => ArtifactStatus {
            state: ArtifactState::InFlight,
            reason: Some(Reason::Admitted.as_str().to_owned()),
            times: ArtifactTimes {
                admitted_at: created,
                ..times
            },
            ..ArtifactStatus::default()
        },
        Subject::Artifact(_) => {
            let (state, reason) = match spec.recorded_for {
                Some(_) => (ArtifactState::Attributed, Reason::ReferencedByBackup),
                None => (ArtifactState::Retained, Reason::NoBackupRecorded),
            };

            ArtifactStatus {
                state,
                reason: Some(reason.as_str().to_owned()),
                // The reported size was lost with the status, so it has not been charged yet.
                backups: spec
                    .recorded_for
                    .iter()
                    .map(|backup| RecordedBackup {
                        reported_bytes: None,
                        ..backup.clone()
                    })
                    .collect(),
                times: ArtifactTimes {
                    attributed_at: created,
                    last_backup_at: created,
                    ..times
                },
                ..ArtifactStatus::default()
            }
        }
    }
}

/// An unrecognized state or reason yields `Unknown`, which stays charged and is never modified.
fn state(status: &ArtifactStatus) -> (State, Reason) {
    let state = match status.state {
        ArtifactState::InFlight => State::InFlight,
        ArtifactState::Attributed => State::Attributed,
        ArtifactState::PendingPurge => State::PendingPurge,
        ArtifactState::Retained => State::Retained,
        ArtifactState::Released => State::Released,
        ArtifactState::WrittenOff => State::WrittenOff,
        ArtifactState::Unknown => State::Unknown,
    };

    match status.reason.as_deref().and_then(Reason::parse) {
        Some(reason) if state != State::Unknown => (state, reason),
        Some(_) | None => (State::Unknown, Reason::WrittenByNewerVersion),
    }
}
