//! An S3 server for tests, backed by a local directory.
//!
//! It has no versioning, and is slow beyond a few thousand keys because every list page walks the whole
//! directory.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::SimpleAuth;
use s3s::service::S3ServiceBuilder;
use s3s::{S3Error, S3ErrorCode, S3Result};
use s3s_fs::FileSystem;
use tokio::net::TcpListener;

use crate::tls;

/// Arguments of `holdfast-testkit s3`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Where to listen. The first address that works is used.
    #[arg(long, default_values = ["[::]:9000", "0.0.0.0:9000"])]
    listen: Vec<SocketAddr>,
    /// Directory that holds the buckets.
    #[arg(long)]
    folder: PathBuf,
    /// Bucket to create if missing; may be repeated.
    #[arg(long = "bucket")]
    buckets: Vec<String>,
    /// The accepted access key id.
    #[arg(long, env = "AWS_ACCESS_KEY_ID")]
    access_key_id: String,
    /// Read only from the environment, because arguments are visible to other users.
    #[arg(skip = std::env::var("AWS_SECRET_ACCESS_KEY").unwrap_or_default())]
    secret_access_key: String,
    /// PEM certificate and key from the environment. If set, only TLS is served.
    #[arg(skip = std::env::var("TLS_CERTIFICATE").ok().zip(std::env::var("TLS_KEY").ok()))]
    tls: Option<(String, String)>,
}

/// Serves until the process is stopped.
pub async fn run(args: &Args) -> Result<()> {
    if args.secret_access_key.is_empty() {
        return Err(anyhow!("AWS_SECRET_ACCESS_KEY must be set"));
    }
    for bucket in &args.buckets {
        let folder = args.folder.join(bucket);
        std::fs::create_dir_all(&folder)
            .with_context(|| format!("cannot create the bucket directory {}", folder.display()))?;
    }
    let listener = TcpListener::bind(args.listen.as_slice())
        .await
        .with_context(|| format!("cannot listen on {:?}", args.listen))?;
    println!("serving {} on {}", args.folder.display(), listener.local_addr()?);
    let buckets = |listener| {
        serve(
            listener,
            &args.folder,
            &args.access_key_id,
            &args.secret_access_key,
        )
    };
    let Some((certificate, key)) = &args.tls else {
        return buckets(listener).await;
    };
    let inner = TcpListener::bind("127.0.0.1:0").await?;
    let address = inner.local_addr()?;
    tokio::select! {
        result = buckets(inner) => result,
        result = tls::serve(listener, certificate, key, address) => result,
    }
}

/// Maps a request path to the S3 error code to return, or to `None` to serve the request.
pub type ErrorInjector = Arc<dyn Fn(&str) -> Option<&'static str> + Send + Sync>;

struct Access(ErrorInjector);

impl S3Access for Access {
    fn check<'a, 'b, 'c, 'all>(
        &'a self,
        request: &'b mut S3AccessContext<'c>,
    ) -> Pin<Box<dyn Future<Output = S3Result<()>> + Send + 'all>>
    where
        'a: 'all,
        'b: 'all,
        'c: 'all,
        Self: 'all,
    {
        let code = if request.credentials().is_none() {
            Some("AccessDenied")
        } else {
            (self.0)(request.uri().path())
        };
        let code = code.and_then(|code| S3ErrorCode::from_bytes(code.as_bytes()));
        Box::pin(async move { code.map_or(Ok(()), |code| Err(S3Error::new(code))) })
    }
}

/// Serves each subdirectory as a bucket to clients with these credentials. Returns only on error.
pub async fn serve(listener: TcpListener, folder: &Path, access_key_id: &str, secret: &str) -> Result<()> {
    serve_with_errors(listener, folder, access_key_id, secret, Arc::new(|_| None)).await
}

/// Like [`serve`], with injected errors.
pub async fn serve_with_errors(
    listener: TcpListener,
    folder: &Path,
    access_key_id: &str,
    secret: &str,
    inject: ErrorInjector,
) -> Result<()> {
    let files =
        FileSystem::new(folder).map_err(|error| anyhow!("cannot serve {}: {error:?}", folder.display()))?;
    let mut builder = S3ServiceBuilder::new(files);
    builder.set_auth(SimpleAuth::from_single(
        access_key_id.to_owned(),
        secret.to_owned(),
    ));
    builder.set_access(Access(inject));
    let service = builder.build();
    loop {
        let (socket, _) = listener.accept().await?;
        // Otherwise the body of a response waits 40 ms for the delayed acknowledgement of its headers.
        socket.set_nodelay(true)?;
        let service = service.clone();
        tokio::spawn(async move {
            // Client disconnects are expected.
            let _ = Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(socket), service)
                .await;
        });
    }
}
