//! Issues and rotates the operator's self-signed CA and server certificate. Performs no I/O.
//!
//! A new CA is in the bundle for [`OVERLAP`] before it signs anything, and the old CA stays until it expires.
//! Clients with a bundle from that period therefore trust every certificate served.

use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// Validity of a CA.
pub const CA_VALIDITY: SignedDuration = SignedDuration::from_hours(365 * 24);
/// Validity of a server certificate.
pub const LEAF_VALIDITY: SignedDuration = SignedDuration::from_hours(7 * 24);
/// Remaining validity at which the next CA is created.
pub const CA_RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(90 * 24);
/// Remaining validity at which the server certificate is renewed.
pub const LEAF_RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(4 * 24);
/// How long the next CA is published before it signs. Longer than any Job runs.
pub const OVERLAP: SignedDuration = SignedDuration::from_hours(14 * 24);
/// Certificates are backdated by this much to tolerate clock skew.
pub const CLOCK_SKEW: SignedDuration = SignedDuration::from_hours(1);
/// X.509's limit on a common name. Clients check only the alternative names, so truncation is harmless.
const MAX_COMMON_NAME: usize = 64;

/// A PEM private key, redacted in debug output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateKey(String);

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(not shown)")
    }
}

impl PrivateKey {
    /// The PEM text, to be written into the Secret.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.0
    }
}

/// A self-signed CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Authority {
    /// Unique common name.
    pub name: String,
    /// Certificate, PEM.
    pub certificate: String,
    /// The private key. Dropped when the CA is retired.
    pub key: Option<PrivateKey>,
    /// Creation time.
    pub made: Timestamp,
    pub not_after: Timestamp,
}

/// The server's certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Leaf {
    /// Certificate, PEM.
    pub certificate: String,
    pub key: PrivateKey,
    /// Common name of the issuing CA.
    pub issuer: String,
    /// DNS subject alternative names.
    pub names: Vec<String>,
    /// Start of validity.
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// All certificates and keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Material {
    /// The signing CA.
    pub current: Authority,
    /// The next CA, already in the bundle.
    pub next: Option<Authority>,
    /// The retired CA, still in the bundle.
    pub previous: Option<Authority>,
    /// The server certificate.
    pub leaf: Leaf,
}

impl Material {
    /// The PEM CA bundle for clients.
    #[must_use]
    pub fn bundle(&self) -> String {
        [Some(&self.current), self.next.as_ref(), self.previous.as_ref()]
            .into_iter()
            .flatten()
            .map(|authority| authority.certificate.as_str())
            .collect()
    }

    /// Builds the server configuration.
    ///
    /// # Errors
    /// If the certificate or key is malformed, or if they do not match.
    pub fn server_config(&self) -> Result<Arc<ServerConfig>, TlsError> {
        server_config(&self.leaf.certificate, self.leaf.key.pem())
    }
}

/// Builds a server configuration from a PEM certificate chain and key.
///
/// # Errors
/// If they are malformed or do not match.
pub fn server_config(chain: &str, key: &str) -> Result<Arc<ServerConfig>, TlsError> {
    let chain = CertificateDer::pem_slice_iter(chain.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| TlsError::Unusable(error.to_string()))?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
        .map_err(|_| TlsError::Unusable("the private key cannot be read".into()))?;

    let mut config =
        ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| TlsError::Unusable(error.to_string()))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Why a certificate could not be issued or loaded.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The stored certificate or key is invalid.
    #[error("the certificate cannot be used: {0}")]
    Unusable(String),
    /// Key generation or signing failed.
    #[error("cannot issue a certificate: {0}")]
    Issue(#[from] rcgen::Error),
    /// The signing CA has no private key.
    #[error("the signing CA has no private key")]
    NoKey,
}

/// The next rotation step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateStep {
    /// Create a CA and a server certificate.
    CreateAll,
    /// Add the next CA to the bundle.
    IntroduceCa,
    /// Start signing with the next CA.
    PromoteCa,
    /// Remove the expired CA from the bundle.
    DropPrevious,
    /// Replace a server certificate that expires soon, is not valid yet or has the wrong names.
    RenewLeaf,
    /// Nothing to do until this time.
    Keep(Timestamp),
}

/// Decides whether the CA or the serving certificate needs renewal at `now`.
#[must_use]
pub fn plan(material: Option<&Material>, names: &[String], now: Timestamp) -> CertificateStep {
    let Some(material) = material else {
        return CertificateStep::CreateAll;
    };

    if let Some(next) = material.next.as_ref().filter(|next| next.not_after > now) {
        if now >= promotion_time(&material.current, next) {
            return CertificateStep::PromoteCa;
        }
    } else if material.current.not_after <= now {
        return CertificateStep::CreateAll;
    } else if now >= material.current.not_after - CA_RENEW_BEFORE {
        return CertificateStep::IntroduceCa;
    }

    if material
        .previous
        .as_ref()
        .is_some_and(|previous| previous.not_after <= now)
    {
        return CertificateStep::DropPrevious;
    }

    let leaf = &material.leaf;
    if now >= leaf.not_after - LEAF_RENEW_BEFORE
        || leaf.not_before > now
        || leaf.names != names
        || leaf.issuer != material.current.name
    {
        return CertificateStep::RenewLeaf;
    }

    let next_ca_step = match &material.next {
        Some(next) => promotion_time(&material.current, next),
        None => material.current.not_after - CA_RENEW_BEFORE,
    };
    let mut until = next_ca_step.min(leaf.not_after - LEAF_RENEW_BEFORE);
    if let Some(previous) = &material.previous {
        until = until.min(previous.not_after);
    }
    CertificateStep::Keep(until)
}

/// When the `next` CA starts to sign: after the [`OVERLAP`], or as soon as a new server certificate would outlive the
/// `current` CA.
fn promotion_time(current: &Authority, next: &Authority) -> Timestamp {
    (next.made + OVERLAP).min(current.not_after - LEAF_VALIDITY)
}

/// The result of [`renew`].
#[derive(Debug)]
pub struct Renewal {
    /// The new certificates, if any step was due.
    pub changed: Option<Material>,
    /// The time of the next step.
    pub due: Timestamp,
}

/// Performs all due steps.
///
/// # Errors
/// If a key cannot be generated, or the signing CA has no valid key.
pub fn renew(mut material: Option<Material>, names: &[String], now: Timestamp) -> Result<Renewal, TlsError> {
    let mut changed = false;
    loop {
        let step = plan(material.as_ref(), names, now);
        if let CertificateStep::Keep(until) = step {
            return Ok(Renewal {
                changed: if changed { material } else { None },
                due: until,
            });
        }
        material = Some(apply_step(step, material, names, now)?);
        changed = true;
    }
}

fn apply_step(
    step: CertificateStep,
    material: Option<Material>,
    names: &[String],
    now: Timestamp,
) -> Result<Material, TlsError> {
    let mut material = match material {
        Some(material) if step != CertificateStep::CreateAll => material,
        _ => {
            let current = authority(now)?;
            let leaf = leaf(&current, names, now)?;
            return Ok(Material {
                current,
                next: None,
                previous: None,
                leaf,
            });
        }
    };

    match step {
        CertificateStep::CreateAll | CertificateStep::Keep(_) => {}
        CertificateStep::IntroduceCa => material.next = Some(authority(now)?),
        CertificateStep::PromoteCa => {
            if let Some(next) = material.next.take() {
                let mut old = std::mem::replace(&mut material.current, next);
                old.key = None;
                material.previous = Some(old);
                material.leaf = leaf(&material.current, names, now)?;
            }
        }
        CertificateStep::DropPrevious => material.previous = None,
        CertificateStep::RenewLeaf => material.leaf = leaf(&material.current, names, now)?,
    }
    Ok(material)
}

fn parameters(names: Vec<String>, from: Timestamp, to: Timestamp) -> Result<CertificateParams, TlsError> {
    // Adding to the epoch avoids a direct dependency on the `time` crate, which `rcgen` uses.
    let epoch = rcgen::date_time_ymd(1970, 1, 1);

    let mut parameters = CertificateParams::new(names)?;
    parameters.not_before = epoch + since_epoch(from);
    parameters.not_after = epoch + since_epoch(to);
    Ok(parameters)
}

fn since_epoch(time: Timestamp) -> std::time::Duration {
    std::time::Duration::from_secs(u64::try_from(time.as_second()).unwrap_or_default())
}

fn authority_parameters(name: &str, from: Timestamp, to: Timestamp) -> Result<CertificateParams, TlsError> {
    let mut parameters = parameters(Vec::new(), from, to)?;
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(parameters)
}

fn authority(now: Timestamp) -> Result<Authority, TlsError> {
    let key = KeyPair::generate()?;
    let name = format!("holdfast authority {now:.0}");
    let not_after = now + CA_VALIDITY;
    let certificate = authority_parameters(&name, now - DAY, not_after)?.self_signed(&key)?;

    Ok(Authority {
        name,
        certificate: certificate.pem(),
        key: Some(PrivateKey(key.serialize_pem())),
        made: now,
        not_after,
    })
}

fn leaf(authority: &Authority, names: &[String], now: Timestamp) -> Result<Leaf, TlsError> {
    let authority_key = authority.key.as_ref().ok_or(TlsError::NoKey)?;
    // Only name and key of the issuer matter for a signature; its validity is in its own certificate.
    let issuer = Issuer::new(
        authority_parameters(&authority.name, authority.made, authority.not_after)?,
        KeyPair::from_pem(&authority_key.0)?,
    );

    let not_before = now - CLOCK_SKEW;
    let not_after = (now + LEAF_VALIDITY).min(authority.not_after);
    let mut parameters = parameters(names.to_vec(), not_before, not_after)?;
    let common_name = names.first().map_or("holdfast", String::as_str);
    parameters.distinguished_name.push(
        DnType::CommonName,
        common_name.chars().take(MAX_COMMON_NAME).collect::<String>(),
    );
    parameters.use_authority_key_identifier_extension = true;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

    let key = KeyPair::generate()?;
    let certificate = parameters.signed_by(&key, &issuer)?;
    Ok(Leaf {
        certificate: certificate.pem(),
        key: PrivateKey(key.serialize_pem()),
        issuer: authority.name.clone(),
        names: names.to_vec(),
        not_before,
        not_after,
    })
}

#[cfg(test)]
#[path = "tls_tests.rs"]
mod tests;
