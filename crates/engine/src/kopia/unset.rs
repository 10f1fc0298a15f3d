//! What a restore could not set, which the program does not say.
//!
//! **Promises.** The program's records of folders are compared with what is in the target. It is started a bounded number
//! of times for that, and what was not compared to its end is not known: never taken for nothing.
//!
//! **Assumes.** A restore has just written the files, and nobody else writes there.

use super::Connection;
use super::command::{Call, View};
use crate::restored::{posix_mode, whole_seconds};
use crate::{Existing, RestoreOptions, Unset, What};
use jiff::Timestamp;
use serde::Deserialize;
use std::collections::VecDeque;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Most calls of the program: one for each level of the folders, and for as many as one shows at once.
const CALLS: usize = 200;
/// Most folders that one call shows.
const FOLDERS: usize = 500;
/// Most files that are known to be in and below them: their records are in memory at once.
const FILES: u64 = 50_000;
/// The longest that all of it may take: the files are written, and whoever waits for them waits for this too.
const PATIENCE: Duration = Duration::from_secs(5 * 60);

/// A record of a folder.
#[derive(Debug, Deserialize)]
struct Folder {
    /// None where it is empty.
    entries: Option<Vec<Entry>>,
}

/// What is 0 is left out of the record.
#[derive(Debug, Deserialize)]
struct Entry {
    name: String,
    /// `d`, `f` or `s`, a link.
    #[serde(rename = "type")]
    kind: String,
    /// Octal, with the bits of Go.
    #[serde(default)]
    mode: String,
    mtime: Option<Timestamp>,
    #[serde(default)]
    uid: u32,
    #[serde(default)]
    gid: u32,
    obj: String,
    summ: Option<Summary>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    #[serde(default)]
    files: u64,
    /// Of the newest thing in the folder: the time that the program gives it, whatever its own was.
    max_time: Option<Timestamp>,
}

impl Entry {
    /// What of it is not as the snapshot has it.
    fn lacks(&self, found: &Metadata, how: &RestoreOptions) -> Vec<What> {
        let mut lacks = Vec::new();
        if how.owners && (self.uid, self.gid) != (found.uid(), found.gid()) {
            lacks.push(What::Owner(self.uid, self.gid));
        }
        let mode = posix_mode(u32::from_str_radix(&self.mode, 8).unwrap_or_default());
        if self.kind != "s" && mode != found.mode() & 0o7777 {
            lacks.push(What::Mode(mode));
        }
        let newest = self.summ.as_ref().and_then(|summary| summary.max_time);
        if newest
            .or(self.mtime)
            .is_some_and(|time| whole_seconds(time) != found.mtime())
        {
            lacks.push(What::Time);
        }
        lacks
    }
}

/// A folder that is to be compared.
#[derive(Debug)]
struct Waiting {
    /// Below the target.
    path: PathBuf,
    id: String,
    files: u64,
}

/// Those that the next call shows.
fn next(waiting: &mut VecDeque<Waiting>) -> Vec<Waiting> {
    let mut some: Vec<Waiting> = Vec::new();
    let mut files = 0;
    // A record that is stored in pieces has another letter, and is shown alone.
    let is_whole = |folder: &Waiting| folder.id.starts_with('k');
    while let Some(folder) = waiting.front() {
        files += folder.files;
        let fits = some.len() < FOLDERS && files <= FILES && is_whole(folder) && some.iter().all(is_whole);
        if !some.is_empty() && !fits {
            break;
        }
        some.extend(waiting.pop_front());
    }
    some
}

impl Connection {
    /// What below `to` is not as the snapshot has it; none where it cannot be told.
    pub(super) fn unset(&self, root: Option<&str>, to: &Path, how: &RestoreOptions) -> Option<Vec<Unset>> {
        self.compared(root, to, how)
            .inspect_err(|why| {
                eprintln!("whether every owner, mode and time could be set is not known: {why}")
            })
            .ok()
    }

    fn compared(&self, root: Option<&str>, to: &Path, how: &RestoreOptions) -> Result<Vec<Unset>, String> {
        if how.existing == Existing::Keep {
            return Err(
                "files that were there were to stay, and were perhaps not written by this restore".to_owned(),
            );
        }
        let begun = Instant::now();
        let mut unset = Vec::new();
        let mut waiting = VecDeque::from([Waiting {
            path: PathBuf::new(),
            id: root.ok_or("the snapshot names no folder")?.to_owned(),
            files: 0,
        }]);
        for _ in 0..CALLS {
            let some = next(&mut waiting);
            for (folder, record) in some
                .iter()
                .zip(self.records(&some, PATIENCE.saturating_sub(begun.elapsed()))?)
            {
                for entry in record.entries.into_iter().flatten() {
                    let path = folder.path.join(&entry.name);
                    let found = fs::symlink_metadata(to.join(&path))
                        .map_err(|cause| format!("{}: {cause}", path.display()))?;
                    let shown = path.display().to_string();
                    let lacks = entry.lacks(&found, how).into_iter();
                    unset.extend(lacks.map(|what| Unset {
                        path: shown.clone(),
                        what,
                    }));
                    if entry.kind == "d" {
                        waiting.push_back(Waiting {
                            path,
                            id: entry.obj,
                            files: entry.summ.map_or(0, |summary| summary.files),
                        });
                    }
                }
            }
            if waiting.is_empty() {
                return Ok(unset);
            }
        }
        Err(format!(
            "its folders are more than {CALLS} calls of the program show"
        ))
    }

    fn records(&self, folders: &[Waiting], patience: Duration) -> Result<Vec<Folder>, String> {
        const WHAT: &str = "the snapshot's folders cannot be read";
        let command: &[&str] = match folders {
            [_] => &["show"],
            _ => &["content", "show"],
        };
        let ids = folders.iter().map(|folder| folder.id.as_str());
        let mut call = Call::new(WHAT, View::Reading, command.iter().copied().chain(ids));
        call.patience = Some(patience);
        let shown = self.succeed(&call).map_err(|error| error.to_string())?;
        let records = serde_json::Deserializer::from_slice(&shown.stdout).into_iter();
        let records: Vec<Folder> = records
            .collect::<Result<_, _>>()
            .map_err(|cause| format!("{WHAT}: {cause}"))?;
        if records.len() == folders.len() {
            return Ok(records);
        }
        Err(format!(
            "{} folders are shown as {}",
            folders.len(),
            records.len()
        ))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    fn waiting(id: &str, files: u64) -> Waiting {
        Waiting {
            path: PathBuf::new(),
            id: id.to_owned(),
            files,
        }
    }

    #[test]
    fn what_differs_from_the_record_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        let found = fs::metadata(&file).unwrap();
        let record = |mode: &str, time: i64, uid: u32| {
            let time = Timestamp::from_second(time).unwrap();
            let gid = found.gid();
            let text = format!(
                r#"{{"name":"file","type":"f","mode":"{mode}","mtime":"{time}","uid":{uid},"gid":{gid},"obj":"a"}}"#
            );
            serde_json::from_str::<Entry>(&text).unwrap()
        };
        let how = RestoreOptions::default();
        let same = record("0755", found.mtime(), found.uid());
        assert_eq!(same.lacks(&found, &how), []);
        // As the program records a file with 4755.
        let other = record("040000755", found.mtime() - 1, 4711);
        let lacks = [What::Owner(4711, found.gid()), What::Mode(0o4755), What::Time];
        assert_eq!(other.lacks(&found, &how), lacks);
        let how = RestoreOptions { owners: false, ..how };
        assert_eq!(other.lacks(&found, &how), lacks[1..], "nobody asked for owners");
    }

    #[test]
    fn a_folder_is_to_have_the_time_of_the_newest_thing_in_it() {
        let dir = tempfile::tempdir().unwrap();
        let found = fs::metadata(dir.path()).unwrap();
        let (now, old) = (
            Timestamp::from_second(found.mtime()).unwrap(),
            Timestamp::UNIX_EPOCH,
        );
        for (own, newest, differs) in [(old, now, false), (now, old, true)] {
            let text = format!(
                r#"{{"name":"a","type":"d","mtime":"{own}","obj":"k","summ":{{"maxTime":"{newest}"}}}}"#
            );
            let entry: Entry = serde_json::from_str(&text).unwrap();
            assert_eq!(
                entry
                    .lacks(&found, &RestoreOptions::default())
                    .contains(&What::Time),
                differs
            );
        }
    }

    #[test]
    fn one_call_shows_as_much_as_is_held_at_once() {
        let sizes = |folders: &[(&str, u64)]| {
            let mut all: VecDeque<Waiting> = folders.iter().map(|(id, files)| waiting(id, *files)).collect();
            let mut sizes = Vec::new();
            while !all.is_empty() {
                sizes.push(next(&mut all).len());
            }
            sizes
        };
        assert_eq!(sizes(&[("k1", 1); 1200]), [500, 500, 200]);
        assert_eq!(sizes(&[("k1", 30_000), ("k2", 20_000), ("k3", 1)]), [2, 1]);
        assert_eq!(
            sizes(&[("k1", 90_000), ("k2", 1), ("Ik3", 1), ("k4", 1)]),
            [1, 1, 1, 1]
        );
    }
}
