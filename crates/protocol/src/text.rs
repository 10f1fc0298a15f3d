//! Turns the files, names and Secret values that users write into the text that they see.

use icu_properties::CodePointSetData;
use icu_properties::props::{BidiControl, DefaultIgnorableCodePoint};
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

/// Shows a name as in a Rust string: `a\tb`, `\u{202e}`, `\\`, and `\xff` for a byte that is not UTF-8. Different names
/// look different, so a user can copy the result to select one. Call it once, where the name enters a table or a message.
pub fn escape(name: impl AsRef<[u8]>) -> String {
    let mut shown = String::new();
    for chunk in name.as_ref().utf8_chunks() {
        for c in chunk.valid().chars() {
            if c == '\\' || is_control(c) {
                shown.extend(c.escape_default());
            } else {
                shown.push(c);
            }
        }
        shown.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    shown
}

/// Joins at most `limit` names, and counts the others, as in `a, b and 3 more`.
#[must_use]
pub fn some_of(names: &[String], limit: usize) -> String {
    match names.split_at(limit.min(names.len())) {
        (all, []) => all.join(", "),
        (shown, rest) => format!("{} and {} more", shown.join(", "), rest.len()),
    }
}
