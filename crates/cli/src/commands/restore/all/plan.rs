//! Decides what `restore --all` does with each PVC that has backups, and describes that. Performs no I/O.

use std::collections::BTreeSet;

use holdfast_api::catalog::UnplacedPvc;
use holdfast_api::{Restore, Snapshot};
use holdfast_core::command::Command;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::choice::{self, Choice};
use crate::backups::restore_user::allow_root_command;
use crate::backups::runs::Run as _;
use crate::backups::snapshots;
use crate::client::text::printable;
use crate::terminal::output::{cell, table};
use crate::terminal::style::bytes;

/// The headings of the plan's table.
const COLUMNS: [&str; 8] = [
    "NAMESPACE",
    "PVC",
    "ACTION",
    "BACKUP",
    "STARTED",
    "SIZE",
    "CAPACITY",
    "STORAGECLASS",
];

/// What happens to one PVC.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Action<'a> {
    Restore,
    /// The backup is in doubt, so the user decides.
    Ask,
    /// The user chose to leave the PVC out.
    Declined,
    /// This Restore is already creating the PVC.
    Wait(&'a Restore),
    Exists,
    Terminating,
}

pub struct RecoveryStep<'a> {
    pub choice: Choice<'a>,
    pub action: Action<'a>,
}

pub struct RecoveryPlan<'a> {
    pub steps: Vec<RecoveryStep<'a>>,
    /// The missing PVCs, or else the source paths, that have backups but none that can be chosen.
    without_choice: BTreeSet<&'a str>,
}

impl<'a> RecoveryPlan<'a> {
    /// Plans the recovery of one namespace from its Snapshots, PVCs and Restores.
    pub fn new(
        all: &'a [Snapshot],
        at: Option<Timestamp>,
        pvcs: &[PersistentVolumeClaim],
        restores: &'a [Restore],
    ) -> Self {
        let existing = |name: &str| pvcs.iter().find(|pvc| pvc.metadata.name.as_deref() == Some(name));
        let steps: Vec<_> = choice::choose(all, at)
            .into_iter()
            .map(|choice| {
                let running = restores.iter().find(|restore| {
                    restore.spec.target.pvc.iter().any(|new| new.name == choice.pvc)
                        && !restore.spec.dry_run
                        && restore.outcome().is_none()
                        && restore.metadata.deletion_timestamp.is_none()
                });
                let action = match (running, existing(choice.pvc)) {
                    (Some(restore), _) => Action::Wait(restore),
                    (None, Some(pvc)) if pvc.metadata.deletion_timestamp.is_some() => Action::Terminating,
                    (None, Some(_)) => Action::Exists,
                    (None, None) if choice.doubts.is_empty() => Action::Restore,
                    (None, None) => Action::Ask,
                };
                RecoveryStep { choice, action }
            })
            .collect();
        let sources = all
            .iter()
            .filter_map(|s| snapshots::path(s).map(|path| snapshots::pvc(s).unwrap_or(path)));
        let mut without_choice: BTreeSet<_> = sources.collect();
        without_choice
            .retain(|name| existing(name).is_none() && steps.iter().all(|step| step.choice.pvc != *name));
        Self {
            steps,
            without_choice,
        }
    }

    /// The steps that create a PVC if the user agrees.
    pub fn candidates(&self) -> impl Iterator<Item = &RecoveryStep<'a>> {
        self.steps
            .iter()
            .filter(|step| matches!(step.action, Action::Restore | Action::Ask))
    }

    /// What the user should know about the steps before confirming, one remark per line.
    pub fn remarks(&self, namespace: &str, allows_root: bool) -> String {
        let mut text = String::new();
        for step in self.candidates() {
            for remark in step.choice.remarks() {
                text.push_str(&format!("{}: {}\n", step.choice.pvc, printable(&remark)));
            }
        }
        if !allows_root && self.candidates().next().is_some() {
            text.push_str(&format!(
                "Unless the namespace allows root Jobs, all files of a PVC get one owner. To allow them, first run \
                 `{}`.\n",
                allow_root_command(namespace)
            ));
        }
        if self.steps.iter().any(|step| step.action == Action::Exists) {
            text.push_str(&format!(
                "A PVC that exists is not changed. If it was re-created without its data, see `{}`.\n",
                Command::new("restore PVC").namespace(namespace)
            ));
        }
        if !self.without_choice.is_empty() {
            let names = printable(&self.without_choice.iter().copied().collect::<Vec<_>>().join(", "));
            text.push_str(&format!(
                "Not restored: {names}. Each backup is later than --at, is a safety or inconsistent backup, \
                 or names no PVC. To use one, run `{}`.\n",
                Command::new("restore snapshot/NAME --to PVC").namespace(namespace)
            ));
        }
        text
    }

    /// Whether PVCs are missing, and no backup of any PVC can be chosen.
    pub fn has_no_choice(&self) -> bool {
        self.steps.is_empty() && !self.without_choice.is_empty()
    }

    /// Returns an error message with a remedy for each PVC that is skipped, unless the user chose to skip it.
    pub fn left_out(&self, namespace: &str) -> Vec<String> {
        if self.has_no_choice() {
            return vec!["No backup can be chosen.".to_owned()];
        }
        let problems = self
            .steps
            .iter()
            .filter_map(|RecoveryStep { choice, action }| match action {
                Action::Ask => Some(format!(
                    "PVC {} needs your decision. {} To restore it:{}",
                    choice.pvc,
                    printable(&choice.remarks().join(" ")),
                    choice.commands(namespace)
                )),
                Action::Terminating => Some(format!(
                    "PVC {} is being deleted: stop the pods that use it.",
                    choice.pvc
                )),
                Action::Restore | Action::Declined | Action::Wait(_) | Action::Exists => None,
            });
        problems.collect()
    }
}

impl RecoveryStep<'_> {
    /// The cells of this step: PVC, action, backup, its start and size, and the capacity and StorageClass of the PVC.
    pub fn row(&self, class: Option<&str>) -> [String; 7] {
        let snapshot = self.choice.snapshot;
        let (action, backup) = match self.action {
            Action::Restore => ("restore".to_owned(), Some(snapshot)),
            Action::Ask => ("ask".to_owned(), Some(snapshot)),
            Action::Declined => ("none".to_owned(), None),
            Action::Wait(restore) => (format!("wait for restore/{}", restore.name_any()), None),
            Action::Exists => ("none (exists)".to_owned(), None),
            Action::Terminating => ("none (terminating)".to_owned(), None),
        };
        let (capacity, recorded_class) = backup.map(recorded_volume).unwrap_or_default();
        [
            self.choice.pvc.to_owned(),
            action,
            cell(backup.map(|backup| backup.name_any())),
            cell(backup.map(|_| format!("{:.0}", self.choice.started))),
            cell(backup.and_then(snapshots::size).map(bytes)),
            cell(capacity),
            cell(backup.and(class).or(recorded_class)),
        ]
    }
}

/// The cells of a PVC whose namespace does not exist yet, as in [`RecoveryStep::row`].
pub fn unplaced_row(unplaced: &UnplacedPvc) -> [String; 7] {
    [
        unplaced.pvc.clone(),
        "create namespace, restore".to_owned(),
        "-".to_owned(),
        format!("{:.0}", unplaced.start_time),
        cell(unplaced.size_bytes.map(bytes)),
        "-".to_owned(),
        "-".to_owned(),
    ]
}

/// The table of the plan, from the namespace and the cells of each PVC.
pub fn describe<'a>(rows: impl Iterator<Item = (&'a str, [String; 7])>, shows_namespace: bool) -> String {
    let rows = rows.map(
        |(namespace, [pvc, action, backup, started, size, capacity, class])| {
            [
                namespace.to_owned(),
                pvc,
                action,
                backup,
                started,
                size,
                capacity,
                class,
            ]
        },
    );
    table(
        COLUMNS.map(|heading| (heading, shows_namespace || heading != COLUMNS[0])),
        rows,
    )
}

/// The capacity and the StorageClass of the PVC that was backed up, as the backup or a scan recorded them.
fn recorded_volume(snapshot: &Snapshot) -> (Option<&str>, Option<&str>) {
    let source = snapshot.status.as_ref().and_then(|status| status.source.as_ref());
    let taken = source.and_then(|source| source.volume.as_ref());
    let volume = taken.or_else(|| snapshots::discovered(snapshot)?.volume.as_deref());
    volume.map_or((None, None), |own| {
        (own.capacity.as_deref(), own.storage_class_name.as_deref())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::discovered;
    use serde_json::{from_value, json};

    #[test]
    fn plan_shows_the_volume_that_the_backup_or_a_scan_recorded() {
        let volume = json!({ "capacity": "5Gi", "storageClassName": "fast" });
        let all = [
            discovered("listed", 1, |s| {
                s["status"]["discovered"]["volume"] = volume.clone()
            }),
            discovered("taken", 1, |s| s["status"]["source"]["volume"] = volume.clone()),
        ];
        let plan = RecoveryPlan::new(&all, None, &[], &[]);
        for index in [0, 1] {
            assert_eq!(plan.steps[index].row(None)[5..], ["5Gi", "fast"]);
        }
    }

    #[test]
    fn only_missing_pvcs_without_doubt_are_restored_unasked() {
        let mut all = Vec::from(["busy", "emptied", "here", "lost"].map(|pvc| discovered(pvc, 2, |_| {})));
        all.push(discovered("emptied", 1, |s| {
            s["status"]["stats"]["sizeBytes"] = json!(1 << 20)
        }));
        all.push(discovered("later", 9, |_| {}));
        let pvcs = ["busy", "here"].map(|name| from_value(json!({ "metadata": { "name": name } })).unwrap());
        let spec = json!({ "source": {}, "target": { "pvc": { "name": "busy" } } });
        let restores = [Restore::new("r", from_value(spec).unwrap())];
        let plan = RecoveryPlan::new(&all, "2025-12-05T00:00:00Z".parse().ok(), &pvcs, &restores);
        assert_eq!(
            plan.steps.iter().map(|step| step.action).collect::<Vec<_>>(),
            [
                Action::Wait(&restores[0]),
                Action::Ask,
                Action::Exists,
                Action::Restore
            ]
        );
        let text = plan.remarks("a", false);
        assert!(text.contains(&allow_root_command("a")), "{text}");
        assert!(!plan.remarks("a", true).contains("root"));
        assert!(
            text.contains("snapshot/emptied-1 of") && text.contains("Not restored: later."),
            "{text}"
        );
        let remedy = plan.left_out("a").concat();
        assert!(
            remedy.contains("restore snapshot/emptied-1 -n a  # the earlier, larger backup")
                && remedy.contains("restore snapshot/emptied-2 -n a  # the backup in the plan"),
            "{remedy}"
        );
    }
}
