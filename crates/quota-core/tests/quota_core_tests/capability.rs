//! Tests the built-in table of backup driver capabilities and the annotation that overrides it.

use crate::support::GROUP;
use holdfast_quota_core::capability::*;

#[test]
fn four_drivers_request_deletion_and_none_confirms_it() {
    for row in KNOWN_DRIVERS {
        let requests = ["Velero", "Kafka", "Rabbitmq", "Redis"].contains(&row.kind);
        assert_eq!(
            row.capabilities.deletion == Deletion::Requested,
            requests,
            "{}",
            row.kind
        );
        assert_ne!(row.capabilities.deletion, Deletion::Confirmed, "{}", row.kind);
        assert_eq!(
            row.capabilities.size == SizeReport::Driver,
            ["Etcd", "Velero"].contains(&row.kind),
            "{}",
            row.kind
        );
        assert!(!row.evidence.is_empty());
    }
}

#[test]
fn each_cozystack_strategy_has_one_row() {
    for kind in [
        "Altinity",
        "CNPG",
        "Etcd",
        "FoundationDB",
        "Job",
        "Kafka",
        "MariaDB",
        "MongoDB",
        "Rabbitmq",
        "Redis",
        "Velero",
    ] {
        assert_eq!(
            KNOWN_DRIVERS.iter().filter(|row| row.kind == kind).count(),
            1,
            "{kind}"
        );
    }
}

#[test]
fn unknown_kind_or_group_gets_conservative_defaults() {
    for (group, kind) in [
        (GROUP, "TapeLibrary"),
        ("strategies.vendor.example", "Velero"),
        ("", "Velero"),
    ] {
        let (known, error) = effective(GROUP, group, kind, None);
        assert_eq!(known.capabilities, CONSERVATIVE);
        assert!(known.capabilities.grows_after_ready);
        assert_eq!(known.from, DeclaredBy::Unknown);
        assert_eq!(error, None);
    }
}

#[test]
fn annotation_overrides_only_listed_fields() {
    let (known, error) = effective(
        GROUP,
        GROUP,
        "MongoDB",
        Some(r#"{"deletion":"confirmed","growsAfterReady":false}"#),
    );
    assert_eq!(error, None);
    assert_eq!(known.from, DeclaredBy::Annotation);
    assert_eq!(known.capabilities.deletion, Deletion::Confirmed);
    assert!(!known.capabilities.grows_after_ready);
    assert_eq!(known.capabilities.enumerable, Enumerable::OperatorCr, "built in");
}

#[test]
fn annotation_describes_third_party_driver() {
    let all = r#"{"deletion":"requested","size":"measured","pruning":"driverOnNextRun","identity":"shared",
                  "growsAfterReady":true,"enumerable":"listing"}"#;
    let (known, error) = effective(GROUP, "strategies.vendor.example", "TapeLibrary", Some(all));
    assert_eq!(error, None);
    assert_eq!(
        known.capabilities,
        Capabilities {
            deletion: Deletion::Requested,
            size: SizeReport::Measured,
            pruning: Pruning::DriverOnNextRun,
            identity: IdentityKind::Shared,
            grows_after_ready: true,
            enumerable: Enumerable::Listing,
        }
    );
}

#[test]
fn invalid_annotation_is_ignored_and_error_names_field() {
    for (text, expected) in [
        ("", "JSON"),
        ("[]", "JSON"),
        ("\"confirmed\"", "JSON"),
        (r#"{"deletion":"confirmed","delete":"x"}"#, "unknown field delete"),
        (r#"{"deletion":"Confirmed"}"#, "deletion cannot be \"Confirmed\""),
        (r#"{"deletion":true}"#, "deletion cannot be true"),
        (r#"{"size":"estimable"}"#, "size cannot be"),
        (r#"{"pruning":"window"}"#, "pruning cannot be"),
        (r#"{"identity":"one"}"#, "identity cannot be"),
        (r#"{"enumerable":"yes"}"#, "enumerable cannot be"),
        (r#"{"growsAfterReady":"no"}"#, "growsAfterReady cannot be"),
        (r#"{"deletion":"confirmed","size":"x"}"#, "size cannot be"),
    ] {
        let (known, error) = effective(GROUP, GROUP, "Etcd", Some(text));
        let error = error.unwrap().to_string();
        assert!(error.contains(expected), "{text}: {error}");
        assert_eq!(known, effective(GROUP, GROUP, "Etcd", None).0, "{text}");
    }
    let error = declared(r#"{"deletion":"x"}"#, CONSERVATIVE)
        .unwrap_err()
        .to_string();
    for expected in Deletion::ALL {
        assert!(
            error.contains(expected.as_str()),
            "the error lists the valid values: {error}"
        );
    }
}

#[test]
fn enum_strings_round_trip() {
    for expected in Deletion::ALL {
        assert_eq!(Deletion::parse(expected.as_str()), Some(*expected));
    }
    for expected in Pruning::ALL {
        assert_eq!(Pruning::parse(expected.as_str()), Some(*expected));
    }
    assert_eq!(Deletion::parse("purged"), None);
}
