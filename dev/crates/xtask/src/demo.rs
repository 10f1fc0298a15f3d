//! The arguments of `cargo xtask demo`, and the checks that run before the demo is compiled. The demo itself is in
//! devtools.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

use crate::cluster::{Mode, preflight, rootless, tools};
use crate::paths::{self, DEFAULT_CLUSTER};
use crate::progress::{ProgressStep, log_details_to, print_line};
use crate::test::Engine;
use crate::{cargo, sh};

/// The log of the demo's build, set-up and waits, relative to the workspace.
pub const LOG: &str = "target/demo.log";

/// Builds devtools with Cargo's output in a new [`LOG`], and replaces this process with it.
pub(crate) fn exec(args: &[OsString]) -> Result<()> {
    let workspace = paths::workspace()?;
    std::fs::create_dir_all(workspace.join("target"))?;
    std::fs::write(workspace.join(LOG), "")?;
    log_details_to(&workspace.join(LOG))?;
    print_line(format!("The details of each step are in {LOG}."));
    let step = ProgressStep::start("building the demo");
    let devtools = cargo::build(&workspace, &step, &[cargo::DEVTOOLS], &[])?.remove(0);
    step.done("built");
    Err(sh::cmd(devtools, args).exec()).context("cannot start the demo")
}

/// Arguments of `cargo xtask demo`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Name of the local cluster, which is started if needed.
    #[arg(long, default_value = DEFAULT_CLUSTER, conflicts_with = "kubeconfig")]
    pub name: String,
    /// Run Holdfast as local processes, even if this process has the privileges to run a node.
    #[arg(long, conflicts_with = "kubeconfig")]
    rootless: bool,
    /// Use this cluster instead of a local one.
    #[arg(long, requires = "image_prefix")]
    pub kubeconfig: Option<PathBuf>,
    /// Registry and path of the images for another cluster, as in registry.example/team.
    #[arg(long, requires = "kubeconfig")]
    pub image_prefix: Option<String>,
    /// Use new namespaces instead of deleting the previous run's.
    #[arg(long)]
    pub keep: bool,
    /// Repository engine. Default: Kopia if it is installed, and otherwise Restic.
    #[arg(long, ignore_case = true)]
    engine: Option<Engine>,
    /// Number of backups in the mass deletion, up to the 200 that one Job deletes. Default: 200, or 100 with Kopia.
    #[arg(long, value_parser = clap::value_parser!(u16).range(10..=200))]
    objects: Option<u16>,
}

impl Args {
    /// The mode of the local cluster.
    pub fn mode(&self) -> Mode {
        Mode::choose(self.rootless)
    }

    pub fn engine(&self) -> Engine {
        let default = tools::kopia().map_or(Engine::Restic, |_| Engine::Kopia);
        self.engine.unwrap_or(default)
    }

    /// The number of backups in the mass deletion.
    pub fn objects(&self) -> usize {
        let default = match self.engine() {
            // Each backup costs two kopia processes.
            Engine::Kopia => 100,
            Engine::Restic => 200,
        };
        self.objects.unwrap_or(default).into()
    }

    /// Prints the mode and the engine.
    ///
    /// # Errors
    /// If a prerequisite is missing, or the cluster exists in the other mode.
    pub(crate) fn check(&self) -> Result<()> {
        if self.kubeconfig.is_none() {
            let workspace = paths::workspace()?;
            preflight::check(&workspace, self.mode(), None, rootless::LEFT_OUT)?;
            preflight::check_existing(&workspace, &self.name, self.mode())?;
        }
        match (self.engine(), self.engine) {
            (Engine::Kopia, _) => {
                tools::kopia()?;
                print_line("Engine: Kopia.");
            }
            (Engine::Restic, Some(_)) => print_line("Engine: Restic."),
            (Engine::Restic, None) => print_line("Engine: Restic, because kopia is not in PATH."),
        }
        Ok(())
    }
}
