//! Decides whether a PVC is missing, was re-created or has shrunk, and which backup still has its data
//! (`docs/design/health.md#losses`).

use super::{Backup, Evidence, Facts, Health, Kind, Problem, Volume, covering, warning_at};
use crate::reasons::{Reason, Severity};
use crate::retention::shrink::{self, has_recovered};
use jiff::Timestamp;

/// Returns the last good backup, and at most one problem.
pub(super) fn evaluate(facts: &Facts, now: Timestamp) -> Health {
    let backups = own_history(facts);
    let mut health = Health::default();
    let Some(&newest) = backups.last() else {
        health.is_retired = facts.volume.is_none() && facts.accepted_before.is_some();
        return health;
    };
    let is_accepted = |backup: &Backup| Some(backup.started_at) < facts.accepted_before;
    let larger = lost_by_shrinking(facts, &backups, now);
    let has_data = |backup: &&Backup| {
        larger.is_none_or(|old| backup.started_at <= old.started_at || is_as_large(backup.bytes, old))
    };
    let mut good = of_filled_pvcs(facts, &backups).into_iter().filter(has_data);
    let mut last_good = good.clone().next_back().unwrap_or(newest);

    let loss = if let Some(volume) = &facts.volume {
        // The new PVC's initial data can make up for the size that the earlier PVC lost, but not for its contents.
        let shows_loss = |backup: &Backup| {
            backup.bytes == Some(0) && facts.known_good.is_some_and(|good| good < backup.started_at)
        };
        let earlier = good.rfind(|backup| backup.started_at < volume.created_at && !shows_loss(backup));
        let earlier = earlier.filter(|backup| backup.bytes != Some(0) && !is_accepted(backup));
        if let Some(earlier) = earlier
            && volume.lacks_earlier_data()
        {
            last_good = earlier;
            Some((
                Kind::Recreated,
                volume.created_at,
                newest.started_at.max(volume.created_at),
            ))
        } else if larger.is_some_and(|old| {
            accepted_since_restore(facts) <= Some(old.started_at) && !was_refilled_since(volume, newest, old)
        }) {
            let first_small = backups
                .iter()
                .find(|backup| backup.started_at > last_good.started_at);
            Some((
                Kind::Shrunk,
                first_small.unwrap_or(&newest).started_at,
                newest.started_at,
            ))
        } else {
            None
        }
    } else if is_accepted(newest) {
        health.is_retired = true;
        None
    } else {
        Some((
            Kind::Missing,
            facts.missing_since.unwrap_or(now),
            covering(newest.started_at),
        ))
    };

    if let Some((kind, since, accept_with)) = loss {
        let may_be_intended = facts.protection.is_none()
            && (last_good.is_foreign || (kind == Kind::Missing && health.is_due(warning_at(since), now)));
        health.problems.push(Problem {
            kind,
            severity: if may_be_intended {
                Severity::Warning
            } else {
                Severity::Error
            },
            evidence: Evidence {
                cause: facts.unrestored.map(|_| Reason::PvcRecreated),
                ..Evidence::since(since)
            },
            accept_with: Some(accept_with),
        });
    }
    health.last_good = Some(last_good.clone());
    health
}

/// The backups without those of a cluster or tool that went on after this PVC appeared, and so has a volume of its own.
fn own_history(facts: &Facts) -> Vec<&Backup> {
    let first_own = facts.backups.iter().find(|backup| !backup.is_foreign);
    let created = facts.volume.iter().map(|volume| volume.created_at);
    let appeared = created.chain(first_own.map(|backup| backup.started_at)).min();
    let mut backups: Vec<_> = facts.backups.iter().collect();
    if appeared.is_some_and(|at| {
        backups
            .iter()
            .any(|backup| backup.is_foreign && backup.started_at >= at)
    }) {
        backups.retain(|backup| !backup.is_foreign);
    }
    backups
}

/// The backups without those of a re-created PVC that was restored only later, or was deleted again without a restore.
fn of_filled_pvcs<'a>(facts: &Facts, backups: &[&'a Backup]) -> Vec<&'a Backup> {
    let oldest = backups.first().map(|backup| backup.started_at);
    // A backup's record no longer matters once the data that it lacks has expired, or a user has accepted its loss.
    let is_wanted = |good: &Timestamp| Some(*good) >= oldest.max(accepted_with_later_backup(facts, backups));
    let mut unrestored = facts.unrestored;
    let mut filled = Vec::new();
    for &backup in backups.iter().rev() {
        unrestored = unrestored
            .into_iter()
            .chain(backup.unrestored.filter(is_wanted))
            .min();
        let is_unfilled = match &facts.volume {
            Some(volume) if backup.started_at >= volume.created_at => {
                let refilled_at = volume.restored.and_then(|restored| restored.refilled_at);
                volume.created_empty && !volume.lacks_earlier_data() && Some(backup.started_at) < refilled_at
            }
            Some(_) | None => unrestored.is_some_and(|good| good < backup.started_at),
        };
        if !is_unfilled {
            filled.push(backup);
        }
    }
    filled.reverse();
    filled
}

/// The acceptance, unless it covers every backup: accepting that all data is gone does not make an empty backup good.
fn accepted_with_later_backup(facts: &Facts, backups: &[&Backup]) -> Option<Timestamp> {
    let newest = backups.last()?;
    accepted_since_restore(facts).filter(|time| *time <= newest.started_at)
}

/// The largest backup whose size the newest one has not regained, by the rule with which retention exempts it.
fn lost_by_shrinking<'a>(facts: &Facts, backups: &[&'a Backup], now: Timestamp) -> Option<&'a Backup> {
    let newest = *backups.last()?;
    let volume = facts.volume.as_ref();
    if volume.is_some_and(|volume| volume.size_varies) {
        return None;
    }
    // An accepted backup must not take the exemption of a later one that is a little smaller.
    let accepted = accepted_with_later_backup(facts, backups);
    let series = backups
        .iter()
        .copied()
        .filter(|backup| backup.series == newest.series && Some(backup.started_at) >= accepted);
    let sized = series.clone().filter_map(|backup| {
        Some(shrink::Backup {
            id: backup.id.clone(),
            ended_at: backup.ended_at,
            bytes: backup.bytes?,
        })
    });
    // Retention may not have seen the newest backups yet, and never sees those without a policy.
    let mut sizes = facts.sizes.clone();
    sizes.update(sized.collect(), None, now);
    sizes.exempt.retain(|exemption| exemption.recovered_at.is_none());

    let restored = volume.and_then(|volume| volume.restored);
    // The labels and records that excused a drop were deleted with the earlier PVC, but their effect is known.
    let known_good = facts
        .known_good
        .filter(|time| volume.is_none_or(|volume| *time < volume.created_at));
    // If that backup has been pruned, the next one stands for it.
    let known = known_good.map(|time| {
        series
            .clone()
            .find(|backup| backup.started_at >= time)
            .unwrap_or(newest)
    });
    let is_settled = |old: &Backup| {
        // A good backup excuses no later drop, even if the exempt backup is older because it was a little larger.
        let was_excused = known.is_some_and(|known| {
            let mut between = series
                .clone()
                .filter(|backup| (old.started_at..=known.started_at).contains(&backup.started_at));
            between.any(|backup| {
                old.bytes
                    .zip(backup.bytes)
                    .is_some_and(|(old, new)| shrink::shrank(old, new))
            })
        });
        let matches_restore = restored.is_some_and(|restored| {
            (old.started_at..=newest.started_at).contains(&restored.at)
                && restored.backup_started_at <= old.started_at
                && restored
                    .bytes
                    .zip(newest.bytes)
                    .is_some_and(|(then, new)| has_recovered(then, new))
        });
        was_excused || is_as_large(newest.bytes, old) || matches_restore
    };
    series
        .clone()
        .filter(|old| sizes.is_exempt(&old.id) && !is_settled(old))
        .max_by_key(|old| old.bytes)
}

/// The acceptance, without the data that was restored after it and so can be lost again.
fn accepted_since_restore(facts: &Facts) -> Option<Timestamp> {
    let time = facts.accepted_before?;
    Some(match facts.volume.as_ref().and_then(|volume| volume.restored) {
        Some(restored) if time <= restored.at => time.min(restored.backup_started_at),
        Some(_) | None => time,
    })
}

/// Whether the volume got the data of `old` back after the `newest` backup.
fn was_refilled_since(volume: &Volume, newest: &Backup, old: &Backup) -> bool {
    match volume.restored {
        // A restore of a backup that already shows the loss brings nothing back.
        Some(restored) => {
            restored.at > newest.started_at
                && (restored.backup_started_at <= old.started_at || is_as_large(restored.bytes, old))
        }
        None => !volume.created_empty && volume.created_at > newest.started_at,
    }
}

fn is_as_large(bytes: Option<u64>, old: &Backup) -> bool {
    old.bytes
        .zip(bytes)
        .is_some_and(|(old, new)| has_recovered(old, new))
}
