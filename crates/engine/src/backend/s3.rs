//! The S3 backend: its credentials, kopia's arguments for it, and its client.

use super::checksum::{Signer, WithChecksum};
use super::client::{self, Connector};
use super::listing::{self, Depth};
use super::{Error, KopiaStorage, MountedFiles, finish_within, identity, path_flag, request_runtime};
use crate::outage::Outage;
use crate::{EngineError, ErrorClass, Password, diagnosis};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_protocol::BACKEND_CA;
use holdfast_protocol::backend::BucketAccess;
use holdfast_s3::region;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector as _, ReqwestConnector};
use object_store::{Certificate, ClientOptions, ObjectStoreExt as _, StaticCredentialProvider};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs, io};

// The Secret's keys are also the names of kopia's environment variables.
const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const SESSION_TOKEN: &str = "AWS_SESSION_TOKEN";

/// An S3 bucket and its credentials.
#[derive(Debug, Clone)]
pub struct Bucket {
    /// The settings from the job spec.
    pub access: BucketAccess,
    /// PEM CA bundle to trust instead of the system's.
    pub ca_bundle: Option<String>,
    /// Credentials for the bucket. `None` uses the pod's workload identity.
    pub keys: Option<S3Credentials>,
}

#[derive(Debug, Clone)]
pub struct S3Credentials {
    /// `AWS_ACCESS_KEY_ID`.
    pub id: String,
    /// `AWS_SECRET_ACCESS_KEY`.
    pub secret: Password,
    /// `AWS_SESSION_TOKEN`.
    pub session: Option<Password>,
}

/// The time limit for requests without which an operation can continue.
const OPTIONAL_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

impl Bucket {
    pub(super) fn load(access: &BucketAccess, files: &MountedFiles<'_>) -> Result<Self, EngineError> {
        let ca_bundle = if access.private_ca {
            Some(files.required(BACKEND_CA)?)
        } else {
            None
        };

        let keys = if access.workload_identity {
            identity::check()?;
            None
        } else {
            Some(S3Credentials {
                id: files.required(KEY_ID)?,
                secret: Password::new(files.required(SECRET_KEY)?),
                session: files.optional(SESSION_TOKEN)?.map(Password::new),
            })
        };

        Ok(Self {
            access: access.clone(),
            ca_bundle,
            keys,
        })
    }

    pub(super) fn kopia_storage(&self, home: &Path) -> io::Result<KopiaStorage> {
        let BucketAccess {
            name,
            prefix,
            endpoint,
            region,
            disable_tls,
            insecure_skip_verify,
            private_ca: _,
            point_in_time,
            workload_identity: _,
        } = &self.access;

        let flags = [
            Some("s3".to_owned()),
            Some(format!("--bucket={name}")),
            (!prefix.is_empty()).then(|| format!("--prefix={prefix}")),
            endpoint.as_ref().map(|endpoint| format!("--endpoint={endpoint}")),
            region.as_ref().map(|region| format!("--region={region}")),
            disable_tls.then(|| "--disable-tls".to_owned()),
            insecure_skip_verify.then(|| "--disable-tls-verification".to_owned()),
            point_in_time.map(|time| format!("--point-in-time={time}")),
        ];
        let mut arguments: Vec<OsString> = flags.into_iter().flatten().map(Into::into).collect();

        if let Some(pem) = &self.ca_bundle {
            let file = home.join(BACKEND_CA);
            fs::write(&file, pem)?;
            arguments.push(path_flag("--root-ca-pem-path=", &file));
        }

        let Some(keys) = &self.keys else {
            // kopia requires both flags, and looks for an identity if they are empty.
            arguments.extend(["--access-key=", "--secret-access-key="].map(OsString::from));
            return Ok(KopiaStorage {
                arguments,
                environment: identity::environment(),
                ..KopiaStorage::default()
            });
        };

        let mut secrets = vec![(SECRET_KEY, keys.secret.clone())];
        secrets.extend(keys.session.clone().map(|token| (SESSION_TOKEN, token)));
        Ok(KopiaStorage {
            arguments,
            // The access key ID is not secret and may be a common word.
            environment: vec![(KEY_ID, keys.id.clone())],
            secrets,
            ..KopiaStorage::default()
        })
    }

    /// The settings of [`Self::kopia_storage`] as in kopia's config file, where null is the default (kopia's `s3.Options`).
    pub(super) fn kopia_config(&self) -> Value {
        let access = &self.access;
        let keys = self.keys.as_ref();

        json!({
            "bucket": access.name,
            "prefix": access.prefix,
            "endpoint": access.endpoint.as_deref().unwrap_or("s3.amazonaws.com"),
            "region": access.region,
            "doNotUseTLS": access.disable_tls,
            "doNotVerifyTLS": access.insecure_skip_verify,
            "rootCA": self.ca_bundle.as_ref().map(|pem| BASE64_STANDARD.encode(pem)),
            "pointInTime": access.point_in_time,
            "accessKeyID": keys.map(|keys| &keys.id),
            "secretAccessKey": keys.map(|keys| keys.secret.expose()),
            "sessionToken": keys.and_then(|keys| keys.session.as_ref()).map(Password::expose),
        })
    }

    /// The bucket with the region that the server names, unless one is configured.
    pub(super) fn with_region(&self) -> Self {
        let mut bucket = self.clone();
        bucket.access.region = bucket.access.region.or_else(|| self.discover_region());
        bucket
    }

    fn discover_region(&self) -> Option<String> {
        let http = self.http_client().ok()?;
        let credentials = self.credentials().ok()?;
        let url = format!("{}/{}", self.url(), self.access.name);

        finish_within(OPTIONAL_REQUEST_TIMEOUT, async {
            let credential = credentials.get_credential().await.ok()?;
            region::discover(&http, &credential, &url).await
        })?
    }

    /// A client for the requests that `object_store` cannot send.
    pub(super) fn http_client(&self) -> Result<HttpClient, Error> {
        Ok(ReqwestConnector::default().connect(&self.client_options()?)?)
    }

    fn signing_region(&self) -> &str {
        self.access.region.as_deref().unwrap_or(region::DEFAULT)
    }

    pub(super) fn url(&self) -> String {
        let scheme = if self.access.disable_tls { "http" } else { "https" };
        match self.access.endpoint.as_deref() {
            // The global endpoint of AWS serves path-style requests only for us-east-1.
            None | Some("s3.amazonaws.com") => format!("https://s3.{}.amazonaws.com", self.signing_region()),
            Some(endpoint) => format!("{scheme}://{endpoint}"),
        }
    }

    pub(super) fn signer(&self) -> Result<Signer, Error> {
        Ok(Signer {
            credentials: self.credentials()?,
            region: self.signing_region().to_owned(),
        })
    }

    fn credentials(&self) -> Result<AwsCredentialProvider, Error> {
        let Some(keys) = &self.keys else {
            return identity::provider();
        };
        Ok(Arc::new(StaticCredentialProvider::new(AwsCredential {
            key_id: keys.id.clone(),
            secret_key: keys.secret.expose().to_owned(),
            token: keys.session.as_ref().map(|token| token.expose().to_owned()),
        })))
    }

    pub(super) fn store(&self) -> Result<AmazonS3, Error> {
        let options = self.client_options()?;
        let signer = self.signer()?;
        let credentials = Arc::clone(&signer.credentials);
        let http = HttpClient::new(WithChecksum {
            inner: client::http(&options)?,
            signer: Some(signer),
        });

        let builder = AmazonS3Builder::new()
            .with_bucket_name(&self.access.name)
            .with_region(self.signing_region())
            .with_endpoint(self.url())
            .with_credentials(credentials)
            .with_virtual_hosted_style_request(false)
            .with_client_options(options)
            .with_http_connector(Connector(http))
            // As in the CLIs of both engines, TLS and the signed MD5 protect an upload without a second hash.
            .with_unsigned_payload(!self.access.disable_tls)
            // The engine deletes one object at a time, and some servers lack `DeleteObjects`.
            .with_disable_bulk_delete(true)
            .with_retry(client::retries());
        Ok(builder.build()?)
    }

    /// Requests an object that does not exist. Fails only during an outage, because kopia accepts some certificates and
    /// servers that this client does not.
    pub(super) fn check_available(&self, context: &str, timeout: Duration) -> Result<(), EngineError> {
        let Ok(store) = self.store() else {
            return Ok(());
        };
        let key = format!("{}holdfast-probe", self.access.prefix).into();

        let why = match finish_within(timeout, store.get(&key)) {
            Some(Ok(_)) => return Ok(()),
            Some(Err(cause)) => diagnosis::with_root_cause(&cause),
            None => {
                let why = format!("{} did not answer within {} s", self.url(), timeout.as_secs());
                let advice = diagnosis::NO_ANSWER_ADVICE;
                return Err(EngineError::new(ErrorClass::Unreachable, context, why, advice));
            }
        };

        let error = EngineError::storage(context, why);
        if error.outage == Outage::Certain {
            return Err(error);
        }
        Ok(())
    }

    pub(super) fn list_first_pages(&self) -> Result<(), Error> {
        const PAGES: usize = 4;

        let store = self.store()?;
        let pages = listing::pages(&store, &self.access.prefix, Depth::Children)
            .try_filter(|page| std::future::ready(!page.objects.is_empty()));
        let listed = finish_within(
            OPTIONAL_REQUEST_TIMEOUT,
            pages.take(PAGES).try_collect::<Vec<_>>(),
        );
        listed.ok_or("the server does not answer")??;
        Ok(())
    }

    pub(super) fn test_write(&self, name: &str) -> Option<object_store::Error> {
        const SIZE: usize = 4096;

        let key = object_store::path::Path::parse(format!("{}{name}", self.access.prefix)).ok()?;
        let store = self.store().ok()?;

        finish_within(OPTIONAL_REQUEST_TIMEOUT, async {
            let written = store.put(&key, vec![0_u8; SIZE].into()).await;
            if written.is_ok() {
                let _ = store.delete(&key).await;
            }
            written.err()
        })?
    }

    /// The key of any object under the exact prefix, other than the prefix's own directory marker.
    pub(super) fn any_key(&self) -> Result<Option<String>, Error> {
        let store = self.store()?;
        let runtime = request_runtime()?;
        let directory_marker = self.access.prefix.trim_end_matches('/');

        let mut pages = pin!(listing::pages(&store, &self.access.prefix, Depth::All));
        while let Some(page) = runtime.block_on(pages.try_next())? {
            let mut objects = page.objects.into_iter();
            let found =
                objects.find(|object| object.size > 0 || object.location.as_ref() != directory_marker);
            if let Some(object) = found {
                return Ok(Some(object.location.to_string()));
            }
        }
        Ok(None)
    }

    pub(super) fn client_options(&self) -> Result<ClientOptions, Error> {
        let options = client::options()
            .with_allow_http(self.access.disable_tls)
            .with_allow_invalid_certificates(self.access.insecure_skip_verify);
        let Some(pem) = &self.ca_bundle else {
            return Ok(options);
        };

        let certificates = Certificate::from_pem_bundle(pem.as_bytes())
            .map_err(|cause| format!("cannot parse the CA bundle: {cause}"))?;
        if certificates.is_empty() {
            return Err("the CA bundle contains no certificate".into());
        }

        Ok(certificates.into_iter().fold(
            options.with_no_system_certificates(true),
            ClientOptions::with_root_certificate,
        ))
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3 bucket {}", self.access.name)?;
        if !self.access.prefix.is_empty() {
            write!(f, ", prefix {}", self.access.prefix)?;
        }
        match &self.access.endpoint {
            Some(endpoint) => write!(f, ", on {endpoint}"),
            None => Ok(()),
        }
    }
}
