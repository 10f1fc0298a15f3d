//! Records what a command tells its user, so that the web console can show it.

use std::cell::RefCell;
use std::rc::Rc;

use crate::backups::progress::Progress;
use crate::terminal::output::note;

/// Maximum lines of a transcript. The oldest are dropped.
const MAX_LINES: usize = 100;

/// What one command has reported so far.
#[derive(Debug, Clone, Default)]
pub struct Transcript {
    /// The messages, oldest first.
    pub lines: Vec<String>,
    /// The messages that stay relevant after the command has ended.
    pub warnings: Vec<String>,
    /// Whether a backup limit blocked the object that the command last waited for.
    pub needs_quota: bool,
    /// The problem that keeps the command's backup from starting.
    pub obstacle: Option<String>,
    /// Whether `protect` ended because the namespace does not allow root, and might work without it.
    pub may_avoid_root: bool,
    /// The progress of the backup or restore that the command is waiting for.
    pub progress: Option<Progress>,
    /// The rate and the remaining time, as a suffix for `progress`.
    pub estimate: String,
    /// Whether the command has achieved something, so that an error means a partial result.
    pub has_result: bool,
    /// The Snapshot that undoes a rollback.
    pub undo_snapshot: Option<String>,
    /// Whether a rollback has passed its checks, and ended only because it needs a confirmation.
    pub needs_confirmation: bool,
    /// The lines in which a rollback says what it would do, once it has begun to.
    pub review: Option<Vec<String>>,
}

/// A transcript that the console reads while the command writes it.
pub type SharedTranscript = Rc<RefCell<Transcript>>;

tokio::task_local! {
    static CURRENT: SharedTranscript;
}

/// Runs a command and records its messages. The command cannot ask for confirmation.
pub async fn recording<T>(transcript: SharedTranscript, command: impl Future<Output = T>) -> T {
    CURRENT.scope(transcript, command).await
}

/// Whether the caller runs inside [`recording`].
pub fn is_recording() -> bool {
    CURRENT.try_with(|_| ()).is_ok()
}

/// Changes the current transcript, if there is one.
pub fn update(change: impl FnOnce(&mut Transcript)) {
    let _ = CURRENT.try_with(|transcript| change(&mut transcript.borrow_mut()));
}

/// Prints a warning to standard error, and records it.
pub fn warn(message: &str) {
    let line = format!("warning: {message}");
    note!("{line}");
    update(|transcript| transcript.warnings.push(line));
}

/// Adds a line to the review of the current transcript or, if the line is new, to its other lines.
pub fn record(line: String) {
    update(|Transcript { lines, review, .. }| {
        if let Some(review) = review {
            return review.push(line);
        }
        if !line.is_empty() && lines.last() != Some(&line) {
            lines.push(line);
        }
        if lines.len() > MAX_LINES {
            lines.remove(0);
        }
    });
}

/// Like `note!`, and also records the line.
macro_rules! tell {
    ($($argument:tt)*) => {{
        let line = format!($($argument)*);
        $crate::terminal::output::note!("{line}");
        $crate::terminal::transcript::record(line);
    }};
}
pub(crate) use tell;
