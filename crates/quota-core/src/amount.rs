//! Parses, compares and formats the Kubernetes quantities (`10Gi`, `500M`) used in a ResourceQuota.
//!
//! Results match the API server: fractions round away from zero, and a limit must be a non-negative integer
//! (`docs/design/quota.md#ledger`). Arithmetic saturates instead of overflowing.

/// The largest published value, 8 Pi. Up to Kubernetes 1.37, the API server validates quantities as 64-bit
/// milli-units, so it rejects 9 Pi.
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

    let negative = text.starts_with('-');
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let end = unsigned
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(unsigned.len());
    let (number, suffix) = unsigned.split_at(end);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') || (whole.is_empty() && fraction.is_empty()) {
        return Err(invalid());
    }
    let scale = Scale::of(suffix).ok_or_else(invalid)?;

    let mut mantissa: i128 = 0;
    for digit in whole.bytes().chain(fraction.bytes()) {
        mantissa = mantissa
            .saturating_mul(10)
            .saturating_add(i128::from(digit - b'0'));
    }

    let (value, exponent) = match scale {
        Scale::Binary(power) => (mantissa.saturating_mul(1_i128 << power), 0),
        Scale::Decimal(power) => (mantissa, power),
    };
    let places = i64::try_from(fraction.len()).unwrap_or(i64::MAX);
    let nanos = times_power_of_ten(value, exponent.saturating_add(9).saturating_sub(places));

    Ok(Nanos(if negative { -nanos } else { nanos }))
}

/// Multiplies a non-negative value by `10^exponent`, saturating.
fn times_power_of_ten(mut value: i128, mut exponent: i64) -> i128 {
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

    value
}

/// The factor that a quantity's suffix stands for.
enum Scale {
    /// A power of two.
    Binary(u32),
    /// A power of ten.
    Decimal(i64),
}

impl Scale {
    fn of(suffix: &str) -> Option<Self> {
        Some(match suffix {
            "Ki" => Self::Binary(10),
            "Mi" => Self::Binary(20),
            "Gi" => Self::Binary(30),
            "Ti" => Self::Binary(40),
            "Pi" => Self::Binary(50),
            "Ei" => Self::Binary(60),
            "n" => Self::Decimal(-9),
            "u" => Self::Decimal(-6),
            "m" => Self::Decimal(-3),
            "" => Self::Decimal(0),
            "k" => Self::Decimal(3),
            "M" => Self::Decimal(6),
            "G" => Self::Decimal(9),
            "T" => Self::Decimal(12),
            "P" => Self::Decimal(15),
            "E" => Self::Decimal(18),
            _ => Self::Decimal(suffix.strip_prefix(['e', 'E'])?.parse().ok()?),
        })
    }
}

/// Parses a quantity into whole units. Fractions round away from zero and the result saturates.
///
/// # Errors
///
/// [`AmountError::NotAQuantity`] if the syntax is invalid.
pub fn units(text: &str) -> Result<i64, AmountError> {
    parse(text).map(Nanos::units)
}

/// Like [`units`], in thousandths, such as millicores.
///
/// # Errors
///
/// [`AmountError::NotAQuantity`] if the syntax is invalid.
pub fn millis(text: &str) -> Result<i64, AmountError> {
    parse(text).map(|value| Nanos(value.0.saturating_mul(1000)).units())
}

/// Parses a backup limit from `spec.hard`. A limit above [`MAX_QUANTITY`] is clamped to it.
///
/// # Errors
///
/// Like the API server, rejects invalid syntax and negative and fractional values.
///
/// # Examples
///
/// ```
/// use holdfast_quota_core::amount::{AmountError, limit};
///
/// assert_eq!(limit("1.5Ki"), Ok(1536));
/// assert!(matches!(limit("500m"), Err(AmountError::Fraction(_))));
/// ```
pub fn limit(text: &str) -> Result<i64, AmountError> {
    let value = parse(text)?;

    if value.0 < 0 {
        return Err(AmountError::Negative(text.to_owned()));
    }
    if value.units() > MAX_QUANTITY {
        return Ok(MAX_QUANTITY);
    }
    if value.0 % NANO != 0 {
        return Err(AmountError::Fraction(text.to_owned()));
    }

    Ok(value.units())
}

/// Whether two quantities are numerically equal. An invalid quantity equals nothing.
#[must_use]
pub fn same(left: &str, right: &str) -> bool {
    parse(left).is_ok_and(|left| parse(right) == Ok(left))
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

/// Formats a limit of at least `amount` bytes, as a whole number of a unit that exceeds it by less than a tenth.
#[must_use]
pub fn sufficient_bytes(amount: i64) -> String {
    let unit = 1024_i64.pow((amount / 10).max(1).ilog(1024));
    bytes(amount.saturating_add(unit - 1) / unit * unit)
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
