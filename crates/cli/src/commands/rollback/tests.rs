//! Runs `rollback` and `restore` against a minimal API server that also plays the operator.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use clap::Parser as _;
use holdfast_api::names;
use serde_json::{Value, json};

use crate::client::connect::Connection;
use crate::client::workload::Unfinished;
use crate::terminal::transcript::{SharedTranscript, recording};
use crate::{Cli, Command};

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
}

fn merge(into: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else {
        return into.clone_from(patch);
    };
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
            "nodeName": "n", "containers": [], "securityContext": { "runAsUser": 1000 },
            "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }],
        },
    })
}

impl Cluster {
    fn respond(&mut self, method: &str, url: &str, body: Value) -> Option<Value> {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let key = path.split_once("/namespaces/")?.1;
        let key = key.strip_prefix("shop/").unwrap_or(key);
        match method {
            "GET" if key.contains('/') => self.objects.get(key).cloned(),
            "GET" => {
                let stored = self
                    .objects
                    .iter()
                    .filter(|(name, _)| name.starts_with(&format!("{key}/")));
                let mut items = Vec::from_iter(stored.map(|(_, object)| object.clone()));
                items.extend((key == "pods" && self.replicas() > 0).then(pod_template));
                Some(json!({ "metadata": {}, "items": items }))
            }
            "DELETE" => self.objects.remove(key),
            _ if query.contains("dryRun") => Some(body),
            "PATCH" => {
                self.log.push(format!("scale {}", body["spec"]["replicas"]));
                merge(self.objects.get_mut(key)?, &body);
                self.objects.get(key).cloned()
            }
            _ => self.run(key, body),
        }
    }

    /// Creates a Snapshot or Restore that has already finished.
    fn run(&mut self, plural: &str, mut object: Value) -> Option<Value> {
        let (step, success) = match plural {
            "snapshots" => ("backup", "Succeeded"),
            _ if object["spec"]["target"]["browse"].is_object() => ("lookup", "Completed"),
            _ => ("restore", "Completed"),
        };
        if self.outage == Some(step) {
            return None;
        }
        self.log.push(step.to_owned());
        let failure = self.failure.filter(|(failing, _)| *failing == step);
        object["status"] = json!({
            "phase": failure.map_or(success, |_| "Failed"),
            "conditions": [{
                "type": "Ready", "status": "False", "reason": failure.map_or("r", |(_, reason)| reason),
                "lastTransitionTime": "2026-01-01T00:00:00Z",
                "message": failure.map_or("", |(_, message)| message),
            }],
        });
        if step == "lookup" {
            object["status"]["resolved"] = json!({
                "kopiaSnapshotID": "id", "startTime": "2026-01-01T00:00:00Z", "repository": { "name": "nas" },
                "identity": { "username": "wiki", "hostname": "shop", "sourcePath": "/pvc/data" },
            });
        }
        if self.restart == Some(step) {
            self.objects.get_mut("deployments/wiki")?["spec"]["replicas"] = json!(2);
        }
        let name = object["metadata"]["name"].as_str().unwrap_or("generated");
        self.objects.insert(format!("{plural}/{name}"), object.clone());
        Some(object)
    }

    fn replicas(&self) -> i64 {
        self.objects["deployments/wiki"]["spec"]["replicas"]
            .as_i64()
            .unwrap()
    }

    fn only(&self, plural: &str) -> &Value {
        let found = Vec::from_iter(self.objects.iter().filter(|(key, _)| key.starts_with(plural)));
        assert_eq!(found.len(), 1, "{found:?}");
        found[0].1
    }
}

fn serve(mut stream: &TcpStream, cluster: &Mutex<Cluster>) {
    let mut reader = BufReader::new(stream);
    let head = Vec::from_iter(
        (&mut reader)
            .lines()
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty()),
    );
    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let body = serde_json::from_reader(reader.take(length.unwrap_or(0))).unwrap_or_default();
    let Some(request) = head.first() else { return };
    let request = Vec::from_iter(request.split(' '));
    let (code, body) = match cluster.lock().unwrap().respond(request[0], request[1], body) {
        Some(body) => (200, body),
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
        "lookup, scale 0, backup, restore, scale 2",
    )
    .await;
    let cluster = test.cluster();
    let restore = cluster.only("restores/");
    let snapshot = cluster.only("snapshots/");
    assert_eq!(restore["spec"]["source"]["identity"]["snapshotID"], "id");
    assert_eq!(restore["spec"]["options"]["enableFileDeletion"], true);
    assert_eq!(snapshot["metadata"]["annotations"][names::SAFETY_BACKUP], "true");
    assert_eq!(cluster.only("deployments/")["metadata"]["annotations"], json!({}));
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
    for line in ["rollback wiki", "restore wiki --force"] {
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
async fn excluded_files_that_a_rollback_deletes_are_named() {
    let test = Test::new(|cluster| {
        cluster.objects.get_mut("snapshotpolicies/wiki").unwrap()["spec"]["files"] =
            json!({ "ignoreRules": ["/pgdata", "/lost+found"] });
    });
    test.expect(
        "rollback wiki",
        "excludes /pgdata from backups",
        "lookup, scale 0, backup, restore, scale 2",
    )
    .await;
}

#[tokio::test]
async fn yes_does_not_confirm_a_rollback_to_a_dump() {
    let hook = json!([{ "workloadExec": { "podSelector": {}, "command": ["true"] } }]);
    let dump = json!({ "beforeSnapshot": hook });
    let pause = json!({ "beforeSnapshot": hook, "afterSnapshot": hook });
    let all = "lookup, scale 0, backup, restore, scale 2";
    for (hooks, rule, text, changes) in [
        (&dump, "/pgdata", "only a database dump", ""),
        (&dump, "/lost+found", "was rolled back", all),
        (&pause, "/cache", "was rolled back", all),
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
        let (output, _) = test.run(&format!("rollback snapshot/{name}")).await;
        assert!(output.contains("was rolled back"), "{output}");
        assert_eq!(output.contains("excludes /cache"), warns, "{output}");
    }
}

#[tokio::test]
async fn deleted_password_secret_of_a_ready_repository_is_an_error() {
    use crate::client::inventory::tests::{condition, now};

    let test = Test::new(|cluster| {
        cluster.objects.insert(
            "secrets/kept".to_owned(),
            json!({ "metadata": { "name": "kept" } }),
        );
    });
    let mut inventory = crate::client::inventory::Inventory::default();
    for name in ["kept", "gone"] {
        let spec = json!({ "encryption": { "passwordSecretRef": { "name": name } } });
        let status = json!({ "conditions": [condition("Ready", "True", "Connected", "")] });
        inventory.insert("Repository", name, 1, spec, status);
    }
    inventory.read_passwords(&test.1).await;
    let mut findings = crate::client::diagnosis::checks::all(&inventory, "ops", now());
    findings.retain(|finding| finding.reason == "MissingCredentialsSecret");
    assert_eq!(findings.len(), 1, "{findings:?}");
    let command = "kubectl create secret generic gone -n shop --from-file=KOPIA_PASSWORD=FILE";
    assert!(findings[0].commands[0].starts_with(command), "{findings:?}");
}

#[tokio::test]
async fn nothing_is_stopped_if_a_check_fails() {
    let missing = Test::new(|cluster| cluster.failure = Some(("lookup", "none matches")));
    missing.expect("rollback wiki", "none matches", "lookup").await;

    let mut other = pod_template();
    other["metadata"] = json!({ "name": "debug" });
    let set = json!({ "metadata": { "name": "db" }, "spec": {
        "selector": {}, "template": pod_template(), "volumeClaimTemplates": [{ "metadata": { "name": "v" } }],
        "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" },
    } });
    let full = json!({ names::QUOTA_COUNT: "3" });
    let quota = json!({ "metadata": { "name": "q" }, "spec": { "hard": full }, "status": { "used": full } });
    for (key, object, text, changes) in [
        ("pods/debug", other, "pod debug", ""),
        ("statefulsets/db", set, "would delete its PVCs", ""),
        ("resourcequotas/q", quota, "--no-safety-backup", "lookup"),
    ] {
        let test = Test::new(|cluster| _ = cluster.objects.insert(key.to_owned(), object));
        test.expect("rollback wiki", text, changes).await;
    }
}

#[tokio::test]
async fn interrupted_rollback_is_resumed_unless_the_arguments_differ() {
    for (outage, before, again, changes) in [
        (
            "restore",
            "lookup, scale 0, backup",
            "--at 2d",
            "scale 0, restore, scale 2",
        ),
        (
            "restore",
            "lookup, scale 0, backup",
            "--at 1d",
            "lookup, scale 0, restore, scale 2",
        ),
        (
            "backup",
            "lookup, scale 0",
            "--at 2d --no-safety-backup",
            "lookup, scale 0, restore, scale 2",
        ),
    ] {
        let test = Test::new(|cluster| cluster.outage = Some(outage));
        test.expect("rollback wiki --at 2d", "to resume", before).await;
        test.cluster().outage = None;
        test.expect(&format!("rollback wiki {again}"), "was rolled back", changes)
            .await;
    }
}

#[tokio::test]
async fn workload_is_started_after_a_failure_only_if_the_volume_is_unchanged() {
    let test = Test::new(|cluster| cluster.failure = Some(("backup", "unreadable")));
    test.expect(
        "rollback wiki",
        "volume is unchanged",
        "lookup, scale 0, backup, scale 2",
    )
    .await;

    let test = Test::new(|cluster| cluster.failure = Some(("restore", "SnapshotNotFound")));
    test.expect(
        "rollback wiki",
        "volume is unchanged",
        "lookup, scale 0, backup, restore, scale 2",
    )
    .await;

    let test = Test::new(|cluster| cluster.failure = Some(("restore", "damaged")));
    test.expect(
        "rollback wiki",
        "stays stopped",
        "lookup, scale 0, backup, restore",
    )
    .await;
    test.cluster().failure = Some(("restore", "TargetNotUsable"));
    test.expect("rollback wiki", "stays stopped", "lookup, scale 0, restore")
        .await;
    test.cluster().failure = None;
    test.expect(
        "rollback wiki --at 2d",
        "To undo",
        "lookup, scale 0, restore, scale 2",
    )
    .await;
}

#[tokio::test]
async fn undo_of_a_failed_rollback_offers_no_further_undo() {
    let test = Test::new(|cluster| cluster.failure = Some(("restore", "damaged")));
    let (output, _) = test.run("rollback wiki").await;
    let safety = output
        .split(' ')
        .find(|word| word.starts_with("snapshot/"))
        .expect(&output);
    test.cluster().failure = None;
    let key = safety.replace("snapshot/", "snapshots/");
    test.cluster().objects.get_mut(&key).unwrap()["status"]["resolved"] =
        json!({ "sources": [{ "pvc": "data", "sourcePath": "/pvc/data" }] });
    let (output, log) = test.run(&format!("rollback {safety}")).await;
    assert_eq!(log, "lookup, scale 0, restore, scale 2", "{output}");
    assert!(
        output.contains("was rolled back")
            && output.contains("kubectl rollout status")
            && !output.contains("To undo"),
        "{output}"
    );
}

#[tokio::test]
async fn doctor_names_the_command_that_resumes_an_interrupted_rollback() {
    let test = Test::new(|cluster| cluster.outage = Some("restore"));
    test.run("rollback wiki --at 2d").await;
    let findings = || {
        let mut metadata = test.cluster().only("deployments/")["metadata"].clone();
        metadata["namespace"] = json!("shop");
        let replicas = test.cluster().replicas().try_into().ok();
        let stopped = Unfinished::of("deployment", &serde_json::from_value(metadata).unwrap(), replicas);
        let inventory = crate::client::inventory::Inventory {
            rollbacks: Vec::from_iter(stopped),
            ..Default::default()
        };
        crate::client::diagnosis::checks::all(&inventory, "ops", jiff::Timestamp::now())
    };
    let found = findings().remove(0);
    assert_eq!(
        (found.object.as_str(), found.reason.as_str()),
        ("deployment/wiki -n shop", "RollbackUnfinished")
    );
    test.cluster().outage = None;
    let line = found.commands[0].trim_start_matches("kubectl holdfast ");
    test.expect(line, "was rolled back", "scale 0, restore, scale 2")
        .await;
    assert!(findings().is_empty());
}

#[tokio::test]
async fn workload_that_is_started_meanwhile_fails_the_rollback() {
    let test = Test::new(|cluster| cluster.restart = Some("restore"));
    test.expect("rollback wiki", "GitOps", "lookup, scale 0, backup, restore")
        .await;
    test.cluster().restart = None;
    test.expect(
        "rollback wiki --no-safety-backup",
        "was rolled back",
        "lookup, scale 0, restore, scale 2",
    )
    .await;

    let test = Test::new(|cluster| cluster.restart = Some("backup"));
    test.expect(
        "rollback wiki",
        "volume is unchanged",
        "lookup, scale 0, backup, scale 2",
    )
    .await;
}

#[tokio::test]
async fn whole_volume_is_restored_into_a_pvc_in_use_only_if_forced() {
    let test = Test::new(|_| {});
    test.expect("restore wiki", "Pod wiki-1 is using PVC data", "")
        .await;
    test.expect("restore wiki --path a", "succeeded", "restore").await;
    test.expect("restore wiki --force", "succeeded", "restore").await;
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
    test.expect(line, "mode: ReadOnly", "").await;
    in_target("a");
    let (output, _) = test.run(line).await;
    let restore: Value = serde_json::from_str(&output).expect(&output);
    assert_eq!(restore["metadata"]["namespace"], "test");
    assert_eq!(restore["spec"]["repository"]["name"], "theirs");
    assert_eq!(restore["spec"]["source"]["fromPolicy"]["namespace"], "shop");
    assert_eq!(restore["spec"]["target"]["pvc"]["name"], "copy");
}
