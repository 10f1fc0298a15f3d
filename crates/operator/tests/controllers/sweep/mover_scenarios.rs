//! Scenarios for failures of delete Jobs and movers.

use super::cluster::ScenarioStep;
use super::model::MoverFault;
use super::scenarios::{Scenario, fails_with, job, running, scenario, skip, step, with_steps};
use super::setup::{Setup, repository_path, snapshot_path};
use crate::fake_api::objects::Objects;
use holdfast_core::deletion::RepositoryKey;
use holdfast_core::purge::names::job_name;
use serde_json::json;

pub fn all() -> Vec<Scenario> {
    let long = |scenario: Scenario, seconds| Scenario { seconds, ..scenario };
    vec![
        long(scenario("one of three fails once", |s| code(s, 'F', 1)), 300),
        long(
            scenario("one of three survives deletion twice", |s| code(s, 'S', 2)),
            600,
        ),
        long(
            with_steps(
                "one of three never matches, and is skipped",
                |s| code(s, 'M', 99),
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
            ),
            600,
        ),
        long(
            scenario("the message is lost", |s| {
                mover_fault(s, &[MoverFault::MessageLost])
            }),
            300,
        ),
        long(
            scenario("the message is lost twice: smaller batches", |s| {
                mover_fault(s, &[MoverFault::MessageLost; 2])
            }),
            300,
        ),
        with_steps("a batch waits for a writer", with_writer, || {
            vec![ScenarioStep {
                when: Box::new(|o| {
                    o.by_path.iter().any(|(path, lease)| {
                        path.contains("/leases/")
                                && !lease["metadata"]["annotations"]
                                    ["kopiur.home-operations.com/deletion-waiting-since"]
                                    .is_null()
                    })
                }),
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
        long(
            scenario("the mover is killed half-way", |s| {
                mover_fault(s, &[MoverFault::KilledHalfWay])
            }),
            300,
        ),
        long(
            scenario("the repository cannot be reached, twice", |s| {
                mover_fault(s, &[MoverFault::Unreachable, MoverFault::Unreachable]);
            }),
            400,
        ),
        long(
            scenario("a Job that does not start", |s| {
                mover_fault(s, &[MoverFault::NeverStarts])
            }),
            900,
        ),
        long(
            with_steps(
                "running Job is deleted",
                |s| mover_fault(s, &[]),
                || {
                    vec![ScenarioStep {
                        when: Box::new(running),
                        then: Box::new(|o| {
                            let path = job(o).map(|(path, _)| path.clone());
                            path.and_then(|path| o.remove(&path));
                        }),
                    }]
                },
            ),
            300,
        ),
        long(
            with_steps(
                "finished Job is deleted",
                |s| mover_fault(s, &[]),
                || {
                    vec![ScenarioStep {
                        when: Box::new(|o| job(o).is_some_and(|(_, j)| !j["status"]["conditions"].is_null())),
                        then: Box::new(|o| {
                            let path = job(o).map(|(path, _)| path.clone());
                            path.and_then(|path| o.remove(&path));
                        }),
                    }]
                },
            ),
            300,
        ),
        long(
            with_steps("password Secret is created late", without_secret, || {
                vec![ScenarioStep {
                    when: Box::new(fails_with("MissingCredentialsSecret")),
                    then: Box::new(|o| {
                        o.put(
                            SECRET,
                            json!({ "apiVersion": "v1", "metadata": { "name": "key", "namespace": "backup" }, "data": { "KOPIA_PASSWORD": "eA==" } }),
                        );
                    }),
                }]
            }),
            300,
        ),
        long(
            with_steps("unmanaged Job has the same name", name_taken, || {
                vec![ScenarioStep {
                    when: Box::new(fails_with("NameConflict")),
                    then: Box::new(|o| _ = o.remove(&taken())),
                }]
            }),
            300,
        ),
    ]
}

const SECRET: &str = "/api/v1/namespaces/backup/secrets/key";

fn three(setup: &mut Setup<'_>) {
    setup.repository("nas", "id", 10);
    setup.deleted(3);
}

fn code(setup: &mut Setup<'_>, code: char, times: u32) {
    three(setup);
    setup.model.codes.insert("id-s1".to_owned(), (code, times));
}

fn with_writer(setup: &mut Setup<'_>) {
    three(setup);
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

fn mover_fault(setup: &mut Setup<'_>, runs: &[MoverFault]) {
    three(setup);
    setup.model.mover_fault.extend(runs.iter().copied().enumerate());
}

fn without_secret(setup: &mut Setup<'_>) {
    three(setup);
    setup.objects.remove(SECRET);
}

fn taken() -> String {
    let uids = ["u-s0".to_owned(), "u-s1".to_owned(), "u-s2".to_owned()];
    let nas = RepositoryKey::Repository {
        namespace: "backup".to_owned(),
        name: "nas".to_owned(),
    };
    let name = job_name(&nas, &uids).unwrap();
    format!("/apis/batch/v1/namespaces/backup/jobs/{name}")
}

fn name_taken(setup: &mut Setup<'_>) {
    three(setup);
    let path = taken();
    let name = path.rsplit('/').next().unwrap();
    setup.objects.put(
        &path,
        json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": { "name": name, "namespace": "backup" }, "spec": {} }),
    );
}
