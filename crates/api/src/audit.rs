//! The record of who deleted a Snapshot, and the sentences that report it (`docs/design/deletion.md#who-deleted`).

use holdfast_core::text::{escape, some_of};
use holdfast_core::units::count;
use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The most users in a summary, and the most objects for each.
const MAX_USERS: usize = 5;
const MAX_OBJECTS: usize = 3;
/// Deletions within this time are reported with the time of the first.
const ONE_OCCASION: SignedDuration = SignedDuration::from_mins(5);

/// The request that deleted a Snapshot. It is only informative: no decision depends on it.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeletedBy {
    /// Name of the user. Unset if it is unknown.
    pub user: Option<String>,
    /// Why the user is unknown.
    pub why_unknown: Option<WhyUnknown>,
    /// Kind of the object that the user deleted.
    pub kind: DeletedKind,
    /// Name of that object.
    pub name: String,
    /// Time of the deletion.
    pub time: Timestamp,
}

/// Why the user is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs)]
pub enum WhyUnknown {
    AuditDisabled,
    AuditGap,
    SeveralUsers,
    #[serde(other)]
    RequestNotSeen,
}

impl WhyUnknown {
    /// Continues a sentence that reports the deletion.
    fn clause(self) -> &'static str {
        match self {
            Self::AuditDisabled => ", while the Helm value deletions.audit was false",
            Self::AuditGap => ", while Holdfast's audit webhook received no requests",
            Self::SeveralUsers => ", when several users asked for that within a minute",
            Self::RequestNotSeen => {
                ", with a request that Holdfast did not see, such as the garbage collector's"
            }
        }
    }
}

/// The Snapshot itself, or the object with which it was deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs)]
pub enum DeletedKind {
    SnapshotSchedule,
    SnapshotPolicy,
    Namespace,
    #[serde(other)]
    Snapshot,
}

impl std::fmt::Display for DeletedBy {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&sentence(self, &[(None, self)], Counts::Shown))
    }
}

impl DeletedBy {
    /// The deleted object, such as `schedule hourly`, unless it is the Snapshot itself. `prefix` precedes the name of a
    /// namespaced object.
    #[must_use]
    pub fn owner(&self, prefix: &str) -> Option<String> {
        let name = escape(&self.name);
        match self.kind {
            DeletedKind::SnapshotSchedule => Some(format!("schedule {prefix}{name}")),
            DeletedKind::SnapshotPolicy => Some(format!("policy {prefix}{name}")),
            DeletedKind::Namespace => Some(format!("namespace {name}")),
            DeletedKind::Snapshot => None,
        }
    }

    /// For a deletion that would destroy data, the sentence that names the setting behind it. A policy lets go of its
    /// finalizer as soon as its Snapshots are terminating, so its settings are unknown.
    #[must_use]
    pub fn setting(&self) -> Option<&'static str> {
        match self.kind {
            DeletedKind::SnapshotSchedule => Some("The schedule has `onScheduleDelete: Delete`."),
            DeletedKind::Namespace => Some("The repository has `onNamespaceDelete: Delete`."),
            DeletedKind::SnapshotPolicy | DeletedKind::Snapshot => None,
        }
    }
}

/// Whether a summary says how many Snapshots a user deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Counts {
    /// The deletions are complete.
    Shown,
    /// The deletions may be a sample.
    Omitted,
}

/// One sentence for each user, such as `alice deleted schedule hourly at 2026-01-02 10:02Z.` The user with the most
/// deletions is first. A deletion that comes with a namespace is reported with it.
pub fn summarize<'a>(
    deletions: impl IntoIterator<Item = (Option<&'a str>, &'a DeletedBy)>,
    counts: Counts,
) -> String {
    let mut by_user = BTreeMap::<_, Vec<_>>::new();
    for deletion @ (_, by) in deletions {
        by_user
            .entry((&by.user, by.why_unknown))
            .or_default()
            .push(deletion);
    }
    let mut users: Vec<_> = by_user.into_iter().collect();
    users.sort_by_key(|(_, deletions)| Reverse(deletions.len()));

    let named = users.iter().take(MAX_USERS);
    let mut sentences: Vec<_> = named.map(|(_, all)| sentence(all[0].1, all, counts)).collect();
    if users.len() > MAX_USERS {
        let others = count(users.len() - MAX_USERS, "other user");
        sentences.push(format!("{others} deleted the rest."));
    }
    sentences.join(" ")
}

/// `any` is one of the `deletions`, which have the same user.
fn sentence(any: &DeletedBy, deletions: &[(Option<&str>, &DeletedBy)], counts: Counts) -> String {
    let mut objects = BTreeSet::new();
    let mut snapshots = BTreeMap::<_, usize>::new();
    for (namespace, by) in deletions {
        match by.owner(&namespace.map(|name| format!("{name}/")).unwrap_or_default()) {
            Some(owner) => _ = objects.insert(owner),
            None => *snapshots.entry(namespace).or_default() += 1,
        }
    }
    objects.extend(snapshots.into_iter().map(|(namespace, number)| {
        let place = namespace.map(|name| format!(" in namespace {name}"));
        let snapshots = match counts {
            Counts::Shown => count(number, "Snapshot"),
            Counts::Omitted => "Snapshots".to_owned(),
        };
        snapshots + &place.unwrap_or_default()
    }));

    let times = || deletions.iter().map(|(_, by)| by.time);
    let [first, last] = [times().min(), times().max()].map(Option::unwrap_or_default);
    let minute = |time: Timestamp| time.strftime("%Y-%m-%d %H:%MZ");
    let when = if last.duration_since(first) < ONE_OCCASION {
        format!("at {}", minute(first))
    } else {
        format!("between {} and {}", minute(first), minute(last))
    };

    let user = any
        .user
        .as_deref()
        .map_or_else(|| "An unknown user".to_owned(), escape);
    let why = any.why_unknown.map_or("", WhyUnknown::clause);
    let objects: Vec<_> = objects.into_iter().collect();
    format!("{user} deleted {} {when}{why}.", some_of(&objects, MAX_OBJECTS))
}

#[cfg(test)]
mod tests {
    use super::DeletedKind::{Namespace, Snapshot, SnapshotSchedule};
    use super::*;

    fn by(user: &str, kind: DeletedKind, name: &str, minute: i64) -> DeletedBy {
        DeletedBy {
            user: (!user.is_empty()).then(|| user.to_owned()),
            why_unknown: None,
            kind,
            name: name.to_owned(),
            time: Timestamp::from_second(minute * 60).unwrap(),
        }
    }

    #[test]
    fn wave_has_one_sentence_for_each_user() {
        let mut all = vec![by("", Snapshot, "a", 0), by("bob\n", Namespace, "shop", 1)];
        all.extend(["b", "c"].map(|name| by("alice", Snapshot, name, 2)));
        all.extend((0..700).map(|n| by("kro", SnapshotSchedule, &format!("s{}", n % 50), n / 70)));

        assert_eq!(
            summarize(all.iter().map(|by| (Some("shop"), by)), Counts::Shown),
            "kro deleted schedule shop/s0, schedule shop/s1, schedule shop/s10 and 47 more between 1970-01-01 00:00Z \
             and 1970-01-01 00:09Z. alice deleted 2 Snapshots in namespace shop at 1970-01-01 00:02Z. An unknown user \
             deleted 1 Snapshot in namespace shop at 1970-01-01 00:00Z. bob\\n deleted namespace shop at 1970-01-01 00:01Z."
        );
    }

    #[test]
    fn summary_names_at_most_five_users() {
        let all: Vec<_> = (0..100).map(|n| by(&format!("u{n}"), Snapshot, "a", 0)).collect();
        let text = summarize(all.iter().map(|by| (None, by)), Counts::Shown);
        assert_eq!(text.matches("deleted 1 Snapshot at").count(), 5, "{text}");
        assert!(text.ends_with(" 95 other users deleted the rest."), "{text}");
    }
}
