//! Reports each cause once, by moving the findings that it explains into its [`Finding::affected`]
//! (`docs/design/plugin.md#one-finding-for-each-cause`).
//!
//! Each finding states some [`Fact`]s, and is explained by others. The findings are visited from the most severe and
//! the most fundamental, and each joins the first earlier one that states a fact which explains it.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::restore::RestorePhase;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{
    Maintenance, RepositoryReplication, Restore, Snapshot, SnapshotPolicy, SnapshotSchedule, conditions as c,
};
use holdfast_core::reasons::Reason;
use kube::{Resource as _, ResourceExt as _};

use super::Finding;
use super::fixes::Fixes;
use crate::backups::backup_source::BackupSource;
use crate::client::any_object::AnyObject;
use crate::diagnosis::inventory::Inventory;

/// What a finding says about the cluster. Objects are given as kubectl arguments.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Fact<'a> {
    /// The operator, and therefore every namespace, has this problem.
    Operator(Reason),
    /// A policy, a repository or (`None`) a namespace has this problem, as seen from a namespace.
    Shared(Option<String>, Option<&'a str>, Reason),
    /// An object reports a problem under this name.
    Reports(String, &'a str),
    /// A policy or repository cannot be used.
    NotReady(String),
    /// A backup of this [`Finding::source`] in this namespace has failed or cannot continue.
    BackupStopped(Option<&'a str>, String),
    /// An object or a namespace has a problem with this message.
    Message(&'a str, String),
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
            Reason::MassDeletionBreaker,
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
            Reason::SourcePvcMissing,
            Reason::SnapshotsDamaged,
            Reason::IdentityInvalid,
            Reason::IdentityConflict,
            Reason::StagingFailed,
            Reason::StagedClassMismatch,
        ],
    ),
];

/// Keeps one finding for each cause, in the given order. Merging the result with further findings is allowed.
pub fn merge(inventory: &Inventory, findings: Vec<Finding>) -> Vec<Finding> {
    let causes = causes(inventory, &findings);
    let mut merged = BTreeMap::new();
    let mut effects = Vec::new();
    for (index, (finding, cause)) in findings.into_iter().zip(causes).enumerate() {
        if cause == index {
            merged.insert(index, finding);
        } else {
            effects.push((cause, finding));
        }
    }
    for (cause, mut effect) in effects {
        if let Some(cause) = merged.get_mut(&cause) {
            let indirect = std::mem::take(&mut effect.affected);
            cause.affected.push(effect);
            cause.affected.extend(indirect);
        }
    }
    merged.into_values().collect()
}

/// For each finding, the index of the finding that reports its cause, which may be its own.
fn causes(inventory: &Inventory, findings: &[Finding]) -> Vec<usize> {
    let named: BTreeSet<_> = findings.iter().map(|finding| &finding.object).collect();
    let objects = inventory.objects.iter().map(|object| (object.argument(), object));
    let objects: BTreeMap<_, _> = objects.filter(|(name, _)| named.contains(name)).collect();
    let fixes = Fixes::new(inventory, "");
    let subjects = findings.iter().map(|finding| {
        let object = objects.get(&finding.object).copied();
        let (policy, repository) = object
            .map(|object| fixes.dependencies(object))
            .unwrap_or_default();
        Subject {
            finding,
            object,
            policy_object: policy.as_ref().and_then(|policy| fixes.referent(policy)?.get()),
            policy,
            repository,
        }
    });
    let mut subjects: Vec<_> = subjects.enumerate().collect();
    // An error never disappears behind a warning.
    subjects.sort_by_key(|(_, subject)| (subject.finding.severity, subject.depth()));
    let mut stated = BTreeMap::new();
    let mut causes = vec![0; findings.len()];
    for (index, subject) in subjects {
        let shared = subject.shared_facts();
        let explanations = subject.explanations();
        let earlier = explanations
            .iter()
            .chain(&shared)
            .find_map(|fact| stated.get(fact));
        causes[index] = earlier.copied().unwrap_or(index);
        for fact in shared.into_iter().chain(subject.own_facts()) {
            stated.entry(fact).or_insert(causes[index]);
        }
    }
    causes
}

/// A finding with the objects that it concerns.
struct Subject<'a> {
    finding: &'a Finding,
    /// `None` unless the finding is about one of Holdfast's objects.
    object: Option<&'a AnyObject>,
    policy: Option<String>,
    policy_object: Option<&'a SnapshotPolicy>,
    repository: Option<String>,
}

impl<'a> Subject<'a> {
    fn is<K: kube::Resource<DynamicType = ()>>(&self) -> bool {
        self.object.is_some_and(|object| object.kind.is::<K>())
    }

    /// How far the finding is from the possible causes.
    fn depth(&self) -> u8 {
        let is_wait = [Reason::MaintenancePending, Reason::NotReconciled]
            .map(Some)
            .contains(&self.finding.cause);
        if self.finding.object.starts_with("deployment/") {
            0
        } else if self.finding.cause == Some(Reason::BackupsOverdue) {
            5
        } else if is_wait || self.is::<SnapshotSchedule>() || self.object.is_none() {
            4
        } else if self.object.is_some_and(AnyObject::is_repository) {
            1
        } else if self.is::<SnapshotPolicy>() {
            2
        } else {
            3
        }
    }

    /// The facts that findings with the same cause have in common.
    fn shared_facts(&self) -> Vec<Fact<'a>> {
        let finding = self.finding;
        let mut facts: Vec<_> = self.shared_problem(finding.namespace()).into_iter().collect();
        if finding.message.is_empty() {
            return facts;
        }
        // Several conditions of one object can repeat a message.
        facts.push(Fact::Message(&finding.object, finding.message.clone()));
        // Runs that wait for the same thing differ only in their own names, which are also in those of their pods.
        if let Some(run) = self.object.filter(|object| is_unfinished(object)) {
            let name = run.name_any();
            let words = finding.message.split(' ').filter(|word| !word.contains(&name));
            let text = format!("{} {}", finding.reason, words.collect::<Vec<_>>().join(" "));
            facts.push(Fact::Message(finding.namespace().unwrap_or_default(), text));
        }
        facts
    }

    fn shared_problem(&self, namespace: Option<&'a str>) -> Option<Fact<'a>> {
        let cause = self.finding.cause?;
        // A failed restore may have left a volume half-written, whatever the cause was.
        if self.is::<Restore>() && self.object?.has_failed() {
            return None;
        }
        let (origin, _) = ORIGINS.iter().find(|(_, reasons)| reasons.contains(&cause))?;
        let subject = match origin {
            // A tenant can falsify the result of a failed Job.
            Origin::Operator if self.object.and_then(AnyObject::failure).is_some() => return None,
            Origin::Operator => return Some(Fact::Operator(cause)),
            Origin::Namespace => None,
            // The problem of a replication can be in its destination.
            Origin::Repository if self.is::<RepositoryReplication>() => return None,
            Origin::Repository => Some(self.repository.clone()?),
            Origin::Policy => Some(self.policy.clone()?),
        };
        Some(Fact::Shared(subject, namespace, cause))
    }

    /// The facts with which this finding explains others.
    fn own_facts(&self) -> Vec<Fact<'a>> {
        let finding = self.finding;
        let mut facts = vec![Fact::Reports(finding.object.clone(), &finding.reason)];
        let Some(object) = self.object else {
            return facts;
        };
        let readiness = [c::READY, c::SOURCES_READY].map(|kind| c::get(object.conditions(), kind));
        let mut readiness = readiness.into_iter().flatten();
        if readiness.any(|ready| ready.status == "False" && ready.reason == finding.reason) {
            facts.push(Fact::NotReady(finding.object.clone()));
        }
        if let Some((snapshot, policy)) = object.get::<Snapshot>().zip(self.policy_object)
            && (object.has_failed() || is_unfinished(object))
        {
            // A Snapshot that has not started may stand for several sources.
            let own = BackupSource::of(snapshot);
            for pvc in policy.reported_pvcs() {
                let sources = policy.spec.repository_refs().map(|repository| BackupSource {
                    pvc: Some(pvc),
                    repository: Some(&repository.name),
                    ..own
                });
                let stopped = sources.filter(|source| source.with_partial_forms().contains(&own));
                facts.extend(
                    stopped.map(|source| Fact::BackupStopped(finding.namespace(), source.describe())),
                );
            }
        }
        facts
    }

    /// The facts that explain this finding, apart from [`Self::shared_facts`].
    fn explanations(&self) -> Vec<Fact<'a>> {
        let finding = self.finding;
        let reports =
            |object: &Option<String>, name| object.clone().map(|object| Fact::Reports(object, name));
        let no_operator = Some(Fact::Operator(Reason::OperatorUnavailable));
        let of_cause = match finding.cause {
            Some(Reason::NotReconciled | Reason::RestoreTestOverdue) => [no_operator, None],
            Some(Reason::BackupsOverdue) => {
                let source = finding.source.clone();
                let stopped = source.map(|source| Fact::BackupStopped(finding.namespace(), source));
                [stopped, no_operator]
            }
            Some(Reason::PolicyNotReady) => [self.policy.clone().map(Fact::NotReady), None],
            Some(Reason::RepositoryNotReady | Reason::MaintenancePending | Reason::SnapshotVanished) => {
                [self.repository.clone().map(Fact::NotReady), None]
            }
            Some(Reason::Suspended) if self.is::<Snapshot>() || self.is::<Maintenance>() => {
                [&self.policy, &self.repository].map(|object| reports(object, Reason::Suspended.as_str()))
            }
            // A ClusterRepository has no namespace.
            Some(_) | None => [self.shared_problem(None), None],
        };
        let of_condition = [
            (c::DELETION_HELD, c::MASS_DELETION_HELD),
            (c::DELETION_BLOCKED, c::DELETION_JOBS_FAILING),
            (c::ADOPTION_HELD, c::JOURNAL_INCOMPLETE),
        ]
        .into_iter()
        .find(|(effect, _)| finding.reason == *effect)
        .and_then(|(_, cause)| reports(&self.repository, cause.name));
        of_cause.into_iter().chain([of_condition]).flatten().collect()
    }
}

/// Whether the object is a backup or restore that has not ended.
fn is_unfinished(object: &AnyObject) -> bool {
    let is_backing_up = |phase| matches!(phase, SnapshotPhase::Pending | SnapshotPhase::Running);
    let is_restoring = |phase| !matches!(phase, RestorePhase::Completed | RestorePhase::Failed);
    object.meta().deletion_timestamp.is_none()
        && (object.snapshot_phase().is_some_and(is_backing_up)
            || object.restore_phase().is_some_and(is_restoring))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::diagnosis::inventory::tests::{condition, now};
    use crate::diagnosis::{Severity, checks};

    fn status(kind: &str, value: &str, reason: &str) -> Value {
        json!({ "conditions": [condition(kind, value, reason, "")] })
    }

    /// Repository `vault`, and the policies `one` and `two`. Each has an overdue PVC of its name, and a Snapshot with
    /// this phase, reason and message, in which `{}` stands for the Snapshot's name.
    fn cluster(repository: Value, policy: &Value, (phase, reason, message): (&str, &str, &str)) -> Inventory {
        let mut inventory = Inventory::default();
        inventory.insert("Repository", "vault", 1, json!({}), repository);
        for name in ["one", "two"] {
            let spec = json!({ "repository": { "name": "vault" }, "sources": [{ "pvc": { "name": name } }] });
            inventory.insert("SnapshotPolicy", name, 1, spec, policy.clone());
            let spec = json!({ "policyRef": { "name": name }, "schedule": { "cron": "0 2 * * *" } });
            let overdue = json!({ "overdue": [{ "policy": name, "pvc": name, "repository": "vault" }] });
            inventory.insert("SnapshotSchedule", name, 1, spec, overdue);
            let run = format!("{name}-run");
            let message = message.replace("{}", &run);
            let mut status =
                json!({ "phase": phase, "conditions": [condition("Ready", "False", reason, &message)] });
            if phase == "Failed" {
                status["conditions"][0]["reason"] = json!("SnapshotFailed");
                status["failure"] = json!({ "kopiaErrorClass": reason, "message": message });
            }
            inventory.insert(
                "Snapshot",
                &run,
                2,
                json!({ "policyRef": { "name": name } }),
                status,
            );
        }
        inventory
    }

    /// Each error as `KIND/NAME REASON +AFFECTED`.
    fn errors(findings: &[Finding]) -> Vec<String> {
        let errors = findings.iter().filter(|one| one.severity == Severity::Error);
        let line = |one: &Finding| format!("{} {} +{}", one.short_name(), one.reason, one.affected.len());
        errors.map(line).collect()
    }

    #[test]
    fn cause_is_reported_once_for_all_objects_that_it_affects() {
        let fine = json!({});
        let not_ready = |reason| status("Ready", "False", reason);
        for (repository, policy, run, expected) in [
            (
                not_ready("InvalidPassword"),
                fine.clone(),
                ("Pending", "RepositoryNotReady", ""),
                &["repository/vault InvalidPassword +4"][..],
            ),
            (
                not_ready("BackendUnreachable"),
                not_ready("RepositoryNotReady"),
                ("Pending", "PolicyNotReady", ""),
                &["repository/vault BackendUnreachable +6"],
            ),
            (
                not_ready("BackendUnreachable"),
                fine.clone(),
                ("Failed", "BackendUnreachable", ""),
                &["repository/vault BackendUnreachable +4"],
            ),
            (
                fine.clone(),
                fine.clone(),
                ("Failed", "RepositoryFull", ""),
                &["snapshot/one-run SnapshotFailed +3"],
            ),
            (
                status("BackendReachable", "False", "BackendUnreachable"),
                fine.clone(),
                ("Pending", "BackendUnreachable", ""),
                &["snapshot/one-run BackendUnreachable +4"],
            ),
            (
                fine.clone(),
                fine.clone(),
                ("Running", "PodNotStarted", "Pod {}-x7k2p cannot pull its image."),
                &["snapshot/one-run PodNotStarted +3"],
            ),
            (
                fine.clone(),
                status("SourcesReady", "False", "SourcePvcMissing"),
                ("Pending", "SourcePvcMissing", ""),
                &[
                    "snapshotpolicy/one SourcePvcMissing +2",
                    "snapshotpolicy/two SourcePvcMissing +2",
                ],
            ),
            (
                not_ready("InvalidPassword"),
                fine.clone(),
                ("Failed", "SourceUnreadable", "Permission denied."),
                &[
                    "repository/vault InvalidPassword +0",
                    "snapshot/one-run SnapshotFailed +1",
                    "snapshot/two-run SnapshotFailed +1",
                ],
            ),
        ] {
            let findings = checks::all(&cluster(repository, &policy, run), "ops", now());
            assert_eq!(errors(&findings), expected, "{run:?}");
        }
    }

    #[test]
    fn waiting_backup_stands_for_the_full_quota() {
        let mut inventory = cluster(json!({}), &json!({}), ("Pending", "QuotaExceeded", "Advice."));
        let count = json!({ "backups.cozystack.io/count": "1" });
        inventory.insert(
            "ResourceQuota",
            "q",
            1,
            json!({ "hard": count }),
            json!({ "used": count }),
        );
        let findings = checks::all(&inventory, "ops", now());
        assert_eq!(errors(&findings), ["snapshot/one-run QuotaExceeded +4"]);
        assert_eq!(findings.len(), 1, "{findings:?}");
    }

    #[test]
    fn vanished_snapshots_of_a_repository_are_one_error_with_a_command_that_ends_it() {
        let mut inventory = Inventory::default();
        inventory.insert_policy(&["db", "web"]);
        for pvc in ["db", "web"] {
            inventory.insert_backup(pvc, 2, true);
            let vanished = json!([condition("Vanished", "True", "SnapshotVanished", pvc)]);
            let added = inventory.objects.last_mut().unwrap();
            added.edit(|backup| backup["status"]["conditions"] = vanished);
        }
        let findings = checks::all(&inventory, "ops", now());
        assert_eq!(errors(&findings), ["snapshot/db-2 Vanished +1"]);
        assert!(findings[0].commands[1].contains("xargs -r kubectl delete kopiasnap -n shop"));
    }

    #[test]
    fn stopped_operator_stands_for_the_objects_that_it_has_not_reconciled() {
        let mut inventory = Inventory::default();
        for name in ["one", "two"] {
            inventory.insert("Repository", name, 1, json!({}), json!(null));
        }
        let mut findings = checks::all(&inventory, "ops", now());
        assert_eq!(errors(&findings), ["repository/one NotReconciled +1"]);
        findings.extend(checks::operator(None, "ops"));
        assert_eq!(
            errors(&merge(&inventory, findings)),
            ["deployment/holdfast-operator OperatorUnavailable +2"]
        );
    }
}
