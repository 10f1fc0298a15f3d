//! Integration tests of the API types and their validation.
#![allow(clippy::unwrap_used)]

mod cozystack;
mod drivers;
mod newer_values;
mod validation;
