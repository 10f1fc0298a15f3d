//! Lets the user choose between the earlier and the newer data of a PVC (`docs/design/plugin.md#choosing-a-backup`).

use std::time::Duration;

use anyhow::Result;
use holdfast_api::Snapshot;
use holdfast_api::listing::Listing;
use holdfast_core::command::Command;
use jiff::Timestamp;
use kube::ResourceExt as _;
use tokio::time::{Instant, sleep};

use crate::backups::history::{Candidate, Candidates, PvcHistory, summary};
use crate::backups::policy_runs::{explain_incomplete_list, listing_in};
use crate::backups::selection::SelectedBackup;
use crate::backups::snapshots::{self, argument, describe};
use crate::client::connect::Connection;
use crate::client::failure::{Code, failure};
use crate::client::objects;
use crate::terminal::prompt;
use crate::terminal::transcript::{self, tell};

/// How long a command waits for a scan. It then offers the newest backup that is listed.
const MAX_WAIT: Duration = Duration::from_mins(5);

/// Waits for a scan that may reveal a loss, unless the user has named all `sources`. Returns whether it has waited, in
/// which case the caller selects its backups again.
pub async fn wait_for_scan(
    connection: &Connection,
    sources: &[SelectedBackup],
    deadline: Option<Instant>,
) -> bool {
    let limit = Instant::now() + MAX_WAIT;
    let deadline = deadline.map_or(limit, |deadline| deadline.min(limit));
    let repositories =
        sources.iter().filter_map(
            |source| match (&source.proposed, &source.spec.source.from_policy) {
                (Some(snapshot), _) => snapshots::repository_ref(snapshot),
                (None, Some(_)) => source.spec.repository.as_ref().or(source
                    .policy
                    .as_ref()?
                    .spec
                    .repository_refs()
                    .next()),
                (None, None) => None,
            },
        );
    let mut has_waited = false;
    for repository in repositories {
        while Instant::now() < deadline && listing_in(connection, repository).await == Some(Listing::Pending)
        {
            if !has_waited {
                tell!("Waiting for the repository to list the backups. To start at once, name a Snapshot.");
                has_waited = true;
            }
            sleep(Duration::from_secs(2)).await;
        }
    }
    has_waited
}

/// What a command does with its backups.
pub enum Access<'a> {
    Read,
    Write {
        /// The user gave `--yes`, and so wants no question.
        yes: bool,
        /// The same command with these Snapshots.
        command: &'a dyn Fn(&[&Snapshot]) -> Command,
    },
}

/// Checks the `sources` that the user has not named against the histories of their PVCs, and replaces them by the user's
/// choice. `at` is the value of `--at`.
///
/// # Errors
/// With [`Code::NotConfirmed`] and a command for each candidate, if a command that writes gets no answer.
pub async fn review(
    connection: &Connection,
    sources: &mut [SelectedBackup],
    at: Option<Timestamp>,
    access: Access<'_>,
) -> Result<()> {
    if sources.iter().all(|source| source.proposed.is_none()) {
        return Ok(());
    }
    // Before the Snapshots are read, because a scan can end at any time.
    let mut gap = None;
    for snapshot in sources.iter().flat_map(|source| &source.proposed) {
        gap = gap.or(explain_incomplete_list(connection, snapshot).await);
    }
    let namespace = Some(connection.namespace.as_str());
    let all = objects::list::<Snapshot>(connection, namespace, None).await?;
    // Without these objects, the backups alone still show a loss.
    let pvcs = objects::list(connection, namespace, None)
        .await
        .unwrap_or_default();
    let policies = objects::list(connection, namespace, None)
        .await
        .unwrap_or_default();
    let newest: Vec<_> = sources
        .iter()
        .filter_map(|source| source.proposed.clone())
        .collect();
    let (mut histories, mut chosen) = (Vec::new(), Candidate::new());
    for (pvc, newest) in newest
        .iter()
        .filter_map(|newest| Some((snapshots::pvc(newest)?, &**newest)))
    {
        let history = PvcHistory::new(pvc, &all, &pvcs, &policies);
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
    let proposed: Vec<_> = histories
        .iter()
        .map(|(history, backup)| (history, *backup))
        .collect();
    if let Some(gap) = &gap {
        transcript::warn(gap);
    }
    match (access, Candidates::find(&proposed)) {
        (Access::Write { yes, command }, None) if gap.is_some() => {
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
        (Access::Write { yes, command }, Some(candidates)) => {
            let answer = if !yes && prompt::is_possible() {
                ask(&candidates)?
            } else {
                None
            };
            let Some(answer) = answer else {
                let offer = candidates.offer(|backups| vec![command(backups)]);
                return Err(failure(
                    Code::NotConfirmed,
                    format!("nothing was changed. {offer}"),
                ));
            };
            chosen.extend(answer);
        }
    }
    for source in sources.iter_mut().filter(|source| source.proposed.is_some()) {
        if let Some(snapshot) = source.pvc.as_deref().and_then(|pvc| chosen.get(pvc)) {
            *source = SelectedBackup::read(connection, snapshot).await?;
        }
    }
    Ok(())
}

/// An incomplete list can hide a loss, so the user chooses these `backups` by an answer, or by the `command` that names them.
fn confirm_newest_listed(backups: &[&Snapshot], yes: bool, command: Command) -> Result<()> {
    let description = format!("the newest listed backup, {}", summary(backups));
    if !yes && prompt::is_possible() && prompt::ask(&format!("Use {description}?"))? {
        return Ok(());
    }
    let message = format!(
        "nothing was changed, because the list of backups is incomplete. To restore now, name the backup:\n    {}",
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
