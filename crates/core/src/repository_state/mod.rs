//! Rules for the state of a repository that several controllers share.

pub mod lock;
