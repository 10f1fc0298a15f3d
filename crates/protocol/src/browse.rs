//! The protocol in which the kubectl plugin reads files from a browse session (`docs/design/browse.md`).
//!
//! Each message is one line of JSON. The client sends a [`Request`] and reads [`Response`]s up to `Done`, `Missing`
//! or `Error`. The first request on a connection is [`Request::Open`].

use crate::ids::SnapshotId;
use crate::text::escape;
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
/// If a directory lacks a name of a path, the only entry that is shown like it takes its place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub enum Request {
    /// Authenticates the connection and reads the list of snapshots, which all later requests use.
    Open {
        token: String,
        /// Whether the client understands [`Response::Hole`]. A server may ignore this.
        #[serde(default)]
        holes: bool,
    },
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
    /// The server replies with a `Version` for each matching entry of each backup, in any order. The fields are those of
    /// [`crate::pattern::Pattern::new`].
    Search {
        pattern: String,
        #[serde(default)]
        partial: bool,
    },
    /// The server replies with a `Change` for each entry at or below `path` whose type, contents, log, owner or mode differs.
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
    /// The current file continues with this many zero bytes. Unlike with `Data`, the bytes themselves are not sent.
    Hole(u64),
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
    /// The target of a link, in a listing and for a link that has changed. Bytes that are not UTF-8 are replaced.
    pub target: Option<String>,
    /// The path of a non-empty log of this database.
    pub log: Option<String>,
    /// That log.
    pub log_file: Option<Box<File>>,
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

impl File {
    /// The exact path.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.raw_path.as_deref().unwrap_or(self.path.as_bytes())
    }

    /// The path for a table or a message.
    #[must_use]
    pub fn shown(&self) -> String {
        escape(self.bytes())
    }

    /// The path for a request.
    #[must_use]
    pub fn argument(&self) -> String {
        crate::text::exact(self.bytes())
    }

    /// Whether a restore of either gives the same type, owner, mode, contents and log. `same_contents` compares two files,
    /// and is usually [`Self::has_same_fingerprint`].
    #[must_use]
    pub fn is_same_version(&self, other: &Self, same_contents: fn(&Self, &Self) -> bool) -> bool {
        let has_same_log = match (&self.log_file, &other.log_file) {
            (Some(a), Some(b)) => same_contents(a, b),
            (a, b) => a.is_none() && b.is_none(),
        };
        let metadata = |file: &Self| (file.kind, file.mode, file.uid, file.gid);
        metadata(self) == metadata(other) && same_contents(self, other) && has_same_log
    }

    /// Whether two entries of one repository have the same contents.
    #[must_use]
    pub fn has_same_fingerprint(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Change {
    /// The change between two entries at one path, if any. A change inside a directory is not one of the directory itself.
    #[must_use]
    pub fn between(
        before: Option<File>,
        after: Option<File>,
        same_contents: fn(&File, &File) -> bool,
    ) -> Option<Self> {
        let is_unchanged = before
            .as_ref()
            .zip(after.as_ref())
            .is_some_and(|(a, b)| match a.kind {
                Kind::Directory => a.is_same_version(b, |_, _| true),
                Kind::File | Kind::Symlink | Kind::Special => a.is_same_version(b, same_contents),
            });
        (!is_unchanged).then_some(Self { before, after })
    }

    /// The entry in the newer backup or, if it was removed, in the older one.
    #[must_use]
    pub fn file(&self) -> Option<&File> {
        self.after.as_ref().or(self.before.as_ref())
    }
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
    const_hex::encode(Sha256::digest(bytes))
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
