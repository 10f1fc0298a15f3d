//! Makes the acceptance of a loss outlast the object that a user annotated, without letting it cover a later loss
//! (`docs/design/health.md#acceptance`).

use super::bounds;
use super::observe::Pvc;
use crate::cache::CachedNamespace;
use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use holdfast_api::health::{accepted_before, namespace_key};
use holdfast_api::{names, workload};
use holdfast_core::health::{Facts, covering};
use holdfast_runtime::read;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::{ListParams, Patch};
use serde_json::json;
use std::collections::{BTreeMap, HashMap};

/// Maximum length of `status.pvcHealth.acceptedLosses`.
const MAX_STORED: usize = 1_000;

/// The acceptance that a repository has for the PVC or its namespace.
pub fn stored(repository: &RepositoryView, pvc: &ObjectKey) -> Option<Timestamp> {
    let health = repository.status.pvc_health.as_ref();
    let accepted = health.and_then(|health| health.accepted_losses.get(&pvc.to_string()));
    accepted.copied().max(of_namespace(repository, &pvc.namespace))
}

/// The acceptance that a repository's annotation has for a whole namespace.
pub fn of_namespace(repository: &RepositoryView, namespace: &str) -> Option<Timestamp> {
    repository.annotation(&namespace_key(namespace))?.parse().ok()
}

/// Adds to `status.pvcHealth.acceptedLosses`. If that is full, the namespace with the most entries loses its oldest.
pub fn store(stored: &mut BTreeMap<String, Timestamp>, new: &BTreeMap<ObjectKey, Timestamp>) {
    if new.is_empty() {
        return;
    }
    stored.extend(new.iter().map(|(pvc, time)| (pvc.to_string(), *time)));

    let mut newest_first: Vec<_> = std::mem::take(stored).into_iter().collect();
    newest_first.sort_by_key(|(_, time)| std::cmp::Reverse(*time));
    let all = bounds::interleave_namespaces(newest_first.into_iter(), |(key, _)| {
        key.split('/').next().unwrap_or_default()
    });

    let limit = bounds::count_fitting(&all, MAX_STORED);
    stored.extend(all.into_iter().take(limit));
}

/// What an acceptance of an existing PVC covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    PastLosses,
    /// The PVC needs no backups, so its deletion is accepted in advance.
    FutureDeletion,
}

/// Copies the acceptance in `facts` to the PVC's newest Snapshot, where a tenant can read it, and returns the value for
/// the repository. `is_expected` means that the operator has just accepted the loss by itself.
pub async fn copy(
    ctx: &Context,
    pvc: &Pvc,
    facts: &Facts,
    coverage: Coverage,
    is_expected: bool,
) -> Result<Option<Timestamp>, Error> {
    let Some((mut value, newest)) = facts.accepted_before.zip(facts.backups.last()) else {
        return Ok(None);
    };

    if let Some(state) = &pvc.state
        && coverage == Coverage::PastLosses
        && value > newest.started_at
    {
        // This value would hide the PVC's deletion, so only the PVC itself may have it. The other copies are lowered
        // once the cache shows the annotation.
        if state.accepted_before.is_none_or(|accepted| accepted < value) {
            let patch =
                json!({ "metadata": { "uid": state.uid, "annotations": { names::LOSS_ACCEPTED: value } } });
            let api = ctx.api::<PersistentVolumeClaim>(&pvc.key.namespace);
            ctx.writer
                .patch_unversioned(&api, &pvc.key.name, &Patch::Merge(patch))
                .await?;
            return Ok(Some(value));
        }
        value = newest.started_at;
    }

    let live = pvc
        .snapshots
        .iter()
        .filter(|view| view.metadata.deletion_timestamp.is_none());
    let mut has_copy = live
        .clone()
        .any(|view| accepted_before(&view.metadata).is_some_and(|accepted| accepted >= value));

    // Each repository has its own newest backup. To avoid undoing each other's copies, they lower only a value that
    // covers the newest backup of all repositories.
    let latest = crate::cache::health::facts(pvc.state.as_deref(), &pvc.snapshots, [], value)
        .backups
        .pop();
    let limit = latest.map_or(value, |backup| backup.started_at.max(value));

    for view in live.collect::<Vec<_>>() {
        if accepted_before(&view.metadata).is_some_and(|accepted| accepted > limit)
            || (!has_copy && view.name_any() == newest.name)
        {
            let mut patch = json!({ "metadata": { "annotations": { names::LOSS_ACCEPTED: value } } });
            if is_expected {
                patch["metadata"]["annotations"][names::LOSS_EXPECTED] = json!("true");
            }
            ctx.writer.update(&**view, patch).await?;
            has_copy = true;
        }
    }

    Ok(Some(value))
}

/// Shows on the PVC's newest Snapshot that a user has set or removed [`names::SIZE_VARIES_LABEL`]. The PVC may be
/// re-created before a backup has recorded that.
pub async fn copy_label(ctx: &Context, pvc: &Pvc, facts: &Facts, now: Timestamp) -> Result<(), Error> {
    let history = facts.history(now);
    let wanted = history.size_varies();
    if let Some(newest) = history.newest()
        && newest
            .provenance
            .iter()
            .any(|record| record.size_varies_on.as_ref() != wanted)
        && let Some(view) = pvc.snapshots.iter().find(|view| view.name_any() == newest.name)
    {
        let patch =
            json!({ "metadata": { "labels": { names::SIZE_VARIES_LABEL: wanted.map_or("", |uid| uid) } } });
        ctx.writer.update(&**view, patch).await?;
    }
    Ok(())
}

/// The StatefulSets of each namespace, which are listed when they are first needed.
#[derive(Default)]
pub struct StatefulSets(HashMap<String, Vec<StatefulSet>>);

impl StatefulSets {
    /// Accepts the loss of a PVC whose StatefulSet no longer has its replica.
    pub async fn accept_scale_in(
        &mut self,
        ctx: &Context,
        pvc: &ObjectKey,
        facts: &mut Facts,
    ) -> Result<(), Error> {
        let Some(ordinal) = replica_ordinal(&pvc.name) else {
            return Ok(());
        };
        let Some(newest) = facts.backups.last() else {
            return Ok(());
        };

        let is_accepted = facts
            .accepted_before
            .is_some_and(|accepted| accepted > newest.started_at);
        let is_open_loss = facts.volume.is_none() && newest.is_local() && !is_accepted;
        if !is_open_loss || ctx.cache.namespace(&pvc.namespace) != CachedNamespace::Live {
            return Ok(());
        }

        if !self.0.contains_key(&pvc.namespace) {
            let sets = read::list(&ctx.api(&pvc.namespace), &ListParams::default()).await?;
            self.0.insert(pvc.namespace.clone(), sets);
        }

        if self.0[&pvc.namespace]
            .iter()
            .any(|set| was_scaled_in(set, &pvc.name, ordinal, newest.started_at))
        {
            facts.accepted_before = Some(covering(newest.started_at));
        }
        Ok(())
    }
}

/// The ordinal in a PVC name of the form `<template>-<StatefulSet>-<ordinal>`.
fn replica_ordinal(pvc: &str) -> Option<i32> {
    let (_, ordinal) = pvc.rsplit_once('-')?;
    ordinal.parse().ok()
}

/// A StatefulSet without replicas is only stopped, and one that is younger than the backup was installed again. Neither
/// has handed the PVC's data to other replicas.
fn was_scaled_in(set: &StatefulSet, pvc: &str, ordinal: i32, backed_up_at: Timestamp) -> bool {
    let Some(spec) = &set.spec else {
        return false;
    };

    let first = spec
        .ordinals
        .as_ref()
        .and_then(|ordinals| ordinals.start)
        .unwrap_or(0);
    let replicas = spec.replicas.unwrap_or(1);
    let mut templates = spec.volume_claim_templates.iter().flatten();

    replicas > 0
        && !(first..first.saturating_add(replicas)).contains(&ordinal)
        && set
            .creation_timestamp()
            .is_some_and(|created| created.0 <= backed_up_at)
        && templates
            .any(|template| workload::is_from_claim_template(pvc, &template.name_any(), &set.name_any()))
}
