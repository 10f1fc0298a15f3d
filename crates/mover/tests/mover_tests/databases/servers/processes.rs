//! Runs the servers and clients of the applications.

use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// Ends the wait for a server that hangs on damaged files.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// A server process. Dropping it stops the server without a checkpoint.
pub struct Server {
    process: Child,
    /// The signal that stops it.
    pub stop: Signal,
}

impl Server {
    /// Fails with the end of the `log` if the process ends before it `is_ready`.
    pub fn start(command: &mut Command, log: &Path, is_ready: impl Fn() -> bool) -> Result<Self, String> {
        let file = File::create(log).unwrap();
        let command = command.stdout(file.try_clone().unwrap()).stderr(file);
        let mut server = Self {
            process: command.spawn().unwrap(),
            stop: Signal::KILL,
        };

        let started = Instant::now();
        while !is_ready() {
            if server.process.try_wait().unwrap().is_some() || started.elapsed() > START_TIMEOUT {
                let log = fs::read(log).unwrap();
                let end = String::from_utf8_lossy(&log[log.len().saturating_sub(3000)..]);
                return Err(format!("the server does not start:\n{end}"));
            }
            thread::sleep(Duration::from_millis(100));
        }
        Ok(server)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.process.try_wait().unwrap().is_none() {
            let _ = kill_process(Pid::from_child(&self.process), self.stop);
            let _ = self.process.wait();
        }
    }
}

/// A client that stays connected, and reads its requests from its input. Dropping it kills the process.
pub struct Client {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Client {
    pub fn start(command: &mut Command) -> Self {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        Self { process, output }
    }

    /// Sends the `request`, and waits for a line that starts with `answer`.
    #[track_caller]
    pub fn ask(&mut self, request: &str, answer: &str) {
        writeln!(self.process.stdin.as_mut().unwrap(), "{request}").unwrap();
        let mut lines = (&mut self.output).lines();
        let is_answered = lines.any(|line| line.unwrap().starts_with(answer));
        assert!(is_answered, "the client has failed: {request}");
    }

    /// Runs statements in a client that exits at the first error.
    #[track_caller]
    pub fn sql(&mut self, statements: &str) {
        self.ask(&format!("{statements}; SELECT 'done';"), "done");
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The output of a program if it succeeds, and otherwise the start of its messages.
pub fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    if output.status.success() {
        return Ok(stdout.trim().to_owned());
    }
    let program = command.get_program().display();
    Err(format!("{program} fails: {stderr:.1000}{stdout:.1000}"))
}
