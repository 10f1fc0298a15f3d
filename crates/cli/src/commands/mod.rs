//! One module for each command: its `Args`, and a `run` function that returns the text for standard output.
//!
//! Commands do not import each other, except that `restore --all` calls `rollback`. What they share is in modules such
//! as [`crate::client`] and [`crate::terminal`].

pub mod accept;
pub mod approve;
pub mod backup;
pub mod browse;
pub mod completion;
pub mod deletions;
pub mod doctor;
pub mod forecast;
pub mod init;
pub mod logs;
pub mod notify;
pub mod protect;
pub mod purge;
pub mod quota;
pub mod restore;
pub mod rollback;
pub mod snapshots;
pub mod status;
pub mod suspend;
pub mod undelete;
pub mod verify;
pub mod version;
