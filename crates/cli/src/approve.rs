//! `kubectl holdfast approve`: approves a repository's held deletions by setting the `allow-mass-deletion`
//! annotation.
//!
//! The timestamp is copied from the `MassDeletionHeld` condition, so later deletions are not approved.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use holdfast_api::shared::RepositoryKind;
use holdfast_api::{ClusterRepository, Repository, names};
use jiff::Timestamp;
use k8s_openapi::api::authorization::v1::ResourceAttributes;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde::Serialize;
use serde_json::json;
use serde_with::skip_serializing_none;

use crate::connect::{Connection, RequestInfo};
use crate::output::Output;
use crate::style::Style;
use crate::waves::Wave;
use crate::{MANAGER, approve_pending, prompt, select};

/// Arguments of `approve`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The repository, policy, restore or replication. Optional if only one repository has held deletions.
    #[arg(value_name = "KIND/NAME")]
    object: Option<String>,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// The result of `approve`.
#[skip_serializing_none]
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Approved<'a> {
    approved: bool,
    repository: Option<String>,
    /// The value of the acknowledgement.
    value: Option<&'a str>,
    wave: Option<&'a Wave>,
    notes: &'a [String],
}

/// Runs `approve`.
pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    // A name without a kind is a repository.
    if let Some(object) = args.object.as_deref().filter(|object| object.contains('/'))
        && let Some(text) = approve_pending::run(connection, object, args.yes, args.output).await?
    {
        return Ok(text);
    }
    let found = select::find_wave(connection, args.object.as_deref()).await?;
    let Some(wave) = found.waves.first() else {
        return match args.output {
            Output::Table | Output::Wide => Ok(select::nothing_held(
                args.object.as_deref(),
                &connection.namespace,
                &found.notes,
            )),
            Output::Json | Output::Yaml => args.output.serialize(&Approved {
                approved: false,
                repository: None,
                value: None,
                wave: None,
                notes: &found.notes,
            }),
        };
    };
    let value = acknowledgement_value(wave)?;
    check_permissions(connection, wave).await?;
    eprint!(
        "{}",
        select::summary(
            wave,
            &found.notes,
            Timestamp::now(),
            Style::of(&std::io::stderr())
        )
    );
    prompt::confirm(&question(wave, &value), args.yes)?;
    write(connection, wave, &value).await?;
    match args.output {
        Output::Table | Output::Wide => Ok(render(wave, &value, style)),
        Output::Json | Output::Yaml => args.output.serialize(&Approved {
            approved: true,
            repository: Some(wave.title()),
            value: Some(&value),
            wave: Some(wave),
            notes: &found.notes,
        }),
    }
}

/// Extracts the annotation value from the command in the condition message.
fn acknowledgement_value(wave: &Wave) -> Result<String> {
    let command = wave.command.as_deref().unwrap_or_default();
    let start = format!("{}=\"", names::ALLOW_MASS_DELETION);
    command
        .split_once(&start)
        .and_then(|(_, rest)| rest.split_once('"'))
        .map(|(value, _)| value.to_owned())
        .ok_or_else(|| {
            anyhow!(
                "the MassDeletionHeld condition of {} has no timestamp to acknowledge: the plugin and \
                 the operator may be different releases; follow the instructions in the condition \
                 message",
                wave.title()
            )
        })
}

fn question(wave: &Wave, value: &str) -> String {
    let count = wave.held.as_ref().map_or_else(
        || "all held Snapshots".to_owned(),
        |held| format!("{} Snapshots", held.count),
    );
    format!("This permanently deletes the data of {count}, whose deletion was requested up to {value}.")
}

/// Checks RBAC first, so that the error can name the missing permission.
async fn check_permissions(connection: &Connection, wave: &Wave) -> Result<()> {
    let permissions = ["acknowledge", "patch"].map(|verb| {
        let attributes = ResourceAttributes {
            group: Some(names::GROUP.to_owned()),
            resource: Some(wave.plural().to_owned()),
            name: Some(wave.name.clone()),
            namespace: wave.namespace.clone(),
            verb: Some(verb.to_owned()),
            ..ResourceAttributes::default()
        };
        (attributes, forbidden_message(wave, verb))
    });
    connection.require_permissions(permissions).await
}

fn forbidden_message(wave: &Wave, verb: &str) -> String {
    let binding = match &wave.namespace {
        Some(namespace) => format!("kubectl -n {namespace} create rolebinding"),
        None => "kubectl create clusterrolebinding".to_owned(),
    };
    format!(
        "you may not approve these deletions: you lack the verb {verb} on {}.{}/{}{}. Ask a cluster \
         administrator to approve them or to grant you the ClusterRole holdfast-approver:\n  {binding} \
         backup-approvers --clusterrole=holdfast-approver --user=YOU\nKeeping the data does not need \
         this permission: kubectl holdfast reject {}",
        wave.plural(),
        names::GROUP,
        wave.name,
        wave.namespace
            .as_ref()
            .map(|namespace| format!(" in namespace {namespace}"))
            .unwrap_or_default(),
        wave.object(),
    )
}

async fn write(connection: &Connection, wave: &Wave, value: &str) -> Result<()> {
    let annotations = BTreeMap::from([(names::ALLOW_MASS_DELETION, value)]);
    let patch = Patch::Merge(json!({ "metadata": { "annotations": annotations } }));
    let params = PatchParams {
        field_manager: Some(MANAGER.to_owned()),
        ..PatchParams::default()
    };
    let client = connection.client.clone();
    let (kind, namespace) = (wave.kind, wave.namespace.as_deref().unwrap_or_default());
    let done = if kind == RepositoryKind::ClusterRepository.as_str() {
        let api: Api<ClusterRepository> = Api::all(client);
        api.patch(&wave.name, &params, &patch).await.map(drop)
    } else {
        let api: Api<Repository> = Api::namespaced(client, namespace);
        api.patch(&wave.name, &params, &patch).await.map(drop)
    };
    let request = RequestInfo {
        verb: "patch",
        plural: wave.plural(),
        name: Some(&wave.name),
        namespace: wave.namespace.as_deref(),
    };
    done.map_err(|error| request.failed(error))
}

fn render(wave: &Wave, value: &str, style: Style) -> String {
    // The delete Jobs of a ClusterRepository run in the operator's namespace.
    let job_namespace = wave.namespace.as_deref().unwrap_or(names::OPERATOR_NAMESPACE);
    format!(
        "{} {}: deletions requested up to {value} are approved and their data is being deleted.\nTo \
         watch progress:\n    {}\n    {}\n",
        style.good("Approved"),
        wave.title(),
        style.strong(&format!("kubectl holdfast waves{}", wave.scope())),
        style.strong(&format!(
            "kubectl -n {job_namespace} get jobs -l {}={} -w",
            names::OP_LABEL,
            names::OP_DELETE_BATCH
        )),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::waves::tests::{MESSAGE, repository, wave_of};

    fn wave() -> Wave {
        wave_of(&repository("a", "main", "True", MESSAGE)).unwrap()
    }

    #[test]
    fn acknowledgement_is_copied_from_condition() {
        assert_eq!(acknowledgement_value(&wave()).unwrap(), "2026-01-02T03:04:05Z");
        let other = wave_of(&repository("a", "main", "True", "nothing to copy")).unwrap();
        assert!(
            acknowledgement_value(&other)
                .unwrap_err()
                .to_string()
                .contains("different releases")
        );
    }

    #[test]
    fn permission_error_names_verb_object_and_role() {
        let text = forbidden_message(&wave(), "acknowledge");
        for part in [
            "the verb acknowledge on repositories.kopiur.home-operations.com/main in namespace a",
            "--clusterrole=holdfast-approver",
            "kubectl holdfast reject repository/main -n a",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn output_shows_how_to_watch_progress() {
        let text = render(&wave(), "T", Style::PLAIN);
        assert!(text.contains("kubectl holdfast waves -n a\n"), "{text}");
        assert!(
            text.contains("kubectl -n a get jobs -l kopiur.home-operations.com/op=snapshot-delete-batch -w"),
            "{text}"
        );
    }
}
