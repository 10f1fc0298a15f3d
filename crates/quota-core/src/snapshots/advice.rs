//! Chooses the advice for a namespace whose backups have reached a limit (`docs/design/quota.md#snapshot-admission`).

use holdfast_core::command::Command;

/// A change that can make room for a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// A measurement lowers the estimated charges.
    Measure,
    /// The backups that no policy manages leave the repository.
    PurgeUnmanaged,
    /// The backups of existing policies move to the recycle bin.
    Delete,
    EmptyBin,
    /// Every backup leaves the repository.
    PurgeAll,
}

/// Returns the advice as paragraphs. `makes_room` tells whether a backup could start after a remedy.
pub fn advise(namespace: &str, makes_room: impl Fn(Remedy) -> bool) -> Vec<String> {
    // Nobody should delete data because of a charge that may be too high.
    if makes_room(Remedy::Measure) {
        return vec![Remedy::Measure.describe(namespace)];
    }

    // Nobody should delete what retention keeps while backups that never expire take the room.
    let removal = [Remedy::PurgeUnmanaged, Remedy::Delete]
        .into_iter()
        .find(|remedy| makes_room(*remedy));
    let mut remedies: Vec<_> = removal.into_iter().collect();
    if makes_room(Remedy::EmptyBin) {
        remedies.push(Remedy::EmptyBin);
    }
    if remedies.is_empty() && makes_room(Remedy::PurgeAll) {
        remedies.push(Remedy::PurgeAll);
    }

    let mut advice: Vec<_> = remedies.iter().map(|remedy| remedy.describe(namespace)).collect();
    advice.push("An administrator can raise the limit.".to_owned());
    advice
}

impl Remedy {
    /// What to do, and who may do it.
    fn describe(self, namespace: &str) -> String {
        match self {
            Self::Measure => format!(
                "The usage is an estimate that can be too high. Wait a few minutes until Holdfast has measured it. If the \
                 estimate remains, check the repositories with `{}`.",
                Command::new("doctor").namespace(namespace)
            ),
            Self::PurgeUnmanaged => "Removing the backups that no policy manages makes room.".to_owned(),
            Self::Delete => format!(
                "Delete older Snapshots that are not Discovered, or shorten their policy's retention. Any editor of the \
                 namespace can do that. To list them, run `{}`.",
                Command::new("snapshots").namespace(namespace)
            ),
            Self::EmptyBin => format!(
                "Wait until the backups in the recycle bin expire, or ask a user with the role holdfast-approver to purge \
                 them. To list them, run `{}`.",
                Command::new("deletions -o wide").namespace(namespace)
            ),
            Self::PurgeAll => "Deleting Snapshots may not be enough, because data counts until it has left the repository. \
                 Delete those that you do not need, and then ask a user with the role holdfast-approver to purge them."
                .to_owned(),
        }
    }
}
