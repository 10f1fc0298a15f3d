//! Replays every recorded run of the real kopia CLI through the Kopia engine. A recording without a replay
//! fails the test.

use crate::conformance::{InDirectory as _, password};
use crate::fake::{FakeKopia, Response, policy, recorded, runs, success};
use holdfast_engine::{Effort, ErrorClass, Listing, PinChange, Reclaimed};

/// Asserts how the engine handles a recorded run.
type Replay = fn(Response);

const REPLAYS: [(&str, Replay); 33] = [
    ("connect to an empty location", |run| {
        connecting(run, ErrorClass::NotInitialized)
    }),
    ("create", |run| {
        let kopia = fake_with("repository-create", run);
        // Without a readable format blob, the id comes from `blob show`, not from the output of `create`.
        assert!(kopia.create().unwrap().unique_id().starts_with("ceafba2b"));
        assert_eq!(kopia.called("blob show").len(), 1);
    }),
    ("create over an existing repository", |run| {
        let error = fake_with("repository-create", run).create().err().unwrap();
        assert_eq!(error.class(), ErrorClass::Failed);
    }),
    ("connect, wrong password", |run| {
        connecting(run, ErrorClass::InvalidPassword)
    }),
    ("connect", connected),
    ("connect to a path that does not exist", |run| {
        connecting(run, ErrorClass::Unreachable)
    }),
    ("connect", connected),
    ("status", |run| {
        let kopia = fake_with("repository-status", run);
        let mut engine = kopia.engine();
        engine.format.epoch_min_seconds = Some(86_400);
        let repository = engine.connect(&kopia.repository(), &password()).unwrap();
        repository.apply_parameters().unwrap();
        assert!(kopia.called("set-parameters").is_empty());
    }),
    ("show global policy (a fresh repository)", |run| {
        let kopia = fake_with("policy-show", policy(&run.stdout));
        kopia.responses("policy-show", &[policy(&run.stdout), run]);
        kopia.responses("policy-set", &[success("")]);
        let error = kopia.back_up().unwrap_err().to_string();
        assert!(error.contains("still lacks --keep-latest"), "{error}");
    }),
    ("set policy: kopia must never expire by itself", |run| {
        // The policy is read back.
        let kopia = taking("first snapshot");
        let before = recorded("show global policy (a fresh repository)");
        let after = before
            .stdout
            .replace("\"keepLatest\":10", "\"keepLatest\":2147483647");
        kopia.responses("policy-show", &[policy(&before.stdout), success(&after)]);
        kopia.responses("policy-set", &[run]);
        kopia.back_up().unwrap();
        assert_eq!(kopia.called("policy set").len(), 1);
    }),
    ("first snapshot", taken),
    ("snapshot 2", taken),
    ("snapshot 3", taken),
    ("snapshot 4", taken),
    ("snapshot 5", taken),
    ("snapshot of a path that does not exist", |run| {
        let error = fake_with("snapshot-create", run).back_up().unwrap_err();
        assert_eq!(error.class(), ErrorClass::SourceUnreadable);
    }),
    ("list", |run| assert_eq!(listed(run).snapshots.len(), 5)),
    ("list with incomplete", |run| {
        assert_eq!(listed(run), listed(recorded("list")))
    }),
    ("delete without --delete only says what it would do", |run| {
        // Exit code 0, but the snapshot is still listed.
        assert!(!deleted(run, "list", FIRST));
    }),
    ("pin rewrites the id", |run| {
        let kopia = fake_with("snapshot-pin", run);
        kopia.responses("snapshot-list", &[recorded("list"), recorded("list after pin")]);
        let repository = kopia.connect().unwrap();
        repository.pin(&PINNED.into(), PinChange::Add).unwrap();
        let after = repository.list().unwrap();
        assert!(!after.contains(&PINNED.into()), "the id changed");
        assert_eq!(after.snapshots.iter().filter(|s| s.pinned).count(), 1);
    }),
    ("list after pin", |run| {
        let pinned: Vec<_> = listed(run).snapshots.into_iter().filter(|s| s.pinned).collect();
        // Another client's pin.
        assert_eq!((pinned.len(), pinned[0].pin_is_ours), (1, false));
    }),
    ("delete one absent id", not_deleted),
    (
        "delete a present, an absent and a present id in one call: the call fails",
        not_deleted,
    ),
    ("list after the failed call: nothing was deleted", |run| {
        assert_eq!(listed(run), listed(recorded("list after pin")));
    }),
    ("delete two present ids in one call", |run| {
        assert!(deleted(run, "list after", FIRST))
    }),
    ("list after", |run| {
        let after = listed(run);
        assert_eq!((after.snapshots.len(), after.contains(&FIRST.into())), (3, false));
    }),
    ("verify", |run| {
        let kopia = fake_with("snapshot-verify", run);
        // Only the exit code of this command matters if it finds nothing.
        kopia.responses("content-verify", &[recorded("connect")]);
        let snapshots = listed(recorded("list after")).snapshots;
        assert_eq!(kopia.connect().unwrap().verify(&snapshots, 0).unwrap(), []);
        assert!(kopia.called("snapshot verify")[0].contains("--verify-files-percent=0"));
    }),
    ("content stats", |run| {
        // Human-readable output of a different command must not parse as a size.
        let error = fake_with("blob-stats", run).connect().unwrap().stored_bytes();
        assert_eq!(error.unwrap_err().class(), ErrorClass::Failed);
    }),
    ("blob stats", |run| {
        let bytes = fake_with("blob-stats", run).connect().unwrap().stored_bytes();
        assert_eq!(bytes.unwrap(), 273_638);
    }),
    ("maintenance info", |run| {
        let maintainer = fake_with("maintenance-info", run).connect().unwrap().maintainer();
        let maintainer = maintainer.unwrap().unwrap();
        assert_eq!(
            (maintainer.name.as_str(), maintainer.is_default),
            ("wiki@apps", false)
        );
    }),
    ("maintenance quick", |run| {
        let nothing_marked = Reclaimed {
            marked_bytes: 0,
            freed_bytes: FREED,
        };
        assert_eq!(reclaimed(run, Effort::Quick, "--no-full"), nothing_marked);
    }),
    ("maintenance full", |run| {
        // The marked bytes come from `maintenance info`.
        let both = Reclaimed {
            marked_bytes: 704,
            freed_bytes: FREED,
        };
        assert_eq!(reclaimed(run, Effort::Full, "--full"), both);
    }),
    ("index entries", |run| {
        // A repository with indexes but no packs is empty.
        let kopia = fake_with("blob-list", run);
        kopia.responses("content-list", &[success("")]);
        kopia.responses("snapshot-list", &[success("[]")]);
        assert_eq!(kopia.connect().unwrap().list().unwrap(), Listing::default());
    }),
];

const FIRST: &str = "2538cfac0f51c8f3e9eb2251cabb1bb8";
const PINNED: &str = "0cc49d1e7f5e7d437fbe3d326630bc08";

#[test]
fn every_recorded_run_is_replayed() {
    let runs = runs();
    let recorded: Vec<&str> = runs.iter().map(|run| run.case.as_str()).collect();
    let replayed: Vec<&str> = REPLAYS.iter().map(|(case, _)| *case).collect();
    assert_eq!(recorded, replayed);
    for (run, (case, replay)) in runs.into_iter().zip(REPLAYS) {
        println!("{case}");
        replay(run);
    }
}

/// A fake kopia with the recorded snapshots that responds to `call` with `run`.
fn fake_with(call: &str, run: Response) -> FakeKopia {
    let kopia = FakeKopia::new();
    kopia.responses("snapshot-list", &[recorded("list")]);
    kopia.responses(call, &[run]);
    kopia
}

fn connecting(run: Response, class: ErrorClass) {
    let error = fake_with("repository-connect", run).connect().err().unwrap();
    assert_eq!(error.class(), class, "{error}");
}

fn connected(run: Response) {
    fake_with("repository-connect", run).connect().unwrap();
}

fn taking(case: &str) -> FakeKopia {
    fake_with("snapshot-create", recorded(case))
}

fn taken(run: Response) {
    let id = run.stdout[7..39].to_owned();
    let kopia = fake_with("snapshot-create", run);
    assert_eq!(kopia.back_up().unwrap()[0].id, id);
}

fn listed(run: Response) -> Listing {
    fake_with("snapshot-list", run).connect().unwrap().list().unwrap()
}

/// Whether the next listing confirms the deletion.
fn deleted(run: Response, after: &str, id: &str) -> bool {
    let kopia = fake_with("snapshot-delete", run);
    kopia.responses("snapshot-list", &[recorded("list"), recorded(after)]);
    let repository = kopia.connect().unwrap();
    repository.delete(&[id.into()]).unwrap();
    !repository.list().unwrap().contains(&id.into())
}

fn not_deleted(run: Response) {
    let kopia = fake_with("snapshot-delete", run);
    let error = kopia.connect().unwrap().delete(&[FIRST.into()]).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Failed, "{error}");
}

/// Bytes freed by the simulated maintenance.
const FREED: u64 = 100_000;

fn reclaimed(run: Response, effort: Effort, flag: &str) -> Reclaimed {
    let kopia = fake_with("maintenance-run", run);
    let mut after = recorded("maintenance info");
    after.stdout = after.stdout.replace(
        "\"unreferencedRecentContentSize\":0",
        "\"unreferencedRecentContentSize\":704",
    );
    kopia.responses("maintenance-info", &[recorded("maintenance info"), after]);
    let mut smaller = recorded("blob stats");
    smaller.stdout = smaller.stdout.replace("273638", &(273_638 - FREED).to_string());
    kopia.responses("blob-stats", &[recorded("blob stats"), smaller]);
    kopia.responses("blob-list", &[success("[\n {\"id\":\"kopia.repository\"}\n]")]);
    let reclaimed = kopia.connect().unwrap().reclaim(effort, Some("wiki@apps"));
    assert!(kopia.called("maintenance run")[0].contains(flag));
    reclaimed.unwrap()
}
