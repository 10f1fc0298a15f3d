//! What is asked of real API servers and controller managers of several minor versions, on which no operator runs: the
//! release gate for published figures, and whether the scripted API server answers as a real one does.
//!
//! Promise: each version gets a control plane of its own, which is ended whatever happens; a version that cannot be
//! built or started is a failure, not a skip.

use anyhow::{Result, bail};

use super::programs::{How, Program};
use super::report::Outcome;
use super::{Context, cargo, ended};
use crate::cluster;
use crate::progress::say;

/// Which control planes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Versions {
    /// The oldest and the newest supported.
    Ends,
    /// Every supported one.
    All,
    /// This one.
    One(String),
}

impl Versions {
    /// Reads the value of `--kubernetes`.
    pub fn parse(text: &str) -> Result<Self> {
        match text {
            "ends" => Ok(Self::Ends),
            "all" => Ok(Self::All),
            minor if cluster::MINORS.contains(&minor) => Ok(Self::One(minor.to_owned())),
            other => bail!(
                "{other:?} is not supported: use `ends`, `all` or one of {}",
                cluster::MINORS.join(", ")
            ),
        }
    }

    /// The minor versions, the oldest first: if Kubernetes changed its mind, the newest tells.
    fn minors(&self) -> Vec<String> {
        let all = cluster::MINORS.iter().rev().map(|minor| (*minor).to_owned());
        match self {
            Self::All => all.collect(),
            Self::Ends => {
                let all: Vec<String> = all.collect();
                let ends = [all.first(), all.last()];
                ends.into_iter().flatten().cloned().collect()
            }
            Self::One(minor) => vec![minor.clone()],
        }
    }
}

/// The stage.
pub fn run(context: &Context) -> Result<Outcome> {
    context.programs()?;
    let mut whole = Outcome::default();
    // Tests wait most of the time: two versions take no longer than one.
    for pair in context.versions.minors().chunks(2) {
        std::thread::scope(|scope| {
            let each: Vec<_> = pair
                .iter()
                .map(|minor| scope.spawn(|| told(context, minor)))
                .collect();
            for one in each {
                whole.add(ended(one));
            }
        });
    }
    Ok(whole)
}

/// Runs all of it on one version, and says how it went.
fn told(context: &Context, minor: &str) -> Outcome {
    let outcome = on(context, minor).unwrap_or_else(|error| Outcome {
        failed: vec![format!("Kubernetes {minor}: {error:#}")],
        ..Outcome::default()
    });
    say(format!(
        "control plane of Kubernetes {minor}: {} passed, {} failed",
        outcome.passed,
        outcome.failed.len()
    ));
    outcome
}

/// Builds the programs of each version that are not built yet.
pub fn build(context: &Context) -> Result<()> {
    for minor in context.versions.minors() {
        cluster::build_control_plane(&context.workspace, &minor)?;
    }
    Ok(())
}

fn on(context: &Context, minor: &str) -> Result<Outcome> {
    let name = format!("control-plane-{}", minor.replace('.', "-"));
    let _down = cluster::Ended {
        workspace: &context.workspace,
        name: &name,
    };
    let running = cluster::up(&cluster::Options {
        workspace: context.workspace.clone(),
        name: name.clone(),
        minor: Some(minor.to_owned()),
        control_plane_only: true,
    })?;
    // Not the program that runs: building the workspace has put another one in its place.
    let program = context.programs()?.path("xtask")?;
    let program = format!("'{}' cluster program --name {name}", program.display());
    let asked = |of: &str, names: &[&str], arguments: &[&str]| {
        let how = How {
            name: &name,
            arguments,
            variables: vec![
                (
                    "HOLDFAST_E2E_CONTROL_PLANE",
                    running.kubeconfig().display().to_string(),
                ),
                ("HOLDFAST_E2E_PROGRAM", program.clone()),
            ],
        };
        let programs = context.programs()?;
        let programs: Vec<Program> = names
            .iter()
            .map(|name| programs.test(of, name))
            .collect::<Result<_>>()?;
        anyhow::Ok(cargo::something(how.run(context, &programs, 1)))
    };
    // The ground first, then what stands on it.
    let mut outcome = asked("operator", &["quota_keys", "quota"], &["--show-output"])?;
    // Beside no operator: it makes records by hand.
    outcome.add(asked("cli", &["quota"], &["--show-output"])?);
    outcome.add(asked("operator", &["wave"], &["--show-output", "conformance"])?);
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ends_are_the_oldest_and_the_newest() {
        assert_eq!(Versions::Ends.minors(), ["1.34", "1.37"]);
        assert_eq!(Versions::All.minors().len(), cluster::MINORS.len());
        assert_eq!(Versions::parse("1.36").expect("supported").minors(), ["1.36"]);
        assert!(Versions::parse("1.33").is_err());
    }
}
