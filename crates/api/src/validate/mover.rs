//! The settings of movers, wherever they are said.

use super::{Refusals, is_size};
use crate::mover::{
    self, CacheMode, ColocationMode, FsGroupChange, MoverAffinity, MoverCache, MoverDefaults,
    MoverPodSecurity, MoverResources, MoverSecurity, MoverSpec,
};
use crate::unsupported::Unsupported;

/// The settings of the movers of a policy or of a restore.
pub(super) fn mover_spec_into(no: &mut Refusals, table: &[Unsupported], mover: &MoverSpec) {
    let MoverSpec {
        own,
        privileged_mode: _,
        inherit_security_context_from,
    } = mover;
    no.not_yet(
        table,
        "spec.mover.inheritSecurityContextFrom",
        inherit_security_context_from.as_ref(),
    );
    mover_into(no, table, "spec.mover", own);
    let context = own.security_context.clone().unwrap_or_default();
    let ids = [context.run_as_user, context.run_as_group];
    let least = if mover.asks_for_privileges() { 0 } else { 1 };
    if ids.into_iter().flatten().any(|id| id < least) {
        no.say(crate::crd::rules::ROOT_IS_ASKED_FOR);
    }
}

/// The settings of movers at this place.
pub(super) fn mover_into(no: &mut Refusals, table: &[Unsupported], at: &str, settings: &MoverDefaults) {
    let MoverDefaults {
        security_context,
        pod_security_context,
        resources,
        node_selector: _,
        tolerations: _,
        cache,
        scratch,
        affinity,
        source_colocation,
        ttl_seconds_after_finished,
        throttle,
        pod_labels,
        pod_annotations,
    } = settings;
    for (field, value) in [("scratch", scratch), ("throttle", throttle)] {
        no.not_yet(table, &format!("{at}.{field}"), value.as_ref());
    }
    match source_colocation.unwrap_or_default().mode {
        ColocationMode::Auto | ColocationMode::Disabled => {}
        ColocationMode::Unknown => no.say(format!(
            "{at}.sourceColocation.mode is Auto or Disabled in this release: use one of them"
        )),
    }
    if ttl_seconds_after_finished.is_some_and(|seconds| seconds < 0) {
        no.say(format!("{at}.ttlSecondsAfterFinished must not be negative"));
    }
    if let Some(why) = affinity.as_ref().and_then(MoverAffinity::unknown) {
        no.say(format!("{at}.affinity is not that of a pod: {why}"));
    }
    for (field, named) in [("podLabels", pod_labels), ("podAnnotations", pod_annotations)] {
        if named.iter().flatten().any(|(key, _)| mover::is_ours(key)) {
            no.say(format!("{at}.{field} {}", crate::crd::rules::NOT_OURS));
        }
    }
    if let Some(cache) = cache {
        mover_cache_into(no, at, cache);
    }
    if let Some(context) = security_context {
        mover_security_into(no, table, &format!("{at}.securityContext"), context);
    }
    if let Some(context) = pod_security_context {
        mover_pod_security_into(no, table, &format!("{at}.podSecurityContext"), context);
    }
    if let Some(MoverResources {
        limits: _,
        requests: _,
        claims,
    }) = resources
    {
        no.not_yet(table, &format!("{at}.resources.claims"), claims.as_ref());
    }
}

fn mover_cache_into(no: &mut Refusals, at: &str, cache: &MoverCache) {
    let MoverCache {
        capacity,
        content_cache_size_mb: _,
        metadata_cache_size_mb: _,
        mode,
        storage_class_name: _,
    } = cache;
    if capacity.as_deref().is_some_and(|c| !is_size(c)) {
        no.say(format!("{at}.cache.capacity is a size such as 5Gi"));
    }
    match mode {
        None | Some(CacheMode::Ephemeral) => {}
        Some(CacheMode::Persistent) => {
            no.say(format!("{at}.cache.mode: {}", crate::crd::rules::NO_PERSISTENT))
        }
        Some(CacheMode::Unknown) => no.say(format!(
            "{at}.cache.mode has a value of a newer release: update Holdfast"
        )),
    }
}

fn mover_security_into(no: &mut Refusals, table: &[Unsupported], at: &str, context: &MoverSecurity) {
    let MoverSecurity {
        run_as_user: _,
        run_as_group: _,
        allow_privilege_escalation,
        app_armor_profile,
        capabilities,
        privileged,
        proc_mount,
        read_only_root_filesystem,
        run_as_non_root,
        se_linux_options,
        seccomp_profile,
        windows_options,
    } = context;
    for (field, value) in [
        ("allowPrivilegeEscalation", allow_privilege_escalation),
        ("appArmorProfile", app_armor_profile),
        ("capabilities", capabilities),
        ("privileged", privileged),
        ("procMount", proc_mount),
        ("readOnlyRootFilesystem", read_only_root_filesystem),
        ("runAsNonRoot", run_as_non_root),
        ("seLinuxOptions", se_linux_options),
        ("seccompProfile", seccomp_profile),
        ("windowsOptions", windows_options),
    ] {
        no.not_yet(table, &format!("{at}.{field}"), value.as_ref());
    }
}

fn mover_pod_security_into(no: &mut Refusals, table: &[Unsupported], at: &str, context: &MoverPodSecurity) {
    let MoverPodSecurity {
        fs_group,
        fs_group_change_policy,
        supplemental_groups,
        app_armor_profile,
        run_as_group,
        run_as_non_root,
        run_as_user,
        se_linux_change_policy,
        se_linux_options,
        seccomp_profile,
        supplemental_groups_policy,
        sysctls,
        windows_options,
    } = context;
    for (field, value) in [
        ("appArmorProfile", app_armor_profile),
        ("runAsGroup", run_as_group),
        ("runAsNonRoot", run_as_non_root),
        ("runAsUser", run_as_user),
        ("seLinuxChangePolicy", se_linux_change_policy),
        ("seLinuxOptions", se_linux_options),
        ("seccompProfile", seccomp_profile),
        ("supplementalGroupsPolicy", supplemental_groups_policy),
        ("sysctls", sysctls),
        ("windowsOptions", windows_options),
    ] {
        no.not_yet(table, &format!("{at}.{field}"), value.as_ref());
    }
    match fs_group_change_policy {
        None | Some(FsGroupChange::OnRootMismatch | FsGroupChange::Always) => {}
        Some(FsGroupChange::Unknown) => no.say(format!(
            "{at}.fsGroupChangePolicy has a value of a newer release: update Holdfast"
        )),
    }
    let groups = supplemental_groups.iter().flatten().chain(fs_group);
    if groups.into_iter().any(|group| *group <= 0) {
        no.say(format!(
            "{at}: fsGroup and supplementalGroups are above 0, no mover is of root's group by them"
        ));
    }
}

#[cfg(test)]
mod tests {
    use crate::validate::{policy, repository};
    use serde_json::{Value, json};

    #[test]
    fn a_cache_that_outlives_its_pod_and_keys_of_ours_are_refused_by_name() {
        let said = |mover: Value| {
            let spec = json!({ "repository": { "name": "r" }, "sources": [{ "pvc": { "name": "p" } }], "mover": mover });
            let refusals = policy(&serde_json::from_value(spec).expect("decodes"));
            refusals
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("; ")
        };
        for good in [
            json!({ "cache": { "capacity": "5Gi", "mode": "Ephemeral" } }),
            json!({ "podLabels": { "team": "storage" }, "podAnnotations": { "a.example.org/b": "c" } }),
            json!({ "affinity": { "podAntiAffinity": {} }, "ttlSecondsAfterFinished": 0 }),
        ] {
            assert_eq!(said(good.clone()), "", "{good}");
        }
        for (bad, field) in [
            (
                json!({ "cache": { "mode": "Persistent" } }),
                "spec.mover.cache.mode: Persistent is not supported",
            ),
            (
                json!({ "cache": { "mode": "Shared" } }),
                "spec.mover.cache.mode has a value of a newer release",
            ),
            (
                json!({ "cache": { "capacity": "much" } }),
                "spec.mover.cache.capacity is a size",
            ),
            (
                json!({ "podLabels": { "job-name": "x" } }),
                "spec.mover.podLabels has a key",
            ),
            (
                json!({ "podAnnotations": { "kopiur.home-operations.com/work": "x" } }),
                "spec.mover.podAnnotations has a key",
            ),
            (
                json!({ "affinity": { "nodes": {} } }),
                "spec.mover.affinity is not that of a pod: it has no field nodes",
            ),
            (
                json!({ "ttlSecondsAfterFinished": -1 }),
                "spec.mover.ttlSecondsAfterFinished must not be negative",
            ),
        ] {
            assert!(
                said(bad.clone()).starts_with(field),
                "{bad}: {}",
                said(bad.clone())
            );
        }
    }

    #[test]
    fn movers_are_root_only_where_it_is_asked_for() {
        let said = |mover: Value| {
            let spec = json!({
                "repository": {"name": "r"}, "sources": [{"pvc": {"name": "data"}}], "mover": mover,
            });
            policy(&serde_json::from_value(spec).expect("decodes"))
        };
        let good = json!({
            "securityContext": { "runAsUser": 1000, "runAsGroup": 1000 },
            "podSecurityContext": { "fsGroup": 1000, "fsGroupChangePolicy": "Always", "supplementalGroups": [5] },
            "resources": { "limits": { "memory": "1Gi", "cpu": 2 } },
            "nodeSelector": { "disk": "fast" },
            "tolerations": [{ "operator": "Exists" }],
        });
        assert_eq!(said(good), []);
        for bad in [
            json!({ "securityContext": { "runAsGroup": 0 } }),
            json!({ "securityContext": { "runAsUser": -1 } }),
            json!({ "securityContext": { "runAsUser": 0 }, "privilegedMode": false }),
            json!({ "securityContext": { "runAsUser": -1 }, "privilegedMode": true }),
        ] {
            assert_eq!(said(bad)[0].0, crate::crd::rules::ROOT_IS_ASKED_FOR);
        }
        for bad in [
            json!({ "podSecurityContext": { "fsGroup": 0 } }),
            json!({ "podSecurityContext": { "supplementalGroups": [5, 0] }, "privilegedMode": true }),
        ] {
            assert!(said(bad)[0].0.ends_with("root's group by them"));
        }
        for asked in [
            json!({ "privilegedMode": true }),
            json!({ "securityContext": { "runAsUser": 0, "runAsGroup": 0 } }),
            json!({ "securityContext": { "runAsUser": 1000, "runAsGroup": 0 }, "privilegedMode": true }),
        ] {
            assert_eq!(said(asked), []);
        }
        let defaults = json!({
            "backend": { "filesystem": { "volume": { "pvc": { "name": "v" } } } },
            "encryption": { "passwordSecretRef": { "name": "s" } },
            "moverDefaults": { "securityContext": { "runAsUser": 0 } },
        });
        let refused = repository(&serde_json::from_value(defaults).expect("decodes"));
        assert_eq!(refused[0].0, crate::crd::rules::REPOSITORY_IS_NOT_ROOTS);
    }
}
