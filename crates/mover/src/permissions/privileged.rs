//! Decides whether a Job that started as root switches to the UID that owns the repository's files
//! (`docs/design/restores.md#file-servers`).
//!
//! The switch suits every repository, and costs nothing on a local volume, because the process keeps its capabilities. An
//! NFS server sees only the user, so the Job stays root if its volume needs that and the repository allows it.
//!
//! No fixed choice works: a read-only mount does not show whether the server squashes root, and a single private file
//! makes the wrong user fail.

use crate::failure::operation_failed;
use crate::job::location;
use crate::job::read_spec;
use crate::job::settings::Settings;
use crate::log::log;
use crate::permissions::access::{self, LIST, READ_WRITE};
use crate::permissions::credentials::{self, Switch, as_user};
use crate::permissions::ownership::{self, Probe};
use holdfast_protocol::REPOSITORY_DIR;
use holdfast_protocol::outcome::Failure;
use holdfast_protocol::restore::RestoreItem;
use holdfast_protocol::work::{BackupItem, MoverJobSpec, Operation};
use rustix::fs::Access;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Who a Job runs as, and why.
enum Choice {
    Root,
    /// Root has no advantage on the volume.
    RepositoryUser,
    /// The volume needs root, but root cannot use the repository until the user runs `command` there.
    RootDenied {
        command: String,
    },
}

/// Switches to the job spec's `repository.user`, if it is set and the Job need not stay root. Call this before the
/// engines start threads.
pub(crate) fn switch_user(settings: &Settings) -> Result<(), Failure> {
    // An invalid job spec is reported later, when the operation reads it.
    let Ok(spec) = read_spec(&settings.work) else {
        return Ok(());
    };
    let Some(user) = spec.repository.user else {
        return Ok(());
    };

    let obstacle = match choose(&spec, user, settings) {
        Choice::Root => return Ok(()),
        Choice::RepositoryUser => None,
        Choice::RootDenied { command } => Some(format!(
            "This NFS volume needs root, but the repository's permissions made the Job switch to user {user}. To let it \
             stay root, run `{command}` in the repository's directory"
        )),
    };

    credentials::switch(Switch { user, obstacle }).map_err(|cause| {
        let message = format!(
            "cannot switch to user {user}, the owner of the repository's files: {cause}. The Job's \
             container must start as root with the SETUID capability"
        );
        operation_failed(message)
    })?;
    log(&format!("switched from root to user {user}"));
    Ok(())
}

fn choose(spec: &MoverJobSpec, user: u32, settings: &Settings) -> Choice {
    let location = location::resolve(
        &spec.repository.backend,
        spec.repository.engine,
        Path::new(REPOSITORY_DIR),
        &settings.backend,
    );
    let Some(repository) = location.as_ref().ok().and_then(|at| at.directory()) else {
        return Choice::RepositoryUser;
    };

    if let Operation::Restore { item } = &spec.operation {
        choose_for_restore(item, repository, user)
    } else if let Operation::Backup { items } = &spec.operation {
        choose_for_backup(items, repository, user)
    } else {
        Choice::RepositoryUser
    }
}

fn choose_for_backup(items: &[BackupItem], repository: &Path, user: u32) -> Choice {
    let Some(item) = items.iter().find(|item| source_needs_root(item, user)) else {
        return Choice::RepositoryUser;
    };

    // The other Jobs must be able to change what root adds, through the group that the storage gives it.
    let is_shared = Probe::create(repository, &item.uid, 0o660).is_ok_and(|probe| probe.is_usable_by(user));
    if is_shared && access::first_denied(repository, LIST | Access::WRITE_OK).is_none() {
        return Choice::Root;
    }

    let group = rustix::process::getegid().as_raw();
    Choice::RootDenied {
        command: format!("chgrp -R {group} . && chmod -R g+rwX ."),
    }
}

fn choose_for_restore(item: &RestoreItem, repository: &Path, user: u32) -> Choice {
    // A restore only reads the repository, which root can do on any other storage.
    if !access::is_on_nfs(repository) {
        return Choice::Root;
    }
    if !target_needs_root(item, user) {
        return Choice::RepositoryUser;
    }

    match access::first_denied(repository, LIST) {
        None => Choice::Root,
        Some(_) => Choice::RootDenied {
            command: access::MAKE_READABLE.to_owned(),
        },
    }
}

fn source_needs_root(item: &BackupItem, user: u32) -> bool {
    let source = Path::new(&item.read_from);
    access::is_on_nfs(source) && root_has_more_access(source, user, Access::READ_OK)
}

fn target_needs_root(item: &RestoreItem, user: u32) -> bool {
    let target = Path::new(&item.to);
    if item.skip_target || !access::is_on_nfs(target) {
        return false;
    }

    if !item.dry_run
        && let Ok(locked_out) = ownership::find_locked_out(target, item)
    {
        return locked_out.is_none();
    }
    root_has_more_access(target, user, READ_WRITE)
}

/// Whether root has the `needed` access to the first entry of `volume` for which `user` lacks it.
fn root_has_more_access(volume: &Path, user: u32, needed: Access) -> bool {
    let denied = as_user(user, || {
        // The listing of a directory has the owners and modes, but each check is another request to the server.
        access::entries(volume)
            .filter(|entry| entry.metadata.is_dir() || !mode_allows(&entry.metadata, user, needed))
            .find(|entry| access::is_denied(&entry.path, needed))
    });

    denied
        .flatten()
        .is_some_and(|entry| !access::is_denied(&entry.path, needed))
}

/// Whether the mode of `file` gives `user` the `needed` access, without counting on a group.
fn mode_allows(file: &Metadata, user: u32, needed: Access) -> bool {
    /// The bits of an [`Access`] are those of the mode for other users. The owner's bits are this far to the left.
    const OWNER_SHIFT: u32 = 6;

    let bits = if file.uid() == user {
        file.mode() >> OWNER_SHIFT
    } else {
        file.mode()
    };
    Access::from_bits_truncate(bits as _).contains(needed)
}
