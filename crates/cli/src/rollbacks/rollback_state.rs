//! What a rollback records on a workload that it has stopped (`docs/design/rollback.md`).
//!
//! Anyone who can edit the workload can write the record, so it never decides what a rollback backs up or restores.

use std::collections::BTreeSet;

use holdfast_api::names;
use holdfast_core::command::Command;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::ObjectMeta;
use serde::{Deserialize, Serialize};

use super::lease::is_renewed;
use crate::backups::restore_user::RestoreUser;
use crate::backups::selection::Selection;
use crate::client::clock;
use crate::client::object_name::ObjectName;

/// The value of the annotation [`names::ROLLBACK`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RollbackState {
    /// The number of replicas before the workload was stopped.
    pub replicas: i32,
    /// The PVCs that a rollback may have written to since then. The workload must not start before they are restored.
    pub written: BTreeSet<String>,
    /// The safety backup from before the first of those writes.
    pub first_safety_backup: Option<String>,
    /// The latest run, for messages.
    pub run: RollbackRun,
}

/// The [`RollbackState`] of a workload, in JSON. `None` unless a rollback is unfinished.
///
/// A finished rollback empties the annotation instead of removing it. Kubernetes copies a Deployment's annotations to its
/// ReplicaSet and never removes them there, so `kubectl rollout undo` would bring back a removed value.
pub fn annotation(workload: &ObjectMeta) -> Option<&str> {
    let value = workload.annotations.as_ref()?.get(names::ROLLBACK)?;
    (!value.is_empty()).then_some(value.as_str())
}

/// One invocation of `kubectl holdfast rollback`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RollbackRun {
    /// The value of the label [`names::ROLLBACK`] on the run's Snapshots and Restores.
    pub id: String,
    pub started_at: Timestamp,
    /// The chosen backups, as arguments.
    sources: Vec<String>,
    /// Each as `--NAME` or `--NAME=VALUE`.
    flags: Vec<String>,
}

impl RollbackRun {
    /// A run that starts now.
    pub fn new(user: &RestoreUser) -> Self {
        let now = clock::now();

        Self {
            id: format!("rollback-{}", now.strftime("%y%m%d-%H%M%S%3f")),
            started_at: now,
            sources: Vec::new(),
            flags: user.argument().into_iter().collect(),
        }
    }

    /// Records that the run takes no safety backup.
    pub fn skip_safety_backup(&mut self) {
        self.flags.push("--no-safety-backup".to_owned());
    }

    /// Records that the run writes to another PVC than the one that was backed up.
    pub fn write_to(&mut self, pvc: &str) {
        self.flags.push(format!("--to={pvc}"));
    }

    /// Adds the backup that was chosen for one PVC. Only the single backup of a run can have flags.
    pub fn with_backup(mut self, backup: &Selection) -> Self {
        self.sources.push(backup.source.clone());
        let flags = [
            backup.pvc.as_ref().map(|name| format!("--pvc={name}")),
            backup
                .repository
                .as_ref()
                .map(|name| format!("--repository={name}")),
            backup.at.map(|time| format!("--at={time}")),
        ];
        self.flags.extend(flags.into_iter().flatten());
        self
    }

    /// The command that repeats the run. It is safe to paste into a shell, even if the annotation was forged.
    pub fn command(&self, namespace: &str) -> String {
        Command::new("rollback")
            .args(&self.sources)
            .options("--pvc", self.flag_values("--pvc"))
            .options("--repository", self.flag_values("--repository"))
            .options("--at", self.flag_values("--at"))
            .options("--to", self.flag_values("--to"))
            .options("--user", self.flag_values("--user"))
            .flag_if("--privileged", self.has_flag("--privileged"))
            .flag_if("--no-safety-backup", self.has_flag("--no-safety-backup"))
            .namespace(namespace)
            .into()
    }

    /// The values of the flags `NAME=VALUE`.
    fn flag_values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.flags
            .iter()
            .filter_map(move |flag| flag.strip_prefix(name)?.strip_prefix('='))
    }

    fn has_flag(&self, name: &str) -> bool {
        self.flags.iter().any(|flag| flag == name)
    }
}

/// A workload whose rollback has not finished. Something else may have started it on partly restored data.
#[derive(Debug)]
pub struct Unfinished {
    pub workload: ObjectName,
    pub is_running: bool,
    pub namespace: String,
    pub run: RollbackRun,
}

impl Unfinished {
    /// `None` unless the workload of this `kind` has a rollback's annotation.
    pub fn of(kind: &str, metadata: &ObjectMeta, replicas: Option<i32>) -> Option<Self> {
        let RollbackState { run, .. } = serde_json::from_str(annotation(metadata)?).ok()?;
        let name = metadata.name.as_ref()?;
        let namespace = metadata.namespace.as_ref()?;

        Some(Self {
            workload: ObjectName::with_kind(kind, "apps", Some(namespace), name),
            is_running: replicas != Some(0),
            namespace: namespace.clone(),
            run,
        })
    }

    /// Whether the rollback's command holds the Lease and has renewed it in time, and thus still runs.
    pub fn renews(&self, lease: &Lease) -> bool {
        let holder = lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_ref());
        lease.metadata.namespace.as_ref() == Some(&self.namespace)
            && holder == Some(&self.run.id)
            && is_renewed(lease)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_keeps, recorded};

    #[test]
    fn recorded_formats_keep_every_key() {
        for workload in recorded("Deployment", "uploads") {
            let metadata = serde_json::from_value(workload["metadata"].clone()).unwrap();
            let stored = annotation(&metadata).unwrap();
            let state: RollbackState = serde_json::from_str(stored).unwrap();
            assert_keeps(stored, &serde_json::json!(state));
            assert_eq!(state.replicas, 1);
            assert_eq!(
                state.run.command("restic"),
                "kubectl holdfast rollback snapshot/uploads-2 -n restic"
            );
        }
    }

    #[test]
    fn forged_annotation_adds_nothing_to_the_command() {
        let run = RollbackRun {
            sources: vec![" --yes;id".into()],
            flags: vec!["--context=prod".into(), "--pvc=a $(id)".into()],
            ..RollbackRun::default()
        };
        assert_eq!(
            run.command("a"),
            "kubectl holdfast rollback ' --yes;id' --pvc 'a $(id)' -n a"
        );
    }
}
