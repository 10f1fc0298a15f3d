//! Builds the workspace once and runs its test binaries, normally through cargo-nextest.
//!
//! Later stages reuse the recorded list of binaries, so they neither rebuild nor wait for cargo's lock.
//! The complete output of each command is written to `target/test/<name>.log`.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::Value;

use super::report::Outcome;
use super::{Context, results};
use crate::progress::{Step, print_line};
use crate::{cluster, sh};

const BINARIES: &str = "binaries.json";
const METADATA: &str = "cargo-metadata.json";

/// Additional environment variables for tests.
pub type Env = Vec<(&'static str, OsString)>;

/// The built test binaries.
pub struct Runner {
    nextest: PathBuf,
    /// Output of `cargo nextest list`.
    binaries: Value,
}

impl Runner {
    /// Builds every binary and test binary of the workspace.
    pub fn build(context: &Context) -> Result<Self> {
        let nextest = cluster::nextest()?;
        cargo(context, "build", &["build", "--workspace", "--bins", "--tests"])?;
        fs::write(context.logs.join(METADATA), metadata(context)?)?;
        let mut list = sh::cmd(
            &nextest,
            [
                "nextest",
                "list",
                "--workspace",
                "--list-type=binaries-only",
                "--message-format=json",
            ],
        );
        let binaries = sh::run("list the test binaries", list.current_dir(&context.workspace))?;
        fs::write(context.logs.join(BINARIES), &binaries)?;
        Ok(Self {
            nextest,
            binaries: serde_json::from_str(&binaries)?,
        })
    }

    /// Runs the tests of a profile in `.config/nextest.toml`, each in its own process.
    pub fn nextest(&self, context: &Context, profile: &str, env: Env) -> Result<Outcome> {
        self.nextest_matching(context, profile, "all()", env)
    }

    /// Like [`Self::nextest`], for the profile's tests that match a nextest filterset.
    pub fn nextest_matching(
        &self,
        context: &Context,
        profile: &str,
        filterset: &str,
        env: Env,
    ) -> Result<Outcome> {
        let report = context
            .workspace
            .join(format!("target/nextest/{profile}/junit.xml"));
        if report.exists() {
            fs::remove_file(&report)?;
        }
        let mut command = sh::cmd(
            &self.nextest,
            [
                "nextest",
                "run",
                "--no-tests=pass",
                "--run-ignored=all",
                "--color=never",
                "--profile",
                profile,
                "--filterset",
                filterset,
            ],
        );
        command
            .arg("--binaries-metadata")
            .arg(context.logs.join(BINARIES))
            .arg("--cargo-metadata")
            .arg(context.logs.join(METADATA))
            .args(&context.args.filter)
            .current_dir(&context.workspace)
            .env_remove("HOLDFAST_E2E_KUBECONFIG")
            .env_remove("HOLDFAST_E2E_CONTROL_PLANE")
            .envs(seed(context))
            .envs(env);
        let log = context.log(profile);
        let success = run_logged(profile, &log, &mut command)?;
        let xml = fs::read_to_string(report)
            .with_context(|| format!("nextest wrote no report:\n{}", sh::tail_of_file(&log, 20)))?;
        Ok(verify(
            results::from_junit(&xml)?,
            success,
            &context.args.filter,
            &log,
        ))
    }

    /// Runs the tests of `binary` (a nextest binary id) whose names start with `module` in a single process.
    ///
    /// For suites that share in-process state, which nextest's process-per-test model does not support.
    pub fn libtest(
        &self,
        context: &Context,
        label: &str,
        (binary, module): (&str, &str),
        env: Env,
    ) -> Result<Outcome> {
        let path = self.binaries["rust-binaries"][binary]["binary-path"]
            .as_str()
            .with_context(|| format!("there is no test binary {binary}"))?;
        let filter = &context.args.filter;
        let listed = sh::run("list the tests", &mut sh::cmd(path, ["--list"]))?;
        let tests = listed
            .lines()
            .filter_map(|line| line.strip_suffix(": test"))
            .filter(|name| {
                name.starts_with(module)
                    && (filter.is_empty() || filter.iter().any(|part| name.contains(part)))
            });
        let mut command = sh::cmd(
            path,
            [
                "-Zunstable-options",
                "--format=json",
                "--report-time",
                "--show-output",
                "--test-threads=6",
            ],
        );
        // RUSTC_BOOTSTRAP unlocks the JSON format. The empty name keeps an empty selection from running every test.
        command
            .env("RUSTC_BOOTSTRAP", "1")
            .args(["--exact", ""])
            .args(tests)
            .envs(seed(context))
            .envs(env);
        let name = format!("{label}-{}", binary.replace("::", "-"));
        let log = context.log(&name);
        let success = run_logged(&name, &log, &mut command)?;
        Ok(verify(
            results::from_libtest(binary, &fs::read_to_string(&log)?),
            success,
            filter,
            &log,
        ))
    }

    /// Path of the workspace binary `name`.
    pub fn binary(&self, name: &str) -> Result<PathBuf> {
        let target = self.binaries["rust-build-meta"]["target-directory"]
            .as_str()
            .context("nextest reported no target directory")?;
        Ok(Path::new(target).join("debug").join(name))
    }
}

/// Fixes the seed of randomized tests, so that a commit always gets the same result. The full tier tries new seeds.
fn seed(context: &Context) -> Option<(&'static str, &'static str)> {
    const SEED: &str = "PROPTEST_RNG_SEED";
    (!context.args.full && std::env::var_os(SEED).is_none()).then_some((SEED, "20260101"))
}

/// Adds a failure if the process failed without a failing test, or if an unfiltered run ran nothing.
fn verify(mut outcome: Outcome, success: bool, filter: &[String], log: &Path) -> Outcome {
    let name = log.display().to_string();
    if outcome.failures().count() > 0 {
        print_line(format!("the output of the failed tests is in {name}"));
    } else if !success {
        outcome.check(
            &name,
            Err(anyhow!("the test process failed:\n{}", sh::tail_of_file(log, 20))),
        );
    } else if outcome.passed() == 0 && filter.is_empty() {
        outcome.check(&name, Err(anyhow!("no test ran")));
    }
    outcome
}

/// Returns the JSON of `cargo metadata` for the workspace's own crates.
pub fn metadata(context: &Context) -> Result<String> {
    sh::run(
        "list the workspace's crates",
        context
            .cargo()
            .args(["metadata", "--format-version=1", "--no-deps"]),
    )
}

/// Runs a cargo command. The error includes the end of its output.
pub fn cargo(context: &Context, name: &str, args: &[&str]) -> Result<()> {
    let log = context.log(name);
    let success = run_logged(name, &log, context.cargo().args(args))?;
    ensure!(success, "see {}\n{}", log.display(), sh::tail_of_file(&log, 80));
    Ok(())
}

/// Runs `command` with its output in `log`, shows its progress, and returns whether it succeeded.
fn run_logged(name: &str, log: &Path, command: &mut Command) -> Result<bool> {
    let mut file = File::create(log).with_context(|| format!("cannot write {}", log.display()))?;
    let step = Step::start(name);
    let (reader, writer) = std::io::pipe()?;
    let mut child = command
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()
        .with_context(|| format!("cannot start {name}"))?;
    // `command` holds the write ends of the pipe; reading would never finish with them open.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    for line in BufReader::new(reader).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        writeln!(file, "{line}")?;
        match line.split_whitespace().next() {
            Some("Compiling" | "Checking" | "PASS") => {
                step.note(line.trim().chars().take(100).collect::<String>())
            }
            Some("FAIL") => print_line(&line),
            Some(_) | None => {}
        }
    }
    Ok(child.wait()?.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crashed_or_empty_run_is_a_failure() {
        let failures = |outcome, success| verify(outcome, success, &[], Path::new("log")).failures().count();
        assert_eq!(failures(Outcome::of("test", Ok(())), true), 0);
        assert_eq!(failures(Outcome::of("test", Ok(())), false), 1);
        assert_eq!(failures(Outcome::default(), true), 1);
    }
}
