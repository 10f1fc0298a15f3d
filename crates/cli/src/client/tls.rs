//! Configures TLS so that the plugin can use the same client certificates as kubectl.
//!
//! MicroK8s issues X.509 version 1 client certificates, which rustls cannot parse. rustls parses a client's own
//! certificate only to compare it with the private key, and only if that key reveals its public half. The plugin's keys
//! do not, which leaves the comparison to the server's handshake. The verification of servers is unaffected.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, KeyProvider, aws_lc_rs};
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::sign::{Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};

/// Installs the cryptography provider of this process. Only the first call has an effect.
pub fn install_provider() {
    let provider = CryptoProvider {
        key_provider: &OpaqueKeyProvider,
        ..aws_lc_rs::default_provider()
    };
    let _ = provider.install_default();
}

/// 256 bits from the provider's secure random number generator. Returns `None` if the generator fails.
pub fn random_secret() -> Option<[u8; 32]> {
    let mut secret = [0; 32];
    aws_lc_rs::default_provider()
        .secure_random
        .fill(&mut secret)
        .ok()?;
    Some(secret)
}

#[derive(Debug)]
struct OpaqueKeyProvider;

impl KeyProvider for OpaqueKeyProvider {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, rustls::Error> {
        let key = aws_lc_rs::default_provider().key_provider.load_private_key(der)?;
        Ok(Arc::new(OpaqueKey(key)))
    }
}

/// A private key that signs, but does not reveal its public key.
#[derive(Debug)]
struct OpaqueKey(Arc<dyn SigningKey>);

impl SigningKey for OpaqueKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        self.0.choose_scheme(offered)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        None
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.0.algorithm()
    }
}
