//! Decides which of a backup's doubtful databases a user has not accepted (`docs/design/history.md#good-backups`).

use super::Provenance;
use holdfast_protocol::doubts::{Doubts, UNKNOWN_CAUSE, UNLISTED};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum size of [`AcceptedDatabases`] in bytes of JSON, because each backup records them.
const LIMIT: usize = 1_000;

/// The names of the databases whose copies a user allows to be inconsistent.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AcceptedDatabases(pub BTreeSet<String>);

impl AcceptedDatabases {
    /// Reads an annotation. One that is malformed or too long accepts nothing.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        serde_json::from_str(text)
            .ok()
            .filter(Self::fits)
            .unwrap_or_default()
    }

    /// Whether a backup can record these names.
    #[must_use]
    pub fn fits(&self) -> bool {
        serde_json::json!(self).to_string().len() <= LIMIT
    }

    /// Nobody has seen the names of unlisted databases, so they are never covered.
    #[must_use]
    pub fn covers(&self, name: &str) -> bool {
        name != UNLISTED && self.0.contains(name)
    }
}

/// The doubts of a backup that its own `record` does not accept. `first` is its `changedDatabase`. The record is read only
/// if that is set, because parsing it is slow.
#[must_use]
pub fn open_doubts(first: Option<&String>, listed: &Doubts, record: Option<&str>) -> Doubts {
    let Some(first) = first else {
        return Doubts::new();
    };
    let record = record.and_then(Provenance::parse).unwrap_or_default();
    if record.inconsistency_accepted_on.is_some() {
        return Doubts::new();
    }

    let mut open = listed.clone();
    if !open.contains_key(first) {
        open.extend([first.as_str(), UNLISTED].map(|name| (name.to_owned(), UNKNOWN_CAUSE.to_owned())));
    }
    if let Some((_, accepted)) = record.accepted_databases {
        open.retain(|name, _| !accepted.covers(name));
    }
    open
}
