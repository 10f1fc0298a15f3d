//! Combines a backup's options with the repository's kopia policies (kopia's `snapshot/policy`).
//!
//! The most specific policy that has a setting wins: that of the source, of a path above it, of its user, of its host, and
//! then the global one. A setting for which a SnapshotPolicy has an option is never taken from the source's own policy, so
//! that removing the option restores the inherited value.

mod retention;

use super::command::{Access, Call, Session};
use super::output;
use crate::{BackupOptions, EngineError, ErrorClass, SourceId, block};
use holdfast_kopia_format::{Manifest, Splitter};
pub(super) use retention::{expiring, keep_all};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::ops::RangeInclusive;

/// kopia's compressors, with their IDs (`repo/compression`).
const COMPRESSORS: [(&str, u32); 18] = [
    ("none", 0),
    ("gzip", 0x1000),
    ("gzip-best-speed", 0x1001),
    ("gzip-best-compression", 0x1002),
    ("zstd", 0x1100),
    ("zstd-fastest", 0x1101),
    ("zstd-better-compression", 0x1102),
    ("zstd-best-compression", 0x1103),
    ("s2-default", 0x1200),
    ("s2-better", 0x1201),
    ("s2-parallel-4", 0x1202),
    ("s2-parallel-8", 0x1203),
    ("pgzip", 0x1300),
    ("pgzip-best-speed", 0x1301),
    ("pgzip-best-compression", 0x1302),
    ("deflate-default", 0x1500),
    ("deflate-best-speed", 0x1501),
    ("deflate-best-compression", 0x1502),
];

/// A stored policy, which has no inherited values. This is a row of `kopia policy list`.
#[derive(Debug, Deserialize)]
pub(super) struct Defined {
    target: Target,
    #[serde(flatten)]
    data: Value,
}

/// What a policy is for. The last fields are empty if it is for more than one source.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Target {
    host: String,
    user_name: String,
    path: String,
}

impl Defined {
    pub(super) fn from_manifest(manifest: Manifest) -> Option<Self> {
        let labels = manifest.labels?;
        let target = Target {
            host: labels.hostname.unwrap_or_default(),
            user_name: labels.username.unwrap_or_default(),
            path: labels.path.unwrap_or_default(),
        };
        Some(Self {
            target,
            data: manifest.data,
        })
    }

    fn applies_to(&self, source: &SourceId) -> bool {
        // kopia accepts both on every platform.
        const SEPARATORS: [char; 2] = ['/', '\\'];

        let Target {
            host,
            user_name,
            path,
        } = &self.target;
        let below = source.path.strip_prefix(path.trim_end_matches(SEPARATORS));
        (host.is_empty() || *host == source.hostname)
            && (user_name.is_empty() || *user_name == source.username)
            && below.is_some_and(|below| below.is_empty() || path.is_empty() || below.starts_with(SEPARATORS))
    }
}

/// Asks kopia for all policies.
pub(super) fn list(session: &Session) -> Result<Vec<Defined>, EngineError> {
    const CONTEXT: &str = "cannot read the repository's kopia policies";

    let call = Call::new(CONTEXT, Access::ReadOnly, ["policy", "list", "--json"]);
    output::parse(CONTEXT, &session.run_checked(&call)?.stdout)
}

/// The policies that apply to one source, the most specific first.
pub(super) struct Policies {
    source: SourceId,
    /// Concurrent clients can leave more than one.
    own: Vec<Value>,
    /// Those of the paths above the source.
    above: Vec<Value>,
    /// Those of its user, its host and the repository.
    general: Vec<Value>,
}

impl Policies {
    pub(super) fn of(source: &SourceId, mut all: Vec<Defined>) -> Self {
        all.retain(|policy| policy.applies_to(source));
        all.sort_by_key(|Defined { target, .. }| {
            std::cmp::Reverse((target.path.len(), target.user_name.len(), target.host.len()))
        });

        let (mut own, mut above, mut general) = Default::default();
        for Defined { target, data } in all {
            let group = match &*target.path {
                "" => &mut general,
                path if path == source.path => &mut own,
                _ => &mut above,
            };
            Vec::push(group, data);
        }
        Self {
            source: source.clone(),
            own,
            above,
            general,
        }
    }
}

/// Policies that pass their settings on to the ones before them.
struct Chain<'a>(Vec<&'a Value>);

impl<'a> Chain<'a> {
    fn new(policies: impl IntoIterator<Item = &'a Value>) -> Self {
        Self(policies.into_iter().collect()).until("/noParent")
    }

    /// The policies up to the first that has the setting `no_parent`.
    fn until(&self, no_parent: &str) -> Self {
        let is_last = |policy: &&Value| policy.pointer(no_parent).and_then(Value::as_bool) == Some(true);
        Self(
            self.0
                .split_inclusive(is_last)
                .next()
                .unwrap_or_default()
                .to_vec(),
        )
    }

    /// The values that the policies have for a setting. kopia omits those that are inherited.
    fn all<T: Deserialize<'a>>(&self, setting: &str) -> impl Iterator<Item = T> {
        self.0
            .iter()
            .filter_map(move |policy| T::deserialize(policy.pointer(setting)?).ok())
    }

    fn first<T: Deserialize<'a>>(&self, setting: &str) -> Option<T> {
        self.all(setting).next()
    }

    /// The extensions that any of the policies lists.
    fn extensions(&self, setting: &str, no_parent: &str) -> BTreeSet<String> {
        self.until(no_parent)
            .all::<Vec<String>>(setting)
            .flatten()
            .collect()
    }
}

/// How one backup reads and stores its source.
#[derive(Debug)]
pub(super) struct Policy {
    /// In `.gitignore` syntax. Later rules override earlier ones.
    pub(super) ignore: Vec<String>,
    /// Those of `ignore` that the options do not have.
    pub(super) inherited_rules: Vec<String>,
    pub(super) skips_caches: bool,
    pub(super) max_file_bytes: u64,
    pub(super) is_one_file_system: bool,
    pub(super) skips_unreadable_files: bool,
    pub(super) skips_unreadable_directories: bool,
    pub(super) skips_special_files: bool,
    pub(super) parallel_reads: Option<usize>,
    /// `None` is the repository's.
    pub(super) splitter: Option<Splitter>,
    /// kopia reads a large file in parts of this size, each of which ends a chunk.
    pub(super) part_bytes: u64,
    /// The IDs of the compressors for listings and for files.
    pub(super) metadata_compression: u32,
    compression: u32,
    compressed_sizes: RangeInclusive<u64>,
    never_compressed: BTreeSet<String>,
}

impl Policy {
    /// # Errors
    /// If the options name an unknown compressor.
    pub(super) fn of(
        policies: &Policies,
        options: &BackupOptions,
        is_device: bool,
    ) -> Result<Self, EngineError> {
        let BackupOptions {
            ignore,
            ignore_cache_dirs,
            ignore_file_errors,
            ignore_dir_errors,
            ignore_unknown_types,
            compressor,
            never_compress,
            // The safeguards against stale contents change it later.
            force_hash_percent: _,
            parallel_reads,
            first_reading: _,
        } = options;
        let Policies {
            own, above, general, ..
        } = policies;
        let effective = Chain::new(own.iter().chain(above).chain(general));
        let inherited = Chain::new(effective.0.iter().copied().skip(own.len()));
        let positive = |setting| effective.first::<u64>(setting).filter(|number| *number > 0);

        // kopia has sorted the list, but a negation only works after the rule that it negates. Backing up too much is safer,
        // unless the options leave the exclusions to kopia's policy.
        let requested = ignore.clone().unwrap_or_default();
        let mut inherited_rules: Vec<String> = Chain::new(general).first("/files/ignore").unwrap_or_default();
        if !requested.is_empty() && inherited_rules.iter().any(|rule| rule.starts_with('!')) {
            inherited_rules.clear();
        }
        let ignore = [&inherited_rules[..], &requested].concat();
        inherited_rules.retain(|rule| !requested.contains(rule));

        let mut never_compressed =
            inherited.extensions("/compression/neverCompress", "/compression/noParentNeverCompress");
        never_compressed.extend(never_compress.iter().cloned());
        let always = effective.extensions("/compression/onlyCompress", "/compression/noParentOnlyCompress");
        let compression = match compressor {
            Some(name) => compressor_id(name).ok_or_else(|| unknown_compressor(name))?,
            None => inherited
                .first("/compression/compressorName")
                .and_then(compressor_id)
                .unwrap_or(0),
        };
        let metadata_compressor = effective.first("/metadataCompression/compressorName");
        let part_bytes = effective
            .first::<i64>("/upload/parallelUploadAboveSize")
            .unwrap_or(2 << 30);

        Ok(Self {
            ignore,
            inherited_rules,
            skips_caches: *ignore_cache_dirs == Some(true),
            max_file_bytes: positive("/files/maxFileSize").unwrap_or(u64::MAX),
            is_one_file_system: effective.first("/files/oneFileSystem") == Some(true),
            skips_unreadable_files: *ignore_file_errors,
            skips_unreadable_directories: *ignore_dir_errors,
            skips_special_files: ignore_unknown_types
                .or(inherited.first("/errorHandling/ignoreUnknownTypes"))
                != Some(false),
            parallel_reads: (parallel_reads.filter(|count| *count > 0).map(u64::from))
                .or(positive("/upload/maxParallelFileReads"))
                .map(|count| count as usize),
            // The data of a disk never shifts.
            splitter: if is_device {
                Some(Splitter::fixed(block::CHUNK))
            } else {
                effective.first("/splitter/algorithm").and_then(Splitter::named)
            },
            part_bytes: if is_device || part_bytes <= 0 {
                u64::MAX
            } else {
                part_bytes as u64
            },
            metadata_compression: compressor_id(metadata_compressor.unwrap_or("zstd-fastest")).unwrap_or(0),
            compression,
            compressed_sizes: positive("/compression/minSize").unwrap_or(0)
                ..=positive("/compression/maxSize").unwrap_or(u64::MAX),
            never_compressed: &never_compressed - &always,
        })
    }

    /// The ID of the compressor for a file.
    pub(super) fn compression_of(&self, name: &OsStr, size: u64) -> u32 {
        let name = name.to_string_lossy();
        let extension = name.rfind('.').map_or("", |dot| &name[dot..]);
        if self.compressed_sizes.contains(&size) && !self.never_compressed.contains(extension) {
            self.compression
        } else {
            0
        }
    }

    /// The IDs of the compressors that the backup may need.
    pub(super) fn compressions(&self) -> [u32; 2] {
        [self.compression, self.metadata_compression]
    }
}

fn compressor_id(name: &str) -> Option<u32> {
    COMPRESSORS
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, id)| *id)
}

fn unknown_compressor(name: &str) -> EngineError {
    let known = COMPRESSORS.map(|(name, _)| name).join(", ");
    let advice = format!("Set spec.compression.compressor in the SnapshotPolicy to one of {known}");
    EngineError::explained(
        ErrorClass::Failed,
        "the backup failed",
        format!("kopia has no compressor {name:?}"),
        &advice,
    )
}

#[cfg(test)]
mod tests;
