//! Generates the reference page for storage quota reasons and backup driver capabilities. Each reason gets a
//! heading, so that it can be linked.

use std::path::PathBuf;

use holdfast_quota_core::admission::RejectReason;
use holdfast_quota_core::capability::KNOWN_DRIVERS;
use holdfast_quota_core::inventory::HeldReason;
use holdfast_quota_core::ledger::Start;
use holdfast_quota_core::publish::WarningReason;
use holdfast_quota_core::reasons::StoreReason;
use holdfast_quota_core::{Reason, RemoveReason};

use super::reasons::section;
use super::{Generated, MARKDOWN_HEAD, cell};

/// `docs/reference/quota-reasons.md`.
pub fn page() -> Generated {
    let mut text = format!(
        "{MARKDOWN_HEAD}# Quota reasons and drivers

These reasons appear in object status, events and metric labels. See [Backup storage quota](../quota.md) for how
storage is counted.
"
    );
    section(
        &mut text,
        "Artifact states",
        "`status.reason` of an Artifact.",
        Reason::ALL.iter().map(|r| (r.as_str(), capital(r.message()))),
    );
    section(
        &mut text,
        "Why an Artifact is deleted",
        "The Artifact of a running backup is never charged and is deleted when the backup ends. \
         Released Artifacts expire.",
        RemoveReason::ALL
            .iter()
            .map(|r| (r.as_str(), removed(*r).to_owned())),
    );
    section(
        &mut text,
        "Why a BackupJob is rejected",
        "The admission webhook responds with 403 and an explanation, or with 409 if the name already \
         exists.",
        RejectReason::ALL
            .iter()
            .map(|r| (r.as_str(), rejected(*r).to_owned())),
    );
    section(
        &mut text,
        "BackupStore status",
        "Reason of the condition `Ready` of a BackupStore.",
        StoreReason::ALL
            .iter()
            .map(|r| (r.as_str(), r.meaning().to_owned())),
    );
    section(
        &mut text,
        "Why a release waits for an administrator",
        "`status.pendingRelease.reason` of a BackupStore.",
        HeldReason::ALL.iter().map(|r| (r.as_str(), held(*r).to_owned())),
    );
    section(
        &mut text,
        "Misconfigured ResourceQuota keys",
        "Each is a Warning event on the ResourceQuota.",
        WarningReason::ALL
            .iter()
            .map(|r| (r.as_str(), warned(*r).to_owned())),
    );
    section(
        &mut text,
        "Ledger state when a replica becomes leader",
        "Only `LedgerRebuilt` requires action.",
        Start::ALL.iter().map(|r| (r.as_str(), started(*r).to_owned())),
    );
    text.push_str(
        "
## Known drivers

Kinds in `strategy.backups.cozystack.io`. Other kinds get conservative defaults unless they declare their capabilities.

| Kind | Deletion | Size | Pruning | Identity | Grows after Ready | Enumerable | Run deadline | Evidence |
|---|---|---|---|---|---|---|---|---|
",
    );
    for row in KNOWN_DRIVERS {
        let c = row.capabilities;
        let limit = row
            .deadline_seconds
            .map_or_else(|| "24 h".to_owned(), |seconds| format!("{} min", seconds / 60));
        text.push_str(&format!(
            "| {} | {} | {} | {} | {} | {} | {} | {limit} | {} |\n",
            row.kind,
            c.deletion.as_str(),
            c.size.as_str(),
            c.pruning.as_str(),
            c.identity.as_str(),
            if c.grows_after_ready { "yes" } else { "no" },
            c.enumerable.as_str(),
            cell(row.evidence),
        ));
    }
    Generated {
        path: PathBuf::from("docs/reference/quota-reasons.md"),
        content: text,
    }
}

fn capital(message: &str) -> String {
    let mut letters = message.chars();
    let first: String = letters.next().into_iter().flat_map(char::to_uppercase).collect();
    format!("{first}{}.", letters.as_str())
}

fn removed(reason: RemoveReason) -> &'static str {
    match reason {
        RemoveReason::Recorded => "The resulting Backup exists and has its own Artifact.",
        RemoveReason::RunFailed => {
            "The BackupJob failed, and the driver does not report the backup as still running."
        }
        RemoveReason::DriverReportedFailure => "The driver reports that the backup failed.",
        RemoveReason::NeverStarted => "The BackupJob was deleted before it started.",
        RemoveReason::DeadlinePassed => {
            "The driver's deadline, or a day for drivers without one, has passed."
        }
        RemoveReason::BackupJobNotStarted => {
            "No controller picked up the BackupJob within a day. The BackupJob gets an event."
        }
        RemoveReason::Replaced => {
            "The BackupJob succeeded without its own Backup. Another Artifact accounts for its data."
        }
        RemoveReason::Expired => "The Artifact was released a week ago, and no Backup refers to it.",
    }
}

fn rejected(reason: RejectReason) -> &'static str {
    match reason {
        RejectReason::ExceededQuota => "A limit is reached. Free space, or ask for a higher limit.",
        RejectReason::SizeUnknown => {
            "A size limit applies, another backup of the application is running, and no earlier size \
             is known. Retry when that backup finishes."
        }
        RejectReason::LedgerNotSynced => {
            "The operator has just started and is still computing usage. Retry in a minute."
        }
        RejectReason::LedgerStale => {
            "An API server watch has been silent for 90 seconds, or a change could not be recorded \
             for a minute. Retry, and check the operator's log if this persists."
        }
        RejectReason::LeaderChanged => {
            "A new leader waits one minute for BackupJobs that the previous leader may have admitted."
        }
        RejectReason::AlreadyStarted => {
            "`spec.applicationRef` cannot change after the backup has started. Create a new BackupJob."
        }
        RejectReason::LimitUnreadable => "The ResourceQuota's limit is not a usable quantity.",
    }
}

fn held(reason: HeldReason) -> &'static str {
    match reason {
        HeldReason::ArtifactThresholdExceeded => {
            "More Artifacts of a namespace are missing than `spec.releaseThreshold.artifacts` allows."
        }
        HeldReason::PercentThresholdExceeded => {
            "More of a namespace's bytes are missing than `spec.releaseThreshold.percent` allows."
        }
        HeldReason::EmptyListing => "The listing was empty.",
    }
}

fn warned(reason: WarningReason) -> &'static str {
    match reason {
        WarningReason::RequestsPrefix => {
            "The `requests.` prefix makes the key a Pod resource. It does not limit backups, and Pods \
             are rejected while it has no usage."
        }
        WarningReason::NotInherited => {
            "A child tenant has its own quota without a backup limit of its parent, so that limit does not \
             apply to it. Add the key to the child Tenant's `spec.resourceQuotas`."
        }
        WarningReason::NativeBackupCount => {
            "An object count quota rejects the Backup after its data was written, leaving the data \
             unreferenced."
        }
        WarningReason::UnknownKey => {
            "The key starts with `backups.cozystack.io/` but is neither `size` nor `count`."
        }
        WarningReason::ScopedQuota => {
            "Backup limits in a scoped ResourceQuota are not enforced, and no usage is published."
        }
    }
}

fn started(start: Start) -> &'static str {
    match start {
        Start::First => {
            "First start. Existing Backups are counted; data left by Backups deleted earlier is not."
        }
        Start::Resumed => "The existing Artifacts were loaded.",
        Start::Rebuilt => {
            "All Artifacts were lost. Existing Backups are counted again, and retained usage restarts \
             at zero."
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_reason_has_one_heading() {
        let page = page().content;
        let headings: Vec<&str> = page
            .lines()
            .filter_map(|line| line.strip_prefix("### "))
            .collect();
        let distinct: BTreeSet<&str> = headings.iter().copied().collect();
        assert_eq!(headings.len(), distinct.len(), "duplicate reason: {headings:?}");
        for reason in Reason::ALL {
            assert!(distinct.contains(reason.as_str()), "{}", reason.as_str());
        }
    }
}
