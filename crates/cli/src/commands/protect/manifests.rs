//! The output of `protect --dry-run`: manifests for Git, with which a re-created PVC gets its data back.

use anyhow::Result;
use holdfast_api::names;
use serde_json::{Value, json};

use super::plan::{PlannedObject, PolicyPlan};
use super::restore_test::TestPlan;
use super::state::NamespaceState;
use crate::terminal::output::Output;
use crate::terminal::submit::Flags;

/// Prints the choices, and returns the manifests if `--output` asks for them.
pub fn preview(
    state: &NamespaceState,
    plans: &[PolicyPlan],
    tests: &TestPlan,
    flags: &Flags,
) -> Result<String> {
    for plan in plans {
        flags.say(&plan.summary)?;
    }
    tests.summaries().try_for_each(|summary| flags.say(&summary))?;
    if !flags.output.is_structured() {
        return Ok("Nothing was changed (dry run). To print the manifests, add -o yaml.\n".to_owned());
    }
    let mut manifests = Vec::new();
    let mut instructions = String::new();
    let mut commands = String::new();
    for plan in plans {
        manifests.push(plan.policy.manifest.clone());
        manifests.extend(plan.schedule.iter().map(|schedule| schedule.manifest.clone()));
        manifests.push(populator(state, plan)?);
        instructions.extend(pvc_instructions(state, plan));
        commands.push_str(&format!(
            "\n    kubectl holdfast backup {} -n {}",
            plan.name(),
            state.namespace
        ));
    }
    flags.say(&format!(
        "{instructions}Applying the manifests takes no backup before the schedule's first run. To back up at once:{commands}"
    ))?;
    manifests.extend(tests.manifests().cloned());
    let mut text = flags.preview_all(&manifests)?;
    if matches!(flags.output, Output::Yaml) {
        // The reviewer of the commit does not see the terminal.
        text.extend(instructions.trim_end().lines().map(|line| format!("# {line}\n")));
    }
    Ok(text)
}

/// The Restore that fills the policy's PVCs when they are created again.
pub fn populator(state: &NamespaceState, plan: &PolicyPlan) -> Result<Value> {
    let policy = &plan.policy.manifest["spec"];
    let mut spec =
        json!({ "source": { "fromPolicy": { "name": plan.name() } }, "target": { "populator": {} } });
    if let Some(projection) = policy.get("credentialProjection") {
        spec["credentialProjection"] = projection.clone();
    }
    if let Some(first) = policy["repositories"].get(0) {
        spec["repository"] = first.clone();
    }
    Ok(PlannedObject::new("Restore", &state.namespace, plan.name(), spec)?.manifest)
}

/// The edit that connects the PVCs to the populator; `None` if they all name one. The PVCs themselves are not printed,
/// because the application's manifests already declare them.
fn pvc_instructions(state: &NamespaceState, plan: &PolicyPlan) -> Option<String> {
    let source_group = |name: &str| {
        state
            .pvc(name)?
            .spec
            .as_ref()?
            .data_source_ref
            .as_ref()?
            .api_group
            .as_deref()
    };
    let mut pvcs = plan.pvcs.clone();
    pvcs.retain(|name| source_group(name) != Some(names::GROUP));
    (!pvcs.is_empty()).then(|| {
        format!(
            "A PVC that is pruned and created again is empty unless it names the Restore. In Git, add this to PVC {}:
    metadata:
      annotations:
        kustomize.toolkit.fluxcd.io/ssa: IfNotPresent  # an existing PVC rejects the new field
    spec:
      dataSourceRef:
        apiGroup: {}
        kind: Restore
        name: \"{}\"
For Argo CD, StatefulSets and storage without CSI, see the guide \"Use Flux or Argo CD\".\n\n",
            pvcs.join(", "),
            names::GROUP,
            plan.name()
        )
    })
}
