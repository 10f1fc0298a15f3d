//! Encrypts and decrypts with a Restic repository's master key, which rustic does not offer for a part of a download.

use aes256ctr_poly1305aes::aead::{Aead, Error};
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key};
use rustic_core::repofile::MasterKey;
use rustic_core::{ErrorKind, Id, RusticError, RusticResult};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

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

    /// Returns the name and the stored bytes of a JSON file, such as a lock.
    pub(super) fn encrypt_file(&self, file: &impl Serialize) -> RusticResult<(Id, Vec<u8>)> {
        let stored = self.encrypt(file).map_err(|cause| {
            RusticError::with_source(ErrorKind::Cryptography, "A file cannot be encrypted.", cause)
        })?;
        Ok((Id::new(Sha256::digest(&stored).into()), stored))
    }

    fn encrypt(&self, file: &impl Serialize) -> Result<Vec<u8>, Box<dyn std::error::Error + Send + Sync>> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let plain = serde_json::to_vec(file)?;
        let encrypted = Aes256CtrPoly1305Aes::new(&self.0).encrypt(&nonce.into(), &plain[..])?;
        Ok([&nonce[..], &encrypted].concat())
    }
}
