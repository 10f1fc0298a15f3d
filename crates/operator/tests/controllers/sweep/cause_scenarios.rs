//! Scenarios for the different causes of a deletion and the rules that retain data.

use super::scenarios::{
    Scenario, acknowledge, delete_snapshots, has_condition, held, job, scenario, skip, step, with_steps,
};
use super::setup::{
    ORIGIN, Setup, Threshold, delete, mark_pruned, owned, repository_path, schedule_path, snapshot_path,
};
use serde_json::json;

pub fn all() -> Vec<Scenario> {
    vec![
        scenario("schedule gone, Retain", |s| {
            delete_scheduled_snapshots(s, Threshold(10), "Retain")
        }),
        scenario("schedule gone, Delete, below the threshold", |s| {
            delete_scheduled_snapshots(s, Threshold(10), "Delete")
        }),
        scenario("schedule gone, Delete, held", |s| {
            delete_scheduled_snapshots(s, Threshold(3), "Delete")
        }),
        scenario("schedule re-created under the same name", |s| {
            delete_scheduled_snapshots(s, Threshold(10), "Retain");
            s.schedule("nightly");
            s.objects.edit(&schedule_path("nightly"), |o| {
                o["metadata"]["uid"] = json!("another")
            });
        }),
        scenario("schedule terminating", |s| {
            delete_scheduled_snapshots(s, Threshold(10), "Retain");
            s.schedule("nightly");
            s.objects.edit(&schedule_path("nightly"), |o| {
                o["metadata"]["deletionTimestamp"] = json!("2027-01-15T08:00:00Z");
                o["metadata"]["finalizers"] = json!(["foregroundDeletion"]);
            });
        }),
        scenario("schedule exists, manual deletion", |s| {
            delete_scheduled_snapshots(s, Threshold(10), "Retain");
            s.schedule("nightly");
        }),
        scenario("mixed deletion causes", delete_with_mixed_causes),
        scenario("namespace torn down, Orphan", |s| {
            delete_tenant_namespace(s, Threshold(1), "Orphan")
        }),
        scenario("namespace torn down, Delete", |s| {
            delete_tenant_namespace(s, Threshold(10), "Delete")
        }),
        scenario("namespace torn down, Delete, held", |s| {
            delete_tenant_namespace(s, Threshold(3), "Delete")
        }),
        scenario("namespace of the Jobs torn down", |s| {
            delete_snapshots(s, 2, Threshold(10));
            terminate_namespace(s, "backup");
        }),
        Scenario {
            cap: 1,
            ..scenario("two queues with a limit of one Job", |s| {
                s.repository("nas", "id", Threshold(10));
                s.repository("other", "id2", Threshold(10));
                s.deleted(2);
                s.snapshot("o0", |o| {
                    delete(o, 0);
                    o["status"]["resolved"]["repository"]["name"] = json!("other");
                });
            })
        },
        scenario("repository resolved through the policy", |s| {
            s.repository("nas", "id", Threshold(10));
            s.policy(50);
            s.deleted(1);
            for n in 0..2 {
                s.snapshot(&format!("u{n}"), |o| {
                    delete(o, n);
                    o["status"]["resolved"] = json!(null);
                });
            }
        }),
        scenario("shared snapshot, one object deleted", |s| {
            delete_objects_of_shared_snapshot(s, 1)
        }),
        scenario("shared snapshot, both objects deleted", |s| {
            delete_objects_of_shared_snapshot(s, 2)
        }),
        scenario("repository object gone", |s| {
            delete_snapshots(s, 2, Threshold(10));
            s.objects.remove(&repository_path("nas"));
        }),
        with_steps(
            "repository object gone while its Job runs",
            |s| {
                delete_snapshots(s, 2, Threshold(10));
            },
            || {
                vec![super::cluster::ScenarioStep {
                    when: Box::new(super::scenarios::running),
                    then: Box::new(|o| _ = o.remove(&repository_path("nas"))),
                }]
            },
        ),
        scenario("CRDs deleted", |s| {
            delete_snapshots(s, 2, Threshold(1));
            let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/snapshots.kopiur.home-operations.com";
            s.objects.edit(path, |o| {
                o["metadata"]["deletionTimestamp"] = json!("2027-01-15T08:00:00Z")
            });
        }),
        Scenario {
            starts_after: 60,
            ..with_steps(
                "skipped before the container starts",
                |s| delete_snapshots(s, 3, Threshold(10)),
                || {
                    vec![step(
                        |o| job(o).is_some_and(|(_, j)| j["status"]["active"].is_null()),
                        snapshot_path("s0"),
                        skip,
                    )]
                },
            )
        },
        with_steps(
            "skipped in flight",
            |s| delete_snapshots(s, 2, Threshold(10)),
            || vec![step(super::scenarios::running, snapshot_path("s0"), skip)],
        ),
        with_steps("suspended, then resumed", delete_in_suspended_repository, || {
            vec![step(
                has_condition(snapshot_path("s0"), "DeletionBlocked"),
                repository_path("nas"),
                |r| {
                    r["spec"]["suspend"] = json!(false);
                },
            )]
        }),
        with_steps(
            "everything at once, held, acknowledged",
            delete_with_every_cause,
            || {
                vec![step(
                    held(3),
                    repository_path("nas"),
                    acknowledge(super::setup::at(40)),
                )]
            },
        ),
    ]
}

fn delete_scheduled_snapshots(setup: &mut Setup<'_>, threshold: Threshold, on_schedule_delete: &str) {
    setup.repository("nas", "id", threshold);
    for n in 0..3 {
        setup.snapshot(&format!("s{n}"), |o| {
            delete(o, n);
            owned(o, "nightly");
            o["spec"]["onScheduleDelete"] = json!(on_schedule_delete);
        });
    }
}

fn delete_in_suspended_repository(setup: &mut Setup<'_>) {
    delete_snapshots(setup, 2, Threshold(10));
    setup
        .objects
        .edit(&repository_path("nas"), |r| r["spec"]["suspend"] = json!(true));
}

fn terminate_namespace(setup: &mut Setup<'_>, namespace: &str) {
    setup
        .objects
        .edit(&format!("/api/v1/namespaces/{namespace}"), |o| {
            o["metadata"]["deletionTimestamp"] = json!("2027-01-15T08:00:00Z");
        });
}

fn delete_tenant_namespace(setup: &mut Setup<'_>, threshold: Threshold, on_namespace_delete: &str) {
    setup.repository("nas", "id", threshold);
    setup.objects.edit(&repository_path("nas"), |r| {
        r["spec"]["onNamespaceDelete"] = json!(on_namespace_delete)
    });
    for n in 0..3 {
        setup.snapshot_in("team", &format!("t{n}"), |o| delete(o, n));
    }
    terminate_namespace(setup, "team");
}

fn delete_objects_of_shared_snapshot(setup: &mut Setup<'_>, count: i64) {
    setup.repository("nas", "id", Threshold(10));
    for n in 0..2 {
        setup.snapshot(&format!("s{n}"), |o| {
            o["status"]["snapshot"]["kopiaSnapshotID"] = json!("id-shared");
            if n < count {
                delete(o, n);
            }
        });
    }
}

fn delete_with_mixed_causes(setup: &mut Setup<'_>) {
    setup.repository("nas", "id", Threshold(2));
    setup.snapshot("cascade", |o| {
        delete(o, 0);
        owned(o, "nightly");
    });
    setup.snapshot("hand", |o| delete(o, 1));
    setup.snapshot("kept", |o| {
        delete(o, 2);
        o["spec"]["deletionPolicy"] = json!("Retain");
    });
    setup.snapshot("found", |o| {
        delete(o, 3);
        o["metadata"]["labels"][ORIGIN] = json!("discovered");
        o["status"]["origin"] = json!("discovered");
    });
    setup.snapshot("empty", |o| {
        delete(o, 4);
        o["status"]["snapshot"] = json!(null);
        o["status"]["phase"] = json!("Failed");
    });
    setup.snapshot("skipped", |o| {
        delete(o, 5);
        skip(o);
    });
}

fn delete_with_every_cause(setup: &mut Setup<'_>) {
    delete_with_mixed_causes(setup);
    setup.kept();
    setup.objects.edit(&repository_path("nas"), |r| {
        r["spec"]["deletionProtection"]["threshold"] = json!(3)
    });
    setup.deleted(3);
    setup.kept();
    for n in 0..2 {
        setup.snapshot(&format!("p{n}"), |o| mark_pruned(o, 20 + n));
    }
    setup.snapshot_in("team", "t0", |o| delete(o, 30));
    terminate_namespace(setup, "team");
}
