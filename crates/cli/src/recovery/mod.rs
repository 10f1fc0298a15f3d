//! Finds what a repository has and the cluster lacks (`docs/design/recovery.md`).

pub mod choice;
pub mod elsewhere;
pub mod missing;
pub mod namespace;
pub mod plan;
pub mod protection;
pub mod review;
pub mod storage;
pub mod write;
