//! The console's pages that only read objects: the overview, a policy's history, deletions and quota.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use holdfast_api::audit::Counts;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotSchedule, conditions};
use holdfast_cache::keys::ObjectKey;
use holdfast_cache::retention::safety_until;
use holdfast_core::command::Operand as _;
use holdfast_core::history::choice::choose;
use holdfast_core::history::{Grade, Place, Request};
use holdfast_core::reasons::{Reason, Remedy};
use kube::ResourceExt as _;
use serde::Serialize;
use serde_json::{Value, json};

use super::data::Data;
use super::http::Params;
use super::render::{PAGE_SIZE, Page, paged};
use super::{Console, approval, plot};
use crate::backups::deletions::{Deletion, State, explain_holds, summarize_holds, who_deleted};
use crate::backups::history;
use crate::backups::retention;
use crate::backups::runs::{self, Outcome, Run as _};
use crate::backups::snapshots::{self, size};
use crate::client::clock;
use crate::commands::deletions::{self as table, Rows};
use crate::commands::quota;
use crate::diagnosis::health::{self, Tone};
use crate::diagnosis::report::{PvcRow, Report};
use crate::diagnosis::{Finding, Severity};
use crate::protection::schedule;
use crate::terminal::findings;
use crate::terminal::output::Output;

/// Maximum problems on a page.
const MAX_PROBLEMS: usize = 20;

/// A finding of `doctor`, as the templates show it.
#[derive(Serialize)]
struct Problem<'a> {
    finding: &'a Finding,
    title: &'a str,
    rest: String,
    object: String,
    commands: Vec<String>,
    /// The line that names the other affected objects.
    affected: Option<String>,
    /// The namespace whose missing PVCs a recovery would restore.
    recover: Option<&'a str>,
    needs_quota: bool,
}

impl<'a> Problem<'a> {
    fn new(finding: &'a Finding) -> Self {
        Self {
            finding,
            title: &finding.message.summary,
            rest: finding.message.details.join(" "),
            object: finding.object.arguments(),
            commands: finding.commands.iter().map(ToString::to_string).collect(),
            affected: findings::affected(finding, findings::MAX_NAMES),
            recover: if finding.reason.is(Reason::PvcMissing) && finding.cause != Some(Reason::PvcTerminating)
            {
                finding.namespace()
            } else {
                None
            },
            needs_quota: finding.cause == Some(Reason::QuotaExceeded),
        }
    }
}

/// The findings about a PVC, and those about its policy as a whole.
fn findings_of<'a>(
    data: &'a Data,
    namespace: &str,
    policy: Option<&str>,
    pvc: Option<&str>,
) -> Vec<&'a Finding> {
    data.status
        .problems
        .iter()
        .filter(|finding| {
            finding
                .with_affected()
                .any(|affected| concerns(affected, namespace, policy, pvc))
        })
        .collect()
}

fn concerns(finding: &Finding, namespace: &str, policy: Option<&str>, pvc: Option<&str>) -> bool {
    finding.namespace() == Some(namespace)
        && match (&finding.related.pvc, &finding.related.policy) {
            (Some(named), _) => Some(named.name.as_str()) == pvc,
            (None, Some(named)) => Some(named.name.as_str()) == policy,
            (None, None) => false,
        }
}

fn first_problems<'a>(findings: &[&'a Finding]) -> Vec<Problem<'a>> {
    findings
        .iter()
        .copied()
        .take(MAX_PROBLEMS)
        .map(Problem::new)
        .collect()
}

/// A PVC in the overview.
struct Volume<'a> {
    namespace: &'a str,
    pvc: &'a str,
    policy: Option<&'a str>,
    state: health::State,
    /// `None` for an unprotected PVC without a problem.
    row: Option<&'a PvcRow>,
}

/// Whether `undelete` would bring the backup back when it is given a policy or `--all`.
fn can_undelete(deletion: &Deletion) -> bool {
    deletion.is_unusual() && deletion.state != State::Undeleting
}

/// Every PVC, those that need attention first and the unprotected ones last.
fn volumes(data: &Data) -> Vec<Volume<'_>> {
    let reported = data.status.pvcs.iter().map(|row| Volume {
        namespace: &row.namespace,
        pvc: &row.pvc,
        policy: row.policy.as_deref(),
        state: row.state.clone(),
        row: Some(row),
    });
    let mut all: Vec<_> = reported.collect();
    all.sort_by_key(|volume| volume.state.tone);

    let shown: BTreeSet<_> = all.iter().map(|volume| (volume.namespace, volume.pvc)).collect();
    let unprotected = data
        .status
        .uncovered_pvcs
        .iter()
        .filter_map(|pvc| pvc.split_once('/'));
    all.extend(
        unprotected
            .filter(|pvc| !shown.contains(pvc))
            .map(|(namespace, pvc)| Volume {
                namespace,
                pvc,
                policy: None,
                state: health::State::new("Unprotected", "Unprotected", Tone::Warn),
                row: None,
            }),
    );
    all
}

fn volume_row(data: &Data, volume: &Volume<'_>) -> Value {
    let Volume {
        namespace,
        pvc,
        policy,
        row,
        ..
    } = *volume;
    let (good, kept, held, failed) = row
        .map(|row| (&row.good[..], &row.backups[..], &row.held[..], &row.failures[..]))
        .unwrap_or_default();

    json!({
        "namespace": namespace,
        "pvc": pvc,
        "policy": policy,
        "state": volume.state,
        "count": kept.len(),
        "held": held.len(),
        "last": row.and_then(|row| row.last_good),
        "size": row.and_then(|row| row.size_bytes),
        "next": row.and_then(|row| row.next),
        "test": row.and_then(|row| row.test.as_ref()),
        "copy_method": row.and_then(|row| row.copy_method),
        "capacity": data.capacities.get(&format!("{namespace}/{pvc}")),
        "joins": data.policies_to_join.get(&format!("{namespace}/{pvc}")),
        "days": plot::timeline(good, &[kept, held].concat(), failed, data.read_at),
        "problems": findings_of(data, namespace, policy, Some(pvc)).len(),
    })
}

fn is_missing(row: &PvcRow) -> bool {
    row.problems.iter().any(|problem| {
        problem.reason == Reason::PvcMissing && health::cause(problem) != Some(Reason::PvcTerminating)
    })
}

/// The repositories, each with its numbers of backups and held backups, and the logical size of the newest backup of each
/// source.
fn repository_rows(data: &Data, deletions: &[Deletion]) -> Vec<Value> {
    let snapshots = data.listing.snapshots.iter();
    let live = snapshots.filter(|s| snapshots::is_available(s));
    let held = deletions
        .iter()
        .filter(|d| d.state.is_held() && d.standing.place != Place::Vanished);

    let mut contents = BTreeMap::<String, Vec<Deletion>>::new();
    for backup in live.map(Deletion::of_snapshot).chain(held.rev().cloned()) {
        if let Some(key) = &backup.repository {
            let key = [key.kind(), key.namespace().unwrap_or_default(), key.name()].join("/");
            contents.entry(key).or_default().push(backup);
        }
    }

    let rows = data.status.repositories.iter().take(PAGE_SIZE).map(|row| {
        let key = [&row.kind, row.namespace.as_deref().unwrap_or_default(), &row.name].join("/");
        let backups = contents.remove(&key).unwrap_or_default();
        let held = backups.iter().filter(|backup| backup.state.is_held()).count();

        // The backups are sorted newest first, with the held ones last.
        let mut seen = BTreeSet::new();
        let newest = backups.iter().filter(|backup| {
            backup.standing.is_in_history() && seen.insert((&backup.snapshot_namespace, &backup.pvc))
        });
        json!({
            "status": row,
            "location": data.locations.get(&key),
            "backups": backups.len() - held,
            "held": held,
            "size": newest.map(|backup| backup.size_bytes).reduce(i64::saturating_add),
        })
    });
    rows.collect()
}

/// The numbers in the overview's tiles. A PVC counts once in each, even with several policies or repositories.
fn totals(status: &Report) -> Value {
    let backed_up = pvcs_where(status, |row| {
        (row.last_good.is_some() || !row.held.is_empty()) && !is_missing(row) && row.state.state != "Retired"
    });
    let failing = pvcs_where(status, |row| matches!(row.state.tone, Tone::Bad | Tone::Warn));

    json!({
        "backed_up": backed_up.len(),
        "failing": failing.len(),
        "missing": pvcs_where(status, is_missing).len(),
        "unprotected": status.uncovered_pvcs.len(),
    })
}

/// The distinct PVCs that have a matching row.
fn pvcs_where(status: &Report, matches: fn(&PvcRow) -> bool) -> BTreeSet<ObjectKey> {
    let rows = status.pvcs.iter().filter(|row| matches(row));
    rows.map(|row| ObjectKey::new(&row.namespace, &row.pvc)).collect()
}

/// Every PVC with its timeline, those that need attention first.
pub fn overview(data: &Data, params: &Params) -> Page {
    let status = &data.status;
    let mut rows = volumes(data);
    let counts = totals(status);

    let search = params.get("q").unwrap_or_default().to_lowercase();
    rows.retain(|row| {
        [row.namespace, row.pvc, row.policy.unwrap_or_default()]
            .iter()
            .any(|name| name.contains(&search))
    });
    let volumes = paged(&rows, params, |row| volume_row(data, row));

    let deletions = data.deletions();
    let holds = summarize_holds("Holdfast", &deletions);
    let held = deletions.iter().filter(|deletion| deletion.state.is_held());

    let mut problems: Vec<_> = status.problems.iter().collect();
    // The table offers to protect each PVC.
    problems
        .retain(|finding| !finding.reason.is(Reason::PvcNotProtected) || finding.severity == Severity::Error);
    // The banner about held deletions leads to a page that explains them.
    problems.retain(|finding| {
        holds.is_none() || finding.cause.map(Reason::remedy) != Some(Remedy::DecideDeletions)
    });

    let unmanaged = data.unmanaged.iter().take(PAGE_SIZE).map(|group| {
        json!({ "namespace": group.namespace, "text": group.to_string(), "advice": group.brief_advice() })
    });

    Page::new(
        "overview.html",
        json!({
            "volumes": volumes,
            "counts": counts,
            "read_at": data.read_at,
            "notes": status.notes,
            "problems": first_problems(&problems),
            "problem_count": problems.len(),
            "repositories": repository_rows(data, &deletions),
            "repository_count": status.repositories.len(),
            "running": status.running.iter().take(PAGE_SIZE).collect::<Vec<_>>(),
            "holds": holds,
            "cause": who_deleted(held, data.namespace.as_deref()),
            "binned": deletions.iter().filter(|deletion| deletion.is_in_bin()).count(),
            "unmanaged": unmanaged.collect::<Vec<_>>(),
        }),
    )
}

/// Renders the backups of one PVC of a policy. If the request names no policy, renders the backups that no policy
/// manages.
pub fn history(data: &Data, params: &Params) -> Result<Page> {
    let namespace = params.get("ns").context("choose a namespace first")?;
    let policy_name = params.get("policy");
    let policy = data
        .policies
        .iter()
        .find(|policy| policy.metadata.name.as_deref() == policy_name);

    let of_policy = data
        .listing
        .snapshots
        .iter()
        .filter(|s| snapshots::policy(s) == policy_name);
    let mut pvcs: BTreeSet<_> = of_policy.filter_map(snapshots::pvc).collect();
    pvcs.extend(policy.iter().flat_map(|policy| policy.reported_pvcs()));
    let pvc = params.get("pvc").or(pvcs.first().copied());

    let of_pvc: Vec<_> = data
        .listing
        .snapshots
        .iter()
        .filter(|snapshot| is_listed(data, snapshot, policy_name, pvc))
        .collect();
    let row = data
        .status
        .pvcs
        .iter()
        .find(|row| row.policy.as_deref() == policy_name && Some(row.pvc.as_str()) == pvc);

    let restore_points: Vec<_> = of_pvc
        .iter()
        .copied()
        .filter(|s| snapshots::is_available(s))
        .collect();
    let newest = default_backup(data, policy_name, pvc, &restore_points);

    let problems = findings_of(data, namespace, policy_name, pvc);
    let details = policy.map(|policy| policy_details(data, policy, row));
    let restored = last_restore(data, pvc);
    let mut deleted = data.deletions();
    let mut of_this_pvc = deleted.clone();
    of_this_pvc.retain(|deletion| deletion.pvc.as_deref() == pvc);
    deleted.retain(|deletion| {
        policy_name.is_some() && deletion.policy.as_deref() == policy_name && can_undelete(deletion)
    });

    Ok(Page::new(
        "history.html",
        json!({
            "deleted": deleted.len(),
            "holds": summarize_holds("Holdfast", &of_this_pvc),
            "held": row.map_or(0, |row| row.held.len()),
            "restored": restored,
            "state": row.map(|row| &row.state),
            "missing": row.is_some_and(is_missing),
            "running": data.status.running.iter().filter(|run| run.pvc.as_deref() == pvc).collect::<Vec<_>>(),
            "policy": policy_name,
            "details": details,
            "pvc": pvc,
            "pvcs": pvcs,
            "read_at": data.read_at,
            "problems": first_problems(&problems),
            "size": chart(&restore_points, size),
            "duration": chart(&restore_points, duration),
            "restore_points": restore_points.len(),
            "newest": newest,
            "can_browse": restore_points.first().is_some_and(|newest| data.can_browse(&Deletion::of_snapshot(newest))),
            "backups": paged(&of_pvc, params, |snapshot| backup_row(data, snapshot, policy_name)),
        }),
    ))
}

/// Whether the history page of this policy and PVC lists the Snapshot.
fn is_listed(data: &Data, snapshot: &Snapshot, policy: Option<&str>, pvc: Option<&str>) -> bool {
    match snapshots::pvc(snapshot) {
        Some(source) if Some(source) != pvc => false,
        Some(_) if history::is_in_history(&data.live, snapshot) => true,
        // A backup that has not started has no PVC yet.
        Some(_) | None => snapshots::policy(snapshot) == policy,
    }
}

/// The name of the Snapshot that a command takes unless the user names one. `restore_points` are sorted newest first.
fn default_backup(
    data: &Data,
    policy: Option<&str>,
    pvc: Option<&str>,
    restore_points: &[&Snapshot],
) -> Option<String> {
    let Some(pvc) = pvc else {
        return restore_points.first().map(|backup| backup.name_any());
    };
    let request = Request {
        policy,
        ..Request::default()
    };
    Some(
        choose(&[&data.records().history(pvc)], &request)
            .run
            .remove(pvc)?
            .backup
            .name,
    )
}

/// A chart of one `value` of the backups, except safety backups.
fn chart(backups: &[&Snapshot], value: fn(&Snapshot) -> Option<i64>) -> Value {
    let values: Vec<_> = backups
        .iter()
        .filter(|backup| !snapshots::is_safety_backup(backup))
        .filter_map(|&backup| snapshots::data_time(backup).zip(value(backup)))
        .collect();
    plot::chart(&values)
}

/// The settings of a policy, and its results for the PVC of `row`.
fn policy_details(data: &Data, policy: &SnapshotPolicy, row: Option<&PvcRow>) -> Value {
    let schedules = data
        .schedules
        .iter()
        .filter(|schedule| schedule::schedules(schedule, policy))
        .map(schedule_with_zone);
    let verified = conditions::get(
        policy.status.as_ref().map_or(&[], |status| &status.conditions),
        conditions::VERIFIED,
    );

    json!({
        "repositories": policy.spec.repository_refs().map(|reference| &reference.name).collect::<Vec<_>>(),
        "schedules": schedules.collect::<Vec<_>>(),
        "copy_method": policy.spec.copy_method,
        "keep": policy.spec.retention.as_ref().map(retention::describe),
        "next": row.and_then(|row| row.next),
        "last_good": row.and_then(|row| row.last_good),
        "size": row.and_then(|row| row.size_bytes),
        "verified": row.and_then(|row| row.last_verified),
        "test": row.and_then(|row| row.test.as_ref()),
        "verification_failed": verified.is_some_and(|condition| condition.status == "False"),
    })
}

fn schedule_with_zone(schedule: &SnapshotSchedule) -> String {
    let next = schedule
        .status
        .as_ref()
        .and_then(|status| status.next_schedule.as_ref());
    let zone = schedule
        .spec
        .schedule
        .timezone
        .as_deref()
        .or(next.and_then(|slot| slot.timezone.as_deref()));

    format!(
        "{} ({})",
        schedule::describe_schedule(&schedule.spec.schedule.cron),
        zone.unwrap_or("UTC")
    )
}

/// The newest successful Restore into the PVC, also if the Restore created it.
fn last_restore(data: &Data, pvc: Option<&str>) -> Option<Value> {
    let restores = data.restores.iter().filter(|restore| {
        let target = restore
            .status
            .as_ref()
            .and_then(|status| status.target.as_ref()?.pvc_ref.as_ref());
        let has_written = restore.outcome() == Some(Outcome::Succeeded) && !restore.spec.dry_run;
        has_written && target.is_some_and(|target| Some(target.name.as_str()) == pvc)
    });

    let (at, backup, partial) = restores
        .filter_map(|restore| {
            let backup = restore.status.as_ref()?.resolved.as_ref()?.data_time()?;
            Some((
                restore.creation_timestamp()?.0,
                backup,
                restore.spec.selection.is_some(),
            ))
        })
        .max()?;
    Some(json!({ "at": at, "backup": backup, "partial": partial }))
}

fn duration(snapshot: &Snapshot) -> Option<i64> {
    snapshot.status.as_ref()?.timing.as_ref()?.duration_seconds
}

/// The state of a backup in one word. `deletion` describes the same Snapshot.
fn backup_state(snapshot: &Snapshot, deletion: &Deletion) -> String {
    let status = snapshot.status.as_ref();
    let phase = status
        .and_then(|status| status.phase)
        .unwrap_or(SnapshotPhase::Pending);

    if snapshot.metadata.deletion_timestamp.is_some() {
        if deletion.state == State::Pending {
            "Deleting".to_owned()
        } else {
            format!("{:?}", deletion.state)
        }
    } else if deletion.standing.grade == Grade::Restarted {
        "Inconsistent".to_owned()
    } else if deletion.standing.place != Place::Available {
        format!("{:?}", deletion.standing.place)
    } else {
        format!("{phase:?}")
    }
}

/// `policy` is that of the page.
fn backup_row(data: &Data, snapshot: &Snapshot, policy: Option<&str>) -> Value {
    let status = snapshot.status.as_ref();
    let deletion = Deletion::of_snapshot(snapshot);
    let usable = deletion.standing.is_available_as(Grade::Safety);
    let is_deleted = snapshot.metadata.deletion_timestamp.is_some();
    let kept_until = safety_until(&snapshot.into(), clock::now());

    let needs_quota = runs::needs_quota(snapshot);

    json!({
        "name": snapshot.name_any(),
        "started": snapshots::data_time(snapshot),
        "state": backup_state(snapshot, &deletion),
        "usable": usable,
        "size": size(snapshot),
        "duration": duration(snapshot),
        "pinned": deletion.pinned,
        "other_policy": snapshots::taken_by(snapshot).filter(|name| Some(name.as_str()) != policy),
        "other_cluster": snapshots::cluster(snapshot).is_some(),
        "cause": is_deleted.then_some(&deletion.cause),
        "kept_until": kept_until,
        "needs_quota": needs_quota,
        "changed_database": snapshots::changed_database(snapshot),
        "can_browse": data.can_browse(&deletion),
        "central": data.has_central_movers(&deletion),
        "added": status.and_then(|status| status.stats.as_ref()?.bytes_new),
        "note": if usable { snapshot.spec.description.clone() } else { Some(runs::message(snapshot)) },
    })
}

/// The held deletions of each repository, and the table of `deletions`. With the field `pvc`, the table has each
/// deleted backup of that PVC.
pub fn deletions(data: &Data, params: &Params) -> Page {
    let mut all = data.deletions();
    all.reverse();
    let explanations = explain_holds(&data.listing.snapshots, &data.schedules, Counts::Shown);

    let mut held = BTreeMap::<_, Vec<Deletion>>::new();
    let mut policies = BTreeMap::<_, usize>::new();
    for deletion in &all {
        if deletion.state.is_held()
            && let Some(key) = &deletion.repository
        {
            held.entry(key).or_default().push(deletion.clone());
        }
        if can_undelete(deletion)
            && let Some(policy) = &deletion.policy
        {
            *policies.entry((&deletion.namespace, policy)).or_default() += 1;
        }
    }

    let holds = held.iter().take(MAX_PROBLEMS).map(|(key, group)| {
        json!({
            "object": format!("{}/{}", key.kind().to_lowercase(), key.name()),
            "summary": summarize_holds(&format!("Repository {}", key.name()), group),
            "namespace": key.namespace().or(data.namespace.as_deref()),
            "explanation": explanations.get(*key),
            "empties_pvc": !approval::loss(group, &data.listing, 0)["warning"].is_null(),
        })
    });

    let groups = policies.iter().take(MAX_PROBLEMS).map(
        |((namespace, policy), count)| json!({ "namespace": namespace, "policy": policy, "count": count }),
    );

    let pvc = data.namespace.as_ref().and(params.get("pvc"));
    let mut shown = table::groups(&all, pvc.map_or(Rows::Grouped, |_| Rows::PerBackup));
    shown.retain(|group| pvc.is_none() || group[0].pvc.as_deref() == pvc);
    let rows = paged(&shown, params, |group| {
        json!({
            "cells": table::row(group, Output::Table, data.read_at),
            "object": format!("{}/{}", group[0].kind.to_lowercase(), group[0].name),
            "can_browse": data.can_browse(group[0]),
        })
    });

    Page::new(
        "deletions.html",
        json!({
            "holds": holds.collect::<Vec<_>>(),
            "hold_count": held.len(),
            "groups": groups.collect::<Vec<_>>(),
            "pvc": pvc,
            "undeletable": shown.iter().flatten().any(|deletion| can_undelete(deletion)),
            "has_routine": all.iter().any(|deletion| deletion.is_routine() && !deletion.state.is_held()),
            "has_causes": all.iter().any(|deletion| deletion.state != State::Held),
            "group_count": policies.len(),
            "legend": table::legend(&all, data.namespace.as_deref()),
            "deleted": rows,
            "read_at": data.read_at,
        }),
    )
}

/// The report of `quota`.
pub async fn quota(console: &Console, params: &Params) -> Result<Page> {
    let namespace = params.namespace()?;
    let report = Box::pin(quota::usage(&console.within(namespace), namespace, false)).await?;

    let own = report
        .namespaces
        .iter()
        .filter(|row| Some(row.namespace.as_str()) == namespace);
    let advice = own.flat_map(|row| &row.advice);
    Ok(Page::new(
        "quota.html",
        json!({
            "namespaces": paged(&report.namespaces, params, |row| json!(row)),
            "advice": advice.map(|line| (&line.text, line.is_command)).collect::<Vec<_>>(),
            "notes": report.notes,
            "enforced": report.enforced,
        }),
    ))
}
