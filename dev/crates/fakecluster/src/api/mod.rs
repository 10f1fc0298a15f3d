//! An in-memory fake Kubernetes API server that logs every write.
//!
//! It supports get, list, watch, create, update, patch and delete, and can inject a fault into any request
//! (see [`Handling`]). [`Server::new`] applies writes directly to the operator's cache. With [`Server::watched`],
//! the operator runs its own watches.

pub mod error;
pub mod lists;
pub mod objects;
pub mod path;
pub(crate) mod update;

use axum::body::{Body, to_bytes};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use error::ApiError;
use holdfast_api::decode::Decoded;
use holdfast_cache::keys::ObjectKey;
use holdfast_cache::views::{JobView, RepositoryView, SnapshotView};
use holdfast_cache::volumes::VolumeView;
use holdfast_cache::{Cache, Change as CacheChange, Kind, NamespaceView, Observed};
use holdfast_runtime::clock::Clock;
use jiff::{SignedDuration, Timestamp};
use lists::Query;
use objects::{Change, Event, Objects};
use path::ApiPath;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A logged write request.
#[derive(Debug, Clone)]
pub struct Write {
    pub method: Method,
    pub path: String,
    pub body: Value,
}

/// How the server handles a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handling {
    /// Apply the request and respond normally.
    Normal,
    /// Respond with this status without applying the request.
    Rejected(StatusCode),
    /// Apply the request but respond with this status.
    ResponseLost(StatusCode),
    /// Apply the request and never respond, as if the client crashed.
    NoResponse,
    /// Ignore the request because the client has already crashed.
    Ignored,
}

/// Chooses how to handle each request of a client.
pub type Interceptor = Arc<dyn Fn(&Method, &str, &Query) -> Handling + Send + Sync>;

type Hook = Box<dyn FnMut(&Write, &mut Objects) -> Option<StatusCode> + Send>;
type After = Box<dyn FnMut(&Write, &mut Objects) + Send>;

/// When a watch event may be delivered.
#[derive(Debug, PartialEq, Eq)]
pub enum Lag {
    Due,
    Until(Instant),
}

#[derive(Clone)]
pub struct Server(Arc<Inner>);

struct Inner {
    objects: Mutex<Objects>,
    log: Mutex<Vec<Write>>,
    /// Paths of get and list requests.
    reads: Mutex<Vec<String>>,
    hook: Mutex<Option<Hook>>,
    after: Mutex<Option<After>>,
    required_label: Mutex<Option<&'static str>>,
    max_pvcs: Mutex<Option<usize>>,
    max_jobs: Mutex<Option<usize>>,
    cache: Option<Arc<Cache>>,
    /// Changes to Snapshots do not reach `cache`.
    stalled: AtomicBool,
    changed: watch::Sender<()>,
    /// Number of requests by which watch events are delayed.
    lag: usize,
    /// When each event was first polled, so that it is delivered even if no more requests arrive.
    first_seen: Mutex<BTreeMap<u64, Instant>>,
}

/// Delay per unit of lag while the server is idle.
const LAG_TIME: Duration = Duration::from_millis(100);

impl Server {
    /// Creates a server that applies every write to `cache` immediately.
    pub fn new(cache: Arc<Cache>) -> Self {
        for kind in Kind::ALL {
            cache.apply(CacheChange::ListBegins(kind), Timestamp::now());
            cache.apply(CacheChange::ListEnds(kind), Timestamp::now());
        }
        let server = Self::with(Some(cache), Clock::system(), 0);
        server.objects().no_dependents = true;
        server
    }

    /// Creates a server whose watches lag by `lag` requests.
    pub fn watched(clock: Clock, lag: usize) -> Self {
        Self::with(None, clock, lag)
    }

    fn with(cache: Option<Arc<Cache>>, clock: Clock, lag: usize) -> Self {
        Self(Arc::new(Inner {
            objects: Mutex::new(Objects::new(clock)),
            log: Mutex::default(),
            reads: Mutex::default(),
            hook: Mutex::default(),
            after: Mutex::default(),
            required_label: Mutex::default(),
            max_pvcs: Mutex::default(),
            max_jobs: Mutex::default(),
            cache,
            stalled: AtomicBool::new(false),
            changed: watch::Sender::new(()),
            lag,
            first_seen: Mutex::default(),
        }))
    }

    pub fn client(&self) -> kube::Client {
        self.client_with(Arc::new(|_, _, _| Handling::Normal))
    }

    /// Returns a client with fault injection.
    pub fn client_with(&self, interceptor: Interceptor) -> kube::Client {
        let server = self.clone();
        let router = axum::Router::new().fallback(move |request: Request<Body>| {
            let server = server.clone();
            let interceptor = Arc::clone(&interceptor);
            async move { server.intercept(request, &interceptor).await }
        });
        kube::Client::new(router, "default")
    }

    pub fn objects(&self) -> MutexGuard<'_, Objects> {
        self.0.objects.lock().unwrap()
    }

    /// Sets a hook that runs before each write. It can modify objects or reject the write.
    pub fn on_write(&self, hook: impl FnMut(&Write, &mut Objects) -> Option<StatusCode> + Send + 'static) {
        *self.0.hook.lock().unwrap() = Some(Box::new(hook));
    }

    /// Simulates a ValidatingAdmissionPolicy that demands this label on new Jobs, PVCs, VolumeSnapshots and Secrets.
    pub fn require_label(&self, label: &'static str) {
        *self.0.required_label.lock().unwrap() = Some(label);
    }

    fn denial(&self, write: &Write) -> Option<ApiError> {
        let label = (*self.0.required_label.lock().unwrap())?;
        let plural = write.path.rsplit('/').next()?;
        let metadata = &write.body["metadata"];

        let is_matched = ["jobs", "persistentvolumeclaims", "volumesnapshots", "secrets"].contains(&plural);
        (is_matched && write.method == Method::POST && metadata["labels"][label].is_null())
            .then(|| ApiError::lacks_label(plural, &metadata["name"], label))
    }

    /// Simulates a ResourceQuota for the number of PVCs in each namespace.
    pub fn limit_pvcs(&self, max: usize) {
        *self.0.max_pvcs.lock().unwrap() = Some(max);
    }

    /// Simulates a ResourceQuota for the number of Jobs in each namespace.
    pub fn limit_jobs(&self, max: usize) {
        *self.0.max_jobs.lock().unwrap() = Some(max);
    }

    fn quota_rejection(&self, write: &Write) -> Option<ApiError> {
        let (key, max) = match write.path.rsplit('/').next()? {
            "persistentvolumeclaims" => ("persistentvolumeclaims", &self.0.max_pvcs),
            "jobs" => ("count/jobs.batch", &self.0.max_jobs),
            _ => return None,
        };
        let max = (*max.lock().unwrap())?;

        let used = self.under(&write.path).len();
        (write.method == Method::POST && used >= max)
            .then(|| ApiError::exceeds_quota(key, &write.body["metadata"]["name"], used, max))
    }

    /// Sets a hook that runs after each successful write.
    pub fn after_write(&self, after: impl FnMut(&Write, &mut Objects) + Send + 'static) {
        *self.0.after.lock().unwrap() = Some(Box::new(after));
    }

    /// Waits for the next change.
    pub async fn changed(&self) {
        let mut changed = self.0.changed.subscribe();
        let _ = changed.changed().await;
    }

    pub fn notify(&self) {
        self.0.changed.send_replace(());
    }

    pub(self) fn due(&self, event: &Event, served: usize) -> Lag {
        let lag = self.0.lag;
        if lag == 0 || served >= event.after + lag {
            return Lag::Due;
        }
        let mut first_seen = self.0.first_seen.lock().unwrap();
        let since = *first_seen.entry(event.version).or_insert_with(Instant::now);
        let at = since + LAG_TIME * u32::try_from(lag).unwrap_or(u32::MAX);
        if Instant::now() >= at {
            Lag::Due
        } else {
            Lag::Until(at)
        }
    }

    /// Returns the logged writes with this method whose path contains `part`.
    pub fn writes(&self, method: &Method, part: &str) -> Vec<Write> {
        let log = self.0.log.lock().unwrap();
        log.iter()
            .filter(|w| w.method == *method && w.path.contains(part))
            .cloned()
            .collect()
    }

    /// Returns the paths of the objects, other than Events, that changed after the first `seen` watch events.
    pub fn changed_since(&self, seen: usize) -> Vec<String> {
        let objects = self.objects();
        let paths = objects.events[seen..].iter().map(|event| event.path.clone());
        paths.filter(|path| !path.contains("/events/")).collect()
    }

    /// Returns the number of reads and writes so far.
    pub fn request_count(&self) -> usize {
        self.0.reads.lock().unwrap().len() + self.0.log.lock().unwrap().len()
    }

    /// Returns how many times `path` was read.
    pub fn reads(&self, path: &str) -> usize {
        self.0.reads.lock().unwrap().iter().filter(|p| *p == path).count()
    }

    pub fn get(&self, path: &str) -> Option<Value> {
        self.objects().by_path.get(path).cloned()
    }

    /// Returns the objects under `path`.
    pub fn under(&self, path: &str) -> Vec<(String, Value)> {
        let objects = self.objects();
        let below = format!("{path}/");
        let found = objects.by_path.iter().filter(|(key, _)| key.starts_with(&below));
        found.map(|(key, object)| (key.clone(), object.clone())).collect()
    }

    /// Removes an object without updating the cache.
    pub fn remove_uncached(&self, path: &str) {
        self.objects().by_path.remove(path);
    }

    pub fn remove(&self, path: &str) {
        let object = self.objects().remove(path);
        if let Some(object) = object {
            self.update_cache(path, &object, true);
        }
    }

    /// Edits an object without updating the cache.
    pub fn edit_uncached(&self, path: &str, change: impl FnOnce(&mut Value)) {
        let mut objects = self.objects();
        change(objects.by_path.get_mut(path).unwrap());
        objects.bump(path);
    }

    /// Sets `creationTimestamp`.
    pub fn set_created(&self, path: &str, at: Timestamp) {
        let time = at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        self.edit_uncached(path, |object| {
            object["metadata"]["creationTimestamp"] = json!(time);
        });
        let object = self.get(path).unwrap();
        self.update_cache(path, &object, false);
    }

    /// Stores an object. The cache records it as observed a minute ago.
    pub fn put(&self, path: &str, object: Value) {
        self.objects().put(path, object);
        let object = self.get(path).unwrap();
        self.update_cache(path, &object, false);
    }

    /// Edits an object and updates the cache. As on a real API server, an edit that changes nothing is not an event.
    pub fn edit(&self, path: &str, change: impl FnOnce(&mut Value)) {
        let before = self.get(path).unwrap();
        let mut object = before.clone();
        change(&mut object);
        if object == before {
            self.update_cache(path, &object, false);
        } else {
            self.put(path, object);
        }
    }

    /// Keeps all further changes to Snapshots from the cache.
    pub fn stall_snapshot_watch(&self) {
        self.0.stalled.store(true, Ordering::SeqCst);
    }

    /// Ends the stall and delivers the existing Snapshots.
    pub fn resume_snapshot_watch(&self) {
        self.0.stalled.store(false, Ordering::SeqCst);
        for (path, object) in self.under("/apis") {
            if path.contains("/snapshots/") {
                self.update_cache(&path, &object, false);
            }
        }
    }

    fn update_cache(&self, path: &str, object: &Value, gone: bool) {
        self.notify();
        let Some(cache) = &self.0.cache else {
            return;
        };
        if path.contains("/snapshots/") && self.0.stalled.load(Ordering::SeqCst) {
            return;
        }
        let Some(observed) = observe(path, object) else {
            if path.contains("/snapshots/") {
                let metadata = serde_json::from_value(object["metadata"].clone()).unwrap();
                cache.apply(
                    CacheChange::Unreadable(Kind::Snapshot, metadata),
                    Timestamp::now(),
                );
            }
            return;
        };
        let change = if gone {
            CacheChange::Gone(observed)
        } else {
            CacheChange::Set(observed)
        };
        let seen = Timestamp::now() - SignedDuration::from_secs(60);
        cache.apply(change, seen);
    }

    async fn intercept(&self, request: Request<Body>, interceptor: &Interceptor) -> Response {
        let query = Query::parse(request.uri().query().unwrap_or_default());
        match interceptor(request.method(), request.uri().path(), &query) {
            Handling::Normal => self.handle(request, &query).await,
            Handling::Rejected(code) => ApiError::injected(code).into_response(),
            Handling::ResponseLost(code) => {
                self.handle(request, &query).await;
                ApiError::injected(code).into_response()
            }
            Handling::NoResponse => {
                self.handle(request, &query).await;
                std::future::pending().await
            }
            Handling::Ignored => std::future::pending().await,
        }
    }

    pub(crate) async fn handle(&self, request: Request<Body>, query: &Query) -> Response {
        let (head, body) = request.into_parts();
        let path = head.uri.path().to_owned();
        if head.method == Method::GET {
            if query.is_watch() {
                return self.watch(&path, query);
            }
            self.0.reads.lock().unwrap().push(path.clone());
            let response = self.read(&path, query);
            self.served();
            return respond(StatusCode::OK, response);
        }
        let bytes = to_bytes(body, 10_000_000).await.unwrap();
        let write = Write {
            method: head.method.clone(),
            path,
            body: serde_json::from_slice(&bytes).unwrap_or(Value::Null),
        };
        if let Some(denial) = self.denial(&write).or_else(|| self.quota_rejection(&write)) {
            return denial.into_response();
        }
        if let Some(hook) = self.0.hook.lock().unwrap().as_mut() {
            let rejected = hook(&write, &mut self.objects());
            if let Some(status) = rejected {
                return ApiError::injected(status).into_response();
            }
        }
        self.0.log.lock().unwrap().push(write.clone());
        let kind = head
            .headers
            .get("content-type")
            .and_then(|t| t.to_str().ok())
            .unwrap_or_default();
        let (code, response) = self.write(&write, kind, query.is_dry());
        if response.is_ok()
            && !query.is_dry()
            && let Some(after) = self.0.after.lock().unwrap().as_mut()
        {
            after(&write, &mut self.objects());
        }
        self.served();
        respond(code, response)
    }

    fn served(&self) {
        self.objects().served += 1;
        if self.0.lag > 0 {
            self.notify();
        }
    }

    fn read(&self, path: &str, query: &Query) -> Result<Value, ApiError> {
        let objects = self.objects();
        let api_path = ApiPath::parse(path)
            .ok_or_else(|| ApiError::plain(StatusCode::NOT_FOUND, "NotFound", "404 page not found"))?;
        match (api_path.name, api_path.sub) {
            (None, _) => objects.list(&api_path, query),
            (Some(name), sub) => {
                let object_path = sub.map_or(path, |sub| path.trim_end_matches(&format!("/{sub}")));
                let found = objects.by_path.get(object_path).cloned();
                found.ok_or_else(|| ApiError::not_found(&api_path, name))
            }
        }
    }

    fn write(&self, write: &Write, kind: &str, dry: bool) -> (StatusCode, Result<Value, ApiError>) {
        let path = write.path.as_str();
        let body = &write.body;
        let object_path = path.trim_end_matches("/status");
        let before = self.get(object_path);
        let mut objects = self.objects();
        let (code, response) = match write.method {
            // Events are only logged.
            Method::POST if path.ends_with("/events") => {
                (StatusCode::CREATED, objects.create(path, body, true))
            }
            Method::POST => (StatusCode::CREATED, objects.create(path, body, dry)),
            Method::DELETE => (StatusCode::OK, objects.delete(path, body, dry)),
            Method::PUT => (StatusCode::OK, objects.update(path, &Change::Replace(body), dry)),
            Method::PATCH if kind.contains("json-patch") => {
                (StatusCode::OK, objects.update(path, &Change::Json(body), dry))
            }
            Method::PATCH if kind.contains("apply-patch") => {
                let error = ApiError::plain(
                    StatusCode::UNSUPPORTED_MEDIA_TYPE,
                    "UnsupportedMediaType",
                    "server-side apply is not supported",
                );
                (error.code, Err(error))
            }
            Method::PATCH => (StatusCode::OK, objects.update(path, &Change::Merge(body), dry)),
            _ => {
                let error = ApiError::plain(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", "no");
                (error.code, Err(error))
            }
        };
        let created = response
            .as_ref()
            .ok()
            .and_then(|o| o["metadata"]["name"].as_str());
        let object_path = match (&write.method, created) {
            (&Method::POST, Some(name)) => format!("{path}/{name}"),
            _ => object_path.to_owned(),
        };
        let now = objects.by_path.get(&object_path).cloned();
        drop(objects);
        match (now, before) {
            (Some(now), _) => self.update_cache(&object_path, &now, false),
            (None, Some(before)) => self.update_cache(&object_path, &before, true),
            (None, None) => {}
        }
        (code, response)
    }
}

fn respond(code: StatusCode, response: Result<Value, ApiError>) -> Response {
    match response {
        // `axum::Json` is generic and therefore compiled without optimization, unlike `Value::to_string`.
        Ok(body) => (code, [(CONTENT_TYPE, "application/json")], body.to_string()).into_response(),
        Err(error) => error.into_response(),
    }
}

fn observe(path: &str, object: &Value) -> Option<Observed> {
    let object = object.clone();
    let parts: Vec<&str> = path.split('/').collect();
    let plural = parts[parts.len() - 2];
    Some(match plural {
        "snapshots" => Observed::Snapshot(Box::new(
            serde_json::from_value::<Decoded<SnapshotView>>(object)
                .unwrap()
                .0
                .ok()?,
        )),
        "repositories" => Observed::Repository(Box::new(RepositoryView::namespaced(
            serde_json::from_value(object).unwrap(),
        ))),
        "clusterrepositories" => Observed::Repository(Box::new(RepositoryView::cluster(
            serde_json::from_value(object).unwrap(),
        ))),
        "snapshotschedules" => Observed::Schedule(Box::new(serde_json::from_value(object).unwrap())),
        "deletedsnapshots" => Observed::DeletedSnapshot(Box::new(serde_json::from_value(object).unwrap())),
        "restores" => Observed::Restore(Box::new(serde_json::from_value(object).unwrap())),
        "repositoryreplications" => Observed::Replication(Box::new(serde_json::from_value(object).unwrap())),
        "maintenances" => Observed::Maintenance(Box::new(serde_json::from_value(object).unwrap())),
        "snapshotpolicies" => Observed::Policy(Box::new(serde_json::from_value(object).unwrap())),
        "jobs" => Observed::Job(Box::new(serde_json::from_value::<JobView>(object).unwrap())),
        "persistentvolumeclaims" => Observed::pvc(
            ObjectKey::new(parts[parts.len() - 3], parts[parts.len() - 1]),
            &serde_json::from_value(object).ok()?,
        ),
        "persistentvolumes" => Observed::Volume(VolumeView::of(&serde_json::from_value(object).ok()?)),
        "namespaces" => Observed::Namespace(
            parts[parts.len() - 1].to_owned(),
            NamespaceView::of(&serde_json::from_value(object["metadata"].clone()).unwrap()),
        ),
        _ => return None,
    })
}
