//! `kubectl holdfast purge`: deletes the data of named binned or discovered snapshots now, by setting the
//! `delete-now` annotation. Retained snapshots are discovered ones.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use holdfast_api::names;
use holdfast_core::command::Command;
use kube::ResourceExt as _;
use serde_json::json;

use crate::backups::approval;
use crate::backups::deletions::{self, Deletion, Listing, State};
use crate::backups::snapshots::view_of;
use crate::client::arguments;
use crate::client::connect::Connection;
use crate::terminal::output::{Output, note, print_stderr};
use crate::terminal::style::Style;
use crate::terminal::{prompt, review};

const HELP: &str =
    "Needs the verb acknowledge on the repository. Pinned backups are refused. The operator also refuses
backups of another cluster that is not in the repository's replaces-clusters annotation.";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// DeletedSnapshots, by their own or their former names, or discovered Snapshots.
    #[arg(value_name = "NAME", required = true)]
    object: Vec<String>,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// Nothing is requested unless every name is acceptable.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let namespace = connection.namespace.as_str();
    let listing = Listing::read(connection, Some(namespace)).await?;
    let named = args
        .object
        .iter()
        .map(|object| arguments::any_snapshot(object))
        .collect::<Result<BTreeSet<_>>>()?;
    let selected = named
        .iter()
        .map(|name| select(&listing, namespace, name))
        .collect::<Result<Vec<_>>>()?;

    let repositories: BTreeSet<_> = selected
        .iter()
        .filter_map(|deletion| deletion.repository.as_ref())
        .collect();
    for key in repositories {
        approval::require(connection, key, &["acknowledge"]).await?;
    }

    print_stderr(&review::render(
        &selected,
        &listing.snapshots,
        args.output == Output::Wide,
        Style::of(&std::io::stderr()),
    ));
    let question = format!(
        "This permanently deletes {}.",
        holdfast_core::units::count(selected.len(), "backup")
    );
    prompt::confirm(&question, args.yes)?;

    for deletion in &selected {
        deletion.annotate(connection, names::DELETE_NOW).await?;
        note!(
            "{}/{} marked for deletion",
            deletion.kind.to_lowercase(),
            deletion.name
        );
    }

    if args.output.is_structured() {
        return args.output.serialize(&json!({ "deletions": selected }));
    }
    Ok(format!(
        "The next delete Job deletes the backups. The storage shrinks only after maintenance, by default in 2 to 6 days \
         with Kopia and 1 to 2 days with Restic. To watch the Job, and to see any backup that the operator refuses:\n    \
         {}\n    \
         kubectl get events -n {namespace} --field-selector reason=PruneCancelled\n",
        Command::new("deletions").namespace(namespace)
    ))
}

/// Finds an object by its name or by the name that its Snapshot had, and checks that it may be deleted.
fn select(listing: &Listing, namespace: &str, name: &str) -> Result<Deletion> {
    let mut entry = listing.entries.iter().find(|entry| entry.name_any() == name);
    let snapshot = listing
        .snapshots
        .iter()
        .find(|snapshot| snapshot.name_any() == name);
    // An existing object takes precedence, so that a reused name never selects other data.
    if entry.is_none() && snapshot.is_none() {
        entry = deletions::by_former_name(&listing.entries, name)?;
    }

    let found = match (entry, snapshot) {
        (Some(entry), None) => Deletion::of_entry(entry),
        (None, Some(snapshot)) if view_of(snapshot)?.is_discovered() => Deletion::of_snapshot(snapshot),
        (None, Some(snapshot)) if snapshot.metadata.deletion_timestamp.is_some() => {
            bail!(
                "Snapshot {name} is being deleted: if it is held, run `{}`; otherwise purge it once it is in the recycle bin",
                Command::new("approve").namespace(namespace)
            )
        }
        (None, Some(_)) => {
            bail!(
                "Snapshot {name} belongs to a policy: delete it with kubectl, then purge it from the recycle bin"
            )
        }
        (Some(_), Some(_)) => bail!(
            "{name} is both a Snapshot and a DeletedSnapshot: annotate one of them with {}",
            names::DELETE_NOW
        ),
        (None, None) => bail!(
            "there is no DeletedSnapshot or Snapshot {name}: list them with `{}` and `{}`",
            Command::new("deletions -o wide").namespace(namespace),
            Command::new("snapshots").namespace(namespace)
        ),
    };

    ensure!(
        !found.pinned,
        "{name} is pinned: remove the pin first, after undeleting the backup if it is in the recycle bin"
    );
    ensure!(found.state != State::Undeleting, "{name} is being undeleted");
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::snapshot;
    use crate::fixtures::{entry, listing};

    #[test]
    fn only_unpinned_binned_and_discovered_snapshots_are_accepted() {
        let mut listing = listing();
        listing
            .entries
            .push(entry("pin", 5, |e| e["spec"]["snapshot"]["pinned"] = json!(true)));
        listing.snapshots.push(snapshot("found", |s| {
            s["metadata"]["labels"][names::ORIGIN_LABEL] = json!("discovered");
            s["status"]["origin"] = json!("discovered");
        }));
        assert_eq!(
            select(&listing, "a", "one-0a1b2c3d").unwrap().kind,
            "DeletedSnapshot"
        );
        assert_eq!(select(&listing, "a", "one").unwrap().name, "one-0a1b2c3d");
        assert_eq!(select(&listing, "a", "found").unwrap().kind, "Snapshot");
        for (name, expected) in [
            ("pin-0a1b2c3d", "is pinned"),
            ("live", "belongs to a policy"),
            ("typo", "there is no"),
        ] {
            let error = select(&listing, "a", name).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
