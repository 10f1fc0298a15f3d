//! Finds a repository's held deletions, and approves them by setting the `allow-mass-deletion` annotation.
//!
//! The annotation's value is the time of the newest hold in the [`Review`], so later deletions are not approved.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use holdfast_api::approval::{Approval, time_value};
use holdfast_api::bin::Cause;
use holdfast_api::{ClusterRepository, DeletedSnapshot, Repository, names};
use holdfast_cache::views::RepositoryView;
use holdfast_core::deletion::{RepositoryKey, ack};
use jiff::Timestamp;
use k8s_openapi::api::authorization::v1::ResourceAttributes;
use kube::Api;

use crate::backups::deletions::{Deletion, Listing, State};
use crate::client::connect::{Connection, RequestInfo, list};
use crate::client::failure::is_forbidden;
use crate::client::kinds::Kind;
use crate::client::patch::{MergePatch, RequestMode};
use crate::client::{arguments, objects};

/// Everything that one value of the annotation approves.
#[derive(Debug)]
pub struct Review {
    /// The value of the annotation: the time of the newest hold.
    pub value: String,
    /// Terminating Snapshots, whose data is deleted at once.
    pub wave: Vec<Deletion>,
    /// Snapshots in the bin, which still expire on their own dates.
    pub binned: Vec<Deletion>,
}

impl Review {
    /// Returns `None` if nothing is held. `latest_held_deletion_at` covers Snapshots whose conditions are not written yet.
    pub fn new(
        key: &RepositoryKey,
        latest_held_deletion_at: Option<Timestamp>,
        listing: &Listing,
    ) -> Option<Self> {
        let mut deletions = listing.deletions();
        deletions.retain(|deletion| deletion.repository.as_ref() == Some(key));

        let held = deletions.iter().filter(|deletion| deletion.state.is_held());
        let newest = held
            .filter_map(|deletion| deletion.held_since.or(deletion.deleted_at))
            .chain(latest_held_deletion_at)
            .max()?;

        deletions.retain(|deletion| is_approved_by(deletion, newest));
        if deletions.is_empty() {
            return None;
        }

        let (binned, wave): (Vec<_>, Vec<_>) = deletions
            .into_iter()
            .partition(|deletion| deletion.state == State::ExpiryHeld);
        Some(Self {
            value: time_value(newest),
            wave,
            binned,
        })
    }

    pub fn all(&self) -> impl Iterator<Item = &Deletion> {
        self.wave.iter().chain(&self.binned)
    }
}

/// Whether an approval up to `time` covers the deletion. A pending one may only lack its condition so far.
fn is_approved_by(deletion: &Deletion, time: Timestamp) -> bool {
    let is_external = deletion.cause == Cause::External.as_str();
    let is_in_time = deletion.deleted_at.is_none_or(|deleted_at| deleted_at <= time);

    deletion.state.is_held() || (deletion.state == State::Pending && is_external && is_in_time)
}

/// The time up to which each repository's deletions are approved. A Snapshot shows an approval only once its turn has come.
pub struct Approvals(BTreeMap<RepositoryKey, Timestamp>);

impl Approvals {
    pub fn new(namespaced: Vec<Repository>, shared: Vec<ClusterRepository>) -> Self {
        let views = namespaced.into_iter().map(RepositoryView::namespaced);
        let views = views.chain(shared.into_iter().map(RepositoryView::cluster));
        let times = views.filter_map(|view| {
            let (value, status) = (view.annotation(names::ALLOW_MASS_DELETION)?, view.protection());
            let time = match status.acknowledgement {
                _ if status.invalid_acknowledgement.as_deref() == Some(value) => return None,
                Some(record) if record.value == value => record.max_deletion_timestamp,
                // The operator may reject a future time.
                Some(_) | None => ack::parse(value).filter(|time| *time <= crate::client::clock::now())?,
            };
            Some((view.key.clone(), time))
        });
        Self(times.collect())
    }

    /// Reads the repositories that the user may list.
    pub async fn read(connection: &Connection, namespace: Option<&str>) -> Self {
        let shared = list(&Api::all(connection.client.clone())).await;
        Self::new(
            objects::list(connection, namespace, None)
                .await
                .unwrap_or_default(),
            shared.unwrap_or_default(),
        )
    }

    /// Shows the approved ones among the held Snapshots as being deleted.
    pub fn apply(&self, mut deletions: Vec<Deletion>) -> Vec<Deletion> {
        for deletion in deletions
            .iter_mut()
            .filter(|deletion| deletion.state == State::Held)
        {
            let until = deletion.repository.as_ref().and_then(|key| self.0.get(key));
            if until.is_some_and(|until| deletion.deleted_at <= Some(*until)) {
                deletion.state = State::Deleting;
            }
        }
        deletions
    }
}

/// Gets `repository/NAME` or `clusterrepository/NAME`, if it exists.
pub async fn find_repository(connection: &Connection, object: &str) -> Result<Option<RepositoryView>> {
    let key = arguments::repository(object, &connection.namespace)?;
    let client = connection.client.clone();
    let failed = |error| RequestInfo::get_repository(&key).failed(error);

    Ok(match &key {
        RepositoryKey::Repository { namespace, name } => {
            let api: Api<Repository> = Api::namespaced(client, namespace);
            api.get_opt(name)
                .await
                .map_err(failed)?
                .map(RepositoryView::namespaced)
        }
        RepositoryKey::ClusterRepository { name } => {
            let api: Api<ClusterRepository> = Api::all(client);
            api.get_opt(name)
                .await
                .map_err(failed)?
                .map(RepositoryView::cluster)
        }
    })
}

/// Lists every namespace that can use the repository. An approval without a complete review is left to kubectl.
pub async fn read_affected(
    connection: &Connection,
    view: &RepositoryView,
    operator_namespace: &str,
) -> Result<Listing> {
    let key = &view.key;
    let mut listing = Listing::read(connection, key.namespace()).await?;

    // The operator's namespace has the entries that their own namespace rejected.
    if key
        .namespace()
        .is_some_and(|namespace| namespace != operator_namespace)
    {
        match objects::list::<DeletedSnapshot>(connection, Some(operator_namespace), None).await {
            Err(error) if is_forbidden(&error) => {
                let held = view.protection().bin.map_or(0, |bin| bin.held);
                ensure_complete(key, held, &listing, operator_namespace)?;
            }
            result => listing.entries.extend(result?),
        }
    }

    Ok(listing)
}

/// Fails if the listing has fewer held entries than the operator reports, because the approval would cover them all.
fn ensure_complete(
    key: &RepositoryKey,
    held: i64,
    listing: &Listing,
    operator_namespace: &str,
) -> Result<()> {
    let entries = listing.entries.iter().map(Deletion::of_entry);
    let shown = entries.filter(|entry| entry.held_since.is_some() && entry.repository.as_ref() == Some(key));
    let hidden = usize::try_from(held)
        .unwrap_or_default()
        .saturating_sub(shown.count());

    ensure!(
        hidden == 0,
        "cannot show {hidden} of the {held} held backups in the recycle bin of {key}: you may not list \
         DeletedSnapshots in namespace {operator_namespace}. Ask a user who may list them to approve"
    );
    Ok(())
}

/// Checks RBAC verbs on the repository first, so that the error can name the missing permission.
pub async fn require(connection: &Connection, key: &RepositoryKey, verbs: &[&str]) -> Result<()> {
    let plural = RequestInfo::get_repository(key).plural;
    let binding = match key.namespace() {
        Some(namespace) => format!("kubectl -n {namespace} create rolebinding"),
        None => "kubectl create clusterrolebinding".to_owned(),
    };

    let permissions = verbs.iter().map(|verb| {
        let attributes = ResourceAttributes {
            group: Some(names::GROUP.to_owned()),
            resource: Some(plural.to_owned()),
            name: Some(key.name().to_owned()),
            namespace: key.namespace().map(str::to_owned),
            verb: Some((*verb).to_owned()),
            ..ResourceAttributes::default()
        };
        let message = format!(
            "you may not delete this data: you lack the verb {verb} on {key}. Ask a cluster administrator to do it or \
             to grant you the ClusterRole holdfast-approver:\n  {binding} backup-approvers \
             --clusterrole=holdfast-approver --user=YOU\nUndeleting a backup does not need this permission."
        );
        (attributes, message)
    });

    connection.require_permissions(permissions).await
}

/// Sets the annotation that approves the deletions up to the time `value`.
pub async fn write(connection: &Connection, key: &RepositoryKey, value: &str) -> Result<()> {
    let patch = MergePatch::annotation(Approval::MassDeletion.annotation(), value);
    let request = RequestInfo {
        verb: "patch",
        ..RequestInfo::get_repository(key)
    };

    let api = Kind::named(key.kind())?.api(connection, key.namespace());
    let result = patch.send(&api, key.name(), RequestMode::Persist).await;
    result.map(drop).map_err(|error| request.failed(error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{listing, of_pvc};

    fn key(object: &str) -> RepositoryKey {
        arguments::repository(object, "a").unwrap()
    }

    #[test]
    fn held_entries_that_cannot_be_listed_prevent_an_approval() {
        let check = |held| ensure_complete(&key("repository/main"), held, &listing(), "holdfast-system");
        check(1).unwrap();
        let error = check(3).unwrap_err().to_string();
        assert!(error.starts_with("cannot show 2 of the 3"), "{error}");
    }

    #[test]
    fn review_covers_exactly_what_the_value_approves() {
        let mut listing = listing();
        for (name, deleted) in [
            ("unmarked", "2026-01-02T03:00:00Z"),
            ("later", "2026-01-02T03:00:01Z"),
        ] {
            listing
                .snapshots
                .push(of_pvc(name, "db", Some((deleted, "False"))));
        }
        let through = "2026-01-02T03:00:00Z".parse().ok();
        let review = Review::new(&key("repository/main"), through, &listing).unwrap();
        assert_eq!(
            review
                .wave
                .iter()
                .map(|deletion| deletion.name.as_str())
                .collect::<Vec<_>>(),
            ["held", "unmarked"]
        );
        for other in ["repository/other", "clusterrepository/main"] {
            assert!(Review::new(&key(other), through, &listing).is_none(), "{other}");
        }
    }
}
