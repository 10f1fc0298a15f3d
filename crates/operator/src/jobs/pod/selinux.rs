//! Keeps a mover from locking an application out of its volume on nodes with SELinux.
//!
//! The container runtime relabels every writable volume with the level of the pod that starts. A pod that sets no level
//! gets a random one. With SELinuxMount (KEP-1710), the level is a mount option instead, unless the pod's change policy
//! is `Recursive`. A pod that needs another option than the volume is mounted with does not start, even if it only reads.

use super::application;
use super::source::MountMode;
use crate::context::Error;
use crate::jobs::{Mover, Workloads};
use k8s_openapi::api::core::v1::{Pod, PodSecurityContext};

/// The level without categories. Containers of every level can use files that have it.
const SHARED_LEVEL: &str = "s0";

/// A pod's `seLinuxOptions.level` and `seLinuxChangePolicy`.
#[derive(Debug, Clone)]
pub(crate) struct Label {
    level: String,
    change_policy: Option<String>,
}

/// Chooses the level of a mover that mounts the live `pvc`: that of the application, also if it is stopped, or else the
/// shared level for a writable mount. The other SELinux options can grant privileges, and are not copied.
pub(crate) async fn share_selinux_level(
    workloads: &Workloads,
    mover: &mut Mover,
    pvc: &str,
) -> Result<(), Error> {
    let source = mover.source.as_ref();
    let relabels = source.is_none_or(|source| source.mode != MountMode::ReadOnly);
    let mut label = application_label(workloads.pods().await?, pvc);
    if label.is_none() && (relabels || workloads.using(pvc).await?.is_empty()) {
        label = application_label(&workloads.planned_pods(pvc).await?, pvc);
    }

    // OpenShift gives all pods of a namespace the same level, and rejects others.
    if label.is_none() && relabels && !mover.openshift {
        label = Some(Label {
            level: SHARED_LEVEL.to_owned(),
            // The application's mount has no option.
            change_policy: Some("Recursive".to_owned()),
        });
    }

    mover.selinux_label = label;
    Ok(())
}

/// Sets the pod's label, unless a user has configured SELinux options.
pub(super) fn set_label(pod: &mut PodSecurityContext, label: Label) {
    if pod.se_linux_options.is_none() {
        pod.se_linux_options.get_or_insert_default().level = Some(label.level);
        pod.se_linux_change_policy = pod.se_linux_change_policy.take().or(label.change_policy);
    }
}

/// The label of the most likely application of `pvc` that sets a level.
fn application_label(pods: &[Pod], pvc: &str) -> Option<Label> {
    application::consumers(pods, pvc)
        .into_iter()
        .find_map(|consumer| {
            let container = consumer.container.security_context.as_ref();
            let pod = consumer.pod.spec.as_ref()?.security_context.as_ref();
            let options = container
                .and_then(|context| context.se_linux_options.as_ref())
                .or_else(|| pod?.se_linux_options.as_ref());
            Some(Label {
                level: options?.level.clone()?,
                change_policy: pod.and_then(|pod| pod.se_linux_change_policy.clone()),
            })
        })
}
