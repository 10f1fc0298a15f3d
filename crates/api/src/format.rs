//! Storage format settings of a kopia repository: error correction, index epochs and S3 Object Lock.

use crate::shared::{UnsupportedValue, duration};
use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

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
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Parameters {
    /// Index compaction settings.
    pub epoch: Option<Epoch>,
    /// S3 Object Lock for the repository's data. Set exactly one of `governance`, `compliance` and `disabled`.
    pub blob_retention: Option<BlobRetention>,
}

/// S3 Object Lock settings. The bucket must have Object Lock enabled.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BlobRetention {
    /// Locks that only users with `s3:BypassGovernanceRetention` can remove.
    pub governance: Option<LockPeriod>,
    /// Locks that no user can remove or shorten.
    pub compliance: Option<LockPeriod>,
    /// Stop setting and extending locks. Existing locks last until they expire.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
}

/// Duration of an object lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LockPeriod {
    /// How long each lock lasts, such as `720h`. Between 24h and 87600h.
    #[schemars(length(max = 32))]
    pub period: String,
}

/// State of a repository's object locks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BlobRetentionStatus {
    /// `GOVERNANCE` or `COMPLIANCE`.
    pub mode: String,
    /// Lock period of the last complete extension, in seconds.
    pub period_seconds: i64,
    /// Time until which the last complete extension locked all of the repository's data.
    pub protected_until: Timestamp,
}

impl BlobRetentionStatus {
    /// Whether the last complete extension used these settings.
    #[must_use]
    pub fn matches(&self, lock: ObjectLock) -> bool {
        self.mode == lock.mode && self.period_seconds == lock.period.as_secs()
    }
}

/// Settings of kopia's epochs, the periods whose indexes are compacted together.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Epoch {
    /// Minimum length of an index epoch, such as `6h`. At least 1h. kopia's default is 24h.
    #[schemars(length(max = 32))]
    pub min_duration: Option<String>,
    /// Not supported yet.
    pub refresh_frequency: Option<UnsupportedValue>,
    /// Number of index blobs that ends an epoch after its minimum duration.
    #[schemars(range(min = 10, max = 100000))]
    pub advance_on_count: Option<u32>,
    /// Index size in MiB that ends an epoch after its minimum duration.
    #[serde(rename = "advanceOnSizeMiB")]
    #[schemars(range(min = 1, max = 100000))]
    pub advance_on_size_mib: Option<u32>,
    /// Number of epochs between full index checkpoints.
    #[schemars(range(min = 1, max = 100000))]
    pub checkpoint_frequency: Option<u32>,
    /// Number of old index blobs deleted at the same time.
    #[schemars(range(min = 1, max = 100000))]
    pub delete_parallelism: Option<u32>,
}

/// The S3 Object Lock settings of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectLock {
    /// `GOVERNANCE` or `COMPLIANCE`.
    pub mode: &'static str,
    /// How long each lock lasts.
    pub period: SignedDuration,
}

impl BlobRetention {
    /// The setting with this S3 retention mode and period. `None` for any other mode.
    #[must_use]
    pub fn new(mode: &str, seconds: u64) -> Option<Self> {
        let period = format!("{seconds}s");
        let lock = |name| {
            (mode == name).then(|| LockPeriod {
                period: period.clone(),
            })
        };
        let setting = Self {
            governance: lock("GOVERNANCE"),
            compliance: lock("COMPLIANCE"),
            disabled: false,
        };
        setting.object_lock().map(|_| setting)
    }

    /// The S3 retention mode and period, unless locks are disabled.
    #[must_use]
    pub fn object_lock(&self) -> Option<ObjectLock> {
        let Self {
            governance,
            compliance,
            disabled: _, // Excludes the other two.
        } = self;
        let (mode, LockPeriod { period }) = match compliance {
            Some(lock) => ("COMPLIANCE", lock),
            None => ("GOVERNANCE", governance.as_ref()?),
        };

        Some(ObjectLock {
            mode,
            period: duration(period)?,
        })
    }
}

impl Parameters {
    /// `epoch.minDuration`, if set and valid.
    #[must_use]
    pub fn epoch_min_duration(&self) -> Option<SignedDuration> {
        duration(self.epoch.as_ref()?.min_duration.as_deref()?)
    }
}
