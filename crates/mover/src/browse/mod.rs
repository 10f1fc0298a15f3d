//! The browse operation: serves the files of one source's snapshots to the kubectl plugin (`docs/design/browse.md`).
//!
//! The repository is only read. File names and contents go only to authenticated clients, never to the log.

mod requests;
mod search;

use crate::failure::{Failed, operation_failed};
use crate::log::log;
use crate::resolve;
use holdfast_engine::{EngineError, Repository, SnapshotInfo};
use holdfast_protocol::browse::{Request, Response, Session, digest, receive, send};
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::restore::SnapshotQuery;
use requests::View;
use std::io::{self, BufReader, BufWriter, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

/// Each connection holds an index or runs kopia processes. Further clients wait.
const MAX_CONNECTIONS: usize = 4;
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_INTERVAL: Duration = Duration::from_millis(20);
const OUTPUT_BUFFER_BYTES: usize = 64 << 10;

/// Serves until the session has been idle. `clusters` are the IDs under which this cluster took snapshots.
pub(crate) fn run(
    repository: &dyn Repository,
    cluster: &str,
    clusters: &[&str],
    source: &SnapshotQuery,
    session: &Session,
) -> Result<OperationResult, Failed> {
    let listener = listen(session.port).map_err(|cause| {
        let port = session.port;
        let message =
            format!("cannot listen on port {port}: {cause}. Check whether a sidecar uses that port");
        operation_failed(message)
    })?;

    // Each connection sees the current snapshots. The index is read afterwards, so that it covers all of them.
    accept_until_idle(&listener, session, |holes| {
        let mut listing = match resolve::source_of(source) {
            Some(source) => repository.list_for_browsing(&source)?,
            None => repository.list()?,
        };
        listing
            .snapshots
            .retain(|snapshot| is_served(snapshot, source, session, clusters));
        Ok(View {
            listing,
            reader: repository.reader()?,
            source,
            cluster,
            holes,
        })
    });

    log("the session is idle and ends");
    Ok(OperationResult::None)
}

/// Serves each authenticated connection on its own thread, and with its own view.
fn accept_until_idle<'a>(
    listener: &TcpListener,
    session: &Session,
    open_view: impl Fn(bool) -> Result<View<'a>, EngineError>,
) {
    let idle = Duration::from_secs(session.idle_seconds);

    thread::scope(|scope| {
        let mut connections: Vec<ScopedJoinHandle<'_, io::Result<()>>> = Vec::new();
        let mut last_used = Instant::now();
        loop {
            if !connections.is_empty() {
                last_used = Instant::now();
            } else if last_used.elapsed() >= idle {
                break;
            }

            connections.retain(|connection| !connection.is_finished());
            if connections.len() < MAX_CONNECTIONS
                && let Ok((stream, _)) = listener.accept()
                && let Ok((input, holes)) = authenticate(stream, &session.token_hash)
            {
                let opened = open_view(holes);
                connections.push(scope.spawn(move || serve(input, opened, idle)));
            } else {
                thread::sleep(ACCEPT_INTERVAL);
            }
        }
    });
}

fn listen(port: u16) -> io::Result<TcpListener> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    listener.set_nonblocking(true)?;
    log(&format!("listening on {}", listener.local_addr()?));
    Ok(listener)
}

fn is_served(snapshot: &SnapshotInfo, source: &SnapshotQuery, session: &Session, clusters: &[&str]) -> bool {
    let is_ours = snapshot
        .cluster
        .as_deref()
        .is_some_and(|id| clusters.contains(&id));

    resolve::has_identity(snapshot, source)
        && (session.other_clusters || is_ours || source.snapshot_id.as_ref() == Some(&snapshot.id))
}

/// Also returns whether the client understands holes.
fn authenticate(stream: TcpStream, token_hash: &str) -> io::Result<(BufReader<TcpStream>, bool)> {
    stream.set_nonblocking(false)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(AUTHENTICATION_TIMEOUT))?;

    let mut input = BufReader::new(stream);
    let request: Request = receive(&mut input)?;
    // The hash is public, so the comparison need not take constant time.
    if let Request::Open { token, holes } = request
        && digest(token.as_bytes()) == token_hash
    {
        return Ok((input, holes));
    }

    log("rejected a connection without the session's token");
    let message = "the session belongs to another user".to_owned();
    send(input.get_mut(), &Response::Error(message))?;
    Err(io::ErrorKind::PermissionDenied.into())
}

/// Answers requests until the client disconnects or stalls.
fn serve(
    mut input: BufReader<TcpStream>,
    view: Result<View<'_>, EngineError>,
    idle: Duration,
) -> io::Result<()> {
    let stream = input.get_ref().try_clone()?;
    stream.set_read_timeout(Some(idle))?;
    stream.set_write_timeout(Some(idle))?;
    let mut output = BufWriter::with_capacity(OUTPUT_BUFFER_BYTES, stream);

    let view = match view {
        Ok(view) => view,
        Err(error) => return send(output.get_mut(), &Response::Error(error.to_string())),
    };

    // The first response confirms the authentication.
    let mut response = Response::Done;
    loop {
        send(&mut output, &response)?;
        output.flush()?;
        // A failed write may have left a part of a message.
        if matches!(response, Response::Error(_)) {
            return Ok(());
        }

        response = Request::decode(&receive(&mut input)?)
            .and_then(|request| {
                view.answer(&request, &mut output)
                    .map_err(|error| error.to_string())
            })
            .unwrap_or_else(Response::Error);
    }
}
