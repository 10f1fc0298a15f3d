//! Adds up the bytes and inodes that a restore needs and frees (`docs/design/writer.md#room`).

use super::decide::{Action, Step};
use super::links::ExistingLinks;
use super::volume::{Compression, Volume};
use super::{Request, measure};
use crate::SnapshotInfo;
use crate::attributes::{SELINUX_LABEL, is_acl};
use crate::backup::savings::Savings;
use crate::backup::survey::allocated;
use crate::files::{Entry, FileKind};
use crate::restore::{EarlierAttempt, Existing, PlanError, RestoreOptions};
use holdfast_core::units;
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::restore::Rejection;
use std::collections::HashMap;
use std::fs::Metadata;
use std::num::Saturating;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// What a rollback has to leave free for the metadata that no estimate knows (`docs/design/writer.md#room`).
const MARGIN_BYTES: u64 = 64 << 10;
/// The margin grows by one byte for this many written ones, for the filesystem's maps of their blocks.
const BYTES_PER_MARGIN_BYTE: u64 = 4096;
/// What a directory stores for an entry, apart from its name.
const DIRECTORY_ENTRY_BYTES: u64 = 24;
/// An inode holds a symlink's target, or extended attributes, of up to this size.
const INLINE_BYTES: u64 = 59;
/// With fewer spare inodes, the temporary files that exist at the same time could use them up.
const MIN_SPARE_INODES: u64 = 512;
/// No filesystem stores a directory in fewer bytes.
const MIN_DIRECTORY_BYTES: u64 = 128;
/// A backup is plainly too large for a volume that would have to compress it more than this.
const MAX_COMPRESSION_RATIO: u64 = 8;
/// Deleting this many entries frees a noticeable amount of metadata.
const MANY_ENTRIES: u64 = 500;
/// These two limits bound the search for shared blocks.
const MIN_MEASURED_BYTES: u64 = 64 << 10;
const MAX_MEASURED_FILES: usize = 50_000;

/// The sizes in a backup are untrusted, so sums must not overflow.
type Amount = Saturating<u64>;

/// What the writer does to the files that it replaces, before it writes the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(in crate::restore) enum MakeRoom {
    #[default]
    No,
    /// Truncates the files that are longer than in the backup, or deletes them if they cannot be patched.
    Shorten,
    /// Deletes the files that do not [look unchanged](Step::looks_unchanged).
    Delete,
}

/// How a restore fits into its volume.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::restore) struct Budget {
    pub make_room: MakeRoom,
    /// The room for second copies.
    pub spare_bytes: u64,
}

/// The room that deleting files frees. A file with hard links counts once its last name is deleted.
#[derive(Debug, Default)]
struct Freed {
    bytes: Amount,
    inodes: u64,
    /// The number of deleted hard links, by inode.
    deleted_names: HashMap<u64, u64>,
    /// The relative paths of the files to search for shared blocks.
    large_files: Vec<PathBuf>,
}

impl Freed {
    fn add(&mut self, path: &Path, file: &Metadata) {
        if !file.is_dir() && file.nlink() > 1 {
            let names = self.deleted_names.entry(file.ino()).or_default();
            *names += 1;
            if *names != file.nlink() {
                return;
            }
        }

        self.bytes += allocated(file);
        self.inodes += 1;
        if file.is_file()
            && allocated(file) >= MIN_MEASURED_BYTES
            && self.large_files.len() < MAX_MEASURED_FILES
        {
            self.large_files.push(path.to_owned());
        }
    }

    fn subtract_shared_blocks(&mut self, to: &Path) {
        self.bytes -= measure::shared_bytes(to, &self.large_files);
    }
}

/// The changes of one restore. All sizes are in bytes.
#[derive(Debug, Default)]
pub(super) struct Room {
    /// The size of everything that is kept or written, without holes.
    written: Amount,
    /// The part of `written` in files that look unchanged. They need no room, however the volume stores them.
    unchanged: Amount,
    /// What those files occupy.
    unchanged_allocated: Amount,
    /// An upper bound, in bytes, on the unallocated space of sparse files that the backup's metadata counts more than once.
    /// A backup without hard links counts that space once for each name of a file, but the restore writes the file only once.
    holes_of_links: Amount,
    /// The number of entries that are new or changed.
    inodes: u64,
    new_directories: u64,
    /// The part of `written` that takes the place of changed files. A file that shrinks may be written last, so it makes
    /// no room for others.
    reused: Amount,
    /// The growth of the files that are new or have no holes now. A backup does not say which files have its holes.
    dense_growth: Amount,
    /// What [`MakeRoom::Shorten`] frees.
    excess: Amount,
    /// The largest second copy that no other method can avoid.
    largest_copy: u64,
    /// Whether a step does more than overwrite blocks that its file already has.
    allocates: bool,
    /// The most that the names, symlink targets and attributes of the new and changed entries occupy.
    metadata: Amount,
    /// What has to stay free. Zero if no margin applies.
    margin: Amount,
    has_undeletable_files: bool,
    deleted: Freed,
    deleted_or_replaced: Freed,
}

impl Room {
    /// Counts an entry that is deleted before any file is written.
    pub(super) fn delete(&mut self, path: &Path, old: &Metadata) {
        self.deleted.add(path, old);
        self.deleted_or_replaced.add(path, old);
    }

    /// Records that the Job's user may not delete the existing file of `step`.
    pub(super) fn forbid_deleting_first(&mut self, step: &Step) {
        self.has_undeletable_files |= !step.looks_unchanged();
    }

    /// Counts a step that creates or updates an entry.
    pub(super) fn add(&mut self, step: &Step, request: &Request<'_>) {
        let Request { volume, shortage, .. } = request;
        if let Some(old) = &step.found
            && step.may_free(MakeRoom::Delete, shortage).is_some()
        {
            self.deleted_or_replaced.add(&step.path, old);
        }
        if !step.looks_unchanged() && !step.is_patch() {
            self.allocates = true;
            self.metadata += metadata_bytes(&step.entry, volume.block_bytes);
        }

        let size = volume.size_of(step.entry.info.kind);
        if matches!(step.action, Action::Link(_)) {
            if step.entry.info.hard_link.is_none() {
                let unchanged = step.found.as_ref().filter(|_| step.looks_unchanged());
                self.holes_of_links += size.saturating_sub(unchanged.map_or(0, allocated));
            }
            return;
        }

        self.written += size;
        if let Some(old) = &step.found
            && step.looks_unchanged()
        {
            self.unchanged += size;
            self.unchanged_allocated += allocated(old).min(size);
            return;
        }
        self.inodes += 1;
        self.new_directories += u64::from(step.entry.is_directory());

        // Another name keeps the old contents of a replaced file.
        let is_reusable = |old: &&Metadata| old.is_file() && old.nlink() == 1;
        let Some(old) = step.found.as_ref().filter(is_reusable) else {
            self.dense_growth += size;
            return;
        };

        let reused = allocated(old).min(size);
        self.reused += reused;
        self.allocates |= reused < size;
        if allocated(old) >= volume.size_of(FileKind::File(old.len())) {
            self.dense_growth += size - reused;
        }
        if step.may_free(MakeRoom::Shorten, shortage).is_some() {
            self.excess += allocated(old) - reused;
        }
        self.largest_copy = self.largest_copy.max(step.second_copy());
    }

    /// Ends the checks early for a forged backup that lists the same directories over and over.
    pub(super) fn check_directories(&self, volume: &Volume) -> Result<(), PlanError> {
        if self.new_directories > volume.total_bytes / MIN_DIRECTORY_BYTES {
            let needed = self.written + Saturating(self.new_directories * MIN_DIRECTORY_BYTES);
            return Err(no_room(needed.0, volume.free_bytes, ""));
        }
        Ok(())
    }

    /// Returns how the changes fit into the target, which `is_empty` or has data.
    ///
    /// # Errors
    /// A rejection if they do not fit. Otherwise if the backup cannot be read.
    pub(super) fn budget(
        &mut self,
        request: &Request<'_>,
        snapshot: &SnapshotInfo,
        links: &ExistingLinks,
        is_empty: bool,
    ) -> Result<Budget, PlanError> {
        let Request { options, volume, .. } = request;
        let recorded = recorded_savings(snapshot);
        let total = snapshot.sizes.map_or(0, |sizes| sizes.size_bytes);
        let mut savings =
            self.expected_savings(recorded.unwrap_or_default(), total, options, volume.compression);

        // An empty or partly restored volume has nothing that a refusal would save.
        let is_intact = !is_empty && !options.has_other_marker && options.earlier == EarlierAttempt::None;
        if is_intact && options.may_delete_first() && (self.allocates || volume.copies_on_write()) {
            self.margin = margin(volume, self.stored(savings)) + self.metadata;
        }

        let mut demand = self.choose(request, savings);
        let added = demand.growth + Saturating(self.largest_copy) + Saturating(volume.creation_bytes());
        let relies_on_deletions = (added + self.margin).0 > volume.free_bytes;
        if relies_on_deletions && volume.copies_on_write() {
            self.deleted.subtract_shared_blocks(&request.to);
            self.deleted_or_replaced.subtract_shared_blocks(&request.to);
            demand = self.choose(request, savings);
        }

        // The marker file needs an inode, and so does a second copy.
        let own_inodes = 1 + u64::from(self.largest_copy > 0);
        let inodes = (self.inodes + own_inodes).saturating_sub(self.deleted_or_replaced.inodes);

        // Another tool's snapshot does not record its holes, so an estimate could refuse data that fits. Running out of
        // room on an empty volume destroys nothing. A later attempt needs no more room than the first.
        let is_guess = is_empty && options.existing == Existing::Reject && recorded.is_none();
        if !is_guess && options.earlier == EarlierAttempt::None {
            let limit = self.limit(volume, is_empty);
            if self.needed_bytes(request, savings) > limit
                && options.sparse
                && options.existing != Existing::Keep
            {
                // Zeros become holes even if the backup's source had stored them.
                savings.holes = savings.holes.max(measure::zero_bytes(request, links)?);
                demand = self.choose(request, savings);
            }

            let bytes = self.needed_bytes(request, savings);
            if bytes > limit {
                return Err(no_room(bytes, volume.free_bytes, self.explanation(request)));
            }
            if inodes > volume.free_inodes || (volume.free_inodes == 0 && !options.may_delete_first()) {
                return Err(no_inodes(inodes.max(1), volume.free_inodes));
            }
        }

        let mut spare = Saturating(volume.free_bytes) + demand.freed - demand.growth;
        spare -= volume.creation_bytes();
        if volume.free_inodes.saturating_sub(inodes) < MIN_SPARE_INODES || request.shortage.has_occurred() {
            spare = Saturating(0);
        }
        Ok(Budget {
            make_room: demand.make_room,
            // The filesystem's own metadata also needs room.
            spare_bytes: spare.0 - spare.0 / 16,
        })
    }

    /// The free bytes without which the restore is refused.
    fn needed_bytes(&self, request: &Request<'_>, savings: Savings) -> u64 {
        let first_pass = self.choose(request, savings);
        let peak = first_pass.peak(self.largest_copy);
        if !request.options.may_delete_first() {
            // Nothing is freed before the marker file exists.
            return peak.max(request.volume.creation_bytes());
        }

        // One pass has to leave the margin. The last frees the most, except that it writes clones as separate copies.
        let last_pass = self.demand(MakeRoom::Delete, savings, &request.volume);
        peak.max(first_pass.peak(self.margin.0).min(last_pass.peak(self.margin.0)))
    }

    /// Whether a rollback to the volume's current files would be refused, because they leave less than its margin free.
    pub(super) fn undo_needs_room(&self, volume: &Volume) -> bool {
        let margin = margin(volume, self.deleted_or_replaced.bytes);
        let is_full = volume.free_bytes < margin.0 || volume.free_inodes == 0;
        let frees_blocks = self.deleted.inodes > 0 || self.excess.0 > 0;
        is_full && (frees_blocks || self.allocates || volume.copies_on_write())
    }

    /// The largest demand that is not refused. An empty volume is refused only if the data certainly cannot fit.
    fn limit(&self, volume: &Volume, is_empty: bool) -> u64 {
        let may_have_hidden_room = volume.free_bytes == 0 && self.deleted.inodes >= MANY_ENTRIES;
        if is_empty && matches!(volume.compression, Compression::Supported) {
            volume.max_free_bytes.saturating_mul(MAX_COMPRESSION_RATIO)
        } else if is_empty || may_have_hidden_room {
            volume.max_free_bytes
        } else {
            volume.free_bytes
        }
    }

    /// The demand with the mildest way of making room that suffices, or else the smallest demand.
    fn choose(&self, request: &Request<'_>, savings: Savings) -> Demand {
        let volume = &request.volume;
        let with = |make_room| self.demand(make_room, savings, volume);
        if !request.options.may_delete_first() || self.has_undeletable_files {
            return with(MakeRoom::No);
        }

        // Only the download shows how many blocks a patch writes, so that refuses nothing and deletes no file.
        let patches = if volume.copies_on_write() {
            self.reused.0
        } else {
            0
        };
        let mut demand = with(request.shortage.make_room);
        if self.excess.0 > 0 && demand.peak(self.largest_copy.max(patches)) > volume.free_bytes {
            demand = with(demand.make_room.max(MakeRoom::Shorten));
        }

        let deleting = with(MakeRoom::Delete);
        if demand.peak(self.largest_copy) > volume.free_bytes.max(deleting.peak(self.largest_copy)) {
            return deleting;
        }
        demand
    }

    /// What the written files save, given the savings that were `recorded` for a snapshot of `total` bytes.
    fn expected_savings(
        &self,
        recorded: Savings,
        total: u64,
        options: &RestoreOptions,
        compression: Compression,
    ) -> Savings {
        let is_partial = options.existing == Existing::Keep
            || (options.existing == Existing::Replace && !options.paths.is_empty());
        let holes = if !options.sparse {
            0
        } else if is_partial {
            // The holes may be in the other files.
            recorded
                .holes
                .saturating_sub(total.saturating_sub(self.written.0))
        } else {
            recorded.holes.saturating_sub(self.holes_of_links.0)
        };

        let compresses = match compression {
            Compression::Supported => true,
            Compression::Unknown => options.sparse,
            Compression::Unsupported => false,
        };
        let compressed = if compresses {
            share(recorded.compressed, self.written.0, total)
        } else {
            0
        };
        Savings { holes, compressed }
    }

    /// What the new and the changed files will occupy.
    fn stored(&self, savings: Savings) -> Amount {
        let all = self.written - Saturating(savings.holes) - Saturating(savings.compressed);
        (all - self.unchanged_allocated).min(self.written - self.unchanged)
    }

    fn demand(&self, make_room: MakeRoom, savings: Savings, volume: &Volume) -> Demand {
        let stored = self.stored(savings);
        let compressed = share(savings.compressed, self.dense_growth.0, self.written.0);
        let dense_growth = (self.dense_growth - Saturating(compressed)).min(stored);
        let growth = (stored - self.reused).max(dense_growth);

        let (growth, freed) = match make_room {
            MakeRoom::No => (growth, self.deleted.bytes),
            MakeRoom::Shorten => (growth, self.deleted.bytes + self.excess),
            MakeRoom::Delete => (stored, self.deleted_or_replaced.bytes),
        };

        // On a full volume, the marker file stays empty.
        let marker = Saturating(volume.block_bytes.min(volume.free_bytes));
        let inodes = |count: u64| Saturating(count * volume.inode_bytes());
        Demand {
            make_room,
            growth: growth + marker + inodes(self.inodes),
            freed: freed + inodes(self.deleted_or_replaced.inodes),
        }
    }

    /// A sentence about room that a user would not expect the restore to need.
    fn explanation(&self, request: &Request<'_>) -> &'static str {
        if self.largest_copy > request.volume.free_bytes {
            ". Each file stays until its replacement is complete"
        } else if !request.layout.stores_attributes && self.dense_growth.0 > request.volume.free_bytes {
            ". This backup records no hard links, so each one that the volume lacks becomes a separate copy"
        } else {
            ""
        }
    }
}

/// The bytes that a restore adds, and those that it frees before.
struct Demand {
    make_room: MakeRoom,
    growth: Amount,
    freed: Amount,
}

impl Demand {
    /// The free bytes that the restore needs while a second copy of this size exists.
    fn peak(&self, second_copy: u64) -> u64 {
        (self.growth + Saturating(second_copy) - self.freed).0
    }
}

/// The free bytes that a rollback leaves if it writes this many.
fn margin(volume: &Volume, written: Amount) -> Amount {
    Saturating(MARGIN_BYTES + volume.creation_bytes() + written.0 / BYTES_PER_MARGIN_BYTE)
}

/// A high estimate of what `entry` occupies apart from its inode and its contents.
fn metadata_bytes(entry: &Entry, block_bytes: u64) -> u64 {
    // Every file of a volume can have these. The label is not restored, and an ACL fits into the inode or shares its block.
    let attributes = entry.attributes.iter();
    let mut bytes: u64 = attributes
        .filter(|one| one.name != SELINUX_LABEL && !is_acl(&one.name))
        .map(|one| (one.name.len() + one.value.len()) as u64)
        .sum();
    if entry.info.kind == FileKind::Symlink {
        bytes += entry.size;
    }
    let blocks = bytes.saturating_sub(INLINE_BYTES).div_ceil(block_bytes);

    // The blocks of a large directory can be half empty.
    blocks * block_bytes + 2 * (DIRECTORY_ENTRY_BYTES + entry.name.len() as u64)
}

/// The bytes that `part` of `total` bytes saves, if all of them save `saved` bytes.
fn share(saved: u64, part: u64, total: u64) -> u64 {
    let share = u128::from(saved) * u128::from(part.min(total)) / u128::from(total.max(1));
    share.try_into().unwrap_or(saved)
}

/// The savings in the snapshot's tag. Another tool's snapshot records none.
fn recorded_savings(snapshot: &SnapshotInfo) -> Option<Savings> {
    let tag = BackupMetadata::from_tags(&snapshot.tags)?;
    Some(Savings {
        holes: tag.unallocated?,
        compressed: tag.compressed.unwrap_or(0),
    })
}

fn no_room(needed: u64, free: u64, explanation: &str) -> PlanError {
    let missing = needed.saturating_sub(free);
    let problem = format!(
        "the target volume has too little room: to finish safely, the restore needs {} more than the {} that is \
         available{explanation}",
        units::bytes(missing),
        units::bytes(free),
    );
    let mebibytes = missing.div_ceil(1 << 20);
    let remedy = format!("Expand the PVC by at least {mebibytes}Mi");
    PlanError::rejected(Rejection::TargetTooSmall, problem, remedy)
}

fn no_inodes(needed: u64, free: u64) -> PlanError {
    let problem = format!(
        "the target volume has too few inodes: the restore needs {needed} more than it frees, but only {free} are \
         available"
    );
    PlanError::rejected(Rejection::TargetTooSmall, problem, "Expand the PVC")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::ExtendedAttribute;

    /// The room for `written` new bytes from a snapshot of 1000 bytes that occupied 400.
    fn needed(written: u64, compression: Compression, sparse: bool) -> u64 {
        let room = Room {
            written: Saturating(written),
            ..Room::default()
        };
        let recorded = Savings {
            holes: 0,
            compressed: 600,
        };
        let options = RestoreOptions {
            sparse,
            ..RestoreOptions::default()
        };

        let savings = room.expected_savings(recorded, 1000, &options, compression);
        room.stored(savings).0
    }

    #[test]
    fn compression_counts_only_where_the_target_may_reproduce_it() {
        assert_eq!(needed(1000, Compression::Supported, false), 400);
        assert_eq!(needed(1000, Compression::Unknown, true), 400);
        assert_eq!(needed(1000, Compression::Unknown, false), 1000);
        assert_eq!(needed(1000, Compression::Unsupported, true), 1000);
    }

    #[test]
    fn margin_has_no_block_for_an_acl_or_a_label() {
        for (name, blocks) in [
            ("system.posix_acl_access", 0),
            (SELINUX_LABEL, 0),
            ("user.note", 1),
        ] {
            let mut entry = Entry::root("");
            entry.attributes.push(ExtendedAttribute {
                name: name.into(),
                value: vec![0; 100],
            });
            assert_eq!(metadata_bytes(&entry, 4096) / 4096, blocks, "{name}");
        }
    }

    #[test]
    fn selected_paths_compress_like_the_whole_snapshot() {
        assert_eq!(needed(100, Compression::Supported, true), 40);
    }
}
