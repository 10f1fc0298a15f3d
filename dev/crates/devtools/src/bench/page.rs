//! Renders `docs/benchmarks.md` and its plot from the recorded benchmark results.

use std::path::Path;

use anyhow::Result;

use super::fleet::scale::{self, DELETE, MEMORY, RELIST_MEMORY, SIZES, START};
use super::report::{self, Metric, Report, Results, number};

/// The benchmarks, in page order.
const BENCHMARKS: [&str; 4] = ["fleet", "drain", "data-path", "account"];

const INTRODUCTION: &str = "# Benchmarks

These results come from `cargo xtask bench`, with release builds. The control plane, the operator, the Jobs and the
benchmark share one machine, and etcd does not sync to disk, so the ratios carry over to other clusters better than
the times. The sections were recorded on CPUs of different speeds, so compare times only within a section. The goals
are in `dev/bench-limits.json`, and every sample is in `dev/bench-results.json`.
";

/// Why `part` misses a goal, if the cause is known.
pub(super) fn cause_of_miss(part: &str) -> Option<&'static str> {
    Some(match part {
        "account/load" => {
            "The load generator runs on the same two cores and preempts the operator during requests. With \
             real-time priority for the operator, the same requests meet the goal."
        }
        "data-path/small-kopia-filesystem" | "data-path/small-kopia-s3" => {
            "A backup Job runs more kopia processes than the CLI, to verify the repository and the new \
             snapshot, and scans the source for data that kopia would omit. See \
             the [design](design/engines.md#performance)."
        }
        "data-path/small-restic-filesystem" => {
            "rustic_core rebuilds its chunker tables and creates a zstd context for every new file, which \
             dominates a first backup of small files. See the [design](design/engines.md#performance)."
        }
        "data-path/small-restic-s3" => {
            "rustic_core rebuilds its chunker tables and creates a zstd context for every new file, which \
             dominates a first backup of small files. See the [design](design/engines.md#performance). The \
             restore is at its limit: the runs fall on both sides of the goal."
        }
        "fleet/scale" => {
            "The raw LIST discards each page. The watcher of the kube crate decodes a page before it \
             requests the next page, so decoding adds to the API server's time. Only caching overlaps with \
             the next request."
        }
        _ => return None,
    })
}

/// Returns the page, and the plot if `fleet/scale` is recorded.
pub fn render(workspace: &Path) -> Result<(String, Option<String>)> {
    let results: Results = report::read(workspace, report::RESULTS)?;
    Ok((page(&results), results.get(scale::PART).and_then(plot)))
}

fn page(results: &Results) -> String {
    let mut page = INTRODUCTION.to_owned();
    if let Some(advice) = results.get(scale::PART).and_then(sizing) {
        page += "\n![Deletion time, start time and memory against the number of Snapshots](benchmarks.svg)\n";
        page += &advice;
        page += &other_memory(results);
    }
    for benchmark in BENCHMARKS {
        let mut parts = parts_of(results, benchmark).peekable();
        if parts.peek().is_none() {
            page +=
                &format!("\n## {benchmark}\n\nNo run is recorded. Run `cargo xtask bench {benchmark}`.\n");
        }
        for (part, report) in parts {
            page += &format!("\n## {}\n\n{}\n\n{}", report.title, report.method, report.table());
            if report.metrics.iter().any(Metric::missed) {
                let cause = cause_of_miss(part).unwrap_or("The cause has not been determined.");
                page += &format!("\n**A goal is missed.** {cause}\n");
            }
            let versions: Vec<_> = report
                .versions
                .iter()
                .map(|(name, version)| format!("{name}: {version}"))
                .collect();
            page += &format!(
                "\n{}. To repeat: `cargo xtask bench --part {part}`.\n",
                versions.join("; ")
            );
        }
    }
    page
}

fn parts_of<'a>(results: &'a Results, benchmark: &'a str) -> impl Iterator<Item = (&'a String, &'a Report)> {
    results
        .iter()
        .filter(move |(part, _)| part.starts_with(benchmark))
}

/// The minimum, median and maximum of a metric at each of [`SIZES`].
fn series(report: &Report, name: &str) -> Option<Vec<[f64; 3]>> {
    SIZES
        .iter()
        .map(|size| Some(report.metric(&scale::metric(name, *size))?.spread()))
        .collect()
}

fn sizing(report: &Report) -> Option<String> {
    let memory = series(report, MEMORY)?;
    let start = series(report, START)?;
    let largest = *SIZES.last()?;
    let [.., peak] = report.metric(&scale::metric(RELIST_MEMORY, largest))?.spread();
    let [.., base] = memory[0];
    let per_snapshot = (peak - base) / largest as f64;
    let mut text = format!(
        "\n## Sizing\n\nAn operator replica needs about {base:.0} MiB plus {:.1} MiB per 1,000 Snapshots, including a \
         relist. Smaller fleets need more than that estimate, so set the Helm value `resources.requests.memory` from \
         this table. Do not lower the chart's memory limit: repository scans and mass deletions need additional \
         memory, and these runs include neither. Allow for the start time of each replica in `helm --timeout`.\n\n\
         | Snapshots | Memory request | Start time |\n|--:|--:|--:|\n",
        per_snapshot * 1000.0
    );
    for ((size, [.., measured]), [.., seconds]) in SIZES.into_iter().zip(memory).zip(start) {
        let request = (measured.max(base + per_snapshot * size as f64) / 32.0).ceil() * 32.0;
        text += &format!(
            "| {} | {request}Mi | {} s |\n",
            number(size as f64),
            seconds.ceil()
        );
    }
    Some(text)
}

fn other_memory(results: &Results) -> String {
    let peak = |benchmark| {
        let metrics = parts_of(results, benchmark).flat_map(|(_, report)| &report.metrics);
        metrics
            .filter(|metric| metric.unit == "MiB" && metric.goal.is_some())
            .map(|metric| metric.spread()[2])
            .reduce(f64::max)
    };
    let quota = peak("account").map(|peak| {
        format!("\nThe table assumes no backup quotas. With quota accounting for 100,000 Backups, add {peak:.0} MiB.\n")
    });
    let jobs = peak("data-path").map(|peak| {
        format!("\nBackup and restore Jobs used up to {peak:.0} MiB. Keep their memory limit above that.\n")
    });
    quota.into_iter().chain(jobs).collect()
}

/// Three charts side by side, as SVG.
fn plot(report: &Report) -> Option<String> {
    let mut svg = r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 900 270" font-family="sans-serif" font-size="12" text-anchor="middle">
<rect width="900" height="270" fill="white"/>
<text x="450" y="260">Snapshots in the cluster. Points are medians; bars span all runs.</text>
"#.to_owned();
    for (left, name, unit) in [(50, DELETE, "s"), (350, START, "s"), (650, MEMORY, "MiB")] {
        let chart = chart(&format!("{name} ({unit})"), &series(report, name)?);
        svg += &format!("<g transform=\"translate({left} 40)\">\n{chart}\n</g>\n");
    }
    Some(svg + "</svg>\n")
}

/// A line chart of 220 by 180 units whose linear axes start at zero.
fn chart(title: &str, spreads: &[[f64; 3]]) -> String {
    let highest = spreads.iter().map(|[.., max]| *max).fold(1.0, f64::max);
    let magnitude = 10_f64.powf((highest / 4.0).log10().floor());
    let tick = (highest / 4.0 / magnitude).ceil() * magnitude;
    let largest = SIZES[SIZES.len() - 1];
    let x = |size: usize| size * 220 / largest;
    let y = |value: f64| (180.0 - value / tick * 45.0).round();
    let mut elements = vec![format!(
        r#"<text x="110" y="-18" font-weight="bold">{title}</text>"#
    )];
    for value in (0..=4).map(|index| f64::from(index) * tick) {
        let y = y(value);
        let label = number(value);
        elements.push(format!(r#"<path d="M0 {y}h220" stroke="gainsboro"/><text x="-8" y="{y}" dy="4" text-anchor="end">{label}</text>"#));
    }
    for size in [0, largest / 2, largest] {
        elements.push(format!(
            r#"<text x="{}" y="198">{}</text>"#,
            x(size),
            number(size as f64)
        ));
    }
    let mut points = Vec::new();
    for (size, spread) in SIZES.into_iter().zip(spreads) {
        let (x, [min, median, max]) = (x(size), spread.map(y));
        points.push(format!("{x},{median}"));
        elements.push(format!(r#"<path d="M{x} {min}V{max}" stroke="black"/><circle cx="{x}" cy="{median}" r="3" fill="royalblue"/>"#));
    }
    elements.push(format!(
        r#"<polyline points="{}" fill="none" stroke="royalblue" stroke-width="2"/>"#,
        points.join(" ")
    ));
    elements.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::report::Goal;

    #[test]
    fn page_shows_sizing_missed_goals_and_missing_runs() {
        let mut report = Report::default();
        for size in SIZES {
            for name in [DELETE, START, MEMORY] {
                report.sample(scale::metric(name, size), "", 20.0);
            }
        }
        report
            .sample(scale::metric(RELIST_MEMORY, 100_000), "MiB", 300.0)
            .goal(Goal::AtMost(256.0));
        assert!(plot(&report).is_some_and(|svg| svg.contains("0,0 22,0 88,0 220,0")));
        let page = page(&[(scale::PART.to_owned(), report)].into());
        for expected in [
            "20 MiB plus 2.8 MiB per 1,000",
            "| 100,000 | 320Mi | 20 s |",
            "**A goal is missed.** The raw LIST",
            "No run is recorded. Run `cargo xtask bench drain`",
        ] {
            assert!(page.contains(expected), "{expected}: {page}");
        }
    }
}
