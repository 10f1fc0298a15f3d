//! Resolves a SnapshotSchedule's time zone and jitter, which default to `spec.scheduleDefaults` of its
//! policies' repositories.
//!
//! Conflicting defaults are ignored and reported. While no repository exists, the previous values stay, so
//! that re-creating a repository does not move the next run.

use crate::cache::keys;
use crate::context::Context;
use holdfast_api::repository::ScheduleDefaults;
use holdfast_api::schedule::{ScheduleTimes, Slot};
use holdfast_api::{SnapshotPolicy, SnapshotSchedule};
use std::sync::Arc;

/// The effective time zone and jitter.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Effective {
    /// IANA time zone. `None` means UTC.
    pub timezone: Option<String>,
    /// Maximum delay, as a duration string.
    pub jitter: Option<String>,
    /// Whether either value comes from a repository.
    pub inherited: bool,
    /// Unset fields whose repository defaults conflict.
    pub conflicting: Vec<&'static str>,
}

/// Resolves the effective values.
pub fn effective(ctx: &Context, schedule: &SnapshotSchedule, policies: &[Arc<SnapshotPolicy>]) -> Effective {
    let known: Vec<ScheduleDefaults> = policies
        .iter()
        .flat_map(|policy| keys::repositories(policy))
        .filter_map(|key| {
            let view = ctx.cache.repository(&key)?;
            Some(view.spec.schedule_defaults.clone().unwrap_or_default())
        })
        .collect();

    let recorded = schedule.status.as_ref().and_then(|s| s.next_schedule.as_ref());
    merged(&schedule.spec.schedule, &known, recorded)
}

fn merged(times: &ScheduleTimes, known: &[ScheduleDefaults], recorded: Option<&Slot>) -> Effective {
    let mut effective = Effective {
        timezone: times.timezone.clone(),
        jitter: times.jitter.clone(),
        ..Effective::default()
    };

    if effective.timezone.is_none() {
        let defaults = known.iter().map(|defaults| defaults.timezone.as_deref());
        let previous = recorded.and_then(|slot| slot.timezone.as_deref());
        effective.timezone = effective.inherit("timezone", defaults, previous);
    }
    if effective.jitter.is_none() {
        let defaults = known.iter().map(|defaults| defaults.jitter.as_deref());
        let previous = recorded.and_then(|slot| slot.jitter.as_deref());
        effective.jitter = effective.inherit("jitter", defaults, previous);
    }
    effective
}

impl Effective {
    /// Returns the value of an unset `field`, given the default of each repository, and records where it came from.
    fn inherit<'a>(
        &mut self,
        field: &'static str,
        mut defaults: impl Iterator<Item = Option<&'a str>>,
        previous: Option<&str>,
    ) -> Option<String> {
        let Some(first) = defaults.next() else {
            return previous.map(str::to_owned);
        };
        if defaults.any(|other| other != first) {
            self.conflicting.push(field);
            return None;
        }

        self.inherited |= first.is_some();
        first.map(str::to_owned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn get(
        overrides: Value,
        known: &[Value],
        recorded: Option<Value>,
    ) -> (Option<String>, Option<String>, usize) {
        let mut times = json!({ "cron": "0 3 * * *" });
        for (key, value) in overrides.as_object().unwrap() {
            times[key] = value.clone();
        }
        let times = serde_json::from_value(times).unwrap();
        let known: Vec<ScheduleDefaults> = known
            .iter()
            .map(|d| serde_json::from_value(d.clone()).unwrap())
            .collect();
        let recorded: Option<Slot> = recorded.map(|slot| serde_json::from_value(slot).unwrap());
        let found = merged(&times, &known, recorded.as_ref());
        (found.timezone, found.jitter, found.conflicting.len())
    }

    #[test]
    fn schedule_overrides_repository_defaults() {
        let berlin = json!({ "timezone": "Europe/Berlin", "jitter": "5m" });
        let text = |t: &str| Some(t.to_owned());
        assert_eq!(
            get(json!({}), std::slice::from_ref(&berlin), None),
            (text("Europe/Berlin"), text("5m"), 0)
        );
        assert_eq!(
            get(json!({ "timezone": "UTC" }), std::slice::from_ref(&berlin), None),
            (text("UTC"), text("5m"), 0)
        );
        assert_eq!(get(json!({}), &[json!({})], None), (None, None, 0));
        assert_eq!(
            get(json!({}), &[berlin.clone(), json!({ "jitter": "5m" })], None),
            (None, text("5m"), 1),
            "they disagree about the time zone: UTC"
        );
        assert_eq!(
            get(
                json!({ "timezone": "UTC" }),
                &[berlin, json!({ "jitter": "5m" })],
                None
            )
            .2,
            0,
            "an overridden default cannot conflict"
        );
    }

    #[test]
    fn previous_values_stay_while_no_repository_exists() {
        let slot = json!({ "at": "2026-01-01T02:00:00Z", "timezone": "Europe/Berlin" });
        assert_eq!(
            get(json!({}), &[], Some(slot)),
            (Some("Europe/Berlin".to_owned()), None, 0)
        );
    }
}
