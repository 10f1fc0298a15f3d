//! Waits until the backups in a newly connected Repository have their Snapshot objects.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use holdfast_api::Repository;
use kube::ResourceExt as _;

use crate::client::connect::Connection;
use crate::client::text::printable;
use crate::client::{objects, runs};
use crate::terminal::transcript::{self, tell};

/// Returns when the first scan has ended or cannot start. Warns if backups may still lack their objects.
///
/// # Errors
/// Fails if `deadline` passes or the Repository cannot be read.
pub async fn wait(
    connection: &Connection,
    mut repository: Repository,
    deadline: Option<Instant>,
) -> Result<()> {
    let name = repository.name_any();
    let mut is_announced = false;
    loop {
        let status = repository.status.unwrap_or_default();
        let catalog = status.catalog.unwrap_or_default();
        let obstacle = runs::obstacle(&status.conditions).map(|ready| ready.message.clone());
        if let Some(cause) = catalog.last_error.or(obstacle) {
            let cause = printable(&cause);
            transcript::warn(&format!(
                "the list of backups in Repository {name} may be incomplete: {cause}"
            ));
            return Ok(());
        }
        if catalog.last_refresh_at.is_some() || repository.spec.suspend {
            return Ok(());
        }
        ensure!(
            deadline.is_none_or(|deadline| Instant::now() < deadline),
            "timed out waiting for the list of backups in Repository {name}: run the command again"
        );
        if !is_announced {
            tell!("repository/{name}: Listing the backups.");
            is_announced = true;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        repository = objects::get(connection, &name).await?;
    }
}
