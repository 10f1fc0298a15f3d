//! Collects the results of all test stages and renders the summary.
//!
//! The summary groups skipped tests by reason;
//! `target/test/results.tsv` lists every test with its duration.

use std::collections::BTreeMap;
use std::time::Duration;

use comfy_table::{CellAlignment, Table, presets};

use super::stages::Stage;
use crate::progress::seconds;

/// Limits the summary to one screen. Each stage prints all its failures when it finishes.
const MAX_FAILURES_SHOWN: usize = 10;

/// How a test ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    Passed,
    /// The test failed for this reason.
    Failed(String),
    /// The test did not run for this reason.
    Skipped(String),
}

/// The result of one test or check.
#[derive(Debug, Clone, PartialEq)]
pub struct TestResult {
    pub name: String,
    pub status: Status,
    /// Wall-clock time; 0 for checks, which are timed only as a stage.
    pub seconds: f64,
}

/// The results of one stage.
#[derive(Debug, Default)]
pub struct Outcome(pub Vec<TestResult>);

impl Outcome {
    /// The outcome of a stage that consists of a single check.
    pub fn of(name: &str, result: anyhow::Result<()>) -> Self {
        let mut outcome = Self::default();
        outcome.check(name, result);
        outcome
    }

    /// The outcome of a stage, test or check that did not run.
    pub fn skip(name: &str, reason: impl Into<String>) -> Self {
        Self(vec![TestResult {
            name: name.to_owned(),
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

    pub fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Adds an engine or a Kubernetes version to the name of each result.
    pub fn on(mut self, variant: &str) -> Self {
        for test in &mut self.0 {
            test.name += &format!(" on {variant}");
        }
        self
    }

    /// The progress message of a finished stage.
    pub fn describe(&self, stage: Stage, time: Duration) -> String {
        let mut text = format!(
            "{}: {stage} ({} passed, {})",
            self.label(),
            self.passed(),
            seconds(time)
        );
        text.extend(self.failures().map(|failure| format!("\n  {failure}")));
        text
    }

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
    stages: BTreeMap<Stage, (Outcome, Duration)>,
}

impl Report {
    /// Adds results and time to a stage.
    pub fn add(&mut self, stage: Stage, outcome: Outcome, time: Duration) {
        let (results, total) = self.stages.entry(stage).or_default();
        results.extend(outcome);
        *total += time;
    }

    /// Whether something ran and nothing failed.
    pub fn succeeded(&self) -> bool {
        // The build alone does not count if a mistyped filter left the other stages empty.
        let counts = |stage| stage != Stage::Build || self.stages.len() == 1;
        self.tests()
            .any(|(stage, test)| counts(stage) && test.status == Status::Passed)
            && !self
                .tests()
                .any(|(_, test)| matches!(test.status, Status::Failed(_)))
    }

    fn tests(&self) -> impl Iterator<Item = (Stage, &TestResult)> {
        self.stages
            .iter()
            .flat_map(|(stage, (outcome, _))| outcome.0.iter().map(|test| (*stage, test)))
    }

    /// The names of the skipped tests by reason.
    fn skipped(&self) -> BTreeMap<&str, Vec<&str>> {
        let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (_, test) in self.tests() {
            if let Status::Skipped(reason) = &test.status {
                groups.entry(reason).or_default().push(&test.name);
            }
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
    pub fn render(&self, total: Duration, warning: Option<&str>) -> String {
        let mut table = Table::new();
        table
            .load_style(presets::NOTHING)
            .set_header(["stage", "result", "passed", "failed", "time"]);
        let mut passed = 0;
        let mut skipped = 0;
        let mut failures = Vec::new();
        for (stage, (outcome, time)) in &self.stages {
            table.add_row([
                stage.to_string().as_str(),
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
        lines.extend(warning.map(str::to_owned));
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
    fn summary_ends_with_the_counts() {
        let mut report = Report::default();
        let mut unit = Outcome::skip("pin", "no kopia");
        unit.check("lint", Err(anyhow::anyhow!("line 3 is wrong")));
        report.add(Stage::Unit, unit, Duration::ZERO);
        report.add(Stage::E2e, Outcome::of("restore", Ok(())), Duration::ZERO);
        let text = report.render(Duration::ZERO, Some("Kopia was not tested"));
        assert_eq!(text.lines().last(), Some("1 passed, 1 failed, 1 skipped"));
        assert!(text.contains("1 skipped: no kopia: pin"), "{text}");
        assert!(text.contains("FAILED in unit: lint: line 3 is wrong"), "{text}");
        assert!(!report.succeeded());
        assert!(text.contains("Kopia was not tested"), "{text}");
    }

    #[test]
    fn empty_run_fails() {
        let mut report = Report::default();
        assert!(!report.succeeded());
        report.add(Stage::Build, Outcome::of("build", Ok(())), Duration::ZERO);
        report.add(Stage::Unit, Outcome::skip("all", "requested"), Duration::ZERO);
        assert!(!report.succeeded());
    }
}
