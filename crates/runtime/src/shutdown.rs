//! Starts a graceful shutdown on SIGTERM or SIGINT. A second signal exits immediately.

use crate::supervisor::Tasks;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Exit code after a second signal (128 + SIGINT, what a shell expects).
const EXIT_INTERRUPTED: i32 = 130;

/// Returns a token that the first signal cancels.
///
/// # Errors
/// If the signal handlers cannot be installed.
pub fn on_signal(tasks: &mut Tasks) -> std::io::Result<CancellationToken> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    let token = CancellationToken::new();
    let signalled = token.clone();
    tasks.service("signal handler", async move {
        let name = tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        };
        tracing::info!(signal = name, "shutting down");
        signalled.cancel();

        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        exit_interrupted();
    });
    Ok(token)
}

fn exit_interrupted() {
    tracing::warn!("received a second signal; exiting immediately");
    std::process::exit(EXIT_INTERRUPTED);
}
