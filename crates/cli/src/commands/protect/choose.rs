//! Chooses a new policy's user, schedule and retention. Performs no I/O.

use anyhow::{Context as _, Result, ensure};
use holdfast_api::application::Application;
use holdfast_api::policy::Retention;
use holdfast_api::schedule::ScheduleTimes;
use holdfast_api::shared::timetable;
use holdfast_api::workload::file_access;
use holdfast_core::restore::FileAccess;
use holdfast_core::schedule::zone_name;
use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus};

pub use crate::backups::retention::describe as describe_retention;
use crate::protection::schedule::is_more_than_daily;

/// How the containers that write to the PVC get access to its files. `None` if neither a pod nor a workload's template has
/// such a container.
///
/// Pods take precedence over templates, because their status can show a user that only the image sets.
pub fn access(pods: &[Pod], applications: &[Application], pvc: &str) -> Option<FileAccess> {
    let running: Vec<_> = pods
        .iter()
        .filter_map(|pod| Some((pod.spec.as_ref()?, pod.status.as_ref())))
        .collect();
    if let Some(access) = access_of_writers(&running, pvc) {
        return Some(access);
    }

    let templates: Vec<PodSpec> = applications
        .iter()
        .filter_map(|application| application.pod_with(pvc))
        .collect();
    let planned: Vec<_> = templates.iter().map(|spec| (spec, None)).collect();
    access_of_writers(&planned, pvc)
}

fn access_of_writers(pods: &[(&PodSpec, Option<&PodStatus>)], pvc: &str) -> Option<FileAccess> {
    let pods = pods.iter().copied();
    let access = file_access(pods.clone(), pvc)?;
    // `Root` also stands for an unknown user that the image sets, which `runAsNonRoot` proves not to be root.
    let unrestricted = file_access(pods.filter(|(spec, _)| !forbids_root(spec)), pvc);
    let is_never_root = access == FileAccess::Root && unrestricted != Some(FileAccess::Root);
    Some(if is_never_root {
        FileAccess::OneUser
    } else {
        access
    })
}

/// Whether `runAsNonRoot` applies to every container.
fn forbids_root(pod: &PodSpec) -> bool {
    let shared = pod.security_context.as_ref().and_then(|pod| pod.run_as_non_root);
    let mut containers = pod.containers.iter().chain(pod.init_containers.iter().flatten());
    containers.all(|container| {
        let context = container.security_context.as_ref();
        context.and_then(|context| context.run_as_non_root).or(shared) == Some(true)
    })
}

/// Applies `--schedule` and `--timezone`. Fails if either is invalid.
pub fn set_times(times: &mut ScheduleTimes, schedule: Option<&str>, timezone: Option<&str>) -> Result<()> {
    if let Some(schedule) = schedule {
        timetable(schedule, None, None, "").context("--schedule is invalid")?;
        schedule.clone_into(&mut times.cron);
    }

    if let Some(zone) = timezone {
        let unknown = || format!("--timezone {zone} is not a time zone such as Europe/Berlin");
        times.timezone = Some(zone_name(zone).with_context(unknown)?);
    }
    Ok(())
}

/// The newest backups that are kept unless `--keep` says otherwise. Without them, a manual backup would replace the
/// day's scheduled one.
const DEFAULT_KEEP_LATEST: u32 = 3;

/// `spec.retention` for the values of `--keep`, or the default for the schedule. `latest` is the count of that period if
/// the values omit it.
pub fn retention(keep: &[String], schedule: &str, latest: Option<u32>) -> Result<Retention> {
    let mut retention = Retention::default();
    if keep.is_empty() {
        retention.keep_hourly = is_more_than_daily(schedule).then_some(24);
        retention.keep_daily = Some(14);
        retention.keep_weekly = Some(8);
        retention.keep_monthly = Some(6);
    }

    for rule in keep {
        let invalid = || {
            format!("--keep {rule} is not PERIOD=COUNT with latest, hourly, daily, weekly, monthly or annual")
        };
        let (period, count) = rule.split_once('=').with_context(invalid)?;
        let (period, count) = (period.trim(), count.trim());
        let count: u32 = count.parse().ok().with_context(invalid)?;
        let field = count_of(&mut retention, period).with_context(invalid)?;
        ensure!(field.replace(count).is_none(), "--keep lists {period} twice");
    }

    retention
        .keep_latest
        .get_or_insert(latest.unwrap_or(DEFAULT_KEEP_LATEST));
    Ok(retention)
}

/// A line that warns if the retention keeps only one backup a day of a more frequent schedule, and otherwise nothing.
pub fn gap_note(retention: &Retention, schedule: &str) -> Option<&'static str> {
    (is_more_than_daily(schedule) && retention.keep_hourly.is_none()).then_some(
        "The schedule runs more than once a day, but the policy keeps no hourly backups. To keep them, add hourly=24 to \
         the rules in --keep.",
    )
}

/// The field for a period of `--keep`.
fn count_of<'a>(retention: &'a mut Retention, period: &str) -> Option<&'a mut Option<u32>> {
    match period {
        "latest" => Some(&mut retention.keep_latest),
        "hourly" => Some(&mut retention.keep_hourly),
        "daily" => Some(&mut retention.keep_daily),
        "weekly" => Some(&mut retention.keep_weekly),
        "monthly" => Some(&mut retention.keep_monthly),
        "annual" => Some(&mut retention.keep_annual),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    fn may_need_root(pods: &[Pod], applications: &[Application], pvc: &str) -> Option<bool> {
        access(pods, applications, pvc).map(|access| access != FileAccess::OneUser)
    }

    #[test]
    fn root_may_be_needed_unless_all_writers_share_another_user() {
        let pod = |user: Option<i64>| -> Pod {
            let container = json!({ "name": "app", "volumeMounts": [{ "name": "v", "mountPath": "/v" }] });
            let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "data" } });
            let spec = json!({ "securityContext": { "runAsUser": user }, "containers": [container], "volumes": [volume] });
            from_value(json!({ "metadata": {}, "spec": spec })).unwrap()
        };
        assert_eq!(may_need_root(&[pod(Some(0))], &[], "unused"), None);
        let stopped = [Application::from(pod(None))];
        assert_eq!(may_need_root(&[], &stopped, "data"), Some(true));
        assert_eq!(may_need_root(&[pod(Some(999))], &stopped, "data"), Some(false));

        let may_need_root = |pods: &[Pod], pvc| may_need_root(pods, &[], pvc).unwrap();
        assert!(may_need_root(&[pod(Some(0))], "data") && may_need_root(&[pod(None)], "data"));
        assert!(may_need_root(&[pod(Some(1000)), pod(Some(999))], "data"));
        assert!(!may_need_root(&[pod(Some(999)), pod(Some(999))], "data"));
        let mut restricted = pod(None);
        restricted.spec.as_mut().unwrap().security_context =
            from_value(json!({ "runAsNonRoot": true })).unwrap();
        assert!(!may_need_root(&[restricted], "data"));
    }

    #[test]
    fn default_retention_follows_the_schedule() {
        let described = |keep: &[&str], schedule: &str| {
            let keep: Vec<String> = keep.iter().map(|rule| (*rule).to_owned()).collect();
            retention(&keep, schedule, None).map(|rules| describe_retention(&rules))
        };
        assert_eq!(
            described(&[], "H 2 * * *").unwrap(),
            "3 latest, 14 daily, 8 weekly, 6 monthly"
        );
        assert!(described(&[], "@hourly").unwrap().contains("24 hourly"));
        described(&["days=30"], "@daily").unwrap_err();
    }
}
