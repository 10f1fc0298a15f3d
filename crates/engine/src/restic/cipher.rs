//! Encrypts and decrypts with a Restic repository's master key, which rustic does not offer for a part of a download.

use aes256ctr_poly1305aes::aead::{Aead, Error};
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key};
use rustic_core::repofile::MasterKey;

const NONCE_BYTES: usize = 16;

/// Stored data consists of a nonce, the ciphertext and an authentication tag.
#[derive(Clone)]
pub(super) struct Cipher(Key);

impl Cipher {
    pub(super) fn new(key: MasterKey) -> Self {
        Self(
            [key.encrypt, key.mac.k, key.mac.r]
                .into_iter()
                .flatten()
                .collect(),
        )
    }

    /// Fails if the data is truncated or corrupt.
    pub(super) fn decrypt(&self, stored: &[u8]) -> Result<Vec<u8>, Error> {
        let (nonce, encrypted) = stored.split_at_checked(NONCE_BYTES).ok_or(Error)?;
        Aes256CtrPoly1305Aes::new(&self.0).decrypt(nonce.into(), encrypted)
    }

    pub(super) fn encrypt(&self, plain: &[u8]) -> Result<Vec<u8>, Error> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let encrypted = Aes256CtrPoly1305Aes::new(&self.0).encrypt(&nonce.into(), plain)?;
        Ok([&nonce[..], &encrypted].concat())
    }
}
