use super::*;
use crate::leader::Leadership;
use crate::leader::tests::{Memory, settings};
use std::future::pending;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Long enough to acquire the Lease.
const STARTUP: Duration = Duration::from_secs(1);
/// How long draining and the last reconcile each take.
const STEP: Duration = Duration::from_millis(300);

/// A process whose worker and drain step record whether the Lease was still held when they finished.
#[derive(Default)]
struct Process {
    lease: Memory,
    tasks: Tasks,
    signal: CancellationToken,
    end: CancellationToken,
    drain_times_out: bool,
}

impl Process {
    async fn run(mut self) -> Result<(), Exit> {
        let (sender, mut steps) = mpsc::unbounded_channel();
        let finish = |step: &'static str| {
            let sender = sender.clone();
            let lease = self.lease.clone();
            let end = self.end.clone();
            async move {
                sleep(STEP).await;
                sender.send((step, end.is_cancelled(), lease.holder())).unwrap();
            }
        };
        let end = self.end.clone();
        let reconcile = finish("worker");
        self.tasks
            .worker("worker", end.cancelled_owned().then(|()| reconcile));
        self.tasks.service("watch", pending::<()>());
        let drain = finish("drain").map(|()| !self.drain_times_out);
        let leadership = Leadership::standby();
        let candidate = Candidate::new(self.lease.clone(), "me".into(), settings(), leadership.clone());

        let result = supervise(self.tasks, candidate, self.signal, drain, self.end).await;

        let held = Some("me".to_owned());
        assert_eq!(steps.try_recv(), Ok(("drain", false, held.clone())));
        assert_eq!(steps.try_recv(), Ok(("worker", true, held.clone())));
        let holder = if self.drain_times_out { held } else { None };
        assert_eq!(self.lease.holder(), holder);
        assert!(!leadership.is_leader());
        result
    }

    fn signalled() -> Self {
        let process = Self::default();
        let signal = process.signal.clone();
        tokio::spawn(sleep(STARTUP).map(move |()| signal.cancel()));
        process
    }
}

fn bug<T>(_: T) {
    panic!("a bug")
}

#[tokio::test(start_paused = true)]
async fn lease_is_released_when_a_task_fails() {
    let mut process = Process::default();
    let server = sleep(STARTUP).map(|()| Err("too many open files"));
    process.tasks.service("HTTPS server", server);
    let message = process.run().await.unwrap_err().to_string();
    assert_eq!(message, r#"the task "HTTPS server" failed: too many open files"#);
}

#[tokio::test(start_paused = true)]
async fn lease_is_released_when_a_task_panics() {
    let mut process = Process::default();
    let mut quota = Tasks::default();
    quota.worker("quota resync", sleep(STARTUP).map(bug));
    process.tasks.append(quota);
    let message = process.run().await.unwrap_err().to_string();
    assert_eq!(message, r#"the task "quota resync" panicked: a bug"#);
}

#[tokio::test(start_paused = true)]
async fn lease_is_released_when_a_task_returns() {
    let mut process = Process::default();
    let mut watches = Tasks::default();
    watches.service("Snapshot watch", sleep(STARTUP));
    process.tasks.append(watches);
    let message = process.run().await.unwrap_err().to_string();
    assert_eq!(message, r#"the task "Snapshot watch" ended unexpectedly"#);
}

#[tokio::test(start_paused = true)]
async fn lease_is_released_when_the_election_panics() {
    let process = Process::default();
    let lease = process.lease.clone();
    tokio::spawn(sleep(STARTUP).map(move |()| lease.panic_once()));
    assert_eq!(process.run().await.unwrap_err().task, "leader election");
}

#[tokio::test(start_paused = true)]
async fn signal_releases_the_lease_without_an_error_even_if_a_worker_hangs() {
    let mut process = Process::signalled();
    process.tasks.worker("stuck", pending::<()>());
    process
        .tasks
        .service("server", process.end.clone().cancelled_owned());
    process.run().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn worker_that_panics_during_shutdown_is_an_error() {
    let mut process = Process::signalled();
    process
        .tasks
        .worker("late", process.end.clone().cancelled_owned().map(bug));
    assert_eq!(process.run().await.unwrap_err().task, "late");
}

#[tokio::test(start_paused = true)]
async fn lease_is_left_to_expire_when_draining_times_out() {
    let mut process = Process::signalled();
    process.drain_times_out = true;
    process.run().await.unwrap();
}
