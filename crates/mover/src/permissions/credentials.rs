//! Changes the user of a process that started as root. Linux tracks the user and the capabilities per thread.

use rustix::io;
use rustix::process::{Uid, geteuid};
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, configure_capability_in_ambient_set, set_capabilities,
    set_keep_capabilities, set_thread_res_uid,
};
use std::sync::OnceLock;
use std::thread;

/// The UID of root.
pub(crate) const ROOT: u32 = 0;

/// A permanent change from root to another user.
pub(crate) struct Switch {
    pub(crate) user: u32,
    /// If the volume needs root: sentences that say why the repository rules root out, and how to change that.
    pub(crate) obstacle: Option<String>,
}

static SWITCH: OnceLock<Switch> = OnceLock::new();

/// Changes the user of this thread, and of the threads and programs that it starts. They keep their capabilities, so they
/// can still access every file of a local volume. An existing thread must call [`follow_switch`].
///
/// # Errors
/// Without the capability `SETUID`.
pub(crate) fn switch(to: Switch) -> io::Result<()> {
    become_user(to.user)?;
    // A process switches at most once, so the cell is empty.
    let _ = SWITCH.set(to);
    Ok(())
}

/// Applies another thread's [`switch`], if there was one, to this thread.
pub(crate) fn follow_switch() -> io::Result<()> {
    match SWITCH.get() {
        Some(switch) if geteuid().is_root() => become_user(switch.user),
        Some(_) | None => Ok(()),
    }
}

/// The effective UID of this thread.
pub(crate) fn current_user() -> u32 {
    geteuid().as_raw()
}

pub(crate) fn started_as_root() -> bool {
    geteuid().is_root() || SWITCH.get().is_some()
}

/// The value of [`Switch::obstacle`], if the process has switched.
pub(crate) fn obstacle_to_root() -> Option<&'static str> {
    SWITCH.get()?.obstacle.as_deref()
}

/// Runs `action` with the permissions of an ordinary process of `user` that has the Job's groups. Returns `None` if the
/// process may not change its user.
pub(crate) fn as_user<T: Send>(user: u32, action: impl FnOnce() -> T + Send) -> Option<T> {
    let impersonate = move || {
        become_user(user).ok()?;
        if user != ROOT {
            drop_capabilities().ok()?;
        }
        Some(action())
    };

    thread::scope(|scope| scope.spawn(impersonate).join().ok().flatten())
}

fn become_user(user: u32) -> io::Result<()> {
    let retained = capabilities(None)?.permitted;
    let inherited = retained - CapabilitySet::SETUID;

    // Otherwise changing the UID drops all capabilities.
    set_keep_capabilities(true)?;
    let id = Uid::from_raw(user);
    set_thread_res_uid(id, id, id)?;

    let sets = CapabilitySets {
        effective: retained,
        permitted: retained,
        inheritable: inherited,
    };
    set_capabilities(None, sets)?;

    // Child processes inherit only ambient capabilities.
    for capability in inherited.iter() {
        configure_capability_in_ambient_set(capability, true)?;
    }
    Ok(())
}

fn drop_capabilities() -> io::Result<()> {
    let sets = CapabilitySets {
        effective: CapabilitySet::empty(),
        permitted: CapabilitySet::empty(),
        inheritable: CapabilitySet::empty(),
    };
    set_capabilities(None, sets)
}
