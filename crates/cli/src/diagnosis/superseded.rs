//! Decides which backups and restores no longer matter, so that their failures are not reported for ever.

use std::collections::BTreeSet;

use holdfast_api::restore::RestorePhase;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Restore, Snapshot, SnapshotPolicy};

use crate::backups::backup_source::BackupSource;
use crate::client::any_object::AnyObject;

/// The protected sources, and the successful runs among the objects visited so far.
#[derive(Default)]
pub struct History<'a> {
    protected: BTreeSet<BackupSource<'a>>,
    backed_up: BTreeSet<BackupSource<'a>>,
    /// The namespace and name of each restored PVC.
    restored: BTreeSet<(Option<&'a str>, &'a str)>,
}

impl<'a> History<'a> {
    pub fn new(policies: impl Iterator<Item = &'a SnapshotPolicy>) -> Self {
        let mut this = Self::default();
        for policy in policies.filter(|policy| !policy.spec.suspend) {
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
    pub fn visit(&mut self, object: &'a AnyObject) -> bool {
        if let Some((snapshot, phase)) = object.get().zip(object.snapshot_phase()) {
            self.visit_backup(snapshot, phase)
        } else if let Some((restore, phase)) = object.get().zip(object.restore_phase()) {
            self.visit_restore(restore, phase)
        } else {
            false
        }
    }

    fn visit_backup(&mut self, snapshot: &'a Snapshot, phase: SnapshotPhase) -> bool {
        let source = BackupSource::of(snapshot);
        let is_retried = snapshot
            .status
            .iter()
            .any(|status| status.retried_failure().is_some());
        match if is_retried { SnapshotPhase::Failed } else { phase } {
            SnapshotPhase::Succeeded | SnapshotPhase::Failed => {
                let is_superseded = self.backed_up.contains(&source) || !self.protected.contains(&source);
                if phase == SnapshotPhase::Succeeded {
                    self.backed_up.extend(source.with_partial_forms());
                }
                is_superseded
            }
            SnapshotPhase::Pending => source.pvc.is_some() && !self.protected.contains(&source),
            SnapshotPhase::Running
            | SnapshotPhase::Deleting
            | SnapshotPhase::Discovered
            | SnapshotPhase::Unchanged
            | SnapshotPhase::Unknown => false,
        }
    }

    fn visit_restore(&mut self, restore: &'a Restore, phase: RestorePhase) -> bool {
        let Some(name) = target_pvc(restore) else {
            return false;
        };
        let pvc = (restore.metadata.namespace.as_deref(), name);
        let has_ended = matches!(phase, RestorePhase::Completed | RestorePhase::Failed);
        let is_superseded = has_ended && self.restored.contains(&pvc);
        if phase == RestorePhase::Completed && !restore.spec.dry_run {
            self.restored.insert(pvc);
        }
        is_superseded
    }
}

/// The name of the new or existing PVC that the Restore writes to.
pub fn target_pvc(restore: &Restore) -> Option<&str> {
    let target = &restore.spec.target;
    let new = target.pvc.as_ref().map(|pvc| pvc.name.as_str());
    new.or(target.pvc_ref.as_ref().map(|pvc| pvc.name.as_str()))
}
