//! Finds a server's response in the text of an `object_store` error, whose type does not expose it.

use holdfast_s3::ErrorDocument;
use std::fmt;

/// The words that precede the status and the body.
const STATUS: &str = "Server returned non-2xx status code: ";
/// The words with which `object_store` starts to describe a failed request.
const INTRODUCTIONS: [&str; 4] = [
    "Generic ",
    "The operation lacked",
    "Object at location",
    "Error performing",
];
/// The maximum number of characters that are quoted from a message.
const MESSAGE_LIMIT: usize = 200;

/// An HTTP error response. `Display` quotes it briefly.
pub(crate) struct Response<'a> {
    /// The text before the error of `object_store`, which may name the object.
    pub(crate) context: &'a str,
    pub(crate) status: u16,
    /// Such as `403 Forbidden`.
    pub(super) status_line: String,
    /// The S3 error code. Empty if the body is not an S3 error.
    pub(super) code: String,
    /// The S3 error message, or else the first line of the body.
    pub(super) message: String,
}

impl<'a> Response<'a> {
    pub(crate) fn find(text: &'a str) -> Option<Self> {
        let (before, _) = text.split_once(STATUS)?;
        let start = INTRODUCTIONS.iter().filter_map(|words| before.find(words)).min();

        // Each error of a chain repeats the response. Only the last copy is followed by nothing else.
        let (_, response) = text.rsplit_once(STATUS)?;
        let (status_line, body) = response.split_once(':').unwrap_or((response, ""));
        let body = body.trim();

        let ErrorDocument { code, mut message } = ErrorDocument::parse(body);
        if code.is_empty() && message.is_empty() {
            message = super::without_html(body)
                .lines()
                .next()
                .unwrap_or_default()
                .to_owned();
        }

        Some(Self {
            context: &before[..start.unwrap_or(before.len())],
            status: status_line.get(..3)?.parse().ok()?,
            status_line: status_line.to_owned(),
            code,
            message,
        })
    }
}

impl fmt::Display for Response<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HTTP {}", self.status_line)?;
        for part in [&self.code, &self.message] {
            if !self.status_line.contains(part) {
                write!(f, ": {part:.MESSAGE_LIMIT$}")?;
            }
        }
        Ok(())
    }
}
