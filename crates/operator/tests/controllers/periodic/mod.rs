//! Tests of maintenance, verification and replication.

pub mod maintenance;
pub mod replication;
pub mod verification;

use crate::fixture::Fixture;
use holdfast_runtime::clock::Clock;
use jiff::SignedDuration;

/// Moves the operator's clock forward and stops it there.
pub fn advance_clock(fixture: &mut Fixture, minutes: i64) {
    let now = fixture.ctx.clock.now() + SignedDuration::from_mins(minutes);
    fixture.ctx.clock = Clock::new(move || now);
}
