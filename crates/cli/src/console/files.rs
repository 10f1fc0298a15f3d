//! The console's pages that look inside backups: a directory, a file with its versions, a search, and a comparison.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use holdfast_protocol::browse::{Backup, Change, File, Kind};
use holdfast_protocol::pattern::Pattern;
use jiff::Timestamp;
use serde_json::{Value, json};
use similar::TextDiff;

use super::Console;
use super::data::Readable;
use super::http::Params;
use super::render::{PAGE_SIZE, Page, paged};
use super::task::Task;
use crate::backups::browse::protocol::{Client, Depth, Sink, Versions};
use crate::backups::browse::session::Sessions;
use crate::backups::selection::{SelectedBackup, Selection};
use crate::client::connect::Connection;
use crate::client::text::escape;
use crate::commands::browse::render::{change_row, kind, permissions};
use crate::commands::browse::{Counterpart, search_history};
use crate::terminal::transcript;

/// How long a request waits for the browse pod before the console returns a progress page.
const PROGRESS_DELAY: Duration = Duration::from_secs(3);
/// How long a page is kept if no request fetches it. A later visit must not show outdated files.
const UNFETCHED_LIFETIME: Duration = Duration::from_secs(15);
/// How long a session may take to start and to answer.
const START_LIMIT: Duration = Duration::from_secs(600);
/// Maximum bytes of a file that is shown as text.
const PREVIEW_LIMIT: u64 = 64 << 10;
/// Maximum matches of a search that the console keeps in memory and shows.
const SEARCH_LIMIT: usize = 1_000;
/// After this time, the comparison of two texts accepts a longer list of changes.
const DIFF_LIMIT: Duration = Duration::from_secs(1);

/// Returns the page, or the progress if it takes long. A later request for the same URL continues to wait.
pub async fn load(console: &Rc<Console>, params: &Params) -> Result<Page> {
    let key = format!("{} {:?}", params.page, params.values);
    let existing = console.loading.borrow().get(&key).cloned();
    let task = existing.unwrap_or_else(|| start_loading(Rc::clone(console), params.clone(), key.clone()));
    console.loading.borrow_mut().insert(key.clone(), task.clone());

    let Some(result) = task.wait(PROGRESS_DELAY).await else {
        return Ok(Page::new(
            "waiting.html",
            json!({ "message": task.transcript().lines.last() }),
        ));
    };

    console.loading.borrow_mut().remove(&key);
    result.map_err(anyhow::Error::msg)
}

/// Builds a page in the background. `key` is the task's entry in [`Console::loading`].
fn start_loading(console: Rc<Console>, params: Params, key: String) -> Task<Page> {
    Task::start(async move {
        let page = within_limit(build(&console, &params)).await;
        tokio::task::spawn_local(discard_if_unfetched(console, key));
        page
    })
}

/// Ends `work` with a session that never starts or answers.
pub async fn within_limit<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(START_LIMIT, Box::pin(work)).await.map_err(|_| {
        anyhow!(
            "cannot read the backup within {} minutes: its pod may not have started, or the storage may not be answering. \
             The Volumes page shows the state of the repository",
            START_LIMIT.as_secs() / 60
        )
    })?
}

async fn discard_if_unfetched(console: Rc<Console>, key: String) {
    tokio::time::sleep(UNFETCHED_LIFETIME).await;

    let mut loading = console.loading.borrow_mut();
    if loading.get(&key).is_some_and(|task| task.result().is_some()) {
        loading.remove(&key);
    }
}

/// A connection to the session of the request's backup.
pub struct Opened {
    pub client: Client,
    pub backup: Backup,
    source: SelectedBackup,
    /// The values that every page about a backup shows.
    heading: Value,
}

/// Starts or reuses the session for the field `source`.
pub async fn open(console: &Console, params: &Params) -> Result<Opened> {
    let connection = console.within(Some(params.required_namespace()?));
    let name = params.object("source")?;
    let source = Selection::named(name).resolve(&connection).await?;

    let report = transcript::record;
    let sessions = Sessions::new(&connection, &report)?;
    let (client, backup) = Box::pin(sessions.open(&source)).await?;
    let backup = backup.with_context(|| format!("cannot find {} in the repository", source.description))?;

    let policy = source
        .policy
        .as_ref()
        .and_then(|policy| policy.metadata.name.as_ref());
    let heading = json!({
        "source": name,
        "started": backup.started,
        "pvc": source.pvc,
        "policy": policy,
        "path": params.path(),
    });
    Ok(Opened {
        client,
        backup,
        source,
        heading,
    })
}

async fn build(console: &Console, params: &Params) -> Result<Page> {
    let Opened {
        mut client,
        backup,
        source,
        mut heading,
    } = open(console, params).await?;
    let connection = console.within(params.namespace()?);
    heading["loss"] = json!(console.data(params).await?.loss_before(params.object("source")?));

    if let Some(text) = params.get("q").filter(|_| params.page == "find") {
        let versions = search_history(&connection, &mut client, &source, None, text, true).await?;
        let known = console.data(params).await?.backups();
        return Ok(matches(heading, &versions, &known, params));
    }

    if params.page == "files" || params.page == "find" {
        return list(&mut client, &backup, heading, params).await;
    }

    let known = console.data(params).await?.backups();
    if params.page == "file" {
        read_file(&mut client, &backup, heading, &known, params).await
    } else {
        compare(&connection, &mut client, &source, &backup, heading, known, params).await
    }
}

/// Finds the versions of a file, and reads the one in `backup` and an earlier one for a preview.
async fn read_file(
    client: &mut Client,
    backup: &Backup,
    heading: Value,
    known: &[Readable],
    params: &Params,
) -> Result<Page> {
    let path = format!("/{}", params.path());
    let versions = client.find(&path).await?;
    let current = versions.found.iter().find(|(version, _)| version == backup);
    let contents = preview(client, current, &path).await?;

    // The version in the backup that the Changes page compared with, or else the previous version.
    let other = known
        .iter()
        .find(|version| params.get("other") == Some(version.source.as_str()));
    let earlier = versions.found.iter().rfind(|(version, file)| {
        contents.is_some()
            && version.started < backup.started
            && other.is_none_or(|other| other.id == version.id)
            && current.is_some_and(|(_, current)| current.fingerprint != file.fingerprint)
    });

    // A damaged older backup must not hide the selected one.
    let old = preview(client, earlier, &path).await.unwrap_or_default();
    let baseline = earlier.zip(old).map(|((version, _), contents)| EarlierVersion {
        started: version.started,
        contents,
    });

    Ok(file(
        heading, &versions, backup, known, contents, baseline, params,
    ))
}

/// Compares `backup` with the one that the field `other` names, or else with the previous or the next one. A safety
/// backup is the last resort.
async fn compare(
    connection: &Connection,
    client: &mut Client,
    source: &SelectedBackup,
    backup: &Backup,
    heading: Value,
    mut known: Vec<Readable>,
    params: &Params,
) -> Result<Page> {
    let selected = known.iter().find(|version| version.id == backup.id).cloned();
    known.retain(|version| {
        selected
            .as_ref()
            .is_some_and(|selected| version.series == selected.series && version.run != selected.run)
    });

    // The backups are sorted newest first, so the previous one follows the newer ones.
    let newer_count =
        known.partition_point(|version| version.started.is_some_and(|started| started > backup.started));
    let other = match params.get("other") {
        Some(name) => known.iter().find(|version| version.source == name),
        None => {
            let (newer, older) = known.split_at(newer_count);
            let by_preference = older.iter().chain(newer.iter().rev());
            by_preference.min_by_key(|version| version.is_safety_backup)
        }
    };
    let other = other.context("there is no other backup of the same PVC to compare with")?;

    let named = Selection::named(&other.source).resolve(connection).await?;
    let counterpart = Counterpart::open(connection, client, named, START_LIMIT.try_into()?)
        .await?
        .context("the other backup is not in the repository")?;
    let path = format!("/{}", params.path());
    let ([from, to], changes) = counterpart.diff(client, source, backup.clone(), &path).await?;

    let nearest = &known[newer_count.saturating_sub(PAGE_SIZE)..known.len().min(newer_count + PAGE_SIZE)];
    Ok(diff(heading, &changes, [&from, &to], other, nearest, params))
}

/// Lists a directory of `backup`, or the entries below it that match the field `q`.
async fn list(client: &mut Client, backup: &Backup, heading: Value, params: &Params) -> Result<Page> {
    let path = format!("/{}", params.path());
    let search = params.get("q").map(|text| Pattern::new(text, true));

    let mut match_count = 0_usize;
    let keep = |file: &File| {
        let Some(search) = &search else {
            return true;
        };
        let is_match = search.matches(file.bytes());
        match_count += usize::from(is_match);
        is_match && match_count <= SEARCH_LIMIT
    };

    let depth = if search.is_some() {
        Depth::Recursive
    } else {
        Depth::Children
    };
    let files = client.list_filtered(backup, &path, depth, keep).await?;
    Ok(directory(
        heading,
        files,
        match_count.saturating_sub(SEARCH_LIMIT),
        params,
    ))
}

/// Collects a small file.
struct Preview(Vec<u8>);

impl Sink for Preview {
    fn begin(&mut self, file: &File) -> Result<()> {
        ensure!(
            self.0.is_empty() && file.size <= PREVIEW_LIMIT,
            "the session sent another file than requested"
        );
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Reads one backed-up version of a path for display: the contents of a small regular file, or the target of a symlink.
async fn preview(
    client: &mut Client,
    version: Option<&(Backup, File)>,
    path: &str,
) -> Result<Option<Vec<u8>>> {
    let is_small =
        |file: &File| matches!(file.kind, Kind::File | Kind::Symlink) && file.size <= PREVIEW_LIMIT;
    let Some((backup, _)) = version.filter(|(_, file)| is_small(file)) else {
        return Ok(None);
    };
    let mut contents = Preview(Vec::new());
    client.read(backup, path, &mut contents).await?;
    Ok(Some(contents.0))
}

fn as_text(contents: Vec<u8>) -> Option<String> {
    String::from_utf8(contents)
        .ok()
        .filter(|text| !text.contains('\0'))
}

fn file_row(file: &File) -> Value {
    json!({
        "path": file.argument(),
        "shown": file.shown(),
        "name": file.shown().rsplit('/').next(),
        "kind": kind(file),
        "size": file.size,
        "modified": file.modified,
        "target": file.target.as_ref().map(escape),
        "log": file.log,
        "permissions": permissions(file),
    })
}

/// The entries of a directory or the results of a search, directories first. `omitted` is the number of matches that
/// are not in `files`.
pub fn directory(heading: Value, mut files: Vec<File>, omitted: usize, params: &Params) -> Page {
    files.sort_by_key(|file| file.kind != Kind::Directory);
    Page::new(
        "files.html",
        json!({ "backup": heading, "files": paged(&files, params, file_row), "omitted": omitted }),
    )
}

/// Renders the result of a search of all backups: each path with the newest backup that has it. `versions` is sorted by
/// path and then by time.
pub fn matches(heading: Value, versions: &Versions, known: &[Readable], params: &Params) -> Page {
    let names: BTreeMap<_, _> = known.iter().map(|backup| (&backup.id, &backup.source)).collect();
    let paths: Vec<_> = versions
        .found
        .chunk_by(|(_, a), (_, b)| a.bytes() == b.bytes())
        .collect();

    let rows = paged(&paths, params, |found| {
        json!(found.last().map(|(backup, file)| json!({
            "source": names.get(&backup.id),
            "started": backup.started,
            "count": found.len(),
            "file": file_row(file),
        })))
    });

    Page::new(
        "find.html",
        json!({ "backup": heading, "matches": rows, "unreadable": versions.unreadable.len() }),
    )
}

/// The contents of a file in an older backup.
pub struct EarlierVersion {
    /// The start of that backup.
    pub started: Timestamp,
    pub contents: Vec<u8>,
}

/// The unified diff from an earlier version to the text `new`. Returns `None` if that version is not text.
fn line_diff(earlier: EarlierVersion, new: &str) -> Option<Value> {
    let old = as_text(earlier.contents)?;
    // Only a change of the line endings makes them worth showing.
    let texts = [old.as_str(), new];
    let has_bare_feed = texts.iter().any(|text| text.replace("\r\n", "").contains('\n'));
    let [old, new] = texts.map(|text| text.replace("\r\n", if has_bare_feed { " [CRLF]\n" } else { "\n" }));
    let diff = TextDiff::configure().timeout(DIFF_LIMIT).diff_lines(&old, &new);
    let unified = diff
        .unified_diff()
        .missing_newline_hint(old.ends_with('\n') != new.ends_with('\n'))
        .to_string();

    Some(json!({ "since": earlier.started, "lines": unified.lines().collect::<Vec<_>>() }))
}

/// Renders the versions of a file, newest first. `contents` is the file in `backup`. If it and the `earlier` version are
/// text, the page shows a line diff.
pub fn file(
    heading: Value,
    versions: &Versions,
    backup: &Backup,
    known: &[Readable],
    contents: Option<Vec<u8>>,
    earlier: Option<EarlierVersion>,
    params: &Params,
) -> Page {
    let names: BTreeMap<_, _> = known
        .iter()
        .map(|version| (&version.id, &version.source))
        .collect();

    // Consecutive backups with the same version share a row. A row shows one of them, on which all its links act.
    let runs = versions
        .found
        .chunk_by(|(_, a), (_, b)| a.is_same_version(b, File::has_same_fingerprint));
    let rows = paged(&runs.rev().collect::<Vec<_>>(), params, |run| {
        let named = run
            .iter()
            .max_by_key(|(version, _)| (version == backup, names.contains_key(&version.id)));
        json!(named.map(|(version, file)| json!({
            "source": names.get(&version.id),
            "started": version.started,
            "count": run.len(),
            "file": file_row(file),
            "current": version == backup,
        })))
    });

    let current = versions.found.iter().find(|(version, _)| version == backup);
    let text = contents.and_then(as_text);
    let changes = earlier
        .zip(text.as_deref())
        .and_then(|(old, new)| line_diff(old, new));

    Page::new(
        "file.html",
        json!({
            "backup": heading,
            "versions": rows,
            "unreadable": versions.unreadable.len(),
            "file": current.map(|(_, file)| file_row(file)),
            "text": text.map(|text| text.replace("\r\n", "\n")),
            "changes": changes,
        }),
    )
}

/// The changes between two backups, of which `other` is one of the `choices`.
pub fn diff(
    heading: Value,
    changes: &[Change],
    [from, to]: [&Backup; 2],
    other: &Readable,
    choices: &[Readable],
    params: &Params,
) -> Page {
    let rows = paged(changes, params, |change| {
        // A removed file is only in the older backup.
        let id = if change.after.is_some() { &to.id } else { &from.id };
        let selected = params.get("source");
        let compared = Some(other.source.as_str());
        let (source, counterpart) = if *id == other.id {
            (compared, selected)
        } else {
            (selected, compared)
        };

        json!({ "cells": change_row(change), "path": change.file().map(File::argument), "source": source, "other": counterpart })
    });

    Page::new(
        "diff.html",
        json!({
            "backup": heading,
            "changes": rows,
            "older": from.started,
            "newer": to.started,
            "other": other.source,
            "choices": choices,
        }),
    )
}
