//! Plans a new SnapshotPolicy and its SnapshotSchedule.

use anyhow::{Result, ensure};
use holdfast_api::policy::CopyMethod;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::plan::{PlannedObject, PolicyPlan};
use super::state::NamespaceState;
use super::targets::Group;
use super::{Args, NIGHTLY, choose, describe_schedule};

/// Weekly, after the default time of the backup.
const VERIFICATION_SCHEDULE: &str = "H 5 * * 0";

/// Plans the policy for the group's unprotected `pvcs`.
pub fn plan(
    state: &NamespaceState,
    args: &Args,
    group: &Group,
    pvcs: &[&PersistentVolumeClaim],
) -> Result<PolicyPlan> {
    let name = args.flags.name.as_ref().unwrap_or(&group.name);
    ensure!(
        ["SnapshotPolicy", "SnapshotSchedule"]
            .iter()
            .all(|kind| state.object(kind, name).is_none()),
        "a policy or schedule named {name} already exists: choose another name with --name"
    );
    let pvc_names = Vec::from_iter(pvcs.iter().map(|pvc| pvc.name_any()));
    let schedule = schedule(state, args, name)?;
    let cron = args.schedule.as_deref().unwrap_or(NIGHTLY);
    let (retention, keeps) = choose::retention(&args.keep, cron)?;
    let (method, reads) = match args.copy_method() {
        Some((method, reads)) => (method, reads.to_owned()),
        None => choose::copy_method(pvcs, state.classes.as_deref())?,
    };
    let (reference, repository) = state.repository(args.repository.as_deref())?;
    let mut spec = json!({
        "repository": reference,
        "sources": sources(state, group, pvcs),
        "copyMethod": method,
        "retention": retention,
        "compression": { "compressor": "zstd" },
        // Kopia would omit directories such as `.venv`, and a rollback would then empty them.
        "files": { "ignoreCacheDirs": false },
        "verification": { "quick": { "schedule": { "cron": VERIFICATION_SCHEDULE } } },
    });
    if repository["credentialProjection"]["allowed"] == true {
        spec["credentialProjection"] = json!({ "enabled": true });
    }
    let may_need_root = pvc_names
        .iter()
        .any(|pvc| choose::may_need_root(&state.pods, pvc));
    // A tenant's namespace alone cannot allow root for Jobs in the operator's namespace.
    let is_central = repository["execution"]["mode"] == "Central";
    let requests_root = args.privileged.unwrap_or(may_need_root && !is_central);
    let user = if requests_root {
        spec["mover"] = json!({ "privilegedMode": true });
        "root"
    } else if may_need_root {
        "not root"
    } else {
        "the application's user"
    };
    let zone = args
        .timezone
        .as_deref()
        .or(repository["scheduleDefaults"]["timezone"].as_str());
    Ok(PolicyPlan {
        summary: format!(
            "Policy {name} backs up PVC {} to repository {}.\n  Reads: {reads}\n  User: {user}\n  Schedule: {} ({})\n  \
             Keeps: {keeps}\n  Verifies: weekly\n{}",
            pvc_names.join(", "),
            reference["name"].as_str().unwrap_or_default(),
            describe_schedule(cron),
            zone.unwrap_or("UTC"),
            consistency_notes(method, pvcs.len()),
        ),
        policy: PlannedObject::new("SnapshotPolicy", &state.namespace, name, spec)?,
        schedule: Some(schedule),
        requests_root,
        pruning_warning: adoption_warning(state, args, &pvc_names),
        pvcs: pvc_names,
    })
}

/// A new schedule with the name of its policy.
pub fn schedule(state: &NamespaceState, args: &Args, policy: &str) -> Result<PlannedObject> {
    let cron = args.schedule.as_deref().unwrap_or(NIGHTLY);
    let times = choose::times(Some(cron), args.timezone.as_deref())?;
    let spec = json!({ "policyRef": { "name": policy }, "schedule": times });
    PlannedObject::new("SnapshotSchedule", &state.namespace, policy, spec)
}

fn consistency_notes(method: CopyMethod, volumes: usize) -> String {
    let mut notes = String::new();
    if method == CopyMethod::Direct {
        notes.push_str(
            "Files that change during a backup can be inconsistent. A database needs a snapshot or a dump.\n",
        );
    }
    if volumes > 1 {
        notes.push_str(&format!(
            "The {volumes} volumes are not captured at one instant. If the volumes of one pod must match, the policy \
             needs VolumeSnapshots and hooks that pause the application (spec.hooks).\n"
        ));
    }
    notes
}

fn adoption_warning(state: &NamespaceState, args: &Args, pvcs: &[String]) -> Option<String> {
    let earlier = state.earlier_backups(pvcs);
    // With `--yes`, the user gets no chance to follow this advice.
    let advice = if args.yes {
        ""
    } else {
        " If you are recovering from a disaster, restore first."
    };
    (earlier > 0).then(|| {
        format!(
            "PVC {} has backups that belong to no policy ({earlier}). The new policy may take them over and prune \
             them, and its first backup becomes the newest.{advice}",
            pvcs.join(", ")
        )
    })
}

/// Uses the group's labels, so that later replicas are backed up too, unless the labels also match other PVCs.
fn sources(state: &NamespaceState, group: &Group, pvcs: &[&PersistentVolumeClaim]) -> Vec<Value> {
    let matches = |pvc: &PersistentVolumeClaim| {
        let has = |(key, value): (&String, &String)| pvc.labels().get(key) == Some(value);
        group.labels.as_ref().is_some_and(|labels| labels.iter().all(has))
    };
    let is_exact = state
        .inventory
        .pvcs
        .iter()
        .all(|pvc| !matches(pvc) || pvcs.contains(&pvc));
    let named = pvcs.iter().filter(|pvc| !(is_exact && matches(pvc)));
    let mut sources = Vec::from_iter(named.map(|pvc| json!({ "pvc": { "name": pvc.name_any() } })));
    if sources.len() < pvcs.len() {
        sources.push(json!({ "pvcSelector": { "labelSelector": { "matchLabels": group.labels } } }));
    }
    // `kubectl apply` compares the list as a whole, so it would see the server's default as a change every time.
    for source in &mut sources {
        source["readOnly"] = json!(true);
    }
    sources
}
