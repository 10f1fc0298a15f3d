//! Runs the console's actions. An action is a command line of the plugin, so the command that a page shows is the one
//! that runs.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Parser as _;
use holdfast_api::Snapshot;
use holdfast_api::terminating::TerminatingPvc;
use holdfast_api::workload::is_block;
use holdfast_protocol::browse::digest;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::Console;
use super::http::{Params, Reply};
use super::render::{Page, paged};
use super::task::Task;
use crate::backups::deletions::Deletion;
use crate::backups::runs;
use crate::backups::selection::Selection;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::commands::{backup, protect, restore, rollback, undelete};
use crate::rollbacks::workload::{self, Workload};
use crate::terminal::restore_check;
use crate::terminal::submit::OutOfSight;
use crate::workloads::pods::pods_using;
use crate::workloads::volumes::ReleasedVolumes;

/// How long a request waits for its action, so that a quick one needs no second request.
const RESULT_WAIT: Duration = Duration::from_millis(500);
/// How often a pending reload of the Activity page checks for progress. A reload resets the keyboard's focus, so the
/// console answers only when the page would change. The browser keeps the previous page meanwhile.
const UPDATE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum intervals that one reload waits. Browsers give up on a request after five minutes.
const MAX_INTERVALS: usize = 24;

/// A command that the user started in the console.
pub struct Action {
    /// The arguments after `kubectl holdfast`, without the namespace.
    words: Vec<String>,
    namespace: Option<String>,
    /// The policy and the PVC of the page that the user returns to.
    policy: Option<String>,
    pvc: Option<String>,
    /// Whether a rollback undoes an earlier one.
    is_undo: bool,
    started: Timestamp,
    task: Task<String>,
}

/// The commands that the console can run.
#[derive(clap::Parser)]
#[command(name = "kubectl holdfast", no_binary_name = true)]
enum Command {
    Backup(backup::Args),
    Protect(protect::Args),
    Restore(restore::Args),
    Rollback(rollback::Args),
    Undelete(undelete::Args),
}

/// Parses and runs a command line, and returns its output.
async fn run(connection: &Connection, words: &[String]) -> Result<String> {
    match Command::try_parse_from(words)? {
        Command::Backup(args) => Box::pin(backup::run(connection, &args)).await,
        Command::Protect(args) => Box::pin(protect::run(connection, &args)).await,
        Command::Restore(args) => Box::pin(restore::run(connection, &args)).await,
        Command::Rollback(args) => Box::pin(rollback::run(connection, &args)).await,
        Command::Undelete(args) => {
            Box::pin(undelete::run(
                connection,
                &args,
                undelete::NamespaceChoice::Explicit,
            ))
            .await
        }
    }
}

/// Starts the action that a form requests.
pub async fn start(console: &Console, params: &Params) -> Result<Reply> {
    let connection = console.within(params.namespace()?);
    let words = command_line(&connection, params).await?;

    let arguments = words.clone();
    let work = async move { run(&connection, &arguments).await };
    launch(console, params, words, work).await
}

/// The arguments of the command that a form requests. Fails if a field is invalid or a confirmation is missing.
async fn command_line(connection: &Connection, params: &Params) -> Result<Vec<String>> {
    let mut words = vec![params.page.clone()];
    let is_for_all = ["undelete", "restore"].contains(&params.page.as_str()) && params.get("all").is_some();
    if is_for_all {
        words.push("--all".to_owned());
        words.extend(params.namespace()?.is_none().then(|| "-A".to_owned()));
    } else {
        words.push(params.object("source")?.to_owned());
    }

    match params.page.as_str() {
        "undelete" => {
            if is_for_all && params.namespace()?.is_none() {
                params.confirmed()?;
            }
            // The command asks only before it exceeds a quota, and its warning stays on the page.
            words.push("--yes".to_owned());
        }
        "backup" => {}
        "protect" => {
            words.extend(params.get("policy").map(|policy| format!("--name={policy}")));
            words.extend(params.get("privileged").map(|_| "--privileged=false".to_owned()));
        }
        // Without --yes, the command ends at its confirmation, which the Activity page then shows.
        "rollback" if params.get("check").is_some() => {}
        "rollback" => {
            params.confirmed()?;
            words.push("--yes".to_owned());
        }
        "restore" if is_for_all => words.push("--yes".to_owned()),
        "restore" => {
            if !params.path().is_empty() {
                words.push(format!("--path={}", params.path()));
            }
            if params.get("confirm").is_some() {
                params.confirmed()?;
                words.push("--yes".to_owned());
            } else {
                let name = new_pvc_name(connection, params).await?;
                words.push(format!("--to={name}"));
            }
        }
        _ => bail!("there is no such action"),
    }

    Ok(words)
}

/// The field `to`. Fails if that PVC exists, because the user has not confirmed an overwrite.
async fn new_pvc_name<'a>(connection: &Connection, params: &'a Params) -> Result<&'a str> {
    let name = params.object("to")?;
    ensure!(!name.contains('/'), "the name of a PVC cannot contain a slash");

    let existing = objects::find::<PersistentVolumeClaim>(connection, name).await?;
    ensure!(
        existing.is_none(),
        "PVC {name} already exists: go back and choose an unused name"
    );
    Ok(name)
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
        // A rollback answers the open confirmation of its backup or PVC, or makes it outdated.
        console.actions.borrow_mut().retain(|action| {
            let has_same_pvc = action.pvc.is_some() && action.pvc.as_deref() == params.get("pvc");
            let is_affected = action.namespace == namespace && (action.words[1] == words[1] || has_same_pvc);
            !(words[0] == "rollback" && is_affected && action.task.transcript().needs_confirmation)
        });

        let task = Task::start(work);
        console.actions.borrow_mut().push(Action {
            words,
            namespace,
            policy: params.get("policy").map(str::to_owned),
            pvc: params.get("pvc").map(str::to_owned),
            is_undo: params.get("undo").is_some(),
            started: clock::now(),
            task: task.clone(),
        });
        task.wait(RESULT_WAIT).await;
    }

    Ok(Reply::redirect(url))
}

/// The actions of this run, newest first.
pub async fn activity(console: &Console, params: &Params) -> Page {
    if params.get("update") == Some("wait") {
        wait_for_change(console, params.get("shown")).await;
    }

    // The actions change the objects.
    console.cache.take();

    let actions = console.actions.borrow();
    let newest_first: Vec<_> = actions.iter().rev().collect();
    let rows = paged(&newest_first, params, |action| action_row(action));
    let running = actions.iter().any(|action| action.task.result().is_none());
    Page::new(
        "activity.html",
        json!({ "actions": rows, "running": running, "progress": progress_digest(console) }),
    )
}

/// Waits until the newest running action ends, or the [`progress_digest`] differs from the one that the browser has `shown`.
async fn wait_for_change(console: &Console, shown: Option<&str>) {
    let unfinished = console
        .actions
        .borrow()
        .iter()
        .map(|action| action.task.clone())
        .rfind(|task| task.result().is_none());
    let Some(task) = unfinished else {
        return;
    };

    for _ in 0..MAX_INTERVALS {
        let has_ended = task.wait(UPDATE_INTERVAL).await.is_some();
        if has_ended || shown != Some(progress_digest(console).as_str()) {
            break;
        }
    }
}

fn action_row(action: &Action) -> Value {
    let transcript = action.task.transcript();
    let result = action.task.result();
    let (state, output) = match result {
        None if transcript.needs_quota || transcript.obstacle.is_some() => {
            ("Waiting", transcript.obstacle.clone().unwrap_or_default())
        }
        None => ("Running", String::new()),
        Some(_) if transcript.needs_confirmation => ("Waiting", String::new()),
        Some(Ok(output)) => ("Succeeded", output),
        Some(Err(error)) => {
            let state = if error.0.is::<OutOfSight>() {
                "Unknown"
            } else if transcript.has_result {
                "Partial"
            } else {
                "Failed"
            };
            (state, error.to_string())
        }
    };

    json!({
        "policy": action.policy,
        "pvc": action.pvc,
        "undo": transcript.undo_snapshot,
        "is_undo": action.is_undo,
        "confirmation": transcript.needs_confirmation,
        "review": transcript.review,
        "may_avoid_root": transcript.may_avoid_root,
        "needs_quota": transcript.needs_quota,
        "warnings": transcript.warnings,
        "words": action.words,
        "namespace": action.namespace,
        "started": action.started,
        "state": state,
        "output": output,
        "lines": transcript.lines,
        "progress": transcript.progress,
        "estimate": transcript.estimate,
    })
}

/// A digest that changes when an action starts, reports a step or progress, or ends.
fn progress_digest(console: &Console) -> String {
    let actions = console.actions.borrow();
    let states: Vec<_> = actions
        .iter()
        .map(|action| {
            let transcript = action.task.transcript();
            (
                transcript.lines,
                transcript.progress,
                transcript.obstacle,
                action.task.result().is_some(),
            )
        })
        .collect();
    digest(json!(states).to_string().as_bytes())
}

/// The choices for restoring a backup or one of its paths.
pub async fn restore_form(console: &Console, params: &Params) -> Result<Page> {
    let connection = console.within(Some(params.required_namespace()?));
    let name = params.object("source")?;
    let source = Selection::named(name).resolve(&connection).await?;
    let data = console.data(params).await?;
    let started = data
        .backups()
        .into_iter()
        .find(|backup| backup.source == name)
        .and_then(|backup| backup.started);

    // These only inform the user. The commands check again, and report what they cannot read.
    let mut pods = Vec::new();
    let mut workloads = Vec::new();
    let mut block = false;
    let mut terminating = None;
    let mut released = Vec::new();
    if let Some(pvc) = &source.pvc {
        let claim = objects::find::<PersistentVolumeClaim>(&connection, pvc).await;
        if let Ok(Some(claim)) = &claim {
            block = is_block(claim);
            terminating = TerminatingPvc::of(claim).map(|pvc| pvc.to_string());
        } else {
            released = ReleasedVolumes::read(&connection)
                .await
                .describe(&connection.namespace, pvc);
        }
        pods = pods_using(&connection, &[pvc]).await.unwrap_or_default();
        workloads = workload::find(&connection, &[pvc]).await.unwrap_or_default();
    }
    let workloads: Vec<_> = workloads.iter().map(Workload::title).collect();

    let snapshot = match &source.spec.source.snapshot_ref {
        Some(named) => objects::find::<Snapshot>(&connection, &named.name).await?,
        None => None,
    };

    let backup = snapshot.as_ref().map(Deletion::of_snapshot);
    let policy = source.policy.as_ref();
    Ok(Page::new(
        "restore.html",
        json!({
            "pod": pods.first().map(|pod| pod.name_any()),
            "workloads": workloads,
            "block": block,
            "terminating": terminating,
            "released": released,
            "origin": source.origin_note,
            "source": name,
            "path": params.path(),
            "pvc": source.pvc,
            "started": started,
            "policy": policy.map(|policy| policy.name_any()),
            "has_several_pvcs": policy.is_some_and(|policy| policy.active_pvcs().len() > 1),
            "is_safety_backup": source.is_safety_backup,
            "excluded": restore_check::excluded_rules(&source),
            "loss": data.loss_before(name),
            "contents": snapshot.as_ref().map(runs::message),
            "central": backup.as_ref().is_some_and(|backup| data.has_central_movers(backup)),
            "can_browse": backup.as_ref().is_none_or(|backup| data.can_browse(backup)),
        }),
    ))
}
