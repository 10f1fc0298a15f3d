//! The stages of `cargo xtask test` that need kube or Holdfast's crates.
//!
//! xtask runs `devtools stage NAME FILE` and reads the stage's [`Outcome`] from the file.

use std::path::PathBuf;

use anyhow::{Result, bail};
use xtask::test::{CLUSTER, NO_KOPIA, Outcome};

use crate::demo::EngineName;
use crate::drill::{self, Drill};
use crate::{bench, chart, cluster, demo, deploy, docs, generate, image, paths, sh};

/// Each benchmark stage, with the name filters that select its benchmarks.
const BENCHMARKS: [(&str, &[&str]); 7] = [
    ("bench-load", &["wave", "drain/", "fleet/schedules"]),
    ("bench-fleet", &["fleet/scale"]),
    ("bench-quota", &["account/"]),
    ("bench-small-restic", &["small-restic"]),
    ("bench-large-restic", &["large-restic"]),
    ("bench-small-kopia", &["small-kopia"]),
    ("bench-large-kopia", &["large-kopia"]),
];

/// Keeps `bench-fleet` under 30 minutes. Every goal concerns these two sizes, and one run at the larger size reads all
/// Snapshots three times.
const FLEET_OPTIONS: &[&str] = &["--snapshots=5,100000", "--runs=1"];

/// Arguments of `devtools stage`. Those after `results` are the same as in `cargo xtask test`.
#[derive(Debug, clap::Args)]
pub struct Args {
    stage: String,
    /// The JSON file to write.
    results: PathBuf,
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    #[arg(long)]
    image_prefix: Option<String>,
    filter: Vec<String>,
}

struct Context {
    args: Args,
    workspace: PathBuf,
}

/// Runs a stage and writes its results. A failed stage is a result, not an error.
pub fn run(args: Args) -> Result<()> {
    let context = &Context {
        args,
        workspace: paths::workspace()?,
    };
    let stage = context.args.stage.as_str();
    let outcome = match stage {
        "generated" => generated(context),
        "chart" => helm_chart(context),
        "publishing" => publishing(context),
        "alerts" => alerts(context),
        "demo" => demo(context),
        "demo-kopia" => demo_kopia(context),
        "disaster" => disaster(),
        "migration" => migration(),
        "corpus" => corpus(),
        "soak" => soak(),
        "bench-small-kopia" | "bench-large-kopia" if !deploy::has_kopia() => {
            Ok(Outcome::skip(stage, NO_KOPIA))
        }
        _ => match BENCHMARKS.iter().find(|(name, _)| *name == stage) {
            Some(("bench-fleet", parts)) => bench(context, parts, FLEET_OPTIONS),
            Some((_, parts)) => bench(context, parts, &[]),
            None => bail!("devtools has no stage {stage}"),
        },
    };
    let outcome = outcome.unwrap_or_else(|error| Outcome::of(stage, Err(error)));
    Ok(std::fs::write(
        &context.args.results,
        serde_json::to_vec(&outcome)?,
    )?)
}

fn generated(context: &Context) -> Result<Outcome> {
    Ok(Outcome::of(
        "generate --check",
        generate::check(&context.workspace).map(drop),
    ))
}

fn helm_chart(context: &Context) -> Result<Outcome> {
    let helm = if sh::available("micromamba") || sh::available("go") {
        Some(cluster::helm(&context.workspace)?)
    } else {
        sh::which("helm")
    };
    Ok(match helm {
        Some(helm) => chart::check(&context.workspace, helm),
        None => Outcome::skip("chart", "no helm (install helm, micromamba or Go)"),
    })
}

/// Builds the site, and checks the GitHub workflows and the licences of dependencies.
fn publishing(context: &Context) -> Result<Outcome> {
    if !sh::available("micromamba") && !sh::available("mdbook") {
        return Ok(Outcome::skip("publishing", "no mdbook (install micromamba)"));
    }
    let mut outcome = Outcome::of("site", docs::run(&context.workspace));
    for (tool, args) in [
        (
            "actionlint",
            [".github/workflows/ci.yaml", ".github/workflows/release.yaml"],
        ),
        ("cargo-deny", ["check", "licenses"]),
    ] {
        let mut command = sh::cmd(cluster::tools::find(tool)?, args);
        outcome.check(
            tool,
            sh::run(&format!("pass {tool}"), command.current_dir(&context.workspace)).map(drop),
        );
    }
    Ok(outcome)
}

fn alerts(context: &Context) -> Result<Outcome> {
    let logs = context.workspace.join("target/test");
    // The chart stores bare lists of groups, and promtool looks for rules next to the test file.
    let groups = std::fs::read_to_string(
        context
            .workspace
            .join(generate::monitoring::ALERTS)
            .join("backup.yaml"),
    )?;
    std::fs::write(logs.join("backup-rules.yaml"), format!("groups:\n{groups}"))?;
    let tests = logs.join("alert-tests.yaml");
    std::fs::copy(context.workspace.join("dev/alert-tests.yaml"), &tests)?;
    let mut promtool = sh::cmd(cluster::prometheus()?.join("promtool"), ["test", "rules"]);
    promtool.arg(tests);
    Ok(Outcome::of(
        "alerts",
        sh::run("test the alert rules", &mut promtool).map(drop),
    ))
}

fn demo(context: &Context) -> Result<Outcome> {
    Ok(Outcome::of("demo", demo::run(&demo_args(context))))
}

/// Skips the quota, which does not depend on the engine. Each snapshot costs two kopia processes, so use fewer.
fn demo_kopia(context: &Context) -> Result<Outcome> {
    if !deploy::has_kopia() {
        return Ok(Outcome::skip("demo-kopia", NO_KOPIA));
    }
    let args = demo_args(context).without_quota(EngineName::Kopia, 250);
    Ok(Outcome::of("demo-kopia", demo::run(&args)))
}

fn demo_args(context: &Context) -> demo::Args {
    match context
        .args
        .kubeconfig
        .as_ref()
        .zip(context.args.image_prefix.as_ref())
    {
        Some((kubeconfig, prefix)) => demo::Args::external(kubeconfig.clone(), prefix.clone()),
        None => demo::Args::local(CLUSTER),
    }
}

fn disaster() -> Result<Outcome> {
    if image::postgres_installation().is_none() {
        return Ok(Outcome::skip(
            "disaster",
            "no PostgreSQL (install the Debian package postgresql)",
        ));
    }
    Ok(run_drill("disaster", &Drill::Disaster))
}

fn migration() -> Result<Outcome> {
    Ok(run_drill("migration", &Drill::Migration))
}

fn corpus() -> Result<Outcome> {
    if std::env::var_os(drill::CORPUS).is_none() {
        return Ok(Outcome::skip(
            "corpus",
            "no Kopiur setups (HOLDFAST_CORPUS is not set)",
        ));
    }
    Ok(run_drill("corpus", &Drill::Corpus { setups: Vec::new() }))
}

/// The soak includes everything that `cargo xtask drill faults` checks.
fn soak() -> Result<Outcome> {
    let drill = Drill::Soak {
        seed: 1,
        minutes: drill::SOAK_STAGE_MINUTES,
        keep: false,
    };
    let mut outcome = run_drill("soak", &drill);
    if let Some(reason) = drill::upgrade_unavailable(&paths::workspace()?) {
        outcome.0.extend(Outcome::skip("soak: upgrade", reason).0);
    }
    Ok(outcome)
}

fn run_drill(name: &str, drill: &Drill) -> Outcome {
    if deploy::has_kopia() {
        Outcome::of(name, drill::run(drill))
    } else {
        Outcome::skip(name, NO_KOPIA)
    }
}

/// Runs the benchmark parts that the name filter selects, or else `parts`. A documented miss of a goal is reported as
/// skipped; a regression fails the stage.
fn bench(context: &Context, parts: &[&str], options: &[&str]) -> Result<Outcome> {
    let mut filters = context.args.filter.clone();
    if filters.is_empty() {
        filters.extend(parts.iter().map(|&part| part.to_owned()));
    }
    let mut outcome = Outcome::of(&context.args.stage, Ok(()));
    for miss in bench::check_for_regressions(&bench::Args::unrecorded(&filters, options))? {
        let reason = "goal missed, as explained in docs/benchmarks.md";
        outcome.0.extend(Outcome::skip(&miss, reason).0);
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_recorded_benchmark_is_in_one_stage() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../bench-results.json");
        let recorded: serde_json::Map<String, serde_json::Value> =
            serde_json::from_slice(&std::fs::read(file).expect("the file")).expect("results");
        for part in recorded.keys() {
            let stages = BENCHMARKS
                .iter()
                .filter(|(_, filters)| filters.iter().any(|filter| part.contains(*filter)));
            assert_eq!(stages.count(), 1, "{part}");
        }
    }
}
