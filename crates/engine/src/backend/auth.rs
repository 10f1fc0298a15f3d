//! Recognizes a storage service's authentication and authorization errors in error text.
//!
//! Such an error is [`crate::ErrorClass::CredentialsRefused`]. It never means that an object is absent.

pub(crate) const ADVICE: &str =
    "Check the backend's credentials: they must be valid and allowed to list, read, write and delete objects";

// These errors have their own advice in `crate::diagnosis`.
pub(crate) const UNKNOWN_ACCESS_KEY: &[&str] = &[
    "invalidaccesskeyid",
    "access key id you provided does not exist",
    "forbidden: no such key",
];
pub(crate) const WRONG_SECRET_KEY: &[&str] = &[
    "signaturedoesnotmatch",
    "signature we calculated does not match",
    "forbidden: invalid signature",
];
pub(crate) const UNKNOWN_SSH_KEY: &[&str] = &["ssh: unable to authenticate"];

/// Other error codes and messages, lowercased because servers differ. For S3, the HTTP status is not enough: AWS returns
/// 400 for some, and kopia only prints the message or the code.
const OTHER_ERRORS: &[&str] = &[
    "accessdenied",
    "access denied",
    "forbidden:",
    "is not authorized to perform",
    "expiredtoken",
    "token has expired",
    "invalidtoken",
    "token is malformed",
    "tokenrefreshrequired",
    "token must be refreshed",
    "notsignedup",
    "not signed up",
    // AWS STS
    "accessdeniedexception",
    "expiredtokenexception",
    "invalididentitytoken",
    // Azure
    "response 401",
    "response 403",
    "decode account key",
    // GCS
    "googleapi: error 401",
    "googleapi: error 403",
    "cannot fetch token: 400",
    "cannot fetch token: 401",
    "failed to parse private key",
    // SFTP. The Secret also has the host keys.
    "error parsing private key",
    "knownhosts",
];

/// Whether `text` reports rejected credentials. Matches inside a path or file name do not count.
pub(crate) fn is_auth_error(text: &str) -> bool {
    let text = text.to_lowercase();

    // kopia's WebDAV client ends its errors with the bare HTTP status.
    if text
        .lines()
        .any(|line| line.ends_with(": 401") || line.ends_with(": 403"))
    {
        return true;
    }

    let known = [
        UNKNOWN_ACCESS_KEY,
        WRONG_SECRET_KEY,
        UNKNOWN_SSH_KEY,
        OTHER_ERRORS,
    ];
    known
        .into_iter()
        .flatten()
        .any(|pattern| contains_outside_names(&text, pattern))
}

/// Whether a line of `text` ends with the name of HTTP status 401 or 403.
pub(crate) fn ends_with_refusal(text: &str) -> bool {
    text.lines()
        .any(|line| line.ends_with(" Unauthorized") || line.ends_with(" Forbidden"))
}

fn contains_outside_names(text: &str, pattern: &str) -> bool {
    text.match_indices(pattern).any(|(at, _)| {
        let before = &text[..at];
        let after = &text[at + pattern.len()..];
        // A dot may end the sentence or start a file extension.
        let after = after.strip_prefix('.').unwrap_or(after);
        !before.ends_with(|c| is_name_char(c) || c == '.') && !after.starts_with(is_name_char)
    })
}

fn is_name_char(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '/' | '\\' | '-' | '_')
}

#[cfg(test)]
mod tests {
    use super::is_auth_error;

    #[test]
    fn auth_errors_match_whole_words_outside_paths() {
        for text in [
            "unable to list: Access Denied.",
            "Error response code AccessDenied.",
            "<Error><Code>AccessDenied</Code><Message>no</Message></Error>",
            r#"S3Error { code: "InvalidAccessKeyId", message: "" }"#,
            "The request signature we calculated does not match the signature you provided.",
        ] {
            assert!(is_auth_error(text), "{text}");
        }
        for text in [
            "open /to/AccessDenied.html: input/output error",
            "open /to/AccessDenied: input/output error",
            "open /to/errors/accessdenied/index.html: input/output error",
            "unlink not-AccessDenied_2.html: input/output error",
            "mkdir /to/Access Denied/2026: input/output error",
        ] {
            assert!(!is_auth_error(text), "{text}");
        }
    }
}
