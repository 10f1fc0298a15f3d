//! Chooses the advice of `kubectl holdfast quota`. Only admission knows what makes room for a backup, so the
//! advice repeats the verdict in the message of one that waits.

use std::collections::BTreeSet;
use std::fmt;

use holdfast_api::approval::NOW;
use holdfast_api::ledger::{BackupStore, LayoutPreset};
use holdfast_api::names::{LIST_REQUESTED_AT, POLICY_KIND};
use holdfast_core::command::Command;
use holdfast_quota_core::capability::VELERO;
use holdfast_quota_core::inventory::COZYSTACK_DRIVERS;
use holdfast_quota_core::{Ledger, State};
use kube::ResourceExt as _;
use serde_with::SerializeDisplay;

use super::read::Cluster;
use super::report::Namespace;
use crate::backups::{runs, snapshots, unmanaged};
use crate::client::MANAGER;
use crate::client::text::printable;

const AWAITS_LISTINGS: &str = "Cozystack applications: if a BackupStore lists the bucket, deleted data counts until two \
    listings in a row miss it, which takes 6 to 12 hours by default. An administrator can request each listing at once.";
const NO_STORE: &str = "Cozystack applications: deleted data still counts, because no BackupStore lists its bucket. An \
    administrator can create one (see docs/quota.md).";
/// Cozystack's tenants may not delete Backups or bucket objects, so the advice names who can act.
const COZYSTACK: &str = "If you need more room, shorten the application's backup retention if it has one, or ask an \
    administrator to delete old data from the bucket.";
const UNLISTED: &str = "Only a BackupStore lists a bucket. For the Job \
    driver and third-party drivers, an administrator must add the driver to spec.layout.strategyKinds of the \
    BackupStore for the bucket that it writes to.";
const ADMINISTRATOR: &str =
    "An administrator can also raise the limit, or write off data that no longer exists.";

/// A paragraph of advice, or a command. It is displayed with the command indented.
#[derive(Debug, Clone, PartialEq, Eq, SerializeDisplay)]
pub struct Line {
    pub text: String,
    pub is_command: bool,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_command { "  " } else { "" }, self.text)
    }
}

fn prose(text: impl Into<String>) -> Line {
    Line {
        text: text.into(),
        is_command: false,
    }
}

fn command(text: String) -> Line {
    Line {
        text,
        is_command: true,
    }
}

/// How to free quota in the namespace.
pub fn of(namespace: &Namespace, cluster: &Cluster) -> Vec<Line> {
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
        advice.extend(for_snapshots(namespace, cluster));
    }
    if has_cozystack_backups {
        advice.extend(for_cozystack(namespace, cluster));
        advice.push(prose(ADMINISTRATOR));
    }
    advice
}

/// How to free the quota that Holdfast's own backups use.
fn for_snapshots(namespace: &Namespace, cluster: &Cluster) -> Vec<Line> {
    let name = &namespace.namespace;
    if let Some(snapshot) = cluster.waiting_backup(name) {
        return vec![prose(format!(
            "{}: {}",
            snapshots::argument(snapshot),
            runs::message(snapshot)
        ))];
    }
    // Nobody should delete data because of a charge that may be too high.
    if namespace.parts.estimated > 0 {
        return vec![prose("Wait a few minutes until Holdfast has measured the usage.")];
    }

    if namespace.limit_reached {
        return vec![prose(format!(
            "Do not delete backups yet, because that may not help. A backup that has to wait says what makes room. To find \
             out now, run `{}`.",
            Command::new("backup POLICY").namespace(name)
        ))];
    }

    let mut advice = Vec::new();
    for group in unmanaged::groups(cluster.snapshots_in(name), &cluster.repositories) {
        advice.push(prose(printable(&group.to_string())));
        for step in group.brief_advice() {
            advice.push(command(format!("{}  # {}", printable(&step.command), step.note)));
        }
    }
    advice
}

/// How to free the quota that the backups of Cozystack applications use.
fn for_cozystack(namespace: &Namespace, cluster: &Cluster) -> Vec<Line> {
    let stores = match cluster.stores.as_deref() {
        Some([]) => return vec![prose(NO_STORE)],
        stores => stores.unwrap_or_default(),
    };

    let mut advice = vec![prose(AWAITS_LISTINGS)];
    advice.extend(stores.iter().map(request_listing));
    advice.push(prose(COZYSTACK));

    match cluster
        .ledger
        .as_ref()
        .map(|ledger| undeclared_drivers(ledger, &namespace.namespace, stores))
    {
        Some(drivers) if drivers.is_empty() => {}
        Some(drivers) => {
            advice.push(prose(format!(
                "{UNLISTED} Drivers that no BackupStore names: {}.",
                drivers.join(", ")
            )));
            let names = stores.iter().filter_map(|store| store.metadata.name.as_ref());
            advice.extend(names.map(|name| command(format!("kubectl edit backupstore {name}"))));
        }
        // A tenant cannot see which backups are still counted.
        None => advice.push(prose(UNLISTED)),
    }
    advice
}

/// The command that lists the store's bucket now. It has two lines, so that it fits a terminal.
fn request_listing(store: &BackupStore) -> Line {
    let name = store.name_any();
    let annotate = format!("kubectl annotate backupstore {name} --overwrite --field-manager={MANAGER}");

    command(format!("{annotate} \\\n    {LIST_REQUESTED_AT}={NOW}"))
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

    let has_velero = stores.iter().any(|store| declares(store, VELERO));
    let kinds: BTreeSet<_> = unlisted
        .filter(|record| !(has_velero && record.is_in_velero()))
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
