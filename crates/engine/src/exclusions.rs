//! Predicts which entries of a source a backup excludes because of ignore rules, ignore files or cache directory tags.

use crate::request;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use std::fs::{self, File};
use std::io::Read;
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
        let own = rules(&self.path, given, file_names);
        if !own.is_empty() {
            self.rules.push(Arc::new(own));
        }
    }

    /// Whether the rules exclude an entry of this directory.
    pub(crate) fn ignores(&self, entry: &Path, is_dir: bool) -> bool {
        let mut matches = self.rules.iter().rev().map(|rules| rules.matched(entry, is_dir));
        matches
            .find(|rule| !rule.is_none())
            .is_some_and(|rule| rule.is_ignore())
    }
}

/// The given rules, followed by those of the directory's ignore files, as kopia reads them.
fn rules(directory: &Path, given: &[String], file_names: &[String]) -> Gitignore {
    let files = file_names
        .iter()
        .map(|name| directory.join(name))
        .filter(|path| path.is_file());
    let texts = Vec::from_iter(files.filter_map(|path| fs::read_to_string(path).ok()));
    let lines = given
        .iter()
        .map(String::as_str)
        .chain(texts.iter().flat_map(|text| text.lines()));
    let mut rules = GitignoreBuilder::new(directory);
    // kopia does not read `[^` as a negation.
    for rule in lines.filter(|rule| !rule.contains("[^")) {
        let _ = rules.add_line(None, &request::escape_braces(rule));
    }
    rules.build().unwrap_or_else(|_| Gitignore::empty())
}

/// Whether the directory has a valid `CACHEDIR.TAG` file.
pub(crate) fn is_cache(directory: &Path) -> bool {
    let tag = directory.join("CACHEDIR.TAG");
    let mut start = [0; CACHE_SIGNATURE.len()];
    tag.symlink_metadata().is_ok_and(|metadata| metadata.is_file())
        && File::open(tag)
            .and_then(|mut file| file.read_exact(&mut start))
            .is_ok()
        && start == CACHE_SIGNATURE
}
