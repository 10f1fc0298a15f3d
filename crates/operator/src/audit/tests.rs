use super::*;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn object(annotations: &[(&str, &str)]) -> ObjectMeta {
    let pairs = annotations.iter().map(|&(key, value)| (key.into(), value.into()));
    ObjectMeta {
        uid: Some("uid".to_owned()),
        name: Some("shop".to_owned()),
        annotations: Some(pairs.collect()),
        ..ObjectMeta::default()
    }
}

/// The user of a deletion that the watch shows at second 100, after these requests.
fn deleter(requests: &[(&str, i64)]) -> Option<String> {
    let audit = Audit::default();
    for (user, second) in requests {
        audit.propose("uid", Change::Delete, user, at(*second));
    }
    assert_eq!(audit.confirm(&object(&[]), false, at(99)), []);
    assert_eq!(audit.user("uid", Change::Delete), None, "only a candidate");

    audit.confirm(&object(&[]), true, at(100));
    audit.user("uid", Change::Delete)
}

#[test]
fn candidate_counts_once_the_watch_shows_its_change() {
    assert_eq!(deleter(&[("alice", 99)]).unwrap(), "alice");
    assert_eq!(deleter(&[("alice", 50), ("alice", 99)]).unwrap(), "alice");
    assert_eq!(deleter(&[("rejected", 0), ("alice", 99)]).unwrap(), "alice");
}

#[test]
fn user_is_unknown_without_one_recent_candidate() {
    assert_eq!(deleter(&[]), None);
    assert_eq!(deleter(&[("rejected", 0)]), None);
    assert_eq!(deleter(&[("bob", 90), ("alice", 99)]), None);
    assert_eq!(deleter(&[("alice", 80), ("bob", 90), ("alice", 99)]), None);
}

#[test]
fn approval_is_confirmed_only_by_its_own_value() {
    let audit = Audit::default();
    let approval = |value| Change::Annotate(names::ALLOW_MASS_DELETION, Some(value));
    audit.propose("uid", approval("1"), "alice", at(0));
    audit.propose("uid", approval("2"), "rejected", at(0));

    let shown = object(&[(names::ALLOW_MASS_DELETION, "1")]);
    let confirmed = [(approval("1"), Some("alice".to_owned()))];
    assert_eq!(audit.confirm(&shown, false, at(1)), confirmed);
    assert_eq!(audit.confirm(&shown, false, at(2)), [], "reported once");
    assert_eq!(audit.user("uid", approval("2")), None);
}

#[test]
fn missed_request_does_not_confirm_an_earlier_candidate() {
    let audit = Audit::default();
    audit.propose("uid", Change::Delete, "rejected", at(0));
    audit.was_slow(at(1));
    assert_eq!(audit.confirm(&object(&[]), true, at(2)), []);
}

#[test]
fn unknown_user_has_a_cause() {
    let audit = Audit::default();
    assert_eq!(
        audit.why_unknown(DeletedKind::Snapshot, "uid", at(5)),
        WhyUnknown::AuditGap
    );
    audit.resume(at(10));
    assert_eq!(
        audit.why_unknown(DeletedKind::Snapshot, "uid", at(5)),
        WhyUnknown::AuditGap
    );
    assert_eq!(
        audit.why_unknown(DeletedKind::Snapshot, "uid", at(11)),
        WhyUnknown::RequestNotSeen
    );
    audit.was_slow(at(12));
    assert_eq!(
        audit.why_unknown(DeletedKind::Snapshot, "uid", at(13)),
        WhyUnknown::AuditGap
    );

    audit.propose("uid", Change::Delete, "alice", at(20));
    audit.propose("uid", Change::Delete, "bob", at(20));
    audit.confirm(&object(&[]), true, at(20));
    assert_eq!(
        audit.why_unknown(DeletedKind::Snapshot, "uid", at(20)),
        WhyUnknown::SeveralUsers
    );
}

#[test]
fn deleter_of_an_owner_is_not_blamed_for_its_successor() {
    let audit = Audit::default();
    let user = || audit.owner(DeletedKind::Namespace, "shop").unwrap().0;
    let mut namespace = object(&[]);
    audit.propose("uid", Change::Delete, "alice", at(0));
    audit.confirm(&namespace, true, at(0));
    audit.owner_deleted(DeletedKind::Namespace, &namespace, at(0));
    assert_eq!(user().unwrap(), "alice");

    namespace.uid = Some("successor".to_owned());
    audit.owner_deleted(DeletedKind::Namespace, &namespace, at(1));
    assert_eq!(user(), None);
}

#[test]
fn flood_of_requests_is_bounded_and_leaves_the_newest_records() {
    let audit = Audit::default();
    let long = "x".repeat(10_000);
    for index in 0..5 * CAPACITY {
        let user = if index % 100 == 0 { &long } else { "mallory" };
        audit.propose(&index.to_string(), Change::Delete, user, at(0));
        if index == 4 * CAPACITY {
            audit.propose("uid", Change::Delete, "alice", at(0));
        }
    }

    audit.confirm(&object(&[]), true, at(1));
    assert_eq!(audit.user("uid", Change::Delete).unwrap(), "alice");
    let records = audit.records.lock();
    assert!(records.young.len() + records.old.len() <= 2 * CAPACITY);
    let mut users = records.old.values().filter_map(|record| record.user.as_ref());
    assert!(users.all(|user| user.len() <= MAX_USER_CHARS));
}
