//! Creates ext4 images, and copies them without freezing the file system.

use holdfast_devcluster::loop_volume::{FileSystem, LoopVolume};
use std::fs;
use std::path::Path;

/// Creates an image of 16 MiB, and mounts it.
pub fn empty_volume(image: &Path) -> LoopVolume {
    LoopVolume::format(image, FileSystem::Ext4, 16).unwrap()
}

/// Returns the state of a disk at one moment, as a storage system's snapshot does.
pub fn read_at_once(image: &Path) -> Vec<u8> {
    loop {
        let disk = fs::read(image).unwrap();
        if disk == fs::read(image).unwrap() {
            return disk;
        }
    }
}
