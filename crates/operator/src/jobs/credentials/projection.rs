//! Copies a ClusterRepository's credentials into a temporary Secret in the namespace where a Job runs.
//!
//! - The Helm release and the ClusterRepository must opt in, and a SnapshotPolicy or Restore can opt out. All three are
//!   checked on every reconcile, and the Secret is deleted when one of them disallows projection. Job metadata is never
//!   trusted.
//! - The Secret holds only the keys that the mover reads, and tracks changes to the originals.
//! - It is deleted when the Job's result is recorded, and is garbage-collected with the Job at the latest.
//! - A Secret that Holdfast did not create for the same owner is never modified.

use super::prerequisites::Credentials;
use crate::cache::keys::{ObjectKey, RepositoryKey};
use crate::cache::views::{JobView, RepositoryView};
use crate::context::{Context, Error};
use crate::jobs::admission::{self, PodLabels};
use crate::jobs::driver::lifecycle::is_namespace_gone;
use crate::jobs::owner::controlling_job;
use crate::jobs::{
    Blocked, Owner, StartError, blocked, job_name, managed_metadata, name_repository, short_hash,
};
use crate::repository_state::access;
use holdfast_api::names;
use holdfast_api::shared::ProjectionUse;
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::RepositoryId;
use holdfast_runtime::read::find;
use holdfast_runtime::write::WriteError;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::PropagationPolicy;
use serde_json::{Value, json};

/// Which of a repository's Secrets a Job receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProjectionScope {
    /// All of them, because the SnapshotPolicy or Restore requests them.
    All,
    /// Those that the Job's namespace lacks.
    Missing,
}

/// Which credentials a Job in `namespace` receives, if any. `setting` is `spec.credentialProjection` of its SnapshotPolicy
/// or Restore.
///
/// Without a setting, the Job gets them if they are allowed and the namespace lacks the repository's Secrets. That
/// grants nothing new, because the namespace could request them. Secrets that exist are used even if they are outdated
/// or invalid, because they may be narrower on purpose.
pub(super) async fn scope(
    ctx: &Context,
    view: &RepositoryView,
    namespace: &str,
    setting: Option<&ProjectionUse>,
) -> Result<Option<ProjectionScope>, Error> {
    if let Some(setting) = setting {
        return Ok((setting.enabled && !view.central).then_some(ProjectionScope::All));
    }
    if check_allowed(ctx, view).is_err() {
        return Ok(None);
    }

    match Box::pin(Credentials::read(ctx, view, namespace)).await {
        Ok(_) => Ok(None),
        Err(StartError::Blocked(blocked)) => {
            Ok((blocked.reason == Reason::MissingCredentialsSecret).then_some(ProjectionScope::Missing))
        }
        Err(StartError::Failed(error)) => Err(error),
    }
}

fn not_allowed(message: String) -> Result<(), Blocked> {
    Err(Blocked::new(Reason::CredentialProjectionNotAllowed, message))
}

/// Checks that the repository and the installation allow projection.
pub(crate) fn check_allowed(ctx: &Context, view: &RepositoryView) -> Result<(), Blocked> {
    let key = &view.key;
    if key.namespace().is_some() {
        return not_allowed(format!(
            "spec.credentialProjection requires a ClusterRepository; the Secrets of {key} are already in \
             this namespace. Remove the field."
        ));
    }
    if view.central {
        return not_allowed(format!(
            "{key} now uses central movers, so its credentials stay in the operator's namespace."
        ));
    }

    let remedy = if !view.allows_projection {
        "Set spec.credentialProjection.allowed: true on the ClusterRepository"
    } else if !ctx.settings.credential_projection {
        "Set the Helm value features.credentialProjection.enabled: true"
    } else {
        return Ok(());
    };
    not_allowed(format!(
        "The credentials of {key} may not be copied to this namespace. {remedy}, or unset \
         spec.credentialProjection and create the Secret here."
    ))
}

/// The projected Secret of one Job. It may not exist.
pub struct ProjectedSecret<'a> {
    owner: &'a Owner,
    job: &'a str,
    pub(crate) key: ObjectKey,
    pub(crate) labels: PodLabels,
}

impl<'a> ProjectedSecret<'a> {
    /// Derives the Secret's name from the Job's name and owner, so that a tenant cannot choose it.
    #[must_use]
    pub fn new(owner: &'a Owner, job: &'a str) -> Self {
        let name = job_name(&format!("{job}-credentials-{}", short_hash(&owner.uid)));
        let key = ObjectKey::new(&owner.key.namespace, name);
        Self {
            owner,
            job,
            key,
            labels: PodLabels::default(),
        }
    }

    /// Creates or updates the Secret. The Job's owner controls it until `job_uid` is known.
    pub(crate) async fn apply(
        &self,
        ctx: &Context,
        repository: &RepositoryView,
        scope: ProjectionScope,
        job_uid: Option<&str>,
    ) -> Result<(), StartError> {
        let credentials = Credentials::read_projected(ctx, repository, &self.key.namespace, scope).await?;
        let secret = self.manifest(ctx, repository, credentials, job_uid);

        let written = self.write(ctx, &secret).await;
        if let Err(StartError::Failed(error @ Error::Api(cause))) = &written
            && error.is_rejection()
            && let kube::Error::Api(status) = cause.as_ref()
        {
            let key = &self.key;
            let cause = status.message.trim_end_matches('.');
            let message = format!(
                "Cannot copy the repository credentials to Secret {key}: {cause}. Check the \
                 operator's RBAC permissions, admission policies and the namespace's ResourceQuota."
            );
            let denial = admission::denial(&format!("Secret {key}"), error);
            return Err(denial.unwrap_or_else(|| blocked(Reason::CredentialProjectionNotAllowed, message)));
        }
        written
    }

    fn manifest(
        &self,
        ctx: &Context,
        repository: &RepositoryView,
        credentials: Credentials,
        job_uid: Option<&str>,
    ) -> Secret {
        let labels = [
            (names::COMPONENT_LABEL, "credentials"),
            (names::CREDS_SCOPE_LABEL, names::CREDS_SCOPE),
            (names::CLUSTER_REPOSITORY_UID_LABEL, repository.uid()),
            (names::OWNER_UID_LABEL, &self.owner.uid),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
        let annotations = [
            (
                names::PROJECTED_FROM,
                credentials.sources.into_iter().collect::<Vec<_>>().join(","),
            ),
            (names::PROJECTED_AT, ctx.clock.now().to_string()),
            (names::JOB_OWNER, name_repository(&repository.key)),
        ]
        .map(|(key, value)| (key.to_owned(), value));

        let mut secret = Secret {
            metadata: managed_metadata(&self.key.namespace, &self.key.name),
            data: Some(credentials.data),
            type_: Some("Opaque".to_owned()),
            immutable: None,
            string_data: None,
        };
        secret.labels_mut().extend(labels);
        self.labels.add_to(&mut secret.metadata);
        secret.annotations_mut().extend(annotations);
        secret.owner_references_mut().push(match job_uid {
            Some(uid) => controlling_job(self.job, uid),
            None => self.owner.reference(),
        });
        secret
    }

    async fn write(&self, ctx: &Context, desired: &Secret) -> Result<(), StartError> {
        let api = ctx.api::<Secret>(&self.key.namespace);
        match find(&api, &self.key.name).await? {
            Some(old) if !self.is_managed(&old) => {
                let message = format!(
                    "Cannot copy the repository credentials: Secret {} already exists and was not created \
                     for this Job. Delete or rename that Secret.",
                    self.key
                );
                return Err(blocked(Reason::NameConflict, message));
            }
            Some(old) if old.data == desired.data && old.owner_references() == desired.owner_references() => {
                return Ok(());
            }
            Some(old) if old.immutable == Some(true) => ctx.writer.delete_unchanged(&old).await?,
            Some(old) => {
                let mut patch = json!({ "data": desired.data, "metadata": {
                    "ownerReferences": desired.owner_references(),
                    "annotations": desired.annotations(),
                } });
                for (key, _) in old.data.iter().flatten() {
                    if patch["data"].get(key).is_none() {
                        patch["data"][key] = Value::Null;
                    }
                }
                return Ok(ctx.writer.update(&old, patch).await.map(drop)?);
            }
            None => {}
        }

        match ctx.writer.create(&api, desired).await {
            // Creating the Job fails for the same reason and reports it.
            Err(error) if is_namespace_gone(&error) => Ok(()),
            created => Ok(created.map(drop)?),
        }
    }

    /// Updates the Secret of an existing Job. An obstacle is only logged, because the Job may not need the update.
    pub(crate) async fn refresh(
        &self,
        ctx: &Context,
        repository: &RepositoryView,
        scope: ProjectionScope,
        job_uid: &str,
    ) -> Result<Option<Projection>, Error> {
        match self.apply(ctx, repository, scope, Some(job_uid)).await {
            Ok(_) => Ok(Some(Projection::Current)),
            Err(StartError::Blocked(blocked)) => {
                tracing::warn!(secret = %self.key, "cannot update the projected Secret: {}", blocked.message);
                Ok(None)
            }
            Err(StartError::Failed(error)) => Err(error),
        }
    }

    /// Deletes the Secret and returns whether it did. A rejected request leaves it to garbage collection.
    pub async fn delete(&self, ctx: &Context) -> Result<bool, Error> {
        if !ctx.settings.credential_projection {
            return Ok(false);
        }

        let api = ctx.api::<Secret>(&self.key.namespace);
        let name = &self.key.name;
        let found = match find(&api, name).await {
            Err(kube::Error::Api(status)) if status.code == 403 => None,
            other => other?,
        };
        let Some(secret) = found.filter(|secret| self.is_managed(secret)) else {
            return Ok(false);
        };

        let uid = secret.uid().unwrap_or_default();
        let background = PropagationPolicy::Background;
        let error = match ctx.writer.delete(&api, name, &uid, None, background).await {
            Ok(()) | Err(WriteError::Conflict) => return Ok(true),
            Err(error) => Error::from(error),
        };
        if !error.is_rejection() {
            return Err(error);
        }

        tracing::warn!(secret = %self.key, %error, "cannot delete the projected Secret; leaving it to garbage collection");
        Ok(false)
    }

    fn is_managed(&self, secret: &Secret) -> bool {
        let expected = [
            (names::MANAGED_BY_LABEL, names::MANAGED_BY),
            (names::CREDS_SCOPE_LABEL, names::CREDS_SCOPE),
            (names::OWNER_UID_LABEL, self.owner.uid.as_str()),
        ];
        expected
            .into_iter()
            .all(|(key, value)| secret.labels().get(key).is_some_and(|found| found == value))
    }
}

/// The state of a running Job's projected Secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Projection {
    /// The Secret matches the originals.
    Current,
    /// An opt-in was revoked. Holds a message for a condition.
    Revoked(String),
}

/// The object whose Job may use projected credentials.
pub struct Consumer<'a> {
    /// The Snapshot or Restore.
    pub owner: Owner,
    /// The repository recorded in its status.
    pub repository: Option<RepositoryKey>,
    /// The recorded unique ID of that repository, if already known.
    pub unique_id: Option<&'a RepositoryId>,
    /// The current value of `spec.credentialProjection`.
    pub setting: Option<ProjectionUse>,
}

impl Consumer<'_> {
    /// Updates the Secret of a running Job, or deletes it if an opt-in was revoked. `None` means nothing to report.
    pub async fn sync(&self, ctx: &Context, job: &JobView) -> Result<Option<Projection>, Error> {
        let Some(key @ RepositoryKey::ClusterRepository { .. }) = &self.repository else {
            return Ok(None);
        };
        if !self.owner.owns(job) {
            return Ok(None);
        }

        let job_key = job.key();
        let secret = ProjectedSecret::new(&self.owner, &job_key.name);
        let enabled = self.setting.as_ref().map(|setting| setting.enabled);
        let cause = match ctx.cache.repository(key) {
            _ if enabled == Some(false) => "spec.credentialProjection.enabled is false.".to_owned(),
            None => format!("{key} was deleted."),
            Some(view) => match self.check(ctx, &view) {
                Ok(()) => {
                    let Some(scope) =
                        scope(ctx, &view, &self.owner.key.namespace, self.setting.as_ref()).await?
                    else {
                        return Ok(None);
                    };
                    return secret.refresh(ctx, &view, scope, job.uid()).await;
                }
                Err(refusal) => refusal.message,
            },
        };

        let deleted = secret.delete(ctx).await?;
        let message = if ctx.settings.credential_projection {
            format!(
                "The credentials Secret of Job {job_key} was removed: {cause} A running pod continues; \
             a pending pod waits until the Secret is allowed again."
            )
        } else {
            format!("{cause} The existing copy will be garbage-collected with Job {job_key}.")
        };
        Ok((deleted || enabled == Some(true)).then_some(Projection::Revoked(message)))
    }

    fn check(&self, ctx: &Context, view: &RepositoryView) -> Result<(), Blocked> {
        if self.unique_id.is_some() && view.unique_id() != self.unique_id {
            return not_allowed(format!("{} now points to another repository.", view.key));
        }

        access::check_namespace(&ctx.cache, view, &self.owner.key.namespace)?;
        check_allowed(ctx, view)
    }
}
