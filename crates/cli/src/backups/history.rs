//! Reads the history of a PVC, from which [`holdfast_core::history::choice`] chooses (`docs/design/history.md`).

use std::sync::Arc;

use anyhow::Result;
use holdfast_api::shared::RepositoryRef;
use holdfast_api::{ClusterRepository, DeletedSnapshot, Repository, Snapshot, SnapshotPolicy};
use holdfast_cache::history::{LiveObjects, pvc_of_deleted};
use holdfast_cache::views::{RepositoryView, SnapshotView};
use holdfast_core::command::Command;
use holdfast_core::history::{Entry, Grade, Place, PvcHistory};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::catalog;
use crate::backups::snapshots::{self, argument, started};
use crate::client::any_object::AnyObject;
use crate::client::connect::Connection;
use crate::client::{clock, failure, objects};

/// The policies, and the repositories among `objects`.
pub fn live_objects(policies: Vec<SnapshotPolicy>, objects: &[AnyObject]) -> LiveObjects {
    let repositories = objects.iter().filter_map(|object| {
        let namespaced = object
            .get::<Repository>()
            .cloned()
            .map(RepositoryView::namespaced);
        namespaced.or_else(|| {
            object
                .get::<ClusterRepository>()
                .cloned()
                .map(RepositoryView::cluster)
        })
    });
    LiveObjects::new(policies.into_iter().map(Arc::new), repositories.map(Arc::new))
}

/// Reads the policies and the repositories of one namespace, or (`None`) of all, as far as the user may list them.
///
/// # Errors
/// If a request fails for another reason than a missing permission.
pub async fn read_live(connection: &Connection, namespace: Option<&str>) -> Result<LiveObjects> {
    let policies = unless_forbidden(objects::list(connection, namespace, None).await)?;
    let visible = catalog::repositories_of(connection, namespace).await;
    let repositories = unless_forbidden(visible.map(|visible| visible.repositories))?;
    Ok(live_objects(policies, &repositories))
}

/// An empty list in place of one that the user may not read.
pub fn unless_forbidden<T>(list: Result<Vec<T>>) -> Result<Vec<T>> {
    match list {
        Err(error) if failure::is_forbidden(&error) => Ok(Vec::new()),
        list => list,
    }
}

/// Reads the recycle bin of the connection's namespace. List the Snapshots first, so that no backup is missed on its way
/// into the bin.
///
/// # Errors
/// If the bin cannot be listed. A missing permission is only a warning.
pub async fn read_bin(connection: &Connection) -> Result<Vec<DeletedSnapshot>> {
    let entries = objects::list(connection, Some(&connection.namespace), None).await;
    if entries.as_ref().is_err_and(failure::is_forbidden) {
        crate::client::warn("you may not list deletedsnapshots, so the recycle bin was not searched.");
    }
    unless_forbidden(entries)
}

/// Whether the backup belongs to the history of its PVC in the Snapshot's namespace.
pub fn is_in_history(live: &LiveObjects, snapshot: &Snapshot) -> bool {
    live.origin(&snapshot.into()).is_in_history()
}

/// The objects of one namespace from which the histories of its PVCs follow.
#[derive(Clone, Copy)]
pub struct Records<'a> {
    pub namespace: &'a str,
    pub snapshots: &'a [Snapshot],
    pub deleted: &'a [DeletedSnapshot],
    pub pvcs: &'a [PersistentVolumeClaim],
    pub live: &'a LiveObjects,
}

impl<'a> Records<'a> {
    /// The history of the PVC, which need not exist.
    pub fn history(&self, pvc: &str) -> PvcHistory {
        let views: Vec<_> = self
            .snapshots_of(pvc)
            .map(SnapshotView::from)
            .map(Arc::new)
            .collect();
        let deleted = self.deleted_of(pvc);
        let existing = self.pvcs.iter().find(|existing| existing.name_any() == pvc);
        self.live
            .history(self.namespace, pvc, existing, &views, &deleted, clock::now())
    }

    /// The entries of the PVC in the recycle bin.
    pub fn deleted_of(&self, pvc: &str) -> Vec<&'a DeletedSnapshot> {
        // The operator's namespace also has the entries of deleted namespaces.
        let all = self.deleted.iter();
        all.filter(|entry| {
            entry.spec.snapshot.namespace == self.namespace && pvc_of_deleted(entry) == Some(pvc)
        })
        .collect()
    }

    fn snapshots_of(&self, pvc: &str) -> impl Iterator<Item = &'a Snapshot> {
        self.snapshots
            .iter()
            .filter(move |snapshot| snapshots::pvc(snapshot) == Some(pvc))
    }

    /// The sentence about the newest backup up to `at` that is newer than the `chosen` one, but has vanished.
    pub fn newer_vanished(&self, chosen: &Entry, at: Option<Timestamp>) -> Option<String> {
        let (_, name) = self
            .snapshots_of(&chosen.pvc)
            .filter(|snapshot| snapshots::standing(snapshot).place == Place::Vanished)
            .filter_map(|snapshot| Some((snapshots::data_time(snapshot)?, snapshot.name_any())))
            .filter(|(time, _)| *time > chosen.data_time() && at.is_none_or(|at| *time <= at))
            .max()?;
        let doctor = Command::new("doctor").namespace(self.namespace);
        Some(format!(
            "Using {chosen}, because the newer snapshot/{name} is missing from its repository. Run `{doctor}`."
        ))
    }

    /// The Snapshot with this name.
    pub fn snapshot(&self, name: &str) -> Option<&'a Snapshot> {
        self.snapshots
            .iter()
            .find(|snapshot| snapshot.metadata.name.as_deref() == Some(name))
    }

    /// The advice to compare before a rollback, if the PVC has an open loss.
    /// `central` lists the repositories with central movers, whose backups a tenant cannot browse.
    pub fn comparison(&self, history: &PvcHistory, central: &[RepositoryRef]) -> Option<String> {
        let earlier = self.snapshot(&history.data.losses().first()?.backup.name)?;
        if snapshots::repository_ref(earlier).is_some_and(|repository| central.contains(repository)) {
            return None;
        }

        let command = compare(earlier, self.snapshots_of(&history.pvc));
        Some(format!(
            "The data may be intact, so first compare the files: `{command}`."
        ))
    }
}

/// The command with which a user finds out whether a PVC lacks the data of its `earlier` backup. It changes neither the
/// PVC nor its `backups`.
pub fn compare<'a>(earlier: &Snapshot, backups: impl IntoIterator<Item = &'a Snapshot>) -> Command {
    let namespace = earlier.namespace().unwrap_or_default();

    // The backup of a block volume is one file, whose name and size say nothing.
    if snapshots::volume(earlier).is_some_and(|volume| volume.volume_mode.as_deref() == Some("Block")) {
        let copy = format!("{}-restored", snapshots::pvc(earlier).unwrap_or("PVC"));
        return Command::new("restore")
            .arg(argument(earlier))
            .option("--to", copy)
            .namespace(namespace);
    }

    let newer = backups.into_iter().filter(|backup| {
        started(backup) > started(earlier)
            && snapshots::other_hostname(backup) == snapshots::other_hostname(earlier)
            && snapshots::standing(backup).is_available_as(Grade::Partial)
    });
    let command = match newer.max_by_key(|backup| started(backup)) {
        Some(newest) => Command::new("diff").args([earlier, newest].map(argument)),
        None => Command::new("ls").arg(argument(earlier)),
    };
    command.namespace(namespace)
}
