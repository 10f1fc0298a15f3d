//! Tests of the detection of another operator through its Lease.

use super::*;
use serde_json::json;

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

fn now() -> Timestamp {
    at("2026-01-01T00:10:00Z")
}

fn lease(version: &str, holder: &str, renewed: &str) -> Lease {
    serde_json::from_value(json!({
        "metadata": { "name": "kopiur-leader", "namespace": "kopiur", "resourceVersion": version },
        "spec": { "holderIdentity": holder, "leaseDurationSeconds": 15, "renewTime": renewed },
    }))
    .unwrap()
}

#[test]
fn paused_until_leases_are_read() {
    let foreign = Foreign::unknown();
    assert!(
        foreign
            .alive()
            .is_some_and(|why| why.contains("has not completed"))
    );
    foreign.observe_leases(&[], now(), Instant::now());
    assert_eq!(foreign.alive(), None);
}

#[test]
fn job_check_repeats_per_term_and_after_each_appearance() {
    let foreign = Foreign::none();
    let check = foreign.job_check_needed(1).unwrap();
    assert!(foreign.job_check_needed(1).is_some(), "some are left");
    foreign.has_no_jobs(check);
    assert_eq!(foreign.job_check_needed(1), None);
    assert!(foreign.job_check_needed(2).is_some(), "a new term");
    // Another operator starts and stops.
    foreign.observe_leases(
        &[lease("1", "a", "2026-01-01T00:09:58.000000Z")],
        now(),
        Instant::now(),
    );
    foreign.observe_leases(&[], now(), Instant::now());
    assert_eq!(foreign.alive(), None);
    let again = foreign.job_check_needed(1).unwrap();
    foreign.has_no_jobs(check);
    assert!(
        foreign.job_check_needed(1).is_some(),
        "an earlier check does not count"
    );
    foreign.has_no_jobs(again);
    assert_eq!(foreign.job_check_needed(1), None);
}

#[test]
fn lease_is_active_only_while_renewed() {
    let foreign = Foreign::unknown();
    let start = Instant::now();
    let second = Duration::from_secs(1);
    foreign.observe_leases(&[lease("1", "a", "2026-01-01T00:09:58.000000Z")], now(), start);
    assert!(
        foreign
            .alive()
            .is_some_and(|why| why.contains("kopiur/kopiur-leader"))
    );
    foreign.observe_leases(
        &[lease("1", "a", "2026-01-01T00:09:58.000000Z")],
        now(),
        start + second * 39,
    );
    assert!(foreign.alive().is_some(), "it may be between two renewals");
    foreign.observe_leases(
        &[lease("2", "a", "2026-01-01T00:09:58.000000Z")],
        now(),
        start + second * 41,
    );
    assert!(foreign.alive().is_some(), "the resourceVersion changed");
    foreign.observe_leases(
        &[lease("2", "a", "2026-01-01T00:09:58.000000Z")],
        now(),
        start + second * 81,
    );
    assert_eq!(foreign.alive(), None);
}

#[test]
fn released_or_expired_lease_is_ignored() {
    for old in [
        lease("1", "", "2026-01-01T00:09:58.000000Z"),
        lease("1", "a", "2025-12-31T23:59:59.000000Z"),
    ] {
        let foreign = Foreign::unknown();
        foreign.observe_leases(&[old], now(), Instant::now());
        assert_eq!(foreign.alive(), None);
    }
}

#[test]
fn snapshot_is_notified_once_per_appearance() {
    let foreign = Foreign::none();
    let active = [lease("1", "a", "2026-01-01T00:09:58.000000Z")];
    foreign.observe_leases(&active, now(), Instant::now());
    assert!(foreign.should_notify("a") && !foreign.should_notify("a") && foreign.should_notify("b"));
    foreign.observe_leases(&[], now(), Instant::now());
    foreign.observe_leases(&active, now(), Instant::now());
    assert!(foreign.should_notify("a"));
}
