//! Plans the changes that the flags of `protect` make to an existing policy and its schedule.

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::{SnapshotPolicy, SnapshotSchedule};
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::plan::{Action, PlannedObject, PolicyPlan};
use super::state::NamespaceState;
use super::{Args, NIGHTLY, choose, create};
use crate::client::diagnosis::checks;

/// The labels and annotations with which Flux, Argo CD and Helm mark their objects.
const MANAGED_BY: [(&str, &str); 3] = [
    ("kustomize.toolkit.fluxcd.io/name", "Flux"),
    ("argocd.argoproj.io/tracking-id", "Argo CD"),
    ("meta.helm.sh/release-name", "Helm"),
];

/// Plans the update of an existing policy. Only the settings that the flags name are changed.
pub fn plan(state: &NamespaceState, args: &Args, current: &SnapshotPolicy) -> Result<PolicyPlan> {
    let name = current.name_any();
    let policy = patched(
        state,
        args,
        "SnapshotPolicy",
        &name,
        policy_patch(state, args, current)?,
    )?;
    let schedule = schedule(state, args, current)?;
    let pvcs = Vec::from_iter(current.reported_pvcs().into_iter().map(str::to_owned));
    let before = state
        .object("SnapshotPolicy", &name)
        .map(|object| &object.data["spec"]);
    let changes = |field: &str| before.is_some_and(|spec| spec[field] != policy.manifest["spec"][field]);
    let mut changed = vec!["repository", "copyMethod", "retention", "mover"];
    changed.retain(|field| changes(field));
    changed.extend(schedule.iter().any(PlannedObject::changes).then_some("schedule"));
    Ok(PolicyPlan {
        summary: if changed.is_empty() {
            format!("The backup settings of policy {name} are unchanged.")
        } else {
            format!("Policy {name} of PVC {} gets new settings: {}.", pvcs.join(", "), changed.join(", "))
        },
        requests_root: args.privileged == Some(true),
        pruning_warning: (changes("retention") && state.has_backups(&name)).then(|| {
            format!("--keep replaces all retention rules of policy {name}. Backups that the new rules do not keep are pruned.")
        }),
        policy,
        schedule,
        pvcs,
    })
}

fn policy_patch(state: &NamespaceState, args: &Args, policy: &SnapshotPolicy) -> Result<Value> {
    let mut patch = match &args.repository {
        Some(argument) => repository_patch(state, argument, policy)?,
        None => json!({}),
    };
    if let Some((method, _)) = args.copy_method() {
        patch["copyMethod"] = json!(method);
    }
    if !args.keep.is_empty() {
        let (retention, _) = choose::retention(&args.keep, NIGHTLY)?;
        // A period that the flag omits becomes null, which removes its rule.
        for (_, field) in choose::PERIODS {
            patch["retention"][field] = retention[field].clone();
        }
    }
    let is_privileged = json!(policy.spec.mover)["privilegedMode"] == true;
    if let Some(wanted) = args.privileged.filter(|wanted| *wanted != is_privileged) {
        patch["mover"] = json!({ "privilegedMode": wanted });
    }
    Ok(patch)
}

/// Replaces the repository only before the first backup, because restores search the policy's current repository.
fn repository_patch(state: &NamespaceState, argument: &str, policy: &SnapshotPolicy) -> Result<Value> {
    let name = policy.name_any();
    let namespace = &state.namespace;
    let (wanted, repository) = state.repository(Some(argument))?;
    let mut all = Vec::from_iter(policy.spec.repository_refs().map(|own| json!(own)));
    if all
        .iter()
        .any(|own| own["name"] == wanted["name"] && own["kind"] == wanted["kind"])
    {
        return Ok(json!({}));
    }
    if policy.spec.repository.is_some() && !state.has_backups(&name) {
        let projection =
            (repository["credentialProjection"]["allowed"] == true).then(|| json!({ "enabled": true }));
        return Ok(json!({ "repository": wanted, "credentialProjection": projection }));
    }
    all.push(wanted);
    let remedy = if policy.spec.hooks.is_some() {
        format!(
            "A policy with hooks has one repository. Create a copy of it:\n    kubectl get kopiasp/{name} -n {namespace} -o yaml"
        )
    } else {
        let patch = json!({ "spec": { "repository": null, "repositories": all } });
        format!(
            "To back up there too:\n    kubectl patch kopiasp/{name} -n {namespace} --type=merge -p '{patch}'"
        )
    };
    bail!("the backups of policy {name} are not in {argument}. Nothing was changed. {remedy}")
}

/// Updates the policy's own schedule, or creates one if the policy has none.
fn schedule(state: &NamespaceState, args: &Args, policy: &SnapshotPolicy) -> Result<Option<PlannedObject>> {
    let name = policy.name_any();
    let mut schedules = state.inventory.typed::<SnapshotSchedule>();
    schedules.retain(|schedule| checks::schedules(schedule, policy));
    match schedules.as_slice() {
        [] => create::schedule(state, args, &name).map(Some),
        [own] if own.spec.policy_ref.is_some() => {
            let times = choose::times(args.schedule.as_deref(), args.timezone.as_deref())?;
            let patch = json!({ "schedule": times });
            patched(state, args, "SnapshotSchedule", &own.name_any(), patch).map(Some)
        }
        others => {
            ensure!(
                args.schedule.is_none() && args.timezone.is_none(),
                "policy {name} has several schedules, or shares one with other policies. Nothing was changed. To edit \
                 them:\n    kubectl edit snapshotschedules.{} {} -n {}",
                holdfast_api::names::GROUP,
                Vec::from_iter(others.iter().map(|schedule| schedule.name_any())).join(" "),
                state.namespace
            );
            Ok(None)
        }
    }
}

/// Applies a merge patch to the spec of an existing object. Fails if another tool would undo the change.
fn patched(
    state: &NamespaceState,
    args: &Args,
    kind: &str,
    name: &str,
    patch: Value,
) -> Result<PlannedObject> {
    let current = state
        .object(kind, name)
        .with_context(|| format!("there is no {kind} {name}"))?;
    let mut spec = current.data["spec"].clone();
    json_patch::merge(&mut spec, &patch);
    let action = if spec == current.data["spec"] {
        Action::Keep
    } else if let Some(tool) = manager(current).filter(|_| args.flags.dry_run.is_none()) {
        bail!(
            "{tool} manages {kind} {name} and would undo the change. Nothing was changed. To print the manifests \
             to commit, add --dry-run -o yaml"
        );
    } else {
        Action::Patch(patch)
    };
    Ok(PlannedObject {
        action,
        ..PlannedObject::new(kind, &state.namespace, name, spec)?
    })
}

/// The name of the deployment tool that manages the object, if any.
pub fn manager(object: &impl kube::Resource) -> Option<&'static str> {
    let has = |key: &str| object.labels().contains_key(key) || object.annotations().contains_key(key);
    MANAGED_BY
        .into_iter()
        .find(|(key, _)| has(key))
        .map(|(_, tool)| tool)
}
