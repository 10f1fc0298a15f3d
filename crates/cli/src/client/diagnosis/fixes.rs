//! Chooses the commands that `kubectl holdfast doctor` suggests for a problem.
//!
//! An administrator may paste these commands into a shell, and tenants control spec fields and parts of messages.
//! The commands therefore never contain text from a message. Apart from object metadata, which the API server
//! validates, every variable part passes [`word`], or is replaced by an uppercase placeholder.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::approval::{Approval, NOW};
use holdfast_api::names::GROUP;
use holdfast_api::{conditions as c, names};
use holdfast_core::reasons::{Reason, Remedy, Target};
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use serde_json::Value;

use super::Finding;
use crate::client::MANAGER;
use crate::client::inventory::Inventory;
use crate::client::kinds::{Kind, kubectl_argument};
use crate::client::operator::DEPLOYMENT;
use crate::client::text::word;

/// Starts the comment of a command that deletes backups or approves their deletion. Such a command is never first.
pub const DELETES: &str = "DELETES DATA:";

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

    /// Adds at least one command to a finding about `object`. `reason` is `None` if this version does not know it.
    pub fn add(
        &self,
        mut finding: Finding,
        reason: Option<Reason>,
        kind: &Kind,
        object: &DynamicObject,
    ) -> Finding {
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
        };
        // These conditions use the reasons of other Jobs, but have their own diagnostics.
        finding.commands = if finding.reason == c::DELETION_BLOCKED {
            vec![format!(
                "kubectl describe {}  # shows the last error and the events",
                finding.object
            )]
        } else if finding.reason == c::DELETION_JOBS_FAILING {
            let label = names::OP_LABEL;
            let value = names::OP_DELETE_BATCH;
            vec![format!(
                "kubectl describe jobs -A -l {label}={value}  # shows why the delete Jobs fail"
            )]
        } else {
            problem.commands(reason)
        };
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

/// The command that requests a scan of `repository`, which is given as kubectl arguments.
pub fn scan(repository: &str) -> String {
    annotate(
        repository,
        names::SCAN_REQUESTED_AT,
        NOW,
        "scans the repository again",
    )
}

/// The command that shows the operator's log.
pub fn operator_logs(namespace: &str) -> String {
    format!("kubectl logs deployment/{DEPLOYMENT} -n {namespace} --tail=100")
}

fn helm(namespace: &str, flags: &str, note: &str) -> String {
    format!("helm upgrade holdfast CHART -n {namespace} --reuse-values {flags}  # {note}")
}

fn edit(object: &str, note: &str) -> String {
    format!("kubectl edit {object}  # {note}")
}

fn patch(object: &str, spec: &str, note: &str) -> String {
    format!(r#"kubectl patch {object} --type=merge -p '{{"spec":{spec}}}'  # {note}"#)
}

/// Collects the fields such as `secretRef` and `passwordSecretRef`, at any depth.
fn secret_references<'a>(spec: &'a Value, found: &mut Vec<&'a Value>) {
    for (key, value) in spec.as_object().into_iter().flatten() {
        if key == "secretRef" || key.ends_with("SecretRef") {
            found.push(value);
        } else {
            secret_references(value, found);
        }
    }
}

fn annotate(object: &str, key: &str, value: &str, note: &str) -> String {
    format!("kubectl annotate {object} {key}={value} --overwrite --field-manager={MANAGER}  # {note}")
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
}

impl Problem<'_> {
    /// The remedy and, after a failed run, the next step, because failed runs are not retried.
    fn commands(&self, reason: Option<Reason>) -> Vec<String> {
        let this = self.this;
        let status = &self.object.data["status"];
        let class = status["failure"]["kopiaErrorClass"]
            .as_str()
            .and_then(Reason::parse);
        let cause = class
            .filter(|_| reason == Some(Reason::SnapshotFailed))
            .or(reason);
        let mut commands = self.remedy(cause.map_or(Remedy::NoCommand, Reason::remedy));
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

    /// The commands of a remedy. If a user can resolve the problem in several ways, the first command loses no data.
    fn remedy(&self, remedy: Remedy) -> Vec<String> {
        let this = self.this;
        let namespace = self.namespace;
        let upgrade = |flags: &str, note: &str| helm(self.fixes.operator_namespace, flags, note);
        let grant = |approval: Approval, prefix: &str| {
            format!(
                "kubectl holdfast approve {this}  # {prefix} {}",
                approval.effect()
            )
        };
        match remedy {
            Remedy::NoCommand => vec![format!("kubectl describe {this}")],
            Remedy::Edit(target, note) => vec![self.edit(target, note)],
            Remedy::Patch(target, spec, note) => vec![patch(&self.target(target), spec, note)],
            Remedy::Run(templates) => templates.iter().map(|template| self.fill(template)).collect(),
            Remedy::FixSpec => vec![match self.kind {
                "Snapshot" => self.backup(),
                "Restore" => self.restore(false),
                _ => edit(this, "correct the field in the message"),
            }],
            Remedy::Resume => vec![self.resume()],
            Remedy::NewBackup => vec![self.backup()],
            Remedy::NewRestore => vec![self.restore(false)],
            Remedy::NewPrivilegedRestore => vec![self.restore(true)],
            Remedy::ReadLogs => match self.kind {
                "BackupStore" => vec![operator_logs(self.fixes.operator_namespace)],
                "Snapshot" => vec![format!("kubectl holdfast logs {this}")],
                "Restore" => vec![format!("kubectl describe {this}")],
                "SnapshotPolicy" => vec![format!("kubectl holdfast logs {this}"), format!("kubectl holdfast verify {this}  # runs again")],
                _ => vec![format!("kubectl holdfast logs {this}"), annotate(this, names::RUN_REQUESTED, NOW, "runs again")],
            },
            Remedy::ReadOperatorLogs => vec![operator_logs(self.fixes.operator_namespace)],
            Remedy::Scan => vec![scan(&self.repository())],
            Remedy::CreateSecret => self.for_each_secret(|name, namespace| {
                format!("kubectl create secret generic {name} -n {namespace} --from-env-file=FILE  # FILE has a KEY=VALUE line for each key")
            }),
            Remedy::AddSecretKey => self.for_each_secret(|name, namespace| {
                edit(&format!("secret {name} -n {namespace}"), "set the key under stringData")
            }),
            Remedy::AllowSecret => self.for_each_secret(|name, namespace| {
                let entry = format!(r#"{{"namespace":"{namespace}","names":["{name}"]}}"#);
                upgrade(&format!("--set-json 'rbac.secrets=[ENTRIES,{entry}]'"), "ENTRIES are the current entries, from helm get values")
            }),
            Remedy::ReplacePassword => vec![self.replace_password()],
            Remedy::EditCredentials => vec![self.edit_credentials()],
            Remedy::CreateCaBundle => {
                let reference = &self.repository_spec()["backend"]["s3"]["tls"]["caBundleRef"];
                let key = name(&reference["key"]).unwrap_or("KEY");
                let map = name(&reference["configMapName"]).unwrap_or("NAME");
                vec![format!("kubectl create configmap {map} -n {namespace} --from-file={key}=FILE")]
            }
            Remedy::AllowProjection if !self.uses_cluster_repository() => {
                vec![self.edit(Target::JobSettings, "remove spec.credentialProjection")]
            }
            Remedy::AllowProjection => {
                let is_allowed = self.repository_spec()["credentialProjection"]["allowed"] == true;
                let allow = (!is_allowed).then(|| edit(&self.repository(), "set spec.credentialProjection.allowed"));
                let enable = upgrade("--set features.credentialProjection.enabled=true", "only if the message names this value");
                allow.into_iter().chain([enable]).collect()
            }
            Remedy::EnableFeature if self.repository_spec()["execution"]["mode"] == "Central" && self.kind == "ClusterRepository" => {
                vec![upgrade("--set features.centralMovers.enabled=true", "or the value that the message names")]
            }
            Remedy::EnableFeature if self.kind == "Snapshot" => vec![upgrade(
                "--set features.hooks.enabled=true",
                "lets policies run commands in pods, see also features.hooks.namespaces",
            )],
            Remedy::EnableFeature => vec![upgrade("--set features.kopiaUi.enabled=true", "allows the web UI")],
            Remedy::Upgrade => vec![upgrade("--version VERSION", "run the same, current version of both images")],
            Remedy::RetainVolume => {
                let pvc = &self.repository_spec()["backend"]["filesystem"]["volume"]["pvc"]["name"];
                let pvc = name(pvc).unwrap_or("NAME");
                let volume = format!("pv $(kubectl get pvc {pvc} -n {namespace} -o jsonpath={{.spec.volumeName}})");
                vec![patch(&volume, r#"{"persistentVolumeReclaimPolicy":"Retain"}"#, "keeps the volume")]
            }
            Remedy::FreeName => vec![
                format!("kubectl describe KIND/NAME -n {namespace}  # check that the object in the message is not needed"),
                format!("kubectl delete KIND/NAME -n {namespace}  # {DELETES} removes that object"),
            ],
            Remedy::FixRepositoryRef if self.kind != "Maintenance" => {
                vec![if self.uses_cluster_repository() && !self.repository_spec().is_null() {
                    let note = format!("add {namespace} to spec.allowedNamespaces, only if that namespace is trusted");
                    edit(&self.repository(), &note)
                } else {
                    self.edit(Target::JobSettings, "refer to an existing repository that this namespace may use")
                }]
            }
            Remedy::FixRepositoryRef | Remedy::RemoveMaintenance => vec![
                format!("kubectl get maintenances.{GROUP} -A  # each repository needs exactly one, in its own namespace"),
                format!("kubectl delete {this}  # keeps all backups"),
            ],
            Remedy::DecidePrivileges => vec![
                self.edit(Target::JobSettings, "remove the privileges from spec.mover"),
                annotate(&format!("namespace {namespace}"), names::PRIVILEGED_MOVERS, "true", "or allows Jobs to run as root"),
            ],
            Remedy::DecideIdentity => vec![
                edit(this, "keeps the history if you set spec.identity to the existing identity"),
                grant(Approval::IdentityChange, "or"),
            ],
            Remedy::DecideEmptyRestore => vec![
                edit(&self.policy(), "set spec.identity to the identity in the message"),
                grant(Approval::EmptyRestore, "or"),
            ],
            Remedy::DecideDeletions => vec![
                format!("kubectl holdfast undelete {this}  # gets the held snapshots back. After a retention edit, correct the policy first"),
                format!("kubectl holdfast approve {this}  # {DELETES} approves the held deletions"),
            ],
            Remedy::DecideJournal => vec![
                scan(&self.repository()),
                grant(Approval::IncompleteJournal, DELETES),
            ],
            Remedy::DecideReplication => vec![
                format!("kubectl holdfast suspend {this}  # keeps the copies while you check the source"),
                grant(Approval::DestinationDeletion, DELETES),
            ],
            Remedy::ResumeDeletions => resume_deletions(self.fixes.operator_namespace),
        }
    }

    /// An immutable Secret cannot be edited, so the command patches a local copy and recreates the Secret from it.
    fn replace_password(&self) -> String {
        let reference = &self.repository_spec()["encryption"]["passwordSecretRef"];
        let namespace = name(&reference["namespace"]).unwrap_or(self.namespace);
        let secret = name(&reference["name"]).unwrap_or("NAME");
        let key = reference["key"].as_str().unwrap_or(names::PASSWORD_KEY);
        let key = word(key).unwrap_or("KEY");
        format!(
            "kubectl create secret generic {secret} --from-file={key}=FILE --dry-run=client -o json \
             | kubectl patch secret {secret} -n {namespace} --patch-file=/dev/stdin --dry-run=client -o json \
             | kubectl replace --force -f -  # FILE has the correct password, which replaces the stored one"
        )
    }

    fn edit_credentials(&self) -> String {
        let backends = self.repository_spec()["backend"].as_object();
        let auth = &backends
            .and_then(|kinds| kinds.values().next())
            .unwrap_or(&Value::Null)["auth"];
        let reference = &auth["secretRef"];
        let namespace = name(&reference["namespace"]).unwrap_or(self.namespace);
        let account = name(&auth["workloadIdentity"]["serviceAccountName"]);
        if let Some(account) = account.filter(|_| reference.is_null()) {
            let note = "check the role's trust policy and bucket permissions";
            return format!("kubectl describe serviceaccount {account} -n {namespace}  # {note}");
        }
        let secret = name(&reference["name"]).unwrap_or("NAME");
        let note = "correct the keys, or else the permissions on the storage";
        edit(&format!("secret {secret} -n {namespace}"), note)
    }

    fn fill(&self, template: &str) -> String {
        let namespace = self.object.metadata.namespace.as_ref();
        let scope = namespace.map_or_else(|| "-A".to_owned(), |name| format!("-n {name}"));
        template
            .replace("{scope}", &scope)
            .replace("{this}", self.this)
            .replace("{name}", &self.object.name_any())
            .replace("{namespace}", self.namespace)
            .replace("{policy}", &self.policy())
            .replace("{repository}", &self.repository())
    }

    fn resume(&self) -> String {
        let policy = self.policy();
        let suspended = match self.kind {
            "BackupStore" => return patch(self.this, r#"{"suspend":false}"#, "resumes listings"),
            "Snapshot" if self.fixes.spec(&policy)["suspend"] == true => policy,
            "Snapshot" | "Maintenance" => self.repository(),
            _ => self.this.to_owned(),
        };
        format!("kubectl holdfast resume {suspended}")
    }

    /// One command for each Secret that the object or its repository references. The message says which one failed.
    fn for_each_secret(&self, command: impl Fn(&str, &str) -> String) -> Vec<String> {
        let spec = &self.object.data["spec"];
        let mut references = vec![&spec["credentials"], &spec["caBundle"]];
        secret_references(spec, &mut references);
        secret_references(self.repository_spec(), &mut references);
        // The Jobs of a namespaced object can only read Secrets in its namespace.
        let own = self.object.metadata.namespace.as_deref();
        let mut secrets: BTreeSet<_> = references
            .into_iter()
            .filter_map(|r| {
                Some((
                    name(&r["name"])?,
                    own.or(name(&r["namespace"])).unwrap_or(self.namespace),
                ))
            })
            .collect();
        if secrets.is_empty() {
            secrets.insert(("NAME", self.namespace));
        }
        let hint = if secrets.len() > 1 {
            " (only if the message names this Secret)"
        } else {
            ""
        };
        secrets
            .into_iter()
            .map(|(name, namespace)| command(name, namespace) + hint)
            .collect()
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

    fn target(&self, target: Target) -> String {
        match target {
            Target::Policy => self.policy(),
            Target::JobSettings if self.kind == "Snapshot" => self.policy(),
            Target::This | Target::JobSettings => self.this.to_owned(),
            Target::Repository => self.repository(),
        }
    }

    /// The command that edits the target. Only a populator's Restore is mutable.
    fn edit(&self, target: Target, note: &str) -> String {
        let object = self.target(target);
        if object == self.this
            && self.kind == "Restore"
            && self.object.data["spec"]["target"]["populator"].is_null()
        {
            return format!("kubectl get {object} -o yaml  # copy its spec to a new Restore, and {note}");
        }
        edit(&object, note)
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
    use holdfast_core::reasons::Severity::Normal;
    use serde_json::json;

    use super::*;
    use crate::client::diagnosis::Severity;

    const KINDS: [&str; 6] = [
        "Snapshot",
        "SnapshotPolicy",
        "Repository",
        "Restore",
        "Maintenance",
        "BackupStore",
    ];

    /// The finding for object `x`, next to policy `app`, its Repository `vault` and ClusterRepository `shared`.
    fn finding(kind: &str, reason: Reason, message: &str, spec: Value, status: Value) -> Finding {
        let mut inventory = Inventory::default();
        inventory.insert(kind, "x", 1, spec, status);
        let policy = json!({ "repository": { "name": "vault" }, "suspend": true });
        inventory.insert("SnapshotPolicy", "app", 1, policy, json!({}));
        let repository = json!({
            "encryption": { "passwordSecretRef": { "name": "password" } },
            "backend": {
                "filesystem": { "volume": { "pvc": { "name": "store" } } },
                "s3": { "tls": { "caBundleRef": { "configMapName": "ca", "key": "ca.crt" } } },
            },
        });
        inventory.insert("Repository", "vault", 1, repository, json!({}));
        inventory.insert("ClusterRepository", "shared", 1, json!({}), json!({}));
        inventory.objects[3].1.metadata.namespace = None;
        let (kind, object) = &inventory.objects[0];
        let finding = Finding::new(Severity::Error, &kind.argument(object), reason, message);
        Fixes::new(&inventory, "ops").add(finding, Some(reason), kind, object)
    }

    #[test]
    fn each_referenced_secret_gets_a_command() {
        let spec = json!({
            "encryption": { "passwordSecretRef": { "name": "first" } },
            "backend": { "s3": { "auth": { "secretRef": { "name": "second" } } } },
        });
        let found = commands("Repository", Reason::MissingCredentialsSecret, spec);
        assert_eq!(found.len(), 2, "{found:?}");
        for (command, name) in found.iter().zip(["first", "second"]) {
            assert!(
                command.contains(name) && command.ends_with("names this Secret)"),
                "{command}"
            );
        }
    }

    fn commands(kind: &str, reason: Reason, spec: Value) -> Vec<String> {
        finding(kind, reason, "", spec, json!({})).commands
    }

    #[test]
    fn every_error_has_a_remedy_whose_first_command_deletes_no_data() {
        for &reason in Reason::ALL {
            let is_error = reason.severity() == holdfast_core::reasons::Severity::Error;
            // `checks` adds the commands of these reasons.
            let exempt = [
                Reason::OperatorUnavailable,
                Reason::RollbackUnfinished,
                Reason::RestoreTestFailed,
                Reason::RestoreTestOverdue,
            ];
            if is_error && !exempt.contains(&reason) {
                assert_ne!(reason.remedy(), Remedy::NoCommand, "{reason}");
            }
            for kind in KINDS.into_iter().filter(|_| reason.severity() != Normal) {
                let found = commands(kind, reason, json!({}));
                let deletes = [DELETES, "kubectl delete", "holdfast approve"];
                let first = &found[0];
                assert!(
                    !deletes.iter().any(|text| first.contains(text)),
                    "{kind} {reason}: {found:?}"
                );
            }
        }
    }

    #[test]
    fn approvals_are_marked_and_never_first() {
        for reason in [
            Reason::ExpiryHeld,
            Reason::JournalIncomplete,
            Reason::SourceSnapshotsMissing,
        ] {
            let found = commands("Repository", reason, json!({}));
            assert!(found.len() == 2 && found[1].contains(DELETES), "{found:?}");
        }
        let found = commands("Repository", Reason::ThresholdExceeded, json!({}));
        assert!(
            found[1].contains(" approve ") && found[1].contains(DELETES),
            "{found:?}"
        );
    }

    #[test]
    fn untrusted_text_never_reaches_a_command() {
        for text in [
            "a;evil", "$(evil)", "`evil`", "a'evil", "a\"evil", "a\nevil", "a|evil", "--evil", "{evil}",
        ] {
            let reference = json!({ "name": text, "namespace": text, "key": text, "configMapName": text });
            let spec = json!({
                "policyRef": reference, "repository": reference, "credentials": reference,
                "source": { "fromPolicy": reference, "snapshotRef": reference },
                "encryption": { "passwordSecretRef": reference },
                "backend": {
                    "s3": { "auth": { "secretRef": reference }, "tls": { "caBundleRef": reference } },
                    "filesystem": { "volume": { "pvc": reference } },
                },
            });
            for &reason in Reason::ALL
                .iter()
                .filter(|reason| reason.remedy() != Remedy::NoCommand)
            {
                for kind in KINDS {
                    let found = finding(
                        kind,
                        reason,
                        "Secret shop/evil",
                        spec.clone(),
                        json!({ "phase": "Failed" }),
                    );
                    assert!(
                        !found.commands.concat().contains("evil"),
                        "{kind} {reason}: {found:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn excluded_namespace_is_fixed_on_the_cluster_repository() {
        let spec = json!({ "repository": { "kind": "ClusterRepository", "name": "shared" } });
        let found = commands("SnapshotPolicy", Reason::NamespaceNotAllowed, spec);
        let expected = format!("kubectl edit clusterrepository.{GROUP}/shared  # add shop ");
        assert!(found[0].starts_with(&expected), "{found:?}");
    }

    #[test]
    fn refused_credentials_name_the_secret_or_service_account() {
        for (backend, expected) in [
            (
                json!({ "sftp": { "auth": { "secretRef": { "name": "ssh" } } } }),
                "kubectl edit secret ssh -n shop ",
            ),
            (
                json!({ "s3": { "auth": { "workloadIdentity": { "serviceAccountName": "backup" } } } }),
                "kubectl describe serviceaccount backup -n shop ",
            ),
        ] {
            let found = commands(
                "Repository",
                Reason::CredentialsRefused,
                json!({ "backend": backend }),
            );
            assert!(found[0].starts_with(expected), "{found:?}");
        }
    }

    #[test]
    fn commands_name_the_object_to_change() {
        let spec = json!({ "policyRef": { "name": "app" } });
        for (reason, expected) in [
            (
                Reason::RepositoryReadOnly,
                "kubectl edit repository.kopiur.home-operations.com/vault -n shop ",
            ),
            (
                Reason::SourcePvcMissing,
                "kubectl edit snapshotpolicy.kopiur.home-operations.com/app -n shop ",
            ),
            (
                Reason::Suspended,
                "kubectl holdfast resume snapshotpolicy.kopiur.home-operations.com/app -n shop",
            ),
            (
                Reason::FeatureDisabled,
                "helm upgrade holdfast CHART -n ops --reuse-values --set features.hooks",
            ),
            (
                Reason::MissingCredentialsSecret,
                "kubectl create secret generic password -n shop ",
            ),
            (
                Reason::MissingCredentialsKey,
                "kubectl edit secret password -n shop ",
            ),
            (
                Reason::MissingCaBundle,
                "kubectl create configmap ca -n shop --from-file=ca.crt=FILE",
            ),
            (
                Reason::ReclaimPolicyDelete,
                "kubectl patch pv $(kubectl get pvc store -n shop ",
            ),
            (
                Reason::SecretAccessDenied,
                "helm upgrade holdfast CHART -n ops --reuse-values --set-json \
                 'rbac.secrets=[ENTRIES,{\"namespace\":\"shop\",\"names\":[\"password\"]}]' ",
            ),
        ] {
            let found = commands("Snapshot", reason, spec.clone());
            assert!(found[0].starts_with(expected), "{reason}: {found:?}");
        }
        let failed = json!({ "phase": "Failed", "failure": { "kopiaErrorClass": "InvalidPassword" } });
        assert_eq!(
            finding("Snapshot", Reason::SnapshotFailed, "", spec, failed).commands,
            [
                "kubectl create secret generic password --from-file=KOPIA_PASSWORD=FILE --dry-run=client -o json \
                 | kubectl patch secret password -n shop --patch-file=/dev/stdin --dry-run=client -o json \
                 | kubectl replace --force -f -  # FILE has the correct password, which replaces the stored one",
                "kubectl holdfast backup snapshotpolicy.kopiur.home-operations.com/app -n shop  # takes a new backup"
            ]
        );
    }
}
