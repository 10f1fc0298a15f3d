//! Decides which Snapshots a SnapshotPolicy prunes and which conditions it reports.
//!
//! This module applies the rules in `holdfast_core::retention` to cached objects. It performs no I/O.

use super::{exempt, returns};
use crate::cache::Cache;
use crate::cache::health::PvcState;
use crate::cache::keys::{ObjectKey, RepositoryKey};
use crate::cache::retention::{Facts, Input, counts, ended_at, group, is_policy_managed, keep, sizes_of};
use crate::cache::views::SnapshotView;
use crate::identity::{self, IdentityError, Resolved};
use crate::repository_state::access::AccessError;
use crate::repository_state::prune::{BY_RETENTION, Prune, is_adopting, missing_deletion_policy};
use crate::repository_state::snapshot_status::pin_status;
use crate::targets::{self, Target};
use holdfast_api::approval::{Approval, NOW};
use holdfast_api::bin::Cause;
use holdfast_api::policy::SourceSizes;
use holdfast_api::{DeletedSnapshot, SnapshotPolicy, conditions, names};
use holdfast_core::identity::InForce;
use holdfast_core::reasons::Reason;
use holdfast_core::retention::{self, Completed, Retained, justify, pruned_by};
use holdfast_protocol::ids::SnapshotId;
use jiff::Timestamp;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Facts about one policy.
#[derive(Debug, Clone)]
pub struct PolicyFacts {
    pub policy: Arc<SnapshotPolicy>,
    /// One entry for each combination of a source and a repository.
    pub targets: Vec<TargetFacts>,
    /// The reason and message if the selectors give the policy no targets. `targets` then has placeholders.
    pub selection_problem: Option<(Reason, String)>,
    /// Every Snapshot that names this policy.
    pub snapshots: Vec<Arc<SnapshotView>>,
    /// The policy's entries in the recycle bin.
    pub binned: Vec<Arc<DeletedSnapshot>>,
    /// The discovered Snapshots that compete with those entries once they are adopted.
    pub awaiting_adoption: Vec<Arc<SnapshotView>>,
    /// The source PVCs that exist, by name.
    pub volumes: BTreeMap<String, Arc<PvcState>>,
}

/// Facts about one source of a policy in one repository.
#[derive(Debug, Clone)]
pub struct TargetFacts {
    /// The source and repository.
    pub target: Target,
    /// Whether the repository object exists.
    pub repository_exists: bool,
    /// The repository object, if it counts as missing only because it cannot be decoded.
    pub undecodable: Option<RepositoryKey>,
    /// Whether the repository object does not allow the policy's namespace.
    pub namespace_excluded: bool,
    /// One message for each option that the repository's engine does not support.
    pub unsupported: Vec<&'static str>,
    /// The identity for new snapshots.
    pub identity: Result<Resolved, IdentityError>,
}

impl TargetFacts {
    fn observe(cache: &Cache, key: &ObjectKey, target: Target) -> Self {
        let view = target.repository_key().and_then(|key| cache.repository(&key));
        Self {
            identity: identity::of_target(cache, key, &target),
            repository_exists: view.is_some(),
            undecodable: target
                .repository_key()
                .filter(|key| view.is_none() && cache.is_undecodable(key)),
            namespace_excluded: target
                .repository_key()
                .is_some_and(|repository| cache.excludes(&repository, &key.namespace)),
            unsupported: view.map_or_else(Vec::new, |view| view.unsupported_options(&target.policy.spec)),
            target,
        }
    }

    /// The reason and message if this target cannot be backed up.
    fn problem(&self) -> Option<(Reason, String)> {
        if let Some(key) = self.undecodable.clone() {
            return Some((
                Reason::RepositoryNotFound,
                AccessError::Undecodable(key).to_string(),
            ));
        }
        if !self.repository_exists {
            let name = self
                .target
                .repository_key()
                .map_or_else(|| "repository".to_owned(), |key| key.to_string());
            let field = if self.target.repository.is_some() {
                "repositories"
            } else {
                "repository"
            };
            let message = format!("The {name} does not exist. Create it, or change spec.{field}.");
            return Some((Reason::RepositoryNotFound, message));
        }
        if !self.unsupported.is_empty() {
            return Some((Reason::InvalidSpec, self.unsupported.join("; ")));
        }

        let error = self.identity.as_ref().err()?;
        Some((error.reason(), error.message()))
    }

    /// Like [`Self::problem`], but a namespace that may not use the repository learns nothing else about it.
    fn reported_problem(&self) -> Option<(Reason, String)> {
        if self.namespace_excluded
            && let Some(repository) = self.target.repository_key()
        {
            let message = format!(
                "This namespace may not use {repository}. Use a Repository in this namespace, or a ClusterRepository \
                 whose spec.allowedNamespaces includes this namespace."
            );
            return Some((Reason::NamespaceNotAllowed, message));
        }
        self.problem()
    }

    /// An identity conflict blocks new backups, but retention of the existing ones continues.
    fn pauses_retention(&self) -> bool {
        self.problem()
            .is_some_and(|(reason, _)| reason != Reason::IdentityConflict)
    }
}

/// The outcome of evaluating a policy.
#[derive(Debug, Clone)]
pub struct PolicyDecision {
    /// The `Ready` condition.
    pub ready: bool,
    /// The `Stalled` condition: a user must act.
    pub stalled: bool,
    pub reason: Reason,
    pub message: String,
    /// The number of successful Snapshots that retention considers.
    pub active: usize,
    /// End of the newest successful run of the target that has gone longest without one.
    pub last_success: Option<Timestamp>,
    /// Snapshots to annotate as pruned and then delete.
    pub prune: Vec<Prune>,
    /// Terminating Snapshots that Kopiur pruned and that need Holdfast's prune annotations.
    pub inherited_prunes: Vec<Prune>,
    /// Pruned backups to get back from the recycle bin.
    pub returning: Vec<Arc<DeletedSnapshot>>,
    /// Whether retention was evaluated.
    pub evaluated: bool,
    /// The `IdentityChangeHeld` message, if the requested identity needs approval.
    pub identity_held: Option<String>,
    /// The `SourceShrank` message, if a Snapshot is kept because its PVC has lost its data.
    pub shrank: Option<String>,
    /// The updated `status.retention.sizes`.
    pub sizes: Vec<SourceSizes>,
    /// Whether `prune` lacks some of the Snapshots that the rules no longer keep, because they have to wait.
    pub postponed: bool,
    /// The retention result for each Snapshot.
    pub retained: Retained,
    /// Snapshots whose stale prune annotations must be removed.
    pub stale_prunes: Vec<Arc<SnapshotView>>,
}

/// Collects the inputs of [`decide`] from the cache.
#[must_use]
pub fn observe(cache: &Cache, key: &ObjectKey, policy: Arc<SnapshotPolicy>) -> PolicyFacts {
    let mut all = targets::of(cache, &policy);
    let mut selection_problem = None;
    if all.is_empty() {
        all = targets::placeholders(&policy);
        selection_problem = targets::selection_problem(cache, &policy);
    }

    let binned = cache.bin_entries_of_policy(key);
    PolicyFacts {
        selection_problem,
        awaiting_adoption: returns::awaiting_adoption(cache, &policy, &binned),
        binned,
        ..observe_targets(cache, key, policy, all, cache.snapshots_of_policy(key))
    }
}

/// Collects only what [`decide`] needs to find the prunes of some targets, whose Snapshots are `snapshots`.
#[must_use]
pub fn observe_targets(
    cache: &Cache,
    key: &ObjectKey,
    policy: Arc<SnapshotPolicy>,
    targets: Vec<Target>,
    snapshots: Vec<Arc<SnapshotView>>,
) -> PolicyFacts {
    let volumes = targets.iter().map(Target::pvc_name).filter_map(|pvc| {
        let state = cache.pvc(&ObjectKey::new(&key.namespace, pvc))?;
        Some((pvc.to_owned(), state))
    });

    PolicyFacts {
        policy,
        volumes: volumes.collect(),
        targets: targets
            .into_iter()
            .map(|target| TargetFacts::observe(cache, key, target))
            .collect(),
        snapshots,
        selection_problem: None,
        binned: Vec::new(),
        awaiting_adoption: Vec::new(),
    }
}

/// Evaluates the policy at `now`.
#[must_use]
pub fn decide(facts: &PolicyFacts, now: Timestamp) -> PolicyDecision {
    let policy = &facts.policy;
    let active: Vec<&Arc<SnapshotView>> = facts.snapshots.iter().filter(|s| counts(s)).collect();
    let mut decision = PolicyDecision {
        ready: true,
        stalled: false,
        reason: Reason::AsExpected,
        message: "The policy is active.".into(),
        active: active.len(),
        last_success: facts
            .targets
            .iter()
            .filter_map(|facts| last_success(&facts.target, &active, now))
            .min(),
        prune: Vec::new(),
        inherited_prunes: Vec::new(),
        returning: Vec::new(),
        evaluated: false,
        identity_held: None,
        shrank: None,
        sizes: sizes_of(policy).cloned().collect(),
        postponed: false,
        retained: Retained::default(),
        stale_prunes: facts
            .snapshots
            .iter()
            .filter(|s| has_stale_prune_annotation(s, now))
            .cloned()
            .collect(),
    };

    let inactive = inactive(policy);
    let paused = inactive.is_some() || facts.targets.iter().all(TargetFacts::pauses_retention);
    // Only `SourcesReady` reports missing PVCs, because a rollout that waits for `Ready` may create them later.
    let selection_problem = facts.selection_problem.clone();
    if let Some((reason, message)) = inactive
        .or_else(|| selection_problem.filter(|(reason, _)| *reason != Reason::SourcePvcMissing))
        .or_else(|| facts.targets.iter().find_map(TargetFacts::reported_problem))
    {
        decision.ready = reason == Reason::Suspended;
        decision.stalled = !matches!(reason, Reason::Suspended | Reason::RepositoryNotFound);
        decision.reason = reason;
        decision.message = message;
    }
    if paused {
        // A loss that a user accepts meanwhile must be stored before `accept --always` can make it an expected one.
        if !is_adopting(policy) {
            decision.sizes = exempt::sizes(policy, &input(facts, now), now);
        }
        return decision;
    }

    decision.identity_held = facts
        .targets
        .iter()
        .find_map(|t| identity_held(policy, t.identity.as_ref().ok()?));
    plan_prunes(facts, &active, &mut decision, now);
    decision
}

/// The end of the target's newest backup, other than a safety backup.
fn last_success(target: &Target, active: &[&Arc<SnapshotView>], now: Timestamp) -> Option<Timestamp> {
    active
        .iter()
        .filter(|view| target.covers(view) && !view.is_safety_backup())
        .filter_map(|view| ended_at(view, now))
        .max()
}

/// The reason and message if the policy cannot run backups.
fn inactive(policy: &SnapshotPolicy) -> Option<(Reason, String)> {
    let errors = holdfast_api::validate::policy(&policy.spec);
    if !errors.is_empty() {
        let errors: Vec<_> = errors.iter().map(ToString::to_string).collect();
        return Some((Reason::InvalidSpec, errors.join("; ")));
    }
    if policy.spec.suspend {
        let message = "spec.suspend is true, so backups and pruning are paused. Set it to false to resume.";
        return Some((Reason::Suspended, message.into()));
    }
    None
}

fn input(facts: &PolicyFacts, now: Timestamp) -> Input {
    let known = Facts {
        pruned: exempt::returnable(facts, now),
        ..Facts::of(&facts.policy, &facts.snapshots)
    };
    Input::new(known, |pvc| facts.volumes.get(pvc).cloned(), now)
}

fn plan_prunes(
    facts: &PolicyFacts,
    active: &[&Arc<SnapshotView>],
    decision: &mut PolicyDecision,
    now: Timestamp,
) {
    if is_adopting(&facts.policy) {
        // Retention must see all adopted Snapshots at once.
        decision.message =
            "The policy is active. Retention is paused while existing backups are being adopted.".into();
        return;
    }

    let input = input(facts, now);
    decision.sizes = exempt::sizes(&facts.policy, &input, now);
    decision.shrank = exempt::describe(facts, &input);

    let retained = input.retain();
    let kept = justify::kept_ids(&input.backups, &retained);
    // Evaluates retention a second time, so it is built only for a prune.
    let causes = LazyCell::new(|| Causes::new(&facts.policy, active, &input.backups));
    let by_uid: BTreeMap<&str, &Arc<SnapshotView>> = active.iter().map(|s| (s.uid(), *s)).collect();
    decision.prune = retained
        .prune
        .iter()
        .filter_map(|uid| by_uid.get(uid.as_str()))
        .filter_map(|view| {
            let kept = kept.get(&group(view)?)?.join(",");
            let cause = causes.of(view);
            let view = Arc::clone(view);
            Some(Prune { view, kept, cause })
        })
        .collect();
    decision.inherited_prunes = inherited_prunes(facts, &input);
    decision.returning = returns::decide(facts, &input);
    // If the rules keep an adopted backup, its earlier prune says nothing about the next one.
    let readopted = active.iter().filter(|view| was_routine_prune(view));
    decision
        .stale_prunes
        .extend(readopted.map(|view| Arc::clone(view)));
    decision.retained = retained;
    decision.evaluated = true;

    postpone_prunes(facts, decision);
}

/// Removes the prunes that have to wait from the decision.
fn postpone_prunes(facts: &PolicyFacts, decision: &mut PolicyDecision) {
    let paused: BTreeSet<_> = facts
        .targets
        .iter()
        .filter(|facts| facts.pauses_retention())
        .map(|facts| facts.target.repository_key())
        .collect();
    for prunes in [&mut decision.prune, &mut decision.inherited_prunes] {
        prunes.retain(|p| !paused.contains(&p.view.recorded_repository()));
        // These are pruned once the controller has written their deletion policy.
        prunes.retain(|p| missing_deletion_policy(&facts.policy, &p.view).is_none());
    }

    // The Job may pin the snapshot, and a terminating Snapshot starts no Job that would unpin it again.
    decision
        .prune
        .retain(|p| pin_status(&p.view).is_none_or(|pin| pin.job.is_none()));
    decision.postponed = decision.prune.len() < decision.retained.prune.len();
}

/// Tells routine prunes from those that follow a change (`docs/design/bin.md#causes`).
struct Causes {
    /// UIDs that the rules of the last complete run would prune too.
    routine: BTreeSet<String>,
    otherwise: Cause,
    /// End of the policy's newest backup, in whole seconds like the time of a condition.
    newest: Option<i64>,
}

impl Causes {
    fn new(policy: &SnapshotPolicy, active: &[&Arc<SnapshotView>], completed: &[Completed]) -> Self {
        let status = policy.status.as_ref();
        let stored = status.and_then(|status| status.retention.as_ref());
        // Ignore the stored rules after an adoption, which clears `completedGeneration`. Those rules never kept the
        // adopted snapshots, so pruning these is not routine.
        let stored = stored.filter(|stored| stored.completed_generation.is_some());
        let adopted =
            status.is_some_and(|s| s.adoption.as_ref().is_some_and(|a| a.last_adopted_at.is_some()));
        let applied = stored.and_then(|stored| stored.applied_rules.as_ref()).map(keep);

        let pruned = |backups: &[Completed]| -> BTreeSet<String> {
            let retained = retention::retain(backups, applied.as_ref());
            retained.prune.into_iter().collect()
        };

        // If the rules prune a backup even without those that were taken after the last undelete, it has not aged out.
        let undeletes = active.iter().filter_map(|view| view.undeleted_at());
        let last_undelete = undeletes.max().map(Timestamp::as_second);
        let mut earlier = completed.to_vec();
        earlier.retain(|backup| Some(backup.ended_at.as_second()) <= last_undelete);

        Self {
            routine: &pruned(completed) - &pruned(&earlier),
            newest: completed.iter().map(|s| s.ended_at.as_second()).max(),
            otherwise: if adopted && stored.is_none() {
                Cause::Adoption
            } else {
                Cause::RetentionChange
            },
        }
    }

    fn of(&self, view: &SnapshotView) -> Cause {
        // A prune that follows an unpinning is the result of an edit, and so not routine. It becomes routine again once
        // the rules alone have kept the snapshot until a later backup.
        let list = view.status.as_ref().map(|status| status.conditions.as_slice());
        let was_pinned = conditions::get(list.unwrap_or_default(), conditions::PINNED).is_some_and(|pin| {
            pin.status != "False"
                || self
                    .newest
                    .is_none_or(|newest| pin.last_transition_time.0.as_second() >= newest)
        });

        if (self.routine.contains(view.uid()) || was_routine_prune(view)) && !was_pinned {
            Cause::Routine
        } else {
            self.otherwise
        }
    }
}

/// Whether a scan has adopted the backup from a lost bin entry whose cause was Routine.
fn was_routine_prune(view: &SnapshotView) -> bool {
    view.annotation(names::PRUNE_CAUSE) == Some(Cause::Routine.as_str())
        && view.annotation(names::PRUNED_BY).is_none()
}

fn identity_held(policy: &SnapshotPolicy, resolved: &Resolved) -> Option<String> {
    let InForce::Kept { named, requested } = &resolved.in_force else {
        return None;
    };
    let requested = match requested {
        Ok(requested) => requested,
        Err(why) => {
            return Some(format!(
                "{why}. New backups keep using the existing identity {}@{}. Correct the error, or \
                 set spec.identity to the existing identity, so that retention reaches the same backups as before.",
                named.username, named.hostname
            ));
        }
    };

    let object = format!("kopiasp/{}", policy.metadata.name.as_deref().unwrap_or_default());
    let command = Approval::IdentityChange.command(policy.metadata.namespace.as_deref(), &object, NOW);
    Some(format!(
        "The requested identity (username@hostname) {}@{} differs from {}@{}, which this policy's \
         backups use. After a change, the next backup reads all files, and the policy's retention can prune any backup \
         that already has the new identity. To change it: {command}. To keep it, set spec.identity to the existing identity.",
        requested.username, requested.hostname, named.username, named.hostname,
    ))
}

/// After an upgrade from Kopiur, finds its unfinished prunes that this policy agrees with
/// (`docs/design/retention.md#prune-annotations`). Only Snapshots that are not terminating can justify them.
fn inherited_prunes(facts: &PolicyFacts, input: &Input) -> Vec<Prune> {
    let inherited: Vec<&Arc<SnapshotView>> = facts
        .snapshots
        .iter()
        .filter(|s| is_pruned_by_kopiur(s) && s.deletes_data())
        .collect();
    if inherited.is_empty() {
        return Vec::new();
    }

    let mut all = input.backups.clone();
    all.extend(inherited.iter().filter_map(|s| input.of_snapshot(s)));
    let retained = retention::retain(&all, input.keep.as_ref());
    let kept = justify::kept_ids(&all, &retained);

    inherited
        .into_iter()
        .filter(|s| retained.prune.iter().any(|uid| uid == s.uid()))
        .filter_map(|view| {
            let ids: Vec<&str> = kept
                .get(&group(view)?)?
                .iter()
                .filter(|id| input.backups.iter().any(|snapshot| snapshot.id == **id))
                .map(SnapshotId::as_str)
                .collect();
            (!ids.is_empty()).then(|| Prune {
                view: Arc::clone(view),
                kept: ids.join(","),
                cause: Cause::Adoption,
            })
        })
        .collect()
}

/// Whether Kopiur pruned the Snapshot and the deletion is not held. Unlike Holdfast, Kopiur sets no
/// `pruned-at`.
fn is_pruned_by_kopiur(view: &SnapshotView) -> bool {
    let list = view.status.as_ref().map(|s| s.conditions.as_slice());
    let held = conditions::get(list.unwrap_or_default(), conditions::DELETION_HELD);
    is_policy_managed(view)
        && view.is_pending_deletion()
        && view.annotation(names::PRUNED_BY) == Some(BY_RETENTION)
        && view.annotation(names::PRUNED_AT).is_none()
        && held.is_none_or(|held| held.status == "False")
}

/// Whether the Snapshot was annotated as pruned but never deleted. A later deletion by a user must not pass
/// as a prune.
fn has_stale_prune_annotation(view: &SnapshotView, now: Timestamp) -> bool {
    if view.metadata.deletion_timestamp.is_some() || view.annotation(names::PRUNED_BY).is_none() {
        return false;
    }
    pruned_by::is_left_over(
        view.annotation(names::PRUNED_AT).and_then(|t| t.parse().ok()),
        now,
    )
}
