//! Writes the listing of a directory, and remembers its entries, so that a patch can change some of them.

use super::objects::{LISTING, Objects};
use crate::EngineError;
use crate::kopia::entry::{self, Entry, Status, Unreadable};
use crate::kopia::metadata::{self, Record, Records, names};
use holdfast_kopia_format::ObjectId;
use rayon::iter::Either;
use rayon::prelude::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;

/// What has become of a listed entry.
#[derive(Serialize, Deserialize)]
pub(super) enum Outcome {
    /// A file or a symlink.
    File(Status, ObjectId, Record),
    /// kopia has no entry for a special file.
    Special(Record),
    /// The options allow the backup to go on without it.
    Skipped(Unreadable),
    #[serde(skip)]
    Directory(Box<Stored>),
}

/// A directory whose listing is in the repository.
pub(super) struct Stored {
    pub(super) entry: Entry,
    pub(super) own: (Status, Record),
    /// The other [`Outcome`]s by name, which are a third as large while they are encoded.
    files: Box<[u8]>,
    directories: Vec<(OsString, Self)>,
    /// Whether the directory or any of its entries needs a [`Record`].
    has_records: bool,
}

impl Stored {
    pub(super) fn write(
        objects: &Objects<'_>,
        own: (Status, Record),
        mut outcomes: Vec<(OsString, Outcome)>,
    ) -> Result<Self, EngineError> {
        outcomes.par_sort_unstable_by(|a, b| a.0.cmp(&b.0));
        // A listing can have a name twice if its entry is being replaced.
        outcomes.dedup_by(|a, b| a.0 == b.0);
        let (written, (files, has_records)) = rayon::join(
            || write_listing(objects, &own.0, &outcomes),
            || {
                let is_needed = |(name, outcome): &(OsString, Outcome)| {
                    outcome.record().is_some_and(|record| record.is_needed(name))
                };
                let files: Vec<_> = outcomes
                    .iter()
                    .filter(|(_, outcome)| !matches!(outcome, Outcome::Directory(_)))
                    .collect();
                let files = postcard::to_vec(&files).expect("only a directory cannot be encoded");
                (
                    files.into_boxed_slice(),
                    own.1.is_needed(OsStr::new("")) || outcomes.iter().any(is_needed),
                )
            },
        );
        let directories = outcomes
            .into_iter()
            .filter_map(|(name, outcome)| Some((name, outcome.into_directory()?)));
        let (entry, mut directories) = (written?, directories.collect::<Vec<_>>());
        directories.shrink_to_fit();
        Ok(Self {
            entry,
            own,
            files,
            directories,
            has_records,
        })
    }

    fn files(&self) -> Vec<(OsString, Outcome)> {
        postcard::from_bytes(&self.files).expect("this process has encoded them")
    }

    pub(super) fn into_outcomes(self) -> BTreeMap<OsString, Outcome> {
        let files = self.files().into_iter();
        let directories = self.directories.into_iter();
        files
            .chain(directories.map(|(name, stored)| (name, Outcome::Directory(stored.into()))))
            .collect()
    }

    /// The records of the volume whose root this is.
    pub(super) fn records(&self) -> Records {
        let (mut all, mut pending) = (Records::default(), vec![(Path::new("").to_owned(), self)]);
        while let Some((path, stored)) = pending.pop() {
            pending.extend(
                stored
                    .directories
                    .iter()
                    .map(|(name, child)| (path.join(name), child)),
            );
            if !stored.has_records {
                continue;
            }

            let mut records = metadata::Directory::from([(OsString::new(), stored.own.1.clone())]);
            let passes_on_acl = metadata::passes_on_acl(&records);
            records.retain(|name, own| passes_on_acl || (path == *name && own.is_needed(name)));

            let files = stored.files();
            let files = files
                .iter()
                .filter_map(|(name, outcome)| Some((name, outcome.record()?)));
            let entries = files.chain(
                stored
                    .directories
                    .iter()
                    .map(|(name, child)| (name, &child.own.1)),
            );
            let needed = entries.filter(|(name, record)| passes_on_acl || record.is_needed(name));
            records.extend(needed.map(|(name, record)| (name.clone(), record.clone())));
            all.insert(&path, &records);
        }
        all
    }
}

fn write_listing(
    objects: &Objects<'_>,
    own: &Status,
    outcomes: &[(OsString, Outcome)],
) -> Result<Entry, EngineError> {
    let (entries, skipped): (Vec<_>, Vec<_>) =
        outcomes
            .par_iter()
            .partition_map(|(name, outcome)| match outcome {
                Outcome::File(status, object, _) => {
                    Either::Left((name.clone(), Some(Entry::new(status, *object))))
                }
                Outcome::Directory(stored) => Either::Left((name.clone(), Some(stored.entry.clone()))),
                Outcome::Special(_) => Either::Left((name.clone(), None)),
                Outcome::Skipped(unreadable) => Either::Right(unreadable.clone()),
            });
    let (listing, summary) = entry::encode_listing(names::assign(entries), skipped, own);
    let mut entry = Entry::new(own, objects.write(LISTING, &listing)?);
    entry.summ = Some(summary);
    Ok(entry)
}

impl Outcome {
    pub(super) fn into_directory(self) -> Option<Stored> {
        match self {
            Self::Directory(stored) => Some(*stored),
            Self::File(..) | Self::Special(_) | Self::Skipped(_) => None,
        }
    }

    fn record(&self) -> Option<&Record> {
        match self {
            Self::File(_, _, record) | Self::Special(record) => Some(record),
            Self::Directory(stored) => Some(&stored.own.1),
            Self::Skipped(_) => None,
        }
    }
}
