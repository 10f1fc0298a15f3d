//! Finds the CA bundle of a Job's storage.
//!
//! A pod can mount only ConfigMaps of its own namespace. If that namespace lacks a ClusterRepository's bundle, the
//! bundle is read from the operator's namespace and passed in a pod annotation, because certificates are not secret.

use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::jobs::{Mover, StartError, blocked};
use holdfast_api::backend::ConfigMapKeyRef;
use holdfast_api::names;
use holdfast_core::reasons::Reason;
use holdfast_protocol::BACKEND_CA;
use holdfast_runtime::read::find;
use k8s_openapi::api::core::v1::{
    ConfigMap, DownwardAPIProjection, DownwardAPIVolumeFile, ObjectFieldSelector, PodTemplateSpec,
};

/// A pod's annotations may have 256 KiB, and the job spec takes up to half of that.
const INLINE_LIMIT: usize = 100 * 1024;

/// A CA bundle that exists.
pub(crate) struct Bundle {
    /// The ConfigMap's resourceVersion.
    pub(crate) version: String,
    /// The certificates, if the ConfigMap is in another namespace than the Job.
    inline: Option<String>,
}

/// The namespace that provides the repository's bundle to Jobs in other namespaces.
pub(crate) fn fallback<'a>(ctx: &'a Context, repository: &RepositoryView) -> Option<&'a str> {
    repository
        .key
        .namespace()
        .is_none()
        .then_some(ctx.settings.namespace.as_str())
}

/// Reads the bundle from `namespace`, or else from `fallback`. Blocks if neither has it.
pub(crate) async fn read(
    ctx: &Context,
    reference: &ConfigMapKeyRef,
    namespace: &str,
    fallback: Option<&str>,
) -> Result<Bundle, StartError> {
    let name = &reference.config_map_name;
    let key = &reference.key;
    let candidates = [Some(namespace), fallback.filter(|other| *other != namespace)];

    for candidate in candidates.into_iter().flatten() {
        let map = find(&ctx.api::<ConfigMap>(candidate), name)
            .await?
            .unwrap_or_default();
        let Some(pem) = map.data.and_then(|mut data| data.remove(key)) else {
            continue;
        };

        let inline = (candidate != namespace).then_some(pem);
        if inline.as_ref().is_some_and(|pem| pem.len() > INLINE_LIMIT) {
            let message = format!(
                "The CA bundle in ConfigMap {candidate}/{name} is larger than 100 KiB. Remove the certificates \
                 that the repository does not need, or create the ConfigMap in namespace {namespace} too."
            );
            return Err(blocked(Reason::MissingCaBundle, message));
        }

        let version = map.metadata.resource_version.unwrap_or_default();
        return Ok(Bundle { version, inline });
    }

    let message = format!(
        "ConfigMap {}/{name} does not exist or has no key {key}. Create it, or correct the repository's \
         tls.caBundleRef.",
        fallback.unwrap_or(namespace)
    );
    Err(blocked(Reason::MissingCaBundle, message))
}

/// Replaces the pod's mount of the ConfigMap with an annotation if the ConfigMap is in another namespace.
pub(crate) async fn provide(
    ctx: &Context,
    mover: &Mover,
    pod: &mut PodTemplateSpec,
) -> Result<(), StartError> {
    let key = mover.key();
    let namespace = key.namespace.as_str();
    let other = fallback(ctx, &mover.repository).filter(|other| *other != namespace);
    if other.is_none() {
        return Ok(());
    }

    let Some(reference) = mover.repository.storage().ca_bundle() else {
        return Ok(());
    };
    let Some(pem) = read(ctx, reference, namespace, other).await?.inline else {
        return Ok(());
    };

    mount_inline(pod, reference, pem);
    Ok(())
}

/// Stores `pem` in an annotation of the pod, and mounts that in place of the ConfigMap.
fn mount_inline(pod: &mut PodTemplateSpec, reference: &ConfigMapKeyRef, pem: String) {
    let annotations = pod
        .metadata
        .get_or_insert_default()
        .annotations
        .get_or_insert_default();
    annotations.insert(names::CA_BUNDLE.to_owned(), pem);

    let file = DownwardAPIVolumeFile {
        path: BACKEND_CA.into(),
        field_ref: Some(ObjectFieldSelector {
            field_path: format!("metadata.annotations['{}']", names::CA_BUNDLE),
            api_version: None,
        }),
        ..DownwardAPIVolumeFile::default()
    };

    let volumes = pod.spec.get_or_insert_default().volumes.iter_mut().flatten();
    let backend = volumes.filter(|volume| volume.name == "backend");
    let sources = backend.filter_map(|volume| volume.projected.as_mut()?.sources.as_mut());
    for source in sources.flatten() {
        if source
            .config_map
            .iter()
            .any(|map| map.name == reference.config_map_name)
        {
            source.config_map = None;
            source.downward_api = Some(DownwardAPIProjection {
                items: Some(vec![file.clone()]),
            });
        }
    }
}
