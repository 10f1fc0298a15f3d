//! Records what a command tells its user, so that the web console can show it.

use std::cell::RefCell;
use std::rc::Rc;

/// Maximum lines of a transcript. The oldest are dropped.
const MAX_LINES: usize = 100;

/// The lines of one command, oldest first.
pub type Transcript = Rc<RefCell<Vec<String>>>;

tokio::task_local! {
    static CURRENT: Transcript;
}

/// Runs a command and records its messages. The command cannot ask for confirmation.
pub async fn recording<T>(transcript: Transcript, command: impl Future<Output = T>) -> T {
    CURRENT.scope(transcript, command).await
}

/// Whether the caller runs inside [`recording`].
pub fn is_recording() -> bool {
    CURRENT.try_with(|_| ()).is_ok()
}

/// Adds a line to the current transcript, if there is one and the line is new.
pub fn record(line: String) {
    let _ = CURRENT.try_with(|transcript| {
        let mut lines = transcript.borrow_mut();
        if !line.is_empty() && lines.last() != Some(&line) {
            lines.push(line);
        }
        if lines.len() > MAX_LINES {
            lines.remove(0);
        }
    });
}

/// Like `eprintln!`, and also records the line.
macro_rules! tell {
    ($($argument:tt)*) => {{
        let line = format!($($argument)*);
        eprintln!("{line}");
        $crate::transcript::record(line);
    }};
}
pub(crate) use tell;
