//! Deploys or removes kopia's web UI, and reports its state in the repository's conditions.

use super::has_finalizer;
use super::objects::Ui;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::{Blocked, StartError, blocked};
use crate::repository_state::status;
use holdfast_api::conditions::{self, ConditionStatus, SERVER_READY, SERVER_UNPROTECTED};
use holdfast_api::server::Server;
use holdfast_api::{ClusterRepository, names};
use holdfast_core::reasons::Reason;
use holdfast_core::server::ServerPlan;
use holdfast_runtime::condition_set::ConditionSet;
use holdfast_runtime::queue::Next;
use holdfast_runtime::read::find;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::json;
use std::time::Duration;

/// Deployments and Secrets are not watched.
const RESYNC: Next = Next::After(Duration::from_secs(300));
const POLL: Next = Next::After(Duration::from_secs(15));

/// Removes the UI from its old namespace, and deploys it as the plan says.
pub async fn apply(ctx: &Context, view: &RepositoryView, plan: ServerPlan<'_>) -> Result<Next, Error> {
    if let Some(old) = plan.remove_from {
        Box::pin(Ui::new(ctx, view, old).remove()).await?;
    }

    let Some((server, namespace)) = view.spec.server.as_deref().zip(plan.record) else {
        let view = status::update(ctx, view, |status| {
            status.server = None;
            conditions::clear(&mut status.conditions, SERVER_READY);
            conditions::clear(&mut status.conditions, SERVER_UNPROTECTED);
        })
        .await?;
        remove_finalizer(ctx, &view).await?;
        return Ok(Next::AwaitChange);
    };

    let ui = Ui::new(ctx, view, namespace);
    let view = status::update(ctx, view, |status| status.server = Some(ui.status(server))).await?;
    if !plan.deploy {
        let message = "spec.server is not applied, because the kopia web UI is disabled. Set the Helm \
            value features.kopiaUi.enabled: true.";
        report(
            ctx,
            &view,
            server,
            Some(Blocked::new(Reason::FeatureDisabled, message)),
        )
        .await?;
        return Ok(Next::AwaitChange);
    }

    let obstacle = match Box::pin(deploy(&ui, server)).await {
        Ok(true) => None,
        Ok(false) => Some(Blocked::new(
            Reason::PodNotStarted,
            format!(
                "Waiting for Deployment {namespace}/{} to become available.",
                ui.name
            ),
        )),
        Err(StartError::Blocked(obstacle)) => {
            ui.stop().await?;
            Some(obstacle)
        }
        Err(StartError::Failed(error)) => return Err(error),
    };

    let next = if obstacle.is_some() { POLL } else { RESYNC };
    report(ctx, &view, server, obstacle).await?;
    Ok(next)
}

/// Applies the spec, and returns whether the UI is available.
async fn deploy(ui: &Ui<'_>, server: &Server) -> Result<bool, StartError> {
    let ctx = ui.ctx;
    let view = ui.repository;
    let obstacles = [
        (!view.spec_errors.is_empty(), "invalid"),
        (view.spec.suspend, "suspended"),
        (view.unique_id().is_none(), "not connected yet"),
    ];
    if let Some((_, state)) = obstacles.iter().find(|(applies, _)| *applies) {
        let message = format!("Cannot start the web UI: the repository is {state}. Check its conditions.");
        return Err(blocked(Reason::RepositoryNotReady, message));
    }

    if let Some(name) = view.storage().pvc_name()
        && let Some(pvc) = find::<PersistentVolumeClaim>(&ctx.api(ui.namespace), name).await?
    {
        let modes = pvc.spec.and_then(|spec| spec.access_modes).unwrap_or_default();
        if !modes.iter().any(|mode| mode == "ReadWriteMany") {
            let message = format!(
                "The web UI would keep PVC {name} attached to one node and block backups on other nodes. \
                 Use a ReadWriteMany PVC."
            );
            return Err(blocked(Reason::InvalidSpec, message));
        }
    }

    let login = Box::pin(ui.login(server)).await?;
    let template = Box::pin(super::pod::template(
        ctx,
        view,
        server,
        ui.namespace,
        login.as_ref(),
    ))
    .await?;
    Box::pin(ui.apply_service(server)).await?;
    Box::pin(ui.apply_deployment(&template)).await
}

/// The warning about a UI that is writable or has no login.
fn security_warning(server: &Server) -> Option<&'static str> {
    let anonymous = server.auth.as_ref().is_some_and(|auth| auth.insecure.is_some());
    match (anonymous, server.read_only) {
        (false, true) => None,
        (false, false) => Some(
            "Users of the web UI can delete backups without deletion protection. Set \
             spec.server.readOnly: true.",
        ),
        (true, true) => Some(
            "Every client that reaches the web UI can read all backups and obtain the repository's \
             credentials. Remove spec.server.auth.insecure, or restrict access with a NetworkPolicy.",
        ),
        (true, false) => Some(
            "Every client that reaches the web UI can read and delete all backups, without deletion \
             protection. Remove spec.server.auth.insecure and set spec.server.readOnly: true.",
        ),
    }
}

async fn report(
    ctx: &Context,
    view: &RepositoryView,
    server: &Server,
    obstacle: Option<Blocked>,
) -> Result<(), Error> {
    status::update(ctx, view, |status| {
        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, ctx.clock.now());
        match obstacle {
            Some(obstacle) => list.set(
                SERVER_READY,
                ConditionStatus::False,
                obstacle.reason,
                &obstacle.message,
            ),
            None => list.set(
                SERVER_READY,
                ConditionStatus::True,
                Reason::AsExpected,
                "The web UI is running.",
            ),
        }
        match security_warning(server) {
            Some(message) => list.set(
                SERVER_UNPROTECTED,
                ConditionStatus::True,
                Reason::ServerUnprotected,
                message,
            ),
            None => list.clear(SERVER_UNPROTECTED),
        }
    })
    .await?;

    if let Some(message) = security_warning(server)
        && conditions::get(&view.status.conditions, SERVER_UNPROTECTED).is_none_or(|c| c.message != message)
    {
        ctx.events
            .warn(view, Reason::ServerUnprotected, message, "FixSpec")
            .await;
    }
    Ok(())
}

/// Kopiur's finalizer would keep a migrated ClusterRepository from being deleted.
async fn remove_finalizer(ctx: &Context, view: &RepositoryView) -> Result<(), Error> {
    if has_finalizer(view) {
        let mut finalizers = view.metadata.finalizers.clone().unwrap_or_default();
        finalizers.retain(|name| name != names::SERVER_FINALIZER);

        let api = kube::Api::<ClusterRepository>::all(ctx.client.clone());
        let version = view.metadata.resource_version.as_deref().unwrap_or_default();
        let patch = json!({ "metadata": { "finalizers": finalizers } });
        ctx.writer.patch(&api, view.key.name(), version, patch).await?;
    }
    Ok(())
}
