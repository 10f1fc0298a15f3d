//! Blocks kopia maintenance when it would delete unrelated objects stored next to the repository.
//!
//! kopia deletes by name prefix, regardless of who wrote an object: unknown packs (`p`, `q`) and sessions
//! (`s`) after a day, logs (`_`) after a month. One check before the run is therefore enough. kopia deletes
//! nothing inside an S3 subdirectory, but any unrelated name starting with `s` makes it fail halfway.

use super::command::{Access, Call};
use super::output::{self, Row, is_hex};
use super::{Connection, layout, maintenance};
use crate::{EngineError, ErrorClass};

/// Number of blob prefixes that maintenance lists.
const LISTED_PREFIXES: u32 = 3;

/// Digits of the random part of a name.
const RANDOM_DIGITS: usize = 32;

/// Whether maintenance would treat `name` as its own. With more parallel listings than prefixes, kopia only
/// lists packs whose second character is a hex digit.
pub(super) fn at_risk(name: &str, parallelism: u32) -> bool {
    let pack = name.strip_prefix(['p', 'q']);
    let deleted = name.starts_with('_')
        || pack.is_some_and(|rest| {
            (1..=LISTED_PREFIXES).contains(&parallelism) || rest.get(..1).is_some_and(is_hex)
        });
    name.starts_with('s') || (deleted && !name.ends_with('/'))
}

/// Matches kopia's blob ids, such as `q84568f131cd4883264eca868fb4b7c68-s1e04ec98bdc5f7ca148`. Older ids have
/// no session suffix.
pub(super) fn is_kopia_blob(name: &str) -> bool {
    let (random, session) = name.split_once('-').unwrap_or((name, "s"));
    let random = random.strip_prefix(['p', 'q', 's']);
    name.starts_with("_log_")
        || (random.is_some_and(|random| random.len() >= RANDOM_DIGITS && is_hex(random))
            && session.strip_prefix('s').is_some_and(is_hex))
}

/// The JSON object on a line of `blob list --json`; `None` for the array brackets.
pub(super) fn row(line: &[u8]) -> Option<&[u8]> {
    let line = line.trim_ascii();
    let line = line.strip_suffix(b",").unwrap_or(line);
    (!matches!(line, b"" | b"[" | b"]")).then_some(line)
}

/// Whether a line of `blob list --json` names an unrelated object that is [`at_risk`], or cannot be parsed.
fn blocks_maintenance(line: &[u8], parallelism: u32) -> bool {
    let Some(json) = row(line) else { return false };
    match serde_json::from_slice::<Row>(json) {
        Ok(blob) => at_risk(&blob.id, parallelism) && !is_kopia_blob(&blob.id),
        Err(_) => true,
    }
}

impl Connection {
    /// Fails if maintenance would touch an unrelated object. Filters the listing as a stream, since it can be
    /// very large.
    pub(super) fn check_no_foreign_objects(
        &self,
        context: &str,
        parallelism: u32,
    ) -> Result<(), EngineError> {
        let mut listings = layout::listings(&self.at).into_iter();
        listings.try_for_each(|prefix| self.check_prefix(prefix, context, parallelism))
    }

    fn check_prefix(&self, prefix: Option<&str>, context: &str, parallelism: u32) -> Result<(), EngineError> {
        // The closing bracket proves that the listing is complete.
        let is_relevant = |line: &[u8]| line == b"]" || blocks_maintenance(line, parallelism);
        let call = Call::new(
            context,
            Access::ReadOnly,
            ["blob", "list", "--json"].into_iter().chain(prefix),
        );
        let result = self.session.run_checked(&call.filter_stdout(&is_relevant))?;

        let mut lines = result.stdout.split(|byte| *byte == b'\n');
        if let Some(row) = lines.find_map(row) {
            let foreign: Row = output::parse(context, row)?;
            let why = format!(
                "`{}` is not part of the repository, and kopia maintenance would delete it or fail on \
                 it",
                foreign.id
            );
            let advice = "Move it out of the repository's directory or prefix";
            return Err(EngineError::new(ErrorClass::Failed, context, why, advice));
        }

        if result.stdout.ends_with(b"]\n") {
            return Ok(());
        }
        Err(maintenance::unexpected_output(context, "blob list"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_kopia_blobs_from_similar_names() {
        for blob in [
            "q84568f131cd4883264eca868fb4b7c68-s1e04ec98bdc5f7ca148",
            "p9b337c7f8448a9aacce8356c69796def",
            "s9b337c7f8448a9aacce8356c69796def-s1e04ec98bdc5f7ca148",
            "_log_20261224143441_4ab5_1798122881_1798122881_1_a1d2519bea0cadd3bcb5b186bc303686",
        ] {
            assert!(at_risk(blob, 0) && is_kopia_blob(blob), "{blob}");
        }
        for foreign in [
            "passwords.tgz",
            "pa",
            "secrets.tgz",
            "site/",
            "_config.yml",
            // This object belongs to another repository, whose prefix does not end with a slash.
            "pap9b337c7f8448a9aacce8356c69796def-s1e04ec98bdc5f7ca148",
            "p9b337c7f8448a9aacce8356c69796def-notes",
            "p9b337c7f8448a9aacce8356c69796def.bak",
        ] {
            assert!(at_risk(foreign, 0) && !is_kopia_blob(foreign), "{foreign}");
        }
        for safe in [
            "kopia.repository",
            "xn0_6de5",
            "holidays.jpg",
            "photos.zip",
            "p",
            "pä",
            "pages/",
            "_next/",
        ] {
            assert!(!at_risk(safe, 0), "{safe}");
        }
        assert!(at_risk("photos.zip", 1) && at_risk("photos.zip", 3) && !at_risk("photos.zip", 4));
    }
}
