//! Tests the table of backup drivers and the annotation that overrides it.

use crate::support::{capabilities, strategy};
use holdfast_quota_core::StrategyKind;
use holdfast_quota_core::capability::*;

#[test]
fn each_cozystack_strategy_has_one_row() {
    for (kind, _) in holdfast_api::strategies::KINDS {
        assert_eq!(
            KNOWN_DRIVERS.iter().filter(|row| row.kind == kind).count(),
            1,
            "{kind}"
        );
    }
}

#[test]
fn table_follows_cozystack_1_8() {
    for kind in ["Kubernetes", "MariaDB", "Snapshot"] {
        assert!(capabilities(kind).deletes_data, "{kind}");
    }
    assert!(capabilities("MariaDB").prunes_after_backup);
    assert_eq!(known(&strategy("Bucket")), None);
}

#[test]
fn unknown_kind_or_group_has_no_capabilities() {
    let foreign = StrategyKind {
        group: "strategies.vendor.example".into(),
        kind: "Velero".into(),
    };
    for unknown in [strategy("TapeLibrary"), foreign] {
        let found = effective(&unknown, None);
        assert_eq!(found.capabilities, Capabilities::default());
        assert!(found.error.is_none());
    }
}

#[test]
fn annotation_overrides_only_listed_fields() {
    for (kind, prunes_after_backup) in [("MariaDB", true), ("TapeLibrary", false)] {
        let expected = Capabilities {
            deletes_data: true,
            prunes_after_backup,
        };
        let found = effective(&strategy(kind), Some(r#"{"deletesData":true}"#));
        assert_eq!(found.capabilities, expected);
        assert!(found.error.is_none());
    }
}

#[test]
fn invalid_annotation_is_ignored_as_a_whole() {
    for (text, expected) in [
        ("", "JSON"),
        ("[]", "JSON"),
        (r#"{"deletesData":"yes"}"#, "booleans"),
        (r#"{"deletesData":true,"prunes":true}"#, "unknown field prunes"),
    ] {
        let found = effective(&strategy("Etcd"), Some(text));
        assert!(found.error.unwrap().to_string().contains(expected), "{text}");
        assert_eq!(found.capabilities, capabilities("Etcd"), "{text}");
    }
}
