//! Rules of the Repository and ClusterRepository controller.

pub mod health;
pub mod managed_maintenance;
