//! Summarizes, for a Snapshot's status, what a backup leaves out although its options did not ask for that.

use crate::backup::exclusions::{IGNORE_FILE, file_rules};
use crate::backup::survey::display;
use crate::kopia::policy::Policy;
use crate::{EngineError, ErrorClass};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Keeps the names small enough for a termination message.
const MAX_EXAMPLES: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    /// An ignore rule matches the entry.
    Rule,
    TooLarge,
    OtherFileSystem,
    /// The entry is stored, but it is an ignore file whose rules do not apply.
    UnappliedFile,
}

impl Reason {
    /// Why the `policy` excludes an entry whose name it includes, in a volume whose root is on `device`.
    pub(super) fn of(policy: &Policy, entry: &Metadata, device: u64) -> Option<Self> {
        if !entry.is_dir() && entry.len() > policy.max_file_bytes {
            return Some(Self::TooLarge);
        }
        (policy.is_one_file_system && entry.dev() != device).then_some(Self::OtherFileSystem)
    }
}

/// For each reason, the number of entries, and the relative paths of the first few with their depths.
#[derive(Default)]
pub(super) struct Omissions(BTreeMap<Reason, (usize, BTreeSet<(usize, PathBuf)>)>);

impl Omissions {
    pub(super) fn add(&mut self, reason: Reason, path: &Path) {
        let example = (path.components().count(), path.to_owned());
        self.merge(Self([(reason, (1, [example].into()))].into()));
    }

    pub(super) fn merge(&mut self, other: Self) {
        for (reason, (count, paths)) in other.0 {
            let (total, examples) = self.0.entry(reason).or_default();
            *total += count;
            examples.extend(paths);
            while examples.len() > MAX_EXAMPLES {
                examples.pop_last();
            }
        }
    }

    fn examples(&self, reason: Reason) -> impl Iterator<Item = String> {
        let paths = self.0.get(&reason).into_iter().flat_map(|(_, paths)| paths);
        paths.map(|(_, path)| shown(path))
    }

    /// Fails if anything is left out. A safety backup must contain every file.
    pub(super) fn forbid(&self) -> Result<(), EngineError> {
        let reasons = [Reason::Rule, Reason::TooLarge, Reason::OtherFileSystem];
        let Some(path) = reasons
            .into_iter()
            .find_map(|reason| self.examples(reason).next())
        else {
            return Ok(());
        };
        Err(EngineError::explained(
            ErrorClass::Failed,
            format!("the rollback could delete {path}, but a safety backup would not contain it"),
            "the repository's own kopia policy (see `kopia policy list`) excludes it",
            "Remove that rule",
        ))
    }

    /// The values of [`crate::TAG_OMITTED`] and of [`crate::backup::survey::Survey::unapplied_ignore_files`] for the volume
    /// at `root`.
    pub(super) fn describe(mut self, root: &Path, policy: &Policy, is_safety: bool) -> [Option<String>; 2] {
        let rules = file_rules(root);
        if rules.is_none()
            && root
                .join(IGNORE_FILE)
                .symlink_metadata()
                .is_ok_and(|found| !found.is_dir())
        {
            self.add(Reason::UnappliedFile, Path::new(IGNORE_FILE));
        }

        let found = |reason| Some((self.0.get(&reason)?.0, self.examples(reason).next()?));
        let has_file_rules = !is_safety && rules.is_some_and(|rules| !rules.is_empty());
        let inherited = &policy.inherited_rules;
        let kinds = [
            ("entries of other file systems", found(Reason::OtherFileSystem)),
            ("files over the repository's size limit", found(Reason::TooLarge)),
            (
                "matches of ignore files",
                has_file_rules.then(|| (1, IGNORE_FILE.to_owned())),
            ),
            (
                "matches of the repository's own ignore rules",
                inherited
                    .first()
                    .map(|rule| (inherited.len(), shown(Path::new(rule)))),
            ),
        ];

        let parts = kinds.into_iter().filter_map(|(kind, found)| {
            found.map(|(count, example)| format!("{kind} ({count}, such as {example})"))
        });
        let omitted = parts.collect::<Vec<_>>().join("; ");
        let unapplied = self
            .examples(Reason::UnappliedFile)
            .collect::<Vec<_>>()
            .join(", ");
        [omitted, unapplied].map(|text| (!text.is_empty()).then_some(text))
    }
}

fn shown(relative: &Path) -> String {
    display(Path::new(""), relative)
}
