//! Lists the files in a Restic snapshot, with the paths that a restore would give them.

use super::Connection;
use super::tree::Root;
use crate::files::{FileInfo, FileKind, Visitor};
use crate::selection::Selectable as _;
use rustic_core::RusticResult;
use rustic_core::repofile::{Node, SnapshotFile, SnapshotId};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};

impl Connection {
    pub(super) fn visit_files(&self, id: SnapshotId, visit: Visitor<'_>) -> RusticResult<()> {
        let file: SnapshotFile = self.opened.get_file(&id)?;
        let indexed = self.indexed()?;

        // The target affects only `coverage`, which a list does not need.
        let mut nodes = Root::find(&indexed, &file, Path::new(""))?.children;
        let mut directory = PathBuf::new();
        let mut pending = VecDeque::new();
        loop {
            for node in nodes {
                let path = directory.join(node.name());
                if visit(&path, info(&node)) && node.is_dir() {
                    pending.extend(node.subtree.map(|tree| (path, tree)));
                }
            }

            let Some((path, tree)) = pending.pop_front() else {
                return Ok(());
            };
            directory = path;
            nodes = indexed.get_tree(&tree)?.nodes;
        }
    }
}

pub(super) fn info(node: &Node) -> FileInfo {
    let kind = if node.is_file() {
        FileKind::File(node.meta.size)
    } else if node.is_dir() {
        FileKind::Directory
    } else if node.is_symlink() {
        FileKind::Symlink
    } else {
        FileKind::Special
    };

    let is_linked = node.is_file() && node.meta.links > 1 && node.meta.device_id != 0 && node.meta.inode != 0;
    FileInfo {
        kind,
        access: node.access(),
        modified: node.meta.mtime,
        hard_link: is_linked.then_some((node.meta.device_id, node.meta.inode)),
    }
}
