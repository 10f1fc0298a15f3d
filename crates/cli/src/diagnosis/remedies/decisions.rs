//! The commands for a problem that needs a user's decision, because a way to end it deletes data or widens access.

use holdfast_api::approval::Approval;
use holdfast_api::{Maintenance, Restore, Snapshot};
use holdfast_core::command::{Command, Operand as _};
use holdfast_core::reasons::Target;

use super::kubectl::{self, delete, describe, edit};
use super::{Context, word_or};
use crate::backups::restore_user::allow_root_command;
use crate::client::object_name::ObjectName;
use crate::diagnosis::Step;

/// The command that creates a deleted repository object again.
pub fn reconnect(repository: &ObjectName) -> Step {
    let init = Command::init_existing(Some(&repository.name), repository.namespace.as_deref());
    Step::new(init, "connects to the storage of the earlier backups again")
}

/// The commands that review and resume paused deletions.
pub fn resume_deletions(operator_namespace: &str) -> Vec<Step> {
    let note = "resumes the pending deletions";
    vec![
        Step::new(
            Command::new("deletions").all_namespaces(),
            "lists the pending deletions",
        ),
        kubectl::helm_upgrade(operator_namespace, "--set deletions.paused=false", note).deletes_data(),
    ]
}

/// The commands with which the backups of a policy can read every file of its PVC.
pub fn back_up_as_root(namespace: &str, policy: &str, pvc: &str) -> [Step; 2] {
    let protect = Command::new("protect")
        .arg(pvc)
        .option("--name", policy)
        .flag("--privileged")
        .namespace(namespace);
    [allow_root(namespace), protect.into()]
}

fn allow_root(namespace: &str) -> Step {
    Step::new(
        allow_root_command(namespace),
        "needs an administrator; lets Jobs run as root",
    )
    .widens_access()
}

impl Context<'_> {
    pub(super) fn read_all_files(&self) -> Vec<Step> {
        let is_root = self
            .policy_object()
            .and_then(|policy| policy.spec.mover.as_ref()?.privileged_mode);
        match &self.pvc {
            Some(pvc) if is_root != Some(true) => {
                back_up_as_root(self.namespace, &self.policy.name, &pvc.name).into()
            }
            // Even root cannot read some files, as on an NFS export with root_squash.
            Some(_) | None => vec![self.edit(Target::JobSettings, "set the field in the message")],
        }
    }

    pub(super) fn decide_privileges(&self) -> Vec<Step> {
        let remove = self.edit(
            Target::JobSettings,
            "remove the privileges from spec.mover, or else:",
        );
        vec![remove, allow_root(self.namespace)]
    }

    pub(super) fn decide_restore_access(&self) -> Vec<Step> {
        let source = self.object.get::<Restore>().and_then(Restore::source_namespace);
        let allow = format!("kubectl edit namespace {}", word_or(source, "NAMESPACE"));
        let note = format!(
            "or set the annotation, which lets namespace {} read all its backups",
            self.namespace
        );
        vec![
            delete(&self.this, "ends this error, and shares no backup"),
            Step::new(allow, &note).widens_access(),
        ]
    }

    pub(super) fn enable_feature(&self) -> Step {
        let (feature, note) = if self.object.has_central_movers() {
            (
                "centralMovers",
                "lets the operator copy tenants' volumes; only if the message names this value",
            )
        } else if self.is::<Snapshot>() || self.pvc.is_some() {
            (
                "hooks",
                "lets policies run commands in pods; see also features.hooks.namespaces",
            )
        } else {
            (
                "kopiaUi",
                "lets repositories serve their backups in kopia's web UI",
            )
        };

        self.upgrade(&format!("--set features.{feature}.enabled=true"), note)
            .widens_access()
    }

    pub(super) fn fix_repository_ref(&self) -> Vec<Step> {
        if self.is::<Maintenance>() {
            return self.remove_maintenance();
        }

        let note = "refer to an existing repository that this namespace may use";
        let mut steps: Vec<Step> = self.reconnect().into_iter().collect();
        steps.push(self.edit(Target::JobSettings, note));
        if self.uses_cluster_repository() && self.repository_object().is_some() {
            let note = format!(
                "or add {} to spec.allowedNamespaces, if you trust that namespace",
                self.namespace
            );
            steps.push(edit(&self.repository, &note).widens_access());
        }

        steps
    }

    /// Creates a deleted repository object again, if the namespace has unreachable backups. The object gets the name
    /// that the policy refers to.
    fn reconnect(&self) -> Option<Step> {
        let mut pvcs = self.index.unreachable.keys();
        let has_unreachable = pvcs.any(|pvc| pvc.namespace.as_deref() == Some(self.namespace));
        let is_hidden = self.uses_cluster_repository() && self.index.inventory.lacks_cluster_repositories;
        if !has_unreachable || is_hidden || self.repository_object().is_some() {
            return None;
        }

        Some(reconnect(&self.repository))
    }

    pub(super) fn free_name(&self) -> Vec<Step> {
        let object = format!("KIND/NAME -n {}", self.namespace);
        vec![
            describe(&object, "check that the object in the message is not needed"),
            delete(&object, "removes that object").deletes_data(),
        ]
    }

    pub(super) fn decide_identity(&self) -> Vec<Step> {
        let keep = edit(
            &self.this,
            "set spec.identity to the existing identity, so that retention reaches the same backups as before",
        );
        vec![keep, self.approve(Approval::IdentityChange)]
    }

    pub(super) fn decide_skipped_backups(&self) -> Vec<Step> {
        let note = "restores the Snapshot NAME, such as the one in the message; prunes nothing";
        let choose = match self.object.get::<Restore>() {
            Some(restore) => Step::new(restore.choice_command("NAME"), note),
            None => describe(&self.this, ""),
        };
        vec![choose, self.approve(Approval::SkippedBackups)]
    }

    pub(super) fn decide_deletions(&self) -> Vec<Step> {
        let mut undelete = Command::new("undelete").object(&self.repository);
        // A tenant of a ClusterRepository can undelete only in its own namespace.
        if let Some(namespace) = self
            .this
            .namespace()
            .or(self.index.inventory.namespace.as_deref())
        {
            undelete = undelete.namespace(namespace);
        }

        let approve = Command::new("approve").object(&self.repository);
        vec![
            Step::new(
                undelete,
                "gets the backups back. After a retention edit, correct the policy first",
            ),
            Step::new(approve, "approves the deletion, after a review").deletes_data(),
        ]
    }

    pub(super) fn decide_journal(&self) -> Vec<Step> {
        vec![
            kubectl::scan(&self.repository),
            self.approve(Approval::IncompleteJournal).deletes_data(),
        ]
    }

    pub(super) fn decide_replication(&self) -> Vec<Step> {
        vec![
            Step::new(
                Command::new("suspend").object(&self.this),
                "keeps the copies while you check the source",
            ),
            self.approve(Approval::DestinationDeletion).deletes_data(),
        ]
    }

    fn approve(&self, approval: Approval) -> Step {
        Step::new(
            Command::new("approve").object(&self.this),
            &format!("or {}", approval.effect()),
        )
    }
}
