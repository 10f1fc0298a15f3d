//! The objects of a tenant that fills the quota of `examples/multi-tenant`. Every schedule selects every policy, and
//! every policy backs up every PVC.

use holdfast_api::names::API_VERSION;
use serde_json::{Value, json};

const PVCS: usize = 100;
const POLICIES: usize = 10;
const SCHEDULES: usize = 10;
const SNAPSHOTS: usize = 100;
const RESTORES: usize = 20;
/// With more of the largest selectors, a policy and its status would not fit in etcd.
const SELECTORS: usize = 64;

/// Which fields have costly values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    Ordinary,
    /// Backups and verifications run every minute, with a day of jitter.
    Jitter,
    /// In most years, daylight saving time skips the only hour that the schedules match.
    RareTimes,
    /// Hooks and ignore rules make each policy almost a megabyte large.
    Lists,
    /// Selectors have the most expressions and values, and only the last one matches.
    Selectors,
}

impl Values {
    /// The baseline comes first.
    pub const ALL: [Self; 5] = [
        Self::Ordinary,
        Self::Jitter,
        Self::RareTimes,
        Self::Lists,
        Self::Selectors,
    ];

    /// Each `index` gives a different timetable, which has its own overdue clocks.
    fn times(self, index: usize) -> Value {
        let (cron, jitter) = match self {
            Self::Jitter => ("* * * * *", 86_400),
            Self::RareTimes => ("* 2 24-31 3 +0", 86_400),
            Self::Ordinary | Self::Lists | Self::Selectors => ("H 3 * * *", 300),
        };
        json!({ "cron": cron, "jitter": format!("{}s", jitter - index), "timezone": "Europe/Berlin" })
    }
}

/// The schedules and policies. Each `revision` edits all policies.
pub fn configuration(values: Values, revision: usize) -> Vec<Value> {
    let selector = if values == Values::Selectors {
        largest_selector("NotIn")
    } else {
        json!({ "matchLabels": { "app": "db" } })
    };
    let schedules = (0..SCHEDULES).map(|index| {
        let spec = json!({ "policySelector": selector, "schedule": values.times(index) });
        object("SnapshotSchedule", index, &spec)
    });

    let policies =
        (0..POLICIES).map(|index| object("SnapshotPolicy", index, &policy(values, index, revision)));
    schedules.chain(policies).collect()
}

fn policy(values: Values, index: usize, revision: usize) -> Value {
    let check = json!({ "schedule": values.times(index) });
    let mut spec = json!({
        "repository": { "name": "nas" },
        "sources": (0..PVCS).map(|pvc| json!({ "pvc": { "name": name(pvc) } })).collect::<Value>(),
        "copyMethod": "Direct",
        "groupBy": "None",
        "retention": { "keepLatest": revision + 1 },
        "verification": { "quick": check, "deep": check },
    });

    match values {
        Values::Ordinary | Values::Jitter | Values::RareTimes => {}
        Values::Lists => {
            let exec = json!({ "podSelector": largest_selector("In"), "command": vec!["x".repeat(128); 64] });
            let hooks = vec![json!({ "workloadExec": exec }); 16];
            spec["hooks"] = json!({ "beforeSnapshot": hooks, "afterSnapshot": hooks });

            let rules = (0..100).map(|rule| format!("{}{rule}", "*a".repeat(500)));
            spec["files"] = json!({ "ignoreRules": rules.collect::<Value>() });
        }
        Values::Selectors => {
            let source = |operator| json!({ "pvcSelector": { "labelSelector": largest_selector(operator) } });
            let mut sources = vec![source("In"); SELECTORS - 1];
            sources.push(source("NotIn"));
            spec["sources"] = json!(sources);
        }
    }
    spec
}

/// A selector whose last expression decides: with `NotIn` it matches every object, and with `In` none.
fn largest_selector(last_operator: &str) -> Value {
    let values: Vec<_> = (0..64).map(|value| format!("{value:02}")).collect();
    let expression = |operator| json!({ "key": "app", "operator": operator, "values": values });

    let mut expressions = vec![expression("NotIn"); 31];
    expressions.push(expression(last_operator));
    json!({ "matchExpressions": expressions })
}

/// The PVCs, and the Snapshots and Restores that wait for the policies' repository.
pub fn pvcs_and_runs() -> Vec<Value> {
    let pvcs = (0..PVCS).map(|index| {
        let spec =
            json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
        let mut pvc = object("PersistentVolumeClaim", index, &spec);
        pvc["apiVersion"] = json!("v1");
        pvc
    });
    let snapshots = (0..SNAPSHOTS).map(|index| {
        let spec = json!({ "policyRef": { "name": name(index % POLICIES) }, "pvc": { "name": name(index) } });
        object("Snapshot", index, &spec)
    });
    let restores = (0..RESTORES).map(|index| {
        let spec = json!({
            "source": { "fromPolicy": { "name": name(index % POLICIES) } },
            "target": { "pvcRef": { "name": name(index) } },
        });
        object("Restore", index, &spec)
    });
    pvcs.chain(snapshots).chain(restores).collect()
}

/// Without this quota, the schedules that run every minute would create 10,000 Snapshots.
pub fn snapshot_quota() -> Value {
    let spec = json!({ "hard": { "count/snapshots.kopiur.home-operations.com": SNAPSHOTS.to_string() } });
    let mut quota = object("ResourceQuota", 0, &spec);
    quota["apiVersion"] = json!("v1");
    quota
}

fn name(index: usize) -> String {
    format!("db-{index}")
}

fn object(kind: &str, index: usize, spec: &Value) -> Value {
    let metadata = json!({ "name": name(index), "labels": { "app": "db" } });
    json!({ "apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "spec": spec })
}
