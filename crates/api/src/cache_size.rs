//! The size of one of a mover's caches: a quantity such as `1Gi`, or Kopiur's `{size: 1Gi}` or `{percent: 20}`.
//!
//! A schema cannot give a field two types, and CEL rules do not see a field without one. The API server therefore checks
//! only the parts of the value, and [`crate::validate`] the rest.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const MIB: f64 = 1_048_576.0;

/// Any value, so that a wrong one is reported as invalid and leaves its object decodable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CacheSize(Value);

impl CacheSize {
    /// The size in MiB, rounded up. `None` if it is not from 1 MiB to 1 TiB, or is a percentage and the cache has no `capacity`.
    #[must_use]
    pub fn mebibytes(&self, capacity: Option<&str>) -> Option<u32> {
        let bytes = match self.percent() {
            Some(percent) => (bytes(capacity?)? * percent / 100.0).clamp(MIB, MIB * MIB),
            None => bytes(self.0.get("size").unwrap_or(&self.0).as_str()?)?,
        };
        (1e6..=MIB * MIB)
            .contains(&bytes)
            .then(|| (bytes / MIB).ceil() as u32)
    }

    /// A percentage needs no capacity here, because the repository's settings can supply one.
    pub(crate) fn is_valid(&self) -> bool {
        self.percent().is_some() || self.mebibytes(None).is_some()
    }

    fn percent(&self) -> Option<f64> {
        self.0["percent"]
            .as_f64()
            .filter(|percent| (1.0..=100.0).contains(percent))
    }
}

/// Parses a Kubernetes quantity.
fn bytes(quantity: &str) -> Option<f64> {
    let (number, base) = quantity
        .strip_suffix('i')
        .map_or((quantity, 1000_f64), |rest| (rest, 1024.0));
    let mut units = ["k", "M", "G", "T", "P", "E"]
        .into_iter()
        .zip(1..)
        .chain([("K", 1), ("", 0)]);
    units.find_map(|(unit, power)| Some(number.strip_suffix(unit)?.parse::<f64>().ok()? * base.powi(power)))
}

impl JsonSchema for CacheSize {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "CacheSize".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let pattern = "^[0-9]*[.]?[0-9]+([KMGT]i|[kMGT]|[eE][0-9]+)?$";
        json_schema!({
            "x-kubernetes-preserve-unknown-fields": true, "pattern": pattern, "maxLength": 32, "maxProperties": 1,
            "properties": {
                "size": { "description": "Such as 1Gi.", "type": "string", "pattern": pattern, "maxLength": 32 },
                "percent": { "description": "Share of `capacity`.", "type": "integer", "minimum": 1, "maximum": 100 },
            },
        })
    }
}
