//! Recovers the PVCs that exist without their data, as when an application was deployed before the recovery. Such a PVC
//! may hold newer data, so it is rolled back with a safety backup, and only if the user has named it.

use std::collections::BTreeSet;

use anyhow::Result;
use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotPolicySpec, names};
use holdfast_core::command::Command;
use kube::ResourceExt as _;
use tokio::time::Instant;

use super::context::Recovery;
use super::tally::Subject;
use crate::backups::selection::SelectedBackup;
use crate::backups::{order, snapshots};
use crate::client::connect::Connection;
use crate::commands::rollback;
use crate::recovery::choice::Choice;
use crate::recovery::plan::{Action, Plan};
use crate::recovery::protection;
use crate::rollbacks::workload::{self, Workload};
use crate::terminal::transcript;

/// PVCs that share workloads, and the titles of those workloads.
#[derive(Default)]
struct Application<'p, 'a> {
    workloads: BTreeSet<String>,
    choices: Vec<&'p Choice<'a>>,
}

/// Groups the PVCs to overwrite so that each workload stops once, and never starts with a mix of old and new volumes.
pub async fn applications<'p, 'a>(connection: &Connection, plan: &'p Plan<'a>) -> Vec<Vec<&'p Choice<'a>>> {
    let all = plan.choices(|action| action == Action::Overwrite);
    let mut applications = Vec::<Application<'p, 'a>>::new();
    for &choice in &all {
        // One group is always correct, and its rollback reports an error that lasts.
        let Ok(workloads) = workload::find(connection, &[choice.pvc]).await else {
            return vec![all];
        };
        let titles: BTreeSet<_> = workloads.iter().map(Workload::title).collect();

        let mut merged = Application::default();
        for other in applications.extract_if(.., |other| !other.workloads.is_disjoint(&titles)) {
            merged.workloads.extend(other.workloads);
            merged.choices.extend(other.choices);
        }
        merged.workloads.extend(titles);
        merged.choices.push(choice);
        applications.push(merged);
    }

    applications
        .into_iter()
        .map(|application| application.choices)
        .collect()
}

/// Names the PVCs that stay as they are although the plan would stop their workloads.
pub async fn warn_about_other_pvcs(recovery: &Recovery<'_>, plan: &Plan<'_>) {
    let pvcs: Vec<_> = plan
        .choices(Action::overwrites)
        .iter()
        .map(|choice| choice.pvc)
        .collect();
    if pvcs.is_empty() {
        return;
    }

    // The rollback reports an error that lasts.
    let workloads = workload::find(&recovery.connection.in_namespace(plan.name()), &pvcs).await;
    let is_stopped = |pvc: &str| workloads.iter().flatten().any(|workload| workload.uses(pvc));
    let names = plan.objects.pvcs.iter().map(|pvc| pvc.name_any());
    let others = names.filter(|pvc| is_stopped(pvc) && !pvcs.contains(&pvc.as_str()));
    let titles: Vec<_> = others
        .map(|pvc| recovery.layout.title(plan.name(), &pvc))
        .collect();
    if let Some(note) = workload::other_pvcs_note(&titles) {
        transcript::warn(&note);
    }
}

/// Names the databases that would be later than the restored files of their policy.
pub fn warn_about_later_databases(recovery: &Recovery<'_>, plan: &Plan<'_>) {
    let restored = plan.choices(|action| action.creates() || action.overwrites());
    let title = |choice: &Choice<'_>| recovery.layout.title(plan.name(), choice.pvc);
    let files_of = |database: &Choice<'_>, is_later: fn(&Snapshot, &Snapshot) -> bool| {
        let mut own = restored
            .iter()
            .filter(|files| files.application == database.application);
        own.find(|files| is_later(database.snapshot, files.snapshot))
    };

    for database in &restored {
        // Hooks may have paused the application for all volumes.
        let record = || protection::record_of(database, &plan.objects.snapshots);
        if let Some(files) = files_of(database, order::is_late)
            && record().is_none_or(|record| record.intended_hooks().is_none())
        {
            transcript::warn(&order::warning(&title(database), &title(files)));
        }
    }
    for database in plan.choices(|action| action == Action::Keep) {
        if let Some(files) = files_of(database, order::comes_first) {
            transcript::warn(&format!(
                "the database in PVC {} keeps its current data, so its rows may name files that the backup of PVC {} lacks. To \
                 return it to the same run, and lose its later changes:\n    {}",
                title(database),
                title(files),
                Command::new("rollback")
                    .arg(snapshots::argument(database.snapshot))
                    .namespace(plan.name())
            ));
        }
    }
}

/// Rolls back the PVCs of one application, with all checks and refusals of `rollback`. Returns that command's output.
pub async fn roll_back(
    recovery: &Recovery<'_>,
    plan: &Plan<'_>,
    choices: &[&Choice<'_>],
    deadline: Option<Instant>,
) -> Result<String> {
    let connection = &recovery.connection.in_namespace(plan.name());
    let mut volumes = Vec::new();
    for choice in choices {
        let mut source = SelectedBackup::read(connection, choice.snapshot).await?;
        // Whether a backup may contain only a dump follows from the hooks and exclusions of its policy.
        if source.policy.is_none()
            && let Some(record) = protection::record_of(choice, &plan.objects.snapshots)
        {
            let spec = SnapshotPolicySpec {
                hooks: record.hooks,
                files: record.files,
                ..SnapshotPolicySpec::default()
            };
            let mut policy = SnapshotPolicy::new(&record.policy, spec);
            policy.metadata.namespace = Some(plan.name().to_owned());
            source.policy = Some(policy);
        }
        volumes.push(rollback::select::volume(connection, source, None).await?);
    }

    let options = rollback::Options {
        no_safety_backup: false,
        user: &recovery.args.user,
        yes: recovery.args.yes,
        deadline,
    };
    let planned = Box::pin(rollback::plan(connection, &options, volumes)).await?;
    Box::pin(planned.execute()).await
}

/// Adds to the error of a rollback the command that its advice refers to.
pub fn explain(error: &anyhow::Error, namespace: &str, choices: &[&Choice<'_>]) -> String {
    let backups = choices
        .iter()
        .map(|choice| format!("snapshot/{}", choice.snapshot.name_any()));
    format!(
        "The rollback did not succeed: {error:#}\nRemove the cause and repeat the recovery. If the rollback needs another \
         flag, first run it on its own:\n    {}",
        Command::new("rollback").args(backups).namespace(namespace)
    )
}

/// Reports the workloads that an interrupted rollback has left stopped although their PVCs have their data.
pub async fn report_stopped(recovery: &Recovery<'_>, plan: &Plan<'_>) {
    let mut restores = plan.objects.restores.iter();
    if !restores.any(|restore| restore.labels().contains_key(names::ROLLBACK)) {
        return;
    }

    let pvcs: Vec<_> = plan
        .choices(|action| action == Action::Keep)
        .iter()
        .map(|choice| choice.pvc)
        .collect();
    let workloads = workload::find(&recovery.connection.in_namespace(plan.name()), &pvcs).await;

    // The PVCs have their data, so a failed lookup does not fail the recovery. `doctor` also reports such workloads.
    for workload in workloads.unwrap_or_default() {
        if let Some(state) = &workload.rollback {
            let command = state.run.command(plan.name());
            let reason = format!(
                "The rollback of {} is unfinished. To finish it:\n    {command}",
                workload.title()
            );
            recovery.tally.fail(
                Subject::Namespace {
                    name: plan.name(),
                    pvcs: 0,
                },
                reason,
            );
        }
    }
}
