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
const ENGINE: &str = "remove the field; the engine chooses the value";

const PATH: &str = "remove the field; snapshots use the path /pvc/NAME, and a Restore with source.identity can read \
 older snapshots with other paths";
const ZONE: &str = "set the schedule's timezone, which applies to both quick and full";
const BACKUPS_ONLY: &str = "remove the field; it applies only to backups";
const EPOCH: &str = "remove the field; only minDuration can be set";

const HARDENED: &str = "remove the field; backup and restore pods are always hardened, and only spec.mover.privilegedMode \
 runs them as root";
const USER: &str = "set it in securityContext";
const SCRATCH: &str = "remove the field; temporary files go to an emptyDir";

/// The given fields, followed by the unsupported mover settings at path `$at`.
macro_rules! with_mover {
    ($at:literal, $($row:expr),* $(,)?) => {
        &[
            $($row,)*
            object($at, "scratch", SCRATCH),
            object($at, "throttle", REMOVE),
            typed(Shape::Boolean, concat!($at, ".securityContext"), "allowPrivilegeEscalation", HARDENED),
            object(concat!($at, ".securityContext"), "appArmorProfile", REMOVE),
            object(concat!($at, ".securityContext"), "capabilities", HARDENED),
            typed(Shape::Boolean, concat!($at, ".securityContext"), "privileged", HARDENED),
            typed(Shape::String, concat!($at, ".securityContext"), "procMount", REMOVE),
            typed(Shape::Boolean, concat!($at, ".securityContext"), "readOnlyRootFilesystem", HARDENED),
            typed(Shape::Boolean, concat!($at, ".securityContext"), "runAsNonRoot", HARDENED),
            object(concat!($at, ".securityContext"), "seLinuxOptions", REMOVE),
            object(concat!($at, ".securityContext"), "seccompProfile", REMOVE),
            object(concat!($at, ".securityContext"), "windowsOptions", REMOVE),
            object(concat!($at, ".podSecurityContext"), "appArmorProfile", REMOVE),
            typed(Shape::Integer, concat!($at, ".podSecurityContext"), "runAsGroup", USER),
            typed(Shape::Boolean, concat!($at, ".podSecurityContext"), "runAsNonRoot", HARDENED),
            typed(Shape::Integer, concat!($at, ".podSecurityContext"), "runAsUser", USER),
            typed(Shape::String, concat!($at, ".podSecurityContext"), "seLinuxChangePolicy", REMOVE),
            object(concat!($at, ".podSecurityContext"), "seLinuxOptions", REMOVE),
            object(concat!($at, ".podSecurityContext"), "seccompProfile", REMOVE),
            typed(Shape::String, concat!($at, ".podSecurityContext"), "supplementalGroupsPolicy", REMOVE),
            typed(Shape::Objects, concat!($at, ".podSecurityContext"), "sysctls", REMOVE),
            object(concat!($at, ".podSecurityContext"), "windowsOptions", REMOVE),
            typed(Shape::Objects, concat!($at, ".resources"), "claims", REMOVE),
        ]
    };
}

/// Unsupported fields of Repository and ClusterRepository.
pub const REPOSITORY: &[Unsupported] = with_mover!(
    "spec.moverDefaults",
    typed(
        Shape::String,
        "spec.catalog",
        "fallbackNamespace",
        "create the namespace that matches the snapshot's hostname, or add it to spec.allowedNamespaces",
    ),
    typed(Shape::String, "spec.catalog", "foreignSnapshots", REMOVE),
    typed(Shape::String, "spec.maintenance.schedule.quick", "timezone", ZONE),
    typed(Shape::String, "spec.maintenance.schedule.full", "timezone", ZONE),
    object(
        "spec.maintenance",
        "mover",
        "set spec.moverDefaults, or create a Maintenance with spec.mover"
    ),
    typed(
        Shape::Integer,
        "spec.maintenance.failurePolicy",
        "podStartupDeadlineSeconds",
        REMOVE,
    ),
    object("spec", "server", REMOVE),
    typed(Shape::Integer, "spec.health", "indexBlobWarnThreshold", REMOVE),
    object("spec", "bootstrap", REMOVE),
    object("spec", "concurrency", REMOVE),
    object("spec.parameters", "blobRetention", REMOVE),
    typed(Shape::String, "spec.parameters.epoch", "refreshFrequency", EPOCH),
    typed(Shape::Integer, "spec.parameters.epoch", "advanceOnCount", EPOCH),
    typed(Shape::Integer, "spec.parameters.epoch", "advanceOnSizeMiB", EPOCH),
    typed(
        Shape::Integer,
        "spec.parameters.epoch",
        "checkpointFrequency",
        EPOCH
    ),
    typed(
        Shape::Integer,
        "spec.parameters.epoch",
        "deleteParallelism",
        EPOCH
    ),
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
    typed(
        Shape::Objects,
        "spec",
        "repositories",
        "use spec.repository, with a policy for each repository",
    ),
    typed(
        Shape::String,
        "spec",
        "volumeSnapshotClassName",
        "remove the field and use copyMethod: Direct",
    ),
    object("spec", "staging", "remove the field and use copyMethod: Direct"),
    typed(Shape::String, "spec", "groupBy", REMOVE),
    typed(
        Shape::Boolean,
        "spec.files",
        "ignoreIdenticalSnapshots",
        "remove the field; every backup creates a snapshot, and unchanged data takes no extra space",
    ),
    typed(
        Shape::Boolean,
        "spec.errorHandling",
        "failFast",
        "remove the field; a backup always stops at the first fatal error",
    ),
    typed(Shape::Integer, "spec.upload", "maxParallelSnapshots", REMOVE),
    typed(Shape::Integer, "spec.upload", "maxParallelFileReads", REMOVE),
    typed(Shape::Integer, "spec.upload", "limitMb", REMOVE),
    object("spec", "verification", REMOVE),
    object("spec", "preflight", REMOVE),
    object("spec", "hooks", REMOVE),
    typed(Shape::Strings, "spec", "extraArgs", REMOVE),
    object("spec.sources[]", "pvcSelector", PVC),
    object("spec.sources[]", "nfs", PVC),
    object("spec.sources[]", "stream", PVC),
    typed(Shape::String, "spec.sources[]", "sourcePathOverride", PATH),
    typed(Shape::String, "spec.sources[]", "sourcePathStrategy", PATH),
    typed(
        Shape::Boolean,
        "spec.sources[]",
        "acknowledgeLiveMutation",
        REMOVE
    ),
    object(
        "spec.mover",
        "inheritSecurityContextFrom",
        "set spec.mover.securityContext"
    ),
);

/// Unsupported fields of SnapshotSchedule.
pub const SCHEDULE: &[Unsupported] = &[];

/// Unsupported fields of Snapshot.
pub const SNAPSHOT: &[Unsupported] = &[
    object(
        "spec",
        "repository",
        "remove the field; the SnapshotPolicy determines the repository",
    ),
    typed(
        Shape::Integer,
        "spec.failurePolicy",
        "podStartupDeadlineSeconds",
        REMOVE,
    ),
];

/// Unsupported fields of Maintenance.
pub const MAINTENANCE: &[Unsupported] = with_mover!(
    "spec.mover",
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
    typed(
        Shape::Integer,
        "spec.failurePolicy",
        "podStartupDeadlineSeconds",
        REMOVE,
    ),
);

/// Unsupported fields of Restore.
pub const RESTORE: &[Unsupported] = with_mover!(
    "spec.mover",
    object("spec.mover", "sourceColocation", BACKUPS_ONLY),
    object(
        "spec.mover",
        "inheritSecurityContextFrom",
        "set spec.mover.securityContext"
    ),
    object(
        "spec.target",
        "stream",
        "restore to a PVC and read the data from there",
    ),
    typed(Shape::Boolean, "spec.options", "writeFilesAtomically", REMOVE),
    typed(Shape::Integer, "spec.options", "parallel", ENGINE),
    typed(Shape::Boolean, "spec.options", "skipPermissions", REMOVE),
    typed(Shape::Boolean, "spec.options", "skipTimes", REMOVE),
    typed(
        Shape::Boolean,
        "spec.options",
        "overwriteDirectories",
        "use spec.options.overwriteFiles",
    ),
    typed(
        Shape::Boolean,
        "spec.options",
        "overwriteSymlinks",
        "use spec.options.overwriteFiles, which replaces links too",
    ),
    typed(
        Shape::Integer,
        "spec.failurePolicy",
        "podStartupDeadlineSeconds",
        REMOVE,
    ),
);
