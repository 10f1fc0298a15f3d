//! Reads the state of a repository's scans, and tells whether a namespace's list of backups is complete
//! (`docs/design/history.md#complete-lists`).

use std::collections::BTreeMap;

use anyhow::Result;
use holdfast_api::ClusterRepository;
use holdfast_api::listing::{Listing, UsableRepository};
use holdfast_api::names::{REPOSITORIES_CONFIG_MAP, REPOSITORIES_KEY};
use holdfast_api::repository::CatalogStatus;
use holdfast_cache::views::allows;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ConfigMap;

use crate::client::any_object::AnyObject;
use crate::client::connect::Connection;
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
        .map_or(Listing::Pending, |status| Listing::of(status, namespace))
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
    let found = match objects::find::<ConfigMap>(connection, REPOSITORIES_CONFIG_MAP).await {
        Err(error) if failure::is_forbidden(&error) => None,
        found => found?,
    };
    Ok(found.and_then(|found| serde_json::from_str(found.data?.get(REPOSITORIES_KEY)?).ok()))
}

/// Explains a `None` from [`usable_repositories`].
pub fn unconfirmed() -> String {
    format!(
        "ConfigMap {REPOSITORIES_CONFIG_MAP} is missing or unreadable. The operator creates it if the namespace can \
         use a repository and its ResourceQuotas allow it."
    )
}
