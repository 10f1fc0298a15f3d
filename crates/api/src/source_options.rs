//! SnapshotPolicy options for compression, excluded files and read errors, and a check for the options that
//! the Restic engine does not support.

use crate::policy::SnapshotPolicySpec;
use crate::shared::UnsupportedValue;
use holdfast_core::hash::hex_digest;
use holdfast_core::restore::system_directory_rules;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// How new data is compressed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Compression {
    /// kopia compression algorithm, such as `zstd`. Defaults to the repository's kopia policy. Restic
    /// supports only `zstd`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub compressor: Option<String>,
    /// File extensions to store uncompressed, such as `.jpg` or `*.jpg`. Kopia only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), inner(length(max = 63)))]
    pub never_compress: Vec<String>,
}

/// Files to exclude from backups.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Files {
    /// Patterns to exclude, in `.gitignore` syntax without negation. Setting this field, even to an empty
    /// list, replaces the defaults: `/lost+found`, `/System Volume Information`, `/$RECYCLE.BIN`, `/@eaDir`,
    /// `/.snapshot` and `/.zfs`.
    #[schemars(length(max = 100), inner(length(min = 1, max = 1024)))]
    pub ignore_rules: Option<Vec<String>>,
    /// Exclude directories marked with `CACHEDIR.TAG`. Defaults to false.
    pub ignore_cache_dirs: Option<bool>,
    /// No effect: an unchanged backup is still saved, and takes no extra space.
    pub ignore_identical_snapshots: Option<bool>,
}

/// Read errors to tolerate. Skipped entries are counted in the Snapshot's `status.stats.filesFailed`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErrorHandling {
    /// Skip unreadable files instead of failing the backup. Kopia only.
    #[serde(default)]
    pub ignore_file_errors: bool,
    /// Skip unreadable directories instead of failing the backup. Kopia only.
    #[serde(default)]
    pub ignore_dir_errors: bool,
    /// Skip sockets, pipes and devices instead of failing the backup. Defaults to the repository's kopia
    /// policy (initially true). Kopia only; Restic backs them up.
    pub ignore_unknown_types: Option<bool>,
    /// Must be true: a backup always stops at the first fatal error. Kopia only.
    pub fail_fast: Option<bool>,
}

/// How files are read and checked for changes.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Upload {
    /// Chance, in percent, that a backup reads a file again although its size and modification time are
    /// unchanged. 100 reads every file. Unless this is 0, a backup also reads every file when it detects that a
    /// file changed without a new modification time.
    #[schemars(range(min = 0, max = 100))]
    pub force_hash_percent: Option<u8>,
    /// Not supported yet.
    pub max_parallel_snapshots: Option<UnsupportedValue>,
    /// Number of files read at the same time. Defaults to the repository's kopia policy, or else to two more than
    /// the number of CPUs, and at most 8. Kopia only.
    #[schemars(range(min = 1, max = 256))]
    pub max_parallel_file_reads: Option<u32>,
    /// Not supported yet.
    pub limit_mb: Option<UnsupportedValue>,
}

impl SnapshotPolicySpec {
    /// The configured ignore rules, or the defaults.
    #[must_use]
    pub fn ignore_rules(&self) -> Vec<String> {
        let configured = self.files.as_ref().and_then(|files| files.ignore_rules.clone());
        configured.unwrap_or_else(system_directory_rules)
    }

    /// A digest of the settings in `spec.files` that exclude files, as 16 hex digits. The order of the rules is ignored.
    #[must_use]
    pub fn files_digest(&self) -> String {
        let mut rules = self.ignore_rules();
        rules.sort();
        let ignore_cache_dirs = self.files.as_ref().and_then(|files| files.ignore_cache_dirs);
        hex_digest(serde_json::json!([rules, ignore_cache_dirs]).to_string(), 8)
    }
}

/// Converts a `neverCompress` entry to kopia's form: `*.jpg` becomes `.jpg`.
#[must_use]
pub fn extension(configured: &str) -> &str {
    configured.trim_start_matches('*')
}

/// Returns an error message for each option in `spec` that the Restic engine does not support.
#[must_use]
pub fn restic_violations(spec: &SnapshotPolicySpec) -> Vec<&'static str> {
    let compression = spec.compression.clone().unwrap_or_default();
    let errors = spec.error_handling.clone().unwrap_or_default();
    let verification = spec.verification.clone().unwrap_or_default();
    let quick = verification.quick.unwrap_or_default();
    let deep = verification.deep.unwrap_or_default();

    [
        (
            quick.parallel.is_some(),
            "spec.verification.quick.parallel requires a Kopia repository: remove the field",
        ),
        (
            quick.file_parallelism.is_some(),
            "spec.verification.quick.fileParallelism requires a Kopia repository: remove the field",
        ),
        (
            quick.file_queue_length.is_some(),
            "spec.verification.quick.fileQueueLength requires a Kopia repository: remove the field",
        ),
        (
            quick.max_errors.is_some(),
            "spec.verification.quick.maxErrors requires a Kopia repository: remove the field",
        ),
        (
            deep.parallel.is_some(),
            "spec.verification.deep.parallel requires a Kopia repository: remove the field",
        ),
        (
            compression.compressor.is_some_and(|name| name != "zstd"),
            "spec.compression.compressor: a Restic repository supports only zstd: use zstd or remove \
             the field",
        ),
        (
            !compression.never_compress.is_empty(),
            "spec.compression.neverCompress: a Restic repository compresses all files: remove the field",
        ),
        (
            spec.upload
                .as_ref()
                .is_some_and(|upload| upload.max_parallel_file_reads.is_some()),
            "spec.upload.maxParallelFileReads is not supported with a Restic repository: remove the field",
        ),
        (
            errors != ErrorHandling::default(),
            "spec.errorHandling is not supported with a Restic repository: remove the field and \
             exclude unreadable paths with spec.files.ignoreRules",
        ),
    ]
    .into_iter()
    .filter_map(|(is_set, message)| is_set.then_some(message))
    .collect()
}
