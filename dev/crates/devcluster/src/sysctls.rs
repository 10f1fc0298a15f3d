//! Saves and restores the host-wide sysctls that the kubelet changes.
//!
//! The first local cluster saves them and deleting the last one restores them. Callers hold the machine lock.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{Mode, state};
use crate::paths::RUN_ROOT;

/// The sysctls that the kubelet sets unless `protectKernelDefaults` is on.
const CHANGED: [&str; 6] = [
    "vm/overcommit_memory",
    "vm/panic_on_oom",
    "kernel/panic",
    "kernel/panic_on_oops",
    "kernel/keys/root_maxkeys",
    "kernel/keys/root_maxbytes",
];

fn saved_file() -> PathBuf {
    // Gone after a reboot, like the settings themselves.
    Path::new(RUN_ROOT).join("sysctls.json")
}

/// Saves the current values, unless already saved.
pub fn save() -> Result<()> {
    if saved_file().exists() {
        return Ok(());
    }
    let values: BTreeMap<&str, String> = CHANGED
        .iter()
        .filter_map(|name| Some((*name, fs::read_to_string(Path::new("/proc/sys").join(name)).ok()?)))
        .collect();
    fs::write(saved_file(), serde_json::to_vec(&values)?)
        .with_context(|| format!("{} cannot be written", saved_file().display()))
}

/// Restores the saved values if no privileged cluster is left.
pub fn restore() {
    if state::all().iter().any(|state| state.mode() == Mode::Privileged) {
        return;
    }
    let Ok(bytes) = fs::read(saved_file()) else {
        return;
    };
    let values: BTreeMap<String, String> = serde_json::from_slice(&bytes).unwrap_or_default();
    for name in CHANGED {
        if let Some(value) = values.get(name) {
            let _ = fs::write(Path::new("/proc/sys").join(name), value);
        }
    }
    let _ = fs::remove_file(saved_file());
}
