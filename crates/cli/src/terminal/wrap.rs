//! Breaks prose at the width of a terminal. Table rows and commands stay on one line, so that they can be read and copied.

use console::{Term, strip_ansi_codes};
use textwrap::core::{Word, display_width};
use textwrap::{Options, WordSeparator, WordSplitter};

/// The words with which a command starts.
const COMMAND_STARTS: [&str; 3] = ["$", "kubectl", "helm"];
/// The indentation of a command that has a line to itself.
const COMMAND_INDENT: &str = "    ";
/// Separates a command from its comment.
const COMMENT: &str = "  # ";
/// Separates the columns of a table, or a flag from its description.
const GAP: &str = "  ";

/// Wraps `text` if `stream` is a terminal. Text for a pipe, a file or a test is unchanged.
pub fn for_stream(text: &str, stream: &Term) -> String {
    match stream.size_checked() {
        Some((_, width)) if !cfg!(test) => to_width(text, width.into()),
        Some(_) | None => text.to_owned(),
    }
}

/// Wraps each line of `text` at `width` columns, and keeps its indentation. Colors take no space.
pub fn to_width(text: &str, width: usize) -> String {
    let lines: Vec<_> = text.split('\n').map(|line| wrap_line(line, width)).collect();
    lines.join("\n")
}

fn wrap_line(line: &str, width: usize) -> String {
    if display_width(line) <= width {
        return line.to_owned();
    }

    let text = line.trim_start();
    let indent = &line[..line.len() - text.len()];
    if indent == COMMAND_INDENT || is_command(text) {
        let (command, rest) = text.split_at(command_length(text));
        let Some(comment) = rest.strip_prefix(COMMENT) else {
            return line.to_owned();
        };
        let margin = format!("{indent}  {COMMENT}");
        let comment = fill(comment, &margin, &margin, width);
        return format!("{indent}{}\n{comment}", command.trim_end());
    }

    match text.split_once(GAP) {
        None => fill(text, indent, indent, width),
        // Lists of flags are indented, and tables are not.
        Some((term, description)) if indent.starts_with(GAP) && !term.split(' ').any(is_command) => {
            let description = description.trim_start();
            let margin = &line[..line.len() - description.len()];
            fill(description, margin, &" ".repeat(display_width(margin)), width)
        }
        Some(_) => line.to_owned(),
    }
}

fn fill(text: &str, first_margin: &str, margin: &str, width: usize) -> String {
    let options = Options::new(width)
        .initial_indent(first_margin)
        .subsequent_indent(margin)
        .word_separator(WordSeparator::Custom(words))
        .word_splitter(WordSplitter::NoHyphenation)
        .break_words(false);

    // A prompt ends with a space.
    let (text, spaces) = text.split_at(text.trim_end().len());
    textwrap::fill(text, options) + spaces
}

/// Splits prose at spaces. A command, and any text in backticks, counts as one word.
fn words(mut rest: &str) -> Box<dyn Iterator<Item = Word<'_>> + '_> {
    Box::new(std::iter::from_fn(move || {
        let first = rest.split_inclusive(' ').next()?;
        let unbroken = match first.find('`') {
            Some(start) => rest[start + 1..].find('`').map_or(0, |length| start + 1 + length),
            None if is_command(first) => command_length(rest),
            None => 0,
        };

        let space = rest[unbroken..].find(' ');
        let (word, after) = rest.split_at(space.map_or(rest.len(), |at| unbroken + at + 1));
        rest = after;
        Some(Word::from(word))
    }))
}

fn is_command(text: &str) -> bool {
    let first = text.split(' ').next().unwrap_or_default();
    COMMAND_STARTS.contains(&strip_ansi_codes(first).trim_start_matches('('))
}

/// The length in bytes of the command at the start of `text`. Outside quotes, a comment or a new sentence ends it.
fn command_length(text: &str) -> usize {
    let mut quote = None;
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match (quote, character) {
            (None | Some('"'), '\\') => _ = characters.next(),
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            (None, _) if starts_comment_or_sentence(&text[at..]) => return at,
            _ => {}
        }
    }
    text.len()
}

fn starts_comment_or_sentence(rest: &str) -> bool {
    let sentence = rest.strip_prefix(". ");
    rest.starts_with(COMMENT) || sentence.is_some_and(|next| next.starts_with(char::is_uppercase))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prose_breaks_between_words_and_around_commands() {
        for (text, wrapped) in [
            (
                "  PVC home-assistant-config is gone.\n",
                "  PVC\n  home-assistant-config\n  is gone.\n",
            ),
            (
                "\x1b[1;31merror:\x1b[0m no backup was found",
                "\x1b[1;31merror:\x1b[0m no backup was\nfound",
            ),
            ("Roll back data? Type yes: ", "Roll back data? Type\nyes: "),
            (
                "See `flux get kustomizations`, and try again.",
                "See\n`flux get kustomizations`,\nand try again.",
            ),
            (
                "To undo: kubectl holdfast undelete wiki. No data is deleted until then.",
                "To undo:\nkubectl holdfast undelete wiki.\nNo data is deleted\nuntil then.",
            ),
            (
                "  $ kubectl holdfast quota  # shows the usage",
                "  $ kubectl holdfast quota\n      # shows the\n      # usage",
            ),
            (
                "  --yes  Do not ask a question",
                "  --yes  Do not ask\n         a question",
            ),
        ] {
            assert_eq!(to_width(text, 20), wrapped);
        }
    }

    #[test]
    fn commands_and_table_rows_stay_on_one_line() {
        for line in [
            "wiki-00001   1.0 GiB   3 h ago",
            "    flux suspend kustomization apps",
            r"kubectl holdfast protect data --test 'echo it'\''s. Done  # twice'",
        ] {
            assert_eq!(to_width(line, 20), line);
        }
    }
}
