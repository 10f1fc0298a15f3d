//! Runs a command to its end, and reads its output.

use super::redact::{self, Secrets, redact_signatures};
use super::{Access, Call, Output, STDERR_LIMIT, Session};
use crate::activity::{self, Idle};
use crate::kopia::classify::{self, CommandPhase};
use crate::{EngineError, ErrorClass, Location, outage};
use rustix::process::Signal;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

/// How often the timeout and the storage of a command are checked.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Session {
    /// Runs a command on an open repository, and classifies a non-zero exit code as an error.
    pub(in crate::kopia) fn run_checked(&self, call: &Call<'_>) -> Result<Output, EngineError> {
        self.run_in(CommandPhase::Working, call)
    }

    /// Like [`Session::run_checked`], in any phase.
    pub(in crate::kopia) fn run_in(
        &self,
        phase: CommandPhase,
        call: &Call<'_>,
    ) -> Result<Output, EngineError> {
        let result = self.run(call)?;
        if !result.success {
            let error = classify::failed(call.context, phase, &result);
            return Err(if call.access == Access::ReadWrite {
                explain_write(&self.at, call.context, error)
            } else {
                error
            });
        }
        Ok(result)
    }

    /// Runs a command to completion. A non-zero exit code is not an error here.
    ///
    /// # Errors
    /// [`ErrorClass::Failed`] if kopia cannot be started or crashes, [`ErrorClass::Killed`] if it is killed, and
    /// [`ErrorClass::Unreachable`] on timeout. A failed [`outage::probe`] ends the command with its error. The command
    /// may have taken effect.
    pub(in crate::kopia) fn run(&self, call: &Call<'_>) -> Result<Output, EngineError> {
        let run_error = |cause| self.run_error(call, &cause);
        let started = Instant::now();
        let mut child = self.spawn(call, &mut self.command(call)?)?;
        let _tracked = activity::Child::track(&child.0);
        let out = child.0.stdout.take();
        let stderr = child.0.stderr.take();

        let mut outage = None;
        let (done, finished) = channel::<()>();
        let also_done = done.clone();
        let (out, stderr, in_time) = thread::scope(|scope| {
            let out = scope.spawn(move || {
                let read = match call.filter {
                    None => read_all(out),
                    Some(filter) => read_lines(out, filter),
                };
                let _ = done.send(());
                read
            });
            let stderr = scope.spawn(move || {
                let read = read_tail(stderr, call.stderr_limit, |lines| self.log(lines));
                let _ = also_done.send(());
                read
            });

            let _idle = Idle::current_thread();
            let mut monitor = outage::Monitor::new(&self.at);
            let is_over = || {
                outage = monitor.check(call.context).err();
                outage.is_some() || call.timeout.is_some_and(|timeout| started.elapsed() >= timeout)
            };
            let in_time = wait_for_readers(&finished, is_over);
            if !in_time {
                // Killing closes the pipes, which ends the reader threads.
                let _ = child.0.kill();
            }
            (out.join(), stderr.join(), in_time)
        });

        let status = child.0.wait().map_err(run_error)?;
        let stdout = reader_result(out).map_err(run_error)?;
        let stderr = reader_result(stderr).map_err(run_error)?;

        if !in_time {
            if let Some(error) = outage {
                return Err(error);
            }

            let seconds = started.elapsed().as_secs();
            return Err(EngineError::explained(
                ErrorClass::Unreachable,
                call.context,
                format!("kopia timed out after {seconds} s"),
                "Check the storage backend and the network path to it",
            ));
        }
        check_not_killed(call.context, status)?;

        Ok(Output {
            success: status.success(),
            // The JSON report of a failed verification quotes errors too.
            stdout: if status.success() {
                stdout
            } else {
                redact_signatures(&String::from_utf8_lossy(&stdout)).into_bytes()
            },
            stderr: redact::messages(&self.storage.secrets, &stderr.bytes),
            truncated: stderr.truncated,
        })
    }

    /// Runs a command, and passes its output to `consume` while it runs. Ignores [`Call::timeout`].
    pub(in crate::kopia) fn stream(
        &self,
        call: &Call<'_>,
        consume: impl FnOnce(std::process::ChildStdout) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let mut child = self.spawn(call, &mut self.command(call)?)?;
        let _tracked = activity::Child::track(&child.0);
        let out = child.0.stdout.take();
        let stderr = child.0.stderr.take();

        let (consumed, stderr) = thread::scope(|scope| {
            let stderr = scope.spawn(move || read_tail(stderr, STDERR_LIMIT, |lines| self.log(lines)));
            (out.map_or(Ok(()), consume), stderr.join())
        });

        let status = child.0.wait().map_err(|cause| self.run_error(call, &cause))?;
        // If `consume` stops early, SIGPIPE ends kopia.
        if status.success() || (consumed.is_err() && status.code().is_none()) {
            return consumed;
        }
        check_not_killed(call.context, status)?;
        let stderr = reader_result(stderr).unwrap_or_default();
        Err(stderr.failure(call.context, &self.storage.secrets))
    }

    fn log(&self, lines: &[u8]) {
        redact::log(&self.storage.secrets, lines);
    }
}

/// Finds the cause of a failed write if kopia has hidden it. If S3 rejects a command's first upload, kopia asks for the
/// object's time and reports only that the object does not exist.
pub(super) fn explain_write(at: &Location, context: &str, error: EngineError) -> EngineError {
    /// kopia's maintenance takes this object for a log, and deletes it if it remains.
    const TEST_OBJECT: &str = "_log_holdfast_write_test";

    if error.class() == ErrorClass::Damaged || !error.why().ends_with("BLOB not found") {
        return error;
    }
    match at.test_write(TEST_OBJECT) {
        Some(cause) => EngineError::storage(context, cause),
        None => error,
    }
}

/// Waits until the threads that read stdout and stderr have `finished`. Returns false if `is_over` before that.
fn wait_for_readers(finished: &Receiver<()>, mut is_over: impl FnMut() -> bool) -> bool {
    let mut running_readers = 2;
    while running_readers > 0 {
        match finished.recv_timeout(POLL_INTERVAL) {
            Ok(()) => running_readers -= 1,
            Err(RecvTimeoutError::Timeout) if !is_over() => {}
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => return false,
        }
    }
    true
}

fn reader_result<T>(joined: thread::Result<io::Result<T>>) -> io::Result<T> {
    joined.map_err(|_| io::Error::other("the thread reading kopia's output panicked"))?
}

/// A killed process prints no cause, and its last output would mislead.
pub(super) fn check_not_killed(context: &str, status: ExitStatus) -> Result<(), EngineError> {
    let Some(signal) = status.signal() else {
        return Ok(());
    };

    let why = format!("kopia was killed by signal {signal}");
    let advice = "Signal 9 usually means that the Job ran out of memory: raise the memory limit of its pod";
    let class = if signal == Signal::KILL.as_raw() {
        ErrorClass::Killed
    } else {
        ErrorClass::Failed
    };
    Err(EngineError::explained(class, context, why, advice))
}

fn read_all(from: Option<impl Read>) -> io::Result<Vec<u8>> {
    let mut all = Vec::new();
    if let Some(mut from) = from {
        from.read_to_end(&mut all)?;
    }
    Ok(all)
}

/// Reads to EOF and keeps the first matching lines.
fn read_lines(from: Option<impl Read>, filter: &dyn Fn(&[u8]) -> bool) -> io::Result<Vec<u8>> {
    let mut kept = Vec::new();
    if let Some(from) = from {
        for line in BufReader::new(from).split(b'\n') {
            let line = line?;
            if kept.len() < STDERR_LIMIT && filter(&line) {
                kept.extend(line);
                kept.push(b'\n');
            }
        }
    }
    Ok(kept)
}

/// The end of a stream.
#[derive(Default)]
pub(super) struct Tail {
    pub(super) bytes: Vec<u8>,
    /// Whether earlier bytes were dropped.
    truncated: bool,
}

impl Tail {
    /// The error of a command that has printed this.
    pub(super) fn failure(&self, context: &str, secrets: &Secrets) -> EngineError {
        let output = Output {
            success: false,
            stdout: Vec::new(),
            stderr: redact::messages(secrets, &self.bytes),
            truncated: self.truncated,
        };
        classify::failed(context, CommandPhase::Working, &output)
    }

    pub(super) fn keep_last(&mut self, limit: usize) {
        if self.bytes.len() > limit {
            self.bytes.drain(..self.bytes.len() - limit);
            self.truncated = true;
        }
    }
}

/// Reads to EOF, reporting complete lines. Returns the last `limit` bytes.
fn read_tail(from: Option<impl Read>, limit: usize, on_lines: impl Fn(&[u8])) -> io::Result<Tail> {
    let mut tail = Tail::default();
    let Some(mut from) = from else {
        return Ok(tail);
    };

    let mut buffer = [0; 8192];
    let mut pending = Vec::new();
    loop {
        let length = match from.read(&mut buffer) {
            Ok(0) => break,
            Ok(length) => length,
            Err(cause) if cause.kind() == io::ErrorKind::Interrupted => continue,
            Err(cause) => return Err(cause),
        };

        // kopia prints only after events, and never from a timer.
        activity::record();

        pending.extend_from_slice(&buffer[..length]);
        // A secret that is split between two calls would not be redacted.
        if let Some(end) = pending.iter().rposition(|byte| matches!(byte, b'\n' | b'\r')) {
            on_lines(pending.drain(..=end).as_slice());
        }
        pending.truncate(STDERR_LIMIT);

        tail.bytes.extend_from_slice(&buffer[..length]);
        if tail.bytes.len() > 2 * limit {
            tail.keep_last(limit);
        }
    }

    on_lines(&pending);
    tail.keep_last(limit);
    Ok(tail)
}
