//! Finds the repository password in the bytes of a Secret or a file (`docs/design/movers.md#passwords`).

use crate::text;

/// The password with which a repository is created: the decoded text without its final line breaks.
///
/// # Errors
/// If the text is undecodable or empty, or has an invisible character at either end.
pub fn for_new_repository(bytes: &[u8]) -> Result<String, String> {
    let password = decoded(bytes)?;
    text::check_ends("the password", &password)?;
    Ok(password)
}

/// The different passwords with which a program may have created a repository from these bytes, the most likely first.
///
/// # Errors
/// If the text is undecodable or empty.
pub fn readings(bytes: &[u8]) -> Result<Vec<String>, String> {
    let decoded = decoded(bytes)?;
    let exact = str::from_utf8(bytes).unwrap_or_default();
    let line = without_newline(exact);

    // The last two are the readings of restic's `--password-file` and of `init` in format 1.
    let mut all = Vec::new();
    for reading in [line, exact, &decoded, decoded.trim(), without_newline(line)].map(str::to_owned) {
        if !reading.is_empty() && !all.contains(&reading) {
            all.push(reading);
        }
    }
    Ok(all)
}

/// Whether the two values have a reading in common.
#[must_use]
pub fn is_same(one: &[u8], other: &[u8]) -> bool {
    let [one, other] = [one, other].map(|bytes| readings(bytes).unwrap_or_default());
    one.iter().any(|reading| other.contains(reading))
}

fn decoded(bytes: &[u8]) -> Result<String, String> {
    let text = text::decode(bytes).map_err(|error| error.to_string())?;
    match text.trim_end_matches(['\n', '\r']) {
        "" => Err("the password is empty".to_owned()),
        password => Ok(password.to_owned()),
    }
}

fn without_newline(text: &str) -> &str {
    let text = text.strip_suffix('\n').unwrap_or(text);
    text.strip_suffix('\r').unwrap_or(text)
}
