//! Builds the workspace's programs with Cargo.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::progress::ProgressStep;
use crate::sh;

/// The binary with the development commands that need kube or Holdfast's crates.
pub const DEVTOOLS: &str = "devtools";

/// A command for the cargo binary that launched this process.
pub fn command() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Builds the binaries `names` and returns their paths.
///
/// Selecting the whole workspace keeps the dependencies' features the same as in tests, so nothing is compiled twice.
pub fn build(
    workspace: &Path,
    step: &ProgressStep,
    names: &[&str],
    cargo_args: &[&str],
) -> Result<Vec<PathBuf>> {
    let mut command = command();
    command
        .args(["build", "--workspace"])
        .args(names.iter().map(|name| format!("--bin={name}")))
        .args(cargo_args)
        .arg("--message-format=json-render-diagnostics")
        .current_dir(workspace);
    let action = format!("build {}", names.join(" and "));
    let messages = sh::run_streaming(&action, &mut command, |line| step.note(line.trim()))?;
    let program =
        |name: &&str| executable(&messages, name).with_context(|| format!("cargo built no binary {name}"));
    names.iter().map(program).collect()
}

/// Returns the path of the [`DEVTOOLS`] executable, and builds it first. If it is the running program, the path is
/// `/proc/self/exe`, which survives a rebuild but names another program in any other process.
pub fn devtools(workspace: &Path) -> Result<PathBuf> {
    // The demo starts its cluster while another build holds Cargo's lock.
    if std::env::args_os()
        .next()
        .is_some_and(|program| Path::new(&program).ends_with(DEVTOOLS))
    {
        return Ok("/proc/self/exe".into());
    }
    let step = ProgressStep::start("building devtools");
    Ok(build(workspace, &step, &[DEVTOOLS], &[])?.remove(0))
}

/// Finds the path of the binary `name` in cargo's JSON messages.
fn executable(messages: &str, name: &str) -> Option<PathBuf> {
    messages
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok())
        .filter(|message| message["target"]["name"] == name)
        .find_map(|message| message["executable"].as_str().map(PathBuf::from))
}

/// The plugin that cargo has built beside the running test, whose own depth in the target directory is unspecified.
///
/// # Errors
/// If the plugin is not built.
pub fn plugin_of_test() -> Result<PathBuf> {
    std::env::current_exe()?
        .ancestors()
        .map(|directory| directory.join("kubectl-holdfast"))
        .find(|path| path.is_file())
        .context("the plugin is not built: run `cargo build --bin kubectl-holdfast`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_executable_in_cargo_messages() {
        let messages = r#"{"reason":"compiler-artifact","target":{"name":"other"},"executable":"/x/other"}
{"reason":"compiler-artifact","target":{"name":"holdfast-mover"},"executable":null}
{"reason":"compiler-artifact","target":{"name":"holdfast-mover"},"executable":"/x/holdfast-mover"}
{"reason":"build-finished","success":true}"#;
        assert_eq!(
            executable(messages, "holdfast-mover"),
            Some(PathBuf::from("/x/holdfast-mover"))
        );
        assert_eq!(executable(messages, "holdfast-operator"), None);
    }
}
