//! Keeps the kopia process that reads a tenant's volume from opening the repository's keys through a path.
//!
//! Landlock limits the files that the process can read. That excludes the mounted Secrets, the environment in `/proc`
//! and kopia's config file, which has the storage credentials and is therefore passed through a pipe. A kernel without
//! Landlock leaves [`super::source_check`] as the only protection.

use landlock::{
    AccessFs, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _, RulesetError, RulesetStatus,
    path_beneath_rules,
};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::{env, fs, thread};

/// Programs, libraries, CA certificates and name resolution.
const SYSTEM: &[&str] = &[
    "/bin",
    "/lib",
    "/lib64",
    "/usr",
    "/etc/hosts",
    "/etc/nsswitch.conf",
    "/etc/passwd",
    "/etc/pki",
    "/etc/resolv.conf",
    "/etc/ssl",
];

/// Starts kopia with the config file `config`. It can read only the files under `readable` and those of the system.
pub(super) fn spawn<'a>(
    mut command: Command,
    config: &Path,
    readable: impl Iterator<Item = &'a Path>,
) -> io::Result<Child> {
    let config = fs::read(config)?;

    let mut readable: Vec<_> = readable.map(Path::to_owned).collect();
    readable.extend(SYSTEM.iter().map(PathBuf::from));
    for certificates in ["SSL_CERT_FILE", "SSL_CERT_DIR"]
        .into_iter()
        .filter_map(env::var_os)
    {
        readable.extend(env::split_paths(&certificates));
    }

    command
        .env("KOPIA_CONFIG_PATH", "/proc/self/fd/0")
        // Go would look up the container's CPU limit in `/proc`.
        .env("GOMAXPROCS", thread::available_parallelism()?.to_string())
        .stdin(Stdio::piped());

    // The restriction is permanent for the calling thread and its children.
    let spawner = thread::spawn(move || {
        if restrict_thread(&readable).map_err(io::Error::other)? == RulesetStatus::NotEnforced {
            eprintln!("Landlock is not available on this node, so kopia runs without a sandbox");
        }
        command.spawn()
    });
    let mut child = spawner
        .join()
        .map_err(|_| io::Error::other("the thread that starts kopia panicked"))??;

    if let Some(mut stdin) = child.stdin.take() {
        // A write fails only if kopia has exited, and its own error says why.
        let _ = stdin.write_all(&config);
    }
    Ok(child)
}

/// Skips the paths that do not exist.
fn restrict_thread(readable: &[PathBuf]) -> Result<RulesetStatus, RulesetError> {
    let status = Ruleset::default()
        .handle_access(AccessFs::ReadFile)?
        .create()?
        .add_rules(path_beneath_rules(readable, AccessFs::ReadFile))?
        .restrict_self()?;
    Ok(status.ruleset)
}
