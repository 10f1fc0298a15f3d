//! Prepares the output of a command for a page, and removes what differs between two runs.

use std::sync::LazyLock;

use regex::{Captures, Regex};

/// The width at which a page breaks prose, as the plugin does in a terminal.
const WIDTH: usize = 100;

fn compile(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
}

/// The end of a question of the plugin.
const PROMPT: &str = r"Type [\w, ]+: ";

/// The parts of generated names: IDs, times, and the suffix that Kubernetes adds, which has no vowels.
static GENERATED: LazyLock<Regex> = LazyLock::new(|| {
    compile(
        r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b|\b[0-9a-f]{8,}\b|\b\d{6,}\b|-[bcdfghjklmnpqrstvwxz2456789]{5}\b",
    )
});

/// The other values that a comparison ignores.
static VOLATILE: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [
        // A date, a time, or a range of either.
        r"\d{4}-\d\d-\d\d([T ][\d:.-]+Z| to \d{4}-\d\d-\d\d)?",
        // An age or a duration.
        r"\b\d+ (s|min|h|d)\b|\b(\d+[hms])+\b",
        // The days of `status`, of which a run at midnight marks two.
        r"[·●]{14}",
        // Sizes below 1 MiB are mostly metadata.
        r"\b[\d.]+ (B|KiB)\b|cozystack\.io/size \d+(k|Ki)? ",
        // The administrator of the local cluster or of kind, whom a deletion names.
        r"\b(holdfast|kubernetes)-admin\b",
        // The rule below a heading is as wide as its column.
        r"-{3,}",
    ];
    compile(&patterns.join("|"))
});

fn single_spaced(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The text without times, generated names, small sizes and layout.
pub fn stable(text: &str) -> String {
    let text = single_spaced(text);
    GENERATED
        .replace_all(&VOLATILE.replace_all(&text, "*"), "*")
        .into_owned()
}

/// The words that are generated names, in order and each once.
pub fn generated_names(text: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for word in text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-') {
        if GENERATED.is_match(word) && !names.contains(&word) {
            names.push(word);
        }
    }
    names
}

/// The word after each question.
pub fn answers(text: &str) -> Vec<String> {
    static ANSWERED: LazyLock<Regex> = LazyLock::new(|| compile(&format!(r"{PROMPT}(\w+)")));

    let text = single_spaced(text);
    ANSWERED
        .captures_iter(&text)
        .map(|found| found[1].to_owned())
        .collect()
}

/// Adds what a terminal echoes to the output of a command that has read these `answers`.
pub fn with_answers(text: &str, answers: &[String]) -> String {
    static QUESTION: LazyLock<Regex> = LazyLock::new(|| compile(PROMPT));

    let mut answers = answers.iter().map(String::as_str);
    let echo = |found: &Captures<'_>| format!("{}{}\n", &found[0], answers.next().unwrap_or_default());
    QUESTION.replace_all(text, echo).into_owned()
}

/// Removes the plugin's progress lines. They depend on timing, and a terminal shows them only beside a spinner.
pub fn without_progress(text: &str) -> String {
    static PROGRESS: LazyLock<Regex> = LazyLock::new(|| {
        compile(r"(?m)^([a-z]+/[^ \n]+|check|progress|Restoring|[^ \n]+-restore-test): .*\n")
    });
    PROGRESS.replace_all(text, "").into_owned()
}

/// Removes the two lines that the plugin prints once a backup has taken a minute.
pub fn without_advice_to_leave(text: &str) -> String {
    static ADVICE: LazyLock<Regex> = LazyLock::new(|| compile(r"(?m)^You can leave with Ctrl-C.*\n.*\n"));
    ADVICE.replace_all(text, "").into_owned()
}

/// Breaks long lines of prose. Table rows and commands stay whole.
pub fn wrapped(text: &str) -> String {
    const NO_BREAK: &str = "\u{a0}";
    static QUOTED: LazyLock<Regex> = LazyLock::new(|| compile("`[^`]*`"));

    let mut result = String::new();
    for line in text.trim_end().lines().map(str::trim_end) {
        let content = line.trim_start();
        let is_prose = !content.contains("  ") && !content.starts_with("kubectl ");
        if line.chars().count() <= WIDTH || !is_prose {
            result += &format!("{line}\n");
            continue;
        }

        let indent = &line[..line.len() - content.len()];
        let options = textwrap::Options::new(WIDTH)
            .initial_indent(indent)
            .subsequent_indent(indent)
            .word_separator(textwrap::WordSeparator::AsciiSpace)
            .word_splitter(textwrap::WordSplitter::NoHyphenation)
            .break_words(false);
        let fill = |prose: &str| {
            let unbreakable =
                QUOTED.replace_all(prose, |found: &Captures<'_>| found[0].replace(' ', NO_BREAK));
            textwrap::fill(&unbreakable, &options).replace(NO_BREAK, " ")
        };
        result += &match content.split_once(": kubectl ") {
            Some((prose, command)) => {
                format!("{}:\n{indent}kubectl {command}\n", fill(prose))
            }
            None => fill(content) + "\n",
        };
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_times_names_small_sizes_and_layout_are_ignored() {
        let shown =
            "wiki-x7k2p   2026-01-04 12:00-12:02Z   3 h ago   1m5s   941 B   20.0 MiB   2 files   02:00";
        let rerun = "wiki-b9zzq 2027-03-01 09:35Z\n12 s ago 4s 1.2 KiB 20.0 MiB 2 files 02:00";
        assert_eq!(stable(shown), stable(rerun));

        for (old, new) in [
            ("wiki-", "blog-"),
            ("20.0", "21.0"),
            ("2 files", "3 files"),
            (" 02:00", " 03:00"),
        ] {
            assert_ne!(stable(shown), stable(&rerun.replace(old, new)), "{new}");
        }
    }
}
