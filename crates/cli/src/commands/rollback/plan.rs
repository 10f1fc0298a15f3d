//! Builds the Snapshots and Restores of a rollback, and has the operator check the Restores.

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::reference::is_name;
use holdfast_api::repository::Mode;
use holdfast_api::restore::{ExpectedChanges, PvcRef};
use holdfast_api::shared::{LocalRef, PolicyRef, RepositoryRef};
use holdfast_api::snapshot::{FailurePolicy, SnapshotSpec};
use holdfast_api::{Restore, Snapshot, SnapshotPolicy, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::SKIP_SAFETY_BACKUP;
use jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use serde_json::json;

use super::select::Volume;
use super::{Options, conflicts};
use crate::backups::{catalog, runs, snapshots};
use crate::client::connect::Connection;
use crate::client::objects;
use crate::rollbacks::workload::Workload;
use crate::terminal::transcript::{self, tell};
use crate::terminal::{choose, restore_check};

/// How many characters of a PVC's name start the names of its Restore and safety backup.
const PVC_NAME_LENGTH: usize = 22;

/// What a rollback does with one PVC.
pub struct VolumePlan {
    pub volume: Volume,
    /// Start of the backup to restore.
    pub backup_time: Timestamp,
    /// Logical size of that backup in bytes, if it is known.
    pub backup_bytes: Option<i64>,
    /// Whether that backup lacks something that its policy did not exclude.
    pub has_omissions: bool,
    /// What the dry run has found. `None` if it could not inspect the volume's files.
    pub changes: Option<Box<ExpectedChanges>>,
    pub safety_backup: Option<Snapshot>,
    pub restore: Restore,
    /// The UID of the dry run that has passed. Its pod may still be ending.
    pub check_uid: Option<String>,
}

/// Plans each volume for the run with the ID `run`, and warns about what its backup does not bring back.
///
/// # Errors
/// If a restore would not work, or a safety backup cannot be taken.
pub async fn volumes(
    connection: &Connection,
    options: &Options<'_>,
    run: &str,
    volumes: Vec<Volume>,
    workloads: &[Workload],
) -> Result<Vec<VolumePlan>> {
    let mut plans = Vec::new();
    for (index, volume) in volumes.into_iter().enumerate() {
        let Volume { pvc, source, .. } = &volume;
        // The index distinguishes PVCs whose names differ only at the end.
        let base: String = pvc.chars().take(PVC_NAME_LENGTH).collect();
        let name = format!("{}-{run}-{index}", base.trim_end_matches(['-', '.']));
        let safety_backup = if options.no_safety_backup {
            None
        } else {
            Some(safety_backup(connection, &volume, &format!("{name}-safety"), run).await?)
        };

        let restore = restore(
            metadata(connection, &name, run),
            options,
            &volume,
            safety_backup.as_ref(),
        );

        tell!(
            "Checking that {} can be restored into PVC {pvc}.",
            source.description
        );
        plans.push(VolumePlan {
            changes: None,
            volume,
            // The dry run reports the time.
            backup_time: Timestamp::default(),
            backup_bytes: None,
            has_omissions: false,
            check_uid: None,
            safety_backup,
            restore,
        });
    }

    let requests = plans
        .iter()
        .map(|plan| plan.dry_run(connection, &plans))
        .collect();
    let checks = restore_check::run(connection, requests, options.deadline).await?;
    for (plan, check) in plans.iter_mut().zip(checks) {
        plan.apply_dry_run(connection, check, workloads)?;
    }
    Ok(plans)
}

/// The Restore that returns the volume to its backup.
fn restore(
    metadata: ObjectMeta,
    options: &Options<'_>,
    volume: &Volume,
    safety_backup: Option<&Snapshot>,
) -> Restore {
    let mut spec = volume.source.spec.clone();
    options.user.apply(&mut spec);
    spec.target.pvc_ref = Some(PvcRef {
        name: volume.pvc.clone(),
        namespace: None,
    });
    spec.options.get_or_insert_default().enable_file_deletion = true;

    let mut restore = Restore {
        metadata,
        spec,
        status: None,
    };
    if let Some(snapshot) = safety_backup {
        let repository = json!(snapshot.spec.repository).to_string();
        restore
            .annotations_mut()
            .insert(names::SAFETY_REPOSITORY.to_owned(), repository);
    }
    restore
}

impl VolumePlan {
    /// The dry run that predicts whether the safety backup and the Restore work. The safety backups of `all` plans of the
    /// rollback share the quota.
    pub fn dry_run(&self, connection: &Connection, all: &[Self]) -> Restore {
        let mut check = restore_check::dry_run_of(connection, &self.restore);
        if self.safety_backup.is_some() {
            let policies: Vec<_> = all
                .iter()
                .filter_map(|plan| plan.safety_backup.as_ref()?.spec.policy_ref.as_ref())
                .map(|policy| policy.name.as_str())
                .collect();
            check
                .annotations_mut()
                .insert(names::SAFETY_BACKUP.to_owned(), policies.join(","));
        }
        check
    }

    /// Makes the plan restore the snapshot that its dry run selected.
    fn apply_dry_run(
        &mut self,
        connection: &Connection,
        check: Restore,
        workloads: &[Workload],
    ) -> Result<()> {
        let Volume {
            pvc,
            source,
            is_block,
            ..
        } = &self.volume;
        if let Some(refusal) = restore_check::refusal(&check, pvc) {
            let mut message = format!("{refusal}\nNothing was changed, and no workload was stopped.");
            if runs::has_reason(&check, &[Reason::TargetInUse]) {
                message += &conflicts::how_to_release(pvc, workloads, &connection.namespace);
            }
            bail!(message);
        }

        self.check_uid = check.uid();
        restore_check::warn_if_incomplete(source);
        if !is_block {
            for sentence in restore_check::differences(&check, source) {
                transcript::warn(&format!("PVC {pvc}: {sentence}"));
            }
        }

        let status = check.status.unwrap_or_default();
        if status.owner_change().is_some()
            && let Some(user) = status.user
        {
            // The user confirms this owner, and a stopped application no longer shows the user that its image sets.
            let mover = self.restore.spec.mover.get_or_insert_default();
            let container = mover.own.security_context.get_or_insert_default();
            container.run_as_user = user.uid;
            container.run_as_group = user.gid;
        }

        self.changes = status.expected_changes;

        let resolved = status.resolved.context("the Restore selected no backup")?;
        choose::review_lookup(source, &resolved, choose::Access::Overwrite)?;
        self.backup_time = resolved.data_time().context("the backup has no start time")?;
        self.backup_bytes = resolved.size_bytes;
        self.has_omissions = resolved.omitted.is_some();
        if let Some(snapshot) = &mut self.safety_backup
            && let Some(id) = &resolved.kopia_snapshot_id
        {
            // The safety backup reads back the data that this snapshot lacks.
            snapshot
                .annotations_mut()
                .insert(names::SAFETY_BACKUP.to_owned(), id.to_string());
        }

        self.volume.source.keep_choice(&resolved)
    }

    /// The Restore of the confirmed backup. It names the Snapshot while that exists, which saves a Job that looks up the ID.
    pub async fn confirmed_restore(&self, connection: &Connection) -> Result<Restore> {
        let source = &self.volume.source;
        let mut restore = self.restore.clone();
        if let Some(chosen) = &source.snapshot
            && let Some(found) = objects::find::<Snapshot>(connection, &chosen.name_any()).await?
            && found.uid() == chosen.uid()
            && found.metadata.deletion_timestamp.is_none()
        {
            return Ok(restore);
        }

        restore.spec.source = source.spec.source.clone();
        restore.spec.repository.clone_from(&source.spec.repository);
        Ok(restore)
    }
}

/// The label lets a later rollback find the object if this command dies.
fn metadata(connection: &Connection, name: &str, run: &str) -> ObjectMeta {
    ObjectMeta {
        labels: Some([(names::ROLLBACK.to_owned(), run.to_owned())].into()),
        ..objects::metadata(&connection.namespace, name)
    }
}

/// The name of the policy and the repository of a safety backup.
struct Destination {
    policy: String,
    repository: RepositoryRef,
}

/// If no policy backs up the PVC, the destination is that of the backup to restore, and the operator uses default settings.
async fn destination(connection: &Connection, volume: &Volume, run: &str) -> Result<Destination> {
    let Volume { pvc, source, .. } = volume;
    let snapshot = match &source.spec.source.snapshot_ref {
        Some(named) => Some(objects::get::<Snapshot>(connection, &named.name).await?),
        None => None,
    };
    let repository = snapshot
        .as_ref()
        .and_then(snapshots::repository_ref)
        .or(source.spec.repository.as_ref());

    let policies = objects::list::<SnapshotPolicy>(connection, Some(&connection.namespace), None).await?;
    let mut candidates = source.policy.iter().chain(&policies);
    if let Some(policy) = candidates.find(|policy| policy.reported_pvcs().contains(&pvc.as_str())) {
        ensure!(
            !policy.spec.suspend,
            "a suspended SnapshotPolicy takes no safety backup. Nothing was changed. To resume it, run:\n    {}\n{SKIP_SAFETY_BACKUP}",
            Command::new("resume")
                .arg(policy.name_any())
                .namespace(&connection.namespace)
        );
        let first = policy.spec.repository_refs().next();
        return Ok(Destination {
            policy: policy.name_any(),
            repository: first.context("the SnapshotPolicy has no repository")?.clone(),
        });
    }

    let repository = repository.with_context(|| {
        format!("no policy backs up PVC {pvc}, so the safety backup has no repository. Nothing was changed: name the backup as pvc/{pvc}")
    })?;

    // The username is the name of the lost policy, which prunes the safety backup once it exists again.
    let lost = snapshot
        .as_ref()
        .and_then(snapshots::identity)
        .map(|identity| identity.username.as_str())
        .filter(|name| is_name(name) && policies.iter().all(|policy| policy.name_any() != *name));
    Ok(Destination {
        policy: lost.unwrap_or(run).to_owned(),
        repository: RepositoryRef {
            namespace: None,
            ..repository.clone()
        },
    })
}

async fn safety_backup(connection: &Connection, volume: &Volume, name: &str, run: &str) -> Result<Snapshot> {
    let Destination { policy, repository } = destination(connection, volume, run).await?;
    check_writable(connection, &repository).await?;

    let spec = SnapshotSpec {
        policy_ref: Some(PolicyRef {
            name: policy,
            namespace: None,
        }),
        description: Some("Safety backup before a rollback".to_owned()),
        // The workload is down meanwhile, and is started again after a failure.
        failure_policy: Some(FailurePolicy {
            backoff_limit: Some(0),
            ..FailurePolicy::default()
        }),
        // Without these, the operator adds a Snapshot for each other source and repository.
        pvc: Some(LocalRef {
            name: volume.pvc.clone(),
        }),
        repository: Some(repository),
        ..SnapshotSpec::default()
    };

    let mut snapshot = Snapshot {
        metadata: metadata(connection, name, run),
        spec,
        status: None,
    };
    snapshot
        .annotations_mut()
        .insert(names::SAFETY_BACKUP.to_owned(), "true".to_owned());
    snapshot
        .labels_mut()
        .insert(names::RUN_LABEL.to_owned(), run.to_owned());
    Ok(snapshot)
}

/// Fails if the repository serves restores but takes no backups.
async fn check_writable(connection: &Connection, reference: &RepositoryRef) -> Result<()> {
    let name = &reference.name;
    let spec = catalog::repository_spec(connection, reference).await;

    ensure!(
        spec.is_none_or(|spec| !spec.suspend && spec.mode != Mode::ReadOnly),
        "repository {name} is suspended or read-only, so it takes no safety backup. Nothing was changed: change its \
         spec.suspend or spec.mode. {SKIP_SAFETY_BACKUP}"
    );
    Ok(())
}
