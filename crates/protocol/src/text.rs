//! Turns the files, names and Secret values that users write into the text that they see.

use icu_normalizer::ComposingNormalizerBorrowed;
use icu_properties::CodePointSetData;
use icu_properties::props::{BidiControl, DefaultIgnorableCodePoint};
use std::borrow::Cow;
use std::io;

/// Decodes UTF-8, or the encoding that a byte-order mark names. The result has no mark.
///
/// # Errors
/// If the bytes are invalid in that encoding.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    match encoding_rs::UTF_8.decode(bytes) {
        (text, _, false) => Ok(text.into_owned()),
        (_, _, true) => Err(io::Error::other("the text is not UTF-8: save it as UTF-8")),
    }
}

/// Applies [`check_ends`] to each part between slashes.
pub fn check_path(subject: &str, path: &str) -> Result<(), String> {
    let subject = format!("a part of {subject}");
    path.split('/').try_for_each(|part| check_ends(&subject, part))
}

/// Checks that `text` neither starts nor ends with an invisible character.
///
/// # Errors
/// With a sentence that starts with `subject` and names the character.
pub fn check_ends(subject: &str, text: &str) -> Result<(), String> {
    let ignorable = CodePointSetData::new::<DefaultIgnorableCodePoint>();
    let is_invisible = |c: &char| c.is_whitespace() || c.is_control() || ignorable.contains(*c);
    let (place, found) = match [text.chars().next(), text.chars().last()].map(|c| c.filter(is_invisible)) {
        [Some(first), _] => ("starts", first),
        [None, Some(last)] => ("ends", last),
        [None, None] => return Ok(()),
    };

    let name = match found {
        '\0' => "a null character, as in UTF-16 without a byte-order mark",
        ' ' => "a space",
        '\t' => "a tab",
        '\n' | '\r' => "a line break",
        '\u{a0}' => "a no-break space",
        '\u{200b}' => "a zero-width space",
        '\u{feff}' => "a byte-order mark",
        _ => "an invisible character",
    };
    Err(format!("{subject} {place} with {name} (U+{:04X})", found as u32))
}

/// Whether a character can control a terminal, start a line or reorder the text around it.
#[must_use]
pub fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{2028}' | '\u{2029}')
        || CodePointSetData::new::<BidiControl>().contains(c)
}

/// Shows a name or a path as in a Rust string: `a\tb`, `\u{202e}`, `\\`, `\xff` for a byte that is not UTF-8, and `\u{20}`
/// for a space at either end of a name. Different names look different, so a user can copy the result to select one.
/// Call it once, where the name enters a table or a message.
pub fn escape(path: impl AsRef<[u8]>) -> String {
    let names = path.as_ref().split(|byte| *byte == b'/').map(|name| {
        let mut shown = String::new();
        for chunk in name.utf8_chunks() {
            for c in chunk.valid().chars() {
                if c == '\\' || is_control(c) {
                    shown.extend(c.escape_default());
                } else {
                    shown.push(c);
                }
            }
            shown.extend(chunk.invalid().escape_ascii().map(char::from));
        }

        if let Some(last) = shown.chars().last().filter(|c| c.is_whitespace()) {
            shown.pop();
            shown.extend(last.escape_unicode());
        }
        if let Some(first) = shown.chars().next().filter(|c| c.is_whitespace()) {
            shown.replace_range(..first.len_utf8(), &first.escape_unicode().to_string());
        }
        shown
    });
    names.collect::<Vec<_>>().join("/")
}

/// A path in a form that selects the same file, also if it is escaped already. Only the names that need it are escaped.
pub fn typable(path: impl AsRef<[u8]>) -> String {
    escape_unless(path.as_ref(), |name| !name.contains(is_control))
}

/// The path for a request. It has each exact name that is UTF-8, because another entry could have the shown one.
#[must_use]
pub fn exact(path: &[u8]) -> String {
    escape_unless(path, |_| true)
}

fn escape_unless(path: &[u8], is_kept: fn(&str) -> bool) -> String {
    let names = path
        .split(|byte| *byte == b'/')
        .map(|name| match str::from_utf8(name) {
            Ok(name) if is_kept(name) => name.to_owned(),
            Ok(_) | Err(_) => escape(name),
        });
    names.collect::<Vec<_>>().join("/")
}

/// Whether a name can be typed in only one way.
#[must_use]
pub fn is_plain(name: &[u8]) -> bool {
    name.iter().all(|byte| byte.is_ascii_graphic() && *byte != b'\\')
}

/// The text in Unicode's composed form, which keyboards produce. macOS stores names decomposed.
#[must_use]
pub fn composed(text: &str) -> Cow<'_, str> {
    ComposingNormalizerBorrowed::new_nfc().normalize(text)
}

/// Whether a user who copies or reads the escaped `name` can arrive at the text `typed`.
#[must_use]
pub fn is_shown_as(name: &[u8], typed: &str) -> bool {
    composed(&escape(name)) == composed(typed)
}

/// Keeps an untrusted message on one line, and from controlling a terminal. The names in it are already escaped.
#[must_use]
pub fn printable(message: &str) -> String {
    message.replace(is_control, " ")
}

/// Leaves out the middle of a text that has more than `limit` bytes, so that the rest of its message is not cut off.
#[must_use]
pub fn shorten(text: &str, limit: usize) -> Cow<'_, str> {
    if text.len() <= limit {
        return text.into();
    }
    let head = text.floor_char_boundary(limit / 2);
    let tail = text.ceil_char_boundary(text.len() - limit / 2);
    format!("{}…{}", &text[..head], &text[tail..]).into()
}

/// Joins at most `limit` names, and counts the others, as in `a, b and 3 more`.
#[must_use]
pub fn some_of(names: &[String], limit: usize) -> String {
    match names.split_at(limit.min(names.len())) {
        (all, []) => all.join(", "),
        (shown, rest) => format!("{} and {} more", shown.join(", "), rest.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_with_an_escaped_name_is_not_escaped_twice() {
        assert_eq!(typable(exact(b"caf\xe9/a\tb")), r"caf\xe9/a\tb");
    }

    #[test]
    fn different_names_look_different() {
        let cases: &[(&[u8], &str)] = &[
            (b"a b.txt", "a b.txt"),
            (b"a\tb.txt", r"a\tb.txt"),
            (br"a\tb.txt", r"a\\tb.txt"),
            (b"\x1b[2J\n", r"\u{1b}[2J\n"),
            ("\u{202e}gpj.exe".as_bytes(), r"\u{202e}gpj.exe"),
            (b" a /b\xff ", r"\u{20}a\u{20}/b\xff\u{20}"),
            ("Müller 日本語 👩‍👧".as_bytes(), "Müller 日本語 👩‍👧"),
        ];
        for (name, shown) in cases {
            assert_eq!(escape(name), *shown);
            assert_eq!(typable(shown), *shown);
        }
    }
}
