//! Decides which files a search finds, for `find` and for the console.

use crate::text::{composed, escape, is_plain};
use globset::{GlobBuilder, GlobMatcher};

/// The text of a search. As in `.gitignore`, one without a slash applies to names in every directory, and one with a
/// slash to paths from the volume's root.
///
/// The text matches both literally and as a glob, because names can contain wildcards. It matches a name as it is stored
/// and as it is shown, in either of Unicode's composed and decomposed forms, and with any kind of space.
pub struct Pattern {
    literal: String,
    glob: Option<GlobMatcher>,
    is_path: bool,
    is_partial: bool,
}

impl Pattern {
    /// A partial pattern ignores case, and its literal text may be any part of the name or path.
    #[must_use]
    pub fn new(text: &str, is_partial: bool) -> Self {
        let parts: Vec<_> = text.split('/').filter(|part| !["", "."].contains(part)).collect();
        let literal = fold(&parts.join("/"), is_partial);
        let glob = GlobBuilder::new(&literal).literal_separator(true).build();
        Self {
            glob: glob.ok().map(|glob| glob.compile_matcher()),
            is_path: text.contains('/'),
            is_partial,
            literal,
        }
    }

    /// `path` is relative to the volume's root.
    #[must_use]
    pub fn matches(&self, path: &[u8]) -> bool {
        let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or(path);
        let subject = if self.is_path { path } else { name };
        self.matches_text(&String::from_utf8_lossy(subject))
            || (!is_plain(subject) && self.matches_text(&escape(subject)))
    }

    fn matches_text(&self, text: &str) -> bool {
        let text = fold(text, self.is_partial);
        text == self.literal
            || (self.is_partial && text.contains(self.literal.trim()))
            || self.glob.as_ref().is_some_and(|glob| glob.is_match(&text))
    }
}

fn fold(text: &str, ignores_case: bool) -> String {
    // A no-break space looks like any other, and macOS puts one into the names of screenshots.
    let text = &text.replace(|c: char| c.is_whitespace() && !c.is_control(), " ");
    if ignores_case {
        // `str::to_lowercase` has a different sigma at the end of a word, where a part of a name may end.
        composed(
            &text
                .chars()
                .flat_map(char::to_lowercase)
                .collect::<String>()
                .replace('ς', "σ"),
        )
        .into_owned()
    } else {
        composed(text).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_finds_what_its_user_can_see() {
        // The text, a path, and whether a whole and a partial pattern match.
        let cases: &[(&str, &[u8], [bool; 2])] = &[
            ("[draft] plan.txt", b"a/[draft] plan.txt", [true, true]),
            ("{a,b}[", b"{a,b}[", [true, true]),
            ("what?", b"what? now.txt", [false, true]),
            ("budget ", b"Budget.TXT", [false, true]),
            ("docs/my", b"docs/my notes.txt", [false, true]),
            ("./docs//my", b"docs/my", [true, true]),
            ("M\u{fc}ller", "Mu\u{308}ller".as_bytes(), [true, true]),
            ("Mu\u{308}l*", "a/M\u{fc}ller".as_bytes(), [true, true]),
            ("ΟΔΟΣ", "οδος".as_bytes(), [false, true]),
            ("*.jpg", b"a/b.JPG", [false, true]),
            (r"a\tb", b"a\tb", [true, true]),
            (r"a\b", br"a\b", [true, true]),
            (r"caf\xe9", b"caf\xe9", [true, true]),
            ("at 9.41 AM.png", "at 9.41\u{202f}AM.png".as_bytes(), [true, true]),
            ("a b", b"a\tb", [false, false]),
            ("docs", b"docs/notes", [false, false]),
            ("/*.md", b"docs/a.md", [false, false]),
        ];
        for (text, path, expected) in cases {
            let found = [false, true].map(|is_partial| Pattern::new(text, is_partial).matches(path));
            assert_eq!(found, *expected, "{text:?} {}", escape(path));
        }
    }
}
