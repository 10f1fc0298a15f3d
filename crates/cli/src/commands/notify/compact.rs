//! Limits the memory of a check, by keeping only the objects that can change its errors.

use std::collections::BTreeMap;

use kube::ResourceExt as _;
use kube::api::DynamicObject;
use serde_json::json;

use crate::client::backup_source::{BackupSource, started};
use crate::client::inventory::{Inventory, conditions_of};
use crate::client::kinds::Kind;

/// Maximum bytes of JSON kept for one namespace, which is enough for about a thousand protected PVCs.
const MAX_NAMESPACE_BYTES: usize = 8 << 20;

/// Fills an [`Inventory`], keeping only the newest of the Snapshots or bin entries with the same source and state.
#[derive(Default)]
pub struct Compactor {
    /// The index in [`Inventory::objects`] for each [`group`].
    indexes: BTreeMap<String, usize>,
    /// The bytes of JSON kept for each namespace.
    sizes: BTreeMap<Option<String>, usize>,
}

impl Compactor {
    /// Stores the object, unless a newer one represents it or its namespace has exceeded the size limit.
    pub fn add(&mut self, inventory: &mut Inventory, kind: &'static Kind, mut object: DynamicObject) {
        let used = self.sizes.entry(object.namespace()).or_default();
        if *used > MAX_NAMESPACE_BYTES {
            return;
        }
        object.metadata.managed_fields = None;
        let end = inventory.objects.len();
        let index = group(kind, &object).map_or(end, |group| *self.indexes.entry(group).or_insert(end));
        match inventory.objects.get_mut(index) {
            Some((_, kept)) if started(kept) >= started(&object) => {}
            Some((_, kept)) => {
                *used = *used + size(&object) - size(kept);
                *kept = object;
            }
            None => {
                *used += size(&object);
                inventory.objects.push((kind, object));
            }
        }
    }

    /// The namespaces that exceeded the size limit, and whose objects are therefore incomplete.
    pub fn oversized(self) -> impl Iterator<Item = Option<String>> {
        let sizes = self.sizes.into_iter();
        sizes.filter_map(|(namespace, used)| (used > MAX_NAMESPACE_BYTES).then_some(namespace))
    }
}

fn size(object: &DynamicObject) -> usize {
    serde_json::to_vec(object).map_or(0, |json| json.len())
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
