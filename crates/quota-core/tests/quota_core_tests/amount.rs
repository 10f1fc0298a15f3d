//! Tests that quantities are parsed and validated as the API server does.

use holdfast_quota_core::amount::{AmountError, MAX_QUANTITY, bytes, clamp, count_text, limit, same, units};
use proptest::prelude::*;

#[test]
fn fractional_and_negative_limits_are_rejected() {
    assert!(matches!(limit("0.1Gi"), Err(AmountError::Fraction(_))));
    assert!(matches!(limit("1500m"), Err(AmountError::Fraction(_))));
    assert!(matches!(limit("3.5"), Err(AmountError::Fraction(_))));
    assert!(matches!(limit("-1Gi"), Err(AmountError::Negative(_))));
    assert!(matches!(limit("-1"), Err(AmountError::Negative(_))));
}

#[test]
fn count_must_be_a_whole_number() {
    assert_eq!(limit("2.0"), Ok(2));
    assert!(matches!(limit("2.5"), Err(AmountError::Fraction(_))));
}

#[test]
fn quantities_are_compared_by_value() {
    assert!(same("1Gi", "1073741824"));
    assert!(same("1.5Gi", "1536Mi"));
    assert!(same("1k", "1000"));
    assert!(same("1e3", "1000"));
    assert!(same("1E3", "1k"));
    assert!(!same("1G", "1Gi"));
    assert!(!same("x", "x"), "an invalid quantity equals nothing");
}

#[test]
fn valid_limits_are_parsed() {
    for (text, value) in [
        ("0", 0),
        ("10Gi", 10 << 30),
        ("1.5Gi", 3 << 29),
        ("500M", 500_000_000),
        ("1e9", 1_000_000_000),
        ("1P", 1_000_000_000_000_000),
        ("8Pi", MAX_QUANTITY),
        ("+5", 5),
        (".5Ki", 512),
        ("5.", 5),
        ("1000m", 1),
        ("2000000u", 2),
    ] {
        assert_eq!(limit(text), Ok(value), "{text}");
    }
}

#[test]
fn values_above_8_pebibytes_are_clamped() {
    for text in [
        "9Pi",
        "10Pi",
        "100Pi",
        "1Ei",
        "99999999999999999999999999999999999999999Ei",
        "1e400",
    ] {
        assert_eq!(limit(text), Ok(MAX_QUANTITY), "{text}");
    }
    assert_eq!(clamp(i64::MAX), MAX_QUANTITY);
    assert_eq!(bytes(clamp(i64::MAX)), "8Pi");
    assert!(
        limit(&bytes(MAX_QUANTITY)).is_ok(),
        "the largest published value is valid"
    );
    assert_eq!(clamp(-1), 0);
    assert_eq!(units("99999999999999999999Ei"), Ok(i64::MAX), "saturates");
    assert_eq!(units("-99999999999999999999Ei"), Ok(i64::MIN), "saturates");
}

#[test]
fn fractions_are_rounded_away_from_zero_as_the_api_server_does() {
    for (text, value) in [
        ("1500m", 2),
        ("-1500m", -2),
        ("1n", 1),
        ("-1n", -1),
        ("0.1Gi", 107_374_183),
        ("1e-30", 1),
    ] {
        assert_eq!(units(text), Ok(value), "{text}");
    }
}

#[test]
fn invalid_quantity_error_quotes_input() {
    for text in [
        "", " ", "-", ".", "+.", "1 Gi", "Gi", "1gi", "1K", "1KB", "55.21KB", "55.21K", "1.2.3", "1e",
        "1ee3", "0x10", "1e+-3", "١",
    ] {
        let error = units(text).unwrap_err();
        assert_eq!(error, AmountError::NotAQuantity(text.to_owned()));
    }
    assert!(units("55.21KB").unwrap_err().to_string().contains("55.21KB"));
}

#[test]
fn amounts_are_formatted_canonically() {
    for (value, text) in [
        (0, "0"),
        (1, "1"),
        (1023, "1023"),
        (1024, "1Ki"),
        (1025, "1025"),
        (145 << 20, "145Mi"),
        (3 << 29, "1536Mi"),
    ] {
        assert_eq!(bytes(value), text);
    }
    assert_eq!(count_text(1000), "1000");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn formatting_and_parsing_round_trip(value in any::<i64>()) {
        prop_assert_eq!(units(&bytes(value)), Ok(value));
        prop_assert_eq!(units(&count_text(value)), Ok(value));
        prop_assert!(same(&bytes(value), &count_text(value)));
        prop_assert!(limit(&bytes(clamp(value))).is_ok());
    }

    #[test]
    fn parsing_never_panics_or_overflows(text in "[-+]?[0-9.]{0,40}(e[-+]?[0-9]{0,9}|[KMGTPE]i?|[numk])?") {
        if let Ok(value) = limit(&text) {
            prop_assert!(value >= 0);
            prop_assert_eq!(units(&text).map(clamp), Ok(value));
        }
    }
}

#[test]
fn sizes_in_messages_are_rounded_to_a_readable_unit() {
    for (amount, text) in [
        (0, "0"),
        (700, "700"),
        (12_583_225, "12Mi"),
        (1536 << 20, "1.5Gi"),
        (i64::MAX, "8Ei"),
    ] {
        assert_eq!(holdfast_quota_core::amount::rounded_bytes(amount), text);
    }
}

#[test]
fn sufficient_limit_is_rounded_up() {
    let amounts = [1, 101, (10 << 20) + 1, 12 << 30, (3 << 30) + 1];
    let limits = amounts.map(holdfast_quota_core::amount::sufficient_bytes);
    assert_eq!(limits, ["1", "101", "11Mi", "12Gi", "3073Mi"]);
}
