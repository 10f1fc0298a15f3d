use super::*;
use crate::review::{Reviewer, Unavailable};
use futures::future::BoxFuture;
use holdfast_protocol::chunks::digest;

struct RejectAll;

impl Reviewer for RejectAll {
    fn review<'a>(&'a self, _token: &'a str) -> BoxFuture<'a, Result<Authentication, Unavailable>> {
        Box::pin(async { Ok(Authentication::Refused) })
    }
}

fn results() -> Results {
    Results::new(
        Reviews::new(Arc::new(RejectAll)),
        Leadership::always(),
        Vec::new(),
    )
}

fn rejected(outcome: Result<impl std::fmt::Debug, Rejection>) -> StatusCode {
    outcome.expect_err("refused").0
}

#[test]
fn only_the_service_accounts_of_movers_are_accepted() {
    let allowed = ["backup".to_owned()];
    for mover in [
        "system:serviceaccount:a:holdfast-mover",
        "system:serviceaccount:a:backup",
    ] {
        assert_eq!(mover_namespace(mover, &allowed), Some("a"), "{mover}");
    }
    for other in [
        "system:serviceaccount:a:default",
        "system:serviceaccount::holdfast-mover",
        "system:serviceaccount:a:holdfast-mover:x",
        "system:serviceaccount:holdfast-mover",
        "holdfast-mover",
        "a:holdfast-mover",
        "",
    ] {
        assert_eq!(mover_namespace(other, &allowed), None, "{other}");
    }
}

#[test]
fn unregistered_scan_and_wrong_namespace_are_rejected() {
    let results = results();
    results.expect("scan", "a").expect("announced");
    let now = Instant::now();
    assert_eq!(rejected(results.check("other", "a", now)), StatusCode::NOT_FOUND);
    assert_eq!(rejected(results.check("scan", "b", now)), StatusCode::FORBIDDEN);
    assert_eq!(
        rejected(results.push("scan", "b", 0, b"[]".to_vec())),
        StatusCode::NOT_FOUND
    );
    assert!(results.check("scan", "a", now).is_ok());
    assert_eq!(results.scans().bytes, 0);
}

#[test]
fn expired_scans_free_their_memory() {
    let results = results();
    let start = Instant::now();
    results.expect_at("old", "a", start).expect("announced");
    results.push("old", "a", 0, vec![b' '; 100]).expect("taken");
    results
        .push("old", "a", 0, vec![b' '; 100])
        .expect("twice is harmless");
    assert_eq!(results.scans().bytes, 100);
    results
        .expect_at("old", "a", start + SCAN_TTL / 2)
        .expect("registered again");
    assert_eq!(results.scans().bytes, 100, "registering again keeps the chunks");
    results
        .expect_at("new", "a", start + SCAN_TTL + SCAN_TTL / 2)
        .expect("announced");
    assert_eq!(results.scans().bytes, 0);
    assert_eq!(results.finish("old", 1, 0, ""), Err(InvalidScan::Missing(0, 1)));
    results.push("new", "a", 0, vec![b' '; 7]).expect("taken");
    results.forget("new");
    assert_eq!(results.scans().bytes, 0);
}

#[test]
fn listing_can_be_read_again_and_does_not_mix_with_the_next_scan() {
    let results = results();
    for body in [b"[]".as_slice(), b"[ ]"] {
        results.expect("scan", "a").expect("announced");
        results.push("scan", "a", 0, body.to_vec()).expect("taken");
        for _ in 0..2 {
            assert_eq!(results.finish("scan", 1, 0, &digest([body])), Ok(Vec::new()));
        }
    }
}

#[test]
fn the_number_of_scans_is_bounded() {
    let results = results();
    for n in 0..MAX_SCANS {
        results.expect(&n.to_string(), "a").expect("announced");
    }
    assert_eq!(results.expect("one more", "a"), Err(TooManyScans));
    assert!(results.expect("0", "a").is_ok(), "known ones stay");
    results.forget("0");
    assert!(results.expect("one more", "a").is_ok());
}

#[test]
fn one_namespace_cannot_occupy_all_scans_or_uploads() {
    let results = results();
    let register = |namespace: &str| {
        (0..MAX_SCANS)
            .filter(|n| results.expect(&format!("{namespace}{n}"), namespace).is_ok())
            .count()
    };
    assert_eq!([register("a"), register("b")], [MAX_SCANS, MAX_SCANS / 2]);
    assert_eq!(results.expect("one more", "a"), Err(TooManyScans));
    let uploads = |scan| results.check(scan, "b", Instant::now()).expect("registered");
    assert!(Arc::ptr_eq(&uploads("b0"), &uploads("b1")));
}

#[test]
fn the_bytes_of_all_scans_together_are_bounded() {
    let results = results();
    let body = vec![b' '; 16 * 1024 * 1024];
    let mut taken = 0;
    for scan in 0..6 {
        let scan = scan.to_string();
        results.expect(&scan, "a").expect("announced");
        for number in 0..4 {
            match results.push(&scan, "a", number, body.clone()) {
                Ok(()) => taken += body.len(),
                Err(Rejection(status, _)) => assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE),
            }
        }
    }
    assert_eq!(taken, TOTAL_LIMIT);
    assert_eq!(results.scans().bytes, TOTAL_LIMIT);
    results.expect("other", "b").expect("registered");
    results
        .push("other", "b", 0, body)
        .expect("a listing of namespace a is discarded");
    assert!(results.scans().bytes < TOTAL_LIMIT);
}

#[test]
fn conflicting_chunk_invalidates_scan_and_frees_memory() {
    let results = results();
    results.expect("scan", "a").expect("announced");
    results.push("scan", "a", 0, b"[]".to_vec()).expect("taken");
    assert_eq!(
        rejected(results.push("scan", "a", 0, b"[ ]".to_vec())),
        StatusCode::CONFLICT
    );
    assert_eq!(results.scans().bytes, 0);
    let sum = digest([b"[]".as_slice()]);
    assert_eq!(results.finish("scan", 1, 0, &sum), Err(InvalidScan::Conflict(0)));
}

proptest::proptest! {
    /// A tenant with a mover's token or pod controls the uploaded chunks and the termination message.
    #[test]
    fn arbitrary_mover_output_never_panics_or_leaks_memory(
        chunks in proptest::collection::vec((0..3_u32, r#"\[\]|(\[|\]|\{|\}|,|"(version|result|snapshotId)":|-?[0-9]{1,22}|".{0,3}"){0,12}"#), 0..4),
        count in proptest::prop_oneof![0..4_u32, 0..=u32::MAX],
        snapshots in proptest::prop_oneof![0..2_u64, 0..=u64::MAX],
    ) {
        let results = results();
        results.expect("scan", "a").expect("registered");
        for (number, body) in &chunks {
            _ = holdfast_protocol::outcome::Outcome::decode(body);
            _ = results.push("scan", "a", *number, body.clone().into_bytes());
        }
        let sum = digest(chunks.iter().map(|(_, body)| body.as_bytes()));
        if let Ok(listing) = results.finish("scan", count, snapshots, &sum) {
            assert_eq!(listing.len() as u64, snapshots);
        }
        results.forget("scan");
        assert_eq!(results.scans().bytes, 0);
    }
}
