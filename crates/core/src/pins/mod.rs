//! Snapshot pins: markers stored in the repository that exempt a snapshot from retention.
//!
//! Holdfast honors pins from other clients but removes only its own. Pinning changes a snapshot's ID;
//! [`resolve_id()`] finds the new one.

mod decide;
mod resolve_id;

pub use decide::{Hold, PinFacts, PinReason, PinStep, Seen, decide};
pub use resolve_id::{Found, Recorded, TaggedObject, resolve_id};
