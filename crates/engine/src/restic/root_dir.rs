//! Backs up the owner and mode of a volume's root directory, which rustic omits.

use crate::BackupRequest;
use crate::restore::go_mode;
use rustic_core::repofile::{Metadata, Node, NodeType};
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
        ..Metadata::default()
    };

    let name = Path::new(&request.source.path).file_name();
    Ok(name.map(|name| Node::new_node(name, NodeType::Dir, meta)))
}
