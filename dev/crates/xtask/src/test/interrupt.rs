//! Deletes the test clusters when the test run receives SIGINT or SIGTERM.

use std::io::Read as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use anyhow::Result;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::low_level::pipe;

use super::Cleanup;
use crate::progress::print_line;

/// Handles the signals on a background thread.
pub fn watch(workspace: PathBuf, clusters: Vec<String>) -> Result<()> {
    let (mut receiver, sender) = UnixStream::pair()?;
    pipe::register(SIGINT, sender.try_clone()?)?;
    pipe::register(SIGTERM, sender)?;
    std::thread::spawn(move || {
        if receiver.read_exact(&mut [0]).is_ok() {
            print_line("interrupted: cleaning up");
            drop(Cleanup(&workspace, &clusters));
            std::process::exit(130);
        }
    });
    Ok(())
}
