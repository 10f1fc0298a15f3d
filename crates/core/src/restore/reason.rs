//! Condition and event reasons of a Restore object, with their explanations for the reference docs.

/// The state of the Restore that a reason implies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReasonClass {
    /// Waiting for a prerequisite; the operator retries.
    Waiting,
    /// A Job is running.
    Running,
    /// The Restore completed.
    Done,
    /// The Restore failed; user action is required.
    Failed,
}

/// Reason of a Restore's conditions and events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Reason {
    /// No matching snapshot exists yet.
    SnapshotNotFound,
    /// The Snapshot is being taken.
    SnapshotNotReady,
    /// The policy does not exist.
    PolicyNotFound,
    /// The policy is invalid.
    PolicyInvalid,
    /// The repository object does not exist.
    RepositoryNotFound,
    /// The repository was never connected or needs user action.
    RepositoryNotReady,
    /// The namespace may not use the repository.
    NamespaceNotAllowed,
    /// The path has snapshots only under another identity.
    OtherIdentity,
    /// The user and groups to inherit are unknown.
    SecurityContextNotInherited,
    /// The namespace has not opted in to privileged movers.
    PrivilegedMoverNotPermitted,
    /// A credentials Secret is missing from the Job namespace.
    MissingCredentialsSecret,
    /// An opt-in for credential projection is missing.
    CredentialProjectionNotAllowed,
    /// An unrelated Secret has the projected Secret's name.
    ProjectedSecretTaken,
    /// The repository's PVC is missing from the Job namespace.
    MissingRepositoryClaim,
    /// The CA bundle is missing from the Job namespace.
    MissingCaBundle,
    /// The target PVC does not exist.
    TargetNotFound,
    /// No PVC uses the Restore as its data source.
    WaitingForClaim,
    /// The PVC is waiting for its first consumer.
    WaitingForConsumer,
    /// The populated volume is not bound yet.
    WaitingForVolume,
    /// The repository could not be reached.
    BackendUnreachable,
    /// The object store rejected the credentials.
    CredentialsRefused,
    /// The Job namespace is terminating.
    JobNamespaceUnavailable,
    /// An unrelated Job has the same name.
    JobNameTaken,
    /// The API server rejected the Job or its pods.
    JobRefused,
    /// A Job is selecting the snapshot.
    Resolving,
    /// Files are being written.
    Restoring,
    /// All files were restored.
    RestoreSucceeded,
    /// No snapshot exists and `onMissingSnapshot` is Continue.
    NoSnapshot,
    /// The PVC was already bound and cannot be populated.
    TargetAlreadyBound,
    /// The spec is invalid.
    InvalidSpec,
    /// There is no snapshot.
    SnapshotMissing,
    /// The identity has snapshots of several paths.
    AmbiguousIdentity,
    /// The identity belongs to another namespace.
    IdentityNotAllowed,
    /// The PVC to create already exists.
    TargetExists,
    /// The target contains files.
    TargetNotEmpty,
    /// The target contains a repository.
    TargetIsRepository,
    /// The storage location contains a different repository.
    RepositoryReplaced,
    /// Required file metadata could not be restored.
    MetadataNotRestored,
    /// The run failed.
    RestoreFailed,
    /// The PVC was bound to another volume during the restore.
    PopulateHijacked,
}

impl Reason {
    /// Every reason, in the order of the docs.
    pub const ALL: [Self; 40] = [
        Self::SnapshotNotFound,
        Self::SnapshotNotReady,
        Self::PolicyNotFound,
        Self::PolicyInvalid,
        Self::RepositoryNotFound,
        Self::RepositoryNotReady,
        Self::NamespaceNotAllowed,
        Self::OtherIdentity,
        Self::SecurityContextNotInherited,
        Self::PrivilegedMoverNotPermitted,
        Self::MissingCredentialsSecret,
        Self::CredentialProjectionNotAllowed,
        Self::ProjectedSecretTaken,
        Self::MissingRepositoryClaim,
        Self::MissingCaBundle,
        Self::TargetNotFound,
        Self::WaitingForClaim,
        Self::WaitingForConsumer,
        Self::WaitingForVolume,
        Self::BackendUnreachable,
        Self::CredentialsRefused,
        Self::JobNamespaceUnavailable,
        Self::JobNameTaken,
        Self::JobRefused,
        Self::Resolving,
        Self::Restoring,
        Self::RestoreSucceeded,
        Self::NoSnapshot,
        Self::TargetAlreadyBound,
        Self::InvalidSpec,
        Self::SnapshotMissing,
        Self::AmbiguousIdentity,
        Self::IdentityNotAllowed,
        Self::TargetExists,
        Self::TargetNotEmpty,
        Self::TargetIsRepository,
        Self::RepositoryReplaced,
        Self::MetadataNotRestored,
        Self::RestoreFailed,
        Self::PopulateHijacked,
    ];

    /// The CamelCase reason.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.details().0
    }

    /// Explanation and remedy, for the docs.
    #[must_use]
    pub fn meaning(self) -> &'static str {
        self.details().2
    }

    /// The state of the Restore for this reason.
    #[must_use]
    pub fn class(self) -> ReasonClass {
        self.details().1
    }

    fn details(self) -> (&'static str, ReasonClass, &'static str) {
        use ReasonClass::{Done, Failed, Running, Waiting};
        match self {
            Self::SnapshotNotFound => (
                "SnapshotNotFound",
                Waiting,
                "No matching snapshot exists yet. The operator checks every ten seconds until \
                 `spec.policy.waitTimeout` expires.",
            ),
            Self::SnapshotNotReady => (
                "SnapshotNotReady",
                Waiting,
                "The referenced Snapshot's backup has not finished.",
            ),
            Self::PolicyNotFound => (
                "PolicyNotFound",
                Waiting,
                "The referenced SnapshotPolicy does not exist. The restore continues once it is \
                 created.",
            ),
            Self::PolicyInvalid => (
                "PolicyInvalid",
                Waiting,
                "The referenced SnapshotPolicy is invalid, so its source is unknown. The restore \
                 continues once the policy is corrected.",
            ),
            Self::RepositoryNotFound => (
                "RepositoryNotFound",
                Waiting,
                "The Repository or ClusterRepository does not exist. The restore continues once it is \
                 created.",
            ),
            Self::RepositoryNotReady => (
                "RepositoryNotReady",
                Waiting,
                "The repository was never connected or needs user action; see its conditions. A \
                 degraded or suspended repository does not block restores.",
            ),
            Self::NamespaceNotAllowed => (
                "NamespaceNotAllowed",
                Waiting,
                "This namespace may not use the repository. A Repository serves only its own \
                 namespace, and a ClusterRepository only those in `spec.allowedNamespaces`.",
            ),
            Self::OtherIdentity => (
                "OtherIdentity",
                Waiting,
                "The policy's identity has no snapshots of its PVC, but similar snapshots exist under \
                 the identities or paths in the condition message. The identity may have changed, so \
                 the restore waits instead of leaving the target empty. Change the policy back to that \
                 identity, create a Restore with `source.identity`, or allow an empty volume with the \
                 annotation in the message.",
            ),
            Self::SecurityContextNotInherited => (
                "SecurityContextNotInherited",
                Waiting,
                "`inheritSecurityContextFrom` matches no pod, or the snapshot records no user. Start the \
                 workload, or set `spec.mover.securityContext.runAsUser`.",
            ),
            Self::PrivilegedMoverNotPermitted => (
                "PrivilegedMoverNotPermitted",
                Waiting,
                "`spec.mover` requests a privileged pod, but the namespace has not opted in. Annotate \
                 the namespace with the command in the condition message, or create a Restore without \
                 that request.",
            ),
            Self::MissingCredentialsSecret => (
                "MissingCredentialsSecret",
                Waiting,
                "The Secret with the repository password or bucket credentials is missing from the \
                 Restore's namespace, or lacks a key. Create or correct it.",
            ),
            Self::CredentialProjectionNotAllowed => (
                "CredentialProjectionNotAllowed",
                Waiting,
                "`spec.credentialProjection.enabled` requests a copy of the ClusterRepository's \
                 credentials, but a required opt-in is missing. The condition message says which \
                 setting to change.",
            ),
            Self::ProjectedSecretTaken => (
                "ProjectedSecretTaken",
                Waiting,
                "Cannot copy the repository credentials: an unrelated Secret has the same name. The \
                 restore continues once that Secret is deleted.",
            ),
            Self::MissingRepositoryClaim => (
                "MissingRepositoryClaim",
                Waiting,
                "The repository's PVC is missing from the Restore's namespace. Create it.",
            ),
            Self::MissingCaBundle => (
                "MissingCaBundle",
                Waiting,
                "The CA bundle ConfigMap is missing from the Restore's namespace, or lacks the key. \
                 Create or correct it.",
            ),
            Self::TargetNotFound => (
                "TargetNotFound",
                Waiting,
                "The PVC in `spec.target.pvcRef` does not exist. The restore continues once it is \
                 created.",
            ),
            Self::WaitingForClaim => (
                "WaitingForClaim",
                Waiting,
                "Waiting for an unbound PVC in this namespace that refers to the Restore in \
                 `spec.dataSourceRef`.",
            ),
            Self::WaitingForConsumer => (
                "WaitingForConsumer",
                Waiting,
                "The PVC's StorageClass uses `WaitForFirstConsumer`, and no pod uses the PVC yet.",
            ),
            Self::WaitingForVolume => (
                "WaitingForVolume",
                Waiting,
                "Waiting for the volume to be provisioned, or for the populated volume to be bound to \
                 the PVC.",
            ),
            Self::BackendUnreachable => (
                "BackendUnreachable",
                Waiting,
                "The repository is unreachable. The operator retries with backoff, from 15 seconds up \
                 to 10 minutes.",
            ),
            Self::CredentialsRefused => (
                "CredentialsRefused",
                Waiting,
                "The object store rejected the credentials or denied read access. Correct the Secret \
                 or the bucket permissions. The operator retries with backoff.",
            ),
            Self::JobNamespaceUnavailable => (
                "JobNamespaceUnavailable",
                Waiting,
                "Cannot create the restore Job: the namespace is terminating.",
            ),
            Self::JobNameTaken => (
                "JobNameTaken",
                Waiting,
                "A Job with the same name exists and does not belong to this Restore. The restore \
                 continues once that Job is deleted.",
            ),
            Self::JobRefused => (
                "JobRefused",
                Waiting,
                "The API server rejected the restore Job or its pod; the condition message has the \
                 error. The operator retries.",
            ),
            Self::Resolving => (
                "Resolving",
                Running,
                "A Job is selecting the snapshot to restore.",
            ),
            Self::Restoring => ("Restoring", Running, "A Job is restoring the files."),
            Self::RestoreSucceeded => (
                "RestoreSucceeded",
                Done,
                "All files were restored. `status.notRestored` lists any owners, modes, times, \
                 extended attributes or devices that could not be restored; the condition message says \
                 if this is unknown.",
            ),
            Self::NoSnapshot => (
                "NoSnapshot",
                Done,
                "No snapshot matches and `onMissingSnapshot` is Continue, so the target was left \
                 unchanged.",
            ),
            Self::TargetAlreadyBound => (
                "TargetAlreadyBound",
                Done,
                "The PVC that refers to this Restore was already bound, so nothing was written to it.",
            ),
            Self::InvalidSpec => (
                "InvalidSpec",
                Failed,
                "The spec is invalid; the condition message has the error.",
            ),
            Self::SnapshotMissing => (
                "SnapshotMissing",
                Failed,
                "No snapshot matches and `onMissingSnapshot` is Fail, the source has snapshots but none \
                 matches `offset`, `asOf` or `snapshotID`, or the selected snapshot is no \
                 longer in the repository.",
            ),
            Self::AmbiguousIdentity => (
                "AmbiguousIdentity",
                Failed,
                "The source identity (username and hostname) has snapshots of several paths. Name one in \
                 `spec.source.identity.sourcePath`.",
            ),
            Self::IdentityNotAllowed => (
                "IdentityNotAllowed",
                Failed,
                "The source identity (username and hostname) belongs to another namespace. In a \
                 ClusterRepository, the hostname identifies the namespace that owns a snapshot.",
            ),
            Self::TargetExists => (
                "TargetExists",
                Failed,
                "The PVC in `spec.target.pvc` already exists and was not created by this Restore. Use \
                 `spec.target.pvcRef` to restore to an existing PVC.",
            ),
            Self::TargetNotEmpty => (
                "TargetNotEmpty",
                Failed,
                "The target already contains files, so nothing was written. Set \
                 `spec.options.overwriteFiles`, `skipExisting` or `enableFileDeletion`. After an \
                 unfinished restore, `skipExisting` is rejected because it would keep incomplete files.",
            ),
            Self::TargetIsRepository => (
                "TargetIsRepository",
                Failed,
                "The target PVC contains a backup repository, or is used by a Repository or \
                 ClusterRepository. Nothing was written. Restore to another PVC.",
            ),
            Self::RepositoryReplaced => (
                "RepositoryReplaced",
                Failed,
                "The repository's unique ID differs from the recorded one. Nothing was written.",
            ),
            Self::MetadataNotRestored => (
                "MetadataNotRestored",
                Failed,
                "The files were restored, but some of their metadata could not be set and \
                 `ignorePermissionErrors` is false.",
            ),
            Self::RestoreFailed => (
                "RestoreFailed",
                Failed,
                "The restore failed; the condition message has the error. The target may be partially \
                 restored.",
            ),
            Self::PopulateHijacked => (
                "PopulateHijacked",
                Failed,
                "During the restore, a provisioner that ignores `dataSourceRef` bound the PVC to \
                 another volume. The PVC does not contain the restored data.",
            ),
        }
    }
}
