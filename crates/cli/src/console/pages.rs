//! The console's pages that only read objects: the overview, a policy's history, deletions and quota.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Snapshot, conditions};
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::data::Data;
use super::http::Params;
use super::render::{PAGE_SIZE, Page, paged};
use super::{Console, actions, approval, plot};
use crate::client::deletions::{Deletion, State};
use crate::client::diagnosis::checks;
use crate::client::retention::SAFETY_BACKUP_RETENTION;
use crate::client::runs::{self, Run as _};
use crate::client::snapshots::{self, size};
use crate::commands::{protect, undelete};

/// Maximum problems on a page.
const PROBLEMS: usize = 20;

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

/// Whether `undelete` would bring the backup back when it is given a policy or `--all`.
fn can_undelete(one: &Deletion) -> bool {
    undelete::is_unusual(one) && one.state != State::Undeleting
}

/// Whether a finding reports deletions that wait for approval. Such a finding's reason is the type of its condition.
fn is_deletion_hold(reason: &str) -> bool {
    [
        conditions::MASS_DELETION_HELD.name,
        conditions::EXPIRY_HELD.name,
        conditions::DELETION_HELD.name,
    ]
    .contains(&reason)
}

/// The findings of `doctor`, each with the namespace and the policy that it concerns.
fn problems(data: &Data) -> Vec<Value> {
    let policies: BTreeMap<_, _> = data
        .listing
        .snapshots
        .iter()
        .map(|s| {
            (
                (s.metadata.namespace.as_deref(), s.metadata.name.as_deref()),
                snapshots::policy(s),
            )
        })
        .collect();
    let described = data.findings.iter().map(|finding| {
        // `kind.group/name -n namespace`.
        let mut words = finding.object.split(' ');
        let (kind, name) = words
            .next()
            .and_then(|word| word.split_once('/'))
            .unwrap_or_default();
        let kind = kind.split('.').next().unwrap_or_default();
        let namespace = words.nth(1);
        let policy = match kind {
            "snapshotpolicy" => Some(name),
            "snapshot" => policies.get(&(namespace, Some(name))).copied().flatten(),
            _ => None,
        };
        let (title, rest) = finding.split_message();
        let needs_quota = finding.reason.as_str() == Reason::QuotaExceeded.as_str();
        json!({ "needs_quota": needs_quota, "finding": finding, "title": title.trim_end_matches('.'), "rest": rest, "kind": kind, "name": name, "namespace": namespace, "policy": policy })
    });
    described.collect()
}

/// The missing PVCs that have no row of a policy.
fn missing_rows(data: &Data) -> Vec<Value> {
    let key = |row| (text(row, "namespace"), text(row, "pvc"));
    let shown = BTreeSet::from_iter(data.list("policies").iter().map(key));
    let missing = data
        .list("missingPvcs")
        .iter()
        .filter(|&row| !shown.contains(&key(row)));
    Vec::from_iter(missing.cloned().map(|mut row| {
        row["name"] = row["policy"].take();
        row["state"] = json!("Missing");
        row
    }))
}

/// The repositories, each with its number of backups and the logical size of the newest backup of each source.
fn repository_rows(data: &Data) -> Vec<Value> {
    let mut contents = BTreeMap::<String, Vec<&Snapshot>>::new();
    for snapshot in data
        .listing
        .snapshots
        .iter()
        .filter(|s| snapshots::is_restore_point(s))
    {
        if let Some(key) = Deletion::of_snapshot(snapshot).repository {
            let key = [key.kind(), key.namespace().unwrap_or_default(), key.name()].join("/");
            contents.entry(key).or_default().push(snapshot);
        }
    }
    Vec::from_iter(data.list("repositories").iter().take(PAGE_SIZE).map(|row| {
        let key = ["kind", "namespace", "name"]
            .map(|field| text(row, field))
            .join("/");
        let backups = contents.remove(&key).unwrap_or_default();
        let mut seen = BTreeSet::new();
        let newest = backups
            .iter()
            .copied()
            .filter(|&s| seen.insert((s.namespace(), snapshots::pvc(s))));
        let mut row = row.clone();
        row["location"] = json!(data.locations.get(&key));
        row["backups"] = json!(backups.len());
        row["size"] = json!(newest.filter_map(size).reduce(i64::saturating_add));
        row
    }))
}

/// Every PVC with its timeline, those that need attention first.
pub fn overview(data: &Data, params: &Params) -> Page {
    let uncovered = Vec::from_iter(data.list("uncoveredPvcs").iter().map(|pvc| {
        let (namespace, pvc) = pvc
            .as_str()
            .and_then(|pvc| pvc.split_once('/'))
            .unwrap_or_default();
        json!({ "namespace": namespace, "pvc": pvc, "name": null, "state": "Unprotected" })
    }));
    let missing = missing_rows(data);
    let mut rows = Vec::from_iter(data.list("policies").iter().chain(&missing).chain(&uncovered));
    let healthy = rows.iter().filter(|row| row["state"] == "Ready").count();
    let counts = json!({ "healthy": healthy, "missing": data.list("missingPvcs").len(),
        "unprotected": uncovered.len(), "failing": rows.len() - healthy - uncovered.len() });
    let search = params.get("q").unwrap_or_default().to_lowercase();
    rows.retain(|row| {
        ["namespace", "pvc", "name"]
            .iter()
            .any(|field| text(row, field).contains(&search))
    });
    rows.sort_by_key(|&row| {
        let rank = (row["state"] == "Unprotected", row["state"] == "Ready");
        (rank, text(row, "namespace"), text(row, "pvc"))
    });
    let mut problems = problems(data);
    let recoverable = problems
        .iter()
        .filter(|one| text(&one["finding"], "reason") == Reason::PvcRecoverable.as_str());
    let recoverable = Vec::from_iter(recoverable.take(PROBLEMS).cloned());
    // The table already shows the missing and the unprotected PVCs.
    problems.retain(|problem| !matches!(text(problem, "kind"), "persistentvolumeclaim" | "pvc"));
    let volumes = paged(&rows, params, |row| {
        let times =
            |field: &str| serde_json::from_value::<Vec<Timestamp>>(row[field].clone()).unwrap_or_default();
        let good = times("restorePoints");
        let failed = times("failures");
        let own = problems.iter().filter(|one| {
            !row["name"].is_null() && one["policy"] == row["name"] && one["namespace"] == row["namespace"]
        });
        json!({
            "namespace": row["namespace"], "pvc": row["pvc"], "policy": row["name"], "state": row["state"],
            "last": row["lastGood"], "size": row["sizeBytes"], "next": row["next"], "count": good.len(),
            "capacity": data.capacities.get(&format!("{}/{}", text(row, "namespace"), text(row, "pvc"))),
            "days": plot::timeline(&good, &failed, data.read_at), "problems": own.count(), "test": row["test"],
        })
    });
    let deletions = data.listing.deletions();
    let held = deletions.iter().filter(|one| one.state.is_held()).count();
    // The banner about held deletions leads to a page that explains them.
    problems.retain(|problem| held == 0 || !is_deletion_hold(text(&problem["finding"], "reason")));
    let unmanaged = data
        .listing
        .snapshots
        .iter()
        .filter(|s| snapshots::policy(s).is_none());
    let unmanaged = BTreeSet::from_iter(unmanaged.filter_map(|s| s.namespace()));
    Page::new(
        "overview.html",
        json!({
            "volumes": volumes, "counts": counts, "read_at": data.read_at, "notes": data.status["notes"],
            "problems": Vec::from_iter(problems.iter().take(PROBLEMS)), "problem_count": problems.len(),
            "recoverable": recoverable, "repositories": repository_rows(data),
            "repository_count": data.list("repositories").len(),
            "running": Vec::from_iter(data.list("running").iter().take(PAGE_SIZE)),
            "held": held, "deleted": deletions.iter().filter(|one| can_undelete(one)).count(),
            "binned": deletions.iter().filter(|one| one.kind == "DeletedSnapshot").count(),
            "unmanaged": Vec::from_iter(unmanaged.iter().take(PAGE_SIZE)),
        }),
    )
}

/// Renders the backups of one PVC of a policy. If the request names no policy, renders the backups that no policy
/// manages.
pub fn history(data: &Data, params: &Params) -> Result<Page> {
    params.get("ns").context("choose a namespace first")?;
    let name = params.get("policy");
    let policy = data
        .policies
        .iter()
        .find(|policy| policy.metadata.name.as_deref() == name);
    let mut own = Vec::from_iter(
        data.listing
            .snapshots
            .iter()
            .filter(|s| snapshots::policy(s) == name),
    );
    let mut pvcs = BTreeSet::from_iter(own.iter().copied().filter_map(snapshots::pvc));
    pvcs.extend(policy.iter().flat_map(|policy| policy.reported_pvcs()));
    let pvc = params.get("pvc").or(pvcs.first().copied());
    // A backup that has not started has no PVC yet.
    own.retain(|s| snapshots::pvc(s).is_none_or(|name| Some(name) == pvc));
    let good = Vec::from_iter(own.iter().copied().filter(|s| snapshots::is_restore_point(s)));
    let chart = |value: fn(&Snapshot) -> Option<i64>| {
        plot::chart(&Vec::from_iter(
            good.iter().filter_map(|&s| snapshots::started(s).zip(value(s))),
        ))
    };
    let mut problems = problems(data);
    problems.retain(|problem| name.is_some() && problem["policy"].as_str() == name);
    let details = policy.map(|policy| {
        let schedules = data
            .schedules
            .iter()
            .filter(|schedule| checks::schedules(schedule, policy));
        let schedules = schedules.map(|schedule| {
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
                protect::describe_schedule(&schedule.spec.schedule.cron),
                zone.unwrap_or("UTC")
            )
        });
        let counts = policy
            .spec
            .retention
            .iter()
            .flat_map(|retention| retention.counts());
        let keep = counts.filter_map(|(rule, count)| {
            Some(format!(
                "{} {}",
                count?,
                rule.trim_start_matches("keep").to_lowercase()
            ))
        });
        let row = data
            .list("policies")
            .iter()
            .find(|row| row["name"].as_str() == name && row["pvc"].as_str() == pvc);
        json!({
            "repositories": Vec::from_iter(policy.spec.repository_refs().map(|one| &one.name)),
            "schedules": Vec::from_iter(schedules),
            "keep": Vec::from_iter(keep),
            "state": row.map(|row| &row["state"]), "next": row.map(|row| &row["next"]),
        })
    });
    let mut deleted = data.listing.deletions();
    deleted.retain(|one| name.is_some() && one.policy.as_deref() == name && can_undelete(one));
    let restores = data.restores.iter().filter(|restore| {
        let target = restore.spec.target.pvc_ref.as_ref();
        restore.outcome() == Some(true) && target.is_some_and(|target| Some(target.name.as_str()) == pvc)
    });
    let restores = restores.filter_map(|restore| {
        let backup = restore.status.as_ref()?.resolved.as_ref()?.start_time?;
        Some((
            restore.creation_timestamp()?.0,
            backup,
            restore.spec.selection.is_some(),
        ))
    });
    let restored = restores
        .max()
        .map(|(at, backup, partial)| json!({ "at": at, "backup": backup, "partial": partial }));
    Ok(Page::new(
        "history.html",
        json!({
            "deleted": deleted.len(), "restored": restored,
            "running": Vec::from_iter(data.list("running").iter().filter(|run| run["pvc"].as_str() == pvc)),
            "policy": name, "details": details, "pvc": pvc, "pvcs": pvcs, "read_at": data.read_at,
            "problems": Vec::from_iter(problems.iter().take(PROBLEMS)),
            "size": chart(size), "duration": chart(duration), "restore_points": good.len(),
            "newest": good.iter().find(|s| snapshots::is_default_candidate(s)).map(|s| s.name_any()),
            "backups": paged(&own, params, |snapshot| backup_row(snapshot)),
        }),
    ))
}

fn duration(snapshot: &Snapshot) -> Option<i64> {
    snapshot.status.as_ref()?.timing.as_ref()?.duration_seconds
}

fn backup_row(snapshot: &Snapshot) -> Value {
    let status = snapshot.status.as_ref();
    let phase = status
        .and_then(|status| status.phase)
        .unwrap_or(SnapshotPhase::Pending);
    let usable = snapshots::is_restore_point(snapshot);
    let deletion = Deletion::of_snapshot(snapshot);
    let is_deleted = snapshot.metadata.deletion_timestamp.is_some();
    let kept_until = snapshots::started(snapshot)
        .filter(|_| snapshots::is_safety_backup(snapshot))
        .and_then(|started| started.checked_add(SAFETY_BACKUP_RETENTION).ok());
    let needs_quota = runs::needs_quota(snapshot);
    let state = if is_deleted {
        format!("{:?}", deletion.state).replace("Pending", "Deleting")
    } else if snapshots::is_inconsistent(snapshot) {
        "Inconsistent".to_owned()
    } else if !usable && status.is_some_and(|status| status.snapshot.is_some()) {
        "Vanished".to_owned()
    } else {
        format!("{phase:?}")
    };
    json!({
        "name": snapshot.name_any(), "started": snapshots::started(snapshot), "state": state, "usable": usable,
        "size": size(snapshot), "duration": duration(snapshot), "pinned": deletion.pinned,
        "cause": is_deleted.then_some(&deletion.cause), "kept_until": kept_until, "needs_quota": needs_quota,
        "added": status.and_then(|status| status.stats.as_ref()?.bytes_new),
        "note": if usable { snapshot.spec.description.clone() } else { Some(runs::message(snapshot)) },
    })
}

/// The held deletions of each repository, and every deleted snapshot whose data still exists.
pub fn deletions(data: &Data, params: &Params) -> Page {
    let mut all = data.listing.deletions();
    all.reverse();
    let mut held = BTreeMap::<_, Vec<Deletion>>::new();
    let mut policies = BTreeMap::<_, usize>::new();
    for one in &all {
        if let Some(key) = one.repository.as_ref().filter(|_| one.state.is_held()) {
            held.entry(key).or_default().push(one.clone());
        }
        if let Some(policy) = one.policy.as_ref().filter(|_| can_undelete(one)) {
            *policies.entry((&one.namespace, policy)).or_default() += 1;
        }
    }
    let holds = held.iter().take(PROBLEMS).map(|(key, group)| {
        json!({
            "object": format!("{}/{}", key.kind().to_lowercase(), key.name()), "name": key.name(),
            "namespace": key.namespace().or(data.namespace.as_deref()),
            "reasons": BTreeSet::from_iter(group.iter().map(|one| one.state)),
            "loss": approval::loss(group, &data.listing, PROBLEMS),
        })
    });
    let groups = policies.iter().take(PROBLEMS).map(
        |((namespace, policy), count)| json!({ "namespace": namespace, "policy": policy, "count": count }),
    );
    let rows = paged(&all, params, |one| {
        json!({
            "namespace": one.namespace, "object": format!("{}/{}", one.kind.to_lowercase(), one.name),
            "name": one.snapshot, "pvc": one.pvc, "started": one.started_at, "size": one.size_bytes,
            "state": one.state, "cause": one.cause, "expires": one.expires_at,
        })
    });
    Page::new(
        "deletions.html",
        json!({
            "holds": Vec::from_iter(holds), "hold_count": held.len(), "groups": Vec::from_iter(groups),
            "undeletable": all.iter().filter(|one| can_undelete(one)).count(), "group_count": policies.len(),
            "routine": all.iter().filter(|one| one.is_routine() && one.state == State::Recoverable).count(),
            "deleted": rows, "read_at": data.read_at,
        }),
    )
}

/// The output of `quota -o json`.
pub async fn quota(console: &Console, params: &Params) -> Result<Page> {
    let namespace = params.namespace()?;
    let mut words = Vec::from(["quota", "--output=json"].map(str::to_owned));
    words.extend(namespace.is_none().then(|| "-A".to_owned()));
    let report: Value = serde_json::from_str(&actions::run(&console.within(namespace), &words).await?)?;
    let all = report["namespaces"].as_array().cloned().unwrap_or_default();
    Ok(Page::new(
        "quota.html",
        json!({ "namespaces": paged(&all, params, Value::clone), "notes": report["notes"], "advice": report["advice"] }),
    ))
}
