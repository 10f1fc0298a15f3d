//! HTTPS endpoints to which the operator's Jobs (movers) upload snapshot listings and progress.
//! Listings are too large for a pod's termination message, so they arrive here in chunks.
//!
//! A controller registers a scan before creating its Job. The leader accepts chunks only from the movers'
//! ServiceAccounts in that namespace, authenticates before reading them, and limits their total size. An
//! incomplete listing is discarded. When a limit is reached, listings of the namespace that uses the most are
//! discarded to make room for other namespaces.

use super::leader::{Leadership, NotLeader};
use super::progress::ProgressTracker;
use super::review::{Authentication, Reviews, bearer};
use axum::body::{Body, to_bytes};
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use holdfast_api::names::MOVER_SERVICE_ACCOUNT;
use holdfast_protocol::chunks::{Assembly, CHUNK_LIMIT, InvalidScan, ListedSnapshot};
use holdfast_protocol::progress::Progress;
use parking_lot::{Mutex, MutexGuard};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// Maximum number of registered scans.
pub const MAX_SCANS: usize = 64;
/// Maximum bytes buffered across all scans.
pub const TOTAL_LIMIT: usize = 256 * 1024 * 1024;
/// Maximum number of chunks per scan.
pub const MAX_CHUNKS: u32 = 4_096;
/// How long a registration lasts.
pub const SCAN_TTL: Duration = Duration::from_secs(30 * 60);
/// Leaves room for a single entry that is larger than a chunk.
const BODY_LIMIT: usize = CHUNK_LIMIT + 16 * 1024;
/// A progress report has two numbers, and is read before its sender is authenticated.
const PROGRESS_LIMIT: usize = 1024;
/// Maximum number of request bodies read concurrently.
const MAX_BODIES: usize = 32;
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// The limit on concurrent scans is reached. Retry later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{MAX_SCANS} repository scans are already running; waiting for one to finish")]
pub struct TooManyScans;

/// Buffers uploaded results. Cheap to clone.
#[derive(Clone)]
pub struct Results(Arc<Inner>);

struct Inner {
    progress: ProgressTracker,
    reviews: Reviews,
    leadership: Leadership,
    other_accounts: Vec<String>,
    scans: Mutex<Scans>,
    bodies: Semaphore,
}

#[derive(Default)]
struct Scans {
    known: HashMap<String, Scan>,
    bytes: usize,
}

struct Scan {
    namespace: String,
    registered: Instant,
    /// Shared with [`Results::finish`], which parses it without the lock.
    assembly: Arc<Assembly>,
    /// Whether [`Results::finish`] was called, so that registering the ID again is for another Job.
    is_finished: bool,
    /// The bytes of each chunk, by its number.
    sizes: BTreeMap<u32, usize>,
    /// One upload at a time per namespace, so that a tenant with a mover token cannot occupy all of [`MAX_BODIES`].
    uploads: Arc<Semaphore>,
}

impl Scan {
    fn bytes(&self) -> usize {
        self.sizes.values().sum()
    }
}

impl Scans {
    fn remove(&mut self, scan: &str) -> Option<Scan> {
        let gone = self.known.remove(scan)?;
        self.bytes -= gone.bytes();
        Some(gone)
    }

    /// Drops a scan of the namespace with the highest total `cost`, if that exceeds the total of `namespace` plus `wanted`.
    /// A tenant can abandon any number of scans by deleting their Jobs, and must not starve other namespaces.
    fn make_room(&mut self, namespace: &str, wanted: usize, cost: fn(&Scan) -> usize) -> Option<Scan> {
        let mut totals: HashMap<&str, usize> = HashMap::new();
        for scan in self.known.values() {
            *totals.entry(&scan.namespace).or_default() += cost(scan);
        }

        let total = |namespace: &str| totals.get(namespace).copied().unwrap_or_default();
        let larger = self
            .known
            .iter()
            .filter(|(_, scan)| total(&scan.namespace) > total(namespace) + wanted);
        let (id, _) =
            larger.max_by_key(|(_, scan)| (total(&scan.namespace), cost(scan), Reverse(scan.registered)))?;
        let id = id.clone();
        self.remove(&id)
    }

    fn expire(&mut self, now: Instant) {
        self.known
            .retain(|_, scan| now.saturating_duration_since(scan.registered) < SCAN_TTL);
        self.bytes = self.known.values().map(Scan::bytes).sum();
    }
}

impl Results {
    /// Creates an empty buffer. `other_accounts` names the ServiceAccounts that movers use for workload identity.
    #[must_use]
    pub fn new(reviews: Reviews, leadership: Leadership, other_accounts: Vec<String>) -> Self {
        Self(Arc::new(Inner {
            progress: ProgressTracker::default(),
            reviews,
            leadership,
            other_accounts,
            scans: Mutex::default(),
            bodies: Semaphore::new(MAX_BODIES),
        }))
    }

    /// Registers a scan whose Job runs in `namespace`. Registering again keeps the chunks of an unfinished scan.
    ///
    /// # Errors
    /// If [`MAX_SCANS`] are registered, and no other namespace has enough of them to give one up.
    pub fn expect(&self, scan: &str, namespace: &str) -> Result<(), TooManyScans> {
        self.expect_at(scan, namespace, Instant::now())
    }

    fn expect_at(&self, scan: &str, namespace: &str, now: Instant) -> Result<(), TooManyScans> {
        let mut scans = self.scans();
        scans.expire(now);
        if let Some(known) = scans
            .known
            .get_mut(scan)
            .filter(|known| known.namespace == namespace && !known.is_finished)
        {
            known.registered = now;
            return Ok(());
        }

        scans.remove(scan);
        if scans.known.len() >= MAX_SCANS && scans.make_room(namespace, 1, |_| 1).is_none() {
            return Err(TooManyScans);
        }

        let sibling = scans.known.values().find(|known| known.namespace == namespace);
        let fresh = Scan {
            namespace: namespace.to_owned(),
            registered: now,
            assembly: Arc::default(),
            is_finished: false,
            sizes: BTreeMap::new(),
            uploads: sibling.map_or_else(|| Arc::new(Semaphore::new(1)), |known| Arc::clone(&known.uploads)),
        };
        scans.known.insert(scan.to_owned(), fresh);
        Ok(())
    }

    /// Returns the listing of a scan. It stays until [`Self::forget`] or [`SCAN_TTL`], so that the caller can try again.
    ///
    /// # Errors
    /// If the chunks do not match the counts and digest from the termination message, for example after a
    /// leader change. The caller must then start a new scan.
    pub fn finish(
        &self,
        scan: &str,
        chunks: u32,
        snapshots: u64,
        digest: &str,
    ) -> Result<Vec<ListedSnapshot>, InvalidScan> {
        let mut scans = self.scans();
        scans.expire(Instant::now());
        let known = scans.known.get_mut(scan).ok_or(InvalidScan::Missing(0, chunks))?;
        known.is_finished = true;

        // Parsing a large listing must not hold up the uploads of others.
        let assembly = Arc::clone(&known.assembly);
        drop(scans);
        assembly.finish(chunks, snapshots, digest)
    }

    /// Unregisters a scan and discards its chunks.
    pub fn forget(&self, scan: &str) {
        self.scans().remove(scan);
    }

    /// The upload routes.
    pub fn router(&self) -> Router {
        let progress = post(post_progress).layer(DefaultBodyLimit::max(PROGRESS_LIMIT));
        Router::new()
            .route("/v1/results/{scan}/chunks/{number}", post(post_chunk))
            .route("/v1/results/{scan}/progress", progress)
            .with_state(self.clone())
    }

    /// The progress of running backups and restores.
    #[must_use]
    pub fn progress(&self) -> &ProgressTracker {
        &self.0.progress
    }

    fn scans(&self) -> MutexGuard<'_, Scans> {
        self.0.scans.lock()
    }

    /// Authenticates a mover and returns its namespace.
    async fn authenticate(&self, headers: &HeaderMap) -> Result<String, Rejection> {
        let token = bearer(headers).ok_or_else(Rejection::no_token)?;

        match self.0.reviews.user(token).await {
            Ok(Authentication::User(user)) => mover_namespace(&user, &self.0.other_accounts)
                .map(str::to_owned)
                .ok_or_else(Rejection::no_mover),
            Ok(Authentication::Refused | Authentication::Denied(..)) => Err(Rejection::bad_token()),
            Err(error) => Err(Rejection(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("{error}; send the chunk again"),
            )),
        }
    }

    /// Checks that the scan is registered for `namespace`, and returns the semaphore of that namespace's uploads.
    fn check(&self, scan: &str, namespace: &str, now: Instant) -> Result<Arc<Semaphore>, Rejection> {
        let mut scans = self.scans();
        scans.expire(now);
        match scans.known.get(scan) {
            None => Err(Rejection::unknown_scan()),
            Some(known) if known.namespace != namespace => Err(Rejection::no_mover()),
            Some(known) => Ok(Arc::clone(&known.uploads)),
        }
    }

    fn push(&self, scan: &str, namespace: &str, number: u32, body: Vec<u8>) -> Result<(), Rejection> {
        let mut scans = self.scans();
        if scans.bytes + body.len() > TOTAL_LIMIT {
            scans.make_room(namespace, body.len(), Scan::bytes);
        }

        let total = scans.bytes;
        let known = scans
            .known
            .get_mut(scan)
            .filter(|known| known.namespace == namespace)
            .ok_or_else(Rejection::unknown_scan)?;
        let size = body.len();
        if !known.sizes.contains_key(&number) && total + size > TOTAL_LIMIT {
            return Err(Rejection(
                StatusCode::SERVICE_UNAVAILABLE,
                "the operator's buffer for backup listings is full; send the chunk again in a minute".into(),
            ));
        }

        let before = known.bytes();
        let pushed = Arc::make_mut(&mut known.assembly).push(number, body);
        match &pushed {
            Ok(()) => _ = known.sizes.insert(number, size),
            Err(_) => known.sizes.clear(),
        }
        let after = known.bytes();
        scans.bytes = total - before + after;
        pushed.map_err(Rejection::from)
    }
}

/// Returns the namespace if `user` is a mover ServiceAccount.
fn mover_namespace<'a>(user: &'a str, other_accounts: &[String]) -> Option<&'a str> {
    let (namespace, account) = user.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    let is_mover = account == MOVER_SERVICE_ACCOUNT || other_accounts.iter().any(|other| other == account);
    (is_mover && !namespace.is_empty()).then_some(namespace)
}

async fn post_chunk(
    State(results): State<Results>,
    Path((scan, number)): Path<(String, String)>,
    headers: HeaderMap,
    body: Body,
) -> Result<StatusCode, Rejection> {
    results.0.leadership.guard()?;
    let namespace = results.authenticate(&headers).await?;
    let uploads = results.check(&scan, &namespace, Instant::now())?;
    let number = chunk_number(&number)?;

    let bytes = {
        let _namespace_permit = uploads.acquire().await;
        let _global_permit = results.0.bodies.acquire().await;
        read_body(body).await?
    };

    // Leadership can have ended during the upload.
    results.0.leadership.guard()?;
    results.push(&scan, &namespace, number, bytes)?;
    Ok(StatusCode::NO_CONTENT)
}

fn chunk_number(text: &str) -> Result<u32, Rejection> {
    match text.parse::<u32>() {
        Ok(number) if number < MAX_CHUNKS => Ok(number),
        Ok(_) | Err(_) => Err(Rejection(
            StatusCode::BAD_REQUEST,
            format!("the chunk's number must be below {MAX_CHUNKS}; fill chunks up to {CHUNK_LIMIT} bytes"),
        )),
    }
}

async fn read_body(body: Body) -> Result<Vec<u8>, Rejection> {
    match tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, BODY_LIMIT)).await {
        Ok(Ok(bytes)) => Ok(bytes.to_vec()),
        Ok(Err(_)) => Err(Rejection(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!(
                "the body is incomplete or larger than {BODY_LIMIT} bytes; send at most {CHUNK_LIMIT} bytes"
            ),
        )),
        Err(_) => Err(Rejection(
            StatusCode::REQUEST_TIMEOUT,
            "the body took too long; send the chunk again".into(),
        )),
    }
}

async fn post_progress(
    State(results): State<Results>,
    Path(run): Path<String>,
    headers: HeaderMap,
    Json(progress): Json<Progress>,
) -> Result<StatusCode, Rejection> {
    results.0.leadership.guard()?;
    let namespace = results.authenticate(&headers).await?;

    if results.0.progress.record(&run, &namespace, progress) {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(Rejection::unknown_scan())
    }
}

/// An HTTP error response.
#[derive(Debug)]
struct Rejection(StatusCode, String);

impl Rejection {
    fn no_token() -> Self {
        Self(
            StatusCode::UNAUTHORIZED,
            "no token: send `Authorization: Bearer` with the Job's projected ServiceAccount token".into(),
        )
    }

    fn bad_token() -> Self {
        let audience = holdfast_protocol::TOKEN_AUDIENCE;
        Self(
            StatusCode::UNAUTHORIZED,
            format!("the token is not valid for the audience {audience}; read the projected token again"),
        )
    }

    fn no_mover() -> Self {
        Self(
            StatusCode::FORBIDDEN,
            format!(
                "only the ServiceAccount {MOVER_SERVICE_ACCOUNT} in the scan Job's namespace may \
                 upload its results"
            ),
        )
    }

    fn unknown_scan() -> Self {
        Self(
            StatusCode::NOT_FOUND,
            "unknown scan (finished, expired or started by a previous leader): stop posting; the \
             operator will start a new scan"
                .into(),
        )
    }
}

impl From<NotLeader> for Rejection {
    fn from(_: NotLeader) -> Self {
        Self(
            StatusCode::SERVICE_UNAVAILABLE,
            "this replica is not the leader: open a new connection to the Service and send the chunk \
             again"
                .into(),
        )
    }
}

impl From<InvalidScan> for Rejection {
    fn from(error: InvalidScan) -> Self {
        let status = match &error {
            InvalidScan::Conflict(_) => StatusCode::CONFLICT,
            InvalidScan::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            InvalidScan::Missing(..)
            | InvalidScan::Digest
            | InvalidScan::Malformed(..)
            | InvalidScan::Count(..) => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Self(status, error.to_string())
    }
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        (self.0, Json(serde_json::json!({ "error": self.1 }))).into_response()
    }
}

#[cfg(test)]
#[path = "results_tests.rs"]
mod tests;
