//! A proxy in front of a test's bucket that fails or stalls chosen requests.

use crate::bucket::Bucket;
use rustix::process::{Pid, Signal, kill_process_group};
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

/// What happens to a request.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The proxy answers with this HTTP status.
    Status(u16),
    /// The proxy closes the connection without an answer.
    Disconnect,
    /// The server executes the request, but the proxy closes the connection without its response.
    LoseResponse,
    /// The response stops after this many bytes, and its connection stays open.
    StallAfter(usize),
}

/// Receives the first line of each request.
type Rule = Box<dyn FnMut(&str) -> Option<Fault> + Send>;

#[derive(Clone)]
pub struct FaultyProxy(Arc<Mutex<Rule>>);

impl FaultyProxy {
    /// Sends the bucket's later requests through a new proxy, which starts without faults.
    pub fn in_front_of(bucket: &mut Bucket) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = std::mem::replace(&mut bucket.address, listener.local_addr().unwrap());
        let proxy = Self(Arc::new(Mutex::new(Box::new(|_| None))));

        let shared = proxy.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let proxy = shared.clone();
                thread::spawn(move || proxy.serve(&client, &TcpStream::connect(server)?));
            }
        });
        proxy
    }

    /// Replaces the rule that chooses the faults.
    pub fn inject(&self, rule: impl FnMut(&str) -> Option<Fault> + Send + 'static) {
        *self.0.lock().unwrap() = Box::new(rule);
    }

    /// Fails every request for a `period`, from the first one that `starts` accepts.
    pub fn go_down(
        &self,
        period: Duration,
        fault: Fault,
        mut starts: impl FnMut(&str) -> bool + Send + 'static,
    ) {
        let mut start = None;
        self.inject(move |request| {
            start = start.or_else(|| starts(request).then(Instant::now));
            (start?.elapsed() < period).then_some(fault)
        });
    }

    /// Runs a mover, and kills it and its kopia in place of serving the first request that `is_last` accepts. Returns `None`
    /// then, and otherwise whether the mover has succeeded.
    pub fn kill_at(
        &self,
        mut command: Command,
        mut is_last: impl FnMut(&str) -> bool + Send + 'static,
    ) -> Option<bool> {
        let group = Arc::new(OnceLock::new());
        let (started, mut is_killed) = (Arc::clone(&group), false);
        self.inject(move |request| {
            if !is_killed && is_last(request) {
                is_killed = true;
                kill_process_group(*started.wait(), Signal::KILL).unwrap();
            }
            is_killed.then_some(Fault::Disconnect)
        });

        let mut mover = command.process_group(0).stdout(Stdio::null()).spawn().unwrap();
        group.set(Pid::from_child(&mover)).unwrap();
        let code = mover.wait().unwrap().code();
        self.inject(|_| None);
        code.map(|code| code == 0)
    }

    fn serve(&self, client: &TcpStream, server: &TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;

        let response_limit = AtomicUsize::new(usize::MAX);
        let loses_response = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| forward_responses(server, client, &response_limit, &loses_response));
            let forwarded = self.forward_requests(client, server, &response_limit, &loses_response);
            forwarded.and(server.shutdown(Shutdown::Both))
        })
    }

    fn forward_requests(
        &self,
        mut client: &TcpStream,
        mut server: &TcpStream,
        response_limit: &AtomicUsize,
        loses_response: &AtomicBool,
    ) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        // S3 clients do not pipeline, so a request always starts a new read.
        while let length @ 1.. = client.read(&mut buffer)? {
            let text = String::from_utf8_lossy(&buffer[..length]);
            let request = text.lines().next().filter(|line| line.ends_with(" HTTP/1.1"));

            match request.and_then(|request| self.0.lock().unwrap()(request)) {
                Some(Fault::Status(status)) => {
                    let response =
                        format!("HTTP/1.1 {status} Fault\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
                    return client.write_all(response.as_bytes());
                }
                Some(Fault::Disconnect) => break,
                Some(Fault::LoseResponse) => loses_response.store(true, SeqCst),
                Some(Fault::StallAfter(bytes)) => response_limit.store(bytes, SeqCst),
                None => {}
            }
            server.write_all(&buffer[..length])?;
        }
        Ok(())
    }
}

fn forward_responses(
    mut server: &TcpStream,
    mut client: &TcpStream,
    limit: &AtomicUsize,
    is_lost: &AtomicBool,
) -> io::Result<()> {
    let mut buffer = vec![0; 1 << 16];
    while let length @ 1.. = server.read(&mut buffer)? {
        if is_lost.load(SeqCst) {
            break;
        }
        let allowed = length.min(limit.load(SeqCst));
        limit.fetch_sub(allowed, SeqCst);
        client.write_all(&buffer[..allowed])?;
    }
    client.shutdown(Shutdown::Both)
}
