//! Ends an operation that makes no progress, and writes the heartbeat that the readiness probe checks
//! (`docs/design/movers.md#stalls`).
//!
//! A stalled call cannot be cancelled, so a second thread writes the result and exits the process.

use crate::failure::{Failed, failure};
use crate::job::settings::Settings;
use crate::job::{outcome, read_spec};
use crate::log::log;
use holdfast_engine::activity::{self, Idle, Monitor};
use holdfast_protocol::outcome::{Failure, FailureClass};
use holdfast_protocol::work::{MoverJobSpec, Operation};
use jiff::SignedDuration;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;
use std::{fs, io, thread};

/// Default `failurePolicy.progressDeadlineSeconds`.
const DEFAULT_DEADLINE: Duration = Duration::from_secs(30 * 60);
/// Stall timeout of deletions and pins, which must report a stall before their Job's deadline of ten minutes.
const SHORT_DEADLINE: Duration = Duration::from_secs(5 * 60);
/// Upper bound on the size of one storage request, in bytes. Under a bandwidth limit, kopia sleeps before each request
/// for as long as the transfer may take, and that sleep must not count as a stall.
const THROTTLED_REQUEST_BYTES: u64 = 64 << 20;
/// Minimum number of progress samples per stall timeout.
const MIN_SAMPLES: u32 = 10;
/// Maximum interval between two progress samples.
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// The age of the heartbeat at which the readiness probe fails.
const MAX_HEARTBEAT_AGE: Duration = Duration::from_secs(60);

type Classifier = Box<dyn Fn(Failure) -> Failed + Send + Sync>;
static CLASSIFIER: OnceLock<Classifier> = OnceLock::new();

/// Makes a stall report what `classify` returns, for an operation that is not always safe to repeat. `classify` must not
/// access a volume. Only the first call has an effect.
pub(crate) fn on_stall(classify: impl Fn(Failure) -> Failed + Send + Sync + 'static) {
    let _ = CLASSIFIER.set(Box::new(classify));
}

/// Starts the watchdog thread, which runs until the process exits.
pub(crate) fn start(settings: &Settings) {
    // An invalid job spec is reported later, when the operation reads it.
    let Ok(spec) = read_spec(&settings.work) else {
        return;
    };
    let Some(deadline) = deadline(&spec, settings.progress_deadline) else {
        return;
    };

    let settings = settings.clone();
    thread::spawn(move || {
        let mut monitor = Monitor::new(deadline);
        wait_for_stall(deadline, &settings.heartbeat, || {
            // Only kopia's own user may measure and kill it.
            crate::permissions::credentials::follow_switch()?;
            monitor.has_progressed()
        });
        exit_stalled(deadline, &settings);
    });
}

fn exit_stalled(deadline: Duration, settings: &Settings) -> ! {
    let message = format!(
        "the Job made no progress for {:#}: it transferred no data and scanned no files. Check that the \
         repository's storage, the network path to it and the Job's volumes respond",
        SignedDuration::try_from(deadline).unwrap_or_default()
    );
    let stalled = failure(FailureClass::Stalled, message);
    let failed = match CLASSIFIER.get() {
        Some(classify) => classify(stalled),
        None => stalled.into(),
    };

    let code = crate::job::finish(settings, outcome(Err(failed), None));
    activity::kill_children();
    std::process::exit(code.into())
}

/// The operation's stall timeout. `None` for an operation that waits for clients.
fn deadline(spec: &MoverJobSpec, configured: Option<Duration>) -> Option<Duration> {
    let deadline = match spec.operation {
        Operation::Serve { .. } | Operation::Browse { .. } => return None,
        Operation::DeleteBatch { .. } | Operation::Pin { .. } => SHORT_DEADLINE,
        Operation::Bootstrap { .. }
        | Operation::Probe
        | Operation::List { .. }
        | Operation::Backup { .. }
        | Operation::Resolve { .. }
        | Operation::Restore { .. }
        | Operation::Verify { .. }
        | Operation::Replicate(_)
        | Operation::Maintain { .. } => DEFAULT_DEADLINE,
    };

    let throttle = spec.repository.throttle.unwrap_or_default();
    let rate = throttle.upload.into_iter().chain(throttle.download).min();
    let pause = rate.and_then(|rate| THROTTLED_REQUEST_BYTES.checked_div(rate));
    Some(configured.unwrap_or(deadline.max(Duration::from_secs(pause.unwrap_or(0)))))
}

fn wait_for_stall(
    deadline: Duration,
    heartbeat: &Path,
    mut has_progressed: impl FnMut() -> io::Result<bool>,
) {
    let _idle = Idle::current_thread();
    let interval = MAX_INTERVAL.min(deadline / MIN_SAMPLES);
    let mut unmeasured = Duration::ZERO;
    // Intervals are counted instead of reading a clock, so that a paused node does not cause a stall when it resumes.
    let mut stalled = Duration::ZERO;

    while stalled < deadline {
        // A run that cannot be measured may be healthy, so it continues. Without the heartbeat, the operator reports it.
        if unmeasured < deadline && fs::write(heartbeat, "").is_err() {
            // An old heartbeat would report a process that works.
            let _ = fs::remove_file(heartbeat);
        }
        thread::sleep(interval);

        match has_progressed() {
            Ok(true) => {
                stalled = Duration::ZERO;
                unmeasured = Duration::ZERO;
            }
            Ok(false) => {
                stalled += interval;
                unmeasured = Duration::ZERO;
            }
            Err(error) => {
                if unmeasured.is_zero() {
                    log(&format!("cannot detect stalls ({error}); the Job continues"));
                }
                stalled = Duration::ZERO;
                unmeasured += interval;
            }
        }
    }
}

/// Whether the watchdog of the container's main process still runs. True if it has yet to write a heartbeat.
pub(crate) fn is_responding(settings: &Settings) -> bool {
    let written = fs::metadata(&settings.heartbeat).and_then(|file| file.modified());
    let age = written.ok().and_then(|time| time.elapsed().ok());
    age.is_none_or(|age| age < MAX_HEARTBEAT_AGE)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn unmeasurable_run_continues_but_loses_its_heartbeat_at_the_deadline() {
        let directory = tempfile::tempdir().unwrap();
        let heartbeat = directory.path().join("heartbeat");
        let mut beats = Vec::new();
        wait_for_stall(Duration::from_millis(10), &heartbeat, || {
            beats.push(fs::remove_file(&heartbeat).is_ok());
            if beats.len() < 20 {
                Err(io::Error::other("no counters"))
            } else {
                Ok(false)
            }
        });
        assert_eq!(beats[..20], [[true; 10], [false; 10]].concat());
        assert!(beats[20], "the heartbeat returns with the counters");
    }
}
