//! Keeps a mover from locking an application out of its volume on nodes with SELinux.
//!
//! The container runtime relabels every writable volume with the level of the pod that starts. A pod that sets no level
//! gets a random one.

use super::application;
use crate::context::Error;
use crate::jobs::{Mover, Workloads};
use k8s_openapi::api::core::v1::{Pod, PodSecurityContext};

/// The level without categories. Containers of every level can use files that have it.
const SHARED_LEVEL: &str = "s0";

/// Chooses the level of a mover that mounts the live `pvc` writable: that of the application, also if it is stopped, or
/// else the shared level. The other SELinux options can grant privileges, and are not copied.
pub(crate) async fn share_selinux_level(
    workloads: &Workloads,
    mover: &mut Mover,
    pvc: &str,
) -> Result<(), Error> {
    let mut level = application_level(workloads.pods().await?, pvc);
    if level.is_none() {
        level = application_level(&workloads.planned_pods(pvc).await?, pvc);
    }

    // OpenShift gives all pods of a namespace the same level, and rejects others.
    if level.is_none() && !mover.openshift {
        level = Some(SHARED_LEVEL.to_owned());
    }

    mover.selinux_level = level;
    Ok(())
}

/// Sets the pod's level, unless a user has configured SELinux options.
pub(super) fn set_level(pod: &mut PodSecurityContext, level: &str) {
    if pod.se_linux_options.is_some() {
        return;
    }

    pod.se_linux_options.get_or_insert_default().level = Some(level.to_owned());
    if level == SHARED_LEVEL {
        // As a mount option, the level would conflict with the application's mount, which has none.
        pod.se_linux_change_policy
            .get_or_insert_with(|| "Recursive".to_owned());
    }
}

/// The level of the most likely application of `pvc` that sets one.
fn application_level(pods: &[Pod], pvc: &str) -> Option<String> {
    application::consumers(pods, pvc)
        .into_iter()
        .find_map(|consumer| {
            let container = consumer.container.security_context.as_ref();
            let pod = consumer.pod.spec.as_ref()?.security_context.as_ref();
            let options = container
                .and_then(|context| context.se_linux_options.as_ref())
                .or_else(|| pod?.se_linux_options.as_ref());
            options?.level.clone()
        })
}
