//! Makes kopia upload damaged data again.
//!
//! kopia skips every content that its index lists, whether or not the content is readable. Marking a content as deleted
//! ends that, and removes no data: kopia still reads such a content, and its garbage collection lifts the mark while a
//! snapshot needs it. A new upload has the same ID, so it also repairs the older snapshots.

use super::Connection;
use super::classify::{self, CommandPhase};
use super::command::{Access, Call, FULL_STDERR_LIMIT};
use crate::{EngineError, RepairScope};
use std::collections::BTreeSet;

const CONTEXT: &str = "cannot repair the repository's index";

/// Each call writes an index blob. The IDs of one call fit the kernel's limit for arguments.
const CONTENTS_PER_CALL: usize = 5_000;

impl Connection {
    /// Implements [`crate::Repository::repair_index`]. Directories and lists of chunks are always read.
    pub(super) fn delete_unreadable_contents(&self, scope: RepairScope) -> Result<(), EngineError> {
        if scope == RepairScope::MissingAndCorrupt {
            self.delete_reported(&["--full"])?;
        } else {
            self.delete_reported(&[])?;
            self.delete_reported(&["--full", "--prefixed"])?;
        }

        // The cache would serve a corrupt content in place of its new upload.
        self.clear_cache()
    }

    /// Marks the contents that `content verify` with these flags reports as damaged.
    fn delete_reported(&self, flags: &[&str]) -> Result<(), EngineError> {
        loop {
            let arguments = ["content", "verify"].iter().chain(flags);
            let mut call = Call::new(CONTEXT, Access::ReadOnly, arguments).throttled();
            call.stderr_limit = FULL_STDERR_LIMIT;
            let result = self.session.run(&call)?;
            if !result.success && !result.stderr.contains("missing pack blobs") {
                return Err(classify::failed(CONTEXT, CommandPhase::Working, &result));
            }

            let ids: BTreeSet<&str> = result.stderr.lines().filter_map(damaged_content).collect();
            let ids: Vec<&str> = ids.into_iter().collect();
            if ids.is_empty() {
                return Ok(());
            }

            // Packs also appear to be missing when the whole repository is unmounted.
            self.check_reachable()?;
            self.connect_for_writing(CONTEXT)?;
            for ids in ids.chunks(CONTENTS_PER_CALL) {
                let arguments = ["content", "delete", "--dangerous-commands=enabled"]
                    .iter()
                    .chain(ids);
                self.session
                    .run_checked(&Call::new(CONTEXT, Access::ReadWrite, arguments))?;
            }

            // The next run skips the marked contents.
            if !result.truncated {
                return Ok(());
            }
        }
    }
}

/// The content that a line of `content verify` reports as missing or corrupt. A manifest is never returned, because
/// kopia would no longer list its snapshots.
fn damaged_content(line: &str) -> Option<&str> {
    let (id, problem) = line.strip_prefix("content ")?.split_once(' ')?;
    let is_damage = problem.starts_with("depends on missing blob ")
        || problem.starts_with("out of bounds of its pack blob ")
        || classify::is_damage(problem);
    (is_damage && !id.starts_with('m')).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_an_outage_nor_a_manifest_is_marked() {
        for (line, expected) in [
            ("content 1a depends on missing blob p1", Some("1a")),
            ("content k1 out of bounds of its pack blob q1", Some("k1")),
            (
                "content x1 is invalid: invalid checksum at q1 offset 32",
                Some("x1"),
            ),
            (
                "content 1a is invalid: error getting cached content: connection reset",
                None,
            ),
            (
                "content 1a is invalid: error getting cached content: invalid length 50, expected 35",
                None,
            ),
            (
                "content 1a is invalid: error getting cached content: invalid length 8, expected 35",
                Some("1a"),
            ),
            ("content m1 depends on missing blob q1", None),
        ] {
            assert_eq!(damaged_content(line), expected, "{line}");
        }
    }
}
