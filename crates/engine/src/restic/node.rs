//! Describes the entries that rustic's walk does not: the volume's root directory, and those of a patch.

use crate::backup::changes::changed;
use crate::files::ExtendedAttribute;
use crate::restore::go_mode;
use crate::{BackupRequest, attributes};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustic_core::repofile::{Metadata, Node, NodeType};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Go's `ModeDir` and `ModeSymlink` bits.
const MODE_DIR: u32 = 1 << 31;
const MODE_SYMLINK: u32 = 1 << 27;

/// The tree node for the source directory; `None` for the source path `/`, which has no node.
pub(super) fn of_root(request: &BackupRequest) -> io::Result<Option<Node>> {
    let found = fs::metadata(&request.read_from)?;
    let meta = access(&found, &attributes::read_own(&request.read_from));
    let name = Path::new(&request.source.path).file_name();
    Ok(name.map(|name| Node::new_node(name, NodeType::Dir, meta)))
}

/// The node that rustic's walk would make of a directory, a regular file or a symlink, without the names of its owners.
pub(super) fn of(
    name: &OsStr,
    kind: NodeType,
    found: &fs::Metadata,
    attributes: &[ExtendedAttribute],
) -> Node {
    let modified = found.modified().ok().and_then(|time| time.try_into().ok());
    let (size, links) = if found.is_dir() {
        (0, 0)
    } else {
        (found.len(), found.nlink())
    };
    let meta = Metadata {
        mtime: modified,
        atime: modified,
        ctime: changed(found),
        inode: found.ino(),
        device_id: if links > 1 { found.dev() } else { 0 },
        size,
        links,
        ..access(found, attributes)
    };
    Node::new_node(name, kind, meta)
}

fn access(found: &fs::Metadata, attributes: &[ExtendedAttribute]) -> Metadata {
    let kind = (u32::from(found.is_dir()) * MODE_DIR) | (u32::from(found.is_symlink()) * MODE_SYMLINK);
    Metadata {
        mode: Some(kind | go_mode(found.mode())),
        uid: Some(found.uid()),
        gid: Some(found.gid()),
        extended_attributes: serde_json::from_value(as_json(attributes)).unwrap_or_default(),
        ..Metadata::default()
    }
}

/// The `attributes` as a Restic tree stores them. rustic does not export their type.
fn as_json(attributes: &[ExtendedAttribute]) -> Value {
    let all = attributes.iter();
    all.map(|attribute| {
        let value = BASE64_STANDARD.encode(&attribute.value);
        json!({ "name": attribute.name.to_string_lossy(), "value": value })
    })
    .collect()
}
