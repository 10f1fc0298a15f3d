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

/// Succeeds if `yes` is set or the user types "yes"; otherwise fails with [`Code::NotConfirmed`].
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

    if is_yes(&read_answer(&format!("{question} Type yes to continue: "))?) {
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
    let answer = ask_until(&format!("{question} Type yes or no: "), |answer| {
        is_yes(answer).then_some(())
    })?;
    Ok(answer.is_some())
}

/// Asks for a number from 1 to `count`, and returns its index, or `None` for the answer no. Fails as [`ask`] does.
pub fn choose(question: &str, count: usize) -> Result<Option<usize>> {
    let numbers: Vec<_> = (1..=count).map(|number| number.to_string()).collect();
    ask_until(
        &format!("{question} Type {} or no: ", numbers.join(", ")),
        |answer| numbers.iter().position(|number| number == answer),
    )
}

/// Repeats the prompt until `parse` accepts the answer, or the answer is no.
fn ask_until<T>(prompt: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>> {
    loop {
        let answer = read_answer(prompt)?;
        // An empty line still has its line break.
        let has_input_ended = answer.is_empty();
        if has_input_ended {
            return Err(failure(
                Code::NotConfirmed,
                "no answer: nothing was changed".to_owned(),
            ));
        }

        let parsed = parse(answer.trim());
        if parsed.is_some() || answer.trim().eq_ignore_ascii_case("no") {
            return Ok(parsed);
        }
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

fn is_yes(answer: &str) -> bool {
    answer.trim().eq_ignore_ascii_case("yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_full_yes_confirms() {
        assert!(is_yes("yes\n") && is_yes(" YES "));
        for no in ["", "\n", "y", "yes please", "no"] {
            assert!(!is_yes(no), "{no:?}");
        }
    }
}
