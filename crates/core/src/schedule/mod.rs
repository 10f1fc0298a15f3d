//! Backup scheduling: cron expressions, jitter, time zones, missed runs and Snapshot names.
//!
//! A slot is a scheduled time in whole seconds, including jitter; every replica computes the same slots. Each
//! runs at most once, and several missed slots result in one run. Snapshots are named after their slot and
//! created before the status advances, so a retry after a crash cannot create duplicates.

pub mod cron;
pub mod decide;
pub mod history;
pub mod naming;
pub mod status;
pub mod timetable;

pub use cron::ScheduleError;
pub use decide::{Concurrency, MAX_POLICIES, Runs, ScheduleFacts, SchedulePlan, ScheduleWait, Turn, decide};
pub use naming::{selected_name, snapshot_name, target_name};
pub use timetable::{Timetable, zone_name};
