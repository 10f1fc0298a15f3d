//! The plan of a rollback. A stopped workload stores it in an annotation, so that the rollback can be resumed.

use holdfast_api::names;
use jiff::{SignedDuration, Timestamp};
use kube::api::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::client::restore_user::RestoreUser;
use crate::client::source::Selection;

/// What one rollback does.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RollbackPlan {
    pub request: Request,
    pub volumes: Vec<VolumePlan>,
}

/// The arguments that decide what a rollback does.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    /// The name of the policy or Snapshot.
    pub source: String,
    /// The flags other than `--at`, each as `--NAME` or `--NAME=VALUE`.
    pub flags: Vec<String>,
    pub at: Option<Timestamp>,
    pub requested_at: Timestamp,
}

/// What a rollback does with one PVC.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumePlan {
    pub pvc: String,
    /// Start of the backup to restore.
    pub backup_time: Timestamp,
    /// The manifest of the safety backup, if any.
    pub safety_backup: Option<Value>,
    /// The manifest of the Restore.
    pub restore: Value,
}

impl RollbackPlan {
    pub fn pvcs(&self) -> Vec<&str> {
        Vec::from_iter(self.volumes.iter().map(|volume| volume.pvc.as_str()))
    }

    pub fn safety_backups(&self) -> impl Iterator<Item = &Value> {
        self.volumes.iter().flat_map(|volume| &volume.safety_backup)
    }

    pub fn restores(&self) -> impl Iterator<Item = &Value> {
        self.volumes.iter().map(|volume| &volume.restore)
    }

    /// The Snapshot that, with the others of its run, undoes the rollback. The undo of a failed rollback restores its
    /// safety backups and takes none.
    pub fn undone_by(&self) -> Option<&str> {
        let names = self.volumes.iter().map(|volume| {
            let name = volume.safety_backup.as_ref().map(name_of);
            name.filter(|name| volume.restore["spec"]["source"]["snapshotRef"]["name"] != *name)
        });
        names.collect::<Option<Vec<_>>>()?.first().copied()
    }
}

impl Request {
    pub fn new(backup: &Selection, user: &RestoreUser) -> Self {
        let pvc = backup.pvc.iter().map(|name| format!("--pvc={name}"));
        let repository = backup
            .repository
            .iter()
            .map(|name| format!("--repository={name}"));
        Self {
            source: backup.source.clone(),
            flags: pvc.chain(repository).chain(user.argument()).collect(),
            at: backup.at,
            requested_at: Timestamp::now(),
        }
    }

    /// Whether `later` has the same arguments. An age such as `--at 2d` resolves to a later time when it is repeated.
    pub fn is_repeated_by(&self, later: &Self) -> bool {
        let elapsed = later.requested_at.duration_since(self.requested_at) + SignedDuration::from_secs(10);
        let is_same_time = match self.at.zip(later.at) {
            Some((from, to)) => from <= to && to.duration_since(from) <= elapsed,
            None => self.at == later.at,
        };
        self.source == later.source && self.flags == later.flags && is_same_time
    }

    /// The command that starts or resumes the rollback.
    pub fn command(&self, namespace: &str) -> String {
        // Anyone who can edit the workload can write the annotation, and the command is pasted into a shell.
        let known = [
            "--pvc",
            "--repository",
            "--user",
            "--privileged",
            "--no-safety-backup",
        ];
        let is_known = |flag: &&String| flag.split('=').next().is_some_and(|name| known.contains(&name));
        let plain =
            |word: &str| word.replace(|c: char| !c.is_ascii_alphanumeric() && !"-.:/=".contains(c), "");
        let mut words = vec![plain(&self.source).trim_start_matches('-').to_owned()];
        words.extend(self.flags.iter().filter(is_known).map(|flag| plain(flag)));
        words.extend(self.at.map(|time| format!("--at={time}")));
        format!("kubectl holdfast rollback {} -n {namespace}", words.join(" "))
    }
}

pub fn name_of(manifest: &Value) -> &str {
    manifest["metadata"]["name"].as_str().unwrap_or_default()
}

/// The value of [`names::ROLLBACK`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Stopped {
    /// The number of replicas before the rollback.
    pub replicas: i32,
    pub plan: RollbackPlan,
}

/// A workload whose rollback has not finished. Something else may have started it on partly restored data.
#[derive(Debug)]
pub struct Unfinished {
    /// The workload as kubectl arguments.
    pub workload: String,
    /// The command that resumes the rollback.
    pub command: String,
    pub is_running: bool,
    pub namespace: String,
    /// The names of the rollback's Snapshots and Restores.
    pub runs: Vec<String>,
    pub requested_at: Timestamp,
}

impl Unfinished {
    /// `None` unless the workload of this `kind` has a rollback's annotation.
    pub fn of(kind: &str, metadata: &ObjectMeta, replicas: Option<i32>) -> Option<Self> {
        let state = metadata.annotations.as_ref()?.get(names::ROLLBACK)?;
        let Stopped { plan, .. } = serde_json::from_str(state).ok()?;
        let name = metadata.name.as_ref()?;
        let namespace = metadata.namespace.as_ref()?;
        Some(Self {
            workload: format!("{kind}/{name} -n {namespace}"),
            command: plan.request.command(namespace),
            is_running: replicas != Some(0),
            namespace: namespace.clone(),
            runs: plan
                .safety_backups()
                .chain(plan.restores())
                .map(|run| name_of(run).to_owned())
                .collect(),
            requested_at: plan.request.requested_at,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forged_annotation_adds_nothing_to_the_command() {
        let request = Request {
            source: " --yes;id".into(),
            flags: vec!["--context=prod".into(), "--pvc=a $(id)".into()],
            at: None,
            requested_at: Timestamp::UNIX_EPOCH,
        };
        assert_eq!(
            request.command("a"),
            "kubectl holdfast rollback yesid --pvc=aid -n a"
        );
    }
}
