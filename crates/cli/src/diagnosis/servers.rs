//! Recognizes the PVCs of a storage server in the cluster, such as MinIO. A backup of them to that server would store all
//! earlier backups again, and be lost together with them (`docs/backends.md#a-server-in-the-cluster`).

use http::uri::Authority;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Service};
use kube::ResourceExt as _;

use super::inventory::Inventory;
use crate::client::object_name::ObjectName;

/// Each known repository that is on a server, with the [`address`] of that server.
pub fn addresses(inventory: &Inventory) -> Vec<(ObjectName, String)> {
    let listed = inventory.all_objects().into_iter();
    let listed = listed.filter_map(|object| {
        Some((
            object.object_name(),
            object.repository_spec()?.backend.storage().server()?,
        ))
    });
    let recorded = inventory
        .usable_repositories
        .iter()
        .flatten()
        .filter_map(|usable| {
            let name = ObjectName::new::<holdfast_api::ClusterRepository>(None, &usable.name);
            Some((name, usable.server.clone()?))
        });

    let all = listed.chain(recorded);
    all.filter_map(|(name, server)| Some((name.clone(), address(&server, name.namespace.as_deref())?)))
        .collect()
}

/// The host of a `server` that is used in `namespace`. The DNS names of a Service and of its pods become `SERVICE.NAMESPACE`.
fn address(server: &str, namespace: Option<&str>) -> Option<String> {
    let server: Authority = server.to_lowercase().parse().ok()?;
    let host = server.host().trim_matches(['[', ']', '.']);
    let labels: Vec<_> = host.split('.').collect();
    Some(match (&labels[..], namespace) {
        ([service, namespace, "svc", ..] | [_, service, namespace, "svc", ..], _) => {
            format!("{service}.{namespace}")
        }
        (_, Some(namespace)) if !host.contains(['.', ':']) => format!("{host}.{namespace}"),
        _ => host.to_owned(),
    })
}

/// The repositories among the [`addresses`] that the Service serves.
pub fn served_by(service: &Service, addresses: &[(ObjectName, String)]) -> Vec<ObjectName> {
    let name = service.name_any();
    let mut own = vec![
        format!("{name}.{}", service.namespace().unwrap_or_default()),
        name,
    ];
    own.extend(
        service
            .spec
            .iter()
            .flat_map(|spec| spec.cluster_ips.clone())
            .flatten(),
    );
    let balancers = service
        .status
        .iter()
        .flat_map(|status| status.load_balancer.clone()?.ingress);
    own.extend(balancers.flatten().filter_map(|ingress| ingress.ip));

    let served = addresses.iter().filter(|(_, address)| own.contains(address));
    served.map(|(repository, _)| repository.clone()).collect()
}

/// The repositories whose server has the PVC.
pub fn repositories_on<'a>(inventory: &'a Inventory, pvc: &PersistentVolumeClaim) -> Vec<&'a ObjectName> {
    let has_pvc = |service: &Service| {
        let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        inventory.applications.iter().any(|workload| {
            workload.namespace == pvc.metadata.namespace
                && selector.is_some_and(|all| {
                    all.iter()
                        .all(|(key, value)| workload.labels.get(key) == Some(value))
                })
                && workload.pod_with(&pvc.name_any()).is_some()
        })
    };

    let neighbors = inventory
        .servers
        .iter()
        .filter(|(service, _)| service.metadata.namespace == pvc.metadata.namespace);
    neighbors
        .filter(|(service, _)| has_pvc(service))
        .flat_map(|(_, repositories)| repositories)
        .collect()
}

/// Why the PVC must not be backed up to the `repository`.
pub fn explain(pvc: &str, repository: &ObjectName) -> String {
    format!(
        "PVC {pvc} belongs to the server that stores repository {}, so it needs a repository on other storage",
        repository.name
    )
}
