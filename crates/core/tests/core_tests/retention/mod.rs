//! Tests of [`holdfast_core::retention`].

mod matrix;
mod rules;
mod shrink;
