//! `kubectl holdfast ls`: lists the files in a backup.
//!
//! The plugin never sees repository credentials. It creates a Restore with the target `listing`, reads the list
//! from the Job's log and deletes the Restore. A user can therefore list only backups that they may restore.

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::{Restore, names};
use holdfast_protocol::files::{File, Line};
use jiff::SignedDuration;
use kube::ResourceExt as _;
use kube::api::DeleteParams;
use serde_json::json;

use crate::connect::{Connection, scoped};
use crate::failure::{Code, failure};
use crate::logs;
use crate::output::{Output, cell, table};
use crate::source::Selection;
use crate::style::bytes;
use crate::submit::{self, Run as _};

const EXAMPLES: &str = "Runs a short Job, and needs permission to create Restores and read pod logs.

Examples:
  kubectl holdfast ls photos
  kubectl holdfast ls photos 2025 --at 2d
  kubectl holdfast ls snapshot/photos-x7k2p -R | grep cat";

/// Arguments of `ls`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    backup: Selection,
    /// Directory or file, relative to the volume's root.
    #[arg(default_value = "/")]
    path: String,
    /// List subdirectories too.
    #[arg(short = 'R', long)]
    recursive: bool,
    /// How long to wait for the Job.
    #[arg(long, default_value = "10m", value_name = "DURATION")]
    timeout: SignedDuration,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// Runs `ls`.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let mut spec = args.backup.resolve(connection).await?.spec;
    spec["target"] = json!({ "listing": { "path": args.path, "recursive": args.recursive } });
    // The repository's defaults could delete the log before it is read.
    spec["mover"]["ttlSecondsAfterFinished"] = json!(300);
    let manifest = json!({
        "apiVersion": names::API_VERSION,
        "kind": "Restore",
        "metadata": { "generateName": "ls-", "namespace": connection.namespace },
        "spec": spec,
    });
    let restore: Restore = submit::create(connection, &manifest, false).await?;
    let name = restore.name_any();
    let log = tokio::select! {
        log = read_log(connection, restore, args.timeout) => log,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
    };
    let api = scoped::<Restore>(connection, Some(&connection.namespace));
    if let Err(error) = api.delete(&name, &DeleteParams::background()).await {
        eprintln!("warning: cannot delete the temporary Restore {name}: {error}");
    }
    let (files, truncated) = parse(&log?)?;
    let text = render(&files, args.output)?;
    if truncated {
        crate::print(&text)?;
        return Err(failure(
            Code::Partial,
            format!("only {} entries are shown: list a subdirectory", files.len()),
        ));
    }
    Ok(text)
}

async fn read_log(connection: &Connection, restore: Restore, timeout: SignedDuration) -> Result<String> {
    let restore = submit::wait(connection, restore, submit::deadline(timeout), false).await?;
    ensure!(
        restore.outcome() == Some(true),
        "cannot list the files: {}",
        submit::message(&restore)
    );
    let uids = [restore.uid().unwrap_or_default()];
    let pod = logs::newest_pod(connection, Some(&connection.namespace), &uids)
        .await?
        .context("the Job's pod was deleted before its log was read: try again")?;
    let mut log = String::new();
    logs::read(connection, &pod, Default::default(), |line| {
        log.push_str(line);
        Ok(())
    })
    .await?;
    Ok(log)
}

/// Returns the entries sorted by path, and whether the Job omitted some. Fails if log lines are missing.
fn parse(log: &str) -> Result<(Vec<File>, bool)> {
    let mut files: Vec<File> = Vec::new();
    for line in log
        .lines()
        .filter_map(|line| serde_json::from_str::<Line>(line).ok())
    {
        match line {
            Line::File(file) => files.push(file),
            Line::End { entries, truncated } if entries == files.len() => {
                files.sort_by(|a, b| a.path.split('/').cmp(b.path.split('/')));
                return Ok((files, truncated));
            }
            Line::End { .. } => break,
        }
    }
    bail!("the Job's log is incomplete, probably because the node rotated it: list a smaller directory")
}

fn render(files: &[File], output: Output) -> Result<String> {
    if output.is_structured() {
        return output.serialize(&files);
    }
    let wide = output == Output::Wide;
    let columns = [
        ("TYPE", wide),
        ("MODE", wide),
        ("OWNER", wide),
        ("SIZE", true),
        ("MODIFIED", true),
        ("PATH", true),
    ];
    let rows = files.iter().map(|file| {
        [
            file.kind.clone(),
            format!("{:04o}", file.mode),
            format!("{}:{}", file.uid, file.gid),
            cell((file.kind == "file").then(|| bytes(file.size))),
            cell(file.modified.map(|time| format!("{time:.0}"))),
            format!("{}{}", file.path, if file.kind == "directory" { "/" } else { "" }),
        ]
    });
    Ok(table(columns, rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_log_is_not_shown_as_a_complete_list() {
        let file = r#"{"file":{"path":"a","type":"file","size":1,"mode":420,"uid":0,"gid":0}}"#;
        let end = r#"{"end":{"entries":1,"truncated":true}}"#;
        let (files, truncated) = parse(&format!("connected\n{file}\n{end}\n")).unwrap();
        assert_eq!((files.len(), truncated), (1, true));
        parse(file).expect_err("the end is missing");
        parse(end).expect_err("the start is missing");
    }
}
