#![allow(clippy::unwrap_used)]
use super::config::copy_config;
use super::*;
use std::fs;
use std::time::Instant;

/// A session that runs a shell script instead of kopia.
fn fake_session(script: &str) -> (TempDir, Session) {
    let dir = tempfile::tempdir().unwrap();
    let binary = dir.path().join("program");
    // Written by a child process to avoid ETXTBSY when another test thread forks.
    let write = "printf '#!/bin/sh\\n%s\\n' \"$1\" > \"$0\"; chmod 755 \"$0\"";
    let written = Command::new("sh")
        .args(["-c", write])
        .arg(&binary)
        .arg(script)
        .status();
    assert!(written.unwrap().success());
    let password = Password::new("open sesame");
    let at = Location::Directory("/repository".into());
    (dir, Session::new(binary, &password, &at, None).unwrap())
}

fn call(arguments: &[&'static str]) -> Call<'static> {
    Call::new("it failed", Access::ReadOnly, arguments.iter().copied())
}

#[test]
fn password_is_only_in_child_environment() {
    let (_dir, session) =
        fake_session("echo \"$KOPIA_PASSWORD\"; echo \"said $KOPIA_PASSWORD\" >&2; echo \"$*\"");
    let result = session.run(&call(&["snapshot", "list"])).unwrap();
    let out = String::from_utf8(result.stdout).unwrap();
    let (password, arguments) = out.trim().split_once('\n').unwrap();
    assert_eq!(password, "open sesame");
    assert_eq!(
        arguments,
        "--no-progress --no-auto-maintenance --disable-file-logging snapshot list"
    );
    assert_eq!(result.stderr.trim(), "said (secret)");
    assert!(result.success && !result.truncated);
}

#[test]
fn copying_a_config_does_not_change_the_file_that_another_process_has_opened() {
    let dir = tempfile::tempdir().unwrap();
    let from = dir.path().join("from");
    let to = dir.path().join("to");
    fs::write(&from, "{}").unwrap();
    fs::write(&to, "in use").unwrap();
    let opened = fs::File::open(&to).unwrap();
    copy_config("it failed", &from, &to, |_| {}).unwrap();
    assert_eq!(io::read_to_string(opened).unwrap(), "in use");
    assert_eq!(fs::read_to_string(&to).unwrap(), "{}");
}

#[test]
fn parent_environment_is_not_inherited() {
    let (_dir, session) = fake_session("env");
    let result = session.run(&call(&[])).unwrap();
    let out = String::from_utf8(result.stdout).unwrap();
    let home = session.home().display().to_string();
    for line in out.lines() {
        let name = line.split_once('=').map_or(line, |(name, _)| name);
        assert!(
            INHERITED.contains(&name) || line.contains(&home) || name.starts_with("KOPIA_") || name == "_",
            "{line}"
        );
    }
    assert!(out.contains("KOPIA_CHECK_FOR_UPDATES=false"));
    assert!(!out.contains("CARGO"), "{out}");
}

#[test]
fn read_only_and_writable_connections_have_separate_configs() {
    let (_dir, session) = fake_session("echo \"$KOPIA_CONFIG_PATH\"");
    let config = |access| {
        let result = session.run(&Call::new("it failed", access, ["x"])).unwrap();
        String::from_utf8(result.stdout).unwrap()
    };
    assert_ne!(config(Access::ReadOnly), config(Access::ReadWrite));
}

#[test]
fn hung_command_is_killed() {
    let (_dir, session) = fake_session("exec sleep 60");
    let mut slow = call(&[]);
    slow.timeout = Some(Duration::from_millis(200));
    let started = Instant::now();
    let error = session.run(&slow).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Unreachable);
    assert!(started.elapsed() < Duration::from_secs(30));
}

#[test]
fn filtered_stdout_is_bounded() {
    let (_dir, session) = fake_session("seq 100000; printf end");
    let filter = |line: &[u8]| line == b"99999" || line == b"end";
    let result = session.run(&call(&[]).filter_stdout(&filter)).unwrap();
    assert_eq!(result.stdout, b"99999\nend\n");
    let all = session.run(&call(&[]).filter_stdout(&|_: &[u8]| true)).unwrap();
    assert!(all.stdout.starts_with(b"1\n2\n") && all.stdout.len() < STDERR_LIMIT + 10);
}

#[test]
fn long_stderr_keeps_its_tail() {
    let (_dir, session) = fake_session("yes chatter | head -c 1000000 >&2; echo the end >&2; exit 1");
    let result = session.run(&call(&[])).unwrap();
    assert!(result.truncated && !result.success);
    assert!(result.stderr.len() <= STDERR_LIMIT && result.stderr.ends_with("the end\n"));
}

#[test]
fn error_names_missing_binary() {
    let at = Location::Directory("/repository".into());
    let session = Session::new("/no/such/program".into(), &Password::new("p"), &at, None).unwrap();
    let error = session.run(&call(&[])).unwrap_err();
    assert!(error.to_string().contains("/no/such/program"), "{error}");
}

#[test]
fn session_files_are_removed_on_drop() {
    let (_dir, session) = fake_session("touch \"$KOPIA_CONFIG_PATH\"");
    assert!(!session.connected(Access::ReadWrite));
    session
        .run(&Call::new("it failed", Access::ReadWrite, ["x"]))
        .unwrap();
    assert!(session.connected(Access::ReadWrite) && !session.connected(Access::ReadOnly));
    let home = session.home().to_owned();
    drop(session);
    assert!(!home.exists());
}

#[test]
fn quoted_secret_is_redacted() {
    let at = Location::Directory("/repository".into());
    let session = Session::new("kopia".into(), &Password::new(r#"a["b&c\d "#), &at, None).unwrap();
    for printed in [
        r#"a["b&c\d"#,
        r#"a[\"b&c\\d"#,
        r#"a[\\\"b&c\\\\d"#,
        concat!(r#"a[\"b\"#, r"u0026c\\d"),
    ] {
        assert_eq!(session.redact(printed), "(secret)");
    }
}

#[test]
fn killed_command_reports_the_signal() {
    let (_dir, session) = fake_session("echo 'Snapshotting' >&2; kill -9 $$");
    let error = session.run(&call(&[])).unwrap_err();
    assert!(error.plain().unwrap().contains("killed by signal 9"), "{error}");
}

#[test]
fn server_that_ends_reports_why() {
    let line = "unable to complete PutBlob(p1) despite 10 retries: Bucket quota exceeded for $KOPIA_PASSWORD";
    for ready in ["", "echo SERVER ADDRESS: >&2;"] {
        for (end, class, why) in [
            ("exit 1", ErrorClass::RepositoryFull, "exceeded for (secret)"),
            ("kill -9 $$", ErrorClass::Killed, "killed by signal 9"),
        ] {
            let (_dir, session) = fake_session(&format!("{ready} echo \"{line}\" >&2; {end}"));

            let error = match session.start_server(call(&[]), &[]) {
                Ok(server) => server.explain_end().unwrap(),
                Err(error) => error,
            };

            assert_eq!(error.class(), class, "{error}");
            assert!(error.why().contains(why), "{error}");
        }
    }
}
