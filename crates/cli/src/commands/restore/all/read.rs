//! Reads the repositories and the backups that `restore --all` covers.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_api::catalog::{
    ALL_NAMESPACES, ForeignSnapshots, UnplacedNamespace, UnplacedOmitted, UnplacedPvc,
};
use holdfast_api::listing::{Listing, UsableRepository};
use holdfast_api::{ClusterRepository, Repository, Snapshot, health};
use holdfast_cache::views::SnapshotView;
use holdfast_core::command::Command;
use holdfast_core::history::Grade;
use holdfast_core::{history, units};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, ResourceExt as _};
use tokio::time::sleep;

use super::tally::{Subject, Tally};
use crate::backups::catalog::{
    RepositoryListing, VisibleRepositories, catalog, listing, repositories_of, unconfirmed,
    usable_repositories,
};
use crate::backups::{runs, snapshots};
use crate::client::any_object::AnyObject;
use crate::client::connect::{Connection, RequestInfo};
use crate::client::failure::{Code, failure};
use crate::client::text::{printable, some_of};
use crate::client::wait::Wait;
use crate::client::{clock, objects};
use crate::commands::restore::args::Args;
use crate::recovery::elsewhere;
use crate::terminal::scan;
use crate::terminal::transcript::{self, tell};

/// Maximum number of namespaces that the command processes concurrently.
pub const PARALLEL_NAMESPACES: usize = 8;
/// Age at which the command repeats a scan, because another client may have changed the repository.
const MAX_SCAN_AGE: SignedDuration = SignedDuration::from_mins(5);
/// How long the command waits for a scan that it could not request. It then restores what is listed.
const MAX_WAIT: Duration = Duration::from_mins(5);
/// Interval between reads of the backup listings. The operator normally publishes a change within this time.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of other clusters that a message names.
const MAX_CLUSTER_NAMES: usize = 8;

/// The backups that the command covers.
pub struct Backups {
    /// The namespace, or `None` for all.
    scope: Option<String>,
    pub repositories: Vec<AnyObject>,
    /// The ClusterRepositories that the user may not read. `None` if the operator has not published their names.
    pub hidden: Option<Vec<UsableRepository>>,
    /// The Snapshots by namespace.
    pub snapshots: BTreeMap<String, Vec<Snapshot>>,
    /// The start of the oldest usable backup of each PVC, by namespace and name.
    oldest_by_pvc: BTreeMap<(String, String), Timestamp>,
    /// The start of the newest backup.
    pub newest: Timestamp,
}

impl Backups {
    /// Lists the backups once the scans have ended, because a part of the list could lack the newest run.
    ///
    /// # Errors
    /// With the remedy, if there is no backup.
    pub async fn read(connection: &Connection, args: &Args) -> Result<Self> {
        let mut before = Self::without_snapshots(connection, args).await?;
        if before.has_both_kinds() {
            before.read_snapshots(connection, args).await?;
        }

        let scope = before.scope.as_deref();
        // The last scan may predate a namespace.
        let mut is_stale = false;
        for namespace in before.missing() {
            is_stale = is_stale || exists(connection, &namespace.name).await?;
        }
        before
            .scan(connection, args, |repository| {
                needs_scan(repository, scope)
                    || (is_stale && !catalog(repository).unplaced_namespaces.is_empty())
            })
            .await?;

        let this = Self::list(connection, args).await?;
        if this.snapshots.is_empty() && this.missing().is_empty() {
            if let Some(RepositoryListing { name, listing, .. }) = this.incomplete().first() {
                let cause = listing.cause().unwrap_or_default();
                let message =
                    format!("repository {name} has not listed its backups, so nothing was restored. {cause}");
                return Err(failure(Code::Partial, printable(&message)));
            }
            bail!("{}", this.explain_absence(connection, args).await);
        }

        // A user who may not patch a repository cannot request its scan.
        let last_scan = |list: &Self, backup: &Snapshot| {
            list.repository_of(backup).map(|repository| {
                let catalog = catalog(repository);
                (catalog.last_refresh_at, catalog.scan_request_honored)
            })
        };
        let is_outdated = |backup: &Snapshot| match this.repository_of(backup) {
            Some(repository) if catalog(repository).other_clusters.is_empty() => false,
            Some(_) | None => last_scan(&before, backup) == last_scan(&this, backup),
        };
        let mut all = this.snapshots.values().flatten();
        if args.flags.dry_run.is_none()
            && all.any(|backup| snapshots::cluster(backup).is_some() && is_outdated(backup))
        {
            transcript::warn(
                "another cluster has written to the repository, and may have added backups since the last scan.",
            );
        }
        Ok(this)
    }

    async fn without_snapshots(connection: &Connection, args: &Args) -> Result<Self> {
        let scope = (!args.namespaces.all_namespaces).then_some(connection.namespace.as_str());
        let VisibleRepositories {
            mut repositories,
            is_forbidden,
        } = repositories_of(connection, scope).await?;
        repositories.retain(|repository| is_selected(args, &repository.name_any()));

        let mut hidden = Some(Vec::new());
        if is_forbidden && (args.backup.repository.is_none() || repositories.is_empty()) {
            // The operator may not have published a recent change in the namespace's ConfigMap yet.
            sleep(POLL_INTERVAL).await;
            hidden = usable_repositories(connection).await?;
        }
        if let Some(hidden) = &mut hidden {
            hidden.retain(|repository| is_selected(args, &repository.name));
        }

        Ok(Self {
            scope: scope.map(str::to_owned),
            repositories,
            hidden,
            snapshots: BTreeMap::new(),
            oldest_by_pvc: BTreeMap::new(),
            newest: Timestamp::default(),
        })
    }

    /// Whether the one selected namespace has its own Repository, and may also use a ClusterRepository.
    fn has_both_kinds(&self) -> bool {
        let shared = self.shared().count();
        self.scope.is_some() && shared > 0 && shared < self.repositories.len()
    }

    /// Lists the selected Snapshots. If the namespace has its own Repository, also drops the ClusterRepositories that are
    /// known to have none of its backups.
    async fn read_snapshots(&mut self, connection: &Connection, args: &Args) -> Result<()> {
        for snapshot in objects::list::<Snapshot>(connection, self.scope.as_deref(), None).await? {
            if args.backup.matches(&snapshot) {
                let namespace = self.scope.clone().or(snapshot.namespace());
                self.snapshots
                    .entry(namespace.unwrap_or_default())
                    .or_default()
                    .push(snapshot);
            }
        }

        if self.has_both_kinds() {
            self.repositories.retain(|repository| {
                repository.kind.namespaced
                    || !listing(repository, &connection.namespace).is_complete()
                    || self
                        .snapshots
                        .values()
                        .flatten()
                        .any(|backup| is_in(backup, repository))
            });
        }
        Ok(())
    }

    /// Returns the incomplete backup listings. [`Self::missing`] separately reports the namespaces that do not exist or
    /// may not use the repository.
    fn incomplete(&self) -> Vec<RepositoryListing> {
        let hidden = self.hidden.iter().flatten();
        let mut all: Vec<_> = hidden.cloned().map(RepositoryListing::from).collect();

        for repository in &self.repositories {
            let mut namespaces: Vec<_> = catalog(repository).incomplete_namespaces.into_keys().collect();
            namespaces.retain(|name| self.scope.as_ref().is_none_or(|scope| scope == name));
            namespaces.push(ALL_NAMESPACES.to_owned());
            for namespace in &namespaces {
                all.push(RepositoryListing::new(repository, listing(repository, namespace)));
            }

            if let Some(obstacle) = runs::obstacle(repository.conditions()) {
                let failed = Listing::Failed(obstacle.message.clone());
                all.push(RepositoryListing::new(repository, failed));
            }
        }

        all.retain(|repository| !repository.listing.is_complete());
        all.dedup();
        all
    }

    /// Whether any backup listing is waiting for a scan.
    fn is_pending(&self) -> bool {
        self.incomplete()
            .iter()
            .any(|repository| repository.listing.is_pending())
    }

    /// Like [`Self::read`], but requests no scan.
    pub async fn list(connection: &Connection, args: &Args) -> Result<Self> {
        let wait = Wait::at_most(MAX_WAIT, args.flags.deadline()).every(POLL_INTERVAL);
        let mut this = Self::without_snapshots(connection, args).await?;
        if this.is_pending() {
            tell!("Waiting for the repository to list the backups.");
        }
        while this.is_pending() && !wait.is_over() {
            this = wait
                .next(async || Self::without_snapshots(connection, args).await)
                .await?;
        }

        this.read_snapshots(connection, args).await?;
        this.record_start_times();
        Ok(this)
    }

    /// Sets [`Self::newest`] and [`Self::oldest_by_pvc`] from the listed backups.
    fn record_start_times(&mut self) {
        let unlisted = self.missing().into_iter().map(|namespace| namespace.start_time);
        self.newest = unlisted.max().unwrap_or_default();

        for (namespace, backups) in &self.snapshots {
            for view in backups
                .iter()
                .map(SnapshotView::from)
                .filter(|view| view.standing(None).is_in_history())
            {
                let start = view.started_at();
                self.newest = self.newest.max(start);

                if let Some(pvc) = view
                    .pvc()
                    .filter(|_| view.standing(None).is_available_as(Grade::Partial))
                {
                    let oldest = self
                        .oldest_by_pvc
                        .entry((namespace.clone(), pvc.to_owned()))
                        .or_insert(start);
                    *oldest = start.min(*oldest);
                }
            }
        }
    }

    /// The repository of a backup, if the user may read it.
    pub fn repository_of(&self, backup: &Snapshot) -> Option<&AnyObject> {
        self.repositories
            .iter()
            .find(|repository| is_in(backup, repository))
    }

    /// The ClusterRepositories.
    pub fn shared(&self) -> impl Iterator<Item = &AnyObject> {
        self.repositories
            .iter()
            .filter(|repository| repository.kind.is::<ClusterRepository>())
    }

    /// The namespaces that have to be created or allowed before their backups get Snapshots.
    pub fn missing(&self) -> Vec<UnplacedNamespace> {
        let mut all: Vec<_> = self
            .shared()
            .flat_map(|repository| catalog(repository).unplaced_namespaces)
            .collect();
        // A name with a dot has the suffix of another cluster.
        all.retain(|namespace| {
            !namespace.name.contains('.') && self.scope.iter().all(|name| *name == namespace.name)
        });

        // Several repositories usually have backups of the same PVCs.
        all.sort_by_key(|namespace| {
            (
                namespace.name.clone(),
                namespace.not_allowed,
                std::cmp::Reverse(namespace.start_time),
            )
        });
        all.dedup_by(|a, b| a.name == b.name);
        all
    }

    /// The newest backup of each PVC in the missing namespaces, as far as the statuses have room for them.
    pub fn unplaced_pvcs(&self) -> Vec<UnplacedPvc> {
        let mut all: Vec<_> = self
            .shared()
            .flat_map(|repository| catalog(repository).unplaced)
            .collect();
        all.sort_by(|a, b| (&a.namespace, &a.pvc, b.start_time).cmp(&(&b.namespace, &b.pvc, a.start_time)));
        all.dedup_by(|a, b| a.namespace == b.namespace && a.pvc == b.pvc);
        all
    }

    /// Whether a user has accepted the loss of the PVC since its newest backup.
    pub fn is_retired(&self, pvc: &UnplacedPvc) -> bool {
        history::is_retired(Some(pvc.start_time), self.acceptance(pvc))
    }

    /// Whether a user has accepted a loss of the PVC or its namespace after `time`.
    pub fn is_accepted_since(&self, pvc: &UnplacedPvc, time: Timestamp) -> bool {
        self.acceptance(pvc).is_some_and(|accepted| accepted > time)
    }

    /// The latest acceptance that the repositories have for the PVC or its namespace.
    fn acceptance(&self, pvc: &UnplacedPvc) -> Option<Timestamp> {
        let key = format!("{}/{}", pvc.namespace, pvc.pvc);
        let of_pvc = self.shared().filter_map(|repository| {
            let health = repository.repository_status()?.pvc_health.as_ref()?;
            health.accepted_losses.get(&key).copied()
        });
        let of_namespace = self
            .shared()
            .filter_map(|repository| namespace_acceptance(repository, &pvc.namespace));
        of_pvc.chain(of_namespace).max()
    }

    /// With `-A`, the repositories whose status has no room for all missing namespaces.
    pub fn omitted(&self) -> Vec<(String, UnplacedOmitted)> {
        if self.scope.is_some() {
            return Vec::new();
        }
        self.shared()
            .filter_map(|repository| Some((repository.name_any(), catalog(repository).unplaced_omitted?)))
            .collect()
    }

    /// The start of the newest backup. A forged time in the future must not make the other namespaces look retired.
    pub fn last_plausible(&self, args: &Args) -> Timestamp {
        self.newest.min(args.backup.at.unwrap_or_else(clock::now))
    }

    /// The repositories in which a user has accepted the loss of the namespace since its newest backup.
    pub fn accepted_in(&self, namespace: &UnplacedNamespace) -> Vec<String> {
        self.shared()
            .filter(|repository| {
                namespace_acceptance(repository, &namespace.name)
                    .is_some_and(|accepted| accepted > namespace.start_time)
            })
            .map(|repository| repository.object_name().to_string())
            .collect()
    }

    /// Whether the namespace is a repository's `fallbackNamespace`.
    pub fn is_fallback(&self, namespace: &str) -> bool {
        let mut catalogs = self
            .shared()
            .filter_map(|repository| repository.repository_spec()?.catalog.as_ref());
        catalogs.any(|catalog| catalog.fallback_namespace.as_deref() == Some(namespace))
    }

    /// Explains which backups are left out because of their hostname's suffix. Empty if there are none.
    pub fn describe_other_clusters(&self) -> String {
        let paragraphs = self
            .shared()
            .filter_map(|repository| describe_other_suffixes(repository, self.scope.as_deref()));
        let ignored = self.repositories.iter().filter_map(describe_ignored_clusters);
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

        let namespaces = catalog(repository).unplaced_namespaces;
        pvcs_by_suffix(repository, self.scope.as_deref())
            .keys()
            .all(|suffix| {
                namespaces.iter().any(|named| {
                    named.name.ends_with(&format!(".{suffix}"))
                        && wrote_concurrently(named, repository, &starts)
                })
            })
    }

    /// Reports what the plan may have missed. A list that was complete is read again, because the operator notices the
    /// removal of a Snapshot only after a delay. `started` is the start of the command.
    pub async fn check_completeness(
        &self,
        connection: &Connection,
        args: &Args,
        started: Timestamp,
        tally: &Tally,
    ) -> Result<()> {
        if self.hidden.is_none() || !self.incomplete().is_empty() {
            self.report_gaps(tally);
            return Ok(());
        }

        let current = Self::list(connection, args).await?;
        for (key @ (namespace, pvc), oldest) in &current.oldest_by_pvc {
            if *oldest < started && !self.oldest_by_pvc.contains_key(key) {
                tally.fail(
                    Subject::Pvc { namespace, name: pvc },
                    "Its backups were listed only after the plan was made.",
                );
            }
        }
        current.report_gaps(tally);
        Ok(())
    }

    /// Reports the repositories that may have backups of PVCs which the command has not seen.
    fn report_gaps(&self, tally: &Tally) {
        for (name, more) in self.omitted() {
            let reason = format!(
                "{} more namespaces are listed only once the others exist.",
                more.namespaces
            );
            tally.fail(
                Subject::Repository {
                    name: &name,
                    pvcs: more.pvcs as usize,
                },
                reason,
            );
        }

        // A cluster that has its own name shares the repository on purpose. One without may have lost its name.
        for repository in self
            .shared()
            .filter(|repository| cluster_name(repository).is_none())
        {
            let pvcs: usize = pvcs_by_suffix(repository, self.scope.as_deref()).values().sum();
            if pvcs > 0 && !self.ran_beside_named_clusters(repository) {
                let reason = "It has backups of a named cluster, and this cluster has no name. Set \
                              spec.identityDefaults.cluster to the same name to restore them, or to another name if \
                              that cluster still runs.";
                tally.fail(
                    Subject::Repository {
                        name: &repository.name_any(),
                        pvcs,
                    },
                    reason,
                );
            }
        }
        self.report_incomplete(tally);
    }

    fn report_incomplete(&self, tally: &Tally) {
        for RepositoryListing { name, listing, .. } in self.incomplete() {
            let reason = format!(
                "Not all its backups are listed, so PVCs or newer backups may be missing. {}\nChoose another one with \
                 --repository, or check again:\n    {}",
                printable(listing.cause().unwrap_or_default()),
                Command::new("doctor").scope(self.scope.as_deref())
            );
            tally.fail(
                Subject::Repository {
                    name: &printable(&name),
                    pvcs: 0,
                },
                reason,
            );
        }

        if self.hidden.is_none()
            && let Some(namespace) = &self.scope
        {
            let reason = format!("More PVCs may have backups. {}", unconfirmed());
            tally.fail(
                Subject::Namespace {
                    name: namespace,
                    pvcs: 0,
                },
                reason,
            );
        }
    }

    /// Scans the `wanted` repositories again, or awaits their first scan. A dry run only waits for the operator's own scans.
    pub async fn scan(
        &self,
        connection: &Connection,
        args: &Args,
        wanted: impl Fn(&AnyObject) -> bool,
    ) -> Result<()> {
        let deadline = args.flags.deadline();
        let scans = stream::iter(self.repositories.iter().filter(|repository| wanted(repository))).map(
            |repository| async move {
                if args.flags.dry_run.is_some() || catalog(repository).last_refresh_at.is_none() {
                    scan::wait_for(connection, repository.clone(), deadline)
                        .await
                        .map(drop)
                } else {
                    scan::request(connection, repository, deadline).await.map(drop)
                }
            },
        );
        scans.buffer_unordered(PARALLEL_NAMESPACES).try_collect().await
    }

    async fn explain_absence(&self, connection: &Connection, args: &Args) -> String {
        let namespace = &connection.namespace;
        let init = Command::init_existing(None, self.scope.as_deref());
        let place = if args.namespaces.all_namespaces {
            "the cluster".to_owned()
        } else {
            format!("namespace {namespace}")
        };

        let namespaced = self
            .repositories
            .iter()
            .filter(|repository| repository.kind.is::<Repository>());
        let unplaced: Vec<_> = namespaced
            .flat_map(|repository| catalog(repository).unplaced)
            .collect();
        let other_clusters = self.describe_other_clusters();

        let advice = match elsewhere::describe(connection, &unplaced).await {
            Some(owners) => owners,
            None if !other_clusters.is_empty() => other_clusters,
            None if self.repositories.is_empty() => format!("To connect to a repository:\n    {init}"),
            None => {
                let names: Vec<_> = self
                    .repositories
                    .iter()
                    .map(|repository| repository.name_any())
                    .collect();
                let scope = if args.namespaces.all_namespaces {
                    ""
                } else {
                    "For other namespaces, use -n or -A. "
                };
                format!(
                    "{scope}Check the URL of repository {}, and which namespaces it allows. To connect to another \
                     repository:\n    {init}",
                    names.join(", ")
                )
            }
        };
        format!("found no backup of {place}. {advice}")
    }
}

/// Whether `--repository` is absent or names this repository.
fn is_selected(args: &Args, repository: &str) -> bool {
    args.backup
        .repository
        .as_ref()
        .is_none_or(|selected| selected == repository)
}

/// Whether the repository's last scan may lack backups of one namespace or (`None`) of any.
fn needs_scan(repository: &AnyObject, scope: Option<&str>) -> bool {
    let catalog = catalog(repository);
    let is_old = catalog
        .last_refresh_at
        .is_some_and(|at| clock::now().duration_since(at) > MAX_SCAN_AGE);
    let is_renamed =
        cluster_name(repository).is_some_and(|name| pvcs_by_suffix(repository, None).contains_key(name));
    let may_be_omitted = scope.is_some() && catalog.unplaced_omitted.is_some();

    // Another cluster may have taken a final backup a moment ago.
    let is_shared = !catalog.other_clusters.is_empty();

    is_old || is_shared || is_renamed || may_be_omitted || catalog.scan_due.is_some()
}

/// Whether a namespace of a named cluster took a backup after this cluster connected to the repository, or both before
/// and after one of the backups without a cluster name, which began at `starts`.
fn wrote_concurrently(named: &UnplacedNamespace, repository: &AnyObject, starts: &[Timestamp]) -> bool {
    let wrote_since_connection = repository
        .creation_timestamp()
        .is_some_and(|created| created.0 < named.start_time);
    let interval = named.previous_start_time.unwrap_or(named.start_time)..named.start_time;
    wrote_since_connection || starts.iter().any(|start| interval.contains(start))
}

/// Says how to restore the backups that have another cluster's suffix, if there are any.
fn describe_other_suffixes(repository: &AnyObject, scope: Option<&str>) -> Option<String> {
    let pvcs = pvcs_by_suffix(repository, scope);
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
        some_of(&suffixes, MAX_CLUSTER_NAMES),
        repository.object_name()
    ))
}

/// A note if the repository's scans ignore the backups of other clusters.
fn describe_ignored_clusters(repository: &AnyObject) -> Option<String> {
    let cluster = cluster_name(repository)?;
    let mode = repository
        .repository_spec()?
        .catalog
        .as_ref()?
        .foreign_snapshots?;
    if mode != ForeignSnapshots::Ignore {
        return None;
    }

    Some(format!(
        "Repository {} has spec.catalog.foreignSnapshots: Ignore, so any backups of a cluster with another \
         name than {cluster} are left out.",
        repository.name_any()
    ))
}

/// When a user accepted the loss of the whole namespace.
fn namespace_acceptance(repository: &AnyObject, namespace: &str) -> Option<Timestamp> {
    repository
        .annotations()
        .get(&health::namespace_key(namespace))?
        .parse()
        .ok()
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
    for unplaced in catalog(repository).unplaced_namespaces {
        if let Some((namespace, suffix)) = unplaced.name.split_once('.')
            && scope.is_none_or(|name| name == namespace)
        {
            *counts.entry(suffix.to_owned()).or_default() += unplaced.pvc_count as usize;
        }
    }
    counts
}

/// Whether the backup is in the repository.
pub fn is_in(backup: &Snapshot, repository: &AnyObject) -> bool {
    let Some(reference) = snapshots::repository_ref(backup) else {
        return false;
    };
    let serves_namespace = repository
        .namespace()
        .is_none_or(|namespace| Some(namespace) == backup.namespace());
    reference.kind.as_str() == repository.kind.name
        && reference.name == repository.name_any()
        && serves_namespace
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
