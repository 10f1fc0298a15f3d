//! Answers the requests of one connection to a browse session.

use super::search;
use crate::resolve::resolve_in;
use crate::tree::{self, Node, Pair};
use holdfast_engine::files::{Entry, FileKind, OwnerAndMode, Reader};
use holdfast_engine::{EngineError, ErrorClass, Listing, SnapshotInfo};
use holdfast_protocol::browse::{
    Backup, Change, FRAME_LIMIT, File, Kind, Request, Response, Wanted, digest, send,
};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::pattern::Pattern;
use holdfast_protocol::restore::{Lookup, SnapshotQuery};
use holdfast_protocol::zeros::is_zero;
use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;

/// The number of files whose contents are requested from the engine at once.
const FILES_PER_READ: usize = 1_000;
/// Maximum matches of a search, because the client keeps them in memory.
const MAX_MATCHES: usize = 200_000;
/// Linux's limit for the target of a link.
const MAX_TARGET_BYTES: u64 = 4_096;
/// The number of hexadecimal digits in [`File::fingerprint`].
const FINGERPRINT_LENGTH: usize = 16;

/// The last message of an answer.
type Answer = Result<Response, EngineError>;

/// What one connection can read. Requests name snapshots and paths, never the repository's objects.
pub(super) struct View<'a> {
    /// Only the snapshots that the session serves.
    pub(super) listing: Listing,
    pub(super) reader: Box<dyn Reader + 'a>,
    pub(super) source: &'a SnapshotQuery,
    pub(super) cluster: &'a str,
    /// Whether zeros may be sent as [`Response::Hole`].
    pub(super) holes: bool,
}

/// An entry whose contents are read later, together with those of others.
struct PendingFile {
    file: File,
    entry: Entry,
}

impl PendingFile {
    fn new(node: &Node) -> Self {
        Self {
            file: describe(node),
            entry: node.entry.clone(),
        }
    }
}

fn failed(why: impl Display) -> EngineError {
    let advice = "List the backups with the plugin's `snapshots` command";
    EngineError::new(ErrorClass::Failed, "cannot read the backup", why, advice)
}

fn emit(output: &mut impl Write, response: &Response) -> Result<(), EngineError> {
    send(output, response).map_err(failed)
}

impl View<'_> {
    pub(super) fn answer(&self, request: &Request, output: &mut impl Write) -> Answer {
        match request {
            Request::Open { .. } => Ok(Response::Done),
            Request::Select(wanted) => self.select(wanted, output),
            Request::List {
                backup,
                path,
                recursive,
            } => self.list(backup, &tree::relative(path), *recursive, output),
            Request::Read { backup, path } => self.read(backup, &tree::relative(path), output),
            Request::Find { path } => self.find(&tree::relative(path), output),
            Request::Search { pattern, partial } => self.search(&Pattern::new(pattern, *partial), output),
            Request::Diff { from, to, path } => self.diff(from, to, &tree::relative(path), output),
        }
    }

    fn entry(&self, id: &SnapshotId, path: &Path) -> tree::Found {
        let Some(snapshot) = self.listing.find(id) else {
            return Err(failed(format!("the source has no backup {id}")));
        };
        tree::look_up(&*self.reader, &[snapshot], path).remove(0)
    }

    fn missing_response(&self, path: &Path) -> Response {
        let all: Vec<_> = self.listing.snapshots.iter().collect();
        Response::Missing(tree::newest_with(&*self.reader, &all, path).map(backup))
    }

    fn select(&self, wanted: &Wanted, output: &mut impl Write) -> Answer {
        let query = SnapshotQuery {
            snapshot_id: wanted.id.clone(),
            as_of: wanted.as_of,
            now: Some(jiff::Timestamp::now()),
            binned: wanted.binned.clone(),
            offset: 0,
            others: None,
            ..self.source.clone()
        };

        match resolve_in(&self.listing, self.cluster, &query) {
            Ok(Lookup {
                found: Some(found), ..
            }) => {
                let id = found.snapshot_id;
                let started = found.data_time.unwrap_or(found.start_time);
                emit(output, &Response::Backup(Backup { id, started }))?;
                Ok(Response::Done)
            }
            Ok(_) => Ok(Response::Done),
            Err(error) => Ok(Response::Error(error.failure.message)),
        }
    }

    fn list(&self, id: &SnapshotId, start: &Path, recursive: bool, output: &mut impl Write) -> Answer {
        let Some(top) = self.entry(id, start)? else {
            return Ok(self.missing_response(start));
        };

        // The walk visits `top` first, and a directory's listing omits the directory itself.
        let mut skip_top = top.entry.is_directory();
        let mut links = Vec::new();
        tree::walk(&*self.reader, top, |node| {
            if std::mem::take(&mut skip_top) {
                return Ok(true);
            }

            if has_target(node) {
                links.push(PendingFile::new(node));
            } else {
                emit(output, &Response::File(describe(node)))?;
            }

            if links.len() >= FILES_PER_READ {
                self.send_links(std::mem::take(&mut links), output)?;
            }
            Ok(recursive)
        })?;

        self.send_links(links, output)?;
        Ok(Response::Done)
    }

    fn send_links(&self, links: Vec<PendingFile>, output: &mut impl Write) -> Result<(), EngineError> {
        let mut files = self.with_targets(links).into_iter();
        files.try_for_each(|file| emit(output, &Response::File(file)))
    }

    /// Reads the target of each symbolic link. If the read fails, the links are returned with no target.
    fn with_targets(&self, links: Vec<PendingFile>) -> Vec<File> {
        let entries: Vec<&Entry> = links.iter().map(|link| &link.entry).collect();
        let mut targets = vec![0_u8; entries.iter().map(|entry| entry.size as usize).sum()];
        let mut unwritten = targets.as_mut_slice();
        let is_complete = self.reader.contents(&entries, &mut unwritten).is_ok() && unwritten.is_empty();

        let mut rest = targets.as_slice();
        let files = links.into_iter().map(|PendingFile { mut file, entry }| {
            let (target, others) = rest.split_at(entry.size as usize);
            file.target = is_complete.then(|| String::from_utf8_lossy(target).into_owned());
            rest = others;
            file
        });
        files.collect()
    }

    fn read(&self, id: &SnapshotId, start: &Path, output: &mut impl Write) -> Answer {
        let Some(top) = self.entry(id, start)? else {
            return Ok(self.missing_response(start));
        };

        let mut pending = Vec::new();
        tree::walk(&*self.reader, top, |node| {
            if node.entry.size > 0 {
                pending.push(PendingFile::new(node));
            } else {
                emit(output, &Response::File(describe(node)))?;
            }

            if pending.len() >= FILES_PER_READ {
                self.send_contents(&std::mem::take(&mut pending), output)?;
            }
            Ok(true)
        })?;

        self.send_contents(&pending, output)?;
        Ok(Response::Done)
    }

    fn send_contents(&self, files: &[PendingFile], output: &mut impl Write) -> Result<(), EngineError> {
        let entries: Vec<&Entry> = files.iter().map(|pending| &pending.entry).collect();
        let mut splitter = Splitter {
            output,
            files,
            left: 0,
            holes: self.holes,
        };

        self.reader.contents(&entries, &mut splitter)?;
        if splitter.left > 0 || !splitter.files.is_empty() {
            return Err(failed("a file is shorter than the backup records"));
        }
        Ok(())
    }

    fn find(&self, path: &Path, output: &mut impl Write) -> Answer {
        let mut all: Vec<_> = self.listing.snapshots.iter().collect();
        all.sort_by_key(|snapshot| snapshot.start);

        for (snapshot, found) in all.iter().zip(tree::look_up(&*self.reader, &all, path)) {
            match found {
                Ok(None) => {}
                Ok(Some(node)) => emit(output, &Response::Version(backup(snapshot), describe(&node)))?,
                Err(error) => emit(output, &Response::Unreadable(backup(snapshot), error.to_string()))?,
            }
        }
        Ok(Response::Done)
    }

    fn search(&self, pattern: &Pattern, output: &mut impl Write) -> Answer {
        let mut matches = 0;

        search::search(
            &*self.reader,
            &self.listing.snapshots,
            pattern,
            |snapshot, node| {
                matches += 1;
                if matches > MAX_MATCHES {
                    let why = format!("they have more than {MAX_MATCHES} matches");
                    return Err(EngineError::new(
                        ErrorClass::Failed,
                        "cannot search the backups",
                        why,
                        "Use a narrower pattern",
                    ));
                }

                emit(output, &Response::Version(backup(snapshot), describe(node)))
            },
        )?;
        Ok(Response::Done)
    }

    fn diff(&self, from: &SnapshotId, to: &SnapshotId, start: &Path, output: &mut impl Write) -> Answer {
        let top = Pair {
            older: self.entry(from, start)?,
            newer: self.entry(to, start)?,
        };
        if top.is_empty() {
            return Ok(self.missing_response(start));
        }

        let mut links = Vec::new();
        tree::walk_pairs(&*self.reader, top, |Pair { older, newer }| {
            let (before, after) = (older.as_ref().map(describe), newer.as_ref().map(describe));
            let sides = before.as_ref().zip(after.as_ref());
            let is_identical = sides.is_some_and(|(a, b)| a.kind == b.kind && a.has_same_fingerprint(b));
            match (
                Change::between(before, after, File::has_same_fingerprint),
                older,
                newer,
            ) {
                (None, ..) => {}
                (Some(_), Some(older), Some(newer)) if has_target(older) && has_target(newer) => {
                    links.extend([older, newer].map(PendingFile::new));
                }
                (Some(change), ..) => emit(output, &Response::Change(Box::new(change)))?,
            }

            if links.len() >= FILES_PER_READ {
                self.send_changed_links(std::mem::take(&mut links), output)?;
            }
            Ok(!is_identical)
        })?;

        self.send_changed_links(links, output)?;
        Ok(Response::Done)
    }

    /// Sends a `Change` for each changed symlink. `links` consists of pairs: the older version, and then the newer one.
    fn send_changed_links(
        &self,
        links: Vec<PendingFile>,
        output: &mut impl Write,
    ) -> Result<(), EngineError> {
        let mut files = self.with_targets(links).into_iter();
        while let before @ Some(_) = files.next() {
            let after = files.next();
            emit(output, &Response::Change(Box::new(Change { before, after })))?;
        }
        Ok(())
    }
}

fn has_target(node: &Node) -> bool {
    node.entry.info.kind == FileKind::Symlink && node.entry.size <= MAX_TARGET_BYTES
}

/// Divides the concatenated contents of non-empty files into `File`, `Data` and `Hole` messages.
struct Splitter<'a, W> {
    output: &'a mut W,
    /// The files that have not begun.
    files: &'a [PendingFile],
    /// Bytes that the current file still lacks.
    left: u64,
    holes: bool,
}

impl<W: Write> Write for Splitter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.left == 0 {
            let Some((PendingFile { file, .. }, rest)) = self.files.split_first() else {
                return Err(io::Error::other("a file is longer than the backup records"));
            };
            send(self.output, &Response::File(file.clone()))?;
            self.files = rest;
            self.left = file.size;
        }

        let length = self.left.min(bytes.len().min(FRAME_LIMIT) as u64) as usize;
        if self.holes && is_zero(&bytes[..length]) {
            send(self.output, &Response::Hole(length as u64))?;
        } else {
            send(self.output, &Response::Data(length))?;
            self.output.write_all(&bytes[..length])?;
        }
        self.left -= length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

fn backup(snapshot: &SnapshotInfo) -> Backup {
    Backup {
        id: snapshot.id.clone(),
        started: crate::resolve::data_time(snapshot).unwrap_or(snapshot.start),
    }
}

fn describe(node: &Node) -> File {
    let mut file = describe_entry(&node.path, &node.entry);
    if let Some(log) = &node.log {
        let log = describe_entry(&node.path.with_file_name(&log.name), log);
        (file.log, file.log_file) = (Some(log.argument()), Some(Box::new(log)));
    }
    file
}

fn describe_entry(path: &Path, entry: &Entry) -> File {
    let OwnerAndMode { uid, gid, mode } = entry.info.access;
    let mut fingerprint = digest(entry.object.as_encoded_bytes());
    fingerprint.truncate(FINGERPRINT_LENGTH);

    File {
        path: path.to_string_lossy().into_owned(),
        raw_path: path
            .to_str()
            .is_none()
            .then(|| path.as_os_str().as_encoded_bytes().to_vec()),
        kind: match entry.info.kind {
            FileKind::File(_) => Kind::File,
            FileKind::Directory => Kind::Directory,
            FileKind::Symlink => Kind::Symlink,
            FileKind::Special => Kind::Special,
        },
        size: entry.size,
        target: None,
        log: None,
        log_file: None,
        mode,
        uid,
        gid,
        modified: entry.info.modified,
        fingerprint,
    }
}
