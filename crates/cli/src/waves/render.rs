//! Formats the list of held mass deletions as a table.

use comfy_table::{CellAlignment, Table, presets};
use holdfast_api::names;
use jiff::Timestamp;

use super::{Held, Wave, WaveList, without_commands};
use crate::kinds::kubectl_argument;
use crate::style::{Style, ago, bytes};

/// Maximum number of namespaces per table row.
const MAX_NAMESPACES: usize = 4;

/// Formats the waves for a terminal.
pub fn table(found: &WaveList, namespace: Option<&str>, now: Timestamp, style: Style) -> String {
    let mut text = String::new();
    if found.waves.is_empty() {
        let scope = namespace.map_or_else(
            || "in any namespace".to_owned(),
            |namespace| format!("in namespace {namespace} (use -A for all namespaces)"),
        );
        text.push_str(&format!("{} {scope}.\n", style.good("No deletion is held")));
    } else {
        text.push_str(&rows(&found.waves, now));
        for wave in &found.waves {
            text.push_str(&details(wave, style));
        }
        text.push_str(&format!(
            "\nTo remove a single Snapshot but keep its data:\n    {}\n",
            style.strong(&format!(
                "kubectl -n NAMESPACE annotate {} {}=\"\"",
                kubectl_argument("Snapshot", names::GROUP, "NAME", None),
                names::SKIP_SNAPSHOT_CLEANUP
            ))
        ));
    }
    for note in &found.notes {
        text.push_str(&format!("\n{} {note}\n", style.waits("note:")));
    }
    text
}

fn rows(waves: &[Wave], now: Timestamp) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header([
        "REPOSITORY",
        "HELD",
        "THRESHOLD",
        "SIZE",
        "SINCE",
        "NAMESPACES",
    ]);
    for wave in waves {
        let (count, size, namespaces) = match &wave.held {
            Some(held) => (held.count.to_string(), bytes(held.bytes), namespaces(held)),
            None => ("?".to_owned(), "?".to_owned(), "?".to_owned()),
        };
        table.add_row([
            wave.title(),
            count,
            wave.threshold.to_string(),
            size,
            ago(wave.since, now),
            namespaces,
        ]);
    }
    for column in table.column_iter_mut().skip(1).take(3) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    format!("{}\n", table.trim_fmt())
}

/// Lists namespaces by descending count.
fn namespaces(held: &Held) -> String {
    let mut list: Vec<(&String, &u64)> = held.namespaces.iter().collect();
    list.sort_by(|a, b| b.1.cmp(a.1).then(a.0.cmp(b.0)));
    let mut shown: Vec<String> = list
        .iter()
        .take(MAX_NAMESPACES)
        .map(|(namespace, count)| format!("{namespace} ({count})"))
        .collect();
    if list.len() > MAX_NAMESPACES {
        shown.push(format!("{} more", list.len() - MAX_NAMESPACES));
    }
    shown.join(", ")
}

fn details(wave: &Wave, style: Style) -> String {
    let title = style.bad(&wave.title());
    match &wave.command {
        Some(command) => format!(
            "\n{title}\n  {}\n  To approve the deletions and delete the data, run:\n    {}\n  which \
             is equivalent to:\n    {}\n  To remove the Snapshots but keep their data, run:\n    {}\n",
            without_commands(&wave.message),
            style.strong(&format!("kubectl holdfast approve {}", wave.object())),
            style.strong(command),
            style.strong(&format!("kubectl holdfast reject {}", wave.object()))
        ),
        None => format!("\n{title}\n  {}\n", wave.message),
    }
}
