//! Shows the state of an object that a command waits for. Standard error gets a bar if it is a terminal, and otherwise
//! occasional lines. The web console reads the same state from the transcript.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use console::Term;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use tokio::time::Instant;

use crate::backups::progress::{Progress, RateMeter};
use crate::terminal::output::note;
use crate::terminal::{spinner, transcript, wrap};

/// Minimum time between two lines of progress in a log.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// The time between two updates of the bar of [`overall`].
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);

tokio::task_local! {
    /// Within [`overall`], the latest message of any [`ProgressDisplay`].
    static LATEST: Rc<RefCell<String>>;
}

/// Runs `work` on `total` PVCs with one bar, which replaces the displays of single objects. `state` returns the number of
/// finished PVCs, and a message that may be empty.
pub async fn overall<T>(
    verb: &str,
    total: usize,
    state: impl Fn() -> (usize, String),
    work: impl Future<Output = T>,
) -> Result<T> {
    if total == 0 {
        return Ok(work.await);
    }

    let template =
        format!("{{spinner}} {verb} {{bar:24}} {{pos}} of {{len}} PVCs, {{elapsed}}\n  {{wide_msg}}");
    let bar = ProgressBar::with_draw_target(Some(total as u64), draw_target())
        .with_style(ProgressStyle::with_template(&template)?)
        .with_finish(ProgressFinish::AndClear);
    let _pause = (!bar.is_hidden()).then(spinner::pause);

    let latest = Rc::<RefCell<String>>::default();
    let mut work = pin!(LATEST.scope(Rc::clone(&latest), work));
    let mut logged = String::new();
    let mut logged_at = Instant::now();
    loop {
        // The bar is erased while the work runs, so that the work can print.
        let step = poll_fn(|context| bar.suspend(|| work.as_mut().poll(context)));
        if let Ok(result) = tokio::time::timeout(REDRAW_INTERVAL, step).await {
            return Ok(result);
        }

        let (done, mut message) = state();
        if message.is_empty() {
            message.clone_from(&latest.borrow());
        }

        let line = format!("{verb}: {done} of {total} PVCs. {message}");
        if line != logged && logged_at.elapsed() >= LOG_INTERVAL {
            if bar.is_hidden() {
                note!("{line}");
            }
            transcript::record(line.clone());
            logged = line;
            logged_at = Instant::now();
        }

        bar.set_position(done as u64);
        bar.set_message(message);
    }
}

/// Where bars are drawn. A test has none, even if it is run at a terminal.
pub fn draw_target() -> ProgressDrawTarget {
    if cfg!(test) || LATEST.try_with(|_| ()).is_ok() {
        ProgressDrawTarget::hidden()
    } else {
        ProgressDrawTarget::stderr()
    }
}

/// The display of one object's state. Dropping it erases the bar.
pub struct ProgressDisplay {
    bar: ProgressBar,
    /// The last progress that was printed as a line, and when.
    logged: Option<(Progress, Instant)>,
    meter: RateMeter,
    _pause: Option<spinner::Pause>,
}

impl ProgressDisplay {
    /// Creates the display of the object `title`. A log gets each new message besides the progress.
    pub fn new(title: String) -> Self {
        let bar = ProgressBar::with_draw_target(None, draw_target())
            .with_style(ProgressStyle::default_spinner())
            .with_prefix(title)
            .with_finish(ProgressFinish::AndClear);
        let pause = (!bar.is_hidden()).then(spinner::pause);
        bar.enable_steady_tick(spinner::FRAME);

        Self {
            bar,
            logged: None,
            meter: RateMeter::default(),
            _pause: pause,
        }
    }

    /// Shows the object's current status message and progress.
    pub fn show(&mut self, message: String, progress: Option<Progress>) -> Result<()> {
        let title = self.bar.prefix();
        let has_overall_bar = LATEST
            .try_with(|latest| latest.replace(format!("{title}: {message}")))
            .is_ok();
        if has_overall_bar {
            return Ok(());
        }

        let estimate = progress.and_then(|progress| self.meter.measure(progress));
        let estimate = estimate.unwrap_or_default();
        transcript::record(format!("{title}: {message}"));
        transcript::update(|transcript| transcript.progress = progress);
        transcript::update(|transcript| transcript.estimate.clone_from(&estimate));

        let wrapped = wrap::for_stream(&format!("  {message}"), &Term::stderr());
        if self.bar.is_hidden() {
            if self.bar.message() != wrapped {
                note!("{title}: {message}");
            }
            if let Some(progress) = progress.filter(|new| self.is_line_due(*new, Instant::now())) {
                note!("{title}: Processed {progress}{estimate}.");
                self.logged = Some((progress, Instant::now()));
            }
            spinner::describe(format!("{title}: {message}"));
        }

        self.draw(wrapped, progress, &estimate)
    }

    fn draw(&self, message: String, progress: Option<Progress>, estimate: &str) -> Result<()> {
        let amount = match progress {
            Some(progress) if let Some(total) = progress.bytes_total => {
                self.bar.set_length(total);
                self.bar.set_position(progress.bytes_done);
                format!("\n  {{bar:24}} {progress}")
            }
            Some(progress) => format!("\n  {progress}"),
            None => String::new(),
        };

        let template = format!("{{spinner}} {{prefix}} {{elapsed}}\n{{msg}}{amount}{estimate}");
        self.bar.set_style(ProgressStyle::with_template(&template)?);
        self.bar.set_message(message);
        Ok(())
    }

    fn is_line_due(&self, progress: Progress, now: Instant) -> bool {
        self.logged
            .is_none_or(|(last, at)| last != progress && now.duration_since(at) >= LOG_INTERVAL)
    }
}

impl Drop for ProgressDisplay {
    fn drop(&mut self) {
        transcript::update(|transcript| transcript.progress = None);
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::{Arc, Mutex};

    use indicatif::TermLike;

    use super::*;

    /// A terminal that records the text written to it.
    #[derive(Debug, Clone, Default)]
    struct Screen(Arc<Mutex<String>>);

    impl TermLike for Screen {
        fn width(&self) -> u16 {
            100
        }
        fn write_str(&self, text: &str) -> io::Result<()> {
            self.0.lock().unwrap().push_str(text);
            Ok(())
        }
        fn write_line(&self, text: &str) -> io::Result<()> {
            self.write_str(&format!("{text}\n"))
        }
        fn move_cursor_up(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_down(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_left(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_right(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn clear_line(&self) -> io::Result<()> {
            Ok(())
        }
        fn flush(&self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn terminal_gets_a_bar_if_the_total_is_known() {
        // The bar has 24 cells.
        for (total, filled, text) in [
            (Some(4096), 6, " 1.0 KiB of 4.0 KiB (25%)"),
            (None, 0, " 1.0 KiB"),
        ] {
            let screen = Screen::default();
            let mut display = ProgressDisplay::new("snapshot/x".to_owned());
            display.bar =
                ProgressBar::with_draw_target(None, ProgressDrawTarget::term_like(Box::new(screen.clone())));
            display
                .show("Job x is running.".to_owned(), Progress::new(1024, total))
                .unwrap();
            screen.0.lock().unwrap().clear();
            display.bar.force_draw();
            let drawn = screen.0.lock().unwrap().clone();
            assert!(
                drawn.contains(text) && drawn.contains("Job x is running."),
                "{drawn}"
            );
            assert_eq!(drawn.matches('█').count(), filled, "{drawn}");
        }
    }

    #[test]
    fn log_gets_a_line_only_for_new_progress_after_the_interval() {
        let done = |bytes| Progress::new(bytes, None).unwrap();
        let start = Instant::now();
        let mut display = ProgressDisplay::new("snapshot/x".to_owned());
        assert!(display.is_line_due(done(1), start));
        display.logged = Some((done(1), start));
        assert!(!display.is_line_due(done(2), start + LOG_INTERVAL / 2));
        assert!(!display.is_line_due(done(1), start + LOG_INTERVAL));
        assert!(display.is_line_due(done(2), start + LOG_INTERVAL));
    }
}
