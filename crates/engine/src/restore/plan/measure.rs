//! The measurements that are too costly for every restore, and that correct the estimate of a tight one
//! (`docs/design/writer.md#room`).

use super::Request;
use super::links::{ExistingLinks, LinkGroup};
use crate::restore::PlanError;
use crate::restore::download::Downloader;
use crate::restore::target::Handle;
use crate::restore::walk::{MANY_DIRECTORIES, Visit};
use fiemap::{Fiemap, FiemapExtentFlags};
use rustix::fs::OFlags;
use std::collections::HashSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// A smaller file has only one chunk.
const MIN_CHUNKED_FILE_BYTES: u64 = 1 << 20;
/// Bounds the memory for heavily fragmented files.
const MAX_SHARED_RANGES: usize = 1 << 20;

/// Returns how many bytes of the selected files are in consecutive all-zero chunks, which a restore writes as holes.
///
/// A file with several hard links counts once. If the backup does not record hard links, `links` supplies those of the
/// target volume. This function downloads the lists of chunks, but no file contents.
///
/// # Errors
/// If the repository is unreachable, or a directory cannot be read.
pub(super) fn zero_bytes(request: &Request<'_>, links: &ExistingLinks) -> Result<u64, PlanError> {
    let source = &*request.source;
    let downloader = Downloader::new(source, request.options.parallel, request.options.loss());
    let mut groups = HashSet::new();
    let mut bytes = 0_u64;

    request
        .walk(&HashSet::new())
        .run(MANY_DIRECTORIES, &mut |visit| {
            let Visit::Enter(path, mut entries) = visit else {
                return Ok(());
            };
            entries.retain(|entry| entry.is_file() && entry.size >= MIN_CHUNKED_FILE_BYTES);
            entries.retain(|entry| {
                let group = LinkGroup::in_backup(entry).or_else(|| links.group_at(&path.join(&entry.name)));
                group.is_none_or(|group| groups.insert(group))
            });
            let files: Vec<_> = entries.iter().collect();

            let extents = downloader.extents(&files)?.into_iter().flatten().flatten();
            for extent in extents.filter(|extent| extent.is_zeros) {
                bytes = bytes.saturating_add(extent.chunk.length);
            }
            Ok(())
        })?;
    Ok(bytes)
}

/// The bytes of the `files` in the target `to` that deleting all of them does not free, because clones or snapshots
/// share them. An unreadable file shares none.
pub(super) fn shared_bytes(to: &Path, files: &[PathBuf]) -> u64 {
    let Ok(root) = Handle::root(to) else { return 0 };
    let ranges = files.iter().filter_map(|path| shared_ranges(&root, path).ok());
    not_freed(ranges.flatten().take(MAX_SHARED_RANGES).collect())
}

/// The positions on the disk of the blocks that the file at the relative `path` shares.
fn shared_ranges(root: &Handle, path: &Path) -> io::Result<impl Iterator<Item = Range<u64>> + use<>> {
    let name = path.file_name().unwrap_or_default();
    let file = root.parent_of(path)?.open(name, OFlags::RDONLY)?;

    Ok(Fiemap::new(file.0)
        .map_while(Result::ok)
        .filter(|extent| extent.fe_flags.contains(FiemapExtentFlags::SHARED))
        .map(|extent| extent.fe_physical..extent.fe_physical + extent.fe_length))
}

/// The length of all shared `ranges`, less one copy of each byte that several of them have. The kernel does not say who
/// shares a block, so files that share it with each other are assumed to be its only users.
fn not_freed(mut ranges: Vec<Range<u64>>) -> u64 {
    ranges.sort_by_key(|range| range.start);

    let mut bytes = 0;
    let mut covered_until = 0;
    let mut freed_until = 0;
    for range in ranges {
        let overlap_end = range.end.min(covered_until);
        let freed = overlap_end.saturating_sub(range.start.max(freed_until));
        bytes += range.end - range.start - freed;

        freed_until = freed_until.max(overlap_end);
        covered_until = covered_until.max(range.end);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_that_deleted_files_share_with_each_other_are_freed_once() {
        assert_eq!(not_freed(vec![0..10, 20..30]), 20);
        assert_eq!(not_freed(vec![0..10, 0..10, 0..10]), 20);
        assert_eq!(not_freed(vec![6..20, 0..10]), 20);
    }
}
