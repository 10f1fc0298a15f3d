//! Checks that the fake API server responds like a real one, by running one script against both and comparing
//! every field.
//!
//! The real server (`HOLDFAST_E2E_CONTROL_PLANE`) must not run the operator, which would modify the script's
//! Snapshots. Without it the comparison is skipped. Compaction and bookmarks are tested on the fake only. The
//! fake rejects server-side apply with 415, because the backup controllers never use it.

mod runner;
mod script;

use crate::fake_api::Server;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use holdfast_runtime::clock::Clock;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, Patch, PatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::runtime::conditions::is_crd_established;
use kube::runtime::wait::await_condition;
use kube::{Client, Config};
use runner::Runner;
use std::time::Duration;

/// Minimum number of operations in the script.
const OPERATIONS: usize = 60;

/// The operations and response fields that are never compared.
const IGNORED: &[(&str, &str)] = &[
    // Up to Kubernetes 1.34, a status patch that only touches the spec bumps the resourceVersion; later versions
    // do not. The operator never sends such a patch.
    ("merge spec and labels at the status", VERSION),
];
/// Those that are also not compared from Kubernetes 1.38 on, because the fake responds like earlier versions.
const IGNORED_FROM_1_38: &[(&str, &str)] = &[
    // The response to a request that deletes an object has the resourceVersion of the deletion.
    ("removing the last finalizer deletes the object", VERSION),
    ("finalizers can still be removed", VERSION),
    ("deletion is immediate", "/answer/metadata"),
    ("delete one", "/answer/metadata"),
    ("delete the lease", "/answer/metadata"),
    ("reap exactly this Job", "/answer/metadata"),
    // The second cause of the validation error has `null` as the invalid value.
    ("merge another uid", "/answer/message"),
    ("merge another uid", "/answer/details/causes/1/message"),
];
const VERSION: &str = "/answer/metadata/resourceVersion";

/// Timeout for a CRD to be established.
const SERVED_AFTER: Duration = Duration::from_secs(60);

async fn real() -> Client {
    let path = std::env::var("HOLDFAST_E2E_CONTROL_PLANE").expect("HOLDFAST_E2E_CONTROL_PLANE is set");
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let kubeconfig = Kubeconfig::read_from(path).unwrap();
    let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default())
        .await
        .unwrap();
    let client = Client::try_from(config).unwrap();
    install_crds(&client).await;
    client
}

/// Installs the CRDs and waits until they are established.
async fn install_crds(client: &Client) {
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    for crd in holdfast_api::crd::all() {
        let name = crd.metadata.name.clone().unwrap();
        let params = PatchParams::apply("tests").force();
        api.patch(&name, &params, &Patch::Apply(&crd)).await.unwrap();
        let established = await_condition(api.clone(), &name, is_crd_established());
        let served = tokio::time::timeout(SERVED_AFTER, established).await;
        served.unwrap_or_else(|_| panic!("{name} is not served")).unwrap();
    }
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn fake_server_matches_real_api_server() {
    let server = Server::watched(Clock::system(), 0);
    let mut fake = Runner::new(server.client(), "conformance");
    script::play(&mut fake).await;
    let operations = fake.log.len();
    assert!(operations >= OPERATIONS, "only {operations} operations");
    let client = real().await;
    let version = client.apiserver_version().await.unwrap();
    let mut ignored = IGNORED.to_vec();
    if version.minor.parse::<u32>().unwrap() >= 38 {
        ignored.extend(IGNORED_FROM_1_38);
    }
    let seconds = jiff::Timestamp::now().as_second();
    let mut real = Runner::new(client, &format!("conformance-{seconds}"));
    script::play(&mut real).await;
    let mut differ = 0;
    for ((name, fake), (_, real)) in fake.log.iter().zip(&real.log) {
        let mut fake = fake.clone();
        let mut real = real.clone();
        for (_, part) in ignored.iter().filter(|(operation, _)| operation == name) {
            for answer in [&mut fake, &mut real] {
                answer.pointer_mut(part).expect(part).take();
            }
        }
        if fake != real {
            differ += 1;
            println!("{name}\n  fake: {fake}\n  real: {real}");
        }
    }
    println!("{operations} operations compared with a real API server, {differ} differ");
    assert_eq!(differ, 0);
}

async fn send(client: &Client, request: Request<Vec<u8>>) -> (u16, String) {
    let answer = client.send(request.map(kube::client::Body::from)).await.unwrap();
    let code = answer.status().as_u16();
    let bytes = to_bytes(Body::new(answer.into_body()), 1_000_000).await.unwrap();
    (code, String::from_utf8_lossy(&bytes).into_owned())
}

#[tokio::test]
async fn watch_sends_bookmark_and_compacted_version_is_410() {
    const MAPS: &str = "/api/v1/namespaces/a/configmaps";
    let server = Server::watched(Clock::system(), 0);
    let client = server.client();
    for n in 0..3 {
        let map = serde_json::json!({ "metadata": { "name": format!("m{n}") } });
        server.objects().put(&format!("{MAPS}/m{n}"), map);
    }
    let get = |query: &str| Request::get(format!("{MAPS}?{query}")).body(Vec::new()).unwrap();
    let (_, page) = send(&client, get("limit=1")).await;
    let page: serde_json::Value = serde_json::from_str(&page).unwrap();
    let token = page["metadata"]["continue"].as_str().unwrap().to_owned();
    let watch = "watch=1&timeoutSeconds=1&allowWatchBookmarks=true";
    let (_, body) = send(&client, get(&format!("{watch}&resourceVersion=1"))).await;
    let lines: Vec<serde_json::Value> = body.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    let types: Vec<&str> = lines.iter().map(|l| l["type"].as_str().unwrap()).collect();
    assert_eq!(types, ["ADDED", "ADDED", "BOOKMARK"]);
    assert_eq!(lines[2]["object"]["metadata"]["resourceVersion"], "3");
    // Compacted.
    server.objects().put(
        &format!("{MAPS}/m3"),
        serde_json::json!({ "metadata": { "name": "m3" } }),
    );
    server.objects().compacted = 4;
    let (code, body) = send(&client, get(&format!("{watch}&resourceVersion=3"))).await;
    let body: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!((code, &body["type"]), (200, &serde_json::json!("ERROR")));
    assert_eq!(body["object"]["code"], 410);
    let (code, _) = send(&client, get(&format!("limit=1&continue={token}"))).await;
    assert_eq!(code, 410);
}

#[tokio::test]
async fn server_side_apply_is_unsupported() {
    let server = Server::watched(Clock::system(), 0);
    let request = Request::patch("/api/v1/namespaces/a/configmaps/m?fieldManager=x")
        .header("content-type", "application/apply-patch+yaml")
        .body(b"{}".to_vec())
        .unwrap();
    assert_eq!(send(&server.client(), request).await.0, 415);
}
