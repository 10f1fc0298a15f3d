//! Tests that the log alone shows what the operator did, and nothing else.

use crate::fixture::{Fixture, repository_path, settle};
use crate::jobs::projection::{SOURCE, projection_fixture};
use holdfast_api::names;
use holdfast_operator::controllers;
use jiff::Timestamp;
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::io;
use std::sync::{Arc, Once};
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tracing::Level;
use tracing_subscriber::filter::dynamic_filter_fn;
use tracing_subscriber::prelude::*;

thread_local! {
    static LEVEL: Cell<Option<Level>> = const { Cell::new(None) };
    static TEXT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The log of the current test, which runs all its tasks on one thread.
pub struct Log;

impl Log {
    /// Starts with an empty log.
    pub fn capture(level: Level) -> Self {
        // With a subscriber for each test, `tracing` can cache that another test's thread does not want a line.
        static INSTALL: Once = Once::new();
        INSTALL.call_once(|| {
            let filter = dynamic_filter_fn(|line, _| LEVEL.get().is_some_and(|level| *line.level() <= level));
            let layer = tracing_subscriber::fmt::layer()
                .with_ansi(false)
                .with_writer(|| Self);
            let subscriber = tracing_subscriber::registry().with(layer).with(filter);
            tracing::subscriber::set_global_default(subscriber).unwrap();
            tracing::callsite::rebuild_interest_cache();
        });
        LEVEL.set(Some(level));
        TEXT.take();
        Self
    }

    pub fn text(&self) -> String {
        TEXT.with_borrow(|bytes| String::from_utf8_lossy(bytes).into_owned())
    }

    /// Asserts that the log has lines with these texts, in this order.
    #[track_caller]
    pub fn assert_has(&self, expected: &[&str]) {
        let text = self.text();
        let mut lines = text.lines();
        for part in expected {
            assert!(lines.any(|line| line.contains(part)), "no {part:?} in:\n{text}");
        }
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        TEXT.with_borrow_mut(|text| text.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn backup_can_be_followed() {
    let log = Log::capture(Level::INFO);
    let fixture = Fixture::new(10);
    fixture.run("a");
    fixture.runs("a").await;
    fixture.complete_backup("a").await;
    log.assert_has(&[
        "phase changed resource=snapshots object=backup/a phase=Running",
        "created Job job=backup/a operation=snapshot-backup",
        "object=backup/a phase=Succeeded",
        "object=backup/a condition=Ready status=True",
    ]);
}

#[tokio::test]
async fn held_deletion_can_be_followed_until_its_data_is_deleted() {
    let log = Log::capture(Level::INFO);
    let fixture = Fixture::new(2);
    fixture.snapshot("a", json!({}));
    fixture.snapshot("b", json!({}));
    settle(&fixture, async || fixture.reconcile().await).await;
    fixture.server.edit(&repository_path(), |repository| {
        repository["metadata"]["annotations"][names::ALLOW_MASS_DELETION] = json!(Timestamp::now());
    });
    settle(&fixture, async || fixture.reconcile().await).await;
    fixture.finish(&fixture.job().unwrap().0, Some("DD"), None);
    settle(&fixture, async || fixture.reconcile().await).await;
    log.assert_has(&[
        "object=backup/a condition=DeletionHeld status=True reason=MassDeletionBreaker",
        "object=backup/nas condition=MassDeletionHeld status=True reason=ThresholdExceeded",
        "object=backup/a condition=DeletionHeld status=False",
        "operation=snapshot-delete-batch",
        r#"audit action="deletion" user="unknown" namespace="backup""#,
        "delete Job finished",
    ]);
    log.assert_has(&["why_unknown=AuditDisabled"]);
    log.assert_has(&["object=backup/nas condition=MassDeletionHeld status=False"]);
}

#[tokio::test]
async fn deletion_that_keeps_the_data_names_the_reason() {
    let log = Log::capture(Level::INFO);
    let fixture = Fixture::new(10);
    let deleted_schedule = json!({
        "apiVersion": names::API_VERSION, "kind": "SnapshotSchedule", "name": "nightly", "uid": "gone", "controller": true,
    });
    fixture.snapshot("a", json!([deleted_schedule]));
    settle(&fixture, async || fixture.reconcile().await).await;
    log.assert_has(&["without deleting data object=backup/a reason=SnapshotRetainedOnScheduleDelete"]);
}

#[tokio::test]
async fn debug_level_has_the_steps_but_no_secret() {
    let log = Log::capture(Level::DEBUG);
    let fixture = projection_fixture();
    let (password, encoded) = ("hunter2", "aHVudGVyMg==");
    fixture
        .server
        .edit(SOURCE, |secret| secret["data"]["KOPIA_PASSWORD"] = json!(encoded));
    fixture.projecting("a");
    fixture.runs("a").await;
    fixture.complete_backup("a").await;
    log.assert_has(&[
        "chose a step step=Start",
        "created resource=secrets",
        "chose a step step=Record",
    ]);
    let text = log.text();
    let bytes = format!("{:?}", password.as_bytes());
    for secret in [password, encoded, &bytes] {
        assert!(!text.contains(secret), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn idle_operator_logs_nothing() {
    let fixture = Fixture::new(10);
    fixture.work_for_all();
    let ctx = Arc::new(fixture.ctx);
    let end = CancellationToken::new();
    let mut workers = controllers::start(&ctx, &end);
    let resync = async || {
        ctx.queues.add(ctx.cache.everything());
        tokio::time::sleep(Duration::from_secs(60)).await;
    };
    // The fake server requeues nothing, so each resync stands in for the watch events of the one before.
    let busy = Log::capture(Level::INFO);
    for _ in 0..10 {
        resync().await;
    }
    busy.assert_has(&["deleted resource=snapshots object=backup/old"]);

    let idle = Log::capture(Level::INFO);
    resync().await;
    assert_eq!(idle.text(), "");
    end.cancel();
    workers.join_workers().await.unwrap();
}
