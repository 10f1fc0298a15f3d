//! The arguments of `cargo xtask demo`, and the checks that run before the demo is compiled. The demo itself is in
//! devtools.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

use crate::cluster::{DownloadFailed, Mode, preflight, rootless, tools};
use crate::paths::{self, DEFAULT_CLUSTER};
use crate::progress::{ProgressStep, log_details_to, print_line};
use crate::test::Engine;
use crate::{cargo, sh};

/// The log of the demo's build, set-up and waits, relative to the workspace.
pub const LOG: &str = "target/demo.log";

/// Checks the prerequisites, builds kopia and devtools with their output in a new [`LOG`], and replaces this process
/// with devtools. `demo` is the parsed form of `args`.
pub(crate) fn exec(demo: &Args, args: &[OsString]) -> Result<()> {
    demo.check()?;

    let workspace = paths::workspace()?;
    std::fs::create_dir_all(workspace.join("target"))?;
    std::fs::write(workspace.join(LOG), "")?;
    log_details_to(&workspace.join(LOG))?;
    print_line(format!("The details of each step are in {LOG}."));
    print_line(demo.choose_engine()?.to_string());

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
    /// Repository engine. Default: Kopia, or Restic if kopia cannot be downloaded.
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

    /// Chooses the engine, which builds kopia unless `--engine` asks for Restic.
    ///
    /// # Errors
    /// If kopia does not compile, or `--engine` asks for Kopia and kopia cannot be downloaded.
    pub fn choose_engine(&self) -> Result<EngineChoice> {
        let chosen = |engine| EngineChoice {
            engine,
            kopia_failure: None,
        };
        Ok(match self.engine {
            Some(Engine::Restic) => chosen(Engine::Restic),
            Some(Engine::Kopia) => tools::kopia().map(|_| chosen(Engine::Kopia))?,
            None => match tools::try_kopia()? {
                Ok(_) => chosen(Engine::Kopia),
                Err(failure) => EngineChoice {
                    engine: Engine::Restic,
                    kopia_failure: Some(failure),
                },
            },
        })
    }

    /// The number of backups in the mass deletion.
    pub fn backups(&self, engine: Engine) -> usize {
        let default = match engine {
            // Each backup commits an index, and lists the repository again.
            Engine::Kopia => 100,
            Engine::Restic => 200,
        };
        self.objects.unwrap_or(default).into()
    }

    /// Prints the mode.
    ///
    /// # Errors
    /// If a prerequisite is missing, or the cluster exists in the other mode.
    fn check(&self) -> Result<()> {
        if self.kubeconfig.is_none() {
            let workspace = paths::workspace()?;
            preflight::check(&workspace, self.mode(), rootless::LEFT_OUT)?;
            preflight::check_existing(&workspace, &self.name, self.mode())?;
        }
        Ok(())
    }
}

/// The engine of a demo. It is displayed as a sentence, with the reason if Restic replaces Kopia.
pub struct EngineChoice {
    pub engine: Engine,
    kopia_failure: Option<DownloadFailed>,
}

impl fmt::Display for EngineChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kopia_failure {
            Some(failure) => write!(f, "Engine: {:?}, because {failure}.", self.engine),
            None => write!(f, "Engine: {:?}.", self.engine),
        }
    }
}
