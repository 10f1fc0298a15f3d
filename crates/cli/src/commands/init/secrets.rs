//! Builds and stores the Secrets with a repository's password and storage credentials.

use std::collections::BTreeMap;
#[cfg(not(test))]
use std::env::var;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_api::backend::BackendSecret;
use holdfast_api::names::ARGO_CD_NO_PRUNE;
use holdfast_api::repository::RepositorySpec;
use holdfast_protocol::password;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;

use super::Args;
#[cfg(test)]
use super::recovery_tests::var;
use crate::backups::runs;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::patch::{MergePatch, RequestMode};
use crate::terminal::transcript;

/// The random bytes in a generated password.
const PASSWORD_BYTES: usize = 24;
const MAX_SECRET_BYTES: u64 = 1 << 20;

const SESSION_TOKEN: &str = "AWS_SESSION_TOKEN";
const TEMPORARY_KEYS: &str = "AWS_SESSION_TOKEN is set, so the keys are temporary, and backups stop when they expire. \
    Use permanent keys and unset that variable, use workload identity (spec.backend.s3.auth.workloadIdentity), or give \
    --credentials-secret a Secret that another tool renews";

/// Reads the value for the Secret from a file, or from standard input for `-`. For an existing repository, that is the
/// exact bytes, of which a Job tries each reading.
pub fn read_password(file: &Path, is_new: bool) -> Result<Vec<u8>> {
    let read = || {
        let mut bytes = Vec::new();
        if file == Path::new("-") {
            std::io::stdin().take(MAX_SECRET_BYTES).read_to_end(&mut bytes)?;
        } else {
            std::fs::File::open(file)?
                .take(MAX_SECRET_BYTES)
                .read_to_end(&mut bytes)?;
        }
        password::readings(&bytes).map_err(anyhow::Error::msg)?;

        let text = password::for_new_repository(&bytes).and_then(|text| match text.contains(['\n', '\r']) {
            true => Err("the password has a line break before its end".to_owned()),
            false => Ok(text.into_bytes()),
        });
        let text = super::refuse_if_new(text, is_new)?;
        anyhow::Ok(if is_new { text } else { bytes })
    };
    read().with_context(|| format!("cannot use the password in {}", file.display()))
}

/// Whether the password has the form of those that `init` generates. Users keep any other one themselves.
pub fn is_generated(password: &[u8]) -> bool {
    password.len() == 2 * PASSWORD_BYTES && password.iter().all(u8::is_ascii_hexdigit)
}

/// The value of a Secret's key; empty if the key is missing.
pub fn value<'a>(secret: &'a Secret, key: &str) -> &'a [u8] {
    let found = secret.data.as_ref().and_then(|data| data.get(key));
    found.map_or(&[], |bytes| &bytes.0)
}

/// The facts that decide whether `init` stores a password, and which.
pub struct PasswordChoice<'a> {
    /// The value in the existing Secret.
    pub stored: Option<&'a [u8]>,
    /// The contents of `--password-file`.
    pub given: Option<Vec<u8>>,
    pub saved: Option<Vec<u8>>,
    pub has_backups: bool,
}

impl PasswordChoice<'_> {
    /// The password to store in the Secret with this name, or `None` if the Secret exists.
    ///
    /// # Errors
    /// If the given password differs from the stored one, or if there are backups but no password.
    pub fn decide(self, secret: &str, namespace: &str) -> Result<Option<Vec<u8>>> {
        match (self.stored, self.given) {
            (Some(stored), Some(given)) if !password::is_same(stored, &given) => bail!(
                "Secret {secret} already holds another password, so nothing was changed. Omit --password-file to use \
                 it. If no backup was made with it, delete it and try again:\n    kubectl delete secret {secret} -n {namespace}"
            ),
            (Some(_), _) => Ok(None),
            (None, Some(given)) => Ok(Some(given)),
            (None, None) if self.saved.is_some() => Ok(self.saved),
            (None, None) if self.has_backups => {
                bail!("an existing repository needs its password: add --password-file FILE")
            }
            (None, None) => generate_password().map(Some),
        }
    }
}

fn generate_password() -> Result<Vec<u8>> {
    let mut bytes = [0_u8; PASSWORD_BYTES];
    let random = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    random
        .fill(&mut bytes)
        .map_err(|_| anyhow!("cannot generate a password: use --password-file"))?;
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat().into())
}

pub fn password_secret(namespace: &str, repository: &RepositorySpec, password: &[u8]) -> Secret {
    let reference = &repository.encryption.password_secret_ref;
    let mut secret = secret(namespace, &reference.name, BTreeMap::new());
    secret.immutable = Some(true);
    match str::from_utf8(password) {
        Ok(text) => secret.string_data = Some([(reference.key.clone(), text.to_owned())].into()),
        Err(_) => secret.data = Some([(reference.key.clone(), ByteString(password.into()))].into()),
    }
    secret
}

/// A Secret that Flux, Argo CD and Helm never prune, because the backups outlive the manifests.
fn secret(namespace: &str, name: &str, values: BTreeMap<String, String>) -> Secret {
    let annotations = [
        ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
        ARGO_CD_NO_PRUNE,
        ("helm.sh/resource-policy", "keep"),
    ];
    Secret {
        metadata: ObjectMeta {
            annotations: Some(
                annotations
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .into(),
            ),
            ..objects::metadata(namespace, name)
        },
        string_data: Some(values),
        ..Secret::default()
    }
}

/// The Secret with the credentials from the environment, or `None` to use the one in the cluster.
pub async fn credentials(
    connection: &Connection,
    needed: BackendSecret<'_>,
    args: &Args,
    has_backups: bool,
) -> Result<Option<Secret>> {
    let name = &needed.reference.name;
    let from_environment = args.credentials_secret.is_none();
    if from_environment
        && let Some(secret) = environment_credentials(&connection.namespace, &needed, has_backups)?
    {
        return Ok(Some(secret));
    }

    if objects::find::<Secret>(connection, name).await?.is_some() {
        return Ok(None);
    }
    ensure!(
        from_environment,
        "there is no Secret {name} in namespace {}: create it first",
        connection.namespace
    );
    Err(missing_credentials(&needed))
}

/// The Secret with the credentials from the environment; `None` if it has none.
///
/// # Errors
/// If they are incomplete or temporary. If the repository `has_backups`, temporary keys only cause a warning, because
/// they may be all that a user has for a recovery.
pub fn environment_credentials(
    namespace: &str,
    needed: &BackendSecret<'_>,
    has_backups: bool,
) -> Result<Option<Secret>> {
    let keys = needed.required_keys.iter().chain(needed.optional_keys);
    let found: BTreeMap<String, String> = keys
        .filter_map(|key| Some(((*key).to_owned(), var(key).ok()?)))
        .filter(|(_, value)| !value.is_empty())
        .collect();
    if found.is_empty() {
        return Ok(None);
    }

    ensure!(
        needed.required_keys.iter().all(|key| found.contains_key(*key)),
        missing_credentials(needed)
    );
    if found.contains_key(SESSION_TOKEN) {
        ensure!(has_backups, "{TEMPORARY_KEYS}. Nothing was changed.");
        transcript::warn(TEMPORARY_KEYS);
    }
    Ok(Some(secret(namespace, &needed.reference.name, found)))
}

pub fn missing_credentials(needed: &BackendSecret<'_>) -> anyhow::Error {
    let keys = match needed.required_keys {
        [] => needed.optional_keys.join(" or "),
        required => required.join(" and "),
    };
    anyhow!("the storage needs credentials: set {keys} in the environment, or use --credentials-secret")
}

/// Creates the Secret, or replaces only its credentials, because a Secret that a user wrote can also hold the password.
pub async fn store_credentials(connection: &Connection, secret: &Secret) -> Result<()> {
    let name = secret.name_any();
    if objects::find::<Secret>(connection, &name).await?.is_none() {
        return runs::create(connection, secret, RequestMode::Persist)
            .await
            .map(drop);
    }

    // A token belongs to the keys that it came with, so the patch removes any old one. A new token is not removed,
    // because `stringData` takes precedence over `data`.
    let tokens =
        [SESSION_TOKEN, "AZURE_STORAGE_SAS_TOKEN"].map(|key| (key.to_owned(), ByteString::default()));
    let with_tokens = Secret {
        data: Some(tokens.into()),
        ..Secret::default()
    };
    let patch = MergePatch::of(&with_tokens, |stored| {
        stored.data = Some(BTreeMap::new());
        stored.string_data = secret.string_data.clone();
    });

    objects::patch::<Secret>(connection, &name, &patch, RequestMode::Persist)
        .await
        .map(drop)
}
