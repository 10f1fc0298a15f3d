//! Switches a process that started as root to the UID that owns the repository's files.
//!
//! The process and its children keep the container's capabilities except `SETUID`, so they can still access
//! every file on the volume. This must run before other threads start, because Linux tracks credentials per
//! thread.

use crate::failure::failure;
use crate::job::read_spec;
use crate::log::log;
use crate::settings::Settings;
use holdfast_protocol::outcome::{Failure, FailureClass};
use rustix::io;
use rustix::process::Uid;
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, configure_capability_in_ambient_set, set_capabilities,
    set_keep_capabilities, set_thread_res_uid,
};

/// Switches to the job spec's `repository.user`, if set.
pub(crate) fn switch_user(settings: &Settings) -> Result<(), Failure> {
    // An invalid job spec is reported later, when the operation reads it.
    let configured = read_spec(&settings.work).ok().and_then(|d| d.repository.user);
    let Some(user) = configured else {
        return Ok(());
    };
    become_user(user).map_err(|cause| {
        let message = format!(
            "cannot switch to user {user}, the owner of the repository's files: {cause}. The Job's \
             container must start as root with the SETUID capability"
        );
        failure(FailureClass::OperationFailed, message)
    })
}

fn become_user(user: u32) -> io::Result<()> {
    let retained = capabilities(None)?.permitted - CapabilitySet::SETUID;
    // Otherwise changing the UID drops all capabilities.
    set_keep_capabilities(true)?;
    let id = Uid::from_raw(user);
    set_thread_res_uid(id, id, id)?;
    set_capabilities(
        None,
        CapabilitySets {
            effective: retained,
            permitted: retained,
            inheritable: retained,
        },
    )?;
    // Child processes inherit only ambient capabilities.
    for capability in retained.iter() {
        configure_capability_in_ambient_set(capability, true)?;
    }
    log(&format!("switched from root to user {user}"));
    Ok(())
}
