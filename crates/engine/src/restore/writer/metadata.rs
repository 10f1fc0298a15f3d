//! Gives a restored entry the backup's owner, extended attributes, mode and time, and reports what still differs.
//!
//! A file server may deny or ignore any of these changes, so only reading them back counts. Equal values are not set
//! again, because a new ctime makes the next backup read the file.

use crate::attributes;
use crate::files::{Entry, ExtendedAttribute, OWNER_ALL, OWNER_WRITE, OwnerAndMode, PERMISSION_BITS};
use crate::restore::local::has_time;
use crate::restore::plan::Request;
use crate::restore::target::Handle;
use crate::restore::{Attribute, Existing, RestoreOptions, whole_seconds};
use jiff::Timestamp;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};

// Bits of a file's mode.
const SETUID: u32 = 0o4000;
const SETGID: u32 = 0o2000;
const GROUP_ALL: u32 = 0o070;

/// Sets the metadata of `entry` on `handle`, and returns the attributes that could not be set.
///
/// # Errors
/// If the metadata cannot be read.
pub(super) fn restore(request: &Request<'_>, handle: &Handle, entry: &Entry) -> io::Result<Vec<Attribute>> {
    let options = &request.options;
    let access = entry.info.access;
    let before = handle.metadata()?;

    // A new owner clears the setuid bit and file capabilities, and an ACL changes the mode. That decides the order.
    if options.owners {
        set_owner_or_group(handle, &before, access);
    }
    if request.layout.stores_attributes {
        remove_other_attributes(request, handle, entry);
    }
    let unset = set_attributes(request, handle, missing_attributes(request, handle, entry));

    let restores_mode = !options.skip_permissions && !before.is_symlink();
    if restores_mode {
        set_mode(handle, access, &unset)?;
    }
    let time = if options.skip_times {
        None
    } else {
        entry.info.modified
    };
    if let Some(time) = time
        && !has_time(&before, entry)
    {
        let _ = set_time(handle, time);
    }

    let after = handle.metadata()?;
    let mut differences = Vec::new();
    if options.owners && !has_owner(&after, access) {
        differences.push(Attribute::Owner(access.uid, access.gid));
    }
    if restores_mode && after.mode() & PERMISSION_BITS != access.mode {
        differences.push(Attribute::Mode(access.mode));
    }
    if time.is_some_and(|time| whole_seconds(time) != after.mtime()) {
        differences.push(Attribute::Time);
    }

    differences.extend(unset.into_iter().map(unrestored));
    Ok(differences)
}

/// Tries to set the mode of `access`, except for the bits that would grant more than they did with the owner and group of
/// `access`, and with the attributes that are `unset`.
///
/// # Errors
/// If the metadata cannot be read.
pub(super) fn set_mode(
    handle: &Handle,
    access: OwnerAndMode,
    unset: &[&ExtendedAttribute],
) -> io::Result<()> {
    let found = handle.metadata()?;
    let mut mode = access.mode;

    // On a directory, these bits grant nothing.
    if !found.is_dir() && found.uid() != access.uid {
        mode &= !SETUID;
    }
    if !found.is_dir() && found.gid() != access.gid {
        mode &= !SETGID;
    }
    // With an ACL, the group's bits are the limit for all named users and groups (acl(5)).
    if let Some(permissions) = unset.iter().copied().find_map(attributes::group_permissions) {
        mode &= !GROUP_ALL | (permissions << 3);
    }

    if found.mode() & PERMISSION_BITS != mode {
        let _ = handle.set_mode(mode);
    }
    Ok(())
}

/// Removes the extended attributes that `entry` lacks.
fn remove_other_attributes(request: &Request<'_>, handle: &Handle, entry: &Entry) {
    let options = &request.options;
    let path = handle.path();
    for name in attributes::own_names_behind(&path).unwrap_or_default() {
        let is_skipped = options.skip_permissions && attributes::is_acl(&name);
        if !is_skipped && !entry.has_attribute(&name) {
            allow_attribute_change(handle, options);
            // An attribute that cannot be removed is one that the filesystem gives to every new file.
            let _ = request.flush_if_full(|| xattr::remove_deref(&path, &name));
        }
    }
}

/// The extended attributes of `entry` that `handle` should have and lacks.
fn missing_attributes<'a>(
    request: &Request<'_>,
    handle: &Handle,
    entry: &'a Entry,
) -> Vec<&'a ExtendedAttribute> {
    // `skipPermissions` does not apply to an ACL that the plan took from the existing file.
    let skips_acls = request.options.skip_permissions && request.layout.stores_attributes;

    entry
        .attributes
        .iter()
        .filter(|wanted| !(skips_acls && attributes::is_acl(&wanted.name)))
        .filter(|wanted| !attributes::is_added_by_nfs(&wanted.name, &wanted.value))
        .filter(|wanted| !wanted.is_set_on(&handle.path()))
        .collect()
}

/// Sets the `missing` attributes, and returns those that are still missing.
fn set_attributes<'a>(
    request: &Request<'_>,
    handle: &Handle,
    mut missing: Vec<&'a ExtendedAttribute>,
) -> Vec<&'a ExtendedAttribute> {
    // An ACL can take away the write permission that the other attributes need.
    missing.sort_by_key(|wanted| attributes::is_acl(&wanted.name));
    if !missing.is_empty() {
        allow_attribute_change(handle, &request.options);
    }

    missing.retain(|wanted| {
        let path = handle.path();
        let set = || xattr::set_deref(&path, &wanted.name, &wanted.value);
        request.flush_if_full(set).is_err() || !wanted.is_set_on(&path)
    });
    missing
}

/// Even the owner needs write permission to change an attribute. The mode is restored afterwards.
fn allow_attribute_change(handle: &Handle, options: &RestoreOptions) {
    if !options.skip_permissions
        && let Ok(found) = handle.metadata()
        && found.mode() & OWNER_WRITE == 0
    {
        let _ = handle.set_mode(found.mode() | OWNER_WRITE);
    }
}

fn unrestored(attribute: &ExtendedAttribute) -> Attribute {
    Attribute::Xattr(attribute.name.to_string_lossy().into_owned())
}

/// Gives the volume's root its recorded metadata, and returns the extended attributes that could not be set. Another
/// owner or mode is not reported, because the root usually belongs to the storage provisioner.
///
/// # Errors
/// If the metadata cannot be read.
pub(super) fn restore_root(request: &Request<'_>, root: &Handle) -> io::Result<Vec<Attribute>> {
    let Request { layout, options, .. } = request;
    let Some(mut access) = layout.root_access else {
        return Ok(Vec::new());
    };
    if options.existing == Existing::Keep || !request.selection.is_everything() {
        return Ok(Vec::new());
    }

    // Changing the mode or an ACL without also setting the owner could lock the application out.
    let is_owner_set = options.owners && set_owner(root, access).is_ok();
    // The root of a new volume keeps what the provisioner gave it.
    if is_owner_set && layout.stores_attributes && options.delete_extra {
        remove_other_attributes(request, root, &layout.root);
    }

    let (settable, mut unset): (Vec<_>, Vec<_>) = missing_attributes(request, root, &layout.root)
        .into_iter()
        .filter(|wanted| wanted.name != attributes::SELINUX_LABEL)
        .partition(|wanted| is_owner_set || !attributes::is_acl(&wanted.name));
    unset.extend(set_attributes(request, root, settable));

    if is_owner_set && !options.skip_permissions {
        // The root stays writable, so that the mover can remove its marker file.
        access.mode |= OWNER_ALL;
        set_mode(root, access, &unset)?;
    }
    Ok(unset.into_iter().map(unrestored).collect())
}

fn has_owner(found: &Metadata, access: OwnerAndMode) -> bool {
    (found.uid(), found.gid()) == (access.uid, access.gid)
}

/// Gives the entry `found` as much of its ownership as the Job may. Every user may choose among its own groups.
pub(super) fn set_owner_or_group(handle: &Handle, found: &Metadata, access: OwnerAndMode) {
    if !has_owner(found, access) && set_owner(handle, access).is_err() && found.gid() != access.gid {
        let _ = chown(handle.path(), None, Some(access.gid));
    }
}

fn set_owner(handle: &Handle, access: OwnerAndMode) -> io::Result<()> {
    chown(handle.path(), Some(access.uid), Some(access.gid))
}

/// Sets the modification time and the access time.
fn set_time(handle: &Handle, time: Timestamp) -> io::Result<()> {
    let time = Timespec {
        tv_sec: whole_seconds(time),
        tv_nsec: time.subsec_nanosecond().rem_euclid(1_000_000_000).into(),
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    Ok(utimensat(CWD, handle.path(), &times, AtFlags::empty())?)
}
