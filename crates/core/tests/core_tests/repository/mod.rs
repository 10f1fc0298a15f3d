//! Tests of [`holdfast_core::repository`].

mod health;
mod managed_maintenance;
