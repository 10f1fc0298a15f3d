//! Finds the volume's root directory in a Restic snapshot.
//!
//! restic always records absolute paths in a snapshot, but builds the tree from the paths as they were typed.
//! `restic backup /data` stores `data/<files>`, while `restic backup .` in `/data` stores `<files>`. The
//! layout therefore has to be read from the tree.

use crate::TAG_SNAPSHOT;
use crate::restore::Coverage;
use rustic_core::repofile::{Node, SnapshotFile};
use rustic_core::{IndexedFullStatus, RusticResult};
use std::path::Path;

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
    fn of(children: Vec<Node>, coverage: Coverage) -> Self {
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
