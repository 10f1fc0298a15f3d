//! Runs the checks of `doctor` in all namespaces, and keeps the errors.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_api::{conditions, names};
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::compact::Compactor;
use crate::client::budget::{Budget, Cost};
use crate::client::connect::Connection;
use crate::client::diagnosis::failed_backup::ATTEMPT_REASONS;
use crate::client::diagnosis::{Finding, Severity, checks};
use crate::client::inventory::Inventory;
use crate::client::objects::Scope;
use crate::client::text::printable;

/// The time limit of one check. Two checks and the deliveries must fit in the deadline of the chart's Job.
const TIMEOUT: Duration = Duration::from_secs(200);
/// The limit for one namespace: memory for several hundred protected PVCs, and half of [`TIMEOUT`].
const NAMESPACE_LIMIT: Cost = Cost {
    bytes: 8 << 20,
    time: Duration::from_secs(TIMEOUT.as_secs() / 2),
};
/// Maximum bytes of an error's title or message.
const MAX_TEXT: usize = 400;

/// Identifies an error from one check to the next.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ErrorKey {
    /// The namespace of the error; `None` if it concerns the whole cluster.
    pub namespace: Option<String>,
    /// The reason and its subject, on one line.
    pub title: String,
}

/// The result of one check.
#[derive(Debug, Default)]
pub struct Check {
    /// The message of each error, on one line.
    pub errors: BTreeMap<ErrorKey, String>,
    /// The namespaces that could not be checked. `None` stands for all.
    unchecked: BTreeSet<Option<String>>,
}

impl Check {
    /// Checks the cluster. A failure to read it is reported as the error `CheckFailed`.
    pub async fn run(connection: &Connection) -> Self {
        let mut this = Self::default();
        match tokio::time::timeout(TIMEOUT, this.diagnose(connection)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => this.fail(None, &format!("{error:#}")),
            Err(_) => this.fail(None, "The API server did not list the objects in time."),
        }
        this
    }

    async fn diagnose(&mut self, connection: &Connection) -> Result<()> {
        let scope = Scope {
            all_namespaces: true,
            selector: None,
        };
        let mut compactor = Compactor::default();
        let add = |inventory: &mut Inventory, object| compactor.add(inventory, object);
        let budget = Budget::per_namespace(NAMESPACE_LIMIT);
        let mut inventory = Inventory::read_with(connection, &scope, budget, add).await?;
        ensure!(inventory.notes.is_empty(), "{}", inventory.notes.join(" "));
        let operator = inventory.read_operator(connection, &connection.namespace).await?;
        if let Some(finding) = checks::operator(operator.as_ref(), &connection.namespace) {
            self.add(None, &finding);
        }
        for namespace in inventory.budget.exceeded() {
            self.fail(
                namespace,
                "The namespace's objects are too many or too large to check. Delete those that are not needed.",
            );
        }
        self.add_all(&checks::all(&inventory, &connection.namespace, Timestamp::now()));
        Ok(())
    }

    /// Records the errors among the findings. A repository's hold stands for the held Snapshots in its namespace.
    pub fn add_all(&mut self, findings: &[Finding]) {
        let holds = findings
            .iter()
            .filter(|finding| finding.reason == conditions::MASS_DELETION_HELD);
        let held: BTreeSet<_> = holds.map(Finding::namespace).collect();
        for finding in findings {
            if finding.reason != conditions::DELETION_HELD || !held.contains(&finding.namespace()) {
                self.add(finding.namespace().map(str::to_owned), finding);
            }
        }
    }

    /// Records a finding if it is an error in a namespace that was read completely.
    pub fn add(&mut self, namespace: Option<String>, finding: &Finding) {
        if finding.severity != Severity::Error || !self.covers(&namespace) {
            return;
        }
        let object = finding.object.split(' ').next().unwrap_or_default();
        let object = object.replacen(&format!(".{}/", names::GROUP), "/", 1);
        // A backup that meets an obstacle, is retried and then fails is one error.
        let is_attempt =
            finding.source.is_some() && ATTEMPT_REASONS.iter().any(|reason| finding.reason == *reason);
        let reason = if is_attempt {
            Reason::SnapshotFailed.as_str()
        } else {
            &finding.reason
        };
        let title = line(&format!(
            "{reason}: {}",
            finding.source.as_ref().unwrap_or(&object)
        ));
        self.errors
            .insert(ErrorKey { namespace, title }, line(&finding.message));
    }

    /// Records that a namespace, or (`None`) the cluster, could not be checked.
    pub fn fail(&mut self, namespace: Option<String>, cause: &str) {
        self.unchecked.insert(namespace.clone());
        let title = Reason::CheckFailed.to_string();
        self.errors.insert(ErrorKey { namespace, title }, line(cause));
    }

    /// Whether the check found all errors of the namespace.
    pub fn covers(&self, namespace: &Option<String>) -> bool {
        !self.unchecked.contains(&None) && !self.unchecked.contains(namespace)
    }
}

/// Shortens a tenant's text to one line, so that it cannot imitate or displace other entries.
fn line(text: &str) -> String {
    let (kept, rest) = text.split_at(text.floor_char_boundary(MAX_TEXT));
    printable(kept).replace(char::is_whitespace, " ") + if rest.is_empty() { "" } else { "…" }
}
