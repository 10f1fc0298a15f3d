//! `cargo xtask bench wave`: benchmarks planning 700 deletions among 10,000 and 100,000 Snapshots, and checks
//! that the cost per watch event does not grow with the number of Snapshots.

use anyhow::{Context, Result, bail};
use comfy_table::{CellAlignment, Table, presets};
use serde::Deserialize;

use super::harness::Harness;
use crate::progress::{Step, print_line};
use crate::sh;

/// The sizes that are compared.
const SIZES: [usize; 2] = [10_000, 100_000];

/// Upper limits of the results.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    /// Median time to plan 700 pending deletions.
    pub decision_median_millis: f64,
    /// Maximum ratio of the cost per event at the two sizes.
    pub event_median_ratio: f64,
    /// Fixed allowance for timer resolution.
    pub event_floor_micros: f64,
}

/// One line of the benchmark binary's output.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Measured {
    snapshots: usize,
    wave: usize,
    event_micros: Stats,
    decision_millis: Stats,
}

#[derive(Debug, Deserialize)]
struct Stats {
    count: usize,
    min: f64,
    median: f64,
    p99: f64,
    max: f64,
}

/// Runs the benchmark and checks its limits.
pub fn run(harness: &Harness, limits: &Limits) -> Result<()> {
    if !harness.selected("wave") {
        return Ok(());
    }
    let mut command = sh::cmd(harness.example("bench_wave")?, SIZES.map(|n| n.to_string()));
    let step = Step::start("measuring");
    let lines = sh::run("measure the wave", &mut command)?;
    step.done("measured");
    let all: Vec<Measured> = lines
        .lines()
        .map(|line| {
            serde_json::from_str(line).with_context(|| format!("unexpected benchmark output: {line:?}"))
        })
        .collect::<Result<_>>()?;
    let [small, large] = &all[..] else {
        bail!("the bench measured {} sizes, not {}", all.len(), SIZES.len());
    };
    show(&all);
    check_limits(small, large, limits)
}

fn show(all: &[Measured]) {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header(["", "Snapshots", "measured", "min", "median", "p99", "max"]);
    let row = |label: String, unit: &str, results: &Measured, f: &Stats| {
        let time = |t: f64| format!("{t:.2} {unit}");
        [
            label,
            results.snapshots.to_string(),
            f.count.to_string(),
            time(f.min),
            time(f.median),
            time(f.p99),
            time(f.max),
        ]
    };
    for result in all {
        table.add_row(row(
            format!("decision about {} pending", result.wave),
            "ms",
            result,
            &result.decision_millis,
        ));
    }
    for result in all {
        table.add_row(row(
            "one deletion event".to_owned(),
            "µs",
            result,
            &result.event_micros,
        ));
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    print_line(format!("\n{table}"));
}

fn check_limits(small: &Measured, large: &Measured, limits: &Limits) -> Result<()> {
    for result in [small, large] {
        let took = result.decision_millis.median;
        let limit = limits.decision_median_millis;
        if took > limit {
            bail!(
                "the decision about {} pending among {} Snapshots takes {took:.2} ms (median), the limit is {limit} ms",
                result.wave,
                result.snapshots
            );
        }
    }
    let few = small.event_micros.median;
    let many = large.event_micros.median;
    let limit = few * limits.event_median_ratio + limits.event_floor_micros;
    if many > limit {
        bail!(
            "a deletion event costs {many:.2} µs among {} Snapshots and {few:.2} µs among {} (medians); the limit is {} times as much plus {} µs",
            large.snapshots,
            small.snapshots,
            limits.event_median_ratio,
            limits.event_floor_micros
        );
    }
    print_line(format!(
        "within the limits: decision at most {} ms, an event among {} at most {} times one among {} plus {} µs (medians)",
        limits.decision_median_millis,
        large.snapshots,
        limits.event_median_ratio,
        small.snapshots,
        limits.event_floor_micros
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(snapshots: usize, event: f64, decision: f64) -> Measured {
        let stats = |median| Stats {
            count: 1,
            min: median,
            median,
            p99: median,
            max: median,
        };
        Measured {
            snapshots,
            wave: 700,
            event_micros: stats(event),
            decision_millis: stats(decision),
        }
    }

    #[test]
    fn exceeded_limits_are_reported() {
        let limits = Limits {
            decision_median_millis: 10.0,
            event_median_ratio: 3.0,
            event_floor_micros: 5.0,
        };
        let check_limits = |few, many, decision| {
            check_limits(
                &measured(10_000, few, 1.0),
                &measured(100_000, many, decision),
                &limits,
            )
            .map_err(|e| e.to_string())
        };
        assert_eq!(check_limits(2.0, 10.0, 9.9), Ok(()));
        assert!(check_limits(2.0, 11.5, 9.9).is_err_and(|e| e.contains("a deletion event costs 11.50")));
        assert!(
            check_limits(2.0, 3.0, 10.1).is_err_and(|e| e.contains("among 100000 Snapshots takes 10.10 ms"))
        );
    }
}
