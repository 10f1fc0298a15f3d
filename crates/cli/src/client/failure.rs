//! Errors that map to the CLI's exit codes, which `--help` lists.

use std::fmt;

/// Shown at the end of `--help`.
pub const CODES: &str = "Exit codes:
  0  success
  1  error; the message gives the cause and the next step
  2  invalid arguments
  3  missing RBAC permission; the message names the verb and the resource
  4  not confirmed: the prompt was declined, or there is no terminal and no --yes
  5  partial failure; the output lists the failed objects
  6  doctor found errors";

/// A failure with its own exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// The user lacks an RBAC permission.
    Forbidden,
    /// The user did not confirm.
    NotConfirmed,
    /// The command partially failed.
    Partial,
    /// `doctor` found errors.
    Unhealthy,
}

impl Code {
    /// The process's exit code.
    pub fn number(self) -> u8 {
        match self {
            Self::Forbidden => 3,
            Self::NotConfirmed => 4,
            Self::Partial => 5,
            Self::Unhealthy => 6,
        }
    }
}

/// An error message with an exit code.
#[derive(Debug)]
pub struct Failure {
    code: Code,
    message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

/// Creates an error that exits with `code`.
pub fn failure(code: Code, message: String) -> anyhow::Error {
    Failure { code, message }.into()
}

/// Whether the error is a missing RBAC permission.
pub fn is_forbidden(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<Failure>()
        .is_some_and(|failure| failure.code == Code::Forbidden)
}

/// The exit code for an error.
pub fn code_of(error: &anyhow::Error) -> u8 {
    error
        .downcast_ref::<Failure>()
        .map_or(1, |failure| failure.code.number())
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context as _;

    #[test]
    fn failures_map_to_documented_exit_codes() {
        assert_eq!(code_of(&anyhow::anyhow!("x")), 1);
        let denied: anyhow::Result<()> = Err(failure(Code::Forbidden, "no".into()));
        assert_eq!(code_of(&denied.context("while asking").unwrap_err()), 3);
        for code in [
            Code::Forbidden,
            Code::NotConfirmed,
            Code::Partial,
            Code::Unhealthy,
        ] {
            assert!(CODES.contains(&format!("\n  {}  ", code.number())));
        }
    }
}
