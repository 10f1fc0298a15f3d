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
fn unknown_kind_or_group_has_no_capabilities() {
    let foreign = StrategyKind {
        group: "strategies.vendor.example".into(),
        kind: "Velero".into(),
    };
    for unknown in [strategy("TapeLibrary"), foreign] {
        assert_eq!(effective(&unknown, None), (Capabilities::default(), None));
    }
}

#[test]
fn annotation_overrides_only_listed_fields() {
    for (kind, prunes_after_backup) in [("MariaDB", true), ("TapeLibrary", false)] {
        let expected = Capabilities {
            deletes_data: true,
            prunes_after_backup,
        };
        assert_eq!(
            effective(&strategy(kind), Some(r#"{"deletesData":true}"#)),
            (expected, None)
        );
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
        let (known, error) = effective(&strategy("Etcd"), Some(text));
        assert!(error.unwrap().contains(expected), "{text}");
        assert_eq!(known, capabilities("Etcd"), "{text}");
    }
}
