//! The top folder of a source, which the library neither records nor restores.
//!
//! **Promises.** Its owner and mode come back where the process may set them. Where it may not, nothing is told: the top of
//! a volume belongs to whoever made the volume. A snapshot that records no owner of it changes nothing.

use crate::BackupRequest;
use crate::restored::{Existing, RestoreOptions, go_mode, posix_mode};
use rustic_core::repofile::{Metadata, Node, NodeType};
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

/// The bit by which the format tells a folder.
const FOLDER: u32 = 1 << 31;

/// What is recorded of it; nothing where the source is recorded as `/`, of which the format has no record.
pub(super) fn read(request: &BackupRequest) -> io::Result<Option<Node>> {
    let found = fs::metadata(&request.read_from)?;
    let meta = Metadata {
        mode: Some(FOLDER | go_mode(found.mode())),
        uid: Some(found.uid()),
        gid: Some(found.gid()),
        ..Metadata::default()
    };
    let name = Path::new(&request.source.path).file_name();
    Ok(name.map(|name| Node::new_node(name, NodeType::Dir, meta)))
}

/// Gives `to` what was recorded.
pub(super) fn set(node: &Node, to: &Path, how: &RestoreOptions) {
    let Metadata { uid, gid, mode, .. } = node.meta;
    let wanted = node.is_dir() && uid.is_some() && how.owners && how.existing != Existing::Keep;
    // The mode without its owner could lock the application out.
    if wanted
        && chown(to, uid, gid).is_ok()
        && let Some(mode) = mode
    {
        // The mover has yet to remove its mark from it.
        let _ = fs::set_permissions(to, fs::Permissions::from_mode(posix_mode(mode) | 0o700));
    }
}
