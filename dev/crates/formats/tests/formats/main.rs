//! The tests of stored formats. Their module has a name by which `cargo xtask test` can select them.
#![allow(clippy::unwrap_used, missing_docs)]

mod recorded_formats;
