//! Measures why files occupy less room than their size: because of holes, or because the filesystem compresses them.

use crate::backup::survey::{allocated, dense_size};
use rustix::fs::{Mode, OFlags, SeekFrom, seek};
use std::fs::Metadata;
use std::ops::AddAssign;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The bytes by which restored files can be smaller than their [`dense_size`].
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Savings {
    /// The bytes of the holes that a sparse restore reproduces.
    pub holes: u64,
    /// The bytes that compression saves. Includes holes that the filesystem does not report, as with NFSv3.
    pub compressed: u64,
}

impl AddAssign for Savings {
    fn add_assign(&mut self, other: Self) {
        self.holes = self.holes.saturating_add(other.holes);
        self.compressed = self.compressed.saturating_add(other.compressed);
    }
}

impl Savings {
    /// The savings of the regular file at `path`. An unreadable file has none.
    pub(crate) fn of(path: &Path, file: &Metadata) -> Self {
        match dense_size(file.len()).saturating_sub(allocated(file)) {
            0 => Self::default(),
            saved => Self::split(saved, path, file).unwrap_or_default(),
        }
    }

    /// Divides the `saved` bytes of a file into holes and compression.
    fn split(saved: u64, path: &Path, file: &Metadata) -> Option<Self> {
        // The application may have put a symlink or a named pipe in its place.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK;
        let opened = rustix::fs::open(path, flags, Mode::empty()).ok()?;

        let mut holes = 0;
        let mut offset = 0;
        while let Ok(hole) = seek(&opened, SeekFrom::Hole(offset))
            && hole < file.len()
        {
            offset = seek(&opened, SeekFrom::Data(hole))
                .unwrap_or(dense_size(file.len()))
                .max(hole + 1);
            holes += offset - hole;
        }

        // Preallocated blocks count as allocated, but a restore makes holes of them.
        let compressed = saved.saturating_sub(holes);
        // All hard links share one copy.
        Some(Self {
            holes: holes / file.nlink().max(1),
            compressed: compressed / file.nlink().max(1),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_is_not_counted_as_holes() -> std::io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, vec![7; 2 << 20])?;
        file.as_file().set_len(6 << 20)?;
        let found = file.as_file().metadata()?;
        // A filesystem that halves the data saves 5 MiB.
        let savings = Savings::split(5 << 20, file.path(), &found);
        assert_eq!(
            savings,
            Some(Savings {
                holes: 4 << 20,
                compressed: 1 << 20
            })
        );
        Ok(())
    }
}
