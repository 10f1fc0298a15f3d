//! Runs the operator's deletion rules for one Snapshot and reports the inputs, the matching rule and the
//! outcome.

use anyhow::Result;
use holdfast_api::{Snapshot, conditions};
use holdfast_core::deletion::{
    Cascade, HeldCondition, JobNamespace, MemberFacts, NamespaceState, OwnMover, Owner, Policy, PrunedBy,
    RepositoryPlan, Resolution, Sharing,
};
use jiff::Timestamp;
use serde::Serialize;
use serde_json::json;

use crate::cluster::{Cluster, view_of};
use crate::connect::Connection;
use crate::failure;
use crate::forecast::{self, DecisionSummary, Outcome};
use crate::read;
use crate::style::Style;
use crate::target::Target;

/// The computed part of the `why` output.
#[derive(Debug, Default, Serialize)]
pub struct Explanation {
    /// Input names and values, in rule order.
    facts: Vec<(&'static str, String)>,
    /// The actual or predicted decision.
    decision: Option<DecisionSummary>,
    /// Instructions for ending a hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    to_approve: Option<String>,
    notes: Vec<String>,
    /// Whether the text includes the rule and its inputs.
    #[serde(skip)]
    pub wide: bool,
}

/// Explains `snapshot` using the objects that the user can read.
pub async fn read(
    connection: &Connection,
    snapshot: &Snapshot,
    operator_namespace: &str,
    now: Timestamp,
) -> Result<Explanation> {
    match read::cluster(connection, &connection.namespace, operator_namespace).await {
        Ok(cluster) => explain(cluster, snapshot, now),
        Err(error) if failure::is_forbidden(&error) => Ok(Explanation {
            notes: vec![format!("Cannot evaluate the deletion rules: {error}.")],
            ..Explanation::default()
        }),
        Err(error) => Err(error),
    }
}

/// Evaluates the rules, first simulating the deletion if `snapshot` is not terminating.
pub fn explain(mut cluster: Cluster, snapshot: &Snapshot, now: Timestamp) -> Result<Explanation> {
    let view = view_of(snapshot)?;
    if view.metadata.deletion_timestamp.is_none() {
        let key = view.key();
        let target = Target::Snapshot {
            namespace: key.namespace,
            name: key.name,
        };
        cluster = forecast::after(&mut cluster, &target, now)?.cluster;
    }
    let mut explanation = Explanation {
        notes: cluster.notes.clone(),
        ..Explanation::default()
    };
    for prediction in cluster.predict(now)? {
        let partial_view = cluster.has_partial_view(&prediction);
        let decision = prediction.plan.decision(view.uid());
        let member = prediction.queue.members.iter().find(|m| m.uid == view.uid());
        if let (Some(decision), Some(member)) = (decision, member) {
            let plan = prediction.plan_of(decision);
            let summary = DecisionSummary::of(decision, member, &prediction, partial_view);
            explanation.facts = facts(
                member,
                plan,
                partial_view,
                view.schedule_owner().map(|(_, name)| name),
            );
            explanation.to_approve = decision
                .repository
                .as_ref()
                .filter(|_| summary.outcome == Outcome::Held)
                .map(forecast::to_approve);
            explanation.decision = Some(summary);
        }
    }
    if explanation.decision.is_none() && !view.has_finalizer() {
        explanation.notes.push(
            "The Snapshot does not have the Holdfast finalizer: deleting it removes the object \
             immediately and keeps any data."
                .to_owned(),
        );
    }
    Ok(explanation)
}

fn facts(
    member: &MemberFacts,
    plan: Option<&RepositoryPlan>,
    partial_view: bool,
    schedule: Option<&str>,
) -> Vec<(&'static str, String)> {
    let mut list = Vec::new();
    let mut fact = |name: &'static str, value: String| list.push((name, value));
    if member.skip {
        fact("skip-snapshot-cleanup", "is set".into());
    }
    fact(
        "recorded",
        match &member.snapshot {
            Some(snapshot) => format!("snapshot {}", snapshot.id),
            None => format!("nothing; {}", mover(member.mover)),
        },
    );
    let namespace = match member.namespace_state {
        NamespaceState::Live => "exists",
        NamespaceState::Terminating => "is being deleted",
        NamespaceState::Unreadable => "cannot be read",
    };
    fact("namespace", format!("{} {namespace}", member.namespace));
    if member.pruned_by != PrunedBy::None {
        let at = member
            .pruned_at
            .map_or_else(|| "no timestamp".to_owned(), |at| format!("at {at}"));
        fact("pruned-by", format!("{:?}, {at}", member.pruned_by));
    }
    let cascade = match member.cascade {
        Cascade::Retain => "Retain",
        Cascade::Delete => "Delete",
        Cascade::Unknown => "unrecognized value",
    };
    let schedule = format!("snapshotschedule {}", schedule.unwrap_or_default());
    let owner = match member.owner {
        Owner::None => "none".to_owned(),
        Owner::Alive => format!("{schedule} exists, onScheduleDelete {cascade}"),
        Owner::Gone => format!("{schedule} is gone, onScheduleDelete {cascade}"),
        Owner::Replaced => format!("{schedule} was recreated, onScheduleDelete {cascade}"),
        Owner::Terminating => format!("{schedule} is being deleted, onScheduleDelete {cascade}"),
        Owner::Unknown => format!("{schedule} cannot be read, onScheduleDelete {cascade}"),
    };
    fact("owner", owner);
    fact(
        "deletionPolicy",
        match member.policy {
            Policy::Delete => "Delete".into(),
            Policy::Retain => "Retain".into(),
            Policy::Orphan => "Orphan".into(),
            Policy::Unknown => "unrecognized value".into(),
        },
    );
    fact(
        "same data",
        match &member.sharing {
            Sharing::Alone => "not shared with any visible Snapshot".into(),
            Sharing::WithLive(other) => format!("shared with Snapshot {other}"),
            Sharing::Unknown => "unknown".into(),
        },
    );
    let job_namespace = match member.job_namespace {
        JobNamespace::Active => "",
        JobNamespace::Terminating => ", the namespace of its delete Jobs is being deleted",
        JobNamespace::Unknown => ", the namespace of its delete Jobs cannot be read",
        JobNamespace::NotSet => ", no namespace is configured for its delete Jobs",
    };
    fact(
        "repository",
        match &member.repository {
            Resolution::Resolved(key) => format!(
                "{key}{}{job_namespace}",
                if member.pin.is_some() {
                    ""
                } else {
                    ", resolved through the policy"
                }
            ),
            Resolution::Gone => "is gone".into(),
            Resolution::Unreadable => "cannot be read".into(),
        },
    );
    if let Some(plan) = plan
        && let Some(threshold) = plan.threshold
    {
        let at_least = if partial_view { "at least " } else { "" };
        fact(
            "breaker",
            format!(
                "threshold {threshold}, {at_least}{} pending deletions count",
                plan.count
            ),
        );
    }
    match member.held {
        HeldCondition::NotHeld => {}
        HeldCondition::Held { since } => fact("held", format!("since {since}")),
        HeldCondition::Unreadable => fact(
            "held",
            "the DeletionHeld condition has an unrecognized status".into(),
        ),
    }
    list
}

fn mover(mover: OwnMover) -> &'static str {
    match mover {
        OwnMover::None => "no backup Job is pending",
        OwnMover::Running => "the backup Job is running",
        OwnMover::Unread => "the backup Job has finished but its result is not recorded yet",
        OwnMover::Unknown => "the state of the backup Job is unknown",
    }
}

impl Explanation {
    /// Whether the hold has ended although the condition is still True.
    pub fn ends_hold(&self) -> bool {
        self.decision
            .as_ref()
            .is_some_and(|summary| match summary.outcome {
                Outcome::Deleted | Outcome::Binned | Outcome::Kept => true,
                Outcome::Held | Outcome::Waits | Outcome::Unknown => false,
            })
    }

    /// Formats the explanation for a terminal. `preview` means that the Snapshot is not terminating.
    pub fn text(&self, preview: bool, style: Style) -> String {
        let mut text = String::new();
        if let Some(summary) = &self.decision {
            let when = if preview {
                "If it were deleted now"
            } else {
                "Current decision"
            };
            let outcome = match summary.outcome {
                Outcome::Deleted => style.bad("its data is deleted"),
                Outcome::Binned => style.waits("its data moves to the recycle bin"),
                Outcome::Held => style.waits("the deletion is held"),
                Outcome::Kept => style.good("the object is removed and its data is kept"),
                Outcome::Waits => style.waits("the deletion is blocked"),
                Outcome::Unknown => style.waits("the outcome is unknown"),
            };
            text.push_str(&format!(
                "{}{when}: {outcome}.\n",
                if preview { "\n" } else { "" }
            ));
            // The caller has already printed the message of a held deletion.
            if preview || summary.outcome != Outcome::Held {
                text.push_str(&format!("  {}\n", summary.message));
            }
            if let Some(approve) = self.to_approve.as_ref().filter(|_| preview) {
                text.push_str(&format!("  {approve}\n"));
            }
            if self.wide {
                text.push_str(&format!(
                    "{}, by rule {} ({}), with these inputs:\n",
                    summary.reason, summary.rule, summary.rule_name
                ));
                for (name, value) in &self.facts {
                    text.push_str(&format!("  {name:<22} {value}\n"));
                }
            }
        }
        for note in &self.notes {
            text.push_str(&format!("{} {note}\n", style.waits("note:")));
        }
        if !preview && !text.is_empty() {
            text.push('\n');
        }
        text
    }
}

/// Formats the explanation as JSON.
pub fn json(snapshot: &Snapshot, explanation: &Explanation) -> serde_json::Value {
    let metadata = &snapshot.metadata;
    let status = snapshot.status.clone().unwrap_or_default();
    let reported: Vec<_> = [
        conditions::DELETION_HELD,
        conditions::DELETION_BLOCKED,
        conditions::STATUS_LOST,
    ]
    .into_iter()
    .filter_map(|kind| conditions::get(&status.conditions, kind))
    .collect();
    let facts: serde_json::Map<String, serde_json::Value> = explanation
        .facts
        .iter()
        .map(|(name, value)| ((*name).to_owned(), json!(value)))
        .collect();
    json!({
        "namespace": metadata.namespace,
        "name": metadata.name,
        "deletedAt": metadata.deletion_timestamp,
        "facts": facts,
        "decision": explanation.decision,
        "toApprove": explanation.to_approve,
        "conditions": reported,
        "deletion": status.deletion,
        "notes": explanation.notes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forecast::tests::{cluster, nightly, now, snapshot};
    use holdfast_cache::keys::ObjectKey;

    fn text(cluster: Cluster, name: &str) -> String {
        let found = cluster
            .snapshots
            .iter()
            .find(|s| s.metadata.name.as_deref() == Some(name))
            .unwrap()
            .clone();
        let preview = found.metadata.deletion_timestamp.is_none();
        let mut explanation = explain(cluster, &found, now()).unwrap();
        let short = explanation.text(preview, Style::PLAIN);
        assert!(
            !short.contains("by rule") && !short.contains("breaker  "),
            "{short}"
        );
        explanation.wide = true;
        explanation.text(preview, Style::PLAIN)
    }

    #[test]
    fn non_terminating_snapshot_shows_preview() {
        let text = text(nightly(3, "Delete"), "s00");
        for part in [
            "If it were deleted now: its data is deleted.\n",
            "BelowThreshold, by rule 9 (MassDeletionBreaker)",
            "owner                  snapshotschedule nightly exists, onScheduleDelete Delete\n",
            "breaker                threshold 10, 1 pending deletions count\n",
            "repository             repository a/main\n",
        ] {
            assert!(text.contains(part), "{part}\n{text}");
        }
    }

    #[test]
    fn terminating_snapshot_shows_rule() {
        let mut all = nightly(10, "Retain");
        all.schedules.clear();
        for snapshot in &mut all.snapshots {
            snapshot.metadata.deletion_timestamp =
                Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(now()));
        }
        let text = text(all, "s00");
        assert!(
            text.contains("SnapshotRetainedOnScheduleDelete, by rule 6 (ScheduleGuard)")
                && text.contains("the object is removed and its data is kept."),
            "{text}"
        );
        assert!(text.contains("snapshotschedule nightly is gone"), "{text}");
    }

    #[test]
    fn unreadable_owner_is_reported() {
        let mut all = nightly(1, "Retain");
        all.schedules.clear();
        all.unread.schedules.insert(ObjectKey::new("a", "nightly"));
        let text = text(all, "s00");
        assert!(
            text.contains("the outcome is unknown.") && text.contains("ClusterStateUnknown, by rule 6"),
            "{text}"
        );
        assert!(text.contains("nightly cannot be read"), "{text}");
    }

    #[test]
    fn missing_finalizer_is_reported() {
        let mut all = cluster();
        all.snapshots = vec![snapshot("s", |s| s["metadata"]["finalizers"] = json!([]))];
        assert!(text(all, "s").contains("does not have the Holdfast finalizer"));
    }

    #[test]
    fn why_json_has_facts_decision_and_conditions() {
        let mut all = nightly(10, "Retain");
        all.schedules.clear();
        for snapshot in &mut all.snapshots {
            snapshot.metadata.deletion_timestamp =
                Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(now()));
        }
        let found = all.snapshots[0].clone();
        let name = found.metadata.name.clone().unwrap();
        let explanation = explain(all, &found, now()).unwrap();
        let reported: serde_json::Value = json(&found, &explanation);
        assert_eq!(reported["name"], json!(name));
        assert_eq!(reported["deletedAt"], json!(now().to_string()));
        let facts = reported["facts"].as_object().unwrap();
        assert!(
            facts.contains_key("owner") && facts.contains_key("repository"),
            "{reported}"
        );
        assert!(
            reported["decision"]
                .to_string()
                .contains("SnapshotRetainedOnScheduleDelete"),
            "{reported}"
        );
        for list in ["conditions", "notes"] {
            assert!(reported[list].is_array(), "{list}: {reported}");
        }
    }
}
