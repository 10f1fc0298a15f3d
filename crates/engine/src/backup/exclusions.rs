//! Reads a source's ignore file, and decides which entries a backup excludes because of ignore rules or cache directory tags.

use crate::BackupRequest;
use crate::backup::rules::Rules;
use holdfast_protocol::metadata::BackupMetadata;
use rustix::fs::{Mode, OFlags};
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The first bytes of a `CACHEDIR.TAG` file, from the Cache Directory Tagging Specification.
const CACHE_SIGNATURE: [u8; 43] = *b"Signature: 8a477f597d28d172789f06886806bc55";

/// The name of the file in a source's root whose rules a Kopia backup applies.
pub(crate) const IGNORE_FILE: &str = ".kopiaignore";
/// The volume's owner writes the rules, and every path is matched against them.
const MAX_FILE_BYTES: u64 = 64 << 10;
const MAX_FILE_RULES: usize = 1000;

/// A directory of a source, with the ignore rules of the source.
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    root: Arc<Path>,
    rules: Arc<Rules>,
}

impl Directory {
    /// The root of a source. Later `rules` override earlier ones, and an invalid one has no effect.
    pub(crate) fn root(path: &Path, rules: &[String]) -> Self {
        Self {
            path: path.to_owned(),
            root: path.into(),
            rules: Arc::new(Rules::new(rules)),
        }
    }

    /// A subdirectory.
    pub(crate) fn child(&self, path: PathBuf) -> Self {
        Self {
            path,
            root: Arc::clone(&self.root),
            rules: Arc::clone(&self.rules),
        }
    }

    /// Whether the rules exclude an entry of this directory.
    pub(crate) fn ignores(&self, entry: &Path, is_dir: bool) -> bool {
        let relative = entry.strip_prefix(&self.root).unwrap_or(entry);
        self.rules.exclude(relative, is_dir)
    }
}

/// The rules of the [`IGNORE_FILE`] in `root`. `None` unless that is readable text in the volume, valid and within the limits.
pub(crate) fn file_rules(root: &Path) -> Option<Vec<String>> {
    let path = root.join(IGNORE_FILE).canonicalize().ok()?;
    path.strip_prefix(root.canonicalize().ok()?).ok()?;

    let mut bytes = Vec::new();
    let length = open_regular(&path)?
        .take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)
        .ok()?;
    let text = holdfast_protocol::text::decode(&bytes).ok()?;

    let lines = text
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(str::trim_start);
    let rules: Vec<_> = lines.filter(|line| !line.is_empty()).map(str::to_owned).collect();
    let is_small = length as u64 <= MAX_FILE_BYTES && rules.len() <= MAX_FILE_RULES;
    (is_small && Rules::are_valid(&rules)).then_some(rules)
}

/// Appends the [`file_rules`] to those of a request, unless it is for a safety backup.
pub(crate) fn with_file_rules(mut request: BackupRequest) -> BackupRequest {
    if !BackupMetadata::from_tags(&request.tags).is_some_and(|tag| tag.safety)
        && let Some(rules) = file_rules(&request.read_from)
    {
        request.options.ignore.get_or_insert_default().extend(rules);
    }
    request
}

/// Opens a regular file. The volume's owner could use a symlink to read the Job's secrets, or a named pipe to block it.
fn open_regular(path: &Path) -> Option<File> {
    if !path.symlink_metadata().ok()?.is_file() {
        return None;
    }

    // The application may have replaced the file meanwhile.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    file.metadata().ok()?.is_file().then_some(file)
}

/// Whether the directory has a valid `CACHEDIR.TAG` file.
pub(crate) fn is_cache(directory: &Path) -> bool {
    let mut start = [0; CACHE_SIGNATURE.len()];
    open_regular(&directory.join("CACHEDIR.TAG")).is_some_and(|mut file| file.read_exact(&mut start).is_ok())
        && start == CACHE_SIGNATURE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignore_file_is_read_as_people_save_it_and_within_limits() -> std::io::Result<()> {
        let volume = tempfile::tempdir()?;
        let rules_of = |bytes: &[u8]| {
            std::fs::write(volume.path().join(IGNORE_FILE), bytes)?;
            std::io::Result::Ok(file_rules(volume.path()))
        };

        let text = "\u{feff}*.tmp\r\n# comment\r\n  \r\n  !keep.tmp";
        let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf_16] {
            assert_eq!(rules_of(bytes)?.unwrap_or_default(), ["*.tmp", "!keep.tmp"]);
        }

        assert!(rules_of(&b"a\n".repeat(MAX_FILE_RULES))?.is_some());
        let (many, long) = (b"a\n".repeat(MAX_FILE_RULES + 1), b"a".repeat((64 << 10) + 1));
        assert!(rules_of(b"\\[a\\]\n[[:digit:]]\n[a-c]/\na\\ ")?.is_some());
        for unusable in [
            &many[..],
            &long,
            b"a\0",
            b"caf\xe9",
            b"a[",
            b"dir\\",
            b"dir\\/",
            b"[[:foo:]]",
            b"[a\\]",
        ] {
            assert_eq!(rules_of(unusable)?, None);
        }
        Ok(())
    }

    #[test]
    fn ignore_file_is_read_through_a_symlink_only_in_the_volume() -> std::io::Result<()> {
        let parent = tempfile::tempdir()?;
        let root = parent.path().join("volume");
        std::fs::create_dir(&root)?;
        for (target, is_read) in [("rules", true), ("../password", false)] {
            std::fs::write(root.join(target), "guess")?;
            std::os::unix::fs::symlink(target, root.join(IGNORE_FILE))?;
            assert_eq!(file_rules(&root).is_some(), is_read, "{target}");
            std::fs::remove_file(root.join(IGNORE_FILE))?;
        }
        Ok(())
    }
}
