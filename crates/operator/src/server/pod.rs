//! Builds the pod template of kopia's web UI, which has the same image, credentials and confinement as the Jobs
//! that access the repository.

use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::jobs::{
    self, Mount, Mover, Owner, StartError, TOKEN_VOLUME, check_prerequisites, require_secret, short_hash,
};
use holdfast_api::names;
use holdfast_api::server::{LoginSecretRef, Server};
use holdfast_protocol::LOGIN_DIR;
use holdfast_protocol::work::Operation;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use std::net::Ipv4Addr;

/// The container's port, and the default port of the Service.
pub const PORT: u16 = 51_515;

/// Prepares the ServiceAccount and credentials in `namespace`, and returns a pod template that changes whenever a
/// Secret does. Blocks if a Secret or volume is missing.
pub async fn template(
    ctx: &Context,
    repository: &RepositoryView,
    server: &Server,
    namespace: &str,
    login: Option<&LoginSecretRef>,
) -> Result<PodTemplateSpec, StartError> {
    let mut versions = check_prerequisites(ctx, repository, namespace).await?;

    let owner = Owner::repository(ctx, repository).in_namespace(namespace);
    let operation = Operation::Serve {
        // Go listens on both IP families for this address.
        address: (Ipv4Addr::UNSPECIFIED, PORT).into(),
        read_only: server.read_only,
        login: login.map(|_| LOGIN_DIR.to_owned()),
    };
    let mut mover = Box::new(Mover::new(
        ctx,
        repository,
        owner,
        names::SERVER_COMPONENT,
        operation,
    ));
    mover.settings = server.pod_settings().over(&mover.settings);

    if let Some(login) = login {
        let username = login.username_key.as_deref().unwrap_or("username");
        let password = login.password_key.as_deref().unwrap_or("password");
        versions += &require_secret(ctx, namespace, &login.name, &[username, password]).await?;
        let items = vec![
            jobs::pod::key_to_path(username, "username"),
            jobs::pod::key_to_path(password, "password"),
        ];
        mover
            .extra_mounts
            .push(Mount::secret("login", LOGIN_DIR, &login.name, items));
    }

    let mut template = jobs::pod_template(ctx, &mover).await?;
    let metadata = template.metadata.get_or_insert_default();
    let labels = metadata.labels.get_or_insert_default();
    // Admission reserves this label for the pods of Jobs.
    labels.remove(names::OP_LABEL);
    labels.insert(names::COMPONENT_LABEL.into(), names::SERVER_COMPONENT.into());
    let annotations = metadata.annotations.get_or_insert_default();
    annotations.insert(names::SERVER_SPEC_HASH.into(), short_hash(&versions));

    let pod = template.spec.get_or_insert_default();
    pod.restart_policy = Some("Always".into());
    // The UI reports no results, so it gets no token for the operator's endpoint.
    let volumes = pod.volumes.get_or_insert_default();
    volumes.retain(|volume| volume.name != TOKEN_VOLUME);
    for container in &mut pod.containers {
        let mounts = container.volume_mounts.get_or_insert_default();
        mounts.retain(|mount| mount.name != TOKEN_VOLUME);

        let probe = container.readiness_probe.get_or_insert_default();
        probe.period_seconds = Some(5);
        probe.tcp_socket.get_or_insert_default().port = IntOrString::Int(PORT.into());
    }
    Ok(template)
}
