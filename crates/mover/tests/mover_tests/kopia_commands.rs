//! Tests which kopia processes a Job runs. Each one opens the repository, and each listing pays for what it lists.

use crate::restores::{restore_item, wanted};
use crate::support::{Fixture, Run, without_data_check};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs;

/// Runs an operation that must succeed, and compares its kopia commands.
#[track_caller]
pub fn assert_commands(fixture: &Fixture, operation: Operation, expected: &str) -> Run {
    let (run, commands) = run_and_record(fixture, "", operation);
    assert_eq!(run.class(), None, "{}", run.message);
    assert_eq!(commands, expected);
    run
}

/// Like [`Fixture::run_wrapped`]. Also returns the kopia commands, which are sorted because some overlap.
pub fn run_and_record(fixture: &Fixture, first: &str, operation: Operation) -> (Run, String) {
    let log = fixture.path("calls");
    fs::write(&log, "").unwrap();
    let run = fixture.run_wrapped(&format!("echo \"$*\" >> '{}'\n{first}", log.display()), operation);

    let is_name =
        |word: &&str| !word.starts_with('-') && word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let name = |call: &str| {
        let words = call.split(' ').filter(is_name).take(2);
        let scope = call.split(' ').find(|word| *word == "--all");
        words.chain(scope).collect::<Vec<_>>().join(" ")
    };
    let mut commands: Vec<_> = fs::read_to_string(log).unwrap().lines().map(name).collect();
    commands.sort();
    (run, commands.join(", "))
}

#[test]
#[ignore = "needs kopia"]
fn jobs_repeat_no_read_and_list_other_sources_only_if_they_find_no_backup() {
    let mut fixture = Fixture::empty();
    fixture.engine = EngineKind::Kopia;
    let create = Operation::Bootstrap { create: true };
    let created = assert_commands(&fixture, create, "repository create, repository set-parameters");
    fixture.unique_id.clone_from(&created.outcome().unique_id);

    let items = vec![fixture.item_of_copy("first")];
    assert_commands(&fixture, Operation::Backup { items }, "");
    let items = vec![fixture.item_of_copy("unchanged")];
    let taken = assert_commands(&fixture, Operation::Backup { items }, "")
        .taken()
        .remove(0);

    for (path, expected) in [
        ("/pvc/data", "repository connect, snapshot list"),
        (
            "/pvc/new",
            "content list, repository connect, snapshot list, snapshot list --all",
        ),
    ] {
        let Operation::Resolve { mut wanted } = wanted(0) else {
            panic!("expected a resolve operation");
        };
        wanted.path = Some(path.to_owned());
        assert_commands(&fixture, Operation::Resolve { wanted }, expected);
    }

    fixture.directory("target", 0o755);
    let item = restore_item(&fixture, &taken, Existing::Reject);
    assert_commands(&fixture, Operation::Restore { item }, "");
    fixture.assert_restored("");

    // Only kopia's listing can tell that an ID is absent. The start time then identifies the backup, as after a pin.
    let mut item = restore_item(&fixture, &taken, Existing::Replace);
    item.snapshot_id = "0".repeat(32).into();
    item.start_time = Some(taken.start_time);
    let operation = without_data_check(Operation::Restore { item });
    assert_commands(&fixture, operation, "snapshot list");

    // The data check needs no kopia either.
    let mut item = restore_item(&fixture, &taken, Existing::Replace);
    item.paths = vec!["a".to_owned()];
    assert_commands(&fixture, Operation::Restore { item }, "");
}
