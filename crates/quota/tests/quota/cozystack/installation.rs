//! Installs Cozystack's CRDs, default backup strategies and tenants from a source checkout, and runs its
//! controllers. Schemaless CRDs replace Cozystack's aggregated API, Flux and the database operators' APIs.

use super::operators::DRIVERS;
use crate::operator::{Tenant, install_crd, permissive};
use holdfast_api::names;
use holdfast_devcluster::seaweed::BUCKET;
use k8s_openapi::api::core::v1::ResourceQuota;
use kube::api::{Api, DeleteParams, DynamicObject, ListParams, Patch, PatchParams};
use kube::core::{ApiResource, GroupVersion, GroupVersionKind};
use serde_json::{Value, json};
use std::path::PathBuf;
use tokio::process::{Child, Command};

const SOURCE: &str = "HOLDFAST_E2E_COZYSTACK";
const CONTROLLERS: &str = "HOLDFAST_E2E_COZYSTACK_CONTROLLERS";

/// An `apiVersion` and a `kind`.
pub type Type<'a> = (&'a str, &'a str);
const HELM_RELEASE: Type<'static> = ("helm.toolkit.fluxcd.io/v2", "HelmRelease");
pub const APPS: &str = "apps.cozystack.io/v1alpha1";
pub const BACKUPS: &str = "backups.cozystack.io/v1alpha1";
pub const ROOT: &str = "tenant-root";
pub const VELERO: &str = "cozy-velero";

/// Running Cozystack controllers and one tenant below the root.
pub struct Cozystack {
    pub tenant: Tenant,
    source: PathBuf,
    controllers: Option<Child>,
}

fn gvk((api_version, kind): Type<'_>) -> GroupVersionKind {
    api_version
        .parse::<GroupVersion>()
        .expect("an apiVersion")
        .with_kind(kind)
}

impl Cozystack {
    /// `limits` is the Tenant's `resourceQuotas`.
    pub async fn start(limits: Value) -> Self {
        let source = std::env::var(SOURCE).expect(SOURCE);
        let command = std::env::var(CONTROLLERS).expect(CONTROLLERS);
        let mut tenant = Tenant::exclusive("cozy").await;
        // The tenant chart creates the namespace instead.
        tenant.fixture.clone().end().await;
        let name = tenant.namespace().replace('-', "");
        tenant.fixture.namespace = format!("tenant-{name}");
        let mut this = Self {
            tenant,
            source: source.into(),
            controllers: None,
        };
        this.install_crds().await;
        for namespace in [ROOT, VELERO] {
            this.apply(("v1", "Namespace"), "", namespace, json!({})).await;
        }
        this.apply_tenant(ROOT, &name, limits).await;
        let kubeconfig = std::env::var("HOLDFAST_E2E_CONTROL_PLANE").expect("checked");
        let child = Command::new("sh")
            .args(["-c", &format!("exec {command}")])
            .env("KUBECONFIG", kubeconfig)
            .kill_on_drop(true)
            .spawn();
        this.controllers = Some(child.expect("a shell"));
        this
    }

    async fn install_crds(&self) {
        let client = &self.tenant.fixture.client;
        for chart in ["backup-controller", "backupstrategy-controller"] {
            let directory = self.source.join(format!("packages/system/{chart}/definitions"));
            for file in std::fs::read_dir(directory)
                .expect("a Cozystack checkout")
                .flatten()
            {
                if file.path().extension() == Some("yaml".as_ref()) {
                    let text = std::fs::read_to_string(file.path()).expect("read");
                    install_crd(client, serde_saphyr::from_str(&text).expect("YAML")).await;
                }
            }
        }
        let mut fakes = vec![HELM_RELEASE, ("barmancloud.cnpg.io/v1", "ObjectStore")];
        for driver in &DRIVERS {
            fakes.push((APPS, driver.application));
            if let Some(cluster) = driver.cluster {
                fakes.extend([driver.run, (driver.run.0, cluster)]);
            }
        }
        for fake in fakes {
            let resource = ApiResource::from_gvk(&gvk(fake));
            install_crd(
                client,
                permissive(
                    &resource.group,
                    &resource.version,
                    &resource.kind,
                    &resource.plural,
                    "Namespaced",
                ),
            )
            .await;
        }
    }

    /// Applies the default strategies and the BackupClasses `cozy-default` and `snapshot`.
    pub async fn install_strategies(&self, endpoint: &str) {
        let bucket = format!(
            "--set=backupStorage.bucketNameOverride={BUCKET},backupStorage.endpoint={endpoint},snapshot.enabled=true"
        );
        for object in self.render("system/backupstrategy-controller", &[&bucket]).await {
            if object["apiVersion"]
                .as_str()
                .is_some_and(|version| version.contains(names::BACKUPS_GROUP))
            {
                self.apply_rendered(&object).await;
            }
        }
    }

    /// Creates or updates a Tenant: its HelmRelease, and the namespace and quota that the tenant chart renders.
    pub async fn apply_tenant(&self, parent: &str, name: &str, limits: Value) {
        let release = format!("tenant-{name}");
        let values =
            format!(r#"_cluster={{"root-host":"example.test"}},_namespace={{}},resourceQuotas={limits}"#);
        let args = [
            "--name-template",
            &release,
            "--namespace",
            parent,
            "--set-json",
            &values,
        ];
        for object in self.render("apps/tenant", &args).await {
            if matches!(
                object["kind"].as_str(),
                Some("Namespace" | "ResourceQuota" | "LimitRange")
            ) {
                self.apply_rendered(&object).await;
            }
        }
        let labelled =
            json!({ "metadata": { "labels": { "apps.cozystack.io/application.kind": "Tenant" } } });
        self.apply(HELM_RELEASE, parent, &release, labelled).await;
    }

    /// Runs `kubectl holdfast quota` with the roles of the tenant's administrator, and returns its output on one line.
    pub async fn quota_report(&self, namespace: &str) -> String {
        for (chart, template) in [
            ("cozystack-basics", "clusterroles"),
            ("backup-controller", "tenant-clusterroles"),
        ] {
            let only = format!("--show-only=templates/{template}.yaml");
            let args = [&only, r#"--set-json=_cluster={"root-host":"example.test"}"#];
            for mut role in self.render(&format!("system/{chart}"), &args).await {
                // The controller manager writes the rules of an aggregated role.
                if role["aggregationRule"].is_object() {
                    role.as_object_mut().expect("an object").remove("rules");
                }
                self.apply_rendered(&role).await;
            }
        }
        let binding = json!({
            "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cozy:tenant:admin" },
            "subjects": [{ "kind": "User", "name": namespace }],
        });
        self.apply(
            ("rbac.authorization.k8s.io/v1", "RoleBinding"),
            namespace,
            "admin",
            binding,
        )
        .await;
        let fixture = &self.tenant.fixture;
        let quotas = Api::<ResourceQuota>::namespaced(fixture.as_user(namespace).await, namespace);
        fixture
            .until("the role to take effect", async || {
                quotas.list(&ListParams::default()).await.is_ok()
            })
            .await;
        let plugin = holdfast_devcluster::cargo::plugin_of_test().expect("the plugin");
        let output = Command::new(plugin)
            .args(["quota", "-n", namespace, "--as", namespace])
            .env(
                "KUBECONFIG",
                std::env::var("HOLDFAST_E2E_CONTROL_PLANE").expect("checked"),
            )
            .output()
            .await
            .expect("the plugin is built");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout)
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
    }

    async fn render(&self, chart: &str, args: &[&str]) -> Vec<Value> {
        let chart = self.source.join("packages").join(chart);
        let output = Command::new("helm")
            .arg("template")
            .arg(chart)
            .args(args)
            .output()
            .await
            .expect("helm in PATH");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        // The YAML parser rejects the charts' long runs of comments.
        let text = String::from_utf8_lossy(&output.stdout);
        let lines: Vec<&str> = text
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'))
            .collect();
        lines
            .join("\n")
            .split("\n---\n")
            .filter(|document| document.contains("apiVersion:"))
            .map(|document| serde_saphyr::from_str(document).expect("YAML"))
            .collect()
    }

    async fn apply_rendered(&self, object: &Value) {
        let text = |pointer| {
            object
                .pointer(pointer)
                .and_then(Value::as_str)
                .unwrap_or_default()
        };
        self.apply(
            (text("/apiVersion"), text("/kind")),
            text("/metadata/namespace"),
            text("/metadata/name"),
            object.clone(),
        )
        .await;
    }

    /// The API of a kind. The namespace is empty for a cluster-scoped kind.
    pub async fn api(&self, kind: Type<'_>, namespace: &str) -> Api<DynamicObject> {
        let client = self.tenant.fixture.client.clone();
        let (resource, _) = kube::discovery::pinned_kind(&client, &gvk(kind))
            .await
            .expect(kind.1);
        if namespace.is_empty() {
            Api::all_with(client, &resource)
        } else {
            Api::namespaced_with(client, namespace, &resource)
        }
    }

    /// Applies an object with server-side apply.
    pub async fn apply(&self, kind: Type<'_>, namespace: &str, name: &str, mut object: Value) {
        (object["apiVersion"], object["kind"]) = (json!(kind.0), json!(kind.1));
        object["metadata"]["name"] = json!(name);
        self.api(kind, namespace)
            .await
            .patch(name, &PatchParams::apply("tests").force(), &Patch::Apply(&object))
            .await
            .expect(name);
    }

    /// Deletes a namespace's Backups and waits for Cozystack to remove its finalizers. Their data stays in the bucket.
    pub async fn delete_backups(&self, namespace: &str) {
        let backups = self.api((BACKUPS, "Backup"), namespace).await;
        let all = ListParams::default();
        // The drivers' own cleanup needs credentials and pods, which this installation lacks.
        let skip = json!({ "metadata": { "annotations": { "backups.cozystack.io/skip-artifact-cleanup": "true" } } });
        for backup in backups.list(&all).await.expect("listed") {
            let name = backup.metadata.name.expect("a name");
            let annotated = backups
                .patch(&name, &PatchParams::default(), &Patch::Merge(&skip))
                .await;
            assert!(annotated.is_ok() || backups.get_opt(&name).await.expect("read").is_none());
        }
        backups
            .delete_collection(&DeleteParams::default(), &all)
            .await
            .expect("deleted");
        self.tenant
            .fixture
            .until("the Backups to be deleted", async || {
                backups.list(&all).await.expect("listed").items.is_empty()
            })
            .await;
    }

    /// Stops the controllers and restores the CRDs that the other tests expect.
    pub async fn end(self) {
        self.delete_backups(self.tenant.namespace()).await;
        self.controllers.expect("started").kill().await.expect("stopped");
        for crd in holdfast_api::crd::cozystack() {
            install_crd(&self.tenant.fixture.client, json!(crd)).await;
        }
        self.tenant.operator.restart();
        self.tenant.end().await;
    }
}
