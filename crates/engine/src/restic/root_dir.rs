//! Backs up and restores the owner and mode of a volume's root directory, which rustic omits.
//!
//! Restoring them is best effort and failures are not reported, because the root usually belongs to the
//! storage provisioner.

use crate::BackupRequest;
use crate::files::OWNER_ALL;
use crate::restore::{Existing, RestoreOptions, go_mode, posix_mode};
use rustic_core::repofile::{Metadata, Node, NodeType};
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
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

/// Applies the recorded owner and mode to `to`.
pub(super) fn set(node: &Node, to: &Path, options: &RestoreOptions) {
    let Metadata { uid, gid, mode, .. } = node.meta;
    let wanted = node.is_dir() && uid.is_some() && options.owners && options.existing != Existing::Keep;

    // Setting the mode without also setting the owner could lock the application out.
    if wanted
        && chown(to, uid, gid).is_ok()
        && let Some(mode) = mode
    {
        // Stays writable so that the mover can remove its marker file.
        let _ = fs::set_permissions(to, fs::Permissions::from_mode(posix_mode(mode) | OWNER_ALL));
    }
}
