//! Validates the source path and tags of a backup request, for both engines.

use super::changes::TAG_CHANGES;
use crate::{BackupRequest, EngineError, ErrorClass, TAG_PREFIX, TAG_SAMPLE};
use holdfast_protocol::ids::SnapshotId;
use std::fmt::Display;
use std::path::{Component, Path, PathBuf};

pub(crate) fn rejected(request: &BackupRequest, why: impl Display) -> EngineError {
    EngineError::new(
        ErrorClass::Failed,
        format!("invalid backup request for {}", request.snapshot_uid),
        why,
        "Correct the policy's identity or tags",
    )
}

/// Rejects non-canonical paths and reserved tags. `separator` is the engine's delimiter between tag key and
/// value.
pub(crate) fn check(request: &BackupRequest, separator: char) -> Result<(), EngineError> {
    let path = Path::new(&request.source.path);
    let is_normal = path.components().all(|c| match c {
        Component::RootDir | Component::Normal(_) => true,
        Component::CurDir | Component::ParentDir | Component::Prefix(_) => false,
    });
    let normalized: PathBuf = path.components().collect();
    if !is_normal || !path.is_absolute() || normalized.as_os_str() != path.as_os_str() {
        let displayed = &request.source.path;
        return Err(rejected(
            request,
            format!("the source path `{displayed}` is not absolute and normalized"),
        ));
    }

    if let Some(tag) = request
        .tags
        .keys()
        .find(|key| is_reserved_tag(key) || key.contains(separator))
    {
        return Err(rejected(
            request,
            format!("the tag `{tag}` begins with `{TAG_PREFIX}` or contains `{separator}`"),
        ));
    }
    Ok(())
}

/// The mover itself adds [`TAG_SAMPLE`] and [`TAG_CHANGES`] to a request's tags.
fn is_reserved_tag(key: &str) -> bool {
    key.starts_with(TAG_PREFIX) && key != TAG_SAMPLE && key != TAG_CHANGES
}

/// Escapes the braces of an ignore rule. `.gitignore` syntax and kopia take them literally, but the `ignore` crate
/// expands `{a,b}`.
pub(crate) fn escape_braces(rule: &str) -> String {
    let mut escaped = String::new();
    let mut in_class = false;
    let mut characters = rule.chars();

    while let Some(character) = characters.next() {
        if matches!(character, '{' | '}') && !in_class {
            escaped.push('\\');
        }
        escaped.push(character);
        match character {
            '\\' => escaped.extend(characters.next()),
            '[' => in_class = true,
            ']' => in_class = false,
            _ => {}
        }
    }
    escaped
}

pub(crate) fn unknown_snapshot(context: &str, id: &SnapshotId) -> EngineError {
    let why = format!("backup `{id}` is not in the repository");
    let advice = "Another client may have deleted or rewritten it; list the repository's backups";
    EngineError::new(ErrorClass::Failed, context, why, advice)
}
