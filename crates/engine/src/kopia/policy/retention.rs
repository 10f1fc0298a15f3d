//! Keeps kopia's own retention from expiring Holdfast's backups. Any other client applies it when it backs up the source.

use super::{Policies, list};
use crate::kopia::command::{Access, Call, Session};
use crate::kopia::{Connection, is_unambiguous, output};
use crate::{EngineError, ErrorClass, SourceId};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A `keep-latest` value that no source reaches.
const UNLIMITED: u64 = 2_147_483_647;

const SOURCES_PER_CALL: usize = 100;

/// Flags that disable kopia's retention.
const KEEP_ALL: [&str; 7] = [
    "--keep-latest=2147483647",
    "--keep-hourly=0",
    "--keep-daily=0",
    "--keep-weekly=0",
    "--keep-monthly=0",
    "--keep-annual=0",
    "--ignore-identical-snapshots=false",
];

/// The policy that [`KEEP_ALL`] gives a source. No kopia server backs it up on a schedule either.
pub(in crate::kopia) fn keep_all() -> Value {
    json!({
        "retention": {
            "keepLatest": UNLIMITED,
            "keepHourly": 0,
            "keepDaily": 0,
            "keepWeekly": 0,
            "keepMonthly": 0,
            "keepAnnual": 0,
            "ignoreIdenticalSnapshots": false,
        },
        "scheduling": { "manual": true },
    })
}

fn keeps_all(policy: &Value) -> bool {
    policy["retention"]["keepLatest"].as_u64() >= Some(UNLIMITED)
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct EffectivePolicy {
    retention: Retention,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Retention {
    keep_latest: Option<u64>,
    keep_hourly: Option<u64>,
    keep_daily: Option<u64>,
    keep_weekly: Option<u64>,
    keep_monthly: Option<u64>,
    keep_annual: Option<u64>,
}

impl Retention {
    /// kopia keeps everything when all counts are zero.
    fn expires(&self) -> bool {
        let latest = self.keep_latest.unwrap_or(0);
        let others = [
            self.keep_hourly,
            self.keep_daily,
            self.keep_weekly,
            self.keep_monthly,
            self.keep_annual,
        ];
        latest < UNLIMITED && (latest > 0 || others.into_iter().flatten().any(|count| count > 0))
    }
}

impl Connection {
    /// Corrects the source's own policy if it expires backups. Returns true if there is none, which the backup then adds.
    ///
    /// # Errors
    /// If kopia fails, or the change has no effect. No snapshot may be taken then.
    pub(in crate::kopia) fn keep_all(&self, policies: &Policies) -> Result<bool, EngineError> {
        const CONTEXT: &str = "cannot set the kopia policy of the source";

        if policies.own.iter().all(keeps_all) {
            return Ok(policies.own.is_empty());
        }

        // Of two policies for one source, kopia prefers the older, so adding one would not do.
        let name = policies.source.to_string();
        self.connect_for_writing(CONTEXT)?;
        let arguments = ["policy", "set", &name].into_iter().chain(KEEP_ALL);
        self.session
            .run_checked(&Call::new(CONTEXT, Access::ReadWrite, arguments))?;

        let now = self.policies(&policies.source)?;
        if now.own.iter().all(keeps_all) {
            return Ok(now.own.is_empty());
        }
        Err(EngineError::new(
            ErrorClass::Failed,
            CONTEXT,
            format!("the policy of {name} still lacks {}", KEEP_ALL[0]),
            "No backup was taken, because another client could delete it. Check the policy with `kopia policy show`",
        ))
    }
}

/// The effective policy of each source, in order.
fn effective(
    session: &Session,
    context: &str,
    sources: &[String],
) -> Result<Vec<EffectivePolicy>, EngineError> {
    let fixed = ["policy", "show", "--json"].map(str::to_owned);
    let call = Call::new(context, Access::ReadOnly, fixed.iter().chain(sources));
    let result = session.run_checked(&call)?;

    // One JSON document per line.
    let lines = result.stdout.split(|byte| *byte == b'\n');
    let policies: Vec<EffectivePolicy> = lines
        .filter(|line| !line.is_empty())
        .map(|line| output::parse(context, line))
        .collect::<Result<_, _>>()?;
    if policies.len() == sources.len() {
        return Ok(policies);
    }

    let why = format!(
        "kopia returned {} policies for {} sources",
        policies.len(),
        sources.len()
    );
    Err(output::unsupported_version(context, why))
}

/// The sources whose effective policy expires snapshots. Source names are untrusted; names that kopia would
/// misparse are skipped.
///
/// # Errors
/// If kopia fails, or if no expiring source was found and a source was skipped.
pub(in crate::kopia) fn expiring(
    session: &Session,
    sources: &[SourceId],
) -> Result<Vec<SourceId>, EngineError> {
    const CONTEXT: &str = "cannot read the repository's kopia retention policies";

    // Resolving an effective policy scans all manifests. One listing finds the sources that still have Holdfast's policy.
    let defined = list(session)?;
    let keeping: BTreeSet<_> = defined
        .iter()
        .filter(|policy| keeps_all(&policy.data))
        .map(|super::Defined { target, .. }| (&target.user_name, &target.host, &target.path))
        .collect();

    let (requested, skipped): (Vec<&SourceId>, Vec<_>) = sources
        .iter()
        .filter(|source| !keeping.contains(&(&source.username, &source.hostname, &source.path)))
        .partition(|source| is_unambiguous(source));

    let mut found = Vec::new();
    for chunk in requested.chunks(SOURCES_PER_CALL) {
        let named: Vec<String> = chunk.iter().map(ToString::to_string).collect();
        let policies = effective(session, CONTEXT, &named)?;
        let expiring = chunk
            .iter()
            .zip(policies)
            .filter(|(_, policy)| policy.retention.expires());
        found.extend(expiring.map(|(&source, _)| source.clone()));
    }

    match skipped.first() {
        Some(first) if found.is_empty() => Err(EngineError::new(
            ErrorClass::Failed,
            CONTEXT,
            format!("the source name `{first}` cannot be passed to kopia safely"),
            "Check its policy with `kopia policy list`",
        )),
        Some(_) | None => Ok(found),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn policy(text: &str) -> EffectivePolicy {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn detects_expiring_retention() {
        let expires = |text: &str| policy(text).retention.expires();
        assert!(expires(r#"{"retention":{"keepLatest":10,"keepAnnual":1000}}"#));
        assert!(expires(r#"{"retention":{"keepDaily":1}}"#));
        assert!(!expires(r#"{"retention":{"keepLatest":2147483647}}"#));
        assert!(!expires(r#"{"retention":{"keepLatest":0,"keepHourly":0}}"#));
    }
}
