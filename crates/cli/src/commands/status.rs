//! `kubectl holdfast status`: summarizes the state of all backups on one screen.
//!
//! A policy gets a row for each PVC and repository, so that a good backup of one cannot hide failures of another.

use std::collections::BTreeMap;

use anyhow::Result;
use holdfast_api::repository::StoredSize;
use holdfast_api::restore_test::TestStatus;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{RepositoryReplication, Snapshot, SnapshotPolicy, SnapshotSchedule, conditions, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt as _;
use serde::Serialize;

use crate::backups::choice;
use crate::backups::progress::Running;
use crate::backups::quota::Limit;
use crate::backups::snapshots;
use crate::backups::stored_size::Growth;
use crate::client::any_object::AnyObject;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::objects::Scope;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::losses::{self, Loss};
use crate::diagnosis::{Finding, Severity, checks, stale};
use crate::protection::restore_test::RestoreTest;
use crate::protection::schedule;
use crate::recovery::missing::MissingPvc;
use crate::terminal::findings::{by_reason, count, summary};
use crate::terminal::output::{self, Output, cell, table};
use crate::terminal::restore_test::age_and_duration;
use crate::terminal::style::{Style, ago, bytes};

/// Length of the timeline.
const DAYS: i64 = 14;
/// Maximum problems and PVC names without `-o wide`.
const SHOWN: usize = 8;

#[derive(Debug, clap::Args)]
#[command(after_help = "The label selector applies to SnapshotPolicies.")]
pub struct Args {
    #[command(flatten)]
    scope: Scope,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// What `status` shows. `-o json` prints it as it is.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub repositories: Vec<RepositoryRow>,
    pub running: Vec<Running>,
    pub policies: Vec<PolicyRow>,
    pub quotas: Vec<Limit>,
    pub uncovered_pvcs: Vec<String>,
    pub missing_pvcs: Vec<MissingPvc>,
    pub problems: Vec<Finding>,
    pub notes: Vec<String>,
}

/// A Repository, a ClusterRepository or a RepositoryReplication.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RepositoryRow {
    pub kind: String,
    pub namespace: Option<String>,
    pub name: String,
    pub state: String,
    pub backend: Option<String>,
    pub deletions_held: bool,
    /// Number of snapshots in the recycle bin.
    pub binned: i64,
    /// The estimated bytes in storage now.
    pub stored_bytes: Option<i64>,
    /// The measurement on which `stored_bytes` is based.
    pub measured: Option<StoredSize>,
}

impl RepositoryRow {
    fn new(object: &AnyObject, growth: &Growth, now: Timestamp) -> Self {
        let status = object.repository_status().cloned().unwrap_or_default();
        let unique_id = status.unique_id.unwrap_or_default();
        let bin = status.deletion_protection.and_then(|protection| protection.bin);
        Self {
            kind: object.kind.name.clone(),
            namespace: object.namespace(),
            name: object.name_any(),
            state: state(object.conditions()),
            backend: status.backend,
            deletions_held: [conditions::MASS_DELETION_HELD, conditions::EXPIRY_HELD]
                .into_iter()
                .any(|kind| conditions::is_true(object.conditions(), kind)),
            binned: bin.map_or(0, |bin| bin.snapshots),
            stored_bytes: status
                .stored_size
                .and_then(|size| growth.estimate(&unique_id, size, now)),
            measured: status.stored_size,
        }
    }
}

/// The backups of one PVC to one repository.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyRow {
    pub namespace: Option<String>,
    pub name: String,
    pub pvc: String,
    pub repository: String,
    pub state: String,
    /// The start of the newest backup that is no safety backup and shows no loss of data.
    pub last_good: Option<Timestamp>,
    pub size_bytes: Option<i64>,
    pub last_verified: Option<Timestamp>,
    /// The results of the PVC's restore test, if it has one.
    pub test: Option<TestStatus>,
    pub next: Option<Timestamp>,
    pub restore_points: Vec<Timestamp>,
    pub failures: Vec<Timestamp>,
    /// Number of the restore points that belong to no policy.
    pub unmanaged: usize,
}

pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    let now = clock::now();
    let mut inventory = Inventory::read(connection, &args.scope).await?;
    inventory.read_passwords(connection).await;
    // Tenants may not read the Deployment, and `doctor` reports other failures.
    let _ = inventory
        .read_operator(connection, names::OPERATOR_NAMESPACE)
        .await;
    let report = Report::new(inventory, now);
    if args.output.is_structured() {
        return args.output.serialize(&report);
    }
    let all = args.scope.all_namespaces;
    let wide = args.output == Output::Wide;
    let mut sections = report.tables(all, wide, now);
    if !report.running.is_empty() {
        sections.push(running_table(&report.running, all, now));
    }
    if report.policies.is_empty() {
        sections.push(format!(
            "There is no SnapshotPolicy {}.\n",
            args.scope.describe_empty(connection)
        ));
    }
    let scope = args.scope.namespace(connection);
    sections.push(report.summary(scope, if wide { usize::MAX } else { SHOWN }, style));
    Ok(sections.join("\n"))
}

impl Report {
    pub fn new(inventory: Inventory, now: Timestamp) -> Self {
        let repositories = inventory
            .objects
            .iter()
            .filter(|object| object.is_repository() || object.kind.is::<RepositoryReplication>());
        let backups = inventory.typed::<Snapshot>();
        let growth = Growth::new(&backups, &inventory.typed());
        let repositories = repositories.map(|object| RepositoryRow::new(object, &growth, now));
        let running = Running::list(&backups, &inventory.typed());
        let mut history: BTreeMap<_, Vec<Snapshot>> = BTreeMap::new();
        for snapshot in backups {
            let key = (
                snapshot.namespace(),
                snapshots::policy(&snapshot).map(str::to_owned),
            );
            history.entry(key).or_default().push(snapshot);
        }
        let schedules = inventory.typed::<SnapshotSchedule>();
        let losses = losses::find(&inventory);
        let policies = inventory
            .typed::<SnapshotPolicy>()
            .into_iter()
            .flat_map(|policy| {
                let own = history.remove(&(policy.namespace(), Some(policy.name_any())));
                let unmanaged = history
                    .get(&(policy.namespace(), None))
                    .map_or(&[][..], Vec::as_slice);
                policy_rows(&policy, own.unwrap_or_default(), unmanaged, &schedules, &losses)
            });
        let policies = policies
            .map(|row| row.with_test(&inventory.restore_tests))
            .collect();
        Self {
            repositories: repositories.collect(),
            running,
            policies,
            quotas: inventory.limits(),
            uncovered_pvcs: inventory.uncovered_pvcs(),
            missing_pvcs: inventory.missing_pvcs(),
            problems: checks::all(&inventory, names::OPERATOR_NAMESPACE, now),
            notes: inventory.notes,
        }
    }

    fn tables(&self, all: bool, wide: bool, now: Timestamp) -> Vec<String> {
        let mut tables = Vec::new();
        if !self.repositories.is_empty() {
            let rows = self.repositories.iter().map(|row| {
                [
                    cell(row.namespace.as_ref()),
                    row.name.clone(),
                    row.kind.clone(),
                    cell(row.backend.as_ref()),
                    row.state.clone(),
                    cell(row.stored_bytes.map(bytes)),
                    row.binned.to_string(),
                ]
            });
            tables.push(table(
                [
                    ("NAMESPACE", all),
                    ("REPOSITORY", true),
                    ("KIND", true),
                    ("BACKEND", true),
                    ("STATUS", true),
                    ("STORED", true),
                    ("IN BIN", self.repositories.iter().any(|row| row.binned > 0)),
                ],
                rows,
            ));
        }
        if let Some(first) = self.policies.first() {
            let several = self.policies.iter().any(|row| row.repository != first.repository);
            let heading = format!("LAST {DAYS} DAYS");
            let columns = [
                ("NAMESPACE", all),
                ("POLICY", true),
                ("PVC", true),
                ("REPOSITORY", wide || several),
                ("STATUS", true),
                ("LAST GOOD", true),
                ("SIZE", true),
                ("VERIFIED", true),
                ("TEST PASSED", self.policies.iter().any(|row| row.test.is_some())),
                ("NEXT", true),
                ("BACKUPS", true),
                ("UNMANAGED", self.policies.iter().any(|row| row.unmanaged > 0)),
                ("OLDEST", wide),
                (heading.as_str(), true),
            ];
            let rows = table(columns, self.policies.iter().map(|row| row.cells(now)));
            tables.push(format!(
                "{rows}(one mark per day in UTC: ● restore point, x only failures, · none)\n"
            ));
        }
        if !self.quotas.is_empty() {
            let rows = self.quotas.iter().map(|limit| {
                [
                    limit.namespace.clone(),
                    limit.name.clone(),
                    limit.resource.to_owned(),
                    limit.usage(),
                ]
            });
            tables.push(table(
                [
                    ("NAMESPACE", all),
                    ("QUOTA", true),
                    ("RESOURCE", true),
                    ("USED", true),
                ],
                rows,
            ));
        }
        tables
    }

    fn summary(&self, scope: Option<&str>, limit: usize, style: Style) -> String {
        let mut lines = Vec::new();
        if !self.uncovered_pvcs.is_empty() {
            let (shown, rest) = self.uncovered_pvcs.split_at(limit.min(self.uncovered_pvcs.len()));
            let more = if rest.is_empty() {
                String::new()
            } else {
                format!(" and {} more (-o wide)", rest.len())
            };
            lines.push(format!(
                "{} {}{more}",
                style.waits("PVCs that no policy backs up:"),
                shown.join(", ")
            ));
        }
        let (errors, mut warnings): (Vec<_>, Vec<_>) = self
            .problems
            .iter()
            .partition(|finding| finding.severity == Severity::Error);
        // The line above names these PVCs.
        warnings.retain(|finding| finding.reason != Reason::PvcNotProtected);
        let groups = errors
            .into_iter()
            .map(|error| vec![error])
            .chain(by_reason(warnings));
        for group in groups.take(limit) {
            lines.push(output::wrap(&summary(&group, style).join("\n")));
        }
        if self.repositories.iter().any(|row| row.deletions_held) {
            lines.push(format!(
                "Backups were deleted, but their data still exists. To undelete them, start with: {}",
                Command::new("deletions").scope(scope)
            ));
        }
        lines.push(match self.problems.as_slice() {
            [] => style.good("No problems found."),
            found => format!(
                "{}. For details and fixes: {}",
                count(found),
                Command::new("doctor").scope(scope)
            ),
        });
        lines.extend(self.notes.iter().cloned());
        lines.join("\n") + "\n"
    }
}

fn running_table(running: &[Running], all: bool, now: Timestamp) -> String {
    let columns = [
        ("NAMESPACE", all),
        ("RUNNING", true),
        ("PVC", true),
        ("STARTED", true),
        ("PROGRESS", true),
    ];
    let rows = running.iter().map(|run| {
        [
            cell(run.namespace.as_ref()),
            run.object.clone(),
            cell(run.pvc.as_ref()),
            cell(run.started.map(|time| ago(time, now))),
            cell(run.progress),
        ]
    });
    table(columns, rows)
}

/// `Ready`, or the hold or failure that needs attention.
fn state(list: &[Condition]) -> String {
    if let Some(held) = list
        .iter()
        .find(|c| c.status == "True" && c.type_.ends_with("Held"))
    {
        return held.type_.clone();
    }
    let mut relevant = [conditions::READY, conditions::SOURCES_READY, conditions::VERIFIED]
        .into_iter()
        .filter_map(|kind| conditions::get(list, kind));
    match relevant.find(|c| c.status == "False" || conditions::is_suspended(c)) {
        Some(failing) => failing.reason.clone(),
        None if conditions::is_true(list, conditions::READY) => "Ready".to_owned(),
        None => "Unknown".to_owned(),
    }
}

fn policy_rows(
    policy: &SnapshotPolicy,
    mut history: Vec<Snapshot>,
    unmanaged: &[Snapshot],
    schedules: &[SnapshotSchedule],
    losses: &[Loss<'_>],
) -> Vec<PolicyRow> {
    history.sort_by_key(snapshots::started);
    let status = policy.status.clone().unwrap_or_default();
    let active = schedules
        .iter()
        .filter(|s| schedule::schedules(s, policy) && !s.spec.schedule.suspend && !policy.spec.suspend);
    let next = active
        .filter_map(|s| Some(s.status.as_ref()?.next_schedule.as_ref()?.at))
        .min();
    let overdue = stale::overdue(policy, schedules);
    let mut rows = Vec::new();
    let namespace = policy.namespace().unwrap_or_default();
    let mut pvcs = policy.reported_pvcs();
    // A policy that selects nothing still gets a row with its state.
    if pvcs.is_empty() {
        pvcs.push("<none>");
    }
    for pvc in pvcs {
        let path = policy.spec.path_of(&namespace, pvc).unwrap_or_default();
        let loss = losses
            .iter()
            .find(|loss| loss.namespace == namespace && loss.pvc == pvc);
        for repository in policy.spec.repository_refs() {
            let is_of_row = |s: &&Snapshot| {
                let requested = s.spec.pvc.as_ref().map(|pvc| pvc.name.as_str());
                (snapshots::pvc(s).or(requested) == Some(pvc) || snapshots::path(s) == Some(path.as_str()))
                    && snapshots::repository(s).is_none_or(|name| name == repository.name)
            };
            let own = history.iter().filter(is_of_row);
            let found = unmanaged
                .iter()
                .filter(is_of_row)
                .filter(|s| choice::has_own_hostname(s));
            let mut points: Vec<&Snapshot> = own.clone().chain(found).collect();
            points.retain(|s| snapshots::is_restore_point(s));
            points.sort_by_key(|s| snapshots::started(s));
            let regular = points.iter().copied().filter(|s| !snapshots::is_safety_backup(s));
            // Another cluster may have taken a backup without a policy, so it must not hide the policy's own state.
            let newest = regular.clone().rfind(|s| snapshots::policy(s).is_some());
            let last_good = regular
                .filter(|s| !loss.is_some_and(|loss| loss.affects(s)))
                .max_by_key(|s| snapshots::policy(s).is_some());
            let failed = own.filter(|s| !snapshots::is_safety_backup(s)).filter(|s| {
                let mut status = s.status.iter();
                status.any(|s| s.phase == Some(SnapshotPhase::Failed) || s.retried_failure().is_some())
            });
            let failures: Vec<Timestamp> = failed.filter_map(snapshots::started).collect();
            let mut state = state(&status.conditions);
            if let Some(loss) = loss.filter(|loss| !loss.is_restored)
                && state == "Ready"
            {
                state = loss.reason().to_string();
            }
            if state == "Ready" && failures.last().copied() > newest.and_then(snapshots::started) {
                "BackupFailed".clone_into(&mut state);
            }
            if state == "Ready" && overdue.contains(&(pvc, repository.name.as_str())) {
                state = Reason::BackupsOverdue.to_string();
            }
            if state == "Ready" && last_good.is_none() {
                "NoBackup".clone_into(&mut state);
            }
            rows.push(PolicyRow {
                namespace: policy.namespace(),
                name: policy.name_any(),
                pvc: pvc.to_owned(),
                repository: repository.name.clone(),
                state,
                last_good: last_good.and_then(snapshots::started),
                size_bytes: last_good.and_then(snapshots::size),
                last_verified: status.last_verified,
                test: None,
                next,
                unmanaged: points.iter().filter(|s| snapshots::policy(s).is_none()).count(),
                restore_points: points.into_iter().filter_map(snapshots::started).collect(),
                failures,
            });
        }
    }
    rows
}

impl PolicyRow {
    /// Adds the results of the test that restores the row's PVC from the row's repository.
    fn with_test(mut self, tests: &[RestoreTest]) -> Self {
        let own = tests.iter().find(|test| {
            test.restore.metadata.namespace == self.namespace
                && test.policy() == self.name
                && test
                    .restore
                    .spec
                    .repository
                    .iter()
                    .all(|own| own.name == self.repository)
                && test.copies().contains_key(self.pvc.as_str())
        });
        self.test = own.map(|test| test.restore.test_status());
        let last_run = self.test.as_ref().and_then(|test| test.last_run.as_ref());
        if self.state == "Ready" && last_run.is_some_and(|run| run.failure.is_some()) {
            "TestFailed".clone_into(&mut self.state);
        }
        self
    }

    fn cells(&self, now: Timestamp) -> [String; 14] {
        let when = |time: Option<Timestamp>| cell(time.map(|time| ago(time, now)));
        [
            cell(self.namespace.as_ref()),
            self.name.clone(),
            self.pvc.clone(),
            self.repository.clone(),
            self.state.clone(),
            when(self.last_good),
            cell(self.size_bytes.map(bytes)),
            when(self.last_verified),
            cell(self.test.as_ref().map(|test| match &test.last_passed {
                Some(passed) => age_and_duration(passed, now),
                None => "never".to_owned(),
            })),
            when(self.next),
            self.restore_points.len().to_string(),
            self.unmanaged.to_string(),
            when(self.restore_points.first().copied()),
            self.timeline(now),
        ]
    }

    /// One character per day, ending today.
    fn timeline(&self, now: Timestamp) -> String {
        let day = |time: &Timestamp| time.as_second().div_euclid(86_400);
        let mark = |age: i64| {
            let on_day = |times: &[Timestamp]| times.iter().any(|time| day(time) == day(&now) - age);
            match (on_day(&self.restore_points), on_day(&self.failures)) {
                (true, _) => '●',
                (false, true) => 'x',
                (false, false) => '·',
            }
        };
        (0..DAYS).rev().map(mark).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::inventory::tests::{condition, now};
    use serde_json::json;

    #[test]
    fn only_the_overdue_pvc_is_not_ready() {
        let mut inventory = Inventory::default();
        inventory.insert_policy(&["db", "web"]);
        inventory.insert_backup("db", 2, true);
        inventory.insert_backup("web", 20, true);
        let spec = json!({ "policyRef": { "name": "app" }, "schedule": { "cron": "0 2 * * *" } });
        let status = json!({ "overdue": [{ "policy": "app", "pvc": "db", "repository": "vault" }] });
        inventory.insert("SnapshotSchedule", "nightly", 1, spec, status);
        let rows = Report::new(inventory, now()).policies.into_iter();
        assert_eq!(
            rows.map(|row| row.state).collect::<Vec<_>>(),
            ["BackupsOverdue", "Ready"]
        );
    }

    #[test]
    fn last_good_backup_has_the_data() {
        use losses::tests::Event::{Accept, Backup, Foreign, Recover, Recreate, Rollback, SafetyBackup};
        let cases: [(&[_], _, _); 5] = [
            (&[Backup(1000), Recreate, Backup(0)], "PvcRecreated", 1000),
            (
                &[Backup(1000), Recreate, Backup(0), SafetyBackup, Rollback(2)],
                "Ready",
                1000,
            ),
            (&[Backup(1000), SafetyBackup], "Ready", 1000),
            (&[Backup(1000), Backup(5), Accept], "Ready", 5),
            (&[Foreign(1000), Recover], "Ready", 1000),
        ];
        for (events, state, bytes) in cases {
            let row = Report::new(losses::tests::after(events), now())
                .policies
                .remove(0);
            assert_eq!(
                (row.state.as_str(), row.size_bytes),
                (state, Some(bytes)),
                "{events:?}"
            );
        }
    }

    #[test]
    fn each_source_has_its_own_history() {
        let mut inventory = Inventory::default();
        let spec = json!({ "repository": { "name": "vault" }, "sources": [{ "pvc": { "name": "db" } }, { "pvc": { "name": "web" } }] });
        let status = json!({ "lastVerified": "2026-03-17T12:00:00Z", "conditions": [condition("Ready", "True", "AsExpected", "")] });
        inventory.insert("SnapshotPolicy", "app", 1, spec, status);
        for (pvc, day, succeeded) in [
            ("db", 2, true),
            ("db", 17, true),
            ("db", 19, false),
            ("web", 20, true),
            ("db", 20, true),
        ] {
            inventory.insert_backup(pvc, day, succeeded);
        }
        let vanished = json!([condition("Vanished", "True", "SnapshotVanished", "")]);
        inventory
            .objects
            .last_mut()
            .unwrap()
            .edit(|last| last["status"]["conditions"] = vanished);
        inventory.insert_discovered("web", 5);
        let backend = json!({ "backend": { "filesystem": { "volume": { "pvc": { "name": "vault" } } } } });
        let held = json!({ "conditions": [condition("MassDeletionHeld", "True", "ThresholdExceeded", "")] });
        inventory.insert("Repository", "vault", 1, backend, held);
        for name in ["db", "vault", "forgotten"] {
            inventory.insert("PersistentVolumeClaim", name, 1, json!({}), json!({}));
        }
        let report = Report::new(inventory, now());
        assert_eq!(report.uncovered_pvcs, ["shop/forgotten"]);
        assert_eq!(report.repositories[0].state, "MassDeletionHeld");
        let summary = report.summary(Some("shop"), usize::MAX, Style::PLAIN);
        for part in [
            "PVCs that no policy backs up: shop/forgotten\n",
            "kubectl holdfast deletions -n shop",
        ] {
            assert!(summary.contains(part), "{part}: {summary}");
        }
        let rows: Vec<String> = report
            .policies
            .iter()
            .map(|row| row.cells(now())[2..].join("|"))
            .collect();
        assert_eq!(
            rows,
            [
                "db|vault|BackupFailed|3 d ago|-|3 d ago|-|-|2|0|18 d ago|··········●·x·",
                "web|vault|Ready|10 h ago|-|3 d ago|-|-|2|1|15 d ago|·············●",
            ]
        );
    }
}
