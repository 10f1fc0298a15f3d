//! The scenario type, shared helpers and the breaker scenarios.

use super::cluster::ScenarioStep;
use super::setup::{
    ALLOW, KEPT_SNAPSHOT_IDS, OP, SKIP, Setup, Threshold, at, condition, delete, is_true, mark_pruned,
    repository_path, snapshot_path,
};
use super::{bin_scenarios, cause_scenarios, mover_scenarios};
use crate::fake_api::objects::Objects;
use crate::fake_api::path::ApiPath;
use serde_json::{Value, json};

/// An initial state and a sequence of user actions.
pub struct Scenario {
    pub name: &'static str,
    pub setup: fn(&mut Setup<'_>),
    pub steps: fn() -> Vec<ScenarioStep>,
    /// How long each operator process runs.
    pub seconds: u64,
    /// See [`super::cluster::Cluster::conflicts`].
    pub conflicts: usize,
    /// Container start delay in seconds.
    pub starts_after: u64,
    /// Cluster-wide limit on delete Jobs.
    pub cap: u32,
    /// The sampled sweep injects one in this many of its faults. Above 1 for scenarios that mostly repeat the
    /// requests of others.
    pub stride: usize,
}

impl Scenario {
    /// Lets each operator process run for longer, so that retries and timeouts occur.
    pub fn running_for_seconds(self, seconds: u64) -> Self {
        Self { seconds, ..self }
    }
}

/// Returns a scenario with user actions.
pub const fn with_steps(
    name: &'static str,
    setup: fn(&mut Setup<'_>),
    steps: fn() -> Vec<ScenarioStep>,
) -> Scenario {
    Scenario {
        name,
        setup,
        steps,
        seconds: 180,
        conflicts: 0,
        starts_after: 1,
        cap: 0,
        stride: 1,
    }
}

/// Returns a scenario without user actions.
pub const fn scenario(name: &'static str, setup: fn(&mut Setup<'_>)) -> Scenario {
    with_steps(name, setup, Vec::new)
}

/// Returns a step that edits the object at `path` once `when` is true.
pub fn step(
    when: impl Fn(&Objects) -> bool + Send + 'static,
    path: String,
    then: impl Fn(&mut Value) + Send + 'static,
) -> ScenarioStep {
    ScenarioStep {
        when: Box::new(when),
        then: Box::new(move |objects| objects.edit(&path, &then)),
    }
}

/// Matches once the object's condition is True.
pub fn has_condition(path: String, kind: &'static str) -> impl Fn(&Objects) -> bool + Send {
    move |objects| objects.by_path.get(&path).is_some_and(|o| is_true(o, kind))
}

/// Matches once the first `count` Snapshots and the repository report the hold.
pub fn held(count: usize) -> impl Fn(&Objects) -> bool + Send {
    move |objects| {
        let marked =
            (0..count).all(|n| has_condition(snapshot_path(&format!("s{n}")), "DeletionHeld")(objects));
        marked && has_condition(repository_path("nas"), "MassDeletionHeld")(objects)
    }
}

pub fn gone(name: &'static str) -> impl Fn(&Objects) -> bool + Send {
    move |objects| !objects.by_path.contains_key(&snapshot_path(name))
}

pub fn acknowledge(value: String) -> impl Fn(&mut Value) + Send {
    move |repository| repository["metadata"]["annotations"][ALLOW] = json!(value)
}

pub fn skip(snapshot: &mut Value) {
    snapshot["metadata"]["annotations"][SKIP] = json!("");
}

/// Returns the delete Job, if there is one.
pub fn job(objects: &Objects) -> Option<(&String, &Value)> {
    objects.by_path.iter().find(|(path, object)| {
        ApiPath::parse(path).is_some_and(|p| p.plural == "jobs")
            && object["metadata"]["labels"][OP] == "snapshot-delete-batch"
    })
}

/// Returns whether a mover pod is running.
pub fn running(objects: &Objects) -> bool {
    objects
        .by_path
        .iter()
        .any(|(path, o)| path.contains("/pods/") && o["status"]["phase"] == "Running")
}

pub fn all() -> Vec<Scenario> {
    let mut all = breaker();
    let variants = cause_scenarios::all().into_iter().chain(mover_scenarios::all());
    all.extend(variants.map(|scenario| Scenario {
        stride: 4,
        ..scenario
    }));
    all.extend(bin_scenarios::all());
    all
}

/// Creates the repository `nas` with `count` Snapshots that a user deleted.
pub fn delete_snapshots(setup: &mut Setup<'_>, count: i64, threshold: Threshold) {
    setup.repository("nas", "id", threshold);
    setup.deleted(count);
}

fn nas() -> String {
    repository_path("nas")
}

fn breaker() -> Vec<Scenario> {
    vec![
        scenario("one manual deletion", |s| delete_snapshots(s, 1, Threshold(10))),
        scenario("three deleted, below the threshold", |s| {
            delete_snapshots(s, 3, Threshold(10))
        }),
        scenario("held and never acknowledged", |s| {
            delete_snapshots(s, 3, Threshold(3))
        }),
        with_steps(
            "held, then acknowledged",
            |s| delete_snapshots(s, 3, Threshold(2)),
            || vec![step(held(3), nas(), acknowledge(at(2)))],
        ),
        with_steps(
            "acknowledged before it was seen",
            |s| delete_snapshots(s, 3, Threshold(2)),
            || vec![step(|_| true, nas(), acknowledge(at(2)))],
        ),
        with_steps(
            "held, then partly acknowledged",
            |s| delete_snapshots(s, 3, Threshold(2)),
            || vec![step(held(3), nas(), acknowledge(at(0)))],
        ),
        with_steps("future acknowledgement, then another wave", future, || {
            vec![
                step(held(2), nas(), acknowledge(at(200))),
                ScenarioStep {
                    when: Box::new(|o| gone("s0")(o) && gone("s1")(o) && job(o).is_none()),
                    then: Box::new(|o| {
                        for name in ["later0", "later1"] {
                            let time = json!(o.time());
                            o.edit(&snapshot_path(name), |s| {
                                s["metadata"]["deletionTimestamp"] = time.clone();
                            });
                        }
                    }),
                },
            ]
        }),
        with_steps(
            "invalid acknowledgement, then a valid one",
            |s| delete_snapshots(s, 2, Threshold(2)),
            || {
                vec![
                    step(held(2), nas(), acknowledge("yes please".into())),
                    step(
                        |o| {
                            !o.by_path[&nas()]["status"]["deletionProtection"]["invalidAcknowledgement"]
                                .is_null()
                        },
                        nas(),
                        acknowledge(at(30)),
                    ),
                ]
            },
        ),
        with_steps(
            "latched, then two of four rescued",
            |s| delete_snapshots(s, 4, Threshold(3)),
            || {
                vec![
                    step(held(4), snapshot_path("s0"), skip),
                    step(|_| true, snapshot_path("s1"), skip),
                ]
            },
        ),
        with_steps(
            "latched, then threshold 0",
            |s| delete_snapshots(s, 3, Threshold(3)),
            || {
                vec![step(held(3), nas(), |r| {
                    r["spec"]["deletionProtection"]["threshold"] = json!(0)
                })]
            },
        ),
        with_steps(
            "latched, then threshold raised",
            |s| delete_snapshots(s, 3, Threshold(3)),
            || {
                vec![step(held(3), nas(), |r| {
                    r["spec"]["deletionProtection"]["threshold"] = json!(50)
                })]
            },
        ),
        scenario("threshold 0", |s| delete_snapshots(s, 3, Threshold(0))),
        scenario("prunes only", |s| {
            s.repository("nas", "id", Threshold(2));
            s.kept();
            for n in 0..3 {
                s.snapshot(&format!("s{n}"), |o| mark_pruned(o, n));
            }
        }),
        scenario("prune without kept snapshots", |s| {
            s.repository("nas", "id", Threshold(2));
            s.snapshot("s0", |o| {
                mark_pruned(o, 0);
                let annotations = o["metadata"]["annotations"].as_object_mut().unwrap();
                annotations.remove(KEPT_SNAPSHOT_IDS);
            });
        }),
        with_steps(
            "prunes while a wave is held, then the wave acknowledged",
            held_and_pruned,
            || {
                vec![step(
                    |o| held(2)(o) && gone("p0")(o) && gone("p1")(o),
                    nas(),
                    acknowledge(at(5)),
                )]
            },
        ),
        scenario("policy prunes while a wave is held", |s| {
            delete_snapshots(s, 3, Threshold(3));
            s.policy(1);
            for n in 0..3 {
                s.snapshot(&format!("old{n}"), |o| {
                    o["status"]["timing"] = json!({ "startTime": at(-900 + n), "endTime": at(-800 + n) });
                });
            }
        }),
        with_steps(
            "two Repositories share a bucket, one is acknowledged",
            two_objects,
            || {
                vec![step(
                    |o| {
                        ["a0", "a1", "b0", "b1"]
                            .iter()
                            .all(|n| has_condition(snapshot_path(n), "DeletionHeld")(o))
                            && has_condition(nas(), "MassDeletionHeld")(o)
                            && has_condition(repository_path("nas2"), "MassDeletionHeld")(o)
                    },
                    nas(),
                    acknowledge(at(9)),
                )]
            },
        ),
        Scenario {
            conflicts: 7,
            ..with_steps(
                "repeated conflicts, held, then acknowledged",
                |s| delete_snapshots(s, 3, Threshold(2)),
                || vec![step(held(3), nas(), acknowledge(at(2)))],
            )
        },
        with_steps(
            "compaction while the Job runs",
            |s| delete_snapshots(s, 2, Threshold(10)),
            || {
                vec![ScenarioStep {
                    when: Box::new(running),
                    then: Box::new(|o| o.compacted = o.version + 1),
                }]
            },
        ),
        with_steps("wave starts while the Job runs", one_more, || {
            vec![ScenarioStep {
                when: Box::new(running),
                then: Box::new(|o| {
                    for (n, name) in ["late0", "late1", "late2"].iter().enumerate() {
                        let time = json!(at(20 + i64::try_from(n).unwrap()));
                        o.edit(&snapshot_path(name), |s| {
                            s["metadata"]["deletionTimestamp"] = time.clone()
                        });
                    }
                }),
            }]
        }),
    ]
}

fn future(setup: &mut Setup<'_>) {
    setup.repository("nas", "id", Threshold(2));
    setup.deleted(2);
    for name in ["later0", "later1"] {
        setup.snapshot(name, |_| {});
    }
}

fn held_and_pruned(setup: &mut Setup<'_>) {
    delete_snapshots(setup, 2, Threshold(2));
    setup.kept();
    for n in 0..2 {
        setup.snapshot(&format!("p{n}"), |o| mark_pruned(o, 3 + n));
    }
}

fn two_objects(setup: &mut Setup<'_>) {
    setup.repository("nas", "id", Threshold(9));
    setup.repository("nas2", "id", Threshold(4));
    for n in 0..2 {
        setup.snapshot(&format!("a{n}"), |o| delete(o, n));
        setup.snapshot(&format!("b{n}"), |o| {
            delete(o, n);
            o["status"]["resolved"]["repository"]["name"] = json!("nas2");
        });
    }
}

fn one_more(setup: &mut Setup<'_>) {
    setup.repository("nas", "id", Threshold(3));
    setup.deleted(1);
    for name in ["late0", "late1", "late2"] {
        setup.snapshot(name, |_| {});
    }
}

/// Matches once `DeletionJobsFailing` is True with this reason.
pub fn fails_with(reason: &'static str) -> impl Fn(&Objects) -> bool + Send {
    move |objects| {
        condition(&objects.by_path[&nas()], "DeletionJobsFailing")
            .is_some_and(|(s, r)| s == "True" && r == reason)
    }
}
