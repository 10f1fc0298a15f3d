//! Runs each random history twice, with the same backups. In the second run, objects are deleted and applied again, some
//! with shorter rules for less than a day. That must cost no backup, end no loss, and leave nothing behind for good.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_api::SnapshotPolicy;
use holdfast_cache::history;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};

use crate::testing::cleanup::wait;
use crate::testing::reapply::{App, KIB, MIB, OBJECTS, Object, POLICY, PVC, Scope};
use crate::testing::renames::stored;

/// The recycle bin pauses for a day after the clock has jumped.
const PAUSE_SECONDS: i64 = 26 * 3_600;

/// What happens in both runs, after one backup and before the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    None,
    /// A user pins the newest backup. In the second run, its Snapshot may be a discovered one.
    Pin,
    RecreatePvc,
    Accept,
}

/// How the rules that were shortened before a backup are corrected after it.
#[derive(Debug, Clone, Copy)]
enum Correction {
    Edit,
    Reapply(Object),
}

#[derive(Debug, Clone)]
struct Disturbance {
    /// Deleted one after the other, and applied together.
    objects: Vec<Object>,
    /// The operator is stopped during each deletion.
    is_unobserved: bool,
    /// The objects are applied seconds before the next backup, so that it precedes the adoption.
    is_late: bool,
    mistake: Option<Correction>,
}

/// Eight hours, which end with a scheduled backup.
#[derive(Debug, Clone)]
struct Period {
    event: Event,
    bytes: u64,
    disturbance: Option<Disturbance>,
}

#[derive(Debug, Clone)]
struct History {
    scope: Scope,
    rules: Value,
    periods: Vec<Period>,
}

fn disturbances() -> impl Strategy<Value = Disturbance> {
    let corrections = vec![
        None,
        None,
        None,
        Some(Correction::Edit),
        Some(Correction::Reapply(Object::Policy)),
        Some(Correction::Reapply(Object::Namespace)),
    ];
    let objects = prop::sample::subsequence(&OBJECTS[..], 1..=2);
    (
        objects,
        prop::bool::weighted(0.2),
        any::<bool>(),
        select(corrections),
    )
        .prop_map(|(objects, is_unobserved, is_late, mistake)| Disturbance {
            objects,
            is_unobserved,
            is_late,
            mistake,
        })
}

fn histories() -> impl Strategy<Value = History> {
    let events = prop_oneof![
        6 => Just(Event::None),
        2 => Just(Event::Pin),
        1 => Just(Event::RecreatePvc),
        1 => Just(Event::Accept),
    ];
    let sizes = select(vec![4 * MIB, 4 * MIB, MIB, MIB, KIB]);
    let periods = (events, sizes, prop::option::weighted(0.4, disturbances())).prop_map(
        |(event, bytes, disturbance)| Period {
            event,
            bytes,
            disturbance,
        },
    );
    let rules = select(vec![
        json!({ "keepLatest": 1 }),
        json!({ "keepLatest": 3 }),
        json!({ "keepLatest": 2, "keepDaily": 4 }),
    ]);

    let scopes = select(vec![Scope::Namespace, Scope::Cluster]);
    (scopes, rules, prop::collection::vec(periods, 5..13)).prop_map(|(scope, rules, periods)| History {
        scope,
        rules,
        periods,
    })
}

/// What is left after the recovery window. A backup is named by its file.
#[derive(Debug)]
struct Outcome {
    /// The backups that have a Snapshot.
    kept: BTreeSet<String>,
    /// The stored backups that neither expire, nor are in a group of unmanaged backups.
    permanent: BTreeSet<String>,
    /// The last backup before each open loss.
    losses: BTreeSet<String>,
}

impl Outcome {
    fn of(app: &App) -> Self {
        let mut permanent: BTreeSet<_> = stored(&app.env).into_iter().collect();
        for (file, entry) in app.entries() {
            if entry["status"]["hold"].is_null() {
                permanent.remove(&file);
            }
        }

        let snapshots = app.snapshots();
        for (file, found) in &snapshots {
            let is_prunable = found["spec"]["policyRef"].is_object()
                && found["spec"]["pin"] != true
                && found["spec"]["deletionPolicy"] != "Retain";
            if is_prunable || found["status"]["unmanaged"].is_string() {
                permanent.remove(file);
            }
        }

        let views: Vec<_> = snapshots
            .iter()
            .map(|(_, found)| Arc::new(serde_json::from_value(found.clone()).unwrap()))
            .collect();
        let pvc: PersistentVolumeClaim = serde_json::from_value(app.env.get(PVC)).unwrap();
        let policy: SnapshotPolicy = serde_json::from_value(app.env.get(POLICY)).unwrap();
        let history = history::of_pvc(Some(&pvc), &views, &[], [&policy], app.env.now());
        let losses = history.losses().iter();

        Self {
            losses: losses.map(|loss| app.file_of(&loss.backup.id)).collect(),
            kept: snapshots.into_iter().map(|(file, _)| file).collect(),
            permanent,
        }
    }
}

/// Deletes the objects and applies them again. Pins the backup `to_pin` in between if it has a Snapshot then, and
/// otherwise first.
async fn disturb(app: &mut App, disturbance: &Disturbance, to_pin: Option<&str>) {
    let pins_discovered = disturbance.objects[0] == Object::Policy;
    if let Some(file) = to_pin
        && !pins_discovered
    {
        app.set_pin(file, true);
        app.env.settle().await;
    }

    for &object in &disturbance.objects {
        if disturbance.is_unobserved {
            app.env.stop_operator().await;
        }
        app.delete(object);
        if disturbance.is_unobserved {
            app.env.start_operator().await;
        }
        wait(&app.env).await;

        if let Some(file) = to_pin
            && object == Object::Policy
        {
            app.set_pin(file, true);
            app.env.settle().await;
        }
    }

    let shorter = json!({ "keepLatest": 1 });
    if disturbance.mistake.is_some() {
        if app.env.get(POLICY).is_null() {
            app.commit_rules(shorter);
        } else {
            app.edit_rules(shorter).await;
        }
    }
    if disturbance.is_late {
        app.approach_backup(5).await;
    }
    app.apply();
    if !disturbance.is_late {
        wait(&app.env).await;
    }
}

/// Removes each acceptance that finds no loss, because an acceptance in only the second run would be another history.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(history: &mut History, is_disturbed: bool) -> Outcome {
    let mut app = App::new(history.scope, history.rules.clone()).await;

    for (index, period) in history.periods.iter_mut().enumerate() {
        std::eprintln!("[{:.0}] disturbed: {is_disturbed}, {period:?}", app.env.now());
        let newest = format!("v{index}");
        match period.event {
            Event::None | Event::Pin => {}
            Event::RecreatePvc => app.recreate_pvc().await,
            Event::Accept => {
                if !app.env.run("accept pvc/data").await.text.contains("Accepted") {
                    period.event = Event::None;
                }
            }
        }

        let to_pin = (period.event == Event::Pin).then_some(newest.as_str());
        let disturbance = period.disturbance.iter().find(|_| is_disturbed);
        match (disturbance, to_pin) {
            (Some(disturbance), _) => disturb(&mut app, disturbance, to_pin).await,
            (None, Some(file)) => app.set_pin(file, true),
            (None, None) => {}
        }

        app.scheduled_backup(&format!("v{}", index + 1), period.bytes)
            .await;

        match disturbance.and_then(|disturbance| disturbance.mistake) {
            None => {}
            Some(Correction::Edit) => app.edit_rules(history.rules.clone()).await,
            Some(Correction::Reapply(object)) => {
                app.commit_rules(history.rules.clone());
                app.reapply(object).await;
            }
        }
    }

    app.stop_schedule();
    app.env.advance("7d").await;
    app.pass_seconds(PAUSE_SECONDS).await;
    wait(&app.env).await;
    Outcome::of(&app)
}

fn check(history: &History) {
    let mut history = history.clone();
    let undisturbed = run(&mut history, false);
    let disturbed = run(&mut history, true);

    let both = format!("undisturbed: {undisturbed:?}\ndisturbed: {disturbed:?}");
    assert!(
        disturbed.kept.is_superset(&undisturbed.kept),
        "a backup is lost\n{both}"
    );
    assert!(
        disturbed.losses.is_superset(&undisturbed.losses),
        "a loss has ended\n{both}"
    );
    assert!(
        disturbed.permanent.is_subset(&undisturbed.permanent),
        "a backup never expires\n{both}"
    );
}

fn check_histories(cases: u32) {
    proptest!(super::config(cases), |(history in histories())| check(&history));
}

#[test]
fn deleting_and_applying_objects_again_loses_no_backup_and_ends_no_loss() {
    // Few random histories hide a loss or end with a mistake, so this one does both.
    let period = |bytes, objects: &[Object], mistake| Period {
        event: Event::None,
        bytes,
        disturbance: Some(Disturbance {
            objects: objects.to_vec(),
            is_unobserved: false,
            is_late: false,
            mistake,
        }),
    };
    let mut periods: Vec<_> = [KIB, MIB, MIB]
        .map(|bytes| period(bytes, &[Object::Repository], None))
        .into();
    periods.push(period(
        MIB,
        &[Object::Policy, Object::Namespace],
        Some(Correction::Edit),
    ));
    check(&History {
        scope: Scope::Namespace,
        rules: json!({ "keepLatest": 3 }),
        periods,
    });

    check_histories(2);
}

#[test]
fn pruned_backup_that_is_adopted_again_displaces_no_exempt_one() {
    let events = [
        (Event::None, MIB),
        (Event::None, KIB),
        (Event::RecreatePvc, 4 * MIB),
        (Event::None, KIB),
        (Event::Pin, 4 * MIB),
    ];
    let mut periods = events.map(|(event, bytes)| Period {
        event,
        bytes,
        disturbance: None,
    });
    periods[3].disturbance = Some(Disturbance {
        objects: vec![Object::Schedule, Object::Namespace],
        is_unobserved: false,
        is_late: false,
        mistake: None,
    });

    check(&History {
        scope: Scope::Namespace,
        rules: json!({ "keepLatest": 1 }),
        periods: periods.into(),
    });
}

#[test]
fn last_backup_before_a_drop_is_kept_although_a_larger_one_stayed_in_the_bin_for_longer() {
    let sizes = [MIB, MIB, MIB, MIB, MIB, KIB, 4 * MIB, MIB, MIB, MIB, KIB];
    let mut periods = sizes.map(|bytes| Period {
        event: Event::None,
        bytes,
        disturbance: None,
    });

    // Each adoption of the first backup starts its time in the recycle bin again.
    for (index, object) in [(0, Object::Policy), (4, Object::Namespace)] {
        periods[index].disturbance = Some(Disturbance {
            objects: vec![Object::Repository, Object::Namespace],
            is_unobserved: true,
            is_late: true,
            mistake: Some(Correction::Reapply(object)),
        });
    }

    check(&History {
        scope: Scope::Cluster,
        rules: json!({ "keepLatest": 1 }),
        periods: periods.into(),
    });
}

#[test]
#[ignore = "slow"]
fn deleting_and_applying_objects_again_loses_nothing_in_many_histories() {
    check_histories(60);
}
