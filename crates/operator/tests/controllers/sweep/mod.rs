//! Crash tests that run the real controllers against the fake API server with paused time.
//!
//! Each scenario first runs without faults. It is then repeated with a crash after each request, with each
//! write rejected or its response lost, and with lagging watches. Every run must reach the same final state
//! and satisfy [`invariants`] after each request.
//!
//! By default, the scenarios of the breaker and the recycle bin crash after every write, and all other faults are
//! sampled. Set `HOLDFAST_SWEEP=whole` to run all of them,
//! `HOLDFAST_SWEEP_ONLY` to filter scenarios by name, and `HOLDFAST_SWEEP_END` to print final states.

mod bin_scenarios;
mod cause_scenarios;
pub mod cluster;
mod invariants;
pub mod model;
mod mover_scenarios;
pub mod process;
pub mod scenarios;
pub mod setup;

use crate::fake_api::Server;
use cluster::Cluster;
use holdfast_runtime::clock::Clock;
use jiff::{SignedDuration, Timestamp};
use process::{Fault, Process, Request, Trace};
use scenarios::Scenario;
use serde_json::Value;
use setup::{BEGIN, Setup};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant as Wall};
use tokio::time::Instant;

/// Guards against accidentally dropping scenarios.
const MIN_SCENARIOS: usize = 20;
/// See [`faults`].
const SAMPLE: usize = 8;
/// Delay between a crash and the restart.
const RESTART: Duration = Duration::from_secs(3);
/// Watch lags, in requests.
const LAGS: [usize; 3] = [0, 3, 20];

struct RunResult {
    end: Value,
    violations: Vec<String>,
    requests: Vec<Request>,
    pending_steps: usize,
}

/// Runs one scenario with one fault.
fn run(scenario: &Scenario, fault: Fault, lag: usize) -> RunResult {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(async {
        let begin = Instant::now();
        let clock = Clock::new(move || {
            let passed = SignedDuration::try_from(begin.elapsed()).unwrap();
            // Start a minute after the scenario's deletions.
            Timestamp::from_second(BEGIN + 60).unwrap() + passed
        });
        let server = Server::watched(clock.clone(), lag);
        let cluster = Arc::new(Mutex::new(Cluster::default()));
        prepare(scenario, &server, &cluster);
        let simulate = tokio::spawn(simulate(server.clone(), Arc::clone(&cluster)));
        let trace = Arc::new(Trace::default());
        let duration = Duration::from_secs(scenario.seconds);
        let process = Process::start(&server, &trace, fault, &clock, 0, scenario);
        let crashed = tokio::select! {
            () = trace.crash() => true,
            () = tokio::time::sleep(duration) => false,
        };
        process.end().await;
        if crashed {
            tokio::time::sleep(RESTART).await;
            let process = Process::start(&server, &trace, Fault::Nothing, &clock, 1, scenario);
            tokio::time::sleep(duration).await;
            process.end().await;
        }
        simulate.abort();
        let _ = simulate.await;
        let objects = server.objects();
        let mut cluster = cluster.lock().unwrap();
        RunResult {
            end: setup::end(&objects, &cluster.model),
            violations: std::mem::take(&mut cluster.invariants.violations),
            requests: trace.requests(),
            pending_steps: cluster.steps.len(),
        }
    })
}

fn prepare(scenario: &Scenario, server: &Server, cluster: &Arc<Mutex<Cluster>>) {
    {
        let mut objects = server.objects();
        let mut cluster = cluster.lock().unwrap();
        let mut setup = Setup {
            objects: &mut objects,
            model: &mut cluster.model,
        };
        setup.base_objects();
        (scenario.setup)(&mut setup);
        cluster.steps = (scenario.steps)().into();
        cluster.conflicts = scenario.conflicts;
        cluster.starts_after = Duration::from_secs(scenario.starts_after);
        cluster.act(&mut objects, false);
    }
    let shared = Arc::clone(cluster);
    server.on_write(move |write, objects| {
        shared.lock().unwrap().inject_conflict(objects, &write.path);
        None
    });
    let shared = Arc::clone(cluster);
    server.after_write(move |_, objects| {
        shared.lock().unwrap().act(objects, true);
    });
}

/// Runs the cluster simulation.
async fn simulate(server: Server, cluster: Arc<Mutex<Cluster>>) {
    loop {
        let due = {
            let mut objects = server.objects();
            let version = objects.version;
            let due = cluster.lock().unwrap().act(&mut objects, false);
            if objects.version != version {
                server.notify();
            }
            due
        };
        let due = due.unwrap_or_else(|| Instant::now() + Duration::from_secs(3_600));
        tokio::select! {
            () = server.changed() => {}
            () = tokio::time::sleep_until(due) => {}
        }
    }
}

/// Returns the faults to inject, given the requests of a fault-free run.
///
/// With `sample`, reads that leave the same state as the previous request are skipped, and lost responses,
/// rejections and crashes under lag are tested for one in [`SAMPLE`] writes. `sample` offsets that choice per
/// scenario.
fn faults(requests: &[Request], lag: usize, sample: Option<usize>) -> Vec<Fault> {
    let mut all = Vec::new();
    let mut before: Option<Request> = None;
    let mut writes = sample.unwrap_or_default();
    for (k, requests) in requests.iter().enumerate() {
        let passed = before.is_none_or(|b| b.stored.1 != requests.stored.1);
        let changed = before.is_none_or(|b| b.stored.0 != requests.stored.0);
        let after_write = before.is_some_and(|b| b.write);
        if requests.write {
            writes += 1;
            let sampled = sample.is_none() || writes.is_multiple_of(SAMPLE);
            if lag == 0 || sampled {
                all.push(Fault::CrashAfter(k));
            }
            if lag == 0 && sampled {
                all.extend([Fault::ResponseLost(k), Fault::Rejected(k)]);
            }
        } else if lag == 0 && (sample.is_none() || changed && (passed || !after_write)) {
            all.push(Fault::CrashAfter(k));
        }
        before = Some(*requests);
    }
    all
}

#[derive(Default)]
struct Tally {
    points: AtomicUsize,
    failures: Mutex<Vec<String>>,
}

impl Tally {
    fn compare(&self, scenario: &Scenario, fault: Fault, lag: usize, result: &RunResult, expected: &Value) {
        let mut errors = result.violations.clone();
        if result.pending_steps > 0 {
            errors.push(format!("{} steps never ran", result.pending_steps));
        }
        if result.end != *expected {
            errors.push(format!("final state: {:#}\nexpected: {expected:#}", result.end));
        }
        if !errors.is_empty() {
            let text = format!("{}, {fault:?}, lag {lag}: {}", scenario.name, errors.join("\n"));
            println!("FAILED {text}");
            self.failures.lock().unwrap().push(text);
        }
    }
}

fn sweep(scenario: &Scenario, sample: Option<usize>, tally: &Tally) {
    let begin = Wall::now();
    let baseline = run(scenario, Fault::Nothing, 0);
    let expected = baseline.end.clone();
    assert!(
        baseline.requests.iter().any(|a| a.write),
        "{}: the operator made no writes",
        scenario.name
    );
    if std::env::var("HOLDFAST_SWEEP_END").is_ok() {
        println!("{}: {expected:#}", scenario.name);
    }
    tally.compare(scenario, Fault::Nothing, 0, &baseline, &expected);
    let (offset, stride) = sample.map_or((0, 1), |index| (index % scenario.stride, scenario.stride));
    let mut points = 0;
    for lag in LAGS {
        let requests = if lag == 0 {
            baseline.requests.clone()
        } else {
            let lagged = run(scenario, Fault::Nothing, lag);
            tally.compare(scenario, Fault::Nothing, lag, &lagged, &expected);
            lagged.requests
        };
        for fault in faults(&requests, lag, sample)
            .into_iter()
            .skip(offset)
            .step_by(stride)
        {
            let result = run(scenario, fault, lag);
            tally.compare(scenario, fault, lag, &result, &expected);
            points += 1;
        }
    }
    tally.points.fetch_add(points, Ordering::SeqCst);
    println!(
        "  {}: {points} crash points, {:.1} s",
        scenario.name,
        begin.elapsed().as_secs_f64()
    );
}

/// The sampled sweep skips most failed writes, and an uninstall has no later reconcile to repair them.
#[test]
fn uninstall_survives_every_failed_write() {
    let scenarios = scenarios::all();
    let scenario = scenarios.iter().find(|s| s.name == "CRDs deleted").unwrap();
    let tally = Tally::default();
    sweep(scenario, None, &tally);
    assert_eq!(tally.failures.into_inner().unwrap(), Vec::<String>::new());
}

/// Invariant 5 (`docs/design.md#invariants`).
#[test]
fn crash_after_any_request_converges_to_same_state() {
    let begin = Wall::now();
    let whole = std::env::var("HOLDFAST_SWEEP").is_ok_and(|what| what == "whole");
    let only = std::env::var("HOLDFAST_SWEEP_ONLY").unwrap_or_default();
    let scenarios: Vec<Scenario> = scenarios::all()
        .into_iter()
        .filter(|s| s.name.contains(&only))
        .collect();
    let tally = Tally::default();
    let next = AtomicUsize::new(0);
    let threads = std::thread::available_parallelism().map_or(2, usize::from).min(4);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let index = next.fetch_add(1, Ordering::SeqCst);
                    let Some(scenario) = scenarios.get(index) else {
                        break;
                    };
                    sweep(scenario, (!whole).then_some(index), &tally);
                }
            });
        }
    });
    let points = tally.points.load(Ordering::SeqCst);
    println!(
        "{} scenarios, {points} crash points, {:.1} s",
        scenarios.len(),
        begin.elapsed().as_secs_f64()
    );
    let failures = tally.failures.into_inner().unwrap();
    assert!(
        failures.is_empty(),
        "{} runs failed:\n{}",
        failures.len(),
        failures.iter().take(5).cloned().collect::<Vec<_>>().join("\n\n")
    );
    if only.is_empty() {
        assert!(
            scenarios.len() >= MIN_SCENARIOS,
            "only {} scenarios",
            scenarios.len()
        );
    }
}
