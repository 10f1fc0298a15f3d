//! `kubectl holdfast purge`: deletes the data of named binned or discovered snapshots now, by setting the
//! `delete-now` annotation. Retained snapshots are discovered ones.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use holdfast_api::shared::AdoptionMode;
use holdfast_api::{Snapshot, SnapshotPolicy, names};
use holdfast_cache::retention;
use holdfast_core::command::Command;
use holdfast_core::retention::retain;
use kube::ResourceExt as _;
use serde_json::json;

use crate::backups::approval;
use crate::backups::choice::owner;
use crate::backups::deletions::{self, Deletion, Listing, State};
use crate::backups::former::{self, CurrentPolicies, FormerBackup};
use crate::backups::snapshots::{self, view_of};
use crate::client::connect::Connection;
use crate::client::{arguments, clock};
use crate::terminal::output::{Output, note, print_stderr};
use crate::terminal::style::Style;
use crate::terminal::{choose, prompt, review};

const HELP: &str =
    "Needs the verb acknowledge on the repository. Pinned backups are refused. The operator also refuses
backups of another cluster that is not in the repository's replaces-clusters annotation.";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// DeletedSnapshots, by their own or their former names, or discovered Snapshots. policy/NAME stands for the
    /// discovered Snapshots of a deleted policy.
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
    let is_policy = |text: &&String| text.contains('/') && arguments::policy(text).is_ok();
    let (policies, backups): (Vec<_>, Vec<_>) = args.object.iter().partition(is_policy);
    if !policies.is_empty() {
        choose::wait_for_scan(connection, None, None).await;
    }

    let listing = Listing::read(connection, Some(namespace)).await?;
    let mut named = BTreeSet::new();
    for backup in backups {
        named.insert(arguments::any_snapshot(backup)?);
    }
    for policy in policies {
        let current = CurrentPolicies::read(connection, Some(namespace)).await?;
        named.extend(of_policy(
            &current,
            &listing.snapshots,
            &arguments::policy(policy)?,
        )?);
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

/// The names of the discovered Snapshots of a deleted policy. Prints those that it skips.
fn of_policy(current: &CurrentPolicies, all: &[Snapshot], name: &str) -> Result<Vec<String>> {
    ensure!(
        current.policies.iter().all(|policy| policy.name_any() != name),
        "SnapshotPolicy {name} exists: delete it first, or name single backups"
    );

    let adoptable: BTreeSet<_> = current
        .policies
        .iter()
        .flat_map(|p| kept_by(current, p, all))
        .collect();
    let mut former = current.former(all);
    former.retain(|backup| backup.policy == name && snapshots::policy(&backup.snapshot).is_none());

    let mut names = Vec::new();
    for FormerBackup {
        snapshot, is_foreign, ..
    } in former
    {
        let backup = snapshots::describe(&snapshot);
        if snapshots::is_pinned(&snapshot) {
            note!("Skipping {backup}: it is pinned.");
        } else if is_foreign {
            note!("Skipping {backup}: another cluster, namespace or tool took it. To purge it, name it.");
        } else if snapshot.uid().is_some_and(|uid| adoptable.contains(&uid)) {
            note!("Skipping {backup}: another policy is about to adopt it.");
        } else {
            names.push(snapshot.name_any());
        }
    }

    ensure!(
        !names.is_empty(),
        "policy {name} has no discovered backup that can be purged"
    );
    Ok(names)
}

/// The UIDs of the Snapshots that the policy's retention keeps once it has adopted the backups of its identity.
fn kept_by(current: &CurrentPolicies, policy: &SnapshotPolicy, all: &[Snapshot]) -> Vec<String> {
    // A requested identity counts before its approval.
    let requested = policy
        .spec
        .identity
        .as_ref()
        .and_then(|identity| identity.username.as_deref());
    let adopts = policy.spec.adoption != Some(AdoptionMode::Ignore);
    let counted = all.iter().filter(|backup| match snapshots::policy(backup) {
        Some(name) => name == policy.name_any(),
        // The policy may never adopt such a backup, which then displaces no other.
        None if current.is_foreign(backup) => false,
        None => adopts && (former::writes(policy, backup) || requested == Some(owner(backup).username)),
    });

    let restorable = counted.flat_map(view_of).filter(|view| view.is_restore_point());
    let completed = restorable.filter_map(|mut view| {
        // A discovered Snapshot has no end time.
        let timing = view.status.as_mut()?.timing.as_mut()?;
        timing.end_time = timing.end_time.or(timing.start_time);
        retention::completed(&view, clock::now())
    });
    let completed: Vec<_> = completed.collect();
    let pruned = retain(
        &completed,
        policy.spec.retention.as_ref().map(retention::keep).as_ref(),
    )
    .prune;

    let uids = completed.into_iter().map(|backup| backup.uid);
    uids.filter(|uid| !pruned.contains(uid)).collect()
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
