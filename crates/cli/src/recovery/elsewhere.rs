//! Explains how to restore the backups of a Repository whose Snapshots are in another namespace.

use std::collections::BTreeMap;

use holdfast_api::catalog::UnplacedPvc;
use holdfast_api::names;
use holdfast_core::command::{Command, quote};
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, ResourceExt as _};

use crate::client::MANAGER;
use crate::client::connect::Connection;

/// Names the namespaces that own the backups, with the commands that copy them into the connection's namespace.
/// `unplaced` is from the status of a Repository. Returns `None` if it is empty.
pub async fn describe(connection: &Connection, unplaced: &[UnplacedPvc]) -> Option<String> {
    let to = &connection.namespace;
    let mut by_owner = BTreeMap::<&str, Vec<&UnplacedPvc>>::new();
    for pvc in unplaced {
        by_owner.entry(&pvc.namespace).or_default().push(pvc);
    }

    let mut paragraphs = Vec::new();
    for (owner, pvcs) in by_owner {
        let mut commands: Vec<String> = pvcs.iter().filter_map(|pvc| copy_command(pvc, to)).collect();

        // Another namespace reaches the backups in a Repository only through their policy.
        let remedy = if commands.is_empty() {
            commands.push(Command::new("restore --all").namespace(owner).to_string());
            "To restore them there".to_owned()
        } else {
            commands.splice(0..0, consent_command(connection, owner).await);
            format!("To copy the data into namespace {to}")
        };

        paragraphs.push(format!(
            "The backups belong to namespace {owner}, which still exists. {remedy}:\n    {}",
            commands.join("\n    ")
        ));
    }

    (!paragraphs.is_empty()).then(|| paragraphs.join("\n"))
}

/// The command that restores the PVC into the namespace `to`. Returns `None` if the PVC has no policy.
fn copy_command(unplaced: &UnplacedPvc, to: &str) -> Option<String> {
    let pvc = &unplaced.pvc;
    let command = Command::new("restore")
        .arg(format!("policy/{}", unplaced.policy.as_ref()?))
        .option("--pvc", pvc)
        .option("--to", format!("{to}/{pvc}"))
        .namespace(&unplaced.namespace);
    Some(command.to_string())
}

/// The command that lets the connection's namespace restore the backups of `owner`, unless it already may.
async fn consent_command(connection: &Connection, owner: &str) -> Option<String> {
    let namespace = Api::<Namespace>::all(connection.client.clone())
        .get(owner)
        .await
        .ok();
    let current = namespace
        .as_ref()
        .and_then(|namespace| namespace.annotations().get(names::ALLOW_RESTORES_TO));

    let mut allowed: Vec<_> = current
        .iter()
        .flat_map(|list| list.split(','))
        .map(str::trim)
        .collect();
    if allowed.contains(&connection.namespace.as_str()) {
        return None;
    }
    allowed.push(&connection.namespace);

    // Without the current value, overwriting could withdraw the access of other namespaces.
    let overwrite = if current.is_some() { " --overwrite" } else { "" };
    Some(format!(
        "kubectl annotate namespace {owner} {}={}{overwrite} --field-manager={MANAGER}",
        names::ALLOW_RESTORES_TO,
        quote(&allowed.join(","))
    ))
}
