//! Routes the selectorless `holdfast` Service to the leader replica by writing the leader's pod IP to its
//! EndpointSlice and its Endpoints. With `--enable-aggregator-routing`, an API server before 1.34 reads only the latter.
//!
//! The leader reads both every minute and undoes external edits. The Service, which the Helm chart creates, owns them.

use super::certs::SERVICE;
use super::leader::{Leadership, Role};
use anyhow::Context as _;
use holdfast_api::names::{FIELD_MANAGER, MANAGED_BY, MANAGED_BY_LABEL};
use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, ApiResource, DeleteParams, DynamicObject, Patch, PatchParams};
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The port of the Service in the Helm chart for Job results.
const SERVICE_PORT: u16 = 443;
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The addresses of this replica's HTTPS servers.
#[derive(Debug, Clone)]
pub struct Replica {
    /// The operator's namespace.
    pub namespace: String,
    /// The pod's addresses (`status.podIPs` of the downward API).
    pub pod_ips: Vec<IpAddr>,
    /// The pod's name, shown in the slice.
    pub pod: String,
    /// Port of the server for Job results.
    pub port: u16,
    /// Port of the admission webhook.
    pub webhook_port: u16,
}

/// Maintains the endpoints while this replica is the leader, until `end`.
pub async fn run(client: kube::Client, replica: Replica, leadership: Leadership, end: CancellationToken) {
    let mut role = leadership.changed();
    let mut announced = None;

    loop {
        let current = *role.borrow_and_update();
        let pause = if leadership.is_leader() {
            match tokio::time::timeout(REQUEST_TIMEOUT, write(&client, &replica, &leadership)).await {
                Ok(Ok(())) => {
                    if announced != Some(current) {
                        tracing::info!(service = SERVICE, "the Service now routes to this replica");
                        announced = Some(current);
                    }
                    RESYNC_INTERVAL
                }
                Ok(Err(error)) => {
                    tracing::warn!(%error, service = SERVICE, "cannot write the endpoints; retrying");
                    RETRY_INTERVAL
                }
                Err(_) => {
                    tracing::warn!(service = SERVICE, "timed out writing the endpoints; retrying");
                    RETRY_INTERVAL
                }
            }
        } else {
            RESYNC_INTERVAL
        };

        tokio::select! {
            () = end.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
            changed = role.wait_for(|later| *later != current && *later != Role::Standby) => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

async fn write(client: &kube::Client, replica: &Replica, leadership: &Leadership) -> anyhow::Result<()> {
    let services: Api<Service> = Api::namespaced(client.clone(), &replica.namespace);
    let service = services.get_opt(SERVICE).await?.unwrap_or_default();

    let slice = slice(replica, &service)?;
    let endpoints = endpoints(&slice);

    for (resource, desired) in [
        (ApiResource::erase::<EndpointSlice>(&()), slice),
        (ApiResource::erase::<Endpoints>(&()), endpoints),
    ] {
        let api = Api::namespaced_with(client.clone(), &replica.namespace, &resource);
        update(&api, &desired, leadership).await?;
    }
    Ok(())
}

async fn update(api: &Api<DynamicObject>, desired: &Value, leadership: &Leadership) -> anyhow::Result<()> {
    if is_current(&json!(api.get_opt(SERVICE).await?), desired) {
        return Ok(());
    }

    let (parameters, patch) = (PatchParams::apply(FIELD_MANAGER).force(), Patch::Apply(desired));
    leadership.guard()?;
    match api.patch(SERVICE, &parameters, &patch).await {
        Ok(_) => Ok(()),
        // `addressType` is immutable, so a leader with another IP family needs a new slice.
        Err(kube::Error::Api(status)) if status.code == 422 && desired["addressType"].is_string() => {
            tracing::warn!(reason = status.message, "re-creating the EndpointSlice");
            leadership.guard()?;
            api.delete(SERVICE, &DeleteParams::default()).await?;
            leadership.guard()?;
            api.patch(SERVICE, &parameters, &patch).await?;
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether `existing` already has every field of `desired`. An idle operator writes only Leases.
fn is_current(existing: &Value, desired: &Value) -> bool {
    let mut merged = existing.clone();
    json_patch::merge(&mut merged, desired);
    merged == *existing
}

/// The address at which Jobs reach the operator's Service, or `None` if the Service has no cluster IP.
pub fn service_address(service: &Service) -> Option<SocketAddr> {
    let ip = service.spec.as_ref()?.cluster_ip.as_ref()?.parse().ok()?;
    Some(SocketAddr::new(ip, SERVICE_PORT))
}

/// The pod's address in the Service's IP family. In a dual-stack cluster, that need not be the pod's first address.
fn pod_ip(replica: &Replica, service: &Service) -> Option<IpAddr> {
    let mut pod_ips = replica.pod_ips.iter().copied();
    match service_address(service) {
        Some(address) => pod_ips.find(|ip| ip.is_ipv6() == address.is_ipv6()),
        None => pod_ips.next(),
    }
}

fn slice(replica: &Replica, service: &Service) -> anyhow::Result<Value> {
    let pod_ip = pod_ip(replica, service).context("the pod has no address in the Service's IP family")?;
    let family = match pod_ip {
        IpAddr::V4(_) => "IPv4",
        IpAddr::V6(_) => "IPv6",
    };

    let owners: Vec<Value> = service
        .metadata
        .uid
        .as_ref()
        .map(|uid| json!({ "apiVersion": "v1", "kind": "Service", "name": SERVICE, "uid": uid }))
        .into_iter()
        .collect();

    Ok(json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": SERVICE,
            "labels": {
                "kubernetes.io/service-name": SERVICE,
                "endpointslice.kubernetes.io/managed-by": MANAGED_BY,
                MANAGED_BY_LABEL: MANAGED_BY,
            },
            "ownerReferences": owners,
        },
        "addressType": family,
        "endpoints": [{
            "addresses": [pod_ip],
            "conditions": { "ready": true },
            "targetRef": { "kind": "Pod", "namespace": replica.namespace, "name": replica.pod },
        }],
        "ports": [
            { "name": "https", "port": replica.port, "protocol": "TCP" },
            { "name": "webhook", "port": replica.webhook_port, "protocol": "TCP" },
        ],
    }))
}

/// The Endpoints with the address and ports of `slice`. The label keeps Kubernetes from deriving a second slice from them.
fn endpoints(slice: &Value) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Endpoints",
        "metadata": {
            "name": SERVICE,
            "labels": { "endpointslice.kubernetes.io/skip-mirror": "true", MANAGED_BY_LABEL: MANAGED_BY },
            "ownerReferences": slice["metadata"]["ownerReferences"],
        },
        "subsets": [{ "addresses": [{ "ip": slice["endpoints"][0]["addresses"][0] }], "ports": slice["ports"] }],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The slice of a pod with these addresses, for a Service with this cluster IP.
    fn slice_for(pod_ips: &[&str], cluster_ip: &str) -> Value {
        let replica = Replica {
            namespace: "holdfast-system".into(),
            pod_ips: pod_ips.iter().map(|ip| ip.parse().expect("an address")).collect(),
            pod: "holdfast-0".into(),
            port: 8443,
            webhook_port: 9443,
        };
        slice(&replica, &service(cluster_ip)).expect("a slice")
    }

    fn service(cluster_ip: &str) -> Service {
        let service = json!({ "metadata": { "uid": "service-uid" }, "spec": { "clusterIP": cluster_ip } });
        serde_json::from_value(service).expect("a Service")
    }

    #[test]
    fn slice_matches_the_service() {
        let value = slice_for(&["10.1.2.3"], "10.96.0.9");
        let slice: EndpointSlice = serde_json::from_value(value).expect("an EndpointSlice");
        let labels = slice.metadata.labels.expect("labels");
        assert_eq!(labels["kubernetes.io/service-name"], "holdfast");
        assert_eq!(labels["endpointslice.kubernetes.io/managed-by"], "holdfast");
        assert_eq!(slice.address_type, "IPv4");
        assert_eq!(slice.endpoints.len(), 1);
        assert_eq!(slice.endpoints[0].addresses, ["10.1.2.3"]);
        let ports = slice.ports.expect("ports");
        assert_eq!(
            (ports[0].name.as_deref(), ports[0].port),
            (Some("https"), Some(8443))
        );
        assert_eq!(
            (ports[1].name.as_deref(), ports[1].port),
            (Some("webhook"), Some(9443))
        );
        assert_eq!(
            slice.metadata.owner_references.expect("owners")[0].uid,
            "service-uid"
        );
    }

    #[test]
    fn slice_is_rewritten_only_if_a_desired_field_differs() {
        let desired = slice_for(&["10.1.2.3"], "10.96.0.9");
        let mut stored: EndpointSlice = serde_json::from_value(desired.clone()).expect("an EndpointSlice");
        stored.metadata.resource_version = Some("7".into());
        assert!(is_current(&json!(stored), &desired));
        stored.endpoints[0].addresses = vec!["10.1.2.4".into()];
        assert!(!is_current(&json!(stored), &desired));
    }

    #[test]
    fn dual_stack_pod_is_listed_in_the_family_of_the_service() {
        let slice = slice_for(&["10.1.2.3", "fd00::7"], "fd00:96::9");

        assert_eq!(slice["addressType"], "IPv6");
        assert_eq!(slice["endpoints"][0]["addresses"], json!(["fd00::7"]));
    }

    #[test]
    fn ipv6_service_has_an_address_that_jobs_can_parse() {
        assert_eq!(json!(service_address(&service("fd00:96::9"))), "[fd00:96::9]:443");
    }
}
