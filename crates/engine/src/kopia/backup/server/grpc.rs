//! A blocking client for a session of kopia's gRPC API (`internal/grpcapi/repository_server.proto`).

use futures::channel::mpsc::{UnboundedSender, unbounded};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message;
use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::mpsc::{Sender, channel};
use tokio::net::UnixStream;
use tonic::codegen::StdError;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};

/// The name in the server's certificate.
pub(super) const HOST: &str = "localhost";

/// kopia's limit, which suits its largest chunks.
const MAX_MESSAGE_BYTES: usize = 20 << 20;

pub(super) const CONTENT_NOT_FOUND: i32 = 2;
pub(super) const ACCESS_DENIED: i32 = 5;
pub(super) const STREAM_BROKEN: i32 = 6;

/// One of the optional fields is set, which is how a `oneof` is encoded.
#[derive(Message)]
pub(super) struct Request {
    #[prost(int64, tag = 1)]
    number: i64,
    #[prost(message, optional, tag = 10)]
    start: Option<Empty>,
    #[prost(message, optional, tag = 11)]
    pub(super) find: Option<Id>,
    #[prost(message, optional, tag = 12)]
    pub(super) flush: Option<Empty>,
    #[prost(message, optional, tag = 13)]
    pub(super) write: Option<Content>,
    #[prost(message, optional, tag = 14)]
    pub(super) read: Option<Id>,
    #[prost(message, optional, tag = 16)]
    pub(super) put: Option<Manifest>,
}

#[derive(Message)]
pub(super) struct Response {
    #[prost(int64, tag = 1)]
    number: i64,
    #[prost(message, optional, tag = 2)]
    failure: Option<Failure>,
    #[prost(message, optional, tag = 10)]
    started: Option<Started>,
    #[prost(message, optional, tag = 11)]
    pub(super) found: Option<Found>,
    #[prost(message, optional, tag = 13)]
    pub(super) written: Option<Id>,
    #[prost(message, optional, tag = 14)]
    pub(super) read: Option<Data>,
    #[prost(message, optional, tag = 16)]
    pub(super) put: Option<Id>,
}

#[derive(Message)]
pub(super) struct Empty {}

#[derive(Message)]
pub(super) struct Id {
    #[prost(string, tag = 1)]
    pub(super) id: String,
}

#[derive(Message)]
pub(super) struct Data {
    #[prost(bytes = "vec", tag = 1)]
    pub(super) data: Vec<u8>,
}

#[derive(Message)]
pub(super) struct Content {
    #[prost(string, tag = 1)]
    pub(super) prefix: String,
    #[prost(bytes = "vec", tag = 2)]
    pub(super) data: Vec<u8>,
    #[prost(uint32, tag = 3)]
    pub(super) compression: u32,
}

#[derive(Message)]
pub(super) struct Found {
    #[prost(message, optional, tag = 1)]
    pub(super) entry: Option<IndexEntry>,
}

#[derive(Message)]
pub(super) struct IndexEntry {
    #[prost(bool, tag = 6)]
    pub(super) is_deleted: bool,
}

#[derive(Message)]
pub(super) struct Manifest {
    #[prost(string, tag = 1)]
    pub(super) json: String,
    #[prost(btree_map = "string, string", tag = 2)]
    pub(super) labels: BTreeMap<String, String>,
}

#[derive(Message)]
pub(super) struct Failure {
    #[prost(int32, tag = 1)]
    pub(super) code: i32,
    #[prost(string, tag = 2)]
    pub(super) message: String,
}

#[derive(Message)]
struct Started {
    #[prost(message, optional, tag = 1)]
    parameters: Option<Parameters>,
}

#[derive(Message)]
pub(super) struct Parameters {
    #[prost(string, tag = 3)]
    pub(super) splitter: String,
    #[prost(bool, tag = 4)]
    pub(super) can_compress: bool,
}

/// The callers by the number of their request, or why the stream has ended.
type Waiting = Mutex<Result<HashMap<i64, Sender<Response>>, String>>;

/// The session of one user. The server handles its requests concurrently.
pub(super) struct Stream {
    pub(super) username: String,
    pub(super) hostname: String,
    requests: UnboundedSender<Request>,
    waiting: Arc<Waiting>,
    next: AtomicI64,
}

impl Stream {
    /// `login` is a username, a hostname and a password. The stream works for as long as the current runtime runs.
    pub(super) async fn open(
        socket: PathBuf,
        certificate: &str,
        login: [&str; 3],
    ) -> Result<(Self, Parameters), StdError> {
        let (requests, queue) = unbounded();
        let mut call = tonic::Request::new(queue);
        for (key, value) in ["kopia-username", "kopia-hostname", "kopia-password"]
            .into_iter()
            .zip(login)
        {
            // gRPC asks for ASCII, but both ends accept UTF-8 without control characters.
            call.metadata_mut().insert(key, value.as_bytes().try_into()?);
        }
        // The server sends no headers before its first response.
        requests.unbounded_send(Request {
            start: Some(Empty {}),
            ..Request::default()
        })?;

        let connect = tower::service_fn(move |_| {
            let socket = socket.clone();
            async { UnixStream::connect(socket).await.map(TokioIo::new) }
        });
        let connection = Endpoint::from_shared(format!("https://{HOST}"))?
            .tls_config(ClientTlsConfig::new().ca_certificate(Certificate::from_pem(certificate)))?
            .connect_with_connector(connect)
            .await?;
        let mut client = tonic::client::Grpc::new(connection).max_decoding_message_size(MAX_MESSAGE_BYTES);
        client.ready().await?;

        let path = "/kopia_repository.KopiaRepository/Session".parse()?;
        let codec = tonic_prost::ProstCodec::<Request, Response>::default();
        let mut responses = client.streaming(call, path, codec).await?.into_inner();
        let first = responses.message().await?;
        let parameters = first.and_then(|first| first.started?.parameters);

        let waiting = Arc::new(Waiting::new(Ok(HashMap::new())));
        let callers = Arc::clone(&waiting);
        tokio::spawn(async move {
            let why = loop {
                let response = match responses.message().await {
                    Ok(Some(response)) => response,
                    Ok(None) => break "it has ended the session".to_owned(),
                    Err(status) => break status.message().to_owned(),
                };
                if let Ok(callers) = &mut *callers.lock()
                    && let Some(caller) = callers.remove(&response.number)
                {
                    let _ = caller.send(response);
                }
            };
            *callers.lock() = Err(why);
        });

        let stream = Self {
            username: login[0].to_owned(),
            hostname: login[1].to_owned(),
            requests,
            waiting,
            next: AtomicI64::new(1),
        };
        Ok((stream, parameters.ok_or("it has sent no parameters")?))
    }

    /// Sends a request, and returns a function that waits for its response.
    pub(super) fn send(&self, request: Request) -> impl FnOnce() -> Result<Response, Failure> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (caller, answer) = channel();
        if let Ok(callers) = &mut *self.waiting.lock() {
            callers.insert(number, caller);
            // If the stream has ended, its responses end too.
            let _ = self.requests.unbounded_send(Request { number, ..request });
        }

        move || match answer.recv() {
            Ok(mut response) => response.failure.take().map_or(Ok(response), Err),
            Err(_) => Err(Failure {
                code: STREAM_BROKEN,
                message: self.waiting.lock().as_ref().err().cloned().unwrap_or_default(),
            }),
        }
    }
}
