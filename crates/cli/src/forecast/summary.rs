//! Summarizes a simulated deletion: how many Snapshots would have their data deleted, kept or held, and why.
//!
//! Each Snapshot is counted once. Reasons and messages are those that the operator would write.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::Result;
use holdfast_api::conditions;
use holdfast_core::deletion::RepositoryKey;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use serde::Serialize;

use super::outcome::{DecisionSummary, Outcome, outcome, reason, to_approve};
use super::simulate;
use crate::cluster::{Cluster, Prediction};
use crate::target::Target;

/// Snapshots with the same outcome for the same reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Row {
    /// The effect on the data.
    pub outcome: Outcome,
    /// Number of Snapshots.
    pub count: usize,
    /// Sum of the known logical sizes, in bytes.
    pub bytes: i64,
    /// Number of Snapshots of unknown size.
    pub unknown_size: usize,
    /// Number of the rule that decides; 0 before rule 1 (`docs/design/deletion.md#deletion-rules`).
    pub rule: u8,
    /// Name of that rule.
    pub rule_name: &'static str,
    /// The condition reason.
    pub reason: &'static str,
    /// The condition message of the first Snapshot.
    pub message: String,
    /// The Snapshots, as `namespace/name`.
    pub snapshots: Vec<String>,
}

/// The forecast for one repository object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RepositoryForecast {
    /// The repository object; `None` if it cannot be resolved.
    pub repository: Option<String>,
    /// The mass-deletion threshold; 0 if disabled.
    pub threshold: Option<u32>,
    /// Number of deletions that would count toward the threshold.
    pub pending: usize,
    /// `pending` is a lower bound, because some namespaces are unreadable.
    pub at_least: bool,
    /// Snapshots that the simulated deletion would delete.
    pub asked: Vec<Row>,
    /// Snapshots that are already terminating.
    pub already: Vec<Row>,
    /// Instructions for approving the held deletions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_approve: Option<String>,
}

/// The result of `forecast delete`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Forecast {
    /// The object whose deletion is simulated.
    pub delete: String,
    /// Number of Snapshots that the deletion would remove.
    pub snapshots: usize,
    /// Number of Snapshots per outcome.
    pub totals: BTreeMap<&'static str, usize>,
    /// Results per repository object.
    pub repositories: Vec<RepositoryForecast>,
    /// Warnings, including those about unreadable objects.
    pub notes: Vec<String>,
}

/// Predicts the effect of deleting `target` now.
pub fn forecast(mut cluster: Cluster, target: &Target, now: Timestamp) -> Result<Forecast> {
    let after = after(&mut cluster, target, now)?;
    let mut summary = SummaryBuilder::new(&cluster, &after, now)?;
    summary.destroyed = destroyed(&cluster, target);
    for prediction in after.cluster.predict(now)? {
        summary.queue(&after.cluster, &prediction);
    }
    let (mut repositories, unguarded) = summary.parts();
    repositories.retain(|part| !(part.asked.is_empty() && part.already.is_empty()));
    let mut totals: BTreeMap<&'static str, usize> =
        Outcome::ALL.iter().map(|outcome| (outcome.word(), 0)).collect();
    for row in repositories.iter().flat_map(|part| &part.asked) {
        *totals.entry(row.outcome.word()).or_default() += row.count;
    }
    let mut notes = after.cluster.notes.clone();
    notes.extend(warnings(&after.cluster, target, &repositories, unguarded));
    notes.extend(volume_warnings(&cluster, target));
    Ok(Forecast {
        delete: target.to_string(),
        snapshots: after.asked.len(),
        totals,
        repositories,
        notes,
    })
}

/// Applies the operator's outstanding status updates, then simulates the deletion.
pub fn after(cluster: &mut Cluster, target: &Target, now: Timestamp) -> Result<simulate::Simulated> {
    // Deletion timestamps have second precision, so record one second earlier to keep the order.
    let before = now.checked_sub(SignedDuration::from_secs(1)).unwrap_or(now);
    cluster.record(before)?;
    simulate::delete(cluster, target, now)
}

/// Outcome, rule and reason.
type Group = (Outcome, u8, &'static str);

struct SummaryBuilder<'a> {
    after: &'a simulate::Simulated,
    /// Logical bytes of each Snapshot whose size is known.
    sizes: HashMap<String, i64>,
    parts: BTreeMap<Option<RepositoryKey>, Totals>,
    /// Outcomes of already terminating Snapshots without the simulated deletion.
    baseline: HashMap<String, (Outcome, &'static str)>,
    /// UIDs that have no decision yet.
    undecided: BTreeSet<String>,
    /// Repositories whose volume the deletion destroys.
    destroyed: BTreeSet<RepositoryKey>,
}

#[derive(Default)]
struct Totals {
    threshold: Option<u32>,
    pending: usize,
    at_least: bool,
    asked: BTreeMap<Group, Row>,
    already: BTreeMap<Group, Row>,
}

impl<'a> SummaryBuilder<'a> {
    fn new(before: &Cluster, after: &'a simulate::Simulated, now: Timestamp) -> Result<Self> {
        let mut baseline = HashMap::new();
        for prediction in before.predict(now)? {
            let partial_view = before.has_partial_view(&prediction);
            for decision in &prediction.plan.decisions {
                let outcome = outcome(decision, partial_view);
                baseline.insert(decision.uid.clone(), (outcome, reason(decision, outcome)));
            }
        }

        let sizes = before.snapshots.iter().filter_map(|snapshot| {
            let stats = snapshot.status.as_ref()?.stats.as_ref()?;
            Some((snapshot.metadata.uid.clone()?, stats.size_bytes.max(0)))
        });
        Ok(Self {
            sizes: sizes.collect(),
            parts: BTreeMap::new(),
            baseline,
            undecided: after.asked.clone(),
            destroyed: BTreeSet::new(),
            after,
        })
    }

    fn queue(&mut self, cluster: &Cluster, prediction: &Prediction) {
        let members: HashMap<&str, _> = prediction
            .queue
            .members
            .iter()
            .map(|member| (member.uid.as_str(), member))
            .collect();
        let partial_view = cluster.has_partial_view(prediction);
        let mut decisions = prediction.plan.decisions.iter();
        let touched = decisions.any(|decision| self.after.asked.contains(&decision.uid));
        for decision in &prediction.plan.decisions {
            let Some(member) = members.get(decision.uid.as_str()) else {
                continue;
            };
            let plan = prediction.plan_of(decision);
            let mut summary = DecisionSummary::of(decision, member, prediction, partial_view);
            if member.snapshot.is_some()
                && member
                    .pin
                    .as_ref()
                    .is_some_and(|key| self.destroyed.contains(key))
            {
                (summary.outcome, summary.reason) = (Outcome::Deleted, Reason::ReclaimPolicyDelete.as_str());
                summary.message = Reason::ReclaimPolicyDelete.message();
            }
            let outcome = summary.outcome;
            let reason = summary.reason;
            let asked = self.after.asked.contains(&decision.uid);
            // Show already terminating Snapshots only if this deletion affects them.
            if !asked && !touched && self.baseline.get(&decision.uid) == Some(&(outcome, reason)) {
                continue;
            }
            // A decision has no repository if the forecast also deletes the repository object.
            let repository = decision.repository.clone().or_else(|| member.pin.clone());
            let part = self.parts.entry(repository).or_default();
            if let Some(plan) = plan {
                part.threshold = plan.threshold;
                part.pending = plan.count;
                part.at_least = partial_view;
            }
            let rows = if asked { &mut part.asked } else { &mut part.already };
            let row = rows
                .entry((outcome, summary.rule, reason))
                .or_insert_with(|| Row {
                    outcome,
                    count: 0,
                    bytes: 0,
                    unknown_size: 0,
                    rule: summary.rule,
                    rule_name: summary.rule_name,
                    reason,
                    message: summary.message,
                    snapshots: Vec::new(),
                });
            row.count += 1;
            match self.sizes.get(&decision.uid) {
                Some(bytes) => row.bytes = row.bytes.saturating_add(*bytes),
                None => row.unknown_size += 1,
            }
            row.snapshots
                .push(format!("{}/{}", member.namespace, member.name));
            self.undecided.remove(&decision.uid);
        }
    }

    /// Returns the per-repository results and the number of Snapshots without the Holdfast finalizer.
    fn parts(self) -> (Vec<RepositoryForecast>, usize) {
        let parts = self
            .parts
            .into_iter()
            .map(|(key, sums)| {
                let rows = |rows: BTreeMap<Group, Row>| -> Vec<Row> { rows.into_values().collect() };
                let asked = rows(sums.asked);
                let already = rows(sums.already);
                let holds = asked
                    .iter()
                    .chain(&already)
                    .any(|row| row.outcome == Outcome::Held);
                RepositoryForecast {
                    to_approve: key.as_ref().filter(|_| holds).map(to_approve),
                    repository: key.map(|key| key.to_string()),
                    threshold: sums.threshold,
                    pending: sums.pending,
                    at_least: sums.at_least,
                    asked,
                    already,
                }
            })
            .collect();
        (parts, self.undecided.len())
    }
}

fn warnings(
    cluster: &Cluster,
    target: &Target,
    parts: &[RepositoryForecast],
    unguarded: usize,
) -> Vec<String> {
    let mut notes = Vec::new();
    if unguarded > 0 {
        notes.push(format!(
            "{unguarded} Snapshots do not have the Holdfast finalizer: they would be removed \
             immediately and their data kept."
        ));
    }
    if cluster.operator_namespace_assumed && parts.iter().any(|part| part.at_least || is_cluster(part)) {
        notes.push(format!(
            "Cannot read the operator's namespace {}; assuming that it is active.",
            cluster.operator_namespace
        ));
    }
    if let Target::Repository(key) = target {
        let users = cluster
            .snapshots
            .iter()
            .filter(|snapshot| {
                crate::cluster::view_of(snapshot).is_ok_and(|view| {
                    view.recorded_repository().as_ref() == Some(key)
                        && view.metadata.deletion_timestamp.is_none()
                })
            })
            .count();
        notes.push(format!(
            "The repository's data would be kept. {users} Snapshots that are not being deleted refer \
             to it; deleting them later also keeps their data, unless a {} with this name is \
             recreated.",
            key.kind()
        ));
    }
    notes
}

/// The Repositories whose PersistentVolume is known to be deleted with the target namespace.
fn destroyed(before: &Cluster, target: &Target) -> BTreeSet<RepositoryKey> {
    let lost = before.repositories.iter().filter(|view| {
        matches!(target, Target::Namespace(name) if view.key.namespace() == Some(name.as_str()))
            && conditions::is_true(&view.status.conditions, conditions::STORAGE_AT_RISK)
    });
    lost.map(|view| view.key.clone()).collect()
}

/// Warns about repositories on a PVC in the deleted namespace, because Holdfast does not protect volumes.
fn volume_warnings(before: &Cluster, target: &Target) -> Vec<String> {
    let Target::Namespace(namespace) = target else {
        return Vec::new();
    };
    before
        .repositories
        .iter()
        .filter(|view| view.key.namespace() == Some(namespace.as_str()))
        .filter_map(|view| {
            let claim = view.storage().pvc_name()?;
            Some(format!(
                "The {} is stored on PVC {claim}, which would be deleted with the namespace. Check \
                 the PersistentVolume's reclaim policy, or all backups on it may be lost.",
                view.key
            ))
        })
        .collect()
}

fn is_cluster(part: &RepositoryForecast) -> bool {
    part.repository
        .as_ref()
        .is_some_and(|name| name.starts_with("clusterrepository "))
}
