//! The protocol in which the kubectl plugin reads files from a browse session (`docs/design/browse.md`).
//!
//! Each message is one line of JSON. The client sends a [`Request`] and reads [`Response`]s up to `Done`, `Missing`
//! or `Error`. The first request on a connection is [`Request::Open`].

use crate::ids::SnapshotId;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;
use sha2::{Digest as _, Sha256};
use std::io::{self, BufRead, Write};

/// The loopback port of a session's pod.
pub const PORT: u16 = 51_516;

/// Seconds from the creation of a session's Restore after which it is deleted, even if it is in use.
pub const LIFETIME_SECONDS: i64 = 3_600;

/// Maximum bytes of one line, and of one [`Response::Data`].
pub const FRAME_LIMIT: usize = 1 << 20;

/// The settings of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Session {
    /// The [`digest`] of the token that clients must send.
    pub token_hash: String,
    /// Loopback port to listen on. 0 selects a free port, which the mover logs.
    pub port: u16,
    /// Seconds without a request after which a connection, or a session without connections, ends.
    pub idle_seconds: u64,
    /// Also serve the source's snapshots that other clusters and tools took.
    pub other_clusters: bool,
}

/// A question to a session. `backup`, `from` and `to` are snapshot IDs, and paths are relative to the volume's root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub enum Request {
    /// Authenticates the connection and reads the list of snapshots, which all later requests use.
    Open { token: String },
    /// The server replies with one `Backup`, if any matches.
    Select(Wanted),
    /// The server replies with a `File` for each entry of a directory, or for `path` itself if it is not a directory.
    List {
        backup: SnapshotId,
        path: String,
        recursive: bool,
    },
    /// The server replies with a `File` for `path` and for everything below it, parents first. Each is followed by its `Data`.
    Read { backup: SnapshotId, path: String },
    /// The server replies with a `Version` for each backup that has `path`, oldest first, and an `Unreadable` for each that may.
    Find { path: String },
    /// The server replies with a `Version` for each matching entry of each backup, in any order. The pattern is a glob,
    /// which matches in every directory if it has no slash.
    Search { pattern: String },
    /// The server replies with a `Change` for each entry at or below `path` whose type, contents, owner or mode differs.
    Diff {
        from: SnapshotId,
        to: SnapshotId,
        path: String,
    },
}

impl Request {
    /// Reads a request, which a newer plugin may have sent. Unknown options that are `null` or `false` are ignored.
    ///
    /// # Errors
    /// A message for the user if the request is unknown or sets an unknown option, without which the answer could be wrong.
    pub fn decode(json: &Value) -> Result<Self, String> {
        let unsupported =
            |cause| format!("the operator is older than the plugin ({cause}): upgrade Holdfast");
        let request = Self::deserialize(json).map_err(|error| unsupported(error.to_string()))?;

        let known = serde_json::json!(request);
        for (kind, options) in json.as_object().into_iter().flatten() {
            for (name, value) in options.as_object().into_iter().flatten() {
                if known[kind].get(name).is_none() && !value.is_null() && *value != false {
                    return Err(unsupported(format!("unknown option `{name}`")));
                }
            }
        }
        Ok(request)
    }
}

/// Selects a backup as a Restore does.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Wanted {
    /// Selects this snapshot. Otherwise the newest is selected.
    pub id: Option<SnapshotId>,
    /// Considers only snapshots whose data is from this time or earlier.
    pub as_of: Option<Timestamp>,
    /// IDs, shortened by [`crate::work::short_id`], that only `id` can select.
    pub binned: Vec<String>,
}

/// A part of an answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Response {
    /// The selected backup.
    Backup(Backup),
    /// An entry of a backup.
    File(File),
    /// This many raw bytes follow the line. They continue the contents, or the link target, of the last `File`.
    Data(usize),
    /// A backup and its version of the path.
    Version(Backup, File),
    /// A backup that could not be searched, and why.
    Unreadable(Backup, String),
    /// A difference between two backups.
    Change(Box<Change>),
    /// The answer is complete.
    Done,
    /// The path does not exist. Holds the newest backup that has it.
    Missing(Option<Backup>),
    /// The request failed, possibly after a part of the answer.
    Error(String),
}

/// A snapshot in the repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// Full snapshot ID.
    pub id: SnapshotId,
    /// The time that the backup's data is from.
    pub started: Timestamp,
}

/// The type of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A device, socket or pipe, or a type that only a newer mover knows.
    #[serde(other)]
    Special,
}

/// A file, directory or link in a snapshot. Its path is untrusted: it may be absolute or contain `..`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct File {
    /// Relative to the snapshot's root. Bytes that are not UTF-8 are replaced.
    pub path: String,
    /// The exact path, if it is not UTF-8.
    pub raw_path: Option<Vec<u8>>,
    /// The type.
    #[serde(rename = "type")]
    pub kind: Kind,
    /// Bytes of a file's contents or of a link's target; otherwise 0.
    pub size: u64,
    /// The target of a link, in the reply to [`Request::List`]. Bytes that are not UTF-8 are replaced.
    pub target: Option<String>,
    /// The path of a non-empty log of this database, in the reply to [`Request::List`] of the file or its directory.
    pub log: Option<String>,
    /// POSIX permission bits.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Modification time, if recorded.
    pub modified: Option<Timestamp>,
    /// Entries of one repository with the same fingerprint have the same contents.
    pub fingerprint: String,
}

/// One path in two backups. At least one side is set.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Absent if the entry was added.
    pub before: Option<File>,
    /// Absent if the entry was removed.
    pub after: Option<File>,
}

/// SHA-256 as 64 lowercase hexadecimal digits.
#[must_use]
pub fn digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Writes one message.
///
/// # Errors
/// If writing fails.
pub fn send(to: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    to.write_all(&line)
}

/// Reads one message.
///
/// # Errors
/// At the end of the input, or if the line is invalid or longer than [`FRAME_LIMIT`].
pub fn receive<T: DeserializeOwned>(from: &mut impl BufRead) -> io::Result<T> {
    let mut line = Vec::new();
    io::Read::take(from, FRAME_LIMIT as u64).read_until(b'\n', &mut line)?;
    Ok(serde_json::from_slice(&line)?)
}
