//! Finds the problems of repositories that no condition reports.

use holdfast_api::conditions::{self, PARAMETERS_REJECTED, READY};
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use kube::ResourceExt as _;

use crate::client::any_object::AnyObject;
use crate::client::text::word;
use crate::diagnosis::inventory::{EMPTY_START_NOTICE, Inventory, MissingPassword};
use crate::diagnosis::remedies::{COPY_ADVICE, kubectl, unconnected_copy};
use crate::diagnosis::{Finding, Severity, Step};

/// The findings for deleted password Secrets, failed scans and lock settings that are not applied yet.
pub fn findings(inventory: &Inventory) -> Vec<Finding> {
    let passwords = inventory.missing_passwords.iter().map(missing_password);
    passwords
        .chain(inventory.objects.iter().filter_map(failed_scan))
        .chain(inventory.objects.iter().filter_map(pending_lock))
        .collect()
}

/// A notice for each new repository that has not been replicated yet. It is no finding, because only the replication's first
/// run shows whether the destination has the copy of an earlier repository.
pub fn notices(inventory: &Inventory, now: Timestamp) -> impl Iterator<Item = String> {
    inventory.objects.iter().filter_map(move |repository| {
        repository.repository_status()?.unique_id.as_ref()?;
        let created = repository.creation_timestamp()?.0;
        let status = unconnected_copy(inventory, repository)?.status.as_ref();
        let is_copied = status.and_then(|status| status.last_replicated) > Some(created);

        let name = repository.name_any();
        let notice = format!("Repository {name} is new. If it replaces a lost one, {COPY_ADVICE}.");
        (!is_copied && now.duration_since(created) < EMPTY_START_NOTICE).then_some(notice)
    })
}

fn missing_password(missing: &MissingPassword) -> Finding {
    let MissingPassword {
        repository,
        namespace,
        secret,
        key,
    } = missing;

    let message =
        format!("Secret {namespace}/{secret} does not exist, so no backup can be taken or restored.");
    let create = format!(
        "kubectl create secret generic {} -n {} --from-file={}=FILE",
        word(secret).unwrap_or("NAME"),
        word(namespace).unwrap_or("NAMESPACE"),
        word(key).unwrap_or("KEY"),
    );

    Finding::new(
        Severity::Error,
        repository,
        Reason::MissingCredentialsSecret,
        &message,
    )
    .explain(["Create it again with the original password: no other password opens the repository."])
    .with([Step::new(create, "FILE has the original password")])
}

fn failed_scan(object: &AnyObject) -> Option<Finding> {
    let cause = object
        .repository_status()?
        .catalog
        .as_ref()?
        .last_error
        .as_ref()?;

    let repository = object.object_name();
    let message = format!("The list of backups may be incomplete, because the last scan failed: {cause}");
    Some(
        Finding::new(Severity::Warning, &repository, Reason::OperationFailed, &message)
            .with([kubectl::scan(&repository)]),
    )
}

/// Reports an Object Lock setting until the operator has locked the existing backups, or a condition says why it cannot.
fn pending_lock(object: &AnyObject) -> Option<Finding> {
    let wanted = object
        .repository_spec()?
        .object_lock(object.repository_status()?)?;
    let applied = object.repository_status()?.blob_retention.as_ref();
    if applied.is_some_and(|lock| lock.matches(wanted)) {
        return None;
    }

    let ready = conditions::get(object.conditions(), READY)?;
    let is_working = ready.reason == Reason::Connected || ready.reason == Reason::Connecting;
    if !is_working || conditions::is_true(object.conditions(), PARAMETERS_REJECTED) {
        return None;
    }

    let repository = object.object_name();
    let message =
        "The operator has not applied the Object Lock setting yet, so the backups may not be locked.";
    let describe = kubectl::describe(&repository, "shows Protected Until once the backups are locked");
    let finding = Finding::new(Severity::Warning, &repository, Reason::Connecting, message);
    Some(
        finding
            .explain(["The storage can still reject the setting."])
            .with([describe]),
    )
}
