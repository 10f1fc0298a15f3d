//! `cargo xtask bench account`: benchmarks quota accounting with many Backups on a dedicated control plane,
//! and checks the results against their limits.

use std::path::Path;

use anyhow::{Context, Result, bail};
use comfy_table::{CellAlignment, Table, presets};
use serde::Deserialize;

use crate::progress::{Step, say};
use crate::{checks, cluster, sh};

/// The default number of Backups.
pub const MANY: usize = 100_000;
/// Backups of each namespace.
const PER_NAMESPACE: usize = 100;
/// Name of the control plane.
const CLUSTER: &str = "bench-account";

/// Upper limits of the results.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    /// Time from a restart until all usage is published, per 1,000 Backups.
    start_millis_per_thousand: f64,
    /// Fixed allowance added to both startup limits.
    start_base_seconds: f64,
    /// Like `start_millis_per_thousand`, for the first start, which creates every Artifact.
    first_start_seconds_per_thousand: f64,
    /// Peak memory per 1,000 Backups.
    memory_mebibytes_per_thousand: f64,
    /// Fixed allowance added to the memory limit.
    memory_base_mebibytes: f64,
    /// API writes per changed Backup in distinct namespaces: one Artifact and one ResourceQuota.
    writes_per_change: f64,
    /// API writes per changed Backup in one namespace, where ResourceQuota writes are debounced.
    writes_per_change_in_one_namespace: f64,
    /// Webhook latency inside the operator.
    pub admission_p99_millis: f64,
    /// Conflicts of unrelated creates while usage changes every second.
    pub conflicts: u64,
}

/// The benchmark binary's output.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Measured {
    backups: usize,
    namespaces: usize,
    first_start_seconds: f64,
    start_seconds: f64,
    first_memory: Memory,
    memory: Memory,
    last_memory: Memory,
    writes_per_change: Writes,
    admission: Admission,
    conflicts: Conflicts,
}

/// In MiB.
#[derive(Debug, Clone, Deserialize)]
struct Memory {
    now: f64,
    peak: f64,
}

#[derive(Debug, Clone, Deserialize)]
struct Writes {
    spread: f64,
    burst: f64,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Admission {
    answers: f64,
    per_second: f64,
    mean_millis: f64,
    within_one_milli: f64,
    p99_at_most_millis: Option<f64>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Conflicts {
    creates: u64,
    conflicts: u64,
    figure_changes: u64,
    seconds: f64,
}

/// A number of Backups that can be spread evenly.
pub fn backups(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(number) if number > 0 && usize::is_multiple_of(number, PER_NAMESPACE) => Ok(number),
        Ok(_) | Err(_) => Err(format!("has to be a multiple of {PER_NAMESPACE}")),
    }
}

/// Runs the benchmark and checks its limits.
pub fn run(workspace: &Path, limits: &Limits, backups: usize) -> Result<()> {
    let step = Step::start("building the operator and the bench, optimised");
    let mut build = checks::cargo();
    build.current_dir(workspace).args([
        "build",
        "--release",
        "--package=holdfast-operator",
        "--bin=holdfast-operator",
        "--package=holdfast-bench",
        "--bin=bench_account",
    ]);
    sh::run_streaming("build the bench", &mut build, |line| step.note(line.trim()))?;
    step.done("built");
    // Delete any control plane left by an interrupted run.
    let end = || cluster::ClusterGuard {
        workspace,
        name: CLUSTER,
    };
    drop(end());
    let _down = end();
    let running = cluster::up(&cluster::Options {
        workspace: workspace.to_owned(),
        name: CLUSTER.to_owned(),
        minor: None,
        control_plane_only: true,
    })?;
    let log = workspace.join("target/bench-account.log");
    let _ = std::fs::remove_file(&log);
    let step = Step::start(format!("measuring among {backups} Backups"));
    let mut command = checks::cargo();
    command
        .current_dir(workspace)
        .args(["run", "--quiet", "--release", "--package=holdfast-bench"])
        .args(["--bin=bench_account", "--"])
        .arg(format!("--kubeconfig={}", running.kubeconfig().display()))
        .arg(format!("--log={}", log.display()))
        .arg(format!("--backups={backups}"))
        .arg(format!("--namespaces={}", backups / PER_NAMESPACE));
    let output = sh::run_streaming("run the quota benchmark", &mut command, |line| {
        step.note(line.trim())
    })
    .with_context(|| format!("the operator's log is {}", log.display()))?;
    step.done("measured");
    let measured: Measured = serde_json::from_str(output.trim())
        .with_context(|| format!("unexpected benchmark output: {output:?}"))?;
    show(&measured, limits);
    check_limits(&measured, limits)
}

/// A result and its limit.
struct Metric {
    label: &'static str,
    value: f64,
    limit: f64,
    unit: &'static str,
}

fn metrics(results: &Measured, limits: &Limits) -> Vec<Metric> {
    let thousands = results.backups as f64 / 1_000.0;
    let peak = [&results.first_memory, &results.memory, &results.last_memory].map(|memory| memory.peak);
    let metric = |label, value, limit, unit| Metric {
        label,
        value,
        limit,
        unit,
    };
    vec![
        metric(
            "first start until all usage is published (creates every Artifact)",
            results.first_start_seconds,
            limits.start_base_seconds + limits.first_start_seconds_per_thousand * thousands,
            "s",
        ),
        metric(
            "restart until all usage is published",
            results.start_seconds,
            limits.start_base_seconds + limits.start_millis_per_thousand * thousands / 1_000.0,
            "s",
        ),
        metric(
            "peak operator memory",
            peak.into_iter().fold(0.0, f64::max),
            limits.memory_base_mebibytes + limits.memory_mebibytes_per_thousand * thousands,
            "MiB",
        ),
        metric(
            "writes for each changed Backup, one in each namespace",
            results.writes_per_change.spread,
            limits.writes_per_change,
            "",
        ),
        metric(
            "writes for each changed Backup, all in one namespace",
            results.writes_per_change.burst,
            limits.writes_per_change_in_one_namespace,
            "",
        ),
        metric(
            "webhook latency, p99",
            results.admission.p99_at_most_millis.unwrap_or(f64::INFINITY),
            limits.admission_p99_millis,
            "ms",
        ),
        metric(
            "conflicts (409) of unrelated creates during usage updates",
            results.conflicts.conflicts as f64,
            limits.conflicts as f64,
            "",
        ),
    ]
}

fn show(results: &Measured, limits: &Limits) {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header([
        format!("{} Backups in {} namespaces", results.backups, results.namespaces),
        "measured".to_owned(),
        "limit".to_owned(),
    ]);
    let number = |value: f64, unit: &str| format!("{value:.2} {unit}").trim_end().to_owned();
    for entry in metrics(results, limits) {
        table.add_row([
            entry.label.to_owned(),
            number(entry.value, entry.unit),
            number(entry.limit, entry.unit),
        ]);
    }
    for (label, memory) in [
        ("memory after the first start", &results.first_memory),
        ("memory after a start", &results.memory),
        ("memory at the end", &results.last_memory),
    ] {
        table.add_row([
            label.to_owned(),
            format!("{:.0} MiB (peak {:.0})", memory.now, memory.peak),
            String::new(),
        ]);
    }
    let (webhook, creates) = (&results.admission, &results.conflicts);
    table.add_row([
        format!(
            "{:.0} admission requests, {:.0} per second",
            webhook.answers, webhook.per_second
        ),
        format!(
            "mean {:.3} ms, {:.2} % within 1 ms",
            webhook.mean_millis,
            webhook.within_one_milli * 100.0
        ),
        String::new(),
    ]);
    table.add_row([
        format!("{} Secrets and Pods created, 50 at once", creates.creates),
        format!(
            "{} usage updates in {:.0} s",
            creates.figure_changes, creates.seconds
        ),
        String::new(),
    ]);
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    say(format!("\n{table}"));
}

fn check_limits(results: &Measured, limits: &Limits) -> Result<()> {
    // Without usage updates there could be no conflicts.
    if (results.conflicts.figure_changes as f64) < results.conflicts.seconds / 2.0 {
        bail!(
            "usage changed only {} times in {:.0} s: the ledger was not busy enough to measure \
             conflicts",
            results.conflicts.figure_changes,
            results.conflicts.seconds
        );
    }
    let above: Vec<String> = metrics(results, limits)
        .into_iter()
        .filter(|entry| entry.value > entry.limit)
        .map(|entry| {
            format!(
                "{}: {:.2} {u}, the limit is {:.2} {u}",
                entry.label,
                entry.value,
                entry.limit,
                u = entry.unit
            )
        })
        .collect();
    if !above.is_empty() {
        bail!(
            "above the limits among {} Backups: {}",
            results.backups,
            above.join("; ")
        );
    }
    say(format!("within the limits among {} Backups", results.backups));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        Limits {
            start_millis_per_thousand: 100.0,
            start_base_seconds: 10.0,
            first_start_seconds_per_thousand: 5.0,
            memory_mebibytes_per_thousand: 5.0,
            memory_base_mebibytes: 50.0,
            writes_per_change: 2.1,
            writes_per_change_in_one_namespace: 1.2,
            admission_p99_millis: 1.0,
            conflicts: 0,
        }
    }

    fn measured() -> Measured {
        let memory = Memory {
            now: 100.0,
            peak: 120.0,
        };
        Measured {
            backups: 100_000,
            namespaces: 1_000,
            first_start_seconds: 300.0,
            start_seconds: 15.0,
            first_memory: memory.clone(),
            memory: memory.clone(),
            last_memory: memory,
            writes_per_change: Writes {
                spread: 2.0,
                burst: 1.05,
            },
            admission: Admission {
                answers: 20_000.0,
                per_second: 1_000.0,
                mean_millis: 0.1,
                within_one_milli: 0.999,
                p99_at_most_millis: Some(0.5),
            },
            conflicts: Conflicts {
                creates: 1_000,
                conflicts: 0,
                figure_changes: 20,
                seconds: 20.0,
            },
        }
    }

    fn output(change: impl FnOnce(&mut Measured)) -> String {
        let mut results = measured();
        change(&mut results);
        check_limits(&results, &limits()).map_or_else(|error| error.to_string(), |()| String::new())
    }

    #[test]
    fn exceeded_limits_are_reported() {
        assert_eq!(output(|_| {}), "");
        assert!(output(|results| results.start_seconds = 20.5).contains("20.50 s, the limit is 20.00 s"));
        assert!(output(|results| results.first_start_seconds = 511.0).contains("the limit is 510.00 s"));
        assert!(
            output(|results| results.last_memory.peak = 551.0)
                .contains("551.00 MiB, the limit is 550.00 MiB")
        );
        assert!(
            output(|results| results.writes_per_change.spread = 3.0).contains("one in each namespace: 3.00")
        );
        assert!(
            output(|results| results.writes_per_change.burst = 2.0).contains("all in one namespace: 2.00")
        );
        assert!(output(|results| results.admission.p99_at_most_millis = Some(2.5)).contains("2.50 ms"));
        assert!(output(|results| results.admission.p99_at_most_millis = None).contains("inf ms"));
        assert!(output(|results| results.conflicts.conflicts = 1).contains("conflicts (409)"));
    }

    #[test]
    fn conflict_result_requires_usage_updates() {
        assert!(output(|results| results.conflicts.figure_changes = 5).contains("was not busy"));
    }

    #[test]
    fn backup_count_must_divide_evenly() {
        assert_eq!(backups("5000"), Ok(5_000));
        for wrong in ["0", "150", "x", ""] {
            assert!(backups(wrong).is_err(), "{wrong}");
        }
    }
}
