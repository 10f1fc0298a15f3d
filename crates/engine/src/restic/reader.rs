//! Reads the directories and files of Restic snapshots.
//!
//! The object of an entry is a directory's tree ID, a file's blob IDs separated by spaces, or a link's target.

use super::convert::failed;
use super::tree::{Indexed, Root};
use super::{Connection, catch_panic, files, parse_id};
use crate::files::{CONTEXT, DirectoryVisitor, Entry, FileKind, Reader};
use crate::{EngineError, SnapshotInfo};
use bytes::Bytes;
use rustic_core::repofile::{BlobType, Node, SnapshotFile};
use rustic_core::{BlobId, Id, RusticResult, TreeId};
use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::thread;

/// Precedes the snapshot ID in the object of a root, which may have no tree of its own.
const ROOT: &str = "snapshot ";
/// Blobs of one file that are in memory at once. A blob has at most 8 MiB.
const PARALLEL_READS: usize = 8;

pub(super) struct Blobs(Indexed);

impl Blobs {
    pub(super) fn open(connection: &Connection) -> RusticResult<Self> {
        connection.indexed().map(Self)
    }

    fn nodes(&self, directory: &Entry) -> Result<Vec<Node>, EngineError> {
        let object = directory.object.to_string_lossy();
        let nodes = match object.strip_prefix(ROOT) {
            Some(snapshot) => self
                .0
                .get_file::<SnapshotFile>(&parse_id(CONTEXT, snapshot)?)
                .and_then(|file| Root::find(&self.0, &file, Path::new("")))
                .map(|root| root.children),
            None => self
                .0
                .get_tree(&TreeId::from(parse(&object)?))
                .map(|tree| tree.nodes),
        };
        nodes.map_err(|error| failed(CONTEXT, &error))
    }

    fn blob(&self, id: &str) -> Result<Bytes, EngineError> {
        let blob = self.0.get_blob_cached(&BlobId::from(parse(id)?), BlobType::Data);
        blob.map_err(|error| failed(CONTEXT, &error))
    }

    /// Reads the blobs at the same time, because each can take a request to an object store.
    fn blobs(&self, ids: &[&str]) -> Vec<Result<Bytes, EngineError>> {
        if let [id] = ids {
            return vec![self.blob(id)];
        }

        thread::scope(|scope| {
            let reads: Vec<_> = ids.iter().map(|id| scope.spawn(move || self.blob(id))).collect();
            let joined = reads.into_iter().map(|read| read.join());
            joined
                .map(|blob| blob.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        })
    }

    fn entry(&self, node: &Node) -> Entry {
        let (size, object): (u64, OsString) = if node.is_symlink() {
            let target = node.node_type.to_link().as_os_str();
            (target.len() as u64, target.to_owned())
        } else if node.is_dir() {
            let tree = node.subtree.map(|tree| tree.to_hex().as_str().to_owned());
            (0, tree.unwrap_or_default().into())
        } else {
            let blobs = || node.content.iter().flatten();
            // The recorded size predates the read, so it is wrong if the file changed during the backup.
            let size: Option<u64> = blobs()
                .map(|id| Some(u64::from(self.0.get_index_entry(id).ok()?.data_length())))
                .sum();
            let ids: Vec<String> = blobs().map(|id| id.to_hex().as_str().to_owned()).collect();
            (size.unwrap_or(node.meta.size), ids.join(" ").into())
        };

        Entry::new(node.name().into_owned(), files::info(node), size, object)
    }
}

fn parse(id: &str) -> Result<Id, EngineError> {
    id.parse()
        .map_err(|_| crate::files::failed("the backup has an invalid object ID"))
}

impl Reader for Blobs {
    fn root(&self, snapshot: &SnapshotInfo) -> Entry {
        Entry::root(&format!("{ROOT}{}", snapshot.id))
    }

    fn directories(&self, directories: &[&Entry], visit: DirectoryVisitor<'_>) -> Result<(), EngineError> {
        catch_panic(CONTEXT, || {
            for (index, directory) in directories.iter().enumerate() {
                let nodes = self.nodes(directory)?;
                visit(index, nodes.iter().map(|node| self.entry(node)).collect())?;
            }
            Ok(())
        })
    }

    fn contents(&self, files: &[&Entry], to: &mut dyn Write) -> Result<(), EngineError> {
        let mut write = |bytes: &[u8]| {
            to.write_all(bytes)
                .map_err(|cause| crate::files::failed(&cause.to_string()))
        };

        catch_panic(CONTEXT, || {
            for file in files {
                if file.info.kind == FileKind::Symlink {
                    write(file.object.as_encoded_bytes())?;
                    continue;
                }

                let object = file.object.to_string_lossy();
                let all: Vec<&str> = object.split_whitespace().collect();
                for ids in all.chunks(PARALLEL_READS) {
                    for blob in self.blobs(ids) {
                        write(&blob?)?;
                    }
                }
            }
            Ok(())
        })
    }
}
