//! Finds out whether Flux, Argo CD or kro would start a workload that a rollback has stopped.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::conflicts::Conflict;
use crate::client::MANAGER;
use crate::client::connect::Connection;
use crate::rollbacks::workload::{Workload, patch_command};
use crate::terminal::transcript;

const KUSTOMIZE: &str = "kustomize.toolkit.fluxcd.io";
const HELM: &str = "helm.toolkit.fluxcd.io";
const KRO_RECONCILE: &str = "kro.run/reconcile";

/// The GitOps controllers that correct the workload's replicas. If the user cannot read a controller's settings, its
/// default is assumed: only kro and a Flux Kustomization correct drift by default.
pub async fn conflicts(connection: &Connection, workload: &Workload) -> Vec<Conflict> {
    let managed = workload.managed_fields(connection).await.unwrap_or_default();
    if has_default_replicas(&managed) {
        return Vec::new();
    }

    let found = [
        kustomization(connection, workload).await,
        helm_release(connection, workload).await,
        application(connection, workload, &managed).await,
        kro_instance(connection, workload).await,
    ];
    found.into_iter().flatten().collect()
}

/// Whether no manifest sets `spec.replicas`. The name of the field's manager proves nothing: scaling takes the field
/// over, and Flux takes it back only when the value differs.
fn has_default_replicas(managed: &[ManagedFieldsEntry]) -> bool {
    !managed.is_empty() && !managed.iter().any(sets_replicas)
}

fn sets_replicas(entry: &ManagedFieldsEntry) -> bool {
    let mut fields = entry.fields_v1.iter();
    fields.any(|fields| !fields.0["f:spec"]["f:replicas"].is_null())
}

/// Names what has scaled up a workload that the rollback had stopped. Changing the field made it the field's only manager.
pub async fn scaled_by(connection: &Connection, workload: &Workload) -> String {
    let managed = workload.managed_fields(connection).await.unwrap_or_default();
    match managed
        .into_iter()
        .find(sets_replicas)
        .and_then(|entry| entry.manager)
    {
        Some(manager) => format!("the field manager {manager:?}"),
        None => "something".to_owned(),
    }
}

fn annotation_or_label<'a>(workload: &'a Workload, key: &str) -> Option<&'a str> {
    let mut maps = workload
        .metadata
        .annotations
        .iter()
        .chain(&workload.metadata.labels);
    maps.find_map(|map| map.get(key)).map(String::as_str)
}

/// The Flux object that the workload's labels name, if the user can read it in this cluster.
async fn flux_owner(
    connection: &Connection,
    workload: &Workload,
    kind: GroupVersionKind,
) -> Option<DynamicObject> {
    let name = annotation_or_label(workload, &format!("{}/name", kind.group))?;
    let namespace = annotation_or_label(workload, &format!("{}/namespace", kind.group))?;
    let api = Api::namespaced_with(
        connection.client.clone(),
        namespace,
        &ApiResource::from_gvk(&kind),
    );
    api.get(name).await.ok()
}

async fn kustomization(connection: &Connection, workload: &Workload) -> Option<Conflict> {
    annotation_or_label(workload, &format!("{KUSTOMIZE}/name"))?;
    let key = format!("{KUSTOMIZE}/reconcile");
    if annotation_or_label(workload, &key).is_some_and(|value| value.eq_ignore_ascii_case("disabled")) {
        return None;
    }

    let owner = flux_owner(
        connection,
        workload,
        GroupVersionKind::gvk(KUSTOMIZE, "v1", "Kustomization"),
    )
    .await;
    if owner.is_some_and(|owner| owner.data["spec"]["suspend"] == true) {
        return None;
    }

    // Unlike suspending the Kustomization, this needs no access to its namespace.
    let annotate = format!(
        "kubectl annotate {} -n {} {key}",
        workload.title(),
        connection.namespace
    );
    Some(Conflict {
        cause: format!("Flux would start {} again.", workload.title()),
        remedy: format!("{annotate}=disabled --overwrite --field-manager={MANAGER}"),
        afterwards: Some(format!("{annotate}-")),
    })
}

async fn helm_release(connection: &Connection, workload: &Workload) -> Option<Conflict> {
    annotation_or_label(workload, &format!("{HELM}/name"))?;
    let kind = GroupVersionKind::gvk(HELM, "v2", "HelmRelease");
    let Some(release) = flux_owner(connection, workload, kind).await else {
        warn_unreadable("HelmRelease", "drift detection", workload);
        return None;
    };

    let spec = &release.data["spec"];
    if spec["driftDetection"]["mode"] != "enabled" || spec["suspend"] == true {
        return None;
    }

    let object = format!("helmrelease/{}", release.name_any());
    let namespace = release.namespace()?;
    let suspend = json!({ "spec": { "suspend": true } });
    let resume = json!({ "spec": { "suspend": false } });
    Some(Conflict {
        cause: format!("Flux's drift detection would start {} again.", workload.title()),
        remedy: patch_command(&object, &namespace, &suspend),
        afterwards: Some(patch_command(&object, &namespace, &resume)),
    })
}

/// The Argo CD Application that tracks the workload, as `NAME` or `NAMESPACE_NAME`.
fn tracked_by<'a>(workload: &'a Workload, managed: &[ManagedFieldsEntry]) -> Option<&'a str> {
    if let Some(id) = annotation_or_label(workload, "argocd.argoproj.io/tracking-id") {
        return id.split(':').next();
    }

    // Argo CD 2 tracks with a label that most Helm charts also set.
    let is_applied = managed
        .iter()
        .any(|entry| entry.manager.iter().any(|name| name.starts_with("argocd")));
    match annotation_or_label(workload, "argocd.argoproj.io/instance") {
        None if is_applied => annotation_or_label(workload, "app.kubernetes.io/instance"),
        named => named,
    }
}

async fn application(
    connection: &Connection,
    workload: &Workload,
    managed: &[ManagedFieldsEntry],
) -> Option<Conflict> {
    let tracked = tracked_by(workload, managed)?;
    let fields = match tracked.split_once('_') {
        Some((namespace, name)) => format!("metadata.namespace={namespace},metadata.name={name}"),
        None => format!("metadata.name={tracked}"),
    };

    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("argoproj.io", "v1alpha1", "Application"));
    let api = Api::<DynamicObject>::all_with(connection.client.clone(), &resource);
    let listed = api.list(&ListParams::default().fields(&fields)).await;
    let applications = listed.map(|list| list.items).unwrap_or_default();
    if applications.is_empty() {
        warn_unreadable("Argo CD Application", "self-healing", workload);
    }

    let application = applications.iter().find(|application| {
        let automated = &application.data["spec"]["syncPolicy"]["automated"];
        automated["selfHeal"] == true && automated["enabled"] != false
    })?;

    let object = format!("application.argoproj.io/{}", application.name_any());
    let namespace = application.namespace()?;
    let disable = json!({ "spec": { "syncPolicy": { "automated": { "selfHeal": false } } } });
    let enable = json!({ "spec": { "syncPolicy": { "automated": { "selfHeal": true } } } });
    Some(Conflict {
        cause: format!("Argo CD's self-healing would start {} again.", workload.title()),
        remedy: patch_command(&object, &namespace, &disable),
        afterwards: Some(patch_command(&object, &namespace, &enable)),
    })
}

/// kro sets no owner reference. The workload's labels name the instance, and cannot contain what a shell interprets.
async fn kro_instance(connection: &Connection, workload: &Workload) -> Option<Conflict> {
    let labels = workload.metadata.labels.as_ref()?;
    let label = |part: &str| labels.get(&format!("kro.run/instance-{part}"));
    let kind = GroupVersionKind::gvk(label("group")?, label("version")?, label("kind")?);
    let name = label("name")?;

    // The plural of a user's kind can be irregular.
    let discovered = kube::discovery::pinned_kind(&connection.client, &kind).await;
    let resource = discovered.map_or_else(|_| ApiResource::from_gvk(&kind), |(resource, _)| resource);
    let client = connection.client.clone();
    let (api, scope) = match label("namespace") {
        Some(namespace) => (
            Api::namespaced_with(client, namespace, &resource),
            format!(" -n {namespace}"),
        ),
        None => (Api::<DynamicObject>::all_with(client, &resource), String::new()),
    };

    let title = workload.title();
    let annotate = format!(
        "kubectl annotate {}.{}/{name}{scope} {KRO_RECONCILE}",
        kind.kind.to_lowercase(),
        kind.group
    );
    let mut remedy = format!("{annotate}=suspended --overwrite --field-manager={MANAGER}");

    match api.get_opt(name).await {
        Ok(Some(instance)) if !is_suspended(&instance) => {}
        // If the user cannot read the instance, only a workload that stays at zero shows that it is suspended.
        Err(_) if workload.replicas > 0 => {
            remedy += &format!(
                " && kubectl scale {title} -n {} --replicas=0",
                connection.namespace
            );
        }
        Ok(_) | Err(_) => return None,
    }

    Some(Conflict {
        cause: format!("kro would start {title} again."),
        remedy,
        afterwards: Some(format!("{annotate}-")),
    })
}

fn is_suspended(instance: &DynamicObject) -> bool {
    let state = instance.annotations().get(KRO_RECONCILE);
    state.is_some_and(|value| matches!(value.to_lowercase().as_str(), "suspended" | "disabled"))
}

fn warn_unreadable(kind: &str, feature: &str, workload: &Workload) {
    transcript::warn(&format!(
        "cannot read the {kind} that manages {}. If it uses {feature}, turn that off first, or it will interrupt the \
         rollback.",
        workload.title()
    ));
}
