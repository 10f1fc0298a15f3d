//! Connects to the cluster with the user's kubeconfig and turns API errors into actionable messages.

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow};
use holdfast_api::names::{API_VERSION, LEDGER_GROUP};
use holdfast_core::deletion::RepositoryKey;
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec,
};
use kube::api::{ListParams, PostParams};
use kube::core::NamespaceResourceScope;
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;

use crate::client::failure::{Code, failure};
use crate::client::pages::Pages;
use crate::client::wait::Outage;
use crate::client::{MANAGER, credentials, kubeconfig};

/// Parts of the messages with which admission, as opposed to RBAC, answers 403 Forbidden.
const ADMISSION_DENIALS: [&str; 4] = [
    "ValidatingAdmissionPolicy",
    "admission webhook",
    "exceeded quota",
    "being terminated",
];

/// Connection flags.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Connection options")]
#[group(skip)]
pub struct Args {
    /// Namespace to use. Defaults to the namespace of the kubeconfig context.
    #[arg(short, long, global = true)]
    pub namespace: Option<String>,
    /// Path to the kubeconfig file. Defaults to $KUBECONFIG or ~/.kube/config.
    #[arg(long, global = true)]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context to use. Defaults to the current context.
    #[arg(long, global = true)]
    context: Option<String>,
    /// Username to impersonate.
    #[arg(long = "as", global = true, value_name = "USER")]
    impersonate: Option<String>,
    /// Group to impersonate. Can be repeated.
    #[arg(long, global = true, value_name = "GROUP")]
    as_group: Vec<String>,
}

/// A connection to the API server.
#[derive(Clone)]
pub struct Connection {
    /// Client with the user's credentials.
    pub client: Client,
    /// The namespace that `-n` or the kubeconfig selects.
    pub namespace: String,
}

impl Connection {
    /// The same connection with another namespace selected.
    pub fn in_namespace(&self, namespace: &str) -> Self {
        Self {
            client: self.client.clone(),
            namespace: namespace.to_owned(),
        }
    }

    /// Checks each RBAC permission with a SelfSubjectAccessReview. If reviews are forbidden, the check is
    /// left to the actual write.
    ///
    /// # Errors
    /// With the paired message for the first denied permission, or if the review request fails.
    pub async fn require_permissions(
        &self,
        permissions: impl IntoIterator<Item = (ResourceAttributes, String)>,
    ) -> Result<()> {
        let api: Api<SelfSubjectAccessReview> = Api::all(self.client.clone());
        for (permission, missing) in permissions {
            let review = SelfSubjectAccessReview {
                spec: SelfSubjectAccessReviewSpec {
                    resource_attributes: Some(permission),
                    ..SelfSubjectAccessReviewSpec::default()
                },
                ..SelfSubjectAccessReview::default()
            };

            match api.create(&PostParams::default(), &review).await {
                Ok(response) if response.status.as_ref().is_some_and(|status| !status.allowed) => {
                    return Err(failure(Code::Forbidden, missing));
                }
                Ok(_) => {}
                Err(error) if RequestInfo::forbidden(&error) => return Ok(()),
                Err(error) => {
                    let request = RequestInfo {
                        verb: "create",
                        plural: "selfsubjectaccessreviews",
                        name: None,
                        namespace: None,
                    };
                    return Err(request.failed(error));
                }
            }
        }
        Ok(())
    }
}

impl Args {
    /// The flags that select the same cluster and user in another command.
    pub fn flags(&self) -> Vec<String> {
        let kubeconfig = self
            .kubeconfig
            .iter()
            .map(|path| format!("--kubeconfig={}", path.display()));
        kubeconfig
            .chain(self.context.iter().map(|name| format!("--context={name}")))
            .chain(self.impersonate.iter().map(|name| format!("--as={name}")))
            .chain(self.as_group.iter().map(|name| format!("--as-group={name}")))
            .collect()
    }

    /// Whether the flags, a kubeconfig or the pod's ServiceAccount select a cluster.
    pub fn is_configured(&self) -> bool {
        self.context.is_some() || kubeconfig::selects_cluster(self.kubeconfig.as_deref())
    }

    /// Reads the kubeconfig; nothing is sent yet.
    pub fn connect(&self) -> Result<Connection> {
        #[cfg(test)]
        if let Some(simulated) = crate::testing::connection(self.namespace.as_deref()) {
            return Ok(simulated);
        }

        let mut config = kubeconfig::load(self.kubeconfig.as_deref(), self.context.as_deref())?;
        // The API server derives the field manager from this header if a write names none.
        let agent = format!("{MANAGER}/{}", env!("CARGO_PKG_VERSION"));
        config.headers.push((http::header::USER_AGENT, agent.parse()?));

        if let Some(user) = &self.impersonate {
            config.auth_info.impersonate = Some(user.clone());
        }
        if !self.as_group.is_empty() {
            anyhow::ensure!(self.impersonate.is_some(), "--as-group requires --as");
            config.auth_info.impersonate_groups = Some(self.as_group.clone());
        }

        let namespace = self
            .namespace
            .clone()
            .unwrap_or_else(|| config.default_namespace.clone());
        let client =
            credentials::client(config).context("cannot create a Kubernetes client from the kubeconfig")?;
        Ok(Connection { client, namespace })
    }
}

/// The API for a namespaced kind; `None` selects all namespaces.
pub fn scoped<K>(connection: &Connection, namespace: Option<&str>) -> Api<K>
where
    K: Resource<Scope = NamespaceResourceScope>,
    K::DynamicType: Default,
{
    match namespace {
        Some(namespace) => Api::namespaced(connection.client.clone(), namespace),
        None => Api::all(connection.client.clone()),
    }
}

/// Lists all objects with pagination. An object that cannot be decoded is skipped with a warning.
pub async fn list<K: Resource + Clone + DeserializeOwned>(api: &Api<K>) -> Result<Vec<K>, kube::Error> {
    list_matching(api, ListParams::default()).await
}

/// Like [`list`], with selectors.
pub async fn list_matching<K>(api: &Api<K>, params: ListParams) -> Result<Vec<K>, kube::Error>
where
    K: Resource + Clone + DeserializeOwned,
{
    let mut all = Vec::new();
    let mut pages = Pages::new(api.clone(), params);
    while let Some(page) = pages.next().await? {
        all.extend(page);
    }
    Ok(all)
}

/// Describes an API request for use in error messages.
#[derive(Debug, Clone, Copy)]
pub struct RequestInfo<'a> {
    /// The RBAC verb, such as `get`.
    pub verb: &'a str,
    /// Plural of the kind.
    pub plural: &'a str,
    /// The object, for `get`.
    pub name: Option<&'a str>,
    /// The namespace; `None` for cluster scope.
    pub namespace: Option<&'a str>,
}

impl<'a> RequestInfo<'a> {
    /// Describes a `get` of a Repository or ClusterRepository.
    #[must_use]
    pub fn get_repository(key: &'a RepositoryKey) -> Self {
        Self {
            verb: "get",
            plural: match key {
                RepositoryKey::Repository { .. } => "repositories",
                RepositoryKey::ClusterRepository { .. } => "clusterrepositories",
            },
            name: Some(key.name()),
            namespace: key.namespace(),
        }
    }

    fn scope(&self) -> String {
        self.namespace.map_or_else(
            || "at the cluster scope".to_owned(),
            |n| format!("in namespace {n}"),
        )
    }

    fn is_ledger_resource(&self) -> bool {
        ["artifacts", "backupstores"].contains(&self.plural)
    }

    /// Names the missing permission and a role that grants it. Admission policy denials are passed through.
    fn forbidden_message(&self, message: &str) -> String {
        let Self { verb, plural, .. } = self;
        let remedy = if ADMISSION_DENIALS.iter().any(|cause| message.contains(cause)) {
            message
        } else {
            self.permission_advice()
        };

        format!("you may not {verb} {plural} {}: {remedy}", self.scope())
    }

    /// How to get the RBAC permission for the request.
    fn permission_advice(&self) -> &'static str {
        if self.is_ledger_resource() {
            return "ask an administrator for the ClusterRole holdfast-accountant";
        }

        let is_repository = self.plural.ends_with("repositories");
        match (self.verb, self.namespace) {
            ("get" | "list", Some(_)) => {
                "ask an administrator for the ClusterRole view, or choose another namespace with -n"
            }
            ("get" | "list", None) if self.plural == "volumesnapshotclasses" => {
                "ask an administrator to add you to the Helm value rbac.pluginUsers"
            }
            ("get" | "list", None) => "ask an administrator for the ClusterRole holdfast-view",
            ("create" | "update", _) if is_repository => "ask a cluster administrator to run this command",
            _ if is_repository => "ask an administrator for the ClusterRole holdfast-approver",
            _ => "ask an administrator for the ClusterRole edit",
        }
    }

    /// Converts `error` into a message with a suggested fix.
    pub fn failed(&self, error: kube::Error) -> anyhow::Error {
        let Self { verb, plural, .. } = self;
        if let kube::Error::BuildRequest(kube::core::request::Error::Validation(why)) = &error {
            return anyhow!("cannot {verb} {plural}: {why}; correct the name");
        }
        let kube::Error::Api(status) = &error else {
            return anyhow!(Outage(format!(
                "cannot {verb} {plural}: {}; check that the API server is reachable and that \
                 --kubeconfig, --context and the proxy settings (HTTPS_PROXY, NO_PROXY) are correct",
                root_cause(&error)
            )));
        };
        let message = &status.message;

        if let Some(namespace) = self.namespace
            && *message == format!("namespaces \"{namespace}\" not found")
        {
            return anyhow!(
                "there is no namespace {namespace}: choose another with -n, or run `kubectl create namespace {namespace}`"
            );
        }

        match status.code {
            401 => anyhow!(
                "the API server rejected your credentials: {message}; log in again or choose another context \
                 with --context"
            ),
            403 => failure(Code::Forbidden, self.forbidden_message(message)),
            404 => match self.name {
                Some(name) if message.contains(name) => self.missing_object(name),
                Some(_) | None => self.missing_crd(),
            },
            429 | 500.. => anyhow!(Outage(format!(
                "the API server cannot {verb} {plural} {}: {message}",
                self.scope()
            ))),
            _ => anyhow!(
                "the API server rejected the request to {verb} {plural} {}: {message}",
                self.scope()
            ),
        }
    }

    fn missing_object(&self, name: &str) -> anyhow::Error {
        let plural = self.plural;
        let singular = plural.trim_end_matches('s');

        if self.is_ledger_resource() {
            anyhow!("there is no {singular} {name}: list them with `kubectl get {plural}.{LEDGER_GROUP}`")
        } else {
            anyhow!(
                "there is no {singular} {name} {}: choose another namespace with -n, or check `kubectl \
                 get events` if it was already deleted",
                self.scope()
            )
        }
    }

    fn missing_crd(&self) -> anyhow::Error {
        let plural = self.plural;

        if self.is_ledger_resource() {
            anyhow!(
                "the cluster has no resource {plural} in {LEDGER_GROUP}: Holdfast is not installed, or is \
                 installed without the quota; install the chart with quota.enabled=true or choose another \
                 cluster with --context"
            )
        } else {
            anyhow!(
                "the cluster has no resource {plural} in {API_VERSION}: Holdfast is not installed; install \
                 the chart or choose another cluster with --context"
            )
        }
    }

    /// Whether `error` is HTTP 403 Forbidden.
    pub fn forbidden(error: &kube::Error) -> bool {
        matches!(error, kube::Error::Api(status) if status.code == 403)
    }
}

fn root_cause(error: &kube::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::core::Status;

    fn api(code: u16, message: &str) -> kube::Error {
        kube::Error::Api(Status::failure(message, "").with_code(code).boxed())
    }

    #[test]
    fn api_errors_suggest_a_fix() {
        let list = RequestInfo {
            verb: "list",
            plural: "repositories",
            name: None,
            namespace: Some("a"),
        };
        let text = list.failed(api(403, "forbidden")).to_string();
        assert!(
            text.contains("may not list repositories in namespace a"),
            "{text}"
        );
        let text = list.failed(api(404, "page not found")).to_string();
        assert!(text.contains("not installed"), "{text}");
        let text = list.failed(api(404, "namespaces \"a\" not found")).to_string();
        assert!(text.contains("kubectl create namespace a"), "{text}");
        let ledger = RequestInfo {
            plural: "artifacts",
            ..list
        };
        let text = ledger.failed(api(404, "page not found")).to_string();
        assert!(
            text.contains("not installed") && text.contains("quota.enabled"),
            "{text}"
        );
        let get = RequestInfo {
            verb: "get",
            plural: "snapshots",
            name: Some("x"),
            namespace: Some("a"),
        };
        let text = get
            .failed(api(404, "snapshots.kopiur.home-operations.com \"x\" not found"))
            .to_string();
        assert!(text.contains("there is no snapshot x in namespace a"), "{text}");
        assert!(
            get.failed(api(401, "Unauthorized"))
                .to_string()
                .contains("log in")
        );
        assert!(RequestInfo::forbidden(&api(403, "")) && !RequestInfo::forbidden(&api(404, "")));
    }
}
