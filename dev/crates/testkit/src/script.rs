//! Writes the shell scripts that stand in for the kopia CLI in tests.

use std::path::Path;
use std::process::Command;

/// Creates or atomically replaces an executable file.
///
/// # Panics
/// If the file cannot be written.
pub fn write(path: &Path, text: &str) {
    // A child process writes the file. If this process had it open while another thread forks, running it would fail.
    let write = r#"printf '%s' "$1" > "$0.$$" && chmod 755 "$0.$$" && mv "$0.$$" "$0""#;
    let status = Command::new("sh")
        .args(["-c", write])
        .arg(path)
        .arg(text)
        .status();
    assert!(
        status.is_ok_and(|status| status.success()),
        "cannot write {}",
        path.display()
    );
}

/// Like [`write()`], for a script that runs the shell commands `first` and then `program`.
pub fn wrap(path: &Path, first: &str, program: &Path) {
    write(
        path,
        &format!("#!/bin/sh\n{first}\nexec '{}' \"$@\"\n", program.display()),
    );
}
