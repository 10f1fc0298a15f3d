//! Runs the commands that the documentation shows, and checks or updates their output (`CONTRIBUTING.md#pages`).
//!
//! [`Page`] is the only parser of the pages. A [`Replay`] compares a page with what its commands print. The plugin's tests
//! run those commands in a simulated cluster, and a [`Shell`] runs them on a real one.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod output;
mod page;
mod replay;
mod shell;
mod situations;

pub use output::without_progress;
pub use page::{Block, Command, Page, Place, checkout};
pub use replay::{Replay, Step};
pub use shell::Shell;
