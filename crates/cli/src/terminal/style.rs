//! Terminal colors and human-readable sizes and durations.
//!
//! Color is used only on a terminal, and respects `NO_COLOR` and `TERM=dumb`.

use std::io::IsTerminal;

pub use holdfast_core::units::bytes;
use jiff::{SignedDuration, Timestamp};

// Units of time, in seconds.
const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

/// Colors text, if its stream supports that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Style {
    color: bool,
}

impl Style {
    /// For output to `stream`.
    pub fn of(stream: &impl IsTerminal) -> Self {
        let disabled = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
            || std::env::var_os("TERM").is_some_and(|value| value == "dumb");
        Self {
            color: stream.is_terminal() && !disabled && !cfg!(test),
        }
    }

    #[cfg(test)]
    pub const PLAIN: Self = Self { color: false };

    /// Red, for errors and data deletion.
    pub fn bad(self, text: &str) -> String {
        self.paint("1;31", text)
    }

    /// Yellow, for warnings and waits.
    pub fn waits(self, text: &str) -> String {
        self.paint("1;33", text)
    }

    /// Green, for success.
    pub fn good(self, text: &str) -> String {
        self.paint("32", text)
    }

    /// A heading, or a command to copy.
    pub fn strong(self, text: &str) -> String {
        self.paint("1", text)
    }

    /// Help or a usage error, with clap's colors.
    pub fn help(self, text: &clap::builder::StyledStr) -> String {
        if self.color {
            text.ansi().to_string()
        } else {
            text.to_string()
        }
    }

    /// `code` has the parameters of an ANSI Select Graphic Rendition sequence.
    fn paint(self, code: &str, text: &str) -> String {
        if self.color {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }
}

/// `2 min ago`, `in 30 s`.
pub fn ago(then: Timestamp, now: Timestamp) -> String {
    let elapsed = now.duration_since(then);
    if elapsed.is_negative() {
        format!("in {}", span(elapsed.abs()))
    } else {
        format!("{} ago", span(elapsed))
    }
}

/// The largest unit that fits twice: `90 s`, `5 min`, `3 h`, `12 d`.
pub fn span(time: SignedDuration) -> String {
    match time.as_secs() {
        seconds if seconds < 2 * MINUTE => format!("{seconds} s"),
        seconds if seconds < 2 * HOUR => format!("{} min", seconds / MINUTE),
        seconds if seconds < 2 * DAY => format!("{} h", seconds / HOUR),
        seconds => format!("{} d", seconds / DAY),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_are_formatted() {
        assert_eq!(bytes(-5), "0 B");
        assert_eq!(bytes(1_023), "1023 B");
        assert_eq!(bytes(1_536), "1.5 KiB");
        assert_eq!(bytes(i64::MAX), "7.9 EiB");
        let at = |second| Timestamp::from_second(second).unwrap();
        assert_eq!(ago(at(0), at(90)), "90 s ago");
        assert_eq!(ago(at(0), at(7_199)), "119 min ago");
        assert_eq!(ago(at(0), at(7_200)), "2 h ago");
        assert_eq!(ago(at(60), at(30)), "in 30 s");
    }

    #[test]
    fn plain_style_has_no_escape_sequences() {
        assert_eq!(Style::PLAIN.bad("held"), "held");
        assert_eq!(Style { color: true }.bad("held"), "\x1b[1;31mheld\x1b[0m");
    }
}
