//! `kubectl holdfast status`: summarizes the state of all backups on one screen.

use anyhow::Result;
use holdfast_core::command::Command;
use jiff::Timestamp;

use crate::backups::approval::Approvals;
use crate::backups::deletions::{Listing, summarize_holds};
use crate::backups::quota::Limit;
use crate::backups::running::Running;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::objects::Scope;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::operator::OperatorArgs;
use crate::diagnosis::report::{PvcRow, Report, RepositoryRow};
use crate::terminal::findings::{by_reason, count, summary};
use crate::terminal::output::{Column, Format, cell};
use crate::terminal::restore_test::age_and_duration;
use crate::terminal::style::{Style, ago, bytes};

/// Length and heading of the timeline.
const DAYS: i64 = 14;
const TIMELINE: &str = "LAST 14 DAYS";

const SECONDS_PER_DAY: i64 = 86_400;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The label selector applies to SnapshotPolicies. -o wide adds columns, and names every unprotected PVC."
)]
pub struct Args {
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    operator: OperatorArgs,
    #[command(flatten)]
    format: Format,
}

pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    let inventory =
        Inventory::read_up_to_date(connection, &args.scope, &args.operator.operator_namespace).await?;
    let now = clock::now();
    let report = Report::new(&inventory, now);
    if args.format.output.is_structured() {
        return args.format.output.serialize(&report);
    }

    let layout = Layout {
        all_namespaces: args.scope.all_namespaces,
        format: args.format,
        now,
    };
    if args.format.no_headers {
        return Ok(layout.pvcs(&report.pvcs).unwrap_or_default());
    }
    let pvcs = layout
        .pvcs(&report.pvcs)
        .unwrap_or_else(|| format!("No PVC is protected {}.\n", args.scope.describe_empty(connection)));
    let (snapshots, entries) = (inventory.typed(), inventory.typed());
    let approvals = Approvals::new(inventory.typed(), inventory.typed());
    let deletions = approvals.apply(Listing { snapshots, entries }.deletions());
    let sections = [
        summarize_holds("Holdfast", &deletions).map(|text| style.strong(&text) + "\n"),
        layout.repositories(&report.repositories),
        Some(pvcs),
        layout.quotas(&report.quotas),
        layout.running(&report.running),
        Some(layout.problems(&report, args.scope.namespace(connection), style)),
    ];
    Ok(sections.into_iter().flatten().collect::<Vec<_>>().join("\n"))
}

/// Formats the sections. A table without rows is `None`.
struct Layout {
    all_namespaces: bool,
    format: Format,
    now: Timestamp,
}

impl Layout {
    fn repositories(&self, all: &[RepositoryRow]) -> Option<String> {
        let columns = [
            Column::new("NAMESPACE").shown_if(self.all_namespaces),
            Column::new("REPOSITORY"),
            Column::new("KIND"),
            Column::new("BACKEND"),
            Column::new("STATUS"),
            Column::new("STORED"),
            Column::new("RECOVERABLE"),
        ];

        let rows = all.iter().map(|row| {
            [
                cell(row.namespace.as_ref()),
                row.name.clone(),
                row.kind.clone(),
                cell(row.backend.as_ref()),
                row.state.clone(),
                cell(row.stored_bytes.map(bytes)),
                row.binned.to_string(),
            ]
        });
        self.table(columns, rows)
    }

    fn pvcs(&self, all: &[PvcRow]) -> Option<String> {
        // Rows that differ only in their repository need it to be told apart.
        let has_two_repositories = all
            .array_windows()
            .any(|[a, b]| (&a.namespace, &a.pvc, &a.policy) == (&b.namespace, &b.pvc, &b.policy));

        let columns = [
            Column::new("NAMESPACE").shown_if(self.all_namespaces),
            Column::new("PVC"),
            Column::new("POLICY"),
            Column::new("REPOSITORY").shown_if(self.format.is_wide()),
            Column::new("STATUS"),
            Column::new("LAST GOOD"),
            Column::new("SIZE"),
            Column::new("COPY METHOD").shown_if(self.format.is_wide()),
            Column::new("VERIFIED").shown_if(self.format.is_wide()),
            Column::new("TEST PASSED").shown_if(self.format.is_wide()),
            Column::new("NEXT"),
            Column::new("BACKUPS"),
            Column::new("DISCOVERED").shown_if(self.format.is_wide()),
            Column::new("OLDEST").shown_if(self.format.is_wide()),
            Column::new(TIMELINE),
        ];

        let rows = all.iter().map(|row| {
            let footnote = if row.by_others > 0 { "*" } else { "" };
            let if_final = |text: String| cell((!row.is_being_listed).then_some(text));
            [
                row.namespace.clone(),
                row.pvc.clone(),
                if has_two_repositories && !self.format.is_wide() {
                    format!("{} ({})", cell(row.policy.as_ref()), row.repository)
                } else {
                    cell(row.policy.as_ref())
                },
                row.repository.clone(),
                row.state.label.clone(),
                self.when(row.last_good),
                cell(row.size_bytes.map(bytes)),
                cell(row.copy_method.map(|method| format!("{method:?}"))),
                self.when(row.last_verified),
                cell(row.test.as_ref().map(|test| match &test.last_passed {
                    Some(passed) => age_and_duration(passed, self.now),
                    None => "never".to_owned(),
                })),
                self.when(row.next),
                if_final(match row.held.len() {
                    0 => format!("{}{footnote}", row.backups.len()),
                    held if row.backups.is_empty() => format!("{held} held"),
                    held => format!("{}{footnote} + {held} held", row.backups.len()),
                }),
                if_final(row.discovered.to_string()),
                if_final(self.when(row.backups.first().copied())),
                if_final(self.timeline(row)),
            ]
        });

        let mut text = self.table(columns, rows)?;
        if self.format.no_headers {
            return Some(text);
        }
        if all.iter().any(|row| row.by_others > 0 && !row.is_being_listed) {
            text += "(* includes backups that another policy or cluster took)\n";
        }
        Some(text + "(one mark per day in UTC: ● good backup, ○ other backups, x only failures, · none)\n")
    }

    fn quotas(&self, all: &[Limit]) -> Option<String> {
        let columns = [
            Column::new("NAMESPACE").shown_if(self.all_namespaces),
            Column::new("QUOTA"),
            Column::new("RESOURCE"),
            Column::new("USED"),
        ];

        let rows = all.iter().map(|limit| {
            [
                limit.namespace.clone(),
                limit.name.clone(),
                limit.resource.to_owned(),
                limit.usage(),
            ]
        });
        self.table(columns, rows)
    }

    fn running(&self, all: &[Running]) -> Option<String> {
        let columns = [
            Column::new("NAMESPACE").shown_if(self.all_namespaces),
            Column::new("RUNNING"),
            Column::new("PVC"),
            Column::new("STARTED"),
            Column::new("PROGRESS"),
        ];

        let rows = all.iter().map(|run| {
            [
                cell(run.namespace.as_ref()),
                run.object.clone(),
                cell(run.pvc.as_ref()),
                self.when(run.started),
                cell(run.progress),
            ]
        });
        self.table(columns, rows)
    }

    /// One entry for each reason, and the verdict.
    fn problems(&self, report: &Report, scope: Option<&str>, style: Style) -> String {
        let groups = by_reason(&report.problems);
        let mut lines: Vec<_> = groups.iter().flat_map(|group| summary(group, style)).collect();
        if self.format.is_wide() && !report.uncovered_pvcs.is_empty() {
            lines.push(format!(
                "PVCs that no policy backs up: {}",
                report.uncovered_pvcs.join(", ")
            ));
        }

        lines.extend_from_slice(&report.notes);
        lines.push(match report.problems.as_slice() {
            [] if report.notes.is_empty() => style.good("No problems found."),
            found => format!(
                "{}. For details and fixes: {}",
                count(found),
                Command::new("doctor").scope(scope)
            ),
        });
        lines.join("\n") + "\n"
    }

    fn table<const N: usize>(
        &self,
        columns: [Column; N],
        rows: impl Iterator<Item = [String; N]> + Clone,
    ) -> Option<String> {
        rows.clone().next()?;
        Some(self.format.table(columns, rows))
    }

    fn when(&self, time: Option<Timestamp>) -> String {
        cell(time.map(|time| ago(time, self.now)))
    }

    /// One character per day, ending today.
    fn timeline(&self, row: &PvcRow) -> String {
        let today = day_of(self.now);
        (0..DAYS).rev().map(|age| mark(row, today - age)).collect()
    }
}

/// The number of days since the Unix epoch, in UTC.
fn day_of(time: Timestamp) -> i64 {
    time.as_second().div_euclid(SECONDS_PER_DAY)
}

/// The timeline's character for one day.
fn mark(row: &PvcRow, day: i64) -> char {
    let has = |times: &[Timestamp]| times.iter().any(|time| day_of(*time) == day);
    if has(&row.good) {
        '●'
    } else if has(&row.backups) || has(&row.held) {
        '○'
    } else if has(&row.failures) {
        'x'
    } else {
        '·'
    }
}
