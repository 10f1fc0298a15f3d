//! Prompts the user to confirm an irreversible action.
//!
//! Without a terminal the action is declined unless `--yes` was given. The prompt goes to stderr to keep
//! stdout machine-readable.

use std::io::{BufRead as _, IsTerminal as _, Write as _};

use anyhow::{Context as _, Result};

use crate::client::failure::{Code, failure};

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
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return Err(failure(
            Code::NotConfirmed,
            "cannot ask for confirmation without a terminal, so nothing was changed: review the \
             output above, then rerun with --yes"
                .to_owned(),
        ));
    }
    let mut stderr = std::io::stderr();
    write!(stderr, "{question} Type yes to continue: ").context("cannot write the prompt")?;
    stderr.flush().context("cannot write the prompt")?;
    let mut answer = String::new();
    stdin
        .lock()
        .read_line(&mut answer)
        .context("cannot read the confirmation from stdin")?;
    if is_yes(&answer) {
        return Ok(());
    }
    Err(failure(
        Code::NotConfirmed,
        "not confirmed: nothing was changed".to_owned(),
    ))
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
