//! Holdfast's development commands: `cargo xtask <command>`. Progress goes to standard error, results to
//! standard output.

use std::process::ExitCode;

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    xtask::cli::run()
}

#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    eprintln!(
        "error: `cargo xtask` runs only on Linux. Open this checkout in its dev container (see dev/README.md), or run:
  npx @devcontainers/cli up --workspace-folder .
  npx @devcontainers/cli exec --workspace-folder . cargo xtask demo"
    );
    ExitCode::FAILURE
}
