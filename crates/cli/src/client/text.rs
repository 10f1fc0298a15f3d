//! Shortens text, and makes text that a tenant controls safe for a terminal or a shell.

pub use holdfast_protocol::text::{escape, is_control, printable, some_of, typable};

/// Returns `text` if a shell reads it as one literal word and kubectl does not read it as a flag.
pub fn word(text: &str) -> Option<&str> {
    let is_plain = text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-.:_".contains(c));
    (is_plain && text.starts_with(|c: char| c.is_ascii_alphanumeric())).then_some(text)
}
