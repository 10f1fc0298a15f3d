//! The parts of the S3 protocol that `object_store` lacks, and that both repositories and BackupStores need.

pub mod listing;
pub mod region;

use serde::Deserialize;

/// The body of an S3 error response.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ErrorDocument {
    /// Such as `AccessDenied`.
    pub code: String,
    /// The server's own words.
    pub message: String,
}

impl ErrorDocument {
    /// Reads the XML document at the start of `body`. The fields are empty if `body` has anything else.
    #[must_use]
    pub fn parse(body: &str) -> Self {
        quick_xml::de::from_str(body).unwrap_or_default()
    }
}
