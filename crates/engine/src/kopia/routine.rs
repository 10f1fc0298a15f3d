//! Lets a routine backup start only the kopia process that takes its snapshot (`docs/design/engines.md#routine-backups`).
//!
//! Holdfast's reader lists the source before and after the snapshot. It interprets no policy: each backup records what kopia
//! confirmed, and the next one reuses that while nothing has changed. In any other case, the reader gives no answer and the
//! caller asks kopia.

use super::output::{self, Manifests};
use super::parents::Parents;
use super::{Connection, checks, is_unambiguous, policy};
use crate::{BackupOptions, BackupRequest, EngineError, Listing, SnapshotInfo, SourceId};
use holdfast_kopia_format::{Labels, Manifest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// Tag with a backup's [`Confirmation`], as JSON.
const TAG_POLICY: &str = "holdfast-policy";
/// Every Job downloads the tags of all backups, so a source with longer rules asks kopia instead.
const MAX_TAG_BYTES: usize = 8 << 10;

/// After this time, kopia measures the added bytes instead.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_mins(30);

/// A source's effective kopia policy as `kopia policy show` reported it, and digests of the inputs that it is valid for.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Confirmation {
    /// The [`policies_digest`] from before `kopia policy show` ran. `None` if the reader could not read the policies.
    policies: Option<String>,
    /// A digest of the requested options, which the policy satisfied.
    options: String,
    pub(super) files: policy::Files,
    /// See [`policy::Current::inherited_rules`].
    inherited: Vec<String>,
}

impl Confirmation {
    /// The tag for a backup under this policy, if a later backup can rely on it.
    pub(super) fn tag(&self) -> Option<(String, String)> {
        self.policies.as_ref()?;
        let value = serde_json::to_string(self).ok()?;
        (value.len() <= MAX_TAG_BYTES).then(|| (TAG_POLICY.to_owned(), value))
    }
}

/// What the listing before a backup has learned about the policy of its source.
#[derive(Default)]
pub(super) struct KnownPolicy {
    /// The current [`policies_digest`]. `None` if the reader could not read the policies.
    policies: Option<String>,
    /// The previous backup's confirmation, if no policy has changed since that backup.
    confirmation: Option<Confirmation>,
    /// Whether the source is known to have no policy of its own.
    is_undefined: bool,
    /// The result of `kopia policy show`, if it ran after `policies` was computed.
    pub(super) current: Option<policy::Current>,
}

/// The manifests that concern one source.
struct SourceState {
    snapshots: Manifests,
    /// The [`policies_digest`] of the policies that may apply.
    policies: String,
    /// See [`policy::directories_with_rules`].
    directories_with_rules: Vec<String>,
    has_own_policy: bool,
}

impl SourceState {
    /// What kopia confirmed for the previous backup, if no policy has changed since.
    fn confirmation(&self, source: &SourceId) -> Option<Confirmation> {
        let previous = Parents::of(source, &self.snapshots).complete?;
        let recorded: Confirmation = serde_json::from_str(previous.tags.get(TAG_POLICY)?).ok()?;
        (recorded.policies.as_ref() == Some(&self.policies)).then_some(recorded)
    }
}

impl Connection {
    /// Like [`Self::read_source_state`], but `None` unless the backup shares kopia's cache with the reader.
    fn source_state(&self, source: &SourceId) -> Option<SourceState> {
        self.shares_cache.then(|| self.read_source_state(source))?
    }

    /// Reads the manifests without kopia. `None` unless every manifest is readable.
    fn read_source_state(&self, source: &SourceId) -> Option<SourceState> {
        // A central mover's security checks depend on the policy, and must not trust a tag.
        if self.settings.central || !is_unambiguous(source) {
            return None;
        }

        let is_wanted = |_: &str, labels: &Labels| match labels.kind.as_str() {
            "snapshot" => is_snapshot_of(source, labels),
            "policy" => may_apply_to(source, labels),
            _ => false,
        };
        let found = self.reload_directly()?.manifests(is_wanted).ok()?;
        // Every repository has a global policy. One that has lost its indexes looks empty, which only kopia may report.
        if found.is_empty() {
            return None;
        }
        let (snapshots, policies): (Vec<_>, Vec<_>) = found.into_iter().partition(Manifest::is_snapshot);

        let rows: Option<_> = snapshots.into_iter().map(Manifest::into_snapshot).collect();
        let snapshots = output::from_rows("cannot list backups", rows?, "").ok()?;

        let by_path = policies.iter().filter_map(|policy| {
            let path = policy.labels.as_ref()?.path.as_deref()?;
            Some((path, &policy.data["files"]))
        });
        let has_own_policy = by_path.clone().any(|(path, _)| path == source.path);
        let directories_with_rules = policy::directories_with_rules(source, by_path);

        snapshots.listing.unreadable.is_empty().then(|| SourceState {
            snapshots,
            directories_with_rules,
            has_own_policy,
            policies: policies_digest(policies),
        })
    }

    /// The snapshots of `source`. `None` if only kopia can list them.
    pub(super) fn snapshots_without_kopia(&self, source: &SourceId) -> Option<Manifests> {
        Some(self.read_source_state(source)?.snapshots)
    }

    /// What is known about the policy of `source` without kopia, and the source's snapshots.
    pub(super) fn recall_policy(&self, source: &SourceId) -> (Option<Manifests>, KnownPolicy) {
        let Some(state) = self.source_state(source) else {
            return (None, KnownPolicy::default());
        };

        let known = KnownPolicy {
            confirmation: state.confirmation(source),
            policies: Some(state.policies),
            is_undefined: !state.has_own_policy,
            current: None,
        };
        (Some(state.snapshots), known)
    }

    /// The file policy that a safety backup of `source` would have. Asks kopia unless the previous backup has recorded it.
    ///
    /// # Errors
    /// As for [`policy::read`].
    pub(super) fn files_of_safety_backup(&self, source: &SourceId) -> Result<policy::Files, EngineError> {
        let state = self.read_source_state(source);
        if let Some(recorded) = state.and_then(|state| state.confirmation(source)) {
            return Ok(recorded.files.of_safety_backup(recorded.inherited));
        }

        let mut files = policy::read(&self.session, source)?.files_of_safety_backup();
        files.directories_with_rules = self.directories_with_rules(source)?;
        Ok(files)
    }

    /// See [`policy::directories_with_rules`].
    fn directories_with_rules(&self, source: &SourceId) -> Result<Vec<String>, EngineError> {
        match self.read_source_state(source) {
            Some(state) => Ok(state.directories_with_rules),
            // A central mover rejects a source that has any policy below it.
            None if self.settings.central => Ok(Vec::new()),
            None => policy::list_directories_with_rules(&self.session, source),
        }
    }

    /// Makes sure that the source's policy has the request's options, and expires no snapshot.
    ///
    /// # Errors
    /// As for [`policy::apply`].
    pub(super) fn confirm_policy(
        &self,
        request: &BackupRequest,
        is_device: bool,
        known: KnownPolicy,
    ) -> Result<Confirmation, EngineError> {
        let options = options_digest(&request.options, is_device);
        if let Some(confirmation) = known.confirmation
            && confirmation.options == options
        {
            return Ok(confirmation);
        }

        let source = &request.source;
        let mut policies = known.policies;
        let mut read_again = || policies = self.source_state(source).map(|state| state.policies);
        if known.is_undefined && !is_device {
            policy::define(&self.session, source, &request.options)?;
            read_again();
        }

        let current = match known.current {
            Some(current) => current,
            None => policy::read(&self.session, source)?,
        };
        let apply = if is_device {
            policy::apply_to_device
        } else {
            policy::apply
        };

        let inherited = current.inherited_rules();
        let mut files = apply(&self.session, source, &request.options, current, &mut read_again)?;
        files.directories_with_rules = self.directories_with_rules(source)?;
        Ok(Confirmation {
            policies,
            options,
            files,
            inherited,
        })
    }

    /// Implements [`Self::read_back`] without kopia. Returns `None`, so that the caller asks kopia, in two cases:
    ///
    /// - Another snapshot of `source` was added or deleted after `before` was listed.
    /// - Files have changed, and the repository's index lacks data of the new or the previous snapshot.
    pub(super) fn read_back_directly(
        &self,
        source: &SourceId,
        before: &Listing,
        is_created: impl Fn(&SnapshotInfo) -> bool,
    ) -> Option<(SnapshotInfo, Listing)> {
        let earlier = before.snapshots.iter().filter(|other| other.source == *source);
        let earlier: BTreeSet<_> = earlier.map(|other| &other.id).collect();

        let after = self.source_state(source)?.snapshots.listing;
        let mut created = after.snapshots.iter().find(|found| is_created(found))?.clone();
        let others = after.snapshots.iter().filter(|other| other.id != created.id);
        if others.map(|other| &other.id).collect::<BTreeSet<_>>() != earlier {
            return None;
        }

        let added = if checks::is_unchanged(&created, &after) {
            checks::added_metadata(&created, &after)
        } else {
            let previous = checks::previous(&created, &after);
            crate::check::added_bytes(&self.open_reader().ok()?, previous, &created, MEASUREMENT_TIMEOUT)?
        };
        created.sizes.as_mut()?.bytes_new = Some(added);
        Some((created, after))
    }
}

fn is_snapshot_of(source: &SourceId, labels: &Labels) -> bool {
    labels.hostname.as_ref() == Some(&source.hostname)
        && labels.username.as_ref() == Some(&source.username)
        && labels.path.as_ref() == Some(&source.path)
}

/// Whether a policy is global, or for the source's host, its user, or a path above or below it. A few others also match,
/// which costs only a slower backup after they change.
fn may_apply_to(source: &SourceId, policy: &Labels) -> bool {
    let allows = |label: &Option<String>, value| label.as_ref().is_none_or(|label| label == value);

    // kopia accepts both separators on every platform.
    let normalize = |path: &str| path.replace('\\', "/").trim_end_matches('/').to_owned();
    let own_path = normalize(&source.path);
    let path = normalize(policy.path.as_deref().unwrap_or_default());

    allows(&policy.hostname, &source.hostname)
        && allows(&policy.username, &source.username)
        && (own_path.starts_with(&path) || path.starts_with(&own_path))
}

/// A digest of the policies' contents, except their schedules. It does not use their IDs, because each
/// `snapshot create --override-source` turns off the schedule of the source's policy, which gives that policy a new ID.
fn policies_digest(mut policies: Vec<Manifest>) -> String {
    // The newest of two policies for the same target wins.
    policies.sort_by_key(|policy| (policy.labels.clone(), policy.modified));

    let mut contents = Vec::new();
    for Manifest { labels, mut data, .. } in policies {
        if let Some(fields) = data.as_object_mut() {
            fields.retain(|name, _| name != "scheduling");
        }
        contents.push(json!([labels, data]));
    }
    digest(&contents.into())
}

fn options_digest(options: &BackupOptions, is_device: bool) -> String {
    // These two are arguments of `snapshot create`, and no part of the policy.
    let options = BackupOptions {
        force_hash_percent: None,
        parallel_reads: None,
        ..options.clone()
    };
    // Another release may have other rules, or a kopia with other defaults.
    digest(&json!([
        options,
        is_device,
        policy::NO_IGNORE_FILE,
        env!("CARGO_PKG_VERSION")
    ]))
}

fn digest(value: &Value) -> String {
    crate::fingerprint(&[value.to_string().into_bytes()])
}
