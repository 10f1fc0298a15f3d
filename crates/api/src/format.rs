//! Storage format settings of a kopia repository: error correction and index epochs.

use crate::shared::{UnsupportedValue, duration};
use jiff::SignedDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Error correction settings. Experimental in kopia.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Ecc {
    /// Must be `REED-SOLOMON-CRC32`.
    #[schemars(length(max = 63))]
    pub algorithm: String,
    /// Maximum storage overhead, in percent.
    #[schemars(range(min = 1, max = 100))]
    pub overhead_percent: u32,
}

/// Parameters applied to a kopia repository on every connection.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Parameters {
    /// Index compaction settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blob_retention: Option<UnsupportedValue>,
}

/// Settings of kopia's epochs, the periods whose indexes are compacted together.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Epoch {
    /// Minimum length of an index epoch, such as `6h`. At least 1h. kopia's default is 24h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub min_duration: Option<String>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_frequency: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advance_on_count: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "advanceOnSizeMiB")]
    pub advance_on_size_mib: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_frequency: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delete_parallelism: Option<UnsupportedValue>,
}

impl Parameters {
    /// `epoch.minDuration`, if set and valid.
    #[must_use]
    pub fn epoch_min_duration(&self) -> Option<SignedDuration> {
        duration(self.epoch.as_ref()?.min_duration.as_deref()?)
    }
}
