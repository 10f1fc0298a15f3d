//! Writes to the standard streams, in the formats of `-o` and with kubectl-style tables.

#[cfg(not(test))]
use std::io::stdout;
use std::io::{ErrorKind, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result};
use comfy_table::{Table, presets};
use console::{AnsiCodeIterator, Term};
use serde::Serialize;
use serde_json::{Value, json};

use crate::client::text::{is_control, printable};
use crate::terminal::{spinner, transcript, wrap};
#[cfg(test)]
use crate::testing::terminal::{stdout, terminal_width};

/// Maximum width of a table without `-o wide`, unless the terminal is wider.
const WIDTH: usize = 100;
/// The spaces between two columns, as in kubectl.
const COLUMN_GAP: u16 = 3;

static IS_STRUCTURED: AtomicBool = AtomicBool::new(false);

/// Output format. `wide` adds columns where a command has more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    Table,
    Wide,
    Json,
    Yaml,
}

impl Output {
    /// Whether the format is JSON or YAML.
    pub fn is_structured(self) -> bool {
        matches!(self, Self::Json | Self::Yaml)
    }

    /// Formats `value` as YAML if that was requested, and otherwise as JSON.
    pub fn serialize(self, value: &impl Serialize) -> Result<String> {
        if self == Self::Yaml {
            return serde_saphyr::to_string(value).context("cannot format the output as YAML");
        }
        let text = serde_json::to_string_pretty(value).context("cannot format the output as JSON")?;
        Ok(format!("{text}\n"))
    }
}

/// Wraps objects in a Kubernetes List.
pub fn list(items: &[impl Serialize]) -> Value {
    json!({ "apiVersion": "v1", "kind": "List", "items": items })
}

/// A column of a [`table`].
#[derive(Debug, Clone, Copy)]
pub struct Column {
    heading: &'static str,
    is_shown: bool,
}

impl Column {
    pub fn new(heading: &'static str) -> Self {
        Self {
            heading,
            is_shown: true,
        }
    }

    /// Hides the column unless `condition` holds. A hidden column stays hidden.
    pub fn shown_if(mut self, condition: bool) -> Self {
        self.is_shown &= condition;
        self
    }
}

/// Formats a table. Each row has a cell for every column, including the hidden ones.
pub fn table<const N: usize>(columns: [Column; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);

    let headings = columns.map(|column| column.heading.to_owned());
    for row in std::iter::once(headings).chain(rows) {
        let shown = row.iter().zip(columns).filter(|(_, column)| column.is_shown);
        table.add_row(shown.map(|(cell, _)| printable(cell)).collect::<Vec<_>>());
    }

    for column in table.column_iter_mut() {
        column.set_padding((0, COLUMN_GAP));
    }
    format!("{}\n", table.trim_fmt())
}

/// Formats a [`table`]. Unless `wide` is set, hides the `optional` columns, in their order, until it [`fits`].
pub fn fitted_table<const N: usize>(
    mut columns: [Column; N],
    optional: &[&str],
    wide: bool,
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = rows.into_iter().collect();
    let mut text = table(columns, rows.clone());

    for hidden in optional {
        if wide || fits(&text) {
            break;
        }
        columns = columns.map(|column| column.shown_if(column.heading != *hidden));
        text = table(columns, rows.clone());
    }
    text
}

/// Whether no line of a table exceeds both [`WIDTH`] and the terminal's width.
pub fn fits(table: &str) -> bool {
    let width = terminal_width().max(WIDTH);
    table.lines().all(|line| line.chars().count() <= width)
}

/// 0 unless standard output is a terminal.
#[cfg(not(test))]
fn terminal_width() -> usize {
    Term::stdout().size_checked().map_or(0, |(_, width)| width.into())
}

/// A table cell for a value that may be unknown.
pub fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Declares that standard output gets JSON or YAML, which [`print`] must not wrap.
pub fn set_structured() {
    IS_STRUCTURED.store(true, Ordering::Relaxed);
}

/// Writes to standard error. A terminal gets wrapped prose.
pub fn print_stderr(text: &str) {
    print_stderr_verbatim(&wrap::for_stream(text, &Term::stderr()));
}

/// Like [`print_stderr`], but keeps the lines as they are.
pub fn print_stderr_verbatim(text: &str) {
    spinner::clear();
    eprint!("{}", defused(text));
}

/// Leaves only line breaks, tabs and colors of the control characters, so that no text from a cluster can control the
/// terminal, whichever command prints it.
fn defused(text: &str) -> String {
    let parts = AnsiCodeIterator::new(text).map(|(part, is_code)| {
        // The code 8 hides text.
        let is_color = is_code && part.ends_with('m') && !part.contains('8');
        part.replace(
            |c| is_control(c) && !is_color && c != '\n' && c != '\t',
            "\u{fffd}",
        )
    });
    parts.collect()
}

/// Formats a line for [`print_stderr`].
macro_rules! note {
    ($($argument:tt)*) => {
        $crate::terminal::output::print_stderr(&(format!($($argument)*) + "\n"))
    };
}
pub(crate) use note;

/// Writes to standard output and to the current transcript. A terminal gets wrapped prose.
pub fn print(text: &str) -> Result<()> {
    transcript::record(text.trim_end().to_owned());
    if IS_STRUCTURED.load(Ordering::Relaxed) {
        return print_verbatim(text);
    }
    print_verbatim(&wrap::for_stream(text, &Term::stdout()))
}

/// Writes a log or a script to standard output, and keeps its lines as they are.
pub fn print_verbatim(text: &str) -> Result<()> {
    spinner::clear();
    let text = if IS_STRUCTURED.load(Ordering::Relaxed) {
        text
    } else {
        &defused(text)
    };
    match stdout().write_all(text.as_bytes()) {
        // A closed pipe, as with `head`, is not an error.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        other => other.context("cannot write to stdout"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_colors_reach_the_terminal() {
        let text = "\x1b[1;31mred\x1b[0m\n\x1b[2J\x1b[8m\x1b]0;title\x07\r\u{202e}";
        assert_eq!(defused(text), "\x1b[1;31mred\x1b[0m\n�[2J�[8m�]0;title���");
    }

    #[test]
    fn table_hides_columns_and_escape_sequences() {
        let columns = [
            Column::new("A"),
            Column::new("B").shown_if(false),
            Column::new("C"),
        ];
        let row = ["one", "two", "x\x1b[2J\ny"].map(str::to_owned);
        assert_eq!(table(columns, [row]), "A     C\none   x [2J y\n");
    }
}
