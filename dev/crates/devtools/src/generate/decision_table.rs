//! Derives the documentation's snapshot deletion decision tables from the real decision code.
//!
//! Each table calls [`holdfast_core::deletion::wave()`] for every combination of its columns and merges rows
//! with equal outcomes. Inputs without a column keep their baseline: one external deletion of a manual
//! Snapshot.

mod columns;
#[cfg(test)]
mod page_tests;
mod scenario;

use holdfast_core::deletion::{Rule, Verdict};
use scenario::Scenario;

/// The decision table for a range of rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// Section heading.
    pub title: &'static str,
    /// Column names, omitting columns that affect no row.
    pub columns: Vec<&'static str>,
    /// Rows, ordered by rule.
    pub rows: Vec<Row>,
    /// Number of input combinations evaluated.
    pub combinations: usize,
}

/// A set of inputs with the same outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The matching values per column; `None` matches any value.
    pub cells: Vec<Option<Vec<&'static str>>>,
    pub outcome: Outcome,
}

/// The result of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// A rule of this table decides.
    Decided(Verdict, Rule),
    /// Evaluation continues with this rule.
    Continues(u8),
}

impl Outcome {
    fn number(self) -> u8 {
        match self {
            Self::Decided(_, rule) => rule.number(),
            Self::Continues(number) => number,
        }
    }
}

/// An input and its possible values.
struct Column {
    name: &'static str,
    values: &'static [Value],
}

/// A label and the function that applies the value.
type Value = (&'static str, fn(&mut Scenario));

/// Definition of one table.
struct Part {
    title: &'static str,
    columns: &'static [&'static Column],
    /// First rule that belongs to the next table; 10 for the last table.
    until: u8,
}

/// Builds all tables in rule order.
#[must_use]
pub fn tables() -> Vec<Table> {
    columns::PARTS.iter().map(build).collect()
}

/// Lists the situations that delay an allowed deletion, each with its reason.
#[must_use]
pub fn obstacles() -> Vec<(&'static str, &'static str)> {
    columns::OBSTACLES
        .iter()
        .map(|(labels, apply)| {
            let mut scenario = Scenario::plain();
            apply(&mut scenario);
            let plan = scenario.decide();
            let reason = scenario
                .member()
                .and_then(|member| plan.decision(&member.uid))
                .map_or("", |decision| decision.reason().as_str());
            (*labels, reason)
        })
        .collect()
}

/// A row with value indexes in place of labels.
type Raw = (Vec<Vec<usize>>, Outcome);

fn build(part: &Part) -> Table {
    let mut raw = expand(part, 0, &Scenario::plain());
    merge(&mut raw);
    raw.sort_by_key(|(_, outcome)| outcome.number());
    let any = |column: usize, cell: &[usize]| cell.len() == part.columns[column].values.len();
    let evidence: Vec<usize> = (0..part.columns.len())
        .filter(|column| raw.iter().any(|(cells, _)| !any(*column, &cells[*column])))
        .collect();
    let labels = |column: usize, cell: &[usize]| -> Option<Vec<&'static str>> {
        let label = |value: &usize| part.columns[column].values[*value].0;
        (!any(column, cell)).then(|| cell.iter().map(label).collect())
    };
    Table {
        title: part.title,
        columns: evidence.iter().map(|column| part.columns[*column].name).collect(),
        rows: raw
            .iter()
            .map(|(cells, outcome)| Row {
                cells: evidence
                    .iter()
                    .map(|column| labels(*column, &cells[*column]))
                    .collect(),
                outcome: *outcome,
            })
            .collect(),
        combinations: part.columns.iter().map(|column| column.values.len()).product(),
    }
}

/// Builds the rows for the columns from `depth` on, grouping values that produce the same rows.
fn expand(part: &Part, depth: usize, scenario: &Scenario) -> Vec<Raw> {
    let Some(column) = part.columns.get(depth) else {
        return vec![(Vec::new(), outcome(part, scenario))];
    };
    let mut groups: Vec<(Vec<usize>, Vec<Raw>)> = Vec::new();
    for (value, (_, apply)) in column.values.iter().enumerate() {
        let mut scenario = scenario.clone();
        apply(&mut scenario);
        let rows = expand(part, depth + 1, &scenario);
        match groups.iter_mut().find(|(_, known)| *known == rows) {
            Some((values, _)) => values.push(value),
            None => groups.push((vec![value], rows)),
        }
    }
    groups
        .into_iter()
        .flat_map(|(values, rows)| {
            rows.into_iter().map(move |(mut cells, outcome)| {
                cells.insert(0, values.clone());
                (cells, outcome)
            })
        })
        .collect()
}

fn outcome(part: &Part, scenario: &Scenario) -> Outcome {
    let plan = scenario.decide();
    let decided = scenario
        .member()
        .and_then(|member| plan.decision(&member.uid))
        .map(|decision| (decision.verdict, decision.rule));
    match decided {
        Some((verdict, rule)) => {
            // A prune allowed by rule 5 is still subject to rule 8 and, if latched, the breaker
            // (`docs/design/deletion.md#deletion-rules`).
            let passed = rule == Rule::PruneAnnotation && verdict.deletes();
            if rule.number() >= part.until || (passed && part.until < 10) {
                Outcome::Continues(part.until)
            } else {
                Outcome::Decided(verdict, rule)
            }
        }
        None => Outcome::Continues(part.until),
    }
}

/// Repeatedly merges rows that have the same outcome and differ in one column.
fn merge(rows: &mut Vec<Raw>) {
    while let Some((first, second, column)) = mergeable(rows) {
        let (cells, _) = rows.remove(second);
        if let (Some((kept, _)), Some(more)) = (rows.get_mut(first), cells.get(column)) {
            kept[column].extend(more);
            kept[column].sort_unstable();
        }
    }
}

fn mergeable(rows: &[Raw]) -> Option<(usize, usize, usize)> {
    for (second, (other, other_outcome)) in rows.iter().enumerate() {
        for (first, (cells, outcome)) in rows.iter().enumerate().take(second) {
            if outcome != other_outcome {
                continue;
            }
            let mut differ = (0..cells.len()).filter(|column| cells[*column] != other[*column]);
            if let (Some(column), None) = (differ.next(), differ.next()) {
                return Some((first, second, column));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Number of combinations that a row covers.
    fn covered_by(row: &Row, sizes: &[usize]) -> usize {
        row.cells
            .iter()
            .zip(sizes)
            .map(|(cell, size)| cell.as_ref().map_or(*size, Vec::len))
            .product()
    }

    #[test]
    fn each_combination_is_in_exactly_one_row() {
        for (part, table) in columns::PARTS.iter().zip(tables()) {
            let sizes: Vec<usize> = table
                .columns
                .iter()
                .filter_map(|name| part.columns.iter().find(|column| column.name == *name))
                .map(|column| column.values.len())
                .collect();
            let all: usize = sizes.iter().product();
            let covered: usize = table.rows.iter().map(|row| covered_by(row, &sizes)).sum();
            assert_eq!(covered, all, "{}", table.title);
            for (at, row) in table.rows.iter().enumerate() {
                for other in &table.rows[..at] {
                    let apart = row.cells.iter().zip(&other.cells).any(|(cell, other)| {
                        matches!((cell, other), (Some(cell), Some(other)) if cell.iter().all(|v| !other.contains(v)))
                    });
                    assert!(apart, "{}: {row:?} and {other:?}", table.title);
                }
            }
        }
    }

    #[test]
    fn tables_cover_every_rule_in_at_most_40_rows() {
        let tables = tables();
        for rule in 0..=9 {
            assert!(
                tables.iter().flat_map(|table| &table.rows).any(
                    |row| matches!(row.outcome, Outcome::Decided(_, decided) if decided.number() == rule)
                ),
                "rule {rule}"
            );
        }
        for table in &tables {
            println!(
                "{}: {} rows of {}",
                table.title,
                table.rows.len(),
                table.combinations
            );
            assert!(table.rows.len() <= 40, "{}: {}", table.title, table.rows.len());
        }
    }

    #[test]
    fn every_obstacle_makes_a_deletion_wait() {
        for (fact, reason) in obstacles() {
            assert!(
                !reason.is_empty() && reason != "BelowThreshold",
                "{fact}: {reason}"
            );
        }
        let mut scenario = Scenario::plain();
        assert!(scenario.decide().submit.is_some(), "the baseline submits a batch");
        scenario.change(|member| member.skip = true);
        assert!(scenario.decide().submit.is_none());
    }
}
