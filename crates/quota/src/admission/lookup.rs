//! Checks with an uncached API request whether a BackupJob name already exists.

use holdfast_api::backups::BackupJob;
use kube::{Api, Client};
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

/// Well below the webhook timeout.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The name could not be looked up.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot check whether BackupJob {namespace}/{name} already exists: {cause}; try again")]
pub struct LookupError {
    pub namespace: String,
    pub name: String,
    /// The API error or timeout.
    pub cause: String,
}

/// The future returned by a name lookup.
pub type LookupFuture<'a> = Pin<Box<dyn Future<Output = Result<bool, LookupError>> + Send + 'a>>;

/// Looks up BackupJobs by name.
pub trait JobLookup: Send + Sync + 'static {
    /// Whether a BackupJob of this name exists now.
    ///
    /// # Errors
    ///
    /// [`LookupError`] if the request fails or times out.
    fn exists<'a>(&'a self, namespace: &'a str, name: &'a str) -> LookupFuture<'a>;
}

/// Looks up BackupJobs on the API server.
pub struct KubeJobLookup(pub Client);

impl JobLookup for KubeJobLookup {
    fn exists<'a>(&'a self, namespace: &'a str, name: &'a str) -> LookupFuture<'a> {
        Box::pin(async move {
            let jobs: Api<BackupJob> = Api::namespaced(self.0.clone(), namespace);
            let error = |cause: String| LookupError {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                cause,
            };

            match tokio::time::timeout(TIMEOUT, jobs.get_metadata_opt(name)).await {
                Ok(Ok(job)) => Ok(job.is_some()),
                Ok(Err(failure)) => Err(error(failure.to_string())),
                Err(_) => Err(error(format!("timed out after {} s", TIMEOUT.as_secs()))),
            }
        })
    }
}
