//! `kubectl holdfast quota write-off`: stops counting stored backup data against quota, without deleting it.
//!
//! Nothing is written until every named Artifact is eligible and the user confirms. Each patch is conditional
//! on the resourceVersion shown to the user. The command is idempotent.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, anyhow};
use holdfast_api::ledger::{Artifact, ArtifactStatus};
use holdfast_api::names;
use holdfast_core::units;
use holdfast_quota_core::convert;
use holdfast_quota_core::transitions::{WriteOff, write_off};
use holdfast_quota_core::{Change, Ledger, Record, State};
use http::StatusCode;
use jiff::{SignedDuration, Timestamp};
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde::Serialize;

use super::permissions::{self, Permission};
use super::read::list_request;
use super::{render, report};
use crate::client::MANAGER;
use crate::client::clock;
use crate::client::connect::{Connection, RequestInfo, list};
use crate::client::failure::{Code, failure};
use crate::client::patch::MergePatch;
use crate::terminal::output::{Output, print_stderr};
use crate::terminal::prompt;
use crate::terminal::style::{Style, bytes};

/// Arguments of `quota write-off`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Names of the Artifacts, as shown by `kubectl holdfast quota -o wide`.
    #[arg(
        value_name = "ARTIFACT",
        required_unless_present = "Selector",
        conflicts_with = "Selector"
    )]
    artifacts: Vec<String>,
    #[command(flatten)]
    selector: Selector,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

// Not a doc comment: clap would use it as the command's description.
#[derive(Debug, clap::Args)]
struct Selector {
    /// Select all backups of the namespace that no Backup object references.
    #[arg(long)]
    all: bool,
    /// Like --all, but only backups of the application with this name.
    #[arg(long, value_name = "NAME")]
    application: Option<String>,
    /// Like --all, but only backups of this strategy kind, such as CNPG.
    #[arg(long, value_name = "KIND")]
    strategy: Option<String>,
    /// Like --all, but only backups in the repository with this unique ID, as `kubectl holdfast doctor` prints it.
    #[arg(long, value_name = "ID")]
    repository: Option<String>,
    /// Like --all, but only backups older than this, such as 720h.
    #[arg(long, value_name = "DURATION")]
    older_than: Option<SignedDuration>,
}

impl Selector {
    fn matches(&self, record: &Record, now: Timestamp) -> bool {
        let kind = record.subject.strategy().map(|strategy| &strategy.kind);
        let age = record.backup_time().map(|at| now.duration_since(at));

        matches!(record.state, State::Retained | State::PendingPurge)
            && !record.is_prefix()
            && self
                .application
                .as_ref()
                .is_none_or(|name| *name == record.application.name)
            && self
                .repository
                .as_deref()
                .is_none_or(|id| record.repository() == Some(id))
            && self.strategy.as_ref().is_none_or(|wanted| kind == Some(wanted))
            && self
                .older_than
                .is_none_or(|minimum| age.is_some_and(|age| age >= minimum))
    }
}

impl Args {
    /// The names given, or else those that the selectors match. Directories must be named explicitly, because
    /// they can hold current backups.
    pub fn names(&self, ledger: &Ledger, namespace: &str, now: Timestamp) -> Vec<String> {
        if !self.artifacts.is_empty() {
            return self.artifacts.clone();
        }

        ledger
            .of_namespace(namespace)
            .filter(|record| self.selector.matches(record, now))
            .map(|record| record.name.clone())
            .collect()
    }
}

const PERMISSIONS: [Permission; 2] = [
    Permission {
        verb: names::WRITE_OFF_VERB,
        plural: "artifacts",
        subresource: None,
    },
    Permission {
        verb: "patch",
        plural: "artifacts",
        subresource: Some("status"),
    },
];

/// The planned outcome for each requested Artifact.
#[derive(Debug, Default)]
pub struct WriteOffPlan {
    /// The records after the write-off.
    pub write: Vec<Record>,
    /// The names of the Artifacts that are already uncharged.
    pub already: Vec<String>,
    /// Error messages for ineligible Artifacts.
    pub rejected: Vec<String>,
}

/// Plans the write-off, ignoring duplicate names.
pub fn plan(ledger: &Ledger, requested: &[String], username: &str, now: Timestamp) -> WriteOffPlan {
    let mut plan = WriteOffPlan::default();
    let mut known = BTreeSet::new();
    for name in requested.iter().filter(|name| known.insert(name.as_str())) {
        match write_off(ledger, name, username, now) {
            WriteOff::Done(Change::Write(record)) => plan.write.push(*record),
            WriteOff::Done(Change::Remove { name, .. }) => plan.rejected.push(format!(
                "internal error: the write-off would delete the quota record (Artifact) {name}"
            )),
            WriteOff::Already(_) => plan.already.push(name.clone()),
            WriteOff::Rejected(message) => plan.rejected.push(message),
        }
    }
    plan
}

/// The result of the command.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct WriteOffReport {
    written_off: Vec<report::Item>,
    already: Vec<String>,
    failed: Vec<String>,
    bytes: i64,
}

/// Runs `quota write-off`.
pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    let api: Api<Artifact> = Api::all(connection.client.clone());
    let objects = read(&api, &args.artifacts).await?;
    let username = permissions::username(connection).await?;
    let ledger = Ledger::of(objects.iter().map(convert::record));
    let names = args.names(&ledger, &connection.namespace, clock::now());

    let mut plan = plan(&ledger, &names, &username, clock::now());
    plan.rejected.extend(missing_status_errors(&objects, &names));
    if !plan.rejected.is_empty() {
        return Err(anyhow!("nothing was written off: {}", plan.rejected.join("; ")));
    }

    if !plan.write.is_empty() {
        for record in &plan.write {
            permissions::require_permissions(
                connection,
                "write off the quota record",
                &record.name,
                &PERMISSIONS,
            )
            .await?;
        }
        print_stderr(&preview(&plan, &ledger));
        prompt::confirm(&prompt_text(&plan.write), args.yes)?;
    }

    let output = write_all(&api, &objects, &plan).await;
    if !output.failed.is_empty() {
        return Err(write_error(&output));
    }
    match args.output {
        Output::Json | Output::Yaml | Output::Name => args.output.serialize(&output),
        Output::Table | Output::Wide => Ok(summary(&output, style)),
    }
}

/// An error message for each `requested` Artifact that has no status yet.
fn missing_status_errors(objects: &[Artifact], requested: &[String]) -> Vec<String> {
    objects
        .iter()
        .filter(|object| object.status.is_none())
        .filter_map(|object| object.metadata.name.as_ref())
        .filter(|name| requested.contains(name))
        .map(|name| {
            format!(
                "the quota record (Artifact) {name} has no status yet, so it cannot be excluded from the quota: \
                 try again in a moment"
            )
        })
        .collect()
}

/// Writes each planned record, also after one has failed.
async fn write_all(api: &Api<Artifact>, objects: &[Artifact], plan: &WriteOffPlan) -> WriteOffReport {
    let mut output = WriteOffReport {
        already: plan.already.clone(),
        ..WriteOffReport::default()
    };

    for record in &plan.write {
        let object = objects
            .iter()
            .find(|object| object.metadata.name.as_ref() == Some(&record.name));
        match write(api, object, record).await {
            Ok(()) => {
                output.bytes = output.bytes.saturating_add(record.size.bytes.unwrap_or(0));
                output.written_off.push(report::item(record));
            }
            Err(error) => output.failed.push(format!("{}: {error:#}", record.name)),
        }
    }

    output
}

/// Fetches the named Artifacts, or all of them if none is named.
async fn read(api: &Api<Artifact>, requested: &[String]) -> Result<Vec<Artifact>> {
    if requested.is_empty() {
        return list(api)
            .await
            .map_err(|error| list_request("artifacts").failed(error));
    }

    let mut objects = Vec::new();
    for name in requested.iter().collect::<BTreeSet<_>>() {
        let request = RequestInfo {
            verb: "get",
            plural: "artifacts",
            name: Some(name),
            namespace: None,
        };
        // `plan` reports missing names together with the other errors.
        if let Some(object) = api.get_opt(name).await.map_err(|error| request.failed(error))? {
            objects.push(object);
        }
    }
    Ok(objects)
}

/// A table of the Artifacts to write off, in their current state.
fn preview(plan: &WriteOffPlan, ledger: &Ledger) -> String {
    let items: Vec<report::Item> = plan
        .write
        .iter()
        .filter_map(|record| ledger.get(&record.name))
        .map(report::item)
        .collect();
    render::largest(&items)
}

/// The confirmation prompt.
pub fn prompt_text(records: &[Record]) -> String {
    let namespaces: BTreeSet<&str> = records.iter().map(Record::namespace).collect();
    let known: i64 = records
        .iter()
        .filter_map(|record| record.size.bytes)
        .fold(0, i64::saturating_add);
    let unknown = records
        .iter()
        .filter(|record| record.size.bytes.is_none())
        .count();
    let unknown = if unknown > 0 {
        format!(" and {unknown} of unknown size")
    } else {
        String::new()
    };

    format!(
        "{}, {}{unknown}, will no longer count against the quota of {}. The data is not deleted.",
        units::count(records.len(), "quota record"),
        bytes(known),
        namespaces.into_iter().collect::<Vec<_>>().join(", ")
    )
}

/// The status with only the write-off fields changed.
pub fn written_off_status(before: &ArtifactStatus, record: &Record) -> ArtifactStatus {
    let desired = convert::status(record);
    let mut after = before.clone();
    after.state = desired.state;
    after.reason = desired.reason;
    after.message = desired.message;
    after.written_off_by = desired.written_off_by;
    after.times.released_at = desired.times.released_at;
    after
}

async fn write(api: &Api<Artifact>, object: Option<&Artifact>, record: &Record) -> Result<()> {
    const INCOMPLETE: &str =
        "the quota record (Artifact) has no status or resourceVersion; run the command again";
    let object = object
        .filter(|object| object.metadata.resource_version.is_some())
        .context(INCOMPLETE)?;
    let before = object.status.as_ref().context(INCOMPLETE)?;

    let patch = MergePatch::of(object, |object| {
        object.status = Some(written_off_status(before, record))
    });
    if patch.is_empty() {
        return Ok(());
    }

    let patch = patch.if_unchanged(&object.metadata);
    let params = PatchParams {
        field_manager: Some(MANAGER.to_owned()),
        ..PatchParams::default()
    };
    let requested = RequestInfo {
        verb: "patch",
        plural: "artifacts",
        name: Some(&record.name),
        namespace: None,
    };

    match api
        .patch_status(&record.name, &params, &Patch::Merge(patch))
        .await
    {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == StatusCode::CONFLICT => Err(anyhow!(
            "the quota record (Artifact) changed after it was displayed; review it and run the command \
             again"
        )),
        Err(error) => Err(requested.failed(error)),
    }
}

fn summary(output: &WriteOffReport, style: Style) -> String {
    if output.written_off.is_empty() && output.already.is_empty() {
        return "No quota record (Artifact) matches the selectors.\n".to_owned();
    }

    let mut text = String::new();
    if !output.written_off.is_empty() {
        text.push_str(&format!(
            "{} {}, {}. No data was deleted.\n",
            style.good("Written off:"),
            units::count(output.written_off.len(), "quota record"),
            bytes(output.bytes)
        ));
    }
    if !output.already.is_empty() {
        text.push_str(&format!(
            "Already excluded from quota: {}.\n",
            output.already.join(", ")
        ));
    }
    text
}

fn write_error(output: &WriteOffReport) -> anyhow::Error {
    let failed = output.failed.join("; ");
    if output.written_off.is_empty() {
        return anyhow!("nothing was written off: {failed}");
    }

    let done: Vec<&str> = output.written_off.iter().map(|item| item.name.as_str()).collect();
    failure(
        Code::Partial,
        format!("written off: {}; not written off: {failed}", done.join(", ")),
    )
}
