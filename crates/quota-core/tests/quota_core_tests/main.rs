//! Tests of the pure backup quota logic in `holdfast_quota_core`.
#![allow(clippy::unwrap_used)]
#![allow(
    clippy::disallowed_methods,
    reason = "the environment selects the size of a simulation"
)]

mod admission;
mod amount;
mod capability;
mod convert;
mod identity;
mod inventory;
mod ledger;
mod prefixes;
mod properties;
mod publish;
mod recycle_bin;
mod runs;
mod snapshots;
mod support;
mod table;
mod tenancy;
