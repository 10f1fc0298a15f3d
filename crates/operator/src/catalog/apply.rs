//! Executes the plan of a repository scan: updates, creates and deletes Snapshot objects, a few at a time.
//!
//! A failed write does not stop the others; it is reported in the repository's status and retried by the next scan. A
//! policy's retention is paused while Snapshots are being created for it.

use super::plan::{CatalogPlan, Leftover, Scan, is_discovered};
use super::write::{self, Change};
use super::{MAX_FAILURES, migrated, pin_sync, policy_status, vanished};
use crate::cache::keys::ObjectKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use crate::repository_state::adoption::{self, Outcome};
use crate::repository_state::journal::Journal;
use crate::repository_state::prune::is_adopting;
use crate::repository_state::scan::ScanSummary;
use crate::repository_state::{status, storage};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use holdfast_api::repository::ScanProgress;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::SnapshotId;
use holdfast_runtime::tasks::{CONCURRENCY, wait_until};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// Number of objects between progress updates.
const PROGRESS_INTERVAL: usize = 500;
/// How long to wait for adopted Snapshots to appear in the cache.
const CACHE_WAIT_SECONDS: u32 = 10;

#[derive(Default)]
struct Progress {
    discovered: usize,
    /// The policies whose retention this scan has paused.
    policies: BTreeMap<ObjectKey, PolicyProgress>,
    rescan: bool,
    errors: Vec<String>,
    not_attempted: usize,
    /// The IDs of the snapshots that have received an object.
    created: BTreeSet<SnapshotId>,
    /// The first failed write in each namespace.
    namespace_errors: BTreeMap<String, String>,
}

#[derive(Default, Clone)]
struct PolicyProgress {
    adopted: Vec<ObjectKey>,
    /// This or an interrupted scan may have created an object. Any write that was not rejected may have succeeded.
    may_have_created: bool,
    /// A discovered Snapshot was edited meanwhile, and the adopted one has yet to inherit its protection.
    inheritance_pending: bool,
}

/// A write of one Snapshot object that has not started.
struct PendingWrite<'a> {
    /// The snapshot that gets an object. `None` for a deletion.
    listed: Option<&'a ListedSnapshot>,
    future: BoxFuture<'a, FinishedWrite>,
}

struct FinishedWrite {
    adopting_policy: Option<ObjectKey>,
    snapshot_id: Option<SnapshotId>,
    result: Result<Change, Error>,
}

impl<'a> PendingWrite<'a> {
    fn new(
        listed: Option<&'a ListedSnapshot>,
        adopting_policy: Option<ObjectKey>,
        write: impl Future<Output = Result<Change, Error>> + Send + 'a,
    ) -> Self {
        let snapshot_id = listed.map(|listed| listed.snapshot_id.clone());
        let future = write.map(|result| FinishedWrite {
            adopting_policy,
            snapshot_id,
            result,
        });
        Self {
            listed,
            future: future.boxed(),
        }
    }
}

/// Carries out the plan. Failed writes of Snapshots and policies are reported in the summary.
pub async fn apply(
    ctx: &Context,
    scan: &Scan<'_>,
    plan: &CatalogPlan<'_>,
    journal: &Journal<'_>,
) -> Result<ScanSummary, Error> {
    let mut progress = Progress {
        discovered: plan.kept + plan.remove.len(),
        rescan: plan.uncertain > 0,
        ..Progress::default()
    };

    // Adoption triggers retention, which must already see new pins and vanished snapshots.
    progress.update_existing(ctx, scan, plan).await?;
    progress.pause_retention(ctx, scan.repository, plan).await?;
    progress.write_objects(ctx, scan.repository, plan).await?;
    progress.resume_retention(ctx, scan.repository, plan).await?;

    for report in &plan.reports {
        progress.rescan |= report.paused.as_ref().is_some_and(|pause| pause.is_transient());
        let policy = progress.policies.get(&ObjectKey::of(&*report.policy));
        let adopted = policy.map_or(0, |policy| policy.adopted.len());
        progress.tolerate(policy_status::publish(ctx, report, adopted).await)?;
    }

    let mut managed: Vec<_> = scan.snapshots.iter().map(Arc::as_ref).collect();
    managed.retain(|view| {
        view.recorded_unique_id() == scan.repository.unique_id()
            && view.metadata.deletion_timestamp.is_none()
            && !is_discovered(view)
    });
    progress.tolerate(journal.expire(ctx, scan.started, scan.listing, &managed).await)?;

    let failed = progress.errors.len();
    let skipped = progress.not_attempted;
    Ok(ScanSummary {
        incomplete: progress.incomplete(plan),
        discovered: progress.discovered,
        not_shown: plan.not_shown,
        without_namespace: plan.without_namespace,
        error: progress.errors.first().map(|first| {
            format!(
                "{failed} objects could not be written and {skipped} were not attempted. The scan will be \
                 repeated. First error: {first}"
            )
        }),
        rescan: progress.rescan,
    })
}

/// Orders writes so that an interrupted scan has created the most useful Snapshots: the newest of each source, then the
/// second newest, and so on. Writes that create no Snapshot have no listing entry, and go first.
fn newest_first(mut writes: Vec<PendingWrite<'_>>) -> Vec<BoxFuture<'_, FinishedWrite>> {
    writes.sort_by_key(|write| Reverse(write.listed.map(|listed| listed.start_time)));

    let mut counts = HashMap::<_, usize>::new();
    let mut rounds = BTreeMap::<usize, Vec<_>>::new();
    for PendingWrite { listed, future } in writes {
        let mut round = 0;
        if let Some(listed) = listed {
            let count = counts.entry(&listed.source).or_default();
            *count += 1;
            round = *count;
        }
        rounds.entry(round).or_default().push(future);
    }
    rounds.into_values().flatten().collect()
}

impl Progress {
    /// See [`ScanSummary::incomplete`].
    fn incomplete(&self, plan: &CatalogPlan<'_>) -> BTreeMap<String, Option<String>> {
        let adopted = plan.adopt.iter().filter(|planned| {
            planned
                .discovered
                .as_ref()
                .is_none_or(|view| view.status.is_none())
        });
        adopted
            .map(|planned| (planned.key.clone(), planned.adoptee.listed))
            .chain(plan.complete.iter().map(|(view, listed)| (view.key(), *listed)))
            .chain(plan.create.iter().cloned())
            .filter(|(_, listed)| !self.created.contains(&listed.snapshot_id))
            .map(|(key, _)| {
                (
                    key.namespace.clone(),
                    self.namespace_errors.get(&key.namespace).cloned(),
                )
            })
            .collect()
    }

    fn note_error<T>(&mut self, namespace: &str, result: &Result<T, Error>) {
        if let Err(error) = result
            && !matches!(error, Error::Conflict)
        {
            self.namespace_errors
                .entry(namespace.to_owned())
                .or_insert_with(|| error.to_string());
        }
    }

    /// Counts an error instead of returning it, unless leadership was lost.
    fn tolerate<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match &result {
            Ok(_) => {}
            Err(Error::NotLeader) => return Err(Error::NotLeader),
            Err(error) => self.errors.push(error.to_string()),
        }
        Ok(result.ok())
    }

    async fn update_existing(
        &mut self,
        ctx: &Context,
        scan: &Scan<'_>,
        plan: &CatalogPlan<'_>,
    ) -> Result<(), Error> {
        let mut results = Vec::new();
        for view in migrated::listed(scan) {
            results.push(migrated::record(ctx, view, scan.repository).await);
        }
        for (view, listed) in &plan.undeleted {
            let leftover = plan.leftover(listed);
            results.push(write::add_recorded_settings(ctx, scan.repository, view, listed, leftover).await);
        }
        for (view, leftover) in &plan.outdated {
            results.push(write::update_leftover(ctx, view, leftover).await);
        }

        let mut missing = vanished::missing(scan);
        missing.retain(|view| is_in_scanned_storage(ctx, scan, view));
        for view in &plan.relisted {
            if is_in_scanned_storage(ctx, scan, view) {
                results.push(pin_sync::clear_vanished(ctx, view).await);
            }
        }
        for (view, listed) in &plan.pin_changes {
            if is_in_scanned_storage(ctx, scan, view) {
                results.push(pin_sync::record(ctx, view, listed, scan.started).await);
            }
        }

        for result in results {
            match result {
                Err(Error::Conflict) => self.rescan = true,
                result => _ = self.tolerate(result)?,
            }
        }

        let conflicts = vanished::mark(ctx, scan.repository, &missing).await;
        self.rescan |= self.tolerate(conflicts)?.is_some_and(|count| count > 0);
        Ok(())
    }

    async fn pause_retention(
        &mut self,
        ctx: &Context,
        view: &RepositoryView,
        plan: &CatalogPlan<'_>,
    ) -> Result<(), Error> {
        let mut policies = BTreeMap::new();
        for planned in &plan.adopt {
            let adoptee = &planned.adoptee;
            let (_, sizes) = policies
                .entry(planned.policy())
                .or_insert((&adoptee.policy, Vec::new()));
            // A policy that has had the Snapshot before knows more than the policy before it.
            if adoptee.journal_entry.policy_uid != adoptee.policy.metadata.uid {
                sizes.extend(adoptee.journal_entry.sizes.as_deref());
            }
        }

        for (key, (policy, sizes)) in policies {
            let result = adoption::begin(ctx, policy, &view.key, &sizes).await;
            self.note_error(&key.namespace, &result);
            match self.tolerate(result)?.flatten() {
                Some(before) => self.policies.entry(key).or_default().may_have_created = is_adopting(&before),
                None => self.rescan = true,
            }
        }
        Ok(())
    }

    /// The writes of the plan by namespace. A policy whose retention is not paused adopts nothing.
    fn pending_writes<'a>(
        &self,
        ctx: &'a Context,
        view: &'a RepositoryView,
        plan: &'a CatalogPlan<'a>,
    ) -> BTreeMap<String, Vec<PendingWrite<'a>>> {
        let mut namespaces = BTreeMap::<String, Vec<_>>::new();
        for removal in &plan.remove {
            let write = PendingWrite::new(None, None, write::remove(ctx, removal));
            namespaces
                .entry(removal.discovered.key().namespace)
                .or_default()
                .push(write);
        }

        for planned in &plan.adopt {
            let policy = planned.policy();
            if self.policies.contains_key(&policy) {
                let listed = planned.adoptee.listed;
                let write = PendingWrite::new(Some(listed), Some(policy), write::adopt(ctx, view, planned));
                namespaces
                    .entry(planned.key.namespace.clone())
                    .or_default()
                    .push(write);
            }
        }

        for (object, listed) in &plan.complete {
            let leftover = Leftover {
                pin: object.spec.pin,
                ..plan.leftover(listed)
            };
            let write = write::complete(ctx, view, &**object, listed, leftover);
            let write = PendingWrite::new(Some(*listed), None, write);
            namespaces.entry(object.key().namespace).or_default().push(write);
        }
        for (key, listed) in &plan.create {
            let write = write::create(ctx, view, key, listed, plan.leftover(listed));
            let write = PendingWrite::new(Some(*listed), None, write);
            namespaces.entry(key.namespace.clone()).or_default().push(write);
        }
        namespaces
    }

    async fn write_objects(
        &mut self,
        ctx: &Context,
        view: &RepositoryView,
        plan: &CatalogPlan<'_>,
    ) -> Result<(), Error> {
        let namespaces = self.pending_writes(ctx, view, plan);
        let total: usize = namespaces.values().map(Vec::len).sum();
        let mut done = 0;

        // One namespace at a time, so that its list is incomplete only briefly, and its rejections stop no other.
        for (namespace, writes) in namespaces {
            let earlier_errors = self.errors.len();
            let mut results = stream::iter(newest_first(writes)).buffer_unordered(CONCURRENCY);
            while let Some(write) = results.next().await {
                if let Ok(Change::Discovered | Change::Adopted { .. }) = write.result {
                    self.created.extend(write.snapshot_id);
                }
                self.note_error(&namespace, &write.result);
                done += 1;
                self.record_write(write.adopting_policy, write.result)?;

                if self.errors.len() - earlier_errors >= MAX_FAILURES {
                    // Requests in flight may still succeed.
                    for policy in self.policies.values_mut() {
                        policy.may_have_created = true;
                    }
                    break;
                }
                if total > PROGRESS_INTERVAL && done % PROGRESS_INTERVAL == 0 {
                    report_progress(ctx, view, done, total).await?;
                }
            }
        }
        self.not_attempted = total - done;
        Ok(())
    }

    fn record_write(
        &mut self,
        policy: Option<ObjectKey>,
        result: Result<Change, Error>,
    ) -> Result<(), Error> {
        if let Some(policy) = policy.and_then(|key| self.policies.get_mut(&key)) {
            policy.may_have_created |= !result.as_ref().is_err_and(Error::is_rejection);
            if let Ok(Change::Adopted { key, replaced }) = &result {
                policy.adopted.push(key.clone());
                policy.inheritance_pending |= !replaced;
            }
        }

        match self.tolerate(result)? {
            Some(Change::Discovered) => self.discovered += 1,
            Some(Change::Removed) => self.discovered -= 1,
            Some(Change::Postponed) => self.rescan = true,
            Some(Change::Adopted { .. }) | None => {}
        }
        Ok(())
    }

    /// How a policy's adoption ended. `None` if its retention must stay paused until the next scan.
    fn adoption_outcome(
        &self,
        ctx: &Context,
        plan: &CatalogPlan<'_>,
        key: &ObjectKey,
        progress: &PolicyProgress,
    ) -> Option<Outcome> {
        if self.policies.contains_key(key) && !progress.may_have_created {
            return Some(Outcome::NothingCreated);
        }

        let planned = plan.adopt.iter().filter(|planned| planned.policy() == *key);
        if progress.adopted.len() == planned.count() && !progress.inheritance_pending {
            return Some(Outcome::Created);
        }

        let policy = ctx.cache.policy(key)?;
        adoption::is_overdue(&policy, ctx.clock.now()).then_some(Outcome::Created)
    }

    /// Also covers policies that an interrupted scan left paused.
    async fn resume_retention(
        &mut self,
        ctx: &Context,
        view: &RepositoryView,
        plan: &CatalogPlan<'_>,
    ) -> Result<(), Error> {
        let mut keys: BTreeSet<_> = self.policies.keys().cloned().collect();
        for policy in ctx.cache.policies_naming(&view.key) {
            if is_adopting(&policy) {
                keys.insert(ObjectKey::of(&*policy));
            }
        }

        for key in keys {
            let progress = self.policies.get(&key).cloned().unwrap_or_default();
            let outcome = self.adoption_outcome(ctx, plan, &key, &progress);

            // Retention reads the cache, so the cache must have every adopted Snapshot first.
            if let Some(outcome) = outcome
                && wait_until(CACHE_WAIT_SECONDS, || are_cached(ctx, &progress.adopted)).await
            {
                self.tolerate(adoption::finish(ctx, &key, Some(&view.key), outcome).await)?;
            } else {
                self.rescan = true;
            }
        }
        Ok(())
    }
}

async fn report_progress(
    ctx: &Context,
    view: &RepositoryView,
    done: usize,
    total: usize,
) -> Result<(), Error> {
    status::update_latest(ctx, view, |status| {
        status.catalog.get_or_insert_default().progress = Some(ScanProgress {
            done: done as i64,
            total: total as i64,
        });
    })
    .await
}

/// A replica has the same unique ID, but can lag behind the original.
fn is_in_scanned_storage(ctx: &Context, scan: &Scan<'_>, view: &SnapshotView) -> bool {
    !storage::is_read_elsewhere(&ctx.cache, view, scan.repository)
}

/// Whether the cache has each of these Snapshots with its status.
fn are_cached(ctx: &Context, snapshots: &[ObjectKey]) -> bool {
    snapshots.iter().all(|key| {
        ctx.cache
            .snapshot(key)
            .is_some_and(|view| view.snapshot_id().is_some())
    })
}
