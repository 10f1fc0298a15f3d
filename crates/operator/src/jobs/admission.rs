//! Lets the objects of a run meet a tenant's admission rules, and explains a rejection.

use super::{StartError, blocked};
use crate::cache::views::RepositoryView;
use crate::context::Error;
use holdfast_api::mover::MoverSpec;
use holdfast_api::names;
use holdfast_core::reasons::Reason;
use kube::api::ObjectMeta;
use std::collections::BTreeMap;

/// The value of `podLabels`.
#[derive(Debug, Clone, Default)]
pub struct PodLabels(pub Option<BTreeMap<String, String>>);

impl PodLabels {
    /// The labels of an object's `spec.mover`, or else of the repository's `moverDefaults`.
    #[must_use]
    pub fn of(mover: Option<&MoverSpec>, repository: Option<&RepositoryView>) -> Self {
        let own = mover.and_then(|mover| mover.own.pod_labels.clone());
        Self(own.or_else(|| repository?.mover_defaults().pod_labels))
    }

    /// Adds the labels that the object lacks, except those that could make a GitOps tool delete it.
    pub fn add_to(&self, object: &mut ObjectMeta) {
        for (key, value) in self
            .0
            .iter()
            .flatten()
            .filter(|(key, _)| !names::is_pruned_by(key))
        {
            let labels = object.labels.get_or_insert_default();
            labels.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }
}

/// Whether the API server's message says that an admission webhook or policy has denied a request. It has no
/// structured cause.
pub(crate) fn is_denial(rejection: &str) -> bool {
    rejection.contains("denied request") || rejection.contains("denied the request")
}

fn suggest_labels(denial: &str) -> String {
    format!(
        "{}. If the rule requires a label, add it to the repository's spec.moverDefaults.podLabels, which applies to \
         backups and restores, and also to spec.mover.podLabels if the policy or Restore sets that",
        denial.trim_end().trim_end_matches('.')
    )
}

/// The obstacle, if an admission webhook or policy has denied the creation of `object`, such as `PVC data`.
#[must_use]
pub fn denial(object: &str, error: &Error) -> Option<StartError> {
    let rejection = error.to_string();
    is_denial(&rejection).then(|| {
        let message = format!("Cannot create {object}: {}.", suggest_labels(&rejection));
        blocked(Reason::ApiRequestRejected, message)
    })
}

/// Adds the remedies to the rejection of a Job or pod, if an admission webhook or policy has denied it. The text of such
/// a rule need not name the field that it requires.
pub(super) fn suggest_exemption(rejection: &str) -> String {
    if !is_denial(rejection) || rejection.contains(names::OP_LABEL) {
        return rejection.to_owned();
    }

    format!(
        "{}. If it requires a setting that Holdfast must omit, such as an fsGroup, have an administrator exempt Jobs and \
         pods with the label {} from it",
        suggest_labels(rejection),
        names::OP_LABEL
    )
}
