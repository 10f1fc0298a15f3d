//! Workload identity for S3: obtains temporary keys with the token that the EKS pod identity webhook adds to a pod.
//!
//! kopia and `object_store` each exchange the token and renew the keys before they expire.

use super::{Error, auth, request_runtime};
use crate::{EngineError, ErrorClass};
use object_store::RetryConfig;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredentialProvider};
use std::env;
use std::fmt::Display;
use std::time::Duration;

/// The variables that the webhook sets for IAM roles for service accounts (IRSA), and for EKS Pod Identity.
const MECHANISMS: [[(&str, Key); 2]; 2] = [
    [
        ("AWS_ROLE_ARN", Key::RoleArn),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
    ],
    [
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            Key::ContainerCredentialsFullUri,
        ),
        (
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            Key::ContainerAuthorizationTokenFile,
        ),
    ],
];
const REGION: &str = "AWS_REGION";

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// The webhook's variables that are set. None of them is secret.
pub(super) fn environment() -> Vec<(&'static str, String)> {
    let names = MECHANISMS.into_iter().flatten().map(|(name, _)| name);
    names
        .chain([REGION])
        .filter_map(|name| Some((name, variable(name)?)))
        .collect()
}

/// The client's settings for one of the [`MECHANISMS`]. `None` unless both of its variables are set.
fn settings_of(mechanism: [(&str, Key); 2]) -> Option<Vec<(Key, String)>> {
    mechanism
        .into_iter()
        .map(|(name, key)| Some((key, variable(name)?)))
        .collect()
}

/// A source of keys that ignores the bucket's TLS options. Fails if the pod has no identity, because both clients
/// would then use the role of the node.
pub(super) fn provider() -> Result<AwsCredentialProvider, Error> {
    let settings = MECHANISMS
        .into_iter()
        .find_map(settings_of)
        .ok_or("the pod has neither an IRSA nor an EKS Pod Identity token")?;
    let sts = match variable(REGION) {
        Some(region) if region.starts_with("cn-") => format!("https://sts.{region}.amazonaws.com.cn"),
        Some(region) => format!("https://sts.{region}.amazonaws.com"),
        None => "https://sts.amazonaws.com".to_owned(),
    };

    let mut builder = AmazonS3Builder::new()
        .with_bucket_name("unused")
        .with_config(Key::StsEndpoint, sts)
        .with_retry(RetryConfig {
            max_retries: 5,
            retry_timeout: Duration::from_secs(30),
            ..RetryConfig::default()
        });
    for (key, value) in settings {
        builder = builder.with_config(key, value);
    }

    let store = builder.build()?;
    Ok(store.credentials().clone())
}

fn failed(class: ErrorClass, why: impl Display) -> EngineError {
    let advice = "Check that the ServiceAccount in auth.workloadIdentity is bound to an IAM role that trusts \
        it, and that the pod can reach AWS STS";
    EngineError::new(class, "cannot obtain S3 keys with workload identity", why, advice)
}

/// Exchanges the token once to report any failure, which kopia hides by sending anonymous requests.
pub(super) fn check() -> Result<(), EngineError> {
    let provider = provider().map_err(|why| failed(ErrorClass::CredentialsRefused, why))?;
    let runtime = request_runtime().map_err(|cause| failed(ErrorClass::Failed, cause))?;

    match runtime
        .block_on(provider.get_credential())
        .map_err(|cause| cause.to_string())
    {
        Ok(_) => Ok(()),
        Err(why) if auth::is_auth_error(&why) => Err(failed(ErrorClass::CredentialsRefused, why)),
        Err(why) => Err(failed(ErrorClass::Unreachable, why)),
    }
}
