//! Lets the user choose between the earlier and the newer data of a PVC, and between a kept backup and a closer one that
//! was deleted (`docs/design/plugin.md#choosing-a-backup`).

use std::time::Duration;

use anyhow::Result;
use holdfast_api::listing::Listing;
use holdfast_api::restore::ResolvedRestore;
use holdfast_api::{Snapshot, SnapshotPolicy};
use holdfast_core::command::Command;
use holdfast_core::history::{BackupList, Choice};
use holdfast_core::restore::is_exact_time;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use tokio::time::{Instant, sleep};

use crate::backups::catalog::{RepositoryListing, incomplete_lists, with_central_movers};
use crate::backups::closer::{CLOSER_MATCH, CloserMatch, OLDER_BACKUP, RestorePoint};
use crate::backups::former::FormerBackup;
use crate::backups::history::{Candidate, Candidates, PvcHistory, summary};
use crate::backups::selection::{SelectedBackup, Selection};
use crate::backups::snapshots::{self, argument, describe};
use crate::client::connect::Connection;
use crate::client::failure::{Code, failure};
use crate::client::objects;
use crate::terminal::prompt;
use crate::terminal::transcript::{self, tell};

/// How long a command waits for a scan. It then offers the newest backup that is listed.
const MAX_WAIT: Duration = Duration::from_mins(5);
const SCAN_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Waits for the scans that may reveal a backup or a loss, and warns about the lists that stay incomplete. Returns whether
/// it has waited, in which case the caller selects its backups again. `repository` is the value of `--repository`.
pub async fn wait_for_scan(
    connection: &Connection,
    repository: Option<&str>,
    deadline: Option<Instant>,
) -> bool {
    let limit = Instant::now() + MAX_WAIT;
    let deadline = deadline.map_or(limit, |deadline| deadline.min(limit));
    let mut has_waited = false;

    loop {
        // An error ends only the wait, because `review` reads the lists again.
        let mut lists = incomplete_lists(connection).await.unwrap_or_default();
        lists.retain(|list| repository.is_none_or(|name| name == list.name));
        if Instant::now() >= deadline || lists.iter().all(|list| list.listing != Listing::Pending) {
            for list in lists {
                transcript::warn(&list.warning());
            }
            return has_waited;
        }

        if !has_waited {
            tell!("Waiting for the repository to list the backups. To start at once, name a Snapshot.");
            has_waited = true;
        }
        sleep(SCAN_POLL_INTERVAL).await;
    }
}

/// What a command does with its backups.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Read,
    /// Writes files, but replaces none.
    Write,
    Overwrite,
}

/// The command whose backups are reviewed.
pub struct Request<'a> {
    pub selection: &'a Selection,
    pub access: Access,
    /// The user gave `--yes`, and so wants no question.
    pub yes: bool,
    /// The same command with these backups, each as `KIND/NAME`.
    pub command: &'a dyn Fn(&[String]) -> Command,
}

/// Checks the `sources` that the user has not named against the deleted backups and the histories of their PVCs, and
/// replaces them by the user's choice.
///
/// # Errors
/// With [`Code::NotConfirmed`] and a command for each candidate, if a command that writes gets no answer.
pub async fn review(
    connection: &Connection,
    sources: &mut [SelectedBackup],
    request: Request<'_>,
) -> Result<()> {
    if let [source] = &*sources
        && request.access != Access::Read
    {
        let former = source.former_match(connection).await;
        offer_former(former.as_slice(), request.command);
    }
    if sources.iter().all(|source| source.proposed.is_none()) {
        return Ok(());
    }

    // A scan can end at any time, so its state is read before the Snapshots that it creates.
    let lists = incomplete_lists(connection).await?;
    let namespace = Some(connection.namespace.as_str());
    let all = objects::list::<Snapshot>(connection, namespace, None).await?;
    // Without these objects, the backups alone still show a loss.
    let pvcs = objects::list(connection, namespace, None)
        .await
        .unwrap_or_default();
    let policies = objects::list(connection, namespace, None)
        .await
        .unwrap_or_default();

    let objects = Listed {
        lists,
        all,
        pvcs,
        policies,
    };
    if let Some(at) = request.selection.at {
        Box::pin(review_deleted(connection, sources, &request, &objects, at)).await?;
    }
    review_histories(connection, sources, &request, &objects).await
}

/// Prints the `command` for a run that no policy manages, because a command that writes uses it only by name.
pub fn offer_former(run: &[FormerBackup], command: &dyn Fn(&[String]) -> Command) {
    if let Some(FormerBackup { snapshot, origin, .. }) = run.first()
        && snapshots::policy(snapshot).is_none()
    {
        let names: Vec<_> = run.iter().map(|backup| argument(&backup.snapshot)).collect();
        transcript::warn(&format!(
            "the best match, {}, is from {origin}. To use it, name it:\n    {}",
            describe(snapshot),
            command(&names)
        ));
    }
}

/// The objects of a namespace that a review considers.
struct Listed {
    /// The lists of backups that are incomplete.
    lists: Vec<RepositoryListing>,
    all: Vec<Snapshot>,
    pvcs: Vec<PersistentVolumeClaim>,
    policies: Vec<SnapshotPolicy>,
}

impl Listed {
    fn history<'a>(&'a self, pvc: &'a str) -> PvcHistory<'a> {
        PvcHistory::new(pvc, &self.all, &self.pvcs, &self.policies)
    }
}

/// Handles the deleted backups that match `at` more closely than the proposed ones. One answer covers all PVCs.
async fn review_deleted(
    connection: &Connection,
    sources: &mut [SelectedBackup],
    request: &Request<'_>,
    objects: &Listed,
    at: Timestamp,
) -> Result<()> {
    let deleted = request
        .selection
        .deleted_runs(connection, &objects.all, None)
        .await?;
    let proposed = sources.iter().filter_map(|source| source.proposed.as_deref());
    let (exact, closer): (Vec<_>, Vec<_>) = deleted
        .closer_than(proposed, at)
        .into_iter()
        .partition(|run| run.is_exact);
    apply_matches(connection, sources, &exact).await?;
    if closer.is_empty() {
        return Ok(());
    }

    let mut lines: Vec<_> = closer.iter().map(CloserMatch::describe).collect();
    let use_closer = (request.command)(&arguments(sources, &closer)).comment(CLOSER_MATCH);
    if request.access != Access::Overwrite {
        // The running command fills its own target, and the printed one would replace nothing there.
        let how = if request.access == Access::Write {
            ", set --to to a new PVC in this command"
        } else {
            ""
        };
        transcript::warn(&format!(
            "an older backup is used. {} To use it{how}:\n    {use_closer}",
            lines.join(" ")
        ));
        return Ok(());
    }

    // The printed commands name their backups, and so will not mention a loss.
    let kept: Vec<_> = sources
        .iter()
        .filter_map(|source| source.proposed.as_deref())
        .collect();
    lines.extend(
        kept.iter()
            .filter_map(|backup| objects.history(snapshots::pvc(backup)?).note(backup)),
    );
    let explanation = lines.join("\n");
    let older = format!("{OLDER_BACKUP}, {}", summary(&kept));

    if !request.yes && prompt::is_possible() {
        tell!("{explanation}\n  1: {CLOSER_MATCH}\n  2: {older}");
        match prompt::choose("Which backup do you want?", 2)? {
            Some(0) => return apply_matches(connection, sources, &closer).await,
            Some(_) => return Ok(()),
            None => {}
        }
    }

    let use_older = (request.command)(&arguments(sources, &[])).comment(older);
    let message = format!(
        "nothing was changed. {explanation}\nChoose the backup to restore:\n    {use_closer}\n    {use_older}"
    );
    Err(failure(Code::NotConfirmed, message))
}

/// The backup in one of the `runs` that stands in for a source that the user has not named.
fn match_of<'a>(source: &SelectedBackup, runs: &'a [CloserMatch]) -> Option<&'a RestorePoint> {
    let pvc = snapshots::pvc(source.proposed.as_deref()?)?;
    runs.iter().find_map(|run| run.backup_of(pvc))
}

/// Names each source, or the backup that stands in for it in one of the `runs`.
fn arguments(sources: &[SelectedBackup], runs: &[CloserMatch]) -> Vec<String> {
    let names = sources
        .iter()
        .map(|source| match (match_of(source, runs), &source.proposed) {
            (Some(backup), _) => backup.argument.clone(),
            (None, Some(proposed)) => argument(proposed),
            (None, None) => source.selection.source.clone(),
        });
    names.collect()
}

async fn apply_matches(
    connection: &Connection,
    sources: &mut [SelectedBackup],
    runs: &[CloserMatch],
) -> Result<()> {
    for source in sources {
        if let Some(backup) = match_of(source, runs) {
            *source = SelectedBackup::of_restore_point(connection, backup).await?;
        }
    }
    Ok(())
}

/// Handles the proposed backups that lack earlier data, or that an unlisted or unreachable backup may supersede.
async fn review_histories(
    connection: &Connection,
    sources: &mut [SelectedBackup],
    request: &Request<'_>,
    objects: &Listed,
) -> Result<()> {
    let Listed { lists, all, .. } = objects;
    let Request { access, yes, .. } = *request;
    let at = request.selection.at;

    let newest_backups: Vec<_> = sources
        .iter()
        .filter_map(|source| source.proposed.clone())
        .collect();
    let mut histories = Vec::new();
    let mut chosen = Candidate::new();
    let mut is_in_doubt = false;
    for (pvc, newest) in newest_backups
        .iter()
        .filter_map(|newest| Some((snapshots::pvc(newest)?, &**newest)))
    {
        let history = objects.history(pvc);
        is_in_doubt |= may_have_unlisted_backup(&history, newest, lists);
        if let Some(newer) = snapshots::newer_unreachable(all, pvc, Some(newest), at) {
            transcript::warn(&format!("the newer {}", snapshots::explain_unreachable(newer)));
            is_in_doubt = true;
        }

        let replacement = history.replacement(newest, at);
        if let Some(earlier) = replacement {
            tell!(
                "Using {}, because the data in the newer {} was given up.",
                describe(earlier),
                argument(newest)
            );
            chosen.insert(pvc, earlier);
        }
        histories.push((history, replacement.unwrap_or(newest)));
    }

    // The PVCs that were restored together stay in one run.
    let replacements: Vec<_> = chosen.values().copied().collect();
    for (history, backup) in &mut histories {
        if let Some(restored) = history.restored_with(&replacements) {
            *backup = restored;
            chosen.insert(history.pvc, restored);
        }
    }
    let proposed: Vec<_> = histories
        .iter()
        .map(|(history, backup)| (history, *backup))
        .collect();

    // A command that writes has warned at the end of its wait.
    if matches!(access, Access::Read) {
        for list in lists {
            transcript::warn(&list.warning());
        }
    }

    let with_losses = histories
        .iter()
        .flat_map(|(history, _)| history.losses())
        .filter_map(|lost| snapshots::repository_ref(lost.snapshot))
        .collect();
    let central = with_central_movers(connection, with_losses).await;

    let command = |backups: &[&Snapshot]| {
        let named = sources.iter().filter(|source| source.proposed.is_none());
        let mut names: Vec<_> = backups.iter().copied().map(argument).collect();
        names.extend(named.map(|source| source.selection.source.clone()));
        (request.command)(&names)
    };
    match (access, Candidates::find(&proposed, &central)) {
        (Access::Write | Access::Overwrite, None) if is_in_doubt => {
            chosen.extend(proposed.iter().map(|(history, backup)| (history.pvc, *backup)));
            let backups: Vec<_> = chosen.values().copied().collect();
            confirm_newest_listed(&backups, yes, command(&backups))?;
        }
        (_, None) => {}
        (Access::Read, Some(_)) => {
            for note in proposed
                .iter()
                .filter_map(|(history, backup)| history.note(backup))
            {
                transcript::warn(&note);
            }
        }
        (Access::Write | Access::Overwrite, Some(candidates)) => {
            chosen.extend(require_choice(&candidates, yes, &command)?);
        }
    }

    apply_choice(connection, sources, &chosen).await
}

/// Replaces each source that the user has not named by the `chosen` backup of its PVC, if there is one.
async fn apply_choice(
    connection: &Connection,
    sources: &mut [SelectedBackup],
    chosen: &Candidate<'_>,
) -> Result<()> {
    for source in sources.iter_mut().filter(|source| source.proposed.is_some()) {
        if let Some(snapshot) = source.pvc.as_deref().and_then(|pvc| chosen.get(pvc)) {
            *source = SelectedBackup::read(connection, snapshot).await?;
        }
    }
    Ok(())
}

/// Whether one of the incomplete `lists` may hide a backup that would be chosen instead of `newest`.
fn may_have_unlisted_backup(
    history: &PvcHistory<'_>,
    newest: &Snapshot,
    lists: &[RepositoryListing],
) -> bool {
    let repository = snapshots::repository_ref(newest).map(|found| (found.kind, &found.name));
    let is_listed = lists
        .iter()
        .all(|list| repository != Some((list.kind, &list.name)));
    let list = if is_listed {
        BackupList::Complete
    } else {
        BackupList::Incomplete
    };

    matches!(
        history.history.choose(snapshots::started(newest), list),
        Choice::ListIncomplete(_)
    )
}

/// Asks for one of the candidates. Without an answer, fails with the `command` for each of them.
fn require_choice<'c, 'a>(
    candidates: &'c Candidates<'a>,
    yes: bool,
    command: &dyn Fn(&[&Snapshot]) -> Command,
) -> Result<&'c Candidate<'a>> {
    if !yes
        && prompt::is_possible()
        && let Some(answer) = ask(candidates)?
    {
        return Ok(answer);
    }

    let offer = candidates.offer(|backups| vec![command(backups)]);
    Err(failure(
        Code::NotConfirmed,
        format!("nothing was changed. {offer}"),
    ))
}

/// Checks the backup that a dry run has `found` for the `source`, because [`review`] sees only backups that have a
/// Snapshot. A user names any other backup by its exact start. `connection` selects the namespace of the source.
///
/// # Errors
/// With [`Code::NotConfirmed`] and the start of each candidate, if the user has not named the backup, and it lacks
/// earlier data or would overwrite files despite a closer match. Also if the recycle bin cannot be read.
pub async fn review_lookup(
    connection: &Connection,
    source: &SelectedBackup,
    found: &ResolvedRestore,
    access: Access,
) -> Result<()> {
    let (Some(from), Some(start)) = (&source.spec.source.from_policy, found.start_time) else {
        return Ok(());
    };
    if from.as_of.is_some_and(|at| is_exact_time(at, start)) {
        return Ok(());
    }

    let closer = match access {
        Access::Overwrite => Box::pin(closer_than_lookup(connection, source, start)).await?,
        Access::Read | Access::Write => None,
    };
    let flag = |time: Timestamp, label: &str| format!("\n    --at {time:.0}  # {label}");
    let (problem, mut flags) = match found.earlier_data_time {
        Some(earlier) => (
            format!("{} may lack earlier data", source.description),
            vec![flag(earlier, "the earlier data"), flag(start, "the newer data")],
        ),
        None if closer.is_some() => (
            "a deleted backup is a closer match".to_owned(),
            vec![flag(start, OLDER_BACKUP)],
        ),
        None => return Ok(()),
    };
    if let Some(run) = closer {
        flags.insert(0, flag(run.start, CLOSER_MATCH));
    }

    let message = format!(
        "nothing was changed, because {problem}. Repeat the command with one of these flags:{}",
        flags.concat()
    );
    Err(failure(Code::NotConfirmed, message))
}

/// The deleted backup that is closer to `--at` than the one of `start`. `None` for a proposed Snapshot, about which
/// [`review`] has asked.
async fn closer_than_lookup(
    connection: &Connection,
    source: &SelectedBackup,
    start: Timestamp,
) -> Result<Option<CloserMatch>> {
    let selection = &source.selection;
    if source.proposed.is_some() || selection.at.is_none() {
        return Ok(None);
    }
    let (Some(policy), Some(pvc)) = (&source.policy, source.pvc.as_deref()) else {
        return Ok(None);
    };

    // A user who may not list Snapshots can still restore from the policy.
    let all = selection.history(connection, policy).await.unwrap_or_default();
    let deleted = selection.deleted_runs(connection, &all, Some(policy)).await?;
    Ok(deleted
        .newest(&[pvc], selection.at)
        .filter(|run| run.start > start))
}

/// Asks whether to use these `backups`, although an unlisted or unreachable one may be the right one. Unless the user
/// agrees, fails with the `command` that names them.
fn confirm_newest_listed(backups: &[&Snapshot], yes: bool, command: Command) -> Result<()> {
    let description = format!("the newest listed backup, {}", summary(backups));
    if !yes && prompt::is_possible() && prompt::ask(&format!("Use {description}?"))? {
        return Ok(());
    }

    let message = format!(
        "nothing was changed, because another backup may be the right one. To restore now, name the backup:\n    {}",
        command.comment(description)
    );
    Err(failure(Code::NotConfirmed, message))
}

/// Shows the candidates, and returns the one that the user chooses, if any. Fails if the input ends.
pub fn ask<'c, 'a>(candidates: &'c Candidates<'a>) -> Result<Option<&'c Candidate<'a>>> {
    tell!("{}", candidates.explanation);
    for (number, (label, candidate)) in (1..).zip(candidates.labelled()) {
        tell!("  {number}: {label}");
        for (pvc, backup) in candidate {
            tell!(
                "       PVC {pvc}: {} (snapshot/{})",
                summary(&[backup]),
                backup.name_any()
            );
        }
    }

    let index = prompt::choose("Which data do you want?", candidates.all.len())?;
    Ok(index.and_then(|index| candidates.all.get(index)))
}
