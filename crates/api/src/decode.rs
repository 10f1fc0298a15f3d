//! Decodes API objects one at a time, so that a malformed object cannot break a whole list or watch.
//!
//! The API server accepts values that the Rust types reject, such as a `managedFields` timestamp on 9999-12-31 or very deep
//! nesting, and any tenant can write them. kube's `DeserializeGuard` does not help when they are in the metadata.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, ObjectMeta};
use kube::Resource;
use serde::de::{DeserializeOwned, DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::fmt;

/// Deeper than any field that the operator reads, and below serde_json's recursion limit of 128.
const MAX_DEPTH: u8 = 64;
/// Error messages quote the offending value, whose size a tenant controls.
const MAX_ERROR_CHARS: usize = 256;

/// An object, or the reason why it cannot be decoded. Its `managedFields` lack `fieldsV1` and malformed entries.
#[derive(Debug, Clone)]
pub struct Decoded<K>(pub Result<K, Undecodable>);

/// An object that does not match its Rust type.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot decode {}/{}: {error}", metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default())]
pub struct Undecodable {
    /// The decoding error, truncated.
    pub error: String,
    /// The metadata fields that could be decoded.
    pub metadata: ObjectMeta,
}

impl<K: Resource> Decoded<K> {
    /// Returns the object without its incomplete `managedFields`, so that it can be written back.
    ///
    /// # Errors
    /// If the object could not be decoded.
    pub fn into_object(self) -> serde_json::Result<K> {
        let mut object = self.0.map_err(serde_json::Error::custom)?;
        object.meta_mut().managed_fields = None;
        Ok(object)
    }
}

impl<'de, K: DeserializeOwned> Deserialize<'de> for Decoded<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut value = Bounded(MAX_DEPTH).deserialize(deserializer)?;
        if let Some(Value::Array(entries)) = value.pointer_mut("/metadata/managedFields") {
            entries.retain(|entry| ManagedFieldsEntry::deserialize(entry).is_ok());
        }

        Ok(Self(from_value(&value).map_err(|error| Undecodable {
            error,
            metadata: salvage(&value["metadata"]),
        })))
    }
}

/// Decodes an object.
///
/// # Errors
/// A message of limited length that names the offending field.
pub fn from_value<K: DeserializeOwned>(object: &Value) -> Result<K, String> {
    // Tracking the path costs time, so only a failure pays for it.
    let decoded = K::deserialize(object).or_else(|_| serde_path_to_error::deserialize(object));
    decoded.map_err(|error| {
        // serde loses the path inside a flattened struct, such as the spec of a ClusterRepository. The schema does not.
        let path = error.path().to_string();
        let violations = path
            .starts_with("spec")
            .then(|| crate::manifest::violations(object).ok());
        let violations = violations
            .flatten()
            .into_iter()
            .flatten()
            .map(|violation| violation.0);
        let mut messages: Vec<_> = violations.filter(|text| text.starts_with(&path)).collect();
        if messages.is_empty() {
            messages.push(error.to_string());
        }
        messages.join("; ").chars().take(MAX_ERROR_CHARS).collect()
    })
}

fn salvage(metadata: &Value) -> ObjectMeta {
    let read = holdfast_core::lenient::read(&metadata.to_string(), &[], |_| true);
    read.map(|(metadata, _)| metadata).unwrap_or_default()
}

/// Reads JSON, skipping `fieldsV1` and anything below the given depth. Skipping does not recurse.
struct Bounded(u8);

impl<'de> DeserializeSeed<'de> for Bounded {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        match self.0.checked_sub(1) {
            Some(depth) => deserializer.deserialize_any(Self(depth)),
            None => IgnoredAny::deserialize(deserializer).map(|_| Value::Null),
        }
    }
}

macro_rules! visit_scalars {
    ($($method:ident: $type:ty),+) => {$(
        fn $method<E>(self, value: $type) -> Result<Value, E> {
            Ok(value.into())
        }
    )+};
}

impl<'de> Visitor<'de> for Bounded {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    visit_scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| items.next_element_seed(Self(self.0)).transpose()).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            if key == "fieldsV1" {
                entries.next_value::<IgnoredAny>()?;
            } else {
                object.insert(key, entries.next_value_seed(Self(self.0))?);
            }
        }
        Ok(Value::Object(object))
    }
}

impl<K: Resource> Resource for Decoded<K> {
    type DynamicType = K::DynamicType;
    type Scope = K::Scope;

    fn kind(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::kind(dynamic)
    }

    fn group(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::group(dynamic)
    }

    fn version(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::version(dynamic)
    }

    fn plural(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::plural(dynamic)
    }

    fn metadata_api() -> bool {
        K::metadata_api()
    }

    fn meta(&self) -> &ObjectMeta {
        self.0.as_ref().map_or_else(|error| &error.metadata, K::meta)
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.0
            .as_mut()
            .map_or_else(|error| &mut error.metadata, K::meta_mut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::coordination::v1::Lease;
    use kube::core::{ObjectList, WatchEvent};
    use proptest::{collection, prelude::*};
    use serde_json::json;

    /// Decodes `item` as a watch event and in a list, and checks that the next list item is unaffected.
    fn decode(item: &str) -> Decoded<Lease> {
        let event = format!(r#"{{"type":"ADDED","object":{item}}}"#);
        serde_json::from_str::<WatchEvent<Decoded<Lease>>>(&event).unwrap();
        let list = format!(r#"{{"items":[{item},{{"metadata":{{"name":"good"}}}}]}}"#);
        let mut list: ObjectList<Decoded<Lease>> = serde_json::from_str(&list).unwrap();
        assert!(list.items[1].0.is_ok());
        list.items.remove(0)
    }

    #[test]
    fn malformed_managed_fields_entry_is_dropped() {
        let entries = json!([{ "time": "9999-12-31T23:59:59Z" }, { "manager": "kept" }]);
        let decoded = decode(&json!({ "metadata": { "managedFields": entries } }).to_string());
        assert_eq!(decoded.meta().managed_fields.as_ref().unwrap().len(), 1);
        assert_eq!(decoded.into_object().unwrap().metadata.managed_fields, None);
    }

    fn any_json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<Option<bool>>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<f32>().prop_map(Value::from),
            ".{0,8}|[09]{4}-12-31T23:59:59Z".prop_map(Value::from),
        ];
        let key = "managedFields|fieldsV1|time|labels|ownerReferences|deletionTimestamp|renewTime|.";
        leaf.prop_recursive(4, 32, 4, move |inner| {
            let array = collection::vec(inner.clone(), 0..4).prop_map(Value::from);
            let object = collection::btree_map(key, inner, 0..4).prop_map(|map| json!(map));
            prop_oneof![array, object]
        })
    }

    proptest! {
        #[test]
        fn arbitrary_json_never_breaks_a_list_or_watch(metadata in any_json(), spec in any_json()) {
            decode(&spec.to_string());
            decode(&json!({ "metadata": metadata, "spec": spec }).to_string());
        }
    }

    #[test]
    fn error_names_the_field_even_in_a_flattened_struct() {
        let lease = decode(r#"{"metadata":{},"spec":{"leaseDurationSeconds":{}}}"#);
        let error = lease.0.unwrap_err().error;
        assert!(
            error.starts_with("spec.leaseDurationSeconds: invalid type"),
            "{error}"
        );

        let repository = json!({
            "apiVersion": crate::names::API_VERSION, "kind": "ClusterRepository", "metadata": { "name": "r" },
            "spec": {
                "backend": { "filesystem": { "volume": { "pvc": { "name": "claim" } } } },
                "encryption": { "passwordSecretRef": { "name": "secret", "namespace": "n" } },
                "allowedNamespaces": { "list": ["n"] },
                "moverDefaults": { "cache": { "capacity": { "size": "1Gi" } } },
            },
        });
        assert_eq!(
            from_value::<crate::ClusterRepository>(&repository).unwrap_err(),
            "spec.moverDefaults.cache.capacity must be of type string, not object"
        );
    }

    #[test]
    fn deep_nesting_is_skipped() {
        let deep = format!("{}1{}", r#"{"f:a":"#.repeat(9_000), "}".repeat(9_000));
        let item = format!(r#"{{"metadata":{{"managedFields":[{{"fieldsV1":{deep}}}]}},"x":{deep}}}"#);
        assert!(decode(&item).0.is_ok());
    }

    #[test]
    fn any_value_in_any_field_keeps_the_name_and_bounds_the_error() {
        let values = json!([null, true, -1, 1e300, u64::MAX, "9999-12-31T23:59:59Z", "é".repeat(9_000), [[]], { "a": {} }]);
        let fields = [
            ("metadata", "creationTimestamp"),
            ("metadata", "generation"),
            ("metadata", "labels"),
            ("metadata", "managedFields"),
            ("spec", "renewTime"),
            ("spec", "leaseDurationSeconds"),
        ];
        for (parent, field) in fields {
            let mut failures = 0;
            for value in values.as_array().unwrap() {
                let mut item = json!({ "metadata": { "name": "bad", "resourceVersion": "7" } });
                item[parent][field] = value.clone();
                let decoded = decode(&item.to_string());
                assert_eq!(decoded.meta().resource_version.as_deref(), Some("7"));
                if let Err(error) = decoded.0 {
                    let message = error.to_string();
                    assert!(message.contains("/bad") && message.len() < 1_024, "{message}");
                    failures += 1;
                }
            }
            assert!(failures > 0, "{field}");
        }
    }
}
