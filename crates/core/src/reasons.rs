//! Condition reasons of repositories, policies, schedules and Snapshots, with their explanations.
//!
//! A variant's name is the reason string in conditions, events and metrics, and a heading in
//! `docs/reference`.

/// Defines an enum of reasons, each with an explanation for the docs.
#[macro_export]
macro_rules! reasons {
    ($(#[$doc:meta])* $name:ident { $($variant:ident: $meaning:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum $name { $(#[doc = $meaning] $variant,)* }

        impl $name {
            /// Every reason, in the order of the docs.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// The CamelCase reason.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => stringify!($variant),)* }
            }

            /// Explanation and remedy, for the docs.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$variant => $meaning,)* }
            }
        }
    };
}
pub(crate) use reasons;

reasons! {
    /// Condition reason of a Repository or ClusterRepository.
    RepositoryReason {
        Connected: "The repository is connected and ready to use.",
        Connecting: "A Job is connecting to the repository or creating it.",
        Suspended: "`spec.suspend` is set or the object is terminating, so Holdfast neither connects nor deletes \
         snapshots. Set `suspend: false` to resume.",
        InvalidSpec: "The spec is invalid; the condition message names the field and the fix. No snapshots are \
         deleted through this object until it is corrected.",
        MissingCredentialsSecret: "The Secret with the password or bucket credentials is missing or unreadable in the namespace \
         of the repository's Jobs. Create it; the operator checks every ten seconds.",
        MissingCredentialsKey: "A credentials Secret lacks the key named in the condition message. Add the key or correct \
         the reference.",
        MissingRepositoryClaim: "The repository's PVC is missing from the namespace of the repository's Jobs. Create it.",
        MissingCaBundle: "The CA bundle ConfigMap is missing from the namespace of the repository's Jobs, or lacks the \
         key. Create it, or correct `spec.backend.s3.tls.caBundleRef`.",
        JobNamespaceUnavailable: "Cannot create Jobs for the repository: their namespace is terminating or missing.",
        InvalidPassword: "The repository password is wrong. Correct the Secret; the operator retries as soon as it \
         changes.",
        CredentialsRefused: "The object store rejected the credentials or denied access. Correct the Secret or the bucket \
         permissions.",
        RepositoryNotInitialized: "The storage location contains no repository. Set `spec.create.enabled: true` to create one. \
         A previously connected repository is never recreated: restore its data, or create a new \
         object for a new repository.",
        RepositoryReplaced: "The storage location now contains a different repository. Restore the original, or create a \
         new object for the new repository.",
        BackendUnreachable: "The storage does not respond, or no node can mount it. The operator retries.",
        BootstrapDeadlineExceeded: "The first connection timed out. The operator retries with a longer deadline.",
        ProbeDeadlineExceeded: "A health probe of a previously connected repository timed out. The operator retries with a \
         longer deadline.",
        BootstrapJobFailed: "The Job that connects to the repository was rejected or failed; the condition message has \
         the error. The operator retries.",
    }
}

impl RepositoryReason {
    /// Whether user action is required (kstatus `Stalled`).
    #[must_use]
    pub fn is_stalled(self) -> bool {
        match self {
            Self::InvalidSpec
            | Self::InvalidPassword
            | Self::CredentialsRefused
            | Self::RepositoryNotInitialized
            | Self::RepositoryReplaced => true,
            Self::Connected
            | Self::Suspended
            | Self::MissingCredentialsSecret
            | Self::MissingCredentialsKey
            | Self::MissingRepositoryClaim
            | Self::MissingCaBundle
            | Self::Connecting
            | Self::JobNamespaceUnavailable
            | Self::BackendUnreachable
            | Self::BootstrapDeadlineExceeded
            | Self::ProbeDeadlineExceeded
            | Self::BootstrapJobFailed => false,
        }
    }

    /// Whether the reason is a failure to reach the repository, as opposed to a definite response.
    #[must_use]
    pub fn is_unreachable(self) -> bool {
        match self {
            Self::BackendUnreachable
            | Self::BootstrapDeadlineExceeded
            | Self::ProbeDeadlineExceeded
            | Self::BootstrapJobFailed => true,
            Self::Connected
            | Self::InvalidSpec
            | Self::Suspended
            | Self::MissingCredentialsSecret
            | Self::MissingCredentialsKey
            | Self::MissingRepositoryClaim
            | Self::MissingCaBundle
            | Self::Connecting
            | Self::JobNamespaceUnavailable
            | Self::InvalidPassword
            | Self::CredentialsRefused
            | Self::RepositoryNotInitialized
            | Self::RepositoryReplaced => false,
        }
    }
}

reasons! {
    /// Condition reason of a SnapshotPolicy.
    PolicyReason {
        PolicyReady: "The policy is valid and active.",
        Suspended: "`spec.suspend` is set, so no backups or pruning run. Set `suspend: false` to resume.",
        InvalidSpec: "The spec is invalid or uses a feature that the repository's engine lacks; the condition \
         message names the field and the fix. No backups run until it is corrected.",
        RepositoryNotFound: "The referenced repository does not exist. Create it or correct `spec.repository`.",
        NamespaceNotAllowed: "The policy's namespace may not use the repository, so no backups run. Use a Repository in \
         the same namespace, or ask an administrator to add the namespace to the ClusterRepository's `spec.allowedNamespaces`.",
        IdentityInvalid: "The snapshot username or hostname cannot be resolved; the condition message has the error. \
         No backups run until it is corrected.",
        IdentityConflict: "Another policy, named in the condition message, uses the same repository, username, hostname \
         and path, which would merge their snapshot histories. No backups run until you change \
         `spec.identity` on one of them.",
    }
}

reasons! {
    /// Condition reason of a SnapshotSchedule that has no blocked run.
    ScheduleState {
        Scheduled: "The next run is shown in `status.nextSchedule`. Runs missed by more than \
         `startingDeadlineSeconds` are skipped.",
        BackupFailed: "The last backup of a policy failed. The schedule continues, and is ready again after a success.",
        QuotaExceeded: "A backup is waiting because the namespace's backup quota is used up. Free quota or raise the limit.",
        BackupsOverdue: "A policy has had no successful backup for two scheduled runs and 15 minutes. Check its latest \
         Snapshot.",
        InvalidSchedule: "The cron expression, time zone, jitter or another field is invalid; the condition message \
         names it. No backups run until it is corrected.",
    }
}

reasons! {
    /// Condition reason or failure class of a Snapshot's backup.
    BackupReason {
        Running: "The backup Job is running. If its container is slow to start, the condition message gives \
         the cause.",
        SnapshotCreated: "The snapshot is in the repository.",
        SnapshotFailed: "The backup failed without creating a snapshot. `status.failure.kopiaErrorClass` has one of the reasons \
         below, and the condition message has details. The next scheduled backup is not affected.",
        InvalidSpec: "The Snapshot's spec is invalid; the condition message names the field. Recreate the Snapshot.",
        NoPolicy: "`spec.policyRef` is not set. Recreate the Snapshot with a reference to a SnapshotPolicy.",
        PolicyNotFound: "The SnapshotPolicy does not exist. The backup starts once the policy is created.",
        PolicyInvalid: "The SnapshotPolicy is invalid or uses a feature that the repository's engine lacks; the \
         condition message names the field. The backup starts once the policy is corrected.",
        PolicySuspended: "The SnapshotPolicy is suspended. The backup starts once the policy is resumed.",
        RepositoryReadOnly: "The repository is read-only. The backup starts once its `spec.mode` is `ReadWrite`.",
        PolicyDeleting: "The SnapshotPolicy is being deleted. The backup starts if the policy is recreated.",
        RepositoryNotFound: "The policy's repository does not exist. The backup starts once the repository is created.",
        NamespaceNotAllowed: "This namespace may not use the repository. A Repository serves only its own namespace, and a \
         ClusterRepository only those in `spec.allowedNamespaces`.",
        PrivilegedMoverNotPermitted: "The policy requests a privileged backup pod, but the namespace has not opted in. Annotate \
         the namespace with the command in the condition message, or remove the request from the \
         policy.",
        RepositoryNotReady: "The repository is not ready; see its [conditions](repository-reasons.md). The backup starts \
         once it is ready.",
        BackendUnreachable: "The backup could not reach the repository. It restarts once a health probe succeeds, and \
         fails after four consecutive attempts.",
        CredentialsRefused: "The object store rejected the credentials or denied write access. Correct the Secret or the \
         bucket permissions. The backup is retried, and fails after four consecutive attempts.",
        IdentityInvalid: "The policy's snapshot username or hostname cannot be resolved \
         ([details](policy-reasons.md#identityinvalid)).",
        IdentityConflict: "Another policy uses the same snapshot username, hostname and path \
         ([details](policy-reasons.md#identityconflict)).",
        MissingCredentialsSecret: "The Secret with the repository password or bucket credentials is missing from the Job's \
         namespace. Create it.",
        MissingCredentialsKey: "A credentials Secret lacks the key named in the condition message. Add the key.",
        CredentialProjectionNotAllowed: "The policy requests a copy of the ClusterRepository's credentials, but a required opt-in is \
         missing or the API server rejected the copy. The condition message says which setting to \
         change.",
        ProjectedSecretTaken: "Cannot copy the repository credentials: an unrelated Secret has the same name. Delete that \
         Secret, or rename the object that needs the copy.",
        CopyMethodUnsupported: "The cluster cannot snapshot or clone the source PVC. Fix the cause in the message, or set \
         `copyMethod: Direct`.",
        StagedClassMismatch: "The StorageClass for the temporary PVC is missing or uses another CSI driver. Correct \
         `staging.storageClassName`.",
        SourceNotInPolicy: "`spec.pvc` or `spec.repository` is not listed in the SnapshotPolicy. Create a new Snapshot.",
        SnapshotCreationRejected: "The API server rejected a Snapshot for another source or repository of the policy. Check \
         the namespace's quotas.",
        HooksDisabled: "The policy has hooks, but the Helm value `features.hooks` does not allow them in this namespace.",
        WaitingForHooks: "Another Snapshot of the policy has not run its `afterSnapshot` hooks yet.",
        RunningHooks: "The `beforeSnapshot` hooks are running.",
        HookFailed: "A hook failed or timed out; the condition message names the hook and the pod.",
        WaitingForVolumeSnapshot: "The CSI driver is creating the VolumeSnapshot.",
        StagingBlocked: "The VolumeSnapshot or temporary PVC cannot be created yet, for example because of a \
         ResourceQuota. Retried automatically.",
        StagingTimedOut: "The VolumeSnapshot was not ready within `staging.timeout`.",
        PodStartupDeadlineExceeded: "The pod did not start within `failurePolicy.podStartupDeadlineSeconds`. The message \
         gives the cause.",
        SourcePvcMissing: "The PVC to back up does not exist. Create it.",
        MissingRepositoryClaim: "The repository's PVC does not exist in this namespace. Create it.",
        MissingCaBundle: "The CA bundle ConfigMap is missing from this namespace, or lacks the key. Create it.",
        DeletionsRunning: "A delete Job has exclusive access to the repository. The backup starts when that Job \
         finishes, before the next delete Job.",
        QuotaExceeded: "The namespace's backup quota is used up, even without the snapshots that this backup would \
         replace. The backup starts once you delete Snapshots, shorten retention or raise the limit.",
        QuotaUnknown: "The operator cannot tell yet whether the backup fits the namespace's backup quota; the condition \
         message says why. The operator checks every ten seconds.",
        ConcurrencyLimitReached: "The repository's or the operator's `maxConcurrentJobs` is reached. The backup starts \
         when another backup or restore finishes.",
        SourcePodNotFound: "`inheritSecurityContextFrom` matches no pod, and `spec.mover` sets no `runAsUser`.",
        JobNameTaken: "A Job with the same name exists and does not belong to this Snapshot. The backup starts once \
         that Job is deleted.",
        JobNamespaceUnavailable: "Cannot create the backup Job: the namespace is terminating.",
        JobRefused: "The API server rejected the backup Job or its pod; the condition message has the error. The \
         operator retries.",
        RecreatedAfterPrune: "Retention pruned a Snapshot with this name and it was recreated, probably by a GitOps \
         controller. The backup does not run ([details](../retention.md#snapshots-managed-by-gitops)). \
         Remove the Snapshot from the applied manifests.",
        SourceUnreadable: "The backup pod's user cannot read the file named in the condition message. See \
            [backup pod permissions](../movers.md#privileged-movers) and [`errorHandling`](../sources.md).",
        InvalidPassword: "The repository password is wrong.",
        RepositoryNotInitialized: "The storage location no longer contains a repository.",
        RepositoryReplaced: "The storage location now contains a different repository. Nothing was written.",
        OperationFailed: "The backup engine (kopia or restic) failed. See the condition message and the Job's log.",
        InvalidWork: "The backup pod rejected its job spec. Check that the Helm values image.operator and \
            image.mover have the same version.",
        Unknown: "The backup pod reported an unrecognized failure class. Upgrade Holdfast.",
        UnexpectedResult: "The backup pod returned the result of a different operation. Check that the \
            Helm values image.operator and image.mover have the same version.",
        JobResultMissing: "The backup pod exited without a result, for example because it ran out of memory or lost its \
         node; see the condition message. Any data that it wrote remains in the repository.",
    }
}
