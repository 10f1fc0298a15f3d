//! Checks and provides the Secrets and CA bundle with which a Job reaches its repository.

pub(super) mod ca_bundle;
pub(super) mod mirror;
pub(super) mod prerequisites;
pub mod projection;
