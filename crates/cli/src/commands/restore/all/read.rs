//! Reads the repositories and the namespaces that `restore --all` covers, and creates the namespaces that are missing.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use holdfast_api::catalog::UnplacedPvc;
use holdfast_api::{ClusterRepository, Repository, Snapshot, names};
use holdfast_core::command::Command;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, ResourceExt as _};

use crate::backups::catalog::catalog;
use crate::backups::restore_user::allows_root;
use crate::client::any_object::AnyObject;
use crate::client::connect::{self, Connection, RequestInfo};
use crate::client::failure::is_forbidden;
use crate::client::{MANAGER, objects};
use crate::commands::restore::Args;
use crate::recovery::elsewhere;
use crate::recovery::protection::NamespaceObjects;
use crate::terminal::scan;

const POD_SECURITY_LABEL: &str = "pod-security.kubernetes.io/enforce";

/// The backups that the command covers.
pub struct Backups {
    pub repositories: Vec<AnyObject>,
    /// The Snapshots by namespace.
    pub snapshots: BTreeMap<String, Vec<Snapshot>>,
    /// The PVCs of each namespace that has to be created before its backups get Snapshots.
    pub unplaced: BTreeMap<String, Vec<UnplacedPvc>>,
}

impl Backups {
    /// Lists the backups once the scans have ended, because a part of the list could lack the newest run.
    ///
    /// # Errors
    /// With the remedy, if there is no backup.
    pub async fn read(connection: &Connection, args: &Args) -> Result<Self> {
        let mut this = Self::list(connection, args).await?;
        // The last scan may predate a namespace, or the deletion of the namespace that had the Snapshots.
        let mut is_stale = false;
        for namespace in this.unplaced.keys() {
            is_stale |= exists(connection, namespace).await?;
        }
        if is_stale || (this.snapshots.is_empty() && this.unplaced.is_empty()) {
            this.scan(connection, args, |repository| {
                let catalog = catalog(repository);
                !catalog.unplaced.is_empty() || catalog.without_namespace_count.is_some()
            })
            .await?;
            this = Self::list(connection, args).await?;
        }
        if this.snapshots.is_empty() && this.unplaced.is_empty() {
            bail!("{}", this.explain_absence(connection, args).await);
        }
        Ok(this)
    }

    async fn list(connection: &Connection, args: &Args) -> Result<Self> {
        let scope = (!args.namespaces.all_namespaces).then_some(connection.namespace.as_str());
        let mut repositories = Vec::new();
        for repository in repositories_of(connection, scope).await? {
            let name = repository.name_any();
            if args
                .backup
                .repository
                .as_ref()
                .is_some_and(|wanted| *wanted != name)
            {
                continue;
            }
            let connection = connection.in_namespace(&repository.namespace().unwrap_or_default());
            let has_waited = scan::wait_for(&connection, repository.clone(), args.flags.deadline()).await?;
            repositories.push(match has_waited {
                true => repository.kind.object(&connection, &name).await?,
                false => repository,
            });
        }
        let mut snapshots = BTreeMap::<_, Vec<_>>::new();
        for snapshot in objects::list::<Snapshot>(connection, scope, None).await? {
            if args.backup.matches(&snapshot) {
                let namespace = scope.map(str::to_owned).or(snapshot.namespace());
                snapshots
                    .entry(namespace.unwrap_or_default())
                    .or_default()
                    .push(snapshot);
            }
        }
        let mut unplaced = BTreeMap::<_, Vec<_>>::new();
        let shared = repositories
            .iter()
            .filter(|own| own.kind.is::<ClusterRepository>());
        for pvc in shared.flat_map(|repository| catalog(repository).unplaced) {
            if scope.is_none_or(|namespace| namespace == pvc.namespace) {
                unplaced.entry(pvc.namespace.clone()).or_default().push(pvc);
            }
        }
        Ok(Self {
            repositories,
            snapshots,
            unplaced,
        })
    }

    /// Scans the `wanted` repositories again. Skips those that the user may not change, and all in a dry run.
    async fn scan(
        &self,
        connection: &Connection,
        args: &Args,
        wanted: impl Fn(&AnyObject) -> bool,
    ) -> Result<()> {
        if args.flags.dry_run.is_some() {
            return Ok(());
        }
        for repository in self.repositories.iter().filter(|own| wanted(own)) {
            let connection = connection.in_namespace(&repository.namespace().unwrap_or_default());
            match scan::request(&connection, repository, args.flags.deadline()).await {
                Err(error) if is_forbidden(&error) => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Waits until the backups of the new `namespaces` have their Snapshots.
    pub async fn place(
        &self,
        connection: &Connection,
        args: &Args,
        namespaces: &BTreeSet<String>,
    ) -> Result<()> {
        let has_backups = |repository: &AnyObject| {
            let mut unplaced = catalog(repository).unplaced.into_iter();
            unplaced.any(|pvc| namespaces.contains(&pvc.namespace))
        };
        self.scan(connection, args, has_backups).await
    }

    async fn explain_absence(&self, connection: &Connection, args: &Args) -> String {
        let namespace = &connection.namespace;
        let (place, init) = if args.namespaces.all_namespaces {
            let init = Command::new("init URL --cluster --existing --password-file FILE");
            ("the cluster".to_owned(), init)
        } else {
            let init = Command::new("init URL --existing --password-file FILE");
            (format!("namespace {namespace}"), init.namespace(namespace))
        };
        let own = self.repositories.iter().filter(|own| own.kind.is::<Repository>());
        let unplaced: Vec<_> = own.flat_map(|repository| catalog(repository).unplaced).collect();
        let advice = match elsewhere::describe(connection, &unplaced).await {
            Some(owners) => owners,
            None if self.repositories.is_empty() => format!("To connect to a repository:\n    {init}"),
            None => {
                let names: Vec<_> = self.repositories.iter().map(|own| own.name_any()).collect();
                format!(
                    "Check the URL of repository {}, and which namespaces it allows.",
                    names.join(", ")
                )
            }
        };
        format!("found no backup of {place}. {advice}")
    }
}

/// The Repositories of a namespace or, if it has none, the ClusterRepositories that the user may list. For `None`, all
/// repositories.
async fn repositories_of(connection: &Connection, scope: Option<&str>) -> Result<Vec<AnyObject>> {
    let own = objects::list::<Repository>(connection, scope, None).await?;
    let mut all = own
        .into_iter()
        .map(AnyObject::try_from)
        .collect::<Result<Vec<_>>>()?;
    if scope.is_none() || all.is_empty() {
        let shared = match connect::list(&Api::<ClusterRepository>::all(connection.client.clone())).await {
            Ok(shared) => shared,
            Err(error) if scope.is_some() && RequestInfo::forbidden(&error) => Vec::new(),
            Err(error) => return Err(objects::failed("list", "clusterrepositories", None, error)),
        };
        for repository in shared {
            all.push(repository.try_into()?);
        }
    }
    Ok(all)
}

/// Reads the other objects of the connection's namespace, which has these Snapshots.
pub async fn objects(connection: &Connection, snapshots: Vec<Snapshot>) -> Result<NamespaceObjects> {
    let namespace = Some(connection.namespace.as_str());
    Ok(NamespaceObjects {
        namespace: connection.namespace.clone(),
        snapshots,
        // In this order, a Restore that finishes meanwhile is seen either running or with its PVC.
        restores: objects::list(connection, namespace, None).await?,
        pvcs: objects::list(connection, namespace, None).await?,
        policies: objects::list(connection, namespace, None).await?,
        schedules: objects::list(connection, namespace, None).await?,
        allows_root: allows_root(connection).await,
    })
}

/// Whether the namespace exists. A user who may not read it cannot create it either, so it then counts as existing.
async fn exists(connection: &Connection, namespace: &str) -> Result<bool> {
    match Api::<Namespace>::all(connection.client.clone())
        .get_opt(namespace)
        .await
    {
        Ok(found) => Ok(found.is_some()),
        Err(error) if RequestInfo::forbidden(&error) => Ok(true),
        Err(error) => Err(objects::failed("get", "namespaces", None, error)),
    }
}

/// Creates the connection's namespace, unless it exists. Returns whether it was created.
///
/// With `allows_root`, the namespace enforces the baseline Pod Security Standard, which root Jobs meet. Its original
/// labels are unknown, and it must not allow more than those Jobs need.
pub async fn create_namespace(connection: &Connection, allows_root: bool) -> Result<bool> {
    let name = &connection.namespace;
    if exists(connection, name).await? {
        return Ok(false);
    }
    let entry = |key: &str, value: &str| allows_root.then(|| [(key.to_owned(), value.to_owned())].into());
    let namespace = Namespace {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            labels: entry(POD_SECURITY_LABEL, "baseline"),
            annotations: entry(names::PRIVILEGED_MOVERS, "true"),
            ..ObjectMeta::default()
        },
        ..Namespace::default()
    };
    let params = PostParams {
        dry_run: false,
        field_manager: Some(MANAGER.to_owned()),
    };
    let api = Api::<Namespace>::all(connection.client.clone());
    let created = api.create(&params, &namespace).await;
    created.map_err(|error| objects::failed("create", "namespaces", None, error))?;
    Ok(true)
}
