//! The output of `protect --dry-run`: manifests for Git, with which a re-created PVC gets its data back.

use anyhow::Result;
use holdfast_api::{names, workload};
use holdfast_core::command::Command;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use super::plan::PolicyPlan;
use super::restore_test::TestPlan;
use super::state::NamespaceState;
use crate::client::connect::Connection;
use crate::client::manifest::Manifest;
use crate::protection::copy_method;
use crate::protection::new_policy::populator;
use crate::terminal::output::Output;
use crate::terminal::submit::Flags;

/// The output of a dry run without `--output`.
pub const NOTHING_CHANGED: &str = "Nothing was changed (dry run). To print the manifests, add -o yaml.\n";

/// Prints the choices, and returns the manifests if `--output` asks for them.
pub async fn preview(
    connection: &Connection,
    state: &NamespaceState,
    plans: &[PolicyPlan],
    tests: &TestPlan,
    flags: &Flags,
) -> Result<String> {
    for plan in plans {
        flags.say(&plan.summary)?;
        if let Some(warning) = &plan.pruning_warning {
            flags.say(warning)?;
        }
    }
    tests.summaries().try_for_each(|summary| flags.say(&summary))?;

    if !flags.output.is_structured() {
        return Ok(NOTHING_CHANGED.to_owned());
    }
    render(connection, state, plans, tests, flags).await
}

/// Returns the manifests as YAML or JSON, and prints what else they need.
pub async fn render(
    connection: &Connection,
    state: &NamespaceState,
    plans: &[PolicyPlan],
    tests: &TestPlan,
    flags: &Flags,
) -> Result<String> {
    let mut manifests = Vec::new();
    let mut instructions = String::new();
    let mut commands = String::new();

    for plan in plans {
        manifests.push(plan.policy.manifest(connection).await?);
        if let Some(schedule) = &plan.schedule {
            manifests.push(schedule.manifest(connection).await?);
        }
        manifests.push(Manifest::of(&populator(&plan.policy.object)?)?);
        instructions.extend(pvc_instructions(state, plan));

        let backup = Command::new("backup")
            .arg(plan.name())
            .namespace(&state.namespace);
        commands.push_str(&format!("\n    {backup}"));
    }

    flags.say(&format!(
        "{instructions}Applying the manifests takes no backup before the schedule's first run. To back up at once:{commands}"
    ))?;

    manifests.extend(tests.manifests()?);
    let mut text = flags.preview_all(&manifests)?;
    if matches!(flags.output, Output::Yaml) {
        // The instructions are repeated as comments, because a reviewer of the commit does not see the terminal.
        text.extend(instructions.trim_end().lines().map(|line| format!("# {line}\n")));
    }
    Ok(text)
}

/// Whether a copy of the PVC would wait for a volume populator. Provisioners without CSI, such as local-path, ignore
/// `dataSourceRef` and bind an empty volume, but they refuse a PVC that has a selector.
fn awaits_populator(pvc: &PersistentVolumeClaim) -> bool {
    let has_selector = pvc.spec.iter().any(|spec| spec.selector.is_some());
    workload::populator(pvc).is_some() && (has_selector || copy_method::may_be_csi(pvc))
}

/// The edit that connects the PVCs to the populator; `None` if they all await one. The PVCs themselves are not printed,
/// because the application's manifests already declare them.
pub fn pvc_instructions(state: &NamespaceState, plan: &PolicyPlan) -> Option<String> {
    let mut pvcs = plan.pvcs.clone();
    pvcs.retain(|name| !state.pvc(name).is_some_and(awaits_populator));

    (!pvcs.is_empty()).then(|| {
        format!(
            "A PVC that is pruned and created again is empty unless it names the Restore. In Git, add this to PVC {}:
    metadata:
      annotations:
        kustomize.toolkit.fluxcd.io/ssa: IfNotPresent  # an existing PVC rejects the new fields
    spec:
      dataSourceRef:
        apiGroup: {}
        kind: Restore
        name: \"{}\"
      selector:
        matchLabels: {{holdfast: none}}  # keeps local-path and other provisioners from binding an empty volume
For Argo CD and StatefulSets, see the guide \"Use Flux or Argo CD\".\n\n",
            pvcs.join(", "),
            names::GROUP,
            plan.name()
        )
    })
}
