//! Chooses the commands that `kubectl holdfast doctor` suggests for a problem.
//!
//! An administrator may paste these commands into a shell, and tenants control spec fields and parts of messages.
//! A command is therefore never copied from a message. Apart from object metadata, which the API server validates,
//! every variable part passes [`word`], or is replaced by an uppercase placeholder.

use std::collections::BTreeMap;

use holdfast_api::names::GROUP;
use holdfast_api::{conditions as c, names};
use holdfast_core::reasons::BackupReason;
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::Finding;
use crate::inventory::Inventory;
use crate::kinds::{Kind, kubectl_argument};
use crate::read::DEPLOYMENT;
use crate::waves::without_commands;

/// Starts the comment of a command that deletes backups or approves their deletion. Such a command is never first.
const DELETES: &str = "DELETES DATA:";

/// An annotation value that differs on every use.
const NOW: &str = "$(date -u +%FT%TZ)";

/// The facts that commands need beyond the object with the problem.
pub struct Fixes<'a> {
    operator_namespace: &'a str,
    /// The specs of policies and repositories, by their kubectl arguments.
    specs: BTreeMap<String, &'a Value>,
}

impl<'a> Fixes<'a> {
    /// Indexes the objects that others refer to.
    pub fn new(inventory: &'a Inventory, operator_namespace: &'a str) -> Self {
        let specs = inventory
            .objects
            .iter()
            .filter(|(kind, _)| kind.name == "SnapshotPolicy" || kind.name.ends_with("Repository"))
            .map(|(kind, object)| (kind.argument(object), &object.data["spec"]))
            .collect();
        Self {
            operator_namespace,
            specs,
        }
    }

    /// Adds at least one command to a finding about `object`.
    pub fn add(&self, mut finding: Finding, kind: &Kind, object: &DynamicObject) -> Finding {
        let problem = Problem {
            fixes: self,
            kind: &kind.name,
            object,
            this: &finding.object,
            namespace: object
                .metadata
                .namespace
                .as_deref()
                .unwrap_or(self.operator_namespace),
            message: &finding.message,
        };
        finding.commands = problem.commands(&finding.reason);
        let repeats_commands = [
            c::MASS_DELETION_HELD,
            c::DELETION_HELD,
            c::STORAGE_AT_RISK,
            "QuotaExceeded",
        ];
        if repeats_commands.contains(&finding.reason.as_str()) {
            finding.message = without_commands(&finding.message).to_owned();
        }
        finding
    }

    fn spec(&self, argument: &str) -> &Value {
        self.specs.get(argument).copied().unwrap_or(&Value::Null)
    }
}

/// The commands that review and resume paused deletions.
pub fn resume_deletions(operator_namespace: &str) -> Vec<String> {
    let note = format!("{DELETES} resumes the pending deletions");
    vec![
        "kubectl holdfast snapshots -A  # pending deletions have the status Deleting".to_owned(),
        helm(operator_namespace, "--set deletions.paused=false", &note),
    ]
}

fn helm(namespace: &str, flags: &str, note: &str) -> String {
    format!("helm upgrade holdfast CHART -n {namespace} --reuse-values {flags}  # {note}")
}

fn edit(object: &str, note: &str) -> String {
    format!("kubectl edit {object}  # {note}")
}

fn patch(object: &str, spec: Value, note: &str) -> String {
    let patch = json!({ "spec": spec });
    format!("kubectl patch {object} --type=merge -p '{patch}'  # {note}")
}

fn annotate(object: &str, key: &str, value: &str, note: &str) -> String {
    format!("kubectl annotate {object} {key}={value} --overwrite  # {note}")
}

/// Returns `text` if a shell reads it as one literal word and kubectl does not read it as a flag.
pub fn word(text: &str) -> Option<&str> {
    let is_plain = text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-.:".contains(c));
    (is_plain && text.starts_with(|c: char| c.is_ascii_alphanumeric())).then_some(text)
}

fn name(field: &Value) -> Option<&str> {
    field.as_str().and_then(word)
}

/// One finding, with the object that reports it.
struct Problem<'a> {
    fixes: &'a Fixes<'a>,
    kind: &'a str,
    object: &'a DynamicObject,
    /// The object as kubectl arguments.
    this: &'a str,
    /// The object's namespace, or the operator's for a cluster-scoped object.
    namespace: &'a str,
    message: &'a str,
}

impl Problem<'_> {
    /// The remedy and, after a failed run, the next step, because failed runs are not retried.
    fn commands(&self, reason: &str) -> Vec<String> {
        let (this, status) = (self.this, &self.object.data["status"]);
        let cause = BackupReason::ALL
            .iter()
            .map(|class| class.as_str())
            .find(|class| reason == "SnapshotFailed" && status["failure"]["kopiaErrorClass"] == *class);
        let mut commands = self
            .remedy(cause.unwrap_or(reason))
            .unwrap_or_else(|| vec![format!("kubectl describe {this}")]);
        let next = match (self.kind, status["phase"].as_str()) {
            ("Snapshot", Some("Failed")) => Some(self.backup()),
            ("Restore", Some("Failed")) => Some(format!(
                "kubectl delete {this}  # clears this error and keeps the PVC"
            )),
            _ => None,
        };
        let next = next.filter(|next| !commands.contains(next));
        commands.extend(next);
        commands
    }

    /// `None` for a reason that this release does not know. Reasons are strings because kinds share them.
    fn remedy(&self, reason: &str) -> Option<Vec<String>> {
        if self.message.starts_with(c::WAITING_FOR_JOB_PREFIX) {
            let (namespace, job) = self.mentioned("Job ");
            return Some(vec![format!(
                "kubectl describe pods -n {namespace} -l batch.kubernetes.io/job-name={job}  # shows why the pod cannot start"
            )]);
        }
        self.decision(reason)
            .or_else(|| self.change(reason).map(|command| vec![command]))
            .or_else(|| self.investigation(reason))
    }

    /// Problems that a user can resolve in several ways. The first command loses no data.
    fn decision(&self, reason: &str) -> Option<Vec<String>> {
        let (this, namespace) = (self.this, self.namespace);
        let (first, last) = match reason {
            c::MASS_DELETION_HELD => (
                format!("kubectl holdfast reject {this}   # keeps the data"),
                Some(format!(
                    "kubectl holdfast approve {this}  # {DELETES} approves the held deletions"
                )),
            ),
            c::MASS_PRUNE_HELD => (
                edit(this, "keeps the data if you raise spec.retention"),
                self.approval(names::ALLOW_MASS_PRUNE, "approves the held prune"),
            ),
            c::JOURNAL_INCOMPLETE => (
                self.scan(),
                self.approval(
                    names::ALLOW_INCOMPLETE_JOURNAL,
                    "retention can then prune the adopted snapshots",
                ),
            ),
            "SourceSnapshotsMissing" => (
                format!("kubectl holdfast suspend {this}  # keeps the copies while you check the source"),
                self.approval(
                    names::ALLOW_MISSING_SNAPSHOTS,
                    "removes the copies from the destination",
                ),
            ),
            "DeletionsPaused" => return Some(resume_deletions(self.fixes.operator_namespace)),
            c::IDENTITY_CHANGE_HELD => (
                edit(
                    this,
                    "keeps the history if you set spec.identity to the existing identity",
                ),
                Some(annotate(
                    this,
                    names::ALLOW_IDENTITY_CHANGE,
                    NOW,
                    "or starts a separate history",
                )),
            ),
            "OtherIdentity" => (
                edit(&self.policy(), "set spec.identity to the identity in the message"),
                Some(annotate(
                    this,
                    names::ALLOW_EMPTY_VOLUME,
                    "true",
                    "or continues with an EMPTY volume",
                )),
            ),
            "PrivilegedMoverNotPermitted" => (
                self.edit_settings("remove the privileges from spec.mover"),
                Some(annotate(
                    &format!("namespace {namespace}"),
                    names::PRIVILEGED_MOVERS,
                    "true",
                    "or allows Jobs to run as root",
                )),
            ),
            "JobNameTaken" | "ProjectedSecretTaken" => {
                let kind = if reason == "JobNameTaken" { "Job" } else { "Secret" };
                let name = self.mentioned(&format!("{kind} ")).1;
                let other = format!("{}/{name} -n {namespace}", kind.to_lowercase());
                (
                    format!("kubectl describe {other}  # check that the {kind} is not needed"),
                    Some(format!("kubectl delete {other}  # {DELETES} removes that {kind}")),
                )
            }
            "DuplicateMaintenance" | "RepositoryNotFound" | "NamespaceNotAllowed"
                if self.kind == "Maintenance" =>
            {
                (
                    format!(
                        "kubectl get maintenances.{GROUP} -A  # each repository needs exactly one, in its own namespace"
                    ),
                    Some(format!("kubectl delete {this}  # keeps all backups")),
                )
            }
            _ => return None,
        };
        Some(std::iter::once(first).chain(last).collect())
    }

    /// Problems that one change to an object or to the Helm release resolves.
    fn change(&self, reason: &str) -> Option<String> {
        let (this, namespace) = (self.this, self.namespace);
        let upgrade = |flags: &str, note: &str| helm(self.fixes.operator_namespace, flags, note);
        let secret = |reference: &Value| {
            format!(
                "secret {} -n {}",
                name(&reference["name"]).unwrap_or("NAME"),
                name(&reference["namespace"]).unwrap_or(namespace)
            )
        };
        Some(match reason {
            "Suspended" if self.kind == "BackupStore" => {
                patch(this, json!({ "suspend": false }), "resumes listings")
            }
            "Suspended" => format!("kubectl holdfast resume {this}"),
            "PolicySuspended" => format!("kubectl holdfast resume {}", self.policy()),
            "RepositorySuspended" => format!("kubectl holdfast resume {}", self.repository()),
            "QuotaReleaseHeld" => format!("kubectl holdfast quota approve {}", self.object.name_any()),
            c::ADOPTION_HELD => self.scan(),

            // The spec of a Snapshot is not edited; a new backup replaces the object.
            "InvalidSpec" if self.kind == "Snapshot" => self.backup(),
            "NoPolicy"
            | "SourceNotInPolicy"
            | "RecreatedAfterPrune"
            | c::VANISHED
            | c::KOPIA_RETENTION_ENABLED => self.backup(),
            "InvalidSpec" if self.kind == "Restore" => self.restore(false),
            "TargetExists" | "TargetNotEmpty" | "TargetIsRepository" | "TargetNotFound"
            | "PopulateHijacked" => self.restore(false),
            "MetadataNotRestored" => self.restore(true),

            "MissingCredentialsSecret" | "MissingCredentialsKey" | "SecretUnusable" => {
                let (namespace, name) = self.mentioned("Secret ");
                if self.message.contains(c::SECRET_FORBIDDEN_PHRASE) {
                    let entry = format!(r#"{{"namespace":"{namespace}","names":["{name}"]}}"#);
                    upgrade(
                        &format!("--set-json 'rbac.secrets=[ENTRIES,{entry}]'"),
                        "ENTRIES are the current entries, from helm get values",
                    )
                } else if self.message.contains(c::SECRET_MISSING_PHRASE) {
                    format!(
                        "kubectl create secret generic {name} -n {namespace} --from-env-file=FILE  # FILE has a KEY=VALUE line for each key"
                    )
                } else if self.message.contains(c::SECRET_KEY_PHRASE) {
                    edit(
                        &format!("secret {name} -n {namespace}"),
                        "set the key under stringData",
                    )
                } else {
                    // The API server failed a read, or rejected the copy of the credentials.
                    self.operator_logs()
                }
            }
            "InvalidPassword" => edit(
                &secret(&self.repository_spec()["encryption"]["passwordSecretRef"]),
                "correct the password",
            ),
            "CredentialsRefused" => edit(
                &secret(&self.repository_spec()["backend"]["s3"]["auth"]["secretRef"]),
                "correct the keys, or else the bucket permissions",
            ),
            "MissingCaBundle" => {
                let (namespace, name) = self.mentioned("ConfigMap ");
                let key = &self.repository_spec()["backend"]["s3"]["tls"]["caBundleRef"]["key"];
                let key = key.as_str().and_then(word).unwrap_or("KEY");
                format!("kubectl create configmap {name} -n {namespace} --from-file={key}=FILE")
            }

            "CopyMethodUnsupported" => patch(
                &self.policy(),
                json!({ "copyMethod": "Direct" }),
                "reads the live volume",
            ),
            "MaintenanceDisabled" | "MaintenanceNotConfigured" => patch(
                this,
                json!({ "maintenance": { "enabled": true } }),
                "only if no other client maintains the repository",
            ),
            "TakeoverRequired" => patch(
                this,
                json!({ "ownership": { "takeoverPolicy": "Force" } }),
                "only if the other client no longer exists",
            ),
            c::STORAGE_AT_RISK => patch(
                &format!("pv {}", self.value_after("kubectl patch pv ").unwrap_or("NAME")),
                json!({ "persistentVolumeReclaimPolicy": "Retain" }),
                "keeps the volume",
            ),

            "HooksDisabled" => upgrade(
                "--set features.hooks.enabled=true",
                "lets policies run commands in pods, see also features.hooks.namespaces",
            ),
            "FeatureDisabled" => upgrade("--set features.kopiaUi.enabled=true", "allows the web UI"),
            "CredentialProjectionNotAllowed" if self.message.contains(c::PROJECTION_HELM_VALUE) => upgrade(
                &format!("--set {}=true", c::PROJECTION_HELM_VALUE),
                "lets the operator copy repository credentials to tenants",
            ),
            "InvalidWork"
            | "UnexpectedResult"
            | "Unknown"
            | "BlockedOnUnreadableRun"
            | "UnknownConcurrencyPolicy" => upgrade(
                "--version VERSION",
                "run the same, current version of both images",
            ),

            "InvalidSpec" | "InvalidSchedule" | "BadSpec" => edit(this, "correct the field in the message"),
            c::PARAMETERS_REJECTED => edit(this, "correct spec.parameters"),
            c::ADOPTION_CONFLICT => edit(this, "set spec.adoption to Ignore on all but one policy"),
            c::FANOUT_CAPPED | "FanoutTooLarge" => edit(this, "narrow spec.policySelector"),
            c::TIMEZONE_DEFAULT_AMBIGUOUS => edit(this, "set spec.schedule.timezone"),
            c::SERVER_UNPROTECTED | "VolumeNotShared" | "NameTaken" => {
                edit(this, "correct or remove spec.server")
            }
            "TooManyIndexBlobs" => edit(this, "enable spec.maintenance, or schedule it more often"),
            "MaintenanceNamespaceUnresolved" => edit(this, "correct or remove spec.maintenance.namespace"),

            "PolicyInvalid" => edit(&self.policy(), "correct the field in the message"),
            "IdentityInvalid" | "IdentityConflict" => edit(&self.policy(), "change spec.identity"),
            "SourcePvcMissing" => edit(&self.policy(), "correct spec.sources, unless you create the PVC"),
            "StagedClassMismatch" => edit(&self.policy(), "correct spec.staging.storageClassName"),
            "StagingTimedOut" => edit(&self.policy(), "raise spec.staging.timeout"),
            "HookFailed" => edit(&self.policy(), "correct the command or timeout in spec.hooks"),
            "SourcePodNotFound"
            | "SecurityContextNotInherited"
            | "SourceUnreadable"
            | "SnapshotIncompleteUnreadableEntries" => {
                self.edit_settings("set spec.mover.securityContext.runAsUser")
            }
            "JobResultMissing" => {
                self.edit_settings("raise spec.mover.resources if the pod ran out of memory")
            }

            "NamespaceNotAllowed" if self.uses_cluster_repository() => edit(
                &self.repository(),
                &format!("add {namespace} to spec.allowedNamespaces, only if that namespace is trusted"),
            ),
            "NamespaceNotAllowed" | "RepositoryNotFound" => {
                self.edit_settings("refer to an existing repository that this namespace may use")
            }
            "CredentialProjectionNotAllowed" if self.message.contains(c::PROJECTION_ALLOWED_FIELD) => edit(
                &self.repository(),
                &format!("set {}", c::PROJECTION_ALLOWED_FIELD),
            ),
            "RepositoryReadOnly" => edit(
                &self.repository(),
                "set spec.mode to ReadWrite to allow backups and deletions",
            ),
            "MissingRepositoryClaim" => edit(
                &self.repository(),
                "correct spec.backend, unless you create the PVC",
            ),
            "RepositoryNotInitialized" => edit(
                &self.repository(),
                "correct spec.engine or spec.backend, or set spec.create.enabled for a new repository",
            ),
            "RepositoryReplaced" => edit(
                &self.repository(),
                "point spec.backend at the original repository",
            ),
            _ => return None,
        })
    }

    /// Problems whose cause is in another object or outside the cluster.
    fn investigation(&self, reason: &str) -> Option<Vec<String>> {
        let (this, namespace) = (self.this, self.namespace);
        let logs = format!("kubectl holdfast logs {this}");
        let command = match reason {
            c::DELETION_HELD | c::DELETION_BLOCKED | c::STATUS_LOST => format!("kubectl holdfast why {this}"),
            "SnapshotFailed" | "OperationFailed" | "RestoreFailed" | "PinJobFailed" => logs,
            "SnapshotsDamaged" | "VerificationFailed" | "ReplicationFailed" | "MaintenanceFailed"
            | "SourceDamaged" => {
                let retry = annotate(this, names::RUN_REQUESTED, NOW, "runs again");
                return Some(vec![logs, retry]);
            }
            "BackendUnreachable"
            | "BootstrapDeadlineExceeded"
            | "ProbeDeadlineExceeded"
            | "BootstrapJobFailed" => {
                let repository = self.repository();
                return Some(vec![
                    format!("kubectl holdfast logs {repository}"),
                    edit(&repository, "correct spec.backend, unless the storage is down"),
                ]);
            }
            "BackupFailed" | "BackupsOverdue" => {
                return Some(vec![
                    format!("kubectl holdfast logs {}", self.policy()),
                    self.backup(),
                ]);
            }
            c::DELETION_JOBS_FAILING => format!(
                "kubectl describe jobs -A -l {}={}  # shows why the delete Jobs fail",
                names::OP_LABEL,
                names::OP_DELETE_BATCH
            ),
            "NotReconciled" | "ListingFailed" | "QuotaUnknown" => self.operator_logs(),
            "QuotaExceeded" => format!("kubectl holdfast quota -n {namespace}  # shows how to free space"),
            "JobRefused"
            | "JobNamespaceUnavailable"
            | "SnapshotCreationRejected"
            | "StagingBlocked"
            | "CredentialProjectionNotAllowed"
            | "MaintenanceApplyFailed"
            | "Rejected" => {
                format!(
                    "kubectl describe namespace {namespace}  # shows its state, quotas and Pod Security level"
                )
            }
            "PodStartupDeadlineExceeded" | "WaitingForVolume" | "Starting" => {
                format!(
                    "kubectl events -n {namespace} --types=Warning  # shows why a pod or volume is not ready"
                )
            }
            "RepositoryNotReady" | "MaintenancePending" => {
                format!(
                    "kubectl describe {}  # fix the repository first",
                    self.repository()
                )
            }
            c::SHARED_REPOSITORY | "MaintenanceOverlaps" => edit(
                this,
                "if unintended, give each repository its own location in spec.backend",
            ),
            "PolicyNotFound" | "PolicyDeleting" | "PolicyNotReady" => {
                format!(
                    "kubectl get snapshotpolicies.{GROUP} -n {namespace}  # create or fix the policy first"
                )
            }
            "SnapshotNotFound" | "SnapshotMissing" | "AmbiguousIdentity" | "IdentityNotAllowed" => {
                let list = format!("kubectl holdfast snapshots -n {namespace}  # choose an existing backup");
                let restore = format!("kubectl holdfast restore snapshot/NAME --to NEW-PVC -n {namespace}");
                return Some(vec![list, restore]);
            }
            "PreviousRunPending" | "ReplacementHeld" | "WaitingForHooks" => {
                format!("kubectl holdfast snapshots -n {namespace}  # fix the unfinished backup first")
            }
            c::SOURCE_SHRANK => format!("kubectl holdfast ls {this}  # check that no files were lost"),
            _ => return None,
        };
        Some(vec![command])
    }

    fn backup(&self) -> String {
        format!("kubectl holdfast backup {}  # takes a new backup", self.policy())
    }

    /// The command that restores the same source into a new PVC.
    fn restore(&self, privileged: bool) -> String {
        let source = name(&self.object.data["spec"]["source"]["snapshotRef"]["name"]).map_or_else(
            || self.policy(),
            |name| format!("snapshot/{name} -n {}", self.namespace),
        );
        let flag = if privileged { " --privileged" } else { "" };
        format!("kubectl holdfast restore {source}{flag} --to NEW-PVC  # restores into a new PVC")
    }

    fn operator_logs(&self) -> String {
        let namespace = self.fixes.operator_namespace;
        format!("kubectl logs deployment/{DEPLOYMENT} -n {namespace} --tail=100")
    }

    fn scan(&self) -> String {
        annotate(
            &self.repository(),
            names::SCAN_REQUESTED_AT,
            NOW,
            "scans the repository again",
        )
    }

    /// The command that sets `annotation` to the value in the message, if the message offers an approval.
    fn approval(&self, annotation: &str, effect: &str) -> Option<String> {
        let value = self.value_after(&format!("{annotation}="))?;
        Some(annotate(
            self.this,
            annotation,
            value,
            &format!("{DELETES} {effect}"),
        ))
    }

    /// The word after the last `prefix`. The last match is used because tenant text can appear earlier in the
    /// message.
    fn value_after(&self, prefix: &str) -> Option<&str> {
        word(
            self.message
                .rsplit_once(prefix)?
                .1
                .split(' ')
                .next()?
                .trim_matches('"'),
        )
    }

    /// The first `namespace/name` that follows `prefix` in the message.
    fn mentioned(&self, prefix: &str) -> (&str, &str) {
        let found = self.message.split(prefix).skip(1).find_map(|rest| {
            let (namespace, name) = rest
                .split(' ')
                .next()?
                .trim_end_matches([':', '.'])
                .split_once('/')?;
            word(namespace).zip(word(name))
        });
        found.unwrap_or((self.namespace, "NAME"))
    }

    /// The SnapshotPolicy of the reported object, as `kind.group/name -n namespace`.
    fn policy(&self) -> String {
        if self.kind == "SnapshotPolicy" {
            return self.this.to_owned();
        }
        let spec = &self.object.data["spec"];
        let policy = name(&spec["policyRef"]["name"]).or(name(&spec["source"]["fromPolicy"]["name"]));
        let namespace = self.object.metadata.namespace.as_deref().unwrap_or("NAMESPACE");
        kubectl_argument("SnapshotPolicy", GROUP, policy.unwrap_or("NAME"), Some(namespace))
    }

    /// Edits the spec that configures the object's Jobs. Only a populator's Restore is mutable.
    fn edit_settings(&self, note: &str) -> String {
        match self.kind {
            "Snapshot" => edit(&self.policy(), note),
            "Restore" if self.object.data["spec"]["target"]["populator"].is_null() => {
                format!(
                    "kubectl get {} -o yaml  # copy this to a new Restore, and {note}",
                    self.this
                )
            }
            _ => edit(self.this, note),
        }
    }

    /// The repository of the reported object, as `kind.group/name -n namespace`. A ClusterRepository has no `-n`.
    fn repository(&self) -> String {
        if self.kind.ends_with("Repository") {
            return self.this.to_owned();
        }
        let repository = name(&self.repository_ref()["name"]).unwrap_or("NAME");
        if self.uses_cluster_repository() {
            kubectl_argument("ClusterRepository", GROUP, repository, None)
        } else {
            kubectl_argument("Repository", GROUP, repository, Some(self.namespace))
        }
    }

    fn repository_spec(&self) -> &Value {
        self.fixes.spec(&self.repository())
    }

    /// Whether the object is or uses a ClusterRepository.
    fn uses_cluster_repository(&self) -> bool {
        self.kind == "ClusterRepository" || self.repository_ref()["kind"] == "ClusterRepository"
    }

    /// Returns the repository reference in the object's status or spec, falling back to its SnapshotPolicy. Returns
    /// JSON null if there is none.
    fn repository_ref(&self) -> &Value {
        let data = &self.object.data;
        let references = [
            &data["status"]["resolved"]["repository"],
            &data["spec"]["repository"],
            &data["spec"]["sourceRef"],
            &self.fixes.spec(&self.policy())["repository"],
        ];
        references
            .into_iter()
            .find(|r| r.is_object())
            .unwrap_or(&Value::Null)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_core::reasons::{PolicyReason, RepositoryReason, ScheduleState};
    use holdfast_core::schedule::ScheduleWait;
    use holdfast_core::{maintenance, restore};
    use holdfast_quota_core::reasons::StoreReason;

    use super::*;
    use crate::doctor::Severity;
    use crate::doctor::checks::IN_PROGRESS;

    /// Condition types that `doctor` reports as reasons, and reasons that have no enum.
    const UNTYPED: &str = "MassDeletionHeld MassPruneHeld IdentityChangeHeld AdoptionHeld AdoptionConflict \
        DeletionHeld DeletionBlocked DeletionJobsFailing JournalIncomplete Vanished StatusLost ParametersRejected \
        FanoutCapped StorageAtRisk SharedRepository KopiaRetentionEnabled ServerUnprotected SourceShrank \
        TimezoneDefaultAmbiguous SourceSnapshotsMissing SourceDamaged ReplicationFailed SnapshotsDamaged \
        VerificationFailed PinJobFailed TooManyIndexBlobs FeatureDisabled VolumeNotShared NotReconciled";

    /// Reasons of healthy objects.
    const HEALTHY: &str = "Connected PolicyReady Scheduled SnapshotCreated Listed RestoreSucceeded NoSnapshot \
        TargetAlreadyBound MaintainedElsewhere MaintenanceRunning VerificationScanDue MaintenanceConfigured";

    /// Every reason of a problem, with a kind that reports it.
    fn problems() -> Vec<(&'static str, &'static str)> {
        let mut all = Vec::from_iter(UNTYPED.split(' ').map(|reason| ("SnapshotPolicy", reason)));
        all.extend(BackupReason::ALL.iter().map(|r| ("Snapshot", r.as_str())));
        all.extend(PolicyReason::ALL.iter().map(|r| ("SnapshotPolicy", r.as_str())));
        all.extend(
            ScheduleState::ALL
                .iter()
                .map(|r| ("SnapshotSchedule", r.as_str())),
        );
        all.extend(ScheduleWait::ALL.iter().map(|r| ("SnapshotSchedule", r.as_str())));
        all.extend(RepositoryReason::ALL.iter().map(|r| ("Repository", r.as_str())));
        all.extend(
            maintenance::managed::Reason::ALL
                .iter()
                .map(|r| ("Repository", r.as_str())),
        );
        all.extend(
            maintenance::Reason::ALL
                .iter()
                .map(|r| ("Maintenance", r.as_str())),
        );
        all.extend(restore::Reason::ALL.iter().map(|r| ("Restore", r.as_str())));
        all.extend(StoreReason::ALL.iter().map(|r| ("BackupStore", r.as_str())));
        all.retain(|(_, reason)| !IN_PROGRESS.contains(reason) && !HEALTHY.split(' ').any(|r| r == *reason));
        all
    }

    /// The commands for object `x`, next to policy `app` and its Repository `vault`.
    fn commands(kind: &str, reason: &str, message: &str, spec: Value, status: Value) -> Vec<String> {
        let mut inventory = Inventory::default();
        inventory.insert(kind, "x", 1, spec, status);
        let policy = json!({ "repository": { "name": "vault" } });
        inventory.insert("SnapshotPolicy", "app", 1, policy, json!({}));
        let repository = json!({ "encryption": { "passwordSecretRef": { "name": "password" } } });
        inventory.insert("Repository", "vault", 1, repository, json!({}));
        let (kind, object) = &inventory.objects[0];
        let finding = Finding::new(Severity::Error, &kind.argument(object), reason, message);
        Fixes::new(&inventory, "ops").add(finding, kind, object).commands
    }

    #[test]
    fn every_reason_has_a_specific_command_that_deletes_no_data() {
        for (kind, reason) in problems() {
            let found = commands(kind, reason, "", json!({}), json!({}));
            let group = &Kind::named(kind).unwrap().resource.group;
            let fallback = format!("kubectl describe {}.{group}/x -n shop", kind.to_lowercase());
            assert_ne!(found[0], fallback, "{kind} {reason}");
            assert!(!found[0].contains(DELETES), "{kind} {reason}: {found:?}");
        }
    }

    #[test]
    fn quota_command_is_not_repeated_in_the_message() {
        let mut inventory = Inventory::default();
        inventory.insert("Snapshot", "x", 1, json!({}), json!({}));
        let (kind, object) = &inventory.objects[0];
        let message = "Raise the limit. For details: kubectl holdfast quota -n shop";
        let finding = Finding::new(Severity::Error, &kind.argument(object), "QuotaExceeded", message);
        let found = Fixes::new(&inventory, "ops").add(finding, kind, object);
        assert_eq!(found.message, "Raise the limit.");
        assert!(
            found.commands[0].starts_with("kubectl holdfast quota -n shop"),
            "{found:?}"
        );
    }

    #[test]
    fn approvals_are_rebuilt_marked_and_never_first() {
        for (reason, key) in [
            (c::MASS_PRUNE_HELD, names::ALLOW_MASS_PRUNE),
            (c::JOURNAL_INCOMPLETE, names::ALLOW_INCOMPLETE_JOURNAL),
            ("SourceSnapshotsMissing", names::ALLOW_MISSING_SNAPSHOTS),
        ] {
            let message =
                format!("Path {key}=forged . Run: kubectl annotate other {key}=\"12:ab\" --overwrite.");
            let found = commands("Repository", reason, &message, json!({}), json!({}));
            let expected =
                format!("kubectl annotate repository.{GROUP}/x -n shop {key}=12:ab --overwrite  # {DELETES}");
            assert!(found.len() == 2 && found[1].starts_with(&expected), "{found:?}");
        }
        let found = commands("Repository", c::MASS_DELETION_HELD, "", json!({}), json!({}));
        assert!(
            found[1].contains(" approve ") && found[1].contains(DELETES),
            "{found:?}"
        );
    }

    #[test]
    fn untrusted_text_never_reaches_a_command() {
        for text in [
            "a;evil", "$(evil)", "`evil`", "a'evil", "a\"evil", "a\nevil", "a|evil", "--evil",
        ] {
            let reference = json!({ "name": text, "namespace": text, "key": text });
            let spec = json!({
                "policyRef": reference, "repository": reference,
                "source": { "fromPolicy": reference, "snapshotRef": reference },
                "encryption": { "passwordSecretRef": reference },
                "backend": { "s3": { "auth": { "secretRef": reference }, "tls": { "caBundleRef": reference } } },
            });
            let message = format!(
                "Job shop/{text} Secret {text}/a ConfigMap shop/{text} kubectl patch pv {text} {}={text} {}={text} --overwrite",
                names::ALLOW_MASS_PRUNE,
                names::ALLOW_MISSING_SNAPSHOTS
            );
            for (kind, reason) in problems() {
                for message in [message.clone(), format!("Waiting for {message}")] {
                    let found = commands(kind, reason, &message, spec.clone(), json!({ "phase": "Failed" }));
                    assert!(!found.concat().contains("evil"), "{kind} {reason}: {found:?}");
                }
            }
        }
    }

    #[test]
    fn excluded_namespace_is_fixed_on_the_cluster_repository() {
        let spec = json!({ "repository": { "kind": "ClusterRepository", "name": "shared" } });
        let found = commands("SnapshotPolicy", "NamespaceNotAllowed", "", spec, json!({}));
        let expected = format!("kubectl edit clusterrepository.{GROUP}/shared  # add shop ");
        assert!(found[0].starts_with(&expected), "{found:?}");
    }

    #[test]
    fn commands_name_the_object_to_change() {
        let spec = json!({ "policyRef": { "name": "app" } });
        for (reason, message, expected) in [
            (
                "RepositoryReadOnly",
                "",
                "kubectl edit repository.kopiur.home-operations.com/vault -n shop ",
            ),
            (
                "SourcePvcMissing",
                "",
                "kubectl edit snapshotpolicy.kopiur.home-operations.com/app -n shop ",
            ),
            ("HooksDisabled", "", "helm upgrade holdfast CHART -n ops "),
            (
                "MissingCredentialsSecret",
                "Secret ops/keys does not exist. Create it with A.",
                "kubectl create secret generic keys -n ops ",
            ),
            (
                "MissingCredentialsKey",
                "Secret shop/keys has no valid value for key A.",
                "kubectl edit secret keys -n shop ",
            ),
            (
                "MissingCredentialsSecret",
                "The operator may not read Secret shop/keys: forbidden.",
                "helm upgrade holdfast CHART -n ops --reuse-values --set-json \
                 'rbac.secrets=[ENTRIES,{\"namespace\":\"shop\",\"names\":[\"keys\"]}]' ",
            ),
            (
                "SecretUnusable",
                "Secret shop/keys cannot be read: connection refused",
                "kubectl logs deployment/",
            ),
            (
                "Running",
                "Waiting for Job shop/x-1: Unschedulable.",
                "kubectl describe pods -n shop -l batch.kubernetes.io/job-name=x-1 ",
            ),
        ] {
            let found = commands("Snapshot", reason, message, spec.clone(), json!({}));
            assert!(found[0].starts_with(expected), "{reason}: {found:?}");
        }
        let failed = json!({ "phase": "Failed", "failure": { "kopiaErrorClass": "InvalidPassword" } });
        assert_eq!(
            commands("Snapshot", "SnapshotFailed", "", spec, failed),
            [
                "kubectl edit secret password -n shop  # correct the password",
                "kubectl holdfast backup snapshotpolicy.kopiur.home-operations.com/app -n shop  # takes a new backup"
            ]
        );
    }
}
