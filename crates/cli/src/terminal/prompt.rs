//! Prompts the user to confirm an irreversible action.
//!
//! Without a terminal the action is declined unless `--yes` was given. The prompt goes to stderr to keep
//! stdout machine-readable.

#[cfg(not(test))]
use std::io::{IsTerminal as _, stdin};

use anyhow::{Context as _, Result};

use crate::client::failure::{Code, failure};
use crate::terminal::{output, spinner};
#[cfg(test)]
use crate::testing::terminal::stdin;

/// Warns that changing this ClusterRepository affects all its namespaces, despite `-n`. Call this before the change.
pub fn warn_of_shared_change(repository: &str) {
    crate::client::warn(&format!(
        "this affects every namespace that uses ClusterRepository {repository}."
    ));
}

/// Succeeds if `yes` is set or the user types "yes". Fails with [`Code::NotConfirmed`] after "no", or without an answer.
pub fn confirm(question: &str, yes: bool) -> Result<()> {
    if yes {
        return Ok(());
    }

    if crate::terminal::transcript::is_recording() {
        return Err(failure(
            Code::NotConfirmed,
            "the console cannot ask for this confirmation, so nothing was changed: review the steps below, then run \
             the command in a terminal"
                .to_owned(),
        ));
    }
    if !stdin().is_terminal() {
        return Err(failure(
            Code::NotConfirmed,
            "cannot ask for confirmation without a terminal, so nothing was changed: review the \
             output above, then rerun with --yes"
                .to_owned(),
        ));
    }

    let prompt = format!("{question} Type yes to continue: ");
    if ask_until(&prompt, &["yes".to_owned()])?.is_some() {
        return Ok(());
    }
    Err(failure(
        Code::NotConfirmed,
        "not confirmed: nothing was changed".to_owned(),
    ))
}

/// Whether a user can answer a question.
pub fn is_possible() -> bool {
    stdin().is_terminal() && !crate::terminal::transcript::is_recording()
}

/// Asks a yes-or-no question and returns the answer. Fails with [`Code::NotConfirmed`] if the input
/// ends.
pub fn ask(question: &str) -> Result<bool> {
    let answer = ask_until(&format!("{question} Type yes or no: "), &["yes".to_owned()])?;
    Ok(answer.is_some())
}

/// Asks for a number from 1 to `count`, and returns its index, or `None` for the answer no. Fails as [`ask`] does.
pub fn choose(question: &str, count: usize) -> Result<Option<usize>> {
    let numbers: Vec<_> = (1..=count).map(|number| number.to_string()).collect();
    ask_until(&format!("{question} {}", list_choices(&numbers)), &numbers)
}

fn list_choices(choices: &[String]) -> String {
    format!("Type {} or no: ", choices.join(", "))
}

/// Asks until the answer is one of the `choices`, and returns its index, or `None` for the answer no. A typing mistake
/// must not end a command whose checks have taken minutes.
fn ask_until(prompt: &str, choices: &[String]) -> Result<Option<usize>> {
    let mut answer = read_answer(prompt)?;
    loop {
        // An empty line still has its line break.
        let has_input_ended = answer.is_empty();
        if has_input_ended {
            return Err(failure(
                Code::NotConfirmed,
                "no answer: nothing was changed".to_owned(),
            ));
        }

        let is = |word: &str| answer.trim().eq_ignore_ascii_case(word);
        let chosen = choices.iter().position(|choice| is(choice));
        if chosen.is_some() || is("no") {
            return Ok(chosen);
        }
        answer = read_answer(&list_choices(choices))?;
    }
}

fn read_answer(prompt: &str) -> Result<String> {
    output::print_stderr(prompt);
    let mut answer = String::new();
    stdin()
        .read_line(&mut answer)
        .context("cannot read the answer from stdin")?;

    // The time that the user took is not a wait.
    spinner::clear();
    Ok(answer)
}
