//! Answers the requests of one connection to a browse session.

use super::search;
use crate::resolve::resolve_in;
use crate::tree::{self, Pair};
use holdfast_engine::database_logs::find_pairs;
use holdfast_engine::files::{Entry, FileKind, OwnerAndMode, Reader};
use holdfast_engine::{EngineError, ErrorClass, Listing, SnapshotInfo};
use holdfast_protocol::browse::{
    Backup, Change, FRAME_LIMIT, File, Kind, Request, Response, Wanted, digest, send,
};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::restore::{Lookup, SnapshotQuery};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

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
}

/// An entry whose contents are read later, together with those of others.
struct PendingFile {
    file: File,
    entry: Entry,
}

impl PendingFile {
    fn new(path: &Path, entry: &Entry) -> Self {
        Self {
            file: describe(path, entry),
            entry: entry.clone(),
        }
    }
}

fn failed(why: impl Display) -> EngineError {
    let advice = "List the backups with `kubectl holdfast snapshots`";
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
            Request::Search { pattern } => self.search(pattern, output),
            Request::Diff { from, to, path } => self.diff(from, to, &tree::relative(path), output),
        }
    }

    fn entry(&self, id: &SnapshotId, path: &Path) -> tree::Found {
        let Some(snapshot) = self.listing.find(id) else {
            return Err(failed(format!("the source has no backup {id}")));
        };
        tree::look_up(&*self.reader, &[snapshot], path).remove(0)
    }

    /// The paths of the non-empty logs of the file `top` at `path`, or of the files in that directory, by their databases.
    fn logs(
        &self,
        id: &SnapshotId,
        path: &Path,
        top: &Entry,
    ) -> Result<BTreeMap<PathBuf, String>, EngineError> {
        let (parent, directory) = match path.parent() {
            Some(parent) if !top.is_directory() => (parent, self.entry(id, parent)?),
            Some(_) | None => (path, Some(top.clone())),
        };

        let mut logs = BTreeMap::new();
        self.reader
            .directories(directory.as_ref().as_slice(), &mut |_, entries| {
                let is_wanted = |database: &Entry, log: &Entry| {
                    log.size > 0 && (top.is_directory() || database.name == top.name)
                };
                for (database, log) in find_pairs(&*self.reader, &entries, is_wanted)? {
                    logs.insert(
                        parent.join(&database.name),
                        parent.join(&log.name).display().to_string(),
                    );
                }
                Ok(())
            })?;
        Ok(logs)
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

        let mut logs = self.logs(id, start, &top)?;

        // The walk visits `top` first, and a directory's listing omits the directory itself.
        let mut skip_top = top.is_directory();
        let mut links = Vec::new();
        tree::walk(&*self.reader, start, top, |path, entry| {
            if std::mem::take(&mut skip_top) {
                return Ok(true);
            }

            if entry.info.kind == FileKind::Symlink && entry.size <= MAX_TARGET_BYTES {
                links.push(PendingFile::new(path, entry));
            } else {
                let mut file = describe(path, entry);
                file.log = logs.remove(path);
                emit(output, &Response::File(file))?;
            }

            if links.len() >= FILES_PER_READ {
                self.send_links(std::mem::take(&mut links), output)?;
            }
            Ok(recursive)
        })?;

        self.send_links(links, output)?;
        Ok(Response::Done)
    }

    /// Sends the links with their targets. If the targets cannot be read, the links are still listed.
    fn send_links(&self, links: Vec<PendingFile>, output: &mut impl Write) -> Result<(), EngineError> {
        let entries: Vec<&Entry> = links.iter().map(|link| &link.entry).collect();
        let mut targets = vec![0_u8; entries.iter().map(|entry| entry.size as usize).sum()];
        let mut unwritten = targets.as_mut_slice();
        let is_complete = self.reader.contents(&entries, &mut unwritten).is_ok() && unwritten.is_empty();

        let mut rest = targets.as_slice();
        for PendingFile { mut file, entry } in links {
            let (target, others) = rest.split_at(entry.size as usize);
            file.target = is_complete.then(|| String::from_utf8_lossy(target).into_owned());
            rest = others;
            emit(output, &Response::File(file))?;
        }
        Ok(())
    }

    fn read(&self, id: &SnapshotId, start: &Path, output: &mut impl Write) -> Answer {
        let Some(top) = self.entry(id, start)? else {
            return Ok(self.missing_response(start));
        };

        let mut pending = Vec::new();
        tree::walk(&*self.reader, start, top, |path, entry| {
            if entry.size > 0 {
                pending.push(PendingFile::new(path, entry));
            } else {
                emit(output, &Response::File(describe(path, entry)))?;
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
                Ok(Some(entry)) => emit(
                    output,
                    &Response::Version(backup(snapshot), describe(path, &entry)),
                )?,
                Err(error) => emit(output, &Response::Unreadable(backup(snapshot), error.to_string()))?,
            }
        }
        Ok(Response::Done)
    }

    fn search(&self, pattern: &str, output: &mut impl Write) -> Answer {
        let pattern = search::compile(pattern).map_err(failed)?;
        let mut matches = 0;

        search::search(
            &*self.reader,
            &self.listing.snapshots,
            &pattern,
            |snapshot, path, entry| {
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

                emit(
                    output,
                    &Response::Version(backup(snapshot), describe(path, entry)),
                )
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

        tree::walk_pairs(&*self.reader, start, top, |path, pair| {
            if !is_unchanged(pair) {
                let change = Change {
                    before: pair.older.as_ref().map(|entry| describe(path, entry)),
                    after: pair.newer.as_ref().map(|entry| describe(path, entry)),
                };
                emit(output, &Response::Change(Box::new(change)))?;
            }
            Ok(!has_same_contents(pair))
        })?;
        Ok(Response::Done)
    }
}

fn has_same_contents(pair: &Pair) -> bool {
    let Pair {
        older: Some(older),
        newer: Some(newer),
    } = pair
    else {
        return false;
    };
    older.info.kind == newer.info.kind && older.object == newer.object
}

/// A change inside a directory is not a change of the directory itself.
fn is_unchanged(pair: &Pair) -> bool {
    let Pair {
        older: Some(older),
        newer: Some(newer),
    } = pair
    else {
        return false;
    };

    let are_directories = older.is_directory() && newer.is_directory();
    (are_directories || has_same_contents(pair)) && older.info.access == newer.info.access
}

/// Divides the concatenated contents of non-empty files into `File` and `Data` messages.
struct Splitter<'a, W> {
    output: &'a mut W,
    /// The files that have not begun.
    files: &'a [PendingFile],
    /// Bytes that the current file still lacks.
    left: u64,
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
        send(self.output, &Response::Data(length))?;
        self.output.write_all(&bytes[..length])?;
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

fn describe(path: &Path, entry: &Entry) -> File {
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
        mode,
        uid,
        gid,
        modified: entry.info.modified,
        fingerprint,
    }
}
