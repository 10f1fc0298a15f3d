//! Tests of [`holdfast_core::schedule`].

mod clock;
mod decide;
mod history;
