//! `kubectl holdfast restore --all`: brings back the lost PVCs and their protection in one namespace or, with `-A`, in
//! the cluster (`docs/design/plugin.md#recovery`).
//!
//! The command creates the missing namespaces, shows the plan, asks all questions, and then works on all namespaces at
//! once. It keeps no state, so it can be repeated. A failure affects only its own namespace.

pub mod describe;
mod execute;
mod hidden_scan;
mod namespaces;
mod overwrite;
mod protect;
mod questions;
mod read;
mod restores;
mod takeover;
mod tally;
#[cfg(test)]
mod tests;
mod wait;

use std::collections::BTreeSet;

use anyhow::Result;
use futures::{StreamExt as _, stream};
use holdfast_core::command::Command;

use self::describe::Layout;
use self::questions::Consent;
use self::read::Backups;
use self::tally::{Subject, Tally};
use super::Args;
use crate::backups::snapshots;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::failure::{Code, code_of, failure};
use crate::recovery::namespace::NamespaceObjects;
use crate::recovery::plan::Plan;
use crate::recovery::storage::Storage;
use crate::terminal::output::Output;

/// How many namespaces send requests to the API server at once.
const PARALLEL_NAMESPACES: usize = 8;

/// The state that the stages of one command share.
struct Recovery<'a> {
    connection: &'a Connection,
    args: &'a Args,
    layout: Layout,
    backups: Backups,
    storage: Storage,
    consent: Consent,
    tally: Tally,
}

/// Restores and protects the PVCs, and ends with their count.
///
/// # Errors
/// Restores nothing if there is no backup or the user declines. Exits with the code for a partial failure if a PVC
/// lacks its data, unless the user chose to leave it out, or if a confirmed policy cannot be created.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let mut recovery = Recovery {
        connection,
        args,
        layout: Layout {
            has_namespaces: args.namespaces.all_namespaces,
            is_wide: args.flags.output == Output::Wide,
        },
        backups: Backups::read(connection, args).await?,
        storage: Storage::read(connection, args.storage.clone()).await?,
        consent: Consent::new(args),
        tally: Tally::default(),
    };
    recovery.say(&recovery.backups.describe_other_clusters())?;
    // Backups get their Snapshots only in a namespace that exists, and the plan needs the Snapshots.
    Box::pin(namespaces::create_missing(&mut recovery)).await?;
    let has_created = !recovery.consent.namespaces.is_empty();
    let objects = recovery.read_namespaces().await?;
    let plans = objects
        .iter()
        .map(|own| Plan::new(own, args.backup.at, clock::now()));
    let mut plans: Vec<_> = plans.collect();
    overwrite::apply_flag(&recovery, &mut plans)?;
    recovery.say(&describe::plans(&plans, &recovery.storage, recovery.layout))?;
    if args.flags.dry_run.is_some() {
        questions::confirm_settings(&mut recovery, &plans)?;
        return restores::preview(&recovery, &plans).await;
    }
    match Box::pin(questions::ask_all(&mut recovery, &mut plans)).await {
        Err(error) if has_created && code_of(&error) == Code::NotConfirmed.number() => {
            let message = "not confirmed: nothing was restored, but the new namespaces remain";
            return Err(failure(Code::NotConfirmed, message.to_owned()));
        }
        Err(error) if has_created => return Err(error.context("stopped after creating the namespaces")),
        result => result?,
    }

    let report = Box::pin(execute::run(&recovery, &plans)).await?;
    takeover::run(&recovery, &plans, &report).await?;
    report.print(&recovery).await?;
    recovery.backups.report_gaps(&recovery.tally);
    if recovery.backups.has_hidden_scans
        && let [plan] = &plans[..]
    {
        hidden_scan::report_gaps(&recovery, plan).await?;
    }
    recovery.say(&recovery.tally.finish(recovery.layout)?)?;
    Ok(String::new())
}

impl Recovery<'_> {
    /// Prints a paragraph, unless it is empty.
    fn say(&self, text: &str) -> Result<()> {
        match text.trim_end() {
            "" => Ok(()),
            text => self.args.flags.say(text),
        }
    }

    fn can_ask(&self) -> bool {
        self.args.flags.can_ask(self.args.yes)
    }

    /// The command that continues this one in `namespace`, or else in the same scope. It chooses the same backups even if
    /// newer ones appear. It has the user's flags, and none that a backup asks for.
    fn repeat(&self, namespace: Option<&str>, is_original_gone: bool) -> Command {
        let Args {
            backup,
            namespaces,
            storage,
            ..
        } = self.args;
        let scope = namespace.or((!namespaces.all_namespaces).then_some(&self.connection.namespace));
        let system = if scope.is_none() {
            namespaces.system_namespaces
        } else {
            None
        };
        let command = Command::new("restore --all")
            .flag_if("--yes", self.args.yes)
            .flag_if("--original-gone", is_original_gone)
            .option("--at", format!("{:.0}", backup.at.unwrap_or(self.backups.newest)))
            .options("--repository", &backup.repository)
            .options("--storage-class", &storage.storage_class)
            .flag_if("--keep-access-modes", storage.keep_access_modes)
            .options("--allow-root", &namespaces.allow_root)
            .flag_if("--confirm=pruning", !self.args.confirm.is_empty())
            .flag_if("--system-namespaces", system == Some(true))
            .flag_if("--system-namespaces=false", system == Some(false))
            .scope(scope);
        self.args.user.add_to(command)
    }

    /// Reads the namespaces that have Snapshots. With `-A`, one that cannot be read is left out.
    async fn read_namespaces(&mut self) -> Result<Vec<NamespaceObjects>> {
        let connection = self.connection;
        let reads = stream::iter(std::mem::take(&mut self.backups.snapshots)).map(|(name, own)| async move {
            let pvcs = own
                .iter()
                .filter_map(snapshots::pvc)
                .collect::<BTreeSet<_>>()
                .len();
            (
                NamespaceObjects::read(&connection.in_namespace(&name), own).await,
                name,
                pvcs,
            )
        });
        let mut all = Vec::new();
        for (result, name, pvcs) in reads.buffered(PARALLEL_NAMESPACES).collect::<Vec<_>>().await {
            match result {
                Err(error) if self.args.namespaces.all_namespaces && self.args.flags.dry_run.is_none() => {
                    self.tally
                        .fail(Subject::Namespace(&name, pvcs), format!("{error:#}"));
                }
                result => all.push(result?),
            }
        }
        Ok(all)
    }
}
