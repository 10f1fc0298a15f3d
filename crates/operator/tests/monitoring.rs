//! Checks that dashboards, alerts and docs use valid PromQL and only metrics that the operator exports.

use holdfast_api::ledger::BackupStoreStatus;
use holdfast_core::reasons::Reason;
use holdfast_operator::metrics::{
    BackupMetrics, BackupResult, BatchOutcome, DeletionOutcome, LockTimes, MaintenanceMode,
    MaintenanceResult, MemberOutcome, ProbeOutcome,
};
use holdfast_quota::metrics::Limits;
use holdfast_quota_core::convert;
use holdfast_quota_core::publish::{Published, WriteReason};
use holdfast_runtime::metrics::{ErrorClass, Kind};
use promql_parser::parser::{self, Expr, VectorSelector};
use promql_parser::util::{ExprVisitor, walk_expr};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Label names by metric name.
type Exported = BTreeMap<String, BTreeSet<String>>;

/// Exported only for Kopiur's dashboard. Holdfast's shows equivalent metrics by policy or PVC.
const ALIASES: [&str; 5] = [
    "kopiur_snapshot_size_bytes",
    "kopiur_snapshot_duration_seconds",
    "kopiur_snapshot_files",
    "kopiur_snapshot_last_success_timestamp_seconds",
    "kopiur_policy_last_backup_success_timestamp_seconds",
];

fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Records every metric once. New metrics must be added here before dashboards can use them.
fn scrape() -> String {
    let metrics = BackupMetrics::new(Default::default());
    let exported = holdfast_quota::Exporter::new(metrics.runtime.clone());
    metrics
        .runtime
        .reconciled(Kind::Snapshot, Duration::ZERO, Some(ErrorClass::Transient));
    for outcome in [
        DeletionOutcome::Deleted,
        DeletionOutcome::Orphaned,
        DeletionOutcome::CascadeRetained,
        DeletionOutcome::PolicyCascadeRetained,
    ] {
        metrics.deletion("a", outcome);
    }
    metrics.deletion_failed("a");
    metrics.batch_job(BatchOutcome::Failed);
    metrics.batch_members(MemberOutcome::Failed, 1);
    let repository = holdfast_operator::cache::keys::RepositoryKey::ClusterRepository { name: "a".into() };
    metrics.reappeared(&repository, 1);
    metrics.wave(Some(&repository), 1, 1);
    metrics.bin(&repository, 1, 1, 1);
    metrics.backup(BackupResult::Failed, "a", "b");
    metrics.restored(BackupResult::Failed, 1.0);
    metrics.last_backup("a", "b", Some(jiff::Timestamp::UNIX_EPOCH));
    metrics.scheduled();
    let summary = holdfast_operator::metrics::PolicySummary {
        last: Some(Default::default()),
        pvcs: [("data".to_owned(), 0)].into(),
        ..Default::default()
    };
    metrics.policy(
        &holdfast_operator::cache::keys::ObjectKey::new("a", "b"),
        Some(summary),
    );
    let scanned = json!({
        "phase": "Ready", "storageStats": { "totalSizeBytes": 1, "snapshotCount": 1 },
        "catalog": { "discoveredBackupCount": 1 },
    });
    metrics.repository(
        &repository,
        Some(&serde_json::from_value(scanned).expect("a status")),
    );
    let reporter = holdfast_operator::cache::Dirty::Health(repository.clone());
    metrics.pvc_problems(reporter, [Default::default()].into());
    metrics.refused("a", Reason::RepositoryReadOnly);
    metrics.replication("a", "b", Some(jiff::Timestamp::UNIX_EPOCH), true);
    metrics.verification("a", "b", Some(jiff::Timestamp::UNIX_EPOCH), true);
    metrics.schedule_stalled(
        &holdfast_operator::cache::keys::ObjectKey::new("a", "b"),
        Some(true),
    );
    metrics.probe_failed(&repository, ProbeOutcome::Slow, 1, true);
    metrics.maintained(
        &repository,
        MaintenanceMode::Quick,
        MaintenanceResult::Succeeded,
        Some(1),
    );
    metrics.maintenance_configured(&repository, true);
    metrics.object_lock(
        &repository,
        Some(LockTimes {
            protected_until: 1,
            period_seconds: 1,
        }),
    );
    metrics.runtime.set_leader(true);
    metrics.runtime.set_other_operator_active(true);
    let quota = &exported.quota;
    let published = Published {
        unaccounted: Some(1),
        ..Published::default()
    };
    let limits = Limits {
        size: Some(1),
        count: Some(1),
    };
    quota.usage("a", &published, limits);
    quota.stranded("gone", Some(1));
    quota.waiting_snapshots("a", 1);
    quota.missing(1);
    quota.removed(holdfast_quota_core::RemoveReason::BackupJobNotStarted);
    quota.written(WriteReason::Changed);
    quota.denied("a", "b");
    quota.misconfigured("a", "b", 1);
    let artifact = json!({
        "metadata": { "name": "a" },
        "spec": { "namespace": "a", "applicationRef": { "kind": "Etcd", "name": "b" } },
        "status": { "state": "Retained", "reason": "RetainedByDriver" },
    });
    quota.transition(&convert::record(
        &serde_json::from_value(artifact).expect("an Artifact"),
    ));
    quota.ledger(holdfast_quota::metrics::LedgerStatus {
        records: 1,
        backlog: 1,
        complete: true,
    });
    quota.rebuilt();
    quota.restored();
    quota.invalid_capabilities(1);
    quota.record_decision("NoLimit", Duration::ZERO);
    quota.reserved(1);
    exported.stores.attempted("a", Reason::Succeeded);
    let status = json!({ "lastCompleteListing": {
        "startedAt": "2026-01-01T00:00:00Z", "completedAt": "2026-01-01T00:00:00Z", "objects": 1, "bytes": 1,
    } });
    let status: BackupStoreStatus = serde_json::from_value(status).expect("a status");
    exported.stores.set_from_status("a", &status);
    metrics.runtime.text()
}

/// `cargo xtask generate` does not link the operator, so this test generates the page.
#[test]
fn metrics_reference_is_current() {
    let text = scrape();
    let exported = exported();
    let described = |prefix: &'static str| -> BTreeMap<&str, &str> {
        text.lines()
            .filter_map(|line| line.strip_prefix(prefix)?.split_once(' '))
            .collect()
    };
    let types = described("# TYPE ");
    let command = "INSTA_UPDATE=always cargo test --test monitoring";
    let mut page = format!(
        "<!-- Generated by `{command}`. Do not edit. -->\n\n# Metrics\n\n| Name | Type | Labels | Description |\n|---|---|---|---|\n"
    );
    for (name, help) in described("# HELP ") {
        let kind = types[name];
        let name = format!("{name}{}", if kind == "counter" { "_total" } else { "" });
        let labels = exported.get(&name).or(exported.get(&format!("{name}_count")));
        let labels = labels
            .into_iter()
            .flatten()
            .cloned()
            .collect::<Vec<_>>()
            .join(", ");
        page.push_str(&format!("| `{name}` | {kind} | {labels} | {help} |\n"));
    }
    // Tests run in their crate's directory.
    let path = "../../docs/reference/metrics.md";
    if std::env::var("INSTA_UPDATE").is_ok_and(|mode| mode == "always") {
        std::fs::write(path, &page).expect("writable");
    }
    assert!(
        std::fs::read_to_string(path).is_ok_and(|current| current == page),
        "{path} is out of date: run `{command}`"
    );
}

fn exported() -> Exported {
    let mut all = Exported::new();
    for line in scrape().lines().filter(|line| !line.starts_with('#')) {
        let end = line.find(['{', ' ']).expect("a name");
        let labels = line[end..]
            .strip_prefix('{')
            .and_then(|rest| rest.split_once('}'));
        let known = all.entry(line[..end].to_owned()).or_default();
        for pair in labels
            .map_or("", |(labels, _)| labels)
            .split(',')
            .filter(|pair| !pair.is_empty())
        {
            known.insert(pair.split_once('=').expect("a label").0.to_owned());
        }
    }
    all
}

/// The metrics and labels that an expression uses.
#[derive(Default)]
struct Names {
    metrics: BTreeSet<String>,
    /// Metric and label of each matcher.
    matchers: BTreeSet<(String, String)>,
    /// Aggregation labels.
    by: BTreeSet<String>,
}

impl Names {
    fn selector(&mut self, selector: &VectorSelector) {
        let name = selector.name.clone().expect("a selector with a metric name");
        for matcher in &selector.matchers.matchers {
            self.matchers.insert((name.clone(), matcher.name.clone()));
        }
        self.metrics.insert(name);
    }
}

impl ExprVisitor for Names {
    type Error = Infallible;

    fn pre_visit(&mut self, expr: &Expr) -> Result<bool, Infallible> {
        match expr {
            Expr::VectorSelector(selector) => self.selector(selector),
            Expr::MatrixSelector(selector) => self.selector(&selector.vs),
            Expr::Aggregate(aggregate) => {
                let labels = aggregate
                    .modifier
                    .iter()
                    .flat_map(|modifier| modifier.labels().labels.iter());
                self.by.extend(labels.cloned());
            }
            Expr::Unary(_)
            | Expr::Binary(_)
            | Expr::Paren(_)
            | Expr::Subquery(_)
            | Expr::NumberLiteral(_)
            | Expr::StringLiteral(_)
            | Expr::Call(_)
            | Expr::Extension(_) => {}
        }
        Ok(true)
    }
}

/// Parses an expression and panics if it uses an unknown metric or label.
fn names(source: &str, expr: &str, exported: &Exported) -> Names {
    // Grafana puts a list of values there.
    let parsed = parser::parse(&expr.replace("$namespace", ".*"));
    let parsed = parsed.unwrap_or_else(|error| panic!("{source}: cannot parse {expr}: {error}"));
    let mut names = Names::default();
    let Ok(_) = walk_expr(&mut names, &parsed);
    assert!(!names.metrics.is_empty(), "{source}: {expr} selects no metric");
    let mut labels = BTreeSet::new();
    for metric in &names.metrics {
        let known = exported.get(metric);
        labels.extend(known.unwrap_or_else(|| panic!("{source}: {metric} is not exported")));
    }
    for (metric, label) in &names.matchers {
        assert!(
            exported[metric].contains(label),
            "{source}: {metric} has no label {label}"
        );
    }
    for label in &names.by {
        assert!(
            labels.contains(label),
            "{source}: nothing in {expr} has a label {label}"
        );
    }
    names
}

fn files(directory: &str) -> Vec<PathBuf> {
    let all = std::fs::read_dir(checkout().join(directory)).expect(directory);
    let all: Vec<PathBuf> = all.map(|entry| entry.expect("an entry").path()).collect();
    assert!(!all.is_empty(), "{directory} is empty");
    all
}

/// The identifiers that follow each occurrence of `open`.
fn identifiers_after<'a>(text: &'a str, open: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(open).skip(1).map(|rest| {
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        &rest[..end.unwrap_or(rest.len())]
    })
}

#[test]
fn alerts_parse_and_use_exported_metrics() {
    let exported = exported();
    let mut rules = 0;
    for file in files("charts/holdfast/alerts") {
        let text = std::fs::read_to_string(&file).expect("a file");
        let groups: Vec<Value> = serde_saphyr::from_str(&text).expect("groups");
        for rule in groups
            .iter()
            .flat_map(|group| group["rules"].as_array().expect("rules"))
        {
            rules += 1;
            let name = rule["alert"].as_str().expect("a name");
            let names = names(name, rule["expr"].as_str().expect("an expression"), &exported);
            for annotation in rule["annotations"].as_object().expect("annotations").values() {
                for label in identifiers_after(annotation.as_str().expect("a text"), "$labels.") {
                    assert!(
                        names.by.contains(label),
                        "{name} uses label {label} but does not aggregate by it"
                    );
                }
            }
            let duration = rule["for"].as_str().expect("for");
            let (number, unit) = duration.split_at(duration.len() - 1);
            assert!(
                number.parse::<u32>().is_ok() && "smhd".contains(unit),
                "{name}: {duration}"
            );
        }
    }
    assert!(rules >= 15, "{rules} alerts");
}

#[test]
fn dashboards_parse_and_use_exported_metrics() {
    let exported = exported();
    let mut shown = BTreeSet::new();
    for file in files("charts/holdfast/dashboards") {
        let text = std::fs::read_to_string(&file).expect("a file");
        let dashboard: Value = serde_json::from_str(&text).expect("JSON");
        for panel in dashboard["panels"].as_array().expect("panels") {
            let title = panel["title"].as_str().expect("a title");
            for target in panel["targets"].as_array().expect("queries") {
                let names = names(title, target["expr"].as_str().expect("a query"), &exported);
                for label in identifiers_after(target["legendFormat"].as_str().expect("a legend"), "{{") {
                    assert!(names.by.contains(label), "{title}: the legend has {label}");
                }
                shown.extend(names.metrics);
            }
        }
        for variable in dashboard["templating"]["list"].as_array().expect("variables") {
            for metric in identifiers_after(variable["query"].as_str().expect("a query"), "label_values(") {
                assert!(exported.contains_key(metric), "{metric} is not exported");
            }
        }
    }
    let series = |name: &&String| !name.ends_with("_count") && !name.ends_with("_sum");
    let missing: Vec<&String> = exported
        .keys()
        .filter(series)
        .filter(|name| !shown.contains(*name))
        // Redundant with the panels for backup runs.
        .filter(|name| *name != "kopiur_schedule_snapshots_created_total")
        .filter(|name| !ALIASES.contains(&name.as_str()))
        .collect();
    assert!(missing.is_empty(), "no dashboard shows {missing:?}");
}

#[test]
fn docs_mention_only_exported_metrics() {
    let exported = exported();
    let mut pages = files("docs");
    pages.extend(files("docs/design"));
    pages.extend(files("docs/reference"));
    pages.extend(files("docs/runbooks"));
    let mut found = 0;
    for page in pages
        .iter()
        .filter(|path| path.extension().is_some_and(|e| e == "md"))
    {
        let text = std::fs::read_to_string(page).expect("a page");
        for prefix in ["`cozystack_backup_", "`kopiur_", "`holdfast_"] {
            for rest in identifiers_after(&text, prefix) {
                let name = format!("{}{rest}", &prefix[1..]);
                // A prefix such as `cozystack_backup_quota_`.
                let begins = name.ends_with('_') && exported.keys().any(|known| known.starts_with(&name));
                assert!(
                    begins
                        || exported.contains_key(&name)
                        || exported.contains_key(&format!("{name}_bucket")),
                    "{} mentions {name}, which is not exported",
                    page.display()
                );
                found += 1;
            }
        }
    }
    assert!(found > 0, "no page mentions a metric");
}
