//! The result that a Job reports to the operator in its container's termination message.
//!
//! The result comes first, as JSON. If that is truncated, empty or unrelated, it fails to decode and confirms nothing.

use crate::doubts::Doubts;
use crate::ids::{RepositoryId, SnapshotId};
use crate::restore::RestoreResult;
use crate::result_codes::{self, ResultCode};
use crate::text::printable;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The mover's final report.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// Must equal [`crate::VERSION`].
    pub version: u32,
    /// Unique id of the repository that was connected; absent when the connection failed.
    pub unique_id: Option<RepositoryId>,
    /// Why the operation failed; absent on success. If a delete batch also has result codes, they remain
    /// valid and this explains the first failure.
    pub error: Option<Failure>,
    /// The operation's result. Serialized last.
    pub result: OperationResult,
}

/// A classified failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    /// Used in conditions and metrics.
    pub class: FailureClass,
    /// A message with the failure, its cause and the next step. Contains no secrets.
    pub message: String,
    /// The same message with the engine's own words, if `message` omits them and has no exact cause. Only a central
    /// mover reports this. It is for the operator's log, and must never reach a status or an event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<String>,
    /// The last lines of the mover's log, oldest first. Empty for a central mover, whose log tenants must not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub log: Vec<String>,
}

impl Failure {
    /// Applies `reword` to the message and to the details.
    #[must_use]
    pub fn map(self, reword: impl Fn(String) -> String) -> Self {
        Self {
            message: reword(self.message),
            details: self.details.map(reword),
            ..self
        }
    }
}

/// Kinds of failure. Repository-level failures do not count against individual deletions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FailureClass {
    /// The password does not open the repository.
    InvalidPassword,
    /// There is no repository and creating one is not allowed.
    RepositoryNotInitialized,
    /// The repository's unique id differs from the recorded id.
    RepositoryReplaced,
    /// The object store rejected the credentials or denied the request.
    CredentialsRefused,
    /// The backend cannot be read or written (missing directory, permissions, I/O).
    BackendUnreachable,
    /// The run made no progress for too long, and the mover ended it. Another attempt may succeed.
    Stalled,
    /// The repository's storage has no space left.
    RepositoryFull,
    /// The source of a backup cannot be read.
    SourceUnreadable,
    /// The application deleted a file that the backup was reading. Only results of formats 1 and 2 have this class.
    SourceChanged,
    /// The storage is reachable, but stored data is corrupt or missing.
    SnapshotsDamaged,
    /// The job spec is invalid.
    InvalidWork,
    /// The operation itself failed.
    OperationFailed,
    /// Written by a newer mover.
    #[serde(other)]
    Unknown,
}

/// Sources whose kopia policy expires snapshots independently of Holdfast.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Expiring {
    /// Number of such sources.
    pub sources: u64,
    /// The first source as `user@host:path`, truncated to [`SOURCE_LIMIT`] characters.
    pub first: String,
}

/// The client that a Kopia repository records as its maintenance owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MaintenanceOwner {
    /// The owner's `user@host`, in at most [`REASON_LIMIT`] characters.
    pub name: String,
    /// When any client last collected garbage. Absent if none has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_run: Option<Timestamp>,
}

/// Maximum characters of a source name in an outcome.
pub const SOURCE_LIMIT: usize = 500;

/// Maximum characters of `parameters_refused`.
pub const REASON_LIMIT: usize = 300;

/// Maximum number of missing ids in an outcome, to fit [`crate::MESSAGE_LIMIT`].
pub const MISSING_LIMIT: usize = 64;

/// The result of each operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OperationResult {
    /// Nothing beyond the error.
    None,
    /// Nothing was written, because volumes that were created for the Job have files of someone else.
    ForeignFiles {
        /// [`crate::TARGET_VOLUME`], [`crate::CACHE_VOLUME`] or both.
        volumes: Vec<String>,
    },
    /// Connected to the repository.
    #[serde(rename_all = "camelCase")]
    Bootstrapped {
        /// Whether the repository was created by this run.
        created: bool,
        /// Snapshots in the repository.
        snapshots: u64,
        /// This cluster's sources with an expiring kopia policy; absent if unknown.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expiring: Option<Expiring>,
        /// Why the requested parameters could not be set, in at most [`REASON_LIMIT`] characters.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        parameters_refused: Option<String>,
        /// Time until which this run locked all data. Absent unless an extension was requested and succeeded.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        protected_until: Option<Timestamp>,
        /// The repository's S3 Object Lock settings: the mode, such as `COMPLIANCE`, and for how many seconds each blob
        /// is locked. Absent if the repository locks nothing.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        blob_retention: Option<(String, u64)>,
        /// Number of active kopia index blobs, if known.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        index_blobs: Option<u64>,
        /// Absent if no client has claimed the maintenance, or if the owner is unknown.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        maintenance_owner: Option<MaintenanceOwner>,
        /// The fingerprint of the configuration that this run checked. Absent if the next probe must connect fully.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fingerprint: Option<String>,
    },
    /// A health probe finished.
    Probed {
        /// Hash of the files that hold the repository's ID, keys and parameters. Absent if they are unreadable.
        fingerprint: Option<String>,
    },
    /// Snapshots were taken. Only the first is included; all are logged as JSON lines.
    BackedUp {
        /// Number of snapshots taken.
        taken: u64,
        /// The first snapshot taken. A Snapshot's backup Job takes exactly one.
        #[serde(skip_serializing_if = "Option::is_none")]
        first: Option<TakenSnapshot>,
        /// Short ids ([`crate::work::short_id`]) of snapshots of the same sources that another client or kopia's
        /// retention deleted during the run. At most [`MISSING_LIMIT`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        vanished: Vec<String>,
    },
    /// A [`crate::work::FirstReading`] has ended.
    Read {
        /// Absent if the volume allows no proof.
        id: Option<String>,
    },
    /// A backup lacked permissions that this non-root user probably has. The outcome also has an error.
    NeedsUser {
        /// The owner of an unreadable file, or [`crate::work::BackupItem::default_user`].
        uid: u32,
        /// The group of that file. Absent for the default user.
        gid: Option<u32>,
    },
    /// A listing was posted. The operator checks the received chunks against these values.
    #[serde(rename_all = "camelCase")]
    Listed {
        /// Number of snapshots.
        snapshots: u64,
        /// Number of chunks.
        chunks: u32,
        /// SHA-256 of all chunk bodies in order, hex.
        digest: String,
        /// Bytes that the repository occupies in storage, if requested and readable.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stored_bytes: Option<u64>,
    },
    /// Result of a resolve or restore operation.
    Restore(RestoreResult),
    /// Verification finished. If it found damage, the outcome also has an error.
    Verified(Verification),
    /// Replication finished.
    Replicated(crate::replication::Replicated),
    /// Maintenance ran.
    #[serde(rename_all = "camelCase")]
    Maintained {
        /// Bytes of storage that the run freed.
        freed_bytes: u64,
        /// Bytes that no snapshot needs, and that a later run frees when the engine's safety period is over.
        marked_bytes: u64,
        /// Repository size in bytes after the run, if readable.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stored_bytes: Option<u64>,
        /// The maintenance owner, if the format records one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        owner: Option<String>,
    },
    /// The requested pin state was confirmed in the repository.
    #[serde(rename_all = "camelCase")]
    Pinned {
        /// UID of the Snapshot object.
        uid: String,
        /// The snapshot's current full id.
        snapshot_id: SnapshotId,
        /// Whether any client pinned the snapshot.
        pinned: bool,
        /// Whether Holdfast's pin is set.
        set_by_operator: bool,
    },
    /// Maintenance was skipped because another client owns it.
    #[serde(rename_all = "camelCase")]
    NotOwner {
        /// Repository size in bytes, if readable.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stored_bytes: Option<u64>,
        /// The recorded owner.
        owner: String,
        /// When any client last collected garbage. Absent if none has.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        last_run: Option<Timestamp>,
    },
    /// Result of a delete batch.
    Batch {
        /// Distinct short ids from `kept` that are not in the repository (result code `V`). At most
        /// [`MISSING_LIMIT`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        missing: Vec<String>,
        /// One character per deletion, in batch order.
        #[serde(rename = "resultCodes")]
        result_codes: String,
    },
}

/// Maximum number of damaged snapshot ids in an outcome, to fit [`crate::MESSAGE_LIMIT`].
pub const DAMAGED_LIMIT: usize = 20;

/// The result of verifying a source's snapshots.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Verification {
    /// Snapshots checked. With 0, nothing was verified.
    pub snapshots: u64,
    /// Snapshots that cannot be restored completely.
    pub damaged: u64,
    /// Full ids of the newest damaged snapshots, at most [`DAMAGED_LIMIT`].
    pub damaged_ids: Vec<SnapshotId>,
    /// Files written by the test restore.
    pub files: u64,
    /// Bytes written by the test restore.
    pub bytes: u64,
    /// Full id of the newest snapshot. Set only if the verification passed.
    pub newest_id: Option<SnapshotId>,
    /// Number of files in that snapshot, if its metadata has the total.
    pub newest_files: Option<u64>,
    /// Logical size of that snapshot in bytes, if its metadata has the total.
    pub newest_bytes: Option<u64>,
}

/// A newly created snapshot.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TakenSnapshot {
    /// UID of the Snapshot object.
    pub uid: String,
    /// Full snapshot id.
    pub snapshot_id: SnapshotId,
    /// When the run began, as recorded in the repository.
    pub start_time: Timestamp,
    /// See [`crate::metadata::BackupMetadata::data_time()`].
    pub data_time: Option<Timestamp>,
    /// When the run ended.
    pub end_time: Timestamp,
    /// Logical size of the source in bytes.
    pub size_bytes: u64,
    /// Stored bytes that the previous snapshot of the same source does not have, when the engine can tell.
    pub bytes_new: Option<u64>,
    /// The source had no earlier snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub first_of_source: bool,
    /// Files not in the parent snapshot.
    pub files_new: u64,
    /// Files changed since the parent.
    pub files_modified: u64,
    /// Files unchanged since the parent.
    pub files_unchanged: u64,
    /// Unreadable files and directories that the policy allowed the backup to skip.
    #[serde(default)]
    pub files_failed: u64,
    /// The snapshot is a safety backup of a volume whose restore was unfinished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(deserialize_with = "crate::lenient::mark")]
    pub incomplete: bool,
    /// Summary of the source data that the engine did not store although the policy does not exclude it.
    pub omitted: Option<String>,
    /// See [`crate::metadata::BackupMetadata::unapplied_ignore_files`].
    pub unapplied_ignore_files: Option<String>,
    /// See [`crate::metadata::BackupMetadata::changed_database`].
    pub changed_database: Option<String>,
    /// See [`crate::metadata::BackupMetadata::doubtful_databases`].
    #[serde(default, skip_serializing_if = "Doubts::is_empty")]
    pub doubtful_databases: Doubts,
    /// See [`crate::metadata::BackupMetadata::database`].
    pub database: Option<crate::metadata::DatabaseKind>,
    /// Only root can restore the files so that the application keeps its access to them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restore_needs_root: bool,
    /// What a lookup of this snapshot would report. Left out if it does not fit the termination message.
    pub resolved: Option<Box<crate::restore::ResolvedSnapshot>>,
}

/// Precedes each part of a termination message that follows the JSON. JSON never contains it unescaped.
const SEPARATOR: char = '\u{1e}';

/// Why a termination message could not be decoded.
#[derive(Debug, thiserror::Error)]
pub enum OutcomeError {
    /// The text is empty, truncated or not an outcome.
    #[error("the Job left no readable result ({0})")]
    Malformed(String),
}

impl Outcome {
    /// Encodes as JSON, followed by what can be lost: the error's message and details, [`TakenSnapshot::resolved`], and
    /// the log, newest line first. The kubelet cuts the end off, by more the more containers the pod has.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut essential = self.clone();
        let resolved = essential.taken().and_then(|taken| taken.resolved.take());
        let resolved = resolved.and_then(|resolved| serde_json::to_string(&resolved).ok());
        let mut parts = vec![String::new(), String::new(), resolved.unwrap_or_default()];
        if let Some(failure) = &mut essential.error {
            parts[0] = std::mem::take(&mut failure.message);
            parts[1] = failure.details.take().unwrap_or_default();
            parts.extend(failure.log.drain(..).rev());
        }

        let mut text = serde_json::to_string(&essential).unwrap_or_default();
        let limit = crate::MESSAGE_LIMIT.max(text.len());
        for part in parts {
            text.push(SEPARATOR);
            text.push_str(&part.replace(SEPARATOR, " "));
        }
        text.truncate(text.floor_char_boundary(limit));
        text.trim_end_matches(SEPARATOR).to_owned()
    }

    fn taken(&mut self) -> Option<&mut TakenSnapshot> {
        let OperationResult::BackedUp { first, .. } = &mut self.result else {
            return None;
        };
        first.as_mut()
    }

    /// Puts back the parts that [`Self::encode`] has moved behind the JSON. The last one may be cut.
    fn add_parts(&mut self, parts: &str) {
        let mut parts = parts.split(SEPARATOR);
        let [message, details, resolved] = [(); 3].map(|()| parts.next().unwrap_or_default());
        if let Some(taken) = self.taken() {
            taken.resolved = serde_json::from_str(resolved).ok();
        }
        if let Some(failure) = &mut self.error {
            // They reach conditions and Events, where a line break would forge another.
            failure.message = printable(message);
            failure.details = (!details.is_empty()).then(|| printable(details));
            failure.log = parts.rev().map(str::to_owned).collect();
        }
    }

    /// Decodes a termination message. A failure with an unknown result has [`OperationResult::None`].
    ///
    /// # Errors
    /// If the JSON is empty, truncated, not an outcome, of another version, or a success with an unknown result.
    pub fn decode(text: &str) -> Result<Self, OutcomeError> {
        let (text, parts) = text.split_once(SEPARATOR).unwrap_or((text, ""));
        let malformed = |error: serde_json::Error| OutcomeError::Malformed(error.to_string());
        let mut json: serde_json::Value = serde_json::from_str(text.trim()).map_err(malformed)?;

        if json["error"].is_object() && OperationResult::deserialize(&json["result"]).is_err() {
            // The result may say that the target is partly written, so the class must not lead to a retry.
            if json["result"].get("restore").is_some() {
                json["error"]["class"] = serde_json::json!(FailureClass::Unknown);
            }
            json["result"] = serde_json::json!(OperationResult::None);
        }

        let mut outcome = Self::deserialize(json).map_err(malformed)?;
        if outcome.version != crate::VERSION {
            return Err(OutcomeError::Malformed(format!(
                "version {} instead of {}",
                outcome.version,
                crate::VERSION
            )));
        }
        if !parts.is_empty() {
            outcome.add_parts(parts);
        }
        Ok(outcome)
    }

    /// The result codes of a batch of `members` deletions; `None` if the outcome confirms nothing.
    #[must_use]
    pub fn result_codes(&self, members: usize) -> Option<Vec<ResultCode>> {
        match &self.result {
            OperationResult::Batch {
                missing: _,
                result_codes,
            } => result_codes::read(result_codes, members),
            OperationResult::None
            | OperationResult::Bootstrapped { .. }
            | OperationResult::Probed { .. }
            | OperationResult::BackedUp { .. }
            | OperationResult::Read { .. }
            | OperationResult::Listed { .. }
            | OperationResult::Restore(_)
            | OperationResult::Maintained { .. }
            | OperationResult::Pinned { .. }
            | OperationResult::Verified(_)
            | OperationResult::Replicated(_)
            | OperationResult::NeedsUser { .. }
            | OperationResult::ForeignFiles { .. }
            | OperationResult::NotOwner { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(result_codes: &str, message: &str) -> Outcome {
        Outcome {
            version: crate::VERSION,
            unique_id: Some("u".repeat(64).into()),
            error: Some(Failure {
                class: FailureClass::OperationFailed,
                message: message.to_owned(),
                details: Some(message.to_owned()),
                log: (0..20)
                    .map(|line| format!("{line} {}", "ä\"".repeat(100)))
                    .collect(),
            }),
            result: OperationResult::Batch {
                missing: vec!["f".repeat(crate::work::KEPT_ID_LENGTH); MISSING_LIMIT],
                result_codes: result_codes.to_owned(),
            },
        }
    }

    #[test]
    fn result_codes_are_never_truncated() {
        let outcome = batch(&"D".repeat(200), &"ä\"\n".repeat(5000));
        let text = outcome.encode();
        assert!(text.len() <= crate::MESSAGE_LIMIT, "{}", text.len());
        let back = Outcome::decode(&text).expect("decodes");
        assert_eq!(back.result_codes(200).map(|l| l.len()), Some(200));
        let OperationResult::Batch { missing, .. } = back.result else {
            panic!("a batch");
        };
        assert_eq!(missing.len(), MISSING_LIMIT);
    }

    /// The kubelet keeps the start of each message, and divides 12 KiB among all containers, including init containers.
    fn kept_by_kubelet(text: &str, containers: usize) -> String {
        String::from_utf8_lossy(&text.as_bytes()[..text.len().min(12 * 1024 / containers)]).into_owned()
    }

    #[test]
    fn result_and_the_start_of_the_error_survive_injected_containers() {
        let outcome = batch(&"D".repeat(200), &format!("the cause\n{}", "ä".repeat(5000)));
        for containers in 1..=7 {
            let back = Outcome::decode(&kept_by_kubelet(&outcome.encode(), containers)).expect("decodes");
            assert_eq!(back.result, outcome.result);
            assert!(back.error.expect("an error").message.starts_with("the cause ä"));
        }
    }

    #[test]
    fn error_text_cannot_reach_another_field() {
        let mut outcome = batch("D", "a\u{1e}b\u{1e}c\u{1e}d");
        outcome.error.as_mut().expect("an error").log.clear();

        let back = Outcome::decode(&outcome.encode())
            .expect("decodes")
            .error
            .expect("an error");
        assert_eq!(
            (back.message.as_str(), back.details.as_deref()),
            ("a b c d", Some("a b c d"))
        );
        assert!(back.log.is_empty());
    }

    #[test]
    fn log_loses_its_oldest_lines_before_the_message_is_cut() {
        let outcome = batch("D", "the cause");
        let text = outcome.encode();
        assert!(text.len() <= crate::MESSAGE_LIMIT, "{}", text.len());

        let kept = Outcome::decode(&text).expect("decodes").error.expect("an error");
        assert_eq!(kept.message, "the cause");
        // The oldest line that is left can be cut.
        assert!(kept.log.len() > 1 && outcome.error.expect("an error").log.ends_with(&kept.log[1..]));
    }

    #[test]
    fn largest_bootstrap_result_fits() {
        let outcome = Outcome {
            version: crate::VERSION,
            unique_id: Some("u".repeat(64).into()),
            error: None,
            result: OperationResult::Bootstrapped {
                maintenance_owner: None,
                created: false,
                snapshots: u64::MAX,
                expiring: Some(Expiring {
                    sources: u64::MAX,
                    first: "€".repeat(SOURCE_LIMIT),
                }),
                parameters_refused: Some("€".repeat(REASON_LIMIT)),
                protected_until: Some(Timestamp::MAX),
                blob_retention: Some(("GOVERNANCE".to_owned(), u64::MAX)),
                index_blobs: Some(u64::MAX),
                fingerprint: Some("f".repeat(64)),
            },
        };
        let text = outcome.encode();
        assert!(text.len() <= crate::MESSAGE_LIMIT, "{}", text.len());
        assert_eq!(Outcome::decode(&text).expect("decodes"), outcome);
    }

    #[test]
    fn truncated_message_is_rejected() {
        let text = batch(&"D".repeat(200), "").encode();
        let json = text.split(SEPARATOR).next().expect("a first part");
        assert!(Outcome::decode(&json[..json.len() - 1]).is_err());
        assert!(Outcome::decode("").is_err());
    }

    #[test]
    fn other_version_is_rejected() {
        let mut outcome = batch("D", "");
        outcome.version = crate::VERSION + 1;
        assert!(Outcome::decode(&serde_json::to_string(&outcome).expect("json")).is_err());
    }
}
