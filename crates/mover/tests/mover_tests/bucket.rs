//! Serves a test's repository through an S3 server that records requests and can have an outage.

use crate::faults::FaultyProxy;
use crate::support::{Fixture, Run, ids_in, wait_until};
use holdfast_protocol::backend::{BackendAccess, BucketAccess};
use holdfast_protocol::work::{EngineKind, MoverJobSpec, Operation};
use holdfast_testkit::s3;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

pub const KEY_ID: &str = "key-id";
pub const SECRET: &str = "bucket-secret";

/// A repository in the fixture's directory `repository`, which an S3 server serves as a bucket.
pub struct Bucket {
    pub fixture: Fixture,
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
    _server: Server,
}

/// An S3 server. Dropping it discards the requests that it has not handled yet.
struct Server {
    address: SocketAddr,
    _runtime: Runtime,
}

impl Server {
    fn start(root: PathBuf, state: Arc<Mutex<State>>) -> Self {
        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();

        let admit: s3::ErrorInjector = {
            let root = root.clone();
            Arc::new(move |path| state.lock().unwrap().admit(&root, path))
        };
        runtime.spawn(async move { s3::serve_with_errors(listener, &root, KEY_ID, SECRET, admit).await });

        Self {
            address,
            _runtime: runtime,
        }
    }
}

#[derive(Default)]
struct State {
    /// The paths of the requests that were served.
    requests: Vec<String>,
    /// The number of downloads that succeed before the outage starts.
    downloads_left: Option<usize>,
    /// The outage starts when the Restic repository has fewer snapshots.
    min_snapshots: Option<usize>,
    is_down: bool,
    /// The error code with which every download fails.
    download_error: Option<&'static str>,
    /// The packs that are in an archive storage class.
    archived: Vec<PathBuf>,
    /// The error code with which every request fails.
    error: Option<&'static str>,
    /// Whether the next download gets HTTP 404.
    misses_once: bool,
    /// Reports the next upload of file contents, which then waits for an answer. A message also pauses the upload after it.
    pause: Option<(mpsc::Sender<bool>, mpsc::Receiver<()>)>,
}

impl State {
    fn admit(&mut self, root: &Path, path: &str) -> Option<&'static str> {
        if let Some((is_paused, resume)) = self.pause.take_if(|_| is_new_pack(root, path)) {
            let _ = is_paused.send(true);
            if resume.recv().is_ok() {
                self.pause = Some((is_paused, resume));
            }
        }
        if self.error.is_some() {
            return self.error;
        }
        if is_download(root, path) && std::mem::take(&mut self.misses_once) {
            return Some("NoSuchKey");
        }
        if is_download(root, path) && self.archived.contains(&root.join(path.trim_start_matches('/'))) {
            return Some("InvalidObjectState");
        }
        if self.download_error.is_some() && is_download(root, path) {
            return self.download_error;
        }
        if let Some(left) = &mut self.downloads_left
            && is_download(root, path)
        {
            self.is_down |= *left == 0;
            *left = left.saturating_sub(1);
        }
        if let Some(count) = self.min_snapshots {
            self.is_down |= ids_in(&root.join("repository")).len() < count;
        }
        if self.is_down {
            return Some("ServiceUnavailable");
        }
        self.requests.push(path.to_owned());
        None
    }
}

/// Whether the request reads the contents of files. No other object of these tests is as large.
fn is_download(root: &Path, path: &str) -> bool {
    let object = root.join(path.trim_start_matches('/')).metadata();
    object.is_ok_and(|object| object.is_file() && object.len() > 50_000)
}

fn is_new_pack(root: &Path, path: &str) -> bool {
    let is_pack = path.starts_with("/repository/data/") || path.starts_with("/repository/p");
    is_pack && !root.join(path.trim_start_matches('/')).exists()
}

/// Copies and counts bytes in the background, until either side closes.
fn relay(from: &TcpStream, to: &TcpStream, counter: Arc<AtomicUsize>) {
    let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().unwrap());
    to.set_nodelay(true).unwrap();
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            counter.fetch_add(length, Ordering::Relaxed);
            to.write_all(&buffer[..length])?;
        }
        to.shutdown(Shutdown::Write)
    });
}

impl Bucket {
    pub fn new(engine: EngineKind) -> Self {
        Self::serve(Fixture {
            engine,
            ..Fixture::empty()
        })
    }

    /// A Kopia repository that the fixture's own runs and [`crate::kopia::connect`] use too, through the returned proxy.
    pub fn for_all_runs() -> (Self, FaultyProxy) {
        let mut bucket = Self::new(EngineKind::Kopia);
        let proxy = FaultyProxy::in_front_of(&mut bucket);
        bucket.fixture.bucket = Some(bucket.backend());
        (bucket, proxy)
    }

    /// Like [`Fixture::through_kopia`].
    pub fn through_kopia() -> Self {
        Self::serve(Fixture {
            engine: EngineKind::Kopia,
            is_read_through_kopia: true,
            ..Fixture::empty()
        })
    }

    fn serve(fixture: Fixture) -> Self {
        fs::write(fixture.path("secret/AWS_ACCESS_KEY_ID"), KEY_ID).unwrap();
        fs::write(fixture.path("secret/AWS_SECRET_ACCESS_KEY"), SECRET).unwrap();

        let state = Arc::new(Mutex::new(State::default()));
        let server = Server::start(fixture.path(""), Arc::clone(&state));
        let mut bucket = Self {
            fixture,
            address: server.address,
            state,
            _server: server,
        };
        bucket.create();
        bucket
    }

    pub fn create(&mut self) {
        match self.fixture.engine {
            EngineKind::Kopia => {
                self.fixture.unique_id = None;
                let created = self.run(Operation::Bootstrap { create: true });
                self.fixture.use_repository(&created);
            }
            EngineKind::Restic => {
                let repository = self.fixture.path("repository");
                self.fixture.unique_id = Some(crate::restic_key::create_repository(&repository));
            }
        }
    }

    /// The mover's command for `spec`, with this bucket as the backend.
    pub fn command(&self, spec: MoverJobSpec) -> Command {
        self.command_at(self.address, spec)
    }

    pub fn backend(&self) -> BackendAccess {
        Self::backend_at(self.address)
    }

    fn backend_at(address: SocketAddr) -> BackendAccess {
        BackendAccess::S3(BucketAccess {
            name: "repository".to_owned(),
            prefix: String::new(),
            endpoint: Some(address.to_string()),
            region: None,
            disable_tls: true,
            insecure_skip_verify: false,
            private_ca: false,
            point_in_time: None,
            workload_identity: false,
        })
    }

    fn command_at(&self, address: SocketAddr, mut spec: MoverJobSpec) -> Command {
        spec.repository.backend = Self::backend_at(address);
        let mut command = self.fixture.command(&spec);
        command.env("HOLDFAST_BACKEND_DIR", self.fixture.path("secret"));
        command
    }

    /// Runs an operation that must succeed.
    pub fn run(&self, operation: Operation) -> Run {
        let run = self.fixture.finish(self.command(self.fixture.spec(operation)));
        assert_eq!(run.class(), None, "{}", run.message);
        run
    }

    /// Runs a backup that has new data, and calls `meanwhile` while its first upload waits.
    pub fn pause_backup(&self, command: Command, meanwhile: impl FnOnce()) -> Run {
        let (is_paused, paused) = mpsc::channel();
        let (resume, resumed) = mpsc::channel();
        self.state.lock().unwrap().pause = Some((is_paused.clone(), resumed));

        thread::scope(move |scope| {
            let backup = scope.spawn(move || {
                let run = self.fixture.finish(command);
                let _ = is_paused.send(false);
                run
            });
            if !paused.recv().unwrap() {
                panic!("the backup uploaded nothing: {}", backup.join().unwrap().message);
            }

            meanwhile();
            drop(resume);
            backup.join().unwrap()
        })
    }

    /// Runs a backup, and calls `meanwhile` while each of its uploads waits. `meanwhile` gets a server that is not paused.
    pub fn pause_every_upload(&self, command: Command, mut meanwhile: impl FnMut(&BackendAccess)) -> Run {
        let other = Server::start(self.fixture.path(""), Arc::default());
        let backend = Self::backend_at(other.address);
        let (is_paused, paused) = mpsc::channel();
        let (resume, resumed) = mpsc::channel();
        self.state.lock().unwrap().pause = Some((is_paused.clone(), resumed));

        thread::scope(move |scope| {
            let backup = scope.spawn(move || {
                let run = self.fixture.finish(command);
                let _ = is_paused.send(false);
                run
            });
            while paused.recv().unwrap() {
                meanwhile(&backend);
                resume.send(()).unwrap();
            }
            backup.join().unwrap()
        })
    }

    /// Runs an operation until a planned outage has stopped it and `is_ready` is true, kills it, and ends the outage.
    pub fn kill_during_outage(&self, operation: Operation, is_ready: impl Fn() -> bool) {
        // The last requests of the killed mover must not be served, or counted as those of the next run.
        let server = Server::start(self.fixture.path(""), Arc::clone(&self.state));
        let mut command = self.command_at(server.address, self.fixture.spec(operation));
        let mut mover = command.process_group(0).stdout(Stdio::null()).spawn().unwrap();

        wait_until("the outage stops the mover", || self.is_down() && is_ready());
        kill_process_group(Pid::from_child(&mover), Signal::KILL).unwrap();
        mover.wait().unwrap();

        drop(server);
        self.recover();
    }

    /// Sends later requests through a relay. The returned function gives the bytes of all responses so far.
    pub fn count_downloaded_bytes(&mut self) -> impl Fn() -> usize + use<> {
        let total = Arc::new(AtomicUsize::new(0));
        self.count_bytes(Arc::default(), Arc::clone(&total));
        move || total.load(Ordering::Relaxed)
    }

    /// Like [`Self::count_downloaded_bytes`], for the bytes of all requests.
    pub fn count_uploaded_bytes(&mut self) -> impl Fn() -> usize + use<> {
        let total = Arc::new(AtomicUsize::new(0));
        self.count_bytes(Arc::clone(&total), Arc::default());
        move || total.load(Ordering::Relaxed)
    }

    fn count_bytes(&mut self, uploaded: Arc<AtomicUsize>, downloaded: Arc<AtomicUsize>) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let server = std::mem::replace(&mut self.address, listener.local_addr().unwrap());
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = TcpStream::connect(server).unwrap();
                relay(&client, &server, Arc::clone(&uploaded));
                relay(&server, &client, Arc::clone(&downloaded));
            }
        });
    }

    /// The path of each request that `work` sends.
    pub fn requests_of<T>(&self, work: impl FnOnce() -> T) -> Vec<String> {
        self.state.lock().unwrap().requests.clear();
        work();
        std::mem::take(&mut self.state.lock().unwrap().requests)
    }

    /// The number of requests for the contents of files that `work` sends.
    pub fn downloads_of<T>(&self, work: impl FnOnce() -> T) -> usize {
        let root = self.fixture.path("");
        let requests = self.requests_of(work);
        requests.iter().filter(|path| is_download(&root, path)).count()
    }

    /// Answers every request with HTTP 503, starting with the download that follows this many.
    pub fn go_down_after(&self, downloads: usize) {
        self.state.lock().unwrap().downloads_left = Some(downloads);
    }

    /// Answers every request with HTTP 503 once fewer than `count` Restic snapshots are left.
    pub fn go_down_below_snapshots(&self, count: usize) {
        self.state.lock().unwrap().min_snapshots = Some(count);
    }

    /// Answers every download with this S3 error code.
    pub fn refuse_downloads(&self, code: &'static str) {
        self.state.lock().unwrap().download_error = Some(code);
    }

    /// Moves those of the repository's `files` that are packs to an archive storage class.
    pub fn archive(&self, files: Vec<PathBuf>) {
        self.state.lock().unwrap().archived = files;
    }

    /// Answers every request with this S3 error code.
    pub fn refuse_requests(&self, code: &'static str) {
        self.state.lock().unwrap().error = Some(code);
    }

    /// Answers the next download with HTTP 404.
    pub fn miss_once(&self) {
        self.state.lock().unwrap().misses_once = true;
    }

    pub fn is_down(&self) -> bool {
        self.state.lock().unwrap().is_down
    }

    pub fn recover(&self) {
        let mut state = self.state.lock().unwrap();
        state.downloads_left = None;
        state.min_snapshots = None;
        state.is_down = false;
    }
}
