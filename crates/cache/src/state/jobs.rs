//! Stores mover Jobs, and requeues the objects that wait for them.

use super::{Kind, State, deletion_queue, link, unlink};
use crate::keys::{self, ObjectKey, QueueKey};
use crate::views::JobView;
use crate::{Cache, Dirty};
use holdfast_api::names;
use std::collections::BTreeSet;
use std::sync::Arc;

impl State {
    pub(super) fn set_job(&mut self, new: Arc<JobView>, dirty: &mut BTreeSet<Dirty>) {
        let key = new.key();
        if let Some(old) = self.jobs.insert(key.clone(), Arc::clone(&new)) {
            self.unlink_job(&old);
        } else if !self.listing.contains_key(&Kind::Job) {
            // Only a watch delivers Jobs in the order in which they ran.
            let maintained = new.annotation(names::MAINTENANCE_REPOSITORY_ID);
            self.maintained.extend(maintained.map(str::to_owned));
        }
        if let Some(unique_id) = written_repository(&new) {
            self.maintained.remove(unique_id);
        }

        // A tenant can set the owner label, but admission reserves the operation label.
        if new.label(names::OP_LABEL).is_some()
            && let Some(owner) = new.label(names::OWNER_UID_LABEL)
        {
            link(&mut self.jobs_by_owner, owner.to_owned(), key.clone());
        }
        if !new.is_terminal() {
            self.unfinished_jobs.insert(key.clone());
        }
        if let Some(repository) = new.uploads_to() {
            link(&mut self.uploading_jobs, repository.to_owned(), key.clone());
        }
        if new.label(names::OP_LABEL) == Some(names::OP_DELETE_BATCH) {
            self.batch_jobs.insert(key);
        }

        self.job_changed(&new, dirty);
    }

    pub(super) fn unlink_job(&mut self, old: &JobView) {
        let key = old.key();
        if let Some(owner) = old.label(names::OWNER_UID_LABEL) {
            unlink(&mut self.jobs_by_owner, &owner.to_owned(), &key);
        }
        if let Some(repository) = old.uploads_to() {
            unlink(&mut self.uploading_jobs, &repository.to_owned(), &key);
        }
        self.unfinished_jobs.remove(&key);
        self.batch_jobs.remove(&key);
    }

    /// Requeues the objects named in a Job's annotations.
    pub(crate) fn job_changed(&self, job: &JobView, dirty: &mut BTreeSet<Dirty>) {
        let mut key = job.key();
        // The owner of a central Job is in another namespace. A forged label only causes a reconcile.
        if let Some(tenant) = job.label(names::TENANT_LABEL) {
            tenant.clone_into(&mut key.namespace);
        }

        let owner = job.annotation(names::JOB_OWNER).unwrap_or_default();
        match job.label(names::OP_LABEL) {
            Some(names::OP_BACKUP) => {
                let snapshot = ObjectKey::new(&key.namespace, owner);
                match self.snapshots.get(&snapshot) {
                    Some(view) => {
                        self.snapshot_changed(&view, dirty);

                        // A Restore into the same PVC may be waiting for this Job.
                        if job.is_terminal()
                            && let Some(pvc) = view.recorded_pvc()
                            && let Some(restores) =
                                self.restores_by_pvc.get(&ObjectKey::new(&key.namespace, pvc))
                        {
                            dirty.extend(restores.iter().cloned().map(Dirty::Restore));
                        }
                    }
                    None => {
                        dirty.insert(Dirty::Snapshot(snapshot));
                    }
                }
                // The deletion controller resumes cached Jobs, and a relist can show the suspension after the batch.
                if job.is_suspended_for_batch()
                    && let Some(id) = job.annotation(names::BACKUP_REPOSITORY_ID)
                {
                    dirty.insert(deletion_queue(&id.into()));
                }
            }
            Some(names::OP_FIRST_MOUNT) => {
                dirty.insert(Dirty::Snapshot(ObjectKey::new(&key.namespace, owner)));
            }
            Some(names::OP_PIN) => {
                dirty.insert(Dirty::Snapshot(ObjectKey::new(&key.namespace, owner)));
                // Deletions may be waiting for this Job.
                if job.is_terminal()
                    && let Some(id) = job.annotation(names::PIN_REPOSITORY_ID)
                {
                    dirty.insert(deletion_queue(&id.into()));
                }
            }
            Some(names::OP_REPLICATE) => {
                dirty.insert(Dirty::Replication(ObjectKey::new(&key.namespace, owner)));
            }
            Some(names::OP_VERIFY) => {
                dirty.insert(Dirty::Policy(ObjectKey::new(&key.namespace, owner)));
            }
            Some(names::OP_RESTORE | names::OP_RESOLVE) => {
                dirty.insert(Dirty::Restore(ObjectKey::new(&key.namespace, owner)));
            }
            Some(names::OP_BOOTSTRAP | names::OP_LIST) => {
                if let Some(repository) = keys::parse_repository(owner) {
                    dirty.insert(Dirty::Repository(repository));
                }
            }
            Some(names::OP_MAINTENANCE) => {
                dirty.insert(Dirty::Maintenance(ObjectKey::new(&key.namespace, owner)));
                // Deletions and other Maintenance objects may be waiting for this Job.
                if job.is_terminal()
                    && let Some(id) = job.annotation(names::MAINTENANCE_REPOSITORY_ID)
                {
                    let queue = QueueKey::Physical(id.into());
                    self.requeue_maintenances(&queue, dirty);
                    dirty.insert(Dirty::DeletionQueue(queue));
                }
            }
            Some(names::OP_DELETE_BATCH) => {
                if let Some(repository) = keys::parse_repository(owner) {
                    dirty.insert(Dirty::DeletionQueue(self.queue_of(&repository)));
                    self.requeue_maintenances(&self.queue_of(&repository), dirty);
                }
            }
            _ => {}
        }
    }
}

/// The unique ID of the repository that a backup, pin or delete Job writes to.
fn written_repository(job: &JobView) -> Option<&str> {
    job.annotation(names::BACKUP_REPOSITORY_ID)
        .or(job.annotation(names::PIN_REPOSITORY_ID))
        .or(job.annotation(names::DELETE_REPOSITORY_ID))
}

impl Cache {
    /// Whether this process has seen a maintenance Job of the repository begin, and no Job has written to it since.
    #[must_use]
    pub fn is_unchanged_since_maintenance(&self, unique_id: &str) -> bool {
        let is_writing = |job: &Arc<JobView>| written_repository(job) == Some(unique_id);
        self.read().maintained.contains(unique_id) && !self.unfinished_jobs().iter().any(is_writing)
    }
}
