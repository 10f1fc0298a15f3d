//! Counts what the operator reads from its cache and writes to the API server, in a small and a large cluster. The
//! counts must grow at most linearly (`docs/design/runtime.md#cost`).

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_api::names::{LEDGER_MARKER, LOSS_ACCEPTED, OP_LABEL, QUOTA_COUNT};
use holdfast_fakecluster::StoredBackup;
use holdfast_fakecluster::api::path::ApiPath;
use http::Method;
use jiff::SignedDuration;
use serde_json::{Value, json};

use super::cleanup::wait;
use super::{TestEnv, quota};

/// How many times larger the large cluster is. A quadratic step then costs 16 times as much.
const SCALE: usize = 4;
const POLICY: &str = "snapshotpolicies/wiki";
/// The PVC in `shop` that has the real backup.
const PVC: &str = "original";

/// A cluster with the ClusterRepository `nas` and one real backup, which a test copies while the operator is stopped.
struct Fleet {
    env: TestEnv,
    snapshot: Value,
    stored: StoredBackup,
    copies: usize,
}

impl Fleet {
    async fn new() -> Self {
        let env = TestEnv::without_reconcilers();
        quota::install(&env);
        env.add_application("shop", "wiki", &[PVC]).await;
        env.start_operator().await;
        env.init_shared().await;

        let spec = json!({
            "repository": { "kind": "ClusterRepository", "name": "nas" },
            "credentialProjection": { "enabled": true },
            "copyMethod": "Direct",
            "sources": [{ "pvc": { "name": PVC } }],
            "retention": { "keepLatest": 1000 },
        });
        env.put(POLICY, json!({ "spec": spec }));
        assert_eq!(back_up(&env, "first").await["phase"], "Succeeded");
        wait(&env).await;
        env.stop_operator().await;

        let mut stored = None;
        env.edit_backups(|backup| stored = Some(backup.clone()));
        Self {
            snapshot: env.get("snapshots/first"),
            stored: stored.unwrap(),
            copies: 0,
            env,
        }
    }

    /// Stores a copy of an object of `shop`, in which the namespace and the PVC have other names.
    fn copy(&self, object: &Value, namespace: &str, pvc: &str) {
        let text = object.to_string().replace("shop", namespace).replace(PVC, pvc);
        self.env.apply(serde_json::from_str(&text).unwrap());
    }

    fn copy_pvc(&self, namespace: &str, pvc: &str) {
        let original = self.env.get(&format!("persistentvolumeclaims/{PVC}"));
        self.copy(&original, namespace, pvc);
    }

    /// Adds a backup that is `days` older than the real one, with its Snapshot.
    fn copy_backup(&mut self, namespace: &str, pvc: &str, days: usize) {
        self.copies += 1;
        let name = format!("copy-{}", self.copies);

        let mut stored = self.stored.clone();
        stored.id = format!("{:08x}{}", self.copies, &stored.id[8..]);
        stored.start -= SignedDuration::from_hours(24 * i64::try_from(days).unwrap());
        stored.source.hostname = namespace.to_owned();
        stored.source.path = stored.source.path.replace(PVC, pvc);
        for value in stored.tags.values_mut() {
            *value = value.replace("shop", namespace).replace(PVC, pvc);
        }
        stored.snapshot_uid = Some(name.clone());
        self.env.add_older_backup(&stored);

        let mut snapshot = self.snapshot.clone();
        snapshot["metadata"]["name"] = json!(name);
        snapshot["status"]["snapshot"]["kopiaSnapshotID"] = json!(stored.id);
        snapshot["status"]["timing"] =
            json!({ "startTime": stored.start, "endTime": stored.start + stored.duration });
        let text = snapshot
            .to_string()
            .replace(self.stored.snapshot_uid.as_ref().unwrap(), &name);
        self.copy(&serde_json::from_str(&text).unwrap(), namespace, pvc);
    }

    /// Makes the policy back up these PVCs in addition to its own.
    fn add_sources(&self, pvcs: &[String]) {
        let names = pvcs.iter().map(String::as_str).chain([PVC]);
        let sources: Vec<_> = names.map(|name| json!({ "pvc": { "name": name } })).collect();
        self.env.put(POLICY, json!({ "spec": { "sources": sources } }));
    }

    /// Lets the operator bring the copies up to date, and then measures each situation.
    async fn measure(&self) -> Costs {
        let env = &self.env;
        env.start_operator().await;
        wait(env).await;

        env.stop_operator().await;
        let before = Cost {
            writes: writes(env),
            ..Cost::default()
        };
        env.start_operator().await;
        env.settle().await;
        let restart = Cost::since(env, &before);
        assert!(
            restart.writes.keys().all(|kind| !kind.contains(" snapshots")),
            "a restart writes no Snapshot: {restart:?}"
        );

        // A scan that the restart has scheduled is no part of the backup.
        wait(env).await;
        let before = Cost::total(env);
        assert_eq!(back_up(env, "second").await["phase"], "Succeeded");
        let backup = Cost::since(env, &before);

        exhaust_quota(env).await;
        back_up(env, "third").await;

        Costs {
            restart,
            backup,
            waiting: Cost::of_waiting(env, &["third".to_owned()]).await,
        }
    }
}

async fn exhaust_quota(env: &TestEnv) {
    let limit = json!({ "spec": { "hard": { QUOTA_COUNT: "1" } } });
    env.put("resourcequotas/backups", limit);
    env.settle().await;
}

/// Requests a backup of [`PVC`], and returns the Snapshot's status once the cluster has settled.
async fn back_up(env: &TestEnv, name: &str) -> Value {
    let key = format!("snapshots/{name}");
    let spec = json!({ "policyRef": { "name": "wiki" }, "pvc": { "name": PVC } });
    env.put(&key, json!({ "spec": spec }));
    env.settle().await;
    env.get(&key)["status"].take()
}

/// The number of write requests so far, by their verb, their resource, and their subresource or a new Job's operation.
fn writes(env: &TestEnv) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for method in [Method::POST, Method::PUT, Method::PATCH, Method::DELETE] {
        for write in env.server.writes(&method, "") {
            let path = ApiPath::parse(&write.path).unwrap();
            // The operator throttles this ConfigMap by the real clock, so its writes depend on the speed of the machine.
            if path.name == Some(LEDGER_MARKER) {
                continue;
            }

            let operation = write.body["metadata"]["labels"][OP_LABEL].as_str();
            let detail = path.sub.or(operation).unwrap_or_default();
            let kind = format!("{method} {} {detail}", path.plural);
            *counts.entry(kind.trim_end().to_owned()).or_default() += 1;
        }
    }
    counts
}

#[derive(Debug, Default)]
struct Cost {
    snapshot_reads: usize,
    policy_reads: usize,
    /// See [`writes`].
    writes: BTreeMap<String, usize>,
}

impl Cost {
    /// The reads of the running operator, and all writes so far.
    fn total(env: &TestEnv) -> Self {
        let (snapshot_reads, policy_reads) = env.operator.borrow().as_ref().unwrap().0.cache.reads();
        Self {
            snapshot_reads,
            policy_reads,
            writes: writes(env),
        }
    }

    fn since(env: &TestEnv, before: &Self) -> Self {
        let mut cost = Self::total(env);
        cost.snapshot_reads -= before.snapshot_reads;
        cost.policy_reads -= before.policy_reads;
        cost.writes.retain(|kind, count| {
            *count -= before.writes.get(kind).unwrap_or(&0);
            *count > 0
        });
        cost
    }

    /// The cost of two minutes in which nothing happens, except that the Snapshots with these names wait for quota.
    async fn of_waiting(env: &TestEnv, names: &[String]) -> Self {
        wait(env).await;
        let before = Self::total(env);
        tokio::time::sleep(Duration::from_mins(2)).await;

        for name in names {
            let status = env.get(&format!("snapshots/{name}"))["status"].to_string();
            assert!(status.contains("QuotaExceeded"), "{status}");
        }
        Self::since(env, &before)
    }

    /// Asserts that the `large` cluster reads at most `reads` times as much, and writes at most `writes` times as much.
    fn assert_growth(&self, large: &Self, reads: usize, writes: usize, situation: &str) {
        // The order of events decides how many of them share a reconcile.
        let is_within = |small: usize, large: usize, growth: usize| large <= small * growth * 5 / 4;
        assert!(
            is_within(self.snapshot_reads, large.snapshot_reads, reads)
                && is_within(self.policy_reads, large.policy_reads, reads)
                && is_within(self.writes.values().sum(), large.writes.values().sum(), writes),
            "{situation}: {self:#?} grows to {large:#?}"
        );
    }
}

#[derive(Debug)]
struct Costs {
    restart: Cost,
    backup: Cost,
    /// Two minutes of a backup that waits for quota.
    waiting: Cost,
}

/// Asserts that a restart costs at most [`SCALE`] times as much in the `large` cluster. A backup may read `backup_growth`
/// times as much, and may not write more.
fn assert_growth(small: &Costs, large: &Costs, backup_growth: usize) {
    std::eprintln!("small: {small:?}\nlarge: {large:?}");
    small
        .restart
        .assert_growth(&large.restart, SCALE, SCALE, "restart");
    small
        .backup
        .assert_growth(&large.backup, backup_growth, 1, "backup");
    small
        .waiting
        .assert_growth(&large.waiting, backup_growth, 1, "waiting backup");
}

#[tokio::test(start_paused = true)]
async fn cost_of_a_policy_with_verification_is_linear_in_its_pvcs() {
    async fn costs(count: usize) -> Costs {
        let mut fleet = Fleet::new().await;
        let pvcs: Vec<_> = (1..count).map(|number| format!("data{number}")).collect();
        for pvc in &pvcs {
            fleet.copy_pvc("shop", pvc);
            fleet.copy_backup("shop", pvc, 0);
        }
        fleet.add_sources(&pvcs);

        let verification = json!({ "quick": { "schedule": { "cron": "0 3 1 6 *" } } });
        fleet
            .env
            .put(POLICY, json!({ "spec": { "verification": verification } }));
        fleet.measure().await
    }

    assert_growth(&costs(100 / SCALE).await, &costs(100).await, SCALE);
}

/// The costs in a ClusterRepository that has a policy in each of `count` namespaces.
async fn costs_with_policies(count: usize) -> Costs {
    let mut fleet = Fleet::new().await;
    let mut policy = fleet.env.get(POLICY);
    for number in 1..count {
        let namespace = format!("team{number}");
        fleet.env.add_namespace(&namespace);
        policy["metadata"]["uid"] = json!(namespace);
        fleet.copy(&policy, &namespace, PVC);
        fleet.copy_pvc(&namespace, PVC);
        fleet.copy_backup(&namespace, PVC, 0);
    }
    fleet.measure().await
}

#[tokio::test(start_paused = true)]
async fn backup_costs_the_same_however_many_policies_share_its_cluster_repository() {
    assert_growth(
        &costs_with_policies(1_000 / SCALE).await,
        &costs_with_policies(1_000).await,
        1,
    );
}

#[tokio::test(start_paused = true)]
async fn cost_of_a_retired_pvc_is_linear_in_its_backups() {
    async fn costs(count: usize) -> Costs {
        let mut fleet = Fleet::new().await;
        for days in 0..count {
            fleet.copy_backup("shop", "lost", days);
        }
        fleet.add_sources(&["lost".to_owned()]);

        let acceptance = json!({ "metadata": { "annotations": { LOSS_ACCEPTED: fleet.env.now() } } });
        fleet.env.put("snapshots/copy-1", acceptance);
        let costs = fleet.measure().await;

        let oldest = fleet.env.get(&format!("snapshots/copy-{count}"));
        assert_eq!(oldest["status"]["unmanaged"], "PvcRetired");
        costs
    }

    assert_growth(&costs(15).await, &costs(15 * SCALE).await, SCALE);
}

#[tokio::test(start_paused = true)]
async fn cost_of_waiting_for_quota_is_linear_in_the_policies_of_a_namespace() {
    async fn cost(count: usize) -> Cost {
        let fleet = Fleet::new().await;
        let env = &fleet.env;
        let names: Vec<_> = (0..count).map(|number| format!("data{number}")).collect();
        let mut spec = env.get(POLICY)["spec"].take();
        for name in &names {
            fleet.copy_pvc("shop", name);
            spec["sources"] = json!([{ "pvc": { "name": name } }]);
            env.put(&format!("snapshotpolicies/{name}"), json!({ "spec": spec }));
        }
        env.start_operator().await;
        exhaust_quota(env).await;

        for name in &names {
            let spec = json!({ "policyRef": { "name": name }, "pvc": { "name": name } });
            env.put(&format!("snapshots/{name}"), json!({ "spec": spec }));
        }
        Cost::of_waiting(env, &names).await
    }

    let (small, large) = (cost(10).await, cost(10 * SCALE).await);
    small.assert_growth(&large, SCALE, 1, "waiting backups");
}

#[tokio::test(start_paused = true)]
async fn cost_of_waiting_for_quota_is_linear_in_the_pvcs_of_a_policy() {
    async fn cost(count: usize) -> Cost {
        let mut fleet = Fleet::new().await;
        let pvcs: Vec<_> = (0..count).map(|number| format!("data{number}")).collect();
        for pvc in &pvcs {
            fleet.copy_pvc("shop", pvc);
            fleet.copy_backup("shop", pvc, 0);
        }
        fleet.add_sources(&pvcs);

        let env = &fleet.env;
        env.start_operator().await;
        exhaust_quota(env).await;

        for pvc in &pvcs {
            let spec = json!({ "policyRef": { "name": "wiki" }, "pvc": { "name": pvc } });
            env.put(&format!("snapshots/{pvc}"), json!({ "spec": spec }));
        }
        Cost::of_waiting(env, &pvcs).await
    }

    let (small, large) = (cost(5).await, cost(5 * SCALE).await);
    small.assert_growth(&large, SCALE, 1, "waiting backups");
}
