//! `kubectl holdfast deletions`: lists the deleted Snapshots whose data still exists, because the deletion is held
//! for approval or the snapshot is in the recycle bin.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use holdfast_api::bin::Cause;
use holdfast_api::names;
use holdfast_core::command::Command;
use holdfast_core::deletion::RepositoryKey;
use jiff::Timestamp;
use serde_json::json;

use crate::backups::approval::Approvals;
use crate::backups::deletions::{Deletion, Listing, State, summarize_holds, who_deleted};
use crate::backups::selected_policy::BackupFilter;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::text::some_of;
use crate::terminal::output::{Column, Format, Output, cell, name_line};
use crate::terminal::review::{dates, minute, size};
use crate::terminal::style::{Style, ago};

const EXAMPLES: &str = "Examples:
  kubectl holdfast deletions -A    # one row for each PVC and cause
  kubectl holdfast deletions wiki  # one row for each backup of a policy, as -o wide has for all";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, mut_arg("output", |arg| arg.value_parser(Output::parser_with_name())))]
pub struct Args {
    /// List each deleted backup of this SnapshotPolicy, PVC or workload (KIND/NAME).
    policy: Option<String>,
    /// Include all namespaces.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    #[command(flatten)]
    format: Format,
}

pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    let namespace = (!args.all_namespaces).then_some(connection.namespace.as_str());
    let mut listing = Listing::read(connection, namespace).await?;
    let mut all = Approvals::read(connection, namespace)
        .await
        .apply(listing.deletions());
    if let Some(policy) = &args.policy {
        let recorded = all.iter().filter_map(|deletion| deletion.policy.as_deref());
        let wanted = BackupFilter::new(connection, policy, recorded).await?;
        all.retain(|deletion| wanted.matches(deletion.policy.as_deref(), deletion.pvc.as_deref()));
    }

    let format = args.format;
    if format.output == Output::Name {
        return Ok(all
            .iter()
            .map(|it| name_line(it.kind, names::GROUP, &it.name))
            .collect());
    }
    if format.output.is_structured() {
        return format.output.serialize(&json!({ "deletions": all }));
    }

    let rows = if args.policy.is_some() || format.is_wide() {
        Rows::PerBackup
    } else {
        Rows::Grouped
    };
    if format.no_headers {
        return Ok(table(&all, namespace, rows, format, clock::now()));
    }
    if all.is_empty()
        && let Some(policy) = &args.policy
    {
        return Ok(format!(
            "No deletion of policy {policy} is held or recoverable.\n"
        ));
    }

    let listed: BTreeSet<_> = all.iter().map(|deletion| Some(&deletion.uid)).collect();
    listing
        .snapshots
        .retain(|snapshot| listed.contains(&snapshot.metadata.uid.as_ref()));
    let holds = listing.explain_holds(connection, namespace).await;

    let table = list(&all, namespace, rows, format.output, clock::now(), style);
    let summary = summarize_holds("Holdfast", &all).map(|text| style.strong(&text) + "\n\n");
    Ok(summary.unwrap_or_default() + &table + &decisions(&all, &holds, namespace, style))
}

/// What a row of the table stands for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rows {
    PerBackup,
    /// The backups of one PVC that have the same repository, state and cause.
    Grouped,
}

/// Lists deletions by policy, followed by the commands that apply.
fn list(
    all: &[Deletion],
    namespace: Option<&str>,
    rows: Rows,
    output: Output,
    now: Timestamp,
    style: Style,
) -> String {
    if all.is_empty() {
        let scope = namespace.map_or_else(
            || "in any namespace".to_owned(),
            |namespace| format!("in namespace {namespace} (use -A for all namespaces)"),
        );
        return format!("{} {scope}.\n", style.good("No deletion is held or recoverable"));
    }

    table(all, namespace, rows, output.into(), now)
        + &legend(all, namespace)
        + &commands(all, namespace, style)
}

fn table(all: &[Deletion], namespace: Option<&str>, rows: Rows, format: Format, now: Timestamp) -> String {
    let per_backup = rows == Rows::PerBackup;
    let wide = format.is_wide();
    let cells = groups(all, rows)
        .into_iter()
        .map(|group| row(&group, format.output, now));

    let columns = [
        Column::new("NAMESPACE").shown_if(namespace.is_none()),
        Column::new("NAME").shown_if(per_backup),
        Column::new("POLICY").shown_if(wide || !per_backup),
        Column::new("PVC"),
        Column::new("BACKUPS").shown_if(!per_backup),
        Column::new("TAKEN").shown_if(wide || namespace.is_some()),
        Column::new("SIZE").shown_if(wide),
        Column::new("CAUSE"),
        Column::new("DELETED BY").shown_if(per_backup),
        Column::new("STATE"),
        Column::new(if per_backup { "EXPIRES" } else { "NEXT EXPIRY" }),
    ];
    format.table(columns, cells)
}

/// The deletions of each row, by namespace, policy and PVC.
pub fn groups(all: &[Deletion], rows: Rows) -> Vec<Vec<&Deletion>> {
    let mut groups: BTreeMap<_, Vec<&Deletion>> = BTreeMap::new();
    for (index, deletion) in all.iter().enumerate() {
        let source = (&deletion.namespace, &deletion.policy, &deletion.pvc);
        let key = (
            source,
            (rows == Rows::PerBackup).then_some(index),
            &deletion.repository,
            deletion.state,
            deletion.cause_in_table(),
        );
        groups.entry(key).or_default().push(deletion);
    }
    groups.into_values().collect()
}

/// The namespace, name, policy, PVC, count, dates, size, cause, deleters, state and expiry of a group, which is not empty.
pub fn row(group: &[&Deletion], output: Output, now: Timestamp) -> [String; 11] {
    let first = group[0];
    let deleters: BTreeSet<_> = group.iter().map(|deletion| deletion.deleter()).collect();
    let next_expiry = group.iter().filter_map(|deletion| deletion.expires_at).min();
    let is_expiring = matches!(first.state, State::Recoverable | State::Vanished);
    let expires = match next_expiry {
        Some(at) if is_expiring && output == Output::Wide => minute(at),
        Some(at) if is_expiring => ago(at, now),
        Some(_) | None if first.state == State::Held => "on approval".to_owned(),
        Some(_) | None => "-".to_owned(),
    };

    [
        first.namespace.clone(),
        first.name.clone(),
        cell(first.policy.as_ref()),
        cell(first.pvc.as_ref()),
        group.len().to_string(),
        dates(group.iter().copied()),
        size(group),
        first.cause_in_table().to_owned(),
        some_of(&deleters.into_iter().collect::<Vec<_>>(), 2),
        format!("{:?}", first.state),
        expires,
    ]
}

/// Explains the causes and states in the table that are not self-explanatory. [`decisions`] explains a held wave.
pub fn legend(all: &[Deletion], namespace: Option<&str>) -> String {
    let mut text = String::new();
    if needs_explanation(all, Cause::External) {
        let who = who_deleted(
            all.iter().filter(|deletion| deletion.state != State::Held),
            namespace,
        );
        text += &format!(
            "External: {}\n",
            who.as_deref()
                .unwrap_or("a user or a controller deleted the Snapshot.")
        );
    }
    if needs_explanation(all, Cause::Routine) {
        text += "Routine: retention pruned the backup.\n";
    }
    if needs_explanation(all, Cause::Flood) {
        text += "Flood: many new backups displaced much of the PVC's history.\n";
    }

    if all.iter().any(|deletion| deletion.state == State::ExpiryHeld) {
        text += "ExpiryHeld: the backup stays in the recycle bin, because no other replaces it or too many days \
                 would have no backup. After an approval, it can be undeleted until it expires.\n";
    }
    if all.iter().any(|deletion| deletion.state == State::Vanished) {
        text += "Vanished: the repository lacked the backup, so an undelete returns only its Snapshot.\n";
    }
    text
}

fn needs_explanation(all: &[Deletion], cause: Cause) -> bool {
    all.iter()
        .any(|deletion| deletion.cause == cause.as_str() && deletion.state != State::Held)
}

fn commands(all: &[Deletion], namespace: Option<&str>, style: Style) -> String {
    let has_held = all.iter().any(|deletion| deletion.state.is_held());
    let has_unusual = all
        .iter()
        .any(|deletion| !deletion.state.is_held() && !deletion.is_routine());

    let mut text = String::new();
    let can_return = all.iter().any(|deletion| deletion.state != State::Deleting);
    if can_return && (has_unusual || !has_held) {
        let undelete = Command::new("undelete POLICY").namespace(namespace.unwrap_or("NAMESPACE"));
        text = format!(
            "\nTo get back the backups of a policy, except routine prunes:\n    {}\n",
            style.strong(&undelete.to_string())
        );
    }

    if all.iter().any(|deletion| {
        [Cause::RetentionChange, Cause::Adoption]
            .map(Cause::as_str)
            .contains(&&*deletion.cause)
    }) {
        text.push_str("If the retention rules are wrong, correct them instead. Their backups then return without a pin.\n");
    }

    if let Some(newest) = all
        .iter()
        .rfind(|deletion| deletion.is_routine() && deletion.state == State::Recoverable)
    {
        let list = Command::new("deletions -o wide").scope(namespace);
        let undelete = Command::new("undelete")
            .arg(format!("deletedsnapshot/{}", newest.name))
            .namespace(&newest.namespace);
        text.push_str(&format!(
            "\nTo get back a routine prune, name it:\n    {}\n    {}\n",
            style.strong(&list.comment("lists all names").to_string()),
            style.strong(&undelete.comment("the newest").to_string())
        ));
    }
    text
}

/// For each repository with a hold, what happened and the two ways to end it.
fn decisions(
    all: &[Deletion],
    holds: &BTreeMap<RepositoryKey, String>,
    namespace: Option<&str>,
    style: Style,
) -> String {
    let mut text = String::new();
    let held = all.iter().filter(|deletion| deletion.state.is_held());
    let repositories: BTreeSet<_> = held.filter_map(|deletion| deletion.repository.as_ref()).collect();
    for key in repositories {
        let approve = Command::new("approve").object(key);
        let mut undelete = Command::new("undelete").object(key);
        if let Some(namespace) = namespace {
            undelete = undelete.namespace(namespace);
        }

        text.push_str(&format!(
            "\n{}\n{}To get the backups back:\n    {}\nTo review their deletion:\n    {}\n",
            style.bad(&format!("Deletions are held on {key}.")),
            holds.get(key).map(|text| format!("{text}\n")).unwrap_or_default(),
            style.strong(&undelete.to_string()),
            style.strong(&approve.to_string()),
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{lines, listing, now};

    #[test]
    fn deletions_are_listed_by_policy_with_dates_cause_and_expiry() {
        let text = list(
            &listing().deletions(),
            Some("a"),
            Rows::Grouped,
            Output::Table,
            now(),
            Style::PLAIN,
        );
        assert_eq!(
            lines(&text)[..5],
            [
                "POLICY PVC BACKUPS TAKEN CAUSE STATE NEXT EXPIRY",
                "p data 1 2025-12-04T02:00:00Z External ExpiryHeld -",
                "p data 2 2025-12-01 to 2025-12-02 External Recoverable in 6 d",
                "p data 1 2025-12-03T02:00:00Z Routine Recoverable in 6 d",
                "p db 1 2026-01-01T00:00:00Z - Held on approval",
            ]
        );
        assert!(
            text.contains("\nExternal: a user") && !text.contains("Flood"),
            "{text}"
        );
        let each = list(
            &listing().deletions(),
            None,
            Rows::PerBackup,
            Output::Wide,
            now(),
            Style::PLAIN,
        );
        assert!(
            lines(&each)[1].starts_with("a one-0a1b2c3d p data 2025-12-01"),
            "{each}"
        );
    }
}
