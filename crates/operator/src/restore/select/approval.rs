//! The annotation with which a user lets a Restore proceed without data, although the repository may have some.

use crate::restore::facts::RestoreFacts;
use holdfast_api::approval::Approval;
use holdfast_api::conditions;
use holdfast_api::reference::name_or_placeholder;
use holdfast_core::command::Command;
use holdfast_core::restore::RestoreReason;

/// The waits that the annotation ends.
const WAITS: [RestoreReason; 3] = [
    RestoreReason::OtherIdentity,
    RestoreReason::OnlyBinned,
    RestoreReason::EmptySnapshot,
];

/// Whether the Restore has the annotation.
pub fn allows_empty(facts: &RestoreFacts) -> bool {
    Approval::EmptyRestore.value(&facts.restore.metadata) == Some("true")
}

/// Whether the Restore has asked for the annotation and now has it, so that it need not wait for its next lookup.
pub fn ends_wait(facts: &RestoreFacts) -> bool {
    let ready = conditions::get(&facts.status().conditions, conditions::READY);
    allows_empty(facts) && ready.is_some_and(|ready| WAITS.iter().any(|wait| ready.reason == wait.reason()))
}

/// The command that sets the annotation.
pub fn command(facts: &RestoreFacts) -> String {
    let object = format!("kopiarestore/{}", facts.key().name);
    Approval::EmptyRestore.command(Some(facts.namespace()), &object, "true")
}

/// Explains the wait of a `fromPolicy` Restore whose source has snapshots only in the recycle bin.
pub fn only_binned_message(facts: &RestoreFacts) -> String {
    let from = facts.restore.spec.source.from_policy.as_ref();
    let policy = name_or_placeholder(from.map_or("", |from| &from.name));
    let undelete = Command::new("undelete")
        .arg(format!("policy/{policy}"))
        .namespace(name_or_placeholder(facts.source_namespace()));
    format!(
        "All backups of the source are in the recycle bin. The Restore continues when they are back: {undelete}. \
         To ignore them, run: {}",
        command(facts)
    )
}
