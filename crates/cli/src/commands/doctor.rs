//! `kubectl holdfast doctor`: lists everything that is broken or waits for a user, with the command to run next.

use std::path::PathBuf;

use anyhow::Result;
use holdfast_api::{Snapshot, names};
use holdfast_core::units;
use serde_json::json;

use crate::backups::snapshots;
use crate::client::clock;
use crate::client::connect::{self, RequestInfo};
use crate::client::failure::{Code, failure};
use crate::client::objects::{self, Scope};
use crate::client::text::printable;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::{DELETES, Finding, Severity, checks, manifests};
use crate::terminal::findings::{affected, by_reason, count, headline, summary};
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
    /// Output format. `wide` shows each warning in full.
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
        // A file has no other command that shows its problems.
        let is_complete = args.output == Output::Wide || !args.filename.is_empty();
        render(&findings, &notes, is_complete, style)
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
    let operator = match inventory
        .read_operator(&connection, &args.operator_namespace)
        .await
    {
        Ok(deployment) => checks::operator(deployment.as_ref(), &args.operator_namespace),
        Err(error) if RequestInfo::forbidden(&error) => {
            inventory
                .notes
                .push("Not checked: you may not get the operator's Deployment.".to_owned());
            None
        }
        Err(error) => return Err(objects::failed("get", "deployments", namespace, error)),
    };
    let findings = checks::all_with(operator, &inventory, &args.operator_namespace, clock::now());
    inventory.notes.extend(
        inventory
            .restore_tests
            .iter()
            .map(|test| last_pass(test, clock::now())),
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
    if findings.iter().any(|finding| finding.severity == Severity::Error) {
        let note =
            "If Flux or Argo CD manages an object, make lasting changes to its spec and annotations in Git.";
        inventory.notes.push(note.to_owned());
    }
    Ok((findings, inventory.notes))
}

/// Shows the errors in full. Unless `is_complete`, it shows one warning for each reason, with its commands only if no
/// error is more urgent.
fn render(findings: &[Finding], notes: &[String], is_complete: bool, style: Style) -> String {
    let command = |command: &String| format!("  $ {}", style.strong(&printable(command)));
    let (full, brief): (Vec<_>, Vec<_>) = findings
        .iter()
        .partition(|finding| is_complete || finding.severity == Severity::Error);
    let mut lines = Vec::new();
    for finding in &full {
        lines.push(headline(finding, style));
        lines.push(format!("  {}", printable(&finding.message_above_commands())));
        lines.extend(affected(finding, is_complete));
        lines.extend(finding.commands.iter().map(command));
        lines.push(String::new());
    }
    for group in by_reason(brief.iter().copied()) {
        lines.extend(summary(&group, style));
        if full.is_empty() {
            // Advice to delete data needs the whole message.
            let safe = group[0].commands.iter().filter(|line| !line.contains(DELETES));
            lines.extend(safe.map(command));
            lines.push(String::new());
        }
    }
    if !full.is_empty() && !brief.is_empty() {
        lines.push(String::new());
    }
    lines.extend_from_slice(notes);
    lines.push(if findings.is_empty() {
        style.good("No problems found.")
    } else if brief.is_empty() {
        count(findings) + "."
    } else {
        count(findings) + ". To see each warning in full, add -o wide."
    });
    wrap(&lines.join("\n")) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::inventory::tests::{condition, now};

    #[test]
    fn errors_come_first_and_warnings_are_summarized() {
        let mut inventory = Inventory::default();
        for name in ["one", "two", "three"] {
            inventory.insert("SnapshotPolicy", name, 1, json!({}), json!({}));
        }
        let text = |inventory: &Inventory, is_complete| {
            let findings = checks::all(inventory, "ops", now());
            render(&findings, &[], is_complete, Style::PLAIN)
        };
        let warnings = text(&inventory, false);
        assert_eq!(warnings.matches("NoSchedule").count(), 1, "{warnings}");
        assert!(
            warnings.contains("Also for: snapshotpolicy/two, snapshotpolicy/three\n  $ "),
            "{warnings}"
        );

        let status =
            json!({ "conditions": [condition("Ready", "False", "BackendUnreachable", "No route.")] });
        inventory.insert("Repository", "vault", 1, json!({}), status);
        let both = text(&inventory, false);
        let (error, warnings) = both.split_once("WARNING").unwrap();
        assert!(error.starts_with("ERROR") && error.contains("  $ "), "{both}");
        assert!(
            !warnings.contains("  $ ") && warnings.contains("-o wide"),
            "{both}"
        );
        assert_eq!(text(&inventory, true).matches("WARNING").count(), 3);
    }

    #[test]
    fn patch_that_retains_the_volume_is_shown_once() {
        let message = r#"At risk. To keep the volume: kubectl patch pv v -p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'"#;
        let status =
            json!({ "conditions": [condition("StorageAtRisk", "True", "ReclaimPolicyDelete", message)] });
        let mut inventory = Inventory::default();
        inventory.insert("Repository", "vault", 1, json!({}), status);
        for is_complete in [false, true] {
            let text = render(
                &checks::all(&inventory, "ops", now()),
                &[],
                is_complete,
                Style::PLAIN,
            );
            assert_eq!(text.matches("kubectl patch pv").count(), 1, "{text}");
        }
    }
}
