//! Finds the problems of repositories that are still `Ready`, and that no condition reports.

use holdfast_core::reasons::Reason;

use crate::client::any_object::AnyObject;
use crate::client::text::word;
use crate::diagnosis::inventory::{Inventory, MissingPassword};
use crate::diagnosis::remedies::kubectl;
use crate::diagnosis::{Finding, Severity, Step};

/// The findings for deleted password Secrets and failed scans.
pub fn findings(inventory: &Inventory) -> Vec<Finding> {
    let passwords = inventory.missing_passwords.iter().map(missing_password);
    passwords
        .chain(inventory.objects.iter().filter_map(failed_scan))
        .collect()
}

fn missing_password(missing: &MissingPassword) -> Finding {
    let MissingPassword {
        repository,
        namespace,
        secret,
        key,
    } = missing;

    let message = format!(
        "Secret {namespace}/{secret} does not exist, so no backup can be taken or restored. Create it again with the \
         original password: no other password opens the repository."
    );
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
