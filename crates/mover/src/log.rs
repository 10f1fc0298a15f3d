//! Writes the log of the Job's pod.

use std::io::Write as _;

/// Logs a line to stdout, ignoring write errors.
pub(crate) fn log(line: &str) {
    holdfast_engine::log::record(line);
    if cfg!(test) {
        println!("{line}");
    } else {
        let _ = writeln!(std::io::stdout().lock(), "{line}");
    }
}
