//! Formats counts, sizes, durations and snapshot IDs for messages and tables.

/// A number followed by a noun with a regular plural: `1 file`, `2 files`.
#[must_use]
pub fn count<N: std::fmt::Display + PartialEq + From<u8>>(number: N, noun: &str) -> String {
    let suffix = if number == N::from(1) { "" } else { "s" };
    format!("{number} {noun}{suffix}")
}

/// A size in binary units, rounded down to one decimal: `512 B`, `1.4 GiB`. Negative sizes count as 0.
#[must_use]
pub fn bytes(number: impl Into<i128>) -> String {
    let number: i128 = number.into();
    let units: [(u32, &str); 6] = [
        (60, "EiB"),
        (50, "PiB"),
        (40, "TiB"),
        (30, "GiB"),
        (20, "MiB"),
        (10, "KiB"),
    ];

    match units.into_iter().find(|(shift, _)| (number >> *shift) > 0) {
        Some((shift, unit)) => {
            let tenths = number.saturating_mul(10) >> shift;
            format!("{}.{} {unit}", tenths / 10, tenths % 10)
        }
        None => format!("{} B", number.max(0)),
    }
}

/// A duration in its two largest units, like kubectl's: `45s`, `2m5s`, `26h10m`.
#[must_use]
pub fn duration(seconds: i64) -> String {
    match seconds {
        ..60 => format!("{}s", seconds.max(0)),
        60..3_600 => format!("{}m{}s", seconds / 60, seconds % 60),
        _ => format!("{}h{}m", seconds / 3_600, seconds % 3_600 / 60),
    }
}

/// The first eight characters of a snapshot ID, as restic shows them.
#[must_use]
pub fn short_id(id: &str) -> String {
    id.chars().take(8).collect()
}
