//! Provides every benchmark with release binaries and a disposable cluster, and records its results.
//!
//! A benchmark consists of parts, such as `fleet/scale`. Each part is recorded as soon as it finishes, also if
//! it misses a goal, so that a later failure loses nothing.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::report::{self, Report};
use crate::cluster::{self, ClusterGuard, Running};
use crate::progress::{Step, print_line};
use crate::{deploy, sh};

/// The default number of runs, and the fewest that are recorded.
const RUNS: u16 = 3;

/// Options that apply to every benchmark.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "harness")]
pub struct Args {
    /// Repetitions of each measurement. Fewer than 3 are not recorded.
    #[arg(long, default_value_t = RUNS, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    /// Run only the parts whose name contains this text, as in `fleet/schedules`. May be repeated.
    #[arg(long)]
    part: Vec<String>,
    /// Check the goals without updating dev/bench-results.json.
    #[arg(long)]
    no_record: bool,
}

/// The state of one `cargo xtask bench` command.
pub struct Harness {
    pub workspace: PathBuf,
    /// How often to repeat each measurement.
    pub runs: usize,
    args: Args,
    any_selected: Cell<bool>,
    /// Errors, and missed goals other than `documented`.
    problems: RefCell<Vec<String>>,
    /// Missed goals that `docs/benchmarks.md` already reports and explains.
    documented: RefCell<Vec<String>>,
}

impl Harness {
    pub fn new(workspace: PathBuf, args: &Args) -> Self {
        Self {
            workspace,
            runs: args.runs.into(),
            args: args.clone(),
            any_selected: Cell::default(),
            problems: RefCell::default(),
            documented: RefCell::default(),
        }
    }

    /// Whether `--part` selects `part`.
    pub fn selected(&self, part: &str) -> bool {
        let selected = self.args.part.is_empty() || self.args.part.iter().any(|text| part.contains(text));
        self.any_selected.update(|any| any || selected);
        selected
    }

    /// Builds a release binary, or finds it in `HOLDFAST_PREBUILT`.
    pub fn binary(&self, name: &str) -> Result<PathBuf> {
        let step = Step::start(format!("building {name}"));
        deploy::build_binaries(&self.workspace, &step, &[name], deploy::RELEASE)?
            .pop()
            .context("cargo built no binary")
    }

    /// Like [`Self::binary`], for a program in `examples/`.
    pub fn example(&self, name: &str) -> Result<PathBuf> {
        if let Some(directory) = std::env::var_os("HOLDFAST_PREBUILT") {
            return Ok(Path::new(&directory).join("examples").join(name));
        }
        let step = Step::start(format!("building {name}"));
        Ok(cluster::cargo::build(&self.workspace, &step, "example", &[name], deploy::RELEASE)?.remove(0))
    }

    /// Builds the operator and mover images from release binaries.
    pub fn images(&self) -> Result<deploy::Images> {
        deploy::build_images_as(&self.workspace, "localhost", deploy::RELEASE)
    }

    /// Starts an empty cluster, replacing any left by an interrupted run. Dropping the guard deletes it.
    pub fn cluster<'a>(
        &'a self,
        name: &'a str,
        control_plane_only: bool,
        api_server_flags: &[String],
    ) -> Result<(Running, ClusterGuard<'a>)> {
        let workspace = &self.workspace;
        cluster::down(workspace, name)?;
        let guard = ClusterGuard { workspace, name };
        let options = cluster::Options {
            workspace: workspace.clone(),
            name: name.to_owned(),
            minor: None,
            control_plane_only,
        };
        Ok((cluster::up_with(&options, api_server_flags)?, guard))
    }

    /// Prints the report of `part`, and records it if it comes from at least three runs of release binaries at
    /// full size. A missed goal is not an error here; it fails the command at the end.
    pub fn finish(&self, part: &str, mut report: Report, full_size: bool) -> Result<()> {
        println!("\n{part}: {}\n\n{}", report.title, report.table());
        let explained = report::explained(&self.workspace, part)?;
        for metric in report.metrics.iter().filter(|metric| metric.missed()) {
            let recorded = explained.as_ref().and_then(|report| report.metric(&metric.name));
            let list = match recorded {
                Some(recorded) if metric.repeats_miss(recorded) => &self.documented,
                _ => &self.problems,
            };
            list.borrow_mut()
                .push(format!("{part}: missed the goal for \"{}\"", metric.name));
        }
        self.describe_environment(&mut report)?;
        let prebuilt = std::env::var_os("HOLDFAST_PREBUILT").map(PathBuf::from);
        if let Some(reason) = self.args.reason_not_to_record(full_size, prebuilt.as_deref()) {
            print_line(format!("{part} is not recorded: {reason}"));
            return Ok(());
        }
        report::record(&self.workspace, part, report)?;
        print_line(format!(
            "{part} is recorded; run `cargo xtask generate` to update docs/benchmarks.md"
        ));
        Ok(())
    }

    /// Defers an error to the end of the command, so that the remaining benchmarks still run.
    pub fn defer_error(&self, result: Result<()>) {
        if let Err(error) = result {
            print_line(format!("error: {error:#}"));
            self.problems.borrow_mut().push(format!("{error:#}"));
        }
    }

    /// Returns the documented misses. Fails if no part ran, a part failed or any other goal was missed.
    pub fn verdict(self) -> Result<Vec<String>> {
        let problems = self.problems.into_inner();
        ensure!(
            self.args.part.is_empty() || self.any_selected.get(),
            "no benchmark part matches the filter; use a part name from docs/benchmarks.md"
        );
        ensure!(problems.is_empty(), "{}", problems.join("\n"));
        Ok(self.documented.into_inner())
    }

    fn describe_environment(&self, report: &mut Report) -> Result<()> {
        let output = |program: &str, args: &[&str]| {
            sh::run(
                "read a version",
                sh::cmd(program, args).current_dir(&self.workspace),
            )
            .unwrap_or_else(|_| "unknown".to_owned())
        };
        let commit = output("git", &["rev-parse", "--short", "HEAD"]);
        report.version(
            "Holdfast",
            &format!("{} ({})", env!("CARGO_PKG_VERSION"), commit.trim()),
        );
        report.version(
            "Rust",
            output("rustc", &["--version"])
                .split(' ')
                .nth(1)
                .unwrap_or("unknown"),
        );
        report.version("Date", &jiff::Timestamp::now().strftime("%F").to_string());
        let cores = std::thread::available_parallelism()?;
        let gibibytes = super::measure::proc_mebibytes("/proc/meminfo", "MemTotal:")? / 1024.0;
        report.version(
            "Machine",
            &format!("{cores} {} cores, {gibibytes:.0} GiB", std::env::consts::ARCH),
        );
        Ok(())
    }
}

impl Args {
    fn reason_not_to_record(&self, full_size: bool, prebuilt: Option<&Path>) -> Option<&'static str> {
        [
            (self.no_record, "--no-record is set"),
            (!full_size, "the size is not the default"),
            (self.runs < RUNS, "there are fewer than three runs"),
            (
                prebuilt.is_some_and(|directory| !directory.ends_with("release")),
                "HOLDFAST_PREBUILT is not a `release` directory",
            ),
        ]
        .into_iter()
        .find_map(|(applies, reason)| applies.then_some(reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_three_full_size_release_runs_are_recorded() {
        let recorded = |runs, full_size, prebuilt: Option<&str>| {
            let args = Args {
                runs,
                part: Vec::new(),
                no_record: false,
            };
            args.reason_not_to_record(full_size, prebuilt.map(Path::new))
                .is_none()
        };
        assert!(recorded(3, true, None));
        assert!(recorded(3, true, Some("target/release")));
        assert!(!recorded(3, true, Some("target/debug")));
        assert!(!recorded(3, false, None));
        assert!(!recorded(2, true, None));
    }
}
