//! Stores a backup through a private `kopia server`, for the backends and formats that Holdfast does not write itself.
//!
//! The server hashes, compresses, encrypts and uploads. The first failed write ends it: the backup has failed by then, but
//! kopia would retry each further chunk for 20 seconds. So no call may be repeated after an error, except a read.

mod grpc;

use super::CONTEXT;
use super::store::{Concurrency, Store};
use crate::kopia::command::{Access, Background, Call};
use crate::kopia::{Connection, metadata, output};
use crate::{EngineError, ErrorClass, SourceId};
use grpc::{Content, Empty, Failure, Id, Manifest, Request, Response, Stream};
use holdfast_kopia_format::{ContentId, NewManifest, ObjectId, Splitter};
use jiff::{SignedDuration, Timestamp};
use parking_lot::{Mutex, RwLock};
use std::fmt::Display;
use std::sync::OnceLock;
use tokio::runtime::Runtime;

/// A server runs maintenance if it is the owner, and the scheduled snapshots of its own host. No source can have this one.
const HOSTNAME: &str = "holdfast:backup";

/// The variables of the two logins that need no file. Unlike stored users, they can have any name.
const LOGINS: [[&str; 2]; 2] = [
    ["KOPIA_SERVER_USERNAME", "KOPIA_SERVER_PASSWORD"],
    ["KOPIA_SERVER_CONTROL_USER", "KOPIA_SERVER_CONTROL_PASSWORD"],
];

/// Maintenance drops a chunk four hours after it has marked it, unless a snapshot names it by then. A shorter backup need not
/// ask for each of its chunks, because the check after the commit finds those that were lost earlier.
const LONG_BACKUP: SignedDuration = SignedDuration::from_hours(1);
/// How many chunks are looked up at once.
const LOOKUPS: usize = 256;

/// Ends when it is dropped.
pub(super) struct Server {
    /// Dropped first, because kopia stores what a stream has put when that stream ends.
    process: Background,
    /// Has the chunks too.
    own: Stream,
    /// A user may put only the manifests of its own name.
    metadata: Stream,
    splitter: Splitter,
    can_compress: bool,
    /// Keeps writes out of a commit. kopia's flush succeeds even if a pack that it has waited for has failed.
    commits: RwLock<()>,
    failure: OnceLock<EngineError>,
    started: Timestamp,
    now: fn() -> Timestamp,
    /// The chunks that were written or reused since the last confirmation.
    used: Mutex<Vec<ContentId>>,
    _runtime: Runtime,
}

impl Server {
    pub(super) fn start(connection: &Connection, source: &SourceId) -> Result<Self, EngineError> {
        let session = &connection.session;
        session.derive_connection(CONTEXT, Access::Uploading, |config| {
            config.remove("readonly");
            config.insert("hostname".to_owned(), HOSTNAME.into());
        })?;

        let host = &source.hostname;
        let of_metadata = metadata::source_of(source);
        let users = [source.username.as_str(), &of_metadata.username];
        let password = const_hex::encode(rand::random::<[u8; 32]>());
        let mut call = Call::new(CONTEXT, Access::Uploading, ["--no-ui", "--log-level=warning"]);
        for (user, [name, secret]) in users.into_iter().zip(LOGINS) {
            call.environment
                .extend([(name, format!("{user}@{host}")), (secret, password.clone())]);
        }

        // kopia serves gRPC only over TLS.
        let tls = rcgen::generate_simple_self_signed([grpc::HOST.to_owned()]).map_err(unavailable)?;
        let (certificate, key) = (tls.cert.pem(), tls.signing_key.serialize_pem());
        let files = [("tls-cert-file", certificate.as_str()), ("tls-key-file", &key)];
        let process = session.start_server(call, &files)?;

        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .map_err(unavailable)?;
        let open = |user| Stream::open(process.socket(), &certificate, [user, host, &password]);
        let ((own, parameters), (metadata, _)) = runtime
            .block_on(async { tokio::try_join!(open(users[0]), open(users[1])) })
            .map_err(|cause| process.explain_end().unwrap_or_else(|| unavailable(cause)))?;

        let splitter = Splitter::named(&parameters.splitter).ok_or_else(|| {
            let why = format!(
                "the repository has the unknown splitter `{}`",
                parameters.splitter
            );
            output::unsupported_version(CONTEXT, why)
        })?;
        Ok(Self {
            process,
            own,
            metadata,
            splitter,
            can_compress: parameters.can_compress,
            commits: RwLock::default(),
            failure: OnceLock::new(),
            started: connection.clock()(),
            now: connection.clock(),
            used: Mutex::default(),
            _runtime: runtime,
        })
    }

    /// Sends a request that changes the repository, and ends the server if it fails. `target` is its type in kopia's ACLs.
    fn change(&self, stream: &Stream, target: &str, request: Request) -> Result<Response, EngineError> {
        stream.send(request)().map_err(|failure| {
            let first = self.failure.get_or_init(|| {
                let error = self.explain(stream, target, "unable to write content", &failure);
                self.process.kill();
                error
            });
            first.clone()
        })
    }

    fn flush(&self, stream: &Stream) -> Result<(), EngineError> {
        let mut request = Request::default();
        request.flush = Some(Empty {});
        self.change(stream, "content", request).map(drop)
    }

    /// Whether a long backup may rely on these chunks. The server's index is at most 15 minutes old.
    fn has_all(&self, ids: &[ContentId]) -> Result<bool, EngineError> {
        if (self.now)().duration_since(self.started).abs() < LONG_BACKUP {
            return Ok(true);
        }

        let send = |id: &ContentId| {
            let mut request = Request::default();
            request.find = Some(Id { id: id.to_string() });
            self.own.send(request)
        };
        for answer in ids
            .chunks(LOOKUPS)
            .flat_map(|ids| ids.iter().map(send).collect::<Vec<_>>())
        {
            match answer().map(|response| response.found.and_then(|found| found.entry)) {
                Ok(Some(entry)) if !entry.is_deleted => {}
                Ok(_)
                | Err(Failure {
                    code: grpc::CONTENT_NOT_FOUND,
                    ..
                }) => return Ok(false),
                Err(failure) => return Err(self.explain_read(&failure)),
            }
        }
        Ok(true)
    }

    fn explain_read(&self, failure: &Failure) -> EngineError {
        match self.failure.get() {
            Some(first) => first.clone(),
            None => self.explain(&self.own, "content", "unable to read content", failure),
        }
    }

    fn stream_of(&self, manifest: &NewManifest) -> &Stream {
        match manifest.labels.get("username") {
            Some(user) if *user == self.metadata.username => &self.metadata,
            Some(_) | None => &self.own,
        }
    }

    fn explain(&self, stream: &Stream, target: &str, action: &str, failure: &Failure) -> EngineError {
        match failure.code {
            grpc::ACCESS_DENIED => refused(&format!("{}@{}", stream.username, stream.hostname), target),
            grpc::STREAM_BROKEN => {
                let ended = self.process.explain_end();
                ended.unwrap_or_else(|| unavailable(&failure.message))
            }
            _ => self.process.classify(&format!("{action}: {}", failure.message)),
        }
    }
}

impl Store for Server {
    fn concurrency(&self) -> Concurrency {
        Concurrency::through_server()
    }

    fn splitter(&self) -> Splitter {
        self.splitter
    }

    fn write(&self, prefix: u8, bytes: &[u8], compression: u32) -> Result<ContentId, EngineError> {
        let _writing = self.commits.read();
        let mut request = Request::default();
        request.write = Some(Content {
            prefix: char::from(prefix).to_string().replace('\0', ""),
            data: bytes.to_vec(),
            compression: if self.can_compress { compression } else { 0 },
        });
        let written = self.change(&self.own, "content", request)?.written;
        let id = written.unwrap_or_default().id.parse::<ContentId>();
        let id = id.map_err(|cause| output::unsupported_version(CONTEXT, cause.to_string()))?;
        self.used.lock().push(id);
        Ok(id)
    }

    fn read(&self, ids: &[ObjectId]) -> Vec<Result<Vec<u8>, EngineError>> {
        let send = |id: &ObjectId| {
            let mut request = Request::default();
            // kopia takes the ID of an old compressed object for an invalid one.
            request.read = Some(Id { id: id.to_string() });
            self.own.send(request)
        };
        let explain = |failure| self.explain_read(&failure);

        let answers: Vec<_> = ids.iter().map(send).collect();
        answers
            .into_iter()
            .map(|answer| Ok(answer().map_err(explain)?.read.unwrap_or_default().data))
            .collect()
    }

    fn reuse(&self, id: &ContentId) -> Result<bool, EngineError> {
        let is_found = self.has_all(&[*id])?;
        self.used.lock().extend(is_found.then_some(*id));
        Ok(is_found)
    }

    fn confirm(&self) -> Result<bool, EngineError> {
        let used = std::mem::take(&mut *self.used.lock());
        self.has_all(&used)
    }

    fn commit(&self, manifests: &[NewManifest]) -> Result<Vec<String>, EngineError> {
        let _alone = self.commits.write();
        self.flush(&self.own)?;

        let mut ids = Vec::new();
        // One flush stores all manifests of a stream, or none.
        for group in manifests.chunk_by(|a, b| std::ptr::eq(self.stream_of(a), self.stream_of(b))) {
            let stream = self.stream_of(&group[0]);
            for manifest in group {
                let mut request = Request::default();
                request.put = Some(Manifest {
                    json: manifest.data.to_string(),
                    labels: manifest.labels.clone(),
                });
                let target = manifest.labels.get("type").map_or("", String::as_str);
                ids.push(self.change(stream, target, request)?.put.unwrap_or_default().id);
            }
            self.flush(stream)?;
        }
        Ok(ids)
    }
}

fn unavailable(cause: impl Display) -> EngineError {
    let why = format!("cannot use kopia's server ({cause})");
    EngineError::new(ErrorClass::Failed, CONTEXT, why, "See the log of the Job's pod")
}

fn refused(user: &str, target: &str) -> EngineError {
    let why = format!("the repository's server ACLs do not let `{user}` add a {target}");
    let own = if target == "content" {
        ""
    } else {
        ",username=OWN_USER,hostname=OWN_HOST"
    };
    let user = user.replace('\'', r"'\''");
    let advice = format!(
        "Allow it with `kopia server acl add --user='{user}' --access=APPEND --target=type={target}{own}`"
    );
    EngineError::explained(ErrorClass::Failed, CONTEXT, why, &advice)
}
