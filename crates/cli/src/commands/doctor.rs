//! `kubectl holdfast doctor`: lists everything that is broken or waits for a user, with the command to run next.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use holdfast_api::shared::RepositoryKind;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use serde_json::json;
use tokio::time::Instant;

use crate::client::clock;
use crate::client::connect::{self, Connection};
use crate::client::failure::{Code, failure};
use crate::client::objects::Scope;
use crate::client::text::printable;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::operator::OperatorArgs;
use crate::diagnosis::{Finding, Risk, Severity, Step, checks, health, manifests, unmanaged};
use crate::terminal::findings::{MAX_NAMES, affected, by_reason, count, headline, summary};
use crate::terminal::output::{Output, print};
use crate::terminal::restore_test::last_pass;
use crate::terminal::style::Style;
use crate::terminal::{choose, spinner, transcript};

/// How long the command waits for a scan.
const SCAN_TIMEOUT: Duration = Duration::from_secs(120);

const EXAMPLES: &str = "Exits with 6 if there are errors, and with 5 if some backups stay unlisted or some PVCs unchecked. The label selector applies to SnapshotPolicies.
In the suggested commands, replace uppercase placeholders such as FILE. The safe remedy is first, and others are marked \
DELETES DATA or WIDENS ACCESS. If Flux or Argo CD manages an object, make lasting changes to it in Git.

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
    #[command(flatten)]
    operator: OperatorArgs,
    /// Output format. `wide` shows each warning in full.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// The result of the checks.
struct Diagnosis {
    findings: Vec<Finding>,
    notes: Vec<String>,
    has_incomplete_list: bool,
    /// What was checked, such as "in namespace shop".
    place: String,
}

impl Diagnosis {
    /// A loss may show only once the operator has listed the backups and evaluated the PVCs.
    fn failure(&self) -> Option<(Code, &str)> {
        let is_behind =
            self.has_incomplete_list || self.findings.iter().any(|f| f.reason.is(Reason::NotReconciled));
        if self.findings.iter().any(|f| f.severity == Severity::Error) {
            return Some((Code::Unhealthy, "some problems need attention"));
        }
        is_behind.then_some((Code::Partial, "not everything could be checked"))
    }
}

/// Checks the cluster or the manifests.
///
/// # Errors
/// Fails if they cannot be read, and with [`Code::Unhealthy`] if a finding is an error.
pub async fn run(connection: &connect::Args, args: &Args, style: Style) -> Result<String> {
    let diagnosis = if args.filename.is_empty() {
        let (connection, deadline) = (connection.connect()?, Instant::now() + SCAN_TIMEOUT);
        loop {
            let diagnosis = check_cluster(&connection, args).await?;
            if !matches!(diagnosis.failure(), Some((Code::Partial, _))) || Instant::now() >= deadline {
                break diagnosis;
            }
            spinner::describe("Waiting until the operator has checked all backups.");
            tokio::time::sleep(health::PUBLISHING_DELAY.unsigned_abs()).await;
        }
    } else {
        let manifests::Checked { findings, notes } = manifests::check(&args.filename)?;
        Diagnosis {
            findings,
            notes,
            has_incomplete_list: false,
            place: "in the manifests".to_owned(),
        }
    };
    let Diagnosis { findings, notes, .. } = &diagnosis;

    let text = if args.output.is_structured() {
        args.output
            .serialize(&json!({ "findings": findings, "notes": notes }))?
    } else {
        render(&diagnosis, args, style)
    };

    let Some((code, message)) = diagnosis.failure() else {
        return Ok(text);
    };
    print(&text)?;
    Err(failure(code, message.to_owned()))
}

async fn check_cluster(connection: &Connection, args: &Args) -> Result<Diagnosis> {
    let read = || Inventory::read_up_to_date(connection, &args.scope, &args.operator.operator_namespace);
    let mut inventory = read().await?;

    // Only a scan shows whether another cluster has taken further backups.
    let shared = checks::other_clusters::shared_repositories(&inventory, clock::now());
    for repository in &shared {
        if !choose::refresh(connection, repository, Some(Instant::now() + SCAN_TIMEOUT)).await {
            transcript::warn("another cluster may have taken backups since the last scan.");
        }
    }
    if !shared.is_empty() {
        inventory = read().await?;
    }
    let now = clock::now();

    let mut notes = inventory.notes();
    notes.extend(checks::empty_starts::notices(&inventory, now));
    notes.extend(checks::repositories::notices(&inventory, now));
    notes.extend(checks::misdated::notice(&inventory, now));
    // These notices count backups.
    if !inventory.is_being_listed() {
        notes.extend(unmanaged::notices(&inventory, args.output != Output::Table));
    }
    if args.output != Output::Table {
        notes.extend(background(&inventory, now));
    }
    Ok(Diagnosis {
        findings: checks::all(&inventory, now),
        notes,
        has_incomplete_list: !inventory.incomplete_lists.is_empty(),
        place: args.scope.describe(connection),
    })
}

/// Facts that are no problem, and that the default output omits.
fn background(inventory: &Inventory, now: Timestamp) -> Vec<String> {
    let mut notes: Vec<_> = inventory
        .restore_tests
        .iter()
        .map(|test| last_pass(test, now))
        .collect();

    if !inventory.unused_repositories.is_empty() {
        let note = "Not checked: ClusterRepositories that this namespace does not use. Add -A to check them.";
        notes.push(note.to_owned());
    }
    let mut used = inventory
        .objects
        .iter()
        .filter_map(|object| object.repository_ref());
    if inventory.lacks_cluster_repositories && used.any(|used| used.kind == RepositoryKind::ClusterRepository)
    {
        notes.push(
            "Not checked: the ClusterRepositories in use, except for their effect on backups.".to_owned(),
        );
    }
    notes
}

fn command_line(step: &Step, style: Style) -> String {
    format!("  $ {}", style.strong(&printable(&step.to_string())))
}

/// Shows the errors in full. By default, it shows one warning for each reason, with its safe commands.
fn render(diagnosis: &Diagnosis, args: &Args, style: Style) -> String {
    let Diagnosis {
        findings,
        notes,
        place,
        ..
    } = diagnosis;
    // A file has no other command that shows its problems.
    let is_complete = args.output == Output::Wide || !args.filename.is_empty();
    let (full, brief): (Vec<_>, Vec<_>) = findings
        .iter()
        .partition(|finding| is_complete || finding.severity == Severity::Error);

    let mut lines = Vec::new();
    for finding in &full {
        lines.push(headline(finding, style));
        lines.push(format!("  {}", printable(&finding.message.to_string())));
        let limit = if is_complete { usize::MAX } else { MAX_NAMES };
        lines.extend(affected(finding, limit));
        lines.extend(finding.commands.iter().map(|step| command_line(step, style)));
        lines.push(String::new());
    }

    for group in by_reason(brief.iter().copied()) {
        lines.extend(summary(&group, style));
        // Advice to delete data needs the whole message.
        let safe = group[0]
            .commands
            .iter()
            .filter(|step| step.risk != Some(Risk::DeletesData));
        lines.extend(safe.map(|step| command_line(step, style)));
        lines.push(String::new());
    }

    lines.extend_from_slice(notes);
    lines.push(if findings.is_empty() && diagnosis.failure().is_none() {
        style.good(&format!("No problems found {place}."))
    } else if brief.is_empty() {
        format!("{} {place}.", count(findings))
    } else {
        format!(
            "{} {place}. To see each warning in full, add -o wide.",
            count(findings)
        )
    });
    lines.join("\n") + "\n"
}
