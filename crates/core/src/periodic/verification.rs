//! Decides whether the result of a verification satisfies the user's `spec.verification.successExpr`.

use crate::identity::expression;
use crate::ids::SnapshotId;
use cel::Value;
use std::collections::HashMap;

/// The result of a run that found no damage. Unknown values are `None`, and an expression cannot read them.
pub struct Passed<'a> {
    /// Whether the run restored the newest snapshot.
    pub deep: bool,
    /// ID of the newest snapshot.
    pub snapshot_id: Option<&'a SnapshotId>,
    /// Number of files in that snapshot.
    pub files: Option<u64>,
    /// Total size of those files in bytes.
    pub bytes: Option<u64>,
}

/// A run that does not satisfy `spec.verification.successExpr`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "spec.verification.successExpr {problem} (tier: {tier}, stats.files: {}, stats.bytes: {}). Check the \
     expression and the contents of the newest backup.",
    count_text(self.files),
    count_text(self.bytes)
)]
pub struct Rejected {
    problem: String,
    tier: &'static str,
    files: Option<u64>,
    bytes: Option<u64>,
}

/// Applies `spec.verification.successExpr`, with the variables of Kopiur's API.
///
/// # Errors
/// If the expression is false, invalid or cannot be evaluated.
pub fn check_success(text: &str, run: &Passed<'_>) -> Result<(), Rejected> {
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
        (
            "snapshot",
            object(&[("id", run.snapshot_id.map(|id| Value::from(id.as_str())))]),
        ),
        ("restored", if run.deep { object(&restored) } else { object(&[]) }),
        ("tier", Value::from(tier)),
    ];

    let problem = match expression::evaluate_bool(text, &variables) {
        Ok(true) => return Ok(()),
        Ok(false) => "is false".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Rejected {
        problem,
        tier,
        files: run.files,
        bytes: run.bytes,
    })
}

fn count_text(count: Option<u64>) -> String {
    count.map_or_else(|| "unknown".to_owned(), |count| count.to_string())
}

/// A CEL integer, if the count is known.
fn int(count: Option<u64>) -> Option<Value> {
    i64::try_from(count?).ok().map(Value::Int)
}

/// A CEL map of the known fields.
fn object(fields: &[(&str, Option<Value>)]) -> Value {
    let known: HashMap<&str, Value> = fields
        .iter()
        .filter_map(|(name, value)| Some((*name, value.clone()?)))
        .collect();
    known.into()
}
