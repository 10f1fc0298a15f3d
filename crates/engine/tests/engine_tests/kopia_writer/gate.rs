//! Stops a backup at each of its requests, or whenever it reads its clock, so that a test can act at a known point.

use jiff::Timestamp;
use parking_lot::Mutex;
use std::sync::mpsc::{self, Sender};

/// Passes questions of type `Q` from any thread to a test, which gives answers of type `A`.
pub struct Gate<Q, A>(Mutex<Option<Sender<Question<Q, A>>>>);

type Question<Q, A> = (Q, Sender<A>);

impl<Q: Send, A: Send> Gate<Q, A> {
    pub const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Waits for the test's answer. `None` outside of [`Self::during`].
    pub fn ask(&self, question: Q) -> Option<A> {
        let (sender, answer) = mpsc::channel();
        self.0.lock().as_ref()?.send((question, sender)).ok()?;
        answer.recv().ok()
    }

    /// Runs `work`, and answers its questions one at a time.
    pub fn during<T>(&self, work: impl FnOnce() -> T, mut answer: impl FnMut(Q) -> A + Send) -> T {
        let (sender, questions) = mpsc::channel();
        *self.0.lock() = Some(sender);
        std::thread::scope(|scope| {
            scope.spawn(move || {
                for (question, reply) in questions {
                    let _ = reply.send(answer(question));
                }
            });
            // The thread must also end after a panic.
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
            self.0.lock().take();
            result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

/// A backup's clock that a test controls.
#[derive(Clone, Copy)]
pub struct Clock {
    pub gate: &'static Gate<(), Timestamp>,
    pub now: fn() -> Timestamp,
}

/// Makes a [`Clock`]. The engine takes a plain function, so each place that uses this macro has its own static.
macro_rules! clock {
    () => {{
        use $crate::kopia_writer::gate::{Clock, Gate};
        static GATE: Gate<(), jiff::Timestamp> = Gate::new();
        Clock {
            gate: &GATE,
            now: || GATE.ask(()).unwrap_or_else(jiff::Timestamp::now),
        }
    }};
}
pub(super) use clock;
