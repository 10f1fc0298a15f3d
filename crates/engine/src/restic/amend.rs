//! Presents an unsaved snapshot with a [`Patch`] as a source. rustic then takes all other files from that snapshot.

use super::index::LoadedIndex;
use super::node;
use super::source_errors::{SourceErrors, WatchedOpen};
use crate::attributes;
use crate::backup::changes::changed;
use crate::backup::live::{Content, Patch, Slot};
use jiff::SignedDuration;
use rustic_core::repofile::{Node, NodeType};
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult, TreeId};
use std::collections::{BTreeMap, HashSet};
use std::fs::Metadata;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// See [`crate::backup::live::Engine::includes`].
pub(super) type Includes = Arc<dyn Fn(&Path, &Metadata) -> bool + Send + Sync>;

#[derive(Clone)]
pub(super) struct Amended {
    pub(super) index: Arc<LoadedIndex>,
    pub(super) includes: Includes,
    /// The files that rustic reads again although they have no slot.
    pub(super) stale: HashSet<PathBuf>,
    pub(super) source_errors: Arc<SourceErrors>,
    /// The volume's root, if the snapshot has a node for it.
    pub(super) root_dir: Option<(PathBuf, Node)>,
    /// The entries to come, the next one last, each with its earlier node.
    pub(super) pending: Vec<(PathBuf, Option<Node>, Option<Slot>)>,
}

impl Amended {
    /// Queues the entries of the directory at `path`. Without an earlier `tree` or a listing, they are the present ones.
    pub(super) fn enter(&mut self, path: &Path, tree: Option<TreeId>, patch: Patch) {
        let nodes = tree.map(|id| self.index.repository.get_tree(&id)).transpose();
        let nodes = nodes.inspect_err(|error| self.source_errors.push(super::convert::reason(error)));
        let nodes = nodes.into_iter().flatten().flat_map(|tree| tree.nodes);
        let mut earlier: BTreeMap<_, _> = nodes.map(|node| (node.name().into_owned(), Some(node))).collect();
        if tree.is_none() && patch.listing.is_none() {
            let present = path
                .read_dir()
                .and_then(|entries| entries.collect::<Result<Vec<_>, _>>());
            let present = present.inspect_err(|cause| self.source_errors.record(path, cause));
            earlier.extend(
                present
                    .into_iter()
                    .flatten()
                    .map(|entry| (entry.file_name(), None)),
            );
        }

        let names = (tree.is_some() || patch.listing.is_none()).then(|| earlier.keys().cloned().collect());
        for (name, slot) in patch.entries(names).into_iter().rev() {
            self.pending
                .push((path.join(&name), earlier.remove(&name).flatten(), slot));
        }
    }

    /// The node of an entry that the walk has missed, because its directory was elsewhere at the time.
    fn present(&self, path: &Path) -> Option<Node> {
        let found = path
            .symlink_metadata()
            .ok()
            .filter(|found| (self.includes)(path, found))?;
        let kind = match path.read_link() {
            Ok(target) => NodeType::from_link(&target),
            Err(_) if found.is_dir() => NodeType::Dir,
            Err(_) => found.is_file().then_some(NodeType::File)?,
        };
        Some(node::of(
            path.file_name()?,
            kind,
            &found,
            &attributes::read_own(path),
        ))
    }

    fn entry(
        &mut self,
        path: PathBuf,
        earlier: Option<Node>,
        slot: Option<Slot>,
    ) -> Option<ReadSourceEntry<WatchedOpen>> {
        let (name, tree) = (path.file_name()?, earlier.as_ref().and_then(|node| node.subtree));
        let (mut patch, mut captured) = (Patch::default(), None);
        let node = match slot {
            None if self.stale.contains(&path) => unread(earlier?),
            None => earlier.or_else(|| self.present(&path))?,
            Some(Slot::Earlier) => earlier?,
            Some(Slot::Absent) => return None,
            Some(Slot::Directory(changes)) => {
                patch = *changes;
                let ctime = earlier.as_ref().and_then(|node| node.meta.ctime);
                match patch
                    .listing
                    .as_ref()
                    .filter(|listing| changed(&listing.found) != ctime || tree.is_none())
                {
                    Some(listing) => node::of(name, NodeType::Dir, &listing.found, &listing.attributes),
                    None => earlier.or_else(|| self.present(&path))?,
                }
            }
            Some(Slot::File(capture)) => {
                let mut kind = NodeType::File;
                match &capture.content {
                    Content::Copy(file) | Content::Open(file) => {
                        captured = Some((Arc::clone(file), capture.found.len()))
                    }
                    Content::Link(target) => kind = NodeType::from_link(target),
                    Content::Named | Content::Uploaded(_) => {}
                }
                let node = node::of(name, kind, &capture.found, &capture.attributes);
                if capture.may_be_read() { node } else { unread(node) }
            }
        };

        if node.is_dir() {
            self.enter(&path, tree, patch);
        }
        let open = WatchedOpen {
            path: path.clone(),
            captured,
            source_errors: Arc::clone(&self.source_errors),
        };
        Some(ReadSourceEntry {
            path,
            node,
            open: Some(open),
        })
    }
}

/// rustic reads a file again only if its size or times differ. No restore sets the ctime.
fn unread(mut node: Node) -> Node {
    let later = SignedDuration::from_nanos(rand::random_range(1..1_000_000));
    node.meta.ctime = node.meta.ctime.and_then(|time| time.checked_add(later).ok());
    node
}

impl Iterator for Amended {
    type Item = RusticResult<ReadSourceEntry<WatchedOpen>>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some((path, node)) = self.root_dir.take() {
            return Some(Ok(ReadSourceEntry {
                path,
                node,
                open: None,
            }));
        }
        loop {
            let (path, earlier, slot) = self.pending.pop()?;
            if let Some(entry) = self.entry(path, earlier, slot) {
                return Some(Ok(entry));
            }
        }
    }
}

impl ReadSource for Amended {
    type Open = WatchedOpen;
    type Iter = Self;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self {
        self.clone()
    }
}
