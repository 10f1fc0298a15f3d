//! State of a backup repository that several controllers share: who may access it, which Jobs may run on it, when it
//! is scanned, whether it is damaged, and which snapshots were recently deleted or retained.

pub mod access;
pub mod acknowledgement;
pub mod adoption;
pub mod backups;
pub mod batch_log;
pub mod binned;
pub mod damage;
pub mod journal;
pub mod lease;
pub mod lock;
pub mod long_backups;
pub mod ownership;
pub mod prune;
pub mod scan;
pub mod snapshot_status;
pub mod status;
pub mod storage;
pub mod usage;
