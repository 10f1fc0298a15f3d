//! Finds the protected PVCs that were re-created without their data or lost nearly all of it
//! (`docs/design/plugin.md#data-loss`). Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::policy::BackupSize;
use holdfast_api::restore::RestorePhase;
use holdfast_api::workload::created_empty_at;
use holdfast_api::{Restore, Snapshot, SnapshotPolicy, conditions, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::retention::shrink::has_recovered;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::superseded::target_pvc;
use super::{Finding, Severity};
use crate::backups::choice;
use crate::backups::snapshots;
use crate::diagnosis::inventory::Inventory;

/// A PVC whose newest backup or current contents lack the data of an earlier backup.
#[derive(Debug)]
pub struct Loss<'a> {
    pub namespace: &'a str,
    pub pvc: &'a str,
    /// The newest backup that has the data.
    pub last_good: &'a Snapshot,
    /// The data was restored after the newest backup, so the loss is no error.
    pub is_restored: bool,
    /// The value of [`names::LOSS_ACCEPTED`] that accepts this loss and no later one.
    pub accepted_at: Timestamp,
    /// When the PVC was created, if that lost the data.
    recreated_at: Option<Timestamp>,
    /// The size of the backup that retention keeps.
    bytes: u64,
}

impl Loss<'_> {
    /// `PvcRecreated` or `SourceShrank`.
    pub fn reason(&self) -> Reason {
        match self.recreated_at {
            Some(_) => Reason::PvcRecreated,
            None => Reason::SourceShrank,
        }
    }

    /// Whether a backup of the PVC lacks the data.
    pub fn affects(&self, backup: &Snapshot) -> bool {
        self.recreated_at.is_some_and(|at| started(backup) >= at)
            || !has_recovered(self.bytes, size(backup), false)
    }

    fn finding(&self) -> Finding {
        let Self { namespace, pvc, .. } = self;
        let cause = match self.recreated_at {
            Some(at) => format!("was created again at {at:.0}, and was not restored"),
            None => "has lost nearly all its data".to_owned(),
        };
        let bytes = snapshots::size(self.last_good).map(holdfast_core::units::bytes);
        let message = format!(
            "PVC {pvc} {cause}. Its last good backup is from {:.0}{}. This error ends when the PVC is restored, a backup \
             shows that its size has recovered, or you accept the loss.",
            started(self.last_good),
            bytes.map(|bytes| format!(" and has {bytes}")).unwrap_or_default(),
        );
        let object = format!("pvc/{pvc} -n {namespace}");
        let backup = format!("snapshot/{}", self.last_good.name_any());
        let rollback = Command::new("rollback").arg(backup).namespace(namespace);
        let accept = Command::new("accept").object(&object);
        let mut finding = Finding::new(Severity::Error, &object, self.reason(), &message)
            .command(rollback.comment("returns the PVC to that backup"))
            .command(
                accept
                    .clone()
                    .comment("or accepts the loss, and keeps the backups"),
            );
        if self.recreated_at.is_none() {
            let always = accept
                .flag("--always")
                .comment("or, if its size varies, later ones too");
            finding = finding.command(always);
        }
        finding
    }
}

/// One error for each loss that is neither restored nor accepted.
pub fn findings(inventory: &Inventory) -> Vec<Finding> {
    let open = find(inventory).into_iter().filter(|loss| !loss.is_restored);
    open.map(|loss| loss.finding()).collect()
}

/// The backups that the policy's retention keeps because of a loss, and whose size the source has not regained.
pub fn unrecovered(policy: &SnapshotPolicy) -> impl Iterator<Item = &BackupSize> {
    let retention = policy.status.iter().flat_map(|status| &status.retention);
    let exempt = retention
        .flat_map(|status| &status.sizes)
        .flat_map(|sizes| &sizes.exempt);
    exempt.filter(|backup| backup.recovered_at.is_none())
}

/// The losses that are not accepted, at most one for each PVC.
pub fn find(inventory: &Inventory) -> Vec<Loss<'_>> {
    let mut histories = BTreeMap::<_, History<'_>>::new();
    for policy in inventory.iter::<SnapshotPolicy>() {
        for pvc in policy.reported_pvcs() {
            histories
                .entry((policy.metadata.namespace.as_deref(), pvc))
                .or_default();
        }
    }
    let exempt: BTreeSet<_> = inventory
        .iter::<SnapshotPolicy>()
        .flat_map(|policy| {
            unrecovered(policy).map(|backup| (policy.metadata.namespace.as_deref(), backup.id.as_str()))
        })
        .collect();
    for snapshot in inventory.iter::<Snapshot>() {
        let namespace = snapshot.metadata.namespace.as_deref();
        if snapshots::is_default_candidate(snapshot)
            && choice::has_own_hostname(snapshot)
            && let Some(history) =
                snapshots::pvc(snapshot).and_then(|pvc| histories.get_mut(&(namespace, pvc)))
        {
            history.backups.push(snapshot);
            if snapshots::id(snapshot).is_some_and(|id| exempt.contains(&(namespace, id))) {
                history.exempt.push(snapshot);
            }
        }
    }
    for restore in inventory.iter::<Restore>() {
        let namespace = restore.metadata.namespace.as_deref();
        if let Some(history) = target_pvc(restore).and_then(|pvc| histories.get_mut(&(namespace, pvc))) {
            history.restored = history.restored.max(Restored::by(restore));
        }
    }
    let losses = inventory.pvcs.iter().filter_map(|pvc| {
        let key = (pvc.metadata.namespace.as_deref(), pvc.metadata.name.as_deref()?);
        histories.remove(&key)?.loss(pvc)
    });
    losses.collect()
}

/// A completed restore of a whole backup. Ordered by time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Restored {
    at: Timestamp,
    backup_started: Timestamp,
    bytes: u64,
}

impl Restored {
    fn by(restore: &Restore) -> Option<Self> {
        let status = restore.status.as_ref()?;
        if status.phase != Some(RestorePhase::Completed)
            || restore.spec.dry_run
            || restore.spec.selection.is_some()
        {
            return None;
        }
        let backup = status.resolved.as_ref()?;
        Some(Self {
            at: conditions::get(&status.conditions, conditions::READY)?
                .last_transition_time
                .0,
            backup_started: backup.start_time?,
            bytes: backup.size_bytes.unwrap_or(0).try_into().ok()?,
        })
    }
}

/// What is known about one protected PVC.
#[derive(Default)]
struct History<'a> {
    /// Without safety backups.
    backups: Vec<&'a Snapshot>,
    /// Those of `backups` that are [`unrecovered`].
    exempt: Vec<&'a Snapshot>,
    /// The last restore.
    restored: Option<Restored>,
}

impl<'a> History<'a> {
    fn loss(mut self, pvc: &'a PersistentVolumeClaim) -> Option<Loss<'a>> {
        let created = pvc.creation_timestamp()?.0;
        let is_foreign = |s: &Snapshot| snapshots::policy(s).is_none() && choice::cluster(s).is_some();
        // A cluster that still takes backups has a PVC of its own.
        if self
            .backups
            .iter()
            .any(|s| is_foreign(s) && started(s) >= created)
        {
            self.backups.retain(|s| !is_foreign(s));
        }
        self.backups.sort_by_key(|s| started(s));
        let newest = *self.backups.last()?;
        let has_backup = started(newest) >= created;
        let was_empty = created_empty_at(pvc).is_some();
        if !has_backup && !was_empty {
            return None;
        }
        let is_recreated = |backup: &Snapshot| was_empty && started(backup) < created;
        let mut lost = self.exempt;
        lost.retain(|old| !has_recovered(size(old), size(newest), is_recreated(old)));
        // Retention compares only a policy's own backups, and reports its result shortly after the new PVC's first one.
        let is_first = self.backups.iter().filter(|s| started(s) >= created).count() == 1;
        let is_uncompared = |backup: &Snapshot| is_first || snapshots::policy(backup).is_none();
        if let Some(&last) = self.backups.iter().rfind(|s| is_recreated(s))
            && snapshots::size(last) != Some(0)
            && (!has_backup || (is_uncompared(last) && !has_recovered(size(last), size(newest), false)))
        {
            lost.push(last);
        }

        let accepted = pvc.annotations().get(names::LOSS_ACCEPTED);
        let accepted = accepted.and_then(|value| value.parse::<Timestamp>().ok());
        let varies = pvc.labels().get(names::SIZE_VARIES_LABEL);
        let varies = varies.is_some_and(|value| value == "true");
        lost.retain(|old| {
            let is_accepted = Some(started(old)) < accepted || snapshots::is_retired(old);
            !is_accepted && (!varies || is_recreated(old))
        });
        let old = lost
            .into_iter()
            .max_by_key(|old| (is_recreated(old), size(old)))?;

        // A restore of a backup that already shows the loss brings nothing back.
        let restored = self.restored.filter(|restored| {
            restored.at >= created
                && restored.at > started(old)
                && (restored.backup_started <= started(old)
                    || has_recovered(size(old), restored.bytes, false))
        });
        let is_restored = restored.is_some_and(|restored| restored.at > started(newest));
        if !is_restored && restored.is_some_and(|restored| has_recovered(restored.bytes, size(newest), false))
        {
            return None;
        }
        let mut loss = Loss {
            namespace: pvc.metadata.namespace.as_deref()?,
            pvc: pvc.metadata.name.as_deref()?,
            last_good: old,
            is_restored,
            accepted_at: started(newest).max(created),
            // A loss after the restore is a new one.
            recreated_at: (is_recreated(old) && (is_restored || restored.is_none())).then_some(created),
            bytes: size(old),
        };
        loss.last_good = self
            .backups
            .into_iter()
            .rfind(|s| !loss.affects(s))
            .unwrap_or(old);
        Some(loss)
    }
}

fn started(snapshot: &Snapshot) -> Timestamp {
    snapshots::started(snapshot).unwrap_or_default()
}

/// The logical size in bytes; 0 if it is unknown.
fn size(snapshot: &Snapshot) -> u64 {
    snapshots::size(snapshot)
        .and_then(|bytes| bytes.try_into().ok())
        .unwrap_or(0)
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::diagnosis::inventory::tests::condition;
    use holdfast_core::retention::shrink::{Backup, SizeHistory};
    use serde_json::json;

    /// Something that happens to PVC `db`.
    #[derive(Debug, Clone, Copy)]
    pub enum Event {
        /// A backup of this size.
        Backup(u64),
        /// A backup of this size that another cluster took.
        Foreign(u64),
        SafetyBackup,
        Recreate,
        /// A Restore creates the PVC, and is then deleted.
        Recover,
        /// A restore of the backup of this day.
        Rollback(u8),
        RestoreFile,
        Accept,
        AcceptAlways,
    }

    fn at(day: u8) -> Timestamp {
        format!("2026-03-{day:02}T02:00:00Z").parse().unwrap()
    }

    /// PVC `db` is created on day 1. One event happens on each later day, and retention compares the sizes.
    pub fn after(events: &[Event]) -> Inventory {
        let mut inventory = Inventory::default();
        inventory.insert_policy(&["db"]);
        inventory.insert("PersistentVolumeClaim", "db", 1, json!({}), json!({}));
        let mut backups = Vec::new();
        let mut sizes = SizeHistory::default();
        for (day, &event) in (2..).zip(events) {
            let id = format!("id-{day}");
            let mut backup = |bytes: u64| {
                inventory.insert_backup("db", day, true);
                inventory.objects.last_mut().unwrap().edit(|s| {
                    s["status"]["snapshot"] = json!({ "kopiaSnapshotID": id, "identity": { "username": "app", "hostname": "shop", "sourcePath": "/pvc/db" } });
                    s["status"]["stats"] = json!({ "sizeBytes": bytes });
                    if matches!(event, Event::SafetyBackup) {
                        s["metadata"]["annotations"] = json!({ names::SAFETY_BACKUP: "true" });
                    } else if matches!(event, Event::Foreign(_)) {
                        s["spec"] = json!({});
                        s["status"]["discovered"] = json!({ "otherCluster": "old" });
                    }
                });
            };
            match event {
                Event::Backup(bytes) => {
                    backup(bytes);
                    backups.push(Backup {
                        id,
                        ended_at: at(day),
                        bytes,
                    });
                }
                Event::Foreign(bytes) => backup(bytes),
                Event::SafetyBackup => backup(0),
                Event::Recreate | Event::Recover => {
                    inventory.pvcs.clear();
                    inventory.insert("PersistentVolumeClaim", "db", day, json!({}), json!({}));
                    if matches!(event, Event::Recover) {
                        inventory.pvcs[0]
                            .annotations_mut()
                            .insert(names::CREATED_BY_RESTORE.to_owned(), "uid".to_owned());
                    }
                }
                Event::Rollback(_) | Event::RestoreFile => {
                    let mut spec = json!({ "target": { "pvcRef": { "name": "db" } } });
                    let from = if let Event::Rollback(from) = event {
                        from
                    } else {
                        spec["selection"] = json!({ "paths": ["file"] });
                        2
                    };
                    let bytes = backups
                        .iter()
                        .find(|one| one.ended_at == at(from))
                        .map_or(0, |one| one.bytes);
                    let mut ready = condition("Ready", "True", "Succeeded", "");
                    ready["lastTransitionTime"] = json!(at(day));
                    let resolved = json!({ "startTime": at(from), "sizeBytes": bytes });
                    let status = json!({ "phase": "Completed", "resolved": resolved, "conditions": [ready] });
                    inventory.insert("Restore", &id, day, spec, status);
                    assert!(inventory.objects.last().unwrap().decoding_error().is_none());
                }
                Event::Accept => {
                    let value = find(&inventory)[0].accepted_at.to_string();
                    inventory.pvcs[0]
                        .annotations_mut()
                        .insert(names::LOSS_ACCEPTED.to_owned(), value);
                }
                Event::AcceptAlways => {
                    inventory.pvcs[0]
                        .labels_mut()
                        .insert(names::SIZE_VARIES_LABEL.to_owned(), "true".to_owned());
                }
            }
            sizes.update(backups.clone(), created_empty_at(&inventory.pvcs[0]), at(day));
            let exempt = sizes.exempt.iter().map(|e| {
                json!({ "id": e.backup.id, "endedAt": e.backup.ended_at, "bytes": e.backup.bytes, "recoveredAt": e.recovered_at })
            });
            let retention = json!({ "sizes": [{ "source": "db", "exempt": exempt.collect::<Vec<_>>() }] });
            inventory.objects[0].edit(|policy| policy["status"]["retention"] = retention);
        }
        inventory
    }

    #[test]
    fn loss_is_an_error_before_retention_has_seen_the_first_backup() {
        let mut inventory = after(&[Event::Backup(1000), Event::Recreate, Event::Backup(0)]);
        inventory.objects[0].edit(|policy| policy["status"]["retention"] = json!({}));
        assert_eq!(find(&inventory).len(), 1);
    }

    #[test]
    fn loss_is_an_error_until_it_is_restored_recovered_or_accepted() {
        use Event::{
            Accept, AcceptAlways, Backup, Foreign, Recover, Recreate, RestoreFile, Rollback, SafetyBackup,
        };
        let recreated = |day| Some((Reason::PvcRecreated, day));
        let shrank = |day| Some((Reason::SourceShrank, day));
        let full = Backup(1000);
        let cases: &[(&[Event], _)] = &[
            (&[full, Backup(100)], None),
            (&[full, Recreate], recreated(2)),
            (&[Backup(0), Recreate], None),
            (&[full, Recreate, Backup(0), Backup(0)], recreated(2)),
            (&[full, Recreate, Backup(600)], recreated(2)),
            (&[full, Backup(0), Recreate], recreated(2)),
            (&[full, Recreate, Backup(0), Backup(950)], None),
            (&[full, Recreate, Backup(950), Backup(300)], None),
            (&[full, Recreate, SafetyBackup], recreated(2)),
            (&[full, Recreate, Backup(0), SafetyBackup, Rollback(2)], None),
            (&[full, Recreate, Backup(0), Rollback(4)], recreated(2)),
            (&[full, Recreate, RestoreFile], recreated(2)),
            (&[full, Rollback(2), Recreate], recreated(2)),
            (&[full, Recreate, Accept, Backup(0)], None),
            (&[full, Recreate, AcceptAlways], recreated(2)),
            (&[full, Recover], None),
            (&[full, Backup(0), Recover], None),
            (&[Foreign(1000), Recover, full], None),
            (&[Foreign(1000), Recreate, Backup(0)], recreated(2)),
            (&[Foreign(1000), Recreate, Foreign(1000), Backup(0)], None),
            (&[full, Backup(800), Backup(0)], shrank(3)),
            (&[full, Backup(0), Backup(500)], None),
            (&[full, Backup(0), Rollback(2)], None),
            (
                &[full, Backup(0), SafetyBackup, Rollback(2), Rollback(4)],
                shrank(2),
            ),
            (&[full, Backup(0), Rollback(2), Backup(0)], shrank(2)),
            (&[Backup(5), full, Rollback(2), Backup(5)], None),
            (&[full, Backup(400), Backup(5), Accept, Backup(5)], None),
            (&[full, Backup(0), Accept, Backup(300), Backup(0)], shrank(5)),
            (&[full, Backup(50), Accept, Backup(0)], shrank(3)),
            (&[full, Backup(0), AcceptAlways, full, Backup(0)], None),
        ];
        for (events, expected) in cases {
            let found = findings(&after(events));
            let is_expected = match (found.as_slice(), expected) {
                ([], None) => true,
                ([one], Some((reason, day))) => {
                    one.reason == *reason && one.commands[0].contains(&format!("rollback snapshot/db-{day} "))
                }
                _ => false,
            };
            assert!(is_expected, "{events:?}: {found:?}");
        }
    }
}
