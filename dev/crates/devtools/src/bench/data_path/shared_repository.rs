//! Counts the S3 requests of a Restic backup and restore in a repository that has many snapshots of another PVC.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};
use serde_json::json;
use tempfile::TempDir;

use super::repository::{Client, Operation, Repository, Setup, backup_item};
use super::{Limits, files, history};
use crate::bench::report::{Goal, Report};
use crate::progress::ProgressStep;
use crate::s3_proxy::Proxy;

const OTHER_SNAPSHOTS: usize = 3_000;

/// Backs up one changed file and restores it, in each of `runs`.
pub(super) fn measure(setup: &Setup, runs: usize, limits: &Limits) -> Result<Report> {
    let server = setup.s3.as_deref().context("the benchmark has no S3 server")?;
    let step = ProgressStep::start(format!("adding {OTHER_SNAPSHOTS} snapshots"));
    files::write_changing(&setup.source())?;
    // A repository has the same layout in a directory, which is faster to fill.
    let mut repository = Repository::create_at(setup, Client::Mover, None)?;
    let mut items = vec![backup_item("parent", &setup.source())];
    for number in 0..OTHER_SNAPSHOTS {
        let uid = format!("other-{number}");
        let source = json!({ "username": "policy", "hostname": "other", "path": "/data" });
        items.push(json!({ "uid": uid, "source": source, "readFrom": setup.source() }));
    }
    let home = TempDir::new_in(&setup.directory)?;
    repository.run_mover(home.path(), json!({ "backup": { "items": items } }))?;
    history::move_files(repository.path(), server, &repository.prefix())?;
    step.done("done");

    let proxy = Proxy::default();
    repository.endpoint = Some(proxy.listen(Ipv4Addr::LOCALHOST, server.address)?);
    let mut report = Report::default();
    for _ in 0..runs {
        files::write_changing(&setup.source())?;
        for operation in [Operation::Backup, Operation::Restore] {
            repository.measure(operation)?;
            let requests = proxy.take_traffic().requests;
            report
                .sample(format!("{operation:?}: requests"), "", requests.into())
                .goal(Goal::AtMost(limits.shared_repository_requests));
        }
    }
    Ok(report)
}
