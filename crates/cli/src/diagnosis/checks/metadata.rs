//! Warns about the PVCs that Kopia cannot restore as they are, because of their extended attributes, ACLs or hard links.

use std::collections::BTreeSet;

use holdfast_api::protection::Manager;
use holdfast_api::shared::{RepositoryKind, RepositoryRef};
use holdfast_api::snapshot::Stats;
use holdfast_api::{Restore, SnapshotPolicy, names, source_options};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::units;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::snapshots;
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;
use crate::client::patch::MergePatch;
use crate::diagnosis::index::Index;
use crate::diagnosis::remedies::kubectl;
use crate::diagnosis::{Finding, Related, Severity, Step};
use crate::protection::repositories::{self, Position};

/// The name that the remedy gives a new repository.
const NEW_REPOSITORY: &str = "restic";

/// A warning for each such PVC of each policy, unless a user has accepted it.
pub fn findings(index: &Index<'_>) -> Vec<Finding> {
    let pvcs = index.inventory.pvcs.iter();
    let unaccepted: BTreeSet<_> = pvcs
        .filter(|pvc| {
            pvc.labels()
                .get(names::METADATA_OPTIONAL_LABEL)
                .is_none_or(|value| value != "true")
        })
        .map(ObjectName::of)
        .collect();

    let mut findings = Vec::new();
    for policy in index.inventory.iter::<SnapshotPolicy>() {
        for name in policy.active_pvcs() {
            let pvc = ObjectName::new::<PersistentVolumeClaim>(policy.metadata.namespace.as_deref(), name);
            if unaccepted.contains(&pvc) {
                findings.extend(finding(index, policy, &pvc));
            }
        }
    }
    findings
}

fn finding(index: &Index<'_>, policy: &SnapshotPolicy, pvc: &ObjectName) -> Option<Finding> {
    let consequences = consequences(&pvc.name, newest_stats(index, policy, pvc)?);
    if consequences.is_empty() {
        return None;
    }

    let manager = Manager::of(&policy.metadata).map(|manager| {
        format!(
            "{} manages the policy, so change it in its manifest.",
            manager.name()
        )
    });
    let accept = Step::new(
        Command::new("accept").object(pvc),
        "or, if the application does not need this metadata",
    );

    let mut finding = Finding::new(
        Severity::Warning,
        pvc,
        Reason::MetadataNotBackedUp,
        &consequences.join(" "),
    )
    .explain(["A Restic repository stores this metadata."])
    .explain(manager)
    .with(put_restic_first(index, policy))
    .with([accept]);
    finding.related = Related {
        policy: Some(ObjectName::of(policy)),
        pvc: Some(pvc.clone()),
        repository: None,
    };
    Some(finding)
}

/// The statistics of the backup that a plain rollback restores: the newest one in the policy's first repository. While
/// that has none, the PVC still depends on its newest backup elsewhere.
fn newest_stats<'a>(index: &Index<'a>, policy: &SnapshotPolicy, pvc: &ObjectName) -> Option<&'a Stats> {
    let first = policy.spec.repository_refs().next()?;
    let backups = index.backups_of(pvc).iter().copied().filter(|backup| {
        snapshots::policy(backup) == policy.metadata.name.as_deref()
            && snapshots::stats(backup).is_some()
            && !snapshots::is_safety_backup(backup)
    });
    let newest = backups.max_by_key(|backup| {
        let is_in_first = snapshots::repository(backup) == Some(first.name.as_str());
        (is_in_first, snapshots::started(backup))
    })?;
    snapshots::stats(newest)
}

/// `doctor` shows only the first sentence of a warning by default, so that sentence names the consequence.
fn consequences(pvc: &str, stats: &Stats) -> Vec<String> {
    let attributes = stats.attributes_omitted.map(|count| {
        format!(
            "The Kopia backups of PVC {pvc} lack the extended attributes or ACLs of {}, so a restore \
             can break the application or give other users access.",
            units::count(count, "file")
        )
    });
    let hard_links = stats.expanded_bytes.map(|bytes| {
        format!(
            "Kopia restores the hard links of PVC {pvc} as separate copies, so a restore into an empty volume of this \
             size fails. The files would need {}.",
            units::bytes(bytes)
        )
    });
    attributes.into_iter().chain(hard_links).collect()
}

/// The commands after which the policy's restores and safety backups use a Restic repository.
fn put_restic_first(index: &Index<'_>, policy: &SnapshotPolicy) -> Vec<Step> {
    let object = ObjectName::of(policy);
    let namespace = object.namespace.as_deref();
    let mut steps = Vec::new();

    let restic = restic_repository(index, policy);
    if index.get(&ObjectName::repository(&restic, namespace)).is_none() {
        let init = Command::new("init URL --engine restic")
            .option("--name", &restic.name)
            .namespace(namespace.unwrap_or_default());
        steps.push(Step::new(
            init,
            "needs a location of its own, such as s3://BUCKET/PREFIX",
        ));
    }
    for violation in source_options::restic_violations(&policy.spec) {
        steps.push(kubectl::edit(&object, violation));
    }

    if policy.spec.repository_refs().next() != Some(&restic) {
        steps.push(match repositories::add(&policy.spec, &restic, Position::First) {
            Some(patch) => kubectl::patch(
                &object,
                &patch,
                "backs up to both; --repository selects the Kopia backups",
            ),
            None => kubectl::patch(
                &object,
                &repositories::move_to(&policy.spec, &restic),
                "a policy with hooks has one repository; the Kopia backups stay restorable",
            ),
        });
    }
    steps.push(Command::new("backup").object(&object).into());

    // A populator has to name one of several repositories.
    for populator in index.inventory.iter::<Restore>().filter(|restore| {
        is_populator_of(restore, policy) && restore.spec.repository.as_ref() != Some(&restic)
    }) {
        let patch = MergePatch::of_spec(&populator.spec, |spec| spec.repository = Some(restic.clone()));
        steps.push(kubectl::patch(
            ObjectName::of(populator),
            &patch,
            "fills new PVCs from the Restic repository",
        ));
    }
    steps
}

/// A Restic repository that the policy already uses, or else the one that the remedy creates. Any other may belong to
/// another tool.
fn restic_repository(index: &Index<'_>, policy: &SnapshotPolicy) -> RepositoryRef {
    let namespace = policy.metadata.namespace.as_deref();
    let used = policy.spec.repository_refs().find(|reference| {
        index
            .get(&ObjectName::repository(reference, namespace))
            .is_some_and(AnyObject::is_restic)
    });

    used.cloned().unwrap_or_else(|| RepositoryRef {
        kind: RepositoryKind::Repository,
        name: NEW_REPOSITORY.to_owned(),
        namespace: None,
    })
}

fn is_populator_of(restore: &Restore, policy: &SnapshotPolicy) -> bool {
    let namespace = policy.metadata.namespace.as_deref();
    let source = restore.spec.source.from_policy.as_ref();

    restore.spec.target.populator.is_some()
        && restore.metadata.namespace.as_deref() == namespace
        && restore.source_namespace().or(namespace) == namespace
        && source.is_some_and(|source| source.name == policy.name_any())
}
