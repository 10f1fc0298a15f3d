//! Turns the [`Remedy`] of a reason into the commands for one finding.
//!
//! An administrator may paste these commands into a shell, and tenants control spec fields and parts of messages.
//! The commands therefore never contain text from a message. Every variable part is an [`ObjectName`], is quoted by
//! the command builder, or passes [`word_or`].

mod credentials;
mod decisions;
pub mod kubectl;
mod repository;
mod runs;
#[cfg(test)]
mod tests;

use holdfast_api::backend::Storage;
use holdfast_api::{
    ClusterRepository, Repository, RepositorySpec, Restore, Snapshot, SnapshotPolicy, conditions, names,
};
use holdfast_core::command::Operand as _;
use holdfast_core::history::Place;
use holdfast_core::reasons::{Reason, Remedy, Target};
use kube::Resource;

pub use self::decisions::{back_up_as_root, reconnect, resume_deletions};
use self::kubectl::{describe, edit};
pub use self::repository::{COPY_ADVICE, take_over, unconnected_copy, unverified_policies};
use self::runs::RestoreAs;
use super::index::Index;
use super::{Finding, Step};
use crate::backups::snapshots;
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;
use crate::client::text::word;

/// Adds at least one command to a finding. `object` is the object whose status shows the problem.
pub(super) fn add(index: &Index<'_>, finding: Finding, object: &AnyObject) -> Finding {
    let context = Context::new(index, &finding, object);

    // These two conditions share their reasons with backups and restores, whose remedies do not fit a deletion.
    let steps = if finding.reason.is(conditions::DELETION_BLOCKED) {
        vec![describe(&context.this, "shows the last error and the events")]
    } else if finding.reason.is(conditions::DELETION_JOBS_FAILING) {
        let jobs = format!("jobs -A -l {}={}", names::OP_LABEL, names::OP_DELETE_BATCH);
        vec![describe(jobs, "shows why the delete Jobs fail")]
    } else {
        let mut steps = context.steps(finding.cause.map_or(Remedy::NoCommand, Reason::remedy));
        // A deleted backup that has a Snapshot again cannot be undeleted.
        let is_deleted = |backup: &Snapshot| {
            backup.metadata.namespace.as_deref() == Some(context.namespace)
                && snapshots::standing(backup).place == Place::Deleted
        };
        if finding.cause == Some(Reason::SnapshotsInBin) && index.inventory.iter().any(is_deleted) {
            if index
                .binned
                .keys()
                .all(|pvc| pvc.namespace.as_deref() != Some(context.namespace))
            {
                steps.clear();
            }
            steps.splice(..0, context.decide_skipped_backups());
        }
        steps.extend(context.satisfy_quota(finding.cause));
        if let Some(last) = context.follow_up(finding.cause)
            && steps.iter().all(|step| step.line != last.line)
        {
            steps.push(last);
        }
        steps
    };

    finding.with(steps)
}

/// `text` if it is known and safe to paste into a shell, and otherwise `placeholder`.
fn word_or<'a>(text: Option<&'a str>, placeholder: &'a str) -> &'a str {
    text.and_then(word).unwrap_or(placeholder)
}

/// The objects that the commands for one finding can name.
struct Context<'a> {
    index: &'a Index<'a>,
    /// The object that shows the problem, and its name.
    object: &'a AnyObject,
    this: ObjectName,
    /// The object's namespace, or the operator's for a cluster-scoped object.
    namespace: &'a str,
    /// The policy and the repository have the placeholder `NAME` if they are unknown.
    policy: ObjectName,
    repository: ObjectName,
    pvc: Option<ObjectName>,
}

impl<'a> Context<'a> {
    fn new(index: &'a Index<'a>, finding: &Finding, object: &'a AnyObject) -> Self {
        let object_namespace = object.meta().namespace.as_deref();
        let namespace = object_namespace.unwrap_or(&index.inventory.operator.namespace);
        let related = finding.related.clone();

        Self {
            index,
            object,
            this: object.object_name(),
            namespace,
            policy: related.policy.unwrap_or_else(|| {
                ObjectName::new::<SnapshotPolicy>(object_namespace.or(Some("NAMESPACE")), "NAME")
            }),
            repository: related
                .repository
                .unwrap_or_else(|| ObjectName::new::<Repository>(Some(namespace), "NAME")),
            pvc: related.pvc,
        }
    }

    /// The commands of a remedy. Where a user has a choice, the reversible alternative is first.
    fn steps(&self, remedy: Remedy) -> Vec<Step> {
        match remedy {
            Remedy::NoCommand => vec![describe(&self.this, "")],
            Remedy::Edit(target, note) => vec![self.edit(target, note)],
            Remedy::Run(commands) => commands
                .iter()
                .map(|(line, note)| self.fill(line, note))
                .collect(),
            Remedy::InspectFirst { inspect, repair } => [self.steps(*inspect), self.steps(*repair)].concat(),
            Remedy::ReadOperatorLogs => vec![kubectl::operator_logs(self.operator_namespace())],
            Remedy::Upgrade => vec![self.upgrade(
                "--version VERSION",
                "run the same, current version of both images",
            )],
            Remedy::FixSpec => vec![self.fix_spec()],
            Remedy::Resume => vec![self.resume()],
            Remedy::NewBackup => vec![self.backup()],
            Remedy::NewRestore => vec![self.restore(RestoreAs::DefaultUser)],
            Remedy::NewPrivilegedRestore => vec![self.restore(RestoreAs::Root)],
            Remedy::ReadLogs => self.read_logs(),
            Remedy::ReadLiveVolume => vec![self.read_live_volume()],
            Remedy::CreateSecret => self.create_secrets(),
            Remedy::AddSecretKey => self.edit_secrets(),
            Remedy::AllowSecret => self.allow_secrets(),
            Remedy::ReplacePassword => self.replace_password(),
            Remedy::EditCredentials => vec![self.edit_credentials()],
            Remedy::CreateCaBundle => vec![self.create_ca_bundle()],
            Remedy::AllowProjection => self.allow_projection(),
            Remedy::Scan => vec![kubectl::scan(&self.repository)],
            Remedy::RetainVolume => vec![self.retain_volume()],
            Remedy::EnableMaintenance => vec![self.enable_maintenance()],
            Remedy::RemoveMaintenance => self.remove_maintenance(),
            Remedy::ForceTakeover => vec![self.force_takeover()],
            Remedy::CreateRepository => self.create_repository(),
            Remedy::RepairDamage => self.repair_damage(),
            Remedy::EnableFeature => vec![self.enable_feature()],
            Remedy::FreeName => self.free_name(),
            Remedy::FixRepositoryRef => self.fix_repository_ref(),
            Remedy::BackUpAsRoot => self.read_all_files(),
            Remedy::DecidePrivileges => self.decide_privileges(),
            Remedy::DecideRestoreAccess => self.decide_restore_access(),
            Remedy::DecideIdentity => self.decide_identity(),
            Remedy::DecideSkippedBackups => self.decide_skipped_backups(),
            Remedy::DecideDeletions => self.decide_deletions(),
            Remedy::DecideJournal => self.decide_journal(),
            Remedy::DecideReplication => self.decide_replication(),
            Remedy::ResumeDeletions => resume_deletions(self.operator_namespace()),
        }
    }

    /// Fills a template of [`Remedy::Run`].
    fn fill(&self, line: &str, note: &str) -> Step {
        // Only kubectl needs the API group.
        let name: fn(&ObjectName) -> String = if line.starts_with("kubectl holdfast") {
            ObjectName::arguments
        } else {
            ObjectName::to_string
        };

        let line = line
            .replace("{scope}", &kubectl::scope(self.this.namespace()))
            .replace("{this}", &name(&self.this))
            .replace("{name}", &self.this.name)
            .replace("{namespace}", self.namespace)
            .replace("{policy}", &name(&self.policy))
            .replace("{repository}", &name(&self.repository));
        Step::new(line, note)
    }

    /// The command that edits the target, or that shows it if its spec is immutable.
    fn edit(&self, target: Target, note: &str) -> Step {
        match target {
            Target::Policy => edit(&self.policy, note),
            Target::Repository => edit(&self.repository, note),
            Target::JobSettings if self.is::<Snapshot>() => edit(&self.policy, note),
            Target::This | Target::JobSettings if self.is_immutable_restore() => Step::new(
                format!("kubectl get {} -o yaml", self.this),
                &format!("copy its spec to a new Restore, and {note}"),
            ),
            Target::This | Target::JobSettings => edit(&self.this, note),
        }
    }

    fn upgrade(&self, flags: &str, note: &str) -> Step {
        kubectl::helm_upgrade(self.operator_namespace(), flags, note)
    }

    fn operator_namespace(&self) -> &str {
        &self.index.inventory.operator.namespace
    }

    fn is<K: Resource<DynamicType = ()>>(&self) -> bool {
        self.this.is::<K>()
    }

    /// Only the Restore of a volume populator can be edited.
    fn is_immutable_restore(&self) -> bool {
        self.object
            .get()
            .is_some_and(|restore: &Restore| restore.spec.target.populator.is_none())
    }

    fn policy_object(&self) -> Option<&SnapshotPolicy> {
        self.index.get(&self.policy)?.get()
    }

    fn repository_object(&self) -> Option<&AnyObject> {
        self.index.get(&self.repository)
    }

    fn repository_spec(&self) -> Option<&RepositorySpec> {
        self.repository_object()?.repository_spec()
    }

    fn storage(&self) -> Storage<'_> {
        self.repository_spec()
            .map_or(Storage::Invalid, |spec| spec.backend.storage())
    }

    fn uses_cluster_repository(&self) -> bool {
        self.repository.is::<ClusterRepository>()
    }
}
