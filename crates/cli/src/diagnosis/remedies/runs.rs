//! The commands that show why a backup, a restore or another operation did not succeed, and that run it again.

use holdfast_api::policy::CopyMethod;
use holdfast_api::{BackupStore, Maintenance, Restore, Snapshot, SnapshotPolicy, SnapshotPolicySpec, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;

use super::Context;
use super::kubectl::{self, delete, describe, edit, patch};
use crate::backups::{larger_pvc, snapshots};
use crate::client::object_name::ObjectName;
use crate::client::patch::MergePatch;
use crate::diagnosis::Step;
use crate::protection::mover_resources;

/// The user with which a restore writes its files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RestoreAs {
    DefaultUser,
    Root,
}

impl Context<'_> {
    /// The command that ends an error which outlasts its cause, such as that of a failed run.
    pub(super) fn follow_up(&self, cause: Option<Reason>) -> Option<Step> {
        if self.is::<Snapshot>() && self.object.has_failed() {
            Some(self.backup())
        } else if self.is::<Restore>() && self.object.has_failed() {
            Some(delete(
                &self.this,
                "removes the failed Restore, and keeps any PVC",
            ))
        } else if cause == Some(Reason::SnapshotVanished) {
            Some(self.delete_vanished())
        } else if self.can_never_start(cause?) {
            Some(delete(&self.this, "clears this error; the object never ran"))
        } else {
            None
        }
    }

    fn delete_vanished(&self) -> Step {
        let namespace = self.namespace;
        let columns = r#"{range .items[*]}{.metadata.name} {.status.conditions[?(@.type=="Vanished")].status}{"\n"}{end}"#;
        let line = format!(
            "kubectl get kopiasnap -n {namespace} -o jsonpath='{columns}' | sed -n 's/ True$//p' \
             | xargs -r kubectl delete kopiasnap -n {namespace} --wait=false"
        );
        Step::new(line, "clears this error, only if the backups are gone for good").deletes_data()
    }

    fn can_never_start(&self, cause: Reason) -> bool {
        let is_final = matches!(
            cause,
            Reason::InvalidSpec
                | Reason::StatusLost
                | Reason::SourceNotInPolicy
                | Reason::RecreatedAfterPrune
        );
        let lacks_data = self
            .object
            .get()
            .is_some_and(|snapshot| snapshots::id(snapshot).is_none());
        is_final && (lacks_data || self.is_immutable_restore())
    }

    /// If a pod may have been rejected, the command that gives Jobs the resources which the ResourceQuotas require.
    pub(super) fn satisfy_quota(&self, cause: Option<Reason>) -> Option<Step> {
        if !matches!(
            cause?,
            Reason::ApiRequestRejected | Reason::PodNotStarted | Reason::BootstrapJobFailed
        ) {
            return None;
        }

        let all = self.index.inventory.quotas.iter();
        let quotas: Vec<_> = all
            .filter(|quota| quota.metadata.namespace.as_deref() == Some(self.namespace))
            .collect();
        let change = mover_resources::required_by(self.repository_spec(), &quotas)?;
        Some(patch(
            &self.repository,
            &change,
            "if the ResourceQuota rejects pods without these resources",
        ))
    }

    /// A backup or restore is replaced, because its spec is immutable.
    pub(super) fn fix_spec(&self) -> Step {
        if self.is::<Snapshot>() {
            self.backup()
        } else if self.is::<Restore>() {
            self.restore(RestoreAs::DefaultUser)
        } else {
            edit(&self.this, "correct the field in the message")
        }
    }

    pub(super) fn read_live_volume(&self) -> Step {
        let spec = self.policy_object().map(|policy| &policy.spec);
        // With `copyMethod: Direct`, `readOnly: false` has another meaning, and the API server rejects `spec.staging`.
        if spec.is_some_and(|spec| spec.sources.iter().any(|source| !source.read_only)) {
            let note =
                "set spec.copyMethod to Direct and remove readOnly, unless you fix the cause in the message";
            return edit(&self.policy, note);
        }

        let before = SnapshotPolicySpec {
            staging: spec.and_then(|spec| spec.staging.clone()),
            ..Default::default()
        };
        let direct = MergePatch::of_spec(&before, |spec| {
            spec.copy_method = CopyMethod::Direct;
            spec.staging = None;
        });
        patch(
            &self.policy,
            &direct,
            "reads the live volume, unless you fix the cause in the message",
        )
    }

    pub(super) fn read_logs(&self) -> Vec<Step> {
        let this = &self.this;
        let logs = Command::new("logs").object(this).into();
        if self.is::<BackupStore>() {
            vec![kubectl::operator_logs(self.operator_namespace())]
        } else if self.is::<Restore>() || self.object.job().is_some_and(|job| job.namespace.is_some()) {
            // A tenant cannot read the log of a central mover.
            vec![describe(this, "")]
        } else if self.is::<Snapshot>() || self.object.is_repository() {
            // A repository retries by itself, and ignores a request to run.
            vec![logs]
        } else if self.is::<SnapshotPolicy>() {
            vec![logs, Step::new(Command::new("verify").object(this), "runs again")]
        } else {
            vec![logs, kubectl::request(this, names::RUN_REQUESTED, "runs again")]
        }
    }

    pub(super) fn resume(&self) -> Step {
        if let Some(store) = self.object.get::<BackupStore>() {
            let resume = MergePatch::of(store, |store| store.spec.suspend = false);
            return patch(&self.this, &resume, "resumes listings");
        }

        let suspended =
            if self.is::<Snapshot>() && self.policy_object().is_some_and(|policy| policy.spec.suspend) {
                &self.policy
            } else if self.is::<Snapshot>() || self.is::<Maintenance>() {
                &self.repository
            } else {
                &self.this
            };
        Command::new("resume").object(suspended).into()
    }

    pub(super) fn backup(&self) -> Step {
        Step::new(Command::new("backup").object(&self.policy), "takes a new backup")
    }

    /// The command that restores the same backup into a new PVC.
    pub(super) fn restore(&self, user: RestoreAs) -> Step {
        let restore = self.object.get::<Restore>();
        if let Some(larger) = restore.and_then(larger_pvc::command) {
            return Step::new(larger, "restores into a larger PVC");
        }

        let source = match restore.and_then(|restore| restore.spec.source.snapshot_ref.as_ref()) {
            Some(snapshot) => ObjectName::new::<Snapshot>(Some(self.namespace), &snapshot.name),
            None => self.policy.clone(),
        };

        // The policy may have newer backups by now.
        let time = restore.and_then(backup_time);

        let command = Command::new("restore")
            .object(&source)
            .options("--pvc", self.restored_pvc())
            .options("--at", time)
            .flag_if("--privileged", user == RestoreAs::Root)
            .option("--to", format!("{}-copy", self.this.name));
        Step::new(command, "restores into a new PVC")
    }

    /// The PVC whose backup a Restore reads, if its policy has several.
    fn restored_pvc(&self) -> Option<&str> {
        let restore = self.object.get::<Restore>()?;
        let path = restore.spec.source.from_policy.as_ref()?.source_path.as_ref();
        let policy = self.policy_object()?;
        let pvcs = policy.reported_pvcs();
        if pvcs.len() < 2 {
            return None;
        }

        pvcs.into_iter().find(|pvc| match path {
            Some(path) => policy.spec.path_of(self.namespace, pvc).as_ref() == Some(path),
            None => self.pvc.as_ref().is_some_and(|target| target.name == *pvc),
        })
    }
}

/// The value of `--at` that selects the Restore's backup again. `None` if the Restore names a Snapshot or has no time.
fn backup_time(restore: &Restore) -> Option<Timestamp> {
    if restore.spec.source.snapshot_ref.is_some() {
        return None;
    }

    let chosen = restore
        .status
        .as_ref()
        .and_then(|status| status.resolved.as_ref()?.data_time());
    chosen.or_else(|| restore.spec.source.from_policy.as_ref()?.as_of)
}
