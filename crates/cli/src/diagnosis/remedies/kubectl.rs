//! The plain kubectl and Helm commands that several remedies use. Each `note` becomes the command's comment.

use std::fmt::Display;

use holdfast_api::approval::NOW;
use holdfast_api::names;
use holdfast_core::command::quote;

use crate::client::MANAGER;
use crate::client::object_name::ObjectName;
use crate::client::operator;
use crate::client::patch::MergePatch;
use crate::diagnosis::Step;

pub fn describe(object: impl Display, note: &str) -> Step {
    Step::new(format!("kubectl describe {object}"), note)
}

pub fn edit(object: &ObjectName, note: &str) -> Step {
    Step::new(format!("kubectl edit {object}"), note)
}

pub fn delete(object: impl Display, note: &str) -> Step {
    Step::new(format!("kubectl delete {object}"), note)
}

pub fn patch(object: impl Display, patch: &MergePatch, note: &str) -> Step {
    let patch = quote(&patch.to_string());
    Step::new(format!("kubectl patch {object} --type=merge -p {patch}"), note)
}

/// Sets the annotation `key` to the current time, which requests an operation.
pub fn request(object: &ObjectName, key: &str, note: &str) -> Step {
    let line = format!("kubectl annotate {object} {key}={NOW} --overwrite --field-manager={MANAGER}");
    Step::new(line, note)
}

/// Requests a scan of the repository.
pub fn scan(repository: &ObjectName) -> Step {
    let note = match repository.namespace {
        Some(_) => "scans the repository again",
        None => "needs an administrator; scans the repository again",
    };
    request(repository, names::SCAN_REQUESTED_AT, note)
}

/// Shows the log of every replica of the operator, because only the leader does any work.
pub fn operator_logs(namespace: &str) -> Step {
    let pods = "app.kubernetes.io/name=holdfast,app.kubernetes.io/component=operator";
    Step::new(
        format!("kubectl logs -l {pods} -n {namespace} --prefix --tail=100"),
        "",
    )
}

/// Changes values of the Helm release in `namespace`.
pub fn helm_upgrade(namespace: &str, flags: &str, note: &str) -> Step {
    Step::new(operator::upgrade_line(namespace, flags), note)
}

/// The flag that selects a namespace, or all namespaces for `None`.
pub fn scope(namespace: Option<&str>) -> String {
    namespace.map_or_else(|| "-A".to_owned(), |name| format!("-n {name}"))
}
