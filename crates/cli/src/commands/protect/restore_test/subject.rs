//! Finds the pods and containers from which a policy's restore tests are derived.

use anyhow::{Result, ensure};
use holdfast_api::application::Application;
use kube::ResourceExt as _;

use crate::commands::protect::plan::PolicyPlan;
use crate::commands::protect::state::NamespaceState;
use crate::protection::restore_test::subject::Subject;
use crate::workloads::pods::has_volume;

/// Returns pods that together mount the policy's PVCs, such as each replica of a StatefulSet. Prefers the workloads that
/// `targets` name, and prefers templates to running pods, which webhooks may have changed.
///
/// # Errors
/// Fails if no pod mounts any of the PVCs.
pub fn find<'a>(
    state: &'a NamespaceState,
    targets: &[String],
    plan: &PolicyPlan,
) -> Result<Vec<Subject<'a>>> {
    let mut applications = state.inventory.applications.clone();
    applications.extend(state.pods.iter().cloned().map(Application::from));
    // `false` sorts first, so the named workloads lead. The sort is stable, so templates stay before pods.
    applications.sort_by_key(|application| {
        !targets
            .iter()
            .any(|target| target.ends_with(&format!("/{}", application.name)))
    });

    let mut pvcs: Vec<_> = plan
        .pvcs
        .iter()
        .filter_map(|pvc| {
            let mut users = applications.iter();
            users.find_map(|application| Some((pvc.as_str(), application, application.pod_with(pvc)?)))
        })
        .collect();
    // Replicas come first and by ordinal, because they also cover the PVCs that they share.
    pvcs.sort_by_key(|(pvc, _, pod)| (pod.hostname.is_none(), pvc.len(), *pvc));

    let mut subjects: Vec<Subject<'a>> = Vec::new();
    let protected = |claim: &str| state.pvc(claim).filter(|pvc| plan.pvcs.contains(&pvc.name_any()));
    for (pvc, application, pod) in pvcs {
        if !subjects.iter().any(|earlier| has_volume(&earlier.pod, &[pvc])) {
            subjects.extend(Subject::new(
                pod,
                application.default_container.clone(),
                protected,
            ));
        }
    }

    ensure!(
        !subjects.is_empty(),
        "--test needs the application's image, but no Deployment, StatefulSet or pod mounts PVC {}. Nothing was \
         changed. Deploy the application first",
        plan.pvcs.join(", ")
    );
    Ok(subjects)
}
