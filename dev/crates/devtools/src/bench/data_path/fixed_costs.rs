//! Runs the parts `requests` and `commands`, which measure operations that move almost no data. The parts share one S3
//! server, one cluster, and one repository of 500 snapshots for each engine.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use anyhow::{Context as _, Result};

use super::commands::Cluster;
use super::repository::Repository;
use super::{ENGINES, Limits, history, requests, set_up, start_s3};
use crate::bench::harness::Harness;

/// Runs the selected parts, with their files in `scratch`.
pub fn run(harness: &Harness, limits: &Limits, scratch: &Path) -> Result<()> {
    let mut setups = Vec::new();
    let mut server = None;
    for (name, engine) in ENGINES {
        let needs_s3 = harness.selected(&requests_part(name)) || harness.selected(&commands_part("s3", name));
        if (needs_s3 || harness.selected(&commands_part("pvc", name)))
            && let Some(mut setup) = set_up(harness, engine, scratch)?
        {
            if needs_s3 && server.is_none() {
                server = Some(Rc::new(start_s3(scratch)?));
            }
            setup.s3 = if needs_s3 { server.clone() } else { None };
            setups.push((name, setup));
        }
    }
    let mut repositories = BTreeMap::new();
    for (name, setup) in &setups {
        let mut repository = setup.s3.as_ref().map(|_| history::create(setup)).transpose()?;
        let part = requests_part(name);
        if harness.selected(&part)
            && let Some(repository) = &mut repository
        {
            let report = requests::measure(repository, harness.runs, limits).context(part.clone())?;
            harness.finish(&part, &report);
        }
        repositories.insert(*name, repository);
    }
    tokio::runtime::Runtime::new()?.block_on(Box::pin(run_commands(harness, limits, &repositories)))
}

/// Runs the `commands` parts for each engine in `repositories`, with its S3 repository if a selected part needs one.
async fn run_commands(
    harness: &Harness,
    limits: &Limits,
    repositories: &BTreeMap<&str, Option<Repository<'_>>>,
) -> Result<()> {
    let mut parts = Vec::new();
    for (engine, repository) in repositories {
        parts.push((commands_part("pvc", engine), engine, None));
        parts.push((commands_part("s3", engine), engine, repository.as_ref()));
    }
    parts.retain(|(part, ..)| harness.selected(part));
    if parts.is_empty() {
        return Ok(());
    }
    let cluster = Cluster::start(harness, None).await?;
    for (part, engine, existing) in parts {
        let report = async {
            cluster
                .protect(engine, existing)
                .await?
                .measure(harness.runs, limits)
                .await
        }
        .await;
        harness.defer_error(report.map(|report| harness.finish(&part, &report)).context(part));
    }
    Ok(())
}

fn requests_part(engine: &str) -> String {
    format!("data-path/requests-{engine}")
}

fn commands_part(storage: &str, engine: &str) -> String {
    format!("data-path/commands-{storage}-{engine}")
}
