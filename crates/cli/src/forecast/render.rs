//! Formats the result of `forecast delete` as a table.

use comfy_table::{CellAlignment, Table, presets};

use super::{Forecast, Outcome};
use crate::forecast::summary::{RepositoryForecast, Row};
use crate::style::{Style, bytes};

/// Formats the forecast for a terminal.
pub fn table(forecast: &Forecast, style: Style) -> String {
    let totals: Vec<String> = Outcome::ALL
        .iter()
        .map(|outcome| {
            (
                outcome,
                forecast.totals.get(outcome.word()).copied().unwrap_or_default(),
            )
        })
        .filter(|(_, count)| *count > 0)
        .map(|(outcome, count)| paint(style, *outcome, &format!("{count} {}", outcome_label(*outcome))))
        .collect();
    let mut text = format!(
        "If {} were deleted now, {}\n",
        style.strong(&forecast.delete),
        match forecast.snapshots {
            0 => "no Snapshot would be deleted with it.".to_owned(),
            count => format!(
                "{count} Snapshot{} would be deleted with it: {}.",
                if count == 1 { "" } else { "s" },
                if totals.is_empty() {
                    "none has the Holdfast finalizer".to_owned()
                } else {
                    totals.join(", ")
                }
            ),
        }
    );
    for part in &forecast.repositories {
        text.push_str(&repository_section(part, style));
    }
    for note in &forecast.notes {
        text.push_str(&format!("\n{} {note}\n", style.waits("note:")));
    }
    text.push_str("\nNothing was changed.\n");
    text
}

fn outcome_label(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Deleted => "with data deleted",
        Outcome::Binned => "moved to the recycle bin",
        Outcome::Held => "held",
        Outcome::Kept => "with data kept",
        Outcome::Waits => "waiting",
        Outcome::Unknown => "unknown",
    }
}

fn paint(style: Style, outcome: Outcome, text: &str) -> String {
    match outcome {
        Outcome::Deleted => style.bad(text),
        Outcome::Binned | Outcome::Held | Outcome::Waits | Outcome::Unknown => style.waits(text),
        Outcome::Kept => style.good(text),
    }
}

fn repository_section(part: &RepositoryForecast, style: Style) -> String {
    let title = part
        .repository
        .clone()
        .unwrap_or_else(|| "unknown repository".to_owned());
    let at_least = if part.at_least { "at least " } else { "" };
    let counted = match part.threshold {
        None => String::new(),
        Some(0) => ": threshold 0, mass-deletion protection is disabled".to_owned(),
        Some(threshold) => format!(
            ": threshold {threshold}, {at_least}{} pending deletions would count",
            part.pending
        ),
    };
    let mut text = format!("\n{}{counted}\n", style.strong(&title));
    if !part.asked.is_empty() {
        text.push_str(&rows(&part.asked));
    }
    if !part.already.is_empty() {
        text.push_str("already terminating:\n");
        text.push_str(&rows(&part.already));
    }
    for row in part.asked.iter().chain(&part.already) {
        text.push_str(&format!(
            "  {}: {}\n",
            paint(style, row.outcome, row.reason),
            row.message
        ));
    }
    if let Some(approve) = &part.to_approve {
        text.push_str(&format!("  {approve}\n"));
    }
    text
}

fn rows(rows: &[Row]) -> String {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_header(["OUTCOME", "SNAPSHOTS", "SIZE", "REASON"]);
    for row in rows {
        let size = match row.unknown_size {
            0 => bytes(row.bytes),
            unknown if unknown == row.count => "?".to_owned(),
            unknown => format!("{} + {unknown} unknown", bytes(row.bytes)),
        };
        table.add_row([
            row.outcome.word().to_owned(),
            row.count.to_string(),
            size,
            row.reason.to_owned(),
        ]);
    }
    for column in table.column_iter_mut().skip(1).take(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    format!("{}\n", table.trim_fmt())
}
