//! Integration tests of the quota controllers against a real API server and controller manager.
//!
//! The controllers run in this process with exactly the chart's RBAC permissions. Run after `quota_keys`.

mod admission;
mod cozystack;
mod driver;
#[allow(dead_code, reason = "the target quota_keys uses the rest")]
#[path = "../quota_keys/fixture.rs"]
mod fixture;
mod history;
mod manifests;
mod operator;
mod plans;
mod records;
mod restarts;
#[allow(dead_code, reason = "the target stores uses the rest")]
#[path = "../stores/scripted.rs"]
mod scripted;
mod stores;
mod usage;
mod webhook;
