//! Decides when to check that a SnapshotPolicy's backups are readable (`spec.verification`), and whether a
//! result satisfies the user's `successExpr`.

use crate::identity::expression;
use crate::schedule::{ScheduleError, Timetable};
use cel::Value;
use jiff::{SignedDuration, Timestamp};
use std::collections::HashMap;

const MAX_WAIT: SignedDuration = SignedDuration::from_hours(24);

/// The state of the quick or deep check of one source in one repository.
pub struct Check {
    /// Whether a backup has succeeded.
    pub has_backup: bool,
    /// Whether a user requested a run that has not finished yet.
    pub requested: bool,
    /// The end of the last run, or else the policy's creation time.
    pub since: Timestamp,
    /// The run times or a validation message; `None` if the check only runs on request.
    pub timetable: Option<Result<Timetable, String>>,
}

/// The checks to run, identified by the caller's keys.
pub struct Plan<K> {
    /// The due checks, longest overdue first. The first check that can start runs.
    pub due: Vec<K>,
    /// The time until another check is due, capped at 24 hours.
    pub wait: Option<SignedDuration>,
}

/// Selects the due checks among those that have a backup.
///
/// # Errors
/// The validation message of the first invalid schedule.
pub fn decide<K>(checks: Vec<(K, Check)>, now: Timestamp) -> Result<Plan<K>, String> {
    let mut runs = Vec::new();
    for (key, check) in checks {
        runs.extend(due_at(&check)?.filter(|_| check.has_backup).map(|at| (at, key)));
    }
    runs.sort_by_key(|(at, _)| *at);
    let (due, later): (Vec<_>, Vec<_>) = runs.into_iter().partition(|(at, _)| *at <= now);
    Ok(Plan {
        due: due.into_iter().map(|(_, key)| key).collect(),
        wait: later.first().map(|(at, _)| at.duration_since(now).min(MAX_WAIT)),
    })
}

/// The first scheduled time after the last run, so that missed runs collapse into one. A manual request is always due.
fn due_at(check: &Check) -> Result<Option<Timestamp>, String> {
    match &check.timetable {
        _ if check.requested => Ok(Some(Timestamp::UNIX_EPOCH)),
        None => Ok(None),
        Some(Ok(timetable)) => timetable.next_after(check.since).map(Some).map_err(describe),
        Some(Err(message)) => Err(message.clone()),
    }
}

/// Formats a schedule error without the field path of a SnapshotSchedule.
#[must_use]
pub fn describe(error: ScheduleError) -> String {
    error.to_string().replace("spec.schedule.", "")
}

/// The result of a run that found no damage. Unknown values are `None`, and an expression cannot read them.
pub struct Passed<'a> {
    /// Whether the run restored the newest snapshot.
    pub deep: bool,
    /// ID of the newest snapshot.
    pub snapshot_id: Option<&'a str>,
    /// Number of files in that snapshot.
    pub files: Option<u64>,
    /// Total size of those files in bytes.
    pub bytes: Option<u64>,
}

/// Applies `spec.verification.successExpr`, with the variables of Kopiur's API.
///
/// # Errors
/// A message for the user if the expression is false, invalid or cannot be evaluated.
pub fn check_success(text: &str, run: &Passed<'_>) -> Result<(), String> {
    let int = |count: Option<u64>| count.and_then(|n| i64::try_from(n).ok()).map(Value::Int);
    let tier = if run.deep { "deep" } else { "quick" };
    let stats = [
        ("files", int(run.files)),
        ("bytes", int(run.bytes)),
        ("errors", Some(Value::Int(0))),
    ];
    // Both engines authenticate the data that they restore, so a mismatch has already failed the run.
    let restored = [
        ("files", int(run.files)),
        ("checksumMatches", Some(Value::Bool(true))),
    ];
    let variables = [
        ("stats", object(&stats)),
        ("snapshot", object(&[("id", run.snapshot_id.map(Value::from))])),
        ("restored", if run.deep { object(&restored) } else { object(&[]) }),
        ("tier", Value::from(tier)),
    ];
    let problem = match expression::evaluate_bool(text, &variables) {
        Ok(true) => return Ok(()),
        Ok(false) => "is false".to_owned(),
        Err(error) => error,
    };
    let show = |count: Option<u64>| count.map_or_else(|| "unknown".to_owned(), |n| n.to_string());
    Err(format!(
        "spec.verification.successExpr {problem} (tier: {tier}, stats.files: {}, stats.bytes: {}). Check the \
         expression and the contents of the newest snapshot.",
        show(run.files),
        show(run.bytes)
    ))
}

/// A CEL map of the known fields.
fn object(fields: &[(&str, Option<Value>)]) -> Value {
    let known: HashMap<&str, Value> = fields
        .iter()
        .filter_map(|(name, value)| Some((*name, value.clone()?)))
        .collect();
    known.into()
}
