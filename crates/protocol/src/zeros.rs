//! Detects and generates runs of zero bytes, which a sparse file stores as holes.

static ZEROS: [u8; 1 << 16] = [0; _];

/// Whether every byte is zero.
#[must_use]
pub fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|part| *part == ZEROS[..part.len()])
}

/// Yields `length` zeros in parts, without allocating them.
pub fn parts(length: u64) -> impl Iterator<Item = &'static [u8]> {
    let starts = (0..length).step_by(ZEROS.len());
    starts.map(move |start| &ZEROS[..(length - start).min(ZEROS.len() as u64) as usize])
}
