//! `cargo xtask record-format`: records what the programs of one commit store for a small installation, so that the tests
//! of every later version can open it (`dev/README.md#recorded-formats`).
//!
//! `dev/formats/installation.sh` brings the installation about, on a cluster with a node and CSI snapshots.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::{self, ClusterGuard, IpFamily, Mode, Options, Running};
use crate::commit::Commit;
use crate::progress::{ProgressStep, print_line};
use crate::{deploy, paths, sh};

const CLUSTER: &str = "record-format";
const DIRECTORY: &str = "dev/formats";
/// Each is also the name of a namespace, and of a directory with a repository.
const ENGINES: [&str; 2] = ["kopia", "restic"];
/// The namespace with Cozystack's backups.
const COZYSTACK: &str = "cozystack";
/// The script suspends the notification Job, but the chart creates the ConfigMap for its state.
const VALUES: [&str; 4] = [
    "replicaCount=1",
    "quota.enforcement=true",
    "features.hooks.enabled=true",
    "notifications.secretName=notifications",
];
const GROUPS: [&str; 3] = [
    "kopiur.home-operations.com",
    "ledger.backups.cozystack.io",
    "backups.cozystack.io",
];
const OPERATION_LABEL: &str = "kopiur.home-operations.com/op";
/// The built-in resources in which Holdfast stores something, or that its objects refer to.
const BUILT_IN: &str = "namespaces,persistentvolumes,persistentvolumeclaims,resourcequotas,configmaps,secrets,\
                        leases,deployments,cronjobs,jobs,pods,networkpolicies";

/// Arguments of `cargo xtask record-format`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Number of the format, which names its directory in dev/formats.
    number: u32,
    /// The commit whose programs and chart write the format.
    commit: String,
}

/// Runs `cargo xtask record-format`.
pub fn run(args: &Args) -> Result<()> {
    let workspace = paths::workspace()?;
    let name = format!("{DIRECTORY}/{}", args.number);
    let destination = workspace.join(&name);
    ensure!(
        !destination.exists(),
        "{name} exists, and a recorded format never changes, because users have data in it: record the next number"
    );

    cluster::preflight::require_node("a recording")?;
    let commit = Commit::build(&workspace, &args.commit)?;
    let scratch = tempfile::tempdir_in(workspace.join("target"))?;
    let (storage, output) = (scratch.path().join("storage"), scratch.path().join("recording"));
    fs::create_dir(&output)?;

    let _cluster = ClusterGuard {
        workspace: &workspace,
        name: CLUSTER,
    };
    let running = install(&workspace, &commit)?;
    let results = bring_about(&running, &commit, &storage, &scratch.path().join("pods.json"))?;
    let now = sh::run("read the time", &mut sh::cmd("date", ["-u", "+%FT%TZ"]))?;
    let recording = json!({ "commit": args.commit, "recordedAt": now.trim(), "results": results });
    fs::write(output.join("recording.json"), format!("{recording:#}\n"))?;
    let lines: Vec<_> = objects(&running)?
        .iter()
        .map(|object| format!("{object}\n"))
        .collect();
    fs::write(output.join("objects.jsonl"), lines.concat())?;
    for engine in ENGINES {
        fs::rename(storage.join(engine).join("repository"), output.join(engine))?;
    }
    // These are kopia's logs, which name this machine's directories. Its maintenance would delete them too.
    fs::remove_dir_all(output.join("kopia/_"))?;

    fs::rename(&output, &destination).with_context(|| format!("cannot create {name}"))?;
    print_line(format!(
        "Recorded {name}. Test it with `cargo xtask test --only unit recorded_formats`, and commit it."
    ));
    Ok(())
}

fn install(workspace: &Path, commit: &Commit) -> Result<Running> {
    cluster::down(workspace, CLUSTER)?;
    let mut running = cluster::up(&Options {
        workspace: workspace.to_owned(),
        name: CLUSTER.to_owned(),
        minor: None,
        control_plane_only: false,
        ip_family: IpFamily::V4,
        mode: Mode::Privileged,
    })?;
    cluster::csi::enable(&mut running)?;
    let images = commit.images("localhost")?;
    deploy::load(&running, &images)?;
    deploy::install(
        &commit.source,
        &running.kubeconfig(),
        &images,
        &VALUES.map(String::from),
    )?;
    Ok(running)
}

/// Runs the script, and returns the last result of each operation, by `ENGINE/OPERATION`, and the last failure, by
/// `ENGINE/OPERATION/failed`.
fn bring_about(
    running: &Running,
    commit: &Commit,
    storage: &Path,
    pods: &Path,
) -> Result<BTreeMap<String, String>> {
    let programs = [
        commit.programs.join("kubectl-holdfast"),
        running.paths.out.join("kubectl"),
    ];
    let mut script = sh::cmd(
        "bash",
        [running.paths.workspace.join(DIRECTORY).join("installation.sh")],
    );
    script
        .env("PATH", cluster::path_with(&programs)?)
        .env("KUBECONFIG", running.kubeconfig())
        .env("STORAGE", storage)
        .env("SOURCE", &commit.source)
        .env("WEBHOOK_URL", start_webhook()?)
        .env("NO_PROXY", Ipv4Addr::LOCALHOST.to_string())
        .env_remove("SLACK_WEBHOOK_URL")
        .env_remove("HEARTBEAT_URL");

    // The operator deletes most Jobs as soon as it has read their results.
    let mut watch = running.kubectl(["get", "pods", "--all-namespaces", "--watch", "--output=json"]);
    let mut watch = watch.stdout(File::create(pods)?).spawn()?;
    let step = ProgressStep::start("using the installation");
    let used = sh::run_streaming("use the installation", &mut script, |line| step.note(line.trim()));
    watch.kill()?;
    watch.wait()?;
    used?;
    step.done("finished");

    let mut results = BTreeMap::new();
    for pod in serde_json::Deserializer::from_slice(&fs::read(pods)?)
        .into_iter::<Value>()
        .map_while(Result::ok)
    {
        let exit = &pod["status"]["containerStatuses"][0]["state"]["terminated"];
        if let (Some(operation), Some(message)) = (
            pod["metadata"]["labels"][OPERATION_LABEL].as_str(),
            exit["message"].as_str(),
        ) {
            let engine = if pod["metadata"]["namespace"] == "restic" {
                "restic"
            } else {
                "kopia"
            };
            let suffix = if exit["exitCode"] == 0 { "" } else { "/failed" };
            results.insert(format!("{engine}/{operation}{suffix}"), message.to_owned());
        }
    }
    Ok(results)
}

/// Accepts every notification, on a loopback port. Returns the URL.
fn start_webhook() -> Result<String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let url = format!("http://{}/", listener.local_addr()?);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // A client rejects a response that precedes its request. It reports any failure here.
            let _ = stream
                .peek(&mut [0])
                .and_then(|_| stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n"))
                .and_then(|()| std::io::copy(&mut stream, &mut std::io::sink()));
        }
    });
    Ok(url)
}

/// The objects of the installation, without anything that describes this machine.
fn objects(running: &Running) -> Result<Vec<Value>> {
    let mut resources = BUILT_IN.to_owned();
    for group in GROUPS {
        let mut list = running.kubectl(["api-resources", "--output=name", "--api-group", group]);
        for resource in sh::run("list the resources", &mut list)?.lines() {
            resources += &format!(",{resource}");
        }
    }

    let mut get = running.kubectl(["get", &resources, "--all-namespaces", "--output=json"]);
    let mut list: Value = serde_json::from_str(&sh::run("read the objects", &mut get)?)?;
    let mut objects: Vec<Value> = serde_json::from_value(list["items"].take())?;
    objects.retain(is_recorded);
    for object in &mut objects {
        if let Some(annotations) = object
            .pointer_mut("/metadata/annotations")
            .and_then(Value::as_object_mut)
        {
            annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
        }
        let directory = format!(
            "/volumes/{}",
            object["metadata"]["name"].as_str().unwrap_or_default()
        );
        if let Some(path) = object.pointer_mut("/spec/hostPath/path") {
            *path = json!(directory);
        }
    }
    Ok(objects)
}

/// Leaves out what Kubernetes and Helm store for themselves, the operator's keys, the bucket, and the Jobs and pods that
/// are no movers.
fn is_recorded(object: &Value) -> bool {
    let metadata = &object["metadata"];
    let name = metadata["name"].as_str().unwrap_or_default();
    let is_ours =
        |namespace: &str| [deploy::NAMESPACE, COZYSTACK].contains(&namespace) || ENGINES.contains(&namespace);
    let is_wanted = match object["kind"].as_str().unwrap_or_default() {
        // The UID of kube-system is the ID of the cluster.
        "Namespace" => is_ours(name) || name == "kube-system",
        "Secret" => name == "password",
        "ConfigMap" => !["kube-root-ca.crt", "bucket"].contains(&name),
        "Deployment" | "CronJob" => metadata["namespace"] != deploy::NAMESPACE,
        "Job" | "Pod" => metadata["labels"][OPERATION_LABEL].is_string(),
        _ => true,
    };
    is_wanted && metadata["namespace"].as_str().is_none_or(is_ours)
}
