//! Reads JSON records so that a value from a newer version costs only its own field (`docs/compatibility.md`).

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

/// Reads a JSON object without the fields whose values cannot be decoded or are not valid, and also returns those fields.
/// `None` if that is true of a `required` field. `is_valid` must accept a record that has only the required fields.
///
/// A caller must replace each lost field whose default would make a backup good, deletable or privileged.
pub fn read<T: DeserializeOwned>(
    text: &str,
    required: &[&str],
    is_valid: impl Fn(&T) -> bool,
) -> Option<(T, Map<String, Value>)> {
    if let Some(record) = serde_json::from_str(text).ok().filter(&is_valid) {
        return Some((record, Map::new()));
    }

    let decode = |fields: Map<_, _>| T::deserialize(fields).ok();
    let mut fields: Map<String, Value> = serde_json::from_str(text).ok()?;
    let base: Map<_, _> = required
        .iter()
        .filter_map(|key| fields.remove_entry(*key))
        .collect();
    decode(base.clone()).filter(&is_valid)?;

    let (known, lost): (Map<_, _>, _) = fields.into_iter().partition(|field| {
        let alone = base.clone().into_iter().chain([field.clone()]);
        decode(alone.collect()).is_some_and(|record| is_valid(&record))
    });
    Some((decode(base.into_iter().chain(known).collect())?, lost))
}

/// Deserializes a flag that restricts the use of a backup. Any value but `false` and `null` sets it.
pub(crate) fn mark<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Value::deserialize(deserializer).map(|value| !value.is_null() && value != false)
}
