//! Resolves the `username@hostname` identity under which a SnapshotPolicy stores its snapshots in a
//! repository.
//!
//! - Once a policy has snapshots in a repository, it keeps their identity until a user allows a change by
//!   annotation.
//! - In a repository shared between namespaces, a policy never keeps a hostname that belongs to another
//!   namespace.
//! - Two policies never use the same identity and path. The first to use them wins, and the older policy wins
//!   a tie.
//!
//! Pass a policy with one source and one repository, as [`crate::targets::Target::reduced`] returns.

use crate::cache::keys::{self, ObjectKey, RepositoryKey};
use crate::cache::retention::is_policy_managed;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Cache, Term};
use crate::targets::{self, Target};
use holdfast_api::SnapshotPolicy;
use holdfast_api::approval::Approval;
use holdfast_api::policy::{PolicyIdentity, ResolvedIdentity};
use holdfast_api::repository::IdentityDefaults;
use holdfast_api::shared::Identity;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::identity::{
    self, Change, Defaults, InForce, InvalidIdentity, Overrides, PolicyContext, SourceIdentity,
};
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::work::SourceId;
use std::sync::Arc;

/// The identity of a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolved {
    /// The effective identity, and the requested one if it differs.
    pub in_force: InForce,
    /// Unique ID of the repository, if known.
    pub unique_id: Option<RepositoryId>,
    /// The source path recorded with the snapshots.
    pub source_path: Option<String>,
    /// The annotation values consumed by this identity change.
    pub allowed_by: Option<Allowed>,
    /// The current value of the repository's `allow-identity-change` annotation.
    pub repository_annotation: Option<String>,
}

/// Values of the `allow-identity-change` annotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Allowed {
    /// On the policy.
    pub policy: Option<String>,
    /// On the repository.
    pub repository: Option<String>,
}

/// Why a policy has no identity and therefore cannot run backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdentityError {
    /// The policy and repository specs yield no valid identity. Contains the explanation.
    Invalid(String),
    /// Another policy uses the identity.
    Taken {
        /// The other policy.
        by: ObjectKey,
        /// The requested identity.
        named: SourceIdentity,
    },
}

impl IdentityError {
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self {
            Self::Invalid(_) => Reason::IdentityInvalid,
            Self::Taken { by: _, named: _ } => Reason::IdentityConflict,
        }
    }

    #[must_use]
    pub fn message(&self) -> String {
        match self {
            Self::Invalid(error) => {
                format!("{error}. Backups cannot run until this is corrected.")
            }
            Self::Taken { by, named } => format!(
                "SnapshotPolicy {by} already backs up the same path to the same repository as {}@{}. \
                 Backups cannot run because the two histories would be mixed. Give one of the policies a \
                 spec.identity that no backup has, because its retention can prune any backup of that identity.",
                named.username, named.hostname
            ),
        }
    }
}

/// The namespace that owns the snapshots with this hostname.
#[must_use]
pub fn namespace_of<'a>(view: &'a RepositoryView, hostname: &'a str) -> &'a str {
    match &view.key {
        RepositoryKey::Repository { namespace, name: _ } => namespace,
        RepositoryKey::ClusterRepository { name: _ } => identity::namespace_of(hostname, cluster(view)),
    }
}

/// The namespace to which a ClusterRepository's own naming scheme assigns the identity. Takes precedence over
/// [`namespace_of`].
#[must_use]
pub fn assigned_namespace(cache: &Cache, view: &RepositoryView, named: &SourceIdentity) -> Option<String> {
    view.identity_pattern
        .as_ref()?
        .namespace_of(named, |name| cache.namespace_view(name).is_some())
}

/// Like [`namespace_of`] for a hostname that the operator recorded, ignoring the current identity defaults.
#[must_use]
pub fn recorded_namespace_of<'a>(view: &'a RepositoryView, hostname: &'a str) -> &'a str {
    match &view.key {
        RepositoryKey::Repository { namespace, name: _ } => namespace,
        RepositoryKey::ClusterRepository { name: _ } => identity::recorded_namespace(hostname),
    }
}

/// Where an identity comes from, which decides how far its hostname is trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdentityOrigin {
    /// The operator recorded the identity with a backup.
    Recorded,
    /// A user wrote the identity in a spec.
    UserSupplied,
}

/// The namespace that owns the snapshots with this identity.
#[must_use]
pub fn owning_namespace(
    cache: &Cache,
    view: &RepositoryView,
    named: &SourceIdentity,
    origin: IdentityOrigin,
) -> String {
    let by_hostname = match origin {
        IdentityOrigin::Recorded => recorded_namespace_of(view, &named.hostname),
        IdentityOrigin::UserSupplied => namespace_of(view, &named.hostname),
    };
    assigned_namespace(cache, view, named).unwrap_or_else(|| by_hostname.to_owned())
}

/// Whether the policy has snapshots with this identity in the repository. Unlike the spec, a tenant cannot
/// forge this.
#[must_use]
pub fn is_in_use(cache: &Cache, key: &ObjectKey, view: &RepositoryView, named: &SourceIdentity) -> bool {
    used_identities(cache, key, view).any(|used| used.named == *named)
}

/// Whether the policy cannot get this identity in the repository, even with an approval: the repository is shared, and
/// gives the identity to another namespace.
#[must_use]
pub fn is_refused(cache: &Cache, key: &ObjectKey, view: &RepositoryView, named: &SourceIdentity) -> bool {
    let owner = assigned_namespace(cache, view, named)
        .unwrap_or_else(|| identity::namespace_of(&named.hostname, cluster(view)).to_owned());
    owner != key.namespace && is_shared(cache, view) && !is_in_use(cache, key, view, named)
}

fn cluster(view: &RepositoryView) -> Option<&str> {
    view.spec.identity_defaults.as_ref()?.cluster.as_deref()
}

fn repository_key(key: &ObjectKey, policy: &SnapshotPolicy) -> Option<RepositoryKey> {
    keys::resolve(policy.spec.repository.as_ref()?, &key.namespace)
}

/// Resolves the identity for a policy's new snapshots.
///
/// # Errors
/// Fails if the specs yield no valid identity and the policy has no earlier one, or if another policy uses the identity.
pub fn of(cache: &Cache, key: &ObjectKey, policy: &SnapshotPolicy) -> Result<Resolved, IdentityError> {
    resolve(cache, key, policy, repository_key(key, policy), path(policy))
}

/// Like [`of`] for [`Target::reduced`], but does not copy the policy.
///
/// # Errors
/// As for [`of`].
pub fn of_target(cache: &Cache, key: &ObjectKey, target: &Target) -> Result<Resolved, IdentityError> {
    resolve(cache, key, &target.policy, target.repository_key(), target.path())
}

fn resolve(
    cache: &Cache,
    key: &ObjectKey,
    policy: &SnapshotPolicy,
    repository: Option<RepositoryKey>,
    source_path: Option<String>,
) -> Result<Resolved, IdentityError> {
    let view = repository.as_ref().and_then(|key| cache.repository(key));
    let view = view.as_deref();

    let requested = requested(cache, key, policy, view);
    let existing = existing_identity(cache, key, policy, view, source_path.as_deref());
    let allowed_by = allowed_by(policy, view);
    let requests_change =
        existing.is_some() && requested.is_ok() && requested.as_ref().ok() != existing.as_ref();
    let change = match allowed_by {
        Some(_) => Change::Approved,
        None => Change::NotApproved,
    };
    let in_force = identity::in_force(requested, existing, change)
        .map_err(|error| IdentityError::Invalid(error.to_string()))?;

    let wanted = Recorded {
        named: in_force.named().clone(),
        unique_id: view.and_then(RepositoryView::unique_id).cloned(),
        source_path,
    };
    // A namespace that may not use the repository must not learn which identities other policies have.
    if let Some(repository) = &repository
        && !cache.excludes(repository, &key.namespace)
        && let Some(by) = conflicting_policy(cache, key, policy, repository, view, &wanted)
    {
        let named = wanted.named;
        return Err(IdentityError::Taken { by, named });
    }

    Ok(Resolved {
        in_force,
        unique_id: wanted.unique_id,
        source_path: wanted.source_path,
        allowed_by: if requests_change { allowed_by } else { None },
        repository_annotation: view
            .and_then(|view| Approval::IdentityChange.value(&view.metadata))
            .map(str::to_owned),
    })
}

/// Whether any ClusterRepository points to the same physical repository.
fn is_shared(cache: &Cache, view: &RepositoryView) -> bool {
    let queue = cache.queue_of(&view.key);
    is_cluster_scoped(view)
        || cache
            .repositories_of(&queue)
            .iter()
            .any(|other| is_cluster_scoped(other))
}

fn is_cluster_scoped(view: &RepositoryView) -> bool {
    matches!(view.key, RepositoryKey::ClusterRepository { .. })
}

/// Resolves the identity to restore from. Falls back to the identity of existing snapshots, and fails only if
/// the policy never had one.
pub fn for_restore(
    cache: &Cache,
    key: &ObjectKey,
    policy: &SnapshotPolicy,
) -> Result<SourceIdentity, IdentityError> {
    let error = match of(cache, key, policy) {
        Ok(resolved) => return Ok(resolved.in_force.named().clone()),
        Err(error) => error,
    };

    let view = repository_key(key, policy).and_then(|key| cache.repository(&key));
    let view = view.as_deref();
    existing_identity(cache, key, policy, view, path(policy).as_deref())
        .or_else(|| Some(recorded_for(cache, policy, key, view)?.named))
        .ok_or(error)
}

/// The identity that the specs of the policy and the repository ask for.
fn requested(
    cache: &Cache,
    key: &ObjectKey,
    policy: &SnapshotPolicy,
    view: Option<&RepositoryView>,
) -> Result<SourceIdentity, InvalidIdentity> {
    let PolicyIdentity { username, hostname } = policy.spec.identity.clone().unwrap_or_default();
    let overrides = Overrides {
        username: username.as_deref(),
        hostname: hostname.as_deref(),
    };

    let configured = view.and_then(|view| view.spec.identity_defaults.clone());
    let IdentityDefaults {
        username_expr,
        hostname_expr,
        cluster: _, // Read by `cluster`.
    } = configured.unwrap_or_default();
    let defaults = Defaults {
        username: username_expr.as_deref(),
        hostname: hostname_expr.as_deref(),
    };

    let about = PolicyContext {
        namespace: &key.namespace,
        policy: &key.name,
        labels: policy.metadata.labels.as_ref(),
        annotations: policy.metadata.annotations.as_ref(),
        cluster: view.and_then(cluster),
        shared: view.is_some_and(|view| is_shared(cache, view)),
    };

    if let Some(view) = view.filter(|view| view.identity_pattern.is_some()) {
        let named = identity::resolve(
            overrides,
            defaults,
            &PolicyContext {
                shared: false,
                ..about
            },
        )?;
        match assigned_namespace(cache, view, &named) {
            Some(owner) if owner == key.namespace => return Ok(named),
            Some(owner) => {
                return Err(InvalidIdentity(format!(
                    "spec.identityDefaults of {} assigns {}@{} to namespace {owner}: rename the policy, or give it a \
                     spec.identity that no backup has, because its retention can prune any backup of that identity",
                    view.key, named.username, named.hostname
                )));
            }
            None => {}
        }
    }
    identity::resolve(overrides, defaults, &about)
}

/// The identity, repository and path that only one policy may write to.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Recorded {
    named: SourceIdentity,
    unique_id: Option<RepositoryId>,
    source_path: Option<String>,
}

/// Reads the status entry for a repository.
fn recorded(policy: &SnapshotPolicy, unique_id: Option<&RepositoryId>) -> Option<Recorded> {
    let resolved = policy.status.as_ref()?.resolved_in(unique_id)?;
    let ResolvedIdentity { username, hostname } = resolved.identity.as_ref()?;
    Some(Recorded {
        named: SourceIdentity {
            username: username.clone(),
            hostname: hostname.clone(),
        },
        unique_id: resolved.unique_id.clone(),
        source_path: resolved.source_path.clone(),
    })
}

/// Whether the policy's status records this identity and path in this repository.
fn has_reserved(policy: &SnapshotPolicy, wanted: &Recorded) -> bool {
    let unique_id = wanted.unique_id.as_ref();
    let resolved = policy.status.as_ref().and_then(|s| s.resolved_in(unique_id));
    let mut other_paths = resolved.into_iter().flat_map(|r| &r.other_source_paths);
    recorded(policy, unique_id).is_some_and(|identity| {
        identity.named == wanted.named
            && identity.unique_id == wanted.unique_id
            && (identity.source_path == wanted.source_path
                || other_paths.any(|path| Some(path) == wanted.source_path.as_ref()))
    })
}

/// Reads `status.resolved` if it applies to this repository; `spec.repository` may have changed.
fn recorded_for(
    cache: &Cache,
    policy: &SnapshotPolicy,
    key: &ObjectKey,
    view: Option<&RepositoryView>,
) -> Option<Recorded> {
    let unique_id = view.and_then(RepositoryView::unique_id);
    recorded(policy, unique_id)
        .filter(|recorded| recorded.unique_id.as_ref() == unique_id)
        .filter(|recorded| may_keep(cache, key, view, &recorded.named))
}

/// In a shared repository the hostname determines ownership, so it must match the policy's namespace.
fn may_keep(cache: &Cache, key: &ObjectKey, view: Option<&RepositoryView>, named: &SourceIdentity) -> bool {
    view.is_none_or(|view| owning_namespace(cache, view, named, IdentityOrigin::Recorded) == key.namespace)
}

/// The identity of the policy's existing snapshots: the one in its status, or else that of the newest
/// snapshot. `source_path` only speeds up the search.
fn existing_identity(
    cache: &Cache,
    key: &ObjectKey,
    policy: &SnapshotPolicy,
    view: Option<&RepositoryView>,
    source_path: Option<&str>,
) -> Option<SourceIdentity> {
    let repository = view?;
    let recorded = recorded_for(cache, policy, key, view);

    // This runs for each PVC of a policy, so the usual case must not visit the Snapshots of the others.
    if let Some((Recorded { named, .. }, path)) = recorded.as_ref().zip(source_path) {
        let source = Term::Source([&key.namespace, &named.username, &named.hostname, path]);
        let mut snapshots = cache.iter_snapshots([source].into());
        if snapshots.any(|snapshot| is_of_policy_in(&snapshot, key, repository)) {
            return Some(named.clone());
        }
    }

    let mut used =
        used_identities(cache, key, repository).filter(|used| may_keep(cache, key, view, &used.named));
    let first = used.next()?;

    let recorded = recorded.or_else(|| {
        // Kopiur records no unique ID, so look for a snapshot with the recorded identity.
        let recorded = self::recorded(policy, None).filter(|recorded| recorded.unique_id.is_none())?;
        let is_in_use =
            may_keep(cache, key, view, &recorded.named) && is_in_use(cache, key, repository, &recorded.named);
        is_in_use.then_some(recorded)
    });

    recorded.map(|recorded| recorded.named).or_else(|| {
        let newest = std::iter::once(first)
            .chain(used)
            .max_by_key(|used| used.started_at);
        newest.map(|used| used.named)
    })
}

/// The identity with which a backup was taken.
struct UsedIdentity {
    named: SourceIdentity,
    started_at: Option<jiff::Timestamp>,
}

/// The identity of each of the policy's snapshots in a repository.
fn used_identities(
    cache: &Cache,
    key: &ObjectKey,
    view: &RepositoryView,
) -> impl Iterator<Item = UsedIdentity> {
    let policy_snapshots = cache.iter_snapshots([Term::Policy(key.clone())].into());
    policy_snapshots
        .filter(|snapshot| is_of_policy_in(snapshot, key, view))
        .filter_map(|snapshot| {
            Some(UsedIdentity {
                named: username_and_hostname(&snapshot)?,
                started_at: start_time(&snapshot),
            })
        })
}

fn is_of_policy_in(snapshot: &SnapshotView, policy: &ObjectKey, view: &RepositoryView) -> bool {
    snapshot.policy().as_ref() == Some(policy) && is_policy_managed(snapshot) && is_in(snapshot, view)
}

/// Compares unique IDs, or repository objects for Snapshots created by Kopiur, which records no unique ID.
fn is_in(snapshot: &SnapshotView, view: &RepositoryView) -> bool {
    let resolved = snapshot.status.as_ref().and_then(|s| s.resolved.as_ref());
    match (resolved.and_then(|r| r.unique_id.as_ref()), view.unique_id()) {
        (Some(recorded), Some(unique_id)) => recorded == unique_id,
        (None, Some(_)) => snapshot.recorded_repository().as_ref() == Some(&view.key),
        (Some(_) | None, None) => false,
    }
}

fn start_time(view: &SnapshotView) -> Option<jiff::Timestamp> {
    let timing = view.status.as_ref().and_then(|s| s.timing.as_ref());
    let created = view.metadata.creation_timestamp.as_ref().map(|t| t.0);
    timing.and_then(|t| t.start_time).or(created)
}

/// The identity of the finished snapshot or of the running backup.
fn snapshot_identity(view: &SnapshotView) -> Option<Identity> {
    let status = view.status.as_ref()?;
    let of_snapshot = status.snapshot.as_ref().and_then(|s| s.identity.clone());
    if of_snapshot.is_none() && view.phase() == Some(SnapshotPhase::Running) {
        return status.resolved.as_ref()?.identity.clone();
    }
    of_snapshot
}

fn username_and_hostname(view: &SnapshotView) -> Option<SourceIdentity> {
    snapshot_identity(view).map(|identity| SourceIdentity {
        username: identity.username,
        hostname: identity.hostname,
    })
}

/// Returns both annotations if either has an unused value. They are consumed together, so that they allow
/// only one change.
fn allowed_by(policy: &SnapshotPolicy, view: Option<&RepositoryView>) -> Option<Allowed> {
    let used = policy
        .status
        .as_ref()
        .and_then(|status| {
            status
                .resolved_in(view.and_then(RepositoryView::unique_id))
                .cloned()
        })
        .unwrap_or_default();

    let on_policy = Approval::IdentityChange
        .value(&policy.metadata)
        .map(str::to_owned);
    let on_repository = view
        .and_then(|view| Approval::IdentityChange.value(&view.metadata))
        .map(str::to_owned);

    let is_new_on_policy = on_policy.is_some() && on_policy != used.last_policy_approval;
    let is_new_on_repository = on_repository.is_some() && on_repository != used.last_repository_approval;
    (is_new_on_policy || is_new_on_repository).then_some(Allowed {
        policy: on_policy,
        repository: on_repository,
    })
}

/// The source path recorded with the policy's snapshots (`docs/identity.md#override-the-source-path`), if the
/// policy has a PVC.
#[must_use]
pub fn path(policy: &SnapshotPolicy) -> Option<String> {
    policy.spec.sources.first()?.path()
}

/// Finds another policy with a prior right to this identity and path. In a shared repository, the namespace
/// that owns the hostname always has priority.
fn conflicting_policy(
    cache: &Cache,
    key: &ObjectKey,
    policy: &SnapshotPolicy,
    repository: &RepositoryKey,
    view: Option<&RepositoryView>,
    wanted: &Recorded,
) -> Option<ObjectKey> {
    let shared = view.is_some_and(|view| is_shared(cache, view));
    let is_established = || has_reserved(policy, wanted) || has_snapshots_at(cache, key, view, wanted);
    let owning_namespace = identity::recorded_namespace(&wanted.named.hostname);
    let owns_hostname = key.namespace == owning_namespace;
    let objects = cache.repositories_of(&cache.queue_of(repository));

    for other in cache.policies_with_identity(&wanted.named.username, &wanted.named.hostname) {
        let other_key = ObjectKey::of(other.as_ref());
        if other_key == *key || other.metadata.deletion_timestamp.is_some() || !has_reserved(&other, wanted) {
            continue;
        }
        let uses_storage = keys::repositories(&other).any(|used| {
            objects.iter().any(|object| object.key == used) && !cache.excludes(&used, &other_key.namespace)
        });
        if !uses_storage {
            continue;
        }

        let other_owns_hostname = other_key.namespace == owning_namespace;
        let is_older =
            (&other.metadata.creation_timestamp, &other_key) < (&policy.metadata.creation_timestamp, key);
        let has_priority = if shared && other_owns_hostname != owns_hostname {
            other_owns_hostname
        } else {
            !is_established() || is_older
        };
        if has_priority {
            return Some(other_key);
        }
    }
    None
}

/// Whether the policy has snapshots with this identity and path in the repository.
fn has_snapshots_at(
    cache: &Cache,
    key: &ObjectKey,
    view: Option<&RepositoryView>,
    wanted: &Recorded,
) -> bool {
    let Some(view) = view else {
        return false;
    };

    let policy_snapshots = cache.iter_snapshots([Term::Policy(key.clone())].into());
    policy_snapshots
        .filter(|snapshot| is_of_policy_in(snapshot, key, view))
        .filter_map(|snapshot| snapshot_identity(&snapshot))
        .any(|identity| {
            identity.username == wanted.named.username
                && identity.hostname == wanted.named.hostname
                && Some(&identity.source_path) == wanted.source_path.as_ref()
        })
}

/// The source under which the policy's PVC is backed up (`docs/identity.md#backup-identity`).
#[must_use]
pub fn source_of(named: &SourceIdentity, policy: &SnapshotPolicy) -> SourceId {
    SourceId {
        username: named.username.clone(),
        hostname: named.hostname.clone(),
        path: path(policy).unwrap_or_default(),
    }
}

/// The source that a policy requests, even if another policy uses it: in that case neither may adopt its snapshots.
/// `None` if the policy has no PVC or no valid identity.
#[must_use]
pub fn source(cache: &Cache, key: &ObjectKey, target: &Target) -> Option<SourceId> {
    let path = target.path()?;
    let SourceIdentity { username, hostname } = match of_target(cache, key, target) {
        Ok(resolved) => resolved.in_force.named().clone(),
        Err(IdentityError::Taken { by: _, named }) => named,
        Err(IdentityError::Invalid(_)) => return None,
    };
    Some(SourceId {
        username,
        hostname,
        path,
    })
}

/// Whether the policy backs up `wanted`. `if_invalid` answers for a target that has no valid identity.
#[must_use]
pub fn backs_up(
    cache: &Cache,
    policy: &Arc<SnapshotPolicy>,
    wanted: &SourceId,
    if_invalid: &dyn Fn() -> bool,
) -> bool {
    let key = ObjectKey::of(&**policy);
    // A selected PVC counts while it is missing, as a named one does.
    let candidates = match policy.spec.pvc_at(&key.namespace, &wanted.path) {
        Some(pvc) => targets::of_pvc(policy, pvc),
        None => targets::of(cache, policy),
    };

    candidates
        .iter()
        .any(|target| source(cache, &key, target).map_or_else(if_invalid, |resolved| resolved == *wanted))
}
