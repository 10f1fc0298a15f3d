//! Chooses, follows, browses and deletes backups.

pub mod approval;
pub mod browse;
pub mod candidates;
pub mod catalog;
pub mod deletions;
pub mod dumps;
pub mod history;
pub mod larger_pvc;
pub mod order;
pub mod progress;
pub mod proposal;
pub mod quota;
pub mod restore_user;
pub mod retention;
pub mod running;
pub mod runs;
pub mod selected_policy;
pub mod selection;
pub mod snapshots;
pub mod stored_size;
pub mod unmanaged;
