//! Scenarios for the different causes of a deletion and the rules that retain data.

use super::scenarios::{Scenario, acknowledge, has_condition, held, job, scenario, skip, step, with_steps};
use super::setup::{
    ORIGIN, Setup, delete, mark_pruned, owned, repository_path, schedule_path, snapshot_path,
};
use serde_json::json;

pub fn all() -> Vec<Scenario> {
    vec![
        scenario("schedule gone, Retain", |s| cascade(s, 10, "Retain")),
        scenario("schedule gone, Delete, below the threshold", |s| {
            cascade(s, 10, "Delete")
        }),
        scenario("schedule gone, Delete, held", |s| cascade(s, 3, "Delete")),
        scenario("schedule re-created under the same name", |s| {
            cascade(s, 10, "Retain");
            s.schedule("nightly");
            s.objects.edit(&schedule_path("nightly"), |o| {
                o["metadata"]["uid"] = json!("another")
            });
        }),
        scenario("schedule terminating", |s| {
            cascade(s, 10, "Retain");
            s.schedule("nightly");
            s.objects.edit(&schedule_path("nightly"), |o| {
                o["metadata"]["deletionTimestamp"] = json!("2027-01-15T08:00:00Z");
                o["metadata"]["finalizers"] = json!(["foregroundDeletion"]);
            });
        }),
        scenario("schedule exists, manual deletion", |s| {
            cascade(s, 10, "Retain");
            s.schedule("nightly");
        }),
        scenario("mixed deletion causes", mixed),
        scenario("namespace torn down, Orphan", |s| teardown(s, None)),
        scenario("namespace torn down, Delete", |s| teardown(s, Some(10))),
        scenario("namespace torn down, Delete, held", |s| teardown(s, Some(3))),
        scenario("namespace of the Jobs torn down", |s| {
            s.repository("nas", "id", 10);
            s.deleted(2);
            terminate(s, "backup");
        }),
        Scenario {
            cap: 1,
            ..scenario("two queues with a limit of one Job", |s| {
                s.repository("nas", "id", 10);
                s.repository("other", "id2", 10);
                s.deleted(2);
                s.snapshot("o0", |o| {
                    delete(o, 0);
                    o["status"]["resolved"]["repository"]["name"] = json!("other");
                });
            })
        },
        scenario("repository resolved through the policy", |s| {
            s.repository("nas", "id", 10);
            s.policy(50);
            s.deleted(1);
            for n in 0..2 {
                s.snapshot(&format!("u{n}"), |o| {
                    delete(o, n);
                    o["status"]["resolved"] = json!(null);
                });
            }
        }),
        scenario("shared snapshot, one object deleted", |s| shared(s, false)),
        scenario("shared snapshot, both objects deleted", |s| shared(s, true)),
        scenario("repository object gone", |s| {
            s.repository("nas", "id", 10);
            s.deleted(2);
            s.objects.remove(&repository_path("nas"));
        }),
        with_steps(
            "repository object gone while its Job runs",
            |s| {
                s.repository("nas", "id", 10);
                s.deleted(2);
            },
            || {
                vec![super::cluster::ScenarioStep {
                    when: Box::new(super::scenarios::running),
                    then: Box::new(|o| _ = o.remove(&repository_path("nas"))),
                }]
            },
        ),
        scenario("CRDs deleted", |s| {
            s.repository("nas", "id", 1);
            s.deleted(2);
            let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/snapshots.kopiur.home-operations.com";
            s.objects.edit(path, |o| {
                o["metadata"]["deletionTimestamp"] = json!("2027-01-15T08:00:00Z")
            });
        }),
        Scenario {
            starts_after: 60,
            ..with_steps(
                "skipped before the container starts",
                |s| plain(s, 3),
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
            |s| plain(s, 2),
            || vec![step(super::scenarios::running, snapshot_path("s0"), skip)],
        ),
        with_steps("suspended, then resumed", suspended, || {
            vec![step(
                has_condition(snapshot_path("s0"), "DeletionBlocked"),
                repository_path("nas"),
                |r| {
                    r["spec"]["suspend"] = json!(false);
                },
            )]
        }),
        with_steps("everything at once, held, acknowledged", everything, || {
            vec![step(
                held(3),
                repository_path("nas"),
                acknowledge(super::setup::at(40)),
            )]
        }),
    ]
}

fn plain(setup: &mut Setup<'_>, count: i64) {
    setup.repository("nas", "id", 10);
    setup.deleted(count);
}

fn cascade(setup: &mut Setup<'_>, threshold: u32, policy: &str) {
    setup.repository("nas", "id", threshold);
    for n in 0..3 {
        setup.snapshot(&format!("s{n}"), |o| {
            delete(o, n);
            owned(o, "nightly");
            o["spec"]["onScheduleDelete"] = json!(policy);
        });
    }
}

fn suspended(setup: &mut Setup<'_>) {
    plain(setup, 2);
    setup
        .objects
        .edit(&repository_path("nas"), |r| r["spec"]["suspend"] = json!(true));
}

fn terminate(setup: &mut Setup<'_>, namespace: &str) {
    setup
        .objects
        .edit(&format!("/api/v1/namespaces/{namespace}"), |o| {
            o["metadata"]["deletionTimestamp"] = json!("2027-01-15T08:00:00Z");
        });
}

fn teardown(setup: &mut Setup<'_>, deletes_at: Option<u32>) {
    setup.repository("nas", "id", deletes_at.unwrap_or(1));
    if deletes_at.is_some() {
        setup.objects.edit(&repository_path("nas"), |r| {
            r["spec"]["onNamespaceDelete"] = json!("Delete")
        });
    }
    for n in 0..3 {
        setup.snapshot_in("team", &format!("t{n}"), |o| delete(o, n));
    }
    terminate(setup, "team");
}

fn shared(setup: &mut Setup<'_>, both: bool) {
    setup.repository("nas", "id", 10);
    for n in 0..2 {
        setup.snapshot(&format!("s{n}"), |o| {
            o["status"]["snapshot"]["kopiaSnapshotID"] = json!("id-shared");
            if n == 0 || both {
                delete(o, n);
            }
        });
    }
}

fn mixed(setup: &mut Setup<'_>) {
    setup.repository("nas", "id", 2);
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

fn everything(setup: &mut Setup<'_>) {
    mixed(setup);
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
    terminate(setup, "team");
}
