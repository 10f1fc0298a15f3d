//! The console's page that shows what `restore --all` would do, before the user starts it.

use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_api::Repository;
use serde_json::json;
use tokio::time::Instant;

use super::Console;
use super::http::Params;
use super::render::Page;
use crate::backups::restore_user::allows_root;
use crate::client::objects;
use crate::commands::restore::all::plan::{Action, RecoveryPlan};
use crate::terminal::scan;
use crate::terminal::transcript::{SharedTranscript, recording};

/// How long the page waits for the first scan of the namespace's repositories.
const SCAN_LIMIT: Duration = Duration::from_secs(120);

/// Renders the recovery plan of the request's namespace. Changes nothing in the cluster.
pub async fn review(console: &Console, params: &Params) -> Result<Page> {
    let namespace = params.namespace()?.context("choose a namespace first")?;
    let connection = console.within(Some(namespace));
    let deadline = Instant::now().checked_add(SCAN_LIMIT);
    let transcript = SharedTranscript::default();
    for repository in objects::list::<Repository>(&connection, Some(namespace), None).await? {
        recording(transcript.clone(), scan::wait(&connection, repository, deadline)).await?;
    }
    let snapshots = objects::list(&connection, Some(namespace), None).await?;
    let pvcs = objects::list(&connection, Some(namespace), None).await?;
    let restores = objects::list(&connection, Some(namespace), None).await?;
    let plan = RecoveryPlan::new(&snapshots, None, &pvcs, &restores);
    let remarks = plan.remarks(namespace, allows_root(&connection).await);
    Ok(Page::new(
        "recovery.html",
        json!({
            "steps": plan.steps.iter().map(|step| step.row(None)).collect::<Vec<_>>(),
            "count": plan.steps.iter().filter(|step| step.action == Action::Restore).count(),
            "remarks": remarks, "left_out": plan.left_out(namespace),
            "warnings": transcript.take().warnings,
        }),
    ))
}
