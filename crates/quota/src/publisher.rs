//! Writes each namespace's backup usage into `status.used` of its ResourceQuotas
//! (`docs/design/quota.md#publishing-usage`).
//!
//! Updates use server-side apply as `holdfast-quota`, are debounced, and are sent only when a value changes.
//! Edits by other clients are reverted, and denied writes are retried with backoff; both produce an event.
//! Namespaces that are terminating or not yet synced are skipped.

use super::cache::Change;
use super::cache::views::QuotaView;
use super::cache::wire::{self, WireQuota};
use super::metrics::Limits;
use super::{DIMENSIONS, QuotaContext};
use holdfast_api::names;
use holdfast_core::reasons::Reason;
use holdfast_quota_core::admission::lowest_limit;
use holdfast_quota_core::publish::{self, Published, WarningReason, Write, WriteReason};
use holdfast_quota_core::{Dimension, amount, tenancy};
use holdfast_runtime::Error;
use holdfast_runtime::events::reference_of_kind;
use holdfast_runtime::queue::Next;
use holdfast_runtime::write::WriteError;
use k8s_openapi::api::core::v1::{ObjectReference, ResourceQuota};
use kube::Resource as _;
use kube::api::Api;
use kube::runtime::events::EventType;
use parking_lot::MutexGuard;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Delay after the first denied write; doubles up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_secs(60);
/// Maximum delay after denied writes.
const MAX_BACKOFF: Duration = Duration::from_secs(30 * 60);

/// The publisher's in-memory state, which is safe to lose on restart.
#[derive(Default)]
pub struct PublishState {
    /// The last published usage, by quota UID.
    published: HashMap<String, Published>,
    /// The backoff after denied writes, by quota UID.
    denied: HashMap<String, Denial>,
    /// Keys already warned about, by quota UID.
    warned: HashMap<String, BTreeSet<(WarningReason, String)>>,
    /// UID and name of the quotas with metric series, by namespace.
    quotas: HashMap<String, BTreeMap<String, String>>,
    /// Namespaces with a stranded-bytes series.
    stranded: BTreeSet<String>,
}

#[derive(Debug, Clone)]
struct Denial {
    until: Instant,
    attempts: u32,
    /// The limits at the time of the denial. Changing them ends the backoff.
    hard: BTreeMap<String, String>,
}

impl PublishState {
    /// Extends the backoff of a quota and returns the number of earlier consecutive denials.
    fn record_denial(&mut self, view: &QuotaView) -> u32 {
        let earlier = self.denied.get(&view.uid).map_or(0, |denial| denial.attempts);
        let denial = Denial {
            until: Instant::now() + backoff(earlier),
            attempts: earlier + 1,
            hard: view.quota.hard.clone(),
        };

        self.denied.insert(view.uid.clone(), denial);
        earlier
    }
}

fn backoff(earlier_denials: u32) -> Duration {
    INITIAL_BACKOFF
        .saturating_mul(2_u32.saturating_pow(earlier_denials))
        .min(MAX_BACKOFF)
}

impl QuotaContext {
    fn publish_state(&self) -> MutexGuard<'_, PublishState> {
        self.publish_state.lock()
    }

    /// The usage reported for a namespace.
    #[must_use]
    pub fn published(&self, namespace: &str) -> Published {
        let tenants = self.cache.tenants();
        let unaccounted = self.unaccounted(namespace);
        Published {
            enforced: self.settings.enforcement,
            ..self
                .ledger
                .read(|ledger| Published::of(ledger, &tenants, namespace, unaccounted))
        }
    }

    /// Queues a namespace that has finished syncing. The first update in a leadership term is not debounced.
    pub(crate) fn queue_publish_after_sync(&self, namespace: String) {
        if self.publish_state().quotas.contains_key(&namespace) {
            self.queue_publish(namespace);
        } else {
            self.namespaces.add(namespace);
        }
    }

    /// Clears the publisher's state and metrics after leadership is lost.
    pub fn reset_publisher(&self) {
        *self.publish_state() = PublishState::default();
        self.metrics.quota.clear();
    }
}

/// Reconciles the ResourceQuotas of a namespace.
///
/// # Errors
///
/// If a status update fails. A conflict or a deleted quota is not an error, and a denied update is retried with
/// backoff.
pub async fn reconcile(ctx: &QuotaContext, namespace: &str) -> Result<Next, Error> {
    let tenants = ctx.cache.tenants();
    for ancestor in tenants.shared_limits(namespace) {
        ctx.queue_publish(ancestor.to_owned());
    }

    let is_synced = |namespace| ctx.backlog.is_synced(namespace);
    if !ctx.cache.is_complete() || !is_synced(namespace) || !tenants.members(namespace).all(is_synced) {
        // Each namespace is requeued when its initial sync completes.
        return Ok(Next::AwaitChange);
    }
    let Some(namespace_view) = ctx.cache.namespace(namespace) else {
        update_deleted_namespace(ctx, namespace);
        return Ok(Next::AwaitChange);
    };

    let views = ctx.cache.quotas(namespace);
    let published = ctx.published(namespace);
    update_metrics(ctx, namespace, &views, &published);
    if namespace_view.terminating {
        return Ok(Next::AwaitChange);
    }

    warn_about_keys(ctx, namespace, &views).await;
    update_quotas(ctx, &views, &published).await
}

/// Writes the usage to each quota that shows another value, unless its writes are backing off.
async fn update_quotas(
    ctx: &QuotaContext,
    views: &[Arc<QuotaView>],
    published: &Published,
) -> Result<Next, Error> {
    let mut next = Next::AwaitChange;
    for view in views {
        let before = ctx.publish_state().published.get(&view.uid).cloned();
        let writes = publish::writes(
            DIMENSIONS,
            std::slice::from_ref(&view.quota),
            published,
            before.as_ref(),
        );
        if !writes.is_empty()
            && let Some(wait) = remaining_backoff(ctx, view)
        {
            next = next.sooner(Next::After(wait));
            continue;
        }

        for write in &writes {
            match apply(ctx, view, write).await {
                Ok(()) | Err(WriteError::NotLeader | WriteError::Conflict | WriteError::Gone) => {}
                Err(WriteError::Api(error)) if is_denied(&error) => {
                    next = next.sooner(Next::After(report_denial(ctx, view, &error).await));
                }
                Err(error) => return Err(error.into()),
            }
        }

        if !ctx.publish_state().denied.contains_key(&view.uid) {
            ctx.publish_state()
                .published
                .insert(view.uid.clone(), published.clone());
        }
    }

    Ok(next)
}

fn remaining_backoff(ctx: &QuotaContext, view: &QuotaView) -> Option<Duration> {
    let publish_state = ctx.publish_state();
    let denial = publish_state.denied.get(&view.uid)?;
    if denial.hard != view.quota.hard {
        return None;
    }

    let wait = denial.until.saturating_duration_since(Instant::now());
    (!wait.is_zero()).then_some(wait)
}

async fn apply(ctx: &QuotaContext, view: &QuotaView, write: &Write) -> Result<(), WriteError> {
    let api: Api<WireQuota> = Api::namespaced(ctx.client.clone(), &view.namespace);
    let patch = json!({
        "apiVersion": ResourceQuota::api_version(&()),
        "kind": ResourceQuota::kind(&()),
        "metadata": {
            "name": write.quota,
            "namespace": view.namespace,
            // The UID makes the write conflict if the quota was recreated.
            "uid": view.uid,
            "annotations": { names::BREAKDOWN: write.breakdown },
        },
        "status": { "used": write.used },
    });
    let response = ctx
        .writer
        .apply_status(&api, &write.quota, names::QUOTA_MANAGER, patch)
        .await?;

    tracing::info!(quota = %write.quota, used = ?write.used, cause = ?write.reason, "published the backup usage");
    ctx.metrics.quota.written(write.reason);

    // Cache the response, so that the old value is not mistaken for drift before the watch catches up.
    ctx.observe(Change::Set(wire::quota(response)));

    let was_denied = ctx.publish_state().denied.remove(&view.uid).is_some();
    if was_denied {
        ctx.metrics.quota.allowed(&view.namespace, &write.quota);
        emit_event(
            ctx,
            view,
            EventType::Normal,
            Reason::Succeeded,
            "Holdfast can update the backup usage in this ResourceQuota again",
            "PublishUsage",
        )
        .await;
    }

    if write.reason == WriteReason::Drifted {
        report_drift(ctx, view, write).await;
    }
    Ok(())
}

/// Reports the values that another client had written, and that `write` has reset.
async fn report_drift(ctx: &QuotaContext, view: &QuotaView, write: &Write) {
    let current = &view.quota.used;
    let found: Vec<String> = write
        .used
        .iter()
        .filter_map(|(key, value)| {
            let found = current.get(key).filter(|found| !amount::same(found, value))?;
            Some(format!("{key} was reset from {found} to {value}"))
        })
        .collect();
    let note = format!(
        "another client changed the backup usage in status.used: {}",
        found.join(", ")
    );

    tracing::warn!(namespace = view.namespace, quota = write.quota, "{note}");
    emit_event(
        ctx,
        view,
        EventType::Warning,
        Reason::QuotaUsageOverwritten,
        &note,
        "PublishUsage",
    )
    .await;
}

/// Whether RBAC or an admission policy rejected the request, so that an immediate retry would fail too.
fn is_denied(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 403 || status.code == 422)
}

/// Records a denied write and returns the backoff.
async fn report_denial(ctx: &QuotaContext, view: &QuotaView, error: &kube::Error) -> Duration {
    let earlier_denials = ctx.publish_state().record_denial(view);

    let name = &view.quota.name;
    ctx.metrics.quota.denied(&view.namespace, name);
    if earlier_denials == 0 {
        tracing::warn!(
            namespace = view.namespace,
            quota = name,
            %error,
            "ResourceQuota status update was denied; retrying with backoff"
        );
        let note = format!(
            "Cannot update the backup usage in this ResourceQuota, so status.used is out of date: \
             {error}. Allow Holdfast to patch resourcequotas/status."
        );
        emit_event(
            ctx,
            view,
            EventType::Warning,
            Reason::ApiRequestRejected,
            &note,
            "PublishUsage",
        )
        .await;
    }

    backoff(earlier_denials)
}

async fn emit_event(
    ctx: &QuotaContext,
    view: &QuotaView,
    kind: EventType,
    reason: Reason,
    note: &str,
    action: &str,
) {
    let regarding = ObjectReference {
        name: Some(view.quota.name.clone()),
        namespace: Some(view.namespace.clone()),
        uid: Some(view.uid.clone()),
        resource_version: Some(view.resource_version.clone()),
        ..reference_of_kind::<ResourceQuota>()
    };
    ctx.events.publish(&regarding, kind, reason, note, action).await;
}

/// Emits one Warning event per misconfigured key.
async fn warn_about_keys(ctx: &QuotaContext, namespace: &str, views: &[Arc<QuotaView>]) {
    for view in views {
        let warnings = publish::warnings(DIMENSIONS, &view.quota);
        let current: BTreeSet<_> = warnings
            .iter()
            .map(|warning| (warning.reason, warning.key.clone()))
            .collect();
        let count = current.len();
        let before = if current.is_empty() {
            ctx.publish_state().warned.remove(&view.uid)
        } else {
            ctx.publish_state().warned.insert(view.uid.clone(), current)
        };
        let before = before.unwrap_or_default();

        if before.len() != count {
            ctx.metrics
                .quota
                .misconfigured(namespace, &view.quota.name, count);
        }

        for warning in warnings
            .iter()
            .filter(|warning| !before.contains(&(warning.reason, warning.key.clone())))
        {
            // Events that differ only in their note would be merged into one series.
            let action = format!("Fix{:?}", warning.reason);
            emit_event(
                ctx,
                view,
                EventType::Warning,
                warning.reason.reason(),
                &warning.message,
                &action,
            )
            .await;
        }
    }
}

/// Updates the metrics of an existing namespace.
fn update_metrics(ctx: &QuotaContext, namespace: &str, views: &[Arc<QuotaView>], published: &Published) {
    forget_quotas(ctx, namespace, views);
    if ctx.publish_state().stranded.remove(namespace) {
        ctx.metrics.quota.stranded(namespace, None);
    }

    let limit = |dimension| lowest_limit(DIMENSIONS, views.iter().map(|view| &view.quota), dimension);
    let limits = Limits {
        size: limit(Dimension::Size),
        count: limit(Dimension::Count),
    };
    if published.charged().is_empty()
        && published.unaccounted.unwrap_or(0) == 0
        && limits == Limits::default()
    {
        ctx.metrics.quota.forget(namespace);
    } else {
        ctx.metrics.quota.usage(namespace, published, limits);
    }
}

/// Drops the state and metrics of deleted quotas.
fn forget_quotas(ctx: &QuotaContext, namespace: &str, views: &[Arc<QuotaView>]) {
    let current: BTreeMap<String, String> = views
        .iter()
        .map(|view| (view.uid.clone(), view.quota.name.clone()))
        .collect();
    let mut publish_state = ctx.publish_state();
    let before = if current.is_empty() {
        publish_state.quotas.remove(namespace)
    } else {
        publish_state.quotas.insert(namespace.to_owned(), current.clone())
    };

    for (uid, name) in before.unwrap_or_default() {
        if current.contains_key(&uid) {
            continue;
        }

        publish_state.denied.remove(&uid);
        publish_state.published.remove(&uid);
        publish_state.warned.remove(&uid);
        // A recreated quota sets its own series.
        ctx.metrics.quota.forget_quota(namespace, &name);
    }
}

/// Updates the metrics of a deleted namespace, whose usage is inherited or stranded.
fn update_deleted_namespace(ctx: &QuotaContext, namespace: &str) {
    forget_quotas(ctx, namespace, &[]);
    ctx.metrics.quota.forget(namespace);

    let usage = ctx.ledger.read(|ledger| ledger.usage(namespace));
    let live = ctx.cache.namespaces();
    let ancestor = tenancy::nearest_existing_ancestor(namespace, &live);

    let mut publish_state = ctx.publish_state();
    if ancestor.is_none() && !usage.is_empty() {
        publish_state.stranded.insert(namespace.to_owned());
        ctx.metrics.quota.stranded(namespace, Some(usage.used_size()));
    } else if publish_state.stranded.remove(namespace) {
        ctx.metrics.quota.stranded(namespace, None);
    }
}
