//! Gets a command its backups: waits for a current list, and then asks or warns about the doubts
//! (`docs/design/history.md#choosing-a-backup`).

use std::time::Duration;

use anyhow::Result;
use holdfast_api::restore::ResolvedRestore;
use holdfast_core::command::Command;
use holdfast_core::history::choice::DoubtKind;
use holdfast_core::restore::is_exact_time;
use jiff::Timestamp;
use kube::ResourceExt as _;
use tokio::time::Instant;

use crate::backups::candidates::{
    Candidate, Candidates, EARLIER_DATA, NEWER_DATA, OLDER_BACKUP, Question, newer_label, summary,
};
use crate::backups::catalog::{RepositoryListing, catalog, incomplete_lists, repositories_of};
use crate::backups::proposal::{Proposal, Pvcs, select_run};
use crate::backups::selection::{SelectedBackup, Selection};
use crate::client::any_object::AnyObject;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::failure::{Code, failure};
use crate::client::text::printable;
use crate::client::wait::Wait;
use crate::terminal::transcript::{self, tell};
use crate::terminal::{prompt, scan};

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
    let is_wanted = |list: &RepositoryListing| repository.is_none_or(|name| name == list.name);
    let hint = " To start at once, name a Snapshot.";
    let (lists, has_waited) = poll_scans(connection, is_wanted, hint, Some(limited(deadline))).await;
    for list in lists {
        transcript::warn(&list.warning());
    }
    has_waited
}

/// Waits until no wanted list expects a scan. Returns those that are still incomplete, and whether it has waited.
pub async fn poll_scans(
    connection: &Connection,
    is_wanted: impl Fn(&RepositoryListing) -> bool,
    hint: &str,
    deadline: Option<Instant>,
) -> (Vec<RepositoryListing>, bool) {
    let wait = Wait::until(deadline).every(SCAN_POLL_INTERVAL);
    let mut has_waited = false;
    // The command's next request reports an error.
    let mut lists = incomplete_lists(connection).await.unwrap_or_default();
    loop {
        lists.retain(&is_wanted);
        if wait.is_over() || !lists.iter().any(|list| list.listing.is_pending()) {
            return (lists, has_waited);
        }

        if !std::mem::replace(&mut has_waited, true) {
            tell!("Waiting for the repository to list the backups.{hint}");
        }
        match wait.next(async || incomplete_lists(connection).await).await {
            Ok(current) => lists = current,
            Err(_) => return (lists, has_waited),
        }
    }
}

fn limited(deadline: Option<Instant>) -> Instant {
    let limit = Instant::now() + MAX_WAIT;
    deadline.map_or(limit, |deadline| deadline.min(limit))
}

/// Scans the repository again, and returns whether that has happened. A user who may not patch it gets no scan.
pub async fn refresh(connection: &Connection, repository: &AnyObject, deadline: Option<Instant>) -> bool {
    let scanned = async {
        scan::request(connection, repository, Some(limited(deadline))).await?;
        AnyObject::read(connection, repository.kind, &repository.name_any()).await
    };
    let before = catalog(repository).scan_request_honored;
    scanned
        .await
        .is_ok_and(|after| catalog(&after).scan_request_honored != before)
}

/// What a command does to get a current list of backups.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scans {
    /// A dry run neither requests a scan nor waits for one.
    None,
    /// Scans a repository again if another cluster has written the PVC's identity.
    Refresh,
    /// Also waits for the scans that the operator has scheduled.
    RefreshAndWait,
}

/// Calls [`Selection::propose`] with a list that is as current as `scans` allows, and warns if it is incomplete.
///
/// # Errors
/// As that function.
pub async fn propose(
    connection: &Connection,
    selection: &Selection,
    pvcs: Pvcs,
    scans: Scans,
    deadline: Option<Instant>,
) -> Result<Proposal> {
    let mut proposal = Box::pin(selection.propose(connection, pvcs, &[])).await;
    if proposal.as_ref().is_ok_and(Proposal::is_named) {
        return proposal;
    }
    let wanted = selection.repository.as_deref();
    let is_listed = proposal
        .as_ref()
        .is_ok_and(|found| found.incomplete_lists.is_empty());
    if scans == Scans::RefreshAndWait && !is_listed && wait_for_scan(connection, wanted, deadline).await {
        proposal = Box::pin(selection.propose(connection, pvcs, &[])).await;
    }

    let mut proposal = proposal?;
    let mut shared = Vec::from_iter(proposal.shared_repositories());
    shared.retain(|name| wanted.is_none_or(|wanted| wanted == name));
    if !shared.is_empty() {
        if scans != Scans::None {
            let visible = repositories_of(connection, Some(&connection.namespace)).await;
            for repository in visible.iter().flat_map(|visible| &visible.repositories) {
                if shared.contains(&repository.name_any()) && refresh(connection, repository, deadline).await
                {
                    shared.retain(|name| *name != repository.name_any());
                }
            }
        }
        shared.retain(|name| !proposal.has_only_past_rehearsals(name));
        for name in &shared {
            transcript::warn(&format!(
                "another cluster has written to repository {name}, and may have added backups since the last scan."
            ));
        }
        proposal = Box::pin(selection.propose(connection, pvcs, &shared)).await?;
    }

    if scans != Scans::RefreshAndWait {
        for list in &proposal.incomplete_lists {
            transcript::warn(&list.warning());
        }
    } else if !proposal.incomplete_lists.is_empty()
        && let Some(lookup) = proposal.sources[0].spec.source.from_policy.as_mut()
    {
        // The command has waited long enough. Without a time, the operator would wait for the same scan.
        lookup.as_of.get_or_insert(clock::now());
    }
    Ok(proposal)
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
    /// The value of `--at`.
    pub at: Option<Timestamp>,
    pub access: Access,
    /// The user gave `--yes`, and so wants no question.
    pub yes: bool,
    /// The same command with these backups, each as `KIND/NAME`.
    pub command: &'a dyn Fn(&[String]) -> Command,
}

/// Returns the backups to use, at least one. On a doubt, a command that overwrites files asks one question for all
/// `proposals`, and any other command warns.
///
/// # Errors
/// With [`Code::NotConfirmed`] and a command for each candidate, if the question gets no answer.
pub async fn review(
    connection: &Connection,
    proposals: Vec<Proposal>,
    request: Request<'_>,
) -> Result<Vec<SelectedBackup>> {
    for note in proposals.iter().flat_map(|proposal| &proposal.notes) {
        tell!("{note}");
    }

    let question = Question {
        namespace: &connection.namespace,
        histories: proposals
            .iter()
            .flat_map(|proposal| &proposal.histories)
            .collect(),
        run: proposals
            .iter()
            .flat_map(|proposal| proposal.choice.run.clone())
            .collect(),
        doubts: proposals
            .iter()
            .flat_map(|proposal| proposal.choice.doubts.clone())
            .collect(),
        at: request.at,
        comparisons: proposals
            .iter()
            .flat_map(|proposal| proposal.comparisons.clone())
            .collect(),
    };
    // Even in a new PVC, an application would start with the inconsistent database.
    let has_good = question
        .doubts
        .iter()
        .any(|doubt| doubt.kind == DoubtKind::Inconsistent);
    let asks = request.access == Access::Overwrite || (request.access == Access::Write && has_good);
    let candidates = question.candidates();

    let (named, chosen): (Vec<_>, Vec<_>) = proposals
        .into_iter()
        .partition(|proposal| proposal.choice.run.is_empty());
    let named: Vec<_> = named.into_iter().flat_map(|proposal| proposal.sources).collect();
    let mut sources: Vec<_> = chosen.into_iter().flat_map(|proposal| proposal.sources).collect();
    let command = |backups: &[String]| {
        let mut all = backups.to_vec();
        all.extend(named.iter().map(|source| source.selection.source.clone()));
        vec![(request.command)(&all).namespace(&connection.namespace)]
    };

    match candidates {
        Some(candidates) if asks => {
            let answer = if !request.yes && prompt::is_possible() {
                ask(&candidates)?
            } else {
                None
            };
            let Some(answer) = answer else {
                let message = format!("nothing was changed. {}", candidates.offer(command));
                return Err(failure(Code::NotConfirmed, message));
            };
            if candidates
                .all
                .last()
                .is_some_and(|default| default.run != answer.run)
            {
                sources = select_run(connection, &answer.run).await?;
            }
        }
        Some(candidates) => warn(candidates, request.access, command),
        None => {}
    }

    sources.extend(named);
    Ok(sources)
}

/// Prints the doubts, and the `command` for each alternative.
fn warn(mut candidates: Candidates, access: Access, command: impl Fn(&[String]) -> Vec<Command>) {
    let mut text = candidates.explanation;
    if let Some(Candidate { label, run }) = candidates.all.pop() {
        text += &format!("\nUsing {label}, {}.", summary(run.values()));
    }

    if !candidates.all.is_empty() {
        text += match access {
            // The running command fills its own target, and the printed one would replace nothing there.
            Access::Write => " To get other data, set --to to a new PVC in this command:",
            Access::Read | Access::Overwrite => " To get other data:",
        };
    }
    text.extend(
        candidates
            .all
            .iter()
            .map(|candidate| candidate.commands(&command)),
    );
    transcript::warn(&text);
}

/// Shows the candidates, and returns the one that the user chooses, if any. Fails if the input ends.
pub fn ask(candidates: &Candidates) -> Result<Option<&Candidate>> {
    tell!("{}", candidates.explanation);
    if let [only] = &candidates.all[..] {
        let question = format!("Use {}, {}?", only.label, summary(only.run.values()));
        return Ok(prompt::ask(&question)?.then_some(only));
    }

    for (number, Candidate { label, run }) in (1..).zip(&candidates.all) {
        tell!("  {number}: {label}");
        for (pvc, backup) in run {
            tell!("       PVC {pvc}: {} ({})", summary([backup]), backup.argument());
        }
    }

    let index = prompt::choose("Which data do you want?", candidates.all.len())?;
    Ok(index.and_then(|index| candidates.all.get(index)))
}

/// Checks the backup that a dry run has `found` for the `source`, because [`review`] sees only backups that have a
/// Snapshot. A user names any other backup by its exact time.
///
/// # Errors
/// With [`Code::NotConfirmed`] and the time of each candidate, if the command overwrites files and there is a doubt.
pub fn review_lookup(source: &SelectedBackup, found: &ResolvedRestore, access: Access) -> Result<()> {
    let (Some(from), Some(start)) = (&source.spec.source.from_policy, found.data_time()) else {
        return Ok(());
    };
    if from.as_of.is_some_and(|at| is_exact_time(at, start)) {
        return Ok(());
    }

    let newer = source.passed_over.filter(|time| *time > start);
    let label = match found.earlier_data_time {
        Some(_) => NEWER_DATA,
        None if newer.is_some() || found.passed_over.is_some() => OLDER_BACKUP,
        None => return Ok(()),
    };
    // The operator also sees the Snapshots that the user may not list.
    if let Some(sentence) = &found.passed_over {
        transcript::warn(&printable(sentence));
    }
    let flag = |time: Option<Timestamp>, label: &str| {
        time.map(|time| format!("\n    --at {time:.0}  # {label}"))
            .unwrap_or_default()
    };
    let message = format!(
        "{} may not have the right data. To choose, repeat the command with one of these flags:{}{}{}",
        source.description,
        flag(found.earlier_data_time, EARLIER_DATA),
        flag(newer, newer_label(from.as_of)),
        flag(Some(start), label)
    );

    if access == Access::Overwrite {
        return Err(failure(
            Code::NotConfirmed,
            format!("nothing was changed, because {message}"),
        ));
    }
    transcript::warn(&message);
    Ok(())
}
