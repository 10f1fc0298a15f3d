//! Builds the pod template of kopia's web UI, which has the same image, credentials and confinement as the Jobs
//! that access the repository.

use super::prerequisites::require_secret;
use super::{Mover, Owner, StartError, check_prerequisites, lifecycle, mirror, short_hash};
use crate::cache::views::RepositoryView;
use crate::context::Context;
use holdfast_api::names;
use holdfast_api::server::{LoginSecretRef, Server};
use holdfast_protocol::LOGIN_DIR;
use holdfast_protocol::work::Operation;
use serde_json::{Value, json};

/// The container's port, and the default port of the Service.
pub const PORT: u16 = 51_515;

/// Prepares the ServiceAccount and credentials in `namespace`, and returns a pod template that changes whenever a
/// Secret does. Blocks if a Secret or volume is missing.
pub async fn pod_template(
    ctx: &Context,
    repository: &RepositoryView,
    server: &Server,
    namespace: &str,
    login: Option<&LoginSecretRef>,
) -> Result<Value, StartError> {
    let mut versions = check_prerequisites(ctx, repository, namespace, false).await??;
    let mut owner = Owner::repository(ctx, repository);
    namespace.clone_into(&mut owner.key.namespace);
    let operation = Operation::Serve {
        address: format!("0.0.0.0:{PORT}"),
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
        let items = json!([{ "key": username, "path": "username" }, { "key": password, "path": "password" }]);
        let secret = json!({ "secretName": login.name, "defaultMode": 0o440, "items": items });
        mover.extra_volumes.push((
            json!({ "name": "login", "secret": secret }),
            json!({ "name": "login", "mountPath": LOGIN_DIR, "readOnly": true }),
        ));
    }
    mirror::apply(ctx, &mover).await?;
    lifecycle::ensure_service_account(ctx, namespace).await?;

    let mut template = mover.job()?.spec.unwrap_or_default().template;
    let labels = template
        .metadata
        .get_or_insert_default()
        .labels
        .get_or_insert_default();
    // Admission reserves this label for the pods of Jobs.
    labels.remove(names::OP_LABEL);
    labels.insert(names::COMPONENT_LABEL.into(), names::SERVER_COMPONENT.into());
    // The UI reports no results, so it gets no token for the operator's endpoint.
    let pod = template.spec.get_or_insert_default();
    pod.volumes
        .get_or_insert_default()
        .retain(|volume| volume.name != "token");
    for container in &mut pod.containers {
        container
            .volume_mounts
            .get_or_insert_default()
            .retain(|mount| mount.name != "token");
    }
    let mut template = json!(template);
    template["metadata"]["annotations"][names::SERVER_SPEC_HASH] = json!(short_hash(&versions));
    template["spec"]["restartPolicy"] = json!("Always");
    template["spec"]["containers"][0]["readinessProbe"] =
        json!({ "tcpSocket": { "port": PORT }, "periodSeconds": 5 });
    Ok(template)
}
