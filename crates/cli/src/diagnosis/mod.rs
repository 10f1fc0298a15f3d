//! Finds problems in a cluster or in manifests, each with the commands that address it.
//!
//! Only [`inventory`] and [`operator`] access the cluster. [`health`] collects what the operator has published about each
//! PVC, [`checks`] turn that and the other objects into findings, `remedies` add the commands, and [`causes`] keeps one
//! finding for each cause.

pub mod causes;
pub mod checks;
mod finding;
pub mod health;
pub mod index;
pub mod inventory;
pub mod manifests;
pub mod operator;
mod remedies;
pub mod report;
pub mod servers;
pub mod stopped;
#[cfg(test)]
mod tests;
pub mod unmanaged;

pub use self::finding::{Finding, FindingReason, Message, Related, Risk, Severity, Step};
pub use self::remedies::{back_up_as_root, take_over};
