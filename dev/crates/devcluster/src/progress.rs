//! Reports the progress of long-running steps on standard error: a spinner on a terminal, otherwise a line
//! every ten seconds, or every minute if a log takes the details. Steps may run concurrently.

use std::fs::File;
use std::io::{IsTerminal as _, Write as _};
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, LazyLock, Mutex, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);
static TERMINAL: LazyLock<bool> = LazyLock::new(|| std::io::stderr().is_terminal());
static LOG: OnceLock<File> = OnceLock::new();
const PLAIN_EVERY: Duration = Duration::from_secs(10);
const PLAIN_WITH_LOG_EVERY: Duration = Duration::from_secs(60);

/// Prints one line, above any spinner that is being shown.
pub fn print_line(line: impl AsRef<str>) {
    if !*TERMINAL || BARS.println(line.as_ref()).is_err() {
        eprintln!("{}", line.as_ref());
    }
}

/// Appends the details of all later steps to the file at `path`, so that a short step prints only one line.
pub fn log_details_to(path: &Path) -> std::io::Result<()> {
    let file = File::options().create(true).append(true).open(path)?;
    LOG.get_or_init(|| file);
    Ok(())
}

/// Writes a line to the log of [`log_details_to`], or prints it if there is none.
pub fn print_detail(line: impl AsRef<str>) {
    match LOG.get() {
        Some(mut log) => drop(writeln!(log, "{}", line.as_ref())),
        None => print_line(line),
    }
}

/// A running step. Dropping it without [`ProgressStep::done`] prints nothing.
pub struct ProgressStep {
    name: String,
    started: Instant,
    note: Arc<Mutex<String>>,
    display: Display,
}

enum Display {
    Bar(ProgressBar),
    Plain {
        stop: Option<Sender<()>>,
        ticker: Option<JoinHandle<()>>,
    },
}

impl ProgressStep {
    /// Starts displaying the step `name`.
    pub fn start(name: impl Into<String>) -> Self {
        let name = name.into();
        let started = Instant::now();
        let note = Arc::new(Mutex::new(String::new()));
        let display = if *TERMINAL {
            let bar = BARS.add(ProgressBar::new_spinner());
            if let Ok(style) =
                ProgressStyle::with_template("{spinner} {prefix} {elapsed:.dim} {wide_msg:.dim}")
            {
                bar.set_style(style);
            }
            bar.set_prefix(name.clone());
            bar.enable_steady_tick(Duration::from_millis(120));
            Display::Bar(bar)
        } else {
            let (stop, stopped) = channel();
            let label = name.clone();
            let latest = Arc::clone(&note);
            let interval = match LOG.get() {
                Some(_) => PLAIN_WITH_LOG_EVERY,
                None => PLAIN_EVERY,
            };
            let ticker = std::thread::spawn(move || {
                while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                    let note = latest.lock().unwrap_or_else(PoisonError::into_inner).clone();
                    let seconds = started.elapsed().as_secs();
                    print_line(format!("{label}: {seconds} s {note}"));
                }
            });
            Display::Plain {
                stop: Some(stop),
                ticker: Some(ticker),
            }
        };
        Self {
            name,
            started,
            note,
            display,
        }
    }

    /// Sets the status text shown after the step's name.
    pub fn note(&self, note: impl Into<String>) {
        let note = note.into();
        if LOG.get().is_some() {
            print_detail(format!("{}: {note}", self.name));
        }
        match &self.display {
            Display::Bar(bar) => bar.set_message(note),
            Display::Plain { .. } => {
                *self.note.lock().unwrap_or_else(PoisonError::into_inner) = note;
            }
        }
    }

    /// Ends the step and prints how long it took.
    pub fn done(self, outcome: impl AsRef<str>) {
        let line = format!(
            "{}: {} ({})",
            self.name,
            outcome.as_ref(),
            seconds(self.started.elapsed())
        );
        drop(self);
        print_line(line);
    }
}

impl Drop for ProgressStep {
    fn drop(&mut self) {
        match &mut self.display {
            Display::Bar(bar) => bar.finish_and_clear(),
            Display::Plain { stop, ticker } => {
                drop(stop.take());
                if let Some(ticker) = ticker.take() {
                    let _ = ticker.join();
                }
            }
        }
    }
}

/// Formats a duration: `0.4 s`, `12.0 s`, `6 min 14 s`.
pub fn seconds(time: Duration) -> String {
    if time < Duration::from_secs(60) {
        return format!("{:.1} s", time.as_secs_f64());
    }
    format!("{} min {} s", time.as_secs() / 60, time.as_secs() % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_durations() {
        assert_eq!(seconds(Duration::from_millis(440)), "0.4 s");
        assert_eq!(seconds(Duration::from_secs(374)), "6 min 14 s");
    }
}
