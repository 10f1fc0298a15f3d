//! Runs `rollback` and `restore` against a minimal API server that also plays the operator.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::Parser as _;
use holdfast_api::names;
use serde_json::{Value, json};

use crate::client::connect::Connection;
use crate::rollbacks::rollback_state::Unfinished;
use crate::terminal::transcript::{SharedTranscript, recording};
use crate::{Cli, Command};

/// The changes of a rollback that succeeds.
const ALL_STEPS: &str = "check, scale 0, backup, restore, scale 2";

#[derive(Default)]
struct Cluster {
    /// By `plural/name`.
    objects: BTreeMap<String, Value>,
    /// The changes, without dry runs and deletions.
    log: Vec<String>,
    /// The step that fails, with its reason and message.
    failure: Option<(&'static str, &'static str)>,
    /// The step during which another controller scales the Deployment up.
    restart: Option<&'static str>,
    /// The step whose creation the API server rejects.
    outage: Option<&'static str>,
    /// The step whose object stays unfinished.
    stall: Option<&'static str>,
    forbidden_verb: Option<&'static str>,
    /// Increases with each write of a Lease.
    version: u32,
}

fn merge(into: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else {
        return into.clone_from(patch);
    };
    if into.is_null() {
        *into = json!({});
    }
    for (key, value) in fields {
        merge(&mut into[key], value);
    }
    if let Some(merged) = into.as_object_mut() {
        merged.retain(|_, value| !value.is_null());
    }
}

fn pod_template() -> Value {
    json!({
        "metadata": { "name": "wiki-1", "labels": { "app": "wiki" } },
        "spec": {
            "nodeName": "n",
            "containers": [{ "name": "c", "volumeMounts": [{ "name": "v", "mountPath": "/a", "subPath": "etc/app.ini" }] }],
            "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }],
        },
    })
}

fn conflict() -> Value {
    json!({ "status": "Failure", "reason": "Conflict", "code": 409 })
}

impl Cluster {
    fn respond(&mut self, method: &str, url: &str, body: Value) -> Option<Value> {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        if path.ends_with("/selfsubjectaccessreviews") {
            let allowed = body["spec"]["resourceAttributes"]["verb"].as_str() != self.forbidden_verb;
            return Some(json!({ "spec": {}, "status": { "allowed": allowed } }));
        }
        let key = path.split_once("/namespaces/").or(path.rsplit_once('/'))?.1;
        let key = key.strip_prefix("shop/").unwrap_or(key);
        match method {
            "POST" | "PUT" if key.starts_with("leases") => Some(self.write_lease(body)),
            "GET" if key.contains('/') => self.objects.get(key).cloned(),
            "GET" => {
                let stored = self
                    .objects
                    .iter()
                    .filter(|(name, _)| name.starts_with(&format!("{key}/")));
                let mut items: Vec<_> = stored.map(|(_, object)| object.clone()).collect();
                let parameters = url::form_urlencoded::parse(query.as_bytes());
                for (_, selector) in
                    parameters.filter(|(name, value)| name == "labelSelector" && !value.is_empty())
                {
                    let label = selector.trim_start_matches('!');
                    items.retain(|item| {
                        item["metadata"]["labels"][label].is_null() == selector.starts_with('!')
                    });
                }
                items.extend((key == "pods" && self.replicas() > 0).then(pod_template));
                Some(json!({ "metadata": {}, "items": items }))
            }
            "DELETE" => self.objects.remove(key),
            _ if query.contains("dryRun") => Some(body),
            "PATCH" => {
                self.log.extend(
                    body["spec"]["replicas"]
                        .as_i64()
                        .map(|count| format!("scale {count}")),
                );
                merge(self.objects.get_mut(key)?, &body);
                self.objects.get(key).cloned()
            }
            _ => self.run(key, body),
        }
    }

    fn write_lease(&mut self, mut lease: Value) -> Value {
        let key = format!("leases/{}", lease["metadata"]["name"].as_str().unwrap());
        let stored = self.objects.get(&key).unwrap_or(&Value::Null);
        if stored["metadata"]["resourceVersion"] != lease["metadata"]["resourceVersion"] {
            return conflict();
        }
        self.version += 1;
        lease["metadata"]["resourceVersion"] = json!(self.version.to_string());
        self.objects.insert(key, lease.clone());
        lease
    }

    /// Creates a Snapshot or Restore that has already finished, unless its step stalls.
    fn run(&mut self, plural: &str, mut object: Value) -> Option<Value> {
        let (step, success) = match plural {
            "snapshots" => ("backup", "Succeeded"),
            _ if object["spec"]["dryRun"] == true => ("check", "Completed"),
            _ => ("restore", "Completed"),
        };
        if self.outage == Some(step) {
            return None;
        }
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        if self.objects.contains_key(&format!("{plural}/{name}")) {
            return Some(conflict());
        }
        self.log.push(step.to_owned());
        let failure = self.failure.filter(|(failing, _)| *failing == step);
        object["status"] = json!({
            "phase": match failure {
                None => success,
                Some((_, "RestoreNeedsRoot")) => "Pending",
                Some(_) => "Failed",
            },
            "conditions": [{
                "type": "Ready", "status": "False", "reason": failure.map_or("r", |(_, reason)| reason),
                "lastTransitionTime": "2026-01-01T00:00:00Z",
                "message": failure.map_or("", |(_, message)| message),
            }],
        });
        if failure.is_some_and(|(_, reason)| reason == "TargetNotUsable") {
            object["status"]["targetUnchanged"] = json!(true);
        }
        if step == "check" {
            object["status"]["resolved"] = json!({
                "kopiaSnapshotID": "id", "startTime": "2026-01-01T00:00:00Z", "repository": { "name": "nas" },
                "identity": { "username": "wiki", "hostname": "shop", "sourcePath": "/pvc/data" },
                "omitted": "hard links",
            });
        }
        if step == "backup" {
            let pvc = object["spec"]["pvc"]["name"].as_str().unwrap_or("data");
            object["status"]["resolved"] = json!({ "sources": [{ "pvc": pvc }] });
            object["status"]["snapshot"] = json!({ "kopiaSnapshotID": "id" });
        }
        if self.stall == Some(step) {
            object["status"]["phase"] = json!(if step == "backup" { "Running" } else { "Restoring" });
            object["status"]["timing"] = json!({});
        }
        if self.restart == Some(step) {
            self.objects.get_mut("deployments/wiki")?["spec"]["replicas"] = json!(2);
        }
        if object["metadata"]["name"].is_null() {
            object["metadata"]["name"] = json!(format!("generated-{}", self.log.len()));
        }
        let name = object["metadata"]["name"].as_str()?;
        self.objects.insert(format!("{plural}/{name}"), object.clone());
        Some(object)
    }

    /// Creates or changes the object `plural/name`.
    fn put(&mut self, key: &str, patch: Value) {
        let empty = json!({ "metadata": { "name": key.rsplit('/').next(), "namespace": "shop" } });
        merge(self.objects.entry(key.to_owned()).or_insert(empty), &patch);
    }

    /// Adds PVC `logs` to the policy, with a run on each of three days. Only the second run has both PVCs.
    fn add_second_pvc(&mut self) {
        let sources = json!([{ "pvc": { "name": "data" } }, { "pvc": { "name": "logs" } }]);
        self.put("snapshotpolicies/wiki", json!({ "spec": { "sources": sources } }));
        self.put("persistentvolumeclaims/logs", json!({}));
        let volumes =
            ["data", "logs"].map(|pvc| json!({ "name": pvc, "persistentVolumeClaim": { "claimName": pvc } }));
        let template = json!({ "spec": { "volumes": volumes } });
        self.put("deployments/wiki", json!({ "spec": { "template": template } }));
        for (day, pvc) in [(1, "logs"), (2, "data"), (2, "logs"), (3, "data")] {
            self.add_backup(pvc, day);
        }
    }

    /// Adds the policy's Snapshot `PVC-DAY`.
    fn add_backup(&mut self, pvc: &str, day: u8) {
        let name = format!("{pvc}-{day}");
        let snapshot = crate::fixtures::snapshot(&name, |s| {
            s["metadata"]["labels"][names::RUN_LABEL] = json!(day.to_string());
            s["spec"]["policyRef"]["name"] = json!("wiki");
            s["status"]["origin"] = json!("scheduled");
            s["status"]["resolved"]["repository"]["name"] = json!("nas");
            s["status"]["snapshot"]["identity"]["sourcePath"] = json!(format!("/pvc/{pvc}"));
            s["status"]["timing"]["startTime"] = json!(format!("2026-01-0{day}T00:00:00Z"));
        });
        self.put(&format!("snapshots/{name}"), json!(snapshot));
    }

    fn replicas(&self) -> i64 {
        self.objects["deployments/wiki"]["spec"]["replicas"]
            .as_i64()
            .unwrap()
    }

    fn names(&self, plural: &str) -> Vec<String> {
        let names = self
            .objects
            .keys()
            .filter_map(|key| key.strip_prefix(plural)?.strip_prefix('/'));
        names.map(str::to_owned).collect()
    }

    fn scale(&mut self, replicas: i32) {
        self.put("deployments/wiki", json!({ "spec": { "replicas": replicas } }));
    }

    /// Lets the stalled objects of a kind reach this phase.
    fn finish(&mut self, plural: &str, phase: &str) {
        for name in self.names(plural) {
            self.put(
                &format!("{plural}/{name}"),
                json!({ "status": { "phase": phase } }),
            );
        }
    }

    fn only(&self, plural: &str) -> &Value {
        let found: Vec<_> = self
            .objects
            .iter()
            .filter(|(key, _)| key.starts_with(plural))
            .collect();
        assert_eq!(found.len(), 1, "{found:?}");
        found[0].1
    }
}

fn serve(mut stream: &TcpStream, cluster: &Mutex<Cluster>) {
    let mut reader = BufReader::new(stream);
    let head: Vec<_> = (&mut reader)
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();
    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let body = serde_json::from_reader(reader.take(length.unwrap_or(0))).unwrap_or_default();
    let Some(request) = head.first() else { return };
    let request: Vec<_> = request.split(' ').collect();
    let (code, body) = match cluster.lock().unwrap().respond(request[0], request[1], body) {
        Some(body) => (body["code"].as_u64().unwrap_or(200), body),
        None => (
            404,
            json!({ "status": "Failure", "reason": "NotFound", "code": 404 }),
        ),
    };
    let _ = write!(stream, "HTTP/1.1 {code} -\r\nconnection: close\r\n\r\n{body}");
}

struct Test(Arc<Mutex<Cluster>>, Connection);

impl Test {
    /// A Deployment with two replicas, its PVC and its policy.
    fn new(change: impl FnOnce(&mut Cluster)) -> Self {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let mut cluster = Cluster::default();
        let deployment = json!({ "replicas": 2, "selector": { "matchLabels": { "app": "wiki" } }, "template": pod_template() });
        let policy = json!({ "repository": { "name": "nas" }, "sources": [{ "pvc": { "name": "data" } }] });
        for (plural, name, spec) in [
            ("deployments", "wiki", deployment),
            ("snapshotpolicies", "wiki", policy),
            ("persistentvolumeclaims", "data", json!({})),
        ] {
            cluster.objects.insert(
                format!("{plural}/{name}"),
                json!({ "metadata": { "name": name }, "spec": spec }),
            );
        }
        change(&mut cluster);
        let cluster = Arc::new(Mutex::new(cluster));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let shared = Arc::clone(&cluster);
        let config = kube::Config::new(
            format!("http://{}", listener.local_addr().unwrap())
                .parse()
                .unwrap(),
        );
        std::thread::spawn(move || {
            listener
                .incoming()
                .flatten()
                .for_each(|stream| serve(&stream, &shared))
        });
        let client = config.try_into().unwrap();
        let namespace = "shop".to_owned();
        Self(cluster, Connection { client, namespace })
    }

    /// Returns the output or error, and the changes that the command made.
    async fn run(&self, line: &str) -> (String, String) {
        let cli = Cli::parse_from(format!("holdfast {line} --yes").split(' '));
        let result = if let Command::Rollback(args) = &cli.command {
            super::run(&self.1, args).await
        } else if let Command::Restore(args) = &cli.command {
            crate::commands::restore::run(&self.1, args).await
        } else {
            panic!("{line}")
        };
        let log = std::mem::take(&mut self.cluster().log).join(", ");
        (result.unwrap_or_else(|error| format!("error: {error:#}")), log)
    }

    /// Waits until a command has created the object of a step.
    async fn reached(&self, step: &str) {
        while !self.cluster().log.iter().any(|done| done == step) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Runs a command until it waits for `step`, and then ends it as SIGKILL would.
    async fn kill_during(&self, step: &'static str, line: &str) {
        self.cluster().stall = Some(step);
        tokio::select! {
            (output, _) = Box::pin(self.run(line)) => panic!("{output}"),
            () = self.reached(step) => {}
        }
        self.cluster().stall = None;
        self.cluster().log.clear();
    }

    /// Returns the warnings of a command that succeeds.
    async fn warnings(&self, line: &str) -> String {
        let transcript = SharedTranscript::default();
        let (output, _) = recording(transcript.clone(), Box::pin(self.run(line))).await;
        assert!(!output.starts_with("error"), "{output}");
        transcript.borrow().warnings.join("\n")
    }

    async fn expect(&self, line: &str, text: &str, changes: &str) {
        let (output, log) = self.run(line).await;
        assert!(output.contains(text), "{output}");
        assert_eq!(log, changes, "{output}");
    }

    fn cluster(&self) -> std::sync::MutexGuard<'_, Cluster> {
        self.0.lock().unwrap()
    }
}

#[tokio::test]
async fn restores_the_resolved_snapshot_while_the_workload_is_stopped() {
    let test = Test::new(|_| {});
    test.expect(
        "rollback wiki --at 2d",
        "rollback snapshot/data-rollback-",
        ALL_STEPS,
    )
    .await;
    let cluster = test.cluster();
    let restore = cluster.only("restores/");
    let snapshot = cluster.only("snapshots/");
    assert_eq!(restore["spec"]["source"]["identity"]["snapshotID"], "id");
    assert_eq!(restore["spec"]["options"]["enableFileDeletion"], true);
    assert_eq!(snapshot["metadata"]["annotations"][names::SAFETY_BACKUP], "true");
    assert_eq!(cluster.only("deployments/")["metadata"]["annotations"], json!({}));
    assert!(cluster.names("leases").is_empty());
    for manifest in [restore, snapshot] {
        assert_eq!(holdfast_api::manifest::violations(manifest).unwrap(), []);
    }
}

#[tokio::test]
async fn transcript_names_the_snapshot_that_undoes_the_rollback() {
    let test = Test::new(|_| {});
    let transcript = SharedTranscript::default();
    let (output, _) = recording(transcript.clone(), Box::pin(test.run("rollback wiki"))).await;
    let safety = test.cluster().only("snapshots/")["metadata"]["name"].clone();
    assert_eq!(
        transcript.borrow().undo_snapshot.as_deref(),
        safety.as_str(),
        "{output}"
    );
}

#[tokio::test]
async fn confirmation_says_that_a_whole_block_volume_is_overwritten() {
    for line in ["rollback wiki", "restore wiki --overwrite --dry-run"] {
        let test = Test::new(|cluster| {
            cluster.objects.get_mut("persistentvolumeclaims/data").unwrap()["spec"] =
                json!({ "volumeMode": "Block" });
        });
        let transcript = SharedTranscript::default();
        let (output, _) = recording(transcript.clone(), Box::pin(test.run(line))).await;
        let told = transcript.borrow().lines.join("\n");
        assert!(
            told.contains("block volume is OVERWRITTEN")
                && !told.contains("all files")
                && !told.contains("Files"),
            "{told}\n{output}"
        );
    }
}

#[tokio::test]
async fn excluded_and_omitted_files_are_named() {
    let test = Test::new(|cluster| {
        cluster.objects.get_mut("snapshotpolicies/wiki").unwrap()["spec"]["files"] =
            json!({ "ignoreRules": ["/pgdata", "/lost+found"] });
    });
    let warnings = test.warnings("rollback wiki").await;
    assert!(
        warnings.contains("excludes /pgdata from backups") && warnings.contains("hard links"),
        "{warnings}"
    );
}

#[tokio::test]
async fn yes_does_not_confirm_a_rollback_to_a_dump() {
    let hook = json!([{ "workloadExec": { "podSelector": {}, "command": ["true"] } }]);
    let dump = json!({ "beforeSnapshot": hook });
    let pause = json!({ "beforeSnapshot": hook, "afterSnapshot": hook });
    for (hooks, rule, text, changes) in [
        (&dump, "/pgdata", "only a database dump", ""),
        (&dump, "/lost+found", "was rolled back", ALL_STEPS),
        (&pause, "/cache", "was rolled back", ALL_STEPS),
    ] {
        let test = Test::new(|cluster| {
            let spec = &mut cluster.objects.get_mut("snapshotpolicies/wiki").unwrap()["spec"];
            spec["files"] = json!({ "ignoreRules": [rule] });
            spec["hooks"] = hooks.clone();
        });
        test.expect("rollback wiki", text, changes).await;
    }
}

#[tokio::test]
async fn safety_backup_is_recognized_by_its_annotation() {
    for (name, annotations, warns) in [
        ("renamed", json!({ names::SAFETY_BACKUP: "true" }), false),
        ("food-safety", json!({}), true),
    ] {
        let test = Test::new(|cluster| {
            cluster.objects.get_mut("snapshotpolicies/wiki").unwrap()["spec"]["files"] =
                json!({ "ignoreRules": ["/cache"] });
            let snapshot = json!({
                "metadata": { "name": name, "annotations": annotations },
                "spec": { "policyRef": { "name": "wiki" } },
                "status": { "resolved": { "sources": [{ "pvc": "data", "sourcePath": "/pvc/data" }] } },
            });
            cluster.objects.insert(format!("snapshots/{name}"), snapshot);
        });
        let output = test.warnings(&format!("rollback snapshot/{name}")).await;
        assert_eq!(output.contains("excludes /cache"), warns, "{output}");
    }
}

#[tokio::test]
async fn deleted_password_secret_of_a_ready_repository_is_an_error() {
    use crate::diagnosis::inventory::tests::{condition, now};

    let test = Test::new(|cluster| {
        cluster.objects.insert(
            "secrets/kept".to_owned(),
            json!({ "metadata": { "name": "kept" } }),
        );
    });
    let mut inventory = crate::diagnosis::inventory::Inventory::default();
    for name in ["kept", "gone"] {
        let spec = json!({ "encryption": { "passwordSecretRef": { "name": name } } });
        let status = json!({ "conditions": [condition("Ready", "True", "Connected", "")] });
        inventory.insert("Repository", name, 1, spec, status);
    }
    inventory.read_passwords(&test.1).await;
    let mut findings = crate::diagnosis::checks::all(&inventory, "ops", now());
    findings.retain(|finding| finding.reason == "MissingCredentialsSecret");
    assert_eq!(findings.len(), 1, "{findings:?}");
    let command = "kubectl create secret generic gone -n shop --from-file=KOPIA_PASSWORD=FILE";
    assert!(findings[0].commands[0].starts_with(command), "{findings:?}");
}

#[tokio::test]
async fn nothing_is_stopped_if_a_check_fails() {
    let missing = Test::new(|cluster| cluster.failure = Some(("check", "none matches")));
    missing.expect("rollback wiki", "none matches", "check").await;

    let restricted = Test::new(|cluster| cluster.forbidden_verb = Some("delete"));
    restricted
        .expect("rollback wiki", "may not delete restores", "")
        .await;

    let read_only = json!({ "metadata": {}, "spec": { "mode": "ReadOnly", "backend": {}, "encryption": { "passwordSecretRef": { "name": "s" } } } });
    let mut other = pod_template();
    other["metadata"] = json!({ "name": "debug" });
    let set = json!({ "metadata": { "name": "db" }, "spec": {
        "selector": {}, "template": pod_template(), "volumeClaimTemplates": [{ "metadata": { "name": "v" } }],
        "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" },
    } });
    let full = json!({ names::QUOTA_COUNT: "3" });
    let quota = json!({ "metadata": { "name": "q" }, "spec": { "hard": full }, "status": { "used": full } });
    for (key, object, text, changes) in [
        ("pods/debug", other, "kubectl delete pod/debug", ""),
        ("statefulsets/db", set, "would delete its PVCs", ""),
        ("repositories/nas", read_only, "--no-safety-backup", ""),
        ("resourcequotas/q", quota, "--no-safety-backup", "check"),
    ] {
        let test = Test::new(|cluster| _ = cluster.objects.insert(key.to_owned(), object));
        test.expect("rollback wiki", text, changes).await;
    }
}

#[tokio::test]
async fn rollback_after_an_interrupted_one_takes_its_own_safety_backup() {
    for has_finished in [false, true] {
        let test = Test::new(|_| {});
        test.kill_during("backup", "rollback wiki --at 2d").await;
        let earlier = test.cluster().names("snapshots").remove(0);
        if has_finished {
            test.cluster().finish("snapshots", "Succeeded");
        }
        let (output, changes) = test.run("rollback wiki --at 1d").await;
        assert_eq!(changes, ALL_STEPS, "{output}");
        assert!(
            output.contains("To undo") && !output.contains(&earlier),
            "{output}"
        );
        assert_eq!(test.cluster().names("snapshots").contains(&earlier), has_finished);
    }
}

#[tokio::test]
async fn repeated_rollback_restores_again_and_offers_both_undos() {
    let test = Test::new(|_| {});
    test.kill_during("restore", "rollback wiki").await;
    let first = test.cluster().names("snapshots").remove(0);
    test.kill_during("restore", "rollback wiki").await;
    test.cluster().finish("restores", "Completed");
    let (output, changes) = test.run("rollback wiki").await;
    assert_eq!(changes, ALL_STEPS, "{output}");
    let own = test.cluster().names("snapshots").remove(2);
    for undo in [
        format!("within a week: kubectl holdfast rollback snapshot/{own} "),
        format!("first unfinished rollback: kubectl holdfast rollback snapshot/{first} "),
    ] {
        assert!(output.contains(&undo), "{output}");
    }
}

#[tokio::test]
async fn restore_of_a_dead_rollback_is_cancelled_and_its_pod_ends_before_the_safety_backup() {
    let test = Test::new(|_| {});
    test.kill_during("restore", "rollback wiki").await;
    let mut pod = pod_template();
    pod["metadata"] = json!({ "labels": { names::OP_LABEL: names::OP_RESTORE } });
    test.cluster().put("pods/mover", pod);
    let end_pod = async {
        test.reached("scale 0").await;
        tokio::time::sleep(Duration::from_millis(1500)).await;
        assert!(test.cluster().names("restores").is_empty());
        assert_eq!(test.cluster().log, ["check", "scale 0"]);
        test.cluster().objects.remove("pods/mover");
    };
    tokio::join!(
        Box::pin(test.expect("rollback wiki", "was rolled back", ALL_STEPS)),
        end_pod
    );
}

#[tokio::test]
async fn second_rollback_is_refused_while_the_first_runs() {
    let test = Test::new(|cluster| cluster.stall = Some("restore"));
    let second = async {
        test.reached("restore").await;
        let changes = "check, scale 0, backup, restore";
        Box::pin(test.expect(
            "rollback wiki",
            "another rollback of deployment/wiki is running",
            changes,
        ))
        .await;
        test.cluster().finish("restores", "Completed");
    };
    tokio::join!(
        Box::pin(test.expect("rollback wiki", "was rolled back", "scale 2")),
        second
    );
}

#[tokio::test]
async fn of_two_rollbacks_that_start_together_one_is_refused() {
    let test = Test::new(|_| {});
    let (one, other) = tokio::join!(
        Box::pin(test.run("rollback wiki")),
        Box::pin(test.run("rollback wiki"))
    );
    let outputs = one.0 + &other.0;
    assert!(
        outputs.contains("was rolled back") && outputs.contains("another rollback"),
        "{outputs}"
    );
    assert_eq!(test.cluster().names("restores").len(), 1);
}

#[tokio::test]
async fn rollback_that_was_taken_over_changes_nothing_more() {
    let test = Test::new(|cluster| cluster.stall = Some("backup"));
    let take_over = async {
        test.reached("backup").await;
        let lease =
            json!({ "metadata": { "resourceVersion": "other" }, "spec": { "holderIdentity": "other" } });
        test.cluster()
            .put("leases/holdfast-rollback-deployment-wiki", lease);
        test.cluster().finish("snapshots", "Succeeded");
    };
    tokio::join!(
        Box::pin(test.expect("rollback wiki", "has taken over", "check, scale 0, backup")),
        take_over
    );
    assert_eq!(test.cluster().only("leases/")["spec"]["holderIdentity"], "other");
}

#[tokio::test]
async fn second_recovery_waits_for_the_restores_of_the_first() {
    let test = Test::new(|cluster| {
        cluster.put(
            "snapshots/lost-1",
            json!(crate::fixtures::discovered("lost", 1, |_| {})),
        );
    });
    let (one, other) = tokio::join!(
        Box::pin(test.run("restore --all")),
        Box::pin(test.run("restore --all"))
    );
    assert_eq!((one.0.as_str(), other.0.as_str()), ("", ""));
    assert_eq!(test.cluster().names("restores").len(), 1);
    // The PVC is still missing, so a later command restores it again.
    test.expect("restore --all", "", "restore").await;
}

#[tokio::test]
async fn commands_wait_through_the_retries_of_a_restore_and_say_why() {
    for line in ["rollback wiki", "restore wiki --to copy", "restore --all"] {
        let test = Test::new(|cluster| {
            cluster.put(
                "snapshots/lost-1",
                json!(crate::fixtures::discovered("lost", 1, |_| {})),
            );
            cluster.stall = Some("restore");
            // Once an attempt has written, not even this reason ends the wait.
            cluster.failure = Some(("restore", "RestoreNeedsRoot"));
        });
        let transcript = SharedTranscript::default();
        let retry = async {
            while !transcript
                .borrow()
                .lines
                .iter()
                .any(|line| line.ends_with("RestoreNeedsRoot"))
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            test.cluster().finish("restores", "Completed");
        };
        let ((output, _), ()) = tokio::join!(recording(transcript.clone(), Box::pin(test.run(line))), retry);
        assert!(!output.starts_with("error"), "{output}");
    }
}

#[tokio::test]
async fn whole_volume_is_restored_from_its_snapshot_if_this_cluster_took_it() {
    for (line, origin, field) in [
        ("rollback wiki", "scheduled", "snapshotRef"),
        ("restore wiki --to copy", "manual", "snapshotRef"),
        ("restore wiki --to copy", "adopted", "fromPolicy"),
        ("restore wiki --to copy --at 2025-01-01", "manual", "fromPolicy"),
        ("restore wiki --path a", "manual", "fromPolicy"),
    ] {
        let test = Test::new(|cluster| {
            cluster.add_backup("data", 1);
            cluster.put("snapshots/data-1", json!({ "status": { "origin": origin } }));
        });
        let (output, _) = test.run(line).await;
        assert!(
            test.cluster().only("restores/")["spec"]["source"][field].is_object(),
            "{line}: {output}"
        );
    }
}

#[tokio::test]
async fn repository_is_searched_while_a_retained_backup_may_lack_its_snapshot() {
    let test = Test::new(|cluster| {
        cluster.add_backup("data", 1);
        let now = jiff::Timestamp::now();
        let spec = json!({ "backend": {}, "encryption": { "passwordSecretRef": { "name": "p" } } });
        let status = json!({ "catalog": { "scanDue": { "since": now, "at": now } } });
        cluster.put("repositories/nas", json!({ "spec": spec, "status": status }));
    });
    let (output, _) = test.run("restore wiki --to copy").await;
    let cluster = test.cluster();
    assert!(
        cluster.only("restores/")["spec"]["source"]["fromPolicy"].is_object(),
        "{output}"
    );
}

#[tokio::test]
async fn empty_newest_backup_is_restored_only_on_request() {
    for line in ["rollback wiki", "restore wiki --to copy"] {
        let test = Test::new(|cluster| {
            cluster.add_backup("data", 1);
            cluster.add_backup("data", 2);
            cluster.put(
                "snapshots/data-2",
                json!({ "status": { "stats": { "sizeBytes": 0 } } }),
            );
        });
        test.expect(line, "add --at 2026-01-01T00:00:00Z", "").await;
        test.warnings(&format!("{line} --at 0s")).await;
    }
}

#[tokio::test]
async fn incomplete_backup_is_restored_with_a_warning() {
    let test = Test::new(|cluster| {
        cluster.add_backup("data", 1);
        cluster.put(
            "snapshots/data-1",
            json!({ "status": { "stats": { "incomplete": true } } }),
        );
    });
    for line in ["rollback snapshot/data-1", "restore snapshot/data-1 --to copy"] {
        assert!(
            test.warnings(line)
                .await
                .contains("Snapshot data-1 is incomplete")
        );
    }
}

#[tokio::test]
async fn workload_is_started_after_a_failure_only_if_the_volume_is_unchanged() {
    let test = Test::new(|cluster| cluster.failure = Some(("backup", "unreadable")));
    test.expect(
        "rollback wiki",
        "was started again",
        "check, scale 0, backup, scale 2",
    )
    .await;

    let test = Test::new(|cluster| cluster.failure = Some(("restore", "TargetNotUsable")));
    test.expect("rollback wiki", "was started again", ALL_STEPS).await;

    let test = Test::new(|cluster| cluster.failure = Some(("restore", "damaged")));
    test.expect(
        "rollback wiki",
        "stays stopped",
        "check, scale 0, backup, restore",
    )
    .await;
    test.cluster().failure = Some(("restore", "TargetNotUsable"));
    test.expect(
        "rollback wiki",
        "stays stopped",
        "check, scale 0, backup, restore",
    )
    .await;
    test.cluster().failure = None;
    test.expect("rollback wiki --at 2d", "To undo", ALL_STEPS).await;
}

#[tokio::test]
async fn undo_of_a_failed_rollback_does_not_offer_itself() {
    let test = Test::new(|cluster| cluster.failure = Some(("restore", "damaged")));
    let (output, _) = test.run("rollback wiki").await;
    let safety = output
        .split(' ')
        .find(|word| word.starts_with("snapshot/"))
        .expect(&output);
    test.cluster().failure = None;
    let (output, log) = test.run(&format!("rollback {safety}")).await;
    assert_eq!(log, ALL_STEPS, "{output}");
    assert!(
        output.contains("was rolled back")
            && output.contains("kubectl rollout status")
            && !output.contains(safety),
        "{output}"
    );
}

#[tokio::test]
async fn doctor_names_the_command_that_finishes_an_interrupted_rollback() {
    let test = Test::new(|cluster| cluster.outage = Some("restore"));
    test.run("rollback wiki --at 2d").await;
    let findings = || {
        let mut metadata = test.cluster().only("deployments/")["metadata"].clone();
        metadata["namespace"] = json!("shop");
        let replicas = test.cluster().replicas().try_into().ok();
        let stopped = Unfinished::of("deployment", &serde_json::from_value(metadata).unwrap(), replicas);
        let inventory = crate::diagnosis::inventory::Inventory {
            rollbacks: stopped.into_iter().collect(),
            ..Default::default()
        };
        crate::diagnosis::checks::all(&inventory, "ops", jiff::Timestamp::now())
    };
    let found = findings().remove(0);
    assert_eq!(
        (found.object.as_str(), found.reason.as_str()),
        ("deployment/wiki -n shop", "RollbackUnfinished")
    );
    test.cluster().outage = None;
    let line = found.commands[0].trim_start_matches("kubectl holdfast ");
    test.expect(line, "was rolled back", ALL_STEPS).await;
    assert!(findings().is_empty());
}

#[tokio::test]
async fn workload_that_is_started_meanwhile_fails_the_rollback() {
    let test = Test::new(|cluster| cluster.restart = Some("restore"));
    test.expect(
        "rollback wiki",
        "GitOps",
        "check, scale 0, backup, restore, scale 0",
    )
    .await;
    test.cluster().restart = None;
    test.expect("rollback wiki", "was rolled back", ALL_STEPS).await;

    let test = Test::new(|cluster| cluster.restart = Some("backup"));
    test.expect(
        "rollback wiki",
        "was started again",
        "check, scale 0, backup, scale 2",
    )
    .await;
}

#[tokio::test]
async fn whole_backup_is_merged_only_on_request_and_never_under_a_pod() {
    let test = Test::new(|_| {});
    let rollback = "\n    kubectl holdfast rollback wiki -n shop";
    test.expect("restore wiki --overwrite", rollback, "").await;
    test.cluster().scale(0);
    for (line, overwrites) in [
        ("wiki", false),
        ("wiki --overwrite", true),
        ("wiki --path a", true),
    ] {
        test.expect(&format!("restore {line}"), "succeeded", "restore")
            .await;
        let options = test.cluster().only("restores/")["spec"]["options"].clone();
        assert_eq!(options["overwriteFiles"] == true, overwrites, "{line}");
    }
    test.cluster().failure = Some(("restore", "TargetNotUsable"));
    test.expect("restore wiki", rollback, "restore").await;
}

#[tokio::test]
async fn pod_that_mounts_a_restored_path_with_sub_path_is_named() {
    let test = Test::new(|_| {});
    for (path, is_named) in [("/etc/app.ini", true), ("etc/", true), ("etc/app", false)] {
        let warnings = test.warnings(&format!("restore wiki --path {path}")).await;
        assert_eq!(
            warnings.contains("pod wiki-1 mounts etc/app.ini"),
            is_named,
            "{path}"
        );
    }
}

#[tokio::test]
async fn only_flags_name_the_user() {
    let mover = json!({ "privilegedMode": true, "securityContext": { "runAsUser": 0 }, "nodeSelector": { "a": "b" } });
    for (line, context) in [
        ("rollback wiki", json!({})),
        (
            "rollback wiki --user 7:8",
            json!({ "runAsUser": 7, "runAsGroup": 8 }),
        ),
        ("restore wiki --to copy --user 7", json!({ "runAsUser": 7 })),
    ] {
        let test =
            Test::new(|cluster| cluster.put("snapshotpolicies/wiki", json!({ "spec": { "mover": mover } })));
        test.run(line).await;
        let sent = test.cluster().only("restores/")["spec"]["mover"].clone();
        assert_eq!(sent["securityContext"], context);
        assert_eq!(sent["nodeSelector"], mover["nodeSelector"]);
        assert_ne!(sent["privilegedMode"], true);
    }
}

#[tokio::test]
async fn restore_that_waits_for_root_is_refused_and_deleted() {
    for (line, step, changes) in [
        ("restore wiki --path a", "restore", "restore"),
        ("rollback wiki", "check", "check"),
        ("rollback wiki", "restore", ALL_STEPS),
    ] {
        let test = Test::new(|cluster| cluster.failure = Some((step, "RestoreNeedsRoot")));
        test.expect(line, "Nothing was changed", changes).await;
        assert!(
            !test
                .cluster()
                .objects
                .keys()
                .any(|key| key.starts_with("restores/"))
        );
    }
}

#[tokio::test]
async fn all_pvcs_return_to_one_run_or_the_rollback_is_refused() {
    let test = Test::new(Cluster::add_second_pvc);
    test.expect(
        "rollback wiki --at 2026-01-01",
        "add --pvc data or --pvc logs",
        "",
    )
    .await;
    let changes = "check, check, scale 0, backup, backup, restore, restore, scale 2";
    test.expect("rollback wiki", "PVC logs was rolled back", changes)
        .await;
    let objects = test.cluster().objects.clone();
    let restored = objects
        .values()
        .filter_map(|object| object["spec"]["source"]["snapshotRef"]["name"].as_str());
    assert_eq!(restored.collect::<Vec<_>>(), ["data-2", "logs-2"]);
    assert!(
        test.warnings("rollback wiki --pvc data")
            .await
            .contains("keep their current data: logs")
    );
}

#[tokio::test]
async fn member_that_was_delayed_or_missed_its_hooks_is_named() {
    let test = Test::new(Cluster::add_second_pvc);
    let condition = json!({
        "type": "HooksSucceeded", "status": "False", "reason": "ConsistencyNotGuaranteed",
        "lastTransitionTime": "2026-01-02T09:00:00Z", "message": "No hook ran.",
    });
    let status = json!({ "timing": { "startTime": "2026-01-02T09:00:00Z" }, "conditions": [condition] });
    test.cluster()
        .put("snapshots/logs-2", json!({ "status": status }));
    let warnings = test.warnings("rollback wiki --at 2026-01-02T07:00:00Z").await;
    assert!(
        warnings.contains("PVC logs started only at") && warnings.contains("PVC logs: No hook ran."),
        "{warnings}"
    );
}

#[tokio::test]
async fn restore_that_would_start_when_the_workload_stops_is_a_conflict() {
    let spec = json!({ "source": {}, "target": { "pvcRef": { "name": "data" } } });
    let test = Test::new(|cluster| cluster.put("restores/old", json!({ "spec": spec })));
    test.expect("rollback wiki", "kubectl delete kopiarestore/old", "")
        .await;
    test.cluster()
        .put("restores/old", json!({ "status": { "phase": "Failed" } }));
    test.expect("rollback wiki", "was rolled back", ALL_STEPS).await;
}

#[tokio::test]
async fn exclusive_volumes_are_checked_again_and_a_failed_rollback_is_not_narrowed() {
    let test = Test::new(|cluster| {
        cluster.add_second_pvc();
        cluster.put(
            "persistentvolumeclaims/logs",
            json!({ "spec": { "accessModes": ["ReadWriteOncePod"] } }),
        );
        cluster.failure = Some(("restore", "damaged"));
    });
    let changes = "check, check, scale 0, check, backup, backup, restore, restore";
    test.expect("rollback wiki", "stays stopped", changes).await;
    test.expect("rollback wiki --pvc data", "Finish that rollback first", "")
        .await;
}

#[tokio::test]
async fn controllers_that_would_start_pods_are_refused_until_the_printed_patch_is_applied() {
    let job = json!({ "template": pod_template() });
    let target = json!({ "kind": "Deployment", "name": "wiki" });
    let metadata = json!({
        "labels": { "helm.toolkit.fluxcd.io/name": "x", "helm.toolkit.fluxcd.io/namespace": "shop" },
        "annotations": { "argocd.argoproj.io/tracking-id": "x:apps/Deployment:shop/wiki" },
    });
    for (key, spec) in [
        ("cronjobs/x", json!({ "jobTemplate": { "spec": job } })),
        ("jobs/x", job),
        (
            "horizontalpodautoscalers/x",
            json!({ "scaleTargetRef": target, "minReplicas": 0 }),
        ),
        (
            "helmreleases/x",
            json!({ "driftDetection": { "mode": "enabled" } }),
        ),
        (
            "applications/x",
            json!({ "syncPolicy": { "automated": { "selfHeal": true } } }),
        ),
    ] {
        let test = Test::new(|cluster| {
            cluster.put("deployments/wiki", json!({ "metadata": metadata }));
            cluster.put(key, json!({ "spec": spec }));
        });
        let (output, changes) = test.run("rollback wiki").await;
        assert_eq!(changes, "", "{key}");
        let command = output.lines().find(|line| line.starts_with("    kubectl patch"));
        let patch = command.expect(&output).split('\'').nth(1).unwrap();
        test.cluster().put(key, serde_json::from_str(patch).unwrap());
        test.expect("rollback wiki", "was rolled back", ALL_STEPS).await;
    }
}

#[tokio::test]
async fn workload_of_keda_or_an_operator_is_refused() {
    let owner = json!({ "kind": "Wiki", "name": "x", "controller": true });
    let autoscaler = json!({
        "metadata": { "labels": { "scaledobject.keda.sh/name": "x" } },
        "spec": { "scaleTargetRef": { "kind": "Deployment", "name": "wiki" } },
    });
    let test = Test::new(|cluster| {
        cluster.put(
            "deployments/wiki",
            json!({ "metadata": { "ownerReferences": [owner] } }),
        );
        cluster.put("horizontalpodautoscalers/x", autoscaler);
    });
    test.expect("rollback wiki", "operator of Wiki x", "").await;
    test.expect("rollback wiki", "kubectl annotate scaledobject/x", "")
        .await;
}

#[tokio::test]
async fn flux_is_refused_only_while_it_would_correct_the_replicas() {
    let labels =
        json!({ "kustomize.toolkit.fluxcd.io/name": "x", "kustomize.toolkit.fluxcd.io/namespace": "shop" });
    let disabled = json!({ "annotations": { "kustomize.toolkit.fluxcd.io/reconcile": "disabled" } });
    let manages = |field: &str| json!({ "managedFields": [{ "fieldsV1": { "f:spec": { field: {} } } }] });
    for (metadata, suspend, text) in [
        (manages("f:replicas"), false, "reconcile=disabled"),
        (manages("f:replicas"), true, "was rolled back"),
        (manages("f:template"), false, "was rolled back"),
        (disabled, false, "was rolled back"),
    ] {
        let test = Test::new(|cluster| {
            cluster.put("deployments/wiki", json!({ "metadata": { "labels": labels } }));
            cluster.put("deployments/wiki", json!({ "metadata": metadata }));
            cluster.put("kustomizations/x", json!({ "spec": { "suspend": suspend } }));
        });
        let (output, _) = test.run("rollback wiki").await;
        assert!(output.contains(text), "{output}");
    }
}

#[tokio::test]
async fn restore_into_another_namespace_is_created_there_and_names_the_source() {
    let repository = |name: &str, id: &str| {
        let spec = json!({ "backend": {}, "encryption": { "passwordSecretRef": { "name": "s" } } });
        json!({ "metadata": { "name": name }, "spec": spec, "status": { "uniqueId": id } })
    };
    let test = Test::new(|cluster| {
        _ = cluster
            .objects
            .insert("repositories/nas".into(), repository("nas", "a"))
    });
    let in_target = |id: &str| {
        let list = json!({ "metadata": {}, "items": [repository("theirs", id)] });
        test.cluster().objects.insert("test/repositories".into(), list);
    };
    let line = "restore wiki --to test/copy --dry-run -o json";
    let mut pending = repository("theirs", "");
    pending["status"] = json!({});
    let list = json!({ "metadata": {}, "items": [pending] });
    test.cluster().objects.insert("test/repositories".into(), list);
    test.expect(line, "kubectl wait kopiarepo/theirs -n test", "")
        .await;
    in_target("b");
    test.expect(line, "--existing --password-file FILE -n test", "")
        .await;
    in_target("a");
    let (output, _) = test.run(line).await;
    let restore: Value = serde_json::from_str(&output).expect(&output);
    assert_eq!(restore["metadata"]["namespace"], "test");
    assert_eq!(restore["spec"]["repository"]["name"], "theirs");
    assert_eq!(restore["spec"]["source"]["fromPolicy"]["namespace"], "shop");
    assert_eq!(restore["spec"]["target"]["pvc"]["name"], "copy");
}
