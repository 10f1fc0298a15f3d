//! Derives a repository's keys from its password, and encrypts, decrypts and hashes with them (kopia's `repo/format`,
//! `repo/encryption` and `repo/hashing`).

use crate::id::HASH_BYTES;
use crate::{ContentId, Error, ObjectLock, Splitter};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::{hkdf, hmac};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The blob with the unique ID in plain JSON, and the keys and parameters, which the password encrypts.
pub const FORMAT_BLOB: &str = "kopia.repository";

/// The bytes that encryption adds to a content or an index blob.
pub(crate) const SEAL_BYTES: usize = NONCE_LEN + MAX_TAG_LEN;

const KEY_BYTES: usize = 32;
/// kopia's value of scrypt's parameter N, which takes 64 MiB. A repository cannot ask for more.
const MAX_SCRYPT_COST: u32 = 65_536;
/// The sizes of a full pack that `kopia repository set-parameters` accepts.
const PACK_BYTES: RangeInclusive<usize> = 10 << 20..=120 << 20;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct FormatBlob {
    #[serde(rename = "uniqueID")]
    unique_id: String,
    key_algo: String,
    encryption: String,
    encrypted_block_format: String,
}

#[derive(Deserialize)]
struct Decrypted {
    format: Format,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Format {
    version: u8,
    max_pack_size: usize,
    splitter: String,
    index_version: u32,
    /// False if the repository was created with format 1.
    enable_password_change: bool,
    hash: String,
    encryption: String,
    ecc_overhead_percent: u32,
    secret: String,
    master_key: String,
    epoch_parameters: EpochParameters,
    upgrade_lock: Option<IgnoredAny>,
    required_features: Vec<RequiredFeature>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EpochParameters {
    enabled: bool,
}

#[derive(Deserialize)]
struct RequiredFeature {
    feature: String,
}

impl Format {
    fn check_supported(&self) -> Result<(), Error> {
        let mut features = self.required_features.iter().map(|required| &*required.feature);

        let unsupported = if !matches!(self.version, 2 | 3) || !self.epoch_parameters.enabled {
            format!("format version {}", self.version)
        } else if self.index_version != 2 || !self.enable_password_change {
            // Their IDs are hashes of compressed data, so they cannot be compared with local bytes.
            "chunks of an older format".to_owned()
        } else if self.hash != "BLAKE2B-256-128" {
            format!("the hash {}", self.hash)
        } else if self.encryption != "AES256-GCM-HMAC-SHA256" {
            format!("the cipher {}", self.encryption)
        } else if self.ecc_overhead_percent > 0 {
            "error correction".to_owned()
        } else if self.upgrade_lock.is_some() {
            "an upgrade lock".to_owned()
        } else if let Some(feature) = features.find(|name| !matches!(*name, "index-v1" | "index-v2")) {
            format!("the feature {feature}")
        } else {
            return Ok(());
        };
        Err(Error::Unsupported(unsupported))
    }
}

/// Decrypts the blobs with a repository's settings.
#[derive(Clone)]
struct SettingsKey {
    key: [u8; KEY_BYTES],
    associated: [u8; KEY_BYTES],
}

impl SettingsKey {
    fn open<T: serde::de::DeserializeOwned>(&self, mut sealed: Vec<u8>) -> Result<T, Error> {
        let json = open(&self.key, &self.associated, &mut sealed)
            .ok_or_else(|| invalid("the password does not decrypt it"))?;
        // The parser's message could quote a key.
        serde_json::from_slice(json).map_err(|_| invalid("its parameters are malformed"))
    }

    fn format(&self, blob: &FormatBlob) -> Result<Format, Error> {
        let Decrypted { format } = self.open(decode(&blob.encrypted_block_format)?)?;
        format.check_supported()?;
        Ok(format)
    }
}

/// The keys and parameters of a repository of the default format.
#[derive(Clone)]
pub struct Keys {
    hash: blake2b_simd::Params,
    /// Derives the key of each content and index blob.
    encryption: hmac::Key,
    settings: SettingsKey,
    pub(crate) version: u8,
    /// The size from which a pack is full.
    pub(crate) pack_bytes: usize,
    pub(crate) splitter: Splitter,
}

impl Keys {
    /// Decrypts the bytes of [`FORMAT_BLOB`].
    ///
    /// # Errors
    /// [`Error::Unsupported`] for any other format, and [`Error::Damaged`] for an invalid blob or a wrong password.
    pub fn unlock(format_blob: &[u8], password: &str) -> Result<Self, Error> {
        let blob: FormatBlob = serde_json::from_slice(format_blob).map_err(invalid)?;
        if blob.encryption != "AES256_GCM" {
            return Err(Error::Unsupported(format!("the cipher {}", blob.encryption)));
        }

        let salt = decode(&blob.unique_id)?;
        let parameters = scrypt_parameters(&blob.key_algo)
            .ok_or_else(|| Error::Unsupported(format!("the key derivation {}", blob.key_algo)))?;
        let mut password_key = [0; KEY_BYTES];
        scrypt::scrypt(password.as_bytes(), &salt, &parameters, &mut password_key).map_err(invalid)?;

        let settings = SettingsKey {
            key: derive(&password_key, &salt, b"AES")?,
            associated: derive(&password_key, &salt, b"CHECKSUM")?,
        };
        let format = settings.format(&blob)?;

        let secret = decode(&format.secret)?;
        if secret.len() > blake2b_simd::KEYBYTES {
            return Err(invalid("the key of its hash is too long"));
        }
        let mut hash = blake2b_simd::Params::new();
        hash.hash_length(2 * HASH_BYTES).key(&secret);

        let encryption = derive(&decode(&format.master_key)?, b"encryption", b"")?;
        Ok(Self {
            hash,
            encryption: hmac::Key::new(hmac::HMAC_SHA256, &encryption),
            settings,
            version: format.version,
            pack_bytes: format.max_pack_size.clamp(*PACK_BYTES.start(), *PACK_BYTES.end()),
            splitter: Splitter::named(&format.splitter)
                .ok_or_else(|| Error::Unsupported(format!("the splitter {}", format.splitter)))?,
        })
    }

    /// Fails unless `format_blob` is still that of this repository and its password, and has no upgrade lock.
    pub(crate) fn check_format(&self, format_blob: &[u8]) -> Result<(), Error> {
        let blob = serde_json::from_slice(format_blob).map_err(invalid)?;
        self.settings.format(&blob).map(drop)
    }

    /// Decrypts the bytes of `kopia.blobcfg`.
    pub(crate) fn object_lock(&self, blob: Vec<u8>) -> Result<Option<ObjectLock>, Error> {
        #[derive(Default, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        struct Retention {
            retention_mode: String,
            /// Nanoseconds.
            retention_period: u64,
        }

        let found: Retention = self.settings.open(blob)?;
        let locks = !found.retention_mode.is_empty() && found.retention_period > 0;
        Ok(locks.then(|| ObjectLock {
            mode: found.retention_mode,
            period: Duration::from_nanos(found.retention_period),
        }))
    }

    /// The ID of the content with this prefix and plaintext.
    pub(crate) fn id(&self, prefix: u8, bytes: &[u8]) -> Result<ContentId, Error> {
        ContentId::new(prefix, &self.hash.hash(bytes).as_bytes()[..HASH_BYTES])
            .ok_or_else(|| Error::invalid("object ID", "its prefix is no letter from g to z"))
    }

    /// The inverse of [`Self::decrypt`].
    pub(crate) fn seal(&self, hash: &[u8], plain: &[u8]) -> Result<Vec<u8>, Error> {
        let nonce = random::<NONCE_LEN>();
        let mut sealed = Vec::with_capacity(plain.len() + SEAL_BYTES);
        sealed.extend(nonce);
        sealed.extend_from_slice(plain);

        let key =
            UnboundKey::new(&AES_256_GCM, hmac::sign(&self.encryption, hash).as_ref()).map_err(invalid)?;
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = LessSafeKey::new(key).seal_in_place_separate_tag(
            nonce,
            Aad::from(hash),
            &mut sealed[NONCE_LEN..],
        );
        sealed.extend(tag.map_err(invalid)?.as_ref());
        Ok(sealed)
    }

    /// Encrypts an index or a session's marker. Also returns its hash, which is needed to decrypt it.
    pub(crate) fn seal_blob(&self, plain: &[u8]) -> Result<(Vec<u8>, Vec<u8>), Error> {
        let hash = self.id(0, plain)?.hash().to_vec();
        self.seal(&hash, plain).map(|sealed| (hash, sealed))
    }

    /// Whether `bytes` are the plaintext of the content `id`.
    #[must_use]
    pub fn matches(&self, id: &ContentId, bytes: &[u8]) -> bool {
        self.hash.hash(bytes).as_bytes()[..HASH_BYTES] == *id.hash()
    }

    /// Whether `copy` can be read, and is the plaintext of the index blob whose name has this `hash`.
    pub(crate) fn has_hash(&self, mut copy: impl io::Read, hash: &[u8]) -> bool {
        let mut state = self.hash.to_state();
        io::copy(&mut copy, &mut state).is_ok() && state.finalize().as_bytes()[..HASH_BYTES] == *hash
    }

    /// Decrypts, in place, the content or index blob whose name has this `hash`. `None` if it is not authentic.
    pub(crate) fn decrypt<'a>(&self, hash: &[u8], sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        open(hmac::sign(&self.encryption, hash).as_ref(), hash, sealed)
    }
}

/// Bytes from a cryptographically secure generator.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    rand::random()
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::invalid(FORMAT_BLOB, why)
}

fn decode(base64: &str) -> Result<Vec<u8>, Error> {
    BASE64_STANDARD.decode(base64).map_err(invalid)
}

/// Parses the name `scrypt-<N>-8-1`.
fn scrypt_parameters(algorithm: &str) -> Option<scrypt::Params> {
    let cost: u32 = algorithm
        .strip_prefix("scrypt-")?
        .strip_suffix("-8-1")?
        .parse()
        .ok()?;
    if !cost.is_power_of_two() || cost > MAX_SCRYPT_COST {
        return None;
    }
    scrypt::Params::new(cost.ilog2() as u8, 8, 1).ok()
}

fn derive(secret: &[u8], salt: &[u8], purpose: &[u8]) -> Result<[u8; KEY_BYTES], Error> {
    let mut key = [0; KEY_BYTES];
    hkdf::Salt::new(hkdf::HKDF_SHA256, salt)
        .extract(secret)
        .expand(&[purpose], hkdf::HKDF_SHA256)
        .and_then(|output| output.fill(&mut key))
        .map_err(invalid)?;
    Ok(key)
}

/// `sealed` consists of a nonce, the ciphertext and a tag.
fn open<'a>(key: &[u8], associated: &[u8], sealed: &'a mut [u8]) -> Option<&'a [u8]> {
    let (nonce, ciphertext) = sealed.split_first_chunk_mut::<NONCE_LEN>()?;
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).ok()?);
    Some(key.open_in_place(nonce, Aad::from(associated), ciphertext).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    impl Keys {
        pub(crate) fn with_other_hash_key(&self) -> Self {
            let mut keys = self.clone();
            keys.hash.key(b"other");
            keys
        }
    }

    #[test]
    fn only_the_default_format_is_supported() -> serde_json::Result<()> {
        for (field, value, is_supported) in [
            ("requiredFeatures", json!([{"feature": "index-v2"}]), true),
            ("requiredFeatures", json!([{"feature": "index-v3"}]), false),
            ("version", json!(4), false),
            ("enablePasswordChange", json!(false), false),
            ("epochParameters", json!({}), false),
            ("hash", json!("BLAKE2B-256"), false),
            ("encryption", json!("CHACHA20-POLY1305-HMAC-SHA256"), false),
            ("eccOverheadPercent", json!(1), false),
            ("upgradeLock", json!({}), false),
        ] {
            let mut format = json!({
                "version": 3,
                "indexVersion": 2,
                "enablePasswordChange": true,
                "hash": "BLAKE2B-256-128",
                "encryption": "AES256-GCM-HMAC-SHA256",
                "epochParameters": {"Enabled": true},
            });
            format[field] = value;
            let checked = Format::deserialize(&format)?.check_supported();
            assert_eq!(checked.is_ok(), is_supported, "{format}");
        }
        Ok(())
    }

    #[test]
    fn repository_cannot_raise_the_cost_of_the_key() {
        assert!(scrypt_parameters("scrypt-65536-8-1").is_some());
        for algorithm in ["scrypt-131072-8-1", "scrypt-65536-800-1", "scrypt-0-8-1"] {
            assert!(scrypt_parameters(algorithm).is_none(), "{algorithm}");
        }
    }
}
