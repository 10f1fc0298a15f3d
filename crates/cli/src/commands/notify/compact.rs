//! Limits the memory of a check, by keeping only the objects that can change its errors.

use std::collections::BTreeMap;

use kube::api::DynamicObject;
use serde_json::json;

use crate::client::backup_source::{BackupSource, started};
use crate::client::inventory::{Inventory, conditions_of};
use crate::client::kinds::Kind;

/// Fills an [`Inventory`], keeping only the newest of the Snapshots or bin entries with the same source and state.
#[derive(Default)]
pub struct Compactor {
    /// The index in [`Inventory::objects`] for each [`group`].
    indexes: BTreeMap<String, usize>,
}

impl Compactor {
    /// Stores the object, unless a newer one represents it or it exceeds the inventory's budget.
    pub fn add(&mut self, inventory: &mut Inventory, kind: &'static Kind, object: DynamicObject) {
        let Inventory { objects, budget, .. } = inventory;
        let group = group(kind, &object);
        let index = group.as_ref().and_then(|group| self.indexes.get(group)).copied();
        if index.is_some_and(|index| started(&objects[index].1) >= started(&object)) {
            return;
        }
        let Some(object) = budget.admit(object) else {
            return;
        };
        if let Some(index) = index {
            budget.release(&std::mem::replace(&mut objects[index].1, object));
        } else {
            self.indexes.extend(group.map(|group| (group, objects.len())));
            objects.push((kind, object));
        }
    }
}

/// The source and state of a Snapshot or DeletedSnapshot. `None` for other kinds.
fn group(kind: &Kind, object: &DynamicObject) -> Option<String> {
    if !kind.name.ends_with("Snapshot") {
        return None;
    }
    let status = &object.data["status"];
    let conditions = conditions_of(object).into_iter();
    let key = json!([
        kind.name,
        BackupSource::of(object),
        status["snapshot"]["identity"]["sourcePath"],
        status["phase"],
        object.metadata.deletion_timestamp.is_some(),
        Vec::from_iter(conditions.map(|c| [c.type_, c.status, c.reason])),
    ]);
    Some(key.to_string())
}
