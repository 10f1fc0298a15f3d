//! Creates, updates and deletes the Deployment, Service and login Secret of kopia's web UI.
//!
//! The names match Kopiur's, so that existing routes keep working. Kopiur's objects are taken over; any other object
//! with the same name is left alone.

use super::pod::PORT;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::{Owner, StartError, blocked, job_name, short_hash};
use holdfast_api::conditions::secret_forbidden;
use holdfast_api::names;
use holdfast_api::server::{GeneratedLogin, LoginSecretRef, Server, ServerAuth, ServerService, ServerStatus};
use holdfast_api::shared::LocalRef;
use holdfast_core::reasons::Reason;
use holdfast_runtime::read::find;
use holdfast_runtime::write::{Namespaced, WriteError};
use k8s_openapi::ByteString;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{PodTemplateSpec, Secret, Service};
use kube::ResourceExt;
use serde::Serialize;
use serde_json::{Value, json};

/// The number of random bytes in a generated password.
const PASSWORD_BYTES: usize = 24;

/// The web UI of one repository in one namespace.
pub struct Ui<'a> {
    pub ctx: &'a Context,
    pub repository: &'a RepositoryView,
    pub namespace: &'a str,
    /// Name of the Deployment and the Service.
    pub name: String,
}

impl<'a> Ui<'a> {
    pub fn new(ctx: &'a Context, repository: &'a RepositoryView, namespace: &'a str) -> Self {
        let name = job_name(&format!("{}-kopia-ui", repository.key.name().replace('.', "-")));
        Self {
            ctx,
            repository,
            namespace,
            name,
        }
    }

    fn secret_name(&self) -> String {
        format!("{}-auth", self.name)
    }

    /// The value of the repository's `status.server`.
    pub fn status(&self, server: &Server) -> ServerStatus {
        let auth = server.auth.clone().unwrap_or_default();
        let (mode, generated) = match (auth.secret_ref, auth.insecure) {
            (Some(_), _) => ("SecretRef", None),
            (None, Some(_)) => ("Insecure", None),
            (None, None) => ("Generate", Some(self.secret_name())),
        };

        ServerStatus {
            endpoint: Some(format!("{}.{}.svc:{}", self.name, self.namespace, port(server))),
            namespace: Some(self.namespace.to_owned()),
            auth_mode: Some(mode.to_owned()),
            generated_secret_ref: generated.map(|name| LocalRef { name }),
        }
    }

    /// Returns the Secret with the login, after generating it if necessary. An existing password is kept.
    pub async fn login(&self, server: &Server) -> Result<Option<LoginSecretRef>, StartError> {
        let ServerAuth {
            generate,
            secret_ref,
            insecure,
        } = server.auth.clone().unwrap_or_default();
        if secret_ref.is_some() || insecure.is_some() {
            return Ok(secret_ref);
        }

        let name = self.secret_name();
        let existing = match find::<Secret>(&self.ctx.api(self.namespace), &name).await {
            Err(kube::Error::Api(status)) if status.code == 403 => {
                let message = secret_forbidden(self.namespace, &name, &status.message);
                return Err(blocked(Reason::SecretAccessDenied, message));
            }
            found => found?,
        };

        let password = existing
            .and_then(|secret| secret.data?.remove("password"))
            .map_or_else(random_password, Ok)?;
        let username = generate
            .and_then(|GeneratedLogin { username }| username)
            .unwrap_or_else(|| "kopia".to_owned());

        let hash = short_hash(&username);
        let data = json!({ "username": ByteString(username.into_bytes()), "password": password });
        self.apply::<Secret>(&name, &hash, json!({ "data": data }))
            .await?;
        Ok(Some(LoginSecretRef {
            name,
            ..LoginSecretRef::default()
        }))
    }

    pub async fn apply_service(&self, server: &Server) -> Result<(), StartError> {
        let ServerService {
            type_,
            annotations,
            port: _, // Has a default: see `port`.
        } = server.service.clone().unwrap_or_default();
        let service = json!({
            "metadata": { "annotations": annotations },
            "spec": {
                "type": type_.as_deref().unwrap_or("ClusterIP"),
                "selector": self.labels(),
                "ports": [{ "name": "http", "port": port(server), "targetPort": PORT }],
            },
        });

        self.apply::<Service>(&self.name, &short_hash(&service.to_string()), service)
            .await
            .map(drop)
    }

    /// Returns whether a pod with this template is available.
    pub async fn apply_deployment(&self, template: &PodTemplateSpec) -> Result<bool, StartError> {
        // Kopiur's Deployment has another selector, which is immutable.
        if let Some(old) = find::<Deployment>(&self.ctx.api(self.namespace), &self.name).await?
            && is_from_kopiur(&old)
        {
            self.ctx.writer.delete_unchanged(&old).await?;
        }

        let desired = json!({ "spec": {
            "replicas": 1,
            "revisionHistoryLimit": 0,
            // The old pod must stop even if the new pod cannot start.
            "strategy": { "type": "Recreate" },
            "selector": { "matchLabels": self.labels() },
            "template": template,
        } });
        let deployment: Deployment = self
            .apply(&self.name, &short_hash(&desired.to_string()), desired)
            .await?;

        let status = deployment.status.unwrap_or_default();
        Ok(status.observed_generation == deployment.metadata.generation
            && status.updated_replicas.is_some_and(|replicas| replicas > 0)
            && status.available_replicas.is_some_and(|replicas| replicas > 0))
    }

    /// Stops the pod, but keeps the address and the password.
    pub async fn stop(&self) -> Result<(), Error> {
        Box::pin(self.delete::<Deployment>(&self.name)).await
    }

    /// Deletes the Deployment, the Service and the generated login.
    pub async fn remove(&self) -> Result<(), Error> {
        self.stop().await?;
        self.delete::<Service>(&self.name).await?;
        match self.delete::<Secret>(&self.secret_name()).await {
            // `rbac.secrets` may not cover the name. The Secret is garbage-collected with the repository.
            Err(error) if error.is_rejection() => Ok(()),
            result => result,
        }
    }

    fn labels(&self) -> Value {
        json!({
            names::MANAGED_BY_LABEL: names::MANAGED_BY,
            names::COMPONENT_LABEL: names::SERVER_COMPONENT,
            names::OWNER_UID_LABEL: self.repository.uid(),
        })
    }

    fn owns(&self, object: &impl ResourceExt) -> bool {
        has_label(object, names::OWNER_UID_LABEL, self.repository.uid()) || is_from_kopiur(object)
    }

    /// Creates the object, or replaces it if `hash` has changed.
    async fn apply<K: Namespaced + Serialize>(
        &self,
        name: &str,
        hash: &str,
        mut object: Value,
    ) -> Result<K, StartError> {
        let metadata = &mut object["metadata"];
        metadata["name"] = json!(name);
        metadata["namespace"] = json!(self.namespace);
        metadata["labels"] = self.labels();
        metadata["annotations"][names::SERVER_SPEC_HASH] = json!(hash);
        metadata["ownerReferences"] = json!([Owner::repository(self.ctx, self.repository).reference()]);
        let mut desired: K = serde_json::from_value(object)?;

        let api = self.ctx.api::<K>(self.namespace);
        let writer = &self.ctx.writer;
        let context = format!("Cannot write {} {}/{name}", K::kind(&()), self.namespace);
        let written = match find(&api, name).await? {
            None => writer.create(&api, &desired).await,
            Some(old) if !self.owns(&old) => {
                return Err(blocked(
                    Reason::NameConflict,
                    format!("{context}: an unrelated object has that name. Delete or rename it."),
                ));
            }
            Some(old) if spec_hash(&old) == Some(hash) => Ok(old),
            Some(old) => {
                desired.meta_mut().resource_version = old.resource_version();
                desired.meta_mut().finalizers.clone_from(&old.meta().finalizers);
                writer.replace(&api, &desired).await
            }
        };

        if matches!(written, Err(WriteError::Gone)) {
            return Err(blocked(
                Reason::JobNamespaceUnavailable,
                format!("{context}: the namespace does not exist. Create it."),
            ));
        }
        match written.map_err(Error::from) {
            Err(error) if error.is_rejection() => {
                Err(blocked(Reason::ApiRequestRejected, format!("{context}: {error}")))
            }
            result => Ok(result?),
        }
    }

    async fn delete<K: Namespaced>(&self, name: &str) -> Result<(), Error> {
        if let Some(object) = find::<K>(&self.ctx.api(self.namespace), name).await?
            && self.owns(&object)
        {
            self.ctx.writer.delete_unchanged(&object).await?;
        }
        Ok(())
    }
}

fn port(server: &Server) -> u16 {
    server
        .service
        .as_ref()
        .and_then(|service| service.port)
        .unwrap_or(PORT)
}

fn spec_hash(object: &impl ResourceExt) -> Option<&str> {
    object
        .annotations()
        .get(names::SERVER_SPEC_HASH)
        .map(String::as_str)
}

fn has_label(object: &impl ResourceExt, key: &str, value: &str) -> bool {
    object.labels().get(key).is_some_and(|found| found == value)
}

fn is_from_kopiur(object: &impl ResourceExt) -> bool {
    has_label(object, names::MANAGED_BY_LABEL, names::FOREIGN_MANAGED_BY)
        && has_label(object, names::COMPONENT_LABEL, names::SERVER_COMPONENT)
}

fn random_password() -> Result<ByteString, Error> {
    let mut bytes = [0; PASSWORD_BYTES];
    let random = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    random
        .fill(&mut bytes)
        .map_err(|_| Error::Build("cannot generate a random password".into()))?;
    Ok(ByteString(const_hex::encode(bytes).into_bytes()))
}
