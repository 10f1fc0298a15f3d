//! A fake S3 server with a configurable number of keys and a configurable versioning response.

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};

/// S3's page size.
pub const PAGE: usize = 1_000;

/// The configured responses and the request count.
pub struct Script {
    /// Number of keys.
    pub keys: usize,
    /// Generates the key for an index.
    pub key: fn(usize) -> String,
    /// Status code and body of the GetBucketVersioning response.
    pub versioning: (u16, String),
    /// Number of pages requested.
    pub pages: usize,
}

impl Script {
    /// Sets the versioning status: `Enabled`, `Suspended` or none.
    pub fn versions(&mut self, status: Option<&str>) {
        let status = status
            .map(|value| format!("<Status>{value}</Status>"))
            .unwrap_or_default();
        let body = format!(
            "<VersioningConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{status}</VersioningConfiguration>"
        );
        self.versioning = (200, body);
    }

    /// Denies GetBucketVersioning, as for list-only credentials.
    pub fn forbid_versions(&mut self) {
        self.versioning = (403, "<Error><Code>AccessDenied</Code></Error>".to_owned());
    }

    fn page(&mut self, query: &str) -> String {
        self.pages += 1;
        let token = query
            .split('&')
            .find_map(|part| part.strip_prefix("continuation-token="));
        let from: usize = token.map_or(0, |token| token.parse().expect("a numeric token"));
        let to = (from + PAGE).min(self.keys);
        let mut text = String::from("<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">");
        if to < self.keys {
            let _ = write!(
                text,
                "<IsTruncated>true</IsTruncated><NextContinuationToken>{to}</NextContinuationToken>"
            );
        } else {
            text.push_str("<IsTruncated>false</IsTruncated>");
        }
        for number in from..to {
            let key = (self.key)(number);
            let _ = write!(
                text,
                "<Contents><Key>{key}</Key><LastModified>2026-08-22T00:00:09.000Z</LastModified>\
                 <ETag>&quot;e&quot;</ETag><Size>3</Size></Contents>"
            );
        }
        text.push_str("</ListBucketResult>");
        text
    }
}

/// A server with one script.
pub struct Scripted {
    /// The server's URL.
    pub endpoint: String,
    /// May be changed at any time.
    pub script: Arc<Mutex<Script>>,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Scripted {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Scripted {
    /// Serves an unversioned bucket with `keys` objects.
    pub async fn start(keys: usize, key: fn(usize) -> String) -> Self {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let mut script = Script {
            keys,
            key,
            versioning: (200, String::new()),
            pages: 0,
        };
        script.versions(None);
        let script = Arc::new(Mutex::new(script));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let router = Router::new().fallback(respond).with_state(Arc::clone(&script));
        let task = tokio::spawn(async move { axum::serve(listener, router).await.expect("served") });
        Self {
            endpoint,
            script,
            task,
        }
    }

    /// Reads or modifies the script.
    pub fn with<T>(&self, access: impl FnOnce(&mut Script) -> T) -> T {
        access(&mut self.script.lock().expect("no panic"))
    }
}

async fn respond(
    State(script): State<Arc<Mutex<Script>>>,
    headers: HeaderMap,
    uri: Uri,
) -> (StatusCode, String) {
    let query = uri.query().unwrap_or_default();
    let Some(authorization) = headers.get("authorization") else {
        return (StatusCode::FORBIDDEN, format!("{uri} is not signed"));
    };
    // No BackupStore of these tests names the region.
    if !authorization.to_str().expect("text").contains("/home/s3/") {
        let error = "<Error><Code>AuthorizationHeaderMalformed</Code><Region>home</Region></Error>";
        return (StatusCode::BAD_REQUEST, error.to_owned());
    }

    let mut script = script.lock().expect("no panic");
    if query.starts_with("versioning") {
        let (code, body) = script.versioning.clone();
        return (StatusCode::from_u16(code).expect("a code"), body);
    }
    assert!(query.contains("list-type=2"), "{uri}");
    (StatusCode::OK, script.page(query))
}
