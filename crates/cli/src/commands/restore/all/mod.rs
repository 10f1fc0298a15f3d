//! `kubectl holdfast restore --all`: brings back the lost PVCs and their protection in one namespace or, with `-A`, in
//! the cluster (`docs/design/plugin.md#recovery`).
//!
//! The command creates the missing namespaces, shows the plan, asks all questions, and then works on all namespaces at
//! once. It keeps no state, so it can be repeated. A failure affects only its own namespace.
//!
//! No stage imports a later one: read (`read`, `context`), plan ([`Plan`], `takeover`), ask (`questions`), act
//! (`namespaces`, `execute` and its parts) and report (`report`). All stages use `describe` and `tally`.

mod context;
pub mod describe;
mod execute;
mod namespaces;
mod overwrite;
mod protect;
mod questions;
mod read;
mod report;
mod restores;
mod takeover;
mod tally;
#[cfg(test)]
mod tests;
mod wait;

use anyhow::Result;

use self::context::{Consent, Recovery};
use self::describe::Layout;
use self::read::Backups;
use self::tally::Tally;
use super::args::Args;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::failure::{Code, code_of, failure};
use crate::recovery::plan::Plan;
use crate::recovery::storage::Storage;
use crate::terminal::output::Output;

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
        .map(|objects| Plan::new(objects, args.backup.at, clock::now()));
    let mut plans: Vec<_> = plans.collect();
    questions::apply_overwrite_flag(&recovery, &mut plans)?;
    recovery.say(&describe::plans(&plans, &recovery.storage, recovery.layout))?;
    if args.flags.dry_run.is_some() {
        questions::confirm_settings(&mut recovery, &plans)?;
        return restores::preview(&recovery, &plans).await;
    }
    match questions::ask_all(&mut recovery, &mut plans) {
        Err(error) if has_created && code_of(&error) == Code::NotConfirmed.number() => {
            let message = "not confirmed: nothing was restored, but the new namespaces remain";
            return Err(failure(Code::NotConfirmed, message.to_owned()));
        }
        Err(error) if has_created => return Err(error.context("stopped after creating the namespaces")),
        result => result?,
    }

    let report = Box::pin(execute::run(&recovery, &plans)).await?;
    execute::take_over(&recovery, &plans, &report).await?;
    report.print(&recovery).await?;
    report::count_left_out(&recovery, &plans);
    recovery.backups.report_gaps(&recovery.tally);
    recovery.say(&recovery.tally.finish(recovery.layout)?)?;
    Ok(String::new())
}
