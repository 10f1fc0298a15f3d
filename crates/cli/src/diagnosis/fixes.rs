//! Chooses the commands that `kubectl holdfast doctor` suggests for a problem.
//!
//! An administrator may paste these commands into a shell, and tenants control spec fields and parts of messages.
//! The commands therefore never contain text from a message. Apart from object metadata, which the API server
//! validates, every variable part passes [`word`], or is replaced by an uppercase placeholder.

mod repository;

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::approval::{Approval, NOW};
use holdfast_api::backend::Storage;
use holdfast_api::maintenance::RepositoryMaintenance;
use holdfast_api::names::GROUP;
use holdfast_api::policy::CopyMethod;
use holdfast_api::shared::{RepositoryKind, RepositoryRef};
use holdfast_api::{
    BackupStore, ClusterRepository, Maintenance, RepositoryReplication, RepositorySpec, Restore, Snapshot,
    SnapshotPolicy, SnapshotPolicySpec, conditions as c, names,
};
use holdfast_core::command::Command;
use holdfast_core::reasons::{Reason, Remedy, Target};
use k8s_openapi::api::core::v1::{PersistentVolumeSpec, ResourceQuota};
use kube::{Resource, ResourceExt as _};

pub use self::repository::take_over;
use super::Finding;
use crate::client::MANAGER;
use crate::client::any_object::AnyObject;
use crate::client::kinds::kubectl_argument;
use crate::client::operator::upgrade_command;
use crate::client::patch::MergePatch;
use crate::client::text::word;
use crate::diagnosis::inventory::Inventory;
use crate::protection::mover_resources;

/// Starts the comment of a command that deletes backups or approves their deletion. Such a command is never first.
pub const DELETES: &str = "DELETES DATA:";

/// The comment of the command that deletes the Restores of browse sessions, which hold no data.
const STOPS_SESSIONS: &str = "stops browse sessions, whose nodes would keep the old password";

/// The facts that commands need beyond the object with the problem.
pub struct Fixes<'a> {
    operator_namespace: &'a str,
    objects: &'a [AnyObject],
    /// The policies and repositories, by their kubectl arguments.
    referents: BTreeMap<String, &'a AnyObject>,
    quotas: &'a [ResourceQuota],
}

impl<'a> Fixes<'a> {
    /// Indexes the objects that others refer to.
    pub fn new(inventory: &'a Inventory, operator_namespace: &'a str) -> Self {
        let referents = inventory
            .objects
            .iter()
            .filter(|object| object.kind.is::<SnapshotPolicy>() || object.is_repository())
            .map(|object| (object.argument(), object))
            .collect();
        Self {
            operator_namespace,
            objects: &inventory.objects,
            referents,
            quotas: &inventory.quotas,
        }
    }

    /// Adds at least one command to a finding about `object`. `reason` is `None` if this version does not know it.
    pub fn add(&self, mut finding: Finding, reason: Option<Reason>, object: &AnyObject) -> Finding {
        let problem = self.problem(object, &finding.object);
        // The class of a failed Job is more specific than `SnapshotFailed`.
        finding.cause = match (reason, object.failure()) {
            (Some(Reason::SnapshotFailed), Some(failure)) => Reason::parse(&failure.class).or(reason),
            _ => reason,
        };
        // These conditions share their reasons with backups and restores, whose remedies do not fit a deletion.
        finding.commands = if let Some(command) = problem.satisfy_quota(&finding.message) {
            let next = (object.kind.is::<Snapshot>() && object.has_failed()).then(|| problem.backup());
            [command].into_iter().chain(next).collect()
        } else if finding.reason == c::DELETION_BLOCKED {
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
            problem.commands(finding.cause)
        };
        finding
    }

    /// The policy and the repository that `object` is or names, as kubectl arguments. They need not exist.
    pub fn dependencies(&self, object: &AnyObject) -> (Option<String>, Option<String>) {
        let this = object.argument();
        let problem = self.problem(object, &this);
        let known = |argument: String| (!argument.contains("/NAME")).then_some(argument);
        (known(problem.policy()), known(problem.repository()))
    }

    fn problem<'b>(&'b self, object: &'b AnyObject, this: &'b str) -> Problem<'b> {
        Problem {
            fixes: self,
            object,
            this,
            namespace: object
                .meta()
                .namespace
                .as_deref()
                .unwrap_or(self.operator_namespace),
        }
    }

    /// The policy or repository with these kubectl arguments.
    pub fn referent(&self, argument: &str) -> Option<&'a AnyObject> {
        self.referents.get(argument).copied()
    }
}

/// The commands that review and resume paused deletions.
pub fn resume_deletions(operator_namespace: &str) -> Vec<String> {
    let note = format!("{DELETES} resumes the pending deletions");
    vec![
        Command::new("snapshots -A")
            .comment("pending deletions have the status Deleting")
            .into(),
        upgrade_command(operator_namespace, "--set deletions.paused=false", &note),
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

/// The command that shows the log of every replica of the operator, because only the leader does any work.
pub fn operator_logs(namespace: &str) -> String {
    let pods = "app.kubernetes.io/name=holdfast,app.kubernetes.io/component=operator";
    format!("kubectl logs -l {pods} -n {namespace} --prefix --tail=100")
}

fn edit(object: &str, note: &str) -> String {
    format!("kubectl edit {object}  # {note}")
}

fn patch(object: &str, patch: &MergePatch, note: &str) -> String {
    format!("kubectl patch {object} --type=merge -p '{patch}'  # {note}")
}

/// The name and, if it is given, the namespace of each Secret that the object's spec refers to.
fn secret_references(object: &AnyObject) -> Vec<(&str, Option<&str>)> {
    let mut found = Vec::new();
    let mut backend = object
        .get::<RepositoryReplication>()
        .map(|copy| &copy.spec.destination);
    if let Some(spec) = object.repository_spec() {
        backend = Some(&spec.backend);
        let password = &spec.encryption.password_secret_ref;
        found.push((password.name.as_str(), password.namespace.as_deref()));
        let login = spec
            .server
            .as_ref()
            .and_then(|server| server.auth.as_ref()?.secret_ref.as_ref());
        found.extend(login.map(|login| (login.name.as_str(), None)));
    }
    if let Some(keys) = backend.and_then(|backend| backend.storage().secret()) {
        found.push((keys.reference.name.as_str(), keys.reference.namespace.as_deref()));
    }
    if let Some(BackupStore { spec, .. }) = object.get() {
        found.push((
            spec.credentials.name.as_str(),
            spec.credentials.namespace.as_deref(),
        ));
        found.extend(
            spec.ca_bundle
                .iter()
                .map(|bundle| (bundle.name.as_str(), bundle.namespace.as_deref())),
        );
    }
    found
}

fn annotate(object: &str, key: &str, value: &str, note: &str) -> String {
    format!("kubectl annotate {object} {key}={value} --overwrite --field-manager={MANAGER}  # {note}")
}

/// `text` if it is known and safe to paste into a shell, and otherwise `placeholder`.
fn word_or<'a>(text: Option<&'a str>, placeholder: &'a str) -> &'a str {
    text.and_then(word).unwrap_or(placeholder)
}

/// One finding, with the object that reports it.
struct Problem<'a> {
    fixes: &'a Fixes<'a>,
    object: &'a AnyObject,
    /// The object as kubectl arguments.
    this: &'a str,
    /// The object's namespace, or the operator's for a cluster-scoped object.
    namespace: &'a str,
}

impl Problem<'_> {
    fn is<K: Resource<DynamicType = ()>>(&self) -> bool {
        self.object.kind.is::<K>()
    }

    /// The remedy and, after a failed run, the next step, because failed runs are not retried.
    fn commands(&self, cause: Option<Reason>) -> Vec<String> {
        let this = self.this;
        let mut commands = self.remedy(cause.map_or(Remedy::NoCommand, Reason::remedy));
        let next = if self.is::<Snapshot>() && self.object.has_failed() {
            Some(self.backup())
        } else if self.is::<Restore>() && self.object.has_failed() {
            Some(format!(
                "kubectl delete {this}  # clears this error and keeps the PVC"
            ))
        } else if cause == Some(Reason::SnapshotVanished) {
            Some(self.delete_vanished())
        } else if self.is_obsolete(cause) {
            Some(format!(
                "kubectl delete {this}  # clears this error; the object never ran"
            ))
        } else {
            None
        };
        let without_comment = |command: &str| command.split("  # ").next().map(str::to_owned);
        let next = next.filter(|next| {
            commands
                .iter()
                .all(|own| without_comment(own) != without_comment(next))
        });
        commands.extend(next);
        commands
    }

    /// The command that deletes the namespace's vanished Snapshots, whose error outlasts a new backup.
    fn delete_vanished(&self) -> String {
        let namespace = self.namespace;
        let columns = r#"{range .items[*]}{.metadata.name} {.status.conditions[?(@.type=="Vanished")].status}{"\n"}{end}"#;
        format!(
            "kubectl get kopiasnap -n {namespace} -o jsonpath='{columns}' | sed -n 's/ True$//p' \
             | xargs -r kubectl delete kopiasnap -n {namespace} --wait=false  \
             # {DELETES} clears this error, only if the backups are gone for good"
        )
    }

    /// Whether the object is a backup or restore that can never start, so that its error outlasts a new run.
    fn is_obsolete(&self, cause: Option<Reason>) -> bool {
        let lacks_data = |snapshot: &Snapshot| {
            snapshot
                .status
                .as_ref()
                .is_none_or(|status| status.snapshot.is_none())
        };
        let is_final = matches!(
            cause,
            Some(
                Reason::InvalidSpec
                    | Reason::StatusLost
                    | Reason::SourceNotInPolicy
                    | Reason::RecreatedAfterPrune
            )
        );
        let is_immutable = |restore: &Restore| restore.spec.target.populator.is_none();
        is_final && (self.object.get().is_some_and(lacks_data) || self.object.get().is_some_and(is_immutable))
    }

    /// The commands of a remedy. If a user can resolve the problem in several ways, the first command loses no data.
    fn remedy(&self, remedy: Remedy) -> Vec<String> {
        let this = self.this;
        let namespace = self.namespace;
        let upgrade = |flags: &str, note: &str| upgrade_command(self.fixes.operator_namespace, flags, note);
        let grant = |approval: Approval, prefix: &str| {
            let note = format!("{prefix} {}", approval.effect());
            Command::new("approve").object(this).comment(note).to_string()
        };
        match remedy {
            Remedy::NoCommand => vec![format!("kubectl describe {this}")],
            Remedy::Edit(target, note) => vec![self.edit(target, note)],
            Remedy::Run(templates) => templates.iter().map(|template| self.fill(template)).collect(),
            Remedy::FixSpec if self.is::<Snapshot>() => vec![self.backup()],
            Remedy::FixSpec if self.is::<Restore>() => vec![self.restore(false)],
            Remedy::FixSpec => vec![edit(this, "correct the field in the message")],
            Remedy::Resume => vec![self.resume()],
            Remedy::NewBackup => vec![self.backup()],
            Remedy::NewRestore => vec![self.restore(false)],
            Remedy::NewPrivilegedRestore => vec![self.restore(true)],
            Remedy::ReadLogs => self.read_logs(),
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
            Remedy::ReplacePassword => self.replace_password(),
            Remedy::EditCredentials => vec![self.edit_credentials()],
            Remedy::CreateCaBundle => {
                let bundle = self.storage().ca_bundle();
                let key = word_or(bundle.map(|bundle| bundle.key.as_str()), "KEY");
                let map = word_or(bundle.map(|bundle| bundle.config_map_name.as_str()), "NAME");
                vec![format!(
                    "kubectl create configmap {map} -n {namespace} --from-file={key}=FILE --dry-run=client -o yaml \
                     | kubectl apply --server-side -f -  # FILE has the certificates"
                )]
            }
            Remedy::AllowProjection if !self.uses_cluster_repository() => {
                vec![self.edit(Target::JobSettings, "remove spec.credentialProjection")]
            }
            Remedy::AllowProjection => {
                let is_allowed = self.repository_object().is_some_and(AnyObject::allows_projection);
                let allow = (!is_allowed).then(|| edit(&self.repository(), "set spec.credentialProjection.allowed"));
                let enable = upgrade("--set features.credentialProjection.enabled=true", "only if the message names this value");
                allow.into_iter().chain([enable]).collect()
            }
            Remedy::EnableFeature if self.object.has_central_movers() => {
                vec![upgrade("--set features.centralMovers.enabled=true", "or the value that the message names")]
            }
            Remedy::EnableFeature if self.is::<Snapshot>() => vec![upgrade(
                "--set features.hooks.enabled=true",
                "lets policies run commands in pods, see also features.hooks.namespaces",
            )],
            Remedy::EnableFeature => vec![upgrade("--set features.kopiaUi.enabled=true", "allows the web UI")],
            Remedy::Upgrade => vec![upgrade("--version VERSION", "run the same, current version of both images")],
            Remedy::RetainVolume => {
                let pvc = word_or(self.storage().pvc_name(), "NAME");
                let volume = format!("pv $(kubectl get pvc {pvc} -n {namespace} -o jsonpath={{.spec.volumeName}})");
                let retain = MergePatch::of_spec(&PersistentVolumeSpec::default(), |spec| {
                    spec.persistent_volume_reclaim_policy = Some("Retain".to_owned());
                });
                vec![patch(&volume, &retain, "keeps the volume")]
            }
            Remedy::EnableMaintenance => {
                let enable = MergePatch::of_spec(&RepositorySpec::default(), |spec| {
                    spec.maintenance = Some(RepositoryMaintenance { enabled: true, ..Default::default() });
                });
                vec![patch(this, &enable, "only if no other client maintains the repository")]
            }
            Remedy::ForceTakeover => vec![self.force_takeover()],
            Remedy::CreateRepository => self.create_repository(),
            Remedy::RepairDamage => self.repair_damage(),
            Remedy::ReadLiveVolume => vec![self.read_live_volume()],
            Remedy::FreeName => vec![
                format!("kubectl describe KIND/NAME -n {namespace}  # check that the object in the message is not needed"),
                format!("kubectl delete KIND/NAME -n {namespace}  # {DELETES} removes that object"),
            ],
            Remedy::FixRepositoryRef if !self.is::<Maintenance>() => {
                vec![if self.uses_cluster_repository() && self.repository_object().is_some() {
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
                Command::new("undelete")
                    .object(this)
                    .comment("gets the held snapshots back. After a retention edit, correct the policy first")
                    .into(),
                Command::new("approve").object(this).comment(format!("{DELETES} approves the held deletions")).into(),
            ],
            Remedy::DecideJournal => vec![
                scan(&self.repository()),
                grant(Approval::IncompleteJournal, DELETES),
            ],
            Remedy::DecideReplication => vec![
                Command::new("suspend").object(this).comment("keeps the copies while you check the source").into(),
                grant(Approval::DestinationDeletion, DELETES),
            ],
            Remedy::ResumeDeletions => resume_deletions(self.fixes.operator_namespace),
        }
    }

    /// The command that gives Jobs the requests and limits whose absence a ResourceQuota reports in `message`.
    fn satisfy_quota(&self, message: &str) -> Option<String> {
        let all = self.fixes.quotas.iter();
        let quotas: Vec<_> = all
            .filter(|quota| quota.metadata.namespace.as_deref() == Some(self.namespace))
            .collect();
        let change = mover_resources::quota_remedy(message, self.repository_spec(), &quotas)?;
        Some(patch(&self.repository(), &change, mover_resources::QUOTA_NOTE))
    }

    /// The API server rejects `copyMethod: Direct` together with `spec.staging` or a writable source.
    fn read_live_volume(&self) -> String {
        let policy = self.policy();
        let found = self
            .fixes
            .referent(&policy)
            .and_then(AnyObject::get::<SnapshotPolicy>);
        let spec = found.map(|policy| &policy.spec);
        if spec.is_some_and(|spec| spec.sources.iter().any(|source| !source.read_only)) {
            return edit(
                &policy,
                "set spec.copyMethod to Direct and remove readOnly, unless you fix the cause in the message",
            );
        }
        let before = SnapshotPolicySpec {
            staging: spec.and_then(|spec| spec.staging.clone()),
            ..Default::default()
        };
        let direct = MergePatch::of_spec(&before, |spec| {
            (spec.copy_method, spec.staging) = (CopyMethod::Direct, None)
        });
        patch(
            &policy,
            &direct,
            "reads the live volume, unless you fix the cause in the message",
        )
    }

    /// The commands that show why the object's last operation failed, and that repeat it.
    fn read_logs(&self) -> Vec<String> {
        let this = self.this;
        let logs = Command::new("logs").object(this).to_string();
        if self.is::<BackupStore>() {
            vec![operator_logs(self.fixes.operator_namespace)]
        } else if self.is::<Restore>() || self.object.job().is_some_and(|job| job.namespace.is_some()) {
            // A tenant cannot read the log of a central mover.
            vec![format!("kubectl describe {this}")]
        } else if self.is::<Snapshot>() || self.object.is_repository() {
            // A repository retries by itself, and ignores a request to run.
            vec![logs]
        } else if self.is::<SnapshotPolicy>() {
            vec![
                logs,
                Command::new("verify").object(this).comment("runs again").into(),
            ]
        } else {
            vec![logs, annotate(this, names::RUN_REQUESTED, NOW, "runs again")]
        }
    }

    /// An immutable Secret cannot be edited, so the last command patches a local copy and recreates the Secret from it.
    /// A kubelet serves the old Secret while any pod on its node mounts it, so browse sessions must end first.
    fn replace_password(&self) -> Vec<String> {
        let reference = self
            .repository_spec()
            .map(|spec| &spec.encryption.password_secret_ref);
        let namespace = word_or(
            reference.and_then(|secret| secret.namespace.as_deref()),
            self.namespace,
        );
        let secret = word_or(reference.map(|secret| secret.name.as_str()), "NAME");
        let key = reference.map_or(names::PASSWORD_KEY, |secret| word(&secret.key).unwrap_or("KEY"));
        let scope = if self.uses_cluster_repository() {
            "-A".to_owned()
        } else {
            format!("-n {}", self.namespace)
        };
        let sessions =
            r#"{range .items[?(@.spec.target.browse)]}{.metadata.name} -n {.metadata.namespace}{"\n"}{end}"#;
        vec![
            format!(
                "kubectl get kopiarestore {scope} -o jsonpath='{sessions}' | xargs -r -L1 kubectl delete kopiarestore  \
                 # {STOPS_SESSIONS}"
            ),
            format!(
                "kubectl wait pod {scope} -l {}={} --field-selector status.phase=Running --for=delete --timeout=2m",
                names::OP_LABEL,
                names::OP_RESOLVE
            ),
            format!(
                "kubectl create secret generic {secret} --from-file={key}=FILE --dry-run=client -o json \
                 | kubectl patch secret {secret} -n {namespace} --patch-file=/dev/stdin --dry-run=client -o json \
                 | kubectl replace --force -f -  # FILE has the correct password, which replaces the stored one"
            ),
        ]
    }

    fn edit_credentials(&self) -> String {
        let reference = self.storage().secret().map(|secret| secret.reference);
        let namespace = word_or(
            reference.and_then(|secret| secret.namespace.as_deref()),
            self.namespace,
        );
        if reference.is_none()
            && let Some(account) = self.storage().service_account().and_then(word)
        {
            let note = "check the role's trust policy and bucket permissions";
            return format!("kubectl describe serviceaccount {account} -n {namespace}  # {note}");
        }
        let secret = word_or(reference.map(|secret| secret.name.as_str()), "NAME");
        let note = "correct the keys, or else the permissions on the storage";
        edit(&format!("secret {secret} -n {namespace}"), note)
    }

    fn fill(&self, template: &str) -> String {
        let namespace = self.object.meta().namespace.as_ref();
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
        if let Some(store) = self.object.get::<BackupStore>() {
            let resume = MergePatch::of(store, |store| store.spec.suspend = false);
            return patch(self.this, &resume, "resumes listings");
        }
        let policy = self.policy();
        let suspended =
            if self.is::<Snapshot>() && self.fixes.referent(&policy).is_some_and(AnyObject::is_suspended) {
                policy
            } else if self.is::<Snapshot>() || self.is::<Maintenance>() {
                self.repository()
            } else {
                self.this.to_owned()
            };
        Command::new("resume").object(&suspended).into()
    }

    /// One command for each Secret that the object or its repository references. The message says which one failed.
    fn for_each_secret(&self, command: impl Fn(&str, &str) -> String) -> Vec<String> {
        let mut references = secret_references(self.object);
        references.extend(self.repository_object().into_iter().flat_map(secret_references));
        // The Jobs of a namespaced object can only read Secrets in its namespace.
        let own = self.object.meta().namespace.as_deref();
        let mut secrets: BTreeSet<_> = references
            .into_iter()
            .filter_map(|(name, namespace)| Some((word(name)?, word_or(own.or(namespace), self.namespace))))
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
        Command::new("backup")
            .object(&self.policy())
            .comment("takes a new backup")
            .into()
    }

    /// The command that restores the same source into a new PVC.
    fn restore(&self, privileged: bool) -> String {
        let snapshot = self
            .object
            .get::<Restore>()
            .and_then(|restore| restore.spec.source.snapshot_ref.as_ref());
        let source = snapshot.and_then(|snapshot| word(&snapshot.name)).map_or_else(
            || self.policy(),
            |name| format!("snapshot/{name} -n {}", self.namespace),
        );
        Command::new("restore")
            .object(&source)
            .options("--pvc", self.restored_pvc())
            .flag_if("--privileged", privileged)
            .option("--to", format!("{}-copy", self.object.name_any()))
            .comment("restores into a new PVC")
            .into()
    }

    /// The PVC whose backup a Restore reads, if its policy has several.
    fn restored_pvc(&self) -> Option<&str> {
        let restore = self.object.get::<Restore>()?;
        let path = restore.spec.source.from_policy.as_ref()?.source_path.as_ref();
        let policy = self.fixes.referent(&self.policy())?.get::<SnapshotPolicy>()?;
        let pvcs = policy.reported_pvcs();
        if pvcs.len() < 2 {
            return None;
        }
        let is_source = |pvc: &&str| match path {
            Some(path) => policy.spec.path_of(self.namespace, pvc).as_ref() == Some(path),
            None => super::superseded::target_pvc(restore) == Some(*pvc),
        };
        pvcs.into_iter().find(is_source).and_then(word)
    }

    /// The SnapshotPolicy of the reported object, as `kind.group/name -n namespace`.
    fn policy(&self) -> String {
        if self.is::<SnapshotPolicy>() {
            return self.this.to_owned();
        }
        let restored = || {
            Some(
                self.object
                    .get::<Restore>()?
                    .spec
                    .source
                    .from_policy
                    .as_ref()?
                    .name
                    .as_str(),
            )
        };
        let policy = word_or(self.object.policy_name().or_else(restored), "NAME");
        let namespace = self.object.meta().namespace.as_deref().unwrap_or("NAMESPACE");
        kubectl_argument("SnapshotPolicy", GROUP, policy, Some(namespace))
    }

    fn target(&self, target: Target) -> String {
        match target {
            Target::Policy => self.policy(),
            Target::JobSettings if self.is::<Snapshot>() => self.policy(),
            Target::This | Target::JobSettings => self.this.to_owned(),
            Target::Repository => self.repository(),
        }
    }

    /// The command that edits the target. Only a populator's Restore is mutable.
    fn edit(&self, target: Target, note: &str) -> String {
        let object = self.target(target);
        let restore = self.object.get::<Restore>();
        if object == self.this && restore.is_some_and(|restore| restore.spec.target.populator.is_none()) {
            return format!("kubectl get {object} -o yaml  # copy its spec to a new Restore, and {note}");
        }
        edit(&object, note)
    }

    /// The repository of the reported object, as `kind.group/name -n namespace`. A ClusterRepository has no `-n`.
    fn repository(&self) -> String {
        if self.object.is_repository() {
            return self.this.to_owned();
        }
        let repository = word_or(
            self.repository_ref().map(|reference| reference.name.as_str()),
            "NAME",
        );
        if self.uses_cluster_repository() {
            kubectl_argument("ClusterRepository", GROUP, repository, None)
        } else {
            kubectl_argument("Repository", GROUP, repository, Some(self.namespace))
        }
    }

    /// The repository of the reported object, if it exists and the user may read it.
    fn repository_object(&self) -> Option<&AnyObject> {
        self.fixes.referent(&self.repository())
    }

    fn repository_spec(&self) -> Option<&RepositorySpec> {
        self.repository_object()?.repository_spec()
    }

    fn storage(&self) -> Storage<'_> {
        self.repository_spec()
            .map_or(Storage::Invalid, |spec| spec.backend.storage())
    }

    /// Whether the object is or uses a ClusterRepository.
    fn uses_cluster_repository(&self) -> bool {
        let kind = self.repository_ref().map(|reference| reference.kind);
        self.is::<ClusterRepository>() || kind == Some(RepositoryKind::ClusterRepository)
    }

    /// The repository that the object names, or else the one that its SnapshotPolicy names.
    fn repository_ref(&self) -> Option<&RepositoryRef> {
        let of_policy = || self.fixes.referent(&self.policy())?.repository_ref();
        self.object.repository_ref().or_else(of_policy)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_core::reasons::Severity::Normal;
    use serde_json::{Value, json};

    use super::*;
    use crate::diagnosis::Severity;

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
        let repository = json!({ "backend": { "filesystem": { "volume": { "pvc": { "name": "store" } } } } });
        inventory.insert("Repository", "vault", 1, repository, json!({}));
        inventory.insert("ClusterRepository", "shared", 1, json!({}), json!({}));
        inventory.objects[3].meta_mut().namespace = None;
        let object = &inventory.objects[0];
        assert_eq!(object.decoding_error(), None);
        let finding = Finding::new(Severity::Error, &object.argument(), reason, message);
        Fixes::new(&inventory, "ops").add(finding, Some(reason), object)
    }

    #[test]
    fn each_referenced_secret_gets_a_command() {
        let spec = json!({
            "encryption": { "passwordSecretRef": { "name": "first" } },
            "backend": { "s3": { "bucket": "b", "auth": { "secretRef": { "name": "second" } } } },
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
                Reason::SourceShrank,
                Reason::PvcRecreated,
            ];
            if is_error && !exempt.contains(&reason) {
                assert_ne!(reason.remedy(), Remedy::NoCommand, "{reason}");
            }
            if reason.severity() == Normal {
                continue;
            }
            for kind in KINDS {
                let found = commands(kind, reason, json!({}));
                let deletes = [DELETES, "kubectl delete", "holdfast approve"];
                let first = &found[0];
                assert!(
                    first.ends_with(STOPS_SESSIONS) || !deletes.iter().any(|text| first.contains(text)),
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
            let s3 = json!({ "bucket": "b", "auth": { "secretRef": reference }, "tls": { "caBundleRef": reference } });
            let backends = [
                json!({ "s3": s3 }),
                json!({ "filesystem": { "volume": { "pvc": reference } } }),
            ];
            let specs = backends.map(|backend| {
                json!({
                    "policyRef": reference, "repository": reference, "credentials": reference,
                    "source": { "fromPolicy": reference, "snapshotRef": reference },
                    "encryption": { "passwordSecretRef": reference }, "backend": backend,
                })
            });
            for &reason in Reason::ALL
                .iter()
                .filter(|reason| reason.remedy() != Remedy::NoCommand)
            {
                for (kind, spec) in KINDS
                    .iter()
                    .flat_map(|kind| specs.iter().map(move |spec| (kind, spec)))
                {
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
                json!({ "sftp": { "host": "nas", "username": "u", "path": "/", "auth": { "secretRef": { "name": "ssh" } } } }),
                "kubectl edit secret ssh -n shop ",
            ),
            (
                json!({ "s3": { "bucket": "b", "auth": { "workloadIdentity": { "serviceAccountName": "backup" } } } }),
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
    fn patches_have_only_the_field_to_change() {
        for (kind, reason, spec) in [
            (
                "Repository",
                Reason::MaintenanceDisabled,
                r#"{"maintenance":{"enabled":true}}"#,
            ),
            (
                "Maintenance",
                Reason::TakeoverRequired,
                r#"{"ownership":{"takeoverPolicy":"Force"}}"#,
            ),
            ("Snapshot", Reason::StagingFailed, r#"{"copyMethod":"Direct"}"#),
            ("BackupStore", Reason::Suspended, r#"{"suspend":false}"#),
        ] {
            let found = commands(kind, reason, json!({ "suspend": true }));
            assert!(
                found[0].contains(&format!(r#" -p '{{"spec":{spec}}}' "#)),
                "{found:?}"
            );
        }
    }

    #[test]
    fn patches_are_neither_rejected_nor_reverted() {
        let staged = json!({ "staging": { "storageClassName": "fast" } });
        let found = commands("SnapshotPolicy", Reason::StagingFailed, staged);
        assert!(
            found[0].contains(r#"{"copyMethod":"Direct","staging":null}"#),
            "{found:?}"
        );

        let mut inventory = Inventory::default();
        inventory.insert("Maintenance", "x", 1, json!({}), json!({}));
        inventory.objects[0]
            .labels_mut()
            .insert(names::MANAGED_BY_LABEL.to_owned(), names::MANAGED_BY.to_owned());
        let (object, reason) = (&inventory.objects[0], Reason::TakeoverRequired);
        let finding = Finding::new(Severity::Error, &object.argument(), reason, "");
        let found = Fixes::new(&inventory, "ops")
            .add(finding, Some(reason), object)
            .commands;
        let expected =
            r#"/vault -n shop --type=merge -p '{"spec":{"maintenance":{"takeoverPolicy":"Force"}}}'"#;
        assert!(found[0].contains(expected), "{found:?}");
    }

    #[test]
    fn run_that_can_never_start_is_deleted_after_its_replacement() {
        let found = commands("Snapshot", Reason::SourceNotInPolicy, json!({}));
        assert!(found[1].starts_with("kubectl delete snapshot."), "{found:?}");
        let with_data = json!({ "snapshot": { "kopiaSnapshotID": "abc" } });
        let found = finding("Snapshot", Reason::InvalidSpec, "", json!({}), with_data).commands;
        assert_eq!(found.len(), 1, "{found:?}");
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
        let tls = json!({ "caBundleRef": { "configMapName": "ca" } });
        let s3 = json!({ "backend": { "s3": { "bucket": "b", "auth": {}, "tls": tls } } });
        let found = commands("Repository", Reason::MissingCaBundle, s3);
        assert!(found[0].starts_with("kubectl create configmap ca -n shop --from-file=ca.crt=FILE "));
        let failed =
            json!({ "phase": "Failed", "failure": { "kopiaErrorClass": "InvalidPassword", "message": "" } });
        let found = finding("Snapshot", Reason::SnapshotFailed, "", spec, failed).commands;
        assert!(
            found[0].starts_with("kubectl get kopiarestore -n shop ") && found[0].ends_with(STOPS_SESSIONS)
        );
        assert!(found[1].starts_with("kubectl wait pod -n shop "));
        assert_eq!(
            found[2..],
            [
                "kubectl create secret generic password --from-file=KOPIA_PASSWORD=FILE --dry-run=client -o json \
                 | kubectl patch secret password -n shop --patch-file=/dev/stdin --dry-run=client -o json \
                 | kubectl replace --force -f -  # FILE has the correct password, which replaces the stored one",
                "kubectl holdfast backup snapshotpolicy.kopiur.home-operations.com/app -n shop  # takes a new backup"
            ]
        );
    }
}
