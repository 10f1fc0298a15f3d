//! Tracks which PVCs the `pvcSelector` of each SnapshotPolicy matches.
//!
//! A PVC event is compared only with the selecting policies of its namespace, and only if the PVC's labels changed.

use crate::keys::ObjectKey;
use holdfast_api::SnapshotPolicy;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The labels of a PVC.
pub type Labels = BTreeMap<String, String>;

/// The PVCs that a policy lists by name.
pub(crate) fn named(policy: &SnapshotPolicy) -> impl Iterator<Item = ObjectKey> {
    let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
    let sources = policy.spec.sources.iter();
    sources.filter_map(move |source| Some(ObjectKey::new(namespace, &source.pvc.as_ref()?.name)))
}

/// A policy that has a selector.
struct Selection {
    policy: Arc<SnapshotPolicy>,
    /// The names of the matching PVCs, each with the index of the source that selects it.
    matching: BTreeMap<String, usize>,
}

#[derive(Default)]
pub(crate) struct Index {
    pvcs: BTreeMap<ObjectKey, Labels>,
    policies: BTreeMap<ObjectKey, Selection>,
}

impl Index {
    pub(crate) fn has_pvc(&self, key: &ObjectKey) -> bool {
        self.pvcs.contains_key(key)
    }

    /// The selectable PVCs of a namespace.
    pub(crate) fn pvcs_in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a ObjectKey> {
        let from = self.pvcs.range(ObjectKey::new(namespace, "")..);
        from.map(|(key, _)| key)
            .take_while(move |key| key.namespace == namespace)
    }

    /// Stores or removes a PVC, and returns the policies that now treat it differently.
    pub(crate) fn set_pvc(&mut self, key: &ObjectKey, labels: Option<Labels>) -> Vec<ObjectKey> {
        let mut changed = Vec::new();
        if self.pvcs.get(key) == labels.as_ref() {
            return changed;
        }

        let from = self.policies.range_mut(ObjectKey::new(&key.namespace, "")..);
        for (policy_key, Selection { policy, matching }) in
            from.take_while(|(policy_key, _)| policy_key.namespace == key.namespace)
        {
            let after = labels.as_ref().and_then(|labels| policy.spec.selector_of(labels));
            let before = match after {
                Some(index) => matching.insert(key.name.clone(), index),
                None => matching.remove(&key.name),
            };
            if before != after {
                changed.push(policy_key.clone());
            }
        }

        match labels {
            Some(labels) => _ = self.pvcs.insert(key.clone(), labels),
            None => _ = self.pvcs.remove(key),
        }
        changed
    }

    /// Stores a policy. Only a change of its sources reads the namespace's PVCs.
    pub(crate) fn set_policy(&mut self, key: &ObjectKey, policy: &Arc<SnapshotPolicy>) {
        let old = self.policies.remove(key);
        if !policy.spec.has_selector() {
            return;
        }

        let matching = match old {
            Some(old) if old.policy.spec.sources == policy.spec.sources => old.matching,
            Some(_) | None => self
                .pvcs
                .range(ObjectKey::new(&key.namespace, "")..)
                .take_while(|(pvc, _)| pvc.namespace == key.namespace)
                .filter_map(|(pvc, labels)| Some((pvc.name.clone(), policy.spec.selector_of(labels)?)))
                .collect(),
        };
        let policy = Arc::clone(policy);
        self.policies.insert(key.clone(), Selection { policy, matching });
    }

    pub(crate) fn remove_policy(&mut self, key: &ObjectKey) {
        self.policies.remove(key);
    }

    /// The policies whose selectors match the PVC.
    pub(crate) fn selecting<'a>(&'a self, pvc: &'a ObjectKey) -> impl Iterator<Item = &'a ObjectKey> {
        let from = self.policies.range(ObjectKey::new(&pvc.namespace, "")..);
        from.take_while(|(key, _)| key.namespace == pvc.namespace)
            .filter(|(_, selection)| selection.matching.contains_key(&pvc.name))
            .map(|(key, _)| key)
    }

    /// The index of the source that selects the PVC.
    pub(crate) fn selector_of(&self, policy: &SnapshotPolicy, pvc: &str) -> Option<usize> {
        if let Some(cached) = self.policies.get(&ObjectKey::of(policy))
            && std::ptr::eq(Arc::as_ptr(&cached.policy), policy)
        {
            return cached.matching.get(pvc).copied();
        }

        let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
        policy
            .spec
            .selector_of(self.pvcs.get(&ObjectKey::new(namespace, pvc))?)
    }

    /// The names of the PVCs that the cached version of a policy matches, in order.
    pub(crate) fn matching(&self, policy: &ObjectKey) -> impl Iterator<Item = &String> + use<'_> {
        let selection = self.policies.get(policy).into_iter();
        selection.flat_map(|selection| selection.matching.keys())
    }
}
