//! Long scenarios, which only `cargo xtask test --full` runs.

mod tenants;
mod data;
