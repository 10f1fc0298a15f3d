//! Ends a backup at each of its requests, and retries it.

use super::setup::{Route, Setup, describe, is_write, replace};
use crate::fidelity::noise;
use std::fs;

/// No client repeats a request after this response.
const REFUSAL: &str = "400 The provided token has expired";

/// Fails all requests from each one on for which `counts` is true. The storage is then as a killed process leaves it.
fn kill_at_each(route: Route, has_parent: bool, counts: fn(&str) -> bool) {
    let setup = Setup::in_bucket(route, "--object-splitter=FIXED-128K");
    setup.write("kept", noise(1, 300_000));
    fs::hard_link(setup.volume().join("kept"), setup.volume().join("link")).unwrap();
    if has_parent {
        setup.back_up();
    }
    let earlier = setup.listed();
    setup.write("directory/new", noise(2, 300_000));
    fs::hard_link(setup.volume().join("directory/new"), setup.volume().join("new")).unwrap();
    let expected = describe(&setup.volume());
    let original = tempfile::tempdir().unwrap();
    replace(original.path(), &setup.storage());

    for allowed in 0.. {
        let mut seen = 0;
        let result = setup.requests.during(
            || setup.try_back_up(setup.request(), &|| ()),
            |request| {
                seen += usize::from(counts(&request));
                (seen > allowed).then_some(REFUSAL)
            },
        );
        println!(
            "after {allowed} requests: {:?}",
            result.as_ref().map(|backup| &backup.id)
        );

        // The Job's next attempt accepts a backup that it finds, so that one must be whole.
        let other = setup.open();
        let mut found = other.list().unwrap().snapshots;
        found.retain(|backup| !earlier.contains(backup.id.as_str()));
        assert!(found.len() <= 1 && result.iter().all(|backup| found[0].id == backup.id));
        for backup in &found {
            assert_eq!(setup.restored_by_kopia(&backup.id), expected);
            assert_eq!(other.verify(&found, 0).unwrap(), []);
            assert_eq!(other.expiring(std::slice::from_ref(&backup.source)).unwrap(), []);
        }
        setup.assert_restores(&setup.back_up());

        if seen <= allowed {
            assert!(result.is_ok() && allowed >= 4);
            return;
        }
        replace(&setup.storage(), original.path());
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn first_backup_is_killed_at_each_write() {
    kill_at_each(Route::Direct, false, is_write);
}

#[test]
#[ignore = "slow, needs kopia"]
fn later_backup_is_killed_at_each_request() {
    kill_at_each(Route::Direct, true, |_| true);
}

#[test]
#[ignore = "slow, needs kopia"]
fn backup_through_the_server_is_killed_at_each_write() {
    kill_at_each(Route::Gzip, false, is_write);
}
