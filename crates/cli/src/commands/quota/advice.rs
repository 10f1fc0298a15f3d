//! Chooses the advice of `kubectl holdfast quota`. It suggests only what can make room in the namespace.

use std::collections::BTreeSet;

use holdfast_api::approval::NOW;
use holdfast_api::ledger::{BackupStore, LayoutPreset};
use holdfast_api::names::{LIST_REQUESTED_AT, POLICY_KIND};
use holdfast_core::command::Command;
use holdfast_quota_core::inventory::COZYSTACK_DRIVERS;
use holdfast_quota_core::snapshots::LimitUsage;
use holdfast_quota_core::{Ledger, State};
use kube::ResourceExt as _;

use super::report::Namespace;
use crate::client::MANAGER;

const DELETE: &str = "Backups of PVCs: delete some, unpin them, or shorten the SnapshotPolicy's retention. New backups can then \
    start, because the recycle bin is left out of the check, up to the amount of the limit.";
const DELETE_AND_PURGE: &str = "Backups of PVCs: the usage is at least twice the limit, so deleting them makes room only once \
    their data has left the recycle bin. A user with the role holdfast-approver can purge it.";
const BIN_IS_FULL: &str = "Deleting backups makes no room, because the recycle bin has reached the limit. Wait until its \
    backups expire, or ask a user with the role holdfast-approver to purge them. To see them, with their dates:";
const BIN_EXPIRES: &str =
    "The backups in the recycle bin stop counting when they expire. To see them, with their dates:";
const AWAITS_MEASUREMENT: &str = "Backups of PVCs: wait until Holdfast has measured them, which can lower the usage and \
    usually takes a few minutes. If the estimate remains, check that their repository is ready:";
const AWAITS_LISTINGS: &str = "Cozystack applications: deleted data counts until two listings of its bucket in a row miss \
    it, which takes 6 to 12 hours by default. An administrator can request each listing at once.";
/// Cozystack's tenants may not delete Backups or bucket objects, so the advice names who can act.
const COZYSTACK: &str = "If you need more room, shorten the application's backup retention if it has one, or ask an \
    administrator to delete old data from the bucket.";
const UNLISTED: &str = "Only a BackupStore lists a bucket. For the Job \
    driver and third-party drivers, an administrator must add the driver to spec.layout.strategyKinds of the \
    BackupStore for the bucket that it writes to.";
const ADMINISTRATOR: &str =
    "An administrator can also raise the limit, or write off data that no longer exists.";

/// How to free quota in the namespace, one line for each way. A command is indented on a line of its own.
pub fn of(namespace: &Namespace, ledger: Option<&Ledger>, stores: &[BackupStore]) -> Vec<String> {
    if namespace.used_bytes == 0 && namespace.used_count == 0 {
        return Vec::new();
    }

    let parts = &namespace.parts;
    // A child tenant can have both kinds of backups.
    let kinds = namespace
        .consumers
        .iter()
        .map(|consumer| consumer.name.split('/').next());
    let has_snapshots = parts.logical > 0 || kinds.clone().any(|kind| kind == Some(POLICY_KIND));
    let has_cozystack_backups = !has_snapshots || kinds.clone().any(|kind| kind != Some(POLICY_KIND));

    let mut advice = Vec::new();
    if has_snapshots || parts.binned > 0 {
        advice.extend(for_snapshots(namespace));
    }
    if has_cozystack_backups {
        advice.extend(for_cozystack(namespace, ledger, stores));
    }

    advice.push(ADMINISTRATOR.to_owned());
    advice
}

/// How to free the quota that the backups of PVCs use.
fn for_snapshots(namespace: &Namespace) -> Vec<String> {
    let with_command = |text: &str, command: Command| {
        vec![
            text.to_owned(),
            format!("  {}", command.namespace(&namespace.namespace)),
        ]
    };
    let has_full_bin = |usage: LimitUsage| usage.binned > 0 && usage.binned >= usage.limit;
    let reached = || {
        namespace
            .limits_without_estimates()
            .filter(|usage| usage.is_reached())
    };
    let has_room = reached().next().is_none();

    if has_room && namespace.parts.estimated > 0 {
        with_command(AWAITS_MEASUREMENT, Command::new("doctor"))
    } else if has_room && namespace.limits().any(has_full_bin) {
        with_command(BIN_EXPIRES, Command::new("deletions -o wide"))
    } else if reached().any(has_full_bin) {
        with_command(BIN_IS_FULL, Command::new("deletions -o wide"))
    } else if reached().any(|usage| usage.used >= usage.limit.saturating_mul(2)) {
        vec![DELETE_AND_PURGE.to_owned()]
    } else {
        vec![DELETE.to_owned()]
    }
}

/// How to free the quota that the backups of Cozystack applications use.
fn for_cozystack(namespace: &Namespace, ledger: Option<&Ledger>, stores: &[BackupStore]) -> Vec<String> {
    let mut advice = vec![AWAITS_LISTINGS.to_owned()];
    advice.extend(stores.iter().map(request_listing));
    advice.push(COZYSTACK.to_owned());

    match ledger.map(|ledger| undeclared_drivers(ledger, &namespace.namespace, stores)) {
        Some(drivers) if drivers.is_empty() => {}
        Some(drivers) => {
            advice.push(format!(
                "{UNLISTED} Drivers that no BackupStore names: {}.",
                drivers.join(", ")
            ));
            let names = stores.iter().filter_map(|store| store.metadata.name.as_ref());
            advice.extend(names.map(|name| format!("  kubectl edit backupstore {name}")));
        }
        // A tenant cannot see which backups are still counted.
        None => advice.push(UNLISTED.to_owned()),
    }
    advice
}

/// The indented command that lists the store's bucket now. It has two lines, so that it fits a terminal.
fn request_listing(store: &BackupStore) -> String {
    let name = store.name_any();
    let annotate = format!("kubectl annotate backupstore {name} --overwrite --field-manager={MANAGER}");

    format!("  {annotate} \\\n    {LIST_REQUESTED_AT}={NOW}")
}

/// The strategy kinds of the namespace's deleted backups that no bucket listing looks for.
fn undeclared_drivers(ledger: &Ledger, namespace: &str, stores: &[BackupStore]) -> Vec<String> {
    let unlisted = ledger.of_namespace(namespace).filter(|record| {
        matches!(record.state, State::Retained | State::PendingPurge)
            && record.listing.is_none()
            && !record.is_snapshot()
            && !record.is_prefix()
            // The URI decides which store covers such a backup.
            && record.location().is_none_or(|at| !at.base_uri.starts_with("s3://"))
    });

    let kinds: BTreeSet<_> = unlisted
        .filter_map(|record| Some(&record.subject.strategy()?.kind))
        .collect();
    let undeclared = kinds
        .into_iter()
        .filter(|kind| !stores.iter().any(|store| declares(store, kind)));
    undeclared.map(|kind| kind.escape_debug().to_string()).collect()
}

/// Whether the store's listings look for the backups of this strategy kind.
fn declares(store: &BackupStore, kind: &str) -> bool {
    let layout = &store.spec.layout;
    let is_in_preset = layout.preset == Some(LayoutPreset::Cozystack) && COZYSTACK_DRIVERS.contains(&kind);
    is_in_preset || layout.strategy_kinds.iter().any(|declared| declared == kind)
}
