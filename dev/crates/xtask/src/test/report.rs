//! Collects the results of all test stages and renders the summary.
//!
//! A test counts as skipped only if no stage ran it. The summary groups skipped tests by reason;
//! `target/test/results.tsv` lists every test with its duration.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use comfy_table::{CellAlignment, Table, presets};
use serde::{Deserialize, Serialize};

use crate::progress::seconds;

/// Limits the summary to one screen. Each stage prints all its failures when it finishes.
const MAX_FAILURES_SHOWN: usize = 10;

/// How a test ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// The test ran and passed.
    Passed,
    /// The test failed for this reason.
    Failed(String),
    /// The test did not run for this reason.
    Skipped(String),
}

/// The result of one test or check.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TestResult {
    /// Identifies the test across stages.
    pub name: String,
    /// How the test ended.
    pub status: Status,
    /// Wall-clock time; 0 for checks, which are timed only as a stage.
    pub seconds: f64,
}

/// The results of one stage.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Outcome(pub Vec<TestResult>);

impl Outcome {
    /// The outcome of a stage that consists of a single check.
    pub fn of(name: &str, result: anyhow::Result<()>) -> Self {
        let mut outcome = Self::default();
        outcome.check(name, result);
        outcome
    }

    /// The outcome of a stage that did not run.
    pub fn skip(stage: &str, reason: impl Into<String>) -> Self {
        Self(vec![TestResult {
            name: stage.to_owned(),
            status: Status::Skipped(reason.into()),
            seconds: 0.0,
        }])
    }

    /// Records the result of a check.
    pub fn check(&mut self, name: &str, result: anyhow::Result<()>) {
        let status = result.map_or_else(|error| Status::Failed(format!("{error:#}")), |()| Status::Passed);
        self.0.push(TestResult {
            name: name.to_owned(),
            status,
            seconds: 0.0,
        });
    }

    /// Number of tests that passed.
    pub fn passed(&self) -> usize {
        self.0.iter().filter(|test| test.status == Status::Passed).count()
    }

    /// Name and reason of each failure.
    pub fn failures(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter_map(|test| match &test.status {
            Status::Failed(reason) => Some(format!("{}: {reason}", test.name)),
            Status::Passed | Status::Skipped(_) => None,
        })
    }

    fn label(&self) -> &'static str {
        match (self.failures().count(), self.passed()) {
            (0, 0) => "skipped",
            (0, _) => "ok",
            _ => "FAILED",
        }
    }
}

/// The finished stages.
#[derive(Debug, Default)]
pub struct Report {
    stages: Vec<(&'static str, Outcome, Duration)>,
}

impl Report {
    /// Records a finished stage and returns its progress message.
    pub fn add(&mut self, stage: &'static str, outcome: Outcome, time: Duration) -> String {
        let mut text = format!(
            "{}: {stage} ({} passed, {})",
            outcome.label(),
            outcome.passed(),
            seconds(time)
        );
        text.extend(outcome.failures().map(|failure| format!("\n  {failure}")));
        self.stages.push((stage, outcome, time));
        text
    }

    /// Whether something ran and nothing failed.
    pub fn succeeded(&self) -> bool {
        self.tests().any(|(_, test)| test.status == Status::Passed)
            && !self
                .tests()
                .any(|(_, test)| matches!(test.status, Status::Failed(_)))
    }

    /// Whether the stage `name` ran without failures.
    pub fn passed(&self, name: &str) -> bool {
        self.stages
            .iter()
            .any(|(stage, outcome, _)| *stage == name && outcome.label() == "ok")
    }

    fn tests(&self) -> impl Iterator<Item = (&str, &TestResult)> {
        self.stages
            .iter()
            .flat_map(|(stage, outcome, _)| outcome.0.iter().map(|test| (*stage, test)))
    }

    /// The tests that no stage ran, grouped by the last reason given.
    fn skipped(&self) -> BTreeMap<&str, Vec<&str>> {
        let mut ran = BTreeSet::new();
        let mut reasons = BTreeMap::new();
        for (_, test) in self.tests() {
            if let Status::Skipped(reason) = &test.status {
                reasons.insert(&test.name, reason);
            } else {
                ran.insert(&test.name);
            }
        }
        let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (name, reason) in reasons.into_iter().filter(|(name, _)| !ran.contains(name)) {
            groups.entry(reason).or_default().push(name);
        }
        groups
    }

    /// Every result as tab-separated values, slowest first.
    pub fn to_tsv(&self) -> String {
        let mut tests: Vec<_> = self.tests().collect();
        tests.sort_by(|(_, a), (_, b)| b.seconds.total_cmp(&a.seconds));
        let mut text = "seconds\tstage\ttest\tresult\n".to_owned();
        text.extend(tests.iter().map(|(stage, test)| {
            format!("{:.2}\t{stage}\t{}\t{:?}\n", test.seconds, test.name, test.status)
        }));
        text
    }

    /// Renders the summary, which ends with `N passed, N failed, N skipped`.
    pub fn render(&self, total: Duration) -> String {
        let mut table = Table::new();
        table
            .load_style(presets::NOTHING)
            .set_header(["stage", "result", "passed", "failed", "time"]);
        let mut passed = 0;
        let mut skipped = 0;
        let mut failures = Vec::new();
        for (stage, outcome, time) in &self.stages {
            table.add_row([
                *stage,
                outcome.label(),
                &outcome.passed().to_string(),
                &outcome.failures().count().to_string(),
                &seconds(*time),
            ]);
            passed += outcome.passed();
            failures.extend(
                outcome
                    .failures()
                    .map(|failure| format!("FAILED in {stage}: {failure}")),
            );
        }
        for column in table.column_iter_mut().skip(2) {
            column.set_cell_alignment(CellAlignment::Right);
        }
        let mut lines = vec![table.trim_fmt(), String::new()];
        for (reason, names) in self.skipped() {
            skipped += names.len();
            lines.push(truncate(
                &format!("{} skipped: {reason}: {}", names.len(), names.join(", ")),
                140,
            ));
        }
        lines.extend(
            failures
                .iter()
                .take(MAX_FAILURES_SHOWN)
                .map(|failure| truncate(failure, 300)),
        );
        lines.push(format!(
            "Total: {} (stages overlap). Every result and duration: target/test/results.tsv",
            seconds(total)
        ));
        lines.push(format!(
            "{passed} passed, {} failed, {skipped} skipped\n",
            failures.len()
        ));
        lines.join("\n")
    }
}

/// Shortens `text` to a single line of at most `limit` characters.
fn truncate(text: &str, limit: usize) -> String {
    let line: String = text.chars().take_while(|c| *c != '\n').take(limit).collect();
    if line == text { line } else { line + "…" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_counts_a_skip_only_if_no_stage_ran_the_test() {
        let mut report = Report::default();
        let mut unit = Outcome::skip("restore", "no cluster");
        unit.check("lint", Err(anyhow::anyhow!("line 3 is wrong")));
        report.add("unit", unit, Duration::ZERO);
        report.add("e2e", Outcome::of("restore", Ok(())), Duration::ZERO);
        for stage in ["a", "b"] {
            report.add(stage, Outcome::skip("pin", "no kopia"), Duration::ZERO);
        }
        let text = report.render(Duration::ZERO);
        assert_eq!(text.lines().last(), Some("1 passed, 1 failed, 1 skipped"));
        assert!(text.contains("1 skipped: no kopia: pin"), "{text}");
        assert!(text.contains("FAILED in unit: lint: line 3 is wrong"), "{text}");
        assert!(!report.succeeded());
        assert!(report.passed("e2e") && !report.passed("unit") && !report.passed("a"));
    }

    #[test]
    fn empty_run_fails() {
        let mut report = Report::default();
        assert!(!report.succeeded());
        report.add("all", Outcome::skip("all", "requested"), Duration::ZERO);
        assert!(!report.succeeded());
    }
}
