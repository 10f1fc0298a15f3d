//! Measures what a disturbed first backup uploads (`docs/benchmarks.md#uploaded-bytes`).
//!
//! The controllers decide which Jobs exist, and the mover's code runs those Jobs on a real repository in a directory.

use crate::fixture::{Fixture, JOBS, job_spec, repository_path, settle};
use crate::periodic::advance_clock;
use crate::schedule::EVERY_TEN_MINUTES;
use holdfast_engine::kopia::Kopia;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine, Password};
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::periodic::maintenance;
use holdfast_protocol::outcome::Outcome;
use holdfast_protocol::work::{EngineKind, MoverJobSpec, Operation};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::thread;

const FILES: u32 = 48;
const FILE_BYTES: u64 = 1 << 20;

/// A repository, and a manual Snapshot `first` whose Job is running.
struct Scenario {
    fixture: Fixture,
    engine: Box<dyn Engine>,
    root: PathBuf,
}

impl Scenario {
    async fn new(kind: EngineKind) -> Self {
        let (fixture, engine): (_, Box<dyn Engine>) = match kind {
            EngineKind::Kopia => (Fixture::with_kopia(), Box::new(Kopia::default())),
            EngineKind::Restic => (Fixture::new(10), Box::new(Restic)),
        };
        let name = format!("uploads-{}-{:?}", std::process::id(), thread::current().id());
        let root = std::env::temp_dir().join(name);
        for directory in ["repository", "source"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }

        let location = root.join("repository").as_path().into();
        let created = engine.initialize(&location, &Password::new("x")).unwrap();
        fixture.server.edit(&repository_path(), |repository| {
            repository["status"]["uniqueId"] = json!(created.unique_id());
        });

        fixture.run("first");
        fixture.runs("first").await;
        fixture.server.edit(&format!("{JOBS}/first"), |job| {
            job["status"] = json!({ "active": 1, "ready": 1 });
        });
        Self {
            fixture,
            engine,
            root,
        }
    }

    fn write_files(&self, numbers: Range<u32>) {
        for number in numbers {
            let mut random = File::open("/dev/urandom").unwrap().take(FILE_BYTES);
            let mut file = File::create(self.root.join(format!("source/{number}"))).unwrap();
            io::copy(&mut random, &mut file).unwrap();
        }
    }

    /// Runs the movers of all unfinished Jobs at the same time, and returns each Job's path and outcome.
    fn run_movers(&self) -> Vec<(String, Outcome)> {
        let mut jobs = self.fixture.server.under(JOBS);
        jobs.retain(|(_, job)| job["status"]["conditions"].is_null());

        let (engine, root) = (&*self.engine, &self.root);
        thread::scope(|scope| {
            let movers: Vec<_> = jobs
                .into_iter()
                .map(|(path, job)| scope.spawn(move || (path, run_mover(engine, root, &job))))
                .collect();
            movers.into_iter().map(|mover| mover.join().unwrap()).collect()
        })
    }

    fn finish_jobs(&self) {
        for (path, outcome) in self.run_movers() {
            self.fixture.end(&path, &outcome.encode(), true);
        }
    }

    /// Runs all backups to their end, and returns the size of the repository. No pack is old enough to be deleted, so that
    /// is what the backups have uploaded.
    async fn finish(self) -> f64 {
        let fixture = &self.fixture;
        settle(fixture, async || {
            for snapshot in fixture.children() {
                fixture.runs(snapshot["metadata"]["name"].as_str().unwrap()).await;
            }
            self.finish_jobs();
        })
        .await;

        for snapshot in fixture.children() {
            assert_eq!(snapshot["status"]["phase"], "Succeeded", "{snapshot}");
        }
        size_of_tree(&self.root.join("repository")) as f64
    }
}

impl Drop for Scenario {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root);
    }
}

fn run_mover(engine: &dyn Engine, root: &Path, job: &Value) -> Outcome {
    let mut spec = MoverJobSpec::parse(&job_spec(job).to_string()).unwrap();
    if let Operation::Backup { items } = &mut spec.operation {
        items[0].read_from = root.join("source").display().to_string();
    }

    let location = root.join("repository").as_path().into();
    let mut repository = engine.open(&location, &Password::new("x")).unwrap();
    let outcome = holdfast_mover::run_with_repository(&mut *repository, &json!(spec).to_string());
    assert!(outcome.error.is_none(), "{outcome:?}");
    outcome
}

fn size_of_tree(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| size_of_tree(&entry.unwrap().path())).sum(),
        Err(_) => path.metadata().unwrap().len(),
    }
}

async fn undisturbed(engine: EngineKind) -> f64 {
    let scenario = Scenario::new(engine).await;
    scenario.write_files(0..FILES);
    scenario.finish().await
}

async fn measure_overlap(engine: EngineKind) {
    let baseline = undisturbed(engine).await;
    let scenario = Scenario::new(engine).await;
    scenario.write_files(0..FILES);

    let fixture = &scenario.fixture;
    fixture.due_schedule(json!({ "policyRef": { "name": "p" }, "schedule": { "cron": *EVERY_TEN_MINUTES } }));
    fixture.schedule_now().await;
    assert_eq!(fixture.children().len(), 2);

    let ratio = scenario.finish().await / baseline;
    println!("{ratio:.2}x: {engine:?}, with a scheduled run during the first backup");
    assert!(ratio <= 1.05);
}

#[tokio::test]
#[ignore = "slow"]
async fn scheduled_run_during_the_first_restic_backup() {
    measure_overlap(EngineKind::Restic).await;
}

#[tokio::test]
#[ignore = "slow, needs kopia"]
async fn scheduled_run_during_the_first_kopia_backup() {
    measure_overlap(EngineKind::Kopia).await;
}

/// A Restic backup that has run for two hours, and has uploaded and indexed two thirds of its data before an outage.
async fn interrupted() -> Scenario {
    let mut scenario = Scenario::new(EngineKind::Restic).await;
    advance_clock(&mut scenario.fixture, 120);
    scenario.fixture.runs("first").await;

    // rustic saves its index every five minutes. A smaller backup without its snapshot file leaves the same state at once.
    scenario.write_files(0..FILES * 2 / 3);
    let (job, _) = scenario.run_movers().remove(0);
    for snapshot in fs::read_dir(scenario.root.join("repository/snapshots")).unwrap() {
        fs::remove_file(snapshot.unwrap().path()).unwrap();
    }
    scenario.write_files(FILES * 2 / 3..FILES);

    let error = json!({ "class": "BackendUnreachable", "message": "no route to nas." });
    let outcome = json!({ "version": 1, "error": error, "result": "none" });
    scenario.fixture.end(&job, &outcome.to_string(), false);
    scenario.fixture.runs("first").await;

    advance_clock(&mut scenario.fixture, 180);
    scenario
}

#[tokio::test]
#[ignore = "slow"]
async fn maintenance_between_two_restic_attempts() {
    let baseline = undisturbed(EngineKind::Restic).await;
    let without = interrupted().await.finish().await / baseline;

    let scenario = interrupted().await;
    let fixture = &scenario.fixture;
    let yesterday = Timestamp::now() - SignedDuration::from_hours(24);
    fixture.server.put(
        "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup/maintenances/nas",
        json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Maintenance",
            "metadata": {
                "name": "nas", "namespace": "backup", "uid": "u-nas", "generation": 1, "creationTimestamp": yesterday,
            },
            "spec": { "repository": { "name": "nas" } },
        }),
    );
    let key = ObjectKey::new("backup", "nas");
    settle(fixture, async || {
        maintenance::reconcile(&fixture.ctx, &key).await.unwrap();
        scenario.finish_jobs();
    })
    .await;

    let with = scenario.finish().await / baseline;
    println!("{with:.2}x with maintenance due before the retry, and {without:.2}x without");
    assert!(with < without + 0.01);
}
