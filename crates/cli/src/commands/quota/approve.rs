//! `kubectl holdfast approve backupstore/NAME`: frees the quota of a large set of backups that are missing from a
//! bucket.
//!
//! The approval carries a token that identifies exactly the artifacts shown. If the set changes in the
//! meantime, no quota is freed and a new approval is needed.

use anyhow::Result;
use holdfast_api::approval::Approval;
use holdfast_api::ledger::{Artifact, BackupStore, PendingRelease};
use holdfast_api::names;
use holdfast_quota_core::Ledger;
use holdfast_quota_core::convert;
use holdfast_quota_core::inventory::pending_release;
use holdfast_quota_core::scope::scope;
use jiff::Timestamp;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;

use super::permissions::{self, Permission};
use super::{artifacts, render, report};
use crate::client::MANAGER;
use crate::client::connect::{Connection, RequestInfo, list};
use crate::terminal::output::Output;
use crate::terminal::prompt;
use crate::terminal::style::{Style, ago, bytes};

const PERMISSIONS: [Permission; 2] = [
    Permission {
        verb: names::WRITE_OFF_VERB,
        plural: "backupstores",
        subresource: None,
    },
    Permission {
        verb: "patch",
        plural: "backupstores",
        subresource: None,
    },
];

/// The JSON output.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct JsonOutput<'a> {
    approved: bool,
    store: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    release: Option<&'a PendingRelease>,
}

/// Shows what the BackupStore `name` would free, asks for confirmation unless `yes` is set, and approves it.
pub async fn run(
    connection: &Connection,
    name: &str,
    yes: bool,
    output: Output,
    style: Style,
) -> Result<String> {
    let api: Api<BackupStore> = Api::all(connection.client.clone());
    let request = |verb| RequestInfo {
        verb,
        plural: "backupstores",
        name: Some(name),
        namespace: None,
    };
    let store = api
        .get(name)
        .await
        .map_err(|error| request("get").failed(error))?;
    let pending = store
        .status
        .as_ref()
        .and_then(|status| status.pending_release.as_ref());
    let Some(pending) = pending else {
        return match output {
            Output::Table | Output::Wide => Ok(format!("BackupStore {name} has nothing to approve.\n")),
            Output::Json | Output::Yaml => output.serialize(&JsonOutput {
                approved: false,
                store: name,
                release: None,
            }),
        };
    };
    permissions::require_permissions(connection, "approve freeing this quota", name, &PERMISSIONS).await?;
    eprint!("{}", preview(connection, &store, pending).await);
    prompt::confirm(&prompt_text(name, pending, Timestamp::now()), yes)?;
    let annotations = BTreeMap::from([(Approval::QuotaRelease.annotation(), &pending.token)]);
    let patch = Patch::Merge(json!({ "metadata": { "annotations": annotations } }));
    let params = PatchParams {
        field_manager: Some(MANAGER.to_owned()),
        ..PatchParams::default()
    };
    api.patch(name, &params, &patch)
        .await
        .map_err(|error| request("patch").failed(error))?;
    match output {
        Output::Json | Output::Yaml => output.serialize(&JsonOutput {
            approved: true,
            store: name,
            release: Some(pending),
        }),
        Output::Table | Output::Wide => Ok(format!(
            "{} freeing the quota of {} ({}) in BackupStore {name}. To follow the progress, run:\n    {}\n",
            style.good("Approved"),
            artifacts(pending.records),
            bytes(pending.bytes),
            style.strong(&format!("kubectl get backupstore {name} -w")),
        )),
    }
}

/// A table of the artifacts awaiting approval, or a note if they are unreadable or have changed.
async fn preview(connection: &Connection, store: &BackupStore, pending: &PendingRelease) -> String {
    let (Ok(artifacts), Ok(scope)) = (
        list::<Artifact>(&Api::all(connection.client.clone())).await,
        scope(store),
    ) else {
        return "Cannot list the affected quota records (Artifacts). The totals below come from the \
            BackupStore's status.\n"
            .to_owned();
    };
    let ledger = Ledger::of(artifacts.iter().map(convert::record));
    match pending_release(&ledger, &scope).filter(|held| held.token == pending.token) {
        Some(held) => {
            let items: Vec<report::Item> = held
                .names
                .iter()
                .filter_map(|name| ledger.get(name))
                .map(report::item)
                .collect();
            render::largest(&items)
        }
        None => "The set of backups missing from the bucket has changed. This approval covers only the set \
            in the BackupStore's status.\n"
            .to_owned(),
    }
}

/// The confirmation prompt.
pub fn prompt_text(store: &str, pending: &PendingRelease, now: Timestamp) -> String {
    format!(
        "The bucket of BackupStore {store} no longer contains the data of {} ({}) ({}, since {}). \
         Approving stops counting the missing data against quota. If the endpoint, prefix or credentials \
         are wrong, answer no and fix the BackupStore.",
        artifacts(pending.records),
        bytes(pending.bytes),
        pending.reason,
        ago(pending.since, now),
    )
}
