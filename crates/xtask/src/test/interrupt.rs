//! Deletes the test clusters when the test run receives SIGINT or SIGTERM.

use std::path::PathBuf;

use tokio::signal::unix::{SignalKind, signal};

use super::Cleanup;
use crate::progress::print_line;

/// Handles the signals on a background thread.
pub fn watch(workspace: PathBuf, clusters: Vec<String>) {
    std::thread::spawn(move || {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
            return;
        };
        let received = runtime.block_on(async {
            let mut interrupt = signal(SignalKind::interrupt())?;
            let mut terminate = signal(SignalKind::terminate())?;
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            std::io::Result::Ok(())
        });
        if received.is_ok() {
            print_line("interrupted: cleaning up");
            drop(Cleanup(&workspace, &clusters));
            std::process::exit(130);
        }
    });
}
