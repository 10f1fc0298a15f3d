//! Repeats restores of a Kopia format whose chunks cannot be compared, with a file that fills 90% of the volume.

use super::{backup, change_time, first_byte, restore, safety_backup, succeeded, take};
use crate::restores::restore_item;
use crate::support::{Fixture, random_bytes};
use crate::volumes::SmallVolume;
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::Operation;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::fs;

const LARGE_BYTES: usize = 3700 << 10;

#[test]
#[ignore = "needs kopia, root"]
fn later_attempt_keeps_equal_files_with_links_or_attributes() {
    let fixture = Fixture::through_kopia();
    let _volume = SmallVolume::at(fixture.path("source"));
    let unchanged = ["source/large", "source/link", "source/tagged"];
    let [large, link, tagged] = unchanged.map(|name| fixture.path(name));
    fs::write(&large, random_bytes(LARGE_BYTES)).unwrap();
    fs::hard_link(&large, link).unwrap();
    fs::write(&tagged, "tagged").unwrap();
    setxattr(&tagged, "trusted.note", b"x", XattrFlags::empty()).unwrap();
    fs::write(fixture.path("source/changed"), "a").unwrap();
    let chosen = take(&fixture, backup(&fixture, "first"));

    fs::write(fixture.path("source/changed"), "x").unwrap();
    let change_times = || unchanged.map(|name| change_time(&fixture, name));
    let before = change_times();
    let safety = take(&fixture, safety_backup(&fixture, &chosen));
    let failed = fixture.run_without_data_packs(restore(&fixture, &chosen, &safety));
    assert!(failed.message.contains("partly restored"), "{}", failed.message);

    succeeded(fixture.run(restore(&fixture, &chosen, &safety)));
    assert_eq!(first_byte(&fixture, "source/changed"), 'a');
    assert_eq!(change_times(), before);
    getxattr(&tagged, "trusted.note", &mut [0_u8; 1][..]).unwrap();
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn later_attempt_needs_no_second_copy_of_a_large_file() {
    let fixture = Fixture::through_kopia();
    fs::write(fixture.path("source/large"), random_bytes(LARGE_BYTES)).unwrap();
    let chosen = take(&fixture, backup(&fixture, "first"));
    fixture.directory("target", 0o755);

    for is_atomic in [false, true] {
        let _volume = SmallVolume::at(fixture.path("target"));
        let mut item = restore_item(&fixture, &chosen, Existing::Reject);
        item.exclusive = true;
        item.options.atomic = is_atomic;
        succeeded(fixture.run(Operation::Restore { item: item.clone() }));

        // The node was lost before the attempt ended. Only an atomic restore has flushed the file.
        fs::write(
            fixture.path(&format!("target/.holdfast-restore-{}", item.uid)),
            "",
        )
        .unwrap();
        if !is_atomic {
            fs::write(fixture.path("target/large"), vec![0; LARGE_BYTES]).unwrap();
        }

        succeeded(fixture.run(Operation::Restore { item }));
        fixture.assert_restored("");
    }
}
