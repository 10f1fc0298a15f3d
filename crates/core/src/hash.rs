//! Stable hashes for generated names and schedule offsets.
//!
//! The output must never change between releases, or objects would be renamed and schedules would shift.

use sha2::{Digest, Sha256};

/// The first `bytes` bytes (at most 32) of the SHA-256 hash of `data`, as `2 * bytes` lowercase hex digits.
#[must_use]
pub fn hex_digest(data: impl AsRef<[u8]>, bytes: usize) -> String {
    const_hex::encode(&Sha256::digest(data)[..bytes])
}

/// Like [`hex_digest`], for several parts. Each is terminated by a zero byte, so that `ab, c` differs from `a, bc`.
#[must_use]
pub fn hex_digest_of(parts: impl IntoIterator<Item = impl AsRef<str>>, bytes: usize) -> String {
    let terminated = parts.into_iter().map(|part| part.as_ref().to_owned() + "\0");
    hex_digest(terminated.collect::<String>(), bytes)
}

/// 64-bit FNV-1a, which is not collision resistant.
#[must_use]
pub(crate) fn fnv1a(bytes: impl IntoIterator<Item = u8>) -> u64 {
    bytes.into_iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
