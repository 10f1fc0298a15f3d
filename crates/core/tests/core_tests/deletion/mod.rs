//! Tests of the snapshot deletion decision.
//!
//! `invariant_N` refers to the invariants in `docs/design.md#invariants`.

mod ack;
mod active_job;
mod batch;
mod bin;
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

#[cfg(doc)]
use holdfast_core::deletion::DeletionQueue;
