//! Backs up the owner, mode and extended attributes of a volume's root directory, which rustic omits.

use crate::restore::go_mode;
use crate::{BackupRequest, attributes};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustic_core::repofile::{Metadata, Node, NodeType};
use serde_json::{Value, json};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Go's `ModeDir` bit.
const MODE_DIR: u32 = 1 << 31;

/// The tree node for the source directory; `None` for the source path `/`, which has no node.
pub(super) fn read(request: &BackupRequest) -> io::Result<Option<Node>> {
    let found = fs::metadata(&request.read_from)?;
    let meta = Metadata {
        mode: Some(MODE_DIR | go_mode(found.mode())),
        uid: Some(found.uid()),
        gid: Some(found.gid()),
        extended_attributes: serde_json::from_value(attributes_as_json(&request.read_from))?,
        ..Metadata::default()
    };

    let name = Path::new(&request.source.path).file_name();
    Ok(name.map(|name| Node::new_node(name, NodeType::Dir, meta)))
}

/// The attributes of `directory` as a Restic tree stores them. rustic does not export their type.
fn attributes_as_json(directory: &Path) -> Value {
    let all = attributes::read_own(directory).into_iter();
    all.map(|attribute| {
        let value = BASE64_STANDARD.encode(attribute.value);
        json!({ "name": attribute.name.to_string_lossy(), "value": value })
    })
    .collect()
}
