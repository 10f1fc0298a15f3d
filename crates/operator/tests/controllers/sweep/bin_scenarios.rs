//! Scenarios with a recycle bin whose recovery window is 20 seconds.

use super::cluster::ScenarioStep;
use super::scenarios::{Scenario, acknowledge, has_condition, held, job, running, step, with_steps};
use super::setup::{Setup, UNDELETE, at, delete, repository_path, snapshot_path};
use crate::fake_api::objects::Objects;
use serde_json::{Value, json};

/// A policy with `count` daily snapshots that a user deleted.
fn deleted(setup: &mut Setup<'_>, count: i64, threshold: u32) {
    setup.repository("nas", "id", threshold);
    setup.objects.edit(&repository_path("nas"), |r| {
        r["spec"]["deletionProtection"]["recoveryWindow"] = json!("20s");
    });
    setup.policy(10);
    for n in 0..count {
        setup.snapshot(&format!("s{n}"), |s| {
            let ended = at(-86_400 * (n + 1));
            s["status"]["timing"] = json!({ "startTime": ended, "endTime": ended });
            delete(s, n);
        });
    }
}

fn one_of_two(setup: &mut Setup<'_>) {
    deleted(setup, 1, 10);
    setup.kept();
}

fn undelete(object: &mut Value) {
    object["metadata"]["annotations"][UNDELETE] = json!("true");
}

fn entry(objects: &Objects) -> Option<String> {
    let mut paths = objects.by_path.keys();
    paths.find(|path| path.contains("/deletedsnapshots/")).cloned()
}

fn undelete_when(when: fn(&Objects) -> bool) -> Vec<ScenarioStep> {
    vec![ScenarioStep {
        when: Box::new(when),
        then: Box::new(|objects| objects.edit(&entry(objects).unwrap(), undelete)),
    }]
}

pub fn all() -> Vec<Scenario> {
    vec![
        with_steps("bin: undeleted while entering", one_of_two, || {
            undelete_when(|objects| entry(objects).is_some())
        }),
        Scenario {
            starts_after: 40,
            ..with_steps("bin: undeleted before the Job starts", one_of_two, || {
                undelete_when(|objects| job(objects).is_some())
            })
        },
        with_steps("bin: undeleted too late", one_of_two, || undelete_when(running)),
        with_steps(
            "bin: held deletion undeleted",
            |s| deleted(s, 1, 1),
            || vec![step(held(1), snapshot_path("s0"), undelete)],
        ),
        with_steps(
            "bin: one snapshot expired, the last one approved",
            |s| deleted(s, 2, 10),
            || {
                let held = has_condition(repository_path("nas"), "ExpiryHeld");
                // The approval comes when the older entry expires, and covers a hold of any earlier date.
                let expiring = move |objects: &Objects| {
                    let status = &objects.by_path[&repository_path("nas")]["status"];
                    held(objects) && status["deletionProtection"]["bin"]["pausedUntil"].is_null()
                };
                vec![step(expiring, repository_path("nas"), acknowledge(at(10_000)))]
            },
        ),
    ]
}
