//! Waits for any number of Restores with one list request at a time.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

use anyhow::{Result, anyhow};
use holdfast_api::Restore;
use holdfast_core::reasons::Reason;
use kube::ResourceExt as _;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::context::Recovery;
use crate::backups::progress::RateMeter;
use crate::backups::runs::{self, Run as _};
use crate::client::objects;
use crate::client::wait::Wait;
use crate::terminal::restore_check::{self, BlockedTime};
use crate::terminal::transcript::tell;

/// How long a volume or a pod may fail to start before `-A` stops waiting for its Restore.
const MAX_STARTUP: Duration = Duration::from_mins(5);
/// The pause between two lists grows with their length, to about 5 seconds for a thousand Restores.
const MIN_PAUSE: Duration = Duration::from_millis(500);
const PAUSE_PER_RESTORE: Duration = Duration::from_millis(5);

/// A Restore that the command waits for.
struct Pending {
    restore: Restore,
    blocked: BlockedTime,
    meter: RateMeter,
    checked: Instant,
    /// The total over all Jobs, because a pod that cannot start is requeued while other Restores wait.
    startup_time: Duration,
    result: oneshot::Sender<Result<Restore>>,
}

impl Pending {
    /// Ends the wait with the Restore's last state, or with the error.
    fn finish(self, outcome: Result<()>) {
        // Sending fails only if the caller no longer waits.
        let _ = self.result.send(outcome.and(Ok(self.restore)));
    }

    /// Records the Restore's state, and returns whether it stays blocked until a user acts.
    fn is_stuck(&mut self) -> bool {
        let elapsed = self.checked.elapsed();
        self.checked = Instant::now();

        if runs::has_reason(&self.restore, &[Reason::WaitingForVolume, Reason::PodNotStarted]) {
            self.startup_time += elapsed;
        }
        self.blocked.needs_fix(&self.restore) || self.startup_time > MAX_STARTUP
    }
}

/// Prints why the Restore is blocked. An outage blocks every Restore, so each reason is printed once.
fn report_obstacle(recovery: &Recovery<'_>, restore: &Restore, reported_reasons: &mut HashSet<String>) {
    if let Some(ready) = runs::obstacle(restore.conditions())
        && reported_reasons.insert(ready.reason.clone())
    {
        let namespace = restore.namespace().unwrap_or_default();
        let title = recovery.layout.title(&namespace, &restore.name_any());
        tell!("Restore {title}: {}", runs::message(restore));
    }
}

/// The Restores that a command waits for. [`Self::wait`] returns only while [`Self::poll`] runs.
#[derive(Default)]
pub struct Waiter(RefCell<Vec<Pending>>);

impl Waiter {
    /// Returns the Restore once it has ended, needs another user, is stuck, or the deadline has passed.
    pub async fn wait(&self, restore: Restore) -> Result<Restore> {
        let (result, receiver) = oneshot::channel();
        self.0.borrow_mut().push(Pending {
            restore,
            blocked: BlockedTime::default(),
            meter: RateMeter::default(),
            checked: Instant::now(),
            startup_time: Duration::ZERO,
            result,
        });
        receiver.await?
    }

    /// The state of a Restore that is blocked, or else of one that is writing, or else of the oldest.
    pub fn message(&self) -> String {
        let mut pending = self.0.borrow_mut();
        // `false` sorts first.
        let first = pending.iter_mut().min_by_key(|Pending { restore, .. }| {
            (
                runs::obstacle(restore.conditions()).is_none(),
                restore.progress().is_none(),
            )
        });

        let Some(Pending { restore, meter, .. }) = first else {
            return String::new();
        };
        let state = match restore.progress() {
            Some(progress) => format!("{progress}{}", meter.measure(progress).unwrap_or_default()),
            None => runs::message(restore),
        };
        format!("{}: {state}", runs::title(restore))
    }

    /// Follows the Restores. Never returns.
    pub async fn poll(&self, recovery: &Recovery<'_>, deadline: Option<Instant>) {
        let is_cluster = recovery.args.namespaces.all_namespaces;
        let scope = (!is_cluster).then_some(recovery.connection.namespace.as_str());
        let wait = Wait::until(deadline);
        let mut reported_reasons = HashSet::new();
        let mut listed_count = 0;

        loop {
            tokio::time::sleep(MIN_PAUSE + PAUSE_PER_RESTORE * listed_count).await;
            // A Restore that is added during the request may be missing from the response.
            let known = self.0.borrow().len();
            if known == 0 {
                continue;
            }

            let list = async || objects::list::<Restore>(recovery.connection, scope, None).await;
            let mut current: HashMap<_, _> = match wait.read(list).await {
                Ok(all) => all.into_iter().map(|restore| (restore.uid(), restore)).collect(),
                Err(error) => {
                    for pending in self.0.take() {
                        pending.finish(Err(anyhow!("{error:#}")));
                    }
                    continue;
                }
            };
            listed_count = current.len().try_into().unwrap_or(u32::MAX);

            let mut all = self.0.borrow_mut();
            for mut pending in all.drain(..known).collect::<Vec<_>>() {
                let Some(restore) = current.remove(&pending.restore.uid()) else {
                    pending.finish(Err(anyhow!("it was deleted before it finished")));
                    continue;
                };

                let has_ended = restore.outcome().is_some() || restore_check::needs_user(&restore);
                if !has_ended {
                    report_obstacle(recovery, &restore, &mut reported_reasons);
                }

                pending.restore = restore;
                if has_ended || wait.is_over() || (is_cluster && pending.is_stuck()) {
                    pending.finish(Ok(()));
                } else {
                    all.push(pending);
                }
            }
        }
    }
}
