//! Streams a file from a backup to the browser, in a form that the browser saves and never displays.

use std::cell::RefCell;
use std::io;
use std::task::Poll;

use anyhow::{Result, bail, ensure};
use axum::body::Body;
use axum::http::header;
use axum::response::IntoResponse as _;
use futures::SinkExt as _;
use futures::channel::mpsc;
use holdfast_protocol::browse::{Backup, File, Kind};

use super::http::{Params, Reply};
use super::render::is_deceptive;
use super::{Console, files};
use crate::backups::browse::protocol::{Client, Depth, Sink};
use crate::terminal::output::note;

/// Sends the regular file that the request names.
pub async fn respond(console: &Console, params: &Params) -> Result<Reply> {
    let (opened, found) = files::within_limit(async {
        let mut opened = files::open(console, params).await?;
        let path = format!("/{}", params.path());
        let found = opened.client.list(&opened.backup, &path, Depth::Children).await?;
        Ok((opened, found))
    })
    .await?;

    // The listing of a directory has longer paths.
    let depth = |path: &str| path.split('/').filter(|name| !name.is_empty()).count();
    match &found[..] {
        [file] if file.kind == Kind::File && depth(&file.path) == depth(params.path()) => {
            Ok(stream(opened.client, opened.backup, &file.argument()))
        }
        _ => bail!(
            "only regular files can be downloaded here: a directory's page shows the command that downloads it"
        ),
    }
}

/// Holds the data that the browser has not taken yet.
struct Queue<'a>(&'a RefCell<Vec<u8>>);

impl Sink for Queue<'_> {
    fn begin(&mut self, file: &File) -> Result<()> {
        ensure!(file.kind == Kind::File, "the path is not a regular file");
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.0.borrow_mut().extend_from_slice(bytes);
        Ok(())
    }
}

/// Streams the file. A failure aborts the response, so that the browser does not report a partial file as complete.
pub fn stream(client: Client, backup: Backup, path: &str) -> Reply {
    let (sender, receiver) = mpsc::channel(1);
    tokio::task::spawn_local(send_contents(client, backup, format!("/{path}"), sender));

    let name = path
        .rsplit('/')
        .next()
        .unwrap_or_default()
        .replace(is_deceptive, "_");
    let encoded: String = name.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (
            header::CONTENT_DISPOSITION,
            format!("attachment; filename*=UTF-8''{encoded}"),
        ),
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'none'; sandbox allow-downloads".to_owned(),
        ),
    ];
    Reply::Other(Box::new((headers, Body::from_stream(receiver)).into_response()))
}

/// Sends the file in parts, until it ends, reading fails or the browser disconnects.
async fn send_contents(
    mut client: Client,
    backup: Backup,
    path: String,
    mut sender: mpsc::Sender<io::Result<Vec<u8>>>,
) {
    let buffer = RefCell::new(Vec::new());
    let mut queue = Queue(&buffer);
    let mut read = Box::pin(client.read(&backup, &path, &mut queue));

    loop {
        // Reading pauses while the browser takes the data, which bounds the memory.
        let ended = std::future::poll_fn(|context| match read.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending if buffer.borrow().is_empty() => Poll::Pending,
            Poll::Pending => Poll::Ready(None),
        })
        .await;

        let part = match &ended {
            Some(Err(error)) => {
                note!("warning: a download failed: {error:#}");
                Err(io::Error::other(error.to_string()))
            }
            Some(Ok(())) | None => Ok(buffer.take()),
        };
        if sender.send(part).await.is_err() || ended.is_some() {
            break;
        }
    }
}
