//! Limits the memory and time that a command spends on each namespace, so that one tenant cannot use it all.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kube::Resource;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::pages::Pages;

/// What reading one namespace costs.
#[derive(Debug, Default, Clone, Copy)]
pub struct Cost {
    /// The bytes of JSON that are kept.
    pub bytes: usize,
    /// The time spent on listing objects, whether or not they are kept.
    pub time: Duration,
}

impl Cost {
    fn exceeds(self, limit: Self) -> bool {
        self.bytes > limit.bytes || self.time > limit.time
    }
}

/// A limit on the cost of each namespace. The default has no limit.
#[derive(Debug, Default)]
pub struct Budget {
    limit: Option<Cost>,
    used: BTreeMap<Option<String>, Cost>,
}

impl Budget {
    /// A budget in which each namespace may cost up to `limit`.
    pub fn per_namespace(limit: Cost) -> Self {
        Self {
            limit: Some(limit),
            ..Self::default()
        }
    }

    /// Like [`Pages::next`] for a namespaced kind, but skips the namespaces that have exceeded the limit.
    pub async fn next_page<K>(&mut self, pages: &mut Pages<K>) -> Result<Option<Vec<K>>, kube::Error>
    where
        K: Resource + Clone + DeserializeOwned,
    {
        // A continue token is only a position in the list, so the selector can change from page to page.
        let skipped = self.exceeded().flatten();
        let terms: Vec<_> = skipped
            .map(|name| format!("metadata.namespace!={name}"))
            .collect();
        if !terms.is_empty() {
            pages.params.field_selector = Some(terms.join(","));
        }

        let started = Instant::now();
        let page = pages.next().await?;

        if let Some(objects) = &page {
            let share = started.elapsed().div_f64(objects.len().max(1) as f64);
            for object in objects {
                self.used.entry(object.meta().namespace.clone()).or_default().time += share;
            }
        }
        Ok(page)
    }

    /// Reads all pages of a namespaced kind, and returns the objects that `keep` accepts and that fit.
    pub async fn list<K>(
        &mut self,
        mut pages: Pages<K>,
        keep: impl Fn(&K) -> bool,
    ) -> Result<Vec<K>, kube::Error>
    where
        K: Resource + Clone + DeserializeOwned + Serialize,
    {
        let mut found = Vec::new();
        while let Some(page) = self.next_page(&mut pages).await? {
            let kept = page.into_iter().filter(&keep);
            found.extend(kept.filter_map(|object| self.admit(object)));
        }
        Ok(found)
    }

    /// Charges an object to its namespace, and returns it if it fits. Under a limit, removes its `managedFields`.
    pub fn admit<K: Resource + Serialize>(&mut self, mut object: K) -> Option<K> {
        let Some(limit) = self.limit else {
            return Some(object);
        };

        object.meta_mut().managed_fields = None;
        let used = self.used.entry(object.meta().namespace.clone()).or_default();
        used.bytes += size(&object);
        (used.bytes <= limit.bytes).then_some(object)
    }

    /// Removes the charge for an admitted object that is no longer kept.
    ///
    /// Call it only after [`Self::admit`] accepted a replacement, so that an exceeded limit stays exceeded.
    pub fn release<K: Resource + Serialize>(&mut self, object: &K) {
        if let Some(used) = self.used.get_mut(&object.meta().namespace) {
            used.bytes = used.bytes.saturating_sub(size(object));
        }
    }

    /// The namespaces that exceeded the limit, and whose objects are therefore incomplete.
    pub fn exceeded(&self) -> impl Iterator<Item = Option<String>> {
        self.used
            .iter()
            .filter(|(_, used)| self.limit.is_some_and(|limit| used.exceeds(limit)))
            .map(|(namespace, _)| namespace.clone())
    }
}

fn size(object: &impl Serialize) -> usize {
    serde_json::to_vec(object).map_or(0, |json| json.len())
}
