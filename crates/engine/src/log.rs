//! Keeps the last lines of the process's log, which a failed mover reports because its pod may be deleted at once.

use parking_lot::Mutex;

const MAX_LINES: usize = 20;
const MAX_LINE_CHARACTERS: usize = 200;

static TAIL: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Replaces the standard macro in this crate, so that no line is missing from the [`tail`].
macro_rules! eprintln {
    ($($argument:tt)*) => {{
        let line = format!($($argument)*);
        std::eprintln!("{line}");
        $crate::log::record(&line);
    }};
}

/// Adds a logged line to the [`tail`]. Like every line of the log, it must contain no secret.
pub fn record(line: &str) {
    let mut tail = TAIL.lock();
    tail.push(line.chars().take(MAX_LINE_CHARACTERS).collect());
    if tail.len() > MAX_LINES {
        tail.remove(0);
    }
}

/// The last lines, oldest first. Long lines lack their ends.
#[must_use]
pub fn tail() -> Vec<String> {
    TAIL.lock().clone()
}
