//! Starts this version's operator on an in-memory cluster that has the recorded objects, at the time of the recording.

use std::sync::Arc;

use clap::Parser as _;
use holdfast_api::names;
use holdfast_fakecluster::Cluster;
use holdfast_operator::context::Context;
use holdfast_operator::controllers;
use holdfast_operator::repository_state::usage;
use holdfast_operator::settings::Settings;
use holdfast_quota::QuotaContext;
use holdfast_quota::settings::QuotaSettings;
use holdfast_runtime::foreign::Foreign;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::supervisor::Tasks;
use serde_json::{Value, json};

use super::movers::{self, Movers};
use super::recording::{Recording, name, text};

pub struct Installation {
    pub cluster: Cluster,
    pub operator: Arc<Context>,
    pub movers: Arc<Movers>,
    tasks: Tasks,
}

impl Installation {
    /// Returns once the objects have stopped changing.
    pub async fn start(recording: &Recording) -> Self {
        let cluster = load(recording);
        let movers = Arc::new(Movers::new(recording));
        let runner = Arc::clone(&movers);
        cluster.run_pods_with(move |pod| runner.run(pod));

        let mut settings = Settings::parse_from(["operator", "--hook-namespaces=*"]);
        settings.quota.enforcement = true;
        let id = cluster.get("namespaces/kube-system")["metadata"]["uid"].take();
        let ctx = Arc::new(Context {
            clock: cluster.clock.clone(),
            foreign: Foreign::none(),
            results: cluster.new_results_endpoint(),
            ..Context::new(cluster.server.client(), settings, Leadership::always(), text(&id))
        });
        *ctx.endpoint.write() = Some(movers::serve(&ctx.results));

        let quota = QuotaContext::new(
            ctx.client.clone(),
            QuotaSettings::from(&ctx.settings),
            ctx.clock.clone(),
            ctx.leadership.clone(),
            ctx.events.clone(),
            Arc::default(),
        );
        usage::connect(&ctx, quota.clone());
        let mut tasks = controllers::watch::start(&ctx, |ctx, dirty| ctx.queues.add(dirty));
        tasks.append(holdfast_quota::start(&quota, &Default::default()));
        tasks.append(controllers::start(&ctx, &Default::default()));
        cluster.settle().await;

        Self {
            cluster,
            operator: ctx,
            movers,
            tasks,
        }
    }

    /// The objects of a resource in one namespace.
    pub fn list(&self, plural: &str, namespace: &str) -> Vec<Value> {
        let mut objects = self.cluster.list(plural);
        objects.retain(|object| object["metadata"]["namespace"] == namespace);
        objects
    }

    pub fn annotate(&self, key: &str, annotation: &str, value: &str) {
        assert!(!self.cluster.get(key).is_null(), "{key} does not exist");
        let patch = json!({ "metadata": { "annotations": { annotation: value } } });
        self.cluster.put(key, patch);
    }

    /// Stops the operator, and asserts that it has started no delete Job.
    pub async fn stop(self) {
        self.tasks.abort().await;
        let operations = self.movers.operations.lock().unwrap();
        assert!(
            !operations.iter().any(|done| done == names::OP_DELETE_BATCH),
            "{operations:?}"
        );
    }
}

/// The key of an engine's repository object.
pub fn repository(engine: &str) -> &'static str {
    match engine {
        "kopia" => "clusterrepositories/kopia",
        _ => "repositories/restic/restic",
    }
}

fn load(recording: &Recording) -> Cluster {
    let cluster = Cluster::start(recording.time);
    for (group, kind) in [
        (names::LEDGER_GROUP, "Artifact"),
        (names::BACKUPS_GROUP, "Backup"),
        (names::BACKUPS_GROUP, "BackupJob"),
    ] {
        let plural = format!("{}s", kind.to_lowercase());
        let definition = json!({
            "spec": {
                "group": group, "names": { "kind": kind, "plural": plural },
                "versions": [{ "name": names::BACKUPS_VERSION, "served": true }],
            },
            "status": { "conditions": [{ "type": "Established", "status": "True" }] },
        });
        if recording.of_kind(kind).next().is_some() {
            cluster.put(&format!("customresourcedefinitions/{plural}.{group}"), definition);
        }
    }
    for class in ["holdfast-hostpath", "holdfast-csi"] {
        cluster.put(
            &format!("storageclasses/{class}"),
            json!({ "provisioner": "example.com/disk" }),
        );
    }

    cluster.server.on_write(|write, objects| {
        // The fake API server lacks server-side apply, so this hook stores the usage. The publisher ignores a conflict.
        let path = write
            .path
            .strip_suffix("/status")
            .filter(|path| path.contains("/resourcequotas/"))?;
        objects.edit(path, |quota| {
            quota["metadata"]["annotations"] = write.body["metadata"]["annotations"].clone();
            quota["status"]["used"] = write.body["status"]["used"].clone();
        });
        409_u16.try_into().ok()
    });

    for object in &recording.objects {
        cluster.server.objects().put(&path(object), object.clone());
    }
    cluster.server.notify();
    cluster
}

fn path(object: &Value) -> String {
    let version = text(&object["apiVersion"]);
    let root = if version == "v1" { "api" } else { "apis" };
    let namespace = object["metadata"]["namespace"].as_str();
    let scope = namespace
        .map(|name| format!("/namespaces/{name}"))
        .unwrap_or_default();
    let kind = text(&object["kind"]).to_lowercase();
    let stem = kind.strip_suffix('y').map(|stem| format!("{stem}ie"));
    format!(
        "/{root}/{version}{scope}/{}s/{}",
        stem.unwrap_or(kind),
        name(object)
    )
}
