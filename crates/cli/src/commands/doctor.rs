//! `kubectl holdfast doctor`: lists everything that is broken or waits for a user, with the command to run next.

use std::path::PathBuf;

use anyhow::Result;
use holdfast_api::{Snapshot, names};
use holdfast_core::units;
use jiff::Timestamp;
use serde_json::json;

use crate::client::connect::{self, RequestInfo};
use crate::client::diagnosis::{Finding, Severity, checks, manifests};
use crate::client::failure::{Code, failure};
use crate::client::inventory::Inventory;
use crate::client::objects::{self, Scope};
use crate::client::snapshots;
use crate::client::text::printable;
use crate::terminal::findings::{count, headline};
use crate::terminal::output::{Output, print, wrap};
use crate::terminal::restore_test::last_pass;
use crate::terminal::style::Style;

const EXAMPLES: &str = "Exits with 6 if there are errors; warnings alone do not fail. The label selector applies to SnapshotPolicies.
In the suggested commands, replace uppercase placeholders such as FILE. Commands that delete data are marked DELETES DATA.

Examples:
  kubectl holdfast doctor -A
  kubectl holdfast doctor -f manifests/
  kubectl kustomize apps/ | kubectl holdfast doctor -f -";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    scope: Scope,
    /// Check manifests without a cluster: a file, a directory tree, or - for stdin. Can be repeated.
    #[arg(short, long, value_name = "PATH", conflicts_with_all = ["selector", "all_namespaces"])]
    filename: Vec<PathBuf>,
    /// Namespace of the operator.
    #[arg(long, value_name = "NAMESPACE", default_value = names::OPERATOR_NAMESPACE)]
    operator_namespace: String,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

pub async fn run(connection: &connect::Args, args: &Args, style: Style) -> Result<String> {
    let (findings, notes) = if args.filename.is_empty() {
        check_cluster(connection, args).await?
    } else {
        manifests::check(&args.filename)?
    };
    let text = if args.output.is_structured() {
        args.output
            .serialize(&json!({ "findings": findings, "notes": notes }))?
    } else {
        render(&findings, &notes, style)
    };
    if findings
        .iter()
        .all(|finding| finding.severity == Severity::Warning)
    {
        return Ok(text);
    }
    print(&text)?;
    Err(failure(
        Code::Unhealthy,
        "some problems need attention".to_owned(),
    ))
}

async fn check_cluster(connection: &connect::Args, args: &Args) -> Result<(Vec<Finding>, Vec<String>)> {
    let connection = connection.connect()?;
    let mut inventory = Inventory::read(&connection, &args.scope).await?;
    inventory.read_passwords(&connection).await;
    let namespace = Some(args.operator_namespace.as_str());
    let mut findings = Vec::new();
    match inventory
        .read_operator(&connection, &args.operator_namespace)
        .await
    {
        Ok(deployment) => findings.extend(checks::operator(deployment.as_ref(), &args.operator_namespace)),
        Err(error) if RequestInfo::forbidden(&error) => {
            inventory
                .notes
                .push("Not checked: you may not get the operator's Deployment.".to_owned());
        }
        Err(error) => return Err(objects::failed("get", "deployments", namespace, error)),
    }
    findings.extend(checks::all(
        &inventory,
        &args.operator_namespace,
        Timestamp::now(),
    ));
    inventory.notes.extend(
        inventory
            .restore_tests
            .iter()
            .map(|test| last_pass(test, Timestamp::now())),
    );
    let unmanaged = inventory.iter::<Snapshot>();
    let unmanaged = unmanaged
        .filter(|s| snapshots::policy(s).is_none() && snapshots::is_restore_point(s))
        .count();
    if unmanaged > 0 {
        let count = units::count(unmanaged, "restore point");
        inventory.notes.push(format!(
            "No policy manages {count}. Such backups can be restored, and do not expire."
        ));
    }
    if !inventory.unused_repositories.is_empty() {
        let note = "Not checked: ClusterRepositories that this namespace does not use. Add -A to check them.";
        inventory.notes.push(note.to_owned());
    }
    inventory.notes.push(format!(
        "Checked the backup objects {}.",
        args.scope.describe(&connection)
    ));
    if !findings.is_empty() {
        let note =
            "If Flux or Argo CD manages an object, make lasting changes to its spec and annotations in Git.";
        inventory.notes.push(note.to_owned());
    }
    Ok((findings, inventory.notes))
}

fn render(findings: &[Finding], notes: &[String], style: Style) -> String {
    let mut lines = Vec::new();
    for finding in findings {
        lines.extend([
            headline(finding, style),
            format!("  {}", printable(&finding.message_above_commands())),
        ]);
        lines.extend(
            finding
                .commands
                .iter()
                .map(|command| format!("  $ {}", style.strong(&printable(command)))),
        );
        lines.push(String::new());
    }
    lines.extend_from_slice(notes);
    lines.push(if findings.is_empty() {
        style.good("No problems found.")
    } else {
        count(findings) + "."
    });
    wrap(&lines.join("\n")) + "\n"
}
