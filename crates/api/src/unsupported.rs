//! Lists the fields of Kopiur's API that Holdfast does not implement.
//!
//! Each entry becomes a CEL rule that rejects the field by name ([`crate::crd`]) and a row in the reference
//! documentation.

/// An unsupported field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unsupported {
    /// Path of the parent, such as `spec.backend`. `[]` selects list items.
    pub parent: &'static str,
    /// Name of the field.
    pub field: &'static str,
    /// Remedy shown in the error message.
    pub instead: &'static str,
    /// Type in Kopiur's API, so that real values pass type checking and reach the CEL rule.
    pub shape: Shape,
}

/// Schema type of an unsupported field. CEL sees only typed fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// An object of any content.
    Object,
    /// A list of objects.
    Objects,
    /// A list of strings.
    Strings,
    /// A string.
    String,
    /// A whole number.
    Integer,
    /// True or false.
    Boolean,
}

impl Unsupported {
    /// The whole path, e.g. `spec.backend.gcs`.
    #[must_use]
    pub fn path(&self) -> String {
        format!("{}.{}", self.parent, self.field)
    }

    /// The validation error for this field.
    #[must_use]
    pub fn message(&self) -> String {
        format!(
            "{} is not supported by this release: {}",
            self.path(),
            self.instead
        )
    }
}

const fn object(parent: &'static str, field: &'static str, instead: &'static str) -> Unsupported {
    typed(Shape::Object, parent, field, instead)
}

const fn typed(
    shape: Shape,
    parent: &'static str,
    field: &'static str,
    instead: &'static str,
) -> Unsupported {
    Unsupported {
        parent,
        field,
        instead,
        shape,
    }
}

const REMOVE: &str = "remove the field";
const BACKEND: &str = "use spec.backend.filesystem or spec.backend.s3";
const PVC: &str = "use sources[].pvc";

const ZONE: &str = "set the schedule's timezone, which applies to both quick and full";
const BACKUPS_ONLY: &str = "remove the field; it applies only to backups";
const EPOCH: &str = "remove the field; kopia's safety margins depend on it";

const BYTES_ONLY: &str = "limit bytes per second; kopia has no connection flag for request rates";
const DEFAULTS_ONLY: &str = "set it in the repository's spec.moverDefaults";

/// The given fields, followed by the unsupported mover settings at path `$at`.
macro_rules! with_mover {
    ($($at:literal)|+, $($row:expr),* $(,)?) => {
        &[
            $($row,)* $(
            typed(Shape::Objects, concat!($at, ".resources"), "claims", REMOVE),
        )+
        ]
    };
}

/// Unsupported fields of Repository and ClusterRepository.
pub const REPOSITORY: &[Unsupported] = with_mover!(
    "spec.moverDefaults" | "spec.maintenance.mover",
    object("spec.maintenance.mover", "scratch", DEFAULTS_ONLY),
    object("spec.maintenance.mover", "throttle", DEFAULTS_ONLY),
    typed(
        Shape::Integer,
        "spec.moverDefaults.throttle",
        "readOpsPerSecond",
        BYTES_ONLY
    ),
    typed(
        Shape::Integer,
        "spec.moverDefaults.throttle",
        "writeOpsPerSecond",
        BYTES_ONLY
    ),
    typed(Shape::String, "spec.catalog", "foreignSnapshots", REMOVE),
    typed(Shape::String, "spec.maintenance.schedule.quick", "timezone", ZONE),
    typed(Shape::String, "spec.maintenance.schedule.full", "timezone", ZONE),
    typed(Shape::Boolean, "spec.maintenance.mover", "privilegedMode", REMOVE),
    typed(
        Shape::Integer,
        "spec.maintenance.mover",
        "ttlSecondsAfterFinished",
        REMOVE
    ),
    object(
        "spec.maintenance.mover",
        "inheritSecurityContextFrom",
        BACKUPS_ONLY
    ),
    object("spec.maintenance.mover", "sourceColocation", BACKUPS_ONLY),
    typed(Shape::Objects, "spec.server.resources", "claims", REMOVE),
    typed(
        Shape::Integer,
        "spec.bootstrap.failurePolicy",
        "podStartupDeadlineSeconds",
        REMOVE
    ),
    typed(Shape::String, "spec.parameters.epoch", "refreshFrequency", EPOCH),
    object("spec", "seed", REMOVE),
    object("spec.backend", "azure", BACKEND),
    object("spec.backend", "gcs", BACKEND),
    object("spec.backend", "b2", BACKEND),
    object("spec.backend", "sftp", BACKEND),
    object("spec.backend", "webDav", BACKEND),
    object("spec.backend", "rclone", BACKEND),
    object("spec.backend", "gdrive", BACKEND),
    object(
        "spec.backend.s3.auth",
        "workloadIdentity",
        "use auth.secretRef, with a Secret that holds the keys",
    ),
);

/// Additional unsupported fields of ClusterRepository.
pub const CLUSTER_REPOSITORY: &[Unsupported] = &[];

/// Unsupported fields of SnapshotPolicy.
pub const POLICY: &[Unsupported] = with_mover!(
    "spec.mover",
    object("spec.mover", "scratch", DEFAULTS_ONLY),
    object("spec.mover", "throttle", DEFAULTS_ONLY),
    typed(
        Shape::Boolean,
        "spec.files",
        "ignoreIdenticalSnapshots",
        "remove the field; every backup creates a snapshot, and unchanged data takes no extra space",
    ),
    typed(
        Shape::Integer,
        "spec.upload",
        "maxParallelSnapshots",
        "remove the field; each Job takes one snapshot"
    ),
    typed(
        Shape::Integer,
        "spec.upload",
        "limitMb",
        "remove the field; kopia would stop and leave an incomplete snapshot"
    ),
    typed(
        Shape::String,
        "spec.verification.quick",
        "cron",
        "move it under quick.schedule"
    ),
    typed(
        Shape::String,
        "spec.verification.quick",
        "jitter",
        "move it under quick.schedule"
    ),
    object("spec", "preflight", REMOVE),
    object("spec.hooks.beforeSnapshot[]", "runJob", "use workloadExec"),
    object("spec.hooks.beforeSnapshot[]", "httpRequest", "use workloadExec"),
    object("spec.hooks.afterSnapshot[]", "runJob", "use workloadExec"),
    object("spec.hooks.afterSnapshot[]", "httpRequest", "use workloadExec"),
    typed(Shape::Strings, "spec", "extraArgs", REMOVE),
    object("spec.sources[]", "pvcSelector", PVC),
    object("spec.sources[]", "nfs", PVC),
    object("spec.sources[]", "stream", PVC),
    typed(
        Shape::Boolean,
        "spec.sources[]",
        "acknowledgeLiveMutation",
        REMOVE
    ),
    object(
        "spec.mover.inheritSecurityContextFrom",
        "snapshot",
        "use pvcConsumer or workloadSelector"
    ),
);

/// Unsupported fields of SnapshotSchedule.
pub const SCHEDULE: &[Unsupported] = &[];

/// Unsupported fields of Snapshot.
pub const SNAPSHOT: &[Unsupported] = &[];

/// Unsupported fields of Maintenance.
pub const MAINTENANCE: &[Unsupported] = with_mover!(
    "spec.mover",
    object("spec.mover", "scratch", DEFAULTS_ONLY),
    object("spec.mover", "throttle", DEFAULTS_ONLY),
    typed(Shape::String, "spec.schedule.quick", "timezone", ZONE),
    typed(Shape::String, "spec.schedule.full", "timezone", ZONE),
    typed(
        Shape::Boolean,
        "spec.mover",
        "privilegedMode",
        "remove the field; maintenance never runs as root"
    ),
    object(
        "spec.mover",
        "inheritSecurityContextFrom",
        "set spec.mover.securityContext"
    ),
    object("spec.mover", "sourceColocation", BACKUPS_ONLY),
    typed(
        Shape::Integer,
        "spec.mover",
        "ttlSecondsAfterFinished",
        "remove the field; maintenance Jobs are deleted once their result is recorded",
    ),
    object(
        "spec",
        "credentialProjection",
        "remove the field; maintenance Jobs run in the namespace of the repository's Secret",
    ),
);

const DESTINATION: &str = "use spec.destination.filesystem or spec.destination.s3";

/// Unsupported fields of RepositoryReplication.
pub const REPLICATION: &[Unsupported] = with_mover!(
    "spec.mover",
    object("spec.mover", "scratch", DEFAULTS_ONLY),
    object("spec.mover", "throttle", DEFAULTS_ONLY),
    object(
        "spec.mover",
        "cache",
        "remove the field; replication reads each object once"
    ),
    object("spec.mover", "inheritSecurityContextFrom", BACKUPS_ONLY),
    object("spec.mover", "sourceColocation", BACKUPS_ONLY),
    typed(Shape::Boolean, "spec.mover", "privilegedMode", REMOVE),
    typed(Shape::Integer, "spec.mover", "ttlSecondsAfterFinished", REMOVE),
    object(
        "spec",
        "destinationEncryption",
        "remove the field; the copy has the source's password"
    ),
    typed(
        Shape::Integer,
        "spec.sync",
        "maxDownloadSpeedBytesPerSecond",
        "remove the field; kopia ignores this limit when it copies a repository"
    ),
    typed(
        Shape::Integer,
        "spec.sync",
        "maxUploadSpeedBytesPerSecond",
        "remove the field; kopia ignores this limit when it copies a repository"
    ),
    typed(
        Shape::Boolean,
        "spec.sync",
        "update",
        "remove the field; objects in the copy are never overwritten"
    ),
    typed(Shape::String, "spec.destination.s3", "pointInTime", REMOVE),
    object(
        "spec.destination.s3.auth",
        "workloadIdentity",
        "use auth.secretRef"
    ),
    object("spec.destination", "azure", DESTINATION),
    object("spec.destination", "gcs", DESTINATION),
    object("spec.destination", "b2", DESTINATION),
    object("spec.destination", "sftp", DESTINATION),
    object("spec.destination", "webDav", DESTINATION),
    object("spec.destination", "rclone", DESTINATION),
    object("spec.destination", "gdrive", DESTINATION),
);

/// Unsupported fields of Restore.
pub const RESTORE: &[Unsupported] = with_mover!(
    "spec.mover",
    object("spec.mover", "scratch", DEFAULTS_ONLY),
    object("spec.mover", "throttle", DEFAULTS_ONLY),
    object("spec.mover", "sourceColocation", BACKUPS_ONLY),
    object(
        "spec.mover.inheritSecurityContextFrom",
        "pvcConsumer",
        "use snapshot or workloadSelector"
    ),
    object(
        "spec.target",
        "stream",
        "restore to a PVC and read the data from there",
    ),
);
