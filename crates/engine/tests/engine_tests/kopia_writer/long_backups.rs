//! Runs backups that take days, beside kopia's maintenance.
//!
//! kopia has the real clock, so these backups start in the past. Maintenance takes the age of a chunk from its index entry, and
//! that of a session from its marker, both of which the backup's clock dates. Only the age of a blob is the storage's.

use super::gate::{Clock, clock};
use super::setup::{Route, Setup, ids, replace};
use crate::fidelity::noise;
use holdfast_engine::SnapshotInfo;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;
use std::fs::File;

const CHUNK: usize = 128 << 10;
const DAY: SignedDuration = SignedDuration::from_hours(24);

/// Makes every blob as old as `time`.
fn date_blobs(setup: &Setup, time: Timestamp) {
    for blob in crate::kopia::files(&setup.storage()) {
        File::open(blob).unwrap().set_modified(time.into()).unwrap();
    }
}

/// Maintenance skips its deletion of packs for an hour after it has rewritten any, so that step runs by itself too.
fn maintain(setup: &Setup) {
    setup.kopia("blob gc --delete=yes");
    setup.kopia("maintenance run --full");
}

/// Takes a backup that reads two chunks every six hours, and calls `daily` with the number of each day that has ended. All
/// chunks are over a day old by the real clock, so maintenance deletes each one that no checkpoint names.
fn five_days(route: Route, clock: Clock, mut daily: impl FnMut(&Setup, i32) + Send) -> (Setup, SnapshotInfo) {
    let mut setup = Setup::in_directory(route, "--object-splitter=FIXED-128K");
    setup.engine.clock = Some(clock.now);
    setup.write("large", noise(99, 20 * CHUNK));
    for number in 0..20 {
        setup.write(format!("small/{number}"), noise(number, CHUNK));
    }

    let (start, mut day) = (Timestamp::now() - DAY * 7, 0);
    let time = |()| {
        let steps = (setup.progress.done() / (2 * CHUNK as u64)) as i32;
        if steps / 4 > day {
            day += 1;
            date_blobs(&setup, start);
            daily(&setup, day);
        }
        start + DAY / 4 * steps
    };
    let backup = clock
        .gate
        .during(|| setup.try_back_up(setup.sequential_request(), &|| ()), time);

    assert_eq!(day, 5);
    (setup, backup.unwrap())
}

#[test]
#[ignore = "slow, needs kopia"]
fn backup_of_five_days_loses_no_chunk_to_daily_maintenance() {
    let (setup, backup) = five_days(Route::Direct, clock!(), |setup, day| {
        maintain(setup);
        assert_eq!(setup.deleted_chunks(), BTreeSet::new(), "day {day}");
    });

    assert_eq!(backup.end.unwrap().duration_since(backup.start), DAY * 5);
    assert_eq!(setup.listed(), [backup.id.to_string()].into());
    setup.collect_garbage();
    setup.assert_restores(&backup);
}

/// Also shows that the test above would fail without checkpoints.
#[test]
#[ignore = "slow, needs kopia"]
fn backup_whose_checkpoints_are_deleted_reads_their_files_again() {
    let (setup, backup) = five_days(Route::Direct, clock!(), |setup, day| {
        if day == 3 {
            let checkpoints = ids(&setup.json("snapshot list --all --incomplete --json"), "id");
            setup.kopia(&format!(
                "snapshot delete --delete {}",
                Vec::from_iter(checkpoints).join(" ")
            ));
            maintain(setup);
            assert!(setup.deleted_chunks().len() >= 20);
        }
    });

    assert!(setup.deleted_chunks().iter().all(|id| id.starts_with('x')));
    setup.collect_garbage();
    setup.assert_restores(&backup);
}

/// The server dates its chunks by the real clock, so only a maintenance without safety margins would drop them.
#[test]
#[ignore = "slow, needs kopia"]
fn backup_of_five_days_through_the_server_loses_no_chunk() {
    let (setup, backup) = five_days(Route::Gzip, clock!(), |setup, _| setup.collect_garbage());
    setup.assert_restores(&backup);
}

/// Suspends a backup for some `days` once it has uploaded a pack. Returns whether maintenance has kept that pack.
fn suspend_after_a_pack(clock: Clock, days: i32) -> bool {
    let mut setup = Setup::in_bucket(Route::Direct, "--object-splitter=FIXED-1M");
    setup.engine.clock = Some(clock.now);
    setup.kopia("repository set-parameters --max-pack-size-mb=10");
    setup.write("large", noise(1, 12 << 20));

    let (start, mut is_kept) = (Timestamp::now() - DAY * days, None);
    let time = |()| {
        if is_kept.is_none() && !setup.blobs("p").is_empty() {
            date_blobs(&setup, start);
            maintain(&setup);
            is_kept = Some(!setup.blobs("p").is_empty());
        }
        is_kept.map_or(start, |_| Timestamp::now())
    };
    let backup = clock
        .gate
        .during(|| setup.try_back_up(setup.sequential_request(), &|| ()), time);

    setup.assert_restores(&backup.unwrap());
    is_kept.unwrap()
}

#[test]
#[ignore = "needs kopia"]
fn backup_that_is_suspended_for_five_days_uploads_its_lost_pack_again() {
    assert!(!suspend_after_a_pack(clock!(), 5));
}

#[test]
#[ignore = "slow, needs kopia"]
fn session_marker_keeps_a_pack_that_no_index_names() {
    assert!(suspend_after_a_pack(clock!(), 3));
}

#[test]
#[ignore = "slow, needs kopia"]
fn backup_is_suspended_for_five_days_at_each_reading_of_its_clock() {
    let clock = clock!();
    let mut setup = Setup::in_directory(Route::Direct, "--object-splitter=FIXED-128K");
    setup.engine.clock = Some(clock.now);
    setup.write("file", noise(1, 2 * CHUNK));
    let empty = tempfile::tempdir().unwrap();
    replace(empty.path(), &setup.storage());

    for suspension in 1.. {
        let (start, mut readings) = (Timestamp::now() - DAY * 5, 0);
        let time = |()| {
            readings += 1;
            if readings == suspension {
                date_blobs(&setup, start);
                maintain(&setup);
            }
            if readings < suspension {
                start
            } else {
                Timestamp::now()
            }
        };
        let result = clock
            .gate
            .during(|| setup.try_back_up(setup.sequential_request(), &|| ()), time);
        println!(
            "at reading {suspension}: {:?}",
            result.as_ref().map(|backup| &backup.id)
        );

        // Maintenance fails if any snapshot, even a checkpoint, names a lost chunk.
        setup.kopia("maintenance run --full");
        match result {
            Ok(backup) => setup.assert_restores(&backup),
            Err(error) => {
                assert!(error.to_string().contains("suspended"), "{error}");
                assert_eq!(setup.listed(), BTreeSet::new());
                setup.assert_restores(&setup.back_up());
            }
        }
        if readings < suspension {
            return assert!(suspension > 10);
        }
        replace(&setup.storage(), empty.path());
    }
}
