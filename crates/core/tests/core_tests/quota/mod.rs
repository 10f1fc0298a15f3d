//! Tests of the pure backup quota logic in `holdfast_core::quota`.

mod admission;
mod amount;
mod capability;
mod history;
mod identity;
mod inventory;
mod ledger;
mod prefixes;
mod publish;
mod runs;
mod snapshots;
mod support;
mod table;
mod tenancy;
