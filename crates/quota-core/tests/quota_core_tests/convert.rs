//! Tests that quota records round-trip through Artifact objects, and that an unrecognized status never frees
//! quota.

use holdfast_api::ledger::{Artifact, ArtifactState, ArtifactStatus, BackupStoreSpec};
use holdfast_quota_core::References;
use holdfast_quota_core::convert::{artifact, record};
use holdfast_quota_core::record::{
    Application, BackupEntry, JobEntry, ListingEntry, Reason, Record, Size, SizeSource, State, Subject, Times,
};
use holdfast_quota_core::{ArtifactId, Identity, Location, StrategyKind};
use jiff::Timestamp;

const GROUP: &str = "strategy.backups.cozystack.io";

fn t(n: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + n).unwrap()
}

fn identity(artifact_id: ArtifactId) -> Identity {
    Identity {
        namespace: "tenant-acme".into(),
        strategy: StrategyKind {
            group: GROUP.into(),
            kind: "Etcd".into(),
        },
        artifact_id,
    }
}

fn keyed() -> Identity {
    identity(ArtifactId::At(Location {
        base_uri: "s3://shared-archive".into(),
        key: "tenant-acme/control/a.db".into(),
    }))
}

/// A record with every field set.
fn full(subject: Subject, state: State, reason: Reason) -> Record {
    Record {
        name: match &subject {
            Subject::Artifact(identity) => identity.record_name(),
            Subject::Run { .. } => "job-uid".into(),
        },
        subject,
        state,
        reason,
        size: Size {
            bytes: Some(48 << 20),
            source: SizeSource::Measured,
        },
        snapshot: Some(Box::default()),
        capabilities: Some(crate::support::capabilities("Velero")),
        backups: [(
            "uid-a".into(),
            BackupEntry {
                name: "a".into(),
                created_at: Some(t(1)),
                reported: Some(50 << 20),
            },
        )]
        .into_iter()
        .collect::<References>(),
        application: Application {
            group: "apps.cozystack.io".into(),
            kind: "Etcd".into(),
            name: "control".into(),
        }
        .into(),
        job: Some(Box::new(JobEntry {
            uid: "job-uid".into(),
            name: "a".into(),
            created_at: Some(t(0)),
        })),
        namespace_uid: Some("ns".into()),
        storage: Some("s3://bucket/repository/".to_owned()),
        shared_across_namespaces: true,
        written_off_by: Some("jane".into()),
        times: Times {
            recorded_at: Some(t(1)),
            admitted_at: Some(t(2)),
            started_at: Some(t(3)),
            attributed_at: Some(t(4)),
            last_backup_at: Some(t(5)),
            deleted_at: Some(t(6)),
            released_at: Some(t(7)),
            last_seen_in_listing: Some(t(8)),
        },
        listing: Some(Box::new(ListingEntry {
            store: "s".into(),
            last_started_at: t(9),
            consecutive_misses: 1,
        })),
    }
}

/// Round-trips through JSON.
fn round_trip(artifact: &Artifact) -> Artifact {
    serde_json::from_value(serde_json::to_value(artifact).unwrap()).unwrap()
}

#[test]
fn every_state_and_reason_round_trips() {
    let subjects = [
        Subject::Artifact(keyed()),
        Subject::Artifact(identity(ArtifactId::BackupUid("uid-a".into()))),
        Subject::Run {
            namespace: "tenant-acme".into(),
            strategy: None,
        },
    ];
    for subject in subjects {
        for state in State::ALL.iter().filter(|state| **state != State::Unknown) {
            for reason in Reason::ALL {
                let before = full(subject.clone(), *state, *reason);
                assert_eq!(record(&round_trip(&artifact(&before))), before);
            }
        }
    }
}

#[test]
fn status_has_human_readable_size_and_message() {
    let object = artifact(&full(
        Subject::Artifact(keyed()),
        State::Retained,
        Reason::RetainedByDriver,
    ));
    let status = object.status.unwrap();
    assert_eq!(status.size.as_deref(), Some("48Mi"));
    assert_eq!(status.reason.as_deref(), Some("RetainedByDriver"));
    assert!(status.message.unwrap().contains("not known to delete the data"));
    let mut unknown = full(
        Subject::Artifact(keyed()),
        State::Attributed,
        Reason::ReferencedByBackup,
    );
    unknown.size = Size::UNKNOWN;
    let status = artifact(&unknown).status.unwrap();
    assert_eq!(
        (status.size.as_deref(), status.size_bytes),
        (Some("unknown"), None)
    );
}

#[test]
fn status_lists_newest_100_backups_and_counts_all() {
    let mut before = full(
        Subject::Artifact(keyed()),
        State::Attributed,
        Reason::ReferencedByBackup,
    );
    before.backups = (0..250)
        .map(|n| {
            let entry = BackupEntry {
                name: format!("b{n}"),
                created_at: Some(t(n)),
                reported: None,
            };
            (format!("uid-{n}"), entry)
        })
        .collect();
    let object = round_trip(&artifact(&before));
    let status = object.status.as_ref().unwrap();
    assert_eq!((status.backups.len(), status.backup_count), (100, 250));
    assert!(
        record(&object).backups.contains_key("uid-249") && !record(&object).backups.contains_key("uid-149")
    );
}

#[test]
fn artifact_without_status_is_charged_or_in_flight() {
    let state = |subject: Subject, backups: bool| {
        let mut before = full(subject, State::Released, Reason::SnapshotDeleted);
        if !backups {
            before.backups.clear();
        }
        let mut object = artifact(&before);
        object.status = None;
        let read = record(&round_trip(&object));
        assert_eq!(read.size, Size::UNKNOWN, "never zero");
        assert_eq!(read.capabilities, None);
        assert_eq!(read.backups.len(), usize::from(backups));
        read.state
    };
    assert_eq!(state(Subject::Artifact(keyed()), true), State::Attributed);
    assert_eq!(state(Subject::Artifact(keyed()), false), State::Retained);
    let run = Subject::Run {
        namespace: "n".into(),
        strategy: None,
    };
    assert_eq!(state(run, false), State::InFlight);
}

#[test]
fn unknown_status_values_stay_charged() {
    let object = artifact(&full(
        Subject::Artifact(keyed()),
        State::Released,
        Reason::SnapshotDeleted,
    ));
    for (field, unknown) in [("state", "Compressed"), ("reason", "BecauseOfTheMoon")] {
        let mut value = serde_json::to_value(&object).unwrap();
        value["status"][field] = unknown.into();
        let read = record(&serde_json::from_value(value).unwrap());
        assert_eq!(
            (read.state, read.reason),
            (State::Unknown, Reason::WrittenByNewerVersion),
            "{field}"
        );
        assert!(read.state.is_charged());
    }
}

#[test]
fn empty_status_has_unknown_state() {
    let status: ArtifactStatus = serde_json::from_str("{}").unwrap();
    assert_eq!(status.state, ArtifactState::Unknown);
    assert_eq!(status, ArtifactStatus::default());
}

#[test]
fn backup_store_defaults_suit_self_hosted_s3() {
    let spec: BackupStoreSpec = serde_json::from_str(
        r#"{"bucket":"shared-archive","endpoint":"https://s3.example","credentials":{"name":"creds"},
            "layout":{"path":"{namespace}/{application}/{artifact...}"}}"#,
    )
    .unwrap();
    assert!(spec.force_path_style && !spec.suspend);
    assert_eq!((spec.interval.as_str(), spec.prefix.as_str()), ("6h", ""));
    assert_eq!(spec.credentials.access_key_id_key, "AWS_ACCESS_KEY_ID");
    assert_eq!(spec.credentials.secret_access_key_key, "AWS_SECRET_ACCESS_KEY");
}
