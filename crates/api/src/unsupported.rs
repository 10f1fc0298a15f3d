//! The fields of the interface that this release refuses by name.
//!
//! **Promises.** One table. From it come the CEL rules of the definitions ([`crate::crd`]) and the lines of the
//! docs; the validators ([`crate::validate`]) refuse the same fields, and a test compares the two.

/// One refused field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unsupported {
    /// Where the field's parent is in the object, e.g. `spec.backend`; `[]` stands for the items of a list.
    pub parent: &'static str,
    /// The field.
    pub field: &'static str,
    /// What to do instead.
    pub instead: &'static str,
    /// Its type in the interface, so that a value written for it reaches the rule that refuses it.
    pub shape: Shape,
}

/// Type of a refused field in the schema (CEL only sees typed fields).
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

    /// The sentence with which the field is refused.
    #[must_use]
    pub fn message(&self) -> String {
        format!(
            "{} is not supported by this release: {}",
            self.path(),
            self.instead
        )
    }
}

const fn no(parent: &'static str, field: &'static str, instead: &'static str) -> Unsupported {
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

const DROP: &str = "remove the field";
const BACKEND: &str = "use spec.backend.filesystem or spec.backend.s3";
const PVC: &str = "use sources[].pvc";
const ENGINE: &str = "remove the field, the engine chooses for itself";

const PATH: &str = "remove the field: snapshots are recorded under /pvc/ and the name of the claim, and earlier ones of another path are restored by source.identity";
const ZONE: &str = "set timezone beside quick and full, for both";
const NO_SOURCE: &str = "remove the field: it places the movers of backups";
const EPOCH: &str = "remove the field, and set minDuration";

const ALWAYS: &str = "remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode";
const USER: &str = "set it in securityContext";
const SCRATCH: &str = "remove the field: movers have an emptyDir for what they write beside";

/// A table with what is refused of the settings of movers at this place.
macro_rules! with_mover {
    ($at:literal, $($row:expr),* $(,)?) => {
        &[
            $($row,)*
            no($at, "scratch", SCRATCH),
            no($at, "throttle", DROP),
            typed(Shape::Boolean, concat!($at, ".securityContext"), "allowPrivilegeEscalation", ALWAYS),
            no(concat!($at, ".securityContext"), "appArmorProfile", DROP),
            no(concat!($at, ".securityContext"), "capabilities", ALWAYS),
            typed(Shape::Boolean, concat!($at, ".securityContext"), "privileged", ALWAYS),
            typed(Shape::String, concat!($at, ".securityContext"), "procMount", DROP),
            typed(Shape::Boolean, concat!($at, ".securityContext"), "readOnlyRootFilesystem", ALWAYS),
            typed(Shape::Boolean, concat!($at, ".securityContext"), "runAsNonRoot", ALWAYS),
            no(concat!($at, ".securityContext"), "seLinuxOptions", DROP),
            no(concat!($at, ".securityContext"), "seccompProfile", DROP),
            no(concat!($at, ".securityContext"), "windowsOptions", DROP),
            no(concat!($at, ".podSecurityContext"), "appArmorProfile", DROP),
            typed(Shape::Integer, concat!($at, ".podSecurityContext"), "runAsGroup", USER),
            typed(Shape::Boolean, concat!($at, ".podSecurityContext"), "runAsNonRoot", ALWAYS),
            typed(Shape::Integer, concat!($at, ".podSecurityContext"), "runAsUser", USER),
            typed(Shape::String, concat!($at, ".podSecurityContext"), "seLinuxChangePolicy", DROP),
            no(concat!($at, ".podSecurityContext"), "seLinuxOptions", DROP),
            no(concat!($at, ".podSecurityContext"), "seccompProfile", DROP),
            typed(Shape::String, concat!($at, ".podSecurityContext"), "supplementalGroupsPolicy", DROP),
            typed(Shape::Objects, concat!($at, ".podSecurityContext"), "sysctls", DROP),
            no(concat!($at, ".podSecurityContext"), "windowsOptions", DROP),
            typed(Shape::Objects, concat!($at, ".resources"), "claims", DROP),
        ]
    };
}

/// Of a Repository.
pub const REPOSITORY: &[Unsupported] = with_mover!(
    "spec.moverDefaults",
    typed(
        Shape::String,
        "spec.catalog",
        "fallbackNamespace",
        "create the namespace that the hostname names, or add it to spec.allowedNamespaces",
    ),
    typed(Shape::String, "spec.catalog", "foreignSnapshots", DROP),
    typed(Shape::String, "spec.maintenance.schedule.quick", "timezone", ZONE),
    typed(Shape::String, "spec.maintenance.schedule.full", "timezone", ZONE),
    no(
        "spec.maintenance",
        "mover",
        "set spec.moverDefaults, or make a Maintenance with spec.mover"
    ),
    typed(
        Shape::Integer,
        "spec.maintenance.failurePolicy",
        "podStartupDeadlineSeconds",
        DROP,
    ),
    no("spec", "server", DROP),
    typed(Shape::Integer, "spec.health", "indexBlobWarnThreshold", DROP),
    no("spec", "bootstrap", DROP),
    no("spec", "concurrency", DROP),
    no("spec.parameters", "blobRetention", DROP),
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
    no("spec", "seed", DROP),
    no("spec.backend", "azure", BACKEND),
    no("spec.backend", "gcs", BACKEND),
    no("spec.backend", "b2", BACKEND),
    no("spec.backend", "sftp", BACKEND),
    no("spec.backend", "webDav", BACKEND),
    no("spec.backend", "rclone", BACKEND),
    no("spec.backend", "gdrive", BACKEND),
    no(
        "spec.backend.s3.auth",
        "workloadIdentity",
        "use auth.secretRef, with a Secret that holds the keys",
    ),
);

/// Of a ClusterRepository, beyond those of a Repository.
pub const CLUSTER_REPOSITORY: &[Unsupported] = &[];

/// Of a SnapshotPolicy.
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
    no("spec", "staging", "remove the field and use copyMethod: Direct"),
    typed(Shape::String, "spec", "groupBy", DROP),
    typed(
        Shape::Boolean,
        "spec.files",
        "ignoreIdenticalSnapshots",
        "remove the field: every run is recorded, and what did not change takes no space",
    ),
    typed(
        Shape::Boolean,
        "spec.errorHandling",
        "failFast",
        "remove the field: a backup always ends at the first thing that fails it",
    ),
    no("spec", "upload", DROP),
    no("spec", "verification", DROP),
    no("spec", "preflight", DROP),
    no("spec", "hooks", DROP),
    typed(Shape::Strings, "spec", "extraArgs", DROP),
    no("spec.sources[]", "pvcSelector", PVC),
    no("spec.sources[]", "nfs", PVC),
    no("spec.sources[]", "stream", PVC),
    typed(Shape::String, "spec.sources[]", "sourcePathOverride", PATH),
    typed(Shape::String, "spec.sources[]", "sourcePathStrategy", PATH),
    typed(Shape::Boolean, "spec.sources[]", "acknowledgeLiveMutation", DROP),
    no(
        "spec.mover",
        "inheritSecurityContextFrom",
        "set spec.mover.securityContext"
    ),
);

/// Of a SnapshotSchedule.
pub const SCHEDULE: &[Unsupported] = &[];

/// Of a Snapshot.
pub const SNAPSHOT: &[Unsupported] = &[
    no(
        "spec",
        "repository",
        "remove the field: the policy names the repository",
    ),
    typed(
        Shape::Integer,
        "spec.failurePolicy",
        "podStartupDeadlineSeconds",
        DROP,
    ),
];

/// Of a Maintenance.
pub const MAINTENANCE: &[Unsupported] = with_mover!(
    "spec.mover",
    typed(Shape::String, "spec.schedule.quick", "timezone", ZONE),
    typed(Shape::String, "spec.schedule.full", "timezone", ZONE),
    typed(
        Shape::Boolean,
        "spec.mover",
        "privilegedMode",
        "remove the field: maintenance reads nothing but the repository"
    ),
    no(
        "spec.mover",
        "inheritSecurityContextFrom",
        "set spec.mover.securityContext"
    ),
    no("spec.mover", "sourceColocation", NO_SOURCE),
    typed(
        Shape::Integer,
        "spec.mover",
        "ttlSecondsAfterFinished",
        "remove the field: the Job of a run goes when its result was recorded",
    ),
    no(
        "spec",
        "credentialProjection",
        "remove the field: its Jobs run where the repository's Secret is",
    ),
    typed(
        Shape::Integer,
        "spec.failurePolicy",
        "podStartupDeadlineSeconds",
        DROP,
    ),
);

/// Of a Restore.
pub const RESTORE: &[Unsupported] = with_mover!(
    "spec.mover",
    no("spec.mover", "sourceColocation", NO_SOURCE),
    no(
        "spec.mover",
        "inheritSecurityContextFrom",
        "set spec.mover.securityContext"
    ),
    no(
        "spec.target",
        "stream",
        "restore to a claim, and read it from there",
    ),
    typed(Shape::Boolean, "spec.options", "writeFilesAtomically", DROP),
    typed(Shape::Integer, "spec.options", "parallel", ENGINE),
    typed(Shape::Boolean, "spec.options", "skipPermissions", DROP),
    typed(Shape::Boolean, "spec.options", "skipTimes", DROP),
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
    typed(Shape::Boolean, "spec.options", "ignoreErrors", DROP),
    typed(
        Shape::Integer,
        "spec.failurePolicy",
        "podStartupDeadlineSeconds",
        DROP,
    ),
);
