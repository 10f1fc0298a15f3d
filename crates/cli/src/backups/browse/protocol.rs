//! A client for one connection to a browse session. It knows neither Kubernetes nor the terminal.

use std::fmt;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_protocol::browse::{Backup, Change, FRAME_LIMIT, File, Request, Response, Wanted, send};
use holdfast_protocol::zeros;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};

use crate::client::text::printable;

/// The error if the connection ends before an answer is complete.
#[derive(Debug)]
pub struct Disconnected;

impl fmt::Display for Disconnected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the connection to the session's pod was lost: try again, or use `restore` for much data")
    }
}

impl std::error::Error for Disconnected {}

/// The error that a session has reported.
#[derive(Debug)]
pub struct SessionError(String);

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for SessionError {}

/// The error if a path is not in a backup. Holds the newest backup that has it.
#[derive(Debug)]
pub struct Missing(pub Option<Backup>);

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the path is not in the backup")
    }
}

impl std::error::Error for Missing {}

/// Receives files. The client checks that each gets exactly its size in bytes.
pub trait Sink {
    /// Starts an entry. The previous entry is complete.
    fn begin(&mut self, file: &File) -> Result<()>;
    /// Continues the contents or the link target of the current entry.
    fn write(&mut self, bytes: &[u8]) -> Result<()>;
}

/// The result of a search in all backups.
#[derive(Debug, Default)]
pub struct Versions {
    /// Oldest first.
    pub found: Vec<(Backup, File)>,
    /// The backups that could not be searched, each with the cause.
    pub unreadable: Vec<(Backup, String)>,
}

/// Which entries of a directory are listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    Children,
    Recursive,
}

/// An authenticated connection. After any error but [`Missing`], it cannot be used again.
pub struct Client(BufReader<DuplexStream>);

impl Client {
    /// Authenticates, and waits until the session has listed its snapshots.
    pub async fn open(stream: DuplexStream, token: &str) -> Result<Self> {
        let mut client = Self(BufReader::new(stream));
        let token = token.to_owned();
        client.collect(Request::Open { token, holes: true }).await?;
        Ok(client)
    }

    /// The backup that matches, if any.
    pub async fn select(&mut self, wanted: Wanted) -> Result<Option<Backup>> {
        if let Some(Response::Backup(backup)) = self.collect(Request::Select(wanted)).await?.pop() {
            return Ok(Some(backup));
        }
        Ok(None)
    }

    /// The entries of a directory, or a single other entry, sorted by path.
    pub async fn list(&mut self, backup: &Backup, path: &str, depth: Depth) -> Result<Vec<File>> {
        self.list_filtered(backup, path, depth, |_| true).await
    }

    /// Like [`Self::list`], but holds only the entries that `keep` accepts in memory.
    pub async fn list_filtered(
        &mut self,
        backup: &Backup,
        path: &str,
        depth: Depth,
        mut keep: impl FnMut(&File) -> bool,
    ) -> Result<Vec<File>> {
        let backup = backup.id.clone();
        let path = path.to_owned();
        self.request(&Request::List {
            backup,
            path,
            recursive: depth == Depth::Recursive,
        })
        .await?;

        let mut files = Vec::new();
        while let Some(response) = self.next_response().await? {
            if let Response::File(file) = response
                && keep(&file)
            {
                files.push(file);
            }
        }

        files.sort_by(|a, b| a.path.split('/').cmp(b.path.split('/')));
        Ok(files)
    }

    /// The [`File::log`] of the file at `path`.
    pub async fn log(&mut self, backup: &Backup, path: &str) -> Result<Option<String>> {
        let mut files = self.list(backup, path, Depth::Children).await?;
        Ok(files.pop().and_then(|file| file.log))
    }

    /// Searches every backup of the source for a path.
    pub async fn find(&mut self, path: &str) -> Result<Versions> {
        let path = path.to_owned();
        self.versions(Request::Find { path }).await
    }

    /// The versions of every entry that a `Pattern` with these fields matches, sorted by path and then by time.
    pub async fn search(&mut self, pattern: &str, partial: bool) -> Result<Versions> {
        // A whole path needs only the directories that lead to it.
        if !partial && pattern.contains('/') && !pattern.contains(['*', '?', '[', '{']) {
            return self.find(pattern).await;
        }

        let pattern = pattern.to_owned();
        let mut versions = self.versions(Request::Search { pattern, partial }).await?;
        versions
            .found
            .sort_by_cached_key(|(backup, file)| (file.bytes().to_vec(), backup.started));
        Ok(versions)
    }

    async fn versions(&mut self, request: Request) -> Result<Versions> {
        let mut versions = Versions::default();
        for response in self.collect(request).await? {
            if let Response::Version(backup, file) = response {
                versions.found.push((backup, file));
            } else if let Response::Unreadable(backup, cause) = response {
                versions.unreadable.push((backup, cause));
            }
        }
        Ok(versions)
    }

    /// The differences at or below a path, sorted by path.
    pub async fn diff(&mut self, from: &Backup, to: &Backup, path: &str) -> Result<Vec<Change>> {
        let from = from.id.clone();
        let to = to.id.clone();
        let path = path.to_owned();

        let mut changes = Vec::new();
        for response in self.collect(Request::Diff { from, to, path }).await? {
            if let Response::Change(change) = response {
                changes.push(*change);
            }
        }

        changes.sort_by(|a, b| path_of(a).split('/').cmp(path_of(b).split('/')));
        Ok(changes)
    }

    /// Streams a path and everything below it, parents first. The last entry is complete only on success.
    pub async fn read(&mut self, backup: &Backup, path: &str, sink: &mut impl Sink) -> Result<()> {
        const WRONG_SIZE: &str = "the session sent a file whose size differs from the backup's";

        let backup = backup.id.clone();
        let path = path.to_owned();
        self.request(&Request::Read { backup, path }).await?;

        let mut left = 0_u64;
        let mut buffer = Vec::new();
        while let Some(response) = self.next_response().await? {
            if let Response::File(file) = &response {
                ensure!(left == 0, WRONG_SIZE);
                left = file.size;
                sink.begin(file)?;
            } else if let Response::Data(length) = response {
                ensure!(length <= FRAME_LIMIT && length as u64 <= left, WRONG_SIZE);
                left -= length as u64;
                buffer.resize(length, 0_u8);
                self.0.read_exact(&mut buffer).await.context(Disconnected)?;
                sink.write(&buffer)?;
            } else if let Response::Hole(length) = response {
                ensure!(length <= FRAME_LIMIT as u64 && length <= left, WRONG_SIZE);
                left -= length;
                zeros::parts(length).try_for_each(|part| sink.write(part))?;
                // Many holes arrive at once. The caller must be able to cancel, or to pass the zeros on.
                tokio::task::yield_now().await;
            }
        }

        ensure!(left == 0, WRONG_SIZE);
        Ok(())
    }

    async fn request(&mut self, request: &Request) -> Result<()> {
        let mut line: Vec<u8> = Vec::new();
        send(&mut line, request)?;
        self.0.write_all(&line).await.context(Disconnected)
    }

    async fn collect(&mut self, request: Request) -> Result<Vec<Response>> {
        self.request(&request).await?;
        let mut all = Vec::new();
        while let Some(response) = self.next_response().await? {
            all.push(response);
        }
        Ok(all)
    }

    /// `None` at the end of a complete answer.
    async fn next_response(&mut self) -> Result<Option<Response>> {
        let mut line = Vec::new();
        let mut limited = (&mut self.0).take(FRAME_LIMIT as u64);
        limited.read_until(b'\n', &mut line).await.context(Disconnected)?;
        if !line.ends_with(b"\n") {
            return Err(Disconnected.into());
        }

        let response: Response = serde_json::from_slice(&line).ok().context(
            "cannot decode the session's answer: check that the plugin and the operator have the same \
             version",
        )?;

        if let Response::Error(message) = &response {
            bail!(SessionError(printable(message)));
        }
        if let Response::Missing(newest) = response {
            return Err(Missing(newest).into());
        }
        Ok((response != Response::Done).then_some(response))
    }
}

/// The path that changed.
pub fn path_of(change: &Change) -> &str {
    change.file().map_or("", |file| file.path.as_str())
}
