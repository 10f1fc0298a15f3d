//! Resolves a Restore's `spec.source` to a specific snapshot or to a repository query, and checks that the
//! snapshot belongs to the Restore's namespace or to one that allows the restore.

use crate::cache::keys::{self, ObjectKey, RepositoryKey};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Cache, ResolvedTo};
use crate::context::{Context, Error};
use crate::identity;
use crate::repository_state::binned;
use crate::targets::{self, Target};
use holdfast_api::approval::Approval;
use holdfast_api::reference::{is_name, name_or_placeholder};
use holdfast_api::restore::{FromIdentity, FromPolicy, Resolution, ResolvedRestore};
use holdfast_api::shared::{Identity, LocalRef};
use holdfast_api::snapshot::{Snapshot, SnapshotPhase};
use holdfast_api::{Restore, SnapshotPolicy, names};
use holdfast_core::identity::SourceIdentity;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::{RestoreReason, may_restore};
use holdfast_protocol::restore::{IdentityScope, SnapshotQuery};
use holdfast_protocol::work;
use holdfast_runtime::read::find;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::Api;
use kube::core::PartialObjectMeta;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The newest binned snapshots that a query excludes, so that it fits the job spec.
const MAX_BINNED: usize = 4_000;
/// The same limit for failed Snapshots.
const MAX_FAILED: usize = 500;

#[derive(Debug, Clone)]
pub enum Source {
    /// A referenced object is missing or not ready.
    Pending(RestoreReason, String),
    /// The source can never be restored.
    Rejected(RestoreReason, String),
    Missing(String),
    Known(Box<ResolvedRestore>),
    /// A Job has to search the repository.
    Query(Box<Query>),
}

#[derive(Debug, Clone)]
pub struct Query {
    pub repository: Option<RepositoryKey>,
    pub wanted: SnapshotQuery,
    /// The snapshot, if it is already known and the query only reads its recorded users.
    pub known: Option<Box<ResolvedRestore>>,
}

/// The field of `spec.source` that is set, for `status.sourceKind`.
#[must_use]
pub fn kind(restore: &Restore) -> &'static str {
    let source = &restore.spec.source;
    if source.snapshot_ref.is_some() {
        "snapshotRef"
    } else if source.from_policy.is_some() {
        "fromPolicy"
    } else {
        "identity"
    }
}

/// The namespace whose backups the Restore reads.
#[must_use]
pub fn namespace(restore: &Restore) -> String {
    let source = &restore.spec.source;
    let of_snapshot = source.snapshot_ref.as_ref().map(|snapshot| &snapshot.namespace);
    let named = of_snapshot.or(source.from_policy.as_ref().map(|policy| &policy.namespace));
    named
        .cloned()
        .flatten()
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| ObjectKey::of(restore).namespace)
}

/// Explains why the Restore may not read the backups of its source's namespace. The annotation is read uncached, so
/// that a withdrawn consent stops the next Job.
pub async fn missing_consent(ctx: &Context, restore: &Restore) -> Result<Option<String>, Error> {
    let from = namespace(restore);
    let to = ObjectKey::of(restore).namespace;
    if from == to {
        return Ok(None);
    }
    let api: Api<PartialObjectMeta<Namespace>> = Api::all(ctx.client.clone());
    // The name is untrusted and becomes part of a request path.
    let found = match ctx.cache.namespace_view(&from) {
        Some(_) => find(&api, &from).await?,
        None => None,
    };
    let annotation = names::ALLOW_RESTORES_TO;
    let allowed = found
        .and_then(|found| found.metadata.annotations?.remove(annotation))
        .unwrap_or_default();
    Ok((!allowed.split(',').any(|name| name.trim() == to)).then(|| {
        // `--overwrite` replaces the list, so the command repeats the other namespaces.
        let others = allowed
            .split(',')
            .map(str::trim)
            .filter(|name| is_name(name));
        let from = name_or_placeholder(&from);
        let list = Vec::from_iter(others.chain([to.as_str()])).join(",");
        format!(
            "Namespace {from} does not allow restores into namespace {to}. Have an administrator annotate it (in Git, \
             if GitOps manages it): kubectl annotate namespace {from} {annotation}={list} --overwrite"
        )
    }))
}

pub async fn source(ctx: &Context, restore: &Restore, now: Timestamp) -> Result<Source, Error> {
    // A session also serves the recycle bin, which a namespace's consent does not cover.
    if restore.spec.target.browse.is_some() && namespace(restore) != ObjectKey::of(restore).namespace {
        let message = "spec.target.browse requires a source in the Restore's own namespace. Create the \
            Restore in the source's namespace.";
        return Ok(Source::Rejected(RestoreReason::InvalidSpec, message.into()));
    }
    if let Some(message) = missing_consent(ctx, restore).await? {
        return Ok(Source::Pending(
            RestoreReason::Blocked(Reason::RestoreNotAllowed),
            message,
        ));
    }
    let namespace = namespace(restore);
    let source = &restore.spec.source;
    if let Some(reference) = &source.snapshot_ref {
        let found = snapshot(ctx, &ObjectKey::new(&namespace, &reference.name), now).await?;
        if let Some(rejected) = repository_mismatch(restore, &namespace, &found) {
            return Ok(rejected);
        }
        return Ok(query_for_user(restore, &namespace, &found).unwrap_or(found));
    }
    if let Some(spec) = &source.from_policy {
        return Ok(from_policy(ctx, restore, &namespace, spec));
    }
    let Some(spec) = source.identity.clone() else {
        let message = "spec.source needs exactly one of snapshotRef, fromPolicy, identity";
        return Ok(Source::Rejected(RestoreReason::InvalidSpec, message.into()));
    };
    let FromIdentity {
        username,
        hostname,
        source_path,
        snapshot_id,
        as_of,
        offset,
    } = spec;
    let wanted = SnapshotQuery {
        username,
        hostname,
        path: source_path,
        snapshot_id,
        offset,
        as_of,
        others: None,
        binned: Vec::new(),
        failed: Vec::new(),
        selection: Vec::new(),
    };
    let reference = restore.spec.repository.as_ref();
    let repository = reference.and_then(|r| keys::resolve(r, &namespace));
    Ok(authorize(
        ctx,
        restore,
        &namespace,
        Query {
            repository,
            wanted,
            known: None,
        },
    ))
}

/// Rejects a `spec.repository` that is not the repository of the Snapshot in `spec.source.snapshotRef`.
fn repository_mismatch(restore: &Restore, namespace: &str, source: &Source) -> Option<Source> {
    let Source::Known(known) = source else {
        return None;
    };
    let named = keys::resolve(
        restore.spec.repository.as_ref()?,
        &ObjectKey::of(restore).namespace,
    )?;
    let actual = keys::resolve(known.repository.as_ref()?, namespace)?;
    let message = format!(
        "spec.repository names {named}, but the Snapshot is in {actual}. Use a Restore without that field."
    );
    (named != actual).then_some(Source::Rejected(RestoreReason::InvalidSpec, message))
}

/// Whether a user has allowed the Restore to proceed without data.
#[must_use]
pub fn allows_empty(restore: &Restore) -> bool {
    Approval::EmptyRestore.value(&restore.metadata) == Some("true")
}

/// Explains the wait of a `fromPolicy` Restore whose source has snapshots only in the recycle bin.
#[must_use]
pub fn only_binned_message(restore: &Restore) -> String {
    let from = restore.spec.source.from_policy.as_ref();
    let policy = from.map_or("", |from| from.name.as_str());
    let key = ObjectKey::of(restore);
    format!(
        "All snapshots of the source are in the recycle bin. The Restore continues when they are back: kubectl \
         holdfast undelete policy/{} -n {}. To ignore them, run: {}",
        name_or_placeholder(policy),
        name_or_placeholder(&namespace(restore)),
        Approval::EmptyRestore.command(
            Some(&key.namespace),
            &format!("kopiarestore/{}", key.name),
            "true"
        )
    )
}

fn from_policy(ctx: &Context, restore: &Restore, namespace: &str, spec: &FromPolicy) -> Source {
    let FromPolicy {
        name,
        offset,
        as_of,
        source_path: _, // Read by `select_target`.
        namespace: _,   // Passed by the caller.
    } = spec;
    let key = ObjectKey::new(namespace, name);
    let Some(policy) = ctx.cache.policy(&key) else {
        let message = format!("SnapshotPolicy {key} does not exist. Create it.");
        return Source::Pending(RestoreReason::PolicyNotFound, message);
    };
    let invalid = |cause| {
        Source::Pending(
            RestoreReason::PolicyInvalid,
            format!("SnapshotPolicy {key}: {cause}"),
        )
    };
    let errors = holdfast_api::validate::policy(&policy.spec);
    if !errors.is_empty() {
        return invalid(Vec::from_iter(errors.iter().map(ToString::to_string)).join("; "));
    }
    let policy = match select_target(&ctx.cache, &policy, restore, spec) {
        Ok(target) => target.reduced(),
        Err(cause) => return invalid(cause),
    };
    let path = identity::path(&policy).unwrap_or_default();
    let SourceIdentity { username, hostname } = match identity::for_restore(&ctx.cache, &key, &policy) {
        Ok(identity) => identity,
        Err(error) => return invalid(error.message()),
    };
    let repository = match &restore.spec.repository {
        Some(own) => keys::resolve(own, &ObjectKey::of(restore).namespace),
        None => policy
            .spec
            .repository
            .as_ref()
            .and_then(|r| keys::resolve(r, namespace)),
    };
    let source = work::Source {
        username: username.clone(),
        hostname: hostname.clone(),
        path: path.clone(),
    };
    let view = repository.as_ref().and_then(|key| ctx.cache.repository(key));
    let binned = view.as_ref().map_or_else(Vec::new, |view| {
        binned::ids_of(&ctx.cache, view, namespace, source.clone())
    });
    // The cache shows an undelete at once, so the wait needs no Jobs. A browse session also serves the bin.
    let waits = !binned.is_empty()
        && restore.spec.target.browse.is_none()
        && !allows_empty(restore)
        && view
            .is_some_and(|view| !binned::has_other_snapshot(&ctx.cache, &view, namespace, &source, &binned));
    if waits {
        return Source::Pending(RestoreReason::OnlyBinned, only_binned_message(restore));
    }
    let binned = binned
        .iter()
        .take(MAX_BINNED)
        .map(|id| work::short_id(id).to_owned());
    let wanted = SnapshotQuery {
        binned: binned.collect(),
        failed: failed_ids(&ctx.cache, &key),
        selection: Vec::new(),
        username,
        hostname,
        path: Some(path),
        snapshot_id: None,
        offset: *offset,
        as_of: *as_of,
        // If the policy was renamed, its old snapshots must prevent an empty volume.
        others: Some(others(ctx, repository.as_ref(), &policy)),
    };
    authorize(
        ctx,
        restore,
        namespace,
        Query {
            repository,
            wanted,
            known: None,
        },
    )
}

/// The shortened IDs of the policy's failed Snapshots that have data, which may be inconsistent.
fn failed_ids(cache: &Cache, policy: &ObjectKey) -> Vec<String> {
    let all = cache.snapshots_of_policy(policy);
    let failed = all
        .iter()
        .filter(|view| view.phase() == Some(SnapshotPhase::Failed));
    let ids = failed.filter_map(|view| Some(work::short_id(view.snapshot_id()?).to_owned()));
    ids.take(MAX_FAILED).collect()
}

/// Only the repository records the users of a backup and the settings of its PVC, so even a known snapshot needs a query.
fn query_for_user(restore: &Restore, namespace: &str, source: &Source) -> Option<Source> {
    let Source::Known(known) = source else {
        return None;
    };
    let spec = &restore.spec;
    let mover = spec.mover.as_ref();
    let is_root = mover.is_some_and(|m| m.requests_privileges() && m.inherit_security_context_from.is_none());
    if is_root && !spec.dry_run && spec.target.pvc.is_none() && spec.target.browse.is_none() {
        return None;
    }
    let identity = known.identity.clone()?;
    let wanted = SnapshotQuery {
        username: identity.username,
        hostname: identity.hostname,
        path: Some(identity.source_path),
        snapshot_id: known.kopia_snapshot_id.clone(),
        offset: 0,
        as_of: None,
        others: None,
        binned: Vec::new(),
        failed: Vec::new(),
        selection: Vec::new(),
    };
    let repository = keys::resolve(known.repository.as_ref()?, namespace);
    Some(Source::Query(Box::new(Query {
        repository,
        wanted,
        known: Some(known.clone()),
    })))
}

/// Whether the Restore selects a source by the target's name, and its policy has none for `pvc`.
#[must_use]
pub fn lacks_source(cache: &Cache, restore: &Restore, pvc: &str) -> bool {
    let spec = restore
        .spec
        .source
        .from_policy
        .as_ref()
        .filter(|spec| spec.source_path.is_none());
    let policy = spec.and_then(|spec| cache.policy(&ObjectKey::new(namespace(restore), &spec.name)));
    policy.is_some_and(|policy| policy.spec.has_several_sources() && !targets::knows_pvc(cache, &policy, pvc))
}

/// Chooses among a policy's sources and repositories, or explains what the Restore has to specify.
fn select_target(
    cache: &Cache,
    policy: &Arc<SnapshotPolicy>,
    restore: &Restore,
    spec: &FromPolicy,
) -> Result<Target, String> {
    let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
    let mut all = match &spec.source_path {
        Some(path) => {
            let pvc = policy.spec.pvc_at(namespace, path);
            pvc.map(|pvc| targets::of_pvc(policy, pvc)).unwrap_or_default()
        }
        // Also if a selector matches only one PVC: a new replica must not receive the data of the first.
        None if policy.spec.has_several_sources() => {
            let requested = super::observe::source_pvc(restore).map(str::to_owned);
            let mut pvcs = requested.into_iter().chain(super::observe::target_names(restore));
            let pvc = pvcs.find(|pvc| targets::knows_pvc(cache, policy, pvc));
            pvc.map(|pvc| targets::of_pvc(policy, &pvc)).unwrap_or_default()
        }
        None => targets::of(cache, policy),
    };
    if all.is_empty() {
        let paths = policy
            .spec
            .sources
            .iter()
            .filter_map(|source| source.for_pvc(namespace, "<PVC name>").path());
        let paths = Vec::from_iter(BTreeSet::from_iter(paths)).join(", ");
        return Err(format!(
            "no source matches this Restore. Use a Restore whose spec.source.fromPolicy.sourcePath is one of: {paths}"
        ));
    }
    let wanted = match &restore.spec.repository {
        Some(reference) => keys::resolve(reference, &ObjectKey::of(restore).namespace),
        None if all.len() > 1 => {
            return Err("it has several repositories. Use a Restore that sets spec.repository.".into());
        }
        None => None,
    };
    // A repository that the policy does not list is taken for a replica of the first.
    let index = all.iter().position(|target| target.repository_key() == wanted);
    Ok(all.swap_remove(index.unwrap_or(0)))
}

/// Rejects a query for another namespace's snapshots.
fn authorize(ctx: &Context, restore: &Restore, namespace: &str, query: Query) -> Source {
    if let Some(view) = query
        .repository
        .as_ref()
        .and_then(|key| ctx.cache.repository(key))
    {
        let named = SourceIdentity {
            username: query.wanted.username.clone(),
            hostname: query.wanted.hostname.clone(),
        };
        let recorded = is_recorded(&ctx.cache, restore, &view, &named);
        if let Some(rejected) = ownership_error(&ctx.cache, &view, &named, namespace, recorded) {
            return rejected;
        }
    } else if let Some(key @ RepositoryKey::ClusterRepository { .. }) = &query.repository {
        // Ownership depends on the repository's spec and cannot be decided yet.
        let message = format!("{key} does not exist. Create it.");
        return Source::Pending(RestoreReason::Blocked(Reason::RepositoryNotFound), message);
    }
    Source::Query(Box::new(query))
}

/// Whether the operator recorded this identity in the repository, as opposed to a user supplying it.
#[must_use]
pub fn is_recorded(cache: &Cache, restore: &Restore, view: &RepositoryView, named: &SourceIdentity) -> bool {
    let source = &restore.spec.source;
    match (&source.snapshot_ref, &source.from_policy) {
        (Some(_), _) => true,
        (None, Some(policy)) => {
            let key = ObjectKey::new(namespace(restore), &policy.name);
            identity::is_in_use(cache, &key, view, named)
        }
        (None, None) => false,
    }
}

/// Limits the search for a policy's former identities to its own namespace.
fn others(ctx: &Context, repository: Option<&RepositoryKey>, policy: &SnapshotPolicy) -> IdentityScope {
    let view = repository.and_then(|key| ctx.cache.repository(key));
    let defaults = view
        .as_ref()
        .and_then(|view| view.spec.identity_defaults.as_ref());
    IdentityScope {
        namespace: policy.metadata.namespace.clone(),
        pvc: policy
            .spec
            .sources
            .first()
            .and_then(|source| Some(source.pvc.as_ref()?.name.clone())),
        cluster: defaults.and_then(|defaults| defaults.cluster.clone()),
    }
}

/// The namespace that owns the snapshots with this identity.
#[must_use]
pub fn owning_namespace(
    cache: &Cache,
    view: &RepositoryView,
    named: &SourceIdentity,
    recorded: bool,
) -> String {
    let by_hostname = if recorded {
        identity::recorded_namespace_of(view, &named.hostname)
    } else {
        identity::namespace_of(view, &named.hostname)
    };
    identity::assigned_namespace(cache, view, named).unwrap_or_else(|| by_hostname.to_owned())
}

pub(super) fn ownership_error(
    cache: &Cache,
    view: &RepositoryView,
    named: &SourceIdentity,
    namespace: &str,
    recorded: bool,
) -> Option<Source> {
    let cluster_scoped = matches!(view.key, RepositoryKey::ClusterRepository { .. });
    let hostname = &named.hostname;
    let owning_namespace = &owning_namespace(cache, view, named, recorded);
    (!may_restore(cluster_scoped, owning_namespace, namespace)).then(|| {
        // Namespace names cannot contain a dot.
        let message = if owning_namespace.contains('.') {
            format!(
                "Cannot determine which namespace owns the snapshots of hostname {hostname}: the part after \
                 the dot differs from the ClusterRepository's spec.identityDefaults.cluster. If this cluster \
                 took the snapshot, create a new Restore with source.snapshotRef or source.fromPolicy. \
                 Otherwise ask an administrator to set that field to the value it had when the snapshot was taken."
            )
        } else {
            format!(
                "Snapshots with hostname {hostname} in a ClusterRepository belong to namespace \
             {owning_namespace}, not {namespace}. Create the Restore in that namespace."
            )
        };
        Source::Rejected(RestoreReason::IdentityNotAllowed, message)
    })
}

async fn snapshot(ctx: &Context, key: &ObjectKey, now: Timestamp) -> Result<Source, Error> {
    let Some(view) = ctx.cache.snapshot(key) else {
        return Ok(Source::Missing(format!("Snapshot {key} does not exist")));
    };
    let Some(id) = view.snapshot_id() else {
        return Ok(match view.phase() {
            Some(SnapshotPhase::Pending | SnapshotPhase::Running) | None => Source::Pending(
                RestoreReason::SnapshotNotReady,
                format!("Waiting for Snapshot {key} to complete."),
            ),
            Some(_) => Source::Missing(format!("Snapshot {key} has no data in a repository")),
        });
    };
    let ResolvedTo::Repository(repository) = ctx.cache.resolve(&view) else {
        let message = format!("The repository of Snapshot {key} does not exist. Create it.");
        return Ok(Source::Pending(
            RestoreReason::Blocked(Reason::RepositoryNotFound),
            message,
        ));
    };
    let identity = identity(&view);
    let repository_view = ctx.cache.repository(&repository);
    let named = identity.clone().map(
        |Identity {
             username, hostname, ..
         }| SourceIdentity { username, hostname },
    );
    if let (Some(named), Some(repository_view)) = (&named, &repository_view)
        && let Some(rejected) = ownership_error(&ctx.cache, repository_view, named, &key.namespace, true)
    {
        return Ok(rejected);
    }
    // The cache does not hold the size.
    let api: Api<Snapshot> = Api::namespaced(ctx.client.clone(), &key.namespace);
    let full_object = find(&api, &key.name).await?;
    let status = view.status.as_ref();
    Ok(Source::Known(Box::new(ResolvedRestore {
        resolution: Resolution::Snapshot,
        kopia_snapshot_id: Some(id.to_owned()),
        snapshot_ref: Some(LocalRef {
            name: key.name.clone(),
        }),
        repository: Some(keys::reference_to(&repository)),
        unique_id: status
            .and_then(|s| s.resolved.as_ref())
            .and_then(|r| r.unique_id.clone())
            .or_else(|| repository_view?.unique_id().map(str::to_owned)),
        identity,
        start_time: status.and_then(|s| s.timing.as_ref()).and_then(|t| t.start_time),
        size_bytes: full_object
            .and_then(|s| s.status?.stats)
            .map(|stats| stats.size_bytes),
        backup_user: None,
        application_user: None,
        volume: None,
        application_access: None,
        omitted: None,
        owners: Vec::new(),
        larger_snapshot_time: None,
        pinned_at: now,
    })))
}

/// The identity of the finished snapshot, or else the one that its backup started with.
fn identity(view: &SnapshotView) -> Option<Identity> {
    let status = view.status.as_ref()?;
    let recorded = status.snapshot.as_ref().and_then(|s| s.identity.clone());
    recorded.or_else(|| status.resolved.as_ref()?.identity.clone())
}
