//! Checks with an uncached API request whether a BackupJob name already exists.

use holdfast_api::backups::BackupJob;
use kube::{Api, Client};
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

/// Well below the webhook timeout.
const PATIENCE: Duration = Duration::from_secs(2);

/// The name could not be looked up.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot check whether BackupJob {namespace}/{name} already exists: {why}; try again")]
pub struct NameError {
    /// `metadata.namespace`.
    pub namespace: String,
    /// `metadata.name`.
    pub name: String,
    /// The API error or timeout.
    pub why: String,
}

/// The future returned by a name lookup.
pub type Looked<'a> = Pin<Box<dyn Future<Output = Result<bool, NameError>> + Send + 'a>>;

/// Looks up BackupJobs by name.
pub trait Names: Send + Sync + 'static {
    /// Whether a BackupJob of this name exists now.
    fn exists<'a>(&'a self, namespace: &'a str, name: &'a str) -> Looked<'a>;
}

/// Looks up BackupJobs on the API server.
pub struct KubeNames(pub Client);

impl Names for KubeNames {
    fn exists<'a>(&'a self, namespace: &'a str, name: &'a str) -> Looked<'a> {
        Box::pin(async move {
            let jobs: Api<BackupJob> = Api::namespaced(self.0.clone(), namespace);
            let error = |why: String| NameError {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                why,
            };
            match tokio::time::timeout(PATIENCE, jobs.get_metadata_opt(name)).await {
                Ok(Ok(job)) => Ok(job.is_some()),
                Ok(Err(refused)) => Err(error(refused.to_string())),
                Err(_) => Err(error(format!("timed out after {} s", PATIENCE.as_secs()))),
            }
        })
    }
}
