//! Finds and encodes the records of snapshots and policies, in the contents that hold manifests (kopia's `repo/manifest`).
//!
//! One such content can hold every manifest of a repository as gzipped JSON, so it is parsed as a stream.

use crate::Error;
use crate::keys::random;
use flate2::read::{GzDecoder, GzEncoder};
use jiff::Timestamp;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufReader, Read as _};

/// Each manifest has a random ID, so real ones shrink far less than this.
const MAX_COMPRESSION_RATIO: u64 = 100;

/// The labels by which kopia finds a manifest. A policy for more than one source lacks the last ones.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Labels {
    /// Such as `snapshot` or `policy`.
    #[serde(rename = "type", default)]
    pub kind: String,
    pub hostname: Option<String>,
    pub username: Option<String>,
    pub path: Option<String>,
}

/// A record in the repository.
#[derive(Debug, Deserialize)]
pub struct Manifest {
    pub id: String,
    pub modified: Timestamp,
    #[serde(default)]
    deleted: bool,
    /// A deletion has none.
    pub labels: Option<Labels>,
    #[serde(default)]
    pub data: Value,
}

impl Manifest {
    /// Whether the manifest describes a snapshot.
    #[must_use]
    pub fn is_snapshot(&self) -> bool {
        self.labels
            .as_ref()
            .is_some_and(|labels| labels.kind == "snapshot")
    }

    /// The row that `kopia snapshot list --json` prints. `None` for another kind of manifest, or if its data is no object.
    #[must_use]
    pub fn into_snapshot(self) -> Option<Value> {
        let (true, Value::Object(mut fields)) = (self.is_snapshot(), self.data) else {
            return None;
        };
        fields.insert("id".to_owned(), self.id.into());
        Some(fields.into())
    }
}

/// A record to add to the repository.
#[derive(Debug, Clone)]
pub struct NewManifest {
    pub labels: BTreeMap<String, String>,
    pub data: Value,
}

/// Gives each of the `manifests` an ID. Returns the IDs, and the content that holds the manifests.
pub(crate) fn encode(manifests: &[NewManifest], now: Timestamp) -> Result<(Vec<String>, Vec<u8>), Error> {
    let ids: Vec<_> = manifests
        .iter()
        .map(|_| const_hex::encode(random::<16>()))
        .collect();
    let entries: Vec<_> = (manifests.iter().zip(&ids))
        .map(|(new, id)| json!({ "id": id, "labels": new.labels, "modified": now, "data": new.data }))
        .collect();

    let json = json!({ "entries": entries }).to_string();
    let mut content = Vec::new();
    GzEncoder::new(json.as_bytes(), flate2::Compression::default())
        .read_to_end(&mut content)
        .map_err(|cause| Error::invalid("manifest", cause))?;
    Ok((ids, content))
}

type Filter<'a> = &'a (dyn Fn(&str, &Labels) -> bool + Sync);

/// The newest entry so far for each wanted or deleted ID.
pub(crate) struct Search<'a> {
    is_wanted: Filter<'a>,
    newest: BTreeMap<String, Manifest>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(is_wanted: Filter<'a>) -> Self {
        Self {
            is_wanted,
            newest: BTreeMap::new(),
        }
    }

    pub(crate) fn scan(&mut self, content: &[u8]) -> Result<(), Error> {
        let json = GzDecoder::new(content).take(content.len() as u64 * MAX_COMPRESSION_RATIO);
        serde_json::Deserializer::from_reader(BufReader::new(json))
            .deserialize_map(self)
            .map_err(|cause| Error::invalid("manifest", cause))
    }

    fn offer(&mut self, entry: Manifest) {
        let labels = entry.labels.as_ref();
        let is_wanted = labels.is_some_and(|labels| (self.is_wanted)(&entry.id, labels));

        let rank = |entry: &Manifest| (entry.modified, entry.deleted);
        if (is_wanted || entry.deleted)
            && self
                .newest
                .get(&entry.id)
                .is_none_or(|known| rank(known) < rank(&entry))
        {
            self.newest.insert(entry.id.clone(), entry);
        }
    }

    /// The wanted manifests that exist, sorted by ID.
    pub(crate) fn finish(self) -> Vec<Manifest> {
        self.newest.into_values().filter(|entry| !entry.deleted).collect()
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
