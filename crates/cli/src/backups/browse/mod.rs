//! Reads files in backups through a browse session (`docs/design/browse.md`).

pub mod compare;
pub mod download;
pub mod protocol;
pub mod session;
