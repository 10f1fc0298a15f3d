//! Converts the metadata of a Restic node to the types that both engines share.

use crate::files::{ExtendedAttribute, FileInfo, FileKind, OwnerAndMode, SpecialFile};
use crate::restore::posix_mode;
use rustic_core::repofile::{Node, NodeType};
use rustix::fs::FileType;

pub(super) fn info(node: &Node) -> FileInfo {
    let kind = if node.is_file() {
        FileKind::File(node.meta.size)
    } else if node.is_dir() {
        FileKind::Directory
    } else if node.is_symlink() {
        FileKind::Symlink
    } else {
        FileKind::Special
    };

    // restic omits a mode of 0, and rustic records none for standard input or a parent of the source.
    let default_mode = if node.is_dir() { 0o755 } else { 0o600 };
    let is_linked = node.is_file() && node.meta.links > 1 && node.meta.device_id != 0 && node.meta.inode != 0;
    FileInfo {
        kind,
        access: OwnerAndMode {
            uid: node.meta.uid.unwrap_or(0),
            gid: node.meta.gid.unwrap_or(0),
            mode: node.meta.mode.map_or(default_mode, posix_mode),
        },
        modified: node.meta.mtime,
        hard_link: is_linked.then_some((node.meta.device_id, node.meta.inode)),
    }
}

pub(super) fn attributes(node: &Node) -> Vec<ExtendedAttribute> {
    let stored = node.meta.extended_attributes.iter();
    stored
        .map(|attribute| ExtendedAttribute {
            name: attribute.name.clone().into(),
            value: attribute.value.clone().unwrap_or_default(),
        })
        .collect()
}

pub(super) fn special(node: &Node) -> Option<SpecialFile> {
    let (kind, device) = match node.node_type {
        NodeType::Dev { device } => (FileType::BlockDevice, device),
        NodeType::Chardev { device } => (FileType::CharacterDevice, device),
        NodeType::Fifo => (FileType::Fifo, 0),
        NodeType::Socket => (FileType::Socket, 0),
        NodeType::File | NodeType::Dir | NodeType::Symlink { .. } => return None,
    };
    Some(SpecialFile { kind, device })
}
