//! The decisions that the operator leaves to a user (`docs/design.md#approvals`).
//!
//! A user approves by setting an annotation to the value that the object's status asks for. The value identifies what
//! is approved, so that an annotation that stays in a manifest approves nothing later.

use crate::conditions::{self, Reason};
use crate::reference::is_name;
use crate::replication::ReplicationRun;
use crate::{Restore, names};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt as _;
use kube::core::ObjectMeta;

/// What a user approves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Approval {
    /// Deleting the held Snapshots of a repository. The value is the time of the last deletion to approve.
    MassDeletion,
    /// Adopting backups although a repository's journal has a gap. The value is the time of the gap.
    IncompleteJournal,
    /// Changing the identity of a policy that has backups. Each new value approves one change.
    IdentityChange,
    /// Removing backups that the source lost from a replication's destination. The value is a hash of them.
    DestinationDeletion,
    /// Letting a Restore proceed with older data or with none, or write to the directory of another PVC. The value is the
    /// Restore's `status.approvalToken`.
    SkippedBackups,
}

impl Approval {
    /// The approval that a condition asks for, except that of held deletions and that of a Restore.
    fn requested_by(condition: &Condition) -> Option<Self> {
        let Condition {
            type_,
            status,
            reason,
            ..
        } = condition;

        if *type_ == conditions::JOURNAL_INCOMPLETE && status == "True" {
            Some(Self::IncompleteJournal)
        } else if *type_ == conditions::IDENTITY_CHANGE_HELD && status == "True" {
            Some(Self::IdentityChange)
        } else if *reason == Reason::SourceSnapshotsMissing {
            Some(Self::DestinationDeletion)
        } else {
            None
        }
    }

    /// The annotation that grants the approval.
    #[must_use]
    pub const fn annotation(self) -> &'static str {
        match self {
            Self::MassDeletion => names::ALLOW_MASS_DELETION,
            Self::IncompleteJournal => names::ALLOW_INCOMPLETE_JOURNAL,
            Self::IdentityChange => names::ALLOW_IDENTITY_CHANGE,
            Self::DestinationDeletion => names::ALLOW_DESTINATION_DELETION,
            Self::SkippedBackups => names::ALLOW_SKIPPED_BACKUPS,
        }
    }

    /// What happens after the approval, as a clause that follows "Approving".
    #[must_use]
    pub const fn effect(self) -> &'static str {
        match self {
            Self::MassDeletion => {
                "permanently deletes the data of the held Snapshots, and lets the held backups in the recycle bin expire"
            }
            Self::IncompleteJournal => {
                "lets policies adopt and prune backups that may have been retained on purpose"
            }
            Self::IdentityChange => {
                "changes the identity, and lets the policy's retention prune any backup that already has the new identity"
            }
            Self::DestinationDeletion => "permanently removes those backups from the destination",
            Self::SkippedBackups => "lets the Restore proceed as its message says",
        }
    }

    /// The value that a user has set on the object, unless it is empty.
    #[must_use]
    pub fn value(self, metadata: &ObjectMeta) -> Option<&str> {
        let value = metadata.annotations.as_ref()?.get(self.annotation())?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }

    /// The kubectl command that grants the approval, for a condition's message. `object` is `kind/name`. A mover can
    /// choose `value`, so a placeholder replaces any value other than [`NOW`] that a shell would interpret.
    #[must_use]
    pub fn command(self, namespace: Option<&str>, object: &str, value: &str) -> String {
        let is_plain = value
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-+.:".contains(c));
        let value = if is_plain || value == NOW { value } else { "VALUE" };

        let scope = namespace.map(|name| format!("-n {name} ")).unwrap_or_default();
        format!(
            "kubectl {scope}annotate {object} {}=\"{value}\" --overwrite --field-manager={}",
            self.annotation(),
            names::CLI_FIELD_MANAGER
        )
    }
}

/// A shell expression for the current time: an annotation value that differs on every use.
pub const NOW: &str = "$(date -u +%FT%TZ)";

/// An approval that an object waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// What a user would approve.
    pub approval: Approval,
    /// The annotation value that grants it.
    pub value: String,
    /// The message of the condition that asks for it.
    pub message: String,
}

impl Pending {
    /// Returns the approval that an object with these conditions waits for. `last_run` is that of a
    /// RepositoryReplication. Held deletions are not included, because a user reviews them together with the
    /// Snapshots that they affect.
    #[must_use]
    pub fn of(list: &[Condition], last_run: Option<&ReplicationRun>, now: Timestamp) -> Option<Self> {
        list.iter().find_map(|condition| {
            let approval = Approval::requested_by(condition)?;
            let value = match approval {
                Approval::IncompleteJournal => time_value(condition.last_transition_time.0),
                Approval::IdentityChange => time_value(now),
                Approval::DestinationDeletion => last_run?.approval_token.clone()?,
                Approval::MassDeletion | Approval::SkippedBackups => return None,
            };

            Some(Self {
                approval,
                value,
                message: condition.message.clone(),
            })
        })
    }

    /// Returns the approval that a Restore waits for.
    #[must_use]
    pub fn of_restore(restore: &Restore) -> Option<Self> {
        let status = restore.status.as_ref()?;
        Some(Self {
            approval: Approval::SkippedBackups,
            value: status.approval_token.clone()?,
            message: conditions::get(&status.conditions, conditions::READY)?
                .message
                .clone(),
        })
    }
}

/// Instead of skipping a backup, a user can choose it. The annotation of [`Approval::SkippedBackups`] then has the value
/// `snapshot:NAME:UID`, in which the UID limits the choice to one PVC (`docs/design/history.md#restores-from-manifests`).
impl Restore {
    /// The name of the Snapshot that a user has chosen for the current PVC. The Snapshot need not exist.
    #[must_use]
    pub fn chosen_snapshot(&self) -> Option<&str> {
        let value = Approval::SkippedBackups.value(&self.metadata)?;
        let (name, uid) = value.strip_prefix("snapshot:")?.split_once(':')?;
        (Some(uid) == self.choice_uid() && is_name(name)).then_some(name)
    }

    /// The kubectl command that chooses the Snapshot with this name for the current PVC.
    #[must_use]
    pub fn choice_command(&self, snapshot: &str) -> String {
        let value = format!("snapshot:{snapshot}:{}", self.choice_uid().unwrap_or_default());
        let object = format!("kopiarestore/{}", self.name_any());
        Approval::SkippedBackups.command(self.metadata.namespace.as_deref(), &object, &value)
    }

    /// The UID of the PVC that a volume populator is filling. Any other Restore has only one PVC, and uses its own UID.
    fn choice_uid(&self) -> Option<&str> {
        if self.spec.target.populator.is_none() {
            return self.metadata.uid.as_deref();
        }
        let target = self.status.as_ref()?.target.as_ref()?;
        target.pvc_ref.as_ref()?.uid.as_deref()
    }
}

/// Formats a time as an annotation value: RFC 3339 in UTC, with whole seconds.
pub use holdfast_core::deletion::ack::render as time_value;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const SINCE: &str = "2026-01-02T03:04:05Z";

    fn pending(kind: &str, status: &str, reason: Reason) -> Option<(Approval, String)> {
        let condition = json!({ "type": kind, "status": status, "reason": reason.as_str(), "message": "", "lastTransitionTime": SINCE });
        let last_run = ReplicationRun {
            approval_token: Some("abc".to_owned()),
            ..ReplicationRun::default()
        };
        let list = [serde_json::from_value(condition).unwrap()];
        Pending::of(&list, Some(&last_run), Timestamp::UNIX_EPOCH)
            .map(|pending| (pending.approval, pending.value))
    }

    #[test]
    fn value_to_approve_comes_from_status_fields_and_not_from_the_message() {
        for (kind, status, reason, approval, value) in [
            (
                "JournalIncomplete",
                "True",
                Reason::JournalIncomplete,
                Approval::IncompleteJournal,
                SINCE,
            ),
            (
                "IdentityChangeHeld",
                "True",
                Reason::IdentityChangeHeld,
                Approval::IdentityChange,
                "1970-01-01T00:00:00Z",
            ),
            (
                "Ready",
                "False",
                Reason::SourceSnapshotsMissing,
                Approval::DestinationDeletion,
                "abc",
            ),
        ] {
            assert_eq!(pending(kind, status, reason), Some((approval, value.to_owned())));
        }
    }

    #[test]
    fn resolved_conditions_need_no_approval() {
        assert_eq!(pending("JournalIncomplete", "False", Reason::Acknowledged), None);
        assert_eq!(Pending::of(&[], None, Timestamp::UNIX_EPOCH), None);
    }

    #[test]
    fn forged_value_is_not_part_of_the_command() {
        for (value, is_shown) in [
            ("2026-01-02T03:04:05.6Z", true),
            (NOW, true),
            ("$(id)", false),
            ("\";id;\"", false),
        ] {
            let command =
                Approval::DestinationDeletion.command(Some("shop"), "repositoryreplication/copy", value);
            assert_eq!(command.contains(value), is_shown, "{command}");
        }
    }
}
