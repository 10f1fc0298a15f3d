//! An S3 server over a folder.
//!
//! Assumes functional tests: each page of a listing walks the whole folder, so it is slow above some thousand keys,
//! and it knows no versions.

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
    /// Where to listen.
    #[arg(long, default_value = "0.0.0.0:9000")]
    listen: SocketAddr,
    /// The folder with the buckets.
    #[arg(long)]
    folder: PathBuf,
    /// A bucket that is made if it is not there; may be repeated.
    #[arg(long = "bucket")]
    buckets: Vec<String>,
    /// Who may sign in.
    #[arg(long, env = "AWS_ACCESS_KEY_ID")]
    access_key_id: String,
    /// The secret, from the environment alone: arguments can be read by everyone on the machine.
    #[arg(skip = std::env::var("AWS_SECRET_ACCESS_KEY").unwrap_or_default())]
    secret_access_key: String,
    /// Certificate and key, both PEM, from the environment as well: with them it speaks TLS alone.
    #[arg(skip = std::env::var("TLS_CERTIFICATE").ok().zip(std::env::var("TLS_KEY").ok()))]
    tls: Option<(String, String)>,
}

/// Serves until the process is ended.
pub async fn run(args: &Args) -> Result<()> {
    if args.secret_access_key.is_empty() {
        return Err(anyhow!(
            "AWS_SECRET_ACCESS_KEY is not set: an open server would test nothing"
        ));
    }
    for bucket in &args.buckets {
        let folder = args.folder.join(bucket);
        std::fs::create_dir_all(&folder)
            .with_context(|| format!("the bucket {} cannot be made", folder.display()))?;
    }
    let listener = TcpListener::bind(args.listen)
        .await
        .with_context(|| format!("{} cannot be listened on", args.listen))?;
    println!("serving {} on {}", args.folder.display(), args.listen);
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
        ended = buckets(inner) => ended,
        ended = tls::serve(listener, certificate, key, address) => ended,
    }
}

/// The code that a request for this path is refused with, whoever signed it; none: it is served.
pub type Refuses = Arc<dyn Fn(&str) -> Option<&'static str> + Send + Sync>;

struct Access(Refuses);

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

/// Serves the folders in `folder` as buckets, to whoever signs in with these keys. Ends with an error only.
pub async fn serve(listener: TcpListener, folder: &Path, access_key_id: &str, secret: &str) -> Result<()> {
    serve_but(listener, folder, access_key_id, secret, Arc::new(|_| None)).await
}

/// The same, but for what is refused.
pub async fn serve_but(
    listener: TcpListener,
    folder: &Path,
    access_key_id: &str,
    secret: &str,
    refuses: Refuses,
) -> Result<()> {
    let files = FileSystem::new(folder)
        .map_err(|error| anyhow!("{} cannot be served: {error:?}", folder.display()))?;
    let mut builder = S3ServiceBuilder::new(files);
    builder.set_auth(SimpleAuth::from_single(
        access_key_id.to_owned(),
        secret.to_owned(),
    ));
    builder.set_access(Access(refuses));
    let service = builder.build();
    loop {
        let (socket, _) = listener.accept().await?;
        let service = service.clone();
        tokio::spawn(async move {
            // A client that hangs up is no business of ours.
            let _ = Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(socket), service)
                .await;
        });
    }
}
