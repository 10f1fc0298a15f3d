//! `kubectl holdfast forecast retention`: previews which Snapshots a policy would prune, and which rule keeps the
//! others. The command changes nothing.

use anyhow::{Result, bail};
use holdfast_api::Snapshot;
use holdfast_api::policy::Retention;
use serde_json::json;

use crate::backups::retention::{self, RetentionOutcome};
use crate::backups::selected_policy::SelectedPolicy;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::terminal::output::{Column, Format, cell};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Preview which backups a policy's retention would prune, with its current or different settings.
    Retention(Args),
}

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The SnapshotPolicy, or a PVC or a workload (KIND/NAME) that it backs up.
    #[arg(value_name = "POLICY")]
    policy: String,
    #[command(flatten)]
    format: Format,
    // Last, because its help heading also applies to the flags that follow.
    #[command(flatten)]
    edit: Edit,
}

/// Counts to try instead of those of the policy.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Simulate replacing spec.retention with these values")]
struct Edit {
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

pub async fn run(connection: &Connection, Command::Retention(args): &Command) -> Result<String> {
    let mut target = SelectedPolicy::get(connection, &args.policy).await?;
    let spec = &mut target.policy.spec;
    if let Some(simulated) = args.edit.retention() {
        spec.retention = Some(simulated);
    }
    if let Some(violation) = holdfast_api::validate::policy(spec).first() {
        bail!("the policy would be invalid and prune nothing: {violation}");
    }

    let snapshots: Vec<Snapshot> = objects::list(connection, Some(&connection.namespace), None).await?;
    // Without the PVCs, the preview lacks only the acceptances since the last backup.
    let pvcs = objects::list(connection, Some(&connection.namespace), None).await;
    let outcomes = retention::preview(
        &target.policy,
        &snapshots,
        &pvcs.unwrap_or_default(),
        clock::now(),
    );
    render(&target, outcomes, args.format)
}

fn render(target: &SelectedPolicy, mut outcomes: Vec<RetentionOutcome>, format: Format) -> Result<String> {
    let policy = &target.policy;
    outcomes.retain(|outcome| target.selects(outcome.pvc.as_deref()));
    let pruned = outcomes
        .iter()
        .filter(|outcome| outcome.kept_by.is_empty())
        .count();
    let kept = outcomes.len() - pruned;

    if format.output.is_structured() {
        return format.output.serialize(&json!({
            "retention": policy.spec.retention, "kept": kept, "pruned": pruned, "snapshots": outcomes,
        }));
    }

    let rows = outcomes.into_iter().map(|outcome| {
        let reasons: Vec<_> = outcome
            .kept_by
            .iter()
            .map(|why| retention::short_name(why.word()))
            .collect();
        let verdict = if outcome.kept_by.is_empty() {
            "pruned"
        } else {
            "kept"
        };
        [
            outcome.snapshot,
            cell(outcome.pvc),
            format!("{:.0}", outcome.ended_at),
            verdict.to_owned(),
            reasons.join(", "),
        ]
    });

    let columns = ["SNAPSHOT", "PVC", "ENDED", "OUTCOME", "KEPT BY"].map(Column::new);
    let table = format.table(columns, rows);
    if format.no_headers {
        return Ok(table);
    }
    let when = if policy.spec.suspend {
        " once the policy is resumed"
    } else {
        ""
    };
    Ok(format!(
        "{table}\nRetention would keep {kept} and prune {pruned}{when}. Nothing was changed.\n"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{lines, now, policy, snapshot};
    use crate::terminal::output::Output;
    use holdfast_api::names;

    #[test]
    fn preview_names_the_rule_or_exemption_that_keeps_each_snapshot() {
        let mut policy = policy();
        policy.spec.retention = serde_json::from_value(json!({ "keepLatest": 1, "keepDaily": 2 })).unwrap();
        let snapshots: Vec<_> = (24..=31)
            .map(|day| {
                snapshot(&format!("s{day}"), |s| {
                    s["status"]["timing"]["endTime"] = json!(format!("2025-12-{day}T02:00:00Z"));
                    s["status"]["stats"]["sizeBytes"] = json!(if day > 27 { 1 } else { 1000 });
                    match day {
                        24 => s["spec"]["policyRef"]["name"] = json!("other"),
                        25 | 28 => s["metadata"]["annotations"][names::SAFETY_BACKUP] = json!("true"),
                        26 => s["spec"]["pin"] = json!(true),
                        _ => {}
                    }
                })
            })
            .collect();
        let render = |target: &SelectedPolicy, snapshots: &[Snapshot], output, now| {
            render(
                target,
                retention::preview(&target.policy, snapshots, &[], now),
                Format::from(output),
            )
        };
        let mut target = SelectedPolicy { policy, pvcs: None };
        assert_eq!(
            lines(&render(&target, &snapshots, Output::Table, now()).unwrap()),
            [
                "SNAPSHOT PVC ENDED OUTCOME KEPT BY",
                "s31 - 2025-12-31T02:00:00Z kept latest, daily",
                "s30 - 2025-12-30T02:00:00Z kept daily",
                "s29 - 2025-12-29T02:00:00Z pruned",
                "s28 - 2025-12-28T02:00:00Z kept safetyBackup",
                "s27 - 2025-12-27T02:00:00Z kept earlierData",
                "s26 - 2025-12-26T02:00:00Z kept pinned",
                "s25 - 2025-12-25T02:00:00Z pruned",
                "",
                "Retention would keep 5 and prune 2. Nothing was changed.",
            ]
        );

        target.policy.spec.retention = None;
        let text = render(&target, &snapshots, Output::Table, now()).unwrap();
        assert!(
            text.contains("noRetention") && text.contains("keep 7 and prune 0"),
            "{text}"
        );

        target.pvcs = Some(vec!["other".to_owned()]);
        let text = render(&target, &snapshots, Output::Table, now()).unwrap();
        assert!(text.contains("keep 0 and prune 0"), "{text}");
    }
}
