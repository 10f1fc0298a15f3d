//! Writes to the standard streams, in the formats of `-o` and with kubectl-style tables.

#[cfg(not(test))]
use std::io::stdout;
use std::io::{ErrorKind, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use comfy_table::{Table, presets};
use console::{AnsiCodeIterator, Term};
use serde::Serialize;
use serde_json::{Value, json};

use crate::client::text::{is_control, printable};
use crate::terminal::{spinner, transcript, wrap};
#[cfg(test)]
use crate::testing::terminal::stdout;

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
    /// Only for the commands that print Kubernetes objects, which use [`Self::parser_with_name`].
    #[value(skip)]
    Name,
}

impl Output {
    pub fn parser_with_name() -> impl TypedValueParser<Value = Self> {
        PossibleValuesParser::new(["table", "wide", "json", "yaml", "name"])
            .map(|text| clap::ValueEnum::from_str(&text, false).unwrap_or(Self::Name))
    }

    /// Whether the format is for programs, so that standard output gets nothing else.
    pub fn is_structured(self) -> bool {
        matches!(self, Self::Json | Self::Yaml | Self::Name)
    }

    /// Formats `value` as YAML or names if that was requested, and otherwise as JSON.
    pub fn serialize(self, value: &impl Serialize) -> Result<String> {
        if self == Self::Name {
            let value = serde_json::to_value(value)?;
            let objects = value["items"]
                .as_array()
                .map_or(std::slice::from_ref(&value), Vec::as_slice);
            return Ok(objects.iter().filter_map(name_of).collect());
        }
        if self == Self::Yaml {
            return serde_saphyr::to_string(value).context("cannot format the output as YAML");
        }
        let text = serde_json::to_string_pretty(value).context("cannot format the output as JSON")?;
        Ok(format!("{text}\n"))
    }
}

/// The line of `kubectl get -o name`. It has the group, because other operators also have `snapshots` and `restores`.
pub fn name_line(kind: &str, group: &str, name: &str) -> String {
    let resource = format!("{}.{group}", kind.to_lowercase());
    format!("{}/{name}\n", resource.trim_end_matches('.'))
}

fn name_of(object: &Value) -> Option<String> {
    let (group, _) = object["apiVersion"].as_str()?.split_once('/').unwrap_or_default();
    Some(name_line(
        object["kind"].as_str()?,
        group,
        object["metadata"]["name"].as_str()?,
    ))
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

    /// Hides the column unless `condition` holds. Scripts count columns, so it must not depend on the rows.
    pub fn shown_if(mut self, condition: bool) -> Self {
        self.is_shown &= condition;
        self
    }
}

/// The flags of a command that prints a table.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Format {
    /// Output format.
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: Output,
    /// Print only the rows of the main table.
    #[arg(long)]
    pub no_headers: bool,
}

impl From<Output> for Format {
    fn from(output: Output) -> Self {
        Self {
            output,
            no_headers: false,
        }
    }
}

impl Format {
    pub fn is_wide(self) -> bool {
        self.output == Output::Wide
    }

    /// Formats a table. Each row has a cell for every column, including the hidden ones.
    pub fn table<const N: usize>(
        self,
        columns: [Column; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> String {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);

        let headings = (!self.no_headers).then(|| columns.map(|column| column.heading.to_owned()));
        for row in headings.into_iter().chain(rows) {
            let shown = row.iter().zip(columns).filter(|(_, column)| column.is_shown);
            table.add_row(shown.map(|(cell, _)| printable(cell)).collect::<Vec<_>>());
        }

        for column in table.column_iter_mut() {
            column.set_padding((0, COLUMN_GAP));
        }
        table
            .lines()
            .map(|line| format!("{}\n", line.trim_end()))
            .collect()
    }
}

/// Formats a table with its headings.
pub fn table<const N: usize>(columns: [Column; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    Format::from(Output::Table).table(columns, rows)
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
