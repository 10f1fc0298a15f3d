//! Refuses to back up a copy whose file system was mounted without replaying its journal
//! (`docs/design/backups.md#source-volumes`).
//!
//! Linux replays the journal even for a read-only mount, unless a mount option turns that off.

use crate::failure::{Failed, operation_failed};

const MOUNT_TABLE: &str = "/proc/self/mounts";

/// The options with which ext4, XFS and Btrfs skip their journal.
const SKIPPING_OPTIONS: [&str; 3] = ["norecovery", "noload", "nologreplay"];

/// Checks the file system that is mounted at `path`.
///
/// # Errors
/// If it was mounted without its journal, or the mount table is unreadable.
pub(crate) fn check(path: &str) -> Result<(), Failed> {
    let message = match std::fs::read_to_string(MOUNT_TABLE) {
        Ok(table) if !is_skipped(&table, path) => return Ok(()),
        Ok(_) => "The copy may lack recent writes: it is read-only because admission adds an fsGroup to the pod, and \
                  the CSI driver then skips the file system's journal. Exempt Holdfast's pods from the webhook that \
                  adds the group, or set readOnly: false in the SnapshotPolicy's source. With that setting, the files \
                  in the backup become group-writable and get the backup pod's fsGroup, which can differ from the \
                  webhook's."
            .to_owned(),
        Err(error) => format!("Cannot check how the copy is mounted: {MOUNT_TABLE}: {error}"),
    };

    Err(operation_failed(message).into())
}

/// Whether the mount `table`, in the format of fstab(5), has one of the [`SKIPPING_OPTIONS`] for `path`.
fn is_skipped(table: &str, path: &str) -> bool {
    table.lines().any(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        let [_device, mount_point, _type, options, ..] = fields[..] else {
            return false;
        };

        mount_point == path
            && options
                .split([',', '=', ':'])
                .any(|option| SKIPPING_OPTIONS.contains(&option))
    })
}

#[cfg(test)]
mod tests {
    use super::is_skipped;

    #[test]
    fn only_an_option_of_the_source_mount_skips_its_journal() {
        let table = "/dev/sda /plain ext4 ro,relatime 0 0\n\
                     /dev/sdb /ext4 ext4 ro,relatime,norecovery 0 0\n\
                     /dev/sdc /btrfs btrfs ro,rescue=nologreplay,subvol=/ 0 0\n";

        assert!(!is_skipped(table, "/plain"));
        assert!(is_skipped(table, "/ext4"));
        assert!(is_skipped(table, "/btrfs"));
    }
}
