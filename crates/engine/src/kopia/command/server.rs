//! Runs a `kopia server` on a Unix socket that only the Job's user can reach.

use super::run::{POLL_INTERVAL, Tail, check_not_killed, explain_write};
use super::{Access, Call, KillOnDrop, STDERR_LIMIT, Session, home_unwritable, redact};
use crate::activity::{self, Idle};
use crate::backend::path_flag;
use crate::{EngineError, Location, Password, outage};
use parking_lot::Mutex;
use std::fs::{self, Permissions};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{ChildStderr, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;
use tempfile::TempDir;

const SOCKET: &str = "socket";

/// kopia prints this once it listens.
const READY: &[u8] = b"SERVER ADDRESS:";

/// With the last flag, the server ends even if this process is killed.
const START: [&str; 5] = [
    "server",
    "start",
    "--no-control-api",
    "--no-persistent-logs",
    "--shutdown-on-stdin",
];

/// How long after its connections a server may end.
const EXIT_TIME: Duration = Duration::from_secs(2);

/// A server that runs until this value is dropped.
pub(in crate::kopia) struct Background {
    _tracked: activity::Child,
    process: Arc<Process>,
    directory: TempDir,
}

/// What the server's owner shares with the threads that read its log and watch its storage.
struct Process {
    context: String,
    at: Location,
    secrets: Vec<(&'static str, Password)>,
    child: Mutex<KillOnDrop>,
    /// Why the process has ended.
    end: OnceLock<EngineError>,
}

impl Session {
    /// Starts a server with the bandwidth limits, and waits until it listens. `call` has further flags, and `files` has
    /// the contents of files, each with the name of the flag that takes its path.
    pub(in crate::kopia) fn start_server(
        &self,
        mut call: Call<'_>,
        files: &[(&str, &str)],
    ) -> Result<Background, EngineError> {
        let unwritable = |cause| home_unwritable(call.context, cause);
        let directory = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o700))
            .tempdir()
            .map_err(unwritable)?;

        call.is_throttled = true;
        call.arguments.splice(..0, START.map(Into::into));
        let mut command = self.command(&call)?;
        command.arg(path_flag("--address=unix:", &directory.path().join(SOCKET)));
        for (flag, contents) in files {
            let path = directory.path().join(flag);
            fs::write(&path, contents).map_err(unwritable)?;
            command.arg(path_flag(&format!("--{flag}="), &path));
        }

        let mut child = self.spawn(&call, command.stdin(Stdio::piped()).stdout(Stdio::null()))?;
        let stderr = child.0.stderr.take();
        let server = Background {
            _tracked: activity::Child::track(&child.0),
            process: Arc::new(Process {
                context: call.context.to_owned(),
                at: self.at.clone(),
                secrets: self.storage.secrets.clone(),
                child: Mutex::new(child),
                end: OnceLock::new(),
            }),
            directory,
        };

        // A reader runs a command if its server fails, and that command reports the cause.
        let is_watched = call.access == Access::Uploading;
        let (started, has_started) = channel();
        let process = Arc::clone(&server.process);
        thread::spawn(move || process.read_log(stderr, is_watched, &started));
        if is_watched {
            let process = Arc::clone(&server.process);
            thread::spawn(move || process.watch_storage());
        }

        match has_started.recv() {
            Ok(()) => Ok(server),
            Err(_) => Err(server.process.end.wait().clone()),
        }
    }
}

impl Process {
    /// Returns when the process has ended. Only a server that `is_watched` is logged once it has `started`.
    fn read_log(&self, stderr: Option<ChildStderr>, is_watched: bool, started: &Sender<()>) {
        let lines = stderr
            .into_iter()
            .flat_map(|pipe| BufReader::new(pipe).split(b'\n'));
        let mut is_logged = true;
        let mut tail = Tail::default();
        for line in lines.map_while(Result::ok) {
            if line.starts_with(READY) {
                is_logged = is_watched;
                let _ = started.send(());
                continue;
            }
            if is_logged {
                redact::log(&self.secrets, &line);
            }
            tail.bytes.extend(line);
            tail.bytes.push(b'\n');
            tail.keep_last(STDERR_LIMIT);
        }

        let status = self.child.lock().0.wait().ok();
        let killed = status.and_then(|status| check_not_killed(&self.context, status).err());
        let error = killed.unwrap_or_else(|| tail.failure(&self.context, &self.secrets));
        let _ = self.end.set(error);
    }

    fn watch_storage(&self) {
        let _idle = Idle::current_thread();
        let mut monitor = outage::Monitor::new(&self.at);
        while self.end.get().is_none() {
            if let Err(outage) = monitor.check(&self.context) {
                let _ = self.end.set(outage);
                self.kill();
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn kill(&self) {
        let child = &mut self.child.lock().0;
        let _ = child.kill();
        let _ = child.wait();
    }
}

impl Background {
    pub(in crate::kopia) fn socket(&self) -> PathBuf {
        self.directory.path().join(SOCKET)
    }

    /// Fails if a signal has ended the process.
    pub(in crate::kopia) fn check_not_killed(&self, context: &str) -> Result<(), EngineError> {
        match self.process.child.lock().0.try_wait() {
            Ok(Some(status)) => check_not_killed(context, status),
            Ok(None) | Err(_) => Ok(()),
        }
    }

    /// Why the process has ended, after it has closed a connection. `None` if it keeps running.
    pub(in crate::kopia) fn explain_end(&self) -> Option<EngineError> {
        (0..EXIT_TIME.as_millis() / POLL_INTERVAL.as_millis()).find_map(|_| {
            thread::sleep(POLL_INTERVAL);
            self.process.end.get().cloned()
        })
    }

    /// The error of a request to which the server has answered with `message`.
    pub(in crate::kopia) fn classify(&self, message: &str) -> EngineError {
        let Process {
            context, at, secrets, ..
        } = &*self.process;
        let mut tail = Tail::default();
        tail.bytes.extend(message.bytes());
        explain_write(at, context, tail.failure(context, secrets))
    }

    pub(in crate::kopia) fn kill(&self) {
        self.process.kill();
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.kill();
    }
}
