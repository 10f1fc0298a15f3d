//! Learns which user deleted or approved something (`docs/design/deletion.md#who-deleted`).
//!
//! Kubernetes tells only admission who sent a request, and admission cannot know whether the request will succeed. The
//! [`webhook`] therefore proposes a candidate, which counts once the watch shows its change. [`probe`] keeps the webhook
//! from slowing deletions. The records here are short-lived: the deletion controller copies them into the objects.

pub mod probe;
pub mod webhook;

use holdfast_api::audit::{DeletedKind, WhyUnknown};
use holdfast_api::names;
use jiff::{SignedDuration, Timestamp};
use kube::core::ObjectMeta;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash, RandomState};

/// Stands for a user in the log and in `approvedBy`.
pub const UNKNOWN: &str = "unknown";
/// Annotations that request something by being present.
const FLAGS: [&str; 2] = [names::UNDELETE, names::DELETE_NOW];
/// Annotations of which each value is a new approval.
const APPROVALS: [&str; 5] = [
    names::ALLOW_MASS_DELETION,
    names::ALLOW_INCOMPLETE_JOURNAL,
    names::ALLOW_IDENTITY_CHANGE,
    names::ALLOW_DESTINATION_DELETION,
    names::ALLOW_SKIPPED_BACKUPS,
];
/// How long a request can remain in admission and in the watch. The API server ends it after a minute.
pub const CANDIDATE_LIFETIME: SignedDuration = SignedDuration::from_mins(1);
/// The newest records that are always kept. At most twice as many exist.
const CAPACITY: usize = 16_384;
const MAX_USER_CHARS: usize = 256;
/// The longest that a slow webhook postpones a quiet window. One that stays slow must not stop all deletions.
pub const MAX_DELAY: SignedDuration = SignedDuration::from_mins(5);

/// What a request does to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Change<'a> {
    Delete,
    /// Sets an annotation, to this value if it is an approval.
    Annotate(&'a str, Option<&'a str>),
}

impl<'a> Change<'a> {
    /// The requests that an object's annotations show.
    pub fn annotations(metadata: &'a ObjectMeta) -> impl Iterator<Item = Self> {
        metadata.annotations.iter().flatten().filter_map(|(key, value)| {
            let value = APPROVALS.contains(&key.as_str()).then_some(value.as_str());
            (value.is_some() || FLAGS.contains(&key.as_str())).then_some(Self::Annotate(key, value))
        })
    }
}

struct Record {
    /// `None` if the candidates disagree.
    user: Option<String>,
    at: Timestamp,
    is_confirmed: bool,
}

/// Records by the hash of their subject, whose size a tenant chooses. A full `young` replaces `old`.
#[derive(Default)]
struct Records {
    young: HashMap<u64, Record>,
    old: HashMap<u64, Record>,
    hasher: RandomState,
}

impl Records {
    fn get(&mut self, subject: impl Hash) -> Option<&mut Record> {
        let key = self.hasher.hash_one(subject);
        self.young.get_mut(&key).or_else(|| self.old.get_mut(&key))
    }

    fn insert(&mut self, subject: impl Hash, record: Record) {
        if self.young.len() >= CAPACITY {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(self.hasher.hash_one(subject), record);
    }
}

/// What a Snapshot knows of an owner: the UID of a schedule, `NAMESPACE/NAME` of a policy, and the name of a namespace.
#[must_use]
pub fn owner_id(kind: DeletedKind, metadata: &ObjectMeta) -> String {
    let [uid, namespace, name] =
        [&metadata.uid, &metadata.namespace, &metadata.name].map(|text| text.clone().unwrap_or_default());
    match kind {
        DeletedKind::SnapshotSchedule | DeletedKind::Snapshot => uid,
        DeletedKind::SnapshotPolicy => format!("{namespace}/{name}"),
        DeletedKind::Namespace => name,
    }
}

/// The recent requests.
#[derive(Default)]
pub struct Audit {
    records: Mutex<Records>,
    slow_until: Mutex<Option<Timestamp>>,
    /// When the webhook last saw a request to delete something.
    last_deletion: Mutex<Option<Timestamp>>,
    /// Since when the webhook has been receiving requests. `None` during a gap.
    recording_since: Mutex<Option<Timestamp>>,
}

impl Audit {
    /// Notes that `user` has asked for a change to the object with this UID.
    pub fn propose(&self, uid: &str, change: Change<'_>, user: &str, now: Timestamp) {
        let user = Some(format!("{user:.MAX_USER_CHARS$}"));
        if change == Change::Delete {
            *self.last_deletion.lock() = Some(now);
        }
        let mut records = self.records.lock();
        match records.get((uid, change)) {
            Some(other) if now.duration_since(other.at) < CANDIDATE_LIFETIME => {
                other.user.take_if(|other| Some(&*other) != user.as_ref());
                other.at = now;
            }
            Some(_) | None => {
                let (at, is_confirmed) = (now, false);
                records.insert(
                    (uid, change),
                    Record {
                        user,
                        at,
                        is_confirmed,
                    },
                );
            }
        }
    }

    /// Confirms the candidates for the changes that a watched object shows. Returns each new one with its user.
    pub fn confirm<'a>(
        &self,
        metadata: &'a ObjectMeta,
        is_deleted: bool,
        now: Timestamp,
    ) -> Vec<(Change<'a>, Option<String>)> {
        let uid = metadata.uid.as_deref().unwrap_or_default();
        let changes = Change::annotations(metadata).chain(is_deleted.then_some(Change::Delete));
        let confirmed = changes.filter_map(|change| {
            let mut records = self.records.lock();
            let record = records.get((uid, change))?;
            if record.is_confirmed || now.duration_since(record.at) >= CANDIDATE_LIFETIME {
                return None;
            }
            record.is_confirmed = true;
            Some((change, record.user.clone()))
        });
        confirmed.collect()
    }

    /// The user who made a change that the watch has shown.
    #[must_use]
    pub fn user(&self, uid: &str, change: Change<'_>) -> Option<String> {
        let mut records = self.records.lock();
        let record = records.get((uid, change)).filter(|record| record.is_confirmed)?;
        record.user.clone()
    }

    fn was_seen(&self, subject: impl Hash) -> bool {
        self.records
            .lock()
            .get(subject)
            .is_some_and(|record| record.is_confirmed)
    }

    /// Why nobody is known for a deletion at `time`. `id` is the object's [`owner_id`].
    #[must_use]
    pub fn why_unknown(&self, kind: DeletedKind, id: &str, time: Timestamp) -> WhyUnknown {
        if self.was_seen((kind, id)) || self.was_seen((id, Change::Delete)) {
            WhyUnknown::SeveralUsers
        } else if self.recording_since.lock().is_none_or(|since| time <= since) {
            WhyUnknown::AuditGap
        } else {
            WhyUnknown::RequestNotSeen
        }
    }

    /// Remembers when an owner of Snapshots was deleted, and by whom. Even an unknown user replaces that of an earlier
    /// object with the same [`owner_id`].
    pub fn owner_deleted(&self, kind: DeletedKind, metadata: &ObjectMeta, now: Timestamp) {
        let uid = metadata.uid.as_deref().unwrap_or_default();
        let record = Record {
            user: self.user(uid, Change::Delete),
            at: metadata.deletion_timestamp.as_ref().map_or(now, |time| time.0),
            is_confirmed: self.was_seen((uid, Change::Delete)),
        };
        self.records
            .lock()
            .insert((kind, owner_id(kind, metadata)), record);
    }

    /// The user and the time that [`Self::owner_deleted`] has noted.
    #[must_use]
    pub fn owner(&self, kind: DeletedKind, id: &str) -> Option<(Option<String>, Timestamp)> {
        let mut records = self.records.lock();
        records
            .get((kind, id))
            .map(|record| (record.user.clone(), record.at))
    }

    /// Ends a gap that [`Self::was_slow`] began.
    pub fn resume(&self, now: Timestamp) {
        *self.recording_since.lock() = Some(now);
    }

    /// Starts the quiet windows again at the latest deletion, because slow requests spread a wave over more time.
    pub fn requests_are_slow(&self) {
        if let Some(time) = *self.last_deletion.lock() {
            self.postpone(time);
        }
    }

    /// Starts the quiet windows again at `time`.
    pub fn postpone(&self, time: Timestamp) {
        let mut slow_until = self.slow_until.lock();
        *slow_until = (*slow_until).max(Some(time));
    }

    /// Records that the webhook may have delayed or missed requests until `now`, and forgets the unconfirmed requests.
    /// Otherwise a change that the webhook missed could be attributed to a user whose own request was rejected.
    pub fn was_slow(&self, now: Timestamp) {
        self.postpone(now);
        *self.recording_since.lock() = None;
        let Records { young, old, .. } = &mut *self.records.lock();
        for records in [young, old] {
            // A record without a user can blame nobody.
            records.retain(|_, record| record.is_confirmed || record.user.is_none());
        }
    }

    /// Quiet windows start again at this time, because the webhook may have been holding back the rest of a wave.
    #[must_use]
    pub fn slow_until(&self) -> Timestamp {
        self.slow_until.lock().unwrap_or(Timestamp::MIN)
    }
}

#[cfg(test)]
mod tests;
