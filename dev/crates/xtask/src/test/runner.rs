//! Builds the workspace once and runs its test binaries, normally through cargo-nextest.
//!
//! Later stages reuse the recorded list of binaries, so they neither rebuild nor wait for cargo's lock.
//! The complete output of each command is written to `target/test/<name>.log`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::Value;

use super::report::Outcome;
use super::selection::Test;
use super::{Context, results};
use crate::progress::{ProgressStep, print_line};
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
    /// Every test, grouped by binary.
    pub tests: Vec<Test>,
}

impl Runner {
    /// Builds every binary and test binary of the workspace.
    pub fn build(context: &Context) -> Result<Self> {
        let nextest = cluster::nextest()?;
        cargo(context, "build", &["build", "--workspace", "--bins", "--tests"])?;
        let metadata = sh::run(
            "list the crates",
            context
                .cargo()
                .args(["metadata", "--format-version=1", "--no-deps"]),
        )?;
        fs::write(context.logs.join(METADATA), metadata)?;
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
        let binaries = serde_json::from_str(&binaries)?;
        Ok(Self {
            nextest,
            tests: list_tests(&binaries)?,
            binaries,
        })
    }

    /// Runs each of `tests` in its own process, with a profile of `.config/nextest.toml`. `label` names the log.
    ///
    /// # Errors
    /// If a prerequisite cannot be installed or nextest writes no report. A failed test is part of the outcome.
    pub fn nextest(
        &self,
        context: &Context,
        profile: &str,
        label: &str,
        tests: &[&Test],
        env: Env,
    ) -> Result<Outcome> {
        if tests.is_empty() {
            return Ok(Outcome::default());
        }
        let report = context
            .workspace
            .join(format!("target/nextest/{profile}/junit.xml"));
        if report.exists() {
            fs::remove_file(&report)?;
        }
        let filterset =
            |test: &&Test| format!("--filterset=binary_id(={}) & test(={})", test.binary, test.name);
        let mut command = sh::cmd(&self.nextest, ["nextest", "run", "--profile", profile]);
        command
            .args(["--run-ignored=all", "--color=never"])
            .arg("--binaries-metadata")
            .arg(context.logs.join(BINARIES))
            .arg("--cargo-metadata")
            .arg(context.logs.join(METADATA))
            .args(tests.iter().map(filterset))
            .current_dir(&context.workspace)
            .envs(prepare(context, tests)?)
            .envs(env);
        let log = context.log(label);
        let success = run_logged(label, &log, &mut command)?;
        let xml = fs::read_to_string(report)
            .with_context(|| format!("nextest wrote no report:\n{}", sh::tail_of_file(&log, 20)))?;
        Ok(verify(results::from_junit(&xml)?, success, tests.len(), &log))
    }

    /// Runs `tests`, which belong to one binary, in a single process.
    ///
    /// For suites that share in-process state, which nextest's process-per-test model does not support.
    pub fn libtest(&self, context: &Context, label: &str, tests: &[&Test], env: Env) -> Result<Outcome> {
        let binary = &tests.first().context("no test is selected")?.binary;
        let mut command = libtest_command(&self.binaries["rust-binaries"][binary])?;
        command
            .args([
                "--report-time",
                "--test-threads=6",
                "--include-ignored",
                "--exact",
            ])
            .args(tests.iter().map(|test| &test.name))
            .envs(prepare(context, tests)?)
            .envs(env);
        let name = format!("{label}-{}", binary.replace("::", "-").replace('/', "-"));
        let log = context.log(&name);
        let success = run_logged(&name, &log, &mut command)?;
        let outcome = results::from_libtest(binary, &fs::read_to_string(&log)?);
        Ok(verify(outcome, success, tests.len(), &log))
    }

    /// Path of the workspace binary `name`.
    pub fn binary(&self, name: &str) -> Result<PathBuf> {
        let target = self.binaries["rust-build-meta"]["target-directory"]
            .as_str()
            .context("nextest reported no target directory")?;
        Ok(Path::new(target).join("debug").join(name))
    }
}

/// A command that runs an entry of nextest's list of binaries with JSON output.
fn libtest_command(binary: &Value) -> Result<Command> {
    let path = binary["binary-path"]
        .as_str()
        .context("nextest reported a binary without a path")?;
    let mut command = sh::cmd(path, ["-Zunstable-options", "--format=json"]);
    // Unlocks the JSON format on a stable toolchain.
    command.env("RUSTC_BOOTSTRAP", "1");
    Ok(command)
}

/// Asks the binaries for their tests, because nextest does not report why a test is ignored.
fn list_tests(binaries: &Value) -> Result<Vec<Test>> {
    let mut tests = Vec::new();
    for (id, binary) in binaries["rust-binaries"]
        .as_object()
        .context("nextest reported no binaries")?
    {
        for line in sh::run("list the tests", libtest_command(binary)?.arg("--list"))?.lines() {
            let event: Value = serde_json::from_str(line)?;
            if let Some(name) = event["name"].as_str() {
                let declaration = event["ignore_message"].as_str().unwrap_or_default();
                tests.push(Test::new(id, name, declaration).with_context(|| format!("{id} {name}"))?);
            }
        }
    }
    Ok(tests)
}

/// Installs the programs that `tests` need, and returns the environment of the tier.
fn prepare(context: &Context, tests: &[&Test]) -> Result<Env> {
    const SEED: &str = "PROPTEST_RNG_SEED";
    let mut programs = Vec::new();
    for need in tests.iter().flat_map(|test| &test.needs).collect::<BTreeSet<_>>() {
        programs.extend(need.install(&context.workspace)?);
    }
    let mut env: Env = vec![("PATH", cluster::path_with(&programs)?)];
    if context.args.full {
        env.push(("HOLDFAST_DIFFERENTIAL_CASES", "20".into()));
        env.push(("HOLDFAST_SWEEP", "whole".into()));
    } else if std::env::var_os(SEED).is_none() {
        // A commit always gets the same result. The full tier tries new seeds.
        env.push((SEED, "20260101".into()));
    }
    Ok(env)
}

/// Adds a failure if the process failed without a failing test, or if it did not run every selected test.
fn verify(mut outcome: Outcome, success: bool, selected: usize, log: &Path) -> Outcome {
    let name = log.display().to_string();
    if outcome.failures().count() > 0 {
        print_line(format!("the output of the failed tests is in {name}"));
    } else if !success {
        outcome.check(
            &name,
            Err(anyhow!("the test process failed:\n{}", sh::tail_of_file(log, 20))),
        );
    } else if outcome.passed() != selected {
        outcome.check(
            &name,
            Err(anyhow!("{} of {selected} tests ran", outcome.passed())),
        );
    }
    outcome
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
    let step = ProgressStep::start(name);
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
        let failures = |outcome, success| verify(outcome, success, 1, Path::new("log")).failures().count();
        assert_eq!(failures(Outcome::of("test", Ok(())), true), 0);
        assert_eq!(failures(Outcome::of("test", Ok(())), false), 1);
        assert_eq!(failures(Outcome::default(), true), 1);
    }
}
