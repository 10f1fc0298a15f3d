//! Connects tests to a cluster with Holdfast installed, and reads the operator's settings from its
//! Deployment.

use crate::tier::Timers;
use crate::wait::{Poll, until};
use anyhow::{Context, Result};
use holdfast_api::names;
use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Api, DynamicObject, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::gvk::GroupVersionKind;
use kube::discovery::ApiResource;
use kube::{Client, Config, Resource};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Name of the operator's Deployment as the chart installs it.
pub const DEPLOYMENT: &str = "holdfast-operator";
/// The image with a shell that the local cluster's node has.
pub const TOOLS_IMAGE: &str = "localhost/holdfast-busybox:dev";

/// A connection to the test cluster.
#[derive(Clone)]
pub struct Lab {
    /// An administrator's client.
    pub client: Client,
    pub kubeconfig: PathBuf,
    /// UID of the `kube-system` namespace, which identifies the cluster.
    pub cluster: String,
    /// The mover's image, as the operator uses it.
    pub mover_image: String,
    /// An image with a shell.
    pub tools_image: String,
    /// The operator's timers at the time of connecting.
    pub timers: Timers,
    /// Set for a rootless cluster, which runs no helper Jobs and keeps the logs of movers in this directory.
    pub rootless_logs: Option<PathBuf>,
}

impl Lab {
    /// Connects to the cluster. Fails if it is unreachable or Holdfast is not installed.
    pub async fn open(kubeconfig: &Path, tools_image: &str) -> Result<Self> {
        // A provider may already be installed.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let file = Kubeconfig::read_from(kubeconfig)
            .with_context(|| format!("the kubeconfig {} cannot be read", kubeconfig.display()))?;
        let mut config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
        if config.cluster_url.host() == Some("127.0.0.1") {
            config.proxy_url = None;
        }
        let client = Client::try_from(config)?;
        let namespaces: Api<Namespace> = Api::all(client.clone());
        let system = namespaces
            .get("kube-system")
            .await
            .with_context(|| format!("the cluster of {} does not answer", kubeconfig.display()))?;
        let deployments: Api<Deployment> = Api::namespaced(client.clone(), names::OPERATOR_NAMESPACE);
        let deployment = deployments.get(DEPLOYMENT).await.with_context(|| {
            format!(
                "Holdfast is not installed in the cluster of {}: run `cargo xtask deploy`",
                kubeconfig.display()
            )
        })?;
        let env: BTreeMap<String, String> = deployment
            .spec
            .and_then(|s| s.template.spec)
            .into_iter()
            .flat_map(|pod| pod.containers)
            .flat_map(|container| container.env.unwrap_or_default())
            .filter_map(|variable| Some((variable.name, variable.value?)))
            .collect();
        let mover_image = env
            .get("HOLDFAST_MOVER_IMAGE")
            .cloned()
            .context("the operator's Deployment names no HOLDFAST_MOVER_IMAGE")?;
        Ok(Self {
            client,
            kubeconfig: kubeconfig.to_path_buf(),
            cluster: system.metadata.uid.unwrap_or_default(),
            mover_image,
            tools_image: tools_image.to_owned(),
            timers: Timers::from_env(&env)?,
            rootless_logs: None,
        })
    }

    /// Whether the cluster has no node, and runs movers as processes of the current user.
    pub fn is_rootless(&self) -> bool {
        self.rootless_logs.is_some()
    }

    /// Connects to the test cluster.
    pub async fn for_test() -> Result<Self> {
        let kubeconfig = test_kubeconfig()?;
        let tools = std::env::var("HOLDFAST_E2E_TOOLS_IMAGE").unwrap_or_else(|_| TOOLS_IMAGE.to_owned());
        Self::open(&kubeconfig, &tools).await
    }

    /// A copy with its own connection pool.
    pub async fn another_client(&self) -> Result<Self> {
        let file = Kubeconfig::read_from(&self.kubeconfig)?;
        let config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
        Ok(Self {
            client: Client::try_from(config)?,
            ..self.clone()
        })
    }

    /// Waits until the operator has enabled its audit webhook, which it disables while the machine is overloaded.
    pub async fn records_users(&self, limit: Duration) -> Result<()> {
        let api: Api<ValidatingWebhookConfiguration> = Api::all(self.client.clone());
        until("the audit webhook to be enabled", limit, || async {
            let configuration = api.get(names::AUDIT_WEBHOOK_CONFIGURATION).await?;
            Ok(match configuration.webhooks.as_deref() {
                Some([_probe, _requests]) => Poll::Ready(()),
                Some(_) | None => Poll::Pending(format!("{:?}", configuration.metadata.annotations)),
            })
        })
        .await
    }

    /// Creates an object of any kind.
    pub async fn create(&self, object: Value) -> Result<DynamicObject, kube::Error> {
        self.post(object, false).await
    }

    /// Creates an object as a dry run and returns the API server's rejection message, if any.
    pub async fn rejection(&self, object: Value) -> Result<Option<String>, kube::Error> {
        match self.post(object, true).await {
            Ok(_) => Ok(None),
            Err(kube::Error::Api(status)) if (400..500).contains(&status.code) => {
                Ok(Some(status.message.clone()))
            }
            Err(error) => Err(error),
        }
    }

    async fn post(&self, object: Value, dry_run: bool) -> Result<DynamicObject, kube::Error> {
        let object: DynamicObject = serde_json::from_value(object).map_err(kube::Error::SerdeError)?;
        let types = object.types.clone().unwrap_or_default();
        let (group, version) = types
            .api_version
            .split_once('/')
            .unwrap_or(("", types.api_version.as_str()));
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, &types.kind));
        let api: Api<DynamicObject> = match &object.metadata.namespace {
            Some(namespace) => Api::namespaced_with(self.client.clone(), namespace, &resource),
            None => Api::all_with(self.client.clone(), &resource),
        };
        let params = PostParams {
            dry_run,
            ..PostParams::default()
        };
        api.create(&params, &object).await
    }

    /// The API of a namespaced kind.
    pub fn api<K>(&self, namespace: &str) -> Api<K>
    where
        K: Resource<Scope = k8s_openapi::NamespaceResourceScope>,
        K::DynamicType: Default,
    {
        Api::namespaced(self.client.clone(), namespace)
    }
}

/// Returns `HOLDFAST_E2E_KUBECONFIG`. Fails if it is not set.
pub fn test_kubeconfig() -> Result<PathBuf> {
    std::env::var_os("HOLDFAST_E2E_KUBECONFIG")
        .map(PathBuf::from)
        .context("HOLDFAST_E2E_KUBECONFIG is not set: run `cargo xtask test --only e2e`")
}
