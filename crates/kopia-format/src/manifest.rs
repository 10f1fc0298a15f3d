//! Finds snapshots by ID in the contents that hold manifests (kopia's `repo/manifest`).
//!
//! One such content can hold every manifest of a repository as gzipped JSON, so it is parsed as a stream.

use crate::Error;
use flate2::read::GzDecoder;
use jiff::Timestamp;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufReader, Read as _};

/// Each manifest has a random ID, so real ones shrink far less than this.
const MAX_COMPRESSION_RATIO: u64 = 100;

#[derive(Deserialize)]
struct Entry {
    id: String,
    modified: Timestamp,
    #[serde(default)]
    deleted: bool,
    labels: Option<Labels>,
    #[serde(default)]
    data: Value,
}

#[derive(Deserialize)]
struct Labels {
    #[serde(rename = "type", default)]
    kind: String,
}

/// The newest entry so far for each wanted ID. It can be a deletion.
pub(crate) struct Search<'a> {
    wanted: &'a [&'a str],
    newest: BTreeMap<String, Entry>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(wanted: &'a [&'a str]) -> Self {
        Self {
            wanted,
            newest: BTreeMap::new(),
        }
    }

    pub(crate) fn scan(&mut self, content: &[u8]) -> Result<(), Error> {
        let json = GzDecoder::new(content).take(content.len() as u64 * MAX_COMPRESSION_RATIO);
        serde_json::Deserializer::from_reader(BufReader::new(json))
            .deserialize_map(self)
            .map_err(|cause| Error::invalid("manifest", cause))
    }

    fn offer(&mut self, entry: Entry) {
        let rank = |entry: &Entry| (entry.modified, entry.deleted);
        if self.wanted.contains(&entry.id.as_str())
            && self
                .newest
                .get(&entry.id)
                .is_none_or(|known| rank(known) < rank(&entry))
        {
            self.newest.insert(entry.id.clone(), entry);
        }
    }

    /// The snapshots that exist, sorted by ID.
    pub(crate) fn finish(self) -> Vec<Value> {
        let mut snapshots = Vec::new();
        for (id, entry) in self.newest {
            if !entry.deleted
                && entry.labels.is_some_and(|labels| labels.kind == "snapshot")
                && let Value::Object(mut fields) = entry.data
            {
                fields.insert("id".to_owned(), id.into());
                snapshots.push(fields.into());
            }
        }
        snapshots
    }
}

/// Visits `{"entries": [...]}`.
impl<'de> Visitor<'de> for &mut Search<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of manifests")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(name) = fields.next_key::<String>()? {
            if name == "entries" {
                fields.next_value_seed(&mut *self)?;
            } else {
                fields.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while let Some(entry) = entries.next_element()? {
            self.offer(entry);
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Search<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, entries: D) -> Result<(), D::Error> {
        entries.deserialize_seq(self)
    }
}
