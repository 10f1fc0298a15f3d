//! `kubectl holdfast waves`: lists repositories with a mass deletion (wave) that is held for approval.
//!
//! The approval command is copied from the repository's condition. Unreadable objects are reported in notes.

mod render;

use std::collections::BTreeMap;

use anyhow::Result;
use holdfast_api::repository::RepositoryStatus;
use holdfast_api::shared::RepositoryKind;
use holdfast_api::{ClusterRepository, Repository, RepositorySpec, Snapshot, conditions, names};
use jiff::Timestamp;
use kube::api::{Api, ListParams};
use serde::Serialize;

use crate::connect::{Connection, RequestInfo, list, list_matching, scoped};
use crate::output::Output;
use crate::style::Style;

/// Arguments of `waves`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// List held deletions in all namespaces.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Label selector for Repositories and ClusterRepositories, such as tier=offsite.
    #[arg(short = 'l', long)]
    selector: Option<String>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// One repository object with a held wave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Wave {
    /// `Repository` or `ClusterRepository`.
    pub kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    /// None for a ClusterRepository.
    pub namespace: Option<String>,
    /// Name of the repository object.
    pub name: String,
    /// The repository's mass-deletion threshold.
    pub threshold: u32,
    /// When the condition became True.
    pub since: Timestamp,
    /// The held Snapshots, or `None` if they could not be read.
    pub held: Option<Held>,
    /// The command that approves the deletions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The `MassDeletionHeld` condition message.
    pub message: String,
}

/// A summary of the held Snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Held {
    /// Number of Snapshots.
    pub count: u64,
    /// Logical bytes of their sources.
    pub bytes: i64,
    /// Number of Snapshots per namespace.
    pub namespaces: BTreeMap<String, u64>,
    /// Newest deletion among them.
    pub newest: Option<Timestamp>,
}

/// The result of `waves`.
#[derive(Debug, Default, Serialize)]
pub struct WaveList {
    /// One entry per repository object with held deletions.
    pub waves: Vec<Wave>,
    /// Warnings about unreadable objects.
    pub notes: Vec<String>,
}

/// Runs `waves`.
pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    let namespace = (!args.all_namespaces).then_some(connection.namespace.as_str());
    let found = find(connection, namespace, args.selector.as_deref()).await?;
    Ok(match args.output {
        Output::Table | Output::Wide => render::table(&found, namespace, Timestamp::now(), style),
        Output::Json | Output::Yaml => args.output.serialize(&found)?,
    })
}

/// Finds the held deletions of the Repositories in `namespace` (`None`: all) and of ClusterRepositories.
/// `selector` filters both kinds by label.
pub async fn find(
    connection: &Connection,
    namespace: Option<&str>,
    selector: Option<&str>,
) -> Result<WaveList> {
    let params = ListParams {
        label_selector: selector.map(str::to_owned),
        ..ListParams::default()
    };
    let mut found = WaveList::default();
    let request = RequestInfo {
        verb: "list",
        plural: "repositories",
        name: None,
        namespace,
    };
    let repositories: Vec<Repository> = list_matching(&scoped(connection, namespace), params.clone())
        .await
        .map_err(|error| request.failed(error))?;
    for repository in repositories {
        let Some(mut wave) = wave(
            RepositoryKind::Repository,
            &repository.metadata,
            &repository.spec,
            repository.status.as_ref(),
        ) else {
            continue;
        };
        count_held(connection, &mut wave, &mut found.notes).await?;
        found.waves.push(wave);
    }
    let request = RequestInfo {
        plural: "clusterrepositories",
        namespace: None,
        ..request
    };
    let cluster: Vec<ClusterRepository> =
        match list_matching(&Api::all(connection.client.clone()), params).await {
            Ok(list) => list,
            // Tenants often cannot list ClusterRepositories, so warn instead of failing.
            Err(error) if RequestInfo::forbidden(&error) => {
                found.notes.push(format!(
                    "ClusterRepositories are left out: {:#}",
                    request.failed(error)
                ));
                Vec::new()
            }
            Err(error) => return Err(request.failed(error)),
        };
    for repository in cluster {
        let Some(mut wave) = wave(
            RepositoryKind::ClusterRepository,
            &repository.metadata,
            &repository.spec.repository,
            repository.status.as_ref(),
        ) else {
            continue;
        };
        count_held(connection, &mut wave, &mut found.notes).await?;
        found.waves.push(wave);
    }
    Ok(found)
}

/// Counts the held Snapshots of `wave`.
pub async fn count_held(connection: &Connection, wave: &mut Wave, notes: &mut Vec<String>) -> Result<()> {
    // A Repository serves its own namespace only.
    let namespace = wave.namespace.clone();
    let request = RequestInfo {
        verb: "list",
        plural: "snapshots",
        name: None,
        namespace: namespace.as_deref(),
    };
    match list::<Snapshot>(&scoped(connection, namespace.as_deref())).await {
        Ok(snapshots) => wave.count(&snapshots),
        Err(error) if RequestInfo::forbidden(&error) => notes.push(format!(
            "the Snapshots held by {} are not counted: {:#}",
            wave.title(),
            request.failed(error)
        )),
        Err(error) => return Err(request.failed(error)),
    }
    Ok(())
}

/// Returns the repository's held wave, if any.
pub fn wave(
    kind: RepositoryKind,
    metadata: &k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta,
    spec: &RepositorySpec,
    status: Option<&RepositoryStatus>,
) -> Option<Wave> {
    let held = conditions::get(&status?.conditions, conditions::MASS_DELETION_HELD)
        .filter(|condition| condition.status == "True")?;
    Some(Wave {
        kind: kind.as_str(),
        namespace: metadata.namespace.clone(),
        name: metadata.name.clone().unwrap_or_default(),
        threshold: spec
            .deletion_protection
            .as_ref()
            .and_then(|protection| protection.threshold)
            .unwrap_or(names::DEFAULT_THRESHOLD),
        since: held.last_transition_time.0,
        held: None,
        command: command_in(&held.message),
        message: held.message.clone(),
    })
}

/// Extracts the approval command from a condition message.
pub fn command_in(message: &str) -> Option<String> {
    const END: &str = "--overwrite";
    let start = message.find("kubectl ")?;
    let length = message[start..].find(END)?;
    Some(message[start..start + length + END.len()].to_owned())
}

/// Truncates a condition message before the first sentence that contains a kubectl command.
pub fn without_commands(message: &str) -> &str {
    let Some(command) = message.find("kubectl ") else {
        return message;
    };
    message[..command]
        .rfind(". ")
        .map_or(message, |end| &message[..=end])
}

impl Wave {
    /// The plural resource name.
    pub fn plural(&self) -> &'static str {
        match self.namespace {
            Some(_) => "repositories",
            None => "clusterrepositories",
        }
    }

    /// Returns ` -n NAMESPACE`, or an empty string for a ClusterRepository.
    pub fn scope(&self) -> String {
        self.namespace
            .as_ref()
            .map(|namespace| format!(" -n {namespace}"))
            .unwrap_or_default()
    }

    /// The repository as arguments for `approve` and `reject`.
    pub fn object(&self) -> String {
        format!("{}/{}{}", self.kind.to_lowercase(), self.name, self.scope())
    }

    /// The repository as shown in messages.
    pub fn title(&self) -> String {
        match &self.namespace {
            Some(namespace) => format!("repository {namespace}/{}", self.name),
            None => format!("clusterrepository {}", self.name),
        }
    }

    /// Counts the Snapshots that this wave holds.
    pub fn count(&mut self, snapshots: &[Snapshot]) {
        let mut held = Held::default();
        for snapshot in snapshots.iter().filter(|snapshot| self.holds(snapshot)) {
            held.count += 1;
            let status = snapshot.status.as_ref();
            let bytes = status
                .and_then(|s| s.stats.as_ref())
                .map_or(0, |stats| stats.size_bytes);
            held.bytes = held.bytes.saturating_add(bytes.max(0));
            let namespace = snapshot.metadata.namespace.clone().unwrap_or_default();
            *held.namespaces.entry(namespace).or_default() += 1;
            held.newest = held
                .newest
                .max(snapshot.metadata.deletion_timestamp.as_ref().map(|time| time.0));
        }
        if self.command.is_none() {
            self.command = held.newest.map(|newest| self.command_for(newest));
        }
        self.held = Some(held);
    }

    /// Whether `snapshot` is held and records this repository object.
    pub fn holds(&self, snapshot: &Snapshot) -> bool {
        let Some(status) = &snapshot.status else {
            return false;
        };
        if !conditions::is_true(&status.conditions, conditions::DELETION_HELD) {
            return false;
        }
        let Some(recorded) = status.resolved.as_ref().and_then(|r| r.repository.as_ref()) else {
            return false;
        };
        let namespace = match recorded.kind {
            RepositoryKind::Repository => recorded
                .namespace
                .as_ref()
                .or(snapshot.metadata.namespace.as_ref()),
            RepositoryKind::ClusterRepository | RepositoryKind::Unknown => None,
        };
        recorded.kind.as_str() == self.kind
            && recorded.name == self.name
            && namespace == self.namespace.as_ref()
    }

    fn command_for(&self, newest: Timestamp) -> String {
        let scope = self
            .namespace
            .as_ref()
            .map(|namespace| format!("-n {namespace} "))
            .unwrap_or_default();
        format!(
            "kubectl {scope}annotate {}/{} {}=\"{}\" --overwrite",
            self.kind.to_lowercase(),
            self.name,
            names::ALLOW_MASS_DELETION,
            newest.strftime("%Y-%m-%dT%H:%M:%SZ")
        )
    }
}

#[cfg(test)]
pub mod tests;
