//! Runs the console's actions. An action is a command line of the plugin, so the command that a page shows is the one
//! that runs.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::json;

use super::Console;
use super::http::{Params, Reply};
use super::render::{Page, paged};
use super::task::Task;
use crate::connect::Connection;
use crate::source::Selection;
use crate::style::Style;
use crate::{Cli, Command, backup, objects, quota, restore, rollback, undelete};

/// How long a request waits for its action, so that a quick one needs no second request.
const QUICK: Duration = Duration::from_millis(500);

/// A command that the user started in the console.
pub struct Action {
    /// The arguments after `kubectl holdfast`, without the namespace.
    words: Vec<String>,
    namespace: Option<String>,
    started: Timestamp,
    task: Task<String>,
}

/// Parses and runs a command line, and returns its output.
pub async fn run(connection: &Connection, words: &[String]) -> Result<String> {
    let line = std::iter::once("kubectl-holdfast").chain(words.iter().map(String::as_str));
    let command = Cli::try_parse_from(line)?.command;
    if let Command::Backup(args) = &command {
        Box::pin(backup::run(connection, args)).await
    } else if let Command::Restore(args) = &command {
        Box::pin(restore::run(connection, args)).await
    } else if let Command::Rollback(args) = &command {
        Box::pin(rollback::run(connection, args)).await
    } else if let Command::Undelete(args) = &command {
        Box::pin(undelete::run(connection, args)).await
    } else if let Command::Quota(args) = &command {
        Box::pin(quota::run(connection, args, Style::of(&std::io::stdout()))).await
    } else {
        bail!("the console does not run this command")
    }
}

/// Starts the action that a form requests.
pub async fn start(console: &Console, params: &Params) -> Result<Reply> {
    let connection = console.within(params.namespace()?);
    let mut words = vec![params.page.clone(), params.object("source")?.to_owned()];
    match params.page.as_str() {
        "backup" | "undelete" => {}
        "rollback" => {
            params.confirmed()?;
            words.push("--yes".to_owned());
        }
        "restore" => {
            if !params.path().is_empty() {
                words.push(format!("--path={}", params.path()));
            }
            if params.get("confirm").is_some() {
                params.confirmed()?;
                words.push("--yes".to_owned());
            } else {
                let name = params.object("to")?;
                ensure!(
                    !name.contains('/')
                        && objects::find::<PersistentVolumeClaim>(&connection, name)
                            .await?
                            .is_none(),
                    "{name} cannot be a new PVC in this namespace: go back and choose an unused name"
                );
                words.push(format!("--to={name}"));
            }
        }
        _ => bail!("there is no such action"),
    }
    let line = words.clone();
    launch(
        console,
        params,
        words,
        async move { run(&connection, &line).await },
    )
    .await
}

/// Starts `work`, which does what the command `words` does, and redirects to its progress.
pub async fn launch(
    console: &Console,
    params: &Params,
    words: Vec<String>,
    work: impl Future<Output = Result<String>> + 'static,
) -> Result<Reply> {
    let namespace = params.namespace()?.map(str::to_owned);
    let url = format!("activity?ns={}", namespace.as_deref().unwrap_or_default());
    // A double click must not start a second restore.
    let is_running = console.actions.borrow().iter().any(|action| {
        action.words == words && action.namespace == namespace && action.task.result().is_none()
    });
    if !is_running {
        let task = Task::start(work);
        console.actions.borrow_mut().push(Action {
            words,
            namespace,
            started: Timestamp::now(),
            task: task.clone(),
        });
        task.wait(QUICK).await;
    }
    Ok(Reply::redirect(url))
}

/// The actions of this run, newest first.
pub fn activity(console: &Console, params: &Params) -> Page {
    // The actions change the objects.
    console.cache.take();
    let actions = console.actions.borrow();
    let newest_first = Vec::from_iter(actions.iter().rev());
    let rows = paged(&newest_first, params, |action| {
        let (state, output) = match action.task.result() {
            None => ("Running", String::new()),
            Some(Ok(output)) => ("Succeeded", output),
            Some(Err(error)) => ("Failed", error),
        };
        json!({
            "words": action.words, "namespace": action.namespace, "started": action.started,
            "state": state, "output": output, "lines": action.task.lines(),
        })
    });
    let running = actions.iter().any(|action| action.task.result().is_none());
    Page::new("activity.html", json!({ "actions": rows, "running": running }))
}

/// The choices for restoring a backup or one of its paths.
pub async fn restore_form(console: &Console, params: &Params) -> Result<Page> {
    let connection = console.within(Some(params.namespace()?.context("choose a namespace first")?));
    let name = params.object("source")?;
    let source = Selection::named(name).resolve(&connection).await?;
    let started = console
        .data(params)
        .await?
        .backups()
        .into_iter()
        .find(|one| one.source == name)
        .and_then(|one| one.started);
    Ok(Page::new(
        "restore.html",
        json!({
            "source": name, "path": params.path(), "pvc": source.pvc, "started": started,
            "policy": source.policy.and_then(|policy| policy.metadata.name),
        }),
    ))
}
