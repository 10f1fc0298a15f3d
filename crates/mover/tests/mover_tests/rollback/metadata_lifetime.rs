//! Tests that the metadata of a Kopia backup exists for as long as a backup needs it, and no longer.

use super::faithful::{assert_exact, live, metadata_snapshots, with_metadata};
use super::{succeeded, take};
use crate::bucket::Bucket;
use crate::kopia::{change_pins, kopia, manifests};
use crate::races::through_server;
use crate::support::{Fixture, batch, member, random_bytes, source};
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::work::{Abandoned, BatchMember, Effort, EngineKind, Operation, Ownership};
use jiff::Timestamp;
use rustix::fs::{XattrFlags, setxattr};
use serde_json::Value;
use std::collections::BTreeSet;

fn change_metadata(fixture: &Fixture) {
    setxattr(
        fixture.path("source/a"),
        "user.n",
        &random_bytes(8),
        XattrFlags::empty(),
    )
    .unwrap();
}

/// Maintenance after all backups have ended, or while one of the source is running.
pub(super) fn maintain(is_running: bool) -> Operation {
    Operation::Maintain {
        effort: Effort::Full,
        ownership: Ownership {
            owner: "ours".to_owned(),
            take_over: true,
            predecessors: Vec::new(),
        },
        abandoned: Some(Abandoned {
            saved_before: Timestamp::MAX,
            active_sources: is_running.then(|| source().digest()).into_iter().collect(),
        }),
    }
}

/// The repository as kopia lists it.
struct State {
    backups: Vec<BatchMember>,
    /// The object IDs of the metadata that the backups name.
    needed: BTreeSet<String>,
    /// Those of the snapshots that hold metadata.
    stored: BTreeSet<String>,
}

impl State {
    fn of(fixture: &Fixture) -> Self {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let all = manifests(fixture).into_iter();
        let (backups, metadata): (Vec<_>, Vec<_>) =
            all.partition(|manifest| manifest["source"]["userName"] == "policy");

        let named = |backup: &Value| {
            let pins = backup["pins"].as_array().into_iter().flatten().map(text);
            let amended = pins
                .into_iter()
                .find_map(|pin| Some(pin.strip_prefix("holdfast-metadata:")?.to_owned()));
            let tag = amended.unwrap_or_else(|| text(&backup["tags"]["tag:holdfast-metadata"]));
            text(&serde_json::from_str::<Value>(&tag).unwrap()["object"])
        };
        let member = |backup: &Value| BatchMember {
            uid: text(&backup["tags"]["tag:holdfast-snapshot"]),
            snapshot_id: text(&backup["id"]).into(),
            source: source(),
            start_time: text(&backup["startTime"]).parse().ok(),
            justified_by: None,
            seen_here: true,
        };
        Self {
            needed: backups.iter().map(named).collect(),
            stored: metadata
                .iter()
                .map(|manifest| text(&manifest["rootEntry"]["obj"]))
                .collect(),
            backups: backups.iter().map(member).collect(),
        }
    }
}

mod properties {
    use super::*;
    use proptest::prelude::*;
    use proptest::sample::Index;

    #[derive(Debug, Clone)]
    enum Step {
        /// With `retries`, it is the previous backup's Job again.
        BackUp {
            retries: bool,
            changes_metadata: bool,
            is_direct: bool,
        },
        Delete(Index),
        Maintain {
            is_running: bool,
        },
    }

    fn check(steps: usize) {
        let step = prop_oneof![
            3 => (prop::bool::weighted(0.3), any::<bool>(), any::<bool>()).prop_map(
                |(retries, changes_metadata, is_direct)| Step::BackUp { retries, changes_metadata, is_direct }
            ),
            2 => any::<Index>().prop_map(Step::Delete),
            1 => any::<bool>().prop_map(|is_running| Step::Maintain { is_running }),
        ];
        let config = ProptestConfig {
            cases: 1,
            max_shrink_iters: 0,
            failure_persistence: None,
            ..ProptestConfig::default()
        };

        // A backup through kopia's server writes about ten times.
        proptest!(config, |(steps in prop::collection::vec((step, 1..14_u8), steps))| {
            let (mut bucket, proxy) = Bucket::for_all_runs();
            bucket.fixture = with_metadata(bucket.fixture);
            let fixture = &bucket.fixture;
            take(fixture, live(fixture, "first"));
            let mut state = State::of(fixture);
            let mut uid = 0;

            for (step, last_write) in steps {
                let operation = match step {
                    Step::BackUp { retries, changes_metadata, is_direct } => {
                        uid += u32::from(!retries);
                        if changes_metadata {
                            change_metadata(fixture);
                        }
                        let backup = live(fixture, &uid.to_string());
                        if is_direct { backup } else { through_server(backup) }
                    }
                    Step::Delete(_) if state.backups.is_empty() => continue,
                    Step::Delete(index) => batch(vec![index.get(&state.backups).clone()]),
                    Step::Maintain { is_running } => maintain(is_running),
                };
                let mut writes = 0;
                let has_succeeded = proxy.kill_at(fixture.command(&fixture.spec(operation)), move |request| {
                    writes += u8::from(request.starts_with("PUT") || request.starts_with("DELETE"));
                    writes == last_write
                });
                prop_assert_ne!(has_succeeded, Some(false));
                state = State::of(fixture);
                prop_assert!(state.needed.is_subset(&state.stored));
            }

            let last = take(fixture, live(fixture, "last"));
            succeeded(fixture.run(maintain(false)));
            let state = State::of(fixture);
            prop_assert_eq!(state.needed, state.stored);
            assert_exact(fixture, &last);
        });
    }

    #[test]
    #[ignore = "needs kopia"]
    fn interruptions_leave_no_backup_without_metadata_and_no_metadata_for_good() {
        check(8);
    }

    #[test]
    #[ignore = "slow, needs kopia"]
    fn many_interruptions_leave_no_backup_without_metadata_and_no_metadata_for_good() {
        check(80);
    }
}

#[test]
#[ignore = "needs kopia"]
fn metadata_is_deleted_with_its_last_backup_and_never_during_its_backup() {
    let fixture = with_metadata(Fixture::with(EngineKind::Kopia));
    let [first, second] = ["first", "second"].map(|uid| take(&fixture, live(&fixture, uid)));
    let stored = || State::of(&fixture).stored.len();
    let delete = |taken: &TakenSnapshot| {
        let member = BatchMember {
            start_time: Some(taken.start_time),
            ..member(taken)
        };
        succeeded(fixture.run(batch(vec![member])));
    };

    delete(&first);
    assert_eq!(stored(), 1);
    delete(&second);
    assert_eq!(stored(), 0);

    // Through kopia's server, the metadata is committed just before its backup.
    let interrupted = take(&fixture, live(&fixture, "interrupted"));
    kopia(
        &fixture,
        &["snapshot", "delete", "--delete", &interrupted.snapshot_id],
    );
    succeeded(fixture.run(maintain(true)));
    assert_eq!(stored(), 1);
    succeeded(fixture.run(maintain(false)));
    assert_eq!(stored(), 0);
}

/// Ways in which a newer version could name the only metadata in the repository: in another syntax, field or tag.
fn newer_tags(fixture: &Fixture) -> [Vec<String>; 3] {
    let object = State::of(fixture).stored.pop_first().unwrap();
    let with_parts = serde_json::json!({
        "object": "other", "bytes": 1, "digest": "", "changesListings": false, "parts": [object],
    });
    [
        vec![format!("holdfast-metadata:v2/{object}")],
        vec![format!("holdfast-metadata:{with_parts}")],
        vec![
            "holdfast-metadata:none".to_owned(),
            format!("holdfast-metadata-parts:{object}"),
        ],
    ]
}

#[test]
#[ignore = "needs kopia"]
fn maintenance_keeps_metadata_that_an_unreadable_tag_may_name() {
    let fixture = with_metadata(Fixture::with(EngineKind::Kopia));
    take(&fixture, live(&fixture, "newer"));

    for pins in newer_tags(&fixture) {
        change_pins(&fixture, "newer", "--add", &pins);
        succeeded(fixture.run(maintain(false)));
        assert_eq!(metadata_snapshots(&fixture).len(), 1, "{pins:?}");
        change_pins(&fixture, "newer", "--remove", &pins);
    }

    change_pins(&fixture, "newer", "--add", &["holdfast-metadata:none".to_owned()]);
    succeeded(fixture.run(maintain(false)));
    assert_eq!(metadata_snapshots(&fixture).len(), 0);
}

#[test]
#[ignore = "needs kopia"]
fn deletion_keeps_metadata_that_an_unreadable_tag_may_name() {
    let fixture = with_metadata(Fixture::with(EngineKind::Kopia));
    let [older, _] = ["older", "newer"].map(|uid| take(&fixture, live(&fixture, uid)));
    change_pins(&fixture, "newer", "--add", &newer_tags(&fixture)[0]);

    let member = BatchMember {
        start_time: Some(older.start_time),
        ..member(&older)
    };
    succeeded(fixture.run(batch(vec![member])));
    assert_eq!(metadata_snapshots(&fixture).len(), 2);
    assert_eq!(manifests(&fixture).len(), 3);
}

#[test]
#[ignore = "slow, needs kopia"]
fn metadata_survives_a_pin_and_maintenance_and_reaches_the_off_site_copy() {
    let fixture = with_metadata(Fixture::with(EngineKind::Kopia));
    let pruned = take(&fixture, live(&fixture, "pruned"));
    change_metadata(&fixture);
    let mut taken = take(&fixture, live(&fixture, "kept"));

    taken.snapshot_id = crate::pins::pin(&fixture, &taken, true).0.into();
    let member = BatchMember {
        start_time: Some(pruned.start_time),
        ..member(&pruned)
    };
    succeeded(fixture.run(batch(vec![member])));
    succeeded(fixture.run(maintain(false)));
    for _ in 0..2 {
        kopia(
            &fixture,
            &["maintenance", "run", "--full", "--force", "--safety=none"],
        );
    }
    crate::replication::replicate(&fixture, None);

    std::fs::remove_dir_all(fixture.path("repository")).unwrap();
    std::fs::rename(fixture.path("copy"), fixture.path("repository")).unwrap();
    assert_exact(&fixture, &taken);
}
