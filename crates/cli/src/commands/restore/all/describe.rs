//! Formats the plan of a recovery. A large plan is summarised, and counts what it omits. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::catalog::UnplacedPvc;
use holdfast_api::mounts::LostDisk;
use holdfast_api::restore::NewPvc;
use holdfast_api::terminating::TerminatingPvc;
use holdfast_core::command::Command;
use holdfast_core::history::Request;
use holdfast_core::history::choice::choose;
use holdfast_core::units;
use jiff::Timestamp;
use kube::ResourceExt as _;

use super::read::Backups;
use crate::backups::candidates::explain;
use crate::backups::snapshots;
use crate::client::text::printable;
use crate::recovery::plan::{Action, LOSS_ACCEPTED, Plan, Step};
use crate::recovery::protection;
use crate::recovery::storage::{self, Storage};
use crate::terminal::namespaces;
use crate::terminal::output::{Column, cell, table};

/// Describes a PVC that a recovery can overwrite.
pub const LACKS_DATA: &str = "The PVC may lack its earlier data, and may hold newer data. The doctor command says what happened to it.";
pub const OVERWRITE_EFFECT: &str = "Overwriting stops the application, takes a safety backup, and DELETES the files that \
    are not in the backup, including those that the policy excluded.";

/// The most PVCs that get a line each.
const MAX_ROWS: usize = 30;
/// The most names in a sentence, and the most paragraphs in a list.
const MAX_ITEMS: usize = 10;

/// How objects are named and lists are shortened.
#[derive(Clone, Copy)]
pub struct Layout {
    /// The command covers several namespaces.
    pub has_namespaces: bool,
    /// Nothing is shortened.
    pub is_wide: bool,
}

impl Layout {
    /// The name of an object, with its namespace if the command covers several.
    pub fn title(self, namespace: &str, name: &str) -> String {
        if self.has_namespaces {
            format!("{namespace}/{name}")
        } else {
            name.to_owned()
        }
    }

    /// Whether this many PVCs get a line each.
    pub fn lists(self, pvcs: usize) -> bool {
        self.is_wide || pvcs <= MAX_ROWS
    }

    /// The sorted names, separated by commas.
    pub fn names(self, names: impl IntoIterator<Item: ToString>) -> String {
        let sorted: BTreeSet<_> = names.into_iter().map(|name| name.to_string()).collect();
        let Shortened { shown, omitted } = self.shorten(sorted.into_iter());
        if omitted == 0 {
            return shown.join(", ");
        }
        format!("{} and {omitted} more", shown.join(", "))
    }

    /// Joins paragraphs that each end with a newline.
    pub fn paragraphs(self, paragraphs: impl Iterator<Item = String>) -> String {
        let Shortened { shown, omitted } = self.shorten(paragraphs);
        if omitted == 0 {
            return shown.concat();
        }
        format!(
            "{}... and {omitted} more. To see all, add -o wide.\n",
            shown.concat()
        )
    }

    fn shorten(self, mut items: impl Iterator<Item = String>) -> Shortened {
        let limit = if self.is_wide { usize::MAX } else { MAX_ITEMS };
        let shown = items.by_ref().take(limit).collect();
        Shortened {
            shown,
            omitted: items.count(),
        }
    }
}

/// The first items of a list, and the number of the others.
struct Shortened {
    shown: Vec<String>,
    omitted: usize,
}

/// What the plan says about one PVC.
#[derive(Default)]
pub struct Row<'a> {
    namespace: &'a str,
    pvc: &'a str,
    action: &'static str,
    /// Whether the action needs the user's decision.
    pub asks: bool,
    pub snapshot: Option<String>,
    started: Option<Timestamp>,
    bytes: Option<i64>,
    new: NewPvc,
    /// How the new PVC differs from the original.
    differences: Vec<String>,
    remarks: Vec<String>,
}

/// The rows that a recovery has shown before it created the missing namespaces.
#[derive(Default)]
pub struct ShownRows(BTreeSet<String>);

impl ShownRows {
    pub fn add(&mut self, rows: &[Row<'_>]) {
        self.0.extend(rows.iter().map(Self::key));
    }

    /// Whether the PVC was shown with the same action, backup and remarks.
    pub fn contains(&self, row: &Row<'_>) -> bool {
        self.0.contains(&Self::key(row))
    }

    fn key(row: &Row<'_>) -> String {
        let started = time(row.started);
        let remarks = row.remarks.concat();
        format!("{}/{} {} {started} {remarks}", row.namespace, row.pvc, row.action)
    }
}

fn label(action: Action<'_>) -> &'static str {
    match action {
        Action::Keep => "none (present)",
        Action::Restore => "restore",
        Action::AskToRestore => "ask",
        Action::Overwrite => "overwrite",
        Action::AskToOverwrite => "ask (exists)",
        Action::Wait(_) => "wait",
        Action::Skip(_) | Action::Blocked(_) | Action::Terminating(_) => "leave out",
    }
}

impl<'a> Row<'a> {
    pub fn new(plan: &Plan<'a>, step: &Step<'a>, storage: &Storage) -> Self {
        let Step { choice, action, .. } = step;
        let mut row = Self {
            namespace: plan.name(),
            pvc: choice.pvc,
            action: label(*action),
            asks: matches!(action, Action::AskToRestore | Action::AskToOverwrite),
            ..Self::default()
        };

        if let Action::Skip(reason) | Action::Blocked(reason) = *action {
            row.remarks.push(reason.to_owned());
        }
        if let Action::Terminating(pvc) = action {
            row.remarks.push(being_deleted(*pvc));
        }
        if action.creates() || action.overwrites() {
            row.snapshot = Some(choice.snapshot.name_any());
            row.started = Some(choice.entry.data_time());
            row.bytes = snapshots::size(choice.snapshot);
            row.remarks = storage.released.describe(plan.name(), choice.pvc);
            row.remarks.extend(step.remarks());
        }

        if action.creates() {
            let recorded = snapshots::volume(choice.snapshot);
            row.new = storage.predict(recorded, row.bytes);
            row.differences = storage.differences(plan.name(), recorded, &row.new);
        } else if action.overwrites() {
            row.remarks.push(LACKS_DATA.to_owned());
        }
        row
    }

    /// The row of a PVC whose namespace does not exist yet. `at` is the value of `--at`.
    pub fn of_unplaced(
        pvc: &'a UnplacedPvc,
        backups: &Backups,
        at: Option<Timestamp>,
        storage: &Storage,
    ) -> Self {
        let mut row = Self {
            namespace: &pvc.namespace,
            pvc: &pvc.pvc,
            action: label(Action::Restore),
            ..Self::default()
        };

        if backups.is_retired(pvc) {
            row.action = label(Action::Skip(LOSS_ACCEPTED));
            row.remarks.push(LOSS_ACCEPTED.to_owned());
            return row;
        }

        row.remarks = storage.released.describe(&pvc.namespace, &pvc.pvc);
        row.new = storage.predict(pvc.volume.as_deref(), pvc.size_bytes);
        row.differences = storage.differences(&pvc.namespace, pvc.volume.as_deref(), &row.new);
        let data_time = pvc.data_time.unwrap_or(pvc.start_time);
        if at.is_some_and(|at| at < data_time) {
            row.remarks
                .push("The backup for --at is known only once the namespace exists.".to_owned());
            return row;
        }

        row.started = Some(data_time);
        row.bytes = pvc.size_bytes;
        if let Some(earlier) = pvc
            .earlier_data_time
            .filter(|time| !backups.is_accepted_since(pvc, *time))
        {
            row.action = label(Action::AskToRestore);
            row.asks = true;
            row.remarks
                .push(format!("Its earlier data is in the backup of {earlier:.0}."));
        }
        row
    }

    /// The namespace, PVC, action, Snapshot, start and size of the backup, and capacity and class of the new PVC.
    pub fn cells(&self) -> [String; 8] {
        [
            self.namespace.to_owned(),
            self.pvc.to_owned(),
            self.action.to_owned(),
            cell(self.snapshot.as_ref()),
            time(self.started),
            cell(self.bytes.map(units::bytes)),
            cell(storage::capacity(&self.new)),
            cell(self.new.storage_class_name.as_ref()),
        ]
    }
}

fn time(time: Option<Timestamp>) -> String {
    cell(time.map(|time| format!("{time:.0}")))
}

/// A row for each PVC of the plan.
pub fn rows<'a>(plan: &Plan<'a>, storage: &Storage) -> Vec<Row<'a>> {
    let left_out = plan.without_choice.iter().map(|pvc| Row {
        namespace: plan.name(),
        pvc,
        action: "leave out",
        remarks: vec![no_choice(plan, pvc)],
        ..Row::default()
    });

    plan.steps
        .iter()
        .map(|step| Row::new(plan, step, storage))
        .chain(left_out)
        .collect()
}

/// Says why no backup of a PVC can be chosen, and what to do.
pub fn no_choice(plan: &Plan<'_>, pvc: &str) -> String {
    if let Some(terminating) = plan.objects.pvc(pvc).and_then(TerminatingPvc::of) {
        return being_deleted(terminating);
    }
    let request = Request {
        at: plan.at,
        ..Request::default()
    };
    let doubts = choose(&[&plan.objects.records().history(pvc)], &request).doubts;
    if !doubts.is_empty() {
        let sentences: Vec<_> = doubts.iter().map(|doubt| explain(doubt, plan.name())).collect();
        return format!("No backup can be chosen. {}", sentences.join(" "));
    }

    format!(
        "No backup can be chosen: each is later than --at, a safety backup, inconsistent, missing or being deleted. To \
         list them, run `{}`.",
        Command::new("snapshots").namespace(plan.name())
    )
}

/// The PVCs, the remarks on them, and the recorded policies of the namespaces in which something is missing.
/// Omits the rows that were `shown` already.
pub fn plans(plans: &[Plan<'_>], shown: &ShownRows, storage: &Storage, layout: Layout) -> String {
    let (plans, complete): (Vec<_>, Vec<_>) = plans.iter().partition(|plan| plan.has_work());
    let unaffected: usize = complete.iter().map(|plan| plan.present() + plan.absent()).sum();
    let mut unaffected_note = match unaffected {
        0 => String::new(),
        count => format!(
            "No restore is needed for {} in {}.\n",
            units::count(count, "PVC"),
            units::count(complete.len(), "namespace")
        ),
    };

    // Without a pod that tries to mount the volume, nothing shows that its disk is gone.
    if plans.is_empty() && complete.iter().any(|plan| plan.keeps_unused_pvc()) {
        let steps = LostDisk {
            namespace: match complete.as_slice() {
                [only] => only.name(),
                _ => "NAMESPACE",
            },
            pvc: "NAME",
            volume: "VOLUME",
        };
        unaffected_note += &format!("This command does not read the volume of a PVC that exists. {steps}.\n");
    }

    let mut rows: Vec<_> = plans.iter().flat_map(|plan| rows(plan, storage)).collect();
    let mut heading = "";
    if !shown.0.is_empty() {
        // The question about a PVC shows its backups.
        rows.retain(|row| !shown.contains(row) && row.action != label(Action::AskToRestore));
        if !rows.is_empty() {
            heading = "The full list of backups updates the plan for these PVCs:\n";
        }
    }

    format!(
        "{heading}{}{unaffected_note}{}{}",
        pvcs(&rows, layout),
        remarks(&rows, layout),
        policies(&plans, storage, layout)
    )
}

/// A table of the PVCs, without empty columns. Many PVCs get one line for each action.
pub fn pvcs(rows: &[Row<'_>], layout: Layout) -> String {
    if rows.is_empty() {
        String::new()
    } else if layout.lists(rows.len()) {
        table_of_pvcs(rows, layout)
    } else {
        table_of_actions(rows)
    }
}

fn table_of_pvcs(rows: &[Row<'_>], layout: Layout) -> String {
    let columns = [
        Column::new("NAMESPACE").shown_if(layout.has_namespaces),
        Column::new("PVC"),
        Column::new("ACTION"),
        Column::new("SNAPSHOT").shown_if(layout.is_wide),
        Column::new("BACKUP"),
        Column::new("SIZE"),
        Column::new("CAPACITY"),
        Column::new("STORAGECLASS"),
    ];
    table(columns, rows.iter().map(Row::cells))
}

fn table_of_actions(rows: &[Row<'_>]) -> String {
    let actions: BTreeSet<_> = rows.iter().map(|row| row.action).collect();
    let lines = actions.into_iter().map(|action| summarize_action(rows, action));

    let columns = [
        "ACTION",
        "PVCS",
        "NAMESPACES",
        "SIZE",
        "OLDEST BACKUP",
        "NEWEST BACKUP",
    ];
    table(columns.map(Column::new), lines) + "To list every PVC, add -o wide.\n"
}

fn summarize_action(rows: &[Row<'_>], action: &str) -> [String; 6] {
    let rows: Vec<_> = rows.iter().filter(|row| row.action == action).collect();
    let namespaces: BTreeSet<_> = rows.iter().map(|row| row.namespace).collect();
    let bytes = rows
        .iter()
        .filter_map(|row| row.bytes)
        .reduce(i64::saturating_add);
    let starts: BTreeSet<_> = rows.iter().filter_map(|row| row.started).collect();

    [
        action.to_owned(),
        rows.len().to_string(),
        namespaces.len().to_string(),
        cell(bytes.map(units::bytes)),
        time(starts.first().copied()),
        time(starts.last().copied()),
    ]
}

/// One line for each difference from the original and each remark, with the PVCs that it applies to.
pub fn remarks(rows: &[Row<'_>], layout: Layout) -> String {
    let differences = group_by_text(rows, layout, |row| &row.differences);
    let remarks = group_by_text(rows, layout, |row| &row.remarks);
    differences + &remarks
}

/// The remark on a PVC that is being deleted. It follows the name of the PVC.
pub fn being_deleted(pvc: TerminatingPvc<'_>) -> String {
    format!(
        "It is being deleted, but its volume still has the newest data, unless its disk is gone. {} To keep the \
         volume, run `{}`.",
        pvc.advice(),
        pvc.retain_command()
    )
}

/// One line for each distinct text of the rows, which starts with the PVCs that have it.
fn group_by_text<'a>(
    rows: &'a [Row<'a>],
    layout: Layout,
    texts_of: impl Fn(&'a Row<'a>) -> &'a Vec<String>,
) -> String {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for row in rows {
        for text in texts_of(row) {
            groups
                .entry(text)
                .or_default()
                .push(layout.title(row.namespace, row.pvc));
        }
    }

    let lines = groups
        .into_iter()
        .map(|(text, pvcs)| format!("PVC {}: {}\n", layout.names(pvcs), printable(text)));
    layout.paragraphs(lines)
}

/// One paragraph for all policies with the same settings.
fn policies(plans: &[&Plan<'_>], storage: &Storage, layout: Layout) -> String {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for plan in plans {
        for lost in plan.lost_policies() {
            let pvcs: Vec<_> = lost
                .backups
                .iter()
                .filter_map(|(name, backup)| match plan.objects.pvc(name) {
                    Some(existing) => Some(existing.clone()),
                    None => storage.planned_pvc(&storage.predict(snapshots::volume(backup), None)),
                })
                .collect();
            let method = storage.copy_method(lost.record.copy_method, &pvcs.iter().collect::<Vec<_>>());

            let titles = groups
                .entry(protection::describe(&lost.record, method))
                .or_default();
            titles.push(layout.title(plan.name(), &lost.record.policy));
        }
    }

    let paragraphs = groups.into_iter().map(|(settings, titles)| {
        format!(
            "\nRecorded settings of policy {}:\n{settings}",
            layout.names(titles)
        )
    });
    layout.paragraphs(paragraphs)
}

/// Explains `--allow-root`. No printed command adds that flag, because a forged backup can ask for root.
pub fn how_to_allow_root() -> String {
    format!(
        "{} Anyone who has the repository's keys can make a backup ask for root. If you expect the request, repeat \
         the command with --allow-root NAMESPACE.",
        namespaces::ROOT_CONSEQUENCES
    )
}
