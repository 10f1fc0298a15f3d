//! The programs of the workspace, built once for every stage.
//!
//! Promise: one call of cargo builds them all, tests included. Cargo chooses the features of dependencies for the packages
//! that it is asked for: with a call for each stage it would compile most of them again and again.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;

use super::report::Outcome;
use super::{Context, cargo};
use crate::progress::{say, seconds};

/// A program that cargo built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program {
    /// The name of its target: of a test, of a library or of a program.
    pub name: String,
    /// Whether it runs tests; else it is what the crate is for.
    is_test: bool,
    /// Whether it is of the crate's folder `tests`.
    pub is_integration: bool,
    path: PathBuf,
    /// The crate's folder.
    folder: PathBuf,
}

/// Every program of the workspace.
#[derive(Debug, Default)]
pub struct Programs(Vec<Program>);

impl Programs {
    /// Builds what is not built yet.
    pub fn build(context: &Context) -> Result<Self> {
        let mut command = context.cargo();
        command
            .args(["build", "--workspace", "--all-targets"])
            .arg("--message-format=json-render-diagnostics");
        let log = context.log("build");
        let mut programs = Vec::new();
        if !cargo::stream("building every program", &log, &mut command, |line| {
            programs.extend(read(line));
        })? {
            cargo::show_failures(&log);
            bail!("the workspace does not build, see {}", log.display());
        }
        Ok(Self(programs))
    }

    /// The test programs of the crate in the folder `of`, as in `e2e`.
    pub fn tests(&self, of: &str) -> Vec<Program> {
        let wanted = |program: &&Program| program.is_test && program.folder.ends_with(of);
        self.0.iter().filter(wanted).cloned().collect()
    }

    /// One of them. It is an error if there is none of this name.
    pub fn test(&self, of: &str, name: &str) -> Result<Program> {
        let mut all = self.tests(of).into_iter();
        all.find(|program| program.name == name)
            .with_context(|| format!("the crate {of} has no test program {name}"))
    }

    /// Where the program `name` itself is.
    pub fn path(&self, name: &str) -> Result<&Path> {
        let mut all = self.0.iter().filter(|program| !program.is_test);
        let found = all.find(|program| program.name == name);
        Ok(&found
            .with_context(|| format!("cargo built no program {name}"))?
            .path)
    }
}

/// The program that a line of cargo's messages tells of, if it does.
fn read(line: &str) -> Option<Program> {
    #[derive(Deserialize)]
    struct Message {
        manifest_path: PathBuf,
        target: Target,
        profile: Profile,
        executable: PathBuf,
    }
    #[derive(Deserialize)]
    struct Target {
        name: String,
        kind: Vec<String>,
    }
    #[derive(Deserialize)]
    struct Profile {
        test: bool,
    }
    let message: Message = serde_json::from_str(line).ok()?;
    Some(Program {
        name: message.target.name,
        is_test: message.profile.test,
        is_integration: message.target.kind.iter().any(|kind| kind == "test"),
        path: message.executable,
        folder: message.manifest_path.parent()?.to_owned(),
    })
}

/// How test programs are run.
#[derive(Debug, Clone, Default)]
pub struct How<'a> {
    /// What the name of each log begins with.
    pub name: &'a str,
    /// Arguments of each.
    pub arguments: &'a [&'a str],
    /// Variables of each.
    pub variables: Vec<(&'a str, String)>,
}

impl How<'_> {
    /// Runs `programs`, at most so many at once, and counts their tests.
    pub fn run(&self, context: &Context, programs: &[Program], at_once: usize) -> Outcome {
        let next = AtomicUsize::new(0);
        let queue = || {
            let mut outcome = Outcome::default();
            while let Some(program) = programs.get(next.fetch_add(1, Ordering::Relaxed)) {
                outcome.add(self.told(context, program));
            }
            outcome
        };
        let mut whole = Outcome::default();
        std::thread::scope(|scope| {
            let lanes: Vec<_> = (0..at_once).map(|_| scope.spawn(queue)).collect();
            for queue in lanes {
                match queue.join() {
                    Ok(outcome) => whole.add(outcome),
                    Err(_) => whole.failed.push("what runs test programs panicked".to_owned()),
                }
            }
        });
        whole
    }

    /// Runs one, and says how long it took.
    fn told(&self, context: &Context, program: &Program) -> Outcome {
        let started = Instant::now();
        let outcome = self.one(context, program).unwrap_or_else(|error| Outcome {
            failed: vec![format!("{}: {error:#}", program.name)],
            ..Outcome::default()
        });
        say(format!(
            "{}: {} passed, {} failed ({})",
            program.name,
            outcome.passed,
            outcome.failed.len(),
            seconds(started.elapsed())
        ));
        outcome
    }

    /// As `cargo test` would: in the crate's folder.
    fn one(&self, context: &Context, program: &Program) -> Result<Outcome> {
        let mut command = Command::new(&program.path);
        command
            .args(self.arguments)
            .current_dir(&program.folder)
            .env("CARGO_MANIFEST_DIR", &program.folder)
            .envs(self.variables.iter().cloned());
        let log = context.log(&format!("{}-{}", self.name.replace(' ', "-"), program.name));
        cargo::run_program(&program.name, &log, &mut command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_read_from_cargos_messages() {
        let message = |name: &str, test: bool, executable: &str| {
            format!(
                r#"{{"reason":"compiler-artifact","package_id":"x","manifest_path":"/x/crates/cli/Cargo.toml","target":{{"kind":["test"],"name":"{name}"}},"profile":{{"opt_level":"0","test":{test}}},"executable":{executable},"fresh":true}}"#
            )
        };
        let lines = [
            "   Compiling one v0.1.0".to_owned(),
            message("a-library", false, "null"),
            message("quota", true, r#""/t/quota-1""#),
            message("quota", false, r#""/t/quota""#),
            r#"{"reason":"build-finished","success":true}"#.to_owned(),
        ];
        let programs = Programs(lines.iter().filter_map(|line| read(line)).collect());
        assert_eq!(programs.0.len(), 2, "{programs:?}");
        assert_eq!(programs.path("quota").expect("built"), Path::new("/t/quota"));
        let test = programs.test("cli", "quota").expect("built");
        assert_eq!(
            (test.path, test.folder),
            ("/t/quota-1".into(), "/x/crates/cli".into())
        );
        assert!(programs.test("cli", "other").is_err() && programs.tests("core").is_empty());
    }
}
