//! Checks and confirms a restore into a PVC that exists.

use std::path::{Component, Path, PathBuf};

use anyhow::{Result, bail, ensure};
use holdfast_api::Restore;
use holdfast_api::restore::{PvcRef, RestoreOptions};
use holdfast_api::terminating::TerminatingPvc;
use holdfast_api::workload::{is_block, volumes_of};
use holdfast_core::reasons::Reason;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;

use super::args::Args;
use crate::backups::selection::SelectedBackup;
use crate::backups::{catalog, runs, snapshots};
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::text::{printable, typable};
use crate::rollbacks::rollback_state::RollbackRun;
use crate::terminal::transcript::{self, tell};
use crate::terminal::{prompt, restore_check};
use crate::workloads::pods::{is_using, pods_using};
use crate::workloads::unmountable::ensure_mountable;
use crate::workloads::volumes::ensure_not_terminating;

/// What a restore may do to the files in the PVC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteMode {
    Overwrite,
    SkipExisting,
    DeleteExtra,
}

impl WriteMode {
    /// `None` if the PVC must be empty. A whole backup is merged only on request, because a newer file that stays, such
    /// as a database's write-ahead log, can corrupt the restored ones.
    pub fn of(args: &Args) -> Option<Self> {
        if args.delete_extra {
            Some(Self::DeleteExtra)
        } else if args.skip_existing {
            Some(Self::SkipExisting)
        } else {
            (args.overwrite || !args.path.is_empty()).then_some(Self::Overwrite)
        }
    }

    fn options(self) -> RestoreOptions {
        let mut options = RestoreOptions::default();
        match self {
            Self::Overwrite => options.overwrite_files = Some(true),
            Self::SkipExisting => options.skip_existing = Some(true),
            Self::DeleteExtra => options.enable_file_deletion = true,
        }
        options
    }

    fn effect(self, pvc: &PersistentVolumeClaim, paths: &[String]) -> &'static str {
        match self {
            Self::SkipExisting => "Only missing files are written.",
            Self::Overwrite | Self::DeleteExtra if is_block(pvc) => "The whole block volume is OVERWRITTEN.",
            Self::Overwrite => "Existing files with the same names are OVERWRITTEN, and other files stay.",
            Self::DeleteExtra if !paths.is_empty() => {
                "Existing files are OVERWRITTEN. Files in these directories, and the logs of these databases with their \
                 commits, are DELETED if they are not in the backup."
            }
            Self::DeleteExtra => {
                "Existing files are OVERWRITTEN, and files that are not in the backup are DELETED."
            }
        }
    }
}

/// The target of a restore.
pub struct ExistingPvc<'a> {
    /// Selects the PVC's namespace.
    pub connection: &'a Connection,
    pub args: &'a Args,
    pub source: &'a SelectedBackup,
    pub pvc: PersistentVolumeClaim,
    /// Whether the backup is of this PVC.
    pub is_original: bool,
}

impl ExistingPvc<'_> {
    /// Completes the Restore's manifest, and asks before files are overwritten.
    ///
    /// # Errors
    /// If the PVC is being deleted or cannot be mounted, the repository uses central movers, a pod uses a volume
    /// that is restored whole, the dry run fails, or the user declines.
    pub async fn prepare(&self, manifest: &mut Restore) -> Result<()> {
        let args = self.args;
        let name = self.pvc.name_any();
        ensure_not_terminating([&self.pvc])?;
        ensure!(
            self.pvc.metadata.deletion_timestamp.is_none(),
            "PVC {name} is being deleted: wait until it is gone, or choose another name with --to"
        );
        ensure!(
            args.size.is_none() && args.storage.storage_class.is_none(),
            "--size and --storage-class apply to a new PVC, but {name} exists: choose another name with --to"
        );
        ensure!(
            !self.has_central_movers().await,
            "PVC {name} exists, but the repository's central movers restore only into a new PVC: add --to NEW-PVC"
        );

        let pods = self.pods().await;
        self.warn_about_terminating_pvcs(&pods).await;
        if args.flags.dry_run.is_none() {
            ensure_mountable(self.connection, std::slice::from_ref(&self.pvc)).await?;
        }
        if args.path.is_empty()
            && args.flags.dry_run.is_none()
            && let Some(pod) = pods.first()
        {
            bail!(
                "Pod {} is using PVC {name}, and replacing files under a running application can corrupt its data. \
                 Nothing was changed. {}",
                pod.name_any(),
                self.alternatives()
            );
        }

        manifest.spec.target.pvc_ref = Some(PvcRef {
            name: name.clone(),
            namespace: None,
        });
        let Some(mode) = WriteMode::of(args) else {
            return Ok(());
        };
        manifest.spec.options = Some(mode.options());
        self.describe(mode, &pods);

        // The Restore itself repeats the checks of a dry run before it writes.
        if args.yes || args.flags.dry_run.is_some() {
            return Ok(());
        }

        // The answer about single files needs no Job, unless files that the backup lacks are deleted.
        if args.path.is_empty() || mode == WriteMode::DeleteExtra {
            self.show_dry_run(manifest).await?;
        }

        prompt::confirm(&format!("Write to PVC {name}?"), args.yes)
    }

    /// Prints what the Restore would change, and pins `manifest` to the backup that was checked.
    async fn show_dry_run(&self, manifest: &mut Restore) -> Result<()> {
        let request = restore_check::dry_run_of(self.connection, manifest);
        let checks = restore_check::run(self.connection, vec![request], self.args.flags.deadline()).await?;

        for check in checks {
            if let Some(refusal) = restore_check::refusal(&check, &self.pvc.name_any()) {
                bail!("{refusal}\nNothing was changed.{}", self.advice(&check));
            }
            for sentence in restore_check::differences(&check, self.source) {
                tell!("  {sentence}");
            }

            // A backup that is taken during the prompt must not replace the one that was checked.
            if let Some(from) = &mut manifest.spec.source.from_policy {
                let checked = check.status.and_then(|status| status.resolved?.data_time());
                from.as_of = checked.or(from.as_of);
            }
        }
        Ok(())
    }

    /// Whether the backup's repository uses central movers. False if it is unknown, because the operator also checks.
    async fn has_central_movers(&self) -> bool {
        let snapshot = self.source.snapshot.as_deref();
        let repositories = snapshot.and_then(snapshots::repository_ref).into_iter().collect();
        !catalog::with_central_movers(self.connection, repositories)
            .await
            .is_empty()
    }

    /// The user need not be allowed to list pods, because the operator never restores a whole volume that is in use.
    async fn pods(&self) -> Vec<Pod> {
        pods_using(self.connection, &[&self.pvc.name_any()])
            .await
            .unwrap_or_default()
    }

    /// Warns about the other PVCs of these pods that are being deleted, because later messages advise stopping the pods.
    async fn warn_about_terminating_pvcs(&self, pods: &[Pod]) {
        let namespace = Some(self.connection.namespace.as_str());
        let all = objects::list::<PersistentVolumeClaim>(self.connection, namespace, None).await;

        for pvc in all.iter().flatten().filter_map(TerminatingPvc::of) {
            if pods.iter().any(|pod| is_using(pod, &[pvc.name])) {
                transcript::warn(&pvc.paragraph());
            }
        }
    }

    fn describe(&self, mode: WriteMode, pods: &[Pod]) {
        let name = self.pvc.name_any();
        let part = match self.args.path.as_slice() {
            [] if is_block(&self.pvc) => "the disk image".to_owned(),
            [] => "all files".to_owned(),
            paths => typable(paths.join(", ")),
        };

        tell!(
            "This restores {part} from {} into the existing PVC {}/{name}.{}\n  {} To leave the PVC unchanged, use --to \
             NEW-PVC.",
            self.source.description,
            self.connection.namespace,
            self.source.other_pvc_note(&name),
            mode.effect(&self.pvc, &self.args.path)
        );
        if let Some(pod) = pods.first() {
            tell!(
                "  Pod {} is using PVC {name}. Stop the application first if it has these files open.",
                pod.name_any()
            );
        }
    }

    /// What else the user can do if the PVC's files keep the `refused` Restore from writing, with a leading space.
    pub fn advice(&self, refused: &Restore) -> String {
        // Without a Job, the operator has refused the PVC whatever its files are.
        let had_job = refused
            .status
            .as_ref()
            .is_some_and(|status| status.timing.is_some());
        let is_unusable = had_job && runs::has_reason(refused, &[Reason::TargetNotUsable]);
        match WriteMode::of(self.args) {
            _ if !is_unusable => String::new(),
            // The Restore already does what a rollback would.
            Some(WriteMode::DeleteExtra) if self.args.path.is_empty() => String::new(),
            Some(_) => format!(" {}", self.alternatives()),
            None => format!(
                " A whole backup is merged into existing files only with --overwrite or --skip-existing, because that \
                 can corrupt a database. {}",
                self.alternatives()
            ),
        }
    }

    /// The ways to get a whole backup back although the PVC has data.
    fn alternatives(&self) -> String {
        let replace = if self.is_original {
            let command = RollbackRun::new(&self.args.user)
                .with_backup(&self.source.selection)
                .command(&self.connection.namespace);
            format!("roll back, which stops the application and can be undone:\n    {command}")
        } else {
            "stop its pods and add --delete-extra.".to_owned()
        };
        format!("To restore into a new PVC, use --to NEW-PVC. To replace the data in this PVC, {replace}")
    }

    /// Names the pods to restart: a restore replaces a file, but a `subPath` mount stays attached to the old file.
    pub async fn warn_about_sub_paths(&self) {
        for pod in self.pods().await {
            let Some(path) = restored_sub_path(&pod, &self.pvc.name_any(), &self.args.path) else {
                continue;
            };

            let name = pod.name_any();
            let how = match pod.owner_references() {
                [] => "Re-create the pod.".to_owned(),
                _ => format!(
                    "Restart the pod:\n    kubectl delete pod/{name} -n {}",
                    self.connection.namespace
                ),
            };
            transcript::warn(&format!(
                "pod {name} mounts {} with subPath. If that is a file, the pod keeps the old one after the restore, \
                 and its writes miss the volume. {how}",
                printable(path)
            ));
        }
    }
}

/// A `subPath` of the PVC that the pod mounts, and that is one of `paths` or inside one.
fn restored_sub_path<'a>(pod: &'a Pod, pvc: &str, paths: &[String]) -> Option<&'a str> {
    let spec = pod.spec.as_ref()?;
    spec.containers
        .iter()
        .chain(spec.init_containers.iter().flatten())
        .flat_map(|container| container.volume_mounts.iter().flatten())
        .filter(|mount| volumes_of(spec, pvc).any(|volume| volume.name == mount.name))
        .filter_map(|mount| mount.sub_path.as_deref().or(mount.sub_path_expr.as_deref()))
        .find(|mounted| {
            paths
                .iter()
                .any(|path| relative(mounted).starts_with(relative(path)))
        })
}

/// The path without a leading `/` and without `.` or `..` components.
fn relative(path: &str) -> PathBuf {
    Path::new(path)
        .components()
        .filter(|part| matches!(part, Component::Normal(_)))
        .collect()
}
