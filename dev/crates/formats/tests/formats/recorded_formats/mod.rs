//! Opens every recorded format of stored data with this version (`dev/README.md#recorded-formats`).
//!
//! If a test here fails, users' data would no longer open. Change the code or add a migration, and never the recording.

mod installation;
mod maintenance;
mod movers;
mod reconcilers;
mod recording;
mod records;
mod restores;
mod tags;
