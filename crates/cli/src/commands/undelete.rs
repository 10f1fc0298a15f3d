//! `kubectl holdfast undelete`: returns held or binned snapshots to their policy, by setting the `undelete`
//! annotation and waiting for the operator to create the Snapshots.
//!
//! The command is idempotent. It continues after a failed patch and lists the failures at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::bin::Cause;
use holdfast_api::shared::RepositoryRef;
use holdfast_api::{Snapshot, names};
use holdfast_core::command::Command;
use holdfast_core::deletion::RepositoryKey;
use jiff::SignedDuration;
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt as _;
use serde::Serialize;
use tokio::time::Instant;

use crate::backups::deletions::{Deletion, Listing, State};
use crate::backups::quota::Limit;
use crate::backups::selected_policy::{BackupFilter, SelectedPolicy};
use crate::backups::{catalog, quota, snapshots};
use crate::client::connect::{Connection, scoped};
use crate::client::failure::{Code, failure, is_forbidden};
use crate::client::operator::{DEPLOYMENT, enforces_quota};
use crate::client::text::printable;
use crate::client::wait::Wait;
use crate::client::{arguments, objects};
use crate::terminal::output::{Output, note, print};
use crate::terminal::spinner;
use crate::terminal::{prompt, submit, transcript};

/// Maximum number of snapshots that table output names for each result.
const MAX_SHOWN: usize = 20;
/// Maximum time to wait for the operator to schedule a scan.
const MAX_SCAN_REQUEST_WAIT: Duration = Duration::from_mins(2);

const EXAMPLES: &str =
    "To undelete a backup that aged out, name that backup. A repository stands for its policies that have held deletions.
A backup that retention would prune again comes back pinned.

Examples:
  kubectl holdfast undelete wiki-x7k2p  # one backup
  kubectl holdfast undelete policy/wiki
  kubectl holdfast undelete repository/backups
  kubectl holdfast undelete --all";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Deleted Snapshots, or the policies, PVCs, workloads or repositories that they belong to.
    #[arg(
        value_name = "NAME|KIND/NAME",
        required_unless_present = "all",
        conflicts_with = "all"
    )]
    object: Vec<String>,
    /// Undelete everything in the namespace.
    #[arg(long)]
    all: bool,
    /// Include all namespaces.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Do not ask if the backups can exceed the namespace's quota.
    #[arg(short, long)]
    yes: bool,
    /// How long to wait for the backups. A timeout does not cancel the request.
    #[arg(long, default_value = "5m", value_name = "DURATION")]
    timeout: SignedDuration,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// How the connection's namespace was chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NamespaceChoice {
    /// The user named the namespace, so a ClusterRepository selects only the backups in that namespace.
    Explicit,
    /// The namespace is the default of the kubeconfig context.
    Default,
}

/// The result of `undelete`.
#[derive(Debug, Default, Serialize)]
struct Report {
    undeleted: Vec<Undeleted>,
    failed: Vec<Failed>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Undeleted {
    namespace: String,
    name: String,
    /// `None` if the policy is gone, so that the Snapshot is a discovered one.
    policy: Option<String>,
    /// The operator pinned the Snapshot, because retention would prune it again.
    newly_pinned: bool,
    #[serde(skip)]
    repository: Option<RepositoryRef>,
}

#[derive(Debug, Serialize)]
struct Failed {
    namespace: String,
    name: String,
    error: String,
}

/// The listed objects, and the namespace that was read (`None` for all).
struct ScopedListing<'a> {
    namespace: Option<&'a str>,
    listing: Listing,
}

/// Asks before the backups can exceed a limit, which stops new backups. The quota never prevents an undeletion, so
/// limits that the user cannot read are skipped.
async fn confirm_quota(
    connection: &Connection,
    scoped_listing: &ScopedListing<'_>,
    selected: &[&Deletion],
    args: &Args,
) -> Result<()> {
    let mut limits = quota::limits(connection, scoped_listing.namespace)
        .await
        .unwrap_or_default();
    for limit in &mut limits {
        update_count(limit, &scoped_listing.listing);
    }
    let warnings = quota_warnings(&limits, selected);
    if warnings.is_empty() {
        return Ok(());
    }

    let operator = scoped::<Deployment>(connection, Some(names::OPERATOR_NAMESPACE));
    if operator
        .get(DEPLOYMENT)
        .await
        .is_ok_and(|found| !enforces_quota(&found))
    {
        return Ok(());
    }

    for warning in warnings {
        transcript::warn(&warning);
    }
    prompt::confirm("Undeleting can stop new backups.", args.yes)
}

/// Brings a count up to date. The operator publishes it some seconds after a backup or a deletion.
fn update_count(limit: &mut Limit, listing: &Listing) {
    if limit.resource != names::QUOTA_COUNT {
        return;
    }

    let live = listing.snapshots.iter().filter(|snapshot| {
        snapshot.metadata.namespace.as_ref() == Some(&limit.namespace) && snapshots::is_available(snapshot)
    });
    let binned = listing.entries.iter().filter(|entry| {
        entry.spec.snapshot.namespace == limit.namespace && entry.spec.cause != Cause::Routine
    });

    let live_count = i64::try_from(live.count()).unwrap_or(0);
    let binned_count = i64::try_from(binned.count()).unwrap_or(0);
    limit.binned = limit.binned.max(binned_count);
    limit.used = limit.used.max(Some(live_count + limit.binned));
}

/// One warning for each limit that the backups can exceed once they have left the recycle bin.
fn quota_warnings(limits: &[Limit], selected: &[&Deletion]) -> Vec<String> {
    let mut warnings = Vec::new();
    for limit in limits {
        let binned = selected.iter().filter(|deletion| {
            deletion.expires_at.is_some()
                && deletion.state != State::Undeleting
                && deletion.snapshot_namespace == limit.namespace
        });
        let sizes: Vec<_> = binned.map(|deletion| deletion.size_bytes).collect();

        if limit.is_exceeded_by_undeleting(&sizes) {
            warnings.push(format!(
                "these backups can take namespace {} over its limit of {} for {}. Undeleting pins the backups that \
                 retention would prune, so new backups then wait until you unpin or delete some, or the limit is \
                 raised. A backup can also be restored without undeleting it, as deletedsnapshot/NAME",
                limit.namespace,
                limit.show(limit.hard),
                limit.resource
            ));
        }
    }
    warnings
}

/// Requests the undeletion of the selected snapshots, and waits until each has a Snapshot again.
///
/// # Errors
/// Requests nothing if a name is unknown or ambiguous, or the user declines to exceed the quota.
/// Fails with [`Code::Partial`] if a snapshot did not come back.
pub async fn run(connection: &Connection, args: &Args, namespace_choice: NamespaceChoice) -> Result<String> {
    let listed = read(connection, args, namespace_choice).await?;
    let all = listed.listing.deletions();
    let selected = select_by_arguments(connection, args, &all, &listed.listing).await?;

    let waiting = all
        .iter()
        .filter(|deletion| !matches!(deletion.state, State::Deleting | State::Undeleting));
    let unselected = waiting
        .filter(|deletion| !selected.contains_key(&deletion.uid))
        .count();

    // Newest first, and one at a time, so that no undeleted Snapshot displaces one that came back before it.
    let mut selected: Vec<&Deletion> = selected.into_values().collect();
    selected.sort_by_key(|deletion| std::cmp::Reverse(deletion.started_at));
    confirm_quota(connection, &listed, &selected, args).await?;

    let mut report = Report::default();
    let requested = request_all(connection, selected, &mut report).await;

    // An entry in the operator's namespace comes back in another one.
    let namespace = listed.namespace.filter(|here| {
        requested
            .iter()
            .all(|deletion| deletion.snapshot_namespace == *here)
    });
    let deadline = submit::deadline(args.timeout);
    wait(connection, namespace, requested, deadline, &mut report).await?;
    wait_for_scan_requests(connection, &report.undeleted, deadline).await;

    let text = if args.output.is_structured() {
        args.output.serialize(&report)?
    } else if unselected == 0 {
        report.render()
    } else {
        format!(
            "{}Other backups that stay deleted: {unselected}. List them with `{}`, and \
             undelete them by policy or, for routine prunes, by name.\n",
            report.render(),
            Command::new("deletions").scope(namespace)
        )
    };

    if report.failed.is_empty() {
        return Ok(text);
    }
    print(&text)?;
    transcript::update(|transcript| transcript.has_result = !report.undeleted.is_empty());
    let message = format!(
        "{} did not come back; see `{}`",
        holdfast_core::units::count(report.failed.len(), "backup"),
        Command::new("deletions").scope(namespace)
    );
    Err(failure(Code::Partial, message))
}

/// Requests each undeletion in order, and returns those that are in force. Adds the others to the `report`.
async fn request_all<'a>(
    connection: &Connection,
    selected: Vec<&'a Deletion>,
    report: &mut Report,
) -> Vec<&'a Deletion> {
    let mut requested = Vec::new();
    for deletion in selected {
        if deletion.state != State::Undeleting
            && let Err(error) = request(connection, deletion).await
        {
            report.fail(deletion, &error.to_string());
        } else {
            requested.push(deletion);
        }
    }

    requested
}

/// The deletions that the arguments select, by UID.
async fn select_by_arguments<'a>(
    connection: &Connection,
    args: &Args,
    all: &'a [Deletion],
    listing: &Listing,
) -> Result<BTreeMap<&'a String, &'a Deletion>> {
    let is_live = |name: String| {
        listing.snapshots.iter().any(|snapshot| {
            snapshot.name_any() == name
                && snapshot.metadata.namespace.as_ref() == Some(&connection.namespace)
                && snapshots::is_available(snapshot)
                && all.iter().all(|deletion| deletion.snapshot != name)
        })
    };

    let mut selected = Vec::new();
    for object in &args.object {
        let found = match select(all, object, &connection.namespace) {
            Ok(found) => found,
            // So that an interrupted command can be repeated.
            Err(_) if arguments::any_snapshot(object).is_ok_and(is_live) => {
                note!("note: {object} is not deleted");
                continue;
            }
            Err(error) => select_by_pvcs(connection, all, object).await?.ok_or(error)?,
        };
        selected.extend(found);
    }
    if args.all {
        selected.extend(all.iter().filter(|deletion| deletion.is_unusual()));
    }

    Ok(selected
        .into_iter()
        .map(|deletion| (&deletion.uid, deletion))
        .collect())
}

/// Waits until each request has a result in the `report`. At the deadline, the remaining ones count as failed.
async fn wait(
    connection: &Connection,
    namespace: Option<&str>,
    mut requested: Vec<&Deletion>,
    deadline: Option<Instant>,
    report: &mut Report,
) -> Result<()> {
    let mut missing = BTreeSet::new();
    let wait = Wait::until(deadline);
    while !requested.is_empty() && !wait.is_over() {
        let remaining = holdfast_core::units::count(requested.len(), "backup");
        spinner::describe(format!("Waiting for the operator to undelete {remaining}."));
        let listing = wait
            .next(async || Listing::read(connection, namespace).await)
            .await;
        let listing = listing.with_context(|| submit::OutOfSight("the undeletion".to_owned()))?;
        report.collect(&mut requested, &mut missing, &listing);
    }

    for deletion in requested {
        report.fail(
            deletion,
            "timed out; the request stays in force and the data is kept",
        );
    }
    Ok(())
}

/// Waits until the status shows the scans that read the settings of deleted policies. Before that, `protect` would use
/// default settings. A timeout is only a warning, because the backups have been undeleted.
async fn wait_for_scan_requests(connection: &Connection, undeleted: &[Undeleted], deadline: Option<Instant>) {
    let wait = Wait::at_most(MAX_SCAN_REQUEST_WAIT, deadline);

    // One scan covers all backups that a namespace has in a repository.
    let mut last_backups = BTreeMap::new();
    for backup in undeleted.iter().filter(|backup| backup.policy.is_none()) {
        if let Some(repository) = &backup.repository {
            last_backups.insert((backup.namespace.as_str(), repository), backup.name.as_str());
        }
    }

    for ((namespace, repository), name) in last_backups {
        let connection = connection.in_namespace(namespace);
        let read = async || needs_scan_request(&connection, repository, name).await;
        let mut is_needed = wait.read(&read).await;
        while !matches!(is_needed, Ok(false)) {
            if is_needed.is_err() || wait.is_over() {
                transcript::warn(&format!(
                    "the operator has not read the settings of the deleted policy in namespace {namespace} from \
                     repository {} yet. Until it has, `protect` uses default settings, which can prune these backups.",
                    printable(&repository.name)
                ));
                break;
            }

            spinner::describe("Waiting for the operator to schedule a repository scan.");
            is_needed = wait.next(&read).await;
        }
    }
}

/// Whether Snapshot `name` lacks its recorded settings, and a scan of its `repository` is possible but not yet pending.
async fn needs_scan_request(connection: &Connection, repository: &RepositoryRef, name: &str) -> Result<bool> {
    let all = catalog::listings(connection).await?;
    let own = all
        .iter()
        .find(|list| list.kind == repository.kind && list.name == repository.name);
    if own.is_none_or(|list| !list.listing.is_complete()) {
        return Ok(false);
    }

    // A scan may have ended since the last poll. If it adopted the backup, the Snapshot is gone.
    let snapshot = objects::find::<Snapshot>(connection, name).await?;
    Ok(snapshot.is_some_and(|snapshot| snapshots::discovered(&snapshot).is_none()))
}

/// Annotates the object. A terminating Snapshot may have moved to the bin since it was listed.
async fn request(connection: &Connection, deletion: &Deletion) -> Result<()> {
    let result = deletion.annotate(connection, names::UNDELETE).await;
    if deletion.state != State::Pending || result.as_ref().err().is_none_or(is_forbidden) {
        return result;
    }

    let current = Listing::read(connection, Some(&deletion.namespace))
        .await?
        .deletions();
    match current.iter().find(|other| other.uid == deletion.uid) {
        Some(entry) => entry.annotate(connection, names::UNDELETE).await,
        None => result,
    }
}

/// Lists the objects. Without `-n`, a ClusterRepository spans all namespaces that the user may read.
async fn read<'a>(
    connection: &'a Connection,
    args: &Args,
    namespace_choice: NamespaceChoice,
) -> Result<ScopedListing<'a>> {
    let here = connection.namespace.as_str();
    let names_shared = args
        .object
        .iter()
        .any(|object| arguments::repository(object, here).is_ok_and(|key| key.namespace().is_none()));

    if names_shared && namespace_choice == NamespaceChoice::Explicit && !args.all_namespaces {
        note!("note: only namespace {here} is included; add -A for all namespaces");
    } else if args.all_namespaces || names_shared {
        match Listing::read(connection, None).await {
            Err(error) if is_forbidden(&error) && !args.all_namespaces => {
                note!("note: only namespace {here} is included: {error}");
            }
            result => {
                return Ok(ScopedListing {
                    namespace: None,
                    listing: result?,
                });
            }
        }
    }

    Ok(ScopedListing {
        namespace: Some(here),
        listing: Listing::read(connection, Some(here)).await?,
    })
}

/// The deletions in a repository of each policy that has a held one. A hold can cover only a part of an accident, such
/// as the last backup of a PVC.
fn select_held_policies<'a>(all: &'a [Deletion], repository: &RepositoryKey) -> Vec<&'a Deletion> {
    let in_repository = all
        .iter()
        .filter(|deletion| deletion.repository.as_ref() == Some(repository));

    // A request ends the hold, and a repeated command must still find the policy.
    let affected: BTreeSet<_> = in_repository
        .clone()
        .filter(|deletion| deletion.state.is_held() || deletion.state == State::Undeleting)
        .map(|deletion| (&deletion.snapshot_namespace, &deletion.policy))
        .collect();

    in_repository
        .filter(|deletion| affected.contains(&(&deletion.snapshot_namespace, &deletion.policy)))
        .filter(|deletion| deletion.is_unusual())
        .collect()
}

/// The deletions of a PVC or workload, as [`select`] returns those of a policy. `None` if the argument names neither.
async fn select_by_pvcs<'a>(
    connection: &Connection,
    all: &'a [Deletion],
    object: &str,
) -> Result<Option<Vec<&'a Deletion>>> {
    let Some(target) = SelectedPolicy::through_pvcs(connection, object).await? else {
        return Ok(None);
    };

    let wanted = BackupFilter::from(target);
    let matching = all.iter().filter(|deletion| {
        deletion.snapshot_namespace == connection.namespace
            && wanted.matches(deletion.policy.as_deref(), deletion.pvc.as_deref())
    });
    Ok(Some(matching.filter(|deletion| deletion.is_unusual()).collect()))
}

/// The deletions that one argument names. A name alone means a policy if one has deletions, and else a snapshot.
fn select<'a>(all: &'a [Deletion], object: &str, namespace: &str) -> Result<Vec<&'a Deletion>> {
    if let Ok(key) = arguments::repository(object, namespace) {
        return Ok(select_held_policies(all, &key));
    }

    // The PVC and its policy may be gone.
    if let Some((_, pvc)) = object.split_once('/').filter(|(kind, _)| arguments::is_pvc(kind)) {
        let is_of_pvc = |it: &&Deletion| it.namespace == namespace && it.pvc.as_deref() == Some(pvc);
        let of_pvc = all.iter().filter(is_of_pvc);
        if of_pvc.clone().next().is_some() {
            return Ok(of_pvc.filter(|deletion| deletion.is_unusual()).collect());
        }
    }

    if let Ok(policy) = arguments::policy(object) {
        let of_policy: Vec<_> = all
            .iter()
            .filter(|deletion| deletion.policy.as_ref() == Some(&policy))
            .collect();
        if !of_policy.is_empty() || object.contains('/') {
            return Ok(of_policy
                .into_iter()
                .filter(|deletion| deletion.is_unusual())
                .collect());
        }
    }

    let name = arguments::any_snapshot(object)?;
    let mut found: Vec<_> = all.iter().filter(|deletion| deletion.name == name).collect();
    if found.is_empty() {
        found.extend(all.iter().filter(|deletion| deletion.snapshot == name));
    }

    ensure!(
        !found.is_empty(),
        "{name} has no held or recoverable deletion in namespace {namespace}: list them with `{}`",
        Command::new("deletions -o wide").namespace(namespace)
    );
    if found.len() > 1 {
        let names: Vec<_> = found
            .iter()
            .map(|deletion| format!("{} -n {}", deletion.name, deletion.namespace))
            .collect();
        bail!(
            "several deleted Snapshots were named {name}: choose one of {}",
            names.join(", ")
        );
    }
    Ok(found)
}

/// Whether the operator has written the status of a Snapshot that came back.
fn has_phase(snapshot: &Snapshot) -> bool {
    snapshot
        .status
        .as_ref()
        .is_some_and(|status| status.phase.is_some())
}

impl Report {
    fn fail(&mut self, deletion: &Deletion, error: &str) {
        self.failed.push(Failed {
            namespace: deletion.namespace.clone(),
            name: deletion.name.clone(),
            error: error.to_owned(),
        });
    }

    /// Moves the finished requests to the report. `missing` has the UIDs that the previous listing did not show: a
    /// snapshot can move between the two kinds while they are listed, but not during two listings.
    fn collect(&mut self, requested: &mut Vec<&Deletion>, missing: &mut BTreeSet<String>, listing: &Listing) {
        let returned: BTreeMap<&String, &Snapshot> = listing
            .snapshots
            .iter()
            .filter_map(|snapshot| Some((snapshot.annotations().get(names::UNDELETED_FROM)?, snapshot)))
            .collect();
        let waiting: BTreeSet<String> = listing
            .deletions()
            .into_iter()
            .map(|deletion| deletion.uid)
            .collect();

        for deletion in std::mem::take(requested) {
            match returned.get(&deletion.uid) {
                Some(snapshot) if has_phase(snapshot) => self.undeleted.push(Undeleted {
                    namespace: snapshot.namespace().unwrap_or_default(),
                    name: snapshot.name_any(),
                    policy: snapshots::policy(snapshot).map(str::to_owned),
                    newly_pinned: snapshot.spec.pin && !deletion.pinned,
                    repository: snapshots::repository_ref(snapshot).cloned(),
                }),
                None if !waiting.contains(&deletion.uid) => {
                    let is_first_absence = missing.insert(deletion.uid.clone());
                    if is_first_absence {
                        requested.push(deletion);
                    } else {
                        self.fail(
                            deletion,
                            "a delete Job had already started, or the namespace is being deleted",
                        );
                    }
                }
                Some(_) | None => requested.push(deletion),
            }
        }
    }

    fn render(&self) -> String {
        if self.undeleted.is_empty() && self.failed.is_empty() {
            return "Nothing to undelete.\n".to_owned();
        }

        let mut lines = Vec::new();
        // The first names of a long list say less than the count below.
        let named = if self.undeleted.len() > MAX_SHOWN {
            &[][..]
        } else {
            &self.undeleted
        };
        for backup in named {
            let owner = backup.policy.as_ref().map_or_else(
                || "as a discovered backup".to_owned(),
                |name| format!("to policy {name}"),
            );
            let pin = if backup.newly_pinned { ", pinned" } else { "" };
            lines.push(format!("snapshot/{} returned {owner}{pin}", backup.name));
        }

        for failure in self.failed.iter().take(MAX_SHOWN) {
            lines.push(format!(
                "{}/{} failed: {}",
                failure.namespace,
                failure.name,
                printable(&failure.error)
            ));
        }

        lines.push(format!(
            "Undeleted {} of {} backups.",
            self.undeleted.len(),
            self.undeleted.len() + self.failed.len()
        ));

        let pinned: Vec<_> = self
            .undeleted
            .iter()
            .filter(|backup| backup.newly_pinned)
            .collect();
        if let Some(first) = pinned.first() {
            let local = pinned.iter().filter(|backup| backup.namespace == first.namespace);
            let names: Vec<_> = local.map(|backup| backup.name.as_str()).collect();
            lines.push(format!(
                "{} came back pinned, because retention would prune them again. If the policy's retention is \
                 wrong, correct it and then unpin them: kubectl patch kopiasnap {} --type=merge -p \
                 '{{\"spec\":{{\"pin\":false}}}}' -n {}",
                pinned.len(),
                names.join(" "),
                first.namespace
            ));
        }

        lines.join("\n") + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{listing, of_pvc};

    #[test]
    fn selection_leaves_out_routine_prunes_and_unaffected_policies() {
        let mut listing = listing();
        listing
            .entries
            .push(crate::fixtures::entry("unrelated", 5, |entry| {
                entry["spec"]["snapshot"]["policy"] = "unaffected".into();
            }));
        let all = listing.deletions();

        let selected = |object| {
            let found = select(&all, object, "a").map_err(|error| error.to_string())?;
            Ok::<_, String>(
                found
                    .iter()
                    .map(|deletion| deletion.snapshot.as_str())
                    .collect::<Vec<_>>()
                    .join(" "),
            )
        };
        for (object, expected) in [
            ("p", "one two last held"),
            ("policy/other", ""),
            ("repository/main", "one two last held"),
            ("clusterrepository/main", ""),
            ("routine", "routine"),
            ("snapshot/held", "held"),
            ("delsnap/two-0a1b2c3d", "two"),
        ] {
            assert_eq!(selected(object).as_deref(), Ok(expected), "{object}");
        }
        assert!(
            selected("live")
                .unwrap_err()
                .contains("no held or recoverable deletion")
        );
    }

    #[test]
    fn undeleting_asks_only_if_it_exceeds_the_limit_even_before_the_usage_is_published() {
        for (live, (used, binned), asks) in [
            (3, (4, 1), true),
            (3, (3, 1), true),
            (2, (3, 1), false),
            (2, (3, 0), false),
        ] {
            let listing = Listing {
                snapshots: (0..live)
                    .map(|n| of_pvc(&format!("live-{n}"), "data", None))
                    .collect(),
                entries: vec![crate::fixtures::entry("one", 1, |_| {})],
            };
            let mut limit = Limit {
                namespace: "a".to_owned(),
                name: "cap".to_owned(),
                resource: names::QUOTA_COUNT,
                used: Some(used),
                binned,
                safety: 0,
                hard: 3,
            };
            update_count(&mut limit, &listing);
            let warnings = quota_warnings(&[limit], &[&listing.deletions()[0]]);
            assert_eq!(warnings.concat().contains("pins"), asks, "{live} {used} {binned}");
        }
    }

    #[test]
    fn report_names_new_pins_and_snapshots_that_did_not_come_back() {
        let all = listing().deletions();
        let mut back = of_pvc("one", "data", None);
        back.annotations_mut()
            .insert(names::UNDELETED_FROM.to_owned(), "uid-one".to_owned());
        back.spec.pin = true;
        let mut after = listing();
        after.snapshots.push(back);
        after.entries.drain(..2);
        let mut report = Report::default();
        let mut missing = BTreeSet::new();
        let mut requested: Vec<_> = all[..3].iter().collect();
        report.collect(&mut requested, &mut missing, &after);
        assert_eq!(
            (requested.len(), report.failed.len()),
            (2, 0),
            "one listing proves no loss"
        );
        report.collect(&mut requested, &mut missing, &after);
        assert_eq!(requested.len(), 1);
        let text = report.render();
        for part in [
            "snapshot/one returned to policy p, pinned\n",
            "a/two-0a1b2c3d failed",
            "1 came back pinned",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }
}
