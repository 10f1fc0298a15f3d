//! The rolling hash with which rustic_core splits files into chunks (`docs/design/engines.md#performance`).
//!
//! The hash is a Rabin fingerprint: the bytes of a sliding window, read as a polynomial over GF(2), modulo the
//! repository's polynomial. rustic_core creates a hasher for each file, so this crate replaces `rustic_cdc` with one whose
//! tables are cheap to build. It has only the items that rustic_core uses, under the names that rustic_core expects.

/// A polynomial over GF(2). Bit `n` is the coefficient of `x^n`.
pub type Polynom64 = u64;

/// Arithmetic on polynomials over GF(2).
pub trait Polynom {
    /// The highest exponent, or -1 for the zero polynomial.
    fn degree(&self) -> i32;

    /// The remainder of the division by `divisor`.
    ///
    /// # Panics
    /// If `divisor` is zero.
    #[must_use]
    fn modulo(&self, divisor: &Self) -> Self;
}

impl Polynom for Polynom64 {
    fn degree(&self) -> i32 {
        self.checked_ilog2().map_or(-1, u32::cast_signed)
    }

    fn modulo(&self, divisor: &Self) -> Self {
        assert!(*divisor != 0, "the chunker's polynomial is zero");

        let mut remainder = *self;
        while let shift @ 0.. = remainder.degree() - divisor.degree() {
            remainder ^= divisor << shift;
        }
        remainder
    }
}

/// A hash of the last bytes of a stream.
pub trait RollingHash64 {
    /// Starts a new stream with one byte fewer than the window holds, and returns the number of bytes read.
    fn reset_and_prefill_window(&mut self, bytes: &mut impl Iterator<Item = u8>) -> usize;

    /// Adds `byte` to the window, and removes the oldest byte.
    fn slide(&mut self, byte: u8);
}

/// The size of the window in bytes, which the restic repository format prescribes.
const WINDOW: usize = 64;

/// The Rabin fingerprint of a window of 64 bytes.
#[derive(Debug)]
pub struct Rabin64 {
    /// The fingerprint of the current window.
    pub hash: Polynom64,
    /// A ring buffer, whose oldest byte is at `position % WINDOW`.
    window: [u8; WINDOW],
    position: usize,
    reducer: Reducer,
    /// What the oldest byte contributes to the fingerprint, for each value of that byte.
    oldest_terms: [Polynom64; 256],
}

impl Rabin64 {
    /// Creates a hasher for a window of `2^window_bits` bytes. restic's polynomials have the degree 53.
    ///
    /// # Panics
    /// If the window does not have 64 bytes, or the polynomial's degree is not between 8 and 56.
    #[must_use]
    pub fn new_with_polynom(window_bits: u32, polynomial: &Polynom64) -> Self {
        assert_eq!(window_bits, WINDOW.ilog2(), "unsupported window size");

        let reducer = Reducer::new(*polynomial);
        let oldest_terms = linear_table(|byte| (1..WINDOW).fold(byte, |hash, _| reducer.append(hash, 0)));
        Self {
            hash: 0,
            window: [0; WINDOW],
            position: 0,
            reducer,
            oldest_terms,
        }
    }
}

impl RollingHash64 for Rabin64 {
    fn reset_and_prefill_window(&mut self, bytes: &mut impl Iterator<Item = u8>) -> usize {
        self.hash = 0;
        self.window = [0; WINDOW];
        self.position = 0;

        bytes.take(WINDOW - 1).for_each(|byte| self.slide(byte));
        self.position
    }

    #[inline]
    fn slide(&mut self, byte: u8) {
        let oldest = std::mem::replace(&mut self.window[self.position % WINDOW], byte);
        self.position = self.position.wrapping_add(1);
        let without_oldest = self.hash ^ self.oldest_terms[usize::from(oldest)];
        self.hash = self.reducer.append(without_oldest, byte);
    }
}

/// Appends bytes to a fingerprint without dividing.
#[derive(Debug)]
struct Reducer {
    /// The position of a fingerprint's highest eight bits.
    top_shift: i32,
    /// For each value of those bits, the multiple of the polynomial that clears them after a shift by one byte.
    multiples: [Polynom64; 256],
}

impl Reducer {
    fn new(polynomial: Polynom64) -> Self {
        let degree = polynomial.degree();
        assert!(
            (8..=56).contains(&degree),
            "the chunker's polynomial has the unsupported degree {degree}"
        );

        Self {
            top_shift: degree - 8,
            multiples: linear_table(|top| (top << degree) ^ (top << degree).modulo(&polynomial)),
        }
    }

    #[inline]
    fn append(&self, hash: Polynom64, byte: u8) -> Polynom64 {
        let top = (hash >> self.top_shift) as u8;
        ((hash << 8) | Polynom64::from(byte)) ^ self.multiples[usize::from(top)]
    }
}

/// Tabulates a function of a byte that is linear over GF(2). Its values for the eight single bits determine all 256.
fn linear_table(function: impl Fn(Polynom64) -> Polynom64) -> [Polynom64; 256] {
    let mut table = [0; 256];
    for bit in 0..8 {
        let basis = function(1 << bit);
        let (without_bit, with_bit) = table.split_at_mut(1 << bit);
        for (entry, lower_bits) in with_bit.iter_mut().zip(without_bit) {
            *entry = *lower_bits ^ basis;
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rolling_hash_is_the_remainder_of_the_window_also_after_a_reset() {
        let polynomial = 0x3d_a335_8b4d_c173;
        let remainder = |bytes: &[u8]| {
            bytes.iter().fold(0, |hash: u64, byte| {
                ((hash << 8) | u64::from(*byte)).modulo(&polynomial)
            })
        };
        let data: Vec<u8> = (0..10_000_u64).map(|n| (n * n * n % 65_521) as u8).collect();
        let mut hasher = Rabin64::new_with_polynom(6, &polynomial);
        for stream in data.chunks(2_500) {
            assert_eq!(
                hasher.reset_and_prefill_window(&mut stream.iter().copied()),
                WINDOW - 1
            );
            assert_eq!(hasher.hash, remainder(&stream[..WINDOW - 1]));
            for window in stream.windows(WINDOW) {
                hasher.slide(window[WINDOW - 1]);
                assert_eq!(hasher.hash, remainder(window));
            }
        }
    }
}
