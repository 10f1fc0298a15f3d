//! Runs the kopia CLI as a child process with an isolated environment.
//!
//! - The password and the backend's credentials are passed in the environment, never as arguments. kopia also writes the
//!   credentials to its config file, in a private temporary directory that is removed with the session.
//! - Only proxy, CA and path variables are inherited. Update checks, keyrings and notifications are off.
//! - Each line of stderr is redacted and logged at once, so the Job's log has it however the Job ends.
//! - Captured stderr is bounded. The child is killed on timeout or drop, and with the container, where the
//!   caller is PID 1.

use super::classify::{self, CommandPhase};
use super::{OPEN_CONTEXT, layout, progress, sandbox};
use crate::activity::{self, Idle};
use crate::backend::KopiaStorage;
use crate::{EngineError, ErrorClass, Location, Password, outage};
use holdfast_protocol::work::Throttle;
use parking_lot::Mutex;
use rustix::process::Signal;
use serde_json::{Map, Value};
use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Environment variable with the path of the kopia binary. Default: `kopia` in `PATH`.
pub const BINARY_VARIABLE: &str = "KOPIA_BIN";

/// How often the timeout and the cancellation of a command are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Bytes kept from the end of stderr, where kopia prints its error.
const STDERR_LIMIT: usize = 64 * 1024;

/// Bytes of stderr kept for commands where every line matters.
pub(super) const FULL_STDERR_LIMIT: usize = 8 * 1024 * 1024;

/// Shorter secrets are not redacted, because replacing them would garble the error message.
const MIN_SECRET_BYTES: usize = 4;

const BINARY_ADVICE: &str =
    "Set the Helm value image.mover to this Holdfast release's image, or set KOPIA_BIN to the kopia binary";

const INHERITED: [&str; 10] = [
    "PATH",
    "TMPDIR",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "HTTPS_PROXY",
    "HTTP_PROXY",
    "NO_PROXY",
    "https_proxy",
    "http_proxy",
    "no_proxy",
];

fn binary_missing(why: String) -> EngineError {
    EngineError::new(ErrorClass::Failed, "cannot run kopia", why, BINARY_ADVICE)
}

fn home_unwritable(context: &str, cause: io::Error) -> EngineError {
    let advice = "Check that the Job's pod has a writable temporary directory";
    EngineError::new(ErrorClass::Failed, context, cause, advice)
}

/// The path of the kopia binary.
pub(super) fn find() -> Result<PathBuf, EngineError> {
    if let Some(configured) = env::var_os(BINARY_VARIABLE).filter(|name| !name.is_empty()) {
        let configured = PathBuf::from(configured);
        return if configured.is_file() {
            Ok(configured)
        } else {
            Err(binary_missing(format!(
                "{BINARY_VARIABLE} is not a file: {}",
                configured.display()
            )))
        };
    }

    env::var_os("PATH")
        .and_then(|path| {
            env::split_paths(&path)
                .map(|dir| dir.join("kopia"))
                .find(|p| p.is_file())
        })
        .ok_or_else(|| binary_missing(format!("`kopia` is not in PATH and {BINARY_VARIABLE} is not set")))
}

/// Which connection a call uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// Used for all reads: on a writable connection even a listing compacts manifests.
    ReadOnly,
    /// Read-only, with the share of the cache for the chunks that a restore requests one by one.
    Serving,
    /// Read-only, with the share of the cache that holds prefetched packs.
    Prefetching,
    ReadWrite,
}

impl Access {
    fn config(self) -> &'static str {
        match self {
            Access::ReadOnly => "reading.config",
            Access::Serving => "serving.config",
            Access::Prefetching => "prefetching.config",
            Access::ReadWrite => "writing.config",
        }
    }
}

/// The kopia binary with its config files and credentials for one repository.
pub(super) struct Session {
    at: Location,
    binary: PathBuf,
    home: TempDir,
    pub(super) cache: PathBuf,
    /// Its secrets include the repository password.
    pub(super) storage: KopiaStorage,
    /// Applies to the calls that are [`Call::throttled`].
    pub(super) throttle: Throttle,
    /// The config file of the read-only connection, until the first command has written it.
    pending_config: Mutex<Option<Value>>,
}

/// Output of a finished command.
#[derive(Debug)]
pub(super) struct Output {
    pub(super) success: bool,
    pub(super) stdout: Vec<u8>,
    /// The tail of stderr, with secrets redacted.
    pub(super) stderr: String,
    /// Whether the beginning of standard error was dropped.
    pub(super) truncated: bool,
}

type LineFilter<'a> = &'a (dyn Fn(&[u8]) -> bool + Sync);

/// One kopia invocation.
pub(super) struct Call<'a> {
    /// Start of the error message, such as "cannot list snapshots".
    pub(super) context: &'a str,
    pub(super) access: Access,
    /// Arguments after the global flags.
    pub(super) arguments: Vec<OsString>,
    /// Only for optional work and probes. Any other command runs for as long as it makes progress.
    pub(super) timeout: Option<Duration>,
    is_throttled: bool,
    /// Setting this flag ends the command like a timeout.
    pub(super) cancel: Option<&'a AtomicBool>,
    /// Standard input.
    pub(super) stdin: Option<&'a io::PipeReader>,
    pub(super) stderr_limit: usize,
    /// Enables progress output and receives the bytes done.
    pub(super) on_progress: Option<&'a (dyn Fn(u64) + Sync)>,
    /// Runs kopia in the [`sandbox`], with these directories readable. Incompatible with `stdin`.
    pub(super) confined_to: Option<Vec<&'a Path>>,
    /// Replaces the session's cache directory.
    pub(super) cache: Option<&'a Path>,
    filter: Option<LineFilter<'a>>,
}

impl<'a> Call<'a> {
    pub(super) fn new<T: Into<OsString>>(
        context: &'a str,
        access: Access,
        arguments: impl IntoIterator<Item = T>,
    ) -> Self {
        Self {
            context,
            access,
            arguments: arguments.into_iter().map(Into::into).collect(),
            timeout: None,
            is_throttled: false,
            cancel: None,
            stdin: None,
            stderr_limit: STDERR_LIMIT,
            on_progress: None,
            confined_to: None,
            cache: None,
            filter: None,
        }
    }

    /// Keeps only matching stdout lines, up to [`STDERR_LIMIT`] bytes.
    pub(super) fn filter_stdout(mut self, filter: LineFilter<'a>) -> Self {
        self.filter = Some(filter);
        self
    }

    pub(super) fn with_progress(mut self, on_progress: &'a (dyn Fn(u64) + Sync)) -> Self {
        self.on_progress = Some(on_progress);
        self
    }

    /// Applies the bandwidth limits, for a command that moves data.
    pub(super) fn throttled(mut self) -> Self {
        self.is_throttled = true;
        self
    }

    /// Waits until the threads that read stdout and stderr have `finished`. Returns false if `is_over` before that.
    fn wait_for_readers(&self, finished: &Receiver<()>, mut is_over: impl FnMut() -> bool) -> bool {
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

    fn is_over(&self, started: Instant) -> bool {
        self.timeout.is_some_and(|timeout| started.elapsed() >= timeout)
            || self.cancel.is_some_and(|cancel| cancel.load(Ordering::Relaxed))
    }
}

/// Kills the child on drop if it is still running.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

/// A kopia process that runs until this value is dropped.
pub(super) struct Background {
    _tracked: activity::Child,
    child: Mutex<KillOnDrop>,
}

impl Background {
    /// Fails if a signal has ended the process.
    pub(super) fn check_not_killed(&self, context: &str) -> Result<(), EngineError> {
        match self.child.lock().0.try_wait() {
            Ok(Some(status)) => check_not_killed(context, status),
            Ok(None) | Err(_) => Ok(()),
        }
    }
}

impl Session {
    pub(super) fn new(
        binary: PathBuf,
        password: &Password,
        at: &Location,
        cache: Option<PathBuf>,
    ) -> Result<Self, EngineError> {
        const CONTEXT: &str = "cannot run kopia";

        let home = tempfile::Builder::new()
            .prefix("holdfast-kopia-")
            .tempdir()
            .map_err(|cause| home_unwritable(CONTEXT, cause))?;

        let mut storage = at
            .kopia_storage(home.path())
            .map_err(|cause| home_unwritable(CONTEXT, cause))?;
        storage.secrets.push(("KOPIA_PASSWORD", password.clone()));

        Ok(Self {
            at: at.clone(),
            binary,
            cache: cache.unwrap_or_else(|| home.path().join("cache")),
            throttle: Throttle::default(),
            pending_config: Mutex::default(),
            home,
            storage,
        })
    }

    /// Makes the first command write this config file, in place of a `repository connect --readonly`.
    pub(super) fn connect_on_demand(&mut self, config: Value) {
        *self.pending_config.get_mut() = Some(config);
    }

    /// Writes the pending config file, if there is one. After a failure, it stays pending.
    fn ensure_connected(&self) -> Result<(), EngineError> {
        let mut pending = self.pending_config.lock();
        let Some(config) = &*pending else {
            return Ok(());
        };

        // kopia would write into the empty mount point of a lost volume.
        self.at.directory().map_or(Ok(()), layout::require_repository)?;
        write_config(&self.config_path(Access::ReadOnly), config)
            .map_err(|cause| home_unwritable(OPEN_CONTEXT, cause))?;

        *pending = None;
        Ok(())
    }

    fn config_path(&self, access: Access) -> PathBuf {
        self.home.path().join(access.config())
    }

    /// The connection's config file with the bandwidth limits. Short commands run without them, because kopia
    /// reserves 20 MB to read the format blob, so that under a low limit every process waits for many seconds.
    pub(super) fn throttled_config(&self, context: &str, access: Access) -> Result<PathBuf, EngineError> {
        self.ensure_connected()?;
        let original = self.config_path(access);
        if self.throttle == Throttle::default() {
            return Ok(original);
        }

        let throttled = self.home.path().join(format!("throttled-{}", access.config()));
        copy_config(context, &original, &throttled, |config| {
            let limits = serde_json::json!({
                "maxUploadSpeedBytesPerSecond": self.throttle.upload,
                "maxDownloadSpeedBytesPerSecond": self.throttle.download,
            });
            config.insert("throttlingLimits".to_owned(), limits);
        })?;
        Ok(throttled)
    }

    /// Creates a connection without a kopia process, by editing a copy of the read-only connection's config file.
    pub(super) fn derive_connection(
        &self,
        context: &str,
        access: Access,
        edit: impl FnOnce(&mut Map<String, Value>),
    ) -> Result<(), EngineError> {
        self.ensure_connected()?;
        let from = self.config_path(Access::ReadOnly);
        let to = self.config_path(access);
        copy_config(context, &from, &to, edit)
    }

    /// Creates the read-only connection from the writable one that `repository create` leaves.
    pub(super) fn derive_read_only(&self, context: &str) -> Result<(), EngineError> {
        let from = self.config_path(Access::ReadWrite);
        let to = self.config_path(Access::ReadOnly);
        copy_config(context, &from, &to, |config| {
            config.insert("readonly".to_owned(), true.into());
        })
    }

    /// A [`Call::cache`] with which kopia reads every chunk from the storage. It shares only the index blobs, which kopia still
    /// lists. Otherwise each lost pack would cost a download of the whole index.
    pub(super) fn empty_cache(&self, context: &str) -> Result<TempDir, EngineError> {
        let create = || {
            let indexes = self.cache.join("indexes");
            fs::create_dir_all(&indexes)?;
            let empty = tempfile::tempdir_in(self.home.path())?;
            std::os::unix::fs::symlink(indexes, empty.path().join("indexes"))?;
            Ok(empty)
        };
        create().map_err(|cause| home_unwritable(context, cause))
    }

    /// Passes another secret environment variable to every later command.
    pub(super) fn add_secret(&mut self, name: &'static str, value: Password) {
        self.storage.secrets.push((name, value));
    }

    pub(super) fn connected(&self, access: Access) -> bool {
        self.config_path(access).exists()
    }

    fn command(&self, call: &Call<'_>) -> Command {
        let home = self.home.path();
        let mut command = Command::new(&self.binary);
        command.env_clear();
        for name in INHERITED {
            if let Some(value) = env::var_os(name) {
                command.env(name, value);
            }
        }

        command
            .env("HOME", home)
            .envs(self.storage.environment.iter().cloned())
            .envs(
                self.storage
                    .secrets
                    .iter()
                    .map(|(name, value)| (name, value.expose())),
            )
            .env("KOPIA_CACHE_DIRECTORY", call.cache.unwrap_or(&self.cache))
            .env("KOPIA_LOG_DIR", home.join("logs"))
            .env("KOPIA_CHECK_FOR_UPDATES", "false")
            .env("KOPIA_PERSIST_CREDENTIALS_ON_CONNECT", "false")
            .env("KOPIA_USE_KEYRING", "false")
            // Maintenance would otherwise fail for ever on an unreadable content that no snapshot needs.
            .env("KOPIA_IGNORE_MAINTENANCE_REWRITE_ERROR", "true")
            .env("KOPIA_SEND_ERROR_NOTIFICATIONS", "never")
            .args(if call.on_progress.is_some() {
                &progress::ARGUMENTS[..]
            } else {
                &["--no-progress"]
            })
            .args(["--no-auto-maintenance", "--disable-file-logging"])
            .current_dir(home)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    fn spawn(&self, call: &Call<'_>) -> Result<KillOnDrop, EngineError> {
        self.ensure_connected()?;

        let run_error = |cause| self.run_error(call, &cause);
        let config = if call.is_throttled {
            self.throttled_config(call.context, call.access)?
        } else {
            self.config_path(call.access)
        };

        let mut command = self.command(call);
        command.args(&call.arguments);
        if let Some(stdin) = call.stdin {
            command.stdin(stdin.try_clone().map_err(run_error)?);
        }

        let child = match &call.confined_to {
            None => command.env("KOPIA_CONFIG_PATH", config).spawn(),
            Some(directories) => {
                let engine_paths = self.storage.files.iter().chain([&self.binary, &self.cache]);
                let readable = engine_paths
                    .map(PathBuf::as_path)
                    .chain(directories.iter().copied());
                sandbox::spawn(command, &config, readable)
            }
        };
        child.map(KillOnDrop).map_err(run_error)
    }

    fn run_error(&self, call: &Call<'_>, cause: &io::Error) -> EngineError {
        let why = format!("cannot run {} ({cause})", self.binary.display());
        EngineError::new(ErrorClass::Failed, call.context, why, BINARY_ADVICE)
    }

    /// Runs a command on an open repository, and classifies a non-zero exit code as an error.
    pub(super) fn run_checked(&self, call: &Call<'_>) -> Result<Output, EngineError> {
        self.run_in(CommandPhase::Working, call)
    }

    /// Like [`Session::run_checked`], in any phase.
    pub(super) fn run_in(&self, phase: CommandPhase, call: &Call<'_>) -> Result<Output, EngineError> {
        let result = self.run(call)?;
        if !result.success {
            let error = classify::failed(call.context, phase, &result);
            return Err(if call.access == Access::ReadWrite {
                self.explain_write(call.context, error)
            } else {
                error
            });
        }
        Ok(result)
    }

    /// Finds the cause of a failed write if kopia has hidden it. If S3 rejects a command's first upload, kopia asks for the
    /// object's time and reports only that the object does not exist.
    pub(super) fn explain_write(&self, context: &str, error: EngineError) -> EngineError {
        /// kopia's maintenance takes this object for a log, and deletes it if it remains.
        const TEST_OBJECT: &str = "_log_holdfast_write_test";

        if error.class() == ErrorClass::Damaged || !error.why().ends_with("BLOB not found") {
            return error;
        }
        match self.at.test_write(TEST_OBJECT) {
            Some(cause) => EngineError::storage(context, cause),
            None => error,
        }
    }

    /// Runs a command to completion. A non-zero exit code is not an error here.
    ///
    /// # Errors
    /// [`ErrorClass::Failed`] if kopia cannot be started or crashes, [`ErrorClass::Killed`] if it is killed, and
    /// [`ErrorClass::Unreachable`] on timeout. A [`classify::refused_upload`] or [`classify::skipped_upload`] ends the
    /// command with its error, and so does a failed [`outage::probe`]. The command may have taken effect.
    pub(super) fn run(&self, call: &Call<'_>) -> Result<Output, EngineError> {
        let run_error = |cause| self.run_error(call, &cause);
        let started = Instant::now();
        let mut child = self.spawn(call)?;
        let _tracked = activity::Child::track(&child.0);
        let out = child.0.stdout.take();
        let stderr = child.0.stderr.take();

        let refusal = &OnceLock::new();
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
                let read = read_tail(stderr, call.stderr_limit, call.on_progress, |lines| {
                    self.log(lines);
                    let messages = self.messages(lines);
                    let failed_upload = classify::refused_upload(call.context, &messages)
                        .or_else(|| classify::skipped_upload(call.context, &messages));
                    if let Some(error) = failed_upload {
                        refusal.get_or_init(|| error);
                    }
                });
                let _ = also_done.send(());
                read
            });

            let _idle = Idle::current_thread();
            let mut monitor = outage::Monitor::new(&self.at);
            let is_over = || {
                if let Err(outage) = monitor.check(call.context) {
                    refusal.get_or_init(|| outage);
                }
                call.is_over(started) || refusal.get().is_some()
            };
            let in_time = call.wait_for_readers(&finished, is_over);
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
            if let Some(error) = refusal.get() {
                return Err(error.clone());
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
            // The JSON report of a failed backup or verification quotes errors too.
            stdout: if status.success() {
                stdout
            } else {
                redact_signatures(&String::from_utf8_lossy(&stdout)).into_bytes()
            },
            stderr: self.messages(&stderr.bytes),
            truncated: stderr.truncated,
        })
    }

    /// Runs a command, and passes its output to `consume` while it runs. Ignores [`Call::timeout`].
    pub(super) fn stream(
        &self,
        call: &Call<'_>,
        consume: impl FnOnce(std::process::ChildStdout) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let mut child = self.spawn(call)?;
        let _tracked = activity::Child::track(&child.0);
        let out = child.0.stdout.take();
        let stderr = child.0.stderr.take();

        let (consumed, stderr) = thread::scope(|scope| {
            let stderr = scope.spawn(move || read_tail(stderr, STDERR_LIMIT, None, |lines| self.log(lines)));
            (out.map_or(Ok(()), consume), stderr.join())
        });

        let status = child.0.wait().map_err(|cause| self.run_error(call, &cause))?;
        // If `consume` stops early, SIGPIPE ends kopia.
        if status.success() || (consumed.is_err() && status.code().is_none()) {
            return consumed;
        }
        check_not_killed(call.context, status)?;
        Err(self.failure(call, &reader_result(stderr).unwrap_or_default()))
    }

    /// Starts a command that keeps running, and waits for a line of stderr that starts with `ready`. Discards later lines.
    pub(super) fn start(&self, call: &Call<'_>, ready: &str) -> Result<Background, EngineError> {
        let mut child = self.spawn(call)?;
        let tracked = activity::Child::track(&child.0);
        let stderr = child.0.stderr.take().into_iter();
        let mut lines = stderr
            .flat_map(|stderr| BufReader::new(stderr).split(b'\n'))
            .map_while(Result::ok);

        let mut tail = Tail::default();
        while let Some(line) = lines.next() {
            if line.starts_with(ready.as_bytes()) {
                thread::spawn(move || lines.for_each(drop));
                return Ok(Background {
                    _tracked: tracked,
                    child: Mutex::new(child),
                });
            }
            self.log(&line);
            tail.bytes.extend(line);
            tail.bytes.push(b'\n');
            tail.keep_last(STDERR_LIMIT);
        }

        let status = child.0.wait().map_err(|cause| self.run_error(call, &cause))?;
        check_not_killed(call.context, status)?;
        Err(self.failure(call, &tail))
    }

    fn failure(&self, call: &Call<'_>, stderr: &Tail) -> EngineError {
        let output = Output {
            success: false,
            stdout: Vec::new(),
            stderr: self.redact(&String::from_utf8_lossy(&stderr.bytes)),
            truncated: stderr.truncated,
        };
        classify::failed(call.context, CommandPhase::Working, &output)
    }

    /// kopia's stderr without progress updates and secrets.
    fn messages(&self, stderr: &[u8]) -> String {
        self.redact(&progress::strip(&String::from_utf8_lossy(stderr)))
    }

    /// Copies complete lines of kopia's stderr to the Job's log.
    fn log(&self, lines: &[u8]) {
        let text = self.messages(lines);
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            eprintln!("kopia: {line}");
        }
    }

    /// Removes the secrets from text that is shown to users. Apply it to text from stdout only after parsing, because a
    /// password can equal a JSON key.
    pub(super) fn redact(&self, text: &str) -> String {
        self.storage
            .secrets
            .iter()
            .flat_map(|(_, value)| value.expose().lines())
            .map(str::trim)
            .filter(|value| value.len() >= MIN_SECRET_BYTES)
            .flat_map(quoted_forms)
            .fold(redact_signatures(text), |text, value| {
                text.replace(&value, "(secret)")
            })
    }

    #[cfg(test)]
    pub(super) fn home(&self) -> &Path {
        self.home.path()
    }
}

fn reader_result<T>(joined: thread::Result<io::Result<T>>) -> io::Result<T> {
    joined.map_err(|_| io::Error::other("the thread reading kopia's output panicked"))?
}

/// Escapes text for a Go string literal.
fn quote(text: &str) -> String {
    text.replace('\\', r"\\")
        .replace('"', r#"\""#)
        .replace('\t', r"\t")
}

/// The ways in which kopia prints a string, longest first: as in its JSON or as it is, each quoted up to twice.
fn quoted_forms(text: &str) -> Vec<String> {
    let json = ['<', '>', '&'].into_iter().fold(quote(text), |text, c| {
        text.replace(c, &format!("\\u{:04x}", u32::from(c)))
    });

    let forms = [json, text.to_owned()].map(|form| [quote(&quote(&form)), quote(&form), form]);
    let mut forms = forms.concat();
    forms.dedup();
    forms
}

/// A killed process prints no cause, and its last output would mislead.
fn check_not_killed(context: &str, status: ExitStatus) -> Result<(), EngineError> {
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

fn copy_config(
    context: &str,
    from: &Path,
    to: &Path,
    edit: impl FnOnce(&mut Map<String, Value>),
) -> Result<(), EngineError> {
    write_edited_config(from, to, edit).map_err(|cause| home_unwritable(context, cause))
}

fn write_edited_config(from: &Path, to: &Path, edit: impl FnOnce(&mut Map<String, Value>)) -> io::Result<()> {
    let mut config: Map<String, Value> = serde_json::from_slice(&fs::read(from)?)?;
    edit(&mut config);
    write_config(to, &config.into())
}

/// Writes a file that only the owner can read. A kopia process of another thread may be reading it, so it is replaced in
/// one step.
fn write_config(to: &Path, config: &Value) -> io::Result<()> {
    let new = tempfile::NamedTempFile::new_in(to.parent().unwrap_or(to))?;
    fs::write(new.path(), serde_json::to_vec(config)?)?;
    new.persist(to).map(drop).map_err(io::Error::from)
}

fn read_all(from: Option<impl Read>) -> io::Result<Vec<u8>> {
    let mut all = Vec::new();
    if let Some(mut from) = from {
        from.read_to_end(&mut all)?;
    }
    Ok(all)
}

/// Removes the secret part of Azure SAS tokens. kopia prints it in URLs, with the token's parameters in another order.
pub(super) fn redact_signatures(text: &str) -> String {
    /// A signature has 44 characters before it is percent-encoded.
    const MIN_LENGTH: usize = 40;

    let mut parts = text.split("sig=");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "%+/=".contains(c));
        if part.len() - rest.len() >= MIN_LENGTH {
            redacted.extend(["sig=(secret)", rest]);
        } else {
            redacted.extend(["sig=", part]);
        }
    }
    redacted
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
struct Tail {
    bytes: Vec<u8>,
    /// Whether earlier bytes were dropped.
    truncated: bool,
}

impl Tail {
    fn keep_last(&mut self, limit: usize) {
        if self.bytes.len() > limit {
            self.bytes.drain(..self.bytes.len() - limit);
            self.truncated = true;
        }
    }
}

/// Reads to EOF, reporting progress and complete lines. Returns the last `limit` bytes.
fn read_tail(
    from: Option<impl Read>,
    limit: usize,
    on_progress: Option<&(dyn Fn(u64) + Sync)>,
    on_lines: impl Fn(&[u8]),
) -> io::Result<Tail> {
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

        // kopia prints updates after events, such as finding a file unchanged, and never from a timer.
        activity::record();
        if let Some(on_progress) = on_progress
            && let Some(bytes) = progress::bytes_done(&String::from_utf8_lossy(&buffer[..length]))
        {
            on_progress(bytes);
        }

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

#[cfg(test)]
mod tests;
