//! Stores operator state in ConfigMaps in the operator's namespace, which tenants cannot edit
//! (`docs/design/runtime.md#persistent-state`).
//!
//! Each ConfigMap holds one record: its format version, its full key and its value as JSON. Reads are uncached and fail
//! on data that they cannot interpret, so a damaged record never looks like an empty one. Writes fail with a conflict
//! if the record changed since it was read.

use super::clock::Clock;
use super::write::{WriteError, Writer};
use super::{Error, read};
use holdfast_api::names;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams, ObjectMeta};
use kube::core::PartialObjectMeta;
use kube::{Client, ResourceExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::marker::PhantomData;

/// A value that a [`Store`] holds. Its JSON must stay below the 1 MiB limit of a ConfigMap.
pub trait Record: Serialize + DeserializeOwned {
    /// Names the ConfigMaps, `holdfast-<KIND>-<hash>`, and is the value of their `record-kind` label.
    const KIND: &'static str;
    /// The format version. Increase it when an older operator would misread the value.
    const VERSION: u32;
}

/// Identifies a record of one kind. Tenants may choose both parts. The default key suits a kind with a single record.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    /// Selects the records that [`Store::list`] returns together, such as a repository's unique ID.
    pub group: String,
    /// Distinguishes the records of a group.
    pub item: String,
}

impl Key {
    pub fn new(group: impl Into<String>, item: impl Into<String>) -> Self {
        let group = group.into();
        let item = item.into();
        Self { group, item }
    }

    /// The name of the ConfigMap that holds this record of kind `T`.
    #[must_use]
    pub fn config_map<T: Record>(&self) -> String {
        if *self == Self::default() {
            return format!("holdfast-{}", T::KIND);
        }
        format!("holdfast-{}-{}", T::KIND, hash(&json!(self).to_string()))
    }
}

/// A record as it was read.
#[derive(Debug, Clone)]
pub struct Stored<T> {
    pub key: Key,
    pub value: T,
    /// The ConfigMap's metadata.
    pub metadata: ObjectMeta,
}

/// The records of one kind. Cheap to create.
pub struct Store<T> {
    client: Client,
    writer: Writer,
    namespace: String,
    clock: Clock,
    kind: PhantomData<fn() -> T>,
}

impl<T: Record> Store<T> {
    /// Opens the store in the operator's `namespace`.
    #[must_use]
    pub fn new(client: &Client, writer: &Writer, namespace: &str, clock: &Clock) -> Self {
        Self {
            client: client.clone(),
            writer: writer.clone(),
            namespace: namespace.to_owned(),
            clock: clock.clone(),
            kind: PhantomData,
        }
    }

    /// Reads a record, if it exists.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the ConfigMap is malformed, has another version or holds another key.
    pub async fn get(&self, key: &Key) -> Result<Option<Stored<T>>, Error> {
        let map = self.api().get_opt(&key.config_map::<T>()).await?;
        map.map(decode).transpose()
    }

    /// Reads the records of a group, except ConfigMaps that have lost their labels.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if any record of this group is corrupt. Other groups have no effect.
    pub async fn list(&self, group: &str) -> Result<Vec<Stored<T>>, Error> {
        let selector = format!(
            "{},{}={}",
            selector::<T>(),
            names::RECORD_GROUP_LABEL,
            hash(group)
        );
        let maps = self.api().list(&ListParams::default().labels(&selector)).await?;

        let mut records: Vec<Stored<T>> = maps.into_iter().map(decode).collect::<Result<_, _>>()?;
        records.retain(|record| record.key.group == group);
        Ok(records)
    }

    /// Writes a record and restores its labels. `previous` is the record as it was read, or `None` if it was absent.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the record was created, modified or deleted since it was read.
    pub async fn put(&self, key: &Key, previous: Option<&Stored<T>>, value: &T) -> Result<(), Error> {
        let api = self.api();
        let map = encode(&self.namespace, key, value, self.clock.now())?;

        match previous.and_then(|stored| stored.metadata.resource_version.as_deref()) {
            Some(version) => {
                self.writer
                    .patch(&api, &map.name_any(), version, json!(map))
                    .await?
            }
            None => self.writer.create(&api, &map).await?,
        };
        Ok(())
    }

    /// Deletes a record, also a corrupt one. Succeeds if the record does not exist.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the record is written meanwhile, or the error of a failed request.
    pub async fn delete(&self, key: &Key) -> Result<(), Error> {
        if let Some(map) = self.api().get_opt(&key.config_map::<T>()).await? {
            self.writer.delete_unchanged(&map).await?;
        }
        Ok(())
    }

    /// Deletes the records, also corrupt ones, that were last written `before` this time, unless `keep` returns true
    /// for the name of their ConfigMap.
    ///
    /// # Errors
    /// If a request fails, or this replica is not the leader.
    pub async fn expire(&self, before: Timestamp, keep: impl Fn(&str) -> bool) -> Result<(), Error> {
        let api = Api::<PartialObjectMeta<ConfigMap>>::namespaced(self.client.clone(), &self.namespace);
        for map in read::list(&api, &ListParams::default().labels(&selector::<T>())).await? {
            if written_at(&map).is_some_and(|at| at < before) && !keep(&map.name_any()) {
                match self.writer.delete_unchanged(&map).await {
                    // The record has just been written again.
                    Err(WriteError::Conflict) => {}
                    result => result?,
                }
            }
        }
        Ok(())
    }

    fn api(&self) -> Api<ConfigMap> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }
}

/// When the record was last written, or else when its ConfigMap was created.
fn written_at(map: &PartialObjectMeta<ConfigMap>) -> Option<Timestamp> {
    let annotated = map
        .annotations()
        .get(names::WRITTEN_AT)
        .and_then(|text| text.parse().ok());
    annotated.or(map.creation_timestamp().map(|created| created.0))
}

fn selector<T: Record>() -> String {
    format!("{}={}", names::RECORD_KIND_LABEL, T::KIND)
}

/// 128 bits, because a tenant who chooses a key must not be able to hit another tenant's record.
fn hash(text: &str) -> String {
    const_hex::encode(&Sha256::digest(text)[..16])
}

fn encode<T: Record>(namespace: &str, key: &Key, value: &T, now: Timestamp) -> Result<ConfigMap, Error> {
    Ok(serde_json::from_value(json!({
        "metadata": {
            "name": key.config_map::<T>(),
            "namespace": namespace,
            "labels": {
                names::MANAGED_BY_LABEL: names::MANAGED_BY,
                names::RECORD_KIND_LABEL: T::KIND,
                names::RECORD_GROUP_LABEL: hash(&key.group),
            },
            "annotations": { names::WRITTEN_AT: now },
        },
        "data": {
            "version": T::VERSION.to_string(),
            "key": serde_json::to_string(key)?,
            "value": serde_json::to_string(value)?,
        },
    }))?)
}

fn decode<T: Record>(map: ConfigMap) -> Result<Stored<T>, Error> {
    let version = field(&map, "version")?;
    if version != T::VERSION.to_string() {
        let cause = format!(
            "data.version is {version:?}, but this operator supports only version {}",
            T::VERSION
        );
        return Err(corrupt(&map, cause));
    }

    let key: Key = json_field(&map, "key")?;
    if key.config_map::<T>() != map.name_any() {
        return Err(corrupt(&map, "data.key belongs to another ConfigMap".to_owned()));
    }

    Ok(Stored {
        key,
        value: json_field(&map, "value")?,
        metadata: map.metadata,
    })
}

fn field<'a>(map: &'a ConfigMap, name: &str) -> Result<&'a str, Error> {
    let text = map.data.as_ref().and_then(|data| data.get(name));
    text.map(String::as_str)
        .ok_or_else(|| corrupt(map, format!("data.{name} is missing")))
}

fn json_field<T: DeserializeOwned>(map: &ConfigMap, name: &str) -> Result<T, Error> {
    serde_json::from_str(field(map, name)?)
        .map_err(|error| corrupt(map, format!("data.{name} is invalid: {error}")))
}

fn corrupt(map: &ConfigMap, cause: String) -> Error {
    Error::Corrupt {
        config_map: format!("{}/{}", map.namespace().unwrap_or_default(), map.name_any()),
        cause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Counts(Vec<u32>);

    impl Record for Counts {
        const KIND: &'static str = "counts";
        const VERSION: u32 = 2;
    }

    fn encoded(key: &Key) -> ConfigMap {
        encode("system", key, &Counts(vec![1, 2]), Timestamp::UNIX_EPOCH).unwrap()
    }

    #[test]
    fn every_key_has_its_own_valid_name_and_round_trips() {
        let long = "ä/".repeat(500);
        let keys = [
            ("", ""),
            ("a", ""),
            ("", "a"),
            ("a/b", "c"),
            ("a", "b/c"),
            (&long, "\0"),
        ];
        let mut names = std::collections::BTreeSet::new();
        for key in keys.map(|(group, item)| Key::new(group, item)) {
            let map = encoded(&key);
            let name = map.name_any();
            assert!(name.len() <= 63 && name.is_ascii() && names.insert(name));
            let stored = decode::<Counts>(map).unwrap();
            assert_eq!((stored.key, stored.value), (key, Counts(vec![1, 2])));
        }
        assert!(names.contains("holdfast-counts"));
    }

    #[test]
    fn unreadable_record_is_an_error_that_names_the_config_map_and_the_field() {
        let other_key = json!(Key::new("repository", "other")).to_string();
        for (field, text) in [
            ("version", None),
            ("version", Some("3")),
            ("key", None),
            ("key", Some("{")),
            ("key", Some(other_key.as_str())),
            ("value", None),
            ("value", Some("")),
            ("value", Some("[1, 2")),
            ("value", Some("[\"1\"]")),
        ] {
            let mut map = encoded(&Key::new("repository", "item"));
            let data = map.data.as_mut().unwrap();
            data.remove(field);
            data.extend(text.map(|text| (field.to_owned(), text.to_owned())));
            let expected = format!("cannot read ConfigMap system/{}: data.{field} ", map.name_any());
            let error = decode::<Counts>(map).unwrap_err().to_string();
            assert!(error.starts_with(&expected), "{error}");
        }
    }
}
