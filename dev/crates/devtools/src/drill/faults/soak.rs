//! Repeats the faults in a seeded order and checks that the operator's memory and file descriptors do not grow.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::ValueEnum as _;

use super::{Environment, Fault, Run};
use crate::bench::measure::proc_mebibytes;
use crate::drill::Context;
use crate::progress::print_line;

/// The default duration.
pub const MINUTES: u64 = 30;
/// A soak of at least this duration injects every fault, however slow the machine is.
const EVERY_FAULT_MINUTES: u64 = 15;
/// Allowed growth from the first to the last third of the run.
const MAX_GROWTH_MIB: f64 = 16.0;
const MAX_GROWTH_DESCRIPTORS: f64 = 8.0;

pub(in crate::drill) fn run(context: &Context, seed: u64, minutes: u64, keep: bool) -> Result<()> {
    print_line(format!("soaking for {minutes} minutes with --seed {seed}"));
    let env = Environment::start(context, keep)?;
    let mut run = Run::start(&env)?;
    let started = Instant::now();
    let mut memory = Vec::new();
    let mut descriptors = Vec::new();
    let min_rounds = if minutes < EVERY_FAULT_MINUTES {
        3
    } else {
        Fault::value_variants().len()
    };
    for fault in sequence(seed) {
        run.round(fault);
        let (mebibytes, open) = sample(&env)?;
        print_line(format!(
            "operator after {} s: {mebibytes:.1} MiB, {open} file descriptors",
            started.elapsed().as_secs()
        ));
        memory.push(mebibytes);
        descriptors.push(open);
        if memory.len() >= min_rounds && started.elapsed() >= Duration::from_secs(60 * minutes) {
            break;
        }
    }
    run.record("flat memory", check_flat(&memory, MAX_GROWTH_MIB));
    run.record(
        "flat file descriptors",
        check_flat(&descriptors, MAX_GROWTH_DESCRIPTORS),
    );
    run.finish()
}

/// Endless shuffles of the faults.
fn sequence(seed: u64) -> impl Iterator<Item = Fault> {
    (0_u64..).flat_map(move |pass| {
        let mut faults = Fault::value_variants().to_vec();
        faults.sort_by_key(|fault| {
            BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, pass, *fault as u8))
        });
        faults
    })
}

/// Anonymous resident memory in MiB, and open file descriptors. Takes the maximum of the replicas, as the leader changes.
fn sample(env: &Environment<'_>) -> Result<(f64, f64)> {
    let mut memory = 0.0_f64;
    let mut descriptors = 0;
    for process in env.operators()? {
        memory = memory.max(proc_mebibytes(
            &format!("/proc/{}/status", process.pid),
            "RssAnon:",
        )?);
        descriptors = descriptors.max(std::fs::read_dir(format!("/proc/{}/fd", process.pid))?.count());
    }
    Ok((memory, descriptors as f64))
}

/// Compares the medians of the first and the last third of at least three samples.
fn check_flat(samples: &[f64], limit: f64) -> Result<()> {
    let median = |part: &[f64]| {
        let mut sorted = part.to_vec();
        sorted.sort_by(f64::total_cmp);
        sorted[sorted.len() / 2]
    };
    let third = samples.len() / 3;
    let growth = median(&samples[samples.len() - third..]) - median(&samples[..third]);
    ensure!(
        growth <= limit,
        "grew by {growth:.1}, more than {limit}: {samples:.1?}"
    );
    Ok(())
}
