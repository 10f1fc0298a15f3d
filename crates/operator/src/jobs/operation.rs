//! The table of mover operations: how the Job of each one is labelled, locked, limited, mounted and cleaned up.

use super::driver::limits::Class;
use crate::cache::views::JobView;
use crate::repository_state::lock::{self, Operation::Backup, Operation::Maintenance, Operation::Pin};
use holdfast_api::names;
use holdfast_protocol::work::Operation;
use {Access::*, Cleanup::*, Lock::*};

/// Default `podStartupDeadlineSeconds` of the Jobs whose schedule starts another run.
pub(crate) const DEFAULT_STARTUP_SECONDS: i64 = 300;
const STARTUP: Option<i64> = Some(DEFAULT_STARTUP_SECONDS);

/// The properties that all Jobs of an operation share.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Profile {
    /// The value of [`names::OP_LABEL`].
    pub label: &'static str,
    pub lock: Lock,
    pub mount: Access,
    /// The concurrency limit toward which the Job counts.
    pub class: Option<Class>,
    /// How long the pod may take to start, unless the object sets a deadline.
    pub startup_seconds: Option<i64>,
    pub cleanup: Cleanup,
}

/// How the repository's volume is mounted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    ReadOnly,
    ReadWrite,
}

/// Who takes the repository lock. A Job that needs the lock is never created for a read-only repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lock {
    NotNeeded,
    /// [`super::start`] takes it.
    OnStart(lock::Operation),
    /// The controller takes it earlier, because it verifies the Job's input under it.
    HeldByCaller,
}

/// What happens to a Job after its result is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cleanup {
    Delete,
    /// The Job also has no owner reference, so that deleting its repository object cannot stop it.
    DeleteUnowned,
    /// The Job and its log stay for the default time.
    DefaultTtl,
    /// The Job and its log stay for the mover's `ttlSecondsAfterFinished`.
    ConfiguredTtl,
}

/// Defines one constant for each row, and [`ALL`].
macro_rules! table {
    ($($name:ident: $label:ident, $lock:expr, $mount:expr, $class:expr, $startup:expr, $cleanup:expr;)*) => {
        $(pub(crate) const $name: Profile = Profile {
            label: names::$label, lock: $lock, mount: $mount,
            class: $class, startup_seconds: $startup, cleanup: $cleanup,
        };)*
        pub(crate) const ALL: &[Profile] = &[$($name),*];
    };
}

table! {
    //            label             lock                  mount      class                      startup  cleanup
    BOOTSTRAP:    OP_BOOTSTRAP,     NotNeeded,            ReadWrite, None,                      None,    Delete;
    LIST:         OP_LIST,          NotNeeded,            ReadWrite, None,                      None,    Delete;
    BACKUP:       OP_BACKUP,        OnStart(Backup),      ReadWrite, Some(Class::Backup),       STARTUP, ConfiguredTtl;
    PIN:          OP_PIN,           OnStart(Pin),         ReadWrite, None,                      None,    Delete;
    MAINTAIN:     OP_MAINTENANCE,   OnStart(Maintenance), ReadWrite, None,                      STARTUP, Delete;
    DELETE_BATCH: OP_DELETE_BATCH,  HeldByCaller,         ReadWrite, None,                      None,    DeleteUnowned;
    RESOLVE:      OP_RESOLVE,       NotNeeded,            ReadOnly,  Some(Class::Restore),      None,    DefaultTtl;
    BROWSE:       OP_RESOLVE,       NotNeeded,            ReadOnly,  None,                      None,    DefaultTtl;
    RESTORE:      OP_RESTORE,       NotNeeded,            ReadOnly,  Some(Class::Restore),      None,    ConfiguredTtl;
    VERIFY:       OP_VERIFY,        NotNeeded,            ReadOnly,  Some(Class::Verification), None,    Delete;
    REPLICATE:    OP_REPLICATE,     NotNeeded,            ReadOnly,  Some(Class::Backup),       STARTUP, Delete;
    SERVE_READS:  SERVER_COMPONENT, NotNeeded,            ReadOnly,  None,                      None,    Delete;
    SERVE:        SERVER_COMPONENT, NotNeeded,            ReadWrite, None,                      None,    Delete;
}

impl Profile {
    pub fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Bootstrap { .. } | Operation::Probe => BOOTSTRAP,
            Operation::List { .. } => LIST,
            Operation::Verify { .. } => VERIFY,
            Operation::Pin { .. } => PIN,
            Operation::Backup { .. } => BACKUP,
            Operation::Resolve { .. } => RESOLVE,
            Operation::Browse { .. } => BROWSE,
            Operation::Restore { .. } => RESTORE,
            Operation::Replicate(_) => REPLICATE,
            Operation::Maintain { .. } => MAINTAIN,
            Operation::DeleteBatch { .. } => DELETE_BATCH,
            Operation::Serve { read_only: true, .. } => SERVE_READS,
            Operation::Serve { read_only: false, .. } => SERVE,
        }
    }

    /// The profile that an existing Job's label names.
    pub fn of_job(job: &JobView) -> Option<Self> {
        let label = job.label(names::OP_LABEL)?;
        ALL.iter().copied().find(|profile| profile.label == label)
    }
}
