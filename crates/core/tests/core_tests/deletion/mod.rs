//! Tests of the snapshot deletion decision.
//!
//! `invariant_N` refers to the invariants in `docs/design.md#invariants`.

mod ack;
mod breaker;
mod exhaustive;
mod guard;
mod message_text;
mod properties;
mod scenarios;
pub mod support;
