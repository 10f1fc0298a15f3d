//! Searches and compares the directory trees of snapshots, one level at a time, so that the engine can read many
//! directories at once. Symlinks are never followed.

use holdfast_engine::database_logs::find_pairs;
use holdfast_engine::files::{Entry, Reader, find_name};
use holdfast_engine::{EngineError, ErrorClass, SnapshotInfo};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Component, Path, PathBuf};

/// An entry of a snapshot.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    /// Relative to the snapshot's root.
    pub(crate) path: PathBuf,
    pub(crate) entry: Entry,
    /// The non-empty log of a database.
    pub(crate) log: Option<Box<Entry>>,
}

/// A path's entry in one snapshot, if it exists.
pub(crate) type Found = Result<Option<Node>, EngineError>;

/// A path's entries in an older and in a newer snapshot.
#[derive(Default)]
pub(crate) struct Pair {
    pub(crate) older: Option<Node>,
    pub(crate) newer: Option<Node>,
}

/// The wanted ones of a directory's `entries`, each with its log.
pub(crate) fn nodes<'a>(
    reader: &dyn Reader,
    directory: &'a Path,
    entries: &'a [Entry],
    is_wanted: impl Fn(&Entry) -> bool + 'a,
) -> Result<impl Iterator<Item = Node> + 'a, EngineError> {
    let pairs = find_pairs(reader, entries, |database, log| {
        log.size > 0 && is_wanted(database)
    })?;
    let logs: BTreeMap<_, _> = pairs
        .into_iter()
        .map(|(database, log)| (&database.name, log))
        .collect();
    Ok(entries
        .iter()
        .filter(move |entry| is_wanted(entry))
        .map(move |entry| Node {
            path: directory.join(&entry.name),
            entry: entry.clone(),
            log: logs.get(&entry.name).map(|log| Box::new((*log).clone())),
        }))
}

impl Pair {
    /// Whether neither snapshot has the path.
    pub(crate) fn is_empty(&self) -> bool {
        self.older.is_none() && self.newer.is_none()
    }
}

/// Makes a user's path relative to the snapshot's root.
pub(crate) fn relative(path: &str) -> PathBuf {
    let parts = Path::new(path).components();
    parts
        .filter(|part| !matches!(part, Component::RootDir | Component::CurDir))
        .collect()
}

/// Finds the entry that a user means by `path` in each snapshot. A directory that several snapshots share is read once.
pub(crate) fn look_up(reader: &dyn Reader, snapshots: &[&SnapshotInfo], path: &Path) -> Vec<Found> {
    let root = |snapshot: &&SnapshotInfo| Node {
        path: PathBuf::new(),
        entry: reader.root(snapshot),
        log: None,
    };
    let mut found: Vec<Found> = snapshots
        .iter()
        .map(|snapshot| Ok(Some(root(snapshot))))
        .collect();

    for name in path {
        let mut parents: Vec<&Entry> = found.iter().flatten().flatten().map(|node| &node.entry).collect();
        parents.retain(|entry| entry.is_directory());
        parents.sort_by(|a, b| a.object.cmp(&b.object));
        parents.dedup_by(|a, b| a.object == b.object);

        let children = children(reader, &parents, name);
        for slot in &mut found {
            if let Ok(Some(parent)) = slot {
                let mut child = match children.get(&parent.entry.object) {
                    Some(child) if parent.entry.is_directory() => child.clone(),
                    Some(_) | None => Ok(None),
                };
                if let Ok(Some(child)) = &mut child {
                    child.path = parent.path.join(&child.path);
                }
                *slot = child;
            }
        }
    }
    found
}

/// Looks up `name` in each of the directories `parents`. The map's key is the directory's object ID, and each node's path is
/// relative to its directory. A damaged directory gives an error only for its own key.
fn children(reader: &dyn Reader, mut parents: &[&Entry], name: &OsStr) -> BTreeMap<OsString, Found> {
    let mut found: BTreeMap<OsString, Found> = BTreeMap::new();
    while !parents.is_empty() {
        let mut done = 0;
        let read = reader.directories(parents, &mut |index, entries| {
            let real = find_name(&entries, name).map(|entry| &entry.name);
            let child = nodes(reader, Path::new(""), &entries, |entry| Some(&entry.name) == real)?.next();
            found.insert(parents[index].object.clone(), Ok(child));
            done = index + 1;
            Ok(())
        });
        let Err(error) = read else { break };

        let is_outage = matches!(
            error.class(),
            ErrorClass::Unreachable | ErrorClass::CredentialsRefused
        );
        let failed = if is_outage { parents.len() } else { 1 };
        for parent in parents.iter().skip(done).take(failed) {
            found.insert(parent.object.clone(), Err(error.clone()));
        }
        parents = parents.get(done + failed..).unwrap_or_default();
    }
    found
}

/// The newest of the snapshots that has `path`.
pub(crate) fn newest_with<'a>(
    reader: &dyn Reader,
    snapshots: &[&'a SnapshotInfo],
    path: &Path,
) -> Option<&'a SnapshotInfo> {
    let found = snapshots.iter().copied().zip(look_up(reader, snapshots, path));
    found
        .filter(|(_, entry)| matches!(entry, Ok(Some(_))))
        .map(|(snapshot, _)| snapshot)
        .max_by_key(|snapshot| snapshot.start)
}

/// Visits `top`, and then the entries of each directory for which `visit` returns true.
pub(crate) fn walk(
    reader: &dyn Reader,
    top: Node,
    mut visit: impl FnMut(&Node) -> Result<bool, EngineError>,
) -> Result<(), EngineError> {
    let top = Pair {
        older: None,
        newer: Some(top),
    };
    walk_pairs(reader, top, |pair| {
        pair.newer.as_ref().map_or(Ok(false), &mut visit)
    })
}

/// Like [`walk`], for two snapshots side by side.
pub(crate) fn walk_pairs(
    reader: &dyn Reader,
    top: Pair,
    mut visit: impl FnMut(&Pair) -> Result<bool, EngineError>,
) -> Result<(), EngineError> {
    let mut next = Vec::new();
    if visit(&top)? {
        enqueue(&mut next, top);
    }

    while !next.is_empty() {
        let level = std::mem::take(&mut next);
        let directories: Vec<_> = level.iter().map(|directory| &directory.node.entry).collect();
        let mut children: BTreeMap<OsString, Pair> = BTreeMap::new();

        reader.directories(&directories, &mut |index, entries| {
            let directory = &level[index];
            for node in nodes(reader, &directory.node.path, &entries, |_| true)? {
                let mut pair = children.remove(&node.entry.name).unwrap_or_default();
                if !directory.is_last_side {
                    children.insert(
                        node.entry.name.clone(),
                        Pair {
                            older: Some(node),
                            newer: None,
                        },
                    );
                    continue;
                }
                match directory.side {
                    Side::Older => pair.older = Some(node),
                    Side::Newer => pair.newer = Some(node),
                }
                if visit(&pair)? {
                    enqueue(&mut next, pair);
                }
            }

            if directory.is_last_side {
                for removed in std::mem::take(&mut children).into_values() {
                    if visit(&removed)? {
                        enqueue(&mut next, removed);
                    }
                }
            }
            Ok(())
        })?;
    }
    Ok(())
}

enum Side {
    Older,
    Newer,
}

/// A directory that a walk has yet to read.
struct PendingDirectory {
    node: Node,
    side: Side,
    /// False if the other snapshot's directory at the same path is read next.
    is_last_side: bool,
}

/// Adds the sides of `pair` that are directories to `queue`.
fn enqueue(queue: &mut Vec<PendingDirectory>, pair: Pair) {
    let [older, newer] = [pair.older, pair.newer].map(|node| node.filter(|node| node.entry.is_directory()));
    queue.extend(older.map(|node| PendingDirectory {
        node,
        side: Side::Older,
        is_last_side: newer.is_none(),
    }));
    queue.extend(newer.map(|node| PendingDirectory {
        node,
        side: Side::Newer,
        is_last_side: true,
    }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::snapshot;
    use holdfast_engine::files::DirectoryVisitor;
    use std::cell::Cell;

    /// Counts the directories that it reads. Each has one subdirectory, `d`, except that `damaged` is unreadable.
    #[derive(Default)]
    struct Counting(Cell<usize>);

    impl Reader for Counting {
        fn root(&self, snapshot: &SnapshotInfo) -> Entry {
            Entry::root(&snapshot.id)
        }

        fn directories(
            &self,
            directories: &[&Entry],
            visit: DirectoryVisitor<'_>,
        ) -> Result<(), EngineError> {
            for (index, directory) in directories.iter().enumerate() {
                self.0.set(self.0.get() + 1);
                if directory.object == "damaged" {
                    return Err(EngineError::new(ErrorClass::Damaged, "read", "damaged", ""));
                }
                let mut child = Entry::root("shared");
                child.name = "d".into();
                visit(index, vec![child])?;
            }
            Ok(())
        }

        fn contents(&self, _: &[&Entry], _: &mut dyn std::io::Write) -> Result<(), EngineError> {
            panic!("unexpected call to contents");
        }
    }

    #[test]
    fn search_reads_shared_directories_once_and_continues_after_damage() {
        let snapshots = ["a", "damaged", "z"].map(|id| snapshot(id, "/data"));
        let reader = Counting::default();
        let found = look_up(&reader, &snapshots.each_ref(), Path::new("d/d/d"));
        assert!(
            matches!(found[..], [Ok(Some(_)), Err(_), Ok(Some(_))]),
            "{found:?}"
        );
        assert_eq!(reader.0.get(), 5, "three roots, then one directory per level");
    }
}
