//! Tests of the batches in which snapshot data is deleted.

mod active_job;
mod batch;
mod exclusive;
mod expired;
mod names;
mod split;
