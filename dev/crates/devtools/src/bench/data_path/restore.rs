//! Counts the S3 requests of a restore of many small files, and measures how a restore's memory grows with the number of
//! files.

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context as _, Result};

use super::repository::{Client, Operation, Repository, Setup};
use super::{Limits, files, start_s3};
use crate::bench::report::{Goal, Report};
use crate::s3_proxy::Proxy;

pub const FILES: u32 = 5_000;
pub const FILE_BYTES: usize = 20_000;

/// Restores 100 MB in 5,000 files, first on an idle machine and then with a busy thread for each core. The proxy adds
/// no latency, because a fast server receives the most requests from a client that races with its prefetching.
pub fn requests(mut setup: Setup, runs: usize, limits: &Limits) -> Result<Report> {
    setup.s3 = Some(Rc::new(start_s3(setup.directory.path())?));
    files::write_many(&setup.source(), 0..FILES, |_| FILE_BYTES)?;
    let mut repository = Repository::create(&setup, Client::Mover)?;
    repository.measure(Operation::Backup)?;
    let proxy = Proxy::default();
    let server = repository.endpoint.context("the repository is not on S3")?;
    repository.endpoint = Some(proxy.listen(Ipv4Addr::LOCALHOST, server)?);
    let mut report = Report::default();
    for _ in 0..runs {
        for (load, threads) in [
            ("idle", 0),
            ("all cores busy", thread::available_parallelism()?.get()),
        ] {
            let usage = with_busy_threads(threads, || repository.measure(Operation::Restore))?;
            report
                .sample(format!("Requests, {load}"), "", proxy.take_count().into())
                .goal(Goal::AtMost(limits.restore_requests));
            report.sample(format!("Time, {load}"), "s", usage.seconds);
        }
    }
    Ok(report)
}

fn with_busy_threads<T>(threads: usize, work: impl FnOnce() -> T) -> T {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        result
    })
}

/// Restores `count` files of 16 bytes from a directory, and then three times as many.
pub fn memory(setup: &Setup, count: u32, runs: usize) -> Result<Report> {
    let mut report = Report::default();
    let mut repository = Repository::create(setup, Client::Mover)?;
    let mut peaks = [0.0_f64; 2];
    for (numbers, peak) in [0..count, count..3 * count].into_iter().zip(&mut peaks) {
        let name = format!("Peak memory with {} files", numbers.end);
        files::write_many(&setup.source(), numbers, |_| 16)?;
        repository.measure(Operation::Backup)?;
        for _ in 0..runs {
            let mebibytes = repository.measure(Operation::Restore)?.mebibytes;
            report.sample(&name, "MiB", mebibytes);
            *peak = peak.max(mebibytes);
        }
    }
    let kibibytes = (peaks[1] - peaks[0]) * 1024.0 / f64::from(2 * count);
    report.sample("Memory for each further file", "KiB", kibibytes);
    Ok(report)
}
