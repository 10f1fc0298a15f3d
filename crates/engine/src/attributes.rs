//! Tells the extended attributes that somebody gave a file from those that the system shows on every file.

use crate::files::ExtendedAttribute;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::path::Path;
use xattr::{FileExt as _, XAttrs};

const ACCESS_ACL: &str = "system.posix_acl_access";
const DEFAULT_ACL: &str = "system.posix_acl_default";
/// The container runtime assigns this label when it mounts the volume.
pub(crate) const SELINUX_LABEL: &str = "security.selinux";
/// The starts of the other names that a node's security modules and filesystems maintain.
const SYSTEM_PREFIXES: [&str; 4] = ["security.SMACK64", "security.ima", "security.evm", "trusted.SGI_"];
/// An NFSv4 client lists these on every file. The last two repeat the first, and add the server's audit rules.
const NFS4_ACL: &str = "system.nfs4_acl";
const NFS4_ACL_VIEWS: [&str; 2] = ["system.nfs4_dacl", "system.nfs4_sacl"];
/// The principals with which an NFSv4 ACL expresses a file's mode.
const MODE_PRINCIPALS: [&[u8]; 3] = [b"OWNER@", b"GROUP@", b"EVERYONE@"];

/// The attributes and ACLs of the entry at `path` that a new file with the same mode would lack.
///
/// # Errors
/// If the attributes cannot be read. A filesystem that supports none is no error.
pub(crate) fn own_names(path: &Path) -> io::Result<Vec<OsString>> {
    without_system_names(xattr::list(path), || xattr::get(path, NFS4_ACL))
}

/// Like [`own_names`], for the entry that the symlink `path` leads to.
pub(crate) fn own_names_behind(path: &Path) -> io::Result<Vec<OsString>> {
    without_system_names(xattr::list_deref(path), || xattr::get_deref(path, NFS4_ACL))
}

/// The attributes of [`own_names`] that the Job's user can read, with their values.
pub(crate) fn read_own(path: &Path) -> Vec<ExtendedAttribute> {
    with_values(xattr::list(path), |name| xattr::get(path, name))
}

/// Like [`read_own`], for an open file or directory.
pub(crate) fn read_own_of(file: &File) -> Vec<ExtendedAttribute> {
    with_values(file.list_xattr(), |name| file.get_xattr(name))
}

fn with_values(
    listed: io::Result<XAttrs>,
    get: impl Fn(&OsStr) -> io::Result<Option<Vec<u8>>>,
) -> Vec<ExtendedAttribute> {
    let read = |name: OsString| {
        let value = get(&name).ok()??;
        // An NFSv3 client can list a POSIX ACL that has no value.
        (!value.is_empty() || !is_acl(&name)).then_some(ExtendedAttribute { name, value })
    };
    let names = without_system_names(listed, || get(NFS4_ACL.as_ref()));
    names.into_iter().flatten().filter_map(read).collect()
}

fn without_system_names(
    listed: io::Result<XAttrs>,
    read_nfs4_acl: impl Fn() -> io::Result<Option<Vec<u8>>>,
) -> io::Result<Vec<OsString>> {
    let names = match listed {
        Err(cause) if cause.kind() == io::ErrorKind::Unsupported => return Ok(Vec::new()),
        names => names?,
    };

    let mut own = Vec::new();
    let is_label = |name: &OsStr| {
        let has_prefix = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
        name == SELINUX_LABEL || SYSTEM_PREFIXES.iter().any(has_prefix)
    };
    for name in names.filter(|name| !is_label(name)) {
        let value = if name == NFS4_ACL { read_nfs4_acl()? } else { None };
        if !is_added_by_nfs(&name, &value.unwrap_or_default()) {
            own.push(name);
        }
    }
    Ok(own)
}

/// Whether new files in `directory` inherit an ACL.
pub(crate) fn has_default_acl(directory: &Path) -> bool {
    xattr::list_deref(directory).is_ok_and(|mut names| names.any(|name| name == DEFAULT_ACL))
}

/// Whether a directory's attribute can give its new entries an ACL.
pub(crate) fn is_inheritable_acl(name: &OsStr) -> bool {
    name == DEFAULT_ACL || name == NFS4_ACL
}

pub(crate) fn is_acl(name: &OsStr) -> bool {
    [ACCESS_ACL, DEFAULT_ACL, NFS4_ACL].iter().any(|acl| name == *acl)
}

/// The permissions (0 to 7) that `attribute` gives a file's own group, if it is a POSIX access ACL.
///
/// The value is a version of four bytes, and entries of eight: tag, permissions and ID (`linux/posix_acl_xattr.h`).
pub(crate) fn group_permissions(attribute: &ExtendedAttribute) -> Option<u32> {
    const GROUP_TAG: [u8; 2] = 4_u16.to_le_bytes();
    if attribute.name != ACCESS_ACL {
        return None;
    }

    let (entries, _) = attribute.value.get(4..)?.as_chunks::<8>();
    let entry = entries.iter().find(|entry| entry.starts_with(&GROUP_TAG))?;
    Some(u32::from(entry[2] & 0o7))
}

/// Whether NFSv4 shows this attribute on a file that has only a mode.
pub(crate) fn is_added_by_nfs(name: &OsStr, value: &[u8]) -> bool {
    if name != NFS4_ACL {
        return NFS4_ACL_VIEWS.iter().any(|view| name == *view);
    }
    nfs4_principals(value).is_some_and(|all| all.iter().all(|principal| MODE_PRINCIPALS.contains(principal)))
}

/// The principal of each `nfsace4` (RFC 7530, section 6.2.1) in an NFSv4 ACL. `None` if it is malformed.
fn nfs4_principals(acl: &[u8]) -> Option<Vec<&[u8]>> {
    const WORD: usize = 4;

    let mut principals = Vec::new();
    // The first word is the number of entries.
    let mut rest = acl.get(WORD..).unwrap_or_default();
    while !rest.is_empty() {
        let (words, _) = rest.as_chunks::<WORD>();
        let [_kind, _flags, _access, length] = words.first_chunk::<4>()?.map(u32::from_be_bytes);
        let length = length as usize;
        let text = &rest[4 * WORD..];

        principals.push(text.get(..length)?);
        rest = text.get(length.next_multiple_of(WORD)..)?;
    }
    Some(principals)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ACL of a file with mode 0644.
    const PLAIN: &[u8] = b"\0\0\0\x03\
        \0\0\0\0\0\0\0\0\0\x16\x01\x87\0\0\0\x06OWNER@\0\0\
        \0\0\0\0\0\0\0\0\0\x12\0\x81\0\0\0\x06GROUP@\0\0\
        \0\0\0\0\0\0\0\0\0\x12\0\x81\0\0\0\x09EVERYONE@\0\0\0";
    const FOR_USER_1234: &[u8] = b"\0\0\0\x01\0\0\0\0\0\0\0\0\0\x12\0\x81\0\0\0\x041234";

    #[test]
    fn nfs4_acl_counts_only_if_it_names_a_user_or_group() {
        let name = OsStr::new(NFS4_ACL);

        assert!(is_added_by_nfs(name, PLAIN));
        assert!(!is_added_by_nfs(name, FOR_USER_1234));
        assert!(!is_added_by_nfs(name, &PLAIN[..PLAIN.len() - 5]));
        assert!(!is_added_by_nfs(OsStr::new("user.comment"), PLAIN));
    }
}
