//! Holds the samples of a benchmark and compares them with their goals.

use std::fmt;

/// A limit from `dev/bench-limits.json`, in the unit of its metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Goal {
    /// No run may exceed the value. For memory and counts.
    AtMost(f64),
    /// The median may not exceed the value. For timings, which a busy machine disturbs.
    MedianAtMost(f64),
    /// The median must reach the value.
    MedianAtLeast(f64),
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::AtMost(limit) => write!(f, "max ≤ {}", number(limit)),
            Self::MedianAtMost(limit) => write!(f, "median ≤ {}", number(limit)),
            Self::MedianAtLeast(limit) => write!(f, "median ≥ {}", number(limit)),
        }
    }
}

/// One measured quantity, with a sample for each run.
#[derive(Clone, Debug)]
pub struct Metric {
    pub name: String,
    /// Such as `s`, `MiB` or `x`; empty for a count.
    pub unit: String,
    samples: Vec<f64>,
    pub goal: Option<Goal>,
}

impl Metric {
    /// Sets the goal that the samples must meet.
    pub fn goal(&mut self, goal: Goal) {
        self.goal = Some(goal);
    }

    /// The minimum, median and maximum of the samples.
    pub fn spread(&self) -> [f64; 3] {
        let mut sorted = self.samples.clone();
        sorted.sort_by(f64::total_cmp);
        let last = sorted.len().saturating_sub(1);
        let at = |index: usize| sorted.get(index).copied().unwrap_or(f64::NAN);
        [at(0), at(last / 2).midpoint(at(last.div_ceil(2))), at(last)]
    }

    /// Whether the metric has a goal and does not meet it.
    pub fn missed(&self) -> bool {
        let [_, median, max] = self.spread();
        !self.goal.is_none_or(|goal| match goal {
            Goal::AtMost(limit) => max <= limit,
            Goal::MedianAtMost(limit) => median <= limit,
            Goal::MedianAtLeast(limit) => median >= limit,
        })
    }
}

/// The results of one part of a benchmark.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub metrics: Vec<Metric>,
    /// Markdown that follows the table.
    pub details: String,
}

impl Report {
    /// Adds one run's sample to the metric `name`. Metrics are listed in the order of their first samples.
    pub fn sample(&mut self, name: impl Into<String>, unit: &str, value: f64) -> &mut Metric {
        let name = name.into();
        crate::progress::print_line(format!("  {name}: {} {unit}", number(value)));
        let index = self
            .metrics
            .iter()
            .position(|metric| metric.name == name)
            .unwrap_or_else(|| {
                self.metrics.push(Metric {
                    name,
                    unit: unit.to_owned(),
                    samples: Vec::new(),
                    goal: None,
                });
                self.metrics.len() - 1
            });
        self.metrics[index].samples.push(value);
        &mut self.metrics[index]
    }

    pub fn metric(&self, name: &str) -> Option<&Metric> {
        self.metrics.iter().find(|metric| metric.name == name)
    }

    /// The metrics as a Markdown table.
    pub fn table(&self) -> String {
        let mut table =
            "| Measurement | Runs | Min | Median | Max | Goal |\n|---|--:|--:|--:|--:|---|\n".to_owned();
        for metric in &self.metrics {
            let cells = metric
                .spread()
                .map(|value| format!("{} {}", number(value), metric.unit).trim().to_owned());
            let verdict = if metric.missed() { "**missed**" } else { "met" };
            let goal = metric
                .goal
                .map(|goal| format!("{goal}: {verdict}"))
                .unwrap_or_default();
            table += &format!(
                "| {} | {} | {} | {goal} |\n",
                metric.name,
                metric.samples.len(),
                cells.join(" | ")
            );
        }
        table
    }
}

/// Formats a value with about three significant digits: `1.07`, `14.2`, `100,000`.
pub fn number(value: f64) -> String {
    if value >= 1000.0 && value.is_finite() {
        let whole = value.round();
        return format!("{},{:03}", number((whole / 1000.0).floor()), whole % 1000.0);
    }
    if value >= 100.0 || value.fract() == 0.0 {
        format!("{value:.0}")
    } else if value >= 10.0 {
        format!("{value:.1}")
    } else {
        format!("{value:.2}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goals_apply_to_the_maximum_or_the_median() {
        for (goal, missed) in [
            (Goal::AtMost(9.0), false),
            (Goal::AtMost(8.0), true),
            (Goal::MedianAtMost(3.0), false),
            (Goal::MedianAtMost(2.9), true),
            (Goal::MedianAtLeast(3.0), false),
            (Goal::MedianAtLeast(3.1), true),
        ] {
            let mut report = Report::default();
            for value in [9.0, 1.0, 4.0, 2.0] {
                report.sample("Time", "s", value).goal(goal);
            }
            assert!(report.table().contains("| Time | 4 | 1 s | 3 s | 9 s |"));
            assert_eq!(report.table().contains("missed"), missed, "{goal}");
        }
    }

    #[test]
    fn formats_numbers() {
        assert_eq!(
            [1.066, 14.24, 5.0, 100_000.0, 1_020.4].map(number),
            ["1.07", "14.2", "5", "100,000", "1,020"]
        );
    }
}
