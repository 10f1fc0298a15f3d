//! Tests of the backup controllers against an in-memory fake API server.
#![allow(clippy::unwrap_used)]

mod backup;
mod catalog;
mod conformance;
mod deletion;
mod fixture;
mod jobs;
mod kopiur;
mod manifests;
mod periodic;
mod pins;
mod purge;
mod quota;
mod recycle_bin;
mod repository;
mod restore;
mod retention;
mod runtime;
mod schedule;
mod server;
mod sweep;
mod uploaded_bytes;

use holdfast_fakecluster::api as fake_api;
