//! A stable, non-cryptographic hash (64-bit FNV-1a) for schedule offsets and generated names.
//!
//! The output must never change between releases, or schedules would shift.

#[must_use]
pub(crate) fn fnv1a(bytes: impl IntoIterator<Item = u8>) -> u64 {
    bytes.into_iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
