//! Reads the repositories and the backups that `restore --all` covers.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_api::catalog::{ForeignSnapshots, UnplacedNamespace, UnplacedOmitted};
use holdfast_api::{ClusterRepository, Repository, Snapshot, health};
use holdfast_core::command::Command;
use holdfast_core::units;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, ResourceExt as _};

use super::hidden_scan;
use super::tally::{Subject, Tally};
use crate::backups::catalog::catalog;
use crate::backups::{runs, snapshots};
use crate::client::any_object::AnyObject;
use crate::client::connect::{self, Connection, RequestInfo};
use crate::client::text::some_of;
use crate::client::{clock, objects};
use crate::commands::restore::Args;
use crate::recovery::elsewhere;
use crate::terminal::scan;

/// How many namespaces send requests to the API server at once.
pub const PARALLEL_NAMESPACES: usize = 8;
/// The age at which a scan is repeated, because the original may have taken backups since.
const MAX_SCAN_AGE: SignedDuration = SignedDuration::from_mins(5);

/// The backups that the command covers.
pub struct Backups {
    /// The namespace, or `None` for all.
    scope: Option<String>,
    pub repositories: Vec<AnyObject>,
    /// Whether backups may be in a ClusterRepository that the user may not read. Never set with `-A`.
    pub has_hidden_scans: bool,
    /// The Snapshots by namespace.
    pub snapshots: BTreeMap<String, Vec<Snapshot>>,
    /// The start of the newest backup.
    pub newest: Timestamp,
}

impl Backups {
    /// Lists the backups once the scans have ended, because a part of the list could lack the newest run.
    ///
    /// # Errors
    /// With the remedy, if there is no backup.
    pub async fn read(connection: &Connection, args: &Args) -> Result<Self> {
        let mut this = Self::list(connection, args).await?;
        // The operator delays its scan until deletions have ended. An earlier scan would miss the Snapshots that are about
        // to disappear. Without any, the command requests the scan below instead of waiting for it.
        let is_deleting = this
            .snapshots
            .values()
            .flatten()
            .any(|own| own.metadata.deletion_timestamp.is_some());
        let mut has_waited = false;
        for repository in &this.repositories {
            if is_deleting || catalog(repository).last_refresh_at.is_none() {
                has_waited |= scan::wait_for(connection, repository.clone(), args.flags.deadline()).await?;
            }
        }
        if has_waited {
            this = Self::list(connection, args).await?;
        }
        // The last scan may predate a namespace, or the deletion of the namespace that had the Snapshots.
        let mut is_stale = false;
        for namespace in this.missing() {
            is_stale = is_stale || exists(connection, &namespace.name).await?;
        }
        is_stale |= this.snapshots.is_empty() && this.missing().is_empty();
        let needs_scan = |repository: &AnyObject| {
            let catalog = catalog(repository);
            let is_old = catalog
                .last_refresh_at
                .is_some_and(|at| clock::now().duration_since(at) > MAX_SCAN_AGE);
            let has_unplaced =
                !catalog.unplaced_namespaces.is_empty() || catalog.without_namespace_count.is_some();
            let is_renamed = cluster_name(repository)
                .is_some_and(|name| pvcs_by_suffix(repository, None).contains_key(name));
            is_old || is_renamed || catalog.scan_due.is_some() || (is_stale && has_unplaced)
        };
        if this.repositories.iter().any(needs_scan) {
            this.scan(connection, args, needs_scan).await?;
            this = Self::list(connection, args).await?;
        }
        if this.snapshots.is_empty() && this.missing().is_empty() {
            bail!("{}", this.explain_absence(connection, args).await);
        }
        Ok(this)
    }

    /// Like [`Self::read`], but requests no scan, and awaits none that a repository reports.
    pub async fn list(connection: &Connection, args: &Args) -> Result<Self> {
        let scope = (!args.namespaces.all_namespaces).then_some(connection.namespace.as_str());
        let (mut repositories, is_forbidden) = repositories_of(connection, scope).await?;
        // A namespace with its own Repository must not depend on a ClusterRepository that it does not use.
        let has_own = scope.is_some() && repositories.iter().any(|own| own.kind.namespaced);
        let mut others: Vec<_> = repositories
            .extract_if(.., |own| has_own && !own.kind.namespaced)
            .collect();
        repositories.retain(|own| args.backup.repository.iter().all(|name| *name == own.name_any()));
        let has_hidden_scans = is_forbidden && (args.backup.repository.is_none() || repositories.is_empty());
        let all = match has_hidden_scans {
            true => hidden_scan::list_when_stable(connection, args.flags.deadline()).await?,
            false => objects::list::<Snapshot>(connection, scope, None).await?,
        };
        let mut snapshots = BTreeMap::<_, Vec<_>>::new();
        for snapshot in all {
            if args.backup.matches(&snapshot) {
                let namespace = scope.map(str::to_owned).or(snapshot.namespace());
                snapshots
                    .entry(namespace.unwrap_or_default())
                    .or_default()
                    .push(snapshot);
            }
        }
        others.retain(|other| snapshots.values().flatten().any(|backup| is_in(backup, other)));
        repositories.extend(others);
        let mut this = Self {
            scope: scope.map(str::to_owned),
            repositories,
            has_hidden_scans,
            snapshots,
            newest: Timestamp::default(),
        };
        let listed = this
            .snapshots
            .values()
            .flatten()
            .filter(|own| snapshots::is_default_candidate(own));
        let unlisted = this.missing().into_iter().map(|own| own.start_time);
        this.newest = listed
            .filter_map(snapshots::started)
            .chain(unlisted)
            .max()
            .unwrap_or_default();
        Ok(this)
    }

    /// The repository of a backup, if the user may read it.
    pub fn repository_of(&self, backup: &Snapshot) -> Option<&AnyObject> {
        self.repositories.iter().find(|own| is_in(backup, own))
    }

    /// The ClusterRepositories.
    pub fn shared(&self) -> impl Iterator<Item = &AnyObject> {
        self.repositories
            .iter()
            .filter(|own| own.kind.is::<ClusterRepository>())
    }

    /// The namespaces that have to be created or allowed before their backups get Snapshots.
    pub fn missing(&self) -> Vec<UnplacedNamespace> {
        let mut all: Vec<_> = self
            .shared()
            .flat_map(|own| catalog(own).unplaced_namespaces)
            .collect();
        // A name with a dot has the suffix of another cluster.
        all.retain(|own| !own.name.contains('.') && self.scope.iter().all(|name| *name == own.name));
        // Several repositories usually have backups of the same PVCs.
        all.sort_by_key(|own| {
            (
                own.name.clone(),
                own.not_allowed,
                std::cmp::Reverse(own.start_time),
            )
        });
        all.dedup_by(|a, b| a.name == b.name);
        all
    }

    /// With `-A`, the repositories whose status has no room for all missing namespaces.
    pub fn omitted(&self) -> Vec<(String, UnplacedOmitted)> {
        if self.scope.is_some() {
            return Vec::new();
        }
        self.shared()
            .filter_map(|own| Some((own.name_any(), catalog(own).unplaced_omitted?)))
            .collect()
    }

    /// The start of the newest backup. A forged time in the future must not make the other namespaces look retired.
    pub fn last_plausible(&self, args: &Args) -> Timestamp {
        self.newest.min(args.backup.at.unwrap_or_else(clock::now))
    }

    /// The repositories in which a user has accepted the loss of the namespace since its newest backup.
    pub fn accepted_in(&self, namespace: &UnplacedNamespace) -> Vec<String> {
        let key = health::namespace_key(&namespace.name);
        let accepted_at = |own: &AnyObject| own.annotations().get(&key)?.parse::<Timestamp>().ok();
        self.shared()
            .filter(|own| accepted_at(own) > Some(namespace.start_time))
            .map(|own| own.object_name().to_string())
            .collect()
    }

    /// Whether the namespace is a repository's `fallbackNamespace`.
    pub fn is_fallback(&self, namespace: &str) -> bool {
        let mut catalogs = self
            .shared()
            .filter_map(|own| own.repository_spec()?.catalog.as_ref());
        catalogs.any(|own| own.fallback_namespace.as_deref() == Some(namespace))
    }

    /// Explains which backups are left out because of their hostname's suffix. Empty if there are none.
    pub fn describe_other_clusters(&self) -> String {
        let paragraphs = self.shared().filter_map(|repository| {
            let pvcs = pvcs_by_suffix(repository, self.scope.as_deref());
            let suffixes: Vec<_> = pvcs.keys().cloned().collect();
            let suffix = match &suffixes[..] {
                [] => return None,
                [only] => only.as_str(),
                _ => "NAME",
            };
            let patch = serde_json::json!({ "spec": { "identityDefaults": { "cluster": suffix } } });
            Some(format!(
                "The backups of {} in repository {} are left out, because their hostnames end in the name of \
                 another cluster: {}. Only if this cluster replaces that one, give it the same name, and repeat the \
                 command:\n    kubectl patch {} --type=merge -p '{patch}'",
                units::count(pvcs.values().sum::<usize>(), "PVC"),
                repository.name_any(),
                some_of(&suffixes, 8),
                repository.object_name()
            ))
        });
        let ignored = self.repositories.iter().filter_map(|repository| {
            let cluster = cluster_name(repository)?;
            let mode = repository.repository_spec()?.catalog.as_ref()?.foreign_snapshots?;
            (mode == ForeignSnapshots::Ignore).then(|| format!(
                "Repository {} has spec.catalog.foreignSnapshots: Ignore, so any backups of a cluster with another \
                 name than {cluster} are left out.",
                repository.name_any()
            ))
        });
        paragraphs.chain(ignored).collect::<Vec<_>>().join("\n")
    }

    /// Whether each named cluster in the repository wrote while this cluster, or the one that it replaces, had no name.
    fn ran_beside_named_clusters(&self, repository: &AnyObject) -> bool {
        let backups = self
            .snapshots
            .values()
            .flatten()
            .filter(|backup| is_in(backup, repository));
        let starts: Vec<_> = backups.filter_map(snapshots::started).collect();
        let overlaps = |named: &UnplacedNamespace| {
            let interval = named.previous_start_time.unwrap_or(named.start_time)..named.start_time;
            repository
                .creation_timestamp()
                .is_some_and(|created| created.0 < named.start_time)
                || starts.iter().any(|start| interval.contains(start))
        };
        let namespaces = catalog(repository).unplaced_namespaces;
        pvcs_by_suffix(repository, self.scope.as_deref())
            .keys()
            .all(|suffix| {
                namespaces
                    .iter()
                    .any(|named| named.name.ends_with(&format!(".{suffix}")) && overlaps(named))
            })
    }

    /// Reports the repositories that may have backups of PVCs which the command has not seen.
    pub fn report_gaps(&self, tally: &Tally) {
        for (name, more) in self.omitted() {
            let reason = format!(
                "{} more namespaces are listed only once the others exist.",
                more.namespaces
            );
            tally.fail(Subject::Repository(&name, more.pvcs as usize), reason);
        }
        // A cluster that has its own name shares the repository on purpose. One without may have lost its name.
        for repository in self.shared().filter(|own| cluster_name(own).is_none()) {
            let pvcs: usize = pvcs_by_suffix(repository, self.scope.as_deref()).values().sum();
            if pvcs > 0 && !self.ran_beside_named_clusters(repository) {
                let reason = "It has backups of a named cluster, and this cluster has no name. Set \
                              spec.identityDefaults.cluster to the same name to restore them, or to another name if \
                              that cluster still runs.";
                tally.fail(Subject::Repository(&repository.name_any(), pvcs), reason);
            }
        }
        for repository in &self.repositories {
            let status = catalog(repository);
            let limits = repository
                .repository_spec()
                .and_then(|spec| spec.catalog.as_ref()?.retain.as_ref());
            let hides_pvcs =
                limits.is_some_and(|own| own.max_age_days.is_some() || own.per_identity == Some(0));
            let reason = if status.last_refresh_at.is_none()
                || status.last_error.is_some()
                || runs::obstacle(repository.conditions()).is_some()
            {
                format!(
                    "Its backups could not be listed, so more PVCs may be missing. Choose another one with \
                     --repository, or find out why:\n    {}",
                    Command::new("doctor").scope(repository.namespace().as_deref())
                )
            } else if hides_pvcs && status.over_limit_count > Some(0) {
                "spec.catalog.retain hides backups, so more PVCs may be missing. Remove that field."
                    .to_owned()
            } else {
                continue;
            };
            tally.fail(Subject::Repository(&repository.name_any(), 0), reason);
        }
    }

    /// Scans the `wanted` repositories again. A dry run only waits for the operator's own scans.
    pub async fn scan(
        &self,
        connection: &Connection,
        args: &Args,
        wanted: impl Fn(&AnyObject) -> bool,
    ) -> Result<()> {
        let deadline = args.flags.deadline();
        let scans =
            stream::iter(self.repositories.iter().filter(|own| wanted(own))).map(|repository| async move {
                match args.flags.dry_run {
                    Some(_) => scan::wait_for(connection, repository.clone(), deadline)
                        .await
                        .map(drop),
                    None => scan::request(connection, repository, deadline).await.map(drop),
                }
            });
        scans.buffer_unordered(PARALLEL_NAMESPACES).try_collect().await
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
        let other_clusters = self.describe_other_clusters();
        let advice = match elsewhere::describe(connection, &unplaced).await {
            Some(owners) => owners,
            None if !other_clusters.is_empty() => other_clusters,
            None if self.repositories.is_empty() && self.has_hidden_scans => format!(
                "A ClusterRepository can take several minutes to list the backups of a new namespace, so try again \
                 later. To connect to a repository of your own:\n    {init}"
            ),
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

/// The suffix that the repository gives this cluster's hostnames.
fn cluster_name(repository: &AnyObject) -> Option<&str> {
    repository
        .repository_spec()?
        .identity_defaults
        .as_ref()?
        .cluster
        .as_deref()
}

/// Counts the PVCs whose backups had another cluster's suffix in the last scan, in one namespace or (`None`) in all.
fn pvcs_by_suffix(repository: &AnyObject, scope: Option<&str>) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::<String, usize>::new();
    for own in catalog(repository).unplaced_namespaces {
        if let Some((namespace, suffix)) = own.name.split_once('.')
            && scope.is_none_or(|name| name == namespace)
        {
            *counts.entry(suffix.to_owned()).or_default() += own.pvc_count as usize;
        }
    }
    counts
}

/// Whether the backup is in the repository.
pub fn is_in(backup: &Snapshot, repository: &AnyObject) -> bool {
    snapshots::repository_ref(backup)
        .is_some_and(|own| own.kind.as_str() == repository.kind.name && own.name == repository.name_any())
        && repository
            .namespace()
            .is_none_or(|own| Some(own) == backup.namespace())
}

/// The repositories that a namespace can use and that the user may list. For `None`, all repositories. Also returns
/// whether the user was forbidden to list ClusterRepositories.
async fn repositories_of(connection: &Connection, scope: Option<&str>) -> Result<(Vec<AnyObject>, bool)> {
    let own = objects::list::<Repository>(connection, scope, None).await?;
    let mut all = own
        .into_iter()
        .map(AnyObject::try_from)
        .collect::<Result<Vec<_>>>()?;
    let shared = match connect::list(&Api::<ClusterRepository>::all(connection.client.clone())).await {
        Ok(shared) => shared,
        Err(error) if scope.is_some() && RequestInfo::forbidden(&error) => return Ok((all, true)),
        Err(error) => return Err(objects::failed("list", "clusterrepositories", None, error)),
    };
    for repository in shared {
        let list = repository.spec.allowed_namespaces.list.as_ref();
        if scope
            .zip(list)
            .is_none_or(|(name, list)| list.iter().any(|own| own == name))
        {
            all.push(repository.try_into()?);
        }
    }
    Ok((all, false))
}

/// Whether the namespace exists. A user who may not read it cannot create it either, so it then counts as existing.
pub async fn exists(connection: &Connection, namespace: &str) -> Result<bool> {
    match Api::<Namespace>::all(connection.client.clone())
        .get_opt(namespace)
        .await
    {
        Ok(found) => Ok(found.is_some()),
        Err(error) if RequestInfo::forbidden(&error) => Ok(true),
        Err(error) => Err(objects::failed("get", "namespaces", None, error)),
    }
}
