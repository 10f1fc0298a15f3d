//! Parses, compares and formats the Kubernetes quantities (`10Gi`, `500M`) used in a ResourceQuota.
//!
//! Results match the API server: fractions round away from zero, and a limit must be a non-negative integer
//! of at most about 8 Pi (`docs/design/quota.md#sizes-and-usage`). Arithmetic saturates instead of
//! overflowing.

/// The largest published value, 8 Pi. The API server validates quantities as 64-bit milli-units, so it
/// rejects 9 Pi.
pub const MAX_QUANTITY: i64 = 8 << 50;

/// Why a string is not a valid quantity or limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AmountError {
    /// The string does not follow the quantity syntax.
    #[error("{0:?} is not a quantity: use digits with a suffix such as Gi, M or k")]
    NotAQuantity(String),
    /// The value is below zero.
    #[error("{0:?} is negative: a limit must be zero or greater")]
    Negative(String),
    /// The value is not an integer.
    #[error("{0:?} is not a whole number of bytes or backups: use a value without a fraction")]
    Fraction(String),
    /// The value exceeds the maximum of a ResourceQuota.
    #[error("{0:?} is too large for a ResourceQuota: use at most 8Pi")]
    TooLarge(String),
}

/// A quantity in nano-units, saturating.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Nanos(i128);

const SUFFIXES: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
const NANO: i128 = 1_000_000_000;

impl Nanos {
    /// Rounds away from zero to whole units, saturating.
    fn units(self) -> i64 {
        let whole = self.0 / NANO;
        let rest = self.0 % NANO;
        let units = whole + rest.signum();
        i64::try_from(units).unwrap_or(if units < 0 { i64::MIN } else { i64::MAX })
    }
}

fn parse(text: &str) -> Result<Nanos, AmountError> {
    let invalid = || AmountError::NotAQuantity(text.to_owned());
    let (negative, unsigned) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    let end = unsigned
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(unsigned.len());
    let (number, suffix) = unsigned.split_at(end);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') || (whole.is_empty() && fraction.is_empty()) {
        return Err(invalid());
    }
    let (shift, exponent) = scale(suffix).ok_or_else(invalid)?;
    let mut mantissa: i128 = 0;
    for digit in whole.bytes().chain(fraction.bytes()) {
        mantissa = mantissa
            .saturating_mul(10)
            .saturating_add(i128::from(digit - b'0'));
    }
    let mut value = mantissa.saturating_mul(1_i128 << shift);
    let places = i64::try_from(fraction.len()).unwrap_or(i64::MAX);
    let mut exponent = exponent.saturating_add(9).saturating_sub(places);
    while exponent > 0 && value != 0 && value != i128::MAX {
        value = value.saturating_mul(10);
        exponent -= 1;
    }
    while exponent < 0 && value != 0 {
        // Round away from zero, so that a tiny value does not become zero.
        value = value / 10 + i128::from(value % 10 != 0);
        exponent += 1;
        if value == 1 {
            break;
        }
    }
    Ok(Nanos(if negative { -value } else { value }))
}

/// Binary shift and power of ten of a suffix.
fn scale(suffix: &str) -> Option<(u32, i64)> {
    Some(match suffix {
        "" => (0, 0),
        "Ki" => (10, 0),
        "Mi" => (20, 0),
        "Gi" => (30, 0),
        "Ti" => (40, 0),
        "Pi" => (50, 0),
        "Ei" => (60, 0),
        "n" => (0, -9),
        "u" => (0, -6),
        "m" => (0, -3),
        "k" => (0, 3),
        "M" => (0, 6),
        "G" => (0, 9),
        "T" => (0, 12),
        "P" => (0, 15),
        "E" => (0, 18),
        _ => {
            let exponent = suffix.strip_prefix(['e', 'E'])?;
            if !exponent
                .strip_prefix(['+', '-'])
                .unwrap_or(exponent)
                .bytes()
                .all(|b| b.is_ascii_digit())
            {
                return None;
            }
            (0, exponent.parse().ok()?)
        }
    })
}

/// Parses a quantity into whole units. Fractions round away from zero and the result saturates. Fails only on
/// invalid syntax.
pub fn units(text: &str) -> Result<i64, AmountError> {
    parse(text).map(Nanos::units)
}

/// Like [`units`], in thousandths, such as millicores.
pub fn millis(text: &str) -> Result<i64, AmountError> {
    parse(text).map(|value| Nanos(value.0.saturating_mul(1000)).units())
}

/// Parses a backup limit from `spec.hard`. Like the API server, rejects negative, fractional and oversized
/// values.
pub fn limit(text: &str) -> Result<i64, AmountError> {
    let value = parse(text)?;
    if value.0 < 0 {
        return Err(AmountError::Negative(text.to_owned()));
    }
    // The API server converts to 64-bit milli-units before it checks for a fraction.
    if value.0 / (NANO / 1000) > i128::from(i64::MAX) {
        return Err(AmountError::TooLarge(text.to_owned()));
    }
    if value.0 % NANO != 0 {
        return Err(AmountError::Fraction(text.to_owned()));
    }
    Ok(value.units())
}

/// Whether two quantities are numerically equal. An invalid quantity equals nothing.
#[must_use]
pub fn same(left: &str, right: &str) -> bool {
    matches!((parse(left), parse(right)), (Ok(left), Ok(right)) if left == right)
}

/// Clamps a value to the publishable range, zero to [`MAX_QUANTITY`].
#[must_use]
pub fn clamp(amount: i64) -> i64 {
    amount.clamp(0, MAX_QUANTITY)
}

/// Formats bytes as a canonical quantity: `48Mi`, `1025`.
#[must_use]
pub fn bytes(amount: i64) -> String {
    let mut value = amount;
    let mut suffix = 0;
    while value != 0 && value % 1024 == 0 && suffix + 1 < SUFFIXES.len() {
        value /= 1024;
        suffix += 1;
    }
    format!("{value}{}", SUFFIXES[suffix])
}

/// Formats bytes for a message, as a quantity that is rounded to one decimal: `10Mi`, `12.5Gi`, `700`.
#[must_use]
pub fn rounded_bytes(amount: i64) -> String {
    let power = amount.max(1).ilog(1024);
    let unit = 1024_i128.pow(power);
    let tenths = (i128::from(amount) * 10 + unit / 2) / unit;
    let suffix = SUFFIXES[power as usize];
    match tenths % 10 {
        0 => format!("{}{suffix}", tenths / 10),
        decimal => format!("{}.{decimal}{suffix}", tenths / 10),
    }
}

/// Formats a count as plain digits.
#[must_use]
pub fn count_text(amount: i64) -> String {
    amount.to_string()
}
