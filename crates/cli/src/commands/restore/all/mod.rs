//! `kubectl holdfast restore --all`: brings back the lost PVCs and their protection in one namespace or, with `-A`, in
//! the cluster (`docs/design/recovery.md`).
//!
//! The command shows the plan, asks its questions, creates the missing namespaces, and then works on all namespaces at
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

use anyhow::{Context as _, Result};

use self::context::{Consent, Recovery};
use self::describe::{Layout, ShownRows};
use self::read::Backups;
use self::tally::Tally;
use super::args::Args;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::failure::{Code, code_of, failure};
use crate::recovery::plan::Plan;
use crate::recovery::storage::Storage;
use crate::terminal::output::Output;
use crate::terminal::transcript;

/// Restores and protects the PVCs, and ends with their count.
///
/// # Errors
/// Restores nothing if there is no backup or the user declines. Exits with the code for a partial failure if a PVC
/// lacks its data, unless the user chose to leave it out, or if a confirmed policy cannot be created.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let started = clock::now();
    let mut recovery = Recovery {
        connection,
        args,
        layout: Layout {
            has_namespaces: args.namespaces.all_namespaces,
            is_wide: args.flags.output == Output::Wide,
        },
        backups: Backups::read(connection, args).await?,
        storage: Storage::read(connection, args.storage.clone()).await?,
        shown: ShownRows::default(),
        consent: Consent::new(args),
        tally: Tally::default(),
    };
    recovery.say(&recovery.backups.describe_other_clusters())?;

    // Backups get their Snapshots only in a namespace that exists, and the Restores need the Snapshots.
    Box::pin(namespaces::create_missing(&mut recovery)).await?;
    let has_created = !recovery.consent.namespaces.is_empty();

    let objects = recovery.read_namespaces().await?;
    let mut plans: Vec<_> = objects
        .iter()
        .map(|objects| Plan::new(objects, args.backup.at, clock::now()))
        .collect();
    questions::apply_overwrite_flag(&recovery, &mut plans)?;

    recovery.say(&describe::plans(
        &plans,
        &recovery.shown,
        &recovery.storage,
        recovery.layout,
    ))?;
    for plan in &plans {
        overwrite::warn_about_other_pvcs(&recovery, plan).await;
        overwrite::warn_about_later_databases(&recovery, plan);
    }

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

    report::count_left_out(&recovery, &plans).await;
    transcript::update(|transcript| transcript.has_result = recovery.tally.restored.get() > 0);
    let Recovery {
        backups,
        consent,
        tally,
        layout,
        ..
    } = &recovery;
    Box::pin(backups.check_completeness(connection, args, started, tally))
        .await
        .context("the restores have ended, but the list of backups cannot be checked. Repeat the command")?;

    let has_acted = report.has_written()
        || plans
            .iter()
            .any(|plan| !plan.choices(execute::is_active).is_empty());
    if consent.has_declined && !has_acted {
        let message = format!("not confirmed: nothing was restored.{}", tally.summary(*layout));
        return Err(failure(Code::NotConfirmed, message));
    }

    recovery.say(&tally.finish(*layout)?)?;
    Ok(String::new())
}
