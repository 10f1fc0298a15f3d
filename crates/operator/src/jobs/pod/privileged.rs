//! Runs a backup or restore container as root with a minimal set of capabilities, if its namespace allows
//! that.
//!
//! The permission is a Namespace annotation, read uncached just before the Job is created, so neither tenants
//! nor the operator can grant it.

use crate::cache::NamespaceView;
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::mover::MOVER_UID;
use crate::jobs::{Mover, StartError, blocked};
use holdfast_api::conditions::ConditionStatus;
use holdfast_api::{conditions, names};
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::ConditionSet;
use holdfast_runtime::read::find;
use k8s_openapi::api::core::v1::{Namespace, PodSecurityContext, SecurityContext};
use kube::api::Api;
use kube::core::PartialObjectMeta;

/// Omits DAC_READ_SEARCH, which the `baseline` Pod Security level rejects and which can open any file on the node.
const BACKUP_CAPABILITIES: &[&str] = &["DAC_OVERRIDE"];
/// Omits MKNOD, so that tenants cannot create device nodes. They are reported as not restored.
const RESTORE_CAPABILITIES: &[&str] = &["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "SETFCAP"];

/// Whether the namespace allows privileged movers.
///
/// # Errors
/// If the Namespace cannot be read.
pub async fn is_allowed(ctx: &Context, namespace: &str) -> Result<bool, Error> {
    let api: Api<PartialObjectMeta<Namespace>> = Api::all(ctx.client.clone());
    let found = find(&api, namespace).await?;
    Ok(found.is_some_and(|found| NamespaceView::of(&found.metadata).allows_root))
}

/// The command that allows privileged movers in the namespaces.
#[must_use]
pub fn allow_command(namespaces: &[&str]) -> String {
    format!(
        "kubectl annotate namespace {} {}=true --overwrite --field-manager={}",
        namespaces.join(" "),
        names::PRIVILEGED_MOVERS,
        names::CLI_FIELD_MANAGER
    )
}

/// Blocks with `reason` unless the namespace of the requesting object allows privileged movers.
pub async fn check(ctx: &Context, kind: &str, key: &ObjectKey, reason: Reason) -> Result<(), StartError> {
    let namespace = &key.namespace;
    let annotation = names::PRIVILEGED_MOVERS;
    if is_allowed(ctx, namespace).await? {
        return Ok(());
    }

    let message = format!(
        "{kind} {key} requests a Job that runs as root or with other elevated privileges (spec.mover.privilegedMode \
         or a security context), which the namespace does not allow. Remove the setting, or have an administrator \
         annotate the namespace (in Git, if GitOps manages it): kubectl annotate namespace {namespace} {annotation}=true"
    );
    Err(blocked(reason, message))
}

/// Reports that [`check`] passed.
pub fn set_permitted(list: &mut ConditionSet<'_>) {
    let message = "The namespace allows backup and restore Jobs to run as root.";
    list.set(
        conditions::MOVER_PERMITTED,
        ConditionStatus::True,
        Reason::AsExpected,
        message,
    );
}

fn configured_user(mover: &Mover) -> i64 {
    mover.settings.user().unwrap_or(MOVER_UID)
}

/// The UID that a privileged mover can switch to before it opens a repository on a volume. Only the mover sees whether it
/// has to (`docs/design/restores.md#file-servers`).
pub(crate) fn repository_user(mover: &Mover) -> Option<i64> {
    (mover.privileged && mover.repository.storage().is_on_volume()).then(|| configured_user(mover))
}

/// Makes the repository's group the primary one, so that other Jobs can change the files of a backup that stays root.
fn use_repository_group(mover: &Mover, pod: &mut PodSecurityContext, container: &mut SecurityContext) {
    let of_repository = mover.repository.mover_defaults().group().unwrap_or(MOVER_UID);
    if let Some(configured) = mover.settings.group()
        && configured != of_repository
    {
        container.run_as_group = Some(of_repository);
        pod.supplemental_groups.get_or_insert_default().push(configured);
    }
}

/// Makes the container run as root, with the capabilities that its operation needs.
pub(crate) fn elevate(mover: &Mover, pod: &mut PodSecurityContext, container: &mut SecurityContext) {
    let restores = mover.target.is_some();
    let can_switch = repository_user(mover).is_some();
    if can_switch && !restores {
        use_repository_group(mover, pod, container);
    }

    let mut capabilities = match mover.target {
        None => BACKUP_CAPABILITIES.to_vec(),
        Some(_) => RESTORE_CAPABILITIES.to_vec(),
    };
    // A restore also checks, as the application's users, that they keep access.
    if can_switch || restores {
        capabilities.push("SETUID");
    }

    let added = &mut container.capabilities.get_or_insert_default().add;
    for capability in added.iter().flatten() {
        if !capabilities.contains(&capability.as_str()) {
            capabilities.push(capability);
        }
    }
    *added = Some(capabilities.into_iter().map(str::to_owned).collect());

    // An invalid UID is kept so that the API server rejects the Job.
    let user = configured_user(mover);
    let valid = (0..=i64::from(i32::MAX)).contains(&user);
    container.run_as_user = Some(if valid { 0 } else { user });
    container.run_as_non_root = Some(false);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::mover::BuildError;
    use crate::jobs::mover::tests::{mover, pvc_backend};
    use crate::jobs::operation;
    use holdfast_protocol::work::MoverJobSpec;
    use k8s_openapi::api::batch::v1::Job;
    use serde_json::{Value, json};

    fn job(mover: &Mover, target: Option<&str>) -> Result<Job, BuildError> {
        let mut mover = mover.clone();
        (mover.privileged, mover.target) = (true, target.map(str::to_owned));
        mover.profile = target.map_or(operation::BACKUP, |_| operation::RESTORE);
        mover.job()
    }

    fn to_json(job: Job) -> String {
        serde_json::to_string_pretty(&job).unwrap()
    }

    fn bucket() -> Value {
        json!({ "s3": { "bucket": "b", "auth": { "secretRef": { "name": "keys" } } } })
    }

    fn nfs() -> Value {
        json!({ "filesystem": { "volume": { "nfs": { "server": "nas.example.internal", "path": "/tank" } } } })
    }

    #[test]
    fn privileged_jobs_match_their_snapshots() {
        let requested = json!({ "privilegedMode": true });
        let backup = mover(pvc_backend(), requested.clone());
        insta::assert_snapshot!("backup", to_json(job(&backup, None).unwrap()));
        let restore = mover(pvc_backend(), requested);
        insta::assert_snapshot!("restore", to_json(job(&restore, Some("back")).unwrap()));
    }

    #[test]
    fn privileged_mover_gets_only_the_capabilities_it_needs() {
        let storages = || [pvc_backend(), nfs(), bucket()];
        for (task, capabilities) in [
            (None, vec!["DAC_OVERRIDE"]),
            (
                Some("back"),
                vec!["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "SETFCAP"],
            ),
        ] {
            for (storage, switches_user) in storages().into_iter().zip([true, true, false]) {
                let spec = json!({ "privilegedMode": true, "securityContext": { "runAsUser": 1050 } });
                let built = job(&mover(storage.clone(), spec), task).unwrap();
                let pod = built.spec.unwrap().template;
                let work =
                    &pod.metadata.unwrap().annotations.unwrap()[holdfast_protocol::JOB_SPEC_ANNOTATION];
                let user = MoverJobSpec::parse(work).unwrap().repository.user;
                assert_eq!(user, switches_user.then_some(1050), "{task:?} {storage:?}");
                let pod = serde_json::to_value(pod.spec.unwrap()).unwrap();
                let security = &pod["containers"][0]["securityContext"];
                let mut capabilities = capabilities.clone();
                capabilities.extend((switches_user || task.is_some()).then_some("SETUID"));
                assert_eq!(
                    security,
                    &json!({
                        "allowPrivilegeEscalation": false,
                        "readOnlyRootFilesystem": true,
                        "capabilities": { "drop": ["ALL"], "add": capabilities },
                        "runAsUser": 0,
                        "runAsNonRoot": false,
                    })
                );
                assert_eq!(pod["automountServiceAccountToken"], false);
                assert_eq!(pod["securityContext"]["fsGroup"], Value::Null);
                assert_eq!(pod["securityContext"]["runAsGroup"], MOVER_UID);
            }
        }
    }

    #[test]
    fn invalid_uid_is_left_for_the_api_server_to_reject() {
        for (number, user) in [
            (4_294_967_295_i64, 4_294_967_295_i64),
            (1 << 32, 1 << 32),
            (1050, 0),
        ] {
            let spec = json!({ "privilegedMode": true, "securityContext": { "runAsUser": number } });
            let built = job(&mover(pvc_backend(), spec), None).unwrap();
            let pod = built.spec.unwrap().template.spec.unwrap();
            let context = pod.containers[0].security_context.clone().unwrap();
            assert_eq!(context.run_as_user, Some(user));
        }
    }

    #[test]
    fn group_settings_apply_to_privileged_movers() {
        let spec = json!({
            "securityContext": { "runAsUser": 0, "runAsGroup": 0 },
            "podSecurityContext": { "fsGroup": 1052 },
        });
        let built = job(&mover(pvc_backend(), spec), None).unwrap();
        let template = built.spec.unwrap().template;
        let work = &template.metadata.unwrap().annotations.unwrap()[holdfast_protocol::JOB_SPEC_ANNOTATION];
        let user = MoverJobSpec::parse(work).unwrap().repository.user;
        assert_eq!(user, Some(65_532), "repository files must not be owned by root");
        let pod = serde_json::to_value(template.spec.unwrap()).unwrap();
        // The repository's PVC sees only its own fsGroup.
        assert_eq!(pod["securityContext"]["fsGroup"], 65_532);
        assert_eq!(pod["securityContext"]["supplementalGroups"], json!([1052, 0]));
        assert_eq!(pod["containers"][0]["securityContext"]["runAsGroup"], 65_532);
    }
}
