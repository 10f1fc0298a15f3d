//! Gives a restored entry the backup's owner, extended attributes, mode and time, and reports what still differs.
//!
//! A file server may deny or ignore any of these changes, so only reading them back counts. Equal values are not set
//! again, because a new ctime makes the next backup read the file.

use crate::attributes;
use crate::files::{Entry, OWNER_ALL, OWNER_WRITE, OwnerAndMode, PERMISSION_BITS};
use crate::restore::local::has_time;
use crate::restore::plan::Request;
use crate::restore::target::Handle;
use crate::restore::{Attribute, Existing, RestoreOptions, whole_seconds};
use jiff::Timestamp;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};

/// Sets the metadata of `entry` on `handle`, and returns the attributes that could not be set.
///
/// # Errors
/// If the metadata cannot be read.
pub(super) fn restore(request: &Request<'_>, handle: &Handle, entry: &Entry) -> io::Result<Vec<Attribute>> {
    let options = &request.options;
    let access = entry.info.access;
    let before = handle.metadata()?;

    // A new owner clears the setuid bit and file capabilities, and an ACL changes the mode. That decides the order.
    if options.owners && !has_owner(&before, access) {
        let _ = set_owner(handle, access);
    }
    let mut unrestored = Vec::new();
    if request.layout.stores_attributes {
        unrestored = restore_attributes(handle, entry, &before, options);
    }

    let restores_mode = !options.skip_permissions && !before.is_symlink();
    if restores_mode && handle.metadata()?.mode() & PERMISSION_BITS != access.mode {
        let _ = handle.set_mode(access.mode);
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

    differences.extend(unrestored);
    Ok(differences)
}

/// Makes the extended attributes those of `entry`, and returns the ones that still differ.
fn restore_attributes(
    handle: &Handle,
    entry: &Entry,
    found: &Metadata,
    options: &RestoreOptions,
) -> Vec<Attribute> {
    let path = handle.path();
    let mut surplus = attributes::own_names_behind(&path).unwrap_or_default();
    surplus.retain(|name| !entry.has_attribute(name));

    let mut missing: Vec<_> = entry.attributes.iter().collect();
    missing.retain(|wanted| {
        !attributes::is_added_by_nfs(&wanted.name, &wanted.value) && !wanted.is_set_on(&path)
    });
    if options.skip_permissions {
        surplus.retain(|name| !attributes::is_acl(name));
        missing.retain(|wanted| !attributes::is_acl(&wanted.name));
    }
    if surplus.is_empty() && missing.is_empty() {
        return Vec::new();
    }

    // Even the owner needs write permission. The caller sets the mode afterwards.
    if found.mode() & OWNER_WRITE == 0 && !options.skip_permissions {
        let _ = handle.set_mode(found.mode() | OWNER_WRITE);
    }
    for name in surplus {
        // An attribute that cannot be removed is one that the filesystem gives to every new file.
        let _ = xattr::remove_deref(&path, name);
    }

    let mut unrestored = Vec::new();
    for wanted in missing {
        if xattr::set_deref(&path, &wanted.name, &wanted.value).is_err() || !wanted.is_set_on(&path) {
            unrestored.push(Attribute::Xattr(wanted.name.to_string_lossy().into_owned()));
        }
    }
    unrestored
}

/// Gives the volume's root its recorded owner and mode. A failure is not reported, because the root usually belongs to the
/// storage provisioner.
pub(super) fn restore_root(request: &Request<'_>, root: &Handle) {
    let options = &request.options;
    let Some(access) = request.layout.root_access else {
        return;
    };
    if !options.owners || options.existing == Existing::Keep || !request.selection.is_everything() {
        return;
    }

    // Setting the mode without also setting the owner could lock the application out.
    if set_owner(root, access).is_ok() && !options.skip_permissions {
        // The root stays writable, so that the mover can remove its marker file.
        let _ = root.set_mode(access.mode | OWNER_ALL);
    }
}

fn has_owner(found: &Metadata, access: OwnerAndMode) -> bool {
    (found.uid(), found.gid()) == (access.uid, access.gid)
}

pub(super) fn set_owner(handle: &Handle, access: OwnerAndMode) -> io::Result<()> {
    chown(handle.path(), Some(access.uid), Some(access.gid))
}

/// Sets the modification time and the access time.
pub(super) fn set_time(handle: &Handle, time: Timestamp) -> io::Result<()> {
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
