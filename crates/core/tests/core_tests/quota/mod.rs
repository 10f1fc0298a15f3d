//! Tests of the pure backup quota logic in `holdfast_core::quota`.
//!
//! Names starting with `case_` refer to the numbered acceptance cases, whose coverage
//! `xtask/src/checks/quota_cases.rs` checks. Cases that need an API server are in the operator's tests.
//!
//! The design deliberately differs from some cases. Ledger 6: deletions are verified first. Ledger 8: there
//! is no single ledger object. Ledger 9 and 23: a smaller reported size does not lower the charge. Ledger 15
//! and 25: records outlive their namespace. Webhook 2: exactly one job is admitted.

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
