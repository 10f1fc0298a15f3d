//! The recovery of one namespace, and the one plan that `restore --all` shows for all of them. Performs no I/O.

use std::collections::BTreeMap;

use holdfast_api::catalog::UnplacedPvc;
use holdfast_api::protection::RecordedProtection;
use holdfast_api::{names, workload};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::plan::{self, Action, RecoveryPlan};
use crate::backups::choice::{self, Choice};
use crate::backups::runs::Run as _;
use crate::commands::restore::Args;
use crate::recovery::protection::{self, LostPolicy, NamespaceObjects};

/// What the command does in one namespace.
pub struct NamespaceRecovery<'a> {
    pub objects: &'a NamespaceObjects,
    pub plan: RecoveryPlan<'a>,
    /// The PVCs of a namespace whose backups have no Snapshots yet.
    pub unplaced: &'a [UnplacedPvc],
}

impl<'a> NamespaceRecovery<'a> {
    pub fn new(objects: &'a NamespaceObjects, unplaced: &'a [UnplacedPvc], at: Option<Timestamp>) -> Self {
        Self {
            objects,
            plan: RecoveryPlan::new(&objects.snapshots, at, &objects.pvcs, &objects.restores),
            unplaced,
        }
    }

    pub fn name(&self) -> &'a str {
        &self.objects.namespace
    }

    /// The PVCs that this command or an earlier one restores. A backup of any other PVC could displace the good ones.
    pub fn restored(&self) -> Vec<&Choice<'a>> {
        let was_restored = |name: &str| {
            let mut pvcs = self.objects.pvcs.iter();
            pvcs.any(|pvc| pvc.name_any() == name && is_restored(pvc, self.objects))
        };
        let steps = self.plan.steps.iter().filter(|step| match step.action {
            Action::Restore | Action::Ask | Action::Wait(_) => true,
            Action::Exists => was_restored(step.choice.pvc),
            Action::Declined | Action::Terminating => false,
        });
        steps.map(|step| &step.choice).collect()
    }

    pub fn lost_policies(&self) -> Vec<LostPolicy<'a>> {
        protection::find(&self.restored(), self.objects)
    }

    /// Whether the command would create a policy, a schedule or a restore test.
    pub fn lacks_protection(&self) -> bool {
        self.unplaced.iter().any(|pvc| pvc.protection.is_some())
            || self.lost_policies().iter().any(LostPolicy::has_work)
    }

    /// Whether anything is missing.
    pub fn has_work(&self) -> bool {
        !self.unplaced.is_empty()
            || self.plan.steps.iter().any(|step| step.action != Action::Exists)
            || self.lacks_protection()
    }

    /// Whether a PVC to restore was backed up as root, or can only be restored as root.
    pub fn has_files_of_root(&self) -> bool {
        let needs_root = |choice: &Choice<'_>| {
            let stats = choice
                .snapshot
                .status
                .as_ref()
                .and_then(|status| status.stats.as_ref());
            stats.is_some_and(|stats| stats.restore_needs_root)
                || protection::record_of(choice, &self.objects.snapshots).is_some_and(|own| own.needs_root())
        };
        self.unplaced.iter().any(|pvc| pvc.needs_root)
            || self.plan.candidates().any(|step| needs_root(&step.choice))
    }

    /// The start of each PVC's backup, and of the backup before it.
    fn times(&self) -> impl Iterator<Item = (Timestamp, Option<Timestamp>)> {
        let choices = self.plan.steps.iter().map(|step| &step.choice);
        let unplaced = self
            .unplaced
            .iter()
            .map(|pvc| (pvc.start_time, pvc.previous_start_time));
        choices
            .map(|choice| (choice.started, choice.previous))
            .chain(unplaced)
    }

    /// The start of the namespace's newest backup.
    pub fn last_backup(&self) -> Option<Timestamp> {
        self.times().map(|(start, _)| start).max()
    }

    /// Whether the namespace has no PVC left, and the backups of all its PVCs ended long before `last`.
    pub fn has_ended(&self, last: Timestamp) -> bool {
        self.plan.steps.iter().all(|step| step.action != Action::Exists)
            && self
                .times()
                .all(|(start, previous)| choice::lags(start, previous, last))
    }

    /// A paragraph for each policy that the backups record and the namespace lacks.
    fn describe_policies(&self, args: &Args) -> Vec<String> {
        let mut policies = BTreeMap::<_, (RecordedProtection, Vec<&str>)>::new();
        for pvc in self.unplaced {
            if let Some(record) = pvc.protection.as_deref().and_then(RecordedProtection::decode) {
                let entry = policies.entry(record.policy.clone());
                entry.or_insert((record, Vec::new())).1.push(&pvc.pvc);
            }
        }
        for lost in self.lost_policies() {
            let pvcs = lost.backups.into_keys().collect();
            policies.insert(lost.record.policy.clone(), (lost.record, pvcs));
        }
        let policies = policies.iter();
        policies
            .map(|(name, (record, pvcs))| protection::describe(&title(args, self.name(), name), pvcs, record))
            .collect()
    }
}

/// Whether a Restore has filled the PVC, and the PVC is meant to have backups.
pub fn is_restored(pvc: &PersistentVolumeClaim, objects: &NamespaceObjects) -> bool {
    let name = pvc.name_any();
    let was_filled = objects.restores.iter().any(|restore| {
        let spec = &restore.spec;
        spec.target.pvc_ref.iter().any(|target| target.name == name)
            && spec.selection.is_none()
            && !spec.dry_run
            && restore.outcome() == Some(true)
            && restore.creation_timestamp() >= pvc.creation_timestamp()
    });
    let was_created = workload::created_by_restore(pvc).is_some_and(|uid| {
        let mut restores = objects.restores.iter();
        restores.all(|restore| restore.uid().as_deref() != Some(uid) || restore.outcome() == Some(true))
    });
    (was_filled || was_created)
        && pvc.metadata.deletion_timestamp.is_none()
        && pvc
            .labels()
            .get(names::UNPROTECTED_LABEL)
            .is_none_or(|value| value != "true")
}

/// The name of an object, with its namespace if the command covers several.
pub fn title(args: &Args, namespace: &str, name: &str) -> String {
    if args.namespaces.all_namespaces {
        format!("{namespace}/{name}")
    } else {
        name.to_owned()
    }
}

/// The plan: a table of the PVCs, the remarks on them, and the recorded policies.
pub fn describe(recoveries: &[NamespaceRecovery<'_>], args: &Args) -> String {
    let is_cluster = args.namespaces.all_namespaces;
    let class = args.storage_class.as_deref();
    let rows = recoveries.iter().flat_map(|recovery| {
        let steps = recovery.plan.steps.iter().map(move |step| step.row(class));
        let rows = steps.chain(recovery.unplaced.iter().map(plan::unplaced_row));
        rows.map(|row| (recovery.name(), row))
    });
    let mut text = plan::describe(rows, is_cluster);
    for recovery in recoveries {
        // With -A, only the question about root names the namespaces that need it.
        let is_root_settled = is_cluster
            || recovery.objects.allows_root
            || !recovery.unplaced.is_empty()
            || !args.namespaces.allow_root.is_empty();
        let remarks = recovery.plan.remarks(recovery.name(), is_root_settled);
        if is_cluster && !remarks.is_empty() {
            text.push_str(&format!("Namespace {}: ", recovery.name()));
        }
        text.push_str(&remarks);
    }
    let policies: String = recoveries
        .iter()
        .flat_map(|own| own.describe_policies(args))
        .collect();
    if !policies.is_empty() {
        text.push_str(&format!("\nThe backups record these settings.\n{policies}"));
    }
    text
}
