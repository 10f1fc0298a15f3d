//! Tests the `allow-mass-deletion` annotation that approves held deletions: parsing, clamping and recording.

use crate::deletion::support::*;
use holdfast_core::deletion::ack::{parse, render};
use holdfast_core::deletion::*;

#[test]
fn acknowledgement_covers_deletions_up_to_its_second() {
    let mut pending = members(11, 100);
    pending[10].deleted_at = t(101);
    let mut queue = queue_with_threshold(1, pending);
    acknowledge(&mut queue.repositories[0], 100);
    let plan = decide(&queue);
    assert_eq!(submitted(&plan).len(), 10);
    assert!(decision_for(&plan, "m0010").verdict.is_held());
    assert_eq!(
        decision_for(&plan, "m0000").verdict,
        DeletionVerdict::Delete(DeleteReason::Acknowledged)
    );
}

#[test]
fn acknowledged_deletions_do_not_count() {
    let mut queue = queue(vec![member("a", 100), member("b", 200), member("c", 300)]);
    acknowledge(&mut queue.repositories[0], 200);
    assert_eq!(decide(&queue).repositories[0].count, 1);
}

#[test]
fn near_future_value_is_clamped_once() {
    let mut queue = queue(members(10, 100));
    queue.repositories[0].acknowledgement = Some(t(1_250).to_string());
    let plan = decide(&queue);
    let AcknowledgementChange::Record(record) = &plan.repositories[0].acknowledgement else {
        panic!("recorded first: {plan:?}")
    };
    assert_eq!(record.effective, now(), "min(value, max(now, newest pending))");
    assert!(
        plan.submit.is_none(),
        "the acknowledgement must be recorded first"
    );
    assert_eq!(held(&plan), 10);

    queue.repositories[0].recorded_acknowledgement = Some(record.clone());
    let later = wave(&queue, &Settings::default(), t(5_000));
    assert_eq!(submitted(&later).len(), 10);
    assert_eq!(
        later.repositories[0].acknowledgement,
        AcknowledgementChange::Keep,
        "later reconciles use the record"
    );
    queue.snapshots = members(10, 4_000);
    assert_eq!(
        held(&wave(&queue, &Settings::default(), t(5_000))),
        10,
        "it does not cover next month's wave"
    );
}

#[test]
fn clamp_allows_for_api_server_clock_skew() {
    let mut queue = queue(members(10, 1_030));
    queue.repositories[0].acknowledgement = Some(t(1_330).to_string());
    let plan = decide(&queue);
    let AcknowledgementChange::Record(record) = &plan.repositories[0].acknowledgement else {
        panic!()
    };
    assert_eq!(record.effective, t(1_030));
    queue.repositories[0].acknowledgement = Some(t(1_030).to_string());
    let plan = decide(&queue);
    let AcknowledgementChange::Record(record) = &plan.repositories[0].acknowledgement else {
        panic!()
    };
    assert_eq!(record.effective, t(1_030));
}

#[test]
fn malformed_value_is_ignored_and_reported() {
    let mut queue = queue(members(10, 100));
    queue.repositories[0].acknowledgement = Some("yes".into());
    let plan = decide(&queue);
    assert_eq!(
        plan.repositories[0].invalid_acknowledgement.as_deref(),
        Some("yes")
    );
    assert_eq!(plan.repositories[0].acknowledgement, AcknowledgementChange::Keep);
    assert_eq!(held(&plan), 10, "still armed");
    queue.repositories[0].acknowledgement = None;
    assert_eq!(decide(&queue).repositories[0].invalid_acknowledgement, None);
}

#[test]
fn edited_acknowledgement_must_be_recorded_again() {
    let mut queue = queue(members(10, 100));
    acknowledge(&mut queue.repositories[0], 100);
    assert_eq!(submitted(&decide(&queue)).len(), 10);
    queue.repositories[0].acknowledgement = Some(t(50).to_string());
    let plan = decide(&queue);
    assert_eq!(held(&plan), 10);
    assert!(matches!(
        plan.repositories[0].acknowledgement,
        AcknowledgementChange::Record(_)
    ));
    queue.repositories[0].acknowledgement = Some("oops".into());
    let plan = decide(&queue);
    assert_eq!((held(&plan), plan.submit), (10, None));
    assert_eq!(
        plan.repositories[0].acknowledgement,
        AcknowledgementChange::Forget
    );
}

#[test]
fn record_never_covers_more_than_annotation() {
    let mut queue = queue(members(10, 100));
    acknowledge(&mut queue.repositories[0], 50);
    queue.repositories[0]
        .recorded_acknowledgement
        .as_mut()
        .unwrap()
        .effective = t(900);
    assert_eq!(held(&decide(&queue)), 10);
}

#[test]
fn only_strict_rfc_3339_is_accepted() {
    let moment = t(0);
    assert_eq!(moment.to_string(), "2027-01-15T08:00:00Z");
    for text in [
        "2027-01-15T08:00:00Z",
        "2027-01-15t08:00:00z",
        "2027-01-15T08:00:00+00:00",
        "2027-01-15T08:00:00-00:00",
        "2027-01-15T10:00:00+02:00",
        "2027-01-15T02:30:00-05:30",
        "2027-01-15T08:00:00.000Z",
        "2027-01-15T08:00:00.000000000Z",
    ] {
        assert_eq!(parse(text), Some(moment), "{text}");
    }
    for text in [
        "",
        "true",
        "1800000000",
        "2027-01-15",
        "2027-01-15T08:00Z",
        "2027-01-15T08:00:00",
        "2027-01-15 08:00:00Z",
        " 2027-01-15T08:00:00Z",
        "2027-01-15T08:00:00Z ",
        "2027-01-15T08:00:00+02",
        "2027-01-15T08:00:00+0200",
        "2027-01-15T08:00:00.Z",
        "2027-01-15T08:00:00.0000000000Z",
        "2027-01-15T08:00:00,5Z",
        "2027-01-15T08:00:00+02:00[Europe/Berlin]",
        "20270115T080000Z",
        "+002027-01-15T08:00:00Z",
        "2027-02-30T08:00:00Z",
        "2027-01-15T25:00:00Z",
        "2027-01-15T08:00:00+99:00",
        "２027-01-15T08:00:00Z",
    ] {
        assert_eq!(parse(text), None, "{text}");
    }
}

#[test]
fn rendered_timestamp_round_trips() {
    assert_eq!(render(t(0)), "2027-01-15T08:00:00Z");
    assert_eq!(parse(&render(t(7))), Some(t(7)));
}

#[test]
fn acknowledgement_does_not_cover_other_repository_object() {
    let mut elsewhere = member("a", 100);
    elsewhere.recorded_repository = Some(other());
    let mut queue = queue_with_threshold(2, vec![elsewhere, member("b", 200)]);
    queue.repositories.push(repository(other()));
    acknowledge(&mut queue.repositories[0], 150);
    let plan = decide(&queue);
    assert_eq!(
        decision_for(&plan, "a").verdict.wait(),
        Some(Wait::RepositoryMismatch)
    );
    assert!(
        decision_for(&plan, "b").verdict.is_held(),
        "{:?}",
        decision_for(&plan, "b")
    );
    assert!(plan.repositories.iter().all(|repository| repository.count == 2));
}

#[test]
fn far_future_value_is_clamped_unless_rejected_before() {
    let mut queue = queue(members(10, 100));
    for value in [
        "9999-12-31T23:59:59Z".to_owned(),
        t(1_301).to_string(),
        t(1_001_000).to_string(),
    ] {
        queue.repositories[0].acknowledgement = Some(value);
        let plan = decide(&queue);
        let change = &plan.repositories[0].acknowledgement;
        assert!(matches!(change, AcknowledgementChange::Record(record) if record.effective == now()));
        assert_eq!(held(&plan), 10);
    }
    // A rejected value stays rejected after its time has passed.
    queue.repositories[0].rejected_acknowledgement = queue.repositories[0].acknowledgement.clone();
    queue.snapshots = members(10, 1_000_900);
    let later = wave(&queue, &Settings::default(), t(1_001_500));
    assert!(later.repositories[0].invalid_acknowledgement.is_some());
    assert_eq!(later.repositories[0].acknowledgement, AcknowledgementChange::Keep);
    assert_eq!((held(&later), later.submit), (10, None));
    // A new value is evaluated independently.
    queue.repositories[0].acknowledgement = Some(t(1_000_900).to_string());
    let updated = wave(&queue, &Settings::default(), t(1_001_500));
    assert!(matches!(
        updated.repositories[0].acknowledgement,
        AcknowledgementChange::Record(_)
    ));
}

#[test]
fn recorded_far_future_value_stays_effective() {
    let mut queue = queue(members(10, 100));
    queue.repositories[0].acknowledgement = Some(t(50_000).to_string());
    queue.repositories[0].recorded_acknowledgement = Some(RecordedAcknowledgement {
        value: t(50_000).to_string(),
        effective: t(100),
        seen_at: t(900),
    });
    assert_eq!(submitted(&decide(&queue)).len(), 10);
}
