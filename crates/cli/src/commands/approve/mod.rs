//! `kubectl holdfast approve`: shows a repository's held deletions with what remains of each PVC, and approves them.
//! [`pending`] grants the other approvals.

mod pending;

use anyhow::{Result, bail};
use holdfast_api::{ClusterRepository, Repository, conditions, names};
use holdfast_cache::views::RepositoryView;
use holdfast_core::command::{Command, Operand as _};
use holdfast_core::deletion::RepositoryKey;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use crate::backups::approval::{self, Review};
use crate::backups::deletions::{Listing, who_deleted};
use crate::backups::selected_policy::SelectedPolicy;
use crate::client::connect::{Connection, RequestInfo, list};
use crate::client::kinds::Kind;
use crate::client::objects;
use crate::terminal::output::{Output, note, print_stderr};
use crate::terminal::style::Style;
use crate::terminal::{prompt, review};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The repository, policy, restore or replication. Optional if only one repository has held deletions.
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

/// Shows what the object waits for, asks for confirmation, and approves only what was shown.
///
/// # Errors
/// Fails without approving if the user declines, may not approve, or may not list all affected snapshots.
pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    if let Some(object) = &args.object
        && let Some((kind, name)) = object.split_once('/')
    {
        let approved = match SelectedPolicy::through_pvcs(connection, object).await? {
            Some(target) => {
                pending::run(
                    connection,
                    Kind::named(names::POLICY_KIND)?,
                    &target.whole()?.name_any(),
                    args,
                )
                .await?
            }
            None => pending::run(connection, Kind::named(kind)?, name, args).await?,
        };
        if let Some(text) = approved {
            return Ok(text);
        }
    }

    approve_deletions(connection, args, style).await
}

fn nothing_to_approve(output: Output, text: String) -> Result<String> {
    if output.is_structured() {
        return output.serialize(&json!({ "approved": false }));
    }
    Ok(text)
}

async fn approve_deletions(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    let Some(view) = find(connection, args.object.as_deref()).await? else {
        return nothing_to_approve(
            args.output,
            format!("No deletion is held in namespace {}.\n", connection.namespace),
        );
    };

    let key = &view.key;
    approval::require(connection, key, &["acknowledge", "patch"]).await?;
    let listing = approval::read_affected(connection, &view, &args.operator_namespace).await?;
    let Some(review) = Review::new(key, view.protection().latest_held_deletion_at, &listing) else {
        return nothing_to_approve(args.output, format!("{key} has no held deletions.\n"));
    };

    if let Some(explanation) = listing.explain_holds(connection, key.namespace()).await.get(key) {
        note!("{explanation}");
    }
    if let Some(who) = who_deleted(&review.binned, key.namespace()) {
        note!("In the recycle bin: {who}");
    }
    print_stderr(&render(
        &review,
        key,
        &listing,
        args.output,
        Style::of(&std::io::stderr()),
    ));
    let count = review.wave.len() + review.binned.len();
    if key.namespace().is_none() {
        prompt::warn_of_shared_change(key.name());
    }
    prompt::confirm(
        &format!(
            "This permanently deletes {}.",
            holdfast_core::units::count(count, "backup")
        ),
        args.yes,
    )?;

    approval::write(connection, key, &review.value).await?;
    if args.output.is_structured() {
        let deletions: Vec<_> = review.all().collect();
        return args.output.serialize(&json!({
            "approved": true, "repository": key.to_string(), "value": review.value, "deletions": deletions,
        }));
    }

    Ok(format!(
        "{} the deletions held on {key} up to {}.\nTo watch progress:\n    {}\n",
        style.good("Approved"),
        review.value,
        style.strong(&Command::new("deletions").scope(key.namespace()).to_string()),
    ))
}

/// Gets the named repository, or else the only visible one with held deletions. Fails if there are several.
async fn find(connection: &Connection, object: Option<&str>) -> Result<Option<RepositoryView>> {
    if let Some(object) = object {
        return approval::find_repository(connection, object).await;
    }

    let namespaced: Vec<Repository> = objects::list(connection, Some(&connection.namespace), None).await?;
    let mut all: Vec<_> = namespaced.into_iter().map(RepositoryView::namespaced).collect();
    match list(&Api::<ClusterRepository>::all(connection.client.clone())).await {
        Ok(shared) => all.extend(shared.into_iter().map(RepositoryView::cluster)),
        Err(error) if RequestInfo::forbidden(&error) => {
            note!("note: ClusterRepositories are left out, because you may not list them");
        }
        Err(error) => return Err(objects::failed("list", "clusterrepositories", None, error)),
    }

    all.retain(|view| has_held_deletions(&view.status.conditions));

    if all.len() > 1 {
        let names: Vec<_> = all.iter().map(|view| view.key.arguments()).collect();
        bail!(
            "several repositories have held deletions; specify one of: {}",
            names.join(", ")
        );
    }
    Ok(all.pop())
}

fn has_held_deletions(all: &[Condition]) -> bool {
    conditions::is_true(all, conditions::MASS_DELETION_HELD)
        || conditions::is_true(all, conditions::EXPIRY_HELD)
}

fn render(held: &Review, key: &RepositoryKey, listing: &Listing, output: Output, style: Style) -> String {
    let wide = output == Output::Wide;
    let mut text = format!(
        "{}\n",
        style.strong(&format!("Deletions held on {key} up to {}", held.value))
    );

    for (group, effect) in [
        (
            &held.wave,
            "will be deleted at once, without passing through the recycle bin",
        ),
        (
            &held.binned,
            "in the recycle bin will be deleted on expiry, or now if that has passed",
        ),
    ] {
        if !group.is_empty() {
            let table = review::render(group, &listing.snapshots, wide, style);
            text.push_str(&format!(
                "\n{} {effect}:\n{table}",
                holdfast_core::units::count(group.len(), "backup")
            ));
        }
    }

    text + &format!(
        "\nTo keep them instead: {}\n",
        Command::new("undelete").object(key)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{lines, listing};

    #[test]
    fn review_shows_what_is_deleted_and_what_remains_of_each_pvc() {
        let key = crate::client::arguments::repository("repository/main", "a").unwrap();
        let listing = listing();
        let review = Review::new(&key, None, &listing).unwrap();
        assert_eq!(
            review.value, "2026-01-02T02:00:00Z",
            "the newest hold, in whole seconds"
        );
        let shown = lines(&render(&review, &key, &listing, Output::Table, Style::PLAIN));
        for line in [
            "a db 1 2026-01-01T00:00:00Z 1.0 KiB 0 -",
            "a data 1 2025-12-04T02:00:00Z 1.0 KiB 1 2026-01-01T00:00:00Z",
        ] {
            assert!(shown.iter().any(|printed| printed == line), "{line}: {shown:#?}");
        }
        for part in [
            "No good backup remains for 1 of 1 PVCs.",
            "will discover",
            "frees less than their size",
        ] {
            assert!(shown.join(" ").contains(part), "{part}: {shown:#?}");
        }
    }
}
