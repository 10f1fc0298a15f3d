//! `kubectl holdfast doctor`: lists everything that is broken or waits for a user, with the command to run next.

pub mod checks;
mod fixes;
mod manifests;

use std::path::PathBuf;

use anyhow::Result;
use holdfast_api::names;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::json;

use crate::connect::{self, RequestInfo};
use crate::failure::{Code, failure};
use crate::inventory::Inventory;
use crate::objects::{self, Scope};
use crate::output::{Output, printable};
use crate::style::Style;
pub use fixes::word;

const EXAMPLES: &str = "Exits with 6 if there are errors; warnings alone do not fail. The label selector applies to SnapshotPolicies.
In the suggested commands, replace uppercase placeholders such as FILE. Commands that delete data are marked DELETES DATA.

Examples:
  kubectl holdfast doctor -A
  kubectl holdfast doctor -f manifests/
  kubectl kustomize apps/ | kubectl holdfast doctor -f -";

/// Arguments of `doctor`.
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

/// How urgent a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Severity {
    /// Broken, or waiting for a user.
    Error,
    /// A risk that may be intended.
    Warning,
}

/// One problem.
#[derive(Debug, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// The object as kubectl arguments, or a file name.
    pub object: String,
    pub reason: String,
    pub message: String,
    /// Commands that fix the problem or, if the cause is outside the cluster, show its details.
    pub commands: Vec<String>,
    /// Number of other Snapshots of the same policy with this problem.
    pub similar: usize,
}

impl Finding {
    fn new(severity: Severity, object: &str, reason: impl std::fmt::Display, message: &str) -> Self {
        Self {
            severity,
            object: object.to_owned(),
            reason: reason.to_string(),
            message: message.to_owned(),
            commands: Vec::new(),
            similar: 0,
        }
    }

    fn command(mut self, command: String) -> Self {
        self.commands.push(command);
        self
    }

    /// Splits the message into its first sentence, with the period, and the rest.
    pub fn split_message(&self) -> (&str, &str) {
        let end = self.message.find(". ").map_or(self.message.len(), |at| at + 1);
        let (first, rest) = self.message.split_at(end);
        (first.trim_end(), rest.trim_start())
    }

    /// The severity, object and reason on one line.
    pub fn headline(&self, style: Style) -> String {
        let label = match self.severity {
            Severity::Error => style.bad("ERROR"),
            Severity::Warning => style.waits("WARNING"),
        };
        let more = if self.similar == 0 {
            String::new()
        } else {
            format!(" (and {} more)", self.similar)
        };
        // Only commands need the API group.
        let object = self
            .object
            .replacen(&format!(".{}/", holdfast_api::names::GROUP), "/", 1);
        format!(
            "{label} {}{more}: {}",
            printable(&object),
            printable(&self.reason)
        )
    }
}

/// For example, `1 error, 2 warnings`.
pub fn count(findings: &[Finding]) -> String {
    let parts = [(Severity::Error, "error"), (Severity::Warning, "warning")].map(|(severity, noun)| {
        let number = findings
            .iter()
            .filter(|finding| finding.severity == severity)
            .count();
        format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
    });
    parts.join(", ")
}

/// Runs `doctor`.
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
    crate::print(&text)?;
    Err(failure(
        Code::Unhealthy,
        "some problems need attention".to_owned(),
    ))
}

async fn check_cluster(connection: &connect::Args, args: &Args) -> Result<(Vec<Finding>, Vec<String>)> {
    let connection = connection.connect().await?;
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
    if !inventory.unused_repositories.is_empty() {
        let note = "Not checked: ClusterRepositories that this namespace does not use. Add -A to check them.";
        inventory.notes.push(note.to_owned());
    }
    inventory.notes.push(format!(
        "Checked the backup objects {}.",
        args.scope
            .describe(&connection)
            .replace("any namespace", "all namespaces")
    ));
    Ok((findings, inventory.notes))
}

fn render(findings: &[Finding], notes: &[String], style: Style) -> String {
    let mut lines = Vec::new();
    for finding in findings {
        lines.extend([
            finding.headline(style),
            format!("  {}", printable(&finding.message)),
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
    crate::output::wrap(&lines.join("\n")) + "\n"
}
