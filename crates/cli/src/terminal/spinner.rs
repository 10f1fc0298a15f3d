//! Shows that a command is still waiting whenever it prints nothing else, so that no wait needs a display of its own.

use std::cell::RefCell;
use std::io::IsTerminal as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use tokio::time::{Instant, timeout};

/// The silence after which a terminal gets the spinner.
const DELAY: Duration = Duration::from_secs(1);
/// The time between two frames of a spinner.
pub const FRAME: Duration = Duration::from_millis(120);
/// The silence after which a log gets a line.
const LOG_DELAY: Duration = Duration::from_secs(60);

tokio::task_local! {
    static CURRENT: RefCell<Silence>;
}

/// The time since the command last printed.
struct Silence {
    start: Instant,
    message: Option<String>,
    bar: Option<ProgressBar>,
    /// Each [`Pause`] has a clone.
    pauses: Arc<()>,
}

impl Silence {
    fn new(pauses: Arc<()>) -> Self {
        Self {
            start: Instant::now(),
            message: None,
            bar: None,
            pauses,
        }
    }

    fn show(&mut self, is_terminal: bool) {
        let elapsed = self.start.elapsed();
        let message = self.message.as_deref().unwrap_or("Waiting for the cluster.");
        let is_paused = Arc::strong_count(&self.pauses) > 1;

        if is_paused {
            self.start = Instant::now();
        } else if is_terminal && elapsed >= DELAY {
            let bar = self.bar.get_or_insert_with(|| {
                let style = ProgressStyle::with_template("{spinner} {elapsed} {wide_msg}");
                ProgressBar::new_spinner()
                    .with_style(style.expect("the template is valid"))
                    .with_elapsed(elapsed)
                    .with_finish(ProgressFinish::AndClear)
            });
            bar.set_message(message.to_owned());
            bar.tick();
        } else if elapsed >= LOG_DELAY {
            eprintln!("progress: {message}");
            self.start = Instant::now();
        }
    }
}

/// Runs a command. While it is silent, standard error gets a spinner if it is a terminal, and otherwise a line per minute.
pub async fn during<T>(command: impl Future<Output = T>) -> T {
    let is_terminal = std::io::stderr().is_terminal() && !cfg!(test);
    let interval = if is_terminal { FRAME } else { LOG_DELAY / 4 };

    let watched = async {
        let mut command = pin!(command);
        loop {
            if let Ok(result) = timeout(interval, command.as_mut()).await {
                return result;
            }
            CURRENT.with(|silence| silence.borrow_mut().show(is_terminal));
        }
    };

    let silence = Silence::new(Arc::default());
    CURRENT.scope(RefCell::new(silence), watched).await
}

/// Says what the command waits for, until it next prints.
pub fn describe(message: impl Into<String>) {
    let _ = CURRENT.try_with(|silence| silence.borrow_mut().message = Some(message.into()));
}

/// Erases the spinner, because the command is about to print.
pub fn clear() {
    let _ = CURRENT.try_with(|silence| silence.replace_with(|old| Silence::new(Arc::clone(&old.pauses))));
}

/// While this value exists, silence is not reported.
#[must_use]
pub struct Pause {
    _count: Option<Arc<()>>,
}

/// Leaves the terminal to a progress bar or a stream of data.
pub fn pause() -> Pause {
    clear();
    Pause {
        _count: CURRENT
            .try_with(|silence| Arc::clone(&silence.borrow().pauses))
            .ok(),
    }
}
