//! Runs external commands, without a shell. Errors include the command line, exit status and last lines of
//! output.

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

/// A command for `program` with `args`, ready for [`run`].
pub fn cmd<S: AsRef<OsStr>>(program: impl AsRef<OsStr>, args: impl IntoIterator<Item = S>) -> Command {
    let mut command = Command::new(program);
    command.args(args).env("PATH", path()).envs(user_directories());
    command
}

/// The environment variables that keep kubectl and Helm from writing to `~/.kube`, and `init` from saving passwords among
/// the user's own.
pub fn user_directories() -> Vec<(&'static str, PathBuf)> {
    let cache = crate::paths::cache().unwrap_or_else(|_| std::env::temp_dir());
    vec![
        ("KUBECACHEDIR", cache.join("kubectl")),
        ("XDG_DATA_HOME", cache.join("data")),
    ]
}

/// The environment variables that turn off the user's proxy, which kube would also use for a local cluster.
pub const NO_PROXY: [(&str, &str); 2] = [("HTTPS_PROXY", ""), ("https_proxy", "")];

/// `PATH` plus the sbin directories, which some root shells omit.
pub fn path() -> String {
    let inherited = std::env::var("PATH").unwrap_or_default();
    format!("{inherited}:/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin")
}

/// Runs `command` and returns its standard output. `action` completes the error message "could not …".
pub fn run(action: &str, command: &mut Command) -> Result<String> {
    let command_line = show(command);
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("could not {action}: `{command_line}` could not be started"))?;
    if !output.status.success() {
        let mut diagnostics = tail(&output.stderr, 12);
        if diagnostics.is_empty() {
            diagnostics = tail(&output.stdout, 12);
        }
        bail!(
            "could not {action}: `{command_line}` ended with {}:\n{diagnostics}",
            output.status
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Like [`run`], but calls `on_line` for each line of standard error.
pub fn run_streaming(action: &str, command: &mut Command, mut on_line: impl FnMut(&str)) -> Result<String> {
    let command_line = show(command);
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("could not {action}: `{command_line}` could not be started"))?;
    // Read both pipes concurrently: a full pipe would block the child.
    let output = child.stdout.take().map(|mut pipe| {
        std::thread::spawn(move || {
            let mut bytes = Vec::new();
            let _ = pipe.read_to_end(&mut bytes);
            bytes
        })
    });
    let mut diagnostics = Vec::new();
    for line in child
        .stderr
        .take()
        .into_iter()
        .flat_map(|pipe| BufReader::new(pipe).lines())
    {
        let line = line.with_context(|| format!("the output of `{command_line}` cannot be read"))?;
        on_line(&line);
        diagnostics.push(line);
    }
    let status = child.wait()?;
    let output = output.and_then(|reader| reader.join().ok()).unwrap_or_default();
    if !status.success() {
        let last = diagnostics.len().saturating_sub(30);
        bail!(
            "could not {action}: `{command_line}` ended with {status}:\n{}",
            diagnostics[last..].join("\n")
        );
    }
    Ok(String::from_utf8_lossy(&output).into_owned())
}

/// Whether `command` succeeds; its output is discarded.
pub fn succeeds(command: &mut Command) -> bool {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

/// Finds `program` on `PATH`.
pub fn which(program: &str) -> Option<PathBuf> {
    std::env::split_paths(&path())
        .map(|dir| dir.join(program))
        .find(|file| file.is_file())
}

/// Whether `program` is on `PATH`.
pub fn available(program: &str) -> bool {
    which(program).is_some()
}

/// The last `lines` lines of a log file.
pub fn tail_of_file(path: &Path, lines: usize) -> String {
    std::fs::read(path).map_or_else(
        |error| format!("(its log {} is not readable: {error})", path.display()),
        |bytes| tail(&bytes, lines),
    )
}

/// The last `lines` lines of `bytes`, without the space around them.
pub fn tail(bytes: &[u8], lines: usize) -> String {
    let text = String::from_utf8_lossy(bytes);
    let all: Vec<&str> = text.trim().lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// The command line, shortened for messages.
fn show(command: &Command) -> String {
    let mut command_line = command.get_program().to_string_lossy().into_owned();
    for arg in command.get_args() {
        command_line.push(' ');
        command_line.push_str(&arg.to_string_lossy());
    }
    if command_line.chars().count() > 300 {
        command_line = command_line.chars().take(300).collect::<String>() + "…";
    }
    command_line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_includes_status_and_stderr() {
        let error = run("ask", &mut cmd("sh", ["-c", "echo no such thing >&2; exit 3"]))
            .expect_err("exit 3 is a failure")
            .to_string();
        assert!(error.contains("could not ask"), "{error}");
        assert!(error.contains("exit status: 3"), "{error}");
        assert!(error.contains("no such thing"), "{error}");
    }

    #[test]
    fn stderr_is_streamed_by_line() {
        let mut lines = Vec::new();
        let mut command = cmd("sh", ["-c", "echo one >&2; echo out; echo two >&2"]);
        let output = run_streaming("talk", &mut command, |line| lines.push(line.to_owned())).expect("exit 0");
        assert_eq!(output, "out\n");
        assert_eq!(lines, ["one", "two"]);
    }

    #[test]
    fn tail_keeps_the_last_lines() {
        assert_eq!(tail(b"a\nb\nc\n", 2), "b\nc");
        assert_eq!(tail(b"", 2), "");
    }
}
