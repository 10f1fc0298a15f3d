//! Gives each entry of a directory a name that kopia can store and restore. Its record has the real name.

use crate::files::MAX_NAME_BYTES;
use crate::kopia::entry::Entry;
use sha2::{Digest as _, Sha256};
use std::collections::HashMap;
use std::ffi::{OsStr, OsString};

/// kopia's restore deletes `X.kopia-entry` when it writes `X`.
const PLACEHOLDER_SUFFIX: &str = ".kopia-entry";
/// Precedes the hash in a [`substitute`].
const MARK: &str = "~holdfast-";
const HASH_DIGITS: usize = 32;

/// The name as Go's JSON encoder writes it, which replaces each byte that is not UTF-8.
pub(super) fn lossy(name: &OsStr) -> String {
    let parts = name.as_encoded_bytes().utf8_chunks();
    parts
        .map(|part| part.valid().to_owned() + &"\u{fffd}".repeat(part.invalid().len()))
        .collect()
}

/// The stored name of an entry whose [`lossy`] name is unusable or not unique. This is a stored format.
pub(super) fn substitute(name: &OsStr) -> String {
    let mut start = lossy(name);
    start.truncate(start.floor_char_boundary(200));
    let hash = const_hex::encode(Sha256::digest(name.as_encoded_bytes()));
    format!("{start}{MARK}{}", &hash[..HASH_DIGITS])
}

/// Whether a listing may have another name for the entry. A name that looks like a substitute needs one itself.
pub(super) fn may_differ(name: &OsStr) -> bool {
    name.to_str().is_none_or(|name| {
        let start = name
            .as_bytes()
            .split_last_chunk::<HASH_DIGITS>()
            .map(|(start, _)| start);
        name.ends_with(PLACEHOLDER_SUFFIX) || start.is_some_and(|start| start.ends_with(MARK.as_bytes()))
    })
}

/// Names the `entries` of one directory, which have these real names. A special file has no entry, but its name counts.
pub(in crate::kopia) fn assign(entries: Vec<(OsString, Option<Entry>)>) -> Vec<Entry> {
    let mut counts = HashMap::<String, usize>::new();
    for name in entries
        .iter()
        .map(|(name, _)| name)
        .filter(|name| is_ambiguous(name))
    {
        *counts.entry(lossy(name)).or_default() += 1;
    }

    let stored = |name: OsString| {
        if !may_differ(&name) {
            return name.into_string().unwrap_or_default();
        }
        let lossy = lossy(&name);
        let is_usable = lossy.len() <= MAX_NAME_BYTES && !may_differ(lossy.as_ref()) && counts[&lossy] == 1;
        if is_usable { lossy } else { substitute(&name) }
    };
    entries
        .into_iter()
        .filter_map(|(name, entry)| Some(entry?.named(stored(name))))
        .collect()
}

/// The entry of a stored `listing` that is certain to have had this real name.
pub(in crate::kopia) fn find<'a>(listing: &'a HashMap<String, Entry>, name: &OsStr) -> Option<&'a Entry> {
    if may_differ(name) {
        return listing.get(&substitute(name));
    }
    listing.get(name.to_str()?).filter(|_| !is_ambiguous(name))
}

/// Whether other names have the same [`lossy`] form.
fn is_ambiguous(name: &OsStr) -> bool {
    name.to_str()
        .is_none_or(|name| name.contains(char::REPLACEMENT_CHARACTER))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStrExt as _;

    /// Repositories hold these names, so a change that fails this test needs a migration.
    #[test]
    fn substitutes_keep_their_form() {
        assert_eq!(
            substitute(OsStr::from_bytes(b"caf\xe9")),
            "caf\u{fffd}~holdfast-dafd66c0b98965e688be1fc12942c09f"
        );
        let long = substitute(OsStr::from_bytes(&[0xff; 255]));
        assert_eq!(
            long,
            "\u{fffd}".repeat(66) + "~holdfast-299e8a432bfff7d46b9af5796a3114bb"
        );
        assert!(may_differ(long.as_ref()));
    }
}
