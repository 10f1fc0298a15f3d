//! The console's page that shows what `restore --all` would do, before the user starts it.

use std::time::Duration;

use anyhow::Result;
use serde_json::json;
use tokio::time::Instant;

use super::Console;
use super::http::Params;
use super::render::Page;
use crate::client::clock;
use crate::client::objects;
use crate::commands::restore::all::describe::{self, Layout, Row};
use crate::recovery::namespace::NamespaceObjects;
use crate::recovery::plan::{Action, Plan};
use crate::recovery::storage::{Storage, StorageFlags};
use crate::terminal::choose;
use crate::terminal::transcript::{SharedTranscript, recording};

/// How long the page waits for a scan of the namespace's repositories.
const SCAN_LIMIT: Duration = Duration::from_secs(120);

/// Renders the recovery plan of the request's namespace. Changes nothing in the cluster.
pub async fn review(console: &Console, params: &Params) -> Result<Page> {
    let namespace = params.required_namespace()?;
    let connection = console.within(Some(namespace));

    let deadline = Instant::now().checked_add(SCAN_LIMIT);
    let transcript = SharedTranscript::default();
    recording(
        transcript.clone(),
        choose::wait_for_scan(&connection, None, deadline),
    )
    .await;

    let snapshots = objects::list(&connection, Some(namespace), None).await?;
    let objects = NamespaceObjects::read(&connection, snapshots).await?;
    let plan = Plan::new(&objects, None, clock::now());

    let rows = describe::rows(&plan, &Storage::read(&connection, StorageFlags::default()).await?);
    let remarks = describe::remarks(
        &rows,
        Layout {
            has_namespaces: false,
            is_wide: true,
        },
    );
    let has_questions = rows.iter().any(|row| row.asks) || (plan.has_files_of_root() && !objects.allows_root);

    let step = |row: &Row<'_>| json!({ "cells": row.cells(), "asks": row.asks, "snapshot": row.snapshot });
    Ok(Page::new(
        "recovery.html",
        json!({
            "steps": rows.iter().map(step).collect::<Vec<_>>(),
            "count": plan.steps.iter().filter(|step| step.action == Action::Restore).count(),
            "remarks": remarks,
            "has_questions": has_questions,
            "warnings": transcript.take().warnings,
        }),
    ))
}
