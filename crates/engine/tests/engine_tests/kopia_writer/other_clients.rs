//! Lets other clients change a repository at known points of a backup.

use super::setup::{Route, Setup, describe, ids, is_write, replace, uploads};
use crate::fidelity::noise;
use holdfast_engine::{EngineError, ErrorClass, SnapshotInfo};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicI64, Ordering};

const FORMAT: &str = "--object-splitter=FIXED-128K";

/// A volume with a file of several chunks, and with a hard link, which needs a metadata snapshot.
fn filled(route: Route, flags: &str) -> Setup {
    let setup = Setup::in_bucket(route, &format!("{FORMAT} {flags}"));
    setup.write("directory/large", noise(1, 300_000));
    setup.write("file", "linked");
    fs::hard_link(setup.volume().join("file"), setup.volume().join("link")).unwrap();
    setup
}

/// Takes a backup, and calls `act` after its survey and before each of its writes.
fn beside(setup: &Setup, act: impl FnMut() + Send) -> SnapshotInfo {
    let act = Mutex::new(act);
    let backup = || setup.try_back_up(setup.request(), &|| act.lock()());
    let answer = |request: String| {
        if is_write(&request) {
            act.lock()();
        }
        None
    };
    setup.requests.during(backup, answer).unwrap()
}

/// A point of a backup.
#[derive(Debug, Clone, Copy)]
enum Point {
    Start,
    AfterSurvey,
    /// Before the first upload of a blob with this prefix.
    Upload(&'static str),
    /// Before the first request that follows the upload of an index.
    AfterIndex,
}

/// Takes a backup, and calls `act` once, at the `point`.
fn with_action(setup: &Setup, point: Point, act: impl FnOnce() + Send) -> Result<SnapshotInfo, EngineError> {
    let act = Mutex::new(Some(act));
    let act_if = |is_due: bool| {
        if let Some(act) = act.lock().take_if(|_| is_due) {
            act();
        }
    };
    let mut has_index = false;
    let answer = |request: String| {
        act_if(match point {
            Point::Start | Point::AfterSurvey => false,
            Point::Upload(prefix) => uploads(&request, prefix),
            Point::AfterIndex => has_index,
        });
        has_index |= uploads(&request, "xn");
        None
    };

    act_if(matches!(point, Point::Start));
    let backup = || setup.try_back_up(setup.request(), &|| act_if(matches!(point, Point::AfterSurvey)));
    let result = setup.requests.during(backup, answer);
    assert!(
        act.lock().is_none(),
        "the backup did not reach {point:?}: {result:?}"
    );
    result
}

/// Asserts that the `backup` restores with its metadata, even after all that no snapshot names is gone.
fn assert_lasts(setup: &Setup, backup: &SnapshotInfo) {
    setup.collect_garbage();
    setup.assert_restores(backup);
    assert_eq!(setup.open().verify(std::slice::from_ref(backup), 0).unwrap(), []);
    assert_eq!(
        setup
            .restore(backup)
            .path()
            .join("link")
            .metadata()
            .unwrap()
            .nlink(),
        2
    );
}

#[test]
#[ignore = "slow, needs kopia"]
fn backups_of_the_same_data_overtake_each_other() {
    for route in [Route::Direct, Route::Gzip] {
        let setup = filled(route, "");
        let mut all = Vec::new();
        let backup = beside(&setup, || all.push(setup.back_up_elsewhere(setup.request())));
        all.push(backup);

        assert_eq!(
            setup.listed(),
            all.iter().map(|backup| backup.id.to_string()).collect()
        );
        assert!(all.iter().all(|backup| backup.root == all[0].root));
        assert_lasts(&setup, all.last().unwrap());
    }
}

#[test]
#[ignore = "needs kopia"]
fn simultaneous_backups_share_a_directory() {
    let setup = Setup::in_directory(Route::Direct, FORMAT);
    let start = std::sync::Barrier::new(4);
    let back_up = |number: u32| {
        setup.write(format!("{number}/shared"), noise(9, 300_000));
        setup.write(format!("{number}/own"), noise(number, 300_000));
        let mut request = setup.request();
        request.read_from.push(number.to_string());
        request.source.path = format!("/pvc/{}", number / 2);
        start.wait();
        (describe(&request.read_from), setup.back_up_elsewhere(request))
    };

    let taken = std::thread::scope(|scope| {
        let threads = [0, 1, 2, 3].map(|number| scope.spawn(move || back_up(number)));
        threads.map(|thread| thread.join().unwrap())
    });

    setup.verify();
    for (expected, backup) in taken {
        assert_eq!(setup.restored_by_kopia(&backup.id), expected);
    }
}

/// Deletes an older backup at each step of a new one. Returns those that kopia lists although they were deleted.
fn returned_after_deletions(route: Route) -> Vec<String> {
    let setup = filled(route, "");
    // kopia compacts the manifests from 16 on, and could then bring back those that it has loaded.
    let mut direct = setup.request();
    direct.options.compressor = None;
    let mut kept: Vec<_> = (0..17)
        .map(|_| setup.back_up_elsewhere(direct.clone()).id)
        .collect();
    setup.write("new", "data");

    let mut deleted = Vec::new();
    let backup = beside(&setup, || {
        if let Some(newest) = kept.pop() {
            deleted.push(newest.to_string());
            setup.open().delete(&[newest]).unwrap();
        }
    });

    assert!(deleted.len() >= 5);
    let listed = setup.listed();
    assert!(kept.iter().all(|id| listed.contains(id.as_str())));
    assert_lasts(&setup, &backup);
    deleted.retain(|id| listed.contains(id));
    deleted
}

#[test]
#[ignore = "slow, needs kopia"]
fn no_deleted_backup_returns() {
    assert_eq!(returned_after_deletions(Route::Direct), [""; 0]);
}

/// A deleted backup can return here, which the operator's later listing finds.
#[test]
#[ignore = "slow, needs kopia"]
fn backup_through_the_server_survives_deletions() {
    returned_after_deletions(Route::Gzip);
}

#[test]
#[ignore = "needs kopia"]
fn backup_only_adds_blobs() {
    let setup = filled(Route::Direct, "");
    setup.back_up();
    setup.write("new", "data");
    let before = describe(&setup.storage());

    setup.back_up();

    let after = describe(&setup.storage());
    assert!(before.iter().all(|(name, blob)| after.get(name) == Some(blob)));
    assert_eq!(setup.blobs("s"), BTreeSet::new());
}

fn purge_keeps_the_metadata(route: Route, point: Point) {
    let setup = filled(route, "");
    let older = [setup.back_up().id, setup.back_up().id];

    let backup = with_action(&setup, point, || setup.open().delete(&older).unwrap()).unwrap();

    assert_eq!(setup.listed(), [backup.id.to_string()].into());
    assert_lasts(&setup, &backup);
}

#[test]
#[ignore = "needs kopia"]
fn purge_of_all_older_backups_keeps_the_unchanged_metadata() {
    purge_keeps_the_metadata(Route::Direct, Point::AfterSurvey);
}

#[test]
#[ignore = "slow, needs kopia"]
fn purge_at_any_point_keeps_the_unchanged_metadata() {
    purge_keeps_the_metadata(Route::Gzip, Point::AfterSurvey);
    for route in [Route::Direct, Route::Gzip] {
        purge_keeps_the_metadata(route, Point::Upload("xn"));
        purge_keeps_the_metadata(route, Point::AfterIndex);
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn backup_runs_beside_full_maintenance() {
    for route in [Route::Direct, Route::Gzip] {
        let setup = filled(route, "");
        setup.back_up();
        setup.write("new", noise(2, 300_000));

        let backup = beside(&setup, || {
            setup.kopia("maintenance run --full");
            // Maintenance skips this step for an hour after it has rewritten packs.
            setup.kopia("blob gc --delete=yes");
        });

        assert_lasts(&setup, &backup);
    }
}

#[test]
#[ignore = "needs kopia"]
fn files_are_read_again_if_maintenance_drops_the_parents_data() {
    let (setup, result) = drop_the_parent(Route::Direct);
    assert_lasts(&setup, &result.unwrap());
}

#[test]
#[ignore = "slow, needs kopia"]
fn backup_through_the_server_reports_no_success_without_the_parents_data() {
    if let (setup, Ok(backup)) = drop_the_parent(Route::Gzip) {
        assert_lasts(&setup, &backup);
    }
}

/// A backup of hours can outlast the second maintenance, which drops the chunks that the first has marked.
#[test]
#[ignore = "needs kopia"]
fn long_backup_through_the_server_relies_on_no_deleted_chunk() {
    static HOURS: AtomicI64 = AtomicI64::new(0);

    let mut setup = filled(Route::Gzip, "");
    setup.back_up();
    let mut chunks = ids(&setup.json("content list --json"), "contentID");
    chunks.retain(|id| !id.starts_with(['m', 'k', 'x']));
    setup.kopia(&format!("content delete {}", Vec::from_iter(chunks).join(" ")));
    setup.write("new", "data");
    setup.engine.clock =
        Some(|| jiff::Timestamp::now() + jiff::SignedDuration::from_hours(HOURS.load(Ordering::SeqCst)));

    let backup = with_action(&setup, Point::Upload("s"), || HOURS.store(2, Ordering::SeqCst)).unwrap();

    assert_eq!(setup.deleted_chunks(), BTreeSet::new());
    assert_lasts(&setup, &backup);
}

/// Deletes the parent and all its data during a backup.
fn drop_the_parent(route: Route) -> (Setup, Result<SnapshotInfo, EngineError>) {
    let setup = filled(route, "");
    let parent = setup.back_up();
    let packs = setup.blobs("p");
    setup.write("new", "data");

    // By then, the backup has taken the unchanged files from its parent.
    let backup = with_action(&setup, Point::Upload("s"), || {
        setup.open().delete(&[parent.id]).unwrap();
        // kopia spares what was deleted in the second in which its maintenance starts.
        while !setup.blobs("p").is_disjoint(&packs) {
            setup.collect_garbage();
        }
    });
    (setup, backup)
}

/// Marks every chunk of a parent as deleted at the `point` of the next backup, as maintenance does once the parent is gone.
fn survives_deleted_chunks(route: Route, point: Point) {
    let mut setup = filled(route, "");
    setup.back_up();
    let mut chunks = ids(&setup.json("content list --json"), "contentID");
    chunks.retain(|id| !id.starts_with('m'));
    let delete = format!("content delete {}", Vec::from_iter(chunks).join(" "));
    // The new entries must win although the deletion is later by this clock.
    setup.engine.clock = Some(|| jiff::Timestamp::now() - jiff::SignedDuration::from_mins(5));

    let backup = with_action(&setup, point, || drop(setup.kopia(&delete))).unwrap();

    if route == Route::Direct {
        assert_eq!(setup.deleted_chunks(), BTreeSet::new(), "{point:?}");
    }
    assert_lasts(&setup, &backup);
}

#[test]
#[ignore = "needs kopia"]
fn chunk_that_is_deleted_during_a_backup_is_written_again() {
    survives_deleted_chunks(Route::Direct, Point::AfterSurvey);
}

#[test]
#[ignore = "slow, needs kopia"]
fn deleted_chunks_never_damage_a_backup() {
    survives_deleted_chunks(Route::Direct, Point::Start);
    for point in [Point::Start, Point::AfterSurvey, Point::Upload("s")] {
        survives_deleted_chunks(Route::Gzip, point);
    }
}

/// Begins the next epoch, and has maintenance compact the one that this settles.
fn advance_epoch(setup: &Setup) {
    let epoch = setup.blobs("xe").len() + 1;
    fs::write(setup.storage().join(format!("xe{epoch}")), "epoch-marker").unwrap();
    setup.kopia("maintenance run");
}

#[test]
#[ignore = "slow, needs kopia"]
fn epoch_advances_at_each_write() {
    let setup = filled(Route::Direct, "");
    let backup = beside(&setup, || advance_epoch(&setup));
    assert!(!setup.blobs("xs0_").is_empty());
    assert_lasts(&setup, &backup);
}

fn survives_two_epochs(route: Route, point: Point) {
    let setup = filled(route, "");
    let backup = with_action(&setup, point, || {
        advance_epoch(&setup);
        advance_epoch(&setup);
        assert!(!setup.blobs("xs0_").is_empty());
    });
    setup.assert_restores(&backup.unwrap());
}

#[test]
#[ignore = "needs kopia"]
fn index_that_arrives_in_a_compacted_epoch_is_written_again() {
    survives_two_epochs(Route::Direct, Point::Upload("xn"));
}

#[test]
#[ignore = "slow, needs kopia"]
fn epoch_advances_twice_at_any_point() {
    for point in [Point::AfterSurvey, Point::Upload("q"), Point::AfterIndex] {
        survives_two_epochs(Route::Direct, point);
    }
    survives_two_epochs(Route::Gzip, Point::AfterSurvey);
}

#[test]
#[ignore = "needs kopia"]
fn upgrade_lock_prevents_the_commit() {
    let setup = filled(Route::Direct, "--format-version=2");
    let indexes = setup.blobs("x");
    let lock = "repository upgrade begin --lock-only --upgrade-owner-id=other --allow-unsafe-upgrade \
        --io-drain-timeout=1s --status-poll-interval=1s --max-permitted-clock-drift=1s";

    let error = with_action(&setup, Point::Upload("p"), || drop(setup.kopia(lock))).unwrap_err();

    assert!(error.to_string().contains("upgrade lock"), "{error}");
    assert_eq!(setup.blobs("x"), indexes);
}

fn replacement_is_left_intact(route: Route, point: Point) {
    let (setup, other) = (filled(route, ""), filled(route, ""));
    let theirs = other.back_up();

    let error = with_action(&setup, point, || replace(&setup.storage(), &other.storage())).unwrap_err();

    assert_eq!(error.class(), ErrorClass::Replaced, "{error}");
    // An index with other keys would make the repository unreadable.
    assert_eq!(setup.blobs("x"), other.blobs("x"));
    setup.assert_restores(&theirs);
}

#[test]
#[ignore = "needs kopia"]
fn replaced_repository_prevents_the_commit() {
    replacement_is_left_intact(Route::Direct, Point::Upload("p"));
}

#[test]
#[ignore = "slow, needs kopia"]
fn repository_that_is_replaced_during_the_survey_is_left_intact() {
    for route in [Route::Direct, Route::Gzip] {
        replacement_is_left_intact(route, Point::AfterSurvey);
    }
}
