//! Groups findings by root cause. The finding of a cause lists its effects in [`Finding::affected`]
//! (`docs/design/plugin.md#one-finding-for-each-cause`).
//!
//! A finding provides some [`Fact`]s, such as that a repository is not ready, and can be the effect of others. Findings
//! are sorted by severity and [`Depth`], and each joins the group of an earlier one that provides a fact it depends on.

use std::collections::BTreeMap;

use holdfast_api::{Maintenance, RepositoryReplication, Restore, Snapshot, SnapshotPolicy, conditions as c};
use holdfast_core::reasons::Reason;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use super::index::Index;
use super::{Finding, FindingReason, Related};
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;

/// What a finding says about the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Fact<'a> {
    /// The operator, and therefore every namespace, has this problem.
    Operator(Reason),
    /// A policy, a repository or a namespace has this problem.
    Shared {
        /// The policy or repository. `None` for a problem of the namespace itself.
        owner: Option<&'a ObjectName>,
        /// Where the problem is seen. `None` for a cluster-scoped object.
        namespace: Option<&'a str>,
        cause: Reason,
    },
    /// An object reports a problem under this name.
    Reports(&'a ObjectName, FindingReason),
    /// A policy or repository cannot be used.
    NotReady(&'a ObjectName),
    /// The backups of a PVC fail or cannot start.
    BackupsStopped(&'a Related),
    /// The backups of a PVC have a problem with this cause.
    OfBackups(&'a Related, Reason),
}

/// Where the cause of a reason is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Operator,
    Namespace,
    Repository,
    Policy,
}

/// The reasons whose cause is not in the object that reports them.
const ORIGINS: [(Origin, &[Reason]); 4] = [
    (
        Origin::Operator,
        &[
            Reason::OperatorUnavailable,
            Reason::NotReconciled,
            Reason::ConflictingOperator,
            Reason::DeletionsPaused,
        ],
    ),
    (
        Origin::Namespace,
        &[
            Reason::QuotaExceeded,
            Reason::QuotaUnknown,
            Reason::PrivilegedMoverNotPermitted,
            Reason::ApiRequestRejected,
            Reason::PodNotStarted,
        ],
    ),
    (
        Origin::Repository,
        &[
            Reason::RepositoryNotFound,
            Reason::RepositoryNotReady,
            Reason::RepositoryReadOnly,
            Reason::RepositoryNotInitialized,
            Reason::RepositoryReplaced,
            Reason::RepositoryFull,
            Reason::ConcurrencyLimitReached,
            Reason::SnapshotDeletionHeld,
            Reason::MassDeletionBreaker,
            Reason::SnapshotVanished,
            Reason::NamespaceNotAllowed,
            Reason::BackendUnreachable,
            Reason::InvalidPassword,
            Reason::CredentialsRefused,
            Reason::MissingCredentialsSecret,
            Reason::MissingCredentialsKey,
            Reason::MissingCaBundle,
            Reason::SecretAccessDenied,
            Reason::ServiceAccountUnavailable,
            Reason::CredentialProjectionNotAllowed,
        ],
    ),
    (
        Origin::Policy,
        &[
            Reason::PolicyNotReady,
            Reason::HooksMissing,
            Reason::BackupsOverdue,
            Reason::SourcePvcMissing,
            Reason::PvcTerminating,
            Reason::SnapshotsInBin,
            Reason::SnapshotsDamaged,
            Reason::IdentityInvalid,
            Reason::IdentityConflict,
            Reason::StagingFailed,
            Reason::StagedClassMismatch,
        ],
    ),
];

/// Keeps one finding for each cause, in the given order.
pub fn merge(index: &Index<'_>, mut findings: Vec<Finding>) -> Vec<Finding> {
    for finding in &mut findings {
        if let Some(object) = index.get(&finding.object) {
            finding.related = index.related(object);
        }
    }

    let causes = root_positions(index, &findings);
    let mut merged = BTreeMap::new();
    let mut effects = Vec::new();
    for (position, (finding, cause)) in findings.into_iter().zip(causes).enumerate() {
        if cause == position {
            merged.insert(position, finding);
        } else {
            effects.push((cause, finding));
        }
    }

    for (cause, effect) in effects {
        if let Some(cause) = merged.get_mut(&cause) {
            cause.affected.push(effect);
        }
    }

    merged.into_values().collect()
}

/// Returns the position of the root cause of each finding. A root cause has its own position.
fn root_positions(index: &Index<'_>, findings: &[Finding]) -> Vec<usize> {
    let subjects = findings.iter().map(|finding| Subject {
        finding,
        object: index.get(&finding.object),
    });
    let mut subjects: Vec<_> = subjects.enumerate().collect();
    // An error never disappears behind a warning.
    subjects.sort_by_key(|(_, subject)| (subject.finding.severity, subject.depth()));

    let mut root_of_fact = BTreeMap::new();
    let mut causes = vec![0; findings.len()];
    for (position, subject) in subjects {
        let shared = subject.shared_problem(subject.finding.namespace());
        let explanations = subject.explanations();
        let earlier = explanations
            .iter()
            .chain(&shared)
            .find_map(|fact| root_of_fact.get(fact));

        causes[position] = earlier.copied().unwrap_or(position);
        for fact in shared.into_iter().chain(subject.own_facts()) {
            root_of_fact.entry(fact).or_insert(causes[position]);
        }
    }

    causes
}

/// How far a finding is from the possible causes, nearest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Depth {
    Operator,
    Repository,
    Policy,
    Pvc,
    OtherObject,
    /// Something that has not happened, which has its cause elsewhere.
    Omission,
}

struct Subject<'a> {
    finding: &'a Finding,
    /// `None` unless the finding is about one of Holdfast's objects.
    object: Option<&'a AnyObject>,
}

impl<'a> Subject<'a> {
    fn depth(&self) -> Depth {
        let name = &self.finding.object;
        match self.finding.reason.known() {
            Some(Reason::OperatorUnavailable | Reason::DeletionsPaused) => Depth::Operator,
            Some(
                Reason::BackupsOverdue
                | Reason::NoBackup
                | Reason::MaintenancePending
                | Reason::NotReconciled,
            ) => Depth::Omission,
            _ if self.object.is_some_and(AnyObject::is_repository) => Depth::Repository,
            _ if name.is::<SnapshotPolicy>() => Depth::Policy,
            _ if name.is::<PersistentVolumeClaim>() => Depth::Pvc,
            _ => Depth::OtherObject,
        }
    }

    /// The fact that findings with the same cause have in common, as seen from a namespace.
    fn shared_problem(&self, namespace: Option<&'a str>) -> Option<Fact<'a>> {
        let Finding {
            object,
            related,
            reason,
            ..
        } = self.finding;
        let cause = self.finding.cause?;
        // A failed restore may have left a volume half-written, whatever the cause was.
        if reason.is(Reason::RestoreIncomplete) || (object.is::<Restore>() && self.object?.has_failed()) {
            return None;
        }

        let (origin, _) = ORIGINS.iter().find(|(_, reasons)| reasons.contains(&cause))?;
        let is_job_result =
            reason.is(Reason::BackupFailed) || self.object.and_then(AnyObject::failure).is_some();
        let owner = match origin {
            // A tenant can falsify the result of a failed Job.
            Origin::Operator if is_job_result => return None,
            Origin::Operator => return Some(Fact::Operator(cause)),
            Origin::Namespace => None,
            // The problem of a replication can be in its destination.
            Origin::Repository if object.is::<RepositoryReplication>() => return None,
            Origin::Repository => Some(related.repository.as_ref()?),
            Origin::Policy => Some(related.policy.as_ref()?),
        };

        Some(Fact::Shared {
            owner,
            namespace,
            cause,
        })
    }

    /// The facts with which this finding explains others.
    fn own_facts(&self) -> Vec<Fact<'a>> {
        let Finding {
            object,
            related,
            reason,
            cause,
            ..
        } = self.finding;
        let mut facts = vec![Fact::Reports(object, reason.clone())];

        let ready = self
            .object
            .and_then(|object| c::get(object.conditions(), c::READY));
        if ready
            .is_some_and(|ready| ready.status == "False" && *reason == FindingReason::parse(&ready.reason))
        {
            facts.push(Fact::NotReady(object));
        }

        if reason.is(Reason::BackupFailed) || reason.is(Reason::BackupBlocked) {
            facts.push(Fact::BackupsStopped(related));
            facts.extend(cause.map(|cause| Fact::OfBackups(related, cause)));
        }

        facts
    }

    /// The facts that the finding's policy or repository reports this problem.
    fn reported_by_owners(&self, reason: impl Into<FindingReason>) -> Vec<Fact<'a>> {
        let reason = reason.into();
        let related = &self.finding.related;
        let owners = related.policy.iter().chain(&related.repository);
        owners.map(|owner| Fact::Reports(owner, reason.clone())).collect()
    }

    /// The fact that `owner` has this problem in the finding's namespace.
    fn shared_fact(&self, owner: Option<&'a ObjectName>, cause: Reason) -> Fact<'a> {
        Fact::Shared {
            owner,
            namespace: self.finding.namespace(),
            cause,
        }
    }

    /// The facts that explain this finding.
    fn explanations(&self) -> Vec<Fact<'a>> {
        let Finding {
            object,
            related,
            reason,
            cause,
            ..
        } = self.finding;
        let policy = related.policy.as_ref();
        let repository = related.repository.as_ref();
        let no_operator = Fact::Operator(Reason::OperatorUnavailable);

        let mut facts = Vec::new();
        match cause {
            Some(Reason::NotReconciled) => facts.extend([no_operator, Fact::NotReady(object)]),
            Some(Reason::RestoreTestOverdue) => facts.push(no_operator),
            Some(Reason::BackupsOverdue | Reason::NoBackup) => {
                let vanished = self.shared_fact(repository, Reason::SnapshotVanished);
                let rejected = self.shared_fact(None, Reason::ApiRequestRejected);
                facts.extend([Fact::BackupsStopped(related), vanished, rejected, no_operator]);
                facts.extend(self.reported_by_owners(Reason::RepositoryNotInitialized));
                facts.extend(self.reported_by_owners(Reason::RepositoryReplaced));
            }
            // The finding of the PVC that this one replaces has the steps for both.
            Some(Reason::PvcNotProtected) if let Some(former) = &related.pvc => {
                facts.push(Fact::Reports(former, Reason::PvcMissing.into()))
            }
            Some(Reason::PolicyNotReady) => facts.extend(policy.map(Fact::NotReady)),
            Some(Reason::SnapshotVanished) if reason.is(Reason::SnapshotsDamaged) => {
                facts.push(self.shared_fact(repository, Reason::SnapshotVanished))
            }
            Some(Reason::RepositoryNotReady | Reason::MaintenancePending | Reason::SnapshotVanished) => {
                facts.extend(repository.map(Fact::NotReady))
            }
            Some(Reason::Suspended) if object.is::<Snapshot>() || object.is::<Maintenance>() => {
                facts.extend(self.reported_by_owners(Reason::Suspended))
            }
            Some(Reason::SnapshotDeletionHeld | Reason::MassDeletionBreaker) => {
                facts.extend(self.reported_by_owners(c::MASS_DELETION_HELD));
                facts.extend(self.reported_by_owners(c::EXPIRY_HELD));
                // A tenant who may not read the repository sees the hold on the PVCs.
                facts.push(self.shared_fact(repository, Reason::SnapshotDeletionHeld));
            }
            Some(cause)
                if reason.is(Reason::BackupBlocked)
                    || (reason.is(Reason::SnapshotsDamaged) && self.object.is_none()) =>
            {
                facts.extend(self.reported_by_owners(*cause))
            }
            Some(cause) if object.is::<Snapshot>() || reason.is(Reason::BackupFailed) => {
                facts.push(Fact::OfBackups(related, *cause))
            }
            Some(_) | None => {}
        }

        // A ClusterRepository has no namespace.
        facts.extend(self.shared_problem(None));

        if reason.is(c::DELETION_BLOCKED) {
            facts.extend(self.reported_by_owners(c::DELETION_JOBS_FAILING));
        }
        if reason.is(c::ADOPTION_HELD) {
            facts.extend(self.reported_by_owners(c::JOURNAL_INCOMPLETE));
        }

        facts
    }
}

#[cfg(test)]
mod tests {
    use holdfast_core::command::Operand as _;
    use serde_json::json;

    use super::*;
    use crate::diagnosis::inventory::Inventory;
    use crate::diagnosis::inventory::tests::{condition, now};
    use crate::diagnosis::{Severity, checks};

    /// Each error as `KIND/NAME REASON +AFFECTED`.
    fn errors(inventory: &Inventory) -> Vec<String> {
        let errors = checks::all(inventory, now())
            .into_iter()
            .filter(|finding| finding.severity == Severity::Error);
        let line = |finding: Finding| {
            format!(
                "{} {} +{}",
                finding.object.kind_and_name(),
                finding.reason,
                finding.affected.len()
            )
        };
        errors.map(line).collect()
    }

    #[test]
    fn cause_is_reported_once_for_all_pvcs_that_it_affects() {
        for (of_repository, problem, expected) in [
            (
                "InvalidPassword",
                ("BackupBlocked", "RepositoryNotReady"),
                &["repository/vault InvalidPassword +4"][..],
            ),
            (
                "BackendUnreachable",
                ("BackupFailed", "BackendUnreachable"),
                &["repository/vault BackendUnreachable +4"],
            ),
            (
                "Connecting",
                ("BackupFailed", "RepositoryFull"),
                &["pvc/one BackupFailed +3"],
            ),
            (
                "Connecting",
                ("BackupBlocked", "PodNotStarted"),
                &["pvc/one BackupBlocked +3"],
            ),
            (
                "InvalidPassword",
                ("BackupFailed", "SourceUnreadable"),
                &[
                    "pvc/one BackupFailed +1",
                    "pvc/two BackupFailed +1",
                    "repository/vault InvalidPassword +0",
                ],
            ),
        ] {
            let mut inventory = Inventory::default();
            let status = json!({ "conditions": [condition("Ready", "False", of_repository, "")] });
            inventory.insert("Repository", "vault", 1, json!({}), status);
            inventory.insert_policy_with(&["one", "two"], &[problem, ("BackupsOverdue", "")]);
            assert_eq!(errors(&inventory), expected, "{problem:?}");
        }
    }

    #[test]
    fn vanished_backups_of_a_repository_are_one_error() {
        let mut inventory = Inventory::default();
        inventory.insert_policy_with(&["db", "web"], &[("NoBackup", "")]);
        for pvc in ["db", "web"] {
            inventory.insert_backup(pvc, 2, true);
            let vanished = json!([condition("Vanished", "True", "SnapshotVanished", pvc)]);
            inventory
                .objects
                .last_mut()
                .unwrap()
                .edit(|backup| backup["status"]["conditions"] = vanished);
        }
        assert_eq!(errors(&inventory), ["snapshot/db-2 Vanished +3"]);
    }
}
