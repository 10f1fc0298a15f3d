//! Removes secrets from what kopia prints.

use crate::Password;
use crate::backend::web_dav;

/// Shorter secrets are not redacted, because replacing them would garble the error message.
const MIN_SECRET_BYTES: usize = 4;

/// Environment variables with secret values.
pub(super) type Secrets = [(&'static str, Password)];

pub(super) fn redact(secrets: &Secrets, text: &str) -> String {
    secrets
        .iter()
        .flat_map(|(_, value)| value.expose().lines())
        .map(str::trim)
        .filter(|value| value.len() >= MIN_SECRET_BYTES)
        .flat_map(quoted_forms)
        .fold(redact_signatures(text), |text, value| {
            text.replace(&value, "(secret)")
        })
}

/// kopia's stderr without secrets, and without the carriage returns of its progress updates. It has the cause of
/// a failed WebDAV request, which kopia does not learn.
pub(super) fn messages(secrets: &Secrets, stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr).replace('\r', "");
    redact(secrets, &web_dav::explain(text))
}

/// Copies complete lines of kopia's stderr to the Job's log.
pub(super) fn log(secrets: &Secrets, lines: &[u8]) {
    let text = messages(secrets, lines);
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        eprintln!("kopia: {line}");
    }
}

/// Escapes text for a Go string literal.
fn quote(text: &str) -> String {
    text.replace('\\', r"\\")
        .replace('"', r#"\""#)
        .replace('\t', r"\t")
}

/// The ways in which kopia prints a string, longest first: as in its JSON or as it is, each quoted up to twice.
fn quoted_forms(text: &str) -> Vec<String> {
    let json = ['<', '>', '&'].into_iter().fold(quote(text), |text, c| {
        text.replace(c, &format!("\\u{:04x}", u32::from(c)))
    });

    let forms = [json, text.to_owned()].map(|form| [quote(&quote(&form)), quote(&form), form]);
    let mut forms = forms.concat();
    forms.dedup();
    forms
}

/// Removes the secret part of Azure SAS tokens. kopia prints it in URLs, with the token's parameters in another order.
pub(in crate::kopia) fn redact_signatures(text: &str) -> String {
    /// A signature has 44 characters before it is percent-encoded.
    const MIN_LENGTH: usize = 40;

    let mut parts = text.split("sig=");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "%+/=".contains(c));
        if part.len() - rest.len() >= MIN_LENGTH {
            redacted.extend(["sig=(secret)", rest]);
        } else {
            redacted.extend(["sig=", part]);
        }
    }
    redacted
}
