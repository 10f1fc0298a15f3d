//! Writes to the API server, but only while this replica is the elected leader.
//!
//! Controllers send every create, patch and delete through [`Writer`], so they cannot forget the leadership check.
//! A write without a resourceVersion is also cancelled when the leader Lease expires, because nothing else would stop
//! it from arriving after another replica has taken over. Every successful write is [logged](super::log).

use super::leader::{Leadership, NotLeader};
use super::log;
use super::read::{self, HttpRequest};
use holdfast_api::conditions::HasConditions;
use holdfast_api::decode::Decoded;
use holdfast_api::names;
use jiff::Timestamp;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams, Preconditions, PropagationPolicy};
use kube::core::{NamespaceResourceScope, Request};
use kube::{Client, Resource, ResourceExt};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use std::fmt::Debug;

/// Why a write failed.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// This replica is not the leader. If the Lease expired during the request, the write may have been applied.
    #[error("this replica is not the leader")]
    NotLeader,
    /// The object was modified since it was read, a precondition failed, or the object to create already exists.
    #[error("the object was modified since it was read")]
    Conflict,
    /// The object, or the namespace of the object to create, does not exist.
    #[error("the object was not found")]
    Gone,
    /// Any other API error.
    #[error("API request failed: {}", super::error::describe(.0))]
    Api(kube::Error),
}

impl From<NotLeader> for WriteError {
    fn from(_: NotLeader) -> Self {
        Self::NotLeader
    }
}

impl From<kube::Error> for WriteError {
    fn from(error: kube::Error) -> Self {
        let kube::Error::Api(status) = &error else {
            return Self::Api(error);
        };
        match status.code {
            404 => Self::Gone,
            409 => Self::Conflict,
            // Only the message distinguishes a failed JSON patch `test` from a validation error.
            422 if status.message.contains("rejected our request due to an error") => Self::Conflict,
            _ => Self::Api(error),
        }
    }
}

/// A type that the Kubernetes client can read.
pub trait Object: Resource + Clone + Debug + DeserializeOwned {}
impl<K: Resource + Clone + Debug + DeserializeOwned> Object for K {}

/// An [`Object`] of a namespaced kind that is known at compile time.
pub trait Namespaced: Object<DynamicType = (), Scope = NamespaceResourceScope> {}
impl<K: Object<DynamicType = (), Scope = NamespaceResourceScope>> Namespaced for K {}

type Result<T> = std::result::Result<T, WriteError>;

/// Sends writes after checking leadership. Cheap to clone.
///
/// Every method can fail with [`WriteError::NotLeader`] or [`WriteError::Api`]. Each lists its other errors.
#[derive(Clone)]
pub struct Writer {
    client: Client,
    leadership: Leadership,
}

impl Writer {
    /// Creates a writer that works while `leadership` is held.
    #[must_use]
    pub fn new(client: Client, leadership: Leadership) -> Self {
        Self { client, leadership }
    }

    /// Creates an object.
    ///
    /// # Errors
    /// [`WriteError::Conflict`] if the object exists, and [`WriteError::Gone`] if its namespace does not.
    pub async fn create<K: Object + Serialize>(&self, api: &Api<K>, object: &K) -> Result<K> {
        let body = serde_json::to_vec(object).map_err(kube::Error::SerdeError)?;
        let create = self.send(api, |url| url.create(&post_params(), body));
        let created = self.leadership.fence(create).await??;
        log::Object::new(api, &created.name_any()).lifecycle("created");
        Ok(created)
    }

    /// Returns the object as the API server would create it, after defaulting and admission. Stores nothing.
    ///
    /// # Errors
    /// As for [`Writer::create`].
    pub async fn create_dry_run<K: Object + Serialize>(&self, api: &Api<K>, object: &K) -> Result<K> {
        let body = serde_json::to_vec(object).map_err(kube::Error::SerdeError)?;
        let params = PostParams {
            dry_run: true,
            ..post_params()
        };
        self.send(api, |url| url.create(&params, body)).await
    }

    /// Replaces an object, provided that its resourceVersion is current.
    ///
    /// # Errors
    /// As for [`Writer::patch`].
    pub async fn replace<K: Object + Serialize>(&self, api: &Api<K>, object: &K) -> Result<K> {
        let body = serde_json::to_vec(object).map_err(kube::Error::SerdeError)?;
        let name = object.name_any();
        self.send_update(api, &name, |url| url.replace(&name, &post_params(), body))
            .await
    }

    /// Merge-patches an object, provided that its resourceVersion is still `version`.
    ///
    /// # Errors
    /// [`WriteError::Conflict`] if the object was modified, and [`WriteError::Gone`] if it was deleted.
    pub async fn patch<K: Object>(
        &self,
        api: &Api<K>,
        name: &str,
        version: &str,
        mut patch: Value,
    ) -> Result<K> {
        patch["metadata"]["resourceVersion"] = json!(version);
        let params = PatchParams::apply(names::FIELD_MANAGER);
        self.send_update(api, name, |url| url.patch(name, &params, &Patch::Merge(patch)))
            .await
    }

    /// Merge-patches a status, provided that the object's resourceVersion is still `version`. `status` has the fields
    /// that change. If the API server rejects the patch, it is repeated with the Unix epoch for each time before year 0.
    ///
    /// # Errors
    /// As for [`Writer::patch`].
    pub async fn patch_status<K: Object>(
        &self,
        api: &Api<K>,
        name: &str,
        version: &str,
        mut status: Value,
    ) -> Result<K> {
        loop {
            let result = self.send_status(api, name, version, &status).await;
            let is_invalid =
                matches!(&result, Err(WriteError::Api(kube::Error::Api(error))) if error.code == 422);
            if !is_invalid || replace_negative_years(&mut status) == 0 {
                return result;
            }
        }
    }

    async fn send_status<K: Object>(
        &self,
        api: &Api<K>,
        name: &str,
        version: &str,
        status: &Value,
    ) -> Result<K> {
        let patch = json!({ "metadata": { "resourceVersion": version }, "status": status });
        let params = PatchParams::apply(names::STATUS_MANAGER);
        let patch = Patch::Merge(patch);

        let updated = self
            .send_update(api, name, |url| {
                url.patch_subresource("status", name, &params, &patch)
            })
            .await?;
        log::Object::new(api, name).phase(status);
        Ok(updated)
    }

    /// Patches an object regardless of its resourceVersion.
    ///
    /// # Errors
    /// [`WriteError::Conflict`] if a `test` operation fails, and [`WriteError::Gone`] if the object was
    /// deleted.
    pub async fn patch_unversioned<K: Object>(
        &self,
        api: &Api<K>,
        name: &str,
        patch: &Patch<Value>,
    ) -> Result<K> {
        let params = PatchParams::apply(names::FIELD_MANAGER);
        let update = self.send_update(api, name, |url| url.patch(name, &params, patch));
        self.leadership.fence(update).await?
    }

    /// Updates a status with server-side apply, taking ownership of the fields as `manager`.
    ///
    /// # Errors
    /// [`WriteError::Gone`] if the object was deleted.
    pub async fn apply_status<K: Object>(
        &self,
        api: &Api<K>,
        name: &str,
        manager: &str,
        object: Value,
    ) -> Result<K> {
        let params = PatchParams::apply(manager).force();
        let patch = Patch::Apply(object);
        let update = self.send_update(api, name, |url| {
            url.patch_subresource("status", name, &params, &patch)
        });
        self.leadership.fence(update).await?
    }

    /// Deletes the object with this UID and, if given, resourceVersion. Succeeds if the object does not exist.
    ///
    /// # Errors
    /// [`WriteError::Conflict`] if the object has another UID or resourceVersion.
    pub async fn delete<K: Object>(
        &self,
        api: &Api<K>,
        name: &str,
        uid: &str,
        version: Option<&str>,
        propagation: PropagationPolicy,
    ) -> Result<()> {
        self.leadership.guard()?;

        let params = DeleteParams {
            preconditions: Some(Preconditions {
                uid: Some(uid.to_owned()),
                resource_version: version.map(str::to_owned),
            }),
            propagation_policy: Some(propagation),
            ..DeleteParams::default()
        };

        let response = read::send::<K, IgnoredAny>(api, |url| url.delete(name, &params)).await;
        if response.is_ok() {
            log::Object::new(api, name).lifecycle("deleted");
        }
        ignore_gone(response.map_err(WriteError::from))
    }

    /// [`Writer::patch`] with the namespace, name and resourceVersion of `object`.
    ///
    /// # Errors
    /// As for [`Writer::patch`].
    pub async fn update<K: Namespaced>(&self, object: &K, patch: Value) -> Result<K> {
        let Located { api, name, version } = self.locate(object);
        self.patch(&api, &name, &version, patch).await
    }

    /// [`Writer::patch_status`] with the namespace, name and resourceVersion of `object`.
    ///
    /// # Errors
    /// As for [`Writer::patch`].
    pub async fn update_status<K: Namespaced + HasConditions>(&self, object: &K, status: Value) -> Result<K> {
        let Located { api, name, version } = self.locate(object);
        let updated = self.patch_status(&api, &name, &version, status).await?;
        log::Object::new(&api, &name).conditions(object.conditions(), updated.conditions());
        Ok(updated)
    }

    /// Deletes `object` with background propagation, provided that it was not modified since it was read.
    ///
    /// # Errors
    /// As for [`Writer::delete`].
    pub async fn delete_unchanged<K: Namespaced>(&self, object: &K) -> Result<()> {
        let Located { api, name, version } = self.locate(object);
        let uid = object.uid().unwrap_or_default();
        let background = PropagationPolicy::Background;
        self.delete(&api, &name, &uid, Some(&version), background).await
    }

    /// Adds a finalizer that `object` does not have yet.
    ///
    /// # Errors
    /// As for [`Writer::patch`].
    pub async fn add_finalizer<K: Namespaced>(&self, object: &K, finalizer: &str) -> Result<K> {
        let finalizers = [object.finalizers(), &[finalizer.to_owned()]].concat();
        let patch = json!({ "metadata": { "finalizers": finalizers } });
        self.update(object, patch).await
    }

    /// Removes a finalizer (`docs/design/deletion.md#results`). Succeeds if the object does not exist.
    ///
    /// # Errors
    /// [`WriteError::Conflict`] if the object was re-created or the finalizer has moved within the list.
    pub async fn remove_finalizer<K: Namespaced>(&self, object: &K, finalizer: &str) -> Result<()> {
        let Some(index) = object.finalizers().iter().position(|f| f == finalizer) else {
            return Ok(());
        };

        let path = format!("/metadata/finalizers/{index}");
        let operations = json!([
            { "op": "test", "path": "/metadata/uid", "value": object.uid() },
            { "op": "test", "path": path, "value": finalizer },
            { "op": "remove", "path": path },
        ]);
        let patch = serde_json::from_value(operations).map_err(kube::Error::SerdeError)?;

        let Located { api, name, .. } = self.locate(object);
        ignore_gone(self.patch_unversioned(&api, &name, &Patch::Json(patch)).await)
    }

    async fn send<K: Object>(&self, api: &Api<K>, build: impl FnOnce(&Request) -> HttpRequest) -> Result<K> {
        self.leadership.guard()?;
        let object: Decoded<K> = read::send(api, build).await?;
        Ok(object.into_object().map_err(kube::Error::SerdeError)?)
    }

    async fn send_update<K: Object>(
        &self,
        api: &Api<K>,
        name: &str,
        build: impl FnOnce(&Request) -> HttpRequest,
    ) -> Result<K> {
        let updated = self.send(api, build).await?;
        log::Object::new(api, name).updated();
        Ok(updated)
    }

    fn locate<K: Namespaced>(&self, object: &K) -> Located<K> {
        Located {
            api: Api::namespaced(self.client.clone(), &object.namespace().unwrap_or_default()),
            name: object.name_any(),
            version: object.resource_version().unwrap_or_default(),
        }
    }
}

/// The collection, name and resourceVersion of an object that was read.
struct Located<K> {
    api: Api<K>,
    name: String,
    version: String,
}

/// Replaces the times that RFC 3339 cannot express, and returns their number. A tenant can put such a time in an
/// annotation, a Job's result or a repository, from where it reaches a status that other tenants depend on.
fn replace_negative_years(value: &mut Value) -> usize {
    match value {
        Value::Object(fields) => fields.values_mut().map(replace_negative_years).sum(),
        Value::Array(items) => items.iter_mut().map(replace_negative_years).sum(),
        Value::String(text) if text.starts_with('-') && text.parse::<Timestamp>().is_ok() => {
            *text = Timestamp::UNIX_EPOCH.to_string();
            1
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

/// Treats a write to an object that no longer exists as successful.
///
/// # Errors
/// Any error of `result` other than [`WriteError::Gone`].
pub fn ignore_gone<T>(result: Result<T>) -> Result<()> {
    match result {
        Ok(_) | Err(WriteError::Gone) => Ok(()),
        Err(error) => Err(error),
    }
}

fn post_params() -> PostParams {
    PostParams {
        field_manager: Some(names::FIELD_MANAGER.to_owned()),
        ..PostParams::default()
    }
}
