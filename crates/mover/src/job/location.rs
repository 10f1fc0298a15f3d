//! Builds the repository location from the job spec and the mounted volume or credentials.

use holdfast_engine::{EngineError, Location, kopia};
use holdfast_protocol::backend::BackendAccess;
use holdfast_protocol::work::EngineKind;
use std::io::ErrorKind;
use std::path::Path;

/// Falls back to a Kopia repository at the root of `volume` if the configured directory is empty. Other operators use
/// `path` as the mount point, and a new nested repository would hide their snapshots (`docs/backends.md`).
pub(crate) fn resolve(
    backend: &BackendAccess,
    engine: EngineKind,
    volume: &Path,
    credentials: &Path,
) -> Result<Location, EngineError> {
    let at = Location::load(backend, credentials)?;

    let use_root = engine == EngineKind::Kopia
        && at.directory().is_some_and(is_empty_or_absent)
        && volume.join(kopia::FORMAT).exists();
    Ok(if use_root { volume.into() } else { at })
}

fn is_empty_or_absent(directory: &Path) -> bool {
    match std::fs::read_dir(directory) {
        Ok(mut entries) => entries.next().is_none(),
        Err(cause) => cause.kind() == ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_path_falls_back_to_repository_at_volume_root() {
        let volume = tempfile::tempdir().expect("a directory");
        let root = volume.path();
        let configured = volume.path().join("repo");
        let resolve = |engine| {
            let path = configured.display().to_string();
            let at = resolve(&BackendAccess::Filesystem { path }, engine, root, root).expect("a location");
            at.directory().expect("a directory").to_owned()
        };
        assert_eq!(resolve(EngineKind::Kopia), configured);
        std::fs::write(root.join(kopia::FORMAT), "").expect("written");
        assert_eq!(resolve(EngineKind::Kopia), root);
        assert_eq!(resolve(EngineKind::Restic), configured);
        std::fs::create_dir(&configured).expect("made");
        assert_eq!(resolve(EngineKind::Kopia), root);
        std::fs::write(configured.join("q"), "").expect("written");
        assert_eq!(resolve(EngineKind::Kopia), configured);
    }
}
