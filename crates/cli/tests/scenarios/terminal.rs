//! The terminal of a command under test: records its output and answers its questions.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::sync::LazyLock;

use holdfast_pages::without_progress;
use regex::Regex;

// These two replace the standard macros in the modules that are declared after `testing`.
macro_rules! eprint {
    ($($argument:tt)*) => { $crate::testing::terminal::write_stderr(&format!($($argument)*)) };
}
macro_rules! eprintln {
    () => { eprint!("\n") };
    ($($argument:tt)*) => { $crate::testing::terminal::write_stderr(&(format!($($argument)*) + "\n")) };
}

tokio::task_local! {
    static CURRENT: RefCell<Output>;
}

/// What a user saw of a command. It is displayed as a shell session, for `insta` snapshots.
#[derive(Debug, Default)]
pub struct Output {
    pub(super) line: String,
    /// The answers that have not been typed yet. `None` if the command has no terminal.
    answers: Option<VecDeque<String>>,
    /// The exit code.
    pub code: u8,
    pub stdout: String,
    /// Standard output, standard error and the answers, in order.
    pub text: String,
}

impl Output {
    /// Runs a command that returns its exit code. Panics if the command leaves an answer unused.
    pub(super) async fn record(
        line: &str,
        answers: Option<&[&str]>,
        command: impl Future<Output = u8>,
    ) -> Self {
        let empty = Self {
            line: line.to_owned(),
            answers: answers.map(|all| all.iter().map(|answer| format!("{answer}\n")).collect()),
            ..Self::default()
        };
        let run = async {
            let code = command.await;
            Self {
                code,
                ..CURRENT.with(RefCell::take)
            }
        };
        let output = CURRENT.scope(RefCell::new(empty), run).await;
        assert!(
            output.answers.iter().all(VecDeque::is_empty),
            "a question was not asked:\n{output}"
        );
        output
    }

    #[track_caller]
    pub fn assert_has(&self, text: &str) -> &Self {
        assert!(self.text.contains(text), "the output lacks {text:?}:\n{self}");
        self
    }

    /// The first printed command of the plugin whose arguments begin with `start`. Panics if there is none.
    #[track_caller]
    pub fn command(&self, start: &str) -> String {
        let start = format!("{PROGRAM}{start}");
        let at = self.assert_has(&start).text.find(&start).unwrap();
        self.text[at..].split(['\n', '`']).next().unwrap().to_owned()
    }
}

pub(super) const PROGRAM: &str = "kubectl holdfast ";

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Times within the hour, and the hashes that derive from them, would change with every polling interval.
        static VOLATILE: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new(r"(?-u)([T ]\d\d)(:\d\d:\d\d(?:\.\d+)?)|\b((?:20)?26\d{4}-?\d\d)(\d{4,7})\b|\b()([0-9a-f]{8,})\b").unwrap()
        });
        let session = format!("$ {PROGRAM}{}\n{}", self.line, without_progress(&self.text));
        static AGE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"Z \([0-9]+ s ago,").unwrap());
        let session = AGE.replace_all(&session, "Z (x s ago,");
        f.write_str(&VOLATILE.replace_all(&session, |found: &regex::Captures<'_>| {
            let (_, [kept, masked]) = found.extract();
            kept.to_owned() + &masked.replace(|c: char| c.is_ascii_hexdigit(), "x")
        }))?;
        match self.code {
            0 => Ok(()),
            code => writeln!(f, "[exit code {code}]"),
        }
    }
}

pub fn write_stderr(text: &str) {
    // The test runner shows this copy if the test fails.
    std::eprint!("{text}");
    let _ = CURRENT.try_with(|output| output.borrow_mut().text += text);
}

/// Stands in for the standard streams of `std::io`.
pub struct Stream;

pub fn stdin() -> Stream {
    Stream
}

pub fn stdout() -> Stream {
    Stream
}

impl Stream {
    pub fn is_terminal(&self) -> bool {
        CURRENT
            .try_with(|output| output.borrow().answers.is_some())
            .unwrap_or(false)
    }

    /// Types the next answer. After the last one, the input ends.
    pub fn read_line(&self, line: &mut String) -> std::io::Result<usize> {
        let answer = CURRENT.with(|output| output.borrow_mut().answers.as_mut()?.pop_front());
        write_stderr(answer.as_deref().unwrap_or("^D\n"));
        line.extend(answer);
        Ok(line.len())
    }
}

impl std::io::Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        write_stderr(&text);
        let _ = CURRENT.try_with(|output| output.borrow_mut().stdout += &text);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
