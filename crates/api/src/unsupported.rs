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
    /// The whole path, e.g. `spec.backend.b2`.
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

const REMOVE: &str = "remove the field";
const RCLONE: &str = "run rclone serve webdav for the remote, and use webDav";
const B2: &str = "use s3 with the bucket's S3-compatible endpoint";
const KOPIA_SERVER: &str = "name the storage behind the server, such as s3, with the repository's password";
const SECRET: &str = "use auth.secretRef, with a Secret that holds the credentials";

const ZONE: &str = "set the schedule's timezone, which applies to both quick and full";
const KOPIA_OPTIONS: &str = "use spec.compression, spec.files, spec.errorHandling and spec.upload";
const BACKUPS_ONLY: &str = "remove the field; it applies only to backups";
const EPOCH: &str = "remove the field; kopia's safety margins depend on it";

const READINESS: &str =
    "Ready does not show whether backups succeed; to gate a change on a backup, wait for a Snapshot";
const RETRIES: &str =
    "a restore waits for its repository; limit the attempts of its Job with spec.failurePolicy";

const BYTES_ONLY: &str = "limit bytes per second; kopia has no connection flag for request rates";
const DEFAULTS_ONLY: &str = "set it in the repository's spec.moverDefaults";

/// Lists fields by the path of their parent, as `name: Shape => remedy`. `mover:` adds the fields that no mover settings
/// support, at the given paths.
macro_rules! fields {
    ($(mover: $($at:literal),+;)? $($parent:literal { $($field:ident: $shape:ident => $instead:expr,)+ })+) => {
        &[
            $($(Unsupported { parent: $parent, field: stringify!($field), instead: $instead, shape: Shape::$shape },)+)+
            $($(Unsupported { parent: concat!($at, ".resources"), field: "claims", instead: REMOVE, shape: Shape::Objects },)+)?
        ]
    };
}

/// The kinds that Holdfast lacks, each with its remedy.
pub const KINDS: &[(&str, &str)] = &[(
    "SnapshotReplication",
    "use a RepositoryReplication, or a policy's spec.repositories",
)];

/// The unsupported fields of `kind` without which an object still works. The Rust types lack them, so the operator ignores
/// them. The CRDs keep a stored value, so that `doctor` can warn about it, and reject the field in other objects.
#[must_use]
pub fn ignored(kind: &str) -> &'static [Unsupported] {
    match kind {
        "Repository" | "ClusterRepository" => fields! {
            "spec.concurrency" { maxConcurrentVerifyJobs: Integer => "rename it to maxConcurrentVerifications", }
        },
        "SnapshotPolicy" => fields! {
            "spec" {
                trigger: Object => "it starts no backup; create a Snapshot and wait for it, or run kubectl holdfast backup",
                readiness: Object => READINESS,
            }
        },
        "SnapshotSchedule" => fields! { "spec" { readiness: Object => READINESS, } },
        "Maintenance" => {
            fields! { "spec" { readiness: Object => "remove the field, and use the chart's alerts", } }
        }
        "Restore" => {
            fields! { "spec.policy" { onRepositoryUnavailable: String => RETRIES, repositoryRetry: Object => RETRIES, } }
        }
        _ => &[],
    }
}

/// Unsupported fields of Repository and ClusterRepository.
pub const REPOSITORY: &[Unsupported] = fields! {
    mover: "spec.moverDefaults", "spec.maintenance.mover";
    "spec.maintenance.mover" {
        scratch: Object => DEFAULTS_ONLY,
        throttle: Object => DEFAULTS_ONLY,
        priorityClassName: String => DEFAULTS_ONLY,
        privilegedMode: Boolean => REMOVE,
        ttlSecondsAfterFinished: Integer => REMOVE,
        inheritSecurityContextFrom: Object => BACKUPS_ONLY,
        sourceColocation: Object => BACKUPS_ONLY,
    }
    "spec.moverDefaults.throttle" {
        readOpsPerSecond: Integer => BYTES_ONLY,
        writeOpsPerSecond: Integer => BYTES_ONLY,
    }
    "spec.maintenance.schedule.quick" {
        timezone: String => ZONE,
    }
    "spec.maintenance.schedule.full" {
        timezone: String => ZONE,
    }
    "spec.server.resources" {
        claims: Objects => REMOVE,
    }
    "spec.bootstrap.failurePolicy" {
        podStartupDeadlineSeconds: Integer => REMOVE,
    }
    "spec.parameters.epoch" {
        refreshFrequency: String => EPOCH,
    }
    "spec" {
        seed: Object => "copy the existing repository first, with a RepositoryReplication or kopia repository sync-to",
    }
    "spec.backend" {
        b2: Object => B2,
        rclone: Object => RCLONE,
        gdrive: Object => RCLONE,
        kopiaServer: Object => KOPIA_SERVER,
    }
    "spec.backend.azure.auth" {
        workloadIdentity: Object => SECRET,
    }
    "spec.backend.gcs.auth" {
        workloadIdentity: Object => SECRET,
    }
};

/// Unsupported fields of SnapshotPolicy.
pub const POLICY: &[Unsupported] = fields! {
    mover: "spec.mover";
    "spec.mover" {
        scratch: Object => DEFAULTS_ONLY,
        throttle: Object => DEFAULTS_ONLY,
        priorityClassName: String => DEFAULTS_ONLY,
    }
    "spec.upload" {
        maxParallelSnapshots: Integer => "remove the field; each Job takes one backup",
        limitMb: Integer => "remove the field; a backup that stopped at the limit would be incomplete",
    }
    "spec.verification.quick" {
        cron: String => "move it under quick.schedule",
        jitter: String => "move it under quick.schedule",
    }
    "spec" {
        preflight: Object => "backups already wait for the repository's spec.health.probe; for other checks, use a beforeSnapshot hook",
        extraArgs: Strings => KOPIA_OPTIONS,
        kopiaArgs: Object => KOPIA_OPTIONS,
    }
    "spec.hooks.beforeSnapshot[]" {
        runJob: Object => "use workloadExec",
        httpRequest: Object => "use workloadExec",
    }
    "spec.hooks.afterSnapshot[]" {
        runJob: Object => "use workloadExec",
        httpRequest: Object => "use workloadExec",
    }
    "spec.sources[]" {
        nfs: Object => "bind a PVC to an NFS PersistentVolume, and name it in sources[].pvc with copyMethod: Direct",
        stream: Object => "write the dump to a PVC in a beforeSnapshot hook, and name it in sources[].pvc",
        acknowledgeLiveMutation: Boolean => REMOVE,
    }
    "spec.mover.inheritSecurityContextFrom" {
        snapshot: Object => "use pvcConsumer or workloadSelector",
    }
};

/// Unsupported fields of SnapshotSchedule.
pub const SCHEDULE: &[Unsupported] = &[];

/// Unsupported fields of Snapshot.
pub const SNAPSHOT: &[Unsupported] = fields! {
    "spec" {
        mover: Object => "set spec.mover in the SnapshotPolicy",
        source: Object => "name one of the policy's PVCs in spec.pvc",
    }
};

/// Unsupported fields of Maintenance.
pub const MAINTENANCE: &[Unsupported] = fields! {
    mover: "spec.mover";
    "spec.mover" {
        scratch: Object => DEFAULTS_ONLY,
        throttle: Object => DEFAULTS_ONLY,
        priorityClassName: String => DEFAULTS_ONLY,
        privilegedMode: Boolean => "remove the field; maintenance never runs as root",
        inheritSecurityContextFrom: Object => "set spec.mover.securityContext",
        sourceColocation: Object => BACKUPS_ONLY,
        ttlSecondsAfterFinished: Integer => "remove the field; maintenance Jobs are deleted once their result is recorded",
    }
    "spec.schedule.quick" {
        timezone: String => ZONE,
    }
    "spec.schedule.full" {
        timezone: String => ZONE,
    }
    "spec" {
        credentialProjection: Object => "remove the field; maintenance Jobs run in the namespace of the repository's Secret",
    }
};

/// Unsupported fields of RepositoryReplication.
pub const REPLICATION: &[Unsupported] = fields! {
    mover: "spec.mover";
    "spec.mover" {
        scratch: Object => DEFAULTS_ONLY,
        throttle: Object => DEFAULTS_ONLY,
        priorityClassName: String => DEFAULTS_ONLY,
        cache: Object => "remove the field; replication reads each object once",
        inheritSecurityContextFrom: Object => BACKUPS_ONLY,
        sourceColocation: Object => BACKUPS_ONLY,
        privilegedMode: Boolean => REMOVE,
        ttlSecondsAfterFinished: Integer => REMOVE,
    }
    "spec" {
        destinationEncryption: Object => "remove the field; the copy has the source's password",
    }
    "spec.sync" {
        maxDownloadSpeedBytesPerSecond: Integer => "remove the field; kopia ignores this limit when it copies a repository",
        maxUploadSpeedBytesPerSecond: Integer => "remove the field; kopia ignores this limit when it copies a repository",
        update: Boolean => "remove the field; objects in the copy are never overwritten",
    }
    "spec.destination.s3" {
        pointInTime: String => REMOVE,
    }
    "spec.destination.azure.auth" {
        workloadIdentity: Object => SECRET,
    }
    "spec.destination.gcs.auth" {
        workloadIdentity: Object => SECRET,
    }
    "spec.destination" {
        b2: Object => B2,
        rclone: Object => RCLONE,
        gdrive: Object => RCLONE,
        kopiaServer: Object => KOPIA_SERVER,
    }
};

/// Unsupported fields of Restore.
pub const RESTORE: &[Unsupported] = fields! {
    mover: "spec.mover";
    "spec.mover" {
        scratch: Object => DEFAULTS_ONLY,
        throttle: Object => DEFAULTS_ONLY,
        priorityClassName: String => DEFAULTS_ONLY,
        sourceColocation: Object => BACKUPS_ONLY,
    }
    "spec.mover.inheritSecurityContextFrom" {
        pvcConsumer: Object => "use snapshot or workloadSelector",
    }
    "spec.target" {
        streamExec: Object => "restore to a PVC and read the data from there",
    }
};
