//! Decides which backups and restores no longer matter, so that their failures are not reported for ever.

use std::collections::BTreeSet;

use holdfast_api::SnapshotPolicy;
use kube::api::DynamicObject;

use crate::client::backup_source::BackupSource;
use crate::client::kinds::Kind;

/// The protected sources, and the successful runs among the objects visited so far.
#[derive(Default)]
pub struct History<'a> {
    protected: BTreeSet<BackupSource<'a>>,
    backed_up: BTreeSet<BackupSource<'a>>,
    /// The namespace and name of each restored PVC.
    restored: BTreeSet<(Option<&'a str>, &'a str)>,
}

impl<'a> History<'a> {
    pub fn new(policies: &'a [SnapshotPolicy]) -> Self {
        let mut this = Self::default();
        for policy in policies.iter().filter(|policy| !policy.spec.suspend) {
            for pvc in policy.reported_pvcs() {
                let sources = policy.spec.repository_refs().map(|repository| BackupSource {
                    namespace: policy.metadata.namespace.as_deref(),
                    policy: policy.metadata.name.as_deref(),
                    pvc: Some(pvc),
                    repository: Some(&repository.name),
                });
                this.protected
                    .extend(sources.flat_map(BackupSource::with_partial_forms));
            }
        }
        this
    }

    /// Records an object, and returns whether it is superseded: a later run for its PVC succeeded, or its policy no
    /// longer backs up the PVC. Objects must be visited newest first.
    pub fn visit(&mut self, kind: &Kind, object: &'a DynamicObject) -> bool {
        let phase = object.data["status"]["phase"].as_str().unwrap_or_default();
        match (kind.name.as_str(), phase) {
            ("Snapshot", "Succeeded" | "Failed") => {
                let source = BackupSource::of(object);
                let is_superseded = self.backed_up.contains(&source) || !self.protected.contains(&source);
                if phase == "Succeeded" {
                    self.backed_up.extend(source.with_partial_forms());
                }
                is_superseded
            }
            ("Snapshot", "Pending") => {
                let source = BackupSource::of(object);
                source.pvc.is_some() && !self.protected.contains(&source)
            }
            ("Restore", "Completed" | "Failed") => {
                let target = &object.data["spec"]["target"];
                let Some(name) = target["pvc"]["name"]
                    .as_str()
                    .or(target["pvcRef"]["name"].as_str())
                else {
                    return false;
                };
                let pvc = (object.metadata.namespace.as_deref(), name);
                let is_superseded = self.restored.contains(&pvc);
                if phase == "Completed" && object.data["spec"]["dryRun"] != true {
                    self.restored.insert(pvc);
                }
                is_superseded
            }
            _ => false,
        }
    }
}
