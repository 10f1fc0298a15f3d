//! The history of one PVC: its backups by any policy, in any repository and in any cluster
//! (`docs/design/history.md#terms`).

use super::origin::drop_later_foreign;
use super::{Backup, Flaw, History, Origin, Place};
use jiff::Timestamp;

/// A backup that [is in the history](super::Standing::is_in_history) of its PVC.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Entry {
    /// Its name is that of the DeletedSnapshot if the place is [`Place::InBin`].
    pub backup: Backup,
    pub pvc: String,
    /// For an unreachable backup, how to reconnect its storage.
    pub reconnection: String,
    /// The policy that manages the backup or has its identity, or else the one that took it. It need not exist.
    pub policy: String,
    /// The `username@hostname`.
    pub identity: String,
    /// The ID of the cluster that took the backup, unless the origin is this cluster.
    pub cluster: Option<String>,
    /// The ID that the backups of one run share, in all repositories. Any other backup has an ID of its own.
    pub run: String,
    /// The name of the repository object.
    pub repository: String,
    /// The repository is the first that the policy names.
    pub is_in_first_repository: bool,
    /// The backup lacks files or metadata that its policy did not exclude.
    pub has_omissions: bool,
}

impl Entry {
    #[must_use]
    pub fn started_at(&self) -> Timestamp {
        self.backup.started_at
    }

    /// See [`Backup::data_time()`].
    #[must_use]
    pub fn data_time(&self) -> Timestamp {
        self.backup.data_time()
    }

    #[must_use]
    pub fn origin(&self) -> Origin {
        self.backup.origin
    }

    #[must_use]
    pub fn place(&self) -> Place {
        self.backup.standing.place
    }

    /// The argument that names the backup in a command: `snapshot/NAME` or `deletedsnapshot/NAME`.
    #[must_use]
    pub fn argument(&self) -> String {
        let prefix = if self.place() == Place::InBin {
            "deleted"
        } else {
            ""
        };
        format!("{prefix}snapshot/{}", self.backup.name)
    }

    /// The digest of the policy's `files`, if the backup records it.
    pub(super) fn files_digest(&self) -> Option<&str> {
        self.backup.provenance.as_ref()?.files_digest.as_deref()
    }

    /// Orders the copies that one run stored in several repositories, best first. A Job that was retried can also have
    /// stored two copies, of which the later one counts.
    pub(super) fn rank(&self) -> impl Ord + use<'_> {
        (
            self.place() != Place::Available,
            (self.backup.standing.flaw.is_some(), self.has_omissions),
            !self.is_in_first_repository,
            &self.repository,
            std::cmp::Reverse(self.started_at()),
        )
    }
}

impl std::fmt::Display for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {:.0}", self.argument(), self.data_time())
    }
}

/// What a command or a Restore asks of a history. The default asks for the newest backup.
#[derive(Debug, Clone, Copy, Default)]
pub struct Request<'a> {
    /// Leaves out the backups of the other policies that still back up the PVC.
    pub policy: Option<&'a str>,
    /// Leaves out the backups in all other repositories.
    pub repository: Option<&'a str>,
    /// Leaves out the runs whose data is from a later time.
    pub at: Option<Timestamp>,
    /// The repositories that may have backups without an entry.
    pub incomplete: &'a [String],
}

/// The backups of one PVC, and what is known about the data in them.
#[derive(Debug, Clone)]
pub struct PvcHistory {
    pub pvc: String,
    /// Oldest first. Only a PVC without backups [of its own](Origin::is_in_history) has those of its namesakes here, so
    /// that a user can recover it in another namespace.
    pub entries: Vec<Entry>,
    /// The names of the policies that back up the PVC now.
    pub policies: Vec<String>,
    /// The lineages and losses. A loss can name a deleted backup.
    pub data: History,
    /// The PVC exists, and the backups are those of another namespace, or of a cluster that still ran after its creation.
    pub is_of_other_volume: bool,
}

impl PvcHistory {
    /// The entry of a backup in [`Self::data`].
    #[must_use]
    pub fn entry(&self, backup: &Backup) -> Option<&Entry> {
        let mut all = self.entries.iter();
        all.find(|entry| entry.place() == backup.standing.place && entry.backup.id == backup.id)
    }

    /// The backups that a request passes over if it takes `selected`, or (`None`) no backup, newest first
    /// (`docs/design/history.md#choosing-a-backup`). Commands and Restores must name the first one.
    ///
    /// These do not count: a backup of the same run, of another policy that still backs up the PVC, of a repository that
    /// the request excludes or of another tool and, unless the request has a time, data that a user gave up.
    pub fn newer_than<'a>(
        &'a self,
        selected: Option<&Entry>,
        request: &Request<'_>,
    ) -> impl Iterator<Item = &'a Entry> {
        // A policy that no longer backs up the PVC has a successor, not a second policy beside it.
        let is_former = request.policy.is_some_and(|name| !self.is_backed_up_by(name));

        self.entries
            .iter()
            .rev()
            .take_while(move |entry| {
                selected.is_none_or(|selected| entry.started_at() > selected.started_at())
            })
            .filter(move |entry| selected.is_none_or(|selected| entry.run != selected.run))
            .filter(move |entry| is_requested(entry, request) && entry.origin() != Origin::OtherTool)
            .filter(move |entry| is_former || !self.is_of_other_policy(entry, request))
            .filter(move |entry| match request.at {
                Some(time) => entry.data_time() <= time,
                None => !self.data.is_replaced(&entry.backup),
            })
    }

    /// The backups that a command may take without being told to, oldest first.
    #[must_use]
    pub fn selectable(&self, request: &Request<'_>) -> Vec<&Entry> {
        let mut all: Vec<_> = self.entries.iter().collect();
        all.retain(|entry| {
            entry.place() == Place::Available
                && entry.backup.standing.flaw != Some(Flaw::Misdated)
                && is_requested(entry, request)
                && !self.is_of_other_policy(entry, request)
        });
        drop_later_foreign(&mut all, |entry| &entry.backup);
        all
    }

    fn is_backed_up_by(&self, policy: &str) -> bool {
        self.policies.iter().any(|name| name == policy)
    }

    /// Whether the request names a policy, and the backup belongs to another one that still backs up the PVC.
    pub(super) fn is_of_other_policy(&self, entry: &Entry, request: &Request<'_>) -> bool {
        request.policy.is_some_and(|name| name != entry.policy) && self.is_backed_up_by(&entry.policy)
    }
}

/// Whether the backup is in the requested repository. A policy's name also excludes the PVC's namesakes, and other tools'
/// backups under other identities.
pub(super) fn is_requested(entry: &Entry, request: &Request<'_>) -> bool {
    let is_related = request.policy.is_none_or(|name| {
        entry.origin().is_in_history() && (entry.origin() != Origin::OtherTool || entry.policy == name)
    });
    is_related && request.repository.is_none_or(|name| name == entry.repository)
}
