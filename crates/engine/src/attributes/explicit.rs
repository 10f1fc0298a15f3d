//! Finds the extended attributes and ACLs that a file would not get back if it were created again.
//!
//! Backups and dry runs mount the volume read-only, so they cannot create a file to see what the storage gives it.

use super::{ACCESS_ACL, DEFAULT_ACL, MODE_PRINCIPALS, NFS4_ACL, Nfs4Entry, nfs4_entries, own_names};
use std::ffi::OsString;
use std::path::Path;

/// The namespaces in which applications store attributes (xattr(7)). The others, such as `btrfs` and `system`, show
/// properties of the filesystem.
const APPLICATION_NAMESPACES: [&str; 3] = ["user.", "trusted.", "security."];
/// The prefixes in those namespaces that security modules and filesystems maintain.
const SYSTEM_PREFIXES: [&str; 4] = ["security.SMACK64", "security.ima", "security.evm", "trusted.SGI_"];

// The tags of a POSIX ACL's entries that hold the file's mode (acl(5)).
const OWNER: u16 = 0x01;
const MASK: u16 = 0x10;
const OTHERS: u16 = 0x20;

/// `ACE4_FILE_INHERIT_ACE` and `ACE4_DIRECTORY_INHERIT_ACE`.
const NFS4_INHERITABLE: u32 = 0x01 | 0x02;
/// `ACE4_INHERITED_ACE` (RFC 8881, section 6.2.1.4), which not every server sets.
const NFS4_INHERITED: u32 = 0x80;

/// The attributes and ACLs of the entry at `path` that come neither from the storage nor from its directory. An entry whose
/// attributes cannot be listed has none, as on some SMB servers.
pub(crate) fn names(path: &Path) -> Vec<OsString> {
    let parent = path.parent().unwrap_or(path);
    let of_entry = |name: &str| xattr::get(path, name).ok().flatten().unwrap_or_default();
    let of_parent = |name: &str| xattr::get_deref(parent, name).ok().flatten().unwrap_or_default();

    let mut names = own_names(path).unwrap_or_default();
    names.retain(|name| match &*name.to_string_lossy() {
        // An NFSv3 client can list a POSIX ACL that has no value.
        name @ (ACCESS_ACL | DEFAULT_ACL) if of_entry(name).is_empty() => false,
        ACCESS_ACL => !is_inherited_posix_acl(&of_entry(ACCESS_ACL), &of_parent(DEFAULT_ACL)),
        DEFAULT_ACL => of_entry(DEFAULT_ACL) != of_parent(DEFAULT_ACL),
        NFS4_ACL => !is_inherited_nfs4_acl(&of_entry(NFS4_ACL), &of_parent(NFS4_ACL)),
        name => is_set_by_applications(name),
    });
    names
}

fn is_set_by_applications(name: &str) -> bool {
    let has_any = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    has_any(&APPLICATION_NAMESPACES) && !has_any(&SYSTEM_PREFIXES)
}

/// Linux's `posix_acl_xattr_entry`.
#[derive(PartialEq, Eq)]
struct PosixEntry {
    tag: u16,
    permissions: u16,
    id: u32,
}

fn posix_entries(acl: &[u8]) -> impl Iterator<Item = PosixEntry> {
    const VERSION_BYTES: usize = 4;

    let (entries, _) = acl.get(VERSION_BYTES..).unwrap_or_default().as_chunks::<8>();
    entries.iter().map(|bytes| PosixEntry {
        tag: u16::from_le_bytes([bytes[0], bytes[1]]),
        permissions: u16::from_le_bytes([bytes[2], bytes[3]]),
        id: u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]),
    })
}

/// Whether a file that inherits `default`, and then gets the mode of the file with `acl`, grants the same access.
fn is_inherited_posix_acl(acl: &[u8], default: &[u8]) -> bool {
    // An ACL without a mask only repeats the mode.
    let Some(mask) = posix_entries(acl).find(|entry| entry.tag == MASK) else {
        return true;
    };

    let effective_entries = |acl: &[u8]| -> Vec<PosixEntry> {
        posix_entries(acl)
            .filter(|entry| ![OWNER, MASK, OTHERS].contains(&entry.tag))
            .map(|entry| PosixEntry {
                permissions: entry.permissions & mask.permissions,
                ..entry
            })
            .collect()
    };
    effective_entries(acl) == effective_entries(default)
}

/// Whether each entry of `acl` that names a user or group comes from the ACL of the `parent`.
fn is_inherited_nfs4_acl(acl: &[u8], parent: &[u8]) -> bool {
    let mut inheritable = nfs4_entries(parent).unwrap_or_default();
    inheritable.retain(|entry| entry.flags & NFS4_INHERITABLE != 0);

    // A server may reduce the inherited access to fit the file's mode.
    let is_from_parent = |entry: &Nfs4Entry<'_>| {
        inheritable.iter().any(|origin| {
            origin.principal == entry.principal
                && origin.kind == entry.kind
                && entry.access & !origin.access == 0
        })
    };
    nfs4_entries(acl).is_some_and(|entries| {
        entries
            .iter()
            .filter(|entry| !MODE_PRINCIPALS.contains(&entry.principal))
            .all(|entry| entry.flags & NFS4_INHERITED != 0 || is_from_parent(entry))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_of_filesystems_and_security_modules_are_not_explicit() {
        for name in [
            "btrfs.compression",
            "system.cifs_acl",
            "ceph.dir.layout",
            "security.ima",
            "security.SMACK64",
        ] {
            assert!(!is_set_by_applications(name), "{name}");
        }
        for name in [
            "user.swift.metadata",
            "security.capability",
            "security.NTACL",
            "trusted.overlay.opaque",
        ] {
            assert!(is_set_by_applications(name), "{name}");
        }
    }

    #[test]
    fn nfs4_entry_is_inherited_only_if_the_directory_passes_on_its_access() {
        let acl = |flags: u32, access: u32, user: &[u8]| {
            [
                [1, 0, flags, access, 4].map(u32::to_be_bytes).as_flattened(),
                user,
            ]
            .concat()
        };
        let parent = acl(NFS4_INHERITABLE, 0b011, b"1234");

        assert!(is_inherited_nfs4_acl(&acl(0, 0b001, b"1234"), &parent));
        assert!(is_inherited_nfs4_acl(
            &acl(NFS4_INHERITED, 0b111, b"5678"),
            &parent
        ));
        assert!(!is_inherited_nfs4_acl(&acl(0, 0b111, b"1234"), &parent));
        assert!(!is_inherited_nfs4_acl(&acl(0, 0b001, b"5678"), &parent));
        assert!(!is_inherited_nfs4_acl(
            &acl(0, 0b001, b"1234"),
            &acl(0, 0b001, b"1234")
        ));
    }
}
