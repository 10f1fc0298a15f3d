//! Starts and ends the processes that hold a read transaction on an SQLite database during a backup.
//!
//! Each reader is a separate process, because closing any descriptor of a file releases all of a process's locks on it.

use super::candidates::Candidate;
use std::io::Read as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// The argument, followed by a database's path, with which the running program must act as a reader.
///
/// A reader prints a line once its transaction has begun, and exits within seconds if it cannot. It exits with 0 only if
/// the transaction has lasted until its standard input was closed.
pub const READER_ARGUMENT: &str = "--hold-read-transaction";
const MAX_READERS: usize = 16;

/// The running readers, with their databases. Dropping this value also ends them, by closing their input.
pub(super) struct Readers<'a>(Vec<(&'a Path, Child)>);

impl<'a> Readers<'a> {
    /// Starts readers for the first `candidates` whose log the backup includes, and waits until each has begun or failed.
    pub(super) fn start(candidates: &[Candidate<'a>]) -> Self {
        let mut readers: Vec<_> = candidates
            .iter()
            .filter(|candidate| candidate.includes_wal)
            .take(MAX_READERS)
            .filter_map(|candidate| Some((candidate.path, spawn(candidate.path)?)))
            .collect();

        for mut output in readers.iter_mut().filter_map(|(_, child)| child.stdout.take()) {
            // The exit code reports a failure.
            let _ = output.read_exact(&mut [0]);
        }
        Self(readers)
    }

    /// Ends the readers, and returns the databases whose transaction has lasted until now.
    pub(super) fn finish(self) -> Vec<&'a Path> {
        // `wait` first closes the standard input.
        let lasted = |(path, mut child): (&'a Path, Child)| child.wait().ok()?.success().then_some(path);
        self.0.into_iter().filter_map(lasted).collect()
    }
}

fn spawn(database: &Path) -> Option<Child> {
    Command::new("/proc/self/exe")
        .args([READER_ARGUMENT, database.to_str()?])
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .inspect_err(|cause| eprintln!("cannot start a reader for {database:?}: {cause}"))
        .ok()
}
