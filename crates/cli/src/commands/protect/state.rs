//! Reads the objects of a namespace from which `protect` derives a policy's settings.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use holdfast_api::health::ScheduledBackups;
use holdfast_api::policy::CopyMethod;
use holdfast_api::repository::CatalogStatus;
use holdfast_api::shared::{RepositoryKind, RepositoryRef};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{ClusterRepository, Repository, Snapshot, SnapshotPolicy, SnapshotSchedule, names};
use holdfast_cache::health::PvcState;
use holdfast_core::command::Command;
use holdfast_core::restore::FileAccess;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::{Resource, ResourceExt as _};

use super::choose;
use crate::backups::restore_user::allows_root;
use crate::backups::snapshots;
use crate::client::any_object::AnyObject;
use crate::client::connect::Connection;
use crate::client::kinds::Kind;
use crate::client::objects::{self, Scope};
use crate::diagnosis::inventory::Inventory;
use crate::protection::classes::Classes;
use crate::protection::copy_method;
use crate::workloads::pods::has_volume;

/// The objects that `protect` reads to choose a policy's settings.
#[derive(Default)]
pub struct NamespaceState {
    pub namespace: String,
    pub inventory: Inventory,
    /// The namespace's pods, except those of mover Jobs and restore tests.
    pub pods: Vec<Pod>,
    pub classes: Classes,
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

        let classes = Classes::read(connection).await?;
        let pod_selector = format!("!{},!{}", names::OP_LABEL, names::RESTORE_TEST_LABEL);
        Ok(Self {
            namespace: namespace.to_owned(),
            inventory,
            pods: objects::list(connection, Some(namespace), Some(&pod_selector)).await?,
            classes,
            allows_root: allows_root(connection).await,
            avoids_root: false,
        })
    }

    /// The names of the PVCs that need a policy and have none.
    pub fn unprotected(&self) -> BTreeSet<String> {
        // The inventory names each as `NAMESPACE/NAME`.
        let all = self.inventory.uncovered_pvcs();
        all.iter()
            .filter_map(|pvc| Some(pvc.split_once('/')?.1.to_owned()))
            .collect()
    }

    /// The number of the PVCs' backups that a new policy could adopt: those without a policy, and those whose policy is
    /// gone. The latter may be terminating, and a scan finds their data again.
    pub fn earlier_backups(&self, pvcs: &[String]) -> usize {
        let paths: BTreeSet<String> = pvcs.iter().map(|pvc| format!("/pvc/{pvc}")).collect();
        let listed = self
            .inventory
            .iter::<Snapshot>()
            .filter(|snapshot| snapshots::path(snapshot).is_some_and(|path| paths.contains(path)))
            .filter(|snapshot| self.is_orphaned(snapshot));

        // If the namespace is newer than the last scan, only the newest backup of each PVC is known.
        let shared = self.repositories(RepositoryKind::ClusterRepository);
        let catalogs = shared.filter_map(|repository| repository.repository_status()?.catalog.as_ref());
        let unplaced = catalogs.map(|catalog| self.count_unplaced(catalog, pvcs));

        listed.count() + unplaced.sum::<usize>()
    }

    fn is_orphaned(&self, snapshot: &Snapshot) -> bool {
        match snapshots::policy(snapshot) {
            Some(policy) => !self.has::<SnapshotPolicy>(policy),
            None => snapshots::is_available(snapshot),
        }
    }

    /// How many of the PVCs have backups that only the repository's status lists.
    fn count_unplaced(&self, catalog: &CatalogStatus, pvcs: &[String]) -> usize {
        let named: Vec<_> = catalog
            .unplaced
            .iter()
            .filter(|unplaced| unplaced.namespace == self.namespace)
            .collect();
        if !named.is_empty() {
            return named
                .iter()
                .filter(|unplaced| pvcs.contains(&unplaced.pvc))
                .count();
        }

        // If the status has no room for the names, any of the PVCs may have backups.
        catalog
            .unplaced_namespaces
            .iter()
            .find(|unplaced| unplaced.name == self.namespace)
            .map_or(0, |unplaced| pvcs.len().min(unplaced.pvc_count as usize))
    }

    /// Whether the PVC's files may need root, judged by its application or else by its backups. `None` if
    /// neither tells.
    pub fn may_need_root(&self, pvc: &str) -> Option<bool> {
        match choose::access(&self.pods, &self.inventory.applications, pvc) {
            Some(access) => Some(access != FileAccess::OneUser),
            None => self.has_backup_that_needs_root(pvc).then_some(true),
        }
    }

    /// Whether the PVC's application or its backups show that one user other than root cannot own all files.
    pub fn has_sign_of_several_owners(&self, pvc: &str) -> bool {
        choose::access(&self.pods, &self.inventory.applications, pvc) == Some(FileAccess::ByOwner)
            || self.has_backup_that_needs_root(pvc)
    }

    fn has_backup_that_needs_root(&self, pvc: &str) -> bool {
        let mut backups = self
            .inventory
            .iter::<Snapshot>()
            .filter(|snapshot| snapshots::pvc(snapshot) == Some(pvc));
        backups.any(restore_needs_root)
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

            let Some(user) = self.long_running_user(&name) else {
                continue;
            };

            let remedy = if copy_method::may_work(CopyMethod::Snapshot, &[pvc], &self.classes) {
                "Use --copy-method snapshot"
            } else {
                "Create a default VolumeSnapshotClass for its CSI driver and use --copy-method snapshot, or use \
                 --copy-method clone if the driver can clone volumes, or move the data to a ReadWriteOnce PVC"
            };
            bail!(
                "PVC {name} is ReadWriteOncePod and {user} mounts it, so no backup pod can read the live volume. {remedy}."
            );
        }
        Ok(())
    }

    /// The name of a workload or pod that keeps the PVC mounted. The pod of a Job releases the PVC when it ends.
    fn long_running_user(&self, pvc: &str) -> Option<String> {
        let mut applications = self.inventory.applications.iter();
        if let Some(workload) = applications.find(|application| application.pod_with(pvc).is_some()) {
            return Some(workload.name.clone());
        }

        let pod = self.pods.iter().find(|pod| {
            pod.spec
                .iter()
                .any(|spec| spec.restart_policy.as_deref() == Some("Always") && has_volume(spec, &[pvc]))
        })?;
        Some(pod.name_any())
    }

    /// Whether the policy has a restore point.
    pub fn has_backups(&self, policy: &str) -> bool {
        self.inventory
            .iter::<Snapshot>()
            .any(|s| snapshots::policy(s) == Some(policy) && snapshots::is_available(s))
    }

    /// Whether the policy has no restore point, or has none of a PVC that has a volume.
    pub fn lacks_backups(&self, policy: &SnapshotPolicy) -> bool {
        let name = policy.name_any();
        let backups = self.inventory.iter::<Snapshot>();
        let own = backups.filter(|s| snapshots::policy(s) == Some(&name) && snapshots::is_available(s));
        let backed_up: BTreeSet<_> = own.map(snapshots::pvc).collect();
        let is_bound = |pvc| self.pvc(pvc).is_some_and(|pvc| PvcState::of(pvc).is_bound);
        let mut pvcs = policy.active_pvcs().into_iter();
        backed_up.is_empty() || pvcs.any(|pvc| is_bound(pvc) && !backed_up.contains(&Some(pvc)))
    }

    pub fn has_running_backup(&self, policy: &str) -> bool {
        self.inventory.iter::<Snapshot>().any(|snapshot| {
            let phase = snapshot.status.as_ref().and_then(|status| status.phase);
            snapshots::policy(snapshot) == Some(policy) && phase == Some(SnapshotPhase::Running)
        })
    }

    /// Whether a repository of the policy has backups of its PVCs. A re-created policy adopts them only after a scan.
    pub fn may_adopt_backups(&self, policy: &SnapshotPolicy) -> bool {
        let pvcs = policy.active_pvcs();
        let listed = self
            .inventory
            .iter::<Snapshot>()
            .filter(|snapshot| snapshots::pvc(snapshot).is_some_and(|pvc| pvcs.contains(&pvc)))
            .filter(|snapshot| self.is_orphaned(snapshot))
            .filter_map(|snapshot| snapshots::repository_ref(snapshot).cloned());

        // Until that scan, the backups have no Snapshots.
        let recorded = pvcs
            .iter()
            .filter_map(|name| ScheduledBackups::of(&self.pvc(name)?.metadata))
            .filter(|record| record.policy == policy.metadata.name)
            .map(|record| record.repository);

        listed.chain(recorded).any(|repository| {
            let mut used = policy.spec.repository_refs();
            used.any(|used| used.kind == repository.kind && used.name == repository.name)
        })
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

    /// The reference for the value of `--repository`, or to the only repository. The repository may not exist.
    pub fn repository(&self, argument: Option<&str>) -> Result<RepositoryRef> {
        match argument {
            Some(text) => parse_repository(text),
            None => self.only_repository(),
        }
    }

    /// The repository, if it exists and the user may read it.
    pub fn find_repository(&self, reference: &RepositoryRef) -> Option<&AnyObject> {
        self.repositories(reference.kind)
            .find(|object| object.name_any() == reference.name)
    }

    /// Whether the namespace has a Repository, or is known to have access to a ClusterRepository.
    pub fn has_repository(&self) -> bool {
        !self.default_repositories().names.is_empty()
    }

    /// The namespace's Repositories or, if it has none, the ClusterRepositories that it may use.
    fn default_repositories(&self) -> Candidates {
        for kind in [RepositoryKind::Repository, RepositoryKind::ClusterRepository] {
            let names: BTreeSet<_> = self.repositories(kind).map(|object| object.name_any()).collect();
            if !names.is_empty() {
                return Candidates { kind, names };
            }
        }

        Candidates {
            kind: RepositoryKind::ClusterRepository,
            names: self.inventory.offered_repositories(),
        }
    }

    fn is_used_by_policy(&self, kind: RepositoryKind, name: &str) -> bool {
        self.inventory
            .iter::<SnapshotPolicy>()
            .flat_map(|policy| policy.spec.repository_refs())
            .any(|used| used.kind == kind && used.name == name)
    }

    /// Of several ClusterRepositories, prefers those that the namespace's policies use.
    fn only_repository(&self) -> Result<RepositoryRef> {
        let namespace = &self.namespace;
        let Candidates { kind, names } = self.default_repositories();
        let mut all: Vec<String> = names.into_iter().collect();
        if kind == RepositoryKind::ClusterRepository
            && all.iter().any(|name| self.is_used_by_policy(kind, name))
        {
            all.retain(|name| self.is_used_by_policy(kind, name));
        }

        match all.as_slice() {
            [only] => Ok(reference(kind, only)),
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

/// The repositories from which `protect` chooses if there is no `--repository`.
struct Candidates {
    kind: RepositoryKind,
    names: BTreeSet<String>,
}

/// Whether only root can restore the backup's files with their owners.
pub fn restore_needs_root(snapshot: &Snapshot) -> bool {
    let stats = snapshot.status.as_ref().and_then(|status| status.stats.as_ref());
    stats.is_some_and(|stats| stats.restore_needs_root)
}

fn reference(kind: RepositoryKind, name: &str) -> RepositoryRef {
    RepositoryRef {
        kind,
        name: name.to_owned(),
        namespace: None,
    }
}

fn parse_repository(argument: &str) -> Result<RepositoryRef> {
    let (kind, name) = argument.split_once('/').unwrap_or(("repository", argument));
    let kind = Kind::named(kind)?;
    if kind.is::<Repository>() {
        Ok(reference(RepositoryKind::Repository, name))
    } else if kind.is::<ClusterRepository>() {
        Ok(reference(RepositoryKind::ClusterRepository, name))
    } else {
        bail!("--repository must be NAME or clusterrepository/NAME")
    }
}
