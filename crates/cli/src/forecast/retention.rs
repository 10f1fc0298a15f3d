//! `kubectl holdfast forecast retention`: previews which Snapshots a policy would prune, and which rule keeps
//! the others.
//!
//! `--keep-*` flags simulate replacing `spec.retention`, including the approval that a large prune after an
//! edit needs (`docs/design/retention.md#mass-prunes`). The cluster is not changed. The preview assumes that
//! no backup finishes meanwhile, and does not know about the prunes of the last 24 hours.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use comfy_table::{CellAlignment, Table, presets};
use holdfast_api::SnapshotPolicy;
use holdfast_api::policy::Retention;
use holdfast_cache::keys::ObjectKey;
use holdfast_cache::retention::{completed, decide, history, observe};
use holdfast_core::retention::KeepReason;
use jiff::Timestamp;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::connect::Connection;
use crate::output::Output;
use crate::read;
use crate::style::{Style, bytes};
use crate::target::Target;
use crate::waves::without_commands;

/// Arguments of `forecast retention`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The policy, as NAME or snapshotpolicy/NAME.
    #[arg(value_name = "POLICY")]
    policy: String,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    /// Namespace of the operator.
    #[arg(long, value_name = "NAMESPACE", default_value = holdfast_api::names::OPERATOR_NAMESPACE)]
    operator_namespace: String,
    // Last, because its help heading also applies to the flags that follow.
    #[command(flatten)]
    edit: Edit,
}

/// Counts to try instead of those of the policy.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(next_help_heading = "Simulate replacing spec.retention with these values")]
pub struct Edit {
    /// Keep the N newest backups.
    #[arg(long, value_name = "N")]
    keep_latest: Option<u32>,
    /// Keep the newest backup of each of N hours.
    #[arg(long, value_name = "N")]
    keep_hourly: Option<u32>,
    /// Keep the newest backup of each of N days.
    #[arg(long, value_name = "N")]
    keep_daily: Option<u32>,
    /// Keep the newest backup of each of N weeks.
    #[arg(long, value_name = "N")]
    keep_weekly: Option<u32>,
    /// Keep the newest backup of each of N months.
    #[arg(long, value_name = "N")]
    keep_monthly: Option<u32>,
    /// Keep the newest backup of each of N years.
    #[arg(long, value_name = "N")]
    keep_annual: Option<u32>,
}

impl Edit {
    /// The retention given by the flags; `None` if no flag is set.
    fn retention(&self) -> Option<Retention> {
        let asked = Retention {
            keep_latest: self.keep_latest,
            keep_hourly: self.keep_hourly,
            keep_daily: self.keep_daily,
            keep_weekly: self.keep_weekly,
            keep_monthly: self.keep_monthly,
            keep_annual: self.keep_annual,
        };
        (asked != Retention::default()).then_some(asked)
    }
}

/// The retention outcome for a Snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RetentionOutcome {
    /// A rule or a pin keeps the Snapshot.
    Kept,
    /// The Snapshot would be pruned.
    Pruned,
    /// Pruning would need user approval.
    Held,
}

impl RetentionOutcome {
    fn word(self) -> &'static str {
        match self {
            Self::Kept => "kept",
            Self::Pruned => "pruned",
            Self::Held => "held",
        }
    }
}

/// A Snapshot that is subject to retention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Row {
    /// Name of the Snapshot.
    pub snapshot: String,
    /// End time of the backup.
    pub ended_at: Timestamp,
    /// Logical bytes, if recorded.
    pub size_bytes: Option<i64>,
    /// Kept, pruned or held.
    pub outcome: RetentionOutcome,
    /// The reasons for keeping the Snapshot.
    pub because: Vec<&'static str>,
}

/// The result of `forecast retention`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Forecast {
    /// The policy, as namespace/name.
    pub policy: String,
    /// The current or simulated retention; `None` never prunes.
    pub retention: Option<Retention>,
    /// The counts are from the command line.
    pub as_if_edited: bool,
    /// The strictest threshold of the repositories concerned; 0: off.
    pub threshold: u32,
    /// Number of Snapshots kept.
    pub kept: usize,
    /// Number of Snapshots pruned without approval.
    pub pruned: usize,
    /// Number of prunes that need approval.
    pub held: usize,
    /// Instructions for approving the held prunes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_prune: Option<String>,
    /// Why retention does not run: the policy is suspended, invalid or has no repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
    /// One history per source, newest first.
    pub histories: Vec<Vec<Row>>,
    /// Warnings about unreadable objects.
    pub notes: Vec<String>,
}

/// Runs `forecast retention`.
pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    let name = Target::policy(&args.policy, &connection.namespace)?;
    let cluster = read::cluster(connection, &connection.namespace, &args.operator_namespace).await?;
    let key = ObjectKey::new(&connection.namespace, &name);
    let found = forecast(&cluster, &key, args.edit.retention(), Timestamp::now())?;
    match args.output {
        Output::Table | Output::Wide => Ok(table(&found, style)),
        Output::Json | Output::Yaml => args.output.serialize(&found),
    }
}

/// Predicts the result of retention, using `edited` in place of `spec.retention` if given.
pub fn forecast(
    cluster: &Cluster,
    key: &ObjectKey,
    edited: Option<Retention>,
    now: Timestamp,
) -> Result<Forecast> {
    let cache = cluster.cache(now)?;
    let policy = cache.policy(key).with_context(|| {
        format!(
            "there is no SnapshotPolicy {} in namespace {}: list them with kubectl -n {} get snapshotpolicies.{}",
            key.name, key.namespace, key.namespace, holdfast_api::names::GROUP
        )
    })?;
    let histories = history::estimate(observe(&cache, key, Arc::clone(&policy)), now);
    // The operator's own message has the valid approval value.
    let conditions = policy.status.iter().flat_map(|status| &status.conditions);
    let current_hold = conditions
        .filter(|c| c.type_ == holdfast_api::conditions::MASS_PRUNE_HELD && c.status == "True")
        .find_map(|c| edited.is_none().then(|| c.message.clone()));
    let policy = match &edited {
        Some(retention) => Arc::new(edit(&policy, retention)),
        None => policy,
    };
    let mut facts = observe(&cache, key, policy);
    facts.histories = histories;
    let mut decision = decide(&facts, now);
    decision.held = current_hold.or(decision.held);
    let sizes: BTreeMap<&str, i64> = cluster
        .snapshots
        .iter()
        .filter_map(|s| {
            Some((
                s.metadata.uid.as_deref()?,
                s.status.as_ref()?.stats.as_ref()?.size_bytes,
            ))
        })
        .collect();
    let mut histories: BTreeMap<String, Vec<Row>> = BTreeMap::new();
    for view in &facts.snapshots {
        let Some(snapshot) = completed(view, now) else {
            continue;
        };
        let why = decision.retained.why.get(view.uid());
        let outcome = match (why, decision.retained.prune.iter().any(|uid| uid == view.uid())) {
            (Some(_), _) => RetentionOutcome::Kept,
            (None, true) if decision.held.is_some() => RetentionOutcome::Held,
            (None, true) => RetentionOutcome::Pruned,
            // Terminating, failed and discovered Snapshots are not subject to retention.
            (None, false) => continue,
        };
        histories.entry(snapshot.group).or_default().push(Row {
            snapshot: view.key().name,
            ended_at: snapshot.ended_at,
            size_bytes: sizes.get(view.uid()).copied(),
            outcome,
            because: why.into_iter().flatten().copied().map(KeepReason::word).collect(),
        });
    }
    let mut histories: Vec<Vec<Row>> = histories.into_values().collect();
    for history in &mut histories {
        history.sort_by(|a, b| b.ended_at.cmp(&a.ended_at).then(a.snapshot.cmp(&b.snapshot)));
    }
    let count = |expected| {
        let rows = histories.iter().flatten();
        rows.filter(|row| row.outcome == expected).count()
    };
    Ok(Forecast {
        policy: format!("{}/{}", key.namespace, key.name),
        retention: facts.policy.spec.retention.clone(),
        as_if_edited: edited.is_some(),
        threshold: facts.threshold,
        kept: count(RetentionOutcome::Kept),
        pruned: count(RetentionOutcome::Pruned),
        held: count(RetentionOutcome::Held),
        to_prune: decision.held.clone(),
        stopped: (!decision.evaluated).then(|| decision.message.clone()),
        histories,
        notes: cluster.notes.clone(),
    })
}

/// Returns the policy as the API server would store it after the edit.
fn edit(policy: &SnapshotPolicy, retention: &Retention) -> SnapshotPolicy {
    let mut edited = policy.clone();
    if edited.spec.retention.as_ref() != Some(retention) {
        edited.spec.retention = Some(retention.clone());
        edited.metadata.generation = edited.metadata.generation.map(|generation| generation + 1);
    }
    edited
}

/// Formats the forecast for a terminal.
fn table(found: &Forecast, style: Style) -> String {
    let edited = if found.as_if_edited { "edited to " } else { "" };
    let mut text = format!(
        "Retention of snapshotpolicy {}, {edited}{}:\n",
        style.strong(&found.policy),
        found
            .retention
            .as_ref()
            .map_or_else(|| "no retention rules, so nothing is pruned".to_owned(), counts)
    );
    if let Some(why) = &found.stopped {
        text.push_str(&format!("{} {why}\n", style.waits("nothing is pruned:")));
    } else {
        text.push_str(&format!(
            "if it ran now, {} would stay and {} would be pruned",
            style.good(&found.kept.to_string()),
            style.bad(&found.pruned.to_string())
        ));
        text.push_str(&match found.held {
            0 => ".\n".to_owned(),
            held => format!("; {}.\n", style.waits(&format!("{held} more would be held"))),
        });
    }
    for history in &found.histories {
        text.push('\n');
        text.push_str(&rows(history));
    }
    if let Some(why) = &found.to_prune {
        // The approval command is not valid until the edit is made.
        let why = if found.as_if_edited {
            without_commands(why)
        } else {
            why
        };
        text.push_str(&format!("\n{} {why}\n", style.waits("held:")));
    }
    for note in &found.notes {
        text.push_str(&format!("\n{} {note}\n", style.waits("note:")));
    }
    text.push_str("\nNothing was changed.\n");
    text
}

/// Formats the counts that are set.
fn counts(retention: &Retention) -> String {
    let entries: Vec<String> = retention
        .counts()
        .into_iter()
        .filter_map(|(name, count)| Some(format!("{name}: {}", count?)))
        .collect();
    if entries.is_empty() {
        "no retention rules, so nothing is pruned".to_owned()
    } else {
        entries.join(", ")
    }
}

fn rows(history: &[Row]) -> String {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_header(["SNAPSHOT", "ENDED", "SIZE", "OUTCOME", "BECAUSE"]);
    for row in history {
        table.add_row([
            row.snapshot.clone(),
            row.ended_at.strftime("%Y-%m-%d %H:%M:%SZ").to_string(),
            row.size_bytes.map_or_else(|| "?".to_owned(), bytes),
            row.outcome.word().to_owned(),
            row.because.join(", "),
        ]);
    }
    if let Some(column) = table.column_mut(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    format!("{}\n", table.trim_fmt())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forecast::tests::{cluster, now};
    use serde_json::json;

    const DAY: i64 = 24 * 3600;

    fn key() -> ObjectKey {
        ObjectKey::new("a", "p")
    }

    /// `count` daily Snapshots of policy `p`, one of them pinned.
    fn dailies(count: i64, retention: Option<Retention>) -> Cluster {
        let mut all = cluster();
        all.policies[0].spec.retention = retention;
        all.policies[0].metadata.generation = Some(4);
        all.policies[0].status =
            Some(serde_json::from_value(json!({ "retention": { "completedGeneration": 4 } })).unwrap());
        all.snapshots = (0..count)
            .map(|n| {
                let end = Timestamp::from_second(now().as_second() - n * DAY).unwrap();
                serde_json::from_value(json!({
                    "apiVersion": holdfast_api::names::API_VERSION, "kind": "Snapshot",
                    "metadata": {
                        "namespace": "a", "name": format!("s{n:02}"), "uid": format!("u{n:02}"),
                        "labels": { "kopiur.home-operations.com/origin": "scheduled" },
                    },
                    "spec": { "policyRef": { "name": "p" }, "pin": n == 20 },
                    "status": {
                        "phase": "Succeeded", "snapshot": { "kopiaSnapshotID": format!("id{n}") },
                        "timing": { "endTime": end.to_string() },
                        "stats": { "sizeBytes": 1024 },
                        "resolved": { "repository": { "name": "main", "namespace": "a" } },
                    },
                }))
                .unwrap()
            })
            .collect();
        all
    }

    fn keep(daily: u32) -> Retention {
        Retention {
            keep_daily: Some(daily),
            keep_latest: Some(1),
            ..Retention::default()
        }
    }

    #[test]
    fn forecast_shows_keep_reasons() {
        let found = forecast(&dailies(30, Some(keep(14))), &key(), None, now()).unwrap();
        assert_eq!((found.kept, found.pruned, found.held), (15, 15, 0));
        let rows = &found.histories[0];
        assert_eq!(rows[0].because, ["keepLatest", "keepDaily"]);
        assert_eq!(rows[20].because, ["pinned"]);
        assert_eq!(
            (rows[29].outcome, rows[29].size_bytes),
            (RetentionOutcome::Pruned, Some(1024))
        );
        let text = table(&found, Style::PLAIN);
        for part in [
            "Retention of snapshotpolicy a/p, keepLatest: 1, keepDaily: 14:\n",
            "if it ran now, 15 would stay and 15 would be pruned.\n",
            "2026-01-02 03:04:05Z",
            "1.0 KiB",
            "keepLatest, keepDaily",
            "Nothing was changed.",
        ] {
            assert!(text.contains(part), "{part}\n{text}");
        }
    }

    #[test]
    fn simulated_edit_shows_mass_prune_hold() {
        let all = dailies(30, Some(keep(30)));
        assert_eq!(forecast(&all, &key(), None, now()).unwrap().pruned, 0);
        let found = forecast(&all, &key(), Some(keep(14)), now()).unwrap();
        assert_eq!((found.kept, found.pruned, found.held), (15, 0, 15));
        let text = table(&found, Style::PLAIN);
        assert!(text.contains("15 more would be held"), "{text}");
        assert!(text.contains("the threshold is 10"), "{text}");
        // Unchanged counts do not count as an edit.
        let same = forecast(&all, &key(), Some(keep(30)), now()).unwrap();
        assert_eq!((same.held, same.kept), (0, 30));
        let json = serde_json::to_value(&found).unwrap();
        assert_eq!(json["asIfEdited"], true);
        assert_eq!(json["histories"][0][29]["outcome"], "held");
        assert_eq!(json["retention"]["keepDaily"], 14);
    }

    #[test]
    fn forecast_explains_why_nothing_is_pruned() {
        let none = forecast(&dailies(3, None), &key(), None, now()).unwrap();
        assert_eq!(none.histories[0][0].because, ["noRetention"]);
        assert!(table(&none, Style::PLAIN).contains("no retention rules, so nothing is pruned"));
        let mut all = dailies(3, Some(keep(1)));
        all.policies[0].spec.suspend = true;
        let found = forecast(&all, &key(), None, now()).unwrap();
        assert!(found.histories.is_empty());
        assert!(table(&found, Style::PLAIN).contains("nothing is pruned: spec.suspend"));
        let missing = forecast(&all, &ObjectKey::new("a", "other"), None, now()).unwrap_err();
        assert!(
            missing.to_string().contains("there is no SnapshotPolicy other"),
            "{missing}"
        );
    }
}
