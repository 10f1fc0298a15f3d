use super::*;

fn names() -> Vec<String> {
    vec!["holdfast.ns.svc".into(), "localhost".into()]
}

fn at(text: &str) -> Timestamp {
    text.parse().expect("a time")
}

fn start() -> Timestamp {
    at("2026-01-01T00:00:00Z")
}

fn fresh() -> Material {
    renew(None, &names(), start())
        .expect("made")
        .changed
        .expect("changed")
}

fn days(n: i64) -> SignedDuration {
    SignedDuration::from_hours(24 * n)
}

#[test]
fn new_certificates_need_no_renewal() {
    let material = fresh();
    assert_eq!(
        plan(Some(&material), &names(), start()),
        CertificateStep::Keep(start() + days(3))
    );
    assert_eq!(
        renew(Some(material), &names(), start())
            .expect("valid material")
            .changed,
        None
    );
}

#[test]
fn server_certificate_is_renewed_early_by_the_same_ca() {
    let material = fresh();
    assert_eq!(
        plan(Some(&material), &names(), start() + days(2)),
        CertificateStep::Keep(start() + days(3))
    );
    assert_eq!(
        plan(Some(&material), &names(), start() + days(3)),
        CertificateStep::RenewLeaf
    );
    let now = start() + days(3);
    let renewed = renew(Some(material.clone()), &names(), now)
        .expect("valid material")
        .changed
        .expect("changed");
    assert_eq!(renewed.bundle(), material.bundle());
    assert_ne!(renewed.leaf.key, material.leaf.key);
    assert_eq!(renewed.leaf.not_after, now + days(7));
}

#[test]
fn wrong_names_or_future_validity_trigger_renewal() {
    let material = fresh();
    let other = vec!["holdfast.other.svc".to_owned()];
    assert_eq!(plan(Some(&material), &other, start()), CertificateStep::RenewLeaf);
    assert_eq!(
        plan(Some(&material), &names(), start() - CLOCK_SKEW * 2),
        CertificateStep::RenewLeaf
    );
}

#[test]
fn expired_ca_without_successor_is_replaced() {
    let material = fresh();
    assert_eq!(
        plan(Some(&material), &names(), start() + days(365)),
        CertificateStep::CreateAll
    );
    assert_eq!(plan(None, &names(), start()), CertificateStep::CreateAll);
}

/// Whether a client with `bundle` accepts the server certificate.
fn trusts(bundle: &str, material: &Material, now: Timestamp) -> bool {
    use rustls::client::danger::ServerCertVerifier;
    use rustls::pki_types::{ServerName, UnixTime};
    let mut roots = rustls::RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(bundle.as_bytes()) {
        roots.add(root.expect("pem")).expect("an authority");
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = rustls::client::WebPkiServerVerifier::builder_with_provider(roots.into(), provider)
        .build()
        .expect("a verifier");
    let leaf = CertificateDer::from_pem_slice(material.leaf.certificate.as_bytes()).expect("pem");
    let time = UnixTime::since_unix_epoch(std::time::Duration::from_secs(now.as_second() as u64));
    let name = ServerName::try_from("holdfast.ns.svc").expect("a name");
    verifier.verify_server_cert(&leaf, &[], &name, &[], time).is_ok()
}

#[test]
fn two_week_old_bundle_stays_valid_through_rotations() {
    let mut material = fresh();
    let mut bundles = std::collections::VecDeque::new();
    let mut authorities = std::collections::BTreeSet::new();
    for hour in (0..2 * 365 * 24).step_by(12) {
        let now = start() + SignedDuration::from_hours(hour);
        let Renewal { changed, due } = renew(Some(material.clone()), &names(), now).expect("valid material");
        assert!(due > now, "a due time lies ahead");
        material = changed.unwrap_or(material);
        authorities.insert(material.leaf.issuer.clone());
        bundles.push_back((now, material.bundle()));
        while bundles.front().is_some_and(|(given, _)| now > *given + OVERLAP) {
            bundles.pop_front();
        }
        if hour % 72 == 0 {
            let distinct: std::collections::BTreeSet<&String> = bundles.iter().map(|(_, b)| b).collect();
            for bundle in distinct {
                assert!(trusts(bundle, &material, now), "rejected at {now}");
            }
        }
        assert!(material.server_config().is_ok());
    }
    assert!(authorities.len() >= 3, "authorities did change: {authorities:?}");
}

#[test]
fn rotation_recovers_after_missing_the_overlap() {
    let mut material = fresh();
    let near = start() + days(280);
    material = renew(Some(material), &names(), near)
        .expect("valid material")
        .changed
        .expect("changed");
    assert!(material.next.is_some(), "a successor is published");
    let late = start() + days(366);
    let woken = renew(Some(material), &names(), late)
        .expect("valid material")
        .changed
        .expect("changed");
    assert_eq!((woken.next.is_some(), woken.previous), (false, None));
    assert!(woken.leaf.not_after > late);
}

#[test]
fn keys_are_not_shown() {
    let material = fresh();
    let shown = format!("{material:?}");
    assert!(!shown.contains("PRIVATE KEY"), "{shown}");
    assert!(material.leaf.key.pem().contains("PRIVATE KEY"));
}

#[test]
fn mismatched_key_is_rejected() {
    let mut material = fresh();
    material.leaf.key = fresh().leaf.key;
    assert!(matches!(material.server_config(), Err(TlsError::Unusable(_))));
}

#[test]
fn material_round_trips_through_json() {
    let material = fresh();
    let text = serde_json::to_vec(&material).expect("json");
    assert_eq!(
        serde_json::from_slice::<Material>(&text).expect("read back"),
        material
    );
}
