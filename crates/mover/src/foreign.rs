//! Checks that the volumes which were created for the Job have no files of anyone else. A provisioner can give a new PVC
//! an existing directory (`docs/design/movers.md#shared-directories`).

use crate::failure::{Failed, operation_failed};
use crate::marker::Marker;
use holdfast_engine::backup::system_entries::first_data;
use holdfast_engine::kopia::Cache;
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::work::{MoverJobSpec, Operation};
use holdfast_protocol::{CACHE_VOLUME, TARGET_VOLUME};
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

/// Fails with [`OperationResult::ForeignFiles`] if the `cache` volume, a new restore target or a scratch volume has
/// foreign files. Run this before anything else can fail, because a volume that is not reported is deleted.
pub(crate) fn check(spec: &MoverJobSpec, cache: &Path) -> Result<(), Failed> {
    let target = if let Operation::Restore { item } = &spec.operation {
        (item.new_volume && !Marker::of(item).exists()).then_some(&item.to)
    } else if let Operation::Verify { restore_to, .. } = &spec.operation {
        restore_to.as_ref()
    } else {
        None
    };

    let mut volumes = Vec::new();
    if target.is_some_and(|to| has_foreign_files(Path::new(to), |_| false)) {
        volumes.push(TARGET_VOLUME.to_owned());
    }
    if spec.repository.cache.is_some() && has_foreign_files(cache, Cache::has_entry) {
        volumes.push(CACHE_VOLUME.to_owned());
    }
    if volumes.is_empty() {
        return Ok(());
    }

    // The names of the files may be another tenant's.
    let message = format!(
        "the {} volume has files that Holdfast did not write, so nothing was written. Use another StorageClass",
        volumes.join(" and the ")
    );
    Err(Failed::new(
        operation_failed(message),
        OperationResult::ForeignFiles { volumes },
    ))
}

fn has_foreign_files(root: &Path, is_own: fn(&OsStr) -> bool) -> bool {
    match fs::read_dir(root) {
        Ok(entries) => {
            let names = entries.flatten().map(|entry| entry.file_name());
            first_data(root, names.filter(|name| !is_own(name))).is_some()
        }
        // Provisioners create directories as root, so this one is an application's.
        Err(cause) => {
            cause.kind() == io::ErrorKind::PermissionDenied
                && root.metadata().is_ok_and(|root| root.uid() != 0)
        }
    }
}
