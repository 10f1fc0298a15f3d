//! Tests of the snapshot deletion decision. `cargo xtask test` checks that every numbered case has a
//! `case_NN` test. `invariant_N` refers to the invariants in `docs/design.md` section 8.
//!
//! Design decisions that individual cases depend on:
//! - 14: a deletion in an unreadable namespace counts toward the threshold but is not submitted.
//! - 22: a future acknowledgement is clamped once, to `min(value, max(now, newest pending))`.
//! - 27: a hold remains when the count drops below the threshold.
//! - 28, 66: the requeue interval is at most 15 s. 49: handled by rule 3.
//! - 51 to 58: only deletions known to be eligible are submitted; no Snapshot acts as a trigger.
//! - 61, 62: the quiet window starts when the operator first sees the deletion, and a full batch does not
//!   shorten it.
//!
//! Cases 4, 5, 10 and 12 (the contents of [`DeletionQueue::members`]), 59, 66, 68 to 76, 82 and 84 to 87 need
//! the operator or the mover. Cases 78 and 79 are covered only up to the decision.

mod ack;
mod active_job;
mod batch;
mod breaker;
mod exclusive;
mod exhaustive;
mod guard;
mod message_text;
mod names;
mod properties;
mod scenarios;
mod split;
mod support;
mod verification;

#[cfg(doc)]
use holdfast_core::deletion::DeletionQueue;
