//! Limits how much of each namespace a command keeps in memory, so that one tenant cannot use it all.

use std::collections::BTreeMap;

use kube::Resource;
use kube::api::ListParams;
use serde::Serialize;

/// Objects in each page of a limited list. An object can be larger than a megabyte.
const PAGE_SIZE: u32 = 100;

/// A limit on the bytes of JSON kept for each namespace. The default has no limit.
#[derive(Debug, Default)]
pub struct Budget {
    limit: Option<usize>,
    used: BTreeMap<Option<String>, usize>,
}

impl Budget {
    pub fn per_namespace(bytes: usize) -> Self {
        Self {
            limit: Some(bytes),
            ..Self::default()
        }
    }

    /// The parameters of a list request, with smaller pages if there is a limit.
    pub fn list_params(&self) -> ListParams {
        ListParams {
            limit: self.limit.map(|_| PAGE_SIZE),
            ..ListParams::default()
        }
    }

    /// Charges an object to its namespace, and returns it if it fits. Under a limit, removes its `managedFields`.
    pub fn admit<K: Resource + Serialize>(&mut self, mut object: K) -> Option<K> {
        let Some(limit) = self.limit else {
            return Some(object);
        };
        object.meta_mut().managed_fields = None;
        let used = self.used.entry(object.meta().namespace.clone()).or_default();
        *used += size(&object);
        (*used <= limit).then_some(object)
    }

    /// Removes the charge for an admitted object that is no longer kept.
    pub fn release<K: Resource + Serialize>(&mut self, object: &K) {
        if let Some(used) = self.used.get_mut(&object.meta().namespace) {
            *used = used.saturating_sub(size(object));
        }
    }

    /// The namespaces that exceeded the limit, and whose objects are therefore incomplete.
    pub fn exceeded(&self) -> impl Iterator<Item = Option<String>> {
        let exceeded = self.used.iter().filter(|(_, used)| Some(**used) > self.limit);
        exceeded.map(|(namespace, _)| namespace.clone())
    }
}

fn size(object: &impl Serialize) -> usize {
    serde_json::to_vec(object).map_or(0, |json| json.len())
}
