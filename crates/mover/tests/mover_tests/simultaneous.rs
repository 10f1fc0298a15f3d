//! Tests that simultaneous first backups of a source succeed at the first attempt.

use crate::kopia::{connect, manifests, program};
use crate::support::{Fixture, on_both_engines};
use holdfast_protocol::outcome::{OperationResult, Outcome, TakenSnapshot};
use holdfast_protocol::work::{CacheSizes, EngineKind, Operation};
use std::fs;
use std::process::{Command, Stdio};

/// Runs `count` backups of the source at once, and returns their snapshots, oldest first. `configure` changes each command.
fn back_up_at_once(fixture: &Fixture, count: usize, configure: impl Fn(&mut Command)) -> Vec<TakenSnapshot> {
    fixture.directory("cache", 0o777);
    let start = |number| {
        let items = vec![fixture.item_of_copy(&format!("uid-{number}"))];
        let mut spec = fixture.spec(Operation::Backup { items });
        spec.repository.cache = (fixture.engine == EngineKind::Kopia).then(CacheSizes::default);
        let mut command = fixture.command(&spec);

        let [work, termination] =
            ["work", "termination"].map(|name| fixture.path(&format!("{name}-{number}")));
        fs::rename(fixture.path("work.json"), &work).unwrap();
        command.env("HOLDFAST_WORK_PATH", work);
        command.env("HOLDFAST_TERMINATION_PATH", &termination);
        command.env("HOLDFAST_CACHE_DIR", fixture.path("cache"));
        configure(&mut command);
        (command.stdout(Stdio::piped()).spawn().unwrap(), termination)
    };
    let running: Vec<_> = (0..count).map(start).collect();
    let finished: Vec<_> = running
        .into_iter()
        .map(|(mover, termination)| (mover.wait_with_output().unwrap(), termination))
        .collect();

    let mut snapshots = Vec::new();
    for (output, termination) in finished {
        let log = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && !log.contains("trying again"), "{log}");

        let outcome = Outcome::decode(&fs::read_to_string(termination).unwrap()).unwrap();
        let OperationResult::BackedUp { first, .. } = outcome.result else {
            panic!("not a backup: {log}");
        };
        snapshots.push(first.unwrap());
    }
    snapshots.sort_by_key(|snapshot| snapshot.start_time);
    snapshots
}

#[test]
#[ignore = "needs kopia"]
fn first_backup_finds_its_snapshot_among_later_ones() {
    let fixture = Fixture::through_kopia();
    // No backup saves a snapshot before all have listed the source, or reads it back before all have saved one.
    let barriers = format!(
        r#"wait_for_all() {{
            mkdir -p "$1" && touch "$1/$PPID"
            timeout 120 sh -c 'until [ $(ls "$0" | wc -l) -ge 3 ]; do sleep 0.05; done' "$1"
        }}
        case "$*" in
            *'server start'*) wait_for_all '{0}/listed';;
            *--storage-stats*) wait_for_all '{0}/saved';;
        esac"#,
        fixture.dir.path().display()
    );
    let kopia = program(&fixture, &barriers);

    let snapshots = back_up_at_once(&fixture, 3, |command| _ = command.env("KOPIA_BIN", &kopia));

    // Quota takes the added bytes of a source's first snapshot for the size of all its data.
    for (number, snapshot) in snapshots.iter().enumerate() {
        assert_eq!(snapshot.first_of_source, number == 0);
        assert_eq!(snapshot.bytes_new.unwrap() > 0, number == 0);
    }
}

fn thirteen_first_backups_save_thirteen_snapshots(engine: EngineKind) {
    let fixture = Fixture::with(engine);

    back_up_at_once(&fixture, 13, |_| {});

    let saved = match engine {
        EngineKind::Kopia => {
            connect(&fixture);
            manifests(&fixture).len()
        }
        EngineKind::Restic => fixture.ids().len(),
    };
    assert_eq!(saved, 13);
}

on_both_engines! {
    |engine| engine;
    thirteen_first_backups_save_thirteen_snapshots: "slow", "slow, needs kopia";
}
