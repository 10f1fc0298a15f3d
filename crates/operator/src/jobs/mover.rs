//! Builds the Kubernetes Job that runs a mover, the short-lived container that accesses a backup repository.

use super::admission::PodLabels;
use super::credentials::projection::{ProjectedSecret, ProjectionScope};
use super::operation::{Cleanup, Profile};
use super::pod::fs_group::AllowedFsGroup;
use super::pod::source::{MountMode, Source};
use super::pod::{backend, privileged};
use super::volumes::cache_volume;
use super::{Mount, Owner, managed_metadata, pod};
use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::repository_state::access;
use holdfast_api::mover::{MoverCache, MoverDefaults, MoverSpec};
use holdfast_api::names;
use holdfast_api::snapshot::{FailurePolicy, JobStatus};
use holdfast_protocol::work::{EngineKind, MoverJobSpec, Operation, ResultsEndpoint};
use holdfast_protocol::{JOB_SPEC_ANNOTATION, PROGRESS_DEADLINE, TEST_CONNECT_DELAY, WORK_LIMIT};
use k8s_openapi::api::batch::v1::{
    Job, JobSpec, PodFailurePolicy, PodFailurePolicyOnPodConditionsPattern, PodFailurePolicyRule,
};
use k8s_openapi::api::core::v1::{
    Container, EnvVar, PersistentVolumeClaim, PodTemplateSpec, SecretKeySelector, Volume,
};
use kube::api::ObjectMeta;
use std::collections::BTreeMap;

/// Default UID and GID of mover containers.
pub const MOVER_UID: i64 = 65_532;
const DEFAULT_BACKOFF_LIMIT: i32 = 2;

/// The description of a Job to start.
#[derive(Debug, Clone)]
pub struct Mover {
    /// The mover's input. It is passed in a pod annotation and never contains secrets.
    pub document: MoverJobSpec,
    /// Additional Job and pod labels.
    pub labels: BTreeMap<String, String>,
    /// Additional Job annotations.
    pub annotations: BTreeMap<String, String>,
    /// The Job's `activeDeadlineSeconds`. Defaults to the repository's connection deadline.
    pub active_deadline_seconds: Option<i64>,
    /// Which credentials to copy into the Job's namespace. Check the prerequisites first.
    pub project_credentials: Option<ProjectionScope>,
    /// Whether to run as root. Call [`privileged::check`] first.
    pub privileged: bool,
    /// The object that owns the cache PVC in `Persistent` mode. Without an owner, the cache is always ephemeral.
    pub cache_owner: Option<Owner>,
    /// A PVC that is created together with the Job, which owns it. If that fails, the controller must create it later.
    pub owned_pvc: Option<Box<PersistentVolumeClaim>>,
    /// The PVC to restore into.
    pub target: Option<String>,
    /// A volume source to mount in place of `target`, for a test restore.
    pub scratch: Option<Box<Volume>>,
    /// The PVC to back up.
    pub(crate) source: Option<Source>,
    pub(crate) allowed_fs_group: AllowedFsGroup,
    /// The SELinux label with which the pod can share a live volume with its application.
    pub(crate) selinux_label: Option<pod::selinux::Label>,
    /// Whether the source or target is a block volume. Set by [`super::volumes::block`].
    pub(crate) block: bool,
    /// Further volumes.
    pub extra_mounts: Vec<Mount>,
    /// The ServiceAccount for workload identity. `None` uses the movers' own.
    pub service_account: Option<String>,
    /// The Secret that mirrors credentials from other namespaces, if the Job needs one.
    pub(crate) mirror: Option<String>,
    /// The operator's namespace, if the Job runs there in place of its owner's.
    pub(crate) central: Option<String>,
    pub(crate) name: String,
    pub(crate) owner: Owner,
    pub(crate) repository: Box<RepositoryView>,
    pub(crate) profile: Profile,
    /// Whether the Job belongs to a rollback, for which an application is stopped.
    pub(crate) is_rollback: bool,
    /// The pod settings in effect.
    pub settings: MoverDefaults,
    /// The Job's `backoffLimit`.
    pub backoff_limit: i32,
    /// Whether the pod is never replaced, not even after an eviction.
    run_once: bool,
    pub(crate) startup_seconds: Option<i64>,
    /// The object's own pod settings, without defaults or inherited values. Used to detect edits.
    pub overrides: Option<MoverSpec>,
    /// Container fields that come from the operator's settings.
    pub(crate) container: Box<Container>,
    /// Names of image pull Secrets in the pod's namespace. They are never copied, because tenants could read a copy.
    pub(crate) pull_secrets: Vec<String>,
    /// Whether OpenShift assigns the user and the `fsGroup`.
    pub(crate) openshift: bool,
}

/// Why a Job cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The mover's input exceeds the size limit of its pod annotation. Holds the size in bytes.
    #[error("the Job's input is {0} bytes, but the limit is {WORK_LIMIT}; reduce the batch size")]
    TooLarge(usize),
    /// The repository's spec is invalid.
    #[error("spec.backend must set exactly one supported backend. Check the repository's conditions.")]
    InvalidBackend,
    /// Serialization failed.
    #[error("cannot serialize the Job: {0}")]
    Json(#[from] serde_json::Error),
}

impl From<BuildError> for Error {
    fn from(error: BuildError) -> Self {
        Self::Build(Box::new(error))
    }
}

impl Mover {
    /// Describes a Job with the repository's default pod settings and no retries.
    #[must_use]
    pub fn new(
        ctx: &Context,
        repository: &RepositoryView,
        owner: Owner,
        name: impl Into<String>,
        operation: Operation,
    ) -> Self {
        let settings = &ctx.settings;
        let central = if super::central::applies_to(&operation) {
            super::central::namespace(ctx, repository)
        } else {
            None
        };

        let mut mover = Self::base(repository, owner, name.into(), operation);
        mover.central = central.map(str::to_owned);
        mover.mirror = super::credentials::mirror::name(ctx, repository, &mover.key().namespace);
        mover.document.cluster.clone_from(&ctx.cluster);

        mover.container.image = Some(settings.mover_image.clone());
        mover.container.image_pull_policy = Some(settings.mover_pull_policy.clone());
        mover.pull_secrets.clone_from(&settings.mover_pull_secrets);
        mover.openshift = settings.openshift;
        mover.container.env = settings.mover_env.clone().map(Vec::from);
        if settings.connect_delay_seconds > 0 {
            mover.set_variable(TEST_CONNECT_DELAY, settings.connect_delay_seconds);
        }

        mover
    }

    fn base(repository: &RepositoryView, owner: Owner, name: String, operation: Operation) -> Self {
        let profile = Profile::of(&operation);
        Self {
            document: MoverJobSpec {
                version: holdfast_protocol::VERSION,
                cluster: String::new(),
                replaced_clusters: repository.replaced_clusters(),
                central: repository.central,
                repository: backend::access(repository),
                operation,
                results: None,
            },
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            active_deadline_seconds: Some(access::deadline(repository)),
            project_credentials: None,
            privileged: false,
            cache_owner: None,
            owned_pvc: None,
            target: None,
            scratch: None,
            source: None,
            allowed_fs_group: AllowedFsGroup::Any,
            selinux_label: None,
            block: false,
            extra_mounts: Vec::new(),
            service_account: repository.storage().service_account().map(str::to_owned),
            mirror: None,
            central: None,
            name,
            owner,
            repository: Box::new(repository.clone()),
            profile,
            is_rollback: false,
            settings: repository.mover_defaults(),
            backoff_limit: 0,
            run_once: false,
            startup_seconds: None,
            overrides: None,
            container: Box::default(),
            pull_secrets: Vec::new(),
            openshift: false,
        }
    }

    /// The Job's namespace and name.
    #[must_use]
    pub fn key(&self) -> ObjectKey {
        match &self.central {
            Some(namespace) => ObjectKey::new(namespace, self.owner.central_job_name(&self.name)),
            None => ObjectKey::new(&self.owner.key.namespace, &self.name),
        }
    }

    /// The value of the owner's `status.job`.
    #[must_use]
    pub fn status(&self) -> JobStatus {
        JobStatus {
            name: self.key().name,
            namespace: self.central.clone(),
        }
    }

    /// Merges an object's pod settings over the current ones. A central pod takes only the user and groups.
    fn override_settings(&mut self, spec: &MoverSpec) {
        // Only the repository grants a priority (`docs/design/movers.md#priority`).
        let priority = self.settings.priority_class_name.take();
        self.settings = match self.central {
            Some(_) => spec.identity_only().over(&self.settings),
            None => spec.over(&self.settings),
        };
        self.settings.priority_class_name = if spec.sets_resources_or_placement() {
            None
        } else {
            priority
        };
    }

    /// Fails the Job when its first pod fails or is evicted.
    pub fn run_once(&mut self) {
        self.backoff_limit = 0;
        self.run_once = true;
    }

    /// Applies settings resolved by [`super::pod::security`], which are not part of the settings hash.
    pub fn apply_inherited(&mut self, resolved: &MoverSpec) {
        self.override_settings(resolved);
        self.privileged = resolved.requests_privileges();
    }

    /// Adds a Job annotation.
    pub fn annotate(&mut self, key: &str, value: impl ToString) {
        self.annotations.insert(key.to_owned(), value.to_string());
    }

    /// Applies an object's `spec.mover` and `spec.failurePolicy`. The defaults are two retries and `deadline` seconds.
    pub fn configure(
        &mut self,
        spec: Option<&MoverSpec>,
        failure: Option<&FailurePolicy>,
        deadline: Option<i64>,
    ) {
        if let Some(spec) = spec {
            self.override_settings(spec);
        }
        self.overrides = spec.cloned();

        let FailurePolicy {
            backoff_limit,
            active_deadline_seconds,
            progress_deadline_seconds,
            pod_startup_deadline_seconds,
        } = failure.cloned().unwrap_or_default();
        self.startup_seconds = pod_startup_deadline_seconds;
        self.backoff_limit = backoff_limit.unwrap_or(DEFAULT_BACKOFF_LIMIT);
        self.active_deadline_seconds = active_deadline_seconds.or(deadline);
        if let Some(seconds) = progress_deadline_seconds {
            self.set_variable(PROGRESS_DEADLINE, seconds);
        }
    }

    fn set_variable(&mut self, name: &str, value: impl ToString) {
        self.container.env.get_or_insert_default().push(EnvVar {
            name: name.into(),
            value: Some(value.to_string()),
            value_from: None,
        });
    }

    /// Makes the mover post progress or listings to the operator under `id`. Returns false if the operator's
    /// endpoint is not known yet.
    pub fn report_to_operator(&mut self, ctx: &Context, id: &str) -> bool {
        let endpoint = ctx.endpoint.read();
        self.document.results = endpoint.clone().map(|endpoint| ResultsEndpoint {
            address: endpoint.address,
            server_name: endpoint.server_name,
            ca: endpoint.ca,
            scan: id.to_owned(),
        });
        endpoint.is_some()
    }

    /// Whether the Job has a source that is mounted in this mode.
    pub(crate) fn mounts_source(&self, mode: MountMode) -> bool {
        self.source.as_ref().is_some_and(|source| source.mode == mode)
    }

    /// Whether an `fsGroup` would change files of the source that must keep their groups and modes.
    pub(crate) fn source_forbids_fs_group(&self) -> bool {
        self.mounts_source(MountMode::Writable)
    }

    /// The labels for the Job and for the objects that it needs.
    pub(crate) fn pod_labels(&self) -> PodLabels {
        PodLabels(self.settings.pod_labels.clone())
    }

    fn job_labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.labels.clone();
        labels.insert(names::MANAGED_BY_LABEL.into(), names::MANAGED_BY.into());
        labels.insert(names::OP_LABEL.into(), self.profile.label.into());
        labels.insert(names::OWNER_UID_LABEL.into(), self.owner.uid.clone());
        if self.central.is_some() {
            labels.insert(names::TENANT_LABEL.into(), self.owner.key.namespace.clone());
        }
        labels
    }

    fn pod_template(&self) -> Result<PodTemplateSpec, BuildError> {
        // Holdfast's labels and annotations override user-defined ones.
        let mut pod_labels = self.settings.pod_labels.clone().unwrap_or_default();
        pod_labels.extend(self.job_labels());

        let mut pod_annotations = self.settings.pod_annotations.clone().unwrap_or_default();
        if [names::OP_BACKUP, names::OP_RESTORE].contains(&self.profile.label) {
            // Only a default, because these pods keep a node from being scaled down.
            for (key, value) in pod::colocation::eviction_annotations(&self.settings) {
                pod_annotations.entry(key.into()).or_insert_with(|| value.into());
            }
        }
        pod_annotations.insert(JOB_SPEC_ANNOTATION.into(), self.input()?);

        if (self.source_forbids_fs_group() || self.target.is_some())
            && let Some(group) = self.allowed_fs_group.annotation()
        {
            pod_annotations.insert(names::ALLOWED_FS_GROUP.into(), group);
        }

        let mut spec = pod::spec(self)?;
        let volumes = spec.volumes.iter_mut().flatten();
        for claim in volumes.filter_map(|volume| volume.ephemeral.as_mut()?.volume_claim_template.as_mut()) {
            self.pod_labels().add_to(claim.metadata.get_or_insert_default());
        }

        Ok(PodTemplateSpec {
            metadata: Some(ObjectMeta {
                labels: Some(pod_labels),
                annotations: Some(pod_annotations),
                ..ObjectMeta::default()
            }),
            spec: Some(spec),
        })
    }

    /// Builds the Job that this value describes.
    pub(crate) fn job(&self) -> Result<Job, BuildError> {
        let template = self.pod_template()?;
        let on_eviction = PodFailurePolicyRule {
            action: if self.run_once { "Count" } else { "Ignore" }.into(),
            on_pod_conditions: Some(vec![PodFailurePolicyOnPodConditionsPattern {
                type_: "DisruptionTarget".into(),
                status: "True".into(),
            }]),
            on_exit_codes: None,
        };

        // An owner reference cannot cross namespaces.
        let key = self.key();
        let is_owned = self.profile.cleanup != Cleanup::DeleteUnowned && self.central.is_none();
        let awaits_first_mount = self.mounts_source(MountMode::ReadOnlyAfterFirstMount);

        Ok(Job {
            metadata: ObjectMeta {
                labels: Some(self.job_labels()),
                annotations: Some(self.job_annotations()),
                owner_references: Some(if is_owned {
                    vec![self.owner.reference()]
                } else {
                    Vec::new()
                }),
                ..managed_metadata(&key.namespace, &key.name)
            },
            spec: Some(JobSpec {
                parallelism: awaits_first_mount.then_some(0),
                completions: awaits_first_mount.then_some(1),
                backoff_limit: Some(self.backoff_limit),
                active_deadline_seconds: self.active_deadline_seconds,
                pod_failure_policy: Some(PodFailurePolicy {
                    rules: vec![on_eviction],
                }),
                template,
                ..JobSpec::default()
            }),
            status: None,
        })
    }

    fn job_annotations(&self) -> BTreeMap<String, String> {
        let mut annotations = self.annotations.clone();
        annotations.insert(names::JOB_OWNER.into(), self.owner.works_for.clone());

        // The Job for the first mount copies this annotation to its pod.
        if self.mounts_source(MountMode::ReadOnlyAfterFirstMount)
            && let Some(group) = self.allowed_fs_group.annotation()
        {
            annotations.insert(names::ALLOWED_FS_GROUP.into(), group);
        }
        if self.profile.cleanup == Cleanup::ConfiguredTtl
            && let Some(seconds) = self.settings.ttl_seconds_after_finished
        {
            annotations.insert(names::TTL_SECONDS_AFTER_FINISHED.into(), seconds.to_string());
        }

        // This annotation is only for users.
        if let Some(name) = self.projected_secret() {
            annotations.insert(names::PROJECTED_CREDENTIALS.into(), name);
        }
        annotations
    }

    /// The mover's input, as JSON.
    fn input(&self) -> Result<String, BuildError> {
        let mut document = self.document.clone();
        document.repository.cache = self.cache().map(cache_volume::sizes);
        document.repository.user = privileged::repository_user(self).and_then(|uid| uid.try_into().ok());
        document.repository.password_key = self.password().key;

        if let Operation::Backup { items } = &mut document.operation {
            for item in items {
                item.check_journal_replay = self.mounts_source(MountMode::ReadOnlyChecked);
            }
        }

        let text = serde_json::to_string(&document)?;
        if text.len() > WORK_LIMIT {
            return Err(BuildError::TooLarge(text.len()));
        }
        Ok(text)
    }

    /// The name of the copied Secret that the pod mounts in place of the repository's own, if any.
    pub(crate) fn projected_secret(&self) -> Option<String> {
        match self.project_credentials {
            Some(_) => Some(ProjectedSecret::new(&self.owner, &self.name).key.name),
            None => self.mirror.clone(),
        }
    }

    /// The name and key of the Secret that holds the repository password.
    pub(crate) fn password(&self) -> SecretKeySelector {
        let original = &self.repository.spec.encryption.password_secret_ref;
        match self.projected_secret() {
            Some(name) => SecretKeySelector {
                name,
                key: names::PASSWORD_KEY.to_owned(),
                optional: None,
            },
            None => SecretKeySelector {
                name: original.name.clone(),
                key: original.key.clone(),
                optional: None,
            },
        }
    }

    /// The cache settings, if the engine and the operation use a cache volume.
    pub(crate) fn cache(&self) -> Option<&MoverCache> {
        match self.document.repository.engine {
            EngineKind::Kopia if !self.document.operation.checks_data() => self.settings.cache.as_ref(),
            EngineKind::Kopia | EngineKind::Restic => None,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::jobs::operation;
    use holdfast_protocol::{BACKEND_CA, BACKEND_DIR, REPOSITORY_DIR, RESTORE_DIR, SOURCE_DIR};
    use serde_json::{Value, json};
    use std::path::Path;

    pub fn pvc_backend() -> Value {
        json!({ "filesystem": { "volume": { "pvc": { "name": "vault" } } } })
    }

    pub fn mover(backend: Value, spec: Value) -> Mover {
        let repository = json!({
            "metadata": { "namespace": "shop", "name": "vault" },
            "spec": {
                "engine": "Restic",
                "backend": backend,
                "encryption": { "passwordSecretRef": { "name": "password" } },
            },
            "status": { "uniqueId": "id" },
        });
        let view = RepositoryView::namespaced(serde_json::from_value(repository).unwrap());
        let owner = Owner {
            kind: "Snapshot".into(),
            key: ObjectKey::new("shop", "nightly"),
            uid: "u".into(),
            works_for: "nightly".into(),
        };
        let mut mover = Mover::base(
            &view,
            owner,
            "nightly".into(),
            Operation::Backup { items: Vec::new() },
        );
        mover.document.cluster = "c".into();
        mover.container.image = Some("mover".into());
        mover.container.image_pull_policy = Some("IfNotPresent".into());
        mover.source = Some(Source {
            pvc: "data".into(),
            path: format!("{SOURCE_DIR}/data"),
            mode: MountMode::ReadOnly,
        });
        mover.configure(Some(&serde_json::from_value(spec).unwrap()), None, Some(60));
        mover
    }

    fn storage(backend: Value) -> (Value, Value) {
        let Mount { volume, mount } =
            backend::mount(mover(backend, json!({})).repository.storage(), None).unwrap();
        (json!(volume), json!(mount))
    }

    #[test]
    fn user_settings_are_applied_without_weakening_the_pod() {
        let mut mover = mover(
            pvc_backend(),
            json!({
                "securityContext": {
                    "runAsUser": 1050, "runAsGroup": 1051, "runAsNonRoot": false, "capabilities": { "drop": ["KILL"] },
                },
                "podSecurityContext": {
                    "fsGroup": 1052, "fsGroupChangePolicy": "Always", "supplementalGroups": [5], "runAsNonRoot": false,
                },
                "resources": { "limits": { "memory": "1Gi" }, "requests": { "cpu": 1 } },
                "nodeSelector": { "disk": "fast" },
                "tolerations": [{ "key": "backup", "operator": "Exists" }],
            }),
        );
        let pod = json!(pod::spec(&mover).unwrap());
        assert_eq!(
            pod["securityContext"],
            json!({
                "runAsNonRoot": true, "runAsUser": MOVER_UID, "runAsGroup": MOVER_UID, "fsGroup": MOVER_UID,
                "fsGroupChangePolicy": "OnRootMismatch", "supplementalGroups": [5, 1052],
                "seccompProfile": { "type": "RuntimeDefault" },
            })
        );
        let container = &pod["containers"][0];
        assert_eq!(
            container["securityContext"],
            json!({
                "readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false,
                "capabilities": { "drop": ["ALL"] }, "runAsUser": 1050, "runAsGroup": 1051,
            })
        );
        assert_eq!(
            container["resources"],
            json!({ "limits": { "memory": "1Gi" }, "requests": { "cpu": "1" } })
        );
        assert_eq!(pod["nodeSelector"], json!({ "disk": "fast" }));
        assert_eq!(
            pod["tolerations"],
            json!([{ "key": "backup", "operator": "Exists" }])
        );

        mover.settings.security_context.get_or_insert_default().privileged = Some(true);
        let pod = json!(pod::spec(&mover).unwrap());
        assert_eq!(
            pod["containers"][0]["securityContext"]["allowPrivilegeEscalation"],
            true
        );
    }

    #[test]
    fn priority_in_a_spec_is_ignored_even_if_validation_missed_it() {
        let mover = mover(
            pvc_backend(),
            json!({ "priorityClassName": "system-node-critical" }),
        );
        assert_eq!(pod::spec(&mover).unwrap().priority_class_name, None);
    }

    #[test]
    fn backend_volume_exposes_only_the_required_keys() {
        let (volume, mount) = storage(json!({ "filesystem": { "volume": { "pvc": { "name": "nas" } } } }));
        assert_eq!(volume["persistentVolumeClaim"]["claimName"], "nas");
        assert_eq!(mount["mountPath"], REPOSITORY_DIR);

        let export = json!({ "server": "nas.example.internal", "path": "/tank/backups" });
        let (volume, mount) = storage(json!({ "filesystem": { "volume": { "nfs": export } } }));
        assert_eq!(volume, json!({ "name": "repository", "nfs": export }));
        assert_eq!(mount["mountPath"], REPOSITORY_DIR);

        let (volume, mount) = storage(json!({ "s3": {
            "bucket": "b", "auth": { "secretRef": { "name": "keys" } },
            "tls": { "caBundleRef": { "configMapName": "internal", "key": "root.pem" } },
        } }));
        assert_eq!(
            mount,
            json!({ "name": "backend", "mountPath": BACKEND_DIR, "readOnly": true })
        );
        let sources = volume["projected"]["sources"].as_array().unwrap();
        assert_eq!(sources.len(), 3);
        assert_eq!(sources[0]["secret"]["name"], "keys");
        assert_eq!(sources[0]["secret"]["items"].as_array().unwrap().len(), 2);
        assert_eq!(sources[1]["secret"]["optional"], true);
        assert_eq!(
            sources[2],
            json!({ "configMap": { "name": "internal", "items": [{ "key": "root.pem", "path": BACKEND_CA }] } })
        );
    }

    #[test]
    fn invalid_backend_gets_no_job() {
        let mut both = pvc_backend();
        both["s3"] = json!({ "bucket": "b", "auth": { "secretRef": { "name": "keys" } } });
        for backend in [
            json!({ "b2": {} }),
            json!({ "filesystem": { "volume": {} } }),
            both,
        ] {
            let built = mover(backend.clone(), json!({})).job();
            assert!(matches!(built, Err(BuildError::InvalidBackend)), "{backend}");
        }
    }

    /// kopia removes a placeholder next to the restored directory, which fails on a read-only filesystem.
    #[test]
    fn restore_target_has_a_writable_parent_and_the_repository_is_read_only() {
        let mut mover = mover(pvc_backend(), json!({}));
        (mover.profile, mover.target) = (operation::RESTORE, Some("back".into()));
        let mounted = |job: Job| {
            let pod = serde_json::to_value(job).unwrap()["spec"]["template"]["spec"].take();
            assert_eq!(
                pod["containers"][0]["securityContext"]["readOnlyRootFilesystem"],
                true
            );
            let volumes = pod["volumes"].as_array().unwrap().clone();
            let mounts = pod["containers"][0]["volumeMounts"].as_array().unwrap().clone();
            move |path: &str| {
                let mount = mounts.iter().find(|m| m["mountPath"] == path)?.clone();
                let volume = volumes.iter().find(|v| v["name"] == mount["name"]).unwrap();
                Some((mount, volume.clone()))
            }
        };
        let restoring = mounted(mover.job().unwrap());
        let (mount, volume) = restoring(RESTORE_DIR).unwrap();
        assert_eq!(mount["readOnly"], Value::Null);
        assert_eq!(volume["persistentVolumeClaim"]["claimName"], "back");
        let parent = Path::new(RESTORE_DIR).parent().unwrap().to_str().unwrap();
        let (mount, volume) = restoring(parent).unwrap();
        assert_eq!(mount["readOnly"], Value::Null);
        assert_eq!(volume["emptyDir"], json!({}));
        assert_eq!(restoring(REPOSITORY_DIR).unwrap().0["readOnly"], true);

        (mover.profile, mover.target) = (operation::RESOLVE, None);
        let resolving = mounted(mover.job().unwrap());
        assert!(resolving(RESTORE_DIR).is_none() && resolving(parent).is_none());
        assert_eq!(resolving(REPOSITORY_DIR).unwrap().0["readOnly"], true);
    }
}
