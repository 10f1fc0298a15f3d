//! A file lock that stops two processes from creating a repository in the same directory.

use crate::{EngineError, ErrorClass};
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;

/// Creates the directory and locks it until the returned file is dropped. Proceeds unlocked on filesystems
/// without lock support.
pub(crate) fn creation(context: &str, at: &Path) -> Result<File, EngineError> {
    let unwritable = |cause: io::Error| {
        let advice = "Check that the volume is mounted and writable for the Job's user";
        EngineError::new(ErrorClass::Unreachable, context, cause, advice)
    };

    fs::create_dir_all(at).map_err(unwritable)?;
    let lock = File::open(at).map_err(unwritable)?;

    match lock.try_lock() {
        Ok(()) | Err(TryLockError::Error(_)) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(EngineError::new(
            ErrorClass::Failed,
            context,
            "another process is creating a repository in the same directory",
            "Wait for it to finish, then connect",
        )),
    }
}
