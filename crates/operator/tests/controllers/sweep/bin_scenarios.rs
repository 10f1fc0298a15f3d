//! Scenarios with a recycle bin whose recovery window is 20 seconds.

use super::cluster::ScenarioStep;
use super::scenarios::{Scenario, acknowledge, has_condition, held, job, running, step, with_steps};
use super::setup::{Setup, Threshold, UNDELETE, at, delete, repository_path, snapshot_path};
use crate::fake_api::objects::Objects;
use serde_json::{Value, json};

/// A policy with `count` daily snapshots that a user deleted.
fn delete_daily_snapshots(setup: &mut Setup<'_>, count: i64, threshold: Threshold) {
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

fn delete_one_of_two_snapshots(setup: &mut Setup<'_>) {
    delete_daily_snapshots(setup, 1, Threshold(10));
    setup.kept();
}

fn undelete(object: &mut Value) {
    object["metadata"]["annotations"][UNDELETE] = json!("true");
}

fn bin_entry_path(objects: &Objects) -> Option<String> {
    let mut paths = objects.by_path.keys();
    paths.find(|path| path.contains("/deletedsnapshots/")).cloned()
}

fn undelete_when(when: fn(&Objects) -> bool) -> Vec<ScenarioStep> {
    vec![ScenarioStep {
        when: Box::new(when),
        then: Box::new(|objects| objects.edit(&bin_entry_path(objects).unwrap(), undelete)),
    }]
}

pub fn all() -> Vec<Scenario> {
    vec![
        with_steps(
            "bin: undeleted while entering",
            delete_one_of_two_snapshots,
            || undelete_when(|objects| bin_entry_path(objects).is_some()),
        ),
        Scenario {
            starts_after: 40,
            ..with_steps(
                "bin: undeleted before the Job starts",
                delete_one_of_two_snapshots,
                || undelete_when(|objects| job(objects).is_some()),
            )
        },
        with_steps("bin: undeleted too late", delete_one_of_two_snapshots, || {
            undelete_when(running)
        }),
        with_steps(
            "bin: held deletion undeleted",
            |s| delete_daily_snapshots(s, 1, Threshold(1)),
            || vec![step(held(1), snapshot_path("s0"), undelete)],
        ),
        with_steps(
            "bin: one snapshot expired, the last one approved",
            |s| delete_daily_snapshots(s, 2, Threshold(10)),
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
