//! Runs the kopia CLI as a child process with an isolated environment.
//!
//! - The password and the backend's credentials are passed in the environment, never as arguments. kopia also writes the
//!   credentials to its config file, in a private temporary directory that is removed with the session.
//! - Only proxy, CA and path variables are inherited. Update checks, keyrings and notifications are off.
//! - Each line of stderr is redacted and logged at once, so the Job's log has it however the Job ends.
//! - Captured stderr is bounded. The child is killed on timeout or drop, and with the container, where the
//!   caller is PID 1.

mod config;
mod redact;
mod run;
mod server;
#[cfg(test)]
mod tests;

use crate::backend::KopiaStorage;
use crate::{EngineError, ErrorClass, Location, Password};
use holdfast_protocol::work::Throttle;
use parking_lot::Mutex;
#[cfg(test)]
pub(super) use redact::redact_signatures;
use serde_json::Value;
pub(super) use server::Background;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, io};
use tempfile::TempDir;

/// Environment variable with the path of the kopia binary. Default: `kopia` in `PATH`.
pub const BINARY_VARIABLE: &str = "KOPIA_BIN";

/// Bytes kept from the end of stderr, where kopia prints its error.
const STDERR_LIMIT: usize = 64 * 1024;

/// Bytes of stderr kept for commands where every line matters.
pub(super) const FULL_STDERR_LIMIT: usize = 8 * 1024 * 1024;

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
    /// Writable, under a hostname that owns neither maintenance nor any source.
    Uploading,
}

impl Access {
    fn config(self) -> &'static str {
        match self {
            Access::ReadOnly => "reading.config",
            Access::Serving => "serving.config",
            Access::Prefetching => "prefetching.config",
            Access::ReadWrite => "writing.config",
            Access::Uploading => "uploading.config",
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
    /// Further variables, which are not redacted.
    pub(super) environment: Vec<(&'static str, String)>,
    pub(super) stderr_limit: usize,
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
            environment: Vec::new(),
            stderr_limit: STDERR_LIMIT,
            cache: None,
            filter: None,
        }
    }

    /// Keeps only matching stdout lines, up to [`STDERR_LIMIT`] bytes.
    pub(super) fn filter_stdout(mut self, filter: LineFilter<'a>) -> Self {
        self.filter = Some(filter);
        self
    }

    /// Applies the bandwidth limits, for a command that moves data.
    pub(super) fn throttled(mut self) -> Self {
        self.is_throttled = true;
        self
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

    /// Passes another secret environment variable to every later command.
    pub(super) fn add_secret(&mut self, name: &'static str, value: Password) {
        self.storage.secrets.push((name, value));
    }

    fn command(&self, call: &Call<'_>) -> Result<Command, EngineError> {
        self.ensure_connected()?;
        let config = if call.is_throttled {
            self.throttled_config(call.context, call.access)?
        } else {
            self.config_path(call.access)
        };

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
            .envs(call.environment.iter().cloned())
            .env("KOPIA_CONFIG_PATH", config)
            .env("KOPIA_CACHE_DIRECTORY", call.cache.unwrap_or(&self.cache))
            .env("KOPIA_LOG_DIR", home.join("logs"))
            .env("KOPIA_CHECK_FOR_UPDATES", "false")
            .env("KOPIA_PERSIST_CREDENTIALS_ON_CONNECT", "false")
            .env("KOPIA_USE_KEYRING", "false")
            // Maintenance would otherwise fail for ever on an unreadable content that no snapshot needs.
            .env("KOPIA_IGNORE_MAINTENANCE_REWRITE_ERROR", "true")
            .env("KOPIA_SEND_ERROR_NOTIFICATIONS", "never")
            .args(["--no-progress", "--no-auto-maintenance", "--disable-file-logging"])
            .args(&call.arguments)
            .current_dir(home)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Ok(command)
    }

    fn spawn(&self, call: &Call<'_>, command: &mut Command) -> Result<KillOnDrop, EngineError> {
        let child = command.spawn().map(KillOnDrop);
        child.map_err(|cause| self.run_error(call, &cause))
    }

    fn run_error(&self, call: &Call<'_>, cause: &io::Error) -> EngineError {
        let why = format!("cannot run {} ({cause})", self.binary.display());
        EngineError::new(ErrorClass::Failed, call.context, why, BINARY_ADVICE)
    }

    /// Removes the secrets from text that is shown to users. Apply it to text from stdout only after parsing, because a
    /// password can equal a JSON key.
    pub(super) fn redact(&self, text: &str) -> String {
        redact::redact(&self.storage.secrets, text)
    }

    #[cfg(test)]
    pub(super) fn home(&self) -> &Path {
        self.home.path()
    }
}
