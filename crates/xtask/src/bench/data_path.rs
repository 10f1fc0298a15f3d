//! `cargo xtask bench data-path`: compares backup and restore through memory-limited Holdfast Jobs with the
//! engine's CLI on the same machine. Fails if a Job is OOM-killed or too slow.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use comfy_table::{CellAlignment, Table, presets};
use serde::Deserialize;

use crate::progress::{Step, say};
use crate::{checks, cluster, deploy, sh};

const CLUSTER: &str = "bench-data-path";

/// Upper limits of the results.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    /// Memory limit of the mover container.
    pub mover_mebibytes: u32,
    /// Maximum ratio of the mover's time to the CLI's.
    seconds_ratio: f64,
    /// Fixed allowance for connecting and finding parent snapshots.
    seconds_floor: f64,
}

/// Benchmark parameters.
#[derive(Clone, Debug, clap::Args)]
// The default group id collides with the parent's `Args`.
#[group(id = "data-path")]
pub struct Args {
    /// For `data-path`: use this running local cluster.
    #[arg(long)]
    cluster: Option<String>,
    /// For `data-path`: Restic, or Kopia (requires `KOPIA_BIN`).
    #[arg(long, default_value = "Restic")]
    engine: String,
    /// For `data-path`: number of small files.
    #[arg(long, default_value_t = 100_000)]
    files: usize,
    /// For `data-path`: MiB of the large file.
    #[arg(long, default_value_t = 5 * 1024)]
    large: u64,
}

impl Default for Args {
    fn default() -> Self {
        Self {
            cluster: None,
            engine: "Restic".to_owned(),
            files: 100_000,
            large: 5 * 1024,
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Measured {
    engine: String,
    limit_mebibytes: u32,
    runs: Vec<Run>,
}

#[derive(Debug, Deserialize)]
struct Run {
    what: String,
    mover: Peak,
    hand: Peak,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Peak {
    seconds: f64,
    peak_mebibytes: f64,
}

/// Runs the benchmark and checks its limits.
pub fn run(workspace: &Path, limits: &Limits, args: &Args) -> Result<()> {
    let images = deploy::build_images_as(workspace, "localhost", &["--release"])?;
    let (running, _down) = match &args.cluster {
        Some(name) => (cluster::Running::open(workspace, name)?, None),
        None => {
            let options = cluster::Options {
                workspace: workspace.to_owned(),
                name: CLUSTER.to_owned(),
                minor: None,
                control_plane_only: false,
            };
            (
                cluster::up(&options)?,
                Some(cluster::ClusterGuard {
                    workspace,
                    name: CLUSTER,
                }),
            )
        }
    };
    deploy::load(&running, &images)?;
    deploy::install(workspace, &running.kubeconfig(), &images, &[])?;
    let step = Step::start("measuring the data path");
    let mut command = checks::cargo();
    command
        .current_dir(workspace)
        .env("PATH", cluster::path_with(&[cluster::restic()?])?)
        .args([
            "run",
            "--quiet",
            "--package=holdfast-e2e",
            "--bin=bench_data_path",
            "--",
        ])
        .arg(format!("--kubeconfig={}", running.kubeconfig().display()))
        .arg(format!("--directory={}", directory(workspace).display()))
        .arg(format!("--engine={}", args.engine))
        .arg(format!("--files={}", args.files))
        .arg(format!("--bytes={}", args.large << 20))
        .arg(format!("--mebibytes={}", limits.mover_mebibytes));
    let output = sh::run_streaming("measure the data path", &mut command, |line| {
        step.note(line.trim())
    });
    let _ = std::fs::remove_dir_all(directory(workspace));
    let output = output?;
    step.done("measured; the restored files match");
    let measured: Measured = serde_json::from_str(output.trim())
        .with_context(|| format!("unexpected benchmark output: {output:?}"))?;
    show(&measured);
    check_limits(&measured, limits)
}

fn directory(workspace: &Path) -> PathBuf {
    workspace.join("target/bench-data-path")
}

fn show(results: &Measured) {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header([
        format!("{}, movers with {} MiB", results.engine, results.limit_mebibytes),
        "mover".to_owned(),
        "CLI".to_owned(),
    ]);
    let cell = |peak: Peak| format!("{:.1} s, {:.0} MiB", peak.seconds, peak.peak_mebibytes);
    for run in &results.runs {
        table.add_row([run.what.clone(), cell(run.mover), cell(run.hand)]);
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    say(format!("\n{table}"));
}

fn check_limits(results: &Measured, limits: &Limits) -> Result<()> {
    let above: Vec<String> = results
        .runs
        .iter()
        .filter_map(|run| {
            let limit = run.hand.seconds * limits.seconds_ratio + limits.seconds_floor;
            (run.mover.seconds > limit).then(|| {
                format!(
                    "{}: {:.1} s, the limit is {limit:.1} s",
                    run.what, run.mover.seconds
                )
            })
        })
        .collect();
    if !above.is_empty() {
        bail!("above the limits: {}", above.join("; "));
    }
    say("within the limits");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_mover_is_reported() {
        let peak = |seconds| Peak {
            seconds,
            peak_mebibytes: 100.0,
        };
        let results = |mover| Measured {
            engine: "Restic".to_owned(),
            limit_mebibytes: 512,
            runs: vec![Run {
                what: "restore one file".to_owned(),
                mover: peak(mover),
                hand: peak(10.0),
            }],
        };
        let limits = Limits {
            mover_mebibytes: 512,
            seconds_ratio: 2.0,
            seconds_floor: 5.0,
        };
        assert!(check_limits(&results(25.0), &limits).is_ok());
        let error = check_limits(&results(26.0), &limits)
            .expect_err("too slow")
            .to_string();
        assert!(error.contains("restore one file"), "{error}");
    }
}
