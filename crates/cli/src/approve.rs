//! `kubectl holdfast approve`: shows a repository's held deletions with what remains of each PVC, and approves them
//! by setting the `allow-mass-deletion` annotation.
//!
//! The annotation's value is the time of the newest hold that was shown, so later deletions are not approved.

use anyhow::{Result, bail, ensure};
use holdfast_api::approval::{Approval, time_value};
use holdfast_api::{ClusterRepository, DeletedSnapshot, Repository, conditions, names};
use holdfast_cache::views::RepositoryView;
use holdfast_core::deletion::RepositoryKey;
use jiff::Timestamp;
use k8s_openapi::api::authorization::v1::ResourceAttributes;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::connect::{Connection, RequestInfo, list};
use crate::deletions::{Deletion, Listing, State, argument, render};
use crate::failure::is_forbidden;
use crate::kinds::Kind;
use crate::output::Output;
use crate::style::Style;
use crate::target::Target;
use crate::{MANAGER, approve_pending, objects, prompt, read};

/// Arguments of `approve`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The repository, policy, restore, replication or BackupStore. Optional if only one repository has held deletions.
    #[arg(value_name = "KIND/NAME")]
    object: Option<String>,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    /// Namespace of the operator.
    #[arg(long, value_name = "NAMESPACE", default_value = names::OPERATOR_NAMESPACE)]
    operator_namespace: String,
}

/// Everything that one value of the annotation approves.
#[derive(Debug)]
pub struct Review {
    pub value: String,
    /// Terminating Snapshots, whose data is deleted at once.
    pub wave: Vec<Deletion>,
    /// Snapshots in the bin, which still expire on their own dates.
    pub binned: Vec<Deletion>,
}

/// Runs `approve`.
pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    if let Some((kind, name)) = args.object.as_deref().and_then(|object| object.split_once('/')) {
        let kind = Kind::named(kind)?;
        if kind.name == "BackupStore" {
            return crate::quota::approve::run(connection, name, args.yes, args.output, style).await;
        }
        if let Some(text) = approve_pending::run(connection, kind, name, args.yes, args.output).await? {
            return Ok(text);
        }
    }
    let nothing = |text: String| {
        if args.output.is_structured() {
            return args.output.serialize(&json!({ "approved": false }));
        }
        Ok(text)
    };
    let Some(view) = find(connection, args.object.as_deref()).await? else {
        return nothing(format!(
            "No deletion is held in namespace {}.\n",
            connection.namespace
        ));
    };
    let key = &view.key;
    require(connection, key, &["acknowledge", "patch"]).await?;
    let listing = read_affected(connection, &view, &args.operator_namespace).await?;
    let Some(review) = Review::new(key, view.protection().latest_held_deletion_at, &listing) else {
        return nothing(format!("{key} has no held deletions.\n"));
    };
    eprint!("{}", review.render(key, &listing, Style::of(&std::io::stderr())));
    let count = review.wave.len() + review.binned.len();
    prompt::confirm(
        &format!("This permanently deletes the data of {count} snapshots."),
        args.yes,
    )?;
    write(connection, key, &review.value).await?;
    if args.output.is_structured() {
        let deletions = Vec::from_iter(review.wave.iter().chain(&review.binned));
        return args.output.serialize(&json!({
            "approved": true, "repository": key.to_string(), "value": review.value, "deletions": deletions,
        }));
    }
    let scope = key
        .namespace()
        .map_or_else(|| "-A".to_owned(), |name| format!("-n {name}"));
    Ok(format!(
        "{} the deletions held on {key} up to {}.\nTo watch progress:\n    {}\n",
        style.good("Approved"),
        review.value,
        style.strong(&format!("kubectl holdfast deletions {scope}")),
    ))
}

/// Gets the named repository, or else the only visible one with held deletions. Fails if there are several.
pub async fn find(connection: &Connection, object: Option<&str>) -> Result<Option<RepositoryView>> {
    if let Some(object) = object {
        let key = Target::repository(object, &connection.namespace)?;
        let found = read::repository(connection, &key).await;
        return found.map_err(|error| RequestInfo::get_repository(&key).failed(error));
    }
    let own: Vec<Repository> = objects::list(connection, Some(&connection.namespace), None).await?;
    let mut all = Vec::from_iter(own.into_iter().map(RepositoryView::namespaced));
    match list(&Api::<ClusterRepository>::all(connection.client.clone())).await {
        Ok(shared) => all.extend(shared.into_iter().map(RepositoryView::cluster)),
        Err(error) if RequestInfo::forbidden(&error) => {
            eprintln!("note: ClusterRepositories are left out, because you may not list them");
        }
        Err(error) => return Err(objects::failed("list", "clusterrepositories", None, error)),
    }
    let kinds = [conditions::MASS_DELETION_HELD, conditions::EXPIRY_HELD];
    all.retain(|view| {
        kinds
            .iter()
            .any(|kind| conditions::is_true(&view.status.conditions, kind))
    });
    if all.len() > 1 {
        let names = Vec::from_iter(all.iter().map(|view| argument(&view.key)));
        bail!(
            "several repositories have held deletions; specify one of: {}",
            names.join(", ")
        );
    }
    Ok(all.pop())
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
    let shown = entries.filter(|one| one.held_since.is_some() && one.repository.as_ref() == Some(key));
    let hidden = usize::try_from(held)
        .unwrap_or_default()
        .saturating_sub(shown.count());
    ensure!(
        hidden == 0,
        "cannot show {hidden} of the {held} held snapshots in the recycle bin of {key}: you may not list \
         DeletedSnapshots in namespace {operator_namespace}. Ask a user who may list them to approve"
    );
    Ok(())
}

impl Review {
    /// Returns `None` if nothing is held. `latest_held_deletion_at` covers Snapshots whose conditions are not written yet.
    pub fn new(
        key: &RepositoryKey,
        latest_held_deletion_at: Option<Timestamp>,
        listing: &Listing,
    ) -> Option<Self> {
        let mut own = listing.deletions();
        own.retain(|one| one.repository.as_ref() == Some(key));
        let held = own.iter().filter(|one| one.state.is_held());
        let newest = held
            .filter_map(|one| one.held_since.or(one.deleted_at))
            .chain(latest_held_deletion_at)
            .max()?;
        let is_external = |one: &Deletion| one.cause == holdfast_api::bin::Cause::External.as_str();
        own.retain(|one| {
            one.state.is_held()
                || (one.state == State::Pending && is_external(one) && one.deleted_at <= Some(newest))
        });
        let (binned, wave): (Vec<_>, Vec<_>) =
            own.into_iter().partition(|one| one.state == State::ExpiryHeld);
        (!wave.is_empty() || !binned.is_empty()).then(|| Self {
            value: time_value(newest),
            wave,
            binned,
        })
    }

    fn render(&self, key: &RepositoryKey, listing: &Listing, style: Style) -> String {
        let mut text = format!(
            "{}\n",
            style.strong(&format!("Deletions held on {key} up to {}", self.value))
        );
        for (group, effect) in [
            (
                &self.wave,
                "Snapshots are deleted at once, without passing through the recycle bin",
            ),
            (
                &self.binned,
                "snapshots in the recycle bin are deleted when they expire, or now if they have",
            ),
        ] {
            if !group.is_empty() {
                let table = render::review(group, &listing.snapshots, style);
                text.push_str(&format!("\n{} {effect}:\n{table}", group.len()));
            }
        }
        text + &format!(
            "\nTo keep them instead: kubectl holdfast undelete {}\n",
            argument(key)
        )
    }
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
             --clusterrole=holdfast-approver --user=YOU\n`kubectl holdfast undelete` does not need this permission."
        );
        (attributes, message)
    });
    connection.require_permissions(permissions).await
}

/// Sets the annotation that approves the deletions up to the time `value`.
pub async fn write(connection: &Connection, key: &RepositoryKey, value: &str) -> Result<()> {
    let annotation = Approval::MassDeletion.annotation();
    let patch = Patch::Merge(json!({ "metadata": { "annotations": { annotation: value } } }));
    let params = PatchParams {
        field_manager: Some(MANAGER.to_owned()),
        ..PatchParams::default()
    };
    let request = RequestInfo {
        verb: "patch",
        ..RequestInfo::get_repository(key)
    };
    let api = Kind::named(key.kind())?.api(connection, key.namespace());
    let result = api.patch(key.name(), &params, &patch).await;
    result.map(drop).map_err(|error| request.failed(error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deletions::tests::{lines, listing, of_pvc};

    fn key(object: &str) -> RepositoryKey {
        Target::repository(object, "a").unwrap()
    }

    #[test]
    fn review_shows_what_is_deleted_and_what_remains_of_each_pvc() {
        let key = key("repository/main");
        let listing = listing();
        let review = Review::new(&key, None, &listing).unwrap();
        assert_eq!(
            review.value, "2026-01-02T02:00:00Z",
            "the newest hold, in whole seconds"
        );
        let shown = lines(&review.render(&key, &listing, Style::PLAIN));
        for line in [
            "a p db 1 2026-01-01 00:00Z 1.0 KiB 0 -",
            "a p data 1 2025-12-04 02:00Z 1.0 KiB 1 2026-01-01 00:00Z",
        ] {
            assert!(shown.iter().any(|one| one == line), "{line}: {shown:#?}");
        }
        for part in [
            "No Snapshot remains for 1 of 1 PVCs.",
            "retained backups",
            "frees less than the logical size",
        ] {
            assert!(shown.join(" ").contains(part), "{part}: {shown:#?}");
        }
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
            Vec::from_iter(review.wave.iter().map(|one| one.name.as_str())),
            ["held", "unmarked"]
        );
        for other in ["repository/other", "clusterrepository/main"] {
            assert!(Review::new(&key(other), through, &listing).is_none(), "{other}");
        }
    }
}
