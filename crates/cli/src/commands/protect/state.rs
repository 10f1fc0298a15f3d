//! Reads the objects of a namespace from which `protect` derives a policy's settings.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use holdfast_api::policy::CopyMethod;
use holdfast_api::shared::{RepositoryKind, RepositoryRef};
use holdfast_api::{ClusterRepository, Repository, Snapshot, SnapshotPolicy, SnapshotSchedule, names};
use holdfast_core::command::Command;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::DynamicObject;
use kube::{Resource, ResourceExt as _};

use super::choose;
use crate::backups::restore_user::allows_root;
use crate::backups::snapshots;
use crate::client::any_object::AnyObject;
use crate::client::connect::Connection;
use crate::client::kinds::Kind;
use crate::client::objects::{self, Scope};
use crate::diagnosis::inventory::Inventory;
use crate::protection::copy_method;
use crate::workloads::pods::has_volume;

/// The objects that `protect` reads to choose a policy's settings.
#[derive(Default)]
pub struct NamespaceState {
    pub namespace: String,
    pub inventory: Inventory,
    /// Without Holdfast's own.
    pub pods: Vec<Pod>,
    /// The VolumeSnapshotClasses; `None` if the user may not list them.
    pub classes: Option<Vec<DynamicObject>>,
    pub allows_root: bool,
    /// Whether the user has declined to allow root, or may not allow it.
    pub avoids_root: bool,
}

impl NamespaceState {
    pub async fn read(connection: &Connection) -> Result<Self> {
        let namespace = connection.namespace.as_str();
        let scope = Scope {
            all_namespaces: false,
            selector: None,
        };
        let mut inventory = Inventory::read(connection, &scope).await?;
        if inventory.pvcs.is_empty() {
            // The inventory only notes that PVCs may not be listed. Listing them again turns that into an error.
            inventory.pvcs = objects::list(connection, Some(namespace), None).await?;
        }
        let classes = copy_method::snapshot_classes(connection).await?;
        let applications = format!("!{},!{}", names::OP_LABEL, names::RESTORE_TEST_LABEL);
        Ok(Self {
            namespace: namespace.to_owned(),
            inventory,
            pods: objects::list(connection, Some(namespace), Some(&applications)).await?,
            classes,
            allows_root: allows_root(connection).await,
            avoids_root: false,
        })
    }

    pub fn unprotected(&self) -> BTreeSet<String> {
        let all = self.inventory.uncovered_pvcs();
        all.iter()
            .filter_map(|pvc| Some(pvc.split_once('/')?.1.to_owned()))
            .collect()
    }

    /// The number of the PVCs' backups that a new policy could adopt: those without a policy, and those whose policy is
    /// gone. The latter may be terminating, and a scan finds their data again.
    pub fn earlier_backups(&self, pvcs: &[String]) -> usize {
        let paths: BTreeSet<String> = pvcs.iter().map(|pvc| format!("/pvc/{pvc}")).collect();
        let is_orphaned = |snapshot: &Snapshot| match snapshots::policy(snapshot) {
            Some(policy) => !self.has::<SnapshotPolicy>(policy),
            None => snapshots::is_restore_point(snapshot),
        };
        let listed = self
            .inventory
            .iter::<Snapshot>()
            .filter(|s| snapshots::path(s).is_some_and(|path| paths.contains(path)) && is_orphaned(s));
        // If the namespace is newer than the last scan, only the newest backup of each PVC is known.
        let shared = self.repositories(RepositoryKind::ClusterRepository);
        let catalogs = shared.filter_map(|repository| repository.repository_status()?.catalog.as_ref());
        let unplaced = catalogs.map(|catalog| {
            let unplaced_pvcs = || {
                catalog
                    .unplaced
                    .iter()
                    .filter(|unplaced| unplaced.namespace == self.namespace)
            };
            match catalog
                .unplaced_namespaces
                .iter()
                .find(|unplaced| unplaced.name == self.namespace)
            {
                // The status has no room for the names, so any of the PVCs may have backups.
                Some(namespace) if unplaced_pvcs().next().is_none() => {
                    pvcs.len().min(namespace.pvc_count as usize)
                }
                Some(_) | None => unplaced_pvcs()
                    .filter(|unplaced| pvcs.contains(&unplaced.pvc))
                    .count(),
            }
        });
        listed.count() + unplaced.sum::<usize>()
    }

    /// Whether the PVC's files may need root, judged by its application or else by its backups. `None` if
    /// neither tells.
    pub fn may_need_root(&self, pvc: &str) -> Option<bool> {
        let needed_root = |snapshot: &Snapshot| {
            let stats = snapshot.status.as_ref().and_then(|status| status.stats.as_ref());
            snapshots::pvc(snapshot) == Some(pvc) && stats.is_some_and(|stats| stats.restore_needs_root)
        };
        choose::may_need_root(&self.pods, &self.inventory.applications, pvc)
            .or_else(|| self.inventory.iter().any(needed_root).then_some(true))
    }

    /// Fails if a backup that reads the live volume could never start, because an application has a PVC to itself.
    pub fn check_live_read(&self, pvcs: &[String]) -> Result<()> {
        for pvc in pvcs.iter().filter_map(|name| self.pvc(name)) {
            let name = pvc.name_any();
            let mut modes = pvc
                .spec
                .iter()
                .flat_map(|spec| spec.access_modes.iter().flatten());
            if !modes.any(|mode| mode == "ReadWriteOncePod") {
                continue;
            }
            let mut applications = self.inventory.applications.iter();
            let workload = applications.find(|application| application.pod_with(&name).is_some());
            // The pod of a Job releases the PVC when it ends.
            let pod = self.pods.iter().find(|pod| {
                pod.spec.iter().any(|spec| {
                    spec.restart_policy.as_deref() == Some("Always") && has_volume(spec, &[&name])
                })
            });
            let Some(user) = workload
                .map(|application| application.name.clone())
                .or(pod.map(|pod| pod.name_any()))
            else {
                continue;
            };
            let remedy = match copy_method::choose(&[pvc], self.classes.as_deref()) {
                Ok((CopyMethod::Snapshot, _)) | Err(_) => "Use --copy-method snapshot",
                Ok(_) => {
                    "Create a default VolumeSnapshotClass for its CSI driver and use --copy-method snapshot, or use \
                     --copy-method clone if the driver can clone volumes, or move the data to a ReadWriteOnce PVC"
                }
            };
            bail!(
                "PVC {name} is ReadWriteOncePod and {user} mounts it, so no backup pod can read the live volume. {remedy}."
            );
        }
        Ok(())
    }

    /// Whether the policy has a restore point.
    pub fn has_backups(&self, policy: &str) -> bool {
        self.inventory
            .iter::<Snapshot>()
            .any(|s| snapshots::policy(s) == Some(policy) && snapshots::is_restore_point(s))
    }

    pub fn pvc(&self, name: &str) -> Option<&PersistentVolumeClaim> {
        self.inventory.pvcs.iter().find(|pvc| pvc.name_any() == name)
    }

    /// Whether an object of kind `K` has this name, even one that cannot be decoded.
    pub fn has<K: Resource<DynamicType = ()>>(&self, name: &str) -> bool {
        let mut all = self.inventory.objects.iter();
        all.any(|object| object.kind.is::<K>() && object.name_any() == name)
    }

    /// `base`, or else `base-2` and so on: the first name that no policy or schedule has, and that is not `taken`.
    pub fn free_name(&self, base: &str, taken: &BTreeSet<String>) -> String {
        let mut name = base.to_owned();
        let mut number = 1;
        while self.has::<SnapshotPolicy>(&name)
            || self.has::<SnapshotSchedule>(&name)
            || taken.contains(&name)
        {
            number += 1;
            name = format!("{base}-{number}");
        }
        name
    }

    /// The reference for the value of `--repository`, or to the only repository. Also returns the repository, if it
    /// exists and the user may read it.
    pub fn repository(&self, argument: Option<&str>) -> Result<(RepositoryRef, Option<&AnyObject>)> {
        let (kind, name) = match argument {
            Some(text) => parse_repository(text)?,
            None => self.only_repository()?,
        };
        let reference = RepositoryRef {
            kind,
            name,
            namespace: None,
        };
        let found = self.find_repository(&reference);
        Ok((reference, found))
    }

    /// The repository, if it exists and the user may read it.
    pub fn find_repository(&self, reference: &RepositoryRef) -> Option<&AnyObject> {
        self.repositories(reference.kind)
            .find(|object| object.name_any() == reference.name)
    }

    /// Whether the namespace has a Repository, or is known to have access to a ClusterRepository.
    pub fn has_repository(&self) -> bool {
        !self.default_repositories().1.is_empty()
    }

    /// The namespace's Repositories or, if it has none, the ClusterRepositories that it may use.
    fn default_repositories(&self) -> (RepositoryKind, BTreeSet<String>) {
        for kind in [RepositoryKind::Repository, RepositoryKind::ClusterRepository] {
            let names: BTreeSet<_> = self.repositories(kind).map(|object| object.name_any()).collect();
            if !names.is_empty() {
                return (kind, names);
            }
        }
        (
            RepositoryKind::ClusterRepository,
            self.inventory.offered_repositories(),
        )
    }

    /// Of several ClusterRepositories, prefers those that the namespace's policies use.
    fn only_repository(&self) -> Result<(RepositoryKind, String)> {
        let namespace = &self.namespace;
        let (kind, all) = self.default_repositories();
        let is_used = |name: &String| {
            let policies = self.inventory.iter::<SnapshotPolicy>();
            policies
                .flat_map(|policy| policy.spec.repository_refs())
                .any(|used| used.kind == kind && used.name == *name)
        };
        let mut all: Vec<String> = all.into_iter().collect();
        if kind == RepositoryKind::ClusterRepository && all.iter().any(is_used) {
            all.retain(is_used);
        }
        match all.as_slice() {
            [only] => Ok((kind, only.clone())),
            [] => bail!(
                "namespace {namespace} has no repository. Add --repository NAME for one that you will apply later \
                 (init names it backups), or --repository clusterrepository/NAME, or have an administrator create one:\n    {}",
                Command::new("init s3://BUCKET/PREFIX").namespace(namespace)
            ),
            _ => bail!(
                "there are several repositories: add --repository {}/NAME with one of {}",
                kind.as_str().to_lowercase(),
                all.join(", ")
            ),
        }
    }

    fn repositories(&self, kind: RepositoryKind) -> impl Iterator<Item = &AnyObject> {
        let all = self
            .inventory
            .objects
            .iter()
            .chain(&self.inventory.unused_repositories);
        all.filter(move |object| object.kind.name == kind.as_str())
    }
}

fn parse_repository(argument: &str) -> Result<(RepositoryKind, String)> {
    let (kind, name) = argument.split_once('/').unwrap_or(("repository", argument));
    let kind = Kind::named(kind)?;
    if kind.is::<Repository>() {
        Ok((RepositoryKind::Repository, name.to_owned()))
    } else if kind.is::<ClusterRepository>() {
        Ok((RepositoryKind::ClusterRepository, name.to_owned()))
    } else {
        bail!("--repository must be NAME or clusterrepository/NAME")
    }
}
