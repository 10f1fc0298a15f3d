//! `kubectl holdfast forecast retention`: previews which Snapshots a policy would prune, and which rule keeps
//! the others.
//!
//! `--keep-*` flags simulate replacing `spec.retention`. The cluster is not changed. The preview assumes that no backup
//! finishes meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use comfy_table::{CellAlignment, Table, presets};
use holdfast_api::SnapshotPolicy;
use holdfast_api::bin::Cause;
use holdfast_api::policy::Retention;
use holdfast_cache::facts::deletes_data;
use holdfast_cache::keys::ObjectKey;
use holdfast_cache::retention::{completed, decide, observe};
use holdfast_core::bin::{Class, expiry};
use holdfast_core::retention::KeepReason;
use jiff::Timestamp;
use serde::Serialize;

use crate::cluster::{Cluster, recovery_window};
use crate::connect::Connection;
use crate::output::{Output, cell};
use crate::read;
use crate::style::{Style, bytes};
use crate::target::Target;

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
}

impl RetentionOutcome {
    fn word(self) -> &'static str {
        match self {
            Self::Kept => "kept",
            Self::Pruned => "pruned",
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
    /// Kept or pruned.
    pub outcome: RetentionOutcome,
    /// The reasons for keeping the Snapshot, or the cause of its prune.
    pub because: Vec<&'static str>,
    /// Until when a pruned snapshot could be undeleted; `None` if it would not enter the recycle bin.
    pub recoverable_until: Option<Timestamp>,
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
    /// Number of Snapshots kept.
    pub kept: usize,
    /// Number of Snapshots pruned.
    pub pruned: usize,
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
    let policy = match &edited {
        Some(retention) => Arc::new(edit(&policy, retention)),
        None => policy,
    };
    let facts = observe(&cache, key, policy);
    let decision = decide(&facts, now);
    let causes: BTreeMap<&str, Cause> = decision
        .prune
        .iter()
        .map(|prune| (prune.view.uid(), prune.cause))
        .collect();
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
            (None, true) => RetentionOutcome::Pruned,
            // Terminating, failed and discovered Snapshots are not subject to retention.
            (None, false) => continue,
        };
        let cause = causes.get(view.uid()).copied();
        let repository = view.recorded_repository().filter(|_| deletes_data(view));
        let window = repository.map(|key| recovery_window(&cache, &cache.queue_of(&key)));
        let recoverable_until =
            cause
                .zip(window.filter(|window| window.is_positive()))
                .map(|(cause, window)| {
                    let class = if cause == Cause::Routine {
                        Class::Routine
                    } else {
                        Class::Unusual
                    };
                    expiry(class, now, window)
                });
        let kept_by = why.into_iter().flatten().copied().map(KeepReason::word);
        histories.entry(snapshot.group).or_default().push(Row {
            snapshot: view.key().name,
            ended_at: snapshot.ended_at,
            size_bytes: sizes.get(view.uid()).copied(),
            outcome,
            because: kept_by.chain(cause.map(Cause::as_str)).collect(),
            recoverable_until,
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
        kept: count(RetentionOutcome::Kept),
        pruned: count(RetentionOutcome::Pruned),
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
            "if it ran now, {} would stay and {} would be pruned.\n",
            style.good(&found.kept.to_string()),
            style.bad(&found.pruned.to_string())
        ));
    }
    for history in &found.histories {
        text.push('\n');
        text.push_str(&rows(history));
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
    table.load_style(presets::NOTHING).set_header([
        "SNAPSHOT",
        "ENDED",
        "SIZE",
        "OUTCOME",
        "BECAUSE",
        "RECOVERABLE UNTIL",
    ]);
    for row in history {
        table.add_row([
            row.snapshot.clone(),
            row.ended_at.strftime("%Y-%m-%d %H:%M:%SZ").to_string(),
            row.size_bytes.map_or_else(|| "?".to_owned(), bytes),
            row.outcome.word().to_owned(),
            row.because.join(", "),
            cell(row.recoverable_until.map(|time| time.strftime("%Y-%m-%d %H:%MZ"))),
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
        let applied = json!({ "retention": { "completedGeneration": 4, "appliedRules": retention } });
        all.policies[0].spec.retention = retention;
        all.policies[0].metadata.generation = Some(4);
        all.policies[0].status = Some(serde_json::from_value(applied).unwrap());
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
        assert_eq!((found.kept, found.pruned), (15, 15));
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
    fn simulated_edit_shows_how_long_prunes_are_recoverable() {
        let with_bin = |daily| {
            let mut all = dailies(30, Some(keep(daily)));
            all.repositories[0].status.deletion_protection =
                serde_json::from_value(json!({ "recoveryWindow": "168h" })).unwrap();
            all
        };
        let oldest = |found: &Forecast| {
            let row = &found.histories[0][29];
            (
                row.because.clone(),
                row.recoverable_until
                    .map(|until| (until.as_second() - now().as_second()) / DAY),
            )
        };
        let routine = forecast(&with_bin(14), &key(), None, now()).unwrap();
        assert_eq!(oldest(&routine), (vec!["Routine"], Some(1)));
        let found = forecast(&with_bin(30), &key(), Some(keep(14)), now()).unwrap();
        assert_eq!((found.kept, found.pruned), (15, 15));
        assert_eq!(oldest(&found), (vec!["RetentionChange"], Some(7)));
        let without = forecast(&dailies(30, Some(keep(30))), &key(), Some(keep(14)), now()).unwrap();
        assert_eq!(oldest(&without).1, None);
        let json = serde_json::to_value(&found).unwrap();
        assert_eq!(json["asIfEdited"], true);
        assert_eq!(json["histories"][0][29]["outcome"], "pruned");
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
