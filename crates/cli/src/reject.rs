//! `kubectl holdfast reject`: annotates held Snapshots so that the objects are removed but their backup data
//! is kept.
//!
//! The command is idempotent. It continues after a failed patch and lists the failures at the end.

use std::io::IsTerminal as _;

use anyhow::Result;
use futures::StreamExt as _;
use holdfast_api::{Snapshot, names};
use jiff::Timestamp;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde::Serialize;
use serde_json::json;

use crate::connect::{Connection, RequestInfo, list, scoped};
use crate::failure::{Code, failure};
use crate::output::Output;
use crate::style::{Style, bytes};
use crate::waves::Wave;
use crate::{MANAGER, prompt, select};

/// Number of concurrent patches.
const CONCURRENCY: usize = 8;
/// Maximum number of errors in table output.
const MAX_ERRORS_SHOWN: usize = 10;

/// Arguments of `reject`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The repository. Optional if only one repository has held deletions.
    #[arg(value_name = "repository/NAME|clusterrepository/NAME")]
    object: Option<String>,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// The result of `reject`.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Rejected {
    #[serde(skip_serializing_if = "Option::is_none")]
    repository: Option<String>,
    /// Snapshots annotated by this run.
    marked: usize,
    /// Snapshots that were already annotated.
    already: usize,
    /// Snapshots that no longer exist.
    gone: usize,
    /// Logical bytes kept.
    bytes: i64,
    failed: Vec<Failed>,
    notes: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Failed {
    snapshot: String,
    error: String,
}

/// Runs `reject`.
pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    let found = select::find_wave(connection, args.object.as_deref()).await?;
    let Some(mut wave) = found.waves.into_iter().next() else {
        return match args.output {
            Output::Table | Output::Wide => Ok(select::nothing_held(
                args.object.as_deref(),
                &connection.namespace,
                &found.notes,
            )),
            Output::Json | Output::Yaml => args.output.serialize(&Rejected {
                notes: found.notes,
                ..Rejected::default()
            }),
        };
    };
    let (snapshots, notes) = held(connection, &wave).await?;
    wave.count(&snapshots);
    let mut report = Rejected {
        repository: Some(wave.title()),
        notes,
        ..Rejected::default()
    };
    let (before, todo): (Vec<&Snapshot>, Vec<&Snapshot>) = snapshots
        .iter()
        .filter(|s| wave.holds(s))
        .partition(|s| is_marked(s));
    report.already = before.len();
    report.bytes = before.iter().map(|s| size(s)).sum();
    eprint!(
        "{}",
        select::summary(
            &wave,
            &report.notes,
            Timestamp::now(),
            Style::of(&std::io::stderr())
        )
    );
    if !todo.is_empty() {
        let question = format!(
            "This removes {} Snapshot objects and keeps their data. The removal cannot be undone.",
            todo.len()
        );
        prompt::confirm(&question, args.yes)?;
        mark_all(connection, &todo, &mut report).await;
    }
    let text = match args.output {
        Output::Table | Output::Wide => render(&report, &wave, style),
        Output::Json | Output::Yaml => args.output.serialize(&report)?,
    };
    if report.failed.is_empty() {
        return Ok(text);
    }
    crate::print(&text)?;
    Err(failure(
        Code::Partial,
        format!(
            "{} Snapshots could not be annotated and are still held; rerun the command to retry",
            report.failed.len()
        ),
    ))
}

/// Lists the visible Snapshots in the wave's scope.
async fn held(connection: &Connection, wave: &Wave) -> Result<(Vec<Snapshot>, Vec<String>)> {
    let request = |namespace| RequestInfo {
        verb: "list",
        plural: "snapshots",
        name: None,
        namespace,
    };
    let scope = wave.namespace.as_deref();
    match list::<Snapshot>(&scoped(connection, scope)).await {
        Ok(found) => Ok((found, Vec::new())),
        Err(error) if RequestInfo::forbidden(&error) && scope.is_none() => {
            let here = connection.namespace.as_str();
            let note = format!(
                "only the Snapshots of namespace {here} are rejected: {}",
                request(None).failed(error)
            );
            let found = list::<Snapshot>(&scoped(connection, Some(here))).await;
            Ok((
                found.map_err(|error| request(Some(here)).failed(error))?,
                vec![note],
            ))
        }
        Err(error) => Err(request(scope).failed(error)),
    }
}

fn is_marked(snapshot: &Snapshot) -> bool {
    let annotations = snapshot.metadata.annotations.as_ref();
    annotations.is_some_and(|all| all.contains_key(names::SKIP_SNAPSHOT_CLEANUP))
}

/// Logical size in bytes; 0 if unknown.
fn size(snapshot: &Snapshot) -> i64 {
    let stats = snapshot.status.as_ref().and_then(|s| s.stats.as_ref());
    stats.map_or(0, |stats| stats.size_bytes.max(0))
}

async fn mark_all(connection: &Connection, todo: &[&Snapshot], report: &mut Rejected) {
    let progress = std::io::stderr().is_terminal();
    let writes = todo.iter().map(|snapshot| {
        let namespace = snapshot.metadata.namespace.clone().unwrap_or_default();
        let name = snapshot.metadata.name.clone().unwrap_or_default();
        async move {
            let result = mark(connection, &namespace, &name).await;
            (format!("{namespace}/{name}"), size(snapshot), result)
        }
    });
    let mut results = futures::stream::iter(writes).buffer_unordered(CONCURRENCY);
    let mut count = 0;
    while let Some((snapshot, bytes, result)) = results.next().await {
        count += 1;
        match result {
            Ok(Marked::Now) => {
                report.marked += 1;
                report.bytes = report.bytes.saturating_add(bytes);
            }
            Ok(Marked::Gone) => report.gone += 1,
            Err(error) => report.failed.push(Failed {
                snapshot,
                error: error.to_string(),
            }),
        }
        if progress {
            eprint!("\r{count} of {} ", todo.len());
        }
    }
    if progress {
        eprintln!();
    }
    report.failed.sort_by(|a, b| a.snapshot.cmp(&b.snapshot));
}

enum Marked {
    Now,
    Gone,
}

async fn mark(connection: &Connection, namespace: &str, name: &str) -> Result<Marked> {
    let api: Api<Snapshot> = Api::namespaced(connection.client.clone(), namespace);
    let patch = Patch::Merge(json!({ "metadata": { "annotations": { names::SKIP_SNAPSHOT_CLEANUP: "" } } }));
    let params = PatchParams {
        field_manager: Some(MANAGER.to_owned()),
        ..PatchParams::default()
    };
    match api.patch(name, &params, &patch).await {
        Ok(_) => Ok(Marked::Now),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Marked::Gone),
        Err(error) => {
            let request = RequestInfo {
                verb: "patch",
                plural: "snapshots",
                name: Some(name),
                namespace: Some(namespace),
            };
            Err(request.failed(error))
        }
    }
}

fn render(report: &Rejected, wave: &Wave, style: Style) -> String {
    let verdict = match (report.failed.is_empty(), report.marked + report.already) {
        (true, _) => style.good("Rejected"),
        (false, 0) => style.bad("Not rejected:"),
        (false, _) => style.waits("Partially rejected:"),
    };
    let mut text = format!(
        "{verdict} {}: {} Snapshots annotated, {} already annotated",
        wave.title(),
        report.marked,
        report.already
    );
    if report.gone > 0 {
        text.push_str(&format!(", {} already removed", report.gone));
    }
    text.push_str(".\n");
    if report.marked + report.already > 0 {
        text.push_str(&format!(
            "{} of data is kept in the repository. It can be restored, and still counts against any backup \
             quota.\nThe Snapshots will be removed. The next repository scan lists the data as Discovered \
             Snapshots, which belong to no policy.\nTo delete the data later, let a re-created SnapshotPolicy \
             adopt it: see \"Delete retained snapshots\" in docs/deletion-protection.md.\n",
            bytes(report.bytes)
        ));
    }
    for failed in report.failed.iter().take(MAX_ERRORS_SHOWN) {
        text.push_str(&format!(
            "  {} {}: {}\n",
            style.bad("failed:"),
            failed.snapshot,
            failed.error
        ));
    }
    if report.failed.len() > MAX_ERRORS_SHOWN {
        text.push_str(&format!(
            "  and {} more\n",
            report.failed.len() - MAX_ERRORS_SHOWN
        ));
    }
    text.push_str(&format!(
        "To list the remaining held deletions:\n    {}\n",
        style.strong(&format!("kubectl holdfast waves{}", wave.scope()))
    ));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::waves::tests::{MESSAGE, repository, wave_of};

    #[test]
    fn failures_are_listed_and_counted() {
        let wave = wave_of(&repository("a", "main", "True", MESSAGE)).unwrap();
        let failed = |n: usize| Failed {
            snapshot: format!("a/s{n:02}"),
            error: "you may not patch snapshots in namespace a".into(),
        };
        let report = Rejected {
            marked: 3,
            already: 1,
            gone: 2,
            bytes: 2_048,
            failed: (0..12).map(failed).collect(),
            ..Rejected::default()
        };
        let text = render(&report, &wave, Style::PLAIN);
        assert!(
            text.contains("3 Snapshots annotated, 1 already annotated, 2 already removed.\n2.0 KiB"),
            "{text}"
        );
        assert!(
            text.contains("failed: a/s00: you may not patch") && text.contains("and 2 more"),
            "{text}"
        );
        assert!(text.contains("To delete the data later"), "{text}");
        let json: serde_json::Value = serde_json::to_value(&report).unwrap();
        assert_eq!(json["failed"][11]["snapshot"], "a/s11");
    }
}
