//! Finds the volume's root directory in a Restic snapshot and walks the entries below it.
//!
//! restic always records absolute paths in a snapshot, but builds the tree from the paths as they were typed.
//! `restic backup /data` stores `data/<files>`, while `restic backup .` in `/data` stores `<files>`. The
//! layout therefore has to be read from the tree.

use crate::TAG_SNAPSHOT;
use crate::restore::Coverage;
use rustic_core::repofile::{Node, SnapshotFile};
use rustic_core::{ErrorKind, IndexedFullStatus, RusticError, RusticResult};
use std::collections::HashSet;
use std::path::{Path, PathBuf};

pub(super) type Indexed = rustic_core::Repository<IndexedFullStatus>;

/// The hostname that VolSync records. Its mover always runs `restic backup .` in the volume.
const VOLSYNC_HOST: &str = "volsync";

/// The part of a snapshot that maps to the target directory.
pub(super) struct Root {
    /// The source directory itself, if the snapshot has a node for it.
    pub(super) directory: Option<Node>,
    pub(super) children: Vec<Node>,
    /// Other files may be deleted only beside the `children` of a whole volume.
    pub(super) coverage: Coverage,
}

impl Root {
    /// A root that has no node for its own directory.
    pub(super) fn of(children: Vec<Node>, coverage: Coverage) -> Self {
        Self {
            directory: None,
            children,
            coverage,
        }
    }

    pub(super) fn find(repository: &Indexed, snapshot: &SnapshotFile, target: &Path) -> RusticResult<Self> {
        let top = repository.get_tree(&snapshot.tree)?.nodes;
        let paths: Vec<&String> = snapshot.paths.iter().collect();
        let [path] = paths[..] else {
            return Ok(Self::of(top, Coverage::Partial));
        };
        let is_ours = snapshot.tags.iter().any(|tag| tag.starts_with(TAG_SNAPSHOT));
        if !is_ours && snapshot.hostname == VOLSYNC_HOST {
            return Ok(Self::of(top, Coverage::Volume));
        }

        let path = Path::new(path.trim_start_matches('/'));
        let mut root = Self::of(top.clone(), Coverage::Volume);
        // In a backup of an absolute path, each parent directory contains only the next component.
        for component in path {
            let node = match &root.children[..] {
                [only] if only.name() == component => only.clone(),
                _ => {
                    // `backup data` in `/mnt` looks like `backup .` in a `/mnt/data` that contains only `data`.
                    let ambiguous = matches!(&top[..], [only] if path.iter().any(|name| only.name() == name));
                    let coverage = if ambiguous {
                        Coverage::Partial
                    } else {
                        Coverage::Volume
                    };
                    return Ok(Self::of(top, coverage));
                }
            };
            let Some(subtree) = node.subtree else {
                // A single file or standard input.
                return Ok(Self::of(root.children, Coverage::Partial));
            };
            root.children = repository.get_tree(&subtree)?.nodes;
            root.directory = Some(node);
        }

        // `restic backup /data` and `restic backup .` in a `/data` that contains only `data` store the same tree. If
        // the target has such a directory and the snapshot's root does not, it was probably the second command.
        if !is_ours
            && let Some(first) = path.iter().next()
            && target.join(path).is_dir()
            && !root.children.iter().any(|node| node.name() == first)
        {
            root.coverage = Coverage::Partial;
        }
        Ok(root)
    }
}

/// A depth-first walk. Unlike rustic's, it names unreadable entries and can continue after them.
#[derive(Clone)]
pub(super) struct Walk<'a> {
    repository: &'a Indexed,
    skip: &'a HashSet<PathBuf>,
    stack: Vec<(PathBuf, std::vec::IntoIter<Node>)>,
}

impl<'a> Walk<'a> {
    /// Walks everything under `root` except the paths in `skip` and their descendants.
    pub(super) fn new(repository: &'a Indexed, root: &Root, skip: &'a HashSet<PathBuf>) -> Self {
        let stack = vec![(PathBuf::new(), root.children.clone().into_iter())];
        Self {
            repository,
            skip,
            stack,
        }
    }

    fn load(&mut self, path: &Path, mut node: Node) -> RusticResult<Node> {
        // A name such as `..` or `a/b` could escape the target.
        if path.file_name() != Some(&*node.name()) {
            return Err(RusticError::new(ErrorKind::InvalidInput, "Invalid file name."));
        }

        if node.is_file() {
            // The recorded size predates the read, so it is wrong if the file changed during the backup.
            node.meta.size = 0;
            for id in node.content.iter().flatten() {
                node.meta.size += u64::from(self.repository.get_index_entry(id)?.data_length());
            }
        } else if node.is_dir()
            && let Some(subtree) = node.subtree
        {
            let children = self.repository.get_tree(&subtree)?.nodes;
            self.stack.push((path.to_owned(), children.into_iter()));
        }
        Ok(node)
    }
}

impl Iterator for Walk<'_> {
    type Item = (PathBuf, RusticResult<Node>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (parent, children) = self.stack.last_mut()?;
            let Some(node) = children.next() else {
                self.stack.pop();
                continue;
            };

            let path = parent.join(node.name());
            if !self.skip.contains(&path) {
                let node = self.load(&path, node);
                return Some((path, node));
            }
        }
    }
}
