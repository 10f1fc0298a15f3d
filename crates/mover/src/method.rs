//! The two ways to replace files. The checks of a restore choose one, and its marker records it for later attempts.

use holdfast_engine::Attempt;
use serde::{Deserialize, Serialize};

/// How a restore treats the files that it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Method {
    /// Each file stays until the engine writes its replacement, which has no holes.
    Overwrite,
    /// All files are deleted before the first is written. This needs the least room, and allows sparse files.
    DeleteFirst,
}

/// How one attempt of a restore writes files.
#[derive(Clone, Copy)]
pub(crate) struct Strategy {
    pub(crate) method: Method,
    pub(crate) attempt: Attempt,
}
