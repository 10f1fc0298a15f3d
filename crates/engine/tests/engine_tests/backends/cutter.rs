//! Proxies that cut one listing, and pass everything else on.

use super::gateway::accept;
use crate::network::read_head;
use flate2::write::GzEncoder;
use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

/// How an HTTP response ends early.
#[derive(Debug, Clone, Copy)]
pub enum Cut {
    /// The connection closes before the announced length.
    Announced,
    /// The connection closes between two chunks.
    Chunked,
    /// The response has no length, so that its end looks regular.
    Unframed,
    /// A proxy has buffered the first half, and announces its length.
    Delimited,
    /// The connection closes after the headers, which have no length.
    Empty,
    /// The first half arrives as a complete gzip stream.
    Compressed,
}

impl Cut {
    pub const ALL: [Self; 6] = [
        Self::Announced,
        Self::Chunked,
        Self::Unframed,
        Self::Delimited,
        Self::Empty,
        Self::Compressed,
    ];

    /// The last headers and the body.
    fn apply(self, body: &[u8]) -> Vec<u8> {
        let half = &body[..body.len() / 2];
        let (headers, body) = match self {
            Self::Announced => (format!("Content-Length: {}\r\n", body.len()), half.to_vec()),
            Self::Chunked => {
                let chunk = [format!("{:x}\r\n", half.len()).as_bytes(), half, b"\r\n"].concat();
                ("Transfer-Encoding: chunked\r\n".to_owned(), chunk)
            }
            Self::Unframed => (String::new(), half.to_vec()),
            Self::Delimited => (format!("Content-Length: {}\r\n", half.len()), half.to_vec()),
            Self::Empty => (String::new(), Vec::new()),
            Self::Compressed => {
                let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
                encoder.write_all(half).unwrap();
                ("Content-Encoding: gzip\r\n".to_owned(), encoder.finish().unwrap())
            }
        };
        [headers.as_bytes(), b"\r\n", &body].concat()
    }
}

#[derive(Default)]
struct State {
    /// The number of the listing to cut, from 0.
    wanted: Option<(usize, Cut)>,
    seen: usize,
    /// Reports the directories that an SFTP server opens.
    watcher: Option<OwnedFd>,
}

/// The default counts every listing.
#[derive(Clone, Default)]
pub struct Cutter {
    state: Arc<Mutex<State>>,
    /// Counts listings only while this file exists.
    pub only_with: Option<PathBuf>,
    /// Counts only the requests that contain this text.
    pub only_of: &'static str,
}

impl Cutter {
    /// Runs `work`, and cuts its listing with this `number`, if it gets that far. Returns how many listings it has made.
    pub fn during(&self, number: usize, cut: Cut, work: impl FnOnce()) -> usize {
        self.state.lock().wanted = Some((number, cut));
        work();
        std::mem::take(&mut *self.state.lock()).seen
    }

    /// Counts a listing, and returns its number if it is the one to cut.
    fn count(&self, state: &mut State) -> Option<(usize, Cut)> {
        let (number, cut) = state.wanted?;
        if self.only_with.as_ref().is_some_and(|file| !file.exists()) {
            return None;
        }
        state.seen += 1;
        (state.seen == number + 1).then_some((number, cut))
    }

    /// Starts a proxy for a server of WebDAV, S3, Azure or Google Cloud.
    pub fn before_http(&self, server: SocketAddr) -> SocketAddr {
        let cutter = self.clone();
        accept(move |client| cutter.relay_http(&client, &TcpStream::connect(server)?))
    }

    fn relay_http(&self, mut client: &TcpStream, mut server: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(client);
        let (head, length) = read_head(&mut reader)?;
        let signs = ["\nDepth: 1", "\ndepth: 1", "list-type=2", "comp=list"];
        let is_listing =
            signs.iter().any(|sign| head.contains(sign)) || head.starts_with("GET /storage/v1/b/backups/o?");
        // A WebDAV client first tries without a password.
        let is_refused = head.starts_with("PROPFIND") && !head.to_lowercase().contains("\nauthorization: ");
        let is_counted = is_listing && !is_refused && head.contains(self.only_of);
        let turn = is_counted.then(|| self.count(&mut self.state.lock())).flatten();

        // One write, because a server that answers before it has the whole request resets the connection.
        let body = read_body(&mut reader, &head, length)?;
        let mut head = without(
            &head,
            &[
                "connection",
                "transfer-encoding",
                "content-length",
                "accept-encoding",
            ],
        );
        if !body.is_empty() || head.starts_with('P') {
            head += &format!("Content-Length: {}\r\n", body.len());
        }
        if turn.is_some() {
            // The response to HTTP/1.0 has no chunks.
            head = head.replacen(" HTTP/1.1", " HTTP/1.0", 1);
        }
        server.write_all(&[head.as_bytes(), b"Connection: close\r\n\r\n", &body].concat())?;
        let Some((_, cut)) = turn else {
            return io::copy(&mut server, &mut client).map(drop);
        };

        let mut response = String::new();
        server.read_to_string(&mut response)?;

        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let head = without(head, &["connection", "content-length"]);
        let head = head.replacen("HTTP/1.0", "HTTP/1.1", 1) + "Connection: close\r\n";
        client.write_all(&[head.as_bytes(), &cut.apply(body.as_bytes())].concat())
    }

    /// Lets the next [`Self::during`] see when an SFTP server lists `root` or a directory in it.
    pub fn watch(&self, root: &Path) {
        let watcher = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
        for directory in directories(root)
            .iter()
            .map(PathBuf::as_path)
            .chain(root.parent())
        {
            inotify::add_watch(&watcher, directory, WatchFlags::OPEN).unwrap();
        }
        self.state.lock().watcher = Some(watcher);
    }

    /// Starts a proxy for an SFTP server. It cannot read SSH, so it counts the directories that the server opens. The first
    /// response after that has the handle. The proxy cuts the second, with the entries, or the third, which ends them.
    pub fn before_sftp(&self, server: SocketAddr) -> SocketAddr {
        let cutter = self.clone();
        accept(move |client| {
            let server = TcpStream::connect(server)?;
            client.set_nodelay(true).and(server.set_nodelay(true))?;
            thread::scope(|scope| {
                scope.spawn(|| io::copy(&mut &client, &mut &server).and(server.shutdown(Shutdown::Both)));
                let _ = cutter.relay_sftp(&server, &client);
                client.shutdown(Shutdown::Both)
            })
        })
    }

    fn relay_sftp(&self, mut server: &TcpStream, mut client: &TcpStream) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        let mut whole_responses = None;
        loop {
            let length = server.read(&mut buffer)?;
            if length == 0 || whole_responses == Some(0) {
                return client.write_all(&buffer[..length / 2]);
            }
            let turn = self.count_opened_directories().map(|number| number % 2);
            whole_responses = whole_responses.map(|left| left - 1).or(turn);
            client.write_all(&buffer[..length])?;
        }
    }

    fn count_opened_directories(&self) -> Option<usize> {
        let mut state = self.state.lock();
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(state.watcher.as_ref()?, &mut buffer);
        let mut opened = 0;
        while let Ok(event) = events.next() {
            opened += usize::from(event.events().contains(ReadFlags::ISDIR) && event.file_name().is_some());
        }
        let turns: Vec<_> = (0..opened).filter_map(|_| self.count(&mut state)).collect();
        turns.first().map(|(number, _)| *number)
    }
}

/// Removes the headers with these `names` from the start line and headers of an HTTP message.
fn without(head: &str, names: &[&str]) -> String {
    let is_named = |line: &str| {
        names
            .iter()
            .any(|name| line.to_lowercase().starts_with(&format!("{name}:")))
    };
    let kept = head.lines().filter(|line| !line.is_empty() && !is_named(line));
    kept.map(|line| format!("{line}\r\n")).collect()
}

fn read_body(reader: &mut impl BufRead, head: &str, length: u64) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    reader.take(length).read_to_end(&mut body)?;
    let mut has_chunks = head.to_lowercase().contains("\ntransfer-encoding: chunked");
    while has_chunks {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let size = u64::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
        has_chunks = reader.take(size).read_to_end(&mut body)? > 0;
        reader.read_line(&mut line)?;
    }
    Ok(body)
}

/// `root` and every directory that leads to a file in it.
pub fn directories(root: &Path) -> BTreeSet<PathBuf> {
    let files = crate::kopia::files(root);
    let parents = files.iter().flat_map(|file| file.ancestors().skip(1));
    parents
        .filter(|parent| parent.starts_with(root))
        .map(Path::to_owned)
        .collect()
}
