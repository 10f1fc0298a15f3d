//! The steps of a backup that both engines share: validating the request, and inspecting the volume before it is read.

pub(crate) mod changes;
pub(crate) mod databases;
pub(crate) mod exclusions;
pub(crate) mod missing;
pub(crate) mod read_error;
pub(crate) mod request;
pub mod sample;
pub mod savings;
pub(crate) mod stale;
pub(crate) mod stored;
pub mod survey;
