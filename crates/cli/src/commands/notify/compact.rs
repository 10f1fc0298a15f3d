//! Limits the memory of a check, by keeping only the objects that can change its errors.

use std::collections::BTreeMap;

use holdfast_api::{DeletedSnapshot, Snapshot};
use holdfast_core::history::Grade;
use kube::Resource as _;
use serde_json::json;

use crate::backups::deletions::Deletion;
use crate::backups::snapshots;
use crate::client::any_object::AnyObject;
use crate::diagnosis::index::pvc_of;
use crate::diagnosis::inventory::Inventory;

/// Fills an [`Inventory`], keeping only the newest of the Snapshots or bin entries with the same source and state.
#[derive(Default)]
pub struct Compactor {
    /// The index in [`Inventory::objects`] for each [`group`].
    indexes: BTreeMap<String, usize>,
}

impl Compactor {
    /// Stores the object, unless a newer one represents it or it exceeds the inventory's budget.
    pub fn add(&mut self, inventory: &mut Inventory, object: AnyObject) {
        let Inventory { objects, budget, .. } = inventory;
        let group = group(&object);
        let index = group.as_ref().and_then(|group| self.indexes.get(group)).copied();
        if index.is_some_and(|index| objects[index].started() >= object.started()) {
            return;
        }

        let Some(object) = budget.admit(object) else {
            return;
        };

        if let Some(index) = index {
            budget.release(&std::mem::replace(&mut objects[index], object));
        } else {
            if let Some(group) = group {
                self.indexes.insert(group, objects.len());
            }
            objects.push(object);
        }
    }
}

/// The source and state of a Snapshot or DeletedSnapshot. `None` for other kinds.
fn group(object: &AnyObject) -> Option<String> {
    if !object.kind.is::<Snapshot>() && !object.kind.is::<DeletedSnapshot>() {
        return None;
    }

    let snapshot = object.get::<Snapshot>();
    let entry = object.get::<DeletedSnapshot>().map(Deletion::of_entry);
    let conditions = object.conditions().iter();
    let deleted_by = snapshot.and_then(|s| s.status.as_ref()?.deletion.as_ref()?.deleted_by.as_ref());

    let key = json!([
        object.kind.name,
        object.meta().namespace,
        object.decoding_error().is_some(),
        (object.policy_name(), pvc_of(object), object.repository_ref()),
        snapshot.and_then(snapshots::path),
        snapshot.map(|s| (
            snapshots::standing(s).is_available_as(Grade::Partial),
            snapshots::has_own_hostname(s)
        )),
        entry
            .as_ref()
            .map(|entry| (&entry.policy, &entry.pvc, entry.state, entry.is_routine())),
        object.snapshot_phase(),
        object.meta().deletion_timestamp.is_some(),
        deleted_by.map(|by| (&by.user, by.owner(""))),
        conditions
            .map(|c| [&c.type_, &c.status, &c.reason])
            .collect::<Vec<_>>(),
    ]);
    Some(key.to_string())
}
