//! How a policy's source is read, and how its data is stored.
//!
//! **Promises.** What a repository's engine cannot do is refused with the field's name ([`restic_refusals`]).

use crate::policy::SnapshotPolicySpec;
use crate::shared::NotYet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What operating systems and storage devices leave at the top of a volume: left out where `ignoreRules` says nothing. Below
/// that a name such as `.snapshot` may be an application's own.
pub const IGNORED: [&str; 6] = [
    "/lost+found",
    "/System Volume Information",
    "/$RECYCLE.BIN",
    "/@eaDir",
    "/.snapshot",
    "/.zfs",
];

/// The algorithms of Kopia for new data. It knows `lz4` too, but no longer writes it.
pub const COMPRESSORS: [&str; 18] = [
    "none",
    "deflate-best-compression",
    "deflate-best-speed",
    "deflate-default",
    "gzip",
    "gzip-best-compression",
    "gzip-best-speed",
    "pgzip",
    "pgzip-best-compression",
    "pgzip-best-speed",
    "s2-better",
    "s2-default",
    "s2-parallel-4",
    "s2-parallel-8",
    "zstd",
    "zstd-best-compression",
    "zstd-better-compression",
    "zstd-fastest",
];

/// How new data is compressed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Compression {
    /// Kopia's name of the algorithm, such as `zstd`. Absent: as the repository's own policies say. A Restic repository
    /// has `zstd` and nothing else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub compressor: Option<String>,
    /// Files that are stored as they are, by the end of their name: `.jpg` or `*.jpg`. Kopia alone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), inner(length(max = 63)))]
    pub never_compress: Vec<String>,
}

/// Which files are left out.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Files {
    /// Rules as in a `.gitignore`, without exceptions. Absent: `/lost+found`, `/System Volume Information`, `/$RECYCLE.BIN`,
    /// `/@eaDir`, `/.snapshot` and `/.zfs`. A list replaces these; an empty one leaves out only what the repository does for
    /// everybody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 100), inner(length(min = 1, max = 1024)))]
    pub ignore_rules: Option<Vec<String>>,
    /// Whether directories that a `CACHEDIR.TAG` marks are left out. Absent: Kopia leaves them out unless the repository says otherwise, Restic does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignore_cache_dirs: Option<bool>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignore_identical_snapshots: Option<NotYet>,
}

/// What a backup goes on without. What was left out is counted in the Snapshot's `status.stats.filesFailed`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErrorHandling {
    /// Files that cannot be read. Otherwise one of them fails the backup. Kopia alone.
    #[serde(default)]
    pub ignore_file_errors: bool,
    /// Directories that cannot be read. Kopia alone.
    #[serde(default)]
    pub ignore_dir_errors: bool,
    /// Sockets, pipes and devices. Absent: as the repository's own policies say, which is true in a fresh one; false: one of
    /// them fails the backup. Kopia alone: Restic records them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignore_unknown_types: Option<bool>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fail_fast: Option<NotYet>,
}

impl SnapshotPolicySpec {
    /// The rules for what is left out, whether they are said or not.
    #[must_use]
    pub fn ignore_rules(&self) -> Vec<String> {
        let said = self.files.as_ref().and_then(|files| files.ignore_rules.clone());
        said.unwrap_or_else(|| IGNORED.map(str::to_owned).into())
    }
}

/// The end of a name as the engine knows it.
#[must_use]
pub fn extension(said: &str) -> &str {
    said.trim_start_matches('*')
}

/// What a policy asks for that a Restic repository cannot do.
#[must_use]
pub fn restic_refusals(spec: &SnapshotPolicySpec) -> Vec<&'static str> {
    let compression = spec.compression.clone().unwrap_or_default();
    let errors = spec.error_handling.clone().unwrap_or_default();
    [
        (
            compression.compressor.is_some_and(|name| name != "zstd"),
            "spec.compression.compressor: a Restic repository compresses with zstd alone: set that, or remove the field",
        ),
        (
            !compression.never_compress.is_empty(),
            "spec.compression.neverCompress: a Restic repository compresses all files: remove the field",
        ),
        (
            errors != ErrorHandling::default(),
            "spec.errorHandling: with a Restic repository whatever cannot be read fails the backup, and sockets, pipes and devices are recorded: remove the field, and leave out what is not needed by spec.files.ignoreRules",
        ),
    ]
    .into_iter()
    .filter_map(|(asked, sentence)| asked.then_some(sentence))
    .collect()
}
