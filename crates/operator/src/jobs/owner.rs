//! Identifies the object that a Job runs for and finds that object's Jobs.
//!
//! Anyone who can create Jobs can set labels, so ownership is verified by namespace and controller reference. Labels
//! suffice only in the operator's namespace.

use super::{MoverJob, name_repository, observe};
use crate::cache::keys::ObjectKey;
use crate::cache::views::{JobView, RepositoryView};
use crate::context::{Context, Error};
use holdfast_api::events::{self, Subject};
use holdfast_api::names;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt};
use std::sync::Arc;

/// The object that a Job runs for.
#[derive(Debug, Clone)]
pub struct Owner {
    pub(crate) kind: String,
    /// The namespace of the Jobs and the name of the object.
    pub(crate) key: ObjectKey,
    pub(crate) uid: String,
    /// Value of the `job-owner` annotation, which routes Job events to the object.
    pub(crate) works_for: String,
}

impl Subject for Owner {
    fn reference(&self) -> ObjectReference {
        let mut metadata = super::managed_metadata(&self.key.namespace, &self.key.name);
        metadata.uid = Some(self.uid.clone());
        events::reference(&self.kind, &metadata)
    }
}

impl Owner {
    /// A namespaced object whose Jobs run in its own namespace.
    pub fn of<K: Resource<DynamicType = ()>>(object: &K) -> Self {
        Self {
            kind: K::kind(&()).into_owned(),
            key: ObjectKey::of(object),
            uid: object.uid().unwrap_or_default(),
            works_for: object.name_any(),
        }
    }

    /// A repository. The Jobs of a ClusterRepository run in the operator's namespace.
    #[must_use]
    pub fn repository(ctx: &Context, view: &RepositoryView) -> Self {
        Self {
            kind: view.key.kind().to_owned(),
            key: ObjectKey::new(view.job_namespace(&ctx.settings.namespace), view.key.name()),
            uid: view.uid().to_owned(),
            works_for: name_repository(&view.key),
        }
    }

    /// The same object, with its pods in another namespace.
    #[must_use]
    pub fn in_namespace(mut self, namespace: &str) -> Self {
        namespace.clone_into(&mut self.key.namespace);
        self
    }

    /// A controller reference to the object.
    #[must_use]
    pub fn reference(&self) -> OwnerReference {
        controller_reference(names::API_VERSION, &self.kind, &self.key.name, &self.uid)
    }

    /// Whether the Job belongs to the object.
    #[must_use]
    pub fn owns(&self, job: &JobView) -> bool {
        // A tenant can forge an owner reference, but admission reserves this label.
        job.label(names::OP_LABEL).is_some() && job.is_of(&self.kind, &self.key, &self.uid)
    }

    /// Whether the Job runs for the object in the operator's namespace.
    #[must_use]
    pub fn owns_central(&self, ctx: &Context, job: &JobView) -> bool {
        job.tenant(&ctx.settings.namespace) == Some(self.key.namespace.as_str())
            && job.label(names::OWNER_UID_LABEL) == Some(self.uid.as_str())
    }

    /// The name of the central Job that takes the place of the Job `name`.
    pub(crate) fn central_job_name(&self, name: &str) -> String {
        holdfast_core::jobs::central_job_name(&self.key.namespace, name, &self.uid)
    }

    /// The object's Jobs, from the cache.
    #[must_use]
    pub fn jobs(&self, ctx: &Context) -> Vec<Arc<JobView>> {
        let mut jobs = ctx.cache.jobs_of(&self.uid);
        jobs.retain(|job| self.owns(job) || self.owns_central(ctx, job));
        jobs
    }

    /// Observes the object's Job with this operation label and name. `None` matches any value.
    pub async fn find(
        &self,
        ctx: &Context,
        op: Option<&str>,
        name: Option<&str>,
    ) -> Result<Option<MoverJob>, Error> {
        for job in self.jobs(ctx) {
            let has_operation = op.is_none() || job.label(names::OP_LABEL) == op;
            if has_operation && name.is_none_or(|name| job.is_named(name)) {
                return observe(ctx, job).await.map(Some);
            }
        }
        Ok(None)
    }
}

/// A controller reference to a Job.
pub fn controlling_job(name: &str, uid: &str) -> OwnerReference {
    controller_reference(&Job::api_version(&()), &Job::kind(&()), name, uid)
}

fn controller_reference(api_version: &str, kind: &str, name: &str, uid: &str) -> OwnerReference {
    OwnerReference {
        api_version: api_version.to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        uid: uid.to_owned(),
        controller: Some(true),
        block_owner_deletion: Some(false),
    }
}
