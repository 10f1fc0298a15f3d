//! The SnapshotSchedule that the plugin gives a policy by default.

use holdfast_api::schedule::ScheduleTimes;
use holdfast_api::shared::PolicyRef;
use holdfast_api::{SnapshotPolicy, SnapshotSchedule, SnapshotScheduleSpec};
use holdfast_core::schedule::cron;
use kube::ResourceExt as _;

use crate::client::objects;

/// Daily, at a stable minute between 02:00 and 03:00.
pub const NIGHTLY: &str = "H 2 * * *";

/// The default schedule in words, and any other as it is written.
pub fn describe_schedule(cron: &str) -> &str {
    if cron == NIGHTLY {
        "daily between 02:00 and 03:00"
    } else {
        cron
    }
}

/// Whether the schedule creates Snapshots for the policy.
pub fn schedules(schedule: &SnapshotSchedule, policy: &SnapshotPolicy) -> bool {
    if schedule.metadata.namespace != policy.metadata.namespace {
        return false;
    }

    let spec = &schedule.spec;
    let names_policy = spec
        .policy_ref
        .as_ref()
        .is_some_and(|named| named.name == policy.name_any());
    names_policy
        || spec
            .policy_selector
            .as_ref()
            .is_some_and(|selector| selector.selects(policy.labels()))
}

/// Whether the cron expression is valid and can run more than once a day.
pub fn is_more_than_daily(schedule: &str) -> bool {
    cron::interval(schedule).is_some_and(|seconds| seconds < 24 * 3600)
        || cron::substitute(schedule, "").is_ok_and(|fields| {
            let mut minute_and_hour = fields.split(' ').take(2);
            minute_and_hour.any(|field| field.parse::<u8>().is_err())
        })
}

/// A new schedule that has the name of its policy, and runs it every night.
pub fn nightly(namespace: &str, policy: &str) -> SnapshotSchedule {
    SnapshotSchedule {
        metadata: objects::metadata(namespace, policy),
        spec: SnapshotScheduleSpec {
            policy_ref: Some(PolicyRef {
                name: policy.to_owned(),
                namespace: None,
            }),
            schedule: ScheduleTimes {
                cron: NIGHTLY.to_owned(),
                ..ScheduleTimes::default()
            },
            ..SnapshotScheduleSpec::default()
        },
        status: None,
    }
}
