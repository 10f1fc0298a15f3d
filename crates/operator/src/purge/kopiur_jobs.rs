//! Finds delete Jobs left running by Kopiur, the operator that Holdfast replaces, so that two delete Jobs
//! never run on one repository during a migration (`docs/design/deletion.md#failures`).
//!
//! A Job that deletes a pending Snapshot blocks until it finishes. A Job that only might use the same
//! repository blocks for ten minutes from its creation. Results are not read: Holdfast's own delete Job
//! checks the repository. Once no Job is left, the search stops until Kopiur is detected again.
//!
//! The Jobs have the label `managed-by: kopiur`. Batch Jobs list Snapshot UIDs in an annotation. Older Jobs
//! are named `<snapshot>-delete`, or `<namespace>-<snapshot>-delete` in another namespace, truncated to 63
//! characters.

use crate::cache::Cache;
use crate::cache::keys::{ObjectKey, QueueKey, RepositoryKey};
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::deletion::queue::ObservedQueue;
use crate::repository_state::lease;
use holdfast_api::names;
use holdfast_core::purge::exclusive::MAX_BATCH_WAIT;
use holdfast_runtime::read;
use jiff::Timestamp;
use kube::api::{Api, ListParams};

const MAX_JOB_NAME: usize = 63;
/// What a truncated name may end in: a dash and a hash of sixteen digits.
const MAX_HASH_SUFFIX: usize = 17;
/// Maximum length of the repository name within a batch Job's label.
const MAX_LABEL_NAME: usize = 40;

/// An unfinished Kopiur Job.
#[derive(Debug)]
pub struct Running {
    pub job: JobView,
    /// When to stop waiting; `None` to wait until the Job finishes.
    pub until: Option<Timestamp>,
}

/// Returns a Kopiur Job that may be deleting from this repository.
pub async fn running(
    ctx: &Context,
    queue: &QueueKey,
    observed: &ObservedQueue,
    now: Timestamp,
) -> Result<Option<Running>, Error> {
    let Some(search) = ctx.foreign.job_check_needed(lease::term(ctx)?) else {
        return Ok(None);
    };

    let api: Api<JobView> = Api::all(ctx.client.clone());
    let selector = format!("{}={}", names::MANAGED_BY_LABEL, names::FOREIGN_MANAGED_BY);
    let mut jobs = read::list(&api, &ListParams::default().labels(&selector)).await?;
    jobs.retain(|job| !job.is_terminal());
    if jobs.is_empty() {
        ctx.foreign.has_no_jobs(search);
        return Ok(None);
    }

    let pending: Vec<Pending<'_>> = observed
        .members
        .values()
        .filter_map(|member| member.snapshot())
        .map(|view| Pending {
            uid: view.uid(),
            namespace: view.metadata.namespace.as_deref().unwrap_or_default(),
            name: view.metadata.name.as_deref().unwrap_or_default(),
        })
        .collect();
    jobs.retain(|job| is_trusted(ctx, queue, &pending, job));

    let concerned = |job: &JobView| pending.iter().any(|snapshot| concerns(job, snapshot));
    if let Some(at) = jobs.iter().position(concerned) {
        let job = jobs.swap_remove(at);
        return Ok(Some(Running { job, until: None }));
    }

    let repositories: Vec<&RepositoryKey> = observed.repositories.keys().collect();
    jobs.retain(|job| {
        wait_deadline(job, now) > now && may_use_repository(&ctx.cache, queue, &repositories, job)
    });

    let newest = jobs.into_iter().max_by_key(|job| wait_deadline(job, now));
    Ok(newest.map(|job| Running {
        until: Some(wait_deadline(&job, now)),
        job,
    }))
}

/// When to stop waiting for a Job that only might use the repository.
fn wait_deadline(job: &JobView, now: Timestamp) -> Timestamp {
    let created = job
        .metadata
        .creation_timestamp
        .as_ref()
        .map_or(now, |time| time.0);
    created.checked_add(MAX_BATCH_WAIT).unwrap_or(Timestamp::MAX)
}

/// Whether a Job's namespace may delay this repository's deletions. Any tenant can label a Job as Kopiur's.
fn is_trusted(ctx: &Context, queue: &QueueKey, pending: &[Pending<'_>], job: &JobView) -> bool {
    let namespace = job.key().namespace;

    !ctx.cache.is_outsider(queue, &namespace)
        || namespace == ctx.settings.namespace
        || ctx.settings.trusted_lease_namespaces.contains(&namespace)
        || pending.iter().any(|snapshot| snapshot.namespace == namespace)
}

/// True unless the Job's name or labels show that it does not delete from this repository.
fn may_use_repository(
    cache: &Cache,
    queue: &QueueKey,
    repositories: &[&RepositoryKey],
    job: &JobView,
) -> bool {
    let job_namespace = job.key().namespace;
    if job.label(names::OP_LABEL) == Some(names::OP_DELETE_BATCH) {
        let Some(label) = job.label(names::DELETE_REPO_LABEL) else {
            return true;
        };
        // The label is `<truncated name>-<hash>`.
        let name = label.rsplit_once('-').map_or(label, |(name, _)| name);
        return repositories.iter().any(|repository| {
            let same_namespace = repository
                .namespace()
                .is_none_or(|namespace| namespace == job_namespace);
            let truncated = name.len() >= MAX_LABEL_NAME && repository.name().starts_with(name);
            same_namespace && (repository.name() == name || truncated)
        });
    }

    let name = job.key().name;
    let Some(snapshot) = name.strip_suffix("-delete") else {
        return false;
    };
    cache
        .snapshot(&ObjectKey::new(job_namespace, snapshot))
        .is_none_or(|view| cache.could_belong_to(&view, queue))
}

/// The identifiers by which a Job can refer to a Snapshot.
struct Pending<'a> {
    uid: &'a str,
    namespace: &'a str,
    name: &'a str,
}

/// Whether the Job deletes this Snapshot's data.
fn concerns(job: &JobView, snapshot: &Pending<'_>) -> bool {
    if job.label(names::OP_LABEL) == Some(names::OP_DELETE_BATCH) {
        let members = job.annotation(names::DELETE_MEMBERS).unwrap_or_default();
        return members.split(',').any(|uid| uid == snapshot.uid);
    }

    let key = job.key();
    let local_name = format!("{}-delete", snapshot.name);
    let qualified_name = format!("{}-{local_name}", snapshot.namespace);
    (key.namespace == snapshot.namespace && name_matches(&key.name, &local_name))
        || name_matches(&key.name, &qualified_name)
}

/// Compares names, by prefix if `wanted` is too long: Kopiur's truncation scheme is unknown.
fn name_matches(name: &str, wanted: &str) -> bool {
    if wanted.len() <= MAX_JOB_NAME {
        return name == wanted;
    }

    name.len() <= MAX_JOB_NAME
        && wanted
            .get(..MAX_JOB_NAME - MAX_HASH_SUFFIX)
            .is_some_and(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn job(edit: impl FnOnce(&mut Value)) -> JobView {
        let mut object = json!({
            "metadata": { "name": "nightly-1-delete", "namespace": "app", "uid": "j", "labels": {}, "annotations": {} },
        });
        edit(&mut object);
        serde_json::from_value(object).unwrap()
    }

    const SNAPSHOT: Pending<'_> = Pending {
        uid: "uid-1",
        namespace: "app",
        name: "nightly-1",
    };

    #[test]
    fn single_snapshot_job_is_matched_by_name() {
        assert!(concerns(&job(|_| {}), &SNAPSHOT));
        assert!(!concerns(
            &job(|j| j["metadata"]["namespace"] = json!("other")),
            &SNAPSHOT
        ));
        assert!(!concerns(
            &job(|j| j["metadata"]["name"] = json!("nightly-10-delete")),
            &SNAPSHOT
        ));
        let elsewhere = job(|j| {
            j["metadata"]["name"] = json!("app-nightly-1-delete");
            j["metadata"]["namespace"] = json!("backup");
        });
        assert!(concerns(&elsewhere, &SNAPSHOT));
    }

    #[test]
    fn truncated_name_is_matched_by_prefix() {
        let name = "n".repeat(70);
        let long = Pending {
            name: &name,
            ..SNAPSHOT
        };
        let truncated =
            job(|j| j["metadata"]["name"] = json!(format!("{}-0123456789abcdef", "n".repeat(46))));
        assert!(concerns(&truncated, &long));
    }

    #[test]
    fn batch_job_is_matched_by_uid() {
        let batch = |members: &str| {
            job(|j| {
                j["metadata"]["name"] = json!("snapdel-nas-1");
                j["metadata"]["labels"]["kopiur.home-operations.com/op"] = json!("snapshot-delete-batch");
                j["metadata"]["annotations"]["kopiur.home-operations.com/delete-members"] = json!(members);
            })
        };
        assert!(concerns(&batch("uid-0,uid-1"), &SNAPSHOT));
        assert!(!concerns(&batch("uid-0,uid-10"), &SNAPSHOT));
        assert!(!concerns(&batch(""), &SNAPSHOT));
    }
}
