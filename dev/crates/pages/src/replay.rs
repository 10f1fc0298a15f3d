//! Compares a page with what its commands print, or writes that output to the page.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Result, bail, ensure};

use crate::output::{generated_names, stable, without_progress, wrapped};
use crate::page::{Block, Command, Page, Place, checkout};

/// The environment variable that makes tests write the pages.
const UPDATE: &str = "UPDATE_PAGES";

/// Whether this run writes the pages, instead of failing if one differs.
pub(crate) fn is_updating() -> bool {
    std::env::var_os(UPDATE).is_some()
}

/// What a page's test does next.
#[derive(Debug)]
pub enum Step {
    /// Bring about the situation with this description.
    Given(String),
    /// Run the [`Replay::line`] of the command, and pass the result to [`Replay::record`].
    Run(Command),
}

/// One run of the blocks that a page has for one place.
pub struct Replay {
    page: Page,
    place: Place,
    /// This run's name for each generated name that the page has shown so far.
    names: BTreeMap<String, String>,
    /// Each command of a `console` block that has run, as the page would show it.
    sessions: Vec<String>,
    differences: String,
}

impl Replay {
    pub fn new(page: Page, place: Place) -> Self {
        Self {
            page,
            place,
            names: BTreeMap::new(),
            sessions: Vec::new(),
            differences: String::new(),
        }
    }

    fn blocks(&self) -> impl Iterator<Item = &Block> {
        let blocks = self.page.blocks.iter();
        blocks.filter(|block| block.place == Some(self.place))
    }

    /// All steps, in order.
    pub fn steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        for block in self.blocks() {
            steps.extend(block.given.iter().cloned().map(Step::Given));
            steps.extend(block.commands().into_iter().map(Step::Run));
        }
        steps
    }

    /// The command line, with the generated names of this run.
    pub fn line(&self, command: &Command) -> String {
        let mut line = command.line.clone();
        for shown in generated_names(&command.line) {
            if let Some(actual) = self.names.get(shown) {
                line = line.replace(shown, actual);
            }
        }
        line
    }

    /// Whether the page shows this result for the command.
    pub fn agrees(command: &Command, printed: &str, exit_code: u8) -> bool {
        let is_shown = |shown: &String| stable(shown) == stable(&without_progress(printed));
        exit_code == command.exit_code && command.output.iter().all(is_shown)
    }

    /// Takes what a command has printed, including the answers to its questions.
    ///
    /// # Errors
    /// If the page expects another exit code, so that no update puts an unintended failure on the page.
    pub fn record(&mut self, command: &Command, printed: &str, exit_code: u8) -> Result<()> {
        let line = self.line(command);
        ensure!(
            exit_code == command.exit_code,
            "{}: `{line}` exited with {exit_code} instead of {}:\n{printed}",
            self.page.path,
            command.exit_code
        );
        let Some(shown) = &command.output else {
            return Ok(());
        };

        let actual = wrapped(&without_progress(printed));
        if !Self::agrees(command, printed, exit_code) {
            let diff = similar::TextDiff::from_lines(shown, &actual);
            self.differences += &format!("$ {line}\n{}", diff.unified_diff());
        }
        self.match_names(shown, &actual);
        self.sessions.push(format!("$ {line}\n{actual}"));
        Ok(())
    }

    /// Pairs the names that have the same form, in order. That also works if other parts of the output have changed.
    fn match_names(&mut self, shown: &str, actual: &str) {
        let mut unmatched = generated_names(actual);
        for name in generated_names(shown) {
            if let Some(at) = unmatched.iter().position(|other| stable(other) == stable(name)) {
                self.names
                    .insert(name.to_owned(), unmatched.remove(at).to_owned());
            }
        }
    }

    /// Ends the run after the last step. If the page differs and `UPDATE_PAGES` is set, writes the page.
    ///
    /// # Errors
    /// If the page differs and that variable is not set, or the page cannot be written.
    pub fn finish(self) -> Result<()> {
        let path = &self.page.path;
        if self.differences.is_empty() {
            return Ok(());
        }
        if !is_updating() {
            bail!(
                "{path} differs from the output of its commands. If the new output is right, repeat the test with \
                 {UPDATE}=1.\n{}",
                self.differences
            );
        }

        ensure!(
            Page::read(path)?.text == self.page.text,
            "{path} has changed during the test: repeat the test"
        );
        fs::write(checkout()?.join(path), self.updated_text()).with_context(|| format!("cannot write {path}"))
    }

    /// Replaces every output of the run, so that the names and times on the page fit together.
    fn updated_text(&self) -> String {
        let old: Vec<_> = self.page.text.split_inclusive('\n').collect();
        let mut sessions = self.sessions.iter();
        let mut text = String::new();
        let mut copied = 0;

        for block in self.blocks().filter(|block| block.language == "console") {
            text += &old[copied..block.lines.start].concat();
            copied = block.lines.end;
            for session in sessions.by_ref().take(block.commands().len()) {
                text += &textwrap::indent(session, &block.indent);
            }
        }
        text + &old[copied..].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "Intro\n```console\n$ list\nwiki-bbbbb wiki-ccccc\n```\nThen\n```console\n$ purge wiki-ccccc\nGone.\n```\n";

    fn replay(outputs: [&str; 2], exit_code: u8) -> Result<Replay> {
        let page = Page::parse("docs/page.md", TEXT.to_owned())?;
        let commands: Vec<_> = page.blocks.iter().flat_map(Block::commands).collect();
        let mut replay = Replay::new(page, Place::Simulator);
        for (command, printed) in commands.iter().zip(outputs) {
            replay.record(command, printed, exit_code)?;
        }
        Ok(replay)
    }

    #[test]
    fn other_names_are_no_difference_and_later_commands_use_them() {
        let replay = replay(["wiki-x7k2p   wiki-q5w9z\n", "progress: Waiting.\nGone.\n"], 0).unwrap();
        assert_eq!(replay.differences, "");
        assert_eq!(replay.sessions[1], "$ purge wiki-q5w9z\nGone.\n");
    }

    #[test]
    fn changed_output_is_a_difference_and_an_update_keeps_the_prose() {
        let replay = replay(["NAMES\nwiki-x7k2p wiki-q5w9z\n", "Gone.\n"], 0).unwrap();
        assert!(replay.differences.contains("+NAMES"), "{}", replay.differences);

        let expected = TEXT
            .replace("wiki-bbbbb", "NAMES\nwiki-x7k2p")
            .replace("ccccc", "q5w9z");
        assert_eq!(replay.updated_text(), expected);
    }

    #[test]
    fn unexpected_failure_is_an_error() {
        assert!(replay(["wiki-bbbbb wiki-ccccc\n", "Gone.\n"], 1).is_err());
    }
}
