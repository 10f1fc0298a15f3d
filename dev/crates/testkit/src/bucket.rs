//! Command-line arguments that select an S3 bucket.

use anyhow::{Context, Result};
use object_store::aws::{AmazonS3, AmazonS3Builder};

/// An S3 bucket. Credentials come from the standard `AWS_*` environment variables.
#[derive(Debug, Clone, clap::Args)]
pub struct Bucket {
    /// URL of the S3 server.
    #[arg(long)]
    pub endpoint: String,
    /// Name of the bucket.
    #[arg(long = "bucket")]
    pub name: String,
}

impl Bucket {
    /// Creates a client for the bucket.
    pub fn open(&self) -> Result<AmazonS3> {
        AmazonS3Builder::from_env()
            .with_endpoint(&self.endpoint)
            .with_allow_http(true)
            .with_bucket_name(&self.name)
            .with_region("us-east-1")
            // The default gives up within seconds, but a new Service can take longer to become reachable.
            .with_retry(object_store::RetryConfig {
                max_retries: 100,
                ..Default::default()
            })
            .build()
            .context("invalid bucket settings")
    }
}
