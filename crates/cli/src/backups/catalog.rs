//! Reads the state of a repository's scans, and tells whether a namespace's list of backups is complete
//! (`docs/design/history.md#complete-lists`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use holdfast_api::listing::{Listing, UsableRepository, awaiting_scan};
use holdfast_api::names::{REPOSITORIES_CONFIG_MAP, REPOSITORIES_KEY};
use holdfast_api::repository::{CatalogStatus, RepositorySpec};
use holdfast_api::shared::{RepositoryKind, RepositoryRef};
use holdfast_api::{ClusterRepository, Repository};
use holdfast_cache::views::allows;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::{Api, ResourceExt as _};
use serde::de::DeserializeOwned;

use crate::client::any_object::AnyObject;
use crate::client::connect::{self, Connection, RequestInfo};
use crate::client::text::printable;
use crate::client::{failure, objects};

/// The operator schedules a scan within this time when it removes a Snapshot and keeps the data. A later scan only
/// follows up on deleted data, and no command waits for it.
const IMMINENT: SignedDuration = SignedDuration::from_mins(2);

/// The value of the repository's `status.catalog`.
pub fn catalog(repository: &AnyObject) -> CatalogStatus {
    let catalog = repository
        .repository_status()
        .and_then(|status| status.catalog.clone());
    catalog.unwrap_or_default()
}

/// When the operator requested the scan that is running or about to start, if there is one.
pub fn imminent_request(catalog: &CatalogStatus, now: Timestamp) -> Option<Timestamp> {
    let due = catalog.scan_due.as_ref()?;
    (due.at.duration_since(now) <= IMMINENT).then_some(due.since)
}

/// The state of a namespace's list in a repository that it may use.
pub fn listing(repository: &AnyObject, namespace: &str) -> Listing {
    repository
        .repository_status()
        .map_or(Listing::Pending(BTreeSet::new()), |status| {
            Listing::of(status, namespace)
        })
}

/// Whether the repository allows the namespace. Without the namespace's `labels`, a selector is assumed to match.
pub fn may_use(
    repository: &ClusterRepository,
    namespace: &str,
    labels: Option<&BTreeMap<String, String>>,
) -> bool {
    let allowed = &repository.spec.allowed_namespaces;
    match labels {
        Some(labels) => allows(allowed, namespace, labels),
        None => allowed.selector.is_some() || allows(allowed, namespace, &BTreeMap::new()),
    }
}

/// The ClusterRepositories that the connection's namespace may use, according to a ConfigMap that a tenant can edit.
/// Call this only for a user who may not list them. `None` if the ConfigMap is missing, malformed or forbidden.
///
/// # Errors
/// If the request fails for another reason.
pub async fn usable_repositories(connection: &Connection) -> Result<Option<Vec<UsableRepository>>> {
    published(connection, REPOSITORIES_KEY).await
}

/// Reads one key of the ConfigMap that [`usable_repositories`] describes.
pub async fn published<T: DeserializeOwned>(connection: &Connection, key: &str) -> Result<Option<T>> {
    let found = match objects::find::<ConfigMap>(connection, REPOSITORIES_CONFIG_MAP).await {
        Err(error) if failure::is_forbidden(&error) => None,
        found => found?,
    };
    Ok(found.and_then(|found| serde_json::from_str(found.data?.get(key)?).ok()))
}

/// `None` if the repository cannot be read. Tenants may not read a ClusterRepository.
pub async fn repository_spec(connection: &Connection, reference: &RepositoryRef) -> Option<RepositorySpec> {
    let name = &reference.name;
    if reference.kind == RepositoryKind::Repository {
        let found = objects::find::<Repository>(connection, name).await.ok().flatten();
        found.map(|repository| repository.spec)
    } else {
        let found = Api::<ClusterRepository>::all(connection.client.clone())
            .get(name)
            .await
            .ok();
        found.map(|repository| repository.spec.repository)
    }
}

/// The names of the ClusterRepositories that have central movers. `recorded` is the result of [`usable_repositories`].
pub fn central_repositories<'a>(
    listed: impl IntoIterator<Item = &'a AnyObject>,
    recorded: Option<&[UsableRepository]>,
) -> BTreeSet<String> {
    let listed = listed.into_iter().filter(|object| object.has_central_movers());
    let recorded = recorded
        .into_iter()
        .flatten()
        .filter(|usable| usable.central_movers);
    listed
        .map(|object| object.name_any())
        .chain(recorded.map(|usable| usable.name.clone()))
        .collect()
}

/// Those of the `repositories` that are known to have central movers, which restore only into a new PVC.
pub async fn with_central_movers(
    connection: &Connection,
    mut repositories: BTreeSet<&RepositoryRef>,
) -> Vec<RepositoryRef> {
    repositories.retain(|repository| repository.kind == RepositoryKind::ClusterRepository);
    if repositories.is_empty() {
        return Vec::new();
    }

    let api = Api::<ClusterRepository>::all(connection.client.clone());
    let central = match connect::list(&api).await {
        Ok(listed) => {
            let objects: Vec<AnyObject> = listed.into_iter().flat_map(AnyObject::try_from).collect();
            central_repositories(&objects, None)
        }
        Err(error) if RequestInfo::forbidden(&error) => {
            let recorded = usable_repositories(connection).await.unwrap_or_default();
            central_repositories([], recorded.as_deref())
        }
        // The operator enforces the restriction in any case.
        Err(_) => BTreeSet::new(),
    };

    repositories.retain(|repository| central.contains(&repository.name));
    repositories.into_iter().cloned().collect()
}

/// The repository objects that the user may list.
pub struct VisibleRepositories {
    pub repositories: Vec<AnyObject>,
    /// Whether a list was forbidden, so that there may be further repositories.
    pub is_forbidden: bool,
}

/// The repositories that a namespace can use and that the user may list. For `None`, all repositories.
pub async fn repositories_of(connection: &Connection, scope: Option<&str>) -> Result<VisibleRepositories> {
    let namespaced = objects::list::<Repository>(connection, scope, None).await?;
    let mut all = namespaced
        .into_iter()
        .map(AnyObject::try_from)
        .collect::<Result<Vec<_>>>()?;

    let shared = match connect::list(&Api::<ClusterRepository>::all(connection.client.clone())).await {
        Ok(shared) => shared,
        Err(error) if scope.is_some() && RequestInfo::forbidden(&error) => {
            return Ok(VisibleRepositories {
                repositories: all,
                is_forbidden: true,
            });
        }
        Err(error) => return Err(objects::failed("list", "clusterrepositories", None, error)),
    };

    // A tenant may not read its Namespace. Without the labels, every selector is assumed to match.
    let namespace = match scope {
        Some(name) => Api::<Namespace>::all(connection.client.clone())
            .get(name)
            .await
            .ok(),
        None => None,
    };
    let labels = namespace.as_ref().map(|namespace| namespace.labels());

    for repository in shared {
        if scope.is_none_or(|name| may_have_backups_of(&repository, name, labels)) {
            all.push(repository.try_into()?);
        }
    }

    Ok(VisibleRepositories {
        repositories: all,
        is_forbidden: false,
    })
}

/// Like [`may_use`], but ignores the labels of a namespace whose backups await a scan. A re-created namespace may lack
/// the label that gave it access to them.
fn may_have_backups_of(
    repository: &ClusterRepository,
    namespace: &str,
    labels: Option<&BTreeMap<String, String>>,
) -> bool {
    let awaits_scan = repository
        .status
        .as_ref()
        .is_some_and(|status| awaiting_scan(status).contains_key(namespace));

    may_use(repository, namespace, if awaits_scan { None } else { labels })
}

/// The state of a repository's list of backups.
#[derive(PartialEq)]
pub struct RepositoryListing {
    pub kind: RepositoryKind,
    pub name: String,
    pub listing: Listing,
}

impl RepositoryListing {
    pub fn new(repository: &AnyObject, listing: Listing) -> Self {
        let kind = if repository.kind.is::<ClusterRepository>() {
            RepositoryKind::ClusterRepository
        } else {
            RepositoryKind::Repository
        };

        Self {
            kind,
            name: repository.name_any(),
            listing,
        }
    }

    /// The warning for a list that is incomplete.
    pub fn warning(&self) -> String {
        format!(
            "repository {} has not listed all backups, so there may be newer ones, or ones with lost data. {}",
            printable(&self.name),
            printable(self.listing.cause().unwrap_or_default())
        )
    }
}

impl From<UsableRepository> for RepositoryListing {
    fn from(repository: UsableRepository) -> Self {
        Self {
            kind: RepositoryKind::ClusterRepository,
            name: repository.name,
            listing: repository.listing,
        }
    }
}

/// Those of the namespace's [`listings`] that are incomplete. Fails as that function does.
pub async fn incomplete_lists(connection: &Connection) -> Result<Vec<RepositoryListing>> {
    let mut all = listings(connection).await?;
    all.retain(|repository| !repository.listing.is_complete());
    Ok(all)
}

/// The backup listings of the repositories that the connection's namespace may use, as far as the user can read them.
///
/// # Errors
/// If a request fails for another reason than a missing permission.
pub async fn listings(connection: &Connection) -> Result<Vec<RepositoryListing>> {
    let namespace = connection.namespace.as_str();
    let VisibleRepositories {
        repositories: mut readable,
        is_forbidden,
    } = match repositories_of(connection, Some(namespace)).await {
        Err(error) if failure::is_forbidden(&error) => VisibleRepositories {
            repositories: Vec::new(),
            is_forbidden: true,
        },
        result => result?,
    };
    readable.retain(|repository| !stays_excluded(repository, namespace));

    let mut all: Vec<_> = readable
        .iter()
        .map(|repository| RepositoryListing::new(repository, listing(repository, namespace)))
        .collect();
    if is_forbidden && let Some(hidden) = usable_repositories(connection).await? {
        all.extend(hidden.into_iter().map(RepositoryListing::from));
    }

    Ok(all)
}

/// Whether the last scan excluded the namespace and no other is due, so that its list will not become complete.
fn stays_excluded(repository: &AnyObject, namespace: &str) -> bool {
    let catalog = catalog(repository);
    let was_excluded = catalog
        .unplaced_namespaces
        .iter()
        .any(|entry| entry.name == namespace && entry.not_allowed);

    was_excluded && catalog.scan_due.is_none()
}

/// Explains a `None` from [`usable_repositories`].
pub fn unconfirmed() -> String {
    format!(
        "ConfigMap {REPOSITORIES_CONFIG_MAP} is missing or unreadable. The operator creates it if the namespace can \
         use a repository and its ResourceQuotas allow it."
    )
}
