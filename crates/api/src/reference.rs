//! Checks object names that the API server has not validated, such as those that a repository records, before they
//! appear in a command that a user may paste into a shell.

/// Maximum length of an object's name.
pub const MAX_NAME_BYTES: usize = 253;

/// Whether `text` is a valid name of a Kubernetes object: a DNS subdomain as in RFC 1123.
#[must_use]
pub fn is_name(text: &str) -> bool {
    text.len() <= MAX_NAME_BYTES && text.split('.').all(is_label)
}

fn is_label(label: &str) -> bool {
    label.starts_with(is_alphanumeric)
        && label.ends_with(is_alphanumeric)
        && label.chars().all(|c| is_alphanumeric(c) || c == '-')
}

fn is_alphanumeric(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit()
}

/// Returns `text` if it is a valid name, and otherwise the placeholder `NAME`.
#[must_use]
pub fn name_or_placeholder(text: &str) -> &str {
    if is_name(text) { text } else { "NAME" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_syntax_flags_and_paths_are_not_names() {
        assert_eq!(name_or_placeholder("data-0.db"), "data-0.db");
        for text in [
            "",
            "x;$(id)",
            "a b",
            "a\n",
            "--all",
            "..",
            "a/b",
            "a.-b",
            &"a".repeat(254),
        ] {
            assert_eq!(name_or_placeholder(text), "NAME", "{text}");
        }
    }
}
