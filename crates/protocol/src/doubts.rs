//! The list of the databases whose copies in a backup may be inconsistent, and the causes.

use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// Maximum size of [`Doubts`] in bytes of JSON, so that a Job's result fits in the pod's termination message.
const LIMIT: usize = 600;
/// The name that stands for the databases that [`Doubts`] does not list.
pub const UNLISTED: &str = "…";
/// Stands for a cause that this version does not know, or that was not recorded.
pub const UNKNOWN_CAUSE: &str = "Unknown";

/// The name of a [`DoubtCause`], by the name of the database.
pub type Doubts = BTreeMap<String, String>;

/// Why the copy of a database may be inconsistent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DoubtCause {
    /// It never stood still long enough to be copied.
    Busy,
    /// Its written files exceed what the Job may copy to the node's disk.
    TooLarge,
    /// Its log is excluded, or on another volume.
    LogMissing,
    /// It has a tablespace.
    Tablespace,
    /// It changed on a network file system.
    NetworkStorage,
    /// It changed although a hook had paused the application.
    Paused,
    /// The driver copied it file by file.
    FileCopy,
    /// It is a live block volume that is in use.
    BlockDevice,
    /// It is a Git repository that never stood still.
    Git,
}

impl DoubtCause {
    /// `None` if this version does not know the name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::deserialize(json!(name)).ok()
    }
}

/// Adds a database, or [`UNLISTED`] if it does not fit.
pub(crate) fn add(doubts: &mut Doubts, name: String, cause: Option<DoubtCause>) {
    let cause = json!(cause).as_str().unwrap_or(UNKNOWN_CAUSE).to_owned();
    doubts.entry(name.clone()).or_insert(cause);

    // The marker does not count, so that a list which was cut loses nothing more when it is read.
    let listed = doubts.iter().filter(|(name, _)| *name != UNLISTED);
    if listed.map(|entry| json!(entry).to_string().len()).sum::<usize>() > LIMIT {
        doubts.remove(&name);
        doubts.insert(UNLISTED.to_owned(), UNKNOWN_CAUSE.to_owned());
    }
}
