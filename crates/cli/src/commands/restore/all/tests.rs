//! Runs `restore --all` against a minimal API server that also plays the operator.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use clap::Parser as _;
use holdfast_api::names;
use serde_json::{Value, json};

use crate::client::connect::Connection;
use crate::fixtures::discovered;
use crate::terminal::transcript::{SharedTranscript, recording};
use crate::{Cli, Command};

const SHARED: &str = "clusterrepositories//shared";

#[derive(Default)]
struct Cluster {
    /// By `plural/namespace/name`.
    objects: BTreeMap<String, Value>,
    /// The Snapshots that a scan creates once their namespace exists.
    backups: Vec<Value>,
    /// The namespace in which nothing can be created.
    broken: Option<&'static str>,
}

fn status(code: u16, reason: &str) -> (u16, Value) {
    (
        code,
        json!({ "kind": "Status", "status": "Failure", "code": code, "reason": reason }),
    )
}

impl Cluster {
    fn answer(&mut self, method: &Method, path: &str, is_dry_run: bool, mut body: Value) -> (u16, Value) {
        let parts: Vec<_> = path
            .split('/')
            .skip(if path.starts_with("/apis") { 4 } else { 3 })
            .collect();
        let (namespace, plural, name) = match parts[..] {
            ["namespaces", namespace, plural, name] => (namespace, plural, Some(name)),
            ["namespaces", namespace, plural] => (namespace, plural, None),
            [plural, name] => ("", plural, Some(name)),
            _ => ("", parts[0], None),
        };
        let name = name.or(body["metadata"]["name"].as_str()).unwrap_or_default();
        let key = format!("{plural}/{namespace}/{name}");
        if method == Method::GET && name.is_empty() {
            let prefix = key.replace("//", "/");
            let found = self.objects.iter().filter(|(key, _)| key.starts_with(&prefix));
            let items: Vec<_> = found.map(|(_, object)| object).collect();
            return (200, json!({ "metadata": {}, "items": items }));
        }
        let stored = self.objects.get(&key).cloned();
        match (method.as_str(), stored) {
            ("GET", Some(stored)) => return (200, stored),
            ("GET", None) => return status(404, "NotFound"),
            ("POST", Some(_)) => return status(409, "AlreadyExists"),
            _ if self.broken == Some(namespace) => return status(403, "Forbidden"),
            (_, Some(mut stored)) => {
                json_patch::merge(&mut stored, &body);
                body = stored;
            }
            (_, None) => body["metadata"]["uid"] = json!(key),
        }
        if !is_dry_run {
            self.reconcile(&key, namespace, &mut body);
            self.objects.insert(key, body.clone());
        }
        (200, body)
    }

    fn reconcile(&mut self, key: &str, namespace: &str, object: &mut Value) {
        if key == SHARED {
            let catalog = self.scan();
            let request = object["metadata"]["annotations"][names::SCAN_REQUESTED_AT].clone();
            object["status"] = json!({ "catalog": catalog });
            object["status"]["catalog"]["scanRequestHonored"] = request;
        } else if let Some(pvc) = object["spec"]["target"]["pvc"]["name"].as_str() {
            let metadata = json!({
                "namespace": namespace, "name": pvc, "labels": { "app": "db" },
                "annotations": { names::CREATED_BY_RESTORE: key },
            });
            let key = format!("persistentvolumeclaims/{namespace}/{pvc}");
            self.objects
                .insert(key, json!({ "metadata": metadata, "spec": {} }));
            object["status"] = json!({ "phase": "Completed" });
        }
    }

    /// Creates the Snapshots of the namespaces that exist, and returns `status.catalog`.
    fn scan(&mut self) -> Value {
        let mut unplaced = BTreeMap::new();
        for backup in &self.backups {
            let [namespace, name] =
                ["namespace", "name"].map(|key| backup["metadata"][key].as_str().unwrap());
            if self.objects.contains_key(&format!("namespaces//{namespace}")) {
                self.objects
                    .insert(format!("snapshots/{namespace}/{name}"), backup.clone());
                continue;
            }
            let record = &backup["status"]["discovered"]["protection"];
            let entry = json!({
                "namespace": namespace, "pvc": "data", "startTime": backup["status"]["timing"]["startTime"],
                "protection": record, "needsRoot": record.to_string().contains("privilegedMode"),
            });
            unplaced.insert(namespace, entry);
        }
        json!({ "lastRefreshAt": "2026-01-01T00:00:00Z", "unplaced": unplaced.values().collect::<Vec<_>>() })
    }
}

/// A backup of PVC `data` that cluster `old` took on this day, with the recorded settings of policy `db`.
fn backup(namespace: &str, day: u8, settings: &Value) -> Value {
    let mut record = json!({
        "policy": "db", "schedules": [{ "cron": "@hourly", "timezone": "Europe/Berlin" }],
        "retention": { "keepDaily": 30 }, "files": { "ignoreRules": ["/cache"] }, "copyMethod": "Direct",
    });
    json_patch::merge(&mut record, settings);
    json!(discovered("data", day, |s| {
        s["metadata"]["namespace"] = json!(namespace);
        let status = &mut s["status"];
        status["snapshot"]["identity"]["username"] = json!("db");
        status["snapshot"]["identity"]["hostname"] = json!(namespace);
        status["resolved"]["repository"] = json!({ "kind": "ClusterRepository", "name": "shared" });
        status["discovered"] = json!({ "otherCluster": "old", "protection": record.to_string() });
    }))
}

/// Settings that each need their own confirmation. The pod of the test asks for more than a test may have.
fn dangerous() -> Value {
    let hook = json!({ "podSelector": { "matchLabels": { "app": "db" } }, "command": ["dump", "it's"] });
    let container = json!({
        "name": "db", "image": "db:1", "envFrom": [{ "secretRef": { "name": "private" } }],
        "volumeMounts": [{ "name": "v", "mountPath": "/data" }, { "name": "node", "mountPath": "/node" }],
    });
    let volumes = json!([
        { "name": "v", "persistentVolumeClaim": { "claimName": "data" } },
        { "name": "node", "hostPath": { "path": "/private" } },
    ]);
    let pod = json!({ "serviceAccountName": "private", "containers": [container], "volumes": volumes });
    json!({
        "retention": { "keepDaily": 1 }, "user": { "privilegedMode": true },
        "hooks": { "beforeSnapshot": [{ "workloadExec": hook }] },
        "test": { "script": "check $$", "container": "db", "pods": [pod] },
    })
}

struct Test(Arc<Mutex<Cluster>>, Connection);

impl Test {
    /// A cluster with these namespaces, and a ClusterRepository that has the `backups`.
    fn new(namespaces: &[&str], backups: Vec<Value>) -> Self {
        let mut cluster = Cluster {
            backups,
            ..Cluster::default()
        };
        for name in namespaces {
            cluster.objects.insert(
                format!("namespaces//{name}"),
                json!({ "metadata": { "name": name } }),
            );
        }
        let repository = json!({
            "apiVersion": names::API_VERSION, "kind": "ClusterRepository", "metadata": { "name": "shared" },
            "spec": {
                "backend": { "s3": { "bucket": "b", "auth": {} } }, "encryption": { "passwordSecretRef": { "name": "x" } },
                "allowedNamespaces": { "all": true }, "credentialProjection": { "allowed": true },
            },
            "status": { "catalog": cluster.scan() },
        });
        cluster.objects.insert(SHARED.to_owned(), repository);
        let cluster = Arc::new(Mutex::new(cluster));
        let shared = Arc::clone(&cluster);
        let router: axum::Router = axum::Router::new().fallback(move |request: Request| {
            let cluster = Arc::clone(&shared);
            async move {
                let (head, body) = request.into_parts();
                let body =
                    serde_json::from_slice(&to_bytes(body, usize::MAX).await.unwrap()).unwrap_or_default();
                let is_dry_run = head.uri.query().is_some_and(|query| query.contains("dryRun"));
                let (code, answer) =
                    cluster
                        .lock()
                        .unwrap()
                        .answer(&head.method, head.uri.path(), is_dry_run, body);
                (StatusCode::from_u16(code).unwrap(), answer.to_string())
            }
        });
        let client = kube::Client::new(router, "default");
        let namespace = "default".to_owned();
        Self(cluster, Connection { client, namespace })
    }

    /// Returns everything that the command prints, followed by its error.
    async fn run(&self, line: &str) -> String {
        let cli = Cli::parse_from(format!("holdfast {line}").split(' '));
        let Command::Restore(args) = &cli.command else {
            panic!("{line}")
        };
        let connection = self
            .1
            .in_namespace(cli.connection.namespace.as_deref().unwrap_or("default"));
        let transcript = SharedTranscript::default();
        let result = recording(transcript.clone(), Box::pin(super::run(&connection, args))).await;
        let end = result.unwrap_or_else(|error| format!("error: {error:#}"));
        format!("{}\n{end}", transcript.take().lines.join("\n"))
    }

    /// Runs the last command of the plugin in `output` that contains `text`.
    async fn paste(&self, output: &str, text: &str) -> String {
        let mut commands = output
            .lines()
            .filter_map(|line| line.strip_prefix("    kubectl holdfast "));
        let line = commands.rfind(|line| line.contains(text));
        let output = self.run(line.unwrap_or_else(|| panic!("{output}"))).await;
        assert!(!output.contains("error:"), "{output}");
        output
    }

    fn get(&self, key: &str) -> Value {
        self.0
            .lock()
            .unwrap()
            .objects
            .get(key)
            .cloned()
            .unwrap_or_default()
    }

    fn put(&self, key: &str, object: Value) {
        self.0.lock().unwrap().objects.insert(key.to_owned(), object);
    }

    /// The objects of a kind, as `namespace/name`.
    fn names(&self, plural: &str) -> Vec<String> {
        let cluster = self.0.lock().unwrap();
        let keys = cluster.objects.keys();
        let names = keys.filter_map(|key| key.strip_prefix(plural)?.strip_prefix('/'));
        names.map(str::to_owned).collect()
    }
}

#[tokio::test]
async fn pasted_command_applies_no_forged_hook_test_root_or_pruning() {
    let test = Test::new(&["a"], [1, 2].map(|day| backup("a", day, &dangerous())).into());
    let output = test.run("restore --all --yes -n a").await;
    assert!(test.names("snapshotpolicies").is_empty());
    let output = test.paste(&output, "--original-gone").await;
    let spec = test.get("snapshotpolicies/a/db")["spec"].take();
    assert_eq!(spec["copyMethod"], "Direct", "{output}");
    assert!(
        spec["hooks"].is_null() && spec["retention"].is_null() && spec["mover"]["privilegedMode"].is_null()
    );
    assert!(test.names("cronjobs").is_empty());
    assert!(test.get("namespaces//a")["metadata"]["annotations"].is_null());
    for expected in ["can forge", "podSelector", "dump", "--test 'check $$'"] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
}

#[tokio::test]
async fn only_restored_pvcs_without_another_owner_get_a_policy() {
    let flux = json!({ "managedBy": "Flux", "schedules": [{ "cron": "@daily", "managedBy": "Flux" }] });
    let mut backups = ["empty", "own", "plain"]
        .map(|name| backup(name, 1, &json!({})))
        .to_vec();
    backups.push(backup("flux", 1, &flux));
    backups.push(backup("forged", 1, &json!({ "policy": "$(reboot)" })));
    let test = Test::new(&["empty", "flux", "forged", "own", "plain"], backups);
    test.put(
        "persistentvolumeclaims/empty/data",
        json!({ "metadata": { "name": "data" } }),
    );
    let mut own = json!(crate::fixtures::policy());
    own["metadata"] = json!({ "namespace": "own", "name": "db" });
    test.put("snapshotpolicies/own/db", own.clone());
    let output = test.run("restore --all -A --yes --original-gone").await;
    assert_eq!(test.names("snapshotpolicies"), ["own/db", "plain/db"], "{output}");
    assert_eq!(test.names("snapshotschedules"), ["plain/db"]);
    assert_eq!(test.get("snapshotpolicies/own/db"), own);
    for expected in [
        "flux/db is left to Flux",
        "protect data --name db --yes -n forged",
    ] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    assert!(
        !output.contains("reboot") && !output.contains("error:"),
        "{output}"
    );
}

#[tokio::test]
async fn empty_cluster_gets_its_namespaces_back_although_one_fails() {
    let plain = json!({});
    let root = json!({ "user": { "privilegedMode": true } });
    let test = Test::new(
        &[],
        vec![
            backup("bad", 9, &plain),
            backup("root", 9, &root),
            backup("shop", 9, &plain),
        ],
    );
    let plan = test.run("restore --all -A --dry-run").await;
    assert!(
        plan.contains("Policy shop/db of PVC data") && plan.contains("30 daily"),
        "{plan}"
    );
    assert!(test.run("restore --all -A").await.contains("nothing was changed"));
    assert!(test.names("namespaces").is_empty());

    test.0.lock().unwrap().broken = Some("bad");
    let output = test.run("restore --all -A --yes --original-gone").await;
    assert!(
        output.contains("incomplete") && output.contains("Namespace bad:"),
        "{output}"
    );
    assert_eq!(test.names("namespaces"), ["/bad", "/shop"]);
    assert_eq!(test.names("snapshotpolicies"), ["shop/db"]);

    test.0.lock().unwrap().broken = None;
    test.run("restore --all -A --yes --original-gone --allow-root root")
        .await;
    assert_eq!(test.names("snapshotpolicies"), ["bad/db", "root/db", "shop/db"]);
    assert_eq!(test.names("restores").len(), 3);
    let level = |name| test.get(&format!("namespaces//{name}"))["metadata"]["labels"].take();
    assert_eq!(
        level("root"),
        json!({ "pod-security.kubernetes.io/enforce": "baseline" })
    );
    assert!(level("shop").is_null());
    assert_eq!(
        test.get(SHARED)["metadata"]["annotations"][names::REPLACES_CLUSTERS],
        "old"
    );
    assert!(
        test.run("restore --all -A")
            .await
            .contains("Every PVC that has backups exists")
    );
}

#[tokio::test]
async fn yes_leaves_out_system_namespaces_and_those_whose_backups_ended() {
    let backups = [("kube-system", 20), ("retired", 1), ("shop", 20)];
    let test = Test::new(
        &["kube-system"],
        backups.map(|(name, day)| backup(name, day, &json!({}))).into(),
    );
    let output = test.run("restore --all -A --yes").await;
    assert_eq!(test.names("persistentvolumeclaims"), ["shop/data"], "{output}");
    for namespace in ["kube-system", "retired"] {
        test.paste(&output, &format!("-n {namespace}")).await;
    }
    assert_eq!(test.names("persistentvolumeclaims").len(), 3);
}

#[tokio::test]
async fn second_namespace_is_told_which_namespace_owns_the_backups() {
    let test = Test::new(&[], Vec::new());
    let annotations = json!({ names::ALLOW_RESTORES_TO: "other" });
    test.put(
        "namespaces//shop",
        json!({ "metadata": { "name": "shop", "annotations": annotations } }),
    );
    let unplaced =
        json!({ "namespace": "shop", "pvc": "data", "policy": "db", "startTime": "2026-01-01T00:00:00Z" });
    let mut repository = test.get(SHARED);
    repository["kind"] = json!("Repository");
    repository["metadata"]["namespace"] = json!("copy");
    repository["status"]["catalog"]["unplaced"] = json!([unplaced]);
    test.put("repositories/copy/shared", repository);
    test.0.lock().unwrap().broken = Some("copy");
    let output = test.run("restore --all -n copy").await;
    for expected in [
        "belong to namespace shop",
        "allow-restores-to=other,copy --overwrite",
        "kubectl holdfast restore policy/db --pvc data --to copy/data -n shop",
    ] {
        assert!(
            output.replace('\'', "").contains(expected),
            "{expected}: {output}"
        );
    }
    assert!(!output.contains("init"), "{output}");
}
