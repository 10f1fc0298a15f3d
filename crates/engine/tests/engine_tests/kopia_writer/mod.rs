//! Tests the backups that Holdfast writes into a Kopia repository. The real kopia is their judge.

mod first_reading;
mod gate;
mod interruptions;
mod long_backups;
mod names;
mod other_clients;
mod properties;
mod races;
mod setup;
