//! Builds the Kubernetes Job that runs a mover, the short-lived container that accesses a backup repository.

use super::projection::ProjectedSecret;
use super::{Owner, backend, cache_volume, privileged};
use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::repository::{access, lock};
use holdfast_api::mover::{MoverCache, MoverDefaults, MoverSpec};
use holdfast_api::names;
use holdfast_api::snapshot::FailurePolicy;
use holdfast_protocol::work::{EngineKind, MoverJobSpec, Operation, ResultsEndpoint};
use holdfast_protocol::{
    CACHE_DIR, RESTORE_DIR, SECRET_DIR, TEST_CONNECT_DELAY, TOKEN_AUDIENCE, TOKEN_PATH, WORK_ANNOTATION,
    WORK_LIMIT, WORK_PATH,
};
use k8s_openapi::api::batch::v1::Job;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::PoisonError;

/// Default UID and GID of mover containers.
pub const MOVER_UID: i64 = 65_532;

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
    pub active_deadline_seconds: i64,
    /// Whether to copy the credentials into the Job's namespace. Check the prerequisites first.
    pub project_credentials: bool,
    /// Whether to run as root. Call [`privileged::check`] first.
    pub privileged: bool,
    /// The object that owns the cache PVC in `Persistent` mode. Without an owner, the cache is always ephemeral.
    pub cache_owner: Option<Owner>,
    /// The PVC to restore into.
    pub target: Option<String>,
    /// A volume source to mount in place of `target`, for a test restore.
    pub scratch: Option<Value>,
    /// PVCs to mount read-only, each with its mount path.
    pub(super) sources: Vec<(String, String)>,
    /// Whether the kubelet may apply the pod's fsGroup to `sources`. Only for temporary copies.
    pub(super) fs_group_changes_sources: bool,
    /// Further volumes, each with its mount.
    pub(super) extra_volumes: Vec<(Value, Value)>,
    /// The Secret that mirrors credentials from other namespaces, if the Job needs one.
    pub(super) mirror: Option<String>,
    pub(super) name: String,
    pub(super) owner: Owner,
    pub(super) repository: Box<RepositoryView>,
    pub(super) op: &'static str,
    pub(super) lock: Option<lock::Operation>,
    pub(super) settings: MoverDefaults,
    /// The Job's `backoffLimit`.
    pub backoff_limit: i32,
    /// Whether the pod is never replaced, not even after an eviction.
    run_once: bool,
    pub(super) startup_seconds: Option<i64>,
    /// The object's own pod settings, without defaults or inherited values. Used to detect edits.
    pub overrides: Option<MoverSpec>,
    /// Container fields that come from the operator's settings.
    container: Value,
}

/// Returns an operation's label value and the lock that [`super::start`] takes for it.
fn classify(operation: &Operation) -> (&'static str, Option<lock::Operation>) {
    match operation {
        Operation::Bootstrap { .. } => (names::OP_BOOTSTRAP, None),
        Operation::Verify { .. } => (names::OP_VERIFY, None),
        Operation::Replicate(_) => (names::OP_REPLICATE, None),
        Operation::Serve { .. } => (names::SERVER_COMPONENT, None),
        Operation::List {} => (names::OP_LIST, None),
        Operation::Resolve { .. } => (names::OP_RESOLVE, None),
        Operation::Restore { .. } => (names::OP_RESTORE, None),
        Operation::Backup { .. } => (names::OP_BACKUP, Some(lock::Operation::Backup)),
        Operation::Pin { .. } => (names::OP_PIN, Some(lock::Operation::Pin)),
        Operation::Maintain { .. } => (names::OP_MAINTENANCE, Some(lock::Operation::Maintenance)),
        // The deletion controller takes the lock earlier, because it verifies the batch under it.
        Operation::DeleteBatch { .. } => (names::OP_DELETE_BATCH, None),
    }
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
        let mut mover = Self::base(repository, owner, name.into(), operation);
        mover.mirror = super::mirror::name(ctx, repository, &mover.owner.key.namespace);
        mover.document.cluster.clone_from(&ctx.cluster);
        mover.container =
            json!({ "image": settings.mover_image, "imagePullPolicy": settings.mover_pull_policy });
        if settings.connect_delay_seconds > 0 {
            let seconds = settings.connect_delay_seconds.to_string();
            mover.container["env"] = json!([{ "name": TEST_CONNECT_DELAY, "value": seconds }]);
        }
        mover
    }

    fn base(repository: &RepositoryView, mut owner: Owner, name: String, operation: Operation) -> Self {
        let (op, lock) = classify(&operation);
        // Deleting a repository object must not garbage-collect a running delete Job
        // (`docs/design/deletion.md#delete-jobs`).
        owner.controls &= op != names::OP_DELETE_BATCH;
        Self {
            document: MoverJobSpec {
                version: holdfast_protocol::VERSION,
                cluster: String::new(),
                replaced_clusters: repository.replaced_clusters(),
                repository: backend::access(repository),
                operation,
                results: None,
            },
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            active_deadline_seconds: access::deadline(repository),
            project_credentials: false,
            privileged: false,
            cache_owner: (op == names::OP_MAINTENANCE).then(|| owner.clone()),
            target: None,
            scratch: None,
            sources: Vec::new(),
            fs_group_changes_sources: false,
            extra_volumes: Vec::new(),
            mirror: None,
            name,
            owner,
            repository: Box::new(repository.clone()),
            op,
            lock,
            settings: repository.mover_defaults(),
            backoff_limit: 0,
            run_once: false,
            startup_seconds: None,
            overrides: None,
            container: Value::Null,
        }
    }

    /// The Job's namespace and name.
    #[must_use]
    pub fn key(&self) -> ObjectKey {
        ObjectKey::new(&self.owner.key.namespace, &self.name)
    }

    /// Fails the Job when its first pod fails or is evicted.
    pub fn run_once(&mut self) {
        (self.backoff_limit, self.run_once) = (0, true);
    }

    /// Applies settings resolved by [`super::security`], which are not part of the settings hash.
    pub fn apply_inherited(&mut self, resolved: &MoverSpec) {
        self.settings = resolved.over(&self.settings);
        self.privileged = resolved.requests_privileges();
    }

    /// Adds a Job annotation.
    pub fn annotate(&mut self, key: &str, value: impl ToString) {
        self.annotations.insert(key.to_owned(), value.to_string());
    }

    /// Applies an object's `spec.mover` and `spec.failurePolicy`. The defaults are two retries and `deadline` seconds.
    pub fn configure(&mut self, spec: Option<&MoverSpec>, failure: Option<&FailurePolicy>, deadline: i64) {
        if let Some(spec) = spec {
            self.settings = spec.over(&self.settings);
        }
        self.overrides = spec.cloned();
        self.startup_seconds = failure.and_then(|f| f.pod_startup_deadline_seconds);
        self.backoff_limit = failure.and_then(|f| f.backoff_limit).unwrap_or(2);
        self.active_deadline_seconds = failure
            .and_then(|f| f.active_deadline_seconds)
            .unwrap_or(deadline);
    }

    /// Makes the mover post progress or listings to the operator under `id`. Returns false if the operator's
    /// endpoint is not known yet.
    pub fn report_to_operator(&mut self, ctx: &Context, id: &str) -> bool {
        let endpoint = ctx.endpoint.read().unwrap_or_else(PoisonError::into_inner);
        self.document.results = endpoint.clone().map(|endpoint| ResultsEndpoint {
            address: endpoint.address,
            server_name: endpoint.server_name,
            ca: endpoint.ca,
            scan: id.to_owned(),
        });
        endpoint.is_some()
    }

    pub(super) fn job(&self) -> Result<Job, BuildError> {
        let on_eviction = if self.run_once { "Count" } else { "Ignore" };
        let mut labels = self.labels.clone();
        labels.insert(names::MANAGED_BY_LABEL.into(), names::MANAGED_BY.into());
        labels.insert(names::OP_LABEL.into(), self.op.into());
        labels.insert(names::OWNER_UID_LABEL.into(), self.owner.uid.clone());
        let mut annotations = json!(self.annotations);
        annotations[names::WORKS_FOR] = json!(self.owner.works_for);
        if self.op == names::OP_RESTORE && self.repository.spec.concurrency.is_some() {
            annotations[names::READS_FROM] = json!(self.repository.unique_id().unwrap_or_default());
        }
        let kept_for_logs = [names::OP_BACKUP, names::OP_RESTORE].contains(&self.op);
        if let Some(seconds) = self.settings.ttl_seconds_after_finished.filter(|_| kept_for_logs) {
            annotations[names::KEEP_SECONDS] = json!(seconds.to_string());
        }
        // Informational only.
        set(
            &mut annotations,
            names::PROJECTED_CREDENTIALS,
            self.projected_secret().as_ref(),
        );
        // Holdfast's labels and annotations override user-defined ones.
        let mut pod_labels = self.settings.pod_labels.clone().unwrap_or_default();
        pod_labels.extend(labels.clone());
        let mut pod_annotations = self.settings.pod_annotations.clone().unwrap_or_default();
        pod_annotations.insert(WORK_ANNOTATION.into(), self.input()?);
        Ok(serde_json::from_value(json!({
            "metadata": {
                "name": self.name,
                "namespace": self.owner.key.namespace,
                "labels": labels,
                "annotations": annotations,
                "ownerReferences": Vec::from_iter(self.owner.controls.then(|| self.owner.reference())),
            },
            "spec": {
                "backoffLimit": self.backoff_limit,
                "activeDeadlineSeconds": self.active_deadline_seconds,
                "podFailurePolicy": { "rules": [
                    { "action": on_eviction, "onPodConditions": [{ "type": "DisruptionTarget", "status": "True" }] },
                ]},
                "template": {
                    "metadata": { "labels": pod_labels, "annotations": pod_annotations },
                    "spec": self.pod()?,
                },
            },
        }))?)
    }

    fn input(&self) -> Result<String, BuildError> {
        let mut document = self.document.clone();
        document.repository.cache = self.cache().map(cache_volume::sizes);
        document.repository.user = privileged::repository_user(self).and_then(|uid| uid.try_into().ok());
        document.repository.password_key = self.password().1.to_owned();
        let text = serde_json::to_string(&document)?;
        if text.len() > WORK_LIMIT {
            return Err(BuildError::TooLarge(text.len()));
        }
        Ok(text)
    }

    fn projected_secret(&self) -> Option<String> {
        let secret = ProjectedSecret::new(&self.owner, &self.name);
        self.project_credentials
            .then_some(secret.key.name)
            .or_else(|| self.mirror.clone())
    }

    /// The name and key of the Secret that holds the repository password.
    fn password(&self) -> (String, &str) {
        let original = &self.repository.spec.encryption.password_secret_ref;
        match self.projected_secret() {
            Some(name) => (name, names::PASSWORD_KEY),
            None => (original.name.clone(), &original.key),
        }
    }

    /// The cache settings, if the engine uses a local cache.
    pub(super) fn cache(&self) -> Option<&MoverCache> {
        match self.document.repository.engine {
            EngineKind::Kopia => self.settings.cache.as_ref(),
            EngineKind::Restic => None,
        }
    }

    fn pod(&self) -> Result<Value, BuildError> {
        let all = [
            self.runtime_volumes(),
            self.data_volumes()?,
            self.extra_volumes.clone(),
        ]
        .concat();
        let (volumes, mounts): (Vec<_>, Vec<_>) = all.into_iter().unzip();
        let mut container = self.container.clone();
        container["name"] = json!("mover");
        container["terminationMessagePolicy"] = json!("File");
        container["volumeMounts"] = mounts.into();
        container["securityContext"] = json!({
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": { "drop": ["ALL"] },
        });
        let mut pod = json!({
            "restartPolicy": "Never",
            "serviceAccountName": names::MOVER_SERVICE_ACCOUNT,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "terminationGracePeriodSeconds": 10,
            "securityContext": {
                "runAsNonRoot": true,
                "runAsUser": MOVER_UID,
                "runAsGroup": MOVER_UID,
                "fsGroup": MOVER_UID,
                "fsGroupChangePolicy": "OnRootMismatch",
                "seccompProfile": { "type": "RuntimeDefault" },
            },
            "containers": [container],
            "volumes": volumes,
        });
        apply(&self.settings, &mut pod);
        if self.privileged {
            privileged::elevate(self, &mut pod);
        }
        if self.target.is_some() {
            super::restore_user::limit_fs_group(self, &mut pod);
        }
        Ok(pod)
    }

    /// The input, password, token, temporary directory and cache, each with its mount.
    fn runtime_volumes(&self) -> Vec<(Value, Value)> {
        let (work_dir, work_file) = WORK_PATH.rsplit_once('/').unwrap_or_default();
        let (token_dir, token_file) = TOKEN_PATH.rsplit_once('/').unwrap_or_default();
        let (secret, key) = self.password();
        let work = json!({ "name": "work", "downwardAPI": { "items": [
            { "path": work_file, "fieldRef": { "fieldPath": format!("metadata.annotations['{WORK_ANNOTATION}']") } },
        ]}});
        let secret = json!({ "name": "secret", "secret": {
            "secretName": secret, "defaultMode": 0o440, "items": [{ "key": key, "path": key }],
        }});
        let token = json!({ "name": "token", "projected": { "defaultMode": 0o440, "sources": [
            { "serviceAccountToken": { "audience": TOKEN_AUDIENCE, "path": token_file, "expirationSeconds": 3600 } },
        ]}});
        let mut volumes = vec![
            read_only(mount(work, work_dir)),
            read_only(mount(secret, SECRET_DIR)),
            read_only(mount(token, token_dir)),
            mount(json!({ "name": "tmp", "emptyDir": {} }), "/tmp"),
        ];
        volumes.extend(
            self.cache()
                .map(|c| mount(cache_volume::pod_volume(self, c), CACHE_DIR)),
        );
        volumes
    }

    /// The backend, backup sources and restore target, each with its mount.
    fn data_volumes(&self) -> Result<Vec<(Value, Value)>, BuildError> {
        let mut repository = backend::volume(self.repository.storage(), self.projected_secret().as_deref())?;
        let only_reads = matches!(
            self.document.operation,
            Operation::Replicate(_) | Operation::Serve { read_only: true, .. }
        );
        if only_reads || matches!(self.op, names::OP_RESTORE | names::OP_RESOLVE | names::OP_VERIFY) {
            repository = read_only(repository);
        }
        let mut volumes = vec![repository];
        for (n, (pvc, path)) in self.sources.iter().enumerate() {
            // Unless the volume is read-only too, the kubelet applies the pod's fsGroup to every file.
            let pvc = json!({ "claimName": pvc, "readOnly": !self.fs_group_changes_sources });
            let volume = json!({ "name": format!("source-{n}"), "persistentVolumeClaim": pvc });
            volumes.push(read_only(mount(volume, path)));
        }
        let target = self
            .target
            .as_ref()
            .map(|pvc| json!({ "persistentVolumeClaim": { "claimName": pvc } }));
        if let Some(mut volume) = target.or_else(|| self.scratch.clone()) {
            // kopia needs a writable parent directory.
            let (parent, _) = RESTORE_DIR.rsplit_once('/').unwrap_or_default();
            volumes.push(mount(json!({ "name": "beside-target", "emptyDir": {} }), parent));
            volume["name"] = json!("target");
            volumes.push(mount(volume, RESTORE_DIR));
        }
        Ok(volumes)
    }
}

fn mount(volume: Value, path: &str) -> (Value, Value) {
    let mount = json!({ "name": volume["name"], "mountPath": path });
    (volume, mount)
}

fn read_only((volume, mut mount): (Value, Value)) -> (Value, Value) {
    mount["readOnly"] = json!(true);
    (volume, mount)
}

/// Applies user settings to the pod spec. `runAsNonRoot` stays set; only [`privileged`] lifts it.
fn apply(settings: &MoverDefaults, pod: &mut Value) {
    super::security::apply(settings, pod);
    if let Some(resources) = &settings.resources {
        let requirements = &mut pod["containers"][0]["resources"];
        set(requirements, "limits", resources.limits.as_ref());
        set(requirements, "requests", resources.requests.as_ref());
    }
    set(pod, "nodeSelector", settings.node_selector.as_ref());
    set(pod, "tolerations", settings.tolerations.as_ref());
    set(pod, "affinity", settings.affinity.as_ref());
}

fn set(object: &mut Value, field: &str, value: Option<&impl serde::Serialize>) {
    if let Some(value) = value {
        object[field] = json!(value);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use holdfast_protocol::{BACKEND_CA, BACKEND_DIR, REPOSITORY_DIR, SOURCE_DIR};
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
            controls: false,
        };
        let mut mover = Mover::base(
            &view,
            owner,
            "nightly".into(),
            Operation::Backup { items: Vec::new() },
        );
        mover.document.cluster = "c".into();
        mover.container = json!({ "image": "mover", "imagePullPolicy": "IfNotPresent" });
        mover.sources.push(("data".into(), format!("{SOURCE_DIR}/data")));
        mover.configure(Some(&serde_json::from_value(spec).unwrap()), None, 60);
        mover
    }

    fn storage(backend: Value) -> (Value, Value) {
        backend::volume(mover(backend, json!({})).repository.storage(), None).unwrap()
    }

    #[test]
    fn user_settings_are_applied_without_weakening_the_pod() {
        let mut pod = json!({
            "securityContext": { "runAsNonRoot": true, "runAsUser": MOVER_UID, "fsGroup": MOVER_UID },
            "containers": [{ "securityContext": { "readOnlyRootFilesystem": true } }],
        });
        let before = pod.clone();
        apply(&MoverDefaults::default(), &mut pod);
        assert_eq!(pod, before, "empty settings must not change the pod");
        let settings = serde_json::from_value(json!({
            "securityContext": { "runAsUser": 1050, "runAsGroup": 1051 },
            "podSecurityContext": { "fsGroup": 1052, "fsGroupChangePolicy": "Always", "supplementalGroups": [5] },
            "resources": { "limits": { "memory": "1Gi" }, "requests": { "cpu": 1 } },
            "nodeSelector": { "disk": "fast" },
            "tolerations": [{ "key": "backup", "operator": "Exists" }],
        }))
        .unwrap();
        apply(&settings, &mut pod);
        assert_eq!(
            pod,
            json!({
                "securityContext": {
                    "runAsNonRoot": true, "runAsUser": MOVER_UID, "fsGroup": 1052,
                    "fsGroupChangePolicy": "Always", "supplementalGroups": [5],
                },
                "containers": [{
                    "securityContext": { "readOnlyRootFilesystem": true, "runAsUser": 1050, "runAsGroup": 1051 },
                    "resources": { "limits": { "memory": "1Gi" }, "requests": { "cpu": 1 } },
                }],
                "nodeSelector": { "disk": "fast" },
                "tolerations": [{ "key": "backup", "operator": "Exists" }],
            })
        );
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
            json!({ "azure": {} }),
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
        (mover.op, mover.target) = (names::OP_RESTORE, Some("back".into()));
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

        (mover.op, mover.target) = (names::OP_RESOLVE, None);
        let resolving = mounted(mover.job().unwrap());
        assert!(resolving(RESTORE_DIR).is_none() && resolving(parent).is_none());
        assert_eq!(resolving(REPOSITORY_DIR).unwrap().0["readOnly"], true);
    }
}
