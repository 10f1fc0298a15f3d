//! What others keep where the repository is.
//!
//! **Promises.** The program's maintenance deletes by the beginning of a name, whoever wrote the object: where it would take
//! something that is not the program's, none is made.
//!
//! **Assumes.** It goes by what lies directly in the repository's directory or behind its prefix. Packs and sessions that it
//! does not know go after a day, what begins with `_`, as its logs do, after a month; so a look before it begins is enough.
//! Of a folder in a bucket it sees the name with a `/` at its end, and deletes nothing inside. A stranger among the sessions,
//! folder or not, makes it fail halfway.

use super::command::{Call, View};
use super::output::{self, Row, hexadecimal};
use super::{Connection, care, place};
use crate::{EngineError, ErrorClass};

/// Kinds of objects that maintenance lists at most, each by the beginning of its name.
const KINDS: u32 = 3;

/// Digits of the random part of a name.
const DIGITS: usize = 32;

/// Whether maintenance takes an object of this name for one that it may delete. `at_once` is how many listings it makes:
/// with more than there are kinds, it lists packs by the next letter too, which is a digit.
fn at_risk(name: &str, at_once: u32) -> bool {
    let pack = name.strip_prefix(['p', 'q']);
    let deleted = name.starts_with('_')
        || pack.is_some_and(|rest| (1..=KINDS).contains(&at_once) || rest.get(..1).is_some_and(hexadecimal));
    name.starts_with('s') || (deleted && !name.ends_with('/'))
}

/// Whether the program writes such names: `q84568f131cd4883264eca868fb4b7c68-s1e04ec98bdc5f7ca148`, and formerly without
/// the session at its end.
fn its_own(name: &str) -> bool {
    let (random, session) = name.split_once('-').unwrap_or((name, "s"));
    let random = random.strip_prefix(['p', 'q', 's']);
    name.starts_with("_log_")
        || (random.is_some_and(|random| random.len() >= DIGITS && hexadecimal(random))
            && session.strip_prefix('s').is_some_and(hexadecimal))
}

/// The row of a listing that this line is; the listing's brackets are none.
fn row(line: &[u8]) -> Option<&[u8]> {
    let line = line.trim_ascii();
    let line = line.strip_suffix(b",").unwrap_or(line);
    (!matches!(line, b"" | b"[" | b"]")).then_some(line)
}

impl Connection {
    /// Refuses where maintenance would delete what the program did not write. Of the listing, which may have hundreds of
    /// thousands of rows, nothing else is kept.
    pub(super) fn prove_no_strays(&self, what: &str, at_once: u32) -> Result<(), EngineError> {
        let mut listings = place::listings(&self.at).into_iter();
        listings.try_for_each(|part| self.no_strays_in(part, what, at_once))
    }

    fn no_strays_in(&self, part: Option<&str>, what: &str, at_once: u32) -> Result<(), EngineError> {
        let matters = |line: &[u8]| {
            line == b"]"
                || row(line).is_some_and(|row| {
                    serde_json::from_slice::<Row>(row)
                        .map_or(true, |row| at_risk(&row.id, at_once) && !its_own(&row.id))
                })
        };
        let call = Call::new(
            what,
            View::Reading,
            ["blob", "list", "--json"].into_iter().chain(part),
        );
        let ended = self.succeed(&call.keeping(&matters))?;
        let mut lines = ended.stdout.split(|byte| *byte == b'\n');
        if let Some(row) = lines.find_map(row) {
            let stray: Row = output::parse(what, row)?;
            let why = format!(
                "`{}` lies among the repository's own objects, and the program's maintenance would take it for one and \
                 delete it, or fail",
                stray.id
            );
            let next =
                "Move it elsewhere: only the repository may be in its directory, or begin with its prefix";
            return Err(EngineError::new(ErrorClass::Failed, what, why, next));
        }
        if ended.stdout.ends_with(b"]\n") {
            return Ok(());
        }
        Err(care::not_as_expected(what, "blob list"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_program_writes_is_told_from_what_looks_alike() {
        for own in [
            "q84568f131cd4883264eca868fb4b7c68-s1e04ec98bdc5f7ca148",
            "p9b337c7f8448a9aacce8356c69796def",
            "s9b337c7f8448a9aacce8356c69796def-s1e04ec98bdc5f7ca148",
            "_log_20261224143441_4ab5_1798122881_1798122881_1_a1d2519bea0cadd3bcb5b186bc303686",
        ] {
            assert!(at_risk(own, 0) && its_own(own), "{own}");
        }
        for stray in [
            "passwords.tgz",
            "pa",
            "secrets.tgz",
            "site/",
            "_config.yml",
            // Another repository, whose prefix has no slash.
            "pap9b337c7f8448a9aacce8356c69796def-s1e04ec98bdc5f7ca148",
            "p9b337c7f8448a9aacce8356c69796def-notes",
            "p9b337c7f8448a9aacce8356c69796def.bak",
        ] {
            assert!(at_risk(stray, 0) && !its_own(stray), "{stray}");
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
