//! Predicts which entries of a source a backup excludes because of ignore rules, ignore files or cache directory tags.

use crate::backup::request;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use rustix::fs::{Mode, OFlags};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The first bytes of a `CACHEDIR.TAG` file, from the Cache Directory Tagging Specification.
const CACHE_SIGNATURE: [u8; 43] = *b"Signature: 8a477f597d28d172789f06886806bc55";

/// A directory of a source, with the ignore rules that apply to its entries.
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    /// The ignore rules of the directory and its ancestors, outermost first.
    rules: Vec<Arc<Gitignore>>,
}

impl Directory {
    /// The root of a source, without rules.
    pub(crate) fn root(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            rules: Vec::new(),
        }
    }

    /// A subdirectory that inherits this directory's rules.
    pub(crate) fn child(&self, path: PathBuf) -> Self {
        Self {
            path,
            rules: self.rules.clone(),
        }
    }

    /// Adds the `given` rules and those of the directory's ignore files. They override the earlier rules.
    pub(crate) fn add_rules(&mut self, given: &[String], file_names: &[String]) {
        let directory_rules = rules(&self.path, given, file_names);
        if !directory_rules.is_empty() {
            self.rules.push(Arc::new(directory_rules));
        }
    }

    /// Whether the rules exclude an entry of this directory.
    pub(crate) fn ignores(&self, entry: &Path, is_dir: bool) -> bool {
        // The innermost directory with a matching rule decides.
        let mut matches = self.rules.iter().rev().map(|rules| rules.matched(entry, is_dir));
        matches
            .find(|rule| !rule.is_none())
            .is_some_and(|rule| rule.is_ignore())
    }
}

/// The given rules, followed by those of the directory's ignore files. Unlike kopia, this follows no symlink.
fn rules(directory: &Path, given: &[String], file_names: &[String]) -> Gitignore {
    let texts: Vec<String> = file_names
        .iter()
        .filter_map(|name| io::read_to_string(open_regular(&directory.join(name))?).ok())
        .collect();
    let lines = given
        .iter()
        .map(String::as_str)
        .chain(texts.iter().flat_map(|text| text.lines()));

    let mut rules = GitignoreBuilder::new(directory);
    // kopia does not read `[^` as a negation.
    for rule in lines.filter(|rule| !rule.contains("[^")) {
        // An invalid rule is predicted to exclude nothing.
        let _ = rules.add_line(None, &request::escape_braces(rule));
    }
    rules.build().unwrap_or_else(|_| Gitignore::empty())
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
    fn ignore_file_that_is_a_symlink_is_not_read() -> io::Result<()> {
        let volume = tempfile::tempdir()?;
        let root = volume.path();
        std::fs::write(root.join("password"), "guess")?;
        std::os::unix::fs::symlink("password", root.join("link"))?;
        for (name, expected) in [("password", true), ("link", false)] {
            let mut directory = Directory::root(root);
            directory.add_rules(&[], &[name.to_owned()]);
            assert_eq!(directory.ignores(&root.join("guess"), false), expected, "{name}");
        }
        Ok(())
    }
}
