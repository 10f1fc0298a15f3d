//! Runs the checks of `doctor` in all namespaces, and keeps the errors.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_api::Snapshot;
use holdfast_core::command::Operand as _;
use holdfast_core::reasons::Reason;
use k8s_openapi::api::core::v1::Namespace;
use serde::{Deserialize, Serialize};

use super::compact::Compactor;
use crate::client::budget::{Budget, Cost};
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::object_name::ObjectName;
use crate::client::objects::Scope;
use crate::client::text::printable;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::operator::Operator;
use crate::diagnosis::{Finding, Severity, checks};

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

impl ErrorKey {
    fn of(namespace: Option<String>, finding: &Finding) -> Self {
        // Unlike the name of a Snapshot, its PVC or policy is the same for every run.
        let Finding {
            object,
            related,
            reason,
            ..
        } = finding;
        let source = related.pvc.as_ref().or(related.policy.as_ref());
        let subject = if object.is::<Snapshot>() {
            source.unwrap_or(object)
        } else if reason.is(Reason::BackupsStopped) {
            // The error stays the same when one of the policy's PVCs is accepted.
            related.policy.as_ref().unwrap_or(object)
        } else {
            object
        };
        Self::new(namespace, reason, subject)
    }

    fn new(namespace: Option<String>, reason: impl Display, subject: &ObjectName) -> Self {
        let title = line(&format!("{reason}: {}", subject.kind_and_name()));
        Self { namespace, title }
    }

    /// The errors that the same loss had before its namespace or its PVC was created again.
    fn earlier_stages(finding: &Finding) -> Vec<Self> {
        let Some(name) = finding.namespace() else {
            return Vec::new();
        };

        let namespace = ObjectName::new::<Namespace>(None, name);
        let of_namespace = Self::new(None, Reason::NamespaceMissing, &namespace);
        if finding.reason.is(Reason::PvcRecreated) {
            let of_pvc = Self::new(Some(name.to_owned()), Reason::PvcMissing, &finding.object);
            vec![of_namespace, of_pvc]
        } else if finding.reason.is(Reason::PvcMissing) {
            vec![of_namespace]
        } else {
            Vec::new()
        }
    }
}

/// A loss whose error has changed, because its namespace or PVC was created again.
#[derive(Debug)]
struct LossTransition {
    earlier: ErrorKey,
    current: ErrorKey,
}

/// The result of one check.
#[derive(Debug, Default)]
pub struct Check {
    /// The message of each error, on one line.
    pub errors: BTreeMap<ErrorKey, String>,
    /// The number of findings that an error explains, if there are any.
    pub affected: BTreeMap<ErrorKey, usize>,
    /// The errors that another one explains. They are not sent, but are not resolved either.
    pub explained: BTreeSet<ErrorKey>,
    transitions: Vec<LossTransition>,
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
        let budget = Budget::per_namespace(NAMESPACE_LIMIT);
        let mut inventory = Inventory::read_with(connection, &scope, budget, |inventory, object| {
            compactor.add(inventory, object)
        })
        .await?;
        ensure!(inventory.forbidden.is_empty(), "{}", inventory.notes().join(" "));
        inventory.operator = Operator::read(connection, &connection.namespace).await?;

        for namespace in inventory.budget.exceeded() {
            self.fail(
                namespace,
                "The namespace's objects are too many or too large to check. Delete those that are not needed.",
            );
        }
        self.add_all(&checks::all(&inventory, clock::now()));
        Ok(())
    }

    /// Records the errors among the findings. An error stands for those that it explains, but never for those of
    /// another namespace, whose notifications a tenant could otherwise suppress.
    pub fn add_all(&mut self, findings: &[Finding]) {
        for finding in findings {
            let is_of_cluster =
                finding.namespace().is_none() || finding.reason.is(Reason::OperatorUnavailable);
            let mut sent = BTreeMap::<_, ErrorKey>::new();
            for error in finding
                .with_affected()
                .filter(|error| error.severity == Severity::Error)
            {
                let error_namespace = error.namespace().map(str::to_owned);
                let namespace = if is_of_cluster {
                    None
                } else {
                    error_namespace.clone()
                };

                if let Some(cause) = sent.get(&namespace) {
                    *self.affected.entry(cause.clone()).or_default() += 1;
                    self.explained.insert(ErrorKey::of(error_namespace, error));
                } else {
                    self.add(namespace.clone(), error);
                    sent.insert(namespace.clone(), ErrorKey::of(namespace, error));
                }
            }
        }
    }

    /// Records an error, if its namespace was read completely.
    pub fn add(&mut self, namespace: Option<String>, error: &Finding) {
        if self.covers(&namespace) {
            let key = ErrorKey::of(namespace, error);
            for earlier in ErrorKey::earlier_stages(error) {
                self.transitions.push(LossTransition {
                    earlier,
                    current: key.clone(),
                });
            }
            self.errors.insert(key, line(&error.message.to_string()));
        }
    }

    /// Replaces each `reported` loss with its current errors, so that it is neither resolved nor new.
    pub fn follow_losses(&self, reported: &mut BTreeSet<ErrorKey>) {
        let before = reported.clone();
        for LossTransition { earlier, current } in &self.transitions {
            if !before.contains(earlier) {
                continue;
            }

            reported.insert(current.clone());
            if !self.errors.contains_key(earlier) {
                reported.remove(earlier);
            }
        }
    }

    /// Records that a namespace, or (`None`) the cluster, could not be checked.
    pub fn fail(&mut self, namespace: Option<String>, cause: &str) {
        self.unchecked.insert(namespace.clone());
        let title = Reason::CheckFailed.to_string();
        self.errors.insert(ErrorKey { namespace, title }, line(cause));
    }

    /// Whether the cluster was checked, even if some namespaces were skipped.
    pub fn has_completed(&self) -> bool {
        !self.unchecked.contains(&None)
    }

    /// Whether the check proves that a reported error is gone.
    pub fn is_resolved(&self, key: &ErrorKey) -> bool {
        self.covers(&key.namespace) && !self.errors.contains_key(key) && !self.explained.contains(key)
    }

    /// Whether the check found all errors of the namespace.
    pub fn covers(&self, namespace: &Option<String>) -> bool {
        self.has_completed() && !self.unchecked.contains(namespace)
    }
}

/// Shortens a tenant's text to one line, so that it cannot imitate or displace other entries.
fn line(text: &str) -> String {
    let (kept, rest) = text.split_at(text.floor_char_boundary(MAX_TEXT));
    printable(kept).replace(char::is_whitespace, " ") + if rest.is_empty() { "" } else { "…" }
}
