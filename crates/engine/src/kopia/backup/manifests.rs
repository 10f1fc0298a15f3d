//! Builds the manifests that a backup commits, as `kopia snapshot create` would (kopia's `snapshot` package).

use crate::kopia::entry::Entry;
use crate::kopia::output::TAG_LABEL;
use crate::kopia::{metadata, policy};
use crate::{BackupRequest, SourceId, TAG_CLUSTER, TAG_SNAPSHOT};
use holdfast_kopia_format::{NewManifest, ObjectId};
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// How many files a backup has read, and how many it took from its parent.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FileCounts {
    pub(super) read: u64,
    pub(super) reused: u64,
}

pub(super) struct Manifests {
    source: SourceId,
    /// The name of a root that tells maintenance which cluster wrote it.
    root_name: String,
    started: Timestamp,
    pub(super) now: fn() -> Timestamp,
    /// The policy of a new source, until it is committed.
    policy: Mutex<Option<NewManifest>>,
}

impl Manifests {
    /// Starts the backup's clock.
    pub(super) fn new(request: &BackupRequest, needs_policy: bool, now: fn() -> Timestamp) -> Self {
        let directory = holdfast_protocol::source_dir(&request.cluster);
        let policy = needs_policy.then(|| NewManifest {
            labels: labels(&request.source, [("type", "policy"), ("policyType", "path")]),
            data: policy::keep_all(),
        });

        Self {
            source: request.source.clone(),
            root_name: Path::new(&directory)
                .file_name()
                .unwrap_or_default()
                .display()
                .to_string(),
            started: now(),
            now,
            policy: Mutex::new(policy),
        }
    }

    /// What a commit of these `snapshots` has to store. Without the policy, another client would expire the source's backups.
    pub(super) fn with_policy(&self, snapshots: impl IntoIterator<Item = NewManifest>) -> Vec<NewManifest> {
        self.policy.lock().take().into_iter().chain(snapshots).collect()
    }

    pub(super) fn checkpoint(&self, object: ObjectId, bytes: u64) -> NewManifest {
        let root = Entry::single_file(self.root_name.clone(), object, bytes, self.started);
        let mut manifest = self.snapshot(&self.source, self.started, &root, FileCounts::default(), []);
        manifest.data["incomplete"] = "checkpoint".into();
        manifest
    }

    /// The snapshot that keeps the backup's [`metadata`].
    pub(super) fn metadata(&self, object: ObjectId, bytes: u64) -> NewManifest {
        let (now, owner) = ((self.now)(), self.source.digest());
        let root = Entry::single_file(self.root_name.clone(), object, bytes, now);
        let source = metadata::source_of(&self.source);

        let tags = [(metadata::TAG_OWNER, &*owner)];
        let mut manifest = self.snapshot(&source, now, &root, FileCounts::default(), tags);
        manifest.data["pins"] = json!([format!("{}:{owner}", metadata::TAG_OWNER)]);
        manifest
    }

    pub(super) fn backup(&self, request: &BackupRequest, mut root: Entry, files: FileCounts) -> NewManifest {
        root.name.clone_from(&self.root_name);
        let own = [
            (TAG_CLUSTER, &*request.cluster),
            (TAG_SNAPSHOT, &*request.snapshot_uid),
        ];
        let tags = request
            .tags
            .iter()
            .map(|(key, value)| (&**key, &**value))
            .chain(own);

        let mut manifest = self.snapshot(&self.source, self.started, &root, files, tags);
        manifest.data["description"] = request.description.clone().unwrap_or_default().into();
        manifest
    }

    fn snapshot<'a>(
        &self,
        source: &SourceId,
        started: Timestamp,
        root: &Entry,
        files: FileCounts,
        tags: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> NewManifest {
        let tags: BTreeMap<_, _> = tags
            .into_iter()
            .map(|(key, value)| (format!("{TAG_LABEL}{key}"), value.to_owned()))
            .collect();
        let summary = root.summ.clone().unwrap_or_default();
        // kopia cannot read a larger count.
        let count = |count: u64| Value::from(count.min(i32::MAX as u64));

        let data = json!({
            "source": { "host": source.hostname, "userName": source.username, "path": source.path },
            "startTime": started,
            "endTime": (self.now)(),
            "stats": {
                "totalSize": summary.size,
                "fileCount": count(files.read),
                "cachedFiles": count(files.reused),
                "nonCachedFiles": count(files.read),
                "dirCount": count(summary.dirs),
                "ignoredErrorCount": count(summary.num_ignored_errors),
            },
            "rootEntry": root,
            "tags": tags,
        });
        let mut labels = labels(source, [("type", "snapshot")]);
        labels.extend(tags);
        NewManifest { labels, data }
    }
}

fn labels<const N: usize>(source: &SourceId, kind: [(&str, &str); N]) -> BTreeMap<String, String> {
    let identity = [
        ("username", &*source.username),
        ("hostname", &*source.hostname),
        ("path", &*source.path),
    ];
    let all = identity.into_iter().chain(kind);
    all.map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}
