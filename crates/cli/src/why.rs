//! `kubectl holdfast why`: explains the state of a Snapshot's deletion and how to unblock it.
//!
//! The output combines the Snapshot's status with the deciding rule and its inputs ([`explain`]). For a
//! Snapshot that is not terminating, it previews the deletion. For a snapshot in the recycle bin, it shows the expiry.

mod explain;

use anyhow::Result;
use holdfast_api::bin::HoldReason;
use holdfast_api::snapshot::DeletionStatus;
use holdfast_api::{DeletedSnapshot, Snapshot, conditions, names};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use crate::connect::Connection;
use crate::deletions::{self, Deletion, State, argument};
use crate::objects;
use crate::output::{Output, wrap};
use crate::style::{Style, ago, bytes};
use crate::target::Target;
use explain::Explanation;

/// Arguments of `why`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The Snapshot, as NAME or snapshot/NAME. It may be in the recycle bin.
    #[arg(value_name = "SNAPSHOT")]
    object: String,
    /// Output format. `wide` adds the rule that decides, and its inputs.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    /// Namespace of the operator.
    #[arg(long, value_name = "NAMESPACE", default_value = names::OPERATOR_NAMESPACE)]
    operator_namespace: String,
}

/// Runs `why`.
pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    let name = &Target::any_snapshot(&args.object, &connection.namespace)?;
    let now = Timestamp::now();
    let snapshot: Snapshot = match objects::find(connection, name).await? {
        Some(snapshot) => snapshot,
        None => match deletions::find_entry(connection, name).await? {
            Some(entry) if args.output.is_structured() => {
                return args.output.serialize(&Deletion::of_entry(&entry));
            }
            Some(entry) => return Ok(wrap(&render_entry(&entry, now, style))),
            None => objects::get(connection, name).await?,
        },
    };
    let mut explanation = explain::read(connection, &snapshot, &args.operator_namespace, now).await?;
    explanation.wide = args.output == Output::Wide;
    match args.output {
        Output::Table | Output::Wide => Ok(wrap(&render(&snapshot, Some(&explanation), now, style))),
        Output::Json | Output::Yaml => args.output.serialize(&explain::json(&snapshot, &explanation)),
    }
}

/// Formats the explanation for a terminal.
fn render(snapshot: &Snapshot, explanation: Option<&Explanation>, now: Timestamp, style: Style) -> String {
    let metadata = &snapshot.metadata;
    let status = snapshot.status.clone().unwrap_or_default();
    let mut text = format!(
        "{}\n",
        style.strong(&format!(
            "Snapshot {}/{}",
            metadata.namespace.as_deref().unwrap_or_default(),
            metadata.name.as_deref().unwrap_or_default()
        ))
    );
    let mut line = |label: &str, value: String| text.push_str(&format!("  {label:<11}{value}\n"));
    if let Some(phase) = status.phase {
        line("phase", format!("{phase:?}"));
    }
    match &status.snapshot {
        Some(recorded) => {
            let size = status
                .stats
                .as_ref()
                .map_or_else(String::new, |stats| format!(", {}", bytes(stats.size_bytes)));
            line("data", format!("snapshot {}{size}", recorded.kopia_snapshot_id));
        }
        None => line("data", "none recorded".to_owned()),
    }
    if let Some(repository) = status.resolved.as_ref().and_then(|r| r.repository.as_ref()) {
        line("in", format!("{} {}", repository.kind.as_str(), repository.name));
    }
    text.push('\n');

    if let Some(lost) = true_condition(&status.conditions, conditions::STATUS_LOST) {
        text.push_str(&paragraph(
            style.waits("The Snapshot's status was lost"),
            lost,
            now,
        ));
    }
    let Some(deleted) = metadata.deletion_timestamp.as_ref().map(|time| time.0) else {
        text.push_str("The Snapshot is not being deleted.\n");
        text.push_str(&explanation.map_or_else(String::new, |explanation| explanation.text(true, style)));
        return text;
    };
    text.push_str(&format!(
        "Deletion was requested {} ({deleted}).\n\n",
        ago(deleted, now)
    ));

    let finalizers = metadata.finalizers.clone().unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == names::FINALIZER) {
        text.push_str(&format!(
            "Holdfast has removed its finalizer. The Snapshot still exists because of {}.\n",
            if finalizers.is_empty() {
                "pending cleanup by the API server".to_owned()
            } else {
                finalizers.join(", ")
            }
        ));
        return text;
    }
    let held = true_condition(&status.conditions, conditions::DELETION_HELD);
    let blocked = true_condition(&status.conditions, conditions::DELETION_BLOCKED);
    if let Some(held) = held
        && explanation.is_some_and(Explanation::ends_hold)
    {
        text.push_str(&format!(
            "{} ({}, since {}), and has since been approved or cancelled.\n\n",
            style.waits("The deletion was held"),
            held.reason,
            ago(held.last_transition_time.0, now)
        ));
    } else if let Some(held) = held {
        text.push_str(&paragraph(
            style.bad("Held by mass-deletion protection"),
            held,
            now,
        ));
        text.push_str(&commands(&Deletion::of_snapshot(snapshot), style));
    }
    if let Some(blocked) = blocked {
        text.push_str(&paragraph(style.waits("Deletion is blocked"), blocked, now));
    }
    if metadata
        .annotations
        .as_ref()
        .is_some_and(|annotations| annotations.contains_key(names::SKIP_SNAPSHOT_CLEANUP))
    {
        text.push_str(&format!(
            "{} is set: the Snapshot will be removed and its data kept, unless its delete Job has \
             already started.\n\n",
            names::SKIP_SNAPSHOT_CLEANUP
        ));
    }
    text.push_str(&explanation.map_or_else(String::new, |explanation| explanation.text(false, style)));
    match &status.deletion {
        Some(deletion) => text.push_str(&attempts(deletion, now)),
        None if held.is_none() && blocked.is_none() => text.push_str(
            "The operator has not processed this deletion yet. If this takes more than a few seconds, \
             check that it is running:\n  kubectl get pods -A -l app.kubernetes.io/name=holdfast\n",
        ),
        None => {}
    }
    text
}

fn true_condition<'a>(list: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions::get(list, kind).filter(|condition| condition.status == "True")
}

/// Formats a condition's reason, age and message under `title`.
fn paragraph(title: String, condition: &Condition, now: Timestamp) -> String {
    format!(
        "{title} ({}, since {}).\n  {}\n\n",
        condition.reason,
        ago(condition.last_transition_time.0, now),
        condition.message
    )
}

/// Explains a snapshot in the recycle bin.
fn render_entry(entry: &DeletedSnapshot, now: Timestamp, style: Style) -> String {
    let one = Deletion::of_entry(entry);
    let spec = &entry.spec;
    let status = entry.status.clone().unwrap_or_default();
    let expiry = format!("{:.0} ({})", spec.expires_at, ago(spec.expires_at, now));
    let state = match (one.state, entry.hold().map(|hold| hold.reason)) {
        (State::Undeleting, _) => "It is being undeleted.".to_owned(),
        (State::Deleting, _) => "Its data is being deleted.".to_owned(),
        (_, Some(HoldReason::LastSnapshot)) => {
            "It is the last snapshot of its source, so it does not expire without approval.".to_owned()
        }
        (_, Some(HoldReason::ThresholdExceeded)) => {
            "Too many days would lose their last snapshot, so it does not expire without approval.".to_owned()
        }
        (_, None) => format!("Its data is deleted after {expiry}."),
    };
    let mut text = format!(
        "{} has been in the recycle bin since {}, as DeletedSnapshot {}, with the cause {}.\n{state}\n\n",
        style.strong(&format!("Snapshot {}/{}", one.snapshot_namespace, one.snapshot)),
        ago(spec.snapshot.deleted_at, now),
        one.name,
        one.cause,
    );
    if !matches!(one.state, State::Undeleting | State::Deleting) {
        text.push_str(&commands(&one, style));
    }
    text + &status
        .deletion
        .map_or_else(String::new, |deletion| attempts(&deletion, now))
}

/// Formats the commands that undelete the snapshot and, if it is held, approve its deletion.
fn commands(one: &Deletion, style: Style) -> String {
    let undelete = format!(
        "kubectl holdfast undelete {}/{} -n {}",
        one.kind.to_lowercase(),
        one.name,
        one.namespace
    );
    let mut text = format!("To get the Snapshot back:\n    {}\n", style.strong(&undelete));
    if let Some(key) = one.repository.as_ref().filter(|_| one.state.is_held()) {
        let approve = style.strong(&format!("kubectl holdfast approve {}", argument(key)));
        text.push_str(&format!(
            "To review and approve all deletions held on its repository:\n    {approve}\n"
        ));
    }
    text + "\n"
}

/// Formats the results of previous delete Jobs.
fn attempts(deletion: &DeletionStatus, now: Timestamp) -> String {
    let mut text = String::new();
    match (&deletion.job, &deletion.outcome) {
        (Some(job), Some(outcome)) => {
            text.push_str(&format!("The delete Job {job} reported: {outcome}.\n"));
        }
        (Some(job), None) => text.push_str(&format!(
            "The delete Job {job} includes this Snapshot. The object is removed once a repository \
             listing confirms that the data is deleted.\n"
        )),
        (None, Some(outcome)) => text.push_str(&format!("The last delete Job reported: {outcome}.\n")),
        (None, None) => {}
    }
    if deletion.attempts > 0 {
        text.push_str(&format!("{} attempts failed", deletion.attempts));
        if let Some(error) = &deletion.last_error {
            text.push_str(&format!(", last error: {error}"));
        }
        text.push_str(".\n");
    }
    if let Some(next) = deletion.next_attempt_at {
        let when = if next > now {
            ago(next, now)
        } else {
            "with the next delete Job".to_owned()
        };
        text.push_str(&format!("The deletion will be retried {when}.\n"));
    }
    text
}

#[cfg(test)]
mod tests;
