//! Renders the backup storage report of `kubectl holdfast quota` as text tables.

use comfy_table::{CellAlignment, ContentArrangement, Table, presets};
use holdfast_api::names;
use jiff::Timestamp;

use super::report::{Item, Namespace, Report, Store, UsageSource};
use crate::terminal::output::{Column, Format, Output, cell};
use crate::terminal::style::{Style, ago, bytes};

/// The width of the tables below the overview, in columns.
const WIDTH: u16 = 100;

/// Renders the overview table, plus details if a single namespace was requested. [`Output::Wide`] adds the breakdown.
pub fn text(report: &Report, only: Option<&str>, output: Output, now: Timestamp, style: Style) -> String {
    let mut text = String::new();
    if report.namespaces.is_empty() {
        text.push_str(
            "No namespace has a backup limit or counted backups. Backups of PVCs count only under a limit.\n",
        );
    } else {
        text.push_str(&overview(&report.namespaces, output.into()));
        text.push_str(match report.enforced {
            Some(true) => "\nLimits are enforced.\n",
            Some(false) => "\nLimits are not enforced, because the Helm value quota.enforcement is false.\n",
            None => "",
        });
    }

    for namespace in &report.namespaces {
        if only == Some(namespace.namespace.as_str()) {
            text.push_str(&details(namespace, report, output, style));
        }
        for warning in &namespace.warnings {
            text.push_str(&format!(
                "\n{} {}: {warning}\n",
                style.waits("warning:"),
                namespace.namespace
            ));
        }
    }

    if only.is_none() {
        text.push_str(&stores(&report.stores, now, style));
    }
    for note in &report.notes {
        text.push_str(&format!("\n{} {note}\n", style.waits("note:")));
    }
    text
}

/// Renders a table, wrapping its cells if it would exceed [`WIDTH`].
fn fitted(mut table: Table) -> String {
    table
        .set_content_arrangement(ContentArrangement::Dynamic)
        .set_width(WIDTH)
        .trim_fmt()
}

fn new_table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header.to_vec());
    table
}

/// Right-aligns every column after the first, which has the names.
fn align_amounts(table: &mut Table) {
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
}

pub fn overview(namespaces: &[Namespace], format: Format) -> String {
    let wide = |heading| Column::new(heading).shown_if(format.is_wide());
    let columns = [
        Column::new("NAMESPACE"),
        Column::new("SIZE"),
        Column::new("LIMIT"),
        Column::new("COUNT"),
        Column::new("LIMIT"),
        wide("RETAINED"),
        wide("PENDING DELETION"),
        wide("UNREPORTED"),
        wide("UNACCOUNTED"),
    ];

    let rows = namespaces.iter().map(|namespace| {
        let gone = if namespace.exists == Some(false) {
            " (no such namespace)"
        } else {
            ""
        };
        let known = |value: String| match namespace.source {
            UsageSource::Ledger | UsageSource::Breakdown => value,
            UsageSource::Unknown => "?".to_owned(),
        };
        let parts = &namespace.parts;
        let mark = if parts.estimated > 0 { " (estimate)" } else { "" };
        [
            format!("{}{gone}", namespace.namespace),
            known(bytes(namespace.used_bytes) + mark),
            cell(namespace.hard_bytes.map(bytes)),
            known(namespace.used_count.to_string()),
            cell(namespace.hard_count),
            known(bytes(parts.retained)),
            known(bytes(parts.pending_purge)),
            known(parts.unreported.to_string()),
            known(parts.unaccounted.map_or_else(|| "?".to_owned(), bytes)),
        ]
    });
    format.table(columns, rows)
}

/// The limits and the usage of one namespace. `report` also has the ancestors whose limits the namespace shares.
fn details(namespace: &Namespace, report: &Report, output: Output, style: Style) -> String {
    let mut text = String::new();
    let mut ancestors = report
        .namespaces
        .iter()
        .filter(|tenant| namespace.shares_limits_of.contains(&tenant.namespace));
    if namespace.limit_reached || ancestors.any(|ancestor| ancestor.limit_reached) {
        let effect = match report.enforced {
            Some(true) => "Backups that would add to the usage do not run. Restores still run.",
            Some(false) => "Backups still run.",
            None => "The operator has not reported yet whether it enforces the limit.",
        };
        text.push_str(&format!("\n{} {effect}\n", style.bad("The limit is reached.")));
    } else if namespace.limits().iter().any(|usage| usage.used >= usage.limit) {
        text.push_str(
            "\nBackups of PVCs still run, because the recycle bin and safety backups are left out of the check, up to \
             the amount of the limit.\n",
        );
    }

    for ancestor in &namespace.shares_limits_of {
        text.push_str(&format!(
            "\nThis namespace shares the backup limit of {ancestor}.\n"
        ));
    }
    if namespace.hard_bytes.is_none()
        && namespace.hard_count.is_none()
        && namespace.shares_limits_of.is_empty()
    {
        if !namespace.hidden_ancestors.is_empty() {
            return format!(
                "\nThis namespace shares any backup limit of {}, whose ResourceQuotas you may not read. A rejected or \
                 waiting backup shows that limit and its usage. Ask the parent tenant's administrator for more room.\n",
                namespace.hidden_ancestors.join(" or ")
            );
        }
        // Otherwise a namespace with many Snapshots appears to store nothing.
        text.push_str(&format!(
            "\nThis namespace has no backup limit. Backups of PVCs are counted only after you add {} or {} to a \
             ResourceQuota.\n",
            names::QUOTA_SIZE,
            names::QUOTA_COUNT
        ));
    }

    match namespace.source {
        UsageSource::Unknown => text + "\nNo backup usage has been published for this namespace yet.\n",
        UsageSource::Ledger | UsageSource::Breakdown => text + &usage(namespace, output, style),
    }
}

/// What uses the namespace's quota, and how to free some.
fn usage(namespace: &Namespace, output: Output, style: Style) -> String {
    let mut text = String::new();

    if namespace.parts.estimated > 0 {
        text.push_str(&format!(
            "\n{} of the usage is an estimate, which can count the data that backups share several times.\n",
            bytes(namespace.parts.estimated)
        ));
    } else if namespace.parts.logical > 0 {
        text.push_str(&format!(
            "\nBackups are charged their stored size. Their files add up to {}.\n",
            bytes(namespace.parts.logical)
        ));
    }
    if namespace.parts.binned > 0 || namespace.parts.binned_count > 0 {
        text.push_str(&format!(
            "\nThe recycle bin holds {} and {} of the usage.\n",
            holdfast_core::units::count(namespace.parts.binned_count, "backup"),
            bytes(namespace.parts.binned)
        ));
    }

    if !namespace.consumers.is_empty() {
        let mut table = new_table(&["CONSUMER", "SIZE", "COUNT"]);
        for consumer in &namespace.consumers {
            table.add_row([
                consumer.name.clone(),
                bytes(consumer.bytes),
                consumer.count.to_string(),
            ]);
        }
        align_amounts(&mut table);
        text.push_str(&format!(
            "\n{}\n{}\n",
            style.strong("Largest consumers"),
            fitted(table)
        ));
    }

    if output == Output::Wide {
        text.push_str(&breakdown(namespace, style));
    }
    if !namespace.advice.is_empty() {
        text.push_str(&format!("\n{}\n", style.strong("How to free quota")));
        for advice in &namespace.advice {
            text.push_str(&format!("  {advice}\n"));
        }
    }
    text
}

fn breakdown(namespace: &Namespace, style: Style) -> String {
    let parts = &namespace.parts;
    let mut text = format!("\n{}\n", style.strong("Usage breakdown"));
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    for (label, value) in [
        (
            "attributed: data of existing Snapshots and Backups",
            bytes(parts.attributed),
        ),
        (
            "retained: data that no Snapshot or Backup manages",
            bytes(parts.retained),
        ),
        ("  of which pending deletion", bytes(parts.pending_purge)),
        (
            "inherited from deleted namespaces (included above)",
            bytes(parts.stranded),
        ),
        (
            "child tenants that share the limit (included above)",
            bytes(parts.children),
        ),
        ("backups of unknown size", parts.unreported.to_string()),
        (
            "running backups (not included in usage)",
            parts.in_flight.to_string(),
        ),
        (
            "unaccounted: data of unclear ownership (not charged)",
            parts.unaccounted.map_or_else(|| "not measured".to_owned(), bytes),
        ),
        ("written off (not charged)", bytes(parts.written_off)),
    ] {
        table.add_row([format!("  {label}"), value]);
    }

    align_amounts(&mut table);
    text.push_str(&format!("{}\n", table.trim_fmt()));

    if !namespace.largest.is_empty() {
        text.push_str(&format!(
            "\n{}\n{}",
            style.strong("Largest artifacts"),
            largest(&namespace.largest)
        ));
    }
    text
}

fn size(item: &Item) -> String {
    item.bytes.map_or_else(|| "unknown".to_owned(), bytes)
}

/// A table of artifacts with their size, state and location.
pub fn largest(items: &[Item]) -> String {
    let mut table = new_table(&[
        "ARTIFACT",
        "BACKUP",
        "NAMESPACE",
        "SIZE",
        "STATE",
        "REASON",
        "APPLICATION",
        "WHERE",
    ]);

    for item in items {
        table.add_row([
            item.name.clone(),
            cell(item.backup.as_ref()),
            item.namespace.clone(),
            size(item),
            item.state.to_owned(),
            item.reason.to_owned(),
            // Bucket keys can contain control characters.
            item.application.escape_debug().to_string(),
            item.location.as_deref().unwrap_or("-").escape_debug().to_string(),
        ]);
    }

    if let Some(sizes) = table.column_mut(3) {
        sizes.set_cell_alignment(CellAlignment::Right);
    }
    format!("{}\n", table.trim_fmt())
}

fn stores(stores: &[Store], now: Timestamp, style: Style) -> String {
    if stores.is_empty() {
        return String::new();
    }

    let mut table = new_table(&["STORE", "LISTED", "UNACCOUNTED", "LAST ERROR"]);
    for store in stores {
        table.add_row([
            store.name.clone(),
            store
                .listed_at
                .map_or_else(|| "never".to_owned(), |at| ago(at, now)),
            bytes(store.unaccounted),
            store.last_error.clone().unwrap_or_else(|| "-".to_owned()),
        ]);
    }
    format!("\n{}\n{}\n", style.strong("BackupStores"), fitted(table))
}
