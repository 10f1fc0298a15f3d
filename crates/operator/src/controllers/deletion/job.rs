//! The Job of a batch: what is in it, its CREATE, and what may stand in the way of that.
//!
//! **Promises.** CREATE only. What keeps a Job from being there is the repository's trouble, and counts against no member.

use super::fire::{SOON, failed};
use super::observe::Observed;
use crate::cache::keys::ObjectKey;
use crate::cache::views::{JobView, RepositoryView};
use crate::context::{Context, Error};
use crate::controllers::repository::{access, slowness};
use crate::jobs::build::{Mover, Storage};
use crate::jobs::create::{Created, create};
use crate::jobs::name_repository;
use crate::runtime::queue::Next;
use holdfast_api::names;
use holdfast_core::deletion::names::repository_label;
use holdfast_protocol::work::{BatchMember, MoverJobSpec, Operation};
use jiff::Timestamp;
use kube::api::Api;
use std::collections::BTreeMap;
use std::time::Duration;

/// Seconds a Job has beside one for each member.
const DEADLINE_SECONDS: i64 = 600;

/// The Job of a batch.
pub fn mover(
    ctx: &Context,
    repository: &RepositoryView,
    job: &ObjectKey,
    members: Vec<BatchMember>,
    kept: Vec<Vec<String>>,
    others: Vec<String>,
) -> Mover {
    let uids: Vec<&str> = members.iter().map(|m| m.uid.as_str()).collect();
    let unique_id = repository.unique_id().unwrap_or_default();
    let annotations = BTreeMap::from([
        (names::DELETE_MEMBERS.to_owned(), uids.join(",")),
        (names::DELETE_UNIQUE_ID.to_owned(), unique_id.to_owned()),
    ]);
    let labels = BTreeMap::from([(
        names::DELETE_REPO_LABEL.to_owned(),
        repository_label(&repository.key),
    )]);
    let password = &repository.spec.encryption.password_secret_ref;
    Mover {
        name: job.name.clone(),
        namespace: job.namespace.clone(),
        op: names::OP_DELETE_BATCH,
        owner_uid: repository.uid().to_owned(),
        works_for: name_repository(&repository.key),
        // A repository object that is deleted must not take a running Job with it.
        owner: None,
        active_deadline_seconds: DEADLINE_SECONDS
            .saturating_add(slowness(repository))
            .saturating_add(i64::try_from(members.len()).unwrap_or(DEADLINE_SECONDS)),
        document: MoverJobSpec {
            version: holdfast_protocol::VERSION,
            cluster: ctx.cluster.clone(),
            repository: access(repository),
            operation: Operation::DeleteBatch {
                members,
                kept,
                others,
            },
            results: None,
        },
        image: ctx.settings.mover_image.clone(),
        pull_policy: ctx.settings.mover_pull_policy.clone(),
        settings: repository.mover_defaults(),
        storage: Storage::of(repository),
        secret: password.name.clone(),
        secret_key: password.key.clone(),
        sources: Vec::new(),
        backoff_limit: 0,
        labels,
        annotations,
    }
}

/// CREATE, through the one gate of all mover Jobs.
///
/// # Errors
/// [`Error`].
pub async fn created(ctx: &Context, mover: &Mover) -> Result<Created, Error> {
    create(ctx, mover).await
}

/// A quota or a webhook does not let the Job in: the repository's trouble, in the API server's own words. Any other
/// error ends the pass.
///
/// # Errors
/// [`Error`].
pub async fn refused(
    ctx: &Context,
    observed: &mut Observed,
    repository: &RepositoryView,
    what: &str,
    error: Error,
    now: Timestamp,
) -> Result<Next, Error> {
    if !error.is_refusal() {
        return Err(error);
    }
    let message = format!("The API server does not take {what}: {error}");
    failed(ctx, observed, repository, "JobRefused", &message, now).await?;
    Ok(Next::After(SOON))
}

/// CREATE found a Job of that name. One of ours is taken up by the next pass: the lock names it. A foreign one is in
/// the way, which is the repository's trouble.
///
/// # Errors
/// [`Error`].
pub async fn exists(
    ctx: &Context,
    observed: &mut Observed,
    repository: &RepositoryView,
    job: &ObjectKey,
    now: Timestamp,
) -> Result<Next, Error> {
    let api: Api<JobView> = Api::namespaced(ctx.client.clone(), &job.namespace);
    match api.get_opt(&job.name).await? {
        Some(found) if found.label(names::OP_LABEL) == Some(names::OP_DELETE_BATCH) => {
            Ok(Next::After(Duration::from_millis(500)))
        }
        Some(_) => {
            let message = format!("A Job {job} that is not ours has the name of the delete Job; remove it.");
            failed(ctx, observed, repository, "JobNameTaken", &message, now).await?;
            Ok(Next::After(SOON))
        }
        None => Err(Error::Conflict),
    }
}

/// Waits until the world has the Job, at most for a while; the lock tells the next pass in any case.
pub async fn seen(ctx: &Context, job: &ObjectKey, uid: Option<&str>) {
    for _ in 0..20 {
        if ctx.cache.job(job).is_some_and(|j| Some(j.uid()) == uid) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
