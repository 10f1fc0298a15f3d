//! `kubectl holdfast approve KIND/NAME` for the approvals that a single condition describes.

use anyhow::Result;
use holdfast_api::approval::Pending;
use holdfast_api::conditions;
use jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::client::connect::Connection;
use crate::client::kinds::Kind;
use crate::client::{MANAGER, objects};
use crate::terminal::output::Output;
use crate::terminal::prompt;

/// Asks for confirmation and grants the approval that the object waits for.
///
/// Returns `None` for a repository whose deletions the caller must review instead. Fails if the object does not
/// exist, the user declines, or the user may not approve.
pub async fn run(
    connection: &Connection,
    kind: &Kind,
    name: &str,
    yes: bool,
    output: Output,
) -> Result<Option<String>> {
    let object = kind.object(connection, name).await?;
    let status = &object.data["status"];
    let this = kind.argument(&object);
    let pending = Pending::of(status, Timestamp::now());
    let reported: Vec<_> = serde_json::from_value(status["conditions"].clone()).unwrap_or_default();
    let has_deletions = conditions::is_true(&reported, conditions::MASS_DELETION_HELD)
        || conditions::is_true(&reported, conditions::EXPIRY_HELD);
    if kind.name.ends_with("Repository") && (has_deletions || pending.is_none()) {
        return Ok(None);
    }
    if let Some(Pending {
        approval,
        value,
        message,
    }) = &pending
    {
        eprintln!("{message}");
        prompt::confirm(&format!("Approving {}.", approval.effect()), yes)?;
        let patch = Patch::Merge(json!({ "metadata": { "annotations": { approval.annotation(): value } } }));
        let namespace = object.metadata.namespace.as_deref();
        let api = kind.api(connection, namespace);
        let params = PatchParams::apply(MANAGER);
        let result = api.patch(&object.name_any(), &params, &patch).await;
        result.map_err(|error| objects::failed("patch", &kind.resource.plural, namespace, error))?;
    }
    Ok(Some(match pending {
        _ if output.is_structured() => {
            output.serialize(&json!({ "approved": pending.is_some(), "object": this }))?
        }
        Some(_) => format!("Approved {this}\n"),
        None => format!("{this} has nothing to approve.\n"),
    }))
}
