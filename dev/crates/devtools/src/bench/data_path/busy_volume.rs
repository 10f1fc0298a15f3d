//! Measures what a backup pays for checking the files that were written shortly before the previous backup's copy
//! (`docs/design/engines.md#stale-contents-in-a-copy`).

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_protocol::metadata::VolumeRead;
use jiff::{SignedDuration, Timestamp};

use super::files;
use super::repository::{Client, Repository, Setup};
use crate::bench::report::Report;
use crate::s3_proxy::Proxy;

const FILE_BYTES: u32 = 256 << 10;
/// The mover compares the files that were written within this time before a copy.
const MARGIN: SignedDuration = SignedDuration::from_mins(15);
/// More than the resolution of file times.
const CLOCK_TICK: Duration = Duration::from_millis(50);

/// What the previous backup has read.
#[derive(Clone, Copy)]
enum Parent {
    Live,
    Copy,
    /// The next backup reads every file, as it does after it has found a stale one.
    Unknown,
}

/// A tenth of `count` files is written just before the previous backup, and half of those again before the measured one.
pub(super) fn measure(setup: &Setup, count: u32, runs: usize) -> Result<Report> {
    let write = |count| files::write_many(&setup.source(), 0..count, |_| FILE_BYTES as usize);
    let percent = |bytes: f64| 100.0 * bytes / (f64::from(count) * f64::from(FILE_BYTES));

    write(count)?;
    let mut repository = Repository::create(setup, Client::Mover)?;
    repository.back_up_as(Some(VolumeRead::Live))?;

    let proxy = Proxy::default();
    let server = repository.endpoint.context("the benchmark has no S3 server")?;
    repository.endpoint = Some(proxy.listen(Ipv4Addr::LOCALHOST, server)?);

    let mut report = Report::default();
    for _ in 0..runs {
        let mut baseline = None;
        for (name, parent) in [
            ("After a live backup", Parent::Live),
            ("After a copy", Parent::Copy),
            ("Reading every file", Parent::Unknown),
        ] {
            let read = match parent {
                Parent::Live => Some(VolumeRead::Live),
                // A file's ctime cannot be set, so a later time for the copy makes the other files old.
                Parent::Copy => Some(VolumeRead::CopiedAfter(Timestamp::now() + MARGIN)),
                Parent::Unknown => None,
            };
            std::thread::sleep(CLOCK_TICK);
            write(count / 10)?;
            repository.back_up_as(read)?;
            write(count / 20)?;

            proxy.take_traffic();
            let read_before = bytes_read()?;
            let seconds = repository.back_up_as(Some(VolumeRead::Live))?.seconds;
            let read_bytes = bytes_read()? - read_before;
            let traffic = proxy.take_traffic();

            report.sample(format!("{name}: read / volume"), "%", percent(read_bytes));
            report.sample(
                format!("{name}: download / volume"),
                "%",
                percent(traffic.downloaded_bytes as f64),
            );
            report.sample(format!("{name}: requests"), "", traffic.requests.into());
            report.sample(format!("{name}: time"), "s", seconds);
            match baseline {
                None => baseline = Some(seconds),
                Some(baseline) => {
                    report.sample(
                        format!("{name}: time / after a live backup"),
                        "x",
                        seconds / baseline,
                    );
                }
            }
        }
    }
    Ok(report)
}

/// The bytes that this process and its ended descendants have read: `rchar` of proc_pid_io(5).
fn bytes_read() -> Result<f64> {
    let counters = std::fs::read_to_string("/proc/self/io")?;
    let value = counters.lines().find_map(|line| line.strip_prefix("rchar: "));
    Ok(value.context("/proc/self/io has no rchar")?.parse()?)
}
