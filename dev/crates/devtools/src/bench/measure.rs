//! Measures the memory and CPU use of a process, and the duration of a LIST request without client-side decoding.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::AsyncBufReadExt as _;
use kube::Client;
use kube::api::ListParams;
use kube::core::Request;

use crate::cluster::Process;

/// The highest resident memory of a process since it started, in MiB.
pub fn peak_mebibytes(pid: u32) -> Result<f64> {
    proc_mebibytes(&format!("/proc/{pid}/status"), "VmHWM:")
}

/// Reads a line such as `VmRSS: 1024 kB` from a file in `/proc`, in MiB.
pub fn proc_mebibytes(file: &str, key: &str) -> Result<f64> {
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {file}"))?;
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(key)?.strip_suffix(" kB"));
    Ok(value
        .with_context(|| format!("{file} has no {key}"))?
        .trim()
        .parse::<f64>()?
        / 1024.0)
}

/// The percentage of one core that a process uses during the next second.
pub async fn cpu_percent(pid: u32) -> Result<u64> {
    let gone = || format!("process {pid} is not running");
    let process = Process::observe("measured", pid.try_into()?).with_context(gone)?;
    let read = || process.cpu_ticks().with_context(gone);
    let before = read()?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    Ok(read()? - before)
}

/// The cost of reading a whole collection.
pub struct RawList {
    pub seconds: f64,
    pub bytes: usize,
}

/// Lists the custom resources at `path` (`/apis/<group>/<version>/<plural>`) in pages of 500, as kubectl and the
/// operator do, and discards the bytes. No client that needs every object can start sooner with such pages.
pub async fn raw_list(client: &Client, path: &str) -> Result<RawList> {
    let started = Instant::now();
    let mut params = ListParams::default().limit(500);
    let mut bytes = 0;
    let mut page = Vec::new();
    loop {
        let mut body = Box::pin(client.request_stream(Request::new(path).list(&params)?).await?);
        page.clear();
        while let chunk @ [_, ..] = body.fill_buf().await? {
            let length = chunk.len();
            page.extend_from_slice(chunk);
            body.consume_unpin(length);
        }
        bytes += page.len();
        match continue_token(&page)?.as_str() {
            "" => {
                return Ok(RawList {
                    seconds: started.elapsed().as_secs_f64(),
                    bytes,
                });
            }
            token => params = params.continue_token(token),
        }
    }
}

/// The keys of a custom resource list are sorted, so its metadata is at the end.
fn continue_token(page: &[u8]) -> Result<String> {
    let tail = String::from_utf8_lossy(&page[page.len().saturating_sub(2048)..]);
    let (_, rest) = tail
        .rsplit_once(r#""continue":""#)
        .with_context(|| format!("the list does not end with its metadata: {tail}"))?;
    Ok(rest.split('"').next().unwrap_or_default().to_owned())
}
