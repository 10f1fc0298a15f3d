//! Integration tests of the API types and their validation.
#![allow(clippy::unwrap_used)]

mod cozystack;
mod newer_values;
mod validation;
