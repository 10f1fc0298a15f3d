//! Runs the commands of a page on a real cluster, as a reader would at a terminal.

use std::ffi::OsString;
use std::time::{Duration, Instant};
use std::{fs, process, thread};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use crate::page::{Block, Command, Page, Place, checkout};
use crate::replay::{Replay, Step, is_updating};
use crate::{output, situations};

/// Commands that only read what the operator updates in the background. They are repeated until the page is right.
const REPEATED: [&str; 7] = [
    "kubectl describe ",
    "kubectl get ",
    "kubectl holdfast deletions ",
    "kubectl holdfast doctor ",
    "kubectl holdfast quota -",
    "kubectl holdfast snapshots ",
    "kubectl holdfast status ",
];
const PATIENCE: Duration = Duration::from_mins(3);
/// An update waits in vain for each output that has changed.
const PATIENCE_OF_UPDATE: Duration = Duration::from_secs(30);

/// Discards the unused answers at the end, because `script` would wait two seconds for their reader.
const RUN_SCRIPT: &str =
    "bash -eo pipefail .script > .output 2>&1; code=$?; while read -r -t 0.05; do :; done; exit $code";

/// A file in the working directory. While it exists, commands use it instead of the administrator's kubeconfig.
pub(crate) const READER_KUBECONFIG: &str = ".kubeconfig";

/// More than any command of an `sh` block asks.
const MAX_QUESTIONS: usize = 8;

/// A working directory with the chart, the examples and `dev`, from which commands reach the cluster.
///
/// The cluster must be disposable. The pages use the namespaces `shop` and `blog`, and change Helm values.
pub struct Shell {
    directory: TempDir,
    /// Added to this process's environment, which together must have a kubeconfig, the plugin and the bucket's keys.
    pub variables: Vec<(&'static str, OsString)>,
    /// Added to each `init` of a bucket, such as `--endpoint=URL`.
    pub init_flags: String,
    /// Pairs of a value in the pages and the one to use instead.
    replacements: Vec<(&'static str, String)>,
}

impl Shell {
    /// # Errors
    /// If the working directory cannot be prepared.
    pub fn new() -> Result<Self> {
        let shell = Self {
            directory: tempfile::tempdir()?,
            variables: vec![("CHECKOUT", checkout()?.into())],
            init_flags: String::new(),
            replacements: Vec::new(),
        };
        shell.run(r#"cp -r "$CHECKOUT/charts" "$CHECKOUT/examples" .; ln -s "$CHECKOUT/dev" ."#)?;
        Ok(shell)
    }

    /// Uses another bucket than `my-bucket`.
    pub fn use_bucket(&mut self, bucket: &str) {
        self.replacements.push(("my-bucket", bucket.to_owned()));
    }

    /// Sends notifications to another URL than that of a public ntfy topic.
    pub fn use_webhook(&mut self, url: &str) {
        self.replacements.push(("https://ntfy.sh/TOPIC", url.to_owned()));
    }

    /// Runs the blocks that the page at `path` has for a cluster.
    ///
    /// # Errors
    /// If a situation is unknown or fails, or as [`Replay::record`] and [`Replay::finish`].
    pub fn follow(&self, path: &str) -> Result<()> {
        let mut replay = Replay::new(Page::read(path)?, Place::Cluster);
        for step in replay.steps() {
            match step {
                Step::Given(situation) => situations::arrange(self, &situation)
                    .with_context(|| format!("{path}: given {situation}"))?,
                Step::Run(command) => {
                    let (printed, exit_code) = self.run_until_shown(&replay.line(&command), &command)?;
                    replay.record(&command, &printed, exit_code)?;
                }
            }
        }
        replay.finish()
    }

    /// Runs the commands under a heading, answers their questions with yes, and ignores their output.
    pub(crate) fn follow_section(&self, path: &str, heading: &str) -> Result<()> {
        let page = Page::read(path)?;
        let commands: Vec<_> = page.section(heading).flat_map(Block::commands).collect();
        ensure!(!commands.is_empty(), "{path} has no commands under {heading:?}");
        commands.iter().try_for_each(|command| self.run(&command.line))
    }

    /// Runs a script that must succeed, and answers its questions with yes.
    ///
    /// # Errors
    /// If a command of the script fails.
    pub fn run(&self, script: &str) -> Result<()> {
        let (printed, exit_code) = self.execute(script, None)?;
        ensure!(exit_code == 0, "`{script}` exited with {exit_code}:\n{printed}");
        Ok(())
    }

    fn run_until_shown(&self, line: &str, command: &Command) -> Result<(String, u8)> {
        let answers = command.output.is_some().then(|| command.answers());
        let is_repeated = REPEATED.iter().any(|start| line.starts_with(start));
        let deadline = Instant::now()
            + if is_updating() {
                PATIENCE_OF_UPDATE
            } else {
                PATIENCE
            };

        loop {
            let (printed, exit_code) = self.execute(line, answers.clone())?;
            if !is_repeated || Replay::agrees(command, &printed, exit_code) || Instant::now() >= deadline {
                return Ok((printed, exit_code));
            }
            thread::sleep(Duration::from_secs(2));
        }
    }

    /// Returns the output and the exit code. Without `answers`, every answer is yes.
    fn execute(&self, script: &str, answers: Option<Vec<String>>) -> Result<(String, u8)> {
        let answers = answers.unwrap_or_else(|| vec!["yes".to_owned(); MAX_QUESTIONS]);
        let file = |name| self.directory.path().join(name);
        fs::write(
            file(".answers"),
            answers
                .iter()
                .map(|answer| format!("{answer}\n"))
                .collect::<String>(),
        )?;
        fs::write(file(".script"), self.localize(script))?;

        let kubeconfig = Some(file(READER_KUBECONFIG)).filter(|path| path.exists());

        // Only the input is a terminal, so that the plugin asks its questions but draws no spinners.
        let status = process::Command::new("timeout")
            .args(["10m", "script", "--quiet", "--return", "--command"])
            .args([RUN_SCRIPT, "/dev/null"])
            .env("SHELL", "/bin/bash")
            .current_dir(self.directory.path())
            .env("KUBECACHEDIR", file(".cache"))
            .env("XDG_DATA_HOME", file(".data"))
            .envs(self.variables.iter().cloned())
            .envs(kubeconfig.map(|path| ("KUBECONFIG", path)))
            .stdin(fs::File::open(file(".answers"))?)
            .stdout(process::Stdio::null())
            .status()
            .context("cannot run timeout")?;

        let printed = fs::read_to_string(file(".output")).context("cannot run script, of util-linux")?;
        let mut printed = output::with_answers(&printed, &answers);
        for (example, actual) in &self.replacements {
            printed = printed.replace(actual, example);
        }
        // A slow machine gets this advice, however small the backup is.
        let printed = output::without_advice_to_leave(&printed);
        println!("$ {script}\n{printed}");
        let exit_code = status.code().and_then(|code| code.try_into().ok());
        Ok((printed, exit_code.unwrap_or(u8::MAX)))
    }

    /// Adapts a script to this cluster's bucket.
    fn localize(&self, script: &str) -> String {
        // The environment has the keys, for which the pages have placeholders.
        if script.starts_with("export AWS_") {
            return String::new();
        }

        let mut script = script.replace(" init s3://", &format!(" init {} s3://", self.init_flags));
        for (example, actual) in &self.replacements {
            script = script.replace(example, actual);
        }
        script + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_gets_a_terminal_and_its_output_shows_the_answers_and_the_example_values() {
        let mut shell = Shell::new().unwrap();
        shell.use_bucket("archive");
        let script = r#"test -t 0; printf 'Sure? Type yes or no: ' >&2; read -r answer
            echo "$answer" my-bucket $(echo my-bucket | wc -c); exit 6"#;

        let (printed, exit_code) = shell.execute(script, Some(vec!["no".to_owned()])).unwrap();
        assert_eq!(printed, "Sure? Type yes or no: no\nno my-bucket 8\n");
        assert_eq!(exit_code, 6);
    }
}
