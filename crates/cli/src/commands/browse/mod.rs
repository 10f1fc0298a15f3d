//! `kubectl holdfast ls`, `cat`, `download`, `find` and `diff`: read files in backups without restoring them.

pub mod render;
#[cfg(all(test, unix))]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use holdfast_core::command::Command;
use holdfast_core::history::{Entry, Place};
use holdfast_protocol::browse::{Backup, Change, File, Kind};
use jiff::{SignedDuration, Timestamp};

use crate::backups::browse::compare::{self, Evidence};
use crate::backups::browse::download::Download;
use crate::backups::browse::protocol::{Client, Depth, Missing, Sink, Versions};
use crate::backups::browse::session::{self, Sessions};
use crate::backups::candidates::writer;
use crate::backups::proposal::Pvcs;
use crate::backups::selected_policy::SelectedPolicy;
use crate::backups::selection::{SelectedBackup, Selection, names, parse_at};
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::failure::{Code, failure, is_forbidden};
use crate::client::text::{escape, printable, some_of, typable};
use crate::terminal::choose::{self, Access, Request, Scans};
use crate::terminal::output::{Format, note, print};
use crate::terminal::style::bytes;
use crate::terminal::{spinner, submit, transcript};
use render::Version;

const EXAMPLES: &str = "Starts a read-only pod, which later commands reuse until it has been idle for a few minutes. Needs permission to \
create Restores and to forward ports to pods.

Examples:
  kubectl holdfast ls wiki images --at 2d
  kubectl holdfast find wiki home.md                # every version of a file
  kubectl holdfast cat snapshot/wiki-x7k2p home.md
  kubectl holdfast download wiki images ./images --at 2026-03-01
  kubectl holdfast diff wiki                        # what the newest backup changed
  kubectl holdfast diff wiki --at 7d --path images  # what changed in a week";

/// A policy may have left a repository because its storage is gone.
const FORMER_REPOSITORY_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

/// The arguments of all five commands.
#[derive(Debug, Clone, clap::Args)]
struct Common {
    #[command(flatten)]
    backup: Selection,
    /// How long to wait for the pod. 0 is unlimited.
    #[arg(long, default_value = "10m", value_name = "DURATION")]
    timeout: SignedDuration,
}

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct LsArgs {
    #[command(flatten)]
    common: Common,
    /// Directory or file, relative to the volume's root.
    #[arg(default_value = "/")]
    path: String,
    /// List subdirectories too.
    #[arg(short = 'R', long)]
    recursive: bool,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct CatArgs {
    #[command(flatten)]
    common: Common,
    /// File, relative to the volume's root, or a name that only one file has.
    path: String,
}

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct DownloadArgs {
    #[command(flatten)]
    common: Common,
    /// File or directory, relative to the volume's root, or a name that only one of them has.
    path: String,
    /// A new local path, or an existing directory to download into. Nothing is overwritten.
    #[arg(default_value = ".")]
    destination: PathBuf,
}

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct FindArgs {
    #[command(flatten)]
    common: Common,
    /// A name to look for in every directory, or a path from the volume's root. Both can have wildcards, such as '*.jpg'.
    /// If no whole name matches, the command fails, and lists the names that contain the text in either case.
    /// The table has one row for each version, and the other formats have one for each backup.
    path: String,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct DiffArgs {
    #[command(flatten)]
    common: Common,
    /// The backup to compare with: a Snapshot, or a time as for --at. Defaults to the newest backup,
    /// or to the one before it if the newest is selected.
    other: Option<String>,
    /// Compare only this file or directory.
    #[arg(long, default_value = "/")]
    path: String,
    #[command(flatten)]
    format: Format,
}

/// A connection to the session of the selected source.
struct OpenSession {
    client: Client,
    source: SelectedBackup,
    selected: Option<Backup>,
}

impl OpenSession {
    /// `command` is the running command with other backups.
    async fn new(
        connection: &Connection,
        args: &Common,
        command: &dyn Fn(&[String]) -> Command,
    ) -> Result<Self> {
        let deadline = submit::deadline(args.timeout);
        let proposal = choose::propose(connection, &args.backup, Pvcs::One, Scans::Refresh, deadline).await?;
        let request = Request {
            at: args.backup.at,
            access: Access::Read,
            yes: false,
            command,
        };
        let source = choose::review(connection, vec![proposal], request)
            .await?
            .remove(0);
        Self::open(connection, source, args.timeout).await
    }

    async fn open(connection: &Connection, source: SelectedBackup, timeout: SignedDuration) -> Result<Self> {
        let latest = RefCell::new(String::new());
        let report = |message: String| {
            spinner::describe(printable(&message));
            latest.replace(printable(&message));
        };
        let sessions = Sessions::new(connection, &report)?;
        let opening = Box::pin(sessions.open(&source));
        let (client, selected) = match submit::deadline(timeout) {
            None => opening.await?,
            Some(deadline) => tokio::time::timeout_at(deadline, opening)
                .await
                .map_err(|_| anyhow!("timed out waiting for the session's pod: {}", latest.borrow()))??,
        };

        spinner::describe("Reading the backup.");
        Ok(Self {
            client,
            source,
            selected,
        })
    }

    async fn backup(&mut self, connection: &Connection) -> Result<Backup> {
        match self.selected.clone() {
            Some(backup) => Ok(backup),
            None => Err(no_backup(connection, &mut self.client, &self.source.description).await),
        }
    }

    /// If the file at `path` has a log, warns that its `copy` is incomplete, and prints the command that downloads the log.
    async fn warn_about_log(&mut self, connection: &Connection, path: &str, copy: &Path) -> Result<()> {
        let backup = self.backup(connection).await?;
        let Some(log) = self.client.log(&backup, path).await? else {
            return Ok(());
        };

        let log = typable(&log);
        let suffix = log.rsplit('-').next().unwrap_or_default();
        let named = format!("{}-{suffix}", copy.display());
        // Only a download into a directory can give a file a name that cannot be typed.
        let is_typable = typable(&named) == named && copy.to_str().is_some();
        let destination = if is_typable {
            named
        } else {
            copy.with_file_name(".").display().to_string()
        };
        let selection = &self.source.selection;
        let command = Command::new("download")
            .arg(&selection.source)
            .arg(format!("/{log}"))
            .arg(destination)
            .options("--pvc", &selection.pvc)
            .options("--repository", &selection.repository)
            .options("--at", selection.at)
            .namespace(&connection.namespace);
        transcript::warn(&format!(
            "the backup also has the log \"{log}\". Without it, this database can lack commits or be corrupt. Before you open \
             the database, put the log beside it:\n    {}",
            printable(&command.to_string())
        ));
        Ok(())
    }
}

/// Reads `path` into the sink. If the backup lacks it, and `find` resolves it as a file name to one path, replaces `path`
/// and reads that instead.
async fn read(client: &mut Client, backup: &Backup, path: &mut String, sink: &mut impl Sink) -> Result<()> {
    let Err(error) = client.read(backup, path, sink).await else {
        return Ok(());
    };
    let is_name = !path.contains('/');
    let is_in_no_backup = matches!(error.downcast_ref(), Some(Missing(None)));
    if !is_name || !is_in_no_backup {
        return Err(error);
    }

    let versions = client.search(&render::literal(path), false).await?;
    let Some(found) = only_path(path, &versions.found)? else {
        return Err(error);
    };

    note!("Using \"{}\".", typable(&found));
    *path = found;
    client.read(backup, path, sink).await
}

/// The path of the versions that a search for `name` found, if it found any. Fails if they have several paths.
fn only_path(name: &str, found: &[(Backup, File)]) -> Result<Option<String>> {
    const MAX_SHOWN: usize = 8;
    let paths: BTreeSet<_> = found
        .iter()
        .map(|(_, file)| format!("\"{}\"", file.shown()))
        .collect();
    ensure!(
        paths.len() <= 1,
        "{} paths have the name \"{}\". Choose one: {}",
        paths.len(),
        typable(name),
        some_of(&paths.into_iter().collect::<Vec<_>>(), MAX_SHOWN)
    );
    Ok(found.first().map(|(_, file)| file.argument()))
}

/// The error for a backup that does not exist. It names the oldest backup.
async fn no_backup(connection: &Connection, client: &mut Client, description: &str) -> anyhow::Error {
    // Searching for the root directory lists every backup.
    match (client.find("/").await, session::newest(connection).await) {
        (Ok(versions), Ok(wanted)) => {
            let all: Vec<_> = versions.found.into_iter().map(|(backup, _)| backup).collect();
            anyhow::Error::msg(render::no_backup(
                description,
                &all,
                &wanted.binned,
                &connection.namespace,
            ))
        }
        (Err(error), _) | (_, Err(error)) => {
            error.context(format!("cannot find {description} in the repository"))
        }
    }
}

/// Makes the error for a missing path name the newest backup that has it.
async fn explain_missing_path<T>(
    connection: &Connection,
    backup: &Selection,
    path: &str,
    result: Result<T>,
) -> Result<T> {
    let Some(Missing(newest)) = result
        .as_ref()
        .err()
        .and_then(|error| error.downcast_ref::<Missing>())
    else {
        return result;
    };

    // Without the names, the message selects the backup by its time.
    let names = names(connection).await.unwrap_or_default();
    let message = render::missing(path, newest.as_ref(), &names, |pattern| {
        find_command(backup, pattern).namespace(&connection.namespace)
    });
    Err(anyhow::Error::msg(message))
}

fn find_command(backup: &Selection, pattern: &str) -> Command {
    Command::new("find")
        .arg(&backup.source)
        .arg(pattern)
        .options("--pvc", backup.pvc.as_ref())
        .options("--repository", backup.repository.as_ref())
}

pub async fn ls(connection: &Connection, args: &LsArgs) -> Result<String> {
    let command = |backups: &[String]| {
        Command::new("ls")
            .args(backups)
            .arg(typable(&args.path))
            .flag_if("--recursive", args.recursive)
    };
    let mut opened = OpenSession::new(connection, &args.common, &command).await?;
    let backup = opened.backup(connection).await?;

    let depth = if args.recursive {
        Depth::Recursive
    } else {
        Depth::Children
    };
    let files = opened.client.list(&backup, &args.path, depth).await;
    render::files(
        &explain_missing_path(connection, &args.common.backup, &args.path, files).await?,
        args.format,
    )
}

/// Writes one regular file to standard output.
#[derive(Default)]
struct Cat {
    pipe_closed: bool,
}

impl Sink for Cat {
    fn begin(&mut self, file: &File) -> Result<()> {
        let path = file.shown();
        let kind = render::kind(file);
        ensure!(
            file.kind == Kind::File,
            "\"{path}\" has the type {kind}, not file: use `ls` or `download`"
        );
        Ok(())
    }

    fn write(&mut self, data: &[u8]) -> Result<()> {
        let mut stdout = std::io::stdout();
        let written = stdout.write_all(data).and_then(|()| stdout.flush());
        self.pipe_closed = written
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::BrokenPipe);
        written.context("cannot write to stdout")
    }
}

pub async fn cat(connection: &Connection, args: &CatArgs) -> Result<String> {
    let command = |backups: &[String]| Command::new("cat").args(backups).arg(typable(&args.path));
    let mut opened = OpenSession::new(connection, &args.common, &command).await?;
    let backup = opened.backup(connection).await?;

    let _pause = spinner::pause();
    let mut sink = Cat::default();
    let mut path = args.path.clone();
    let result = read(&mut opened.client, &backup, &mut path, &mut sink).await;

    // A closed pipe, as with `head`, is not an error.
    if !sink.pipe_closed {
        explain_missing_path(connection, &args.common.backup, &path, result).await?;
        let name = Path::new(&path).file_name().unwrap_or_default();
        opened.warn_about_log(connection, &path, name.as_ref()).await?;
    }
    Ok(String::new())
}

pub async fn download(connection: &Connection, args: &DownloadArgs) -> Result<String> {
    let destination = match Path::new(&args.path).file_name() {
        Some(name) if args.destination.is_dir() => args.destination.join(name),
        Some(_) | None => args.destination.clone(),
    };
    let shown = destination.display().to_string();
    ensure!(
        destination.symlink_metadata().is_err(),
        "{shown} already exists, and `download` overwrites nothing: name a new destination"
    );

    let command = |backups: &[String]| {
        Command::new("download")
            .args(backups)
            .arg(typable(&args.path))
            .arg(other_destination(&destination, backups).display())
    };
    let mut opened = OpenSession::new(connection, &args.common, &command).await?;
    let backup = opened.backup(connection).await?;
    spinner::describe(format!("Downloading to {shown}."));
    let mut sink = Download::new(destination);
    sink.keeps_name = args.destination.is_dir();

    let mut path = args.path.clone();
    let result = tokio::select! {
        result = read(&mut opened.client, &backup, &mut path, &mut sink) => result,
        _ = tokio::signal::ctrl_c() => Err(anyhow!("interrupted")),
    };

    let destination = sink.destination.clone();
    let shown = escape(destination.as_os_str().as_encoded_bytes());
    let written = explain_missing_path(connection, &args.common.backup, &path, result)
        .await
        .and_then(|()| sink.finish());
    if written.is_err() && destination.is_dir() {
        note!("warning: {shown} is incomplete");
    }
    let summary = written?;
    if !destination.is_dir() {
        opened.warn_about_log(connection, &path, &destination).await?;
    }
    if summary.skipped > 0 {
        note!("warning: skipped {} devices, sockets or pipes", summary.skipped);
    }

    Ok(format!(
        "Downloaded {} ({}) from the backup of {:.0} to {shown}.\n",
        holdfast_core::units::count(summary.files, "file"),
        bytes(summary.bytes),
        backup.started
    ))
}

/// The destination in a printed command that downloads from other `backups`, each `KIND/NAME`. It differs from
/// `destination`, which the running command creates.
fn other_destination(destination: &Path, backups: &[String]) -> PathBuf {
    let mut name = destination.file_stem().unwrap_or_default().to_owned();
    for backup in backups.iter().filter_map(|backup| backup.rsplit('/').next()) {
        name.push(format!("-{backup}"));
    }
    if let Some(extension) = destination.extension() {
        name.push(".");
        name.push(extension);
    }
    destination.with_file_name(name)
}

/// Searches the backups of one PVC. Also returns its name, if that is known.
async fn search(
    connection: &Connection,
    args: &Common,
    path: &str,
    partial: bool,
) -> Result<(Option<String>, Versions)> {
    let command = |backups: &[String]| Command::new("find").args(backups).arg(typable(path));
    let mut newest = args.clone();
    newest.backup.at = None;
    let mut opened = OpenSession::new(connection, &newest, &command).await?;
    let repository = args.backup.repository.clone();
    let (client, source) = (&mut opened.client, &opened.source);
    let mut versions = search_history(connection, client, source, repository, path, partial).await?;

    if let Some(at) = args.backup.at {
        versions.found.retain(|(backup, _)| backup.started <= at);
        versions.unreadable.retain(|(backup, _)| backup.started <= at);
    }
    Ok((source.pvc.clone(), versions))
}

/// Searches the backups that the session of `source` serves, and those under the other identities of its PVC's history.
/// `repository` is the value of `--repository`.
pub async fn search_history(
    connection: &Connection,
    client: &mut Client,
    source: &SelectedBackup,
    repository: Option<String>,
    pattern: &str,
    partial: bool,
) -> Result<Versions> {
    let mut versions = client.search(pattern, partial).await?;

    for entry in other_sources(connection, source, repository)
        .await
        .unwrap_or_default()
    {
        note!("Also searching the backups of {}.", writer(&entry));
        let search = async {
            let other = Selection::named(&entry.argument()).resolve(connection).await?;
            let mut opened = OpenSession::open(connection, other, FORMER_REPOSITORY_TIMEOUT).await?;
            opened.client.search(pattern, partial).await
        };
        match Box::pin(search).await {
            Ok(other) => {
                versions.found.extend(other.found);
                versions.unreadable.extend(other.unreadable);
            }
            Err(error) => crate::client::warn(&format!("those backups were not searched: {error:#}")),
        }
    }

    versions
        .found
        .sort_by_cached_key(|(backup, file)| (file.bytes().to_vec(), backup.started));
    versions.unreadable.sort_by_key(|(backup, _)| backup.started);
    Ok(versions)
}

/// One backup for each further session that is needed to see all runs of the PVC. `None` if they cannot be listed.
async fn other_sources(
    connection: &Connection,
    source: &SelectedBackup,
    repository: Option<String>,
) -> Option<Vec<Entry>> {
    let selection = Selection {
        repository,
        ..Selection::named(&format!("pvc/{}", source.pvc.as_ref()?))
    };
    let mut proposal = Box::pin(selection.propose(connection, Pvcs::One, &[]))
        .await
        .ok()?;
    let mut unseen = proposal.histories.pop()?.entries;
    unseen.retain(|entry| selection.repository.iter().all(|name| *name == entry.repository));

    let mut opened = unseen
        .iter()
        .find(|entry| source.id.as_ref() == Some(&entry.backup.id))?
        .clone();
    let mut others = Vec::new();
    loop {
        // A session serves all backups of its source.
        let served = unseen.iter().filter(|entry| {
            (&entry.repository, &entry.identity, &entry.backup.series)
                == (&opened.repository, &opened.identity, &opened.backup.series)
        });
        let runs: BTreeSet<_> = served.map(|entry| entry.run.clone()).collect();
        unseen.retain(|entry| entry.place() == Place::Available && !runs.contains(&entry.run));

        let Some(next) = unseen.last() else {
            return Some(others);
        };
        opened = next.clone();
        others.push(next.clone());
    }
}

/// The values of `--pvc` that cover the selection: each PVC if it has several, and otherwise only `None`.
async fn pvcs_to_search(connection: &Connection, backup: &Selection) -> Vec<Option<String>> {
    // An argument without a policy may still be a Snapshot or a PVC. If it is neither, opening it says so.
    if backup.pvc.is_none()
        && let Ok(target) = SelectedPolicy::get(connection, &backup.source).await
    {
        let all = target.policy.active_pvcs().into_iter();
        let pvcs: BTreeSet<_> = all.filter(|pvc| target.selects(Some(pvc))).collect();
        if pvcs.len() > 1 {
            return pvcs.into_iter().map(|pvc| Some(pvc.to_owned())).collect();
        }
    }
    vec![None]
}

/// Searches each selected PVC. Also returns why some backups could not be searched.
async fn search_pvcs(
    connection: &Connection,
    args: &FindArgs,
    partial: bool,
) -> Result<(Vec<Version>, Vec<String>)> {
    let mut found = Vec::new();
    let mut problems = Vec::new();

    // A session serves the backups of one PVC.
    for pvc in pvcs_to_search(connection, &args.common.backup).await {
        let mut common = args.common.clone();
        common.backup.pvc = pvc.clone().or(common.backup.pvc);
        let search = Box::pin(search(connection, &common, &args.path, partial));
        let (pvc, versions) = match (search.await, &pvc) {
            (Err(error), Some(pvc)) if !is_forbidden(&error) => {
                problems.push(format!("PVC {pvc} could not be searched: {error:#}"));
                continue;
            }
            (result, _) => result?,
        };

        if let Some((backup, cause)) = versions.unreadable.last() {
            let count = versions.unreadable.len();
            let time = backup.started;
            problems.push(format!(
                "{count} backups could not be searched. The newest is of {time:.0}: {cause}"
            ));
        }
        found.extend(versions.found.into_iter().map(|(backup, file)| Version {
            pvc: pvc.clone(),
            backup,
            file,
        }));
    }
    Ok((found, problems))
}

pub async fn find(connection: &Connection, args: &FindArgs) -> Result<String> {
    let (mut found, mut problems) = search_pvcs(connection, args, false).await?;
    let is_missing = found.is_empty() && problems.is_empty();
    if is_missing {
        (found, problems) = search_pvcs(connection, args, true).await?;
    }

    let text = render::versions(&found, &names(connection).await?, args.format)?;
    if !problems.is_empty() {
        print(&text)?;
        return Err(failure(Code::Partial, printable(&problems.join("; "))));
    }
    // A script relies on the failure to learn that the file is missing.
    if is_missing {
        let advice = if !found.is_empty() {
            print(&text)?;
            "The listed paths are similar"
        } else if args.path.contains('/') {
            "Paths are relative to the volume's root, not to the container's. To search every directory, give only a \
             name or a part of it"
        } else {
            "No name in any directory contains that text: try a shorter part of the name"
        };
        anyhow::bail!("found no backup that has \"{}\". {advice}", typable(&args.path));
    }
    Ok(text)
}

/// The second backup of a comparison.
pub struct Counterpart {
    backup: Backup,
    /// Its own session, unless that of the first backup serves it.
    session: Option<OpenSession>,
}

impl Counterpart {
    /// Finds `other` through `client` if possible. `None` if it is not in the repository.
    pub async fn open(
        connection: &Connection,
        client: &mut Client,
        other: SelectedBackup,
        timeout: SignedDuration,
    ) -> Result<Option<Self>> {
        if let Some(backup) = client.select(session::wanted(connection, &other).await?).await? {
            return Ok(Some(Self {
                backup,
                session: None,
            }));
        }

        let session = OpenSession::open(connection, other, timeout).await?;
        let backup = session.selected.clone();
        Ok(backup.map(|backup| Self {
            backup,
            session: Some(session),
        }))
    }

    /// The older and the newer backup, and the changes between them. `client` serves `selected`, the backup of `source`.
    pub async fn diff(
        self,
        client: &mut Client,
        source: &SelectedBackup,
        selected: Backup,
        path: &str,
    ) -> Result<([Backup; 2], Vec<Change>)> {
        let is_older = self.backup.started < selected.started;
        let [from, to] = if is_older {
            [self.backup, selected]
        } else {
            [selected, self.backup]
        };
        let Some(mut other) = self.session else {
            let changes = client.diff(&from, &to, path).await?;
            return Ok(([from, to], changes));
        };

        let repository = |source: &SelectedBackup| snapshots::unique_id(source.snapshot.as_deref()?).cloned();
        let evidence = match repository(source).zip(repository(&other.source)) {
            Some((a, b)) if a == b => Evidence::Fingerprint,
            Some(_) | None => Evidence::SizeAndTime,
        };
        let (older, newer) = if is_older {
            (&mut other.client, client)
        } else {
            (client, &mut other.client)
        };
        let changes = compare::diff((older, &from), (newer, &to), path, evidence).await?;
        Ok(([from, to], changes))
    }
}

/// The backup that the second argument of `diff` names. The default is the newest backup or, if that is the `selected`
/// one, the one before it.
async fn other_backup(
    connection: &Connection,
    opened: &mut OpenSession,
    selected: &Backup,
    args: &DiffArgs,
) -> Result<Option<Counterpart>> {
    let time = args.other.as_deref().and_then(|text| parse_at(text).ok());
    let other = match &args.other {
        Some(name) if time.is_none() => Some(Selection::named(name).resolve(connection).await?),
        Some(_) | None => Box::pin(listed_backup(connection, &opened.source, time, args)).await,
    };
    let client = &mut opened.client;
    if let Some(other) = other {
        return Counterpart::open(connection, client, other, args.common.timeout).await;
    }

    // The session also knows the backups that have no Snapshot.
    let mut wanted = session::newest(connection).await?;
    wanted.as_of = time;
    let mut found = client.select(wanted.clone()).await?;
    if time.is_none() && found.as_ref() == Some(selected) {
        wanted.as_of = Some(selected.started.checked_sub(SignedDuration::from_nanos(1))?);
        found = client.select(wanted).await?;
    }
    Ok(found.map(|backup| Counterpart {
        backup,
        session: None,
    }))
}

/// Like [`other_backup`], for a time or the default. `None` if the history of the source's PVC has no such backup.
async fn listed_backup(
    connection: &Connection,
    source: &SelectedBackup,
    at: Option<Timestamp>,
    args: &DiffArgs,
) -> Option<SelectedBackup> {
    let pvc = source.pvc.as_ref()?;
    let policy = source
        .policy
        .as_ref()
        .and_then(|policy| policy.metadata.name.as_ref());
    let mut selection = Selection {
        source: policy.map_or_else(|| format!("pvc/{pvc}"), |name| format!("policy/{name}")),
        at,
        pvc: policy.and(Some(pvc.clone())),
        repository: args.common.backup.repository.clone(),
    };
    let mut proposal = selection.propose(connection, Pvcs::One, &[]).await.ok()?;

    if at.is_none()
        && let Some(newest) = proposal.choice.run.get(pvc)
        && let Some(history) = proposal.histories.first()
        && let copies = history.entries.iter().filter(|entry| entry.run == newest.run)
        && copies
            .clone()
            .any(|copy| source.id.as_ref() == Some(&copy.backup.id))
    {
        selection.at = copies
            .map(|copy| copy.data_time())
            .min()?
            .checked_sub(SignedDuration::from_nanos(1))
            .ok();
        proposal = selection.propose(connection, Pvcs::One, &[]).await.ok()?;
    }

    let request = Request {
        at: selection.at,
        access: Access::Read,
        yes: false,
        command: &|backups| {
            Command::new("diff")
                .arg(&source.selection.source)
                .args(backups)
                .option("--path", &args.path)
        },
    };
    let other = choose::review(connection, vec![proposal], request)
        .await
        .ok()?
        .pop()?;
    other.id.is_some().then_some(other)
}

pub async fn diff(connection: &Connection, args: &DiffArgs) -> Result<String> {
    let command = |backups: &[String]| {
        Command::new("diff")
            .args(backups)
            .args(&args.other)
            .option("--path", &args.path)
    };
    let mut opened = OpenSession::new(connection, &args.common, &command).await?;
    let selected = opened.backup(connection).await?;
    let other = other_backup(connection, &mut opened, &selected, args).await?;

    let Some(other) = other else {
        return Err(no_backup(
            connection,
            &mut opened.client,
            "a backup of the same PVC to compare with",
        )
        .await);
    };

    let changes = other
        .diff(&mut opened.client, &opened.source, selected, &args.path)
        .await;
    let ([from, to], changes) =
        explain_missing_path(connection, &args.common.backup, &args.path, changes).await?;

    note!(
        "Changes from the backup of {:.0} to the backup of {:.0}: {}",
        from.started,
        to.started,
        changes.len()
    );
    render::changes(&changes, args.format)
}
