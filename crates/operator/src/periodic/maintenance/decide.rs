//! Chooses the next step for a Maintenance. The scheduling rules are in [`holdfast_core::periodic::maintenance`].

use super::observe::Observed;
use crate::jobs::MoverJob;
use holdfast_core::periodic::maintenance::{self, MaintenanceReason, Plan};
use jiff::Timestamp;

pub enum Step<'a> {
    /// Monitor the existing Job, or record its result.
    Drive(&'a MoverJob),
    Invalid(MaintenanceReason, String),
    /// The value of an invalid `run-requested` annotation, and the error.
    RejectRequest(&'a str, &'a str),
    /// Record the next run times, then start the run that is due, if any.
    Schedule(Plan),
}

pub fn decide(observed: &Observed, now: Timestamp) -> Step<'_> {
    if let Some(job) = &observed.job {
        return Step::Drive(job);
    }
    if !observed.spec_errors.is_empty() {
        return Step::Invalid(MaintenanceReason::InvalidSpec, observed.spec_errors.join("; "));
    }
    if let Some((value, error)) = &observed.bad_request {
        return Step::RejectRequest(value, error);
    }
    let facts = observed.facts.as_ref().map_err(String::clone);
    match facts.and_then(|facts| maintenance::decide(facts, now).map_err(|error| error.to_string())) {
        Ok(plan) => Step::Schedule(plan),
        Err(error) => Step::Invalid(MaintenanceReason::InvalidSchedule, error),
    }
}
