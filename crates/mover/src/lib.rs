//! The mover: the process in Holdfast's Jobs that backs up, restores and deletes data in a repository.
//!
//! It reads one job spec and writes its result to the termination message, also after a panic. It exits with
//! 0 when the Job needs no retry, 1 on failure, and 143 on SIGTERM (handled explicitly, since it is PID 1).
//! It never calls the Kubernetes API.

mod backup;
mod bootstrap;
mod browse;
mod delete;
mod failure;
mod foreign;
mod job;
mod list;
mod log;
mod maintain;
mod marker;
mod permissions;
mod pin;
mod replicate;
mod resolve;
mod restore;
mod run;
mod serve;
#[cfg(test)]
mod test_support;
mod tree;
mod verify;
mod watchdog;

use holdfast_engine::Repository;
use holdfast_protocol::outcome::Outcome;
use job::settings::Settings;
use permissions::privileged;
use signal_hook::consts::{SIGINT, SIGTERM};
use std::panic::catch_unwind;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// By convention, a process that a signal ends exits with this plus the signal's number.
const SIGNAL_EXIT_BASE: i32 = 128;
const USAGE_ERROR: u8 = 2;

const HELP: &str = "\
holdfast-mover: runs one operation on a backup repository inside a Holdfast Job.

Reads the operation from the job spec and writes the result to the termination message.
Exits with 0 if the Job needs no retry, and with 1 otherwise.

  --help       Print this help
  --probe      Exit with 1 if the container's main process does not respond
  --version    Print the mover and protocol versions

Environment (defaults in parentheses):
  HOLDFAST_WORK_PATH                  Job spec (/etc/holdfast/work/work.json)
  HOLDFAST_SECRET_DIR                 Directory with the repository password (/etc/holdfast/secret)
  HOLDFAST_BACKEND_DIR                Directory with the backend's credentials (/etc/holdfast/backend)
  HOLDFAST_CACHE_DIR                  kopia cache, if the job spec configures one (/cache)
  HOLDFAST_TOKEN_PATH                 Token for posting to the operator (/var/run/secrets/holdfast/token)
  HOLDFAST_TERMINATION_PATH           Termination message (/dev/termination-log)
  HOLDFAST_RESULTS_PATIENCE_SECONDS   How long to retry posting a chunk of a snapshot list (60)
  HOLDFAST_PROGRESS_DEADLINE_SECONDS  How long the operation may make no progress (1800)
  HOLDFAST_OUTAGE_TIMEOUT_SECONDS     How long the operation may wait for unavailable storage (150)
  HOLDFAST_READ_TIMEOUT_SECONDS       How long a download may deliver no byte (60)
  HOLDFAST_HEARTBEAT_PATH             File whose age --probe checks (/tmp/holdfast-heartbeat)
  KOPIA_BIN                           kopia binary (found in PATH)
";

/// Runs the mover and returns its exit code.
pub fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();

    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => work(),
        [holdfast_protocol::PROBE_ARGUMENT] => {
            if watchdog::is_responding(&Settings::from_environment()) {
                return ExitCode::SUCCESS;
            }
            eprintln!("the Job's process does not respond");
            ExitCode::FAILURE
        }
        ["--help" | "-h"] => {
            print!("{HELP}");
            ExitCode::SUCCESS
        }
        ["--version" | "-V"] => {
            let protocol = holdfast_protocol::VERSION;
            println!(
                "holdfast-mover {} (protocol {protocol})",
                env!("CARGO_PKG_VERSION")
            );
            ExitCode::SUCCESS
        }
        [first, ..] => {
            eprintln!("holdfast-mover: unexpected argument `{first}`; see --help");
            ExitCode::from(USAGE_ERROR)
        }
    }
}

/// Runs a job spec against an open repository, for tests with a fake engine.
#[must_use]
pub fn run_with_repository(repository: &mut dyn Repository, spec: &str) -> Outcome {
    run::run_with_repository(repository, spec, &Settings::from_environment())
}

fn work() -> ExitCode {
    set_up_process();
    let settings = Settings::from_environment();

    // Choosing the user reads the volumes, which can stall.
    watchdog::start(&settings);
    let switched = privileged::switch_user(&settings);
    holdfast_engine::init_thread_pool();

    let outcome = match switched {
        Ok(()) => catch_unwind(|| run::perform(&settings)).unwrap_or_else(|_| outcome_of_panic()),
        Err(failure) => job::outcome(Err(failure.into()), None),
    };
    job::finish(&settings, outcome).into()
}

fn set_up_process() {
    let always = Arc::new(AtomicBool::new(true));
    for signal in [SIGTERM, SIGINT] {
        let code = SIGNAL_EXIT_BASE + signal;
        if let Err(cause) =
            signal_hook::flag::register_conditional_shutdown(signal, code, Arc::clone(&always))
        {
            eprintln!("cannot install a handler for signal {signal}: {cause}");
        }
    }

    // rustls needs an explicit provider if a dependency enables a second one.
    if rustls::crypto::aws_lc_rs::default_provider()
        .install_default()
        .is_err()
    {
        eprintln!("a TLS provider was installed already");
    }

    // Backups and deletions may run as different users that share only a group.
    rustix::process::umask(rustix::fs::Mode::WOTH);
}

fn outcome_of_panic() -> Outcome {
    let message =
        "the Job's process panicked and its result is unknown. Please report this bug with the pod's log";
    job::outcome(Err(failure::operation_failed(message).into()), None)
}
