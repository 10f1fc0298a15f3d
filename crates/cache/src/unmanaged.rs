//! Groups the backups that no retention rule will ever remove, and says how to remove each group
//! (`docs/design/retention.md#unmanaged-backups`).
//!
//! The operator publishes each backup's cause in `status.unmanaged`. The plugin and the message of a backup that waits for
//! quota both present the groups of this module, so they always agree.

use crate::history::LiveObjects;
use crate::keys::RepositoryKey;
use crate::views::SnapshotView;
use holdfast_api::names;
use holdfast_api::snapshot::UnmanagedCause;
use holdfast_core::command::{Command, quote};
use holdfast_core::history::Grade;
use holdfast_core::units;
use kube::ResourceExt as _;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::sync::Arc;

/// The most PVCs that the description of a group names.
const MAX_PVCS: usize = 5;
/// A longer command is left out of a summary.
const MAX_COMMAND_BYTES: usize = 1_000;

/// What `purge policy/NAME` or `purge pvc/NAME` names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selector {
    Policy(String),
    Pvc(String),
}

impl Selector {
    /// Whether the backup is of this policy or PVC.
    #[must_use]
    pub fn matches(&self, view: &SnapshotView) -> bool {
        match self {
            Self::Policy(name) => policy_name(view) == *name,
            Self::Pvc(name) => view.pvc() == Some(name),
        }
    }

    /// Whether purging this policy or PVC deletes the backup.
    #[must_use]
    pub fn deletes(&self, view: &SnapshotView) -> bool {
        view.unmanaged().is_some_and(UnmanagedCause::is_own) && is_unprotected(view) && self.matches(view)
    }
}

impl Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Policy(name) => write!(f, "policy/{name}"),
            Self::Pvc(name) => write!(f, "pvc/{name}"),
        }
    }
}

/// The policy that has the Snapshot, or else the one that took the backup.
fn policy_name(view: &SnapshotView) -> String {
    LiveObjects::default().policy_of(view).unwrap_or_default()
}

/// Whether neither a pin nor a deletion policy keeps the backup.
fn is_unprotected(view: &SnapshotView) -> bool {
    // The spec of a discovered Snapshot always says Retain.
    let is_retained = if view.is_discovered() {
        view.discovered().is_some_and(|found| found.retained)
    } else {
        !view.deletes_data()
    };
    !is_retained && !view.is_kept_by_pin() && view.annotation(names::SKIP_SNAPSHOT_CLEANUP).is_none()
}

/// A command for a shell, and when or why to run it.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Advice {
    pub command: String,
    pub note: &'static str,
}

/// The unmanaged backups of one namespace that have the same cause, and that one command removes.
#[derive(Debug, Clone)]
pub struct Group {
    pub namespace: String,
    pub cause: UnmanagedCause,
    /// What the backups share, depending on the cause: the unique ID of the repository, the ID of the cluster,
    /// `username@hostname`, or the name of the PVC or policy. Any client of the repository can forge it.
    pub subject: String,
    /// Never empty.
    pub backups: Vec<Arc<SnapshotView>>,
    /// Whether some of the data is in no newer backup that a policy manages.
    pub may_be_only_copy: bool,
    /// The commands that remove these backups, and no others.
    pub advice: Vec<Advice>,
}

/// Groups the unmanaged backups among all Snapshots of one namespace. `replaced` returns the clusters that a repository
/// object already replaces.
#[must_use]
pub fn groups(
    snapshots: &[Arc<SnapshotView>],
    replaced: impl Fn(&RepositoryKey) -> Vec<String>,
) -> Vec<Group> {
    let mut members = BTreeMap::<_, Vec<_>>::new();
    let mut managed = Vec::new();
    for view in snapshots
        .iter()
        .filter(|view| view.metadata.deletion_timestamp.is_none())
    {
        match view.unmanaged() {
            Some(cause) => {
                // A cluster is declared replaced on each repository object.
                let repository = view
                    .recorded_repository()
                    .filter(|_| cause == UnmanagedCause::OtherCluster);
                let key = (cause, subject(view, cause), repository);
                members.entry(key).or_default().push(Arc::clone(view));
            }
            None if view.policy().is_some() && view.standing(None).is_available_as(Grade::Partial) => {
                managed.push(view)
            }
            None => {}
        }
    }

    // Sorted so that the map keeps the newest backup of each kind of data.
    managed.sort_by_key(|view| view.started_at());
    let newest: BTreeMap<_, _> = managed
        .iter()
        .filter_map(|view| Some((data_of(view)?, *view)))
        .collect();
    let has_newer_copy = |view: &SnapshotView| {
        let copy = data_of(view).and_then(|data| newest.get(&data));
        // A volume that was emptied keeps its lineage.
        copy.is_some_and(|copy| copy.started_at() > view.started_at() && size(copy) >= size(view) / 2)
    };

    let groups = members.into_iter().map(|((cause, subject, _), backups)| {
        let mut group = Group {
            namespace: backups[0].key().namespace,
            may_be_only_copy: !backups.iter().all(|view| has_newer_copy(view)),
            advice: Vec::new(),
            cause,
            subject,
            backups,
        };
        group.advice = group.advise(snapshots, &replaced);
        group
    });
    groups.collect()
}

/// See [`Group::subject`].
fn subject(view: &SnapshotView, cause: UnmanagedCause) -> String {
    let subject = match cause {
        UnmanagedCause::RepositoryGone => view.recorded_unique_id().map(ToString::to_string),
        UnmanagedCause::OtherCluster => view.discovered().and_then(|found| found.other_cluster.clone()),
        UnmanagedCause::OtherTool | UnmanagedCause::OtherNamespace => view
            .source()
            .map(|source| format!("{}@{}", source.username, source.hostname)),
        UnmanagedCause::PvcRetired => view.pvc().map(str::to_owned),
        UnmanagedCause::NoPolicy | UnmanagedCause::NotAdopted | UnmanagedCause::Unknown => {
            Some(policy_name(view))
        }
    };
    subject.unwrap_or_default()
}

/// Identifies the data in a backup by its PVC, its lineage and the files that it includes. `None` if these are unknown.
fn data_of(view: &SnapshotView) -> Option<(String, String, String)> {
    let record = view.provenance()?;
    Some((view.pvc()?.to_owned(), record.lineage?.id, record.files_digest?))
}

/// The logical size in bytes, or 0 if it is unknown.
fn size(view: &SnapshotView) -> i64 {
    let stats = view.status.as_ref().and_then(|status| status.stats.as_ref());
    stats.map_or(0, |stats| stats.size_bytes)
}

/// The command that stops counting the backups in the repository with this unique ID toward a namespace's quota.
#[must_use]
pub fn write_off(repository: &str, namespace: &str) -> Advice {
    let command = Command::new("quota write-off").option("--repository", repository);
    Advice {
        command: command.namespace(namespace).to_string(),
        note: "if the storage is permanently gone: frees their quota; needs the role holdfast-accountant",
    }
}

/// Whether a cluster tag has the form of an ID. Any client of the repository can write the tag.
#[must_use]
pub fn is_cluster_id(tag: &str) -> bool {
    /// A cluster ID is a UUID.
    const MAX_LENGTH: usize = 36;
    (1..=MAX_LENGTH).contains(&tag.len()) && tag.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

impl Group {
    /// The advice, in which a command that names very many backups is replaced by the one that prints it.
    #[must_use]
    pub fn brief_advice(&self) -> Vec<Advice> {
        let mut advice = self.advice.clone();
        advice.retain(|advice| advice.command.len() <= MAX_COMMAND_BYTES);
        if advice.len() < self.advice.len() {
            advice.push(Advice {
                command: Command::new("doctor -o wide")
                    .namespace(&self.namespace)
                    .to_string(),
                note: "prints the commands that name each backup",
            });
        }
        advice
    }

    fn advise(
        &self,
        all: &[Arc<SnapshotView>],
        replaced: impl Fn(&RepositoryKey) -> Vec<String>,
    ) -> Vec<Advice> {
        let Some(repository) = self.backups[0].recorded_repository() else {
            return Vec::new();
        };

        let advice = if self.cause == UnmanagedCause::RepositoryGone {
            let reconnect = Advice {
                command: Command::init_existing(Some(repository.name()), repository.namespace()).to_string(),
                note: "if the storage still exists: connects to it again",
            };
            vec![
                Some(reconnect),
                Some(write_off(&self.subject, &self.namespace)),
                self.kubectl(
                    "delete",
                    |_| true,
                    "",
                    "only after the write-off: removes their Snapshots; DELETES DATA if the storage is connected again",
                ),
            ]
        } else if self.cause == UnmanagedCause::OtherCluster {
            vec![self.takeover(&repository, replaced(&repository))]
        } else if self.cause.allows_purge() {
            self.deletions(all)
        } else {
            Vec::new()
        };
        advice.into_iter().flatten().collect()
    }

    /// Declares the cluster replaced, in addition to the `replaced` ones.
    fn takeover(&self, repository: &RepositoryKey, replaced: Vec<String>) -> Option<Advice> {
        let object = match repository.namespace() {
            Some(namespace) => format!("kopiarepo/{} -n {namespace}", repository.name()),
            None => format!("kopiacrepo/{}", repository.name()),
        };
        // A user who cannot read the repository does not know its list, and must not overwrite it.
        let overwrite = if replaced.is_empty() { "" } else { " --overwrite" };
        let clusters = quote(&[replaced, vec![self.subject.clone()]].concat().join(","));

        is_cluster_id(&self.subject).then(|| Advice {
            command: format!("kubectl annotate {object} {}={clusters}{overwrite}", names::REPLACES_CLUSTERS),
            note: "only if that cluster is permanently gone: lets each policy of this repository prune any backup that \
                   the cluster took under the policy's identity; needs the role holdfast-approver; with GitOps, do this in Git",
        })
    }

    fn deletions(&self, all: &[Arc<SnapshotView>]) -> Vec<Option<Advice>> {
        let purge = |arguments: Vec<String>, note| {
            let command = Command::new("purge").args(&arguments).namespace(&self.namespace);
            (!arguments.is_empty()).then(|| Advice {
                command: command.to_string(),
                note,
            })
        };
        let selector = self.selector(all).map(|selector| vec![selector.to_string()]);

        vec![
            purge(
                selector.unwrap_or_else(|| self.names(is_unprotected)),
                "DELETES DATA: asks first; needs the role holdfast-approver",
            ),
            self.kubectl(
                "delete",
                |view| !view.is_discovered() && is_unprotected(view),
                "",
                "DELETES DATA: or moves them to the recycle bin, which needs no approver",
            ),
            self.kubectl(
                "patch",
                |view| view.spec.pin,
                r#" --type=merge -p '{"spec":{"pin":false}}'"#,
                "unpins those that are pinned, so that you can purge them",
            ),
            purge(
                self.names(|view| !is_unprotected(view) && !view.is_kept_by_pin()),
                "DELETES DATA: those that a deletionPolicy retains",
            ),
        ]
    }

    /// A policy or PVC whose purge deletes exactly the unprotected backups of this group.
    fn selector(&self, all: &[Arc<SnapshotView>]) -> Option<Selector> {
        let first = self.backups.iter().find(|view| is_unprotected(view))?;
        let mut candidates = vec![Selector::Policy(policy_name(first))];
        candidates.extend(first.pvc().map(|pvc| Selector::Pvc(pvc.to_owned())));
        if self.cause == UnmanagedCause::PvcRetired {
            candidates.reverse();
        }

        let wanted = self.names(is_unprotected);
        candidates.into_iter().find(|selector| {
            let live = all
                .iter()
                .filter(|view| view.metadata.deletion_timestamp.is_none());
            live.filter(|view| selector.deletes(view))
                .map(|view| view.name_any())
                .eq(wanted.iter().cloned())
        })
    }

    fn names(&self, wanted: impl Fn(&SnapshotView) -> bool) -> Vec<String> {
        // A misdated backup may have the newest data, whatever the others of its group have.
        let dated = self.backups.iter().filter(|view| view.corrected_time().is_none());
        let backups = dated.filter(|view| wanted(view));
        backups.map(|view| view.name_any()).collect()
    }

    /// A kubectl command for the `wanted` Snapshots, if there are any.
    fn kubectl(
        &self,
        verb: &str,
        wanted: impl Fn(&SnapshotView) -> bool,
        flags: &str,
        note: &'static str,
    ) -> Option<Advice> {
        let names = self.names(wanted).join(" ");
        (!names.is_empty()).then(|| Advice {
            command: format!("kubectl {verb} kopiasnap {names} -n {}{flags}", self.namespace),
            note,
        })
    }

    /// Completes the sentence "They do not expire, because".
    fn explain(&self) -> String {
        let subject = self.subject.escape_debug();
        match self.cause {
            UnmanagedCause::RepositoryGone => "their repository is gone".to_owned(),
            UnmanagedCause::OtherCluster => format!("another cluster ({subject}) took them"),
            UnmanagedCause::OtherTool => format!("another tool took them as {subject}"),
            UnmanagedCause::OtherNamespace => format!("another namespace or machine took them as {subject}"),
            UnmanagedCause::PvcRetired => "their PVC was accepted as gone".to_owned(),
            UnmanagedCause::NoPolicy => format!("no policy continues these backups of policy {subject}"),
            UnmanagedCause::NotAdopted => {
                "the policy that backs up the same source does not adopt them".to_owned()
            }
            UnmanagedCause::Unknown => "no policy manages them".to_owned(),
        }
    }
}

/// The number, size, PVCs and cause of the backups, as sentences.
impl Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            namespace, backups, ..
        } = self;
        let bytes = units::bytes(backups.iter().map(|view| size(view)).fold(0, i64::saturating_add));
        let count = units::count(backups.len(), "unmanaged backup");
        write!(f, "Namespace {namespace} has {count} ({bytes})")?;

        let pvcs: BTreeSet<_> = self.backups.iter().filter_map(|view| view.pvc()).collect();
        let shown: Vec<_> = pvcs.iter().copied().take(MAX_PVCS).collect();
        match pvcs.len() {
            0 => {}
            1..=MAX_PVCS => write!(f, " of PVC {}", shown.join(", "))?,
            all => write!(f, " of PVC {} and {} more", shown.join(", "), all - MAX_PVCS)?,
        }

        let copies = if self.may_be_only_copy {
            "They may be the only copy of their data."
        } else {
            "A policy has newer backups of the same data."
        };
        write!(f, ". They do not expire, because {}. {copies}", self.explain())
    }
}
