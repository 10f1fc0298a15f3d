//! Tests of [`holdfast_core::catalog`].

mod adopt;
