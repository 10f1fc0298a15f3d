//! Looks up the objects of an inventory by name, and follows their references.

use std::collections::BTreeMap;

use holdfast_api::health::ScheduledBackups;
use holdfast_api::provenance::volume_name;
use holdfast_api::terminating::TerminatingPvc;
use holdfast_api::workload::populator;
use holdfast_api::{DeletedSnapshot, Restore, Snapshot, SnapshotPolicy};
use holdfast_cache::health::PvcState;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{Resource as _, ResourceExt as _};

use super::finding::Related;
use super::inventory::Inventory;
use crate::backups::deletions::{self, Deletion};
use crate::backups::runs::Run as _;
use crate::backups::snapshots;
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;
use crate::workloads::unmountable::awaited_populator;

/// An inventory, with Holdfast's objects by name.
pub struct Index<'a> {
    pub inventory: &'a Inventory,
    objects: BTreeMap<ObjectName, &'a AnyObject>,
    /// For each PVC that has an unreachable backup, how to reconnect.
    pub unreachable: BTreeMap<ObjectName, &'a str>,
    /// The record of each PVC that has or had scheduled backups.
    pub scheduled: BTreeMap<ObjectName, ScheduledBackups>,
    /// The PVCs that are being deleted, and still have their volumes.
    pub terminating: BTreeMap<ObjectName, TerminatingPvc<'a>>,
    /// The explanation for each PVC that waits for the volume populator of another tool.
    pub unpopulated: BTreeMap<ObjectName, String>,
    /// The Restore that has yet to create or fill each PVC. A volume populator may not exist.
    pub awaited_restores: BTreeMap<ObjectName, ObjectName>,
    /// The PVCs that exist.
    pub pvcs: BTreeMap<ObjectName, &'a PersistentVolumeClaim>,
    /// The Snapshots of each PVC.
    backups: BTreeMap<ObjectName, Vec<&'a Snapshot>>,
    /// The entries that each PVC has in the recycle bin.
    pub binned: BTreeMap<ObjectName, Vec<&'a DeletedSnapshot>>,
}

impl<'a> Index<'a> {
    pub fn new(inventory: &'a Inventory) -> Self {
        let objects = inventory
            .objects
            .iter()
            .map(|object| (object.object_name(), object));

        let mut unreachable = BTreeMap::new();
        let mut backups = BTreeMap::<_, Vec<_>>::new();
        for snapshot in inventory.iter::<Snapshot>() {
            if let Some(name) = snapshots::pvc(snapshot) {
                let pvc =
                    ObjectName::new::<PersistentVolumeClaim>(snapshot.metadata.namespace.as_deref(), name);
                if let Some(cause) = snapshots::unreachable(snapshot) {
                    unreachable.insert(pvc.clone(), cause);
                }
                backups.entry(pvc).or_default().push(snapshot);
            }
        }

        let mut binned = BTreeMap::<_, Vec<_>>::new();
        for entry in inventory.iter::<DeletedSnapshot>() {
            if let Some(name) = deletions::pvc_of(entry) {
                let pvc =
                    ObjectName::new::<PersistentVolumeClaim>(Some(&entry.spec.snapshot.namespace), name);
                binned.entry(pvc).or_default().push(entry);
            }
        }

        let scheduled = inventory
            .pvcs
            .iter()
            .filter_map(|pvc| Some((ObjectName::of(pvc), ScheduledBackups::of(&pvc.metadata)?)));

        let pvcs = inventory.pvcs.iter();
        let terminating = pvcs.filter_map(|pvc| Some((ObjectName::of(pvc), TerminatingPvc::of(pvc)?)));
        let pvcs = inventory.pvcs.iter();
        let unpopulated = pvcs.filter_map(|pvc| Some((ObjectName::of(pvc), awaited_populator(pvc)?)));

        Self {
            awaited_restores: awaited_restores(inventory),
            unpopulated: unpopulated.collect(),
            terminating: terminating.collect(),
            scheduled: scheduled.collect(),
            unreachable,
            inventory,
            objects: objects.collect(),
            pvcs: inventory
                .pvcs
                .iter()
                .map(|pvc| (ObjectName::of(pvc), pvc))
                .collect(),
            backups,
            binned,
        }
    }

    /// The object, if it exists and the user may read it.
    pub fn get(&self, name: &ObjectName) -> Option<&'a AnyObject> {
        self.objects.get(name).copied()
    }

    /// What the metadata of an existing PVC says about its data.
    pub fn pvc_state(&self, pvc: &ObjectName) -> Option<PvcState> {
        self.pvcs.get(pvc).map(|pvc| PvcState::of(pvc))
    }

    /// The deletion of the backup of a PVC whose Snapshot had this name.
    pub fn deletion_of(&self, pvc: &ObjectName, snapshot: &str) -> Option<Deletion> {
        if let Some(found) = self.backups_of(pvc).iter().find(|it| it.name_any() == snapshot) {
            return deletions::destroys_data(found).then(|| Deletion::of_snapshot(found));
        }
        let mut entries = self.binned.get(pvc)?.iter();
        entries
            .find(|entry| entry.spec.snapshot.name == snapshot)
            .map(|entry| Deletion::of_entry(entry))
    }

    /// The Snapshots of a PVC.
    pub fn backups_of(&self, pvc: &ObjectName) -> &[&'a Snapshot] {
        self.backups.get(pvc).map_or(&[], Vec::as_slice)
    }

    /// The deletions of a PVC's backups that may be an accident, and that nobody has approved.
    pub fn unusual_deletions_of(&self, pvc: &ObjectName) -> Vec<Deletion> {
        let entries = self.binned.get(pvc).into_iter().flatten().copied();
        let binned = entries
            .filter(|entry| !entry.is_approved())
            .map(Deletion::of_entry);

        let backups = self.backups_of(pvc).iter().copied();
        let terminating = backups
            .filter(|backup| deletions::destroys_data(backup))
            .map(Deletion::of_snapshot);

        binned.chain(terminating).filter(Deletion::is_unusual).collect()
    }

    /// The policy, the PVC and the repository that `object` is or refers to.
    pub fn related(&self, object: &AnyObject) -> Related {
        let namespace = object.meta().namespace.as_deref();
        let restore = object.get::<Restore>().map(|restore| &restore.spec);
        let policy = if object.kind.is::<SnapshotPolicy>() {
            Some(object.object_name())
        } else {
            let source = restore.and_then(|spec| spec.source.from_policy.as_ref());
            let name = object.policy_name().or(source.map(|policy| policy.name.as_str()));
            name.map(|name| ObjectName::new::<SnapshotPolicy>(namespace, name))
        };

        let repository = if object.is_repository() {
            Some(object.object_name())
        } else {
            let reference = object
                .repository_ref()
                .or_else(|| self.get(policy.as_ref()?)?.repository_ref());
            reference.map(|reference| ObjectName::repository(reference, namespace))
        };

        let pvc = pvc_of(object).map(|name| ObjectName::new::<PersistentVolumeClaim>(namespace, name));
        Related {
            policy,
            pvc,
            repository,
        }
    }
}

/// The value of [`Index::awaited_restores`].
fn awaited_restores(inventory: &Inventory) -> BTreeMap<ObjectName, ObjectName> {
    let unbound = inventory.pvcs.iter().filter(|pvc| volume_name(pvc).is_none());
    let populated = unbound.filter_map(|pvc| {
        let restore = ObjectName::new::<Restore>(pvc.metadata.namespace.as_deref(), populator(pvc)?);
        Some((ObjectName::of(pvc), restore))
    });

    let restores = inventory.iter::<Restore>();
    let unfinished = restores.filter(|restore| restore.outcome().is_none() && !restore.spec.dry_run);
    let created = unfinished.filter_map(|restore| {
        let name = &restore.spec.target.pvc.as_ref()?.name;
        let pvc = ObjectName::new::<PersistentVolumeClaim>(restore.metadata.namespace.as_deref(), name);
        Some((pvc, ObjectName::of(restore)))
    });

    populated.chain(created).collect()
}

/// The PVC that a Snapshot reads or a Restore writes. A Snapshot that has not started may name none.
pub fn pvc_of(object: &AnyObject) -> Option<&str> {
    if let Some(snapshot) = object.get::<Snapshot>() {
        let requested = snapshot.spec.pvc.as_ref().map(|pvc| pvc.name.as_str());
        return snapshots::pvc(snapshot).or(requested);
    }

    let target = &object.get::<Restore>()?.spec.target;
    let new = target.pvc.as_ref().map(|pvc| pvc.name.as_str());
    new.or(target.pvc_ref.as_ref().map(|pvc| pvc.name.as_str()))
}
