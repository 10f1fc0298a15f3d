//! The environment of the plugin's tests: runs command lines against a fake cluster and the operator's real reconcilers.
//!
//! A test needs `#[tokio::test(start_paused = true)]`. Time then passes only while everything waits, and costs nothing.

#[macro_use]
pub mod terminal;
mod accidents;
mod applications;
mod audit;
mod auto_protect;
pub mod browsing;
mod cleanup;
mod closer_matches;
mod coverage;
mod data_time;
mod databases;
mod deleted_backups;
mod exclusions;
mod exemptions;
mod former_names;
mod habits;
mod held_backups;
mod history;
mod json_output;
mod kopiur_fields;
mod listing;
mod long_backups;
mod lost_disks;
mod moved_workloads;
mod moves;
mod neighbors;
mod new_location;
mod off_site_copies;
mod one_history;
pub mod other_controllers;
mod output;
mod pages;
mod passed_over;
mod properties;
mod provenance;
mod pruned_pvcs;
mod published_health;
pub mod quota;
mod reapply;
mod recreated_objects;
mod renamed_pvcs;
mod renames;
mod restore_tests;
mod restores;
mod restricted_tenants;
pub mod results;
mod safety_backups;
mod scale;
mod sessions;
mod shared_directories;
mod stopped_backups;
mod storage;
mod storage_servers;
mod tenant_isolation;
pub mod terminating_pvcs;

use std::cell::RefCell;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser as _;
use holdfast_api::names::OPERATOR_NAMESPACE;
use holdfast_fakecluster::{Cluster, NAMESPACE};
pub use holdfast_fakecluster::{Fault, Op};
use holdfast_operator::audit::Change;
use holdfast_operator::context::{Context, Endpoint};
use holdfast_operator::controllers;
use holdfast_operator::settings::Settings;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::foreign::Foreign;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::supervisor::Tasks;
use jiff::Timestamp;
use serde_json::json;

pub use self::terminal::Output;
use crate::Cli;
use crate::client::connect::Connection;
use crate::client::operator::DEPLOYMENT;

/// Simulated time after which a command is considered to hang.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(30);

thread_local! {
    /// The cluster of the test that runs on this thread.
    static CURRENT: RefCell<Option<(kube::Client, Clock)>> = const { RefCell::new(None) };
}

/// The simulated time, if the test has a [`TestEnv`].
pub fn now() -> Option<Timestamp> {
    CURRENT.with_borrow(|current| Some(current.as_ref()?.1.now()))
}

/// The connection that replaces the kubeconfig, if the test has a [`TestEnv`].
pub fn connection(namespace: Option<&str>) -> Option<Connection> {
    Some(Connection {
        client: CURRENT.with_borrow(Clone::clone)?.0,
        namespace: namespace.unwrap_or(NAMESPACE).to_owned(),
    })
}

/// A [`Cluster`] with Holdfast installed. Commands run in namespace `shop` by default.
pub struct TestEnv {
    cluster: Cluster,
    operator: RefCell<Option<(Arc<Context>, Tasks)>>,
}

impl Deref for TestEnv {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl TestEnv {
    /// A cluster with the empty namespace `shop`, at noon on 1 January 2026.
    pub async fn new() -> Self {
        let env = Self::without_reconcilers();
        env.add_namespace(NAMESPACE);
        env.start_operator().await;
        env
    }

    /// A cluster whose operator looks available but does nothing, for a test that writes each status itself.
    pub fn without_reconcilers() -> Self {
        Self::install(Cluster::start("2026-01-01T12:00:00Z".parse().unwrap()))
    }

    /// Adds Repository `nas`, the application `wiki` with PVC `data`, its policy `wiki` and one backup to [`Self::new`].
    pub async fn protected() -> Self {
        let env = Self::new().await;
        env.init("").await;
        env.add_application(NAMESPACE, "wiki", &["data"]).await;
        env.ok("protect deployment/wiki").await;
        env.settle().await;
        env.take_steps();
        env
    }

    /// Adds ClusterRepository `nas` to [`Self::new`], and the application `wiki` with these PVCs to each namespace.
    pub async fn unprotected(namespaces: &[&str], pvcs: &[&str]) -> Self {
        let env = Self::new().await;
        env.init_shared().await;
        for namespace in namespaces {
            env.add_application(namespace, "wiki", pvcs).await;
        }
        env
    }

    /// Loses the cluster, and returns one like [`Self::new`] that has the same backup storage.
    pub async fn replace_cluster(&self) -> Self {
        self.stop_operator().await;
        let env = Self::install(self.successor());
        env.add_namespace(NAMESPACE);
        env.start_operator().await;
        env
    }

    fn install(cluster: Cluster) -> Self {
        crate::client::tls::install_provider();
        crate::client::set_warning_handler(crate::terminal::transcript::warn);
        let env = Self {
            cluster,
            operator: RefCell::default(),
        };
        env.scale_operator(1);
        env.connection();
        env
    }

    fn scale_operator(&self, replicas: u8) {
        let env = json!([{ "name": "HOLDFAST_CREDENTIAL_PROJECTION", "value": "true" }]);
        let pod = json!({ "spec": { "containers": [{ "name": "operator", "env": env }] } });
        let status = json!({ "replicas": replicas, "availableReplicas": replicas });
        self.put(
            &format!("deployments/{OPERATOR_NAMESPACE}/{DEPLOYMENT}"),
            json!({ "spec": { "replicas": replicas, "template": pod }, "status": status }),
        );
    }

    /// Starts a new operator process, with credential projection, and waits for its cache. It enforces backup quotas if
    /// their CRD is installed.
    pub async fn start_operator(&self) {
        let mut settings = Settings::parse_from([
            "operator",
            "--credential-projection=true",
            "--reconcile-concurrency=1",
        ]);
        settings.quota.enforcement = quota::is_installed(self);
        let id = self.get("namespaces/kube-system")["metadata"]["uid"].take();
        let ctx = Arc::new(Context {
            clock: self.clock.clone(),
            foreign: Foreign::none(),
            results: self.new_results_endpoint(),
            ..Context::new(
                self.server.client(),
                settings,
                Leadership::always(),
                id.as_str().unwrap(),
            )
        });
        *ctx.endpoint.write() = Some(Endpoint {
            address: ([192, 0, 2, 1], 443).into(),
            server_name: "holdfast".to_owned(),
            ca: String::new(),
        });
        let mut tasks = controllers::watch::start(&ctx, |ctx, dirty| ctx.queues.add(dirty));
        if ctx.settings.quota.enforcement {
            tasks.append(quota::start(&ctx));
        }
        tasks.append(controllers::start(&ctx, &Default::default()));
        self.operator.replace(Some((ctx, tasks)));
        self.scale_operator(1);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    /// Ends the operator as SIGKILL would.
    pub async fn stop_operator(&self) {
        if let Some((_, tasks)) = self.operator.take() {
            tasks.abort().await;
        }
        self.scale_operator(0);
    }

    /// The running operator's metrics, in Prometheus' text format.
    pub fn metrics(&self) -> String {
        self.operator.borrow().as_ref().unwrap().0.metrics.runtime.text()
    }

    /// Does what the audit webhook does when `user` asks for a change to an object.
    pub fn review(&self, user: &str, key: &str, change: Change<'_>) {
        let uid = self.get(key)["metadata"]["uid"].take();
        let operator = self.operator.borrow();
        let audit = &operator.as_ref().unwrap().0.audit;
        audit.propose(uid.as_str().unwrap(), change, user, self.now());
    }

    pub fn delete_as(&self, user: &str, key: &str) {
        self.review(user, key, Change::Delete);
        self.delete(key);
    }

    /// Makes this cluster the one that commands use, and connects to it.
    pub fn connection(&self) -> Connection {
        CURRENT.set(Some((self.user_client(), self.clock.clone())));
        connection(None).unwrap()
    }

    /// Runs `init` for repository `nas`, always with the same bucket and password.
    pub async fn init(&self, flags: &str) -> Output {
        let keys = json!({ "data": { "AWS_ACCESS_KEY_ID": "eA==", "AWS_SECRET_ACCESS_KEY": "eA==" } });
        let namespace = match flags.split(' ').skip_while(|flag| *flag != "-n").nth(1) {
            _ if flags.contains("--cluster") => OPERATOR_NAMESPACE,
            named => named.unwrap_or(NAMESPACE),
        };
        self.put(&format!("secrets/{namespace}/keys"), keys);
        let password = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&password, "correct horse battery staple").unwrap();
        let line = format!("init s3://backups/holdfast --name nas --credentials-secret keys {flags}");
        let with_file =
            |file: &str| format!("{} --password-file {}", line.trim_end(), shell_words::quote(file));
        let mut output = self.ok(&with_file(&password.path().to_string_lossy())).await;
        output.line = with_file("password.txt");
        output
    }

    /// Creates the ClusterRepository `nas` for all namespaces.
    pub async fn init_shared(&self) -> Output {
        self.init("--cluster").await
    }

    /// Creates a Deployment with two pods of user 1000, its namespace, and its PVCs. Each has a file `v1` of 1 GiB.
    pub async fn add_application(&self, namespace: &str, name: &str, pvcs: &[&str]) {
        self.add_namespace(namespace);
        let (mut volumes, mut mounts) = (Vec::new(), Vec::new());
        for pvc in pvcs {
            let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } } });
            self.put(
                &format!("persistentvolumeclaims/{namespace}/{pvc}"),
                json!({ "spec": spec }),
            );
            self.set_files(&format!("{namespace}/{pvc}"), &[("v1", 1 << 30)]);
            volumes.push(json!({ "name": pvc, "persistentVolumeClaim": { "claimName": pvc } }));
            mounts.push(json!({ "name": pvc, "mountPath": format!("/{pvc}") }));
        }
        let labels = json!({ "app": name });
        let pod = json!({ "metadata": { "labels": labels }, "spec": {
            "securityContext": { "runAsUser": 1000, "runAsGroup": 1000, "fsGroup": 1000 },
            "containers": [{ "name": name, "image": format!("{name}:1"), "volumeMounts": mounts }],
            "volumes": volumes,
        } });
        let spec = json!({ "replicas": 2, "selector": { "matchLabels": labels }, "template": pod });
        self.put(
            &format!("deployments/{namespace}/{name}"),
            json!({ "spec": spec }),
        );
        tokio::time::sleep(Duration::from_secs(2)).await;
    }

    /// Runs a command without a terminal. `line` has the syntax of a shell, with or without `kubectl holdfast`.
    pub async fn run(&self, line: &str) -> Output {
        self.execute(line, None).await
    }

    /// Like [`Self::run`], and asserts that the command succeeds.
    pub async fn ok(&self, line: &str) -> Output {
        let output = self.run(line).await;
        assert_eq!(output.code, 0, "{output}");
        output
    }

    /// Settles, and returns each finding of `doctor` with these flags as `SEVERITY REASON`.
    pub async fn findings(&self, flags: &str) -> Vec<String> {
        self.settle().await;
        let output = self.run(&format!("doctor -o json {flags}")).await;
        let report: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
        let findings = report["findings"].as_array().unwrap().iter();
        findings
            .map(|finding| format!("{} {}", finding["severity"], finding["reason"]).replace('"', ""))
            .collect()
    }

    /// Runs a command at a terminal, and types these answers.
    pub async fn answer(&self, line: &str, answers: &[&str]) -> Output {
        self.execute(line, Some(answers)).await
    }

    async fn execute(&self, line: &str, answers: Option<&[&str]>) -> Output {
        let line = line.trim().trim_start_matches(terminal::PROGRAM);
        std::eprintln!("[{:.0}] $ {line}", self.now());
        let words = shell_words::split(&format!("holdfast {line}")).unwrap();
        let cli = Cli::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        self.connection();
        let command = Output::record(line, answers, Box::pin(crate::run(&cli)));
        tokio::time::timeout(COMMAND_TIMEOUT, command)
            .await
            .expect("the command hangs")
    }
}
