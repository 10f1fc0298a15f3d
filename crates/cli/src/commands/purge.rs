//! `kubectl holdfast purge`: deletes the data of binned or unmanaged backups now, by setting the `delete-now` annotation
//! (`docs/design/retention.md#purging`).

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use holdfast_api::repository::Mode;
use holdfast_api::{Snapshot, names};
use holdfast_cache::unmanaged::{Group, Selector};
use holdfast_core::command::Command;
use kube::ResourceExt as _;
use serde_json::json;

use crate::backups::deletions::{self, Deletion, Listing, State};
use crate::backups::{approval, catalog, snapshots, unmanaged};
use crate::client::arguments;
use crate::client::connect::Connection;
use crate::terminal::output::{Output, note, print_stderr};
use crate::terminal::style::Style;
use crate::terminal::{choose, prompt, review};

const HELP: &str = "Needs the role holdfast-approver, and cannot be undone. Never deletes a backup that a policy manages, that is pinned, \
or that another cluster took. The command doctor lists the unmanaged backups, with the command for each group.";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// Backups in the recycle bin, by the name that their Snapshots had, or unmanaged backups. policy/NAME and
    /// pvc/NAME each stand for one group of unmanaged backups.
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
    if args.object.iter().any(|text| selector(text).is_some()) {
        choose::wait_for_scan(connection, None, None).await;
    }

    let listing = Listing::read(connection, Some(namespace)).await?;
    let visible = catalog::repositories_of(connection, Some(namespace)).await;
    let objects = visible.map(|visible| visible.repositories).unwrap_or_default();
    let groups = unmanaged::groups(&listing.snapshots, &objects);

    let mut named = BTreeSet::new();
    for text in &args.object {
        match selector(text) {
            Some(selector) => named.extend(of_one_group(&groups, &selector)?),
            None => named.extend([arguments::any_snapshot(text)?]),
        }
    }
    let selected = named
        .iter()
        .map(|name| select(&listing, namespace, name))
        .collect::<Result<Vec<_>>>()?;

    let repositories: BTreeSet<_> = selected
        .iter()
        .filter_map(|deletion| deletion.repository.as_ref())
        .collect();
    for key in repositories {
        let spec = unmanaged::find_repository(&objects, key).and_then(|object| object.repository_spec());
        ensure!(
            spec.is_none_or(|spec| spec.mode != Mode::ReadOnly),
            "cannot delete backups in {key}, because it is read-only: set its spec.mode to ReadWrite"
        );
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

/// Reads `policy/NAME` or `pvc/NAME`.
fn selector(text: &str) -> Option<Selector> {
    match text.split_once('/')? {
        (kind, name) if arguments::is_pvc(kind) => Some(Selector::Pvc(name.to_owned())),
        _ => arguments::policy(text).ok().map(Selector::Policy),
    }
}

/// The names of the Snapshots that the selector deletes, which must all be of one group. Prints those that it skips.
fn of_one_group(groups: &[Group], selector: &Selector) -> Result<Vec<String>> {
    let matching = || {
        groups
            .iter()
            .filter(|group| group.backups.iter().any(|view| selector.matches(view)))
    };
    let deleted_groups = matching().filter(|group| group.backups.iter().any(|view| selector.deletes(view)));

    let problem = match deleted_groups.count() {
        0 => format!("{selector} has no unmanaged backups that can be purged without naming them"),
        1 => {
            let backups = matching()
                .flat_map(|group| &group.backups)
                .filter(|view| selector.matches(view));
            let (deleted, skipped): (Vec<_>, Vec<_>) = backups.partition(|view| selector.deletes(view));
            for view in skipped {
                note!(
                    "Skipping snapshot/{}: it is pinned or retained, or this namespace did not take it.",
                    view.name_any()
                );
            }
            return Ok(deleted.iter().map(|view| view.name_any()).collect());
        }
        _ => format!("{selector} matches several groups of unmanaged backups: run the command of one"),
    };

    for group in matching() {
        print_stderr(&(unmanaged::describe(group, &group.advice) + "\n"));
    }
    bail!("nothing was deleted, because {problem}")
}

/// Fails unless the operator would delete the backup of this Snapshot, pins aside.
fn ensure_unmanaged(snapshot: &Snapshot, namespace: &str) -> Result<()> {
    let name = snapshot.name_any();
    match unmanaged::cause(snapshot) {
        _ if snapshot.metadata.deletion_timestamp.is_some() => bail!(
            "Snapshot {name} is being deleted: if it is held, run `{}`; otherwise purge it once it is in the recycle bin",
            Command::new("approve").namespace(namespace)
        ),
        Some(cause) if cause.allows_purge() => Ok(()),
        Some(_) => bail!(
            "cannot delete the backup of Snapshot {name}, because another cluster took it or its repository is gone: for \
             the remedy, run `{}`",
            Command::new("doctor").namespace(namespace)
        ),
        None if snapshots::policy(snapshot).is_some() => {
            bail!(
                "Snapshot {name} belongs to a policy: delete it with kubectl, then purge it from the recycle bin"
            )
        }
        None => bail!(
            "a policy manages the backup of Snapshot {name}, or has yet to adopt it: wait until it has, delete the \
             policy's Snapshot with kubectl, then purge it from the recycle bin"
        ),
    }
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
        entry = deletions::by_snapshot_name(&listing.entries, name)?;
    }

    let found = match (entry, snapshot) {
        (Some(entry), None) => Deletion::of_entry(entry),
        (None, Some(snapshot)) => {
            ensure_unmanaged(snapshot, namespace)?;
            Deletion::of_snapshot(snapshot)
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
        "{name} is pinned: first set spec.pin of its Snapshot to false, after undeleting the backup if it is in the recycle bin"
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
    fn only_unpinned_binned_and_unmanaged_snapshots_are_accepted() {
        let mut listing = listing();
        listing
            .entries
            .push(entry("pin", 5, |e| e["spec"]["snapshot"]["pinned"] = json!(true)));
        listing.snapshots.push(snapshot("found", |s| {
            s["metadata"]["labels"][names::ORIGIN_LABEL] = json!("discovered");
            s["status"]["origin"] = json!("discovered");
            s["status"]["unmanaged"] = json!("NoPolicy");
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
