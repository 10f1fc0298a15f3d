//! A simulated operator process that can crash after any request.
//!
//! It runs the real watches and workers, but reconciles only deletion queues and policies. No state carries
//! over to the next process.

use super::scenarios::Scenario;
use crate::fake_api::lists::Query;
use crate::fake_api::{Handling, Interceptor, Server};
use axum::http::{Method, StatusCode};
use clap::Parser;
use holdfast_operator::cache::{Cache, Dirty};
use holdfast_operator::context::Context;
use holdfast_operator::controllers;
use holdfast_operator::settings::Settings;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::foreign::Foreign;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::supervisor::Tasks;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A fault injected at the request with the given index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Nothing,
    /// The process crashes right after the request is applied.
    CrashAfter(usize),
    /// The request is applied but the response is lost.
    ResponseLost(usize),
    /// The request is rejected.
    Rejected(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    pub write: bool,
    /// The server's resource version and the time of the request.
    pub stored: (u64, Instant),
}

/// The requests of all processes in a run, in order.
#[derive(Default)]
pub struct Trace {
    requests: Mutex<Vec<Request>>,
    crashed: Notify,
}

impl Trace {
    pub fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }

    /// Waits until a process crashes.
    pub async fn crash(&self) {
        self.crashed.notified().await;
    }
}

/// Returns whether a request only populates the cache. Such requests are not fault injection points.
fn populates_cache(method: &Method, query: &Query) -> bool {
    method == Method::GET && (query.is_watch() || !query.get("limit").is_empty())
}

fn interceptor(server: &Server, trace: &Arc<Trace>, fault: Fault) -> Interceptor {
    let server = server.clone();
    let trace = Arc::clone(trace);
    let dead = AtomicBool::new(false);
    Arc::new(move |method, _, query| {
        if dead.load(Ordering::SeqCst) {
            return Handling::Ignored;
        }
        if populates_cache(method, query) {
            return Handling::Normal;
        }
        let mut requests = trace.requests.lock().unwrap();
        let number = requests.len();
        requests.push(Request {
            write: method != Method::GET,
            stored: (server.objects().version, Instant::now()),
        });
        match fault {
            Fault::CrashAfter(k) if k == number => {
                dead.store(true, Ordering::SeqCst);
                trace.crashed.notify_one();
                Handling::NoResponse
            }
            Fault::ResponseLost(k) if k == number => Handling::ResponseLost(StatusCode::GATEWAY_TIMEOUT),
            Fault::Rejected(k) if k == number => Handling::Rejected(StatusCode::INTERNAL_SERVER_ERROR),
            Fault::Nothing | Fault::CrashAfter(_) | Fault::ResponseLost(_) | Fault::Rejected(_) => {
                Handling::Normal
            }
        }
    })
}

pub struct Process(Tasks);

impl Process {
    pub fn start(
        server: &Server,
        trace: &Arc<Trace>,
        fault: Fault,
        clock: &Clock,
        number: usize,
        scenario: &Scenario,
    ) -> Self {
        let client = server.client_with(interceptor(server, trace, fault));
        let cache = Cache::new();
        let leadership = Leadership::always();
        let mut settings = Settings::parse_from([
            "holdfast-operator",
            "--namespace",
            "holdfast-system",
            "--recovery-window",
            "0",
        ]);
        settings.max_concurrent_delete_jobs = scenario.cap;
        settings.reconcile_concurrency = 2;
        let ctx = Arc::new(Context {
            cache,
            clock: clock.clone(),
            identity: format!("process-{number}"),
            foreign: Foreign::none(),
            ..Context::new(client, settings, leadership, "cluster")
        });
        let mut tasks = controllers::watch::start(&ctx, |ctx, mut dirty| {
            dirty.retain(|d| matches!(d, Dirty::DeletionQueue(_) | Dirty::Policy(_)));
            ctx.queues.add(dirty);
        });
        tasks.append(controllers::start(&ctx, &CancellationToken::new()));
        Self(tasks)
    }

    /// Aborts all tasks.
    pub async fn end(self) {
        self.0.abort().await;
    }
}
