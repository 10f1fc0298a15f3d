//! The fixture for admission policy tests: a namespace, sample objects and impersonated users with different
//! RBAC permissions. The chart must be installed; the operator need not run.

use holdfast_e2e::TIMEOUT;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use holdfast_api::names;
use kube::api::{Api, DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::gvk::GroupVersionKind;
use kube::discovery::ApiResource;
use kube::{Client, Config};
use serde_json::{Value, json};

/// A finalizer that no operator removes.
pub const FINALIZER: &str = "holdfast.test/hold";
/// The Repository and the Snapshot of the namespace.
pub const NAME: &str = "mine";

/// An API server response.
pub type Response = Result<DynamicObject, kube::Error>;

/// The API of `kind` in `namespace`; none: cluster-wide.
fn api(client: &Client, kind: &str, namespace: Option<&str>) -> Api<DynamicObject> {
    let (group, version) = match kind {
        "Job" => ("batch", "v1"),
        "Deployment" => ("apps", "v1"),
        "Pod" => ("", "v1"),
        "Namespace" | "Service" | "Secret" => ("", "v1"),
        "Role" | "RoleBinding" | "ClusterRole" | "ClusterRoleBinding" => ("rbac.authorization.k8s.io", "v1"),
        "ValidatingAdmissionPolicy" | "ValidatingAdmissionPolicyBinding" => {
            ("admissionregistration.k8s.io", "v1")
        }
        "Artifact" | "BackupStore" => (names::LEDGER_GROUP, "v1alpha1"),
        "Backup" => (names::BACKUPS_GROUP, names::BACKUPS_VERSION),
        _ => (names::GROUP, names::VERSION),
    };
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
    match namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    }
}

/// A client that impersonates a user.
#[derive(Clone)]
pub struct User {
    pub name: String,
    client: Client,
    namespace: String,
    dry: bool,
}

impl User {
    /// A copy whose writes are dry runs.
    pub fn dry(&self) -> Self {
        Self {
            dry: true,
            ..self.clone()
        }
    }

    /// The API of `kind` as this user.
    pub fn api(&self, kind: &str) -> Api<DynamicObject> {
        let wide = kind.starts_with("Cluster")
            || kind.starts_with("Validating")
            || ["Namespace", "Artifact", "BackupStore"].contains(&kind);
        api(&self.client, kind, (!wide).then_some(self.namespace.as_str()))
    }

    fn params(&self) -> PatchParams {
        PatchParams {
            dry_run: self.dry,
            ..PatchParams::default()
        }
    }

    pub async fn create(&self, object: Value) -> Response {
        let kind = object["kind"].as_str().unwrap_or_default().to_owned();
        let object: DynamicObject = serde_json::from_value(object).map_err(kube::Error::SerdeError)?;
        let params = PostParams {
            dry_run: self.dry,
            ..PostParams::default()
        };
        self.api(&kind).create(&params, &object).await
    }

    /// Merges `change` into an object.
    pub async fn patch(&self, kind: &str, name: &str, change: Value) -> Response {
        self.api(kind)
            .patch(name, &self.params(), &Patch::Merge(change))
            .await
    }

    pub async fn annotate(&self, kind: &str, name: &str, key: &str, value: Value) -> Response {
        self.patch(
            kind,
            name,
            json!({ "metadata": { "annotations": { key: value } } }),
        )
        .await
    }

    /// Merges `status` into an object's status.
    pub async fn patch_status(&self, kind: &str, name: &str, status: Value) -> Response {
        self.api(kind)
            .patch_status(name, &self.params(), &Patch::Merge(json!({ "status": status })))
            .await
    }

    /// Applies `object`, creating it if there is none.
    pub async fn apply(&self, object: Value) -> Response {
        let kind = object["kind"].as_str().unwrap_or_default();
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let params = PatchParams {
            dry_run: self.dry,
            ..PatchParams::apply("someone").force()
        };
        self.api(kind).patch(name, &params, &Patch::Apply(&object)).await
    }

    /// Deletes an object and removes its finalizers.
    pub async fn force_delete(&self, kind: &str, name: &str) -> Result<()> {
        let api = self.api(kind);
        api.delete(name, &DeleteParams::background())
            .await
            .with_context(|| format!("{kind} {name} could not be deleted"))?;
        match self
            .patch(kind, name, json!({ "metadata": { "finalizers": null } }))
            .await
        {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(error) => bail!("the finalizers of {kind} {name} could not be removed: {error}"),
        }
        let existing = api.get_opt(name).await?;
        ensure!(existing.is_none(), "{kind} {name} is still there: {existing:?}");
        Ok(())
    }
}

/// A namespace with a Repository and a Snapshot in it, a ClusterRepository, and their users.
pub struct Fixture {
    pub namespace: String,
    /// An administrator of the cluster.
    pub admin: User,
    /// May get, create, update, patch and delete Snapshots, repositories and Jobs, statuses too.
    pub editor: User,
    /// The operator's ServiceAccount.
    pub operator: User,
    kubeconfig: Kubeconfig,
}

impl Fixture {
    /// Creates a user with the editor's permissions.
    pub async fn user(&self, name: &str) -> Result<User> {
        let name = format!("{name}-{}", self.namespace);
        self.bind(&name, "ClusterRoleBinding", &self.namespace, "all")
            .await?;
        let user = as_user(&self.kubeconfig, &self.namespace, Some(&name)).await?;
        self.until("the user's permissions", async || {
            let response = user.dry().annotate("Repository", NAME, "a", json!("b")).await;
            let other = user
                .dry()
                .annotate("ClusterRepository", &self.namespace, "a", json!("b"))
                .await;
            response.is_ok() && other.is_ok()
        })
        .await?;
        Ok(user)
    }

    /// Creates a user without permissions.
    pub async fn user_without_roles(&self, name: &str) -> Result<User> {
        let name = format!("{name}-{}", self.namespace);
        as_user(&self.kubeconfig, &self.namespace, Some(&name)).await
    }

    /// A client for the Job controller's ServiceAccount.
    pub async fn job_controller(&self) -> Result<User> {
        let name = "system:serviceaccount:kube-system:job-controller";
        as_user(&self.kubeconfig, &self.namespace, Some(name)).await
    }

    /// A suspended delete Job that the operator may create.
    pub async fn mover_job(&self, name: &str) -> Result<Value> {
        let deployments = api(&self.admin.client, "Deployment", Some(names::OPERATOR_NAMESPACE));
        let operator = deployments.get("holdfast-operator").await?.data;
        let env = operator["spec"]["template"]["spec"]["containers"][0]["env"].as_array();
        let image = env
            .into_iter()
            .flatten()
            .find(|v| v["name"] == "HOLDFAST_MOVER_IMAGE");
        let mut job = batch_job(name);
        let pod = &mut job["spec"]["template"]["spec"];
        pod["serviceAccountName"] = json!(names::MOVER_SERVICE_ACCOUNT);
        pod["automountServiceAccountToken"] = json!(false);
        pod["securityContext"] = json!({ "runAsNonRoot": true });
        pod["containers"][0]["image"] = image.context("no mover image")?["value"].clone();
        pod["containers"][0]["securityContext"] = json!({ "allowPrivilegeEscalation": false });
        Ok(job)
    }

    /// Installs any missing Cozystack CRDs.
    pub async fn cozystack(&self) -> Result<()> {
        holdfast_e2e::cozystack::install(&self.admin.client).await
    }

    /// Gives `user` a ClusterRole, in the namespace or in the whole cluster.
    pub async fn bind(&self, user: &str, kind: &str, role: &str, suffix: &str) -> Result<()> {
        self.admin
            .create(json!({
                "apiVersion": "rbac.authorization.k8s.io/v1", "kind": kind,
                "metadata": { "name": format!("{user}-{suffix}"), "labels": { "holdfast.test/world": self.namespace } },
                "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role },
                "subjects": [{ "apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": user }],
            }))
            .await?;
        Ok(())
    }

    /// Creates a ClusterRole that is deleted with the fixture.
    pub async fn role(&self, name: &str, rules: Value) -> Result<()> {
        self.admin
            .create(json!({
                "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
                "metadata": { "name": name, "labels": { "holdfast.test/world": self.namespace } },
                "rules": rules,
            }))
            .await?;
        Ok(())
    }

    /// Sets the status `from` as the operator, and returns the response to `user` patching exactly that version with
    /// `to`. Starts over after a conflict, because a running operator corrects a made-up status.
    pub async fn change_status(
        &self,
        user: &User,
        kind: &str,
        name: &str,
        from: &Value,
        to: &Value,
    ) -> Result<Response> {
        loop {
            let prepared = self.operator.patch_status(kind, name, from.clone()).await;
            let version = allowed("a status update by the operator", prepared)?
                .metadata
                .resource_version;
            let patch = Patch::Merge(json!({ "metadata": { "resourceVersion": version }, "status": to }));
            match user.api(kind).patch_status(name, &user.params(), &patch).await {
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                response => return Ok(response),
            }
        }
    }

    /// Waits until `condition` holds.
    pub async fn until(&self, description: &str, condition: impl AsyncFn() -> bool) -> Result<()> {
        let started = Instant::now();
        while !condition().await {
            ensure!(
                started.elapsed() < TIMEOUT,
                "waited {TIMEOUT:?} for {description}"
            );
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }

    /// A repository of `kind`, with `more` merged into its spec.
    pub fn repository(&self, kind: &str, name: &str, more: &Value) -> Value {
        let mut object = json!({
            "apiVersion": names::API_VERSION, "kind": kind, "metadata": { "name": name },
            "spec": {
                "engine": "Restic",
                "backend": { "filesystem": { "volume": { "pvc": { "name": "none" } } } },
                "encryption": { "passwordSecretRef": { "name": "none" } },
            },
        });
        if kind == "ClusterRepository" {
            object["spec"]["allowedNamespaces"] = json!({ "list": [self.namespace] });
            object["spec"]["encryption"]["passwordSecretRef"]["namespace"] = json!(self.namespace);
            object["metadata"]["labels"] = json!({ "holdfast.test/world": self.namespace });
        }
        for (key, value) in more.as_object().into_iter().flatten() {
            object["spec"][key] = value.clone();
        }
        object
    }

    /// A SnapshotPolicy whose repository and PVC do not exist.
    pub fn policy(&self, name: &str) -> Value {
        json!({
            "apiVersion": names::API_VERSION, "kind": "SnapshotPolicy", "metadata": { "name": name },
            "spec": { "repository": { "name": "none" }, "sources": [{ "pvc": { "name": "none" } }] },
        })
    }

    async fn prepare(&self) -> Result<()> {
        let ns = &self.namespace;
        self.admin
            .create(json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": ns } }))
            .await?;
        let edit = ["get", "list", "watch", "create", "update", "patch", "delete"];
        self.role(
            ns,
            json!([
                { "apiGroups": [names::GROUP], "verbs": edit, "resources": [
                    "snapshots", "snapshots/status", "repositories", "repositories/status",
                    "clusterrepositories", "clusterrepositories/status", "snapshotpolicies"] },
                { "apiGroups": ["batch"], "verbs": edit, "resources": ["jobs"] },
                { "apiGroups": [""], "verbs": ["get"], "resources": ["secrets"], "resourceNames": ["none"] },
            ]),
        )
        .await?;
        self.bind(&self.editor.name, "ClusterRoleBinding", ns, "all")
            .await?;
        self.admin
            .create(self.repository("Repository", NAME, &json!({})))
            .await?;
        self.admin
            .create(self.repository("ClusterRepository", ns, &json!({})))
            .await?;
        self.admin.create(self.policy(NAME)).await?;
        self.admin.create(snapshot(NAME, json!({}))).await?;
        self.policies_are_in_force().await
    }

    /// Waits until each admission policy rejects a dry-run request.
    async fn policies_are_in_force(&self) -> Result<()> {
        let editor = self.editor.dry();
        let forged = json!({ "uniqueId": "forged", "deletion": { "job": "forged" } });
        self.until("the admission policies to take effect", async || {
            let responses = [
                editor
                    .annotate("Snapshot", NAME, names::PRUNED_BY, json!("retention"))
                    .await,
                editor
                    .annotate("Repository", NAME, names::ALLOW_MASS_DELETION, json!("x"))
                    .await,
                editor.patch_status("Repository", NAME, forged.clone()).await,
                editor.patch_status("Snapshot", NAME, forged.clone()).await,
                editor.create(batch_job("forged")).await,
            ];
            responses.iter().all(|response| policy(response).is_some())
        })
        .await
    }

    async fn remove(&self) -> Result<()> {
        let all = ListParams::default();
        let mine = all
            .clone()
            .labels(&format!("holdfast.test/world={}", self.namespace));
        for (kind, which) in [
            ("ClusterRoleBinding", &mine),
            ("ClusterRole", &mine),
            ("ClusterRepository", &mine),
            ("BackupStore", &mine),
            ("Job", &all),
            ("Repository", &all),
            ("SnapshotPolicy", &all),
            ("Snapshot", &all),
        ] {
            for object in self.admin.api(kind).list(which).await? {
                let name = object.metadata.name.unwrap_or_default();
                self.admin.force_delete(kind, &name).await?;
            }
        }
        // A running operator may recreate these.
        for record in self.admin.api("Artifact").list(&mine).await? {
            let name = record.metadata.name.unwrap_or_default();
            self.operator
                .api("Artifact")
                .delete(&name, &DeleteParams::default())
                .await?;
        }
        self.admin
            .api("Namespace")
            .delete(&self.namespace, &DeleteParams::default())
            .await?;
        Ok(())
    }
}

/// Runs `test` with a fresh fixture.
pub async fn with(name: &str, test: impl AsyncFnOnce(&Fixture) -> Result<()>) -> Result<()> {
    let path = holdfast_e2e::lab::test_kubeconfig()?;
    // A provider may already be installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let kubeconfig = Kubeconfig::read_from(&path).context("the kubeconfig cannot be read")?;
    let random = jiff::Timestamp::now().as_nanosecond() % 0x1_0000_0000;
    let namespace = format!("who-may-{name}-{random:08x}");
    let operator = format!(
        "system:serviceaccount:{}:holdfast-operator",
        names::OPERATOR_NAMESPACE
    );
    let fixture = Fixture {
        admin: as_user(&kubeconfig, &namespace, None).await?,
        editor: as_user(&kubeconfig, &namespace, Some(&format!("editor-{namespace}"))).await?,
        operator: as_user(&kubeconfig, &namespace, Some(&operator)).await?,
        namespace,
        kubeconfig,
    };
    let result = match fixture.prepare().await {
        Ok(()) => test(&fixture).await,
        Err(error) => Err(error),
    };
    let removed = fixture.remove().await.context("cannot clean up the fixture");
    result.and(removed)
}

async fn as_user(kubeconfig: &Kubeconfig, namespace: &str, name: Option<&str>) -> Result<User> {
    let mut config =
        Config::from_custom_kubeconfig(kubeconfig.clone(), &KubeConfigOptions::default()).await?;
    config.auth_info.impersonate = name.map(str::to_owned);
    Ok(User {
        name: name.unwrap_or("an administrator").to_owned(),
        client: Client::try_from(config)?,
        namespace: namespace.to_owned(),
        dry: false,
    })
}

/// A Snapshot with these annotations and a finalizer that no operator removes.
pub fn snapshot(name: &str, annotations: Value) -> Value {
    json!({
        "apiVersion": names::API_VERSION, "kind": "Snapshot",
        "metadata": { "name": name, "annotations": annotations, "finalizers": [FINALIZER] },
        "spec": { "policyRef": { "name": "none" } },
    })
}

/// A suspended Job.
pub fn job(name: &str) -> Value {
    json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": { "name": name, "labels": {}, "finalizers": [FINALIZER] },
        "spec": { "suspend": true, "template": {
            "metadata": { "annotations": { "work": "nothing" } },
            "spec": { "restartPolicy": "Never", "containers": [{ "name": "one", "image": "none.invalid/none" }] },
        } },
    })
}

/// A suspended Job labelled as a delete Job.
pub fn batch_job(name: &str) -> Value {
    let mut job = job(name);
    job["metadata"]["labels"][names::OP_LABEL] = json!(names::OP_DELETE_BATCH);
    job["metadata"]["annotations"] = json!({ names::DELETE_MEMBERS: "a,b" });
    job
}

/// The rejection message, if a Holdfast admission policy rejected the request.
fn policy(response: &Response) -> Option<&str> {
    match response {
        Err(kube::Error::Api(status)) if status.code == 403 => status
            .message
            .contains("ValidatingAdmissionPolicy 'holdfast-")
            .then_some(status.message.as_str()),
        _ => None,
    }
}

/// Asserts that a Holdfast admission policy rejected the request with a message containing all `fragments`.
pub fn rejected(description: &str, response: Response, fragments: &[&str]) -> Result<()> {
    let Some(message) = policy(&response) else {
        bail!("{description} was not rejected by a policy: {response:?}");
    };
    for fragment in fragments {
        ensure!(
            message.contains(fragment),
            "{description}: the rejection does not contain {fragment}: {message}"
        );
    }
    Ok(())
}

/// Asserts that the request was admitted.
pub fn allowed(description: &str, response: Response) -> Result<DynamicObject> {
    response.with_context(|| format!("{description} was rejected"))
}
