//! Tests of startup and fault isolation of the whole operator.

pub mod foreign;
pub mod logs;
pub mod start;
pub mod tenant_faults;
pub mod uninstalled;
