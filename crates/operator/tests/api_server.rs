//! Tests leader election, certificates, EndpointSlices, TokenReviews and events against a real API server.

use holdfast_api::conditions::Reason;
use holdfast_api::names;
use holdfast_runtime::certs::{self, Certs, KubeCerts};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::endpoints::{self, Replica};
use holdfast_runtime::events::{Events, Published};
use holdfast_runtime::foreign::{self, Foreign, Presence};
use holdfast_runtime::leader::{self, Leadership, Role};
use holdfast_runtime::lease::Settings;
use holdfast_runtime::lease_store::KubeLease;
use holdfast_runtime::review::{Authentication, KubeReviewer, Reviewer};
use k8s_openapi::api::authentication::v1::{TokenRequest, TokenRequestSpec};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Endpoints, Namespace, Pod, Secret, ServiceAccount};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, DeleteParams, ListParams, ObjectMeta, Patch, PatchParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::runtime::events::EventType;
use kube::{Client, Resource};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// The limit for a wait that is expected to succeed.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Creates a namespace for the test.
async fn cluster(test: &str) -> (Client, String) {
    let path = std::env::var("HOLDFAST_E2E_KUBECONFIG").expect("HOLDFAST_E2E_KUBECONFIG is set");
    // Another test in this process may have installed the provider.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let kubeconfig = Kubeconfig::read_from(path).expect("a kubeconfig");
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default())
        .await
        .expect("config");
    let client = Client::try_from(config).expect("a client");
    let suffix = leader::identity("").split_off(9);
    let name = format!("runtime-{test}-{suffix}");
    let namespace = Namespace {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            ..ObjectMeta::default()
        },
        ..Namespace::default()
    };
    Api::all(client.clone())
        .create(&PostParams::default(), &namespace)
        .await
        .expect("a namespace");
    (client, name)
}

async fn delete_namespace(client: Client, namespace: &str) {
    let namespaces: Api<Namespace> = Api::all(client);
    namespaces
        .delete(namespace, &DeleteParams::default())
        .await
        .expect("deleted");
}

async fn wait_for_leadership(leadership: &Leadership) {
    let mut changed = leadership.changed();
    let leading = changed.wait_for(|role| *role != Role::Standby);
    drop(
        tokio::time::timeout(TIMEOUT, leading)
            .await
            .expect("in time")
            .expect("alive"),
    );
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn graceful_shutdown_hands_over_lease() {
    let (client, namespace) = cluster("lease").await;
    let second = Duration::from_secs(1);
    // The Lease outlasts every wait below, so only a release can hand it over.
    let settings = Settings::new(TIMEOUT * 3, TIMEOUT * 2, second, second).expect("safe");
    let start = |me: &str| {
        let leadership = Leadership::standby();
        let end = CancellationToken::new();
        let store = KubeLease::new(client.clone(), &namespace, "holdfast-leader");
        let me = leader::identity(me);
        let mut candidate = leader::Candidate::new(store, me, settings, leadership.clone());
        let until = end.clone();
        let task = tokio::spawn(async move {
            candidate.campaign(&until).await;
            candidate.release().await;
        });
        (leadership, end, task)
    };
    let (first, end_first, task_first) = start("first");
    wait_for_leadership(&first).await;
    let (other, end_other, task_other) = start("other");
    tokio::time::sleep(second * 3).await;
    assert!(first.is_leader() && !other.is_leader());
    let leases: Api<Lease> = Api::namespaced(client.clone(), &namespace);
    // An external edit causes a conflict but does not end the leadership.
    let edit = serde_json::json!({ "metadata": { "labels": { "edited": "yes" } } });
    leases
        .patch("holdfast-leader", &PatchParams::default(), &Patch::Merge(edit))
        .await
        .expect("edited");
    tokio::time::sleep(second * 3).await;
    assert_eq!(*first.changed().borrow(), Role::Leader { term: 1 });

    let released = Instant::now();
    end_first.cancel();
    task_first.await.expect("ended");
    wait_for_leadership(&other).await;
    assert!(released.elapsed() < TIMEOUT, "took {:?}", released.elapsed());
    let lease = leases
        .get("holdfast-leader")
        .await
        .expect("a Lease")
        .spec
        .expect("a spec");
    assert!(
        lease
            .holder_identity
            .is_some_and(|holder| holder.starts_with("other_"))
    );
    assert_eq!(lease.lease_transitions, Some(1));
    end_other.cancel();
    task_other.await.expect("ended");
    delete_namespace(client, &namespace).await;
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn certificates_are_issued_once_and_served_by_both_replicas() {
    let (client, namespace) = cluster("certs").await;
    let end = CancellationToken::new();
    let leader = Certs::default();
    let standby = Certs::default();
    for (certs, leadership) in [(&standby, Leadership::standby()), (&leader, Leadership::always())] {
        let store = KubeCerts::new(client.clone(), &namespace);
        let names = certs::names(&namespace);
        tokio::spawn(certs::run(store, names, certs.clone(), leadership, end.clone()));
    }
    tokio::time::timeout(TIMEOUT, async {
        leader.ready().await;
        standby.ready().await;
    })
    .await
    .expect("both serve");
    assert_eq!(leader.bundle(), standby.bundle());
    let secrets: Api<Secret> = Api::namespaced(client.clone(), &namespace);
    let secret = secrets.get(certs::SECRET).await.expect("the Secret");
    let bundle = secret.data.expect("data")["ca.crt"].0.clone();
    assert_eq!(
        String::from_utf8(bundle).expect("text"),
        *leader.bundle().expect("a bundle")
    );
    end.cancel();
    delete_namespace(client, &namespace).await;
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn leader_replaces_the_address_in_the_endpoint_slice_and_the_endpoints() {
    let (client, namespace) = cluster("slice").await;
    let slices: Api<EndpointSlice> = Api::namespaced(client.clone(), &namespace);
    let lists: Api<Endpoints> = Api::namespaced(client.clone(), &namespace);
    for ip in ["10.1.2.3", "10.1.2.4", "fd00::7"] {
        let here = Replica {
            namespace: namespace.clone(),
            pod_ips: vec![ip.parse().expect("an address")],
            pod: "holdfast-0".into(),
            port: 8443,
            webhook_port: 9443,
        };
        let end = CancellationToken::new();
        let running = tokio::spawn(endpoints::run(
            client.clone(),
            here,
            Leadership::always(),
            end.clone(),
        ));
        let seen = async {
            loop {
                let slice = slices.get_opt(certs::SERVICE).await.expect("read");
                let list = serde_json::json!(lists.get_opt(certs::SERVICE).await.expect("read"));
                if slice
                    .is_some_and(|slice| slice.endpoints.len() == 1 && slice.endpoints[0].addresses == [ip])
                    && list["subsets"][0]["addresses"] == serde_json::json!([{ "ip": ip }])
                {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, seen).await.expect("written");
        end.cancel();
        running.await.expect("ended");
    }
    delete_namespace(client, &namespace).await;
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn token_review_requires_results_audience() {
    let (client, namespace) = cluster("token").await;
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), &namespace);
    let account = ServiceAccount {
        metadata: ObjectMeta {
            name: Some("holdfast-mover".into()),
            ..ObjectMeta::default()
        },
        ..ServiceAccount::default()
    };
    accounts
        .create(&PostParams::default(), &account)
        .await
        .expect("an account");
    let reviewer = KubeReviewer::new(client.clone());
    for (audience, accepted) in [
        ("holdfast-results", true),
        ("https://kubernetes.default.svc", false),
    ] {
        let request = TokenRequest {
            spec: TokenRequestSpec {
                audiences: vec![audience.into()],
                expiration_seconds: Some(600),
                bound_object_ref: None,
            },
            ..TokenRequest::default()
        };
        let issued = accounts
            .create_token_request("holdfast-mover", &PostParams::default(), &request)
            .await
            .expect("a token");
        let token = issued.status.expect("a status").token;
        let authentication = reviewer.review(&token).await.expect("an answer");
        let expected = format!("system:serviceaccount:{namespace}:holdfast-mover");
        assert_eq!(
            authentication,
            if accepted {
                Authentication::User(expected)
            } else {
                Authentication::Refused
            }
        );
    }
    assert_eq!(reviewer.review("forged").await, Ok(Authentication::Refused));
    delete_namespace(client, &namespace).await;
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn events_are_deduplicated_and_skipped_in_terminating_namespace() {
    let (client, namespace) = cluster("event").await;
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), &namespace);
    let map = ConfigMap {
        metadata: ObjectMeta {
            name: Some("about".into()),
            finalizers: Some(vec!["holdfast.test/hold".into()]),
            ..ObjectMeta::default()
        },
        ..ConfigMap::default()
    };
    let map = maps
        .create(&PostParams::default(), &map)
        .await
        .expect("a ConfigMap");
    let about = map.object_ref(&());
    let events = Events::new(client.clone(), "holdfast-0");
    let note = "🗄".repeat(1_000);
    let publish = |reason: Reason| {
        let events = events.clone();
        let about = about.clone();
        let note = note.clone();
        async move {
            events
                .publish(
                    &about,
                    EventType::Warning,
                    reason,
                    &note,
                    "AcknowledgeMassDeletion",
                )
                .await
        }
    };
    assert_eq!(publish(Reason::SnapshotDeletionHeld).await, Published::Yes);
    assert_eq!(
        publish(Reason::SnapshotDeletionHeld).await,
        Published::Yes,
        "a repeat is a series"
    );
    delete_namespace(client.clone(), &namespace).await;
    assert_eq!(
        publish(Reason::SnapshotRetainedOnScheduleDelete).await,
        Published::NamespaceTerminating
    );
    let free = serde_json::json!({ "metadata": { "finalizers": null } });
    maps.patch("about", &PatchParams::default(), &Patch::Merge(free))
        .await
        .expect("finalizer removed");
}

/// The Lease of Kopiur, in a trusted namespace.
#[tokio::test]
#[ignore = "needs cluster"]
async fn trusted_foreign_lease_is_detected_until_released() {
    let (client, namespace) = cluster("foreign").await;
    let leases: Api<Lease> = Api::namespaced(client.clone(), &namespace);
    let now = k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime(jiff::Timestamp::now());
    let lease = Lease {
        metadata: ObjectMeta {
            name: Some("kopiur-leader".to_owned()),
            ..ObjectMeta::default()
        },
        spec: Some(k8s_openapi::api::coordination::v1::LeaseSpec {
            holder_identity: Some("kopiur-0".to_owned()),
            lease_duration_seconds: Some(600),
            renew_time: Some(now),
            ..k8s_openapi::api::coordination::v1::LeaseSpec::default()
        }),
    };
    leases
        .create(&PostParams::default(), &lease)
        .await
        .expect("created");
    let foreign = Foreign::unknown();
    let end = CancellationToken::new();
    let mut answer = foreign.changed();
    let detector = tokio::spawn(foreign::run(
        client.clone(),
        foreign.clone(),
        // Holdfast's own Lease, in case the operator runs in this cluster.
        foreign::OwnLease {
            namespace: names::OPERATOR_NAMESPACE.to_owned(),
            name: names::LEADER_LEASE.to_owned(),
        },
        vec![namespace.clone()],
        Clock::system(),
        end.clone(),
    ));
    let alive = answer.wait_for(|now| matches!(now, Presence::Alive(_)));
    drop(
        tokio::time::timeout(TIMEOUT, alive)
            .await
            .expect("in time")
            .expect("running"),
    );
    assert!(foreign.alive().is_some_and(|why| why.contains("kopiur-leader")));
    let release = Patch::Merge(serde_json::json!({ "spec": { "holderIdentity": "" } }));
    leases
        .patch("kopiur-leader", &PatchParams::default(), &release)
        .await
        .expect("given back");
    let gone_now = answer.wait_for(|now| *now == Presence::None);
    drop(
        tokio::time::timeout(TIMEOUT, gone_now)
            .await
            .expect("in time")
            .expect("running"),
    );
    end.cancel();
    detector.await.expect("ended");
    delete_namespace(client, &namespace).await;
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn operator_without_backup_controllers_is_ready_next_to_kopiur() {
    use std::io::{Read, Write};
    let (client, namespace) = cluster("quota-only").await;
    let lease = serde_json::json!({ "metadata": { "name": names::FOREIGN_LEASE }, "spec": { "holderIdentity": "kopiur", "leaseDurationSeconds": 600 } });
    let lease: Lease = serde_json::from_value(lease).expect("a Lease");
    Api::namespaced(client.clone(), &namespace)
        .create(&PostParams::default(), &lease)
        .await
        .expect("created");
    // No other test uses this loopback address, so the port stays free until the operator binds it.
    let address = std::net::TcpListener::bind("127.0.83.1:0")
        .and_then(|l| l.local_addr())
        .expect("a free port");
    let mut operator = tokio::process::Command::new(env!("CARGO_BIN_EXE_holdfast-operator"))
        .env(
            "KUBECONFIG",
            std::env::var_os("HOLDFAST_E2E_KUBECONFIG").expect("set"),
        )
        .args(["--backup-enabled=false", "--https-addr=127.0.0.1:0"])
        .args(["--namespace", &namespace, "--http-addr", &address.to_string()])
        .kill_on_drop(true)
        .spawn()
        .expect("started");
    let is_ready = || -> std::io::Result<bool> {
        let mut stream = std::net::TcpStream::connect(address)?;
        let mut status = [0; 12];
        stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
        stream.read_exact(&mut status)?;
        Ok(status.ends_with(b"200"))
    };
    let started = Instant::now();
    while !is_ready().unwrap_or(false) {
        assert!(started.elapsed() < TIMEOUT, "never ready");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(is_ready().expect("still running"));
    operator.kill().await.expect("stopped");
    delete_namespace(client, &namespace).await;
}

#[tokio::test]
#[ignore = "needs cluster, local-cluster"]
async fn movers_port_does_not_serve_the_quota_webhook() {
    let (client, namespace) = cluster("ports").await;
    let pods: Api<Pod> = Api::namespaced(client.clone(), names::OPERATOR_NAMESPACE);
    let operators = ListParams::default().labels("app.kubernetes.io/component=operator");
    let mut operators = pods.list(&operators).await.expect("listed").into_iter();
    let pod = operators.find(|pod| pod.metadata.deletion_timestamp.is_none());
    let pod = pod.and_then(|pod| pod.metadata.name).expect("an operator pod");

    // A port that serves the path rejects only the method.
    for (port, code) in [(8443, 404), (9443, 405)] {
        let url = format!(
            "{}/https:{pod}:{port}/proxy{}",
            pods.resource_url(),
            holdfast_quota::admission::PATH
        );
        let request = axum::http::Request::get(url).body(kube::client::Body::empty());
        let response = client.send(request.expect("a request")).await;
        assert_eq!(response.expect("a response").status(), code, "port {port}");
    }
    delete_namespace(client, &namespace).await;
}
