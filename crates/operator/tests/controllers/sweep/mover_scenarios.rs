//! Scenarios for failures of delete Jobs and movers.

use super::cluster::ScenarioStep;
use super::model::MoverFault;
use super::scenarios::{
    Scenario, delete_snapshots, fails_with, job, running, scenario, skip, step, with_steps,
};
use super::setup::{Setup, Threshold, repository_path, snapshot_path};
use crate::fake_api::objects::Objects;
use holdfast_core::deletion::RepositoryKey;
use holdfast_core::purge::names::job_name;
use holdfast_protocol::result_codes::ResultCode;
use serde_json::json;

pub fn all() -> Vec<Scenario> {
    vec![
        scenario("one of three fails once", |s| {
            fail_one_deletion(s, ResultCode::Failed, 1)
        })
        .running_for_seconds(300),
        scenario("one of three survives deletion twice", |s| {
            fail_one_deletion(s, ResultCode::StillListed, 2)
        })
        .running_for_seconds(600),
        with_steps(
            "one of three never matches, and is skipped",
            |s| fail_one_deletion(s, ResultCode::Mismatch, EVERY_ATTEMPT),
            || {
                vec![step(
                    |o| {
                        let s1 = o.by_path.get(&snapshot_path("s1"));
                        s1.is_some_and(|s| {
                            s["status"]["deletion"]["attempts"]
                                .as_u64()
                                .is_some_and(|attempts| attempts >= 2)
                        })
                    },
                    snapshot_path("s1"),
                    skip,
                )]
            },
        )
        .running_for_seconds(600),
        scenario("the message is lost", |s| {
            fail_mover_runs(s, &[MoverFault::MessageLost])
        })
        .running_for_seconds(300),
        scenario("the message is lost twice: smaller batches", |s| {
            fail_mover_runs(s, &[MoverFault::MessageLost; 2])
        })
        .running_for_seconds(300),
        with_steps("a batch waits for a writer", with_writer, || {
            vec![ScenarioStep {
                when: Box::new(is_deletion_waiting),
                then: Box::new(|o| {
                    o.edit(&super::setup::writer_path("nightly"), |job| {
                        job["status"] = json!({ "conditions": [{ "type": "Complete", "status": "True" }] });
                    });
                }),
            }]
        }),
        with_steps(
            "a writer that has not started waits for a batch",
            with_waiting_writer,
            || {
                let path = || super::setup::writer_path("nightly");
                let suspended = |wanted: bool| {
                    let path = path();
                    move |o: &Objects| (o.by_path[&path]["spec"]["suspend"] == true) == wanted
                };
                vec![
                    step(suspended(true), path(), |job| {
                        job["status"] = json!({ "conditions": [{ "type": "Suspended", "status": "True" }] });
                    }),
                    step(suspended(false), path(), |job| {
                        job["status"] = json!({ "conditions": [{ "type": "Complete", "status": "True" }] });
                    }),
                ]
            },
        ),
        scenario("the mover is killed half-way", |s| {
            fail_mover_runs(s, &[MoverFault::KilledHalfWay])
        })
        .running_for_seconds(300),
        scenario("the repository cannot be reached, twice", |s| {
            fail_mover_runs(s, &[MoverFault::Unreachable, MoverFault::Unreachable]);
        })
        .running_for_seconds(400),
        scenario("a Job that does not start", |s| {
            fail_mover_runs(s, &[MoverFault::NeverStarts])
        })
        .running_for_seconds(900),
        with_steps("running Job is deleted", delete_three_snapshots, || {
            vec![ScenarioStep {
                when: Box::new(running),
                then: Box::new(remove_job),
            }]
        })
        .running_for_seconds(300),
        with_steps("finished Job is deleted", delete_three_snapshots, || {
            vec![ScenarioStep {
                when: Box::new(|o| job(o).is_some_and(|(_, j)| !j["status"]["conditions"].is_null())),
                then: Box::new(remove_job),
            }]
        })
        .running_for_seconds(300),
        with_steps("password Secret is created late", without_secret, || {
            vec![ScenarioStep {
                when: Box::new(fails_with("MissingCredentialsSecret")),
                then: Box::new(create_secret),
            }]
        })
        .running_for_seconds(300),
        with_steps("unmanaged Job has the same name", with_conflicting_job, || {
            vec![ScenarioStep {
                when: Box::new(fails_with("NameConflict")),
                then: Box::new(|o| _ = o.remove(&delete_job_path())),
            }]
        })
        .running_for_seconds(300),
    ]
}

const EVERY_ATTEMPT: u32 = u32::MAX;
const SECRET: &str = "/api/v1/namespaces/backup/secrets/key";

fn create_secret(objects: &mut Objects) {
    let secret = json!({
        "apiVersion": "v1", "metadata": { "name": "key", "namespace": "backup" },
        "data": { "KOPIA_PASSWORD": "eA==" },
    });
    objects.put(SECRET, secret);
}

fn is_deletion_waiting(objects: &Objects) -> bool {
    let key = "kopiur.home-operations.com/deletion-waiting-since";
    objects
        .by_path
        .iter()
        .any(|(path, lease)| path.contains("/leases/") && !lease["metadata"]["annotations"][key].is_null())
}

fn remove_job(objects: &mut Objects) {
    if let Some(path) = job(objects).map(|(path, _)| path.clone()) {
        objects.remove(&path);
    }
}

fn delete_three_snapshots(setup: &mut Setup<'_>) {
    delete_snapshots(setup, 3, Threshold(10));
}

/// The first `attempts` to delete `s1` end with `code`.
fn fail_one_deletion(setup: &mut Setup<'_>, code: ResultCode, attempts: u32) {
    delete_three_snapshots(setup);
    setup
        .model
        .codes
        .insert("id-s1".to_owned(), (code.to_char(), attempts));
}

fn with_writer(setup: &mut Setup<'_>) {
    delete_three_snapshots(setup);
    // Only Kopia's deletions wait for backups.
    setup
        .objects
        .edit(&repository_path("nas"), |r| r["spec"]["engine"] = json!("Kopia"));
    setup.writer("nightly", "id");
}

fn with_waiting_writer(setup: &mut Setup<'_>) {
    with_writer(setup);
    setup.objects.edit(&super::setup::writer_path("nightly"), |job| {
        job["status"] = json!({})
    });
}

fn fail_mover_runs(setup: &mut Setup<'_>, runs: &[MoverFault]) {
    delete_three_snapshots(setup);
    setup.model.mover_fault.extend(runs.iter().copied().enumerate());
}

fn without_secret(setup: &mut Setup<'_>) {
    delete_three_snapshots(setup);
    setup.objects.remove(SECRET);
}

fn delete_job_path() -> String {
    let uids = ["u-s0".to_owned(), "u-s1".to_owned(), "u-s2".to_owned()];
    let nas = RepositoryKey::Repository {
        namespace: "backup".to_owned(),
        name: "nas".to_owned(),
    };
    let name = job_name(&nas, &uids).unwrap();
    format!("/apis/batch/v1/namespaces/backup/jobs/{name}")
}

fn with_conflicting_job(setup: &mut Setup<'_>) {
    delete_three_snapshots(setup);
    let path = delete_job_path();
    let name = path.rsplit('/').next().unwrap();
    setup.objects.put(
        &path,
        json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": { "name": name, "namespace": "backup" }, "spec": {} }),
    );
}
