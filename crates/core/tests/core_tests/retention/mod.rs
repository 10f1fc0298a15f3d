//! Tests of [`holdfast_core::retention`].

mod doubtful;
mod matrix;
mod reapply;
mod rules;
mod shrink;
pub mod source;
