//! Selects the index blobs that are in force, by their names (kopia's `internal/epoch` and `internal/completeset`).
//!
//! | Name | Meaning |
//! |---|---|
//! | `xn<epoch>_<hash>-s<set>-c<count>` | An index that a client wrote |
//! | `xs<epoch>_…` | A compaction of one epoch |
//! | `xr<first>_<last>_…` | A compaction of a range of epochs |
//! | `xe<epoch>` | The epoch has begun |
//! | `xw<seconds>` | The deletion watermark |

use crate::Blob;
use crate::storage::is_blob_name;
use std::collections::{BTreeMap, HashMap};

pub(crate) const PREFIX: &str = "x";

/// Clients may still write to the current epoch and to the one before it.
pub(crate) const UNSETTLED_EPOCHS: u64 = 2;

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct LiveIndexes {
    pub(crate) blobs: Vec<Blob>,
    /// A content that was deleted until this Unix time no longer exists.
    pub(crate) watermark: u64,
    /// The epoch to which clients write.
    pub(crate) epoch: u64,
}

#[derive(Default)]
struct Epoch<'a> {
    written: Vec<&'a Blob>,
    compacted: Vec<&'a Blob>,
}

#[derive(Default)]
struct Listing<'a> {
    current_epoch: u64,
    watermark: u64,
    epochs: BTreeMap<u64, Epoch<'a>>,
    /// By the first and the last epoch.
    ranges: BTreeMap<(u64, u64), Vec<&'a Blob>>,
}

impl<'a> Listing<'a> {
    /// Returns `None` for an unknown name, which kopia ignores too.
    fn add(&mut self, blob: &'a Blob) -> Option<()> {
        let (kind, rest) = blob.name.split_at_checked(2)?;
        let mut numbers = rest
            .split('_')
            .map_while(|part| part.parse::<u32>().ok())
            .map(u64::from);
        let number = numbers.next()?;

        match kind {
            "xe" => self.current_epoch = self.current_epoch.max(number),
            "xw" => self.watermark = self.watermark.max(number),
            "xn" => self.epochs.entry(number).or_default().written.push(blob),
            "xs" => self.epochs.entry(number).or_default().compacted.push(blob),
            "xr" => self
                .ranges
                .entry((number, numbers.next()?))
                .or_default()
                .push(blob),
            _ => return None,
        }
        Some(())
    }

    /// The blobs of the adjacent ranges that reach furthest from epoch 0, and the first epoch after them.
    fn longest_ranges(&self) -> (Vec<&'a Blob>, u64) {
        // For each epoch that follows such ranges, the first epoch and the blobs of the last one.
        let mut reached = BTreeMap::new();
        for (&(first, last), blobs) in &self.ranges {
            if first < last
                && (first == 0 || reached.contains_key(&first))
                && let Some(set) = complete_set(blobs)
            {
                reached.entry(last + 1).or_insert((first, set));
            }
        }

        let end = reached.last_key_value().map_or(0, |(epoch, _)| *epoch);
        let mut blobs = Vec::new();
        let mut epoch = end;
        while let Some((first, set)) = reached.remove(&epoch) {
            blobs.extend(set);
            epoch = first;
        }
        (blobs, end)
    }
}

pub(crate) fn live_indexes(mut blobs: Vec<Blob>) -> LiveIndexes {
    blobs.sort();
    let mut listing = Listing::default();
    for blob in blobs.iter().filter(|blob| is_blob_name(&blob.name)) {
        listing.add(blob);
    }

    let (mut live, first_epoch) = listing.longest_ranges();
    for (&number, epoch) in listing.epochs.range(first_epoch..) {
        if number + UNSETTLED_EPOCHS <= listing.current_epoch
            && let Some(set) = complete_set(&epoch.compacted)
        {
            live.extend(set);
        } else if number <= listing.current_epoch + 1 {
            live.extend(&epoch.written);
        }
    }

    LiveIndexes {
        blobs: live.into_iter().cloned().collect(),
        watermark: listing.watermark,
        epoch: listing.current_epoch,
    }
}

/// The blobs of the first compaction that was written completely.
fn complete_set<'a>(blobs: &[&'a Blob]) -> Option<Vec<&'a Blob>> {
    let mut sets: HashMap<&str, Vec<&Blob>> = HashMap::new();
    for &blob in blobs {
        let (name, count) = set_and_count(&blob.name).unwrap_or((&blob.name, 1));
        let set = sets.entry(name).or_default();
        set.push(blob);
        if set.len() == count {
            return sets.remove(name);
        }
    }
    None
}

fn set_and_count(name: &str) -> Option<(&str, usize)> {
    let mut parts = name.split('-').skip(1);
    let set = parts.next()?.strip_prefix('s')?;
    let count = parts.next()?.strip_prefix('c')?.parse().ok()?;
    Some((set, count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_compactions_of_settled_epochs_replace_indexes() {
        for (listed, expected) in [
            ("xn0_a xn1_a xn2_a xn0_../a xylophone", "xn0_a xn1_a"),
            ("xe1 xn0_a xs0_b-s1-c1", "xn0_a"),
            ("xe2 xn0_a xs0_b-s1-c1", "xs0_b-s1-c1"),
            ("xe2 xn0_a xs0_b-s1-c2 xs0_c-s2-c2", "xn0_a"),
            (
                "xe9 xr0_1_a xr0_2_a xr2_4_a xr6_7_a xs4_a xs5_a",
                "xr2_4_a xr0_1_a xs5_a",
            ),
            ("xe9 xr0_4_a-s1-c2 xs4_a", "xs4_a"),
        ] {
            let blobs = listed.split(' ').map(|name| Blob {
                name: name.to_owned(),
                bytes: 1,
            });
            let live = live_indexes(blobs.collect()).blobs;
            let names: Vec<_> = live.into_iter().map(|blob| blob.name).collect();
            assert_eq!(names.join(" "), expected, "{listed}");
        }
    }
}
