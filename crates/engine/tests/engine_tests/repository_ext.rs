//! Lets a test take a backup, or restore one, with a single call.

use holdfast_engine::{
    BackupRequest, EngineError, ErrorClass, ProgressCounter, Repository, RestoreOptions, Restored,
    SnapshotInfo,
};
use holdfast_protocol::ids::SnapshotId;
use std::path::Path;

pub trait RepositoryExt: Repository {
    /// Like [`Repository::survey_and_back_up`], without changing the requests.
    fn back_up(
        &mut self,
        requests: &[BackupRequest],
        taken: &mut dyn FnMut(usize, &SnapshotInfo),
    ) -> Result<(), EngineError> {
        self.survey_and_back_up(requests, &|_, _, _| {}, taken)
    }

    /// Finds a snapshot by its ID, plans its restore and executes the plan.
    fn restore(
        &self,
        id: &SnapshotId,
        to: &Path,
        options: &RestoreOptions,
        meter: &ProgressCounter,
    ) -> Result<Restored, EngineError> {
        let listing = self.list()?;
        let snapshot = listing.find(id).ok_or_else(|| {
            EngineError::new(
                ErrorClass::Failed,
                "there is no readable backup",
                id,
                "Check the ID",
            )
        })?;

        self.plan_restore(snapshot, to, options, meter)?.execute()
    }
}

impl<T: Repository + ?Sized> RepositoryExt for T {}
