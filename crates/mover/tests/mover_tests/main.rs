//! Integration tests that run the `holdfast-mover` binary as a Job would.
#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm, missing_docs)]

mod batch_of_200;
mod block;
mod browse;
mod bucket;
mod central;
mod data_check;
mod ext4;
mod failed_backups;
mod faults;
mod file_servers;
mod known_damage;
mod kopia;
mod kopia_commands;
mod kopia_index;
mod listing;
mod object_lock;
mod operations;
mod outages;
mod pins;
mod privileged;
mod replication;
mod requests;
mod restic_key;
mod restic_locks;
mod restores;
mod resume;
mod rollback;
mod s3_servers;
mod source_scan;
mod stale;
mod stalls;
mod support;
mod sweep;
mod verify;
mod volumes;
