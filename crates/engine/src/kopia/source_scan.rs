//! Scans a source before a Kopia backup for data that kopia would silently change or omit.
//!
//! A name that kopia would change fails the backup, because files could overwrite each other on restore.
//! Other omissions are summarized for the Snapshot's status. Read errors are left for kopia to report.

use super::policy::Files;
use crate::{BackupOptions, EngineError, ErrorClass, request};
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use ignore::{DirEntry, WalkBuilder};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// kopia reads an entry with this suffix as a reference to repository data.
const PLACEHOLDER_SUFFIX: &str = ".kopia-entry";
/// From the Cache Directory Tagging Specification.
const CACHE_SIGNATURE: [u8; 43] = *b"Signature: 8a477f597d28d172789f06886806bc55";
/// Keeps the summary small enough for a termination message.
const PATH_LIMIT: usize = 60;
const NAMES_LIMIT: usize = 5;

/// Summarizes the omissions under the effective `policy` that `options` did not request, if there are any.
///
/// # Errors
/// [`ErrorClass::SourceUnreadable`] if an included entry has a name that kopia cannot store.
pub(super) fn omissions(
    root: &Path,
    policy: &Files,
    options: &BackupOptions,
) -> Result<Option<String>, EngineError> {
    let mut found: BTreeMap<&str, (usize, String)> = BTreeMap::new();
    let mut note = |kind, path: &Path| found.entry(kind).or_insert_with(|| (0, display(root, path))).0 += 1;
    let requested = options.ignore.as_deref().unwrap_or_default();
    for rule in policy.ignore.iter().filter(|rule| !requested.contains(rule)) {
        note("matches of the repository's own ignore rules", Path::new(rule));
    }
    let mut invalid = Vec::new();
    let mut cache: Option<PathBuf> = None;
    for entry in walk(root, policy) {
        let path = entry.path();
        if cache.as_ref().is_some_and(|cache| path.starts_with(cache)) {
            continue;
        }
        let name = entry.file_name().to_str();
        if name.is_none_or(|name| name.ends_with(PLACEHOLDER_SUFFIX)) {
            invalid.push(display(root, path));
        }
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            if policy.ignore_cache_dirs != Some(false) && is_cache(path) {
                cache = Some(path.to_owned());
                if options.ignore_cache_dirs.is_none() {
                    note("contents of cache directories", path);
                }
            }
            for file in policy.ignore_dot_files.iter().map(|name| path.join(name)) {
                if file.is_file() {
                    note("matches of ignore files", &file);
                }
            }
        } else if !metadata.is_file() && !metadata.is_symlink() {
            if options.ignore_unknown_types.is_none() {
                note("sockets, pipes and devices", path);
            }
        } else if policy.max_file_size > 0 && metadata.len() > policy.max_file_size {
            note("files over the repository's size limit", path);
        } else if metadata.nlink() > 1 {
            note("hard links, stored as copies", path);
        }
        // The container runtime assigns SELinux labels when it mounts the volume.
        if xattr::list(path).is_ok_and(|mut names| names.any(|name| name != "security.selinux")) {
            note("extended attributes and ACLs", path);
        }
    }
    if !invalid.is_empty() {
        return Err(invalid_names(&invalid));
    }
    let parts: Vec<String> = found
        .iter()
        .map(|(kind, (count, example))| format!("{kind} ({count}, such as {example})"))
        .collect();
    Ok((!parts.is_empty()).then(|| parts.join("; ")))
}

fn invalid_names(paths: &[String]) -> EngineError {
    EngineError::new(
        ErrorClass::SourceUnreadable,
        format!(
            "kopia cannot store {} names that are not UTF-8 or end in {PLACEHOLDER_SUFFIX}",
            paths.len()
        ),
        paths[..paths.len().min(NAMES_LIMIT)].join(", "),
        "No snapshot was saved. Rename the files, exclude them with spec.files.ignoreRules, or use a \
         Restic repository",
    )
}

/// Walks the entries that the policy's rules and ignore files include, depth first.
fn walk(root: &Path, policy: &Files) -> impl Iterator<Item = DirEntry> {
    let names = policy.ignore_dot_files.clone();
    // The rules of each directory from the root to the current entry.
    let stack = Mutex::new(vec![rules(root, &policy.ignore, &names)]);
    let mut builder = WalkBuilder::new(root);
    builder.standard_filters(false).filter_entry(move |entry| {
        let mut stack = stack.lock().unwrap_or_else(PoisonError::into_inner);
        stack.truncate(entry.depth().max(1));
        let is_dir = entry.file_type().is_some_and(|kind| kind.is_dir());
        let mut matches = stack
            .iter()
            .rev()
            .map(|rules| rules.matched(entry.path(), is_dir));
        let is_ignored = matches
            .find(|found| !found.is_none())
            .is_some_and(|found| found.is_ignore());
        if is_dir && !is_ignored {
            stack.push(rules(entry.path(), &[], &names));
        }
        !is_ignored
    });
    builder.build().flatten()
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
    // Dropping a rule only makes the scan stricter. kopia does not read `[^` as a negation.
    for rule in lines.filter(|rule| !rule.contains("[^")) {
        let _ = rules.add_line(None, &request::escape_braces(rule));
    }
    rules.build().unwrap_or_else(|_| Gitignore::empty())
}

fn is_cache(directory: &Path) -> bool {
    let tag = directory.join("CACHEDIR.TAG");
    let mut start = [0; CACHE_SIGNATURE.len()];
    tag.symlink_metadata().is_ok_and(|metadata| metadata.is_file())
        && File::open(tag)
            .and_then(|mut file| file.read_exact(&mut start))
            .is_ok()
        && start == CACHE_SIGNATURE
}

/// The end of the path relative to `root`, with non-ASCII bytes escaped.
fn display(root: &Path, path: &Path) -> String {
    let relative = path.strip_prefix(root).unwrap_or(path).as_os_str();
    let text = relative.as_encoded_bytes().escape_ascii().to_string();
    match text.len().saturating_sub(PATH_LIMIT) {
        _ if text.is_empty() => "the root directory".to_owned(),
        0 => text,
        excess => format!("…{}", &text[excess..]),
    }
}
