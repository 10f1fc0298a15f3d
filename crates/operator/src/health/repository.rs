//! Evaluates the PVCs that have backups in a repository but no policy, and publishes their problems in its
//! `status.pvcHealth`. A reconcile evaluates only the PVCs that have changed.

use super::acceptance::{self, Coverage, StatefulSets};
use super::observe::Pvc;
use super::{bounds, inheritance, metrics, namespaces};
use crate::cache::CachedNamespace;
use crate::cache::health::accept_if_retired;
use crate::cache::keys::{ObjectKey, RepositoryKey};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::provenance;
use crate::repository_state::{scan, status};
use holdfast_api::catalog::ScanDue;
use holdfast_api::health::{PvcHealth, namespace_key};
use holdfast_api::{ClusterRepository, conditions, names};
use holdfast_core::health::{Backup, evaluate, warning_at};
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use kube::api::{Api, Patch};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The delay before a PVC is evaluated again after an API request for it has failed.
const RETRY_DELAY: SignedDuration = SignedDuration::from_secs(10);

/// The delay of the scan for a namespace that exists again. It is short, because the namespace is reported as missing
/// until then.
const RESCAN_DELAY: SignedDuration = SignedDuration::from_secs(5);

/// What earlier reconciles found in one repository. After a restart, the cache reports every PVC as changed.
#[derive(Default)]
pub struct Tracker {
    /// The newest backup that this cluster took of each PVC.
    newest: BTreeMap<ObjectKey, Backup>,
    /// Since when each PVC has had no Snapshots. Only a later scan shows whether its backups are gone too.
    unlisted: BTreeMap<ObjectKey, Timestamp>,
    problems: BTreeMap<ObjectKey, PvcHealth>,
    rechecks: BTreeMap<ObjectKey, Timestamp>,
    /// Acceptances that the status does not have yet.
    accepted: BTreeMap<ObjectKey, Timestamp>,
    /// The acceptances that were last stored outside the repository object.
    stored: inheritance::Acceptances,
    /// Whether this process has written the status.
    has_published: bool,
}

/// Publishes the health of a repository's PVCs and namespaces, and returns when time alone can change it.
///
/// # Errors
/// If the repository object or its stored acceptances cannot be updated. A failure for one PVC is only logged and retried.
pub async fn reconcile(ctx: &Context, key: &RepositoryKey) -> Result<Next, Error> {
    if !ctx.cache.is_synced() {
        return Ok(Next::AwaitChange);
    }

    // The tracker outlives its repository object, because a policy's Snapshots do too and cause no further events.
    let Some(view) = ctx.cache.repository(key) else {
        metrics::export_repository(ctx, key, &[], &[]);
        if key
            .namespace()
            .is_some_and(|namespace| ctx.cache.namespace(namespace) != CachedNamespace::Live)
        {
            ctx.health.lock().remove(key);
            drop(ctx.cache.take_changed_pvcs(key));
        }
        return Ok(Next::AwaitChange);
    };

    let tracker = Arc::clone(ctx.health.lock().entry(key.clone()).or_default());
    let mut tracker = tracker.lock().await;
    let now = ctx.clock.now();

    let inherited = Box::pin(inheritance::sync(ctx, &view, &mut tracker.stored)).await;
    if let Ok(inherited) = &inherited {
        for (pvc, time) in inherited {
            tracker.accepted.insert(pvc.clone(), *time);
            tracker.rechecks.insert(pvc.clone(), now);
        }
    }

    let mut sets = StatefulSets::default();
    for pvc in tracker.due(ctx, &view, now) {
        tracker.update(ctx, &view, pvc, &mut sets, now).await;
        // The first reconcile decodes every Snapshot of the repository.
        tokio::task::yield_now().await;
    }

    let view = tracker.publish(ctx, &view, now).await?;
    tracker.end_namespace_acceptances(ctx, &view).await?;
    // A failure of the store must not keep the problems from being published.
    inherited?;

    let next = tracker.next_recheck(&view, now);
    Ok(next.map_or(Next::AwaitChange, |at| at.duration_since(now).into()))
}

impl Tracker {
    /// The earliest time at which the repository's status changes without an event.
    fn next_recheck(&self, view: &RepositoryView, now: Timestamp) -> Option<Timestamp> {
        let namespaces = view
            .status
            .pvc_health
            .iter()
            .flat_map(|health| &health.missing_namespaces);
        let warnings = namespaces
            .map(|entry| warning_at(entry.since))
            .filter(|at| *at > now);

        warnings
            .chain(self.rechecks.values().copied())
            .chain(status::rejection_expiry(&view.status))
            .min()
    }

    /// The PVCs to evaluate. They stay due until they are evaluated, in case the reconcile is cancelled.
    fn due(&mut self, ctx: &Context, view: &RepositoryView, now: Timestamp) -> Vec<ObjectKey> {
        let scanned = view
            .status
            .catalog
            .as_ref()
            .and_then(|catalog| catalog.last_scan_started_at);
        self.unlisted.retain(|pvc, since| {
            let was_scanned = scanned.is_some_and(|scanned| *since < scanned);
            if was_scanned {
                self.newest.remove(pvc);
                self.rechecks.insert(pvc.clone(), now);
            }
            !was_scanned
        });

        self.rechecks.extend(
            ctx.cache
                .take_changed_pvcs(&view.key)
                .into_iter()
                .map(|pvc| (pvc, now)),
        );

        self.rechecks
            .iter()
            .filter(|(_, at)| **at <= now)
            .map(|(pvc, _)| pvc.clone())
            .collect()
    }

    /// Evaluates one PVC, and records its volume and its accepted losses.
    async fn update(
        &mut self,
        ctx: &Context,
        view: &RepositoryView,
        key: ObjectKey,
        sets: &mut StatefulSets,
        now: Timestamp,
    ) {
        let is_protected = !ctx.cache.policies_of_pvc(&key).is_empty();
        // The policies evaluate a protected PVC, so its history need not be in memory here.
        let pvc = if is_protected {
            Pvc::read_newest(&ctx.cache, key.clone())
        } else {
            Pvc::read(&ctx.cache, key.clone())
        };

        let is_here = |_, repository: Option<RepositoryKey>| repository.as_ref() == Some(&view.key);
        let mut facts = pvc.facts(&ctx.cache, Some(view), is_here, self.problems.get(&key), now);
        facts.accepted_before = facts.accepted_before.max(self.accepted.get(&key).copied());

        if let Some(newest) = facts.backups.iter().rfind(|backup| backup.is_local()) {
            self.newest.insert(key.clone(), newest.clone());
            self.unlisted.remove(&key);
        } else if let Some(newest) = self.newest.get(&key) {
            // Deleting a policy or a namespace removes the Snapshots and keeps their data.
            self.unlisted.entry(key.clone()).or_insert(now);
            facts.backups = vec![newest.clone()];
        }

        let by_user = facts.accepted_before;
        let coverage = if !is_protected && accept_if_retired(&mut facts, pvc.state.as_deref()) {
            Coverage::FutureDeletion
        } else {
            Coverage::PastLosses
        };
        let copied = match sets.accept_scale_in(ctx, &key, &mut facts).await {
            Ok(()) => acceptance::copy(ctx, &pvc, &facts, coverage, facts.accepted_before > by_user).await,
            Err(error) => Err(error),
        };
        let labelled = Box::pin(acceptance::copy_label(ctx, &pvc, &facts, now)).await;
        let identified = Box::pin(provenance::identify_volume(ctx, &key, facts.backups.last()))
            .await
            .and(labelled);

        self.problems.remove(&key);
        self.rechecks.remove(&key);
        if !is_protected && pvc.former_policy(&ctx.cache).is_none() {
            let mut health = evaluate(&facts, now);
            if self.unlisted.contains_key(&key) {
                (health.last_good, health.doubtful) = (None, None);
            }
            let entry = PvcHealth::new(&key.namespace, &key.name, view.key.name(), &health);
            self.rechecks
                .extend(health.recheck_at.map(|at| (key.clone(), at)));
            if !entry.problems.is_empty() {
                self.problems.insert(key.clone(), entry);
            }
        }

        match identified.and(copied) {
            Ok(value) => self.accepted.extend(value.map(|value| (key, value))),
            // One namespace must not keep the problems of the others from being published.
            Err(error) => {
                if !matches!(error, Error::Conflict | Error::NotLeader) {
                    tracing::warn!(pvc = %key, %error, "cannot record a volume or an accepted loss; retrying");
                }
                self.rechecks.insert(key, now + RETRY_DELAY);
            }
        }
    }

    /// Exports the problems, writes them to the status, and requests a scan if they may be out of date.
    async fn publish(
        &mut self,
        ctx: &Context,
        view: &RepositoryView,
        now: Timestamp,
    ) -> Result<Arc<RepositoryView>, Error> {
        let (gone, present): (Vec<_>, Vec<_>) = self
            .problems
            .iter()
            .partition(|(pvc, _)| namespaces::is_gone(ctx, view, &pvc.namespace));
        let gone = gone
            .into_iter()
            .filter_map(|(pvc, _)| Some((pvc, self.newest.get(pvc)?.started_at)));

        let mut health = view.status.pvc_health.clone().unwrap_or_default();
        acceptance::store(&mut health.accepted_losses, &self.accepted);
        namespaces::update(&mut health, view, namespaces::group(view, gone, now), now);

        // Until a re-created namespace has been scanned, its entry stands for its PVCs.
        let listed: BTreeSet<_> = health
            .missing_namespaces
            .iter()
            .map(|entry| &entry.name)
            .collect();
        let present = present.into_iter().map(|(_, entry)| entry);
        let present: Vec<_> = present
            .filter(|entry| !listed.contains(&entry.namespace))
            .collect();

        let (pvcs, omitted_pvcs) = bounds::most_urgent(present.iter().copied());
        health.pvcs = pvcs;
        health.omitted_pvcs = omitted_pvcs;
        health.summary = bounds::summary(present.iter().copied(), &health.missing_namespaces)
            .unwrap_or_else(|| "None".to_owned());
        metrics::export_repository(ctx, &view.key, &present, &health.missing_namespaces);

        let is_list_outdated = namespaces::needs_scan(ctx, view, &health);
        let needs_scan = self.needs_scan(view);
        let is_rejection_over = status::rejection_expiry(&view.status).is_some_and(|time| time <= now);

        let updated = status::update(ctx, view, |status| {
            status.pvc_health = Some(health);
            if is_rejection_over {
                conditions::clear(&mut status.conditions, conditions::STATUS_REJECTED);
            }
            if is_list_outdated {
                let at = now + RESCAN_DELAY;
                let due = status
                    .catalog
                    .get_or_insert_default()
                    .scan_due
                    .get_or_insert(ScanDue { since: now, at });
                due.at = due.at.min(at);
            } else if needs_scan
                && !status
                    .catalog
                    .iter()
                    .any(|catalog| scan::is_imminent(ctx, catalog, now))
            {
                scan::schedule(ctx, status, now);
            }
        })
        .await?;

        self.accepted.clear();
        self.has_published = true;
        Ok(updated)
    }

    /// Whether only a scan can tell if the backups of deleted Snapshots still exist.
    fn needs_scan(&self, view: &RepositoryView) -> bool {
        // No finalizer requests a scan when discovered Snapshots are deleted. Their namespace can therefore also
        // disappear without a trace while no operator runs.
        let discovered = view
            .status
            .catalog
            .as_ref()
            .and_then(|catalog| catalog.discovered_backup_count);
        let may_have_missed_deletion =
            !self.has_published && view.allowed.is_some() && discovered.is_some_and(|count| count > 0);

        may_have_missed_deletion || self.unlisted.keys().any(|pvc| self.problems.contains_key(pvc))
    }

    /// Removes the acceptance of each namespace that has its Snapshots again, so that it does not cover another
    /// deletion. By then, each PVC has a copy.
    async fn end_namespace_acceptances(&self, ctx: &Context, view: &RepositoryView) -> Result<(), Error> {
        let is_scanning =
            view.status.catalog.iter().any(|catalog| {
                catalog.progress.is_some() || scan::is_imminent(ctx, catalog, ctx.clock.now())
            });
        if view.allowed.is_none() || is_scanning {
            return Ok(());
        }

        let keys = view.metadata.annotations.iter().flat_map(BTreeMap::keys);
        let accepted: Vec<_> = keys
            .filter_map(|key| key.strip_prefix(names::NAMESPACE_LOSS_ACCEPTED_PREFIX))
            .collect();
        for namespace in accepted {
            let first = self.newest.range(ObjectKey::new(namespace, "")..).next();
            let has_snapshots =
                first.is_some_and(|(pvc, _)| pvc.namespace == namespace && !self.unlisted.contains_key(pvc));
            if has_snapshots && !namespaces::is_gone(ctx, view, namespace) {
                let patch = json!({ "metadata": { "annotations": { namespace_key(namespace): null } } });
                let api = Api::<ClusterRepository>::all(ctx.client.clone());
                ctx.writer
                    .patch_unversioned(&api, view.key.name(), &Patch::Merge(patch))
                    .await?;
            }
        }

        Ok(())
    }
}
