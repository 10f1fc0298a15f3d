//! Provides every benchmark with release binaries and a disposable cluster, and prints its results.
//!
//! A benchmark consists of parts, such as `drain/speedup`. As soon as a part ends, its table is printed and saved in
//! `target/bench/`, so that a later failure loses nothing.

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::report::Report;
use crate::cluster::{self, ClusterGuard, Running};
use crate::deploy;
use crate::progress::{ProgressStep, print_line};

/// Options that apply to every benchmark.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "harness")]
pub struct Args {
    /// Repetitions of each measurement.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    /// Run only the parts whose name contains this text, as in `drain/speedup`. May be repeated.
    #[arg(long)]
    part: Vec<String>,
}

/// The state of one `cargo xtask bench` command.
pub struct Harness {
    pub workspace: PathBuf,
    /// How often to repeat each measurement.
    pub runs: usize,
    args: Args,
    any_selected: Cell<bool>,
    /// Errors and missed goals.
    problems: RefCell<Vec<String>>,
}

impl Harness {
    pub fn new(workspace: PathBuf, args: &Args) -> Self {
        Self {
            workspace,
            runs: args.runs.into(),
            args: args.clone(),
            any_selected: Cell::default(),
            problems: RefCell::default(),
        }
    }

    /// Whether `--part` selects `part`.
    pub fn selected(&self, part: &str) -> bool {
        let selected = self.args.part.is_empty() || self.args.part.iter().any(|text| part.contains(text));
        self.any_selected.update(|any| any || selected);
        selected
    }

    /// Builds a release binary, or finds it in `HOLDFAST_PREBUILT`. `cargo xtask dist` uses the same build.
    pub fn binary(&self, name: &str) -> Result<PathBuf> {
        self.build(name, deploy::RELEASE)
    }

    /// The binary with the tests' S3 server. It is not measured, so it needs no release build.
    pub fn testkit(&self) -> Result<PathBuf> {
        self.build("holdfast-testkit", &[])
    }

    fn build(&self, name: &str, cargo_args: &[&str]) -> Result<PathBuf> {
        let step = ProgressStep::start(format!("building {name}"));
        deploy::build_binaries(&self.workspace, &step, &[name], cargo_args)?
            .pop()
            .context("cargo built no binary")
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
        self.cluster_in(
            cluster::Mode::Privileged,
            name,
            control_plane_only,
            api_server_flags,
        )
    }

    /// Like [`Self::cluster`], in the given mode.
    pub fn cluster_in<'a>(
        &'a self,
        mode: cluster::Mode,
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
            ip_family: cluster::IpFamily::V4,
            mode,
        };
        Ok((cluster::up_with(&options, api_server_flags)?, guard))
    }

    /// Prints and saves the report of `part`. An error or a missed goal fails the command at the end.
    pub fn finish(&self, part: &str, report: Result<Report>) {
        let published = report.and_then(|report| {
            let text = format!("{part}\n\n{}\n{}", report.table(), report.details);
            println!("\n{text}");
            for metric in report.metrics.iter().filter(|metric| metric.missed()) {
                self.problems
                    .borrow_mut()
                    .push(format!("{part}: missed the goal for \"{}\"", metric.name));
            }
            Ok(fs::write(self.output(part, "md")?, text)?)
        });
        self.defer_error(published.context(part.to_owned()));
    }

    /// The path for a result of `part`, such as `target/bench/drain-speedup.md`. Creates the directory.
    pub fn output(&self, part: &str, extension: &str) -> Result<PathBuf> {
        let directory = self.workspace.join("target/bench");
        fs::create_dir_all(&directory)?;
        Ok(directory.join(part.replace('/', "-")).with_extension(extension))
    }

    /// Defers an error to the end of the command, so that the remaining benchmarks still run.
    pub fn defer_error(&self, result: Result<()>) {
        if let Err(error) = result {
            print_line(format!("error: {error:#}"));
            self.problems.borrow_mut().push(format!("{error:#}"));
        }
    }

    /// Fails if no part ran, a part failed or a goal was missed.
    pub fn verdict(self) -> Result<()> {
        let problems = self.problems.into_inner();
        ensure!(
            self.args.part.is_empty() || self.any_selected.get(),
            "no benchmark part matches the filter; use a part name from docs/benchmarks.md"
        );
        ensure!(problems.is_empty(), "{}", problems.join("\n"));
        Ok(())
    }
}
