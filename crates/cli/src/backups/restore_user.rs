//! The flags that name the user of a restore. Without them, the operator chooses the user.

use std::fmt;

use anyhow::{Context as _, Result};
use holdfast_api::{RestoreSpec, names};
use holdfast_core::command::Command;
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, ResourceExt as _};

use crate::client::MANAGER;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::patch::{MergePatch, RequestMode};

/// Flags of `restore` and `rollback`.
#[derive(Debug, clap::Args)]
pub struct RestoreUser {
    /// Restore as this user, who then owns all restored files. By default, Holdfast chooses a user with which the
    /// application keeps its access, or refuses the restore.
    #[arg(long, value_name = "UID[:GID]", value_parser = parse_ids, conflicts_with = "privileged")]
    user: Option<Ids>,
    /// Restore as root, which keeps the owners of the files. The namespace must allow root Jobs.
    #[arg(long)]
    privileged: bool,
}

#[derive(Debug, Clone, Copy)]
struct Ids {
    uid: i32,
    gid: Option<i32>,
}

impl fmt::Display for Ids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.gid {
            Some(gid) => write!(f, "{}:{gid}", self.uid),
            None => write!(f, "{}", self.uid),
        }
    }
}

/// Parses `UID` or `UID:GID`.
fn parse_ids(text: &str) -> Result<Ids> {
    Ok(match text.split_once(':') {
        Some((uid, gid)) => Ids {
            uid: parse_id(uid)?,
            gid: Some(parse_id(gid)?),
        },
        None => Ids {
            uid: parse_id(text)?,
            gid: None,
        },
    })
}

fn parse_id(text: &str) -> Result<i32> {
    let id = text.parse::<i32>().ok().filter(|id| *id >= 0);
    id.context("use numeric IDs, such as 1000 or 1000:1000")
}

impl RestoreUser {
    /// Makes the flags the only user in a Restore's spec. The spec has the mover settings of a policy, and the user
    /// that may read the files for a backup is not necessarily the one that should own them.
    pub fn apply(&self, spec: &mut RestoreSpec) {
        if let Some(mover) = &mut spec.mover {
            mover.privileged_mode = None;
            mover.inherit_security_context_from = None;
            if let Some(container) = &mut mover.own.security_context {
                container.run_as_user = None;
                container.run_as_group = None;
                container.run_as_non_root = None;
                container.capabilities = None;
                container.privileged = None;
            }
            if let Some(pod) = &mut mover.own.pod_security_context {
                pod.run_as_user = None;
                pod.run_as_group = None;
                pod.run_as_non_root = None;
                pod.fs_group = None;
            }
        }

        if self.privileged {
            spec.mover.get_or_insert_default().privileged_mode = Some(true);
        }
        if let Some(Ids { uid, gid }) = self.user {
            let mover = spec.mover.get_or_insert_default();
            let container = mover.own.security_context.get_or_insert_default();
            container.run_as_user = Some(uid.into());
            container.run_as_group = gid.map(i64::from);
        }
    }

    /// Adds the flag that was given to a command.
    pub fn add_to(&self, command: Command) -> Command {
        command
            .options("--user", self.user.map(|ids| ids.to_string()))
            .flag_if("--privileged", self.privileged)
    }

    /// The flag that was given, as one argument.
    pub fn argument(&self) -> Option<String> {
        match self.user {
            Some(ids) => Some(format!("--user={ids}")),
            None => self.privileged.then(|| "--privileged".to_owned()),
        }
    }
}

/// Whether the connection's namespace allows Jobs to run as root. Returns false if the Namespace cannot be read.
pub async fn allows_root(connection: &Connection) -> bool {
    let api = Api::<Namespace>::all(connection.client.clone());
    api.get(&connection.namespace).await.is_ok_and(|namespace| {
        let value = namespace.annotations().get(names::PRIVILEGED_MOVERS);
        value.is_some_and(|value| value == "true")
    })
}

/// Allows Jobs in the connection's namespace to run as root.
pub async fn allow_root(connection: &Connection, mode: RequestMode) -> Result<()> {
    let api = Api::<Namespace>::all(connection.client.clone());
    MergePatch::annotation(names::PRIVILEGED_MOVERS, true)
        .send(&api, &connection.namespace, mode)
        .await
        .map(drop)
        .map_err(|error| objects::failed("patch", "namespaces", None, error))
}

/// Returns the `kubectl` command that allows backup and restore Jobs in `namespace` to run as root.
pub fn allow_root_command(namespace: &str) -> String {
    format!(
        "kubectl annotate namespace {namespace} {}=true --overwrite --field-manager={MANAGER}",
        names::PRIVILEGED_MOVERS
    )
}
