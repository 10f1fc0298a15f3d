//! The table of reasons. Users' alerts match on the names. The meanings are Markdown for `docs/reference`.

use super::Remedy::{self, *};
use super::Severity::{self, *};
use super::Target::*;

macro_rules! reasons {
    ($($section:literal { $($name:ident: $severity:ident, $remedy:expr, $meaning:literal;)* })*) => {
        /// The reason of a condition or an event.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason { $($(#[doc = $meaning] $name,)*)* }

        impl Reason {
            /// Every reason.
            pub const ALL: &'static [Self] = &[$($(Self::$name,)*)*];
            /// The titles and reasons of the reference page's sections.
            pub const SECTIONS: &'static [(&'static str, &'static [Self])] = &[$(($section, &[$(Self::$name),*])),*];

            /// The CamelCase name.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $($(Self::$name => stringify!($name),)*)* }
            }

            /// What happened, and what to do about it.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $($(Self::$name => $meaning,)*)* }
            }

            /// How urgent the reason is.
            #[must_use]
            pub const fn severity(self) -> Severity {
                match self { $($(Self::$name => $severity,)*)* }
            }

            /// What a user does about it.
            #[must_use]
            pub const fn remedy(self) -> Remedy {
                match self { $($(Self::$name => $remedy,)*)* }
            }
        }
    };
}

const DESCRIBE: Remedy = Run(&[("kubectl describe {this}", "")]);
const CHECK_BACKEND: Remedy = Run(&[
    ("kubectl holdfast logs {repository}", ""),
    ("kubectl edit {repository}", "only if the message names a field"),
]);
const CHECK_BACKUPS: Remedy = Run(&[
    ("kubectl holdfast logs {policy}", ""),
    ("kubectl holdfast backup {policy}", "takes a new backup"),
]);
const CHECK_NAMESPACE: Remedy = Run(&[(
    "kubectl describe namespace {namespace}",
    "shows its state, quotas and Pod Security level",
)]);
const CHECK_EVENTS: Remedy = Run(&[(
    "kubectl events -n {namespace} --types=Warning",
    "shows why a pod or volume is not ready",
)]);
const CHECK_REPOSITORY: Remedy = Run(&[("kubectl describe {repository}", "fix the repository first")]);
const CHOOSE_BACKUP: Remedy = Run(&[
    (
        "kubectl holdfast snapshots -n {namespace}",
        "choose an existing backup",
    ),
    (
        "kubectl holdfast restore snapshot/NAME --to NEW-PVC -n {namespace}",
        "",
    ),
]);
const FIND_OTHER_CLIENTS: Remedy = Run(&[(
    "kubectl holdfast snapshots {scope} -o wide",
    "first look for recent backups of another cluster or client",
)]);
const FIND_SLOTS: Remedy = Run(&[
    (
        "kubectl holdfast status -A",
        "lists the backups and restores that have the slots",
    ),
    (
        "kubectl edit {repository}",
        "or raise the limit that the message names",
    ),
]);
const SEPARATE_STORAGE: Remedy = Edit(
    This,
    "if unintended, give each repository its own location in spec.backend",
);

const fn inspect_first(inspect: &'static Remedy, repair: &'static Remedy) -> Remedy {
    InspectFirst { inspect, repair }
}

reasons! {
    "All kinds" {
        AsExpected: Normal, NoCommand, "The condition reports no problem.";
        Succeeded: Normal, NoCommand, "The last operation, such as a verification, replication, hook or bucket listing, succeeded.";
        Scheduled: Normal, NoCommand, "The time of the next run is in the object's status.";
        Running: Normal, NoCommand, "A Job is running.";
        Suspended: Warning, Resume, "The object, its SnapshotPolicy or its repository is suspended or being deleted. Unset `suspend` to resume.";
        InvalidSpec: Error, FixSpec, "The spec is invalid or cannot be applied. Correct the field that the message names. Re-create a Snapshot or Restore instead of editing it.";
        InvalidSchedule: Error, FixSpec, "A cron expression, time zone or jitter is invalid. Nothing runs until you correct it.";
        InvalidRunRequest: Warning, NoCommand, "The annotation that requests a run has an invalid value and is ignored.";
        StatusLost: Error, DESCRIBE, "The Snapshot or Restore was created again without its status, for example by Velero, so it does not run and changes no data. Delete it.";
        UndecodableObject: Error, Edit(This, "correct the field in the message"), "The operator skips the object because a field has the wrong type. Correct the field.";
        PolicyNotReady: Error, Run(&[("kubectl get kopiasp -n {namespace}", "create or fix the policy first")]),
            "The SnapshotPolicy is missing, invalid or being deleted. Work continues once the policy is ready.";
        RepositoryNotFound: Error, FixRepositoryRef, "The Repository or ClusterRepository does not exist. Create it, or correct the reference. A deleted Snapshot without a repository keeps its data.";
        RepositoryNotReady: Transient, CHECK_REPOSITORY, "The repository is not ready; see its conditions. Work resumes once it is ready.";
        RepositoryReadOnly: Error, Edit(Repository, "set spec.mode to ReadWrite to allow backups and deletions"),
            "The repository is read-only. Set its `spec.mode` to `ReadWrite`.";
        NamespaceNotAllowed: Error, FixRepositoryRef, "A Repository serves only its own namespace, and a ClusterRepository only those in `spec.allowedNamespaces`. A Maintenance must be in the namespace of the repository's Jobs.";
        FeatureDisabled: Error, EnableFeature, "The Helm value `features.hooks`, `features.kopiaUi` or `features.centralMovers` does not allow the requested feature.";
        StatusRejected: Error, ReadOperatorLogs, "The API server rejects updates of the repository's status, so lost data and other problems may go unreported. The operator's log has the cause.";
        ApiRequestRejected: Error, inspect_first(&CHECK_NAMESPACE, &Edit(Repository, "only if the message is about labels, a PriorityClass or another pod setting: correct spec.moverDefaults")),
            "The API server rejected a Job, its pod or another object that the operator writes, for example because of a ResourceQuota or an admission policy. The operator retries.";
        NameConflict: Error, FreeName, "An unrelated object has the name of a Job, Secret or other object that the operator must create. Delete that object.";
        ClusterStateUnknown: Transient, ReadOperatorLogs, "The operator has not synced its cache yet, or cannot read an object that the decision depends on. The operator retries.";
        VersionMismatch: Error, Upgrade, "The operator or its Job does not recognize a value that another version wrote. Run the same, current version of `image.operator` and `image.mover`.";
        ConflictingOperator: Error, ReadOperatorLogs, "Another operator manages this API group. Holdfast deletes nothing until that operator is stopped.";
    }
    "Jobs" {
        MissingCredentialsSecret: Error, CreateSecret, "The Secret with the password or bucket credentials does not exist in the namespace of the Job. Create it.";
        MissingCredentialsKey: Error, AddSecretKey, "A Secret has no valid value for the key that the message names. Add the key, or correct the reference.";
        SecretAccessDenied: Error, AllowSecret, "The operator may not read or copy a Secret. Add the Secret's name to the Helm value `rbac.secrets`.";
        ServiceAccountUnavailable: Error, Run(&[("kubectl get serviceaccounts -n {namespace}", "create the ServiceAccount in the message, and list it in the Helm value features.workloadIdentity.serviceAccountNames")]),
            "The ServiceAccount in `auth.workloadIdentity` is missing from the namespace of the Job, or the Helm value `features.workloadIdentity.serviceAccountNames` does not list it.";
        MissingCaBundle: Error, CreateCaBundle, "The CA bundle ConfigMap is missing from the namespace of the Job, or lacks the key. Create it, or correct `tls.caBundleRef`.";
        PvcNotFound: Error, Run(&[("kubectl get pvc -n {namespace}", "create the PVC in the message, or correct the reference to it")]),
            "The PVC of the repository or of the restore target does not exist. Create it.";
        Projected: Normal, NoCommand, "The repository credentials were copied to this namespace.";
        CredentialProjectionNotAllowed: Error, AllowProjection, "An opt-in for copying a ClusterRepository's credentials is missing, or the API server rejected the copy. The message says which setting to change.";
        PrivilegedMoverNotPermitted: Error, DecidePrivileges, "`spec.mover` requests a privileged pod, but the namespace has not opted in. Remove the request, or annotate the namespace as the message says.";
        SecurityContextNotInherited: Error, Edit(JobSettings, "set spec.mover.securityContext.runAsUser"), "`inheritSecurityContextFrom` finds no user. Start the workload, or set `spec.mover.securityContext.runAsUser`.";
        JobNamespaceUnavailable: Error, CHECK_NAMESPACE, "The namespace of the Job is terminating or missing. A deleted Snapshot keeps its data in this case.";
        RepositoryBusy: Normal, NoCommand, "The operation waits for a backup, deletion, pin, scan or maintenance run in the same repository.";
        ConcurrencyLimitReached: Normal, FIND_SLOTS, "A limit on simultaneous Jobs is reached, which the message names. The Job starts when another one finishes.";
        PodNotStarted: Transient, CHECK_EVENTS, "The pod has not started, or did not start before its deadline. The message gives the cause.";
        JobInterrupted: Transient, CHECK_EVENTS, "The Job's pod was evicted, deleted or killed. Another Job continues its work.";
        JobStalled: Error, ReadLogs, "The Job [made no progress](limits.md#stalls) and ended itself, usually because the storage, the network or a volume stopped responding. The operator retries.";
        JobNotResponding: Error, CHECK_EVENTS, "The Job's process is frozen, or cannot exit because a volume hangs. Check the node and the storage of its volumes, then delete the pod that the message names.";
        DeadlineExceeded: Error, Edit(JobSettings, "raise spec.failurePolicy.activeDeadlineSeconds"), "The Job was stopped at its [time limit](limits.md), which the message names.";
        OperationFailed: Error, ReadLogs, "A backup, restore, deletion, verification, replication, maintenance run or bucket listing failed. See the message and the log. A failed restore may have written part of the files.";
        JobResultMissing: Error, inspect_first(&CHECK_EVENTS, &Edit(JobSettings, "raise spec.mover.resources if the pod ran out of memory")),
            "The pod exited without a result, for example because it ran out of memory or lost its node. Any data that it wrote remains in the repository.";
    }
    "Repositories" {
        Connecting: Normal, NoCommand, "A Job is connecting to the repository or creating it.";
        Connected: Normal, NoCommand, "The repository is connected and ready to use.";
        Reachable: Normal, NoCommand, "The last health probe succeeded.";
        InvalidPassword: Error, ReplacePassword,
            "The repository password is wrong. Correct the Secret; the operator retries as soon as it changes.";
        CredentialsRefused: Error, EditCredentials,
            "The storage rejected the credentials or denied access. Correct the Secret or the permissions. A backup fails after four consecutive attempts.";
        RepositoryNotInitialized: Error, CreateRepository,
            "The storage location contains no repository. If it was lost, an [off-site copy](../replication.md#restore-from-the-copy) may hold the backups. For a new repository, set `spec.create.enabled: true`, and re-create the object if it has connected before.";
        RepositoryReplaced: Error, inspect_first(&CHECK_REPOSITORY, &Edit(Repository, "point spec.backend at the original repository. The other one, such as an off-site copy, needs its own object")),
            "The storage location now contains a different repository, which was not modified. Restore the original, or create a new object for the new repository.";
        BackendUnreachable: Error, CHECK_BACKEND, "The storage does not respond, lacks the bucket, fails the TLS handshake, is not writable or cannot be mounted. The message says which. Work resumes once a health probe succeeds.";
        RepositoryFull: Error, CHECK_BACKEND, "The repository's volume or bucket, or the Job's cache, has no space left. Enlarge it: deletions and maintenance also need some free space. A backup fails after four consecutive attempts.";
        BootstrapDeadlineExceeded: Error, CHECK_BACKEND, "The first connection timed out. The operator retries with a longer deadline.";
        ProbeDeadlineExceeded: Error, CHECK_BACKEND, "A health probe timed out. The operator retries with a longer deadline.";
        BootstrapJobFailed: Error, CHECK_BACKEND, "The Job that connects to the repository was rejected or failed. The operator retries.";
        ReclaimPolicyDelete: Warning, RetainVolume, "Deleting the repository's PVC or namespace would destroy all backups. Set the reclaim policy of its PersistentVolume to Retain.";
        SamePhysicalRepository: Warning, SEPARATE_STORAGE, "Other objects point to the same repository, so their deletions are counted together.";
        OverlappingPrefix: Warning, SEPARATE_STORAGE, "This repository's prefix overlaps that of another repository, which can make kopia's maintenance fail partway. No Maintenance is created until you move one of them. The `SharedRepository` condition names the other repository.";
        KopiaRetentionEnabled: Warning, NewBackup, "kopia's own retention would let another client delete this cluster's backups. The next backup of the source, or the command in the message, disables it.";
        TooManyIndexBlobs: Warning, Edit(This, "enable spec.maintenance, or schedule it more often"),
            "kopia has more index blobs than `spec.health.indexBlobWarnThreshold`. Backups continue. Run maintenance more often.";
        ServerUnprotected: Warning, Edit(This, "correct or remove spec.server"), "kopia's web UI is writable or has no login. Set `spec.server.readOnly`, and remove `spec.server.auth.insecure`.";
        Discovered: Normal, NoCommand, "A repository scan found the backup, and no policy manages it.";
        DiscoveredSnapshotUnplaced: Warning, NoCommand, "Discovered backups belong to no namespace that may use the repository, so they have no Snapshot object.";
        OtherClustersFound: Warning, NoCommand, "The repository has backups of other clusters, which Holdfast neither adopts nor deletes.";
        JournalIncomplete: Error, DecideJournal, "The record of retained backups was lost or cannot be written, so adoption is paused. It resumes when a scan finds no discovered backups or a user runs the command in the message.";
    }
    "Policies and schedules" {
        IdentityInvalid: Error, Edit(Policy, "correct spec.identity; retention can then prune any backup of that identity"), "The username or hostname cannot be resolved. No backups run until you correct it.";
        IdentityConflict: Error, Edit(Policy, "set a spec.identity that no backup has, or set spec.adoption to Ignore on all but one policy"),
            "Another policy uses the same repository, username, hostname and path, which would merge their histories. Give one of them a `spec.identity` that no backup has, because its retention can prune any backup of that identity.";
        IdentityChangeHeld: Error, DecideIdentity, "A spec change would alter the policy's identity. Backups keep the old identity until a user runs the command in the message. The policy's retention can then also prune any backup that already has the new identity.";
        SourceShrank: Error, NoCommand,
            "A backup was less than a tenth of the size of an earlier one, which retention therefore keeps. Compare the two, because a new exclusion, or an application that compacts its files, has the same effect as a loss. The problem lasts until the PVC is restored, its size recovers, or you accept the loss. A populator does not restore an empty newest backup until you confirm it.";
        ExemptionsAccumulate: Warning, NoCommand, "Retention keeps more than three backups of a PVC only because [the PVC lost data](../retention.md#if-a-volume-loses-its-data). Delete those that you no longer need. If such losses are normal, accept them with `--always`.";
        PvcRecreated: Error, NoCommand, "The PVC was created again, and Holdfast has not restored its earlier data. Compare its files with the last good backup. The problem lasts until you restore the PVC or accept it as it is.";
        LineageUnknown: Error, NoCommand, "A re-created PVC may still have its data: it has a data source such as a VolumeSnapshot, it is bound to a PersistentVolume that no backup records, or another tool took its backups. Compare its files with the last good backup, and then roll back or accept the PVC as it is.";
        PvcMissing: Error, NoCommand, "A PVC does not exist, but it has backups. Restore it, or accept the loss. With the cause `PvcTerminating`, keep its volume instead. If no policy names the PVC, the error becomes a warning after a week.";
        PvcTerminating: Error, Run(&[("kubectl get pvc -n {namespace}", "shows the volume to retain before you stop any pod")]),
            "A PVC is being deleted, but its volume still has the newest data. Keep its pods running until you have [retained the volume](../runbooks/data-lost.md#if-the-pvc-is-terminating).";
        NamespaceMissing: Error, NoCommand, "A namespace does not exist, but this cluster has backed up its PVCs. Restore them, or accept the loss. The error becomes a warning after a week.";
        RestoreIncomplete: Error, NoCommand, "A restore into the PVC failed, was deleted or is being retried, so files may be missing or partly written. Let the Restore finish, or roll the PVC back again.";
        PvcNotProtected: Warning, Run(&[("kubectl holdfast protect --all -n {namespace}", "")]), "No SnapshotPolicy backs up the PVC, or its backups go to [its own server](../backends.md#a-server-in-the-cluster). `kubectl holdfast doctor` and `status` report this. It is an error with an alert if the PVC has replaced a workload's protected PVC. It is also an error after 15 minutes if a protected workload gained the PVC later, and after a day if `autoProtect` selects the PVC.";
        PolicyRedundant: Warning, NoCommand, "Another scheduled policy backs up a PVC of a policy that `autoProtect` created. Remove the automatic policy, which keeps its backups. To keep both policies, remove its label `auto-protected`.";
        AutoProtectFailed: Error, NoCommand, "The CronJob that [protects new PVCs](../protect.md#protect-new-pvcs-automatically) has not succeeded for 15 minutes. Its log has the cause.";
        AdoptionScanRequested: Normal, NoCommand, "The policy requested a repository scan to find backups to adopt.";
        SnapshotsAdopted: Normal, NoCommand, "The policy adopted existing backups of its source.";
        AdoptionSkippedByRetention: Normal, NoCommand, "Matching backups were not adopted, because retention would prune them at once.";
        AdoptionHeld: Error, Scan, "Adoption is paused because the record of retained backups is incomplete, or a Snapshot cannot be matched to its data. Fix the cause in the message, and request a scan.";
        SnapshotsDamaged: Error, RepairDamage, "Stored data is missing or corrupt. A new backup uploads the damaged data that it needs again, or fails. If damage remains, start a new repository and keep the old one. Replication deletes nothing from its destination until the damage is gone.";
        StorageClassIgnored: Warning, Edit(This, "set spec.verification.deep.capacity"), "The test restore uses an emptyDir, because `spec.verification.deep.capacity` is not set.";
        WaitingForBackup: Normal, NoCommand, "A backup or its hooks must finish first. A scheduled run is skipped if the previous one has not started, and a BackupJob is rejected if no size is known for its application.";
        ReplacedActiveRun: Normal, NoCommand, "The schedule cancelled the previous backup (`concurrencyPolicy: Replace`).";
        ReplacementHeld: Normal, NoCommand, "The run was skipped because the previous backup has not started, so replacing it would not help.";
        BlockedOnUnreadableRun: Error, Upgrade, "A Snapshot of this schedule has an unrecognized phase. Upgrade Holdfast.";
        FanoutTooLarge: Error, Edit(This, "narrow spec.policySelector or the policy's pvcSelector"), "A schedule's `policySelector` or a policy's `pvcSelector` matches too many objects, so no backups run. Narrow it, or use several schedules or policies.";
        RepositoryDefaultsDisagree: Warning, Edit(This, "set spec.schedule.timezone"), "The repositories of the selected policies have conflicting `scheduleDefaults`. Unset fields fall back to UTC and no jitter.";
        RestoreTestFailed: Error, NoCommand, "The last run of a restore test failed, so the application may not work with its newest backup.";
        NoBackup: Error, NewBackup, "All backups of a PVC were deleted, or the PVC has none after a day and no SnapshotSchedule runs its policy. Undelete any backups that you need before you take a new one.";
        BackupBlocked: Error, CHECK_BACKUPS, "The backups of a PVC cannot start. The problem's `cause` names the obstacle, such as `QuotaExceeded`.";
        BackupFailed: Error, CHECK_BACKUPS, "The last backup failed. A schedule continues, and stays `Ready`.";
        HooksMissing: Error, Edit(Policy, "add spec.hooks"), "A policy was [recovered](../disaster-recovery.md#get-the-protection-back) without its hooks. It still backs up, but its backups can be inconsistent or have an old dump. Add the hooks, or run `kubectl holdfast accept policy/NAME`.";
        BackupsStopped: Error, Run(&[("kubectl holdfast protect --all -n {namespace}", "")]), "A PVC that had scheduled backups has had no valid schedule or no policy for 15 minutes, or its backups have been suspended for a week. This is a warning until then, and while no workload uses the PVC.";
        BackupsEmpty: Warning, NoCommand, "No backup of the PVC has a file. Check that the application writes to the PVC: if its image declares a `VOLUME` below the mount path, the files there are on the node's disk. If the PVC is empty on purpose, run `kubectl holdfast accept pvc/NAME`, which gives it the label `kopiur.home-operations.com/empty-accepted`.";
        DatabaseChanged: Warning, NoCommand, "The PVC's newest backup may lack a sound copy of a database, a Git repository or a block device. The message names each one, with the cause and [a remedy](../database.md). If you do not need them, accept the warning.";
        BackupsOverdue: Error, CHECK_BACKUPS, "A PVC has had no good backup for two scheduled runs and 15 minutes. A backup that may be inconsistent, or is dated in the future, does not count. Check the latest Snapshot.";
    }
    "Backups" {
        SnapshotCreated: Normal, NoCommand, "The backup is in the repository.";
        SnapshotFailed: Error, ReadLogs, "The backup failed and saved nothing. `status.failure.kopiaErrorClass` has another reason from this page. The next scheduled backup is not affected.";
        SnapshotSplit: Normal, NoCommand, "The Snapshot was replaced by one for each source and repository of its policy.";
        SourceNotInPolicy: Error, NewBackup, "The SnapshotPolicy does not list `spec.pvc` or `spec.repository`. Create a new Snapshot.";
        RecreatedAfterPrune: Error, NewBackup, "Retention pruned a Snapshot with this name and it was recreated, so the backup does not run. [Remove it from the applied manifests](../retention.md#snapshots-managed-by-gitops).";
        SourcePvcMissing: Error, Edit(Policy, "correct spec.sources, unless you create the PVC"), "The PVC to back up does not exist, or `pvcSelector` matches no PVC. Create or label the PVC.";
        SourceUnreadable: Error, BackUpAsRoot, "The backup pod's user cannot read a file. See [backup pod permissions](../movers.md#privileged-movers) and [`errorHandling`](engines.md#unreadable-files).";
        SnapshotIncompleteUnreadableEntries: Warning, CHECK_BACKUPS, "The backup omits unreadable files, as `errorHandling` allows, or files that the application replaced meanwhile. Retention never prefers it to a complete one.";
        WaitingForRestore: Warning, Run(&[("kubectl get kopiarestore -n {namespace}", "let the Restore in the message finish, or delete it")]),
            "An unfinished Restore targets the PVC, so the volume may be empty or half-restored.";
        RunningHooks: Normal, NoCommand, "The `beforeSnapshot` hooks are running.";
        ConsistencyNotGuaranteed: Warning, NoCommand, "A hook was skipped because it selects no running replica that mounts the PVC, or the PVC was captured later than others that share its hooks.";
        HookFailed: Error, inspect_first(&DESCRIBE, &Edit(Policy, "correct the command or timeout in spec.hooks")), "A hook failed or timed out, or its pod restarted between the hooks, so that the backup may be inconsistent. The message names the pod.";
        WaitingForVolumeSnapshot: Normal, NoCommand, "The CSI driver is creating the VolumeSnapshot or the temporary copy, which can take hours for a large volume.";
        SourceStaged: Normal, NoCommand, "The backup uses a temporary copy of the source PVC.";
        StagingFailed: Error, inspect_first(&CHECK_EVENTS, &ReadLiveVolume),
            "The cluster cannot snapshot or clone the source PVC. The operator retries. Fix the cause in the message, or set `copyMethod: Direct`.";
        VolumeShared: Error, Run(&[("kubectl describe configmap holdfast-repositories -n {namespace}", "choose another StorageClass, as the message says")]),
            "A PVC that Holdfast creates could get, or has got, a directory with other data. Holdfast neither writes nor deletes that directory. A restore into an existing PVC with such a directory waits for `approve`. See [shared directories](../sources.md#shared-directories).";
        StagedClassMismatch: Error, Edit(Policy, "correct spec.staging.storageClassName"), "The StorageClass for the temporary PVC is missing or uses another CSI driver. Correct `staging.storageClassName`.";
        StagingTimedOut: Error, inspect_first(&CHECK_EVENTS, &Edit(Policy, "raise spec.staging.timeout")), "The VolumeSnapshot was not ready within `staging.timeout`.";
        SnapshotVanished: Error, inspect_first(&Scan, &NewBackup), "The storage did not list the backup, although Holdfast did not delete it. Retention ignores the Snapshot until a scan finds the backup again.";
        Pinned: Normal, NoCommand, "The backup is pinned by Holdfast, so retention never prunes it.";
        PinnedInRepository: Normal, NoCommand, "Another client pinned the backup. Holdfast never removes such a pin.";
        NotPinned: Normal, NoCommand, "The backup has no pin.";
        PinJobRunning: Normal, NoCommand, "A Job is adding or removing the pin.";
        PinJobFailed: Error, ReadLogs, "The Job that adds or removes the pin failed. The operator retries.";
    }
    "Snapshot deletion" {
        MassDeletionBreaker: Error, DecideDeletions, "Pending deletions reached the repository's `spec.deletionProtection.threshold`. The hold ends when a user runs the approval command in the message, the Snapshot gets the annotation `kopiur.home-operations.com/skip-snapshot-cleanup`, its deletion policy no longer deletes data, or every affected repository object has `threshold: 0`. Raising the threshold does not end the hold.";
        SnapshotDeletionHeld: Error, DecideDeletions, "The event for a Snapshot that [`MassDeletionBreaker`](#massdeletionbreaker) holds.";
        ThresholdExceeded: Error, DecideDeletions, "The deletions in a repository reached a threshold and need approval.";
        BelowThreshold: Normal, NoCommand, "The count is below its threshold, or the threshold is 0.";
        Acknowledged: Normal, NoCommand, "A user approved the deletion, or accepted an incomplete journal.";
        InvalidMassDeletionAck: Warning, NoCommand, "The value of the approval annotation is ignored. Use the timestamp from the `MassDeletionHeld` condition.";
        Pruned: Normal, NoCommand, "The operator pruned the Snapshot, for retention or a history limit.";
        MovedToBin: Normal, NoCommand, "The backup is in the recycle bin, as a DeletedSnapshot, until its recovery window ends.";
        Undeleted: Normal, NoCommand, "The backup was returned from the recycle bin.";
        ExpiryHeld: Error, DecideDeletions, "Emptying the recycle bin would leave at least `spec.deletionProtection.threshold` days without a backup, or delete a backup that nothing replaces. Undelete the backups, or run the approval command in the message.";
        HistoryAtRisk: Warning, Run(&[("kubectl holdfast deletions {scope}", "shows how to undelete the backups before they expire")]),
            "A source will lose more than half of its days of history when its backups in the recycle bin expire. If retention pruned them by mistake, correct the policy, and they return.";
        DeletionsPaused: Warning, ResumeDeletions, "The Helm value `deletions.paused` is set, which pauses deletions and maintenance that reclaims space.";
        QuietWindow: Normal, NoCommand, "The operator waits briefly to group this deletion with others.";
        WaitingForDeleteJob: Normal, NoCommand, "The deletion is queued for a later delete Job of this repository.";
        BatchIsolated: Normal, NoCommand, "The deletion waits for its own Job, because the Snapshot has no recorded repository or every delete Job that included it exited without a result.";
        DeletionJobsFailing: Warning, NoCommand, "The event for the first of consecutive delete Jobs that cannot start or connect. The condition of this name has the cause.";
        JobCancelled: Normal, NoCommand, "The delete Job is cancelled before it starts. Its Snapshots are evaluated again.";
        BackOff: Transient, DESCRIBE, "The last attempt failed and is retried. See `status.deletion.lastError` or the repository's `DeletionJobsFailing` condition.";
        InvalidStatus: Error, DESCRIBE, "The Snapshot's status does not identify data that a Job can safely delete. Correct it, or set the `skip-snapshot-cleanup` annotation to remove the Snapshot and keep its data.";
        SharedSnapshot: Normal, NoCommand, "Another Snapshot refers to the same data, which is therefore neither deleted nor pinned. The last Snapshot to be deleted determines the outcome.";
        SnapshotOrphaned: Normal, NoCommand, "The Snapshot was removed without contacting the repository, and its data was kept.";
        NamespaceTerminating: Normal, NoCommand, "The Snapshot's namespace is being deleted, and its data is kept because `spec.onNamespaceDelete` is not Delete.";
        SnapshotRetained: Normal, NoCommand, "The data was kept because the deletion policy is Retain, or a replaced backup had already finished. The next scan rediscovers it.";
        SnapshotRetainedOnScheduleDelete: Warning, NoCommand, "The data was kept because its schedule was deleted and `onScheduleDelete` is Retain, the default.";
        SnapshotRetainedOnPolicyDelete: Warning, NoCommand, "The data was kept because its policy was deleted and `onPolicyDelete` is Retain.";
        PruneCancelled: Warning, NoCommand, "The data was kept because it is pinned, backups that retention meant to keep are missing, or the annotation `delete-now` does not apply to it.";
        DeletedSnapshotsReappeared: Warning, NoCommand, "Deleted backups are in the repository again. Holdfast lists them as discovered and does not delete them.";
    }
    "Restores" {
        RestoreSucceeded: Normal, NoCommand, "All files were restored. `status.notRestored` lists any metadata that could not be restored.";
        NoSnapshot: Normal, NoCommand, "There is no data: a Restore with `onMissingSnapshot: Continue` left its target unchanged, or a deleted Snapshot never completed a backup.";
        SnapshotNotFound: Error, CHOOSE_BACKUP, "No backup matches the source. The Restore waits until `spec.policy.waitTimeout` expires, and then fails.";
        IdentityMismatch: Error, DecideSkippedBackups, "The newest backup of the PVC has another identity or is from another cluster, so the restore waits instead of using older data or none. The message says how to restore that backup, and how to skip it. Neither prunes anything.";
        BackupInDoubt: Error, DecideSkippedBackups, "The newest backup may lack data that the PVC has lost, may be inconsistent, is dated in the future, or is from another run than the backups of the policy's other PVCs. The restore [waits](restores.md#if-the-newest-backup-is-in-doubt) until you choose a backup or approve.";
        SnapshotsInBin: Error, Run(&[("kubectl holdfast undelete {policy}", "gets the backups back")]),
            "The newest backup of the PVC is in the recycle bin, so a restore waits instead of using older data or none. Undelete the backup, or skip it as the message says.";
        IdentityNotAllowed: Error, CHOOSE_BACKUP, "The backup belongs to another namespace. In a ClusterRepository, the hostname identifies the owner.";
        RestoreNotAllowed: Error, DecideRestoreAccess,
            "The source is in another namespace, which does not allow restores into this one. Delete the Restore, unless the owners of that namespace want to share all its backups.";
        RestoreNeedsRoot: Error, Run(&[("kubectl describe {this}", "shows how to allow root, or to name a user")]),
            "Only root can keep the owners of the files or write to the target, so nothing is written. Have an administrator run the command in the message, or name a user who gets all files.";
        TargetNotUsable: Error, NewRestore, "The target already exists, contains data, stores a repository, has the wrong volume mode, has a conflicting file or has too little room. Restore to another PVC, or set the option that the message names.";
        TargetAlreadyBound: Normal, NoCommand, "The PVC that refers to this Restore was already bound, so nothing was written to it.";
        WaitingForConsumer: Normal, NoCommand, "No unbound PVC names the Restore in `spec.dataSourceRef`, or no pod uses a `WaitForFirstConsumer` PVC yet.";
        WaitingForVolume: Transient, CHECK_EVENTS, "The volume is not provisioned or bound yet, or its PVC cannot be created.";
        TargetInUse: Transient, Run(&[("kubectl get pods -n {namespace}", "stop the workload of the pod in the message")]),
            "A pod uses the PVC. A whole volume is restored only while no other pod uses it.";
        ClaimRecreated: Normal, NoCommand, "The PVC was recreated, and the Restore populates it again.";
        MetadataNotRestored: Error, NewPrivilegedRestore, "The files were restored, but some of their metadata could not be set and `ignorePermissionErrors` is false.";
        PopulateHijacked: Error, NewRestore, "A provisioner that ignores `dataSourceRef` bound the PVC to another volume. The PVC does not contain the restored data.";
    }
    "Maintenance and replication" {
        MaintenanceConfigured: Normal, NoCommand, "A Maintenance object exists for this repository.";
        MaintenancePending: Transient, CHECK_REPOSITORY, "The operator will create a Maintenance once the repository is connected and not suspended.";
        MaintenanceDisabled: Warning, inspect_first(&FIND_OTHER_CLIENTS, &EnableMaintenance), "`spec.maintenance.enabled` is false and no Maintenance refers to this repository, so Holdfast never reclaims the space of deleted backups. Set it to true, or create a Maintenance. A read-only repository is never maintained, whatever these settings are.";
        MaintenanceNotConfigured: Warning, inspect_first(&FIND_OTHER_CLIENTS, &EnableMaintenance), "No Maintenance refers to this repository, so the space of deleted backups is never reclaimed. Maintenance is opt-in because the repository format does not record a maintenance owner. If no other cluster or client prunes the repository, set `spec.maintenance.enabled` to true.";
        MaintenanceNamespaceUnresolved: Warning, Edit(This, "correct or remove spec.maintenance.namespace"),
            "`spec.maintenance.namespace` must be the namespace of the Repository. For a ClusterRepository, it must be the operator's namespace or an allowed namespace. Correct or remove the field.";
        MaintenanceApplyFailed: Warning, CHECK_NAMESPACE, "The API server rejected the operator-managed Maintenance. The operator retries.";
        DuplicateMaintenance: Error, RemoveMaintenance, "An older Maintenance targets the same physical repository, and only one is allowed. Delete one of them.";
        MaintainedElsewhere: Normal, NoCommand, "Another client owns maintenance and `ownership.takeoverPolicy` is Never, so Holdfast skips it. Ownership is checked again at each scheduled run.";
        TakeoverRequired: Error, inspect_first(&FIND_OTHER_CLIENTS, &ForceTakeover),
            "Another client owns maintenance, and either has not run it for two weeks or `takeoverPolicy` is PromptCondition. If that client is no longer in use, set `takeoverPolicy` to Force in the repository's `spec.maintenance`, or in your own Maintenance's `spec.ownership`.";
        SourceSnapshotsMissing: Error, DecideReplication, "Replication is stopped, because the source lists fewer than half as many backups as the destination or, with `deleteExtra`, lost backups that Holdfast did not delete. The destination still has them.";
        DeleteExtraSkipped: Warning, NoCommand, "New data was replicated, but nothing was deleted from the destination. The message gives the cause.";
    }
    "Quota" {
        QuotaExceeded: Error, Run(&[("kubectl holdfast quota -n {namespace}", "shows how to free space")]),
            "The namespace's backup quota is used up, so Snapshots wait and BackupJobs are rejected. A Snapshot's message says what makes room.";
        QuotaUnknown: Transient, ReadOperatorLogs, "Running backups or deletions are about to change the usage, the operator is still computing it, or its watches or writes are behind. Retry, and check the operator's log if this persists.";
        LeaderChanged: Normal, NoCommand, "A new leader rejects BackupJobs for one minute, until those that the previous leader admitted are visible.";
        InvalidQuota: Warning, NoCommand, "A backup limit is not a usable quantity, has a wrong key, or is in a scoped ResourceQuota. `kubectl holdfast doctor` also reports a count limit that is lower than what retention will keep. The message names the key and the fix.";
        QuotaUsageOverwritten: Warning, NoCommand, "Another client changed the backup usage in the ResourceQuota, and the operator restored it.";
        InvalidBackupSize: Warning, NoCommand, "The backup driver reported an implausible size, which counts as unknown. Check the driver.";
        InvalidCapabilities: Warning, NoCommand, "A strategy's capabilities annotation cannot be parsed. Correct it.";
        BackupJobNotStarted: Warning, NoCommand, "The BackupJob was deleted before it started, or no controller started it within a day. It no longer counts against the quota.";
        Expired: Normal, NoCommand, "An Artifact was deleted, because its backup passed the driver's deadline or its quota was released a week ago.";
        LedgerIncomplete: Warning, NoCommand, "Artifacts were lost, or the first import was interrupted. Existing Backups are counted again, but data of deleted Backups may not be.";
        BucketVersioningEnabled: Warning, NoCommand, "The bucket keeps old object versions, which listings do not see and the quota does not count.";
    }
    "Findings of kubectl holdfast doctor" {
        OperatorUnavailable: Error, NoCommand, "The operator is not running, so no backup or restore starts and every status may be out of date. If it is installed in another namespace, pass `--operator-namespace`.";
        ScrapeRefused: Warning, NoCommand, "The operator has refused a request for its metrics in the last ten minutes. If it came from your Prometheus, [give it a token](../install.md#set-up-monitoring).";
        AuditWebhookUnreachable: Warning, NoCommand, "Holdfast does not record [who deletes backups](../deletion-protection.md#find-out-who-deleted-a-backup), because the API server does not reach the operator promptly. [Allow the port](../networks.md#allow-holdfasts-connections).";
        DiffersFromKopiur: Warning, NoCommand, "A manifest is valid, but [means something else in Kopiur](kopiur-differences.md).";
        NotReconciled: Error, ReadOperatorLogs, "The operator has not processed this object. Check that the operator is running, that Kopiur is stopped, and the object's events.";
        RollbackUnfinished: Error, NoCommand, "`kubectl holdfast rollback` stopped this workload and has not started it again. Unless that command is still running, run it again.";
        RestoreTestOverdue: Error, NoCommand, "A restore test has no result a day after its scheduled time.";
        RestoreTestOutdated: Warning, NoCommand, "The application has a new image, or a PVC that its restore tests do not cover. Update the test with `kubectl holdfast protect --test`.";
        IgnoreFileNotApplied: Warning, NoCommand, "The PVC has a `.kopiaignore` that excludes nothing, usually because it is not in the volume's root. [Move its rules](../sources.md#exclude-files), or delete it.";
        SnapshotClassUnsuitable: Warning, NoCommand, "The policy's VolumeSnapshotClass makes the driver's own backups, and leaves snapshots behind. Add a class with the [parameter that the driver needs](../sources.md#common-storage).";
        NoSchedule: Warning, NoCommand, "No SnapshotSchedule runs this policy. Create one, or back up manually.";
        CheckFailed: Error, Run(&[("kubectl holdfast doctor {scope}", "")]), "The [notification Job](../notifications.md) cannot read the cluster, or a namespace has too many objects to check.";
    }
}
