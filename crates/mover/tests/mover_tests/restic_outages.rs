//! Tests Restic's backups, deletions and maintenance on storage that has an outage (`docs/design/engines.md#restic`).

use crate::bucket::Bucket;
use crate::faults::{Fault, FaultyProxy};
use crate::outages::WAITING;
use crate::privileged::walk;
use crate::support::{OUTAGE_TIMEOUT, Run, batch, member, random_bytes, source};
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::work::{Effort, EngineKind, Operation, Ownership};
use std::fs;
use std::thread;
use std::time::{Duration, Instant};

/// An answer of a restarting server's proxy. The S3 client does not retry it, so a test does not wait for the client.
const BAD_REQUEST: Fault = Fault::Status(400);

/// Prepares the repository for an operation, and returns that operation.
type Prepare = fn(&Scenario) -> Operation;

const OPERATIONS: [Prepare; 3] = [Scenario::backup, Scenario::deletion, Scenario::maintenance];

struct Scenario {
    bucket: Bucket,
    proxy: FaultyProxy,
}

impl Scenario {
    fn new() -> Self {
        let mut bucket = Bucket::new(EngineKind::Restic);
        let proxy = FaultyProxy::in_front_of(&mut bucket);
        Self { bucket, proxy }
    }

    fn backup_of(&self, uid: &str, new_bytes: usize) -> Operation {
        let fixture = &self.bucket.fixture;
        fs::write(fixture.path("source/new"), random_bytes(new_bytes)).unwrap();
        Operation::Backup {
            items: vec![fixture.item(uid)],
        }
    }

    /// A backup that has a parent.
    fn backup(&self) -> Operation {
        self.bucket.run(self.backup_of("old", 1_000));
        self.backup_of("new", 2_000)
    }

    /// The deletion of the older of two backups.
    fn deletion(&self) -> Operation {
        let old = self.bucket.run(self.backup_of("old", 1_000)).taken().remove(0);
        self.bucket.run(self.backup_of("new", 2_000));
        batch(vec![member(&old)])
    }

    /// Maintenance that has to rewrite a pack.
    fn maintenance(&self) -> Operation {
        self.bucket.run(self.deletion());
        Operation::Maintain {
            effort: Effort::Full,
            ownership: Ownership {
                owner: "this@cluster".to_owned(),
                take_over: false,
                predecessors: Vec::new(),
            },
            abandoned: None,
        }
    }

    fn run(&self, operation: Operation, environment: &[(&str, &str)]) -> Run {
        let mut command = self.bucket.command(self.bucket.fixture.spec(operation));
        command.envs(environment.iter().copied());
        self.bucket.fixture.finish(command)
    }

    /// Runs an operation that must succeed, remove its lock and leave all backups intact.
    fn succeed(&self, operation: Operation) -> Run {
        let run = self.bucket.run(operation);
        assert_eq!(run.code, Some(0), "{}", run.message);
        let locks = fs::read_dir(self.bucket.fixture.path("repository/locks"));
        assert_eq!(locks.into_iter().flatten().count(), 0, "{}", run.stderr);

        self.proxy.inject(|_| None);
        self.bucket.run(Operation::Verify {
            source: source(),
            read_percent: 100,
            restore_to: None,
            tuning: Default::default(),
        });
        run
    }
}

fn is_pack_upload(request: &str) -> bool {
    request.starts_with("PUT /repository/data/")
}

/// Whether the request writes or deletes an object, and is not the upload of a lock.
fn is_change(request: &str) -> bool {
    !request.starts_with("GET ") && !request.starts_with("HEAD ") && !request.contains("/locks/")
}

/// Runs `test` for each operation at the same time, because the tests mostly wait.
fn for_each_operation(test: impl Fn(Prepare) + Sync) {
    thread::scope(|scope| {
        for prepare in OPERATIONS {
            let test = &test;
            scope.spawn(move || test(prepare));
        }
    });
}

fn assert_operations_survive(period: Duration, fault: Fault) {
    for_each_operation(|prepare| {
        let scenario = Scenario::new();
        let operation = prepare(&scenario);
        scenario.proxy.go_down(period, fault, is_change);

        let run = scenario.succeed(operation);

        assert!(run.stderr.contains(WAITING), "{}", run.stderr);
    });
}

#[test]
fn operations_survive_a_short_outage() {
    assert_operations_survive(Duration::from_secs(1), BAD_REQUEST);
}

#[test]
#[ignore = "slow"]
fn operations_survive_two_minutes_of_closed_connections() {
    assert_operations_survive(Duration::from_secs(120), Fault::Disconnect);
}

#[test]
#[ignore = "slow"]
fn operations_survive_two_minutes_of_throttling() {
    assert_operations_survive(Duration::from_secs(120), Fault::Status(503));
}

#[test]
#[ignore = "slow"]
fn operations_survive_an_outage_that_starts_at_any_request() {
    for_each_operation(|prepare| {
        let healthy = Scenario::new();
        let operation = prepare(&healthy);
        let requests = healthy.bucket.requests_of(|| healthy.bucket.run(operation));

        for first in 0..requests.len() {
            let scenario = Scenario::new();
            let operation = prepare(&scenario);
            let mut numbers = 0..;
            scenario
                .proxy
                .go_down(Duration::from_secs(1), BAD_REQUEST, move |_| {
                    numbers.next() == Some(first)
                });

            scenario.succeed(operation);
        }
    });
}

#[test]
fn proxy_that_finds_nothing_is_not_taken_for_a_removed_lock() {
    let scenario = Scenario::new();
    scenario
        .proxy
        .go_down(Duration::from_secs(1), Fault::Status(404), is_pack_upload);

    scenario.succeed(scenario.backup_of("uid", 1_000));
}

#[test]
fn change_is_not_repeated_after_the_lock_was_lost() {
    for_each_operation(|prepare| {
        let scenario = Scenario::new();
        let operation = prepare(&scenario);
        let fixture = &scenario.bucket.fixture;
        let committed = || (fixture.ids(), walk(&fixture.path("repository/index")));
        let before = committed();

        let mut locks = Some(fixture.path("repository/locks"));
        scenario.proxy.inject(move |request| {
            let locks = locks.take_if(|_| is_change(request) && !is_pack_upload(request))?;
            fs::remove_dir_all(locks).unwrap();
            Some(BAD_REQUEST)
        });
        let run = scenario.run(operation, &[]);

        assert!(run.cause().contains("lock file was removed"), "{}", run.message);
        assert_eq!(committed(), before);
    });
}

#[test]
fn long_outage_is_waited_for_once() {
    let scenario = Scenario::new();
    let deletion = scenario.deletion();
    scenario.proxy.go_down(Duration::MAX, BAD_REQUEST, is_change);

    let run = scenario.run(deletion, &[(OUTAGE_TIMEOUT, "2")]);

    assert_eq!(run.class(), Some(FailureClass::BackendUnreachable));
    // The deletion and the check of its lock wait together. The clean-up and the last listing do not wait.
    assert_eq!(run.stderr.matches(WAITING).count(), 2, "{}", run.stderr);
}

#[test]
fn connection_probe_and_oversized_upload_do_not_wait() {
    let scenario = Scenario::new();
    let assert_no_wait = |operation| {
        let run = scenario.run(operation, &[(OUTAGE_TIMEOUT, "1")]);
        assert!(!run.stderr.contains(WAITING), "{}", run.stderr);
    };

    scenario
        .proxy
        .inject(|request| is_pack_upload(request).then_some(Fault::Status(413)));
    assert_no_wait(scenario.backup_of("uid", 1_000));

    scenario.proxy.inject(|_| Some(BAD_REQUEST));
    assert_no_wait(Operation::Bootstrap { create: false });
    assert_no_wait(Operation::Probe);
}

/// The benchmark in `docs/benchmarks.md#uploaded-bytes`.
#[test]
#[ignore = "slow"]
fn uploaded_bytes_with_an_outage_of_a_minute() {
    const SIZE: usize = 260 << 20;

    let mut undisturbed = Scenario::new();
    let baseline = undisturbed.bucket.count_uploaded_bytes();
    undisturbed.bucket.run(undisturbed.backup_of("uid", SIZE));

    // Counts what reaches the server. What a closed connection had buffered depends on the machine.
    let mut bucket = Bucket::new(EngineKind::Restic);
    let uploaded = bucket.count_uploaded_bytes();
    let proxy = FaultyProxy::in_front_of(&mut bucket);
    let scenario = Scenario { bucket, proxy };

    // The worst moment: the third pack has been sent completely, and the outage takes its response.
    let mut packs = 0;
    let mut start: Option<Instant> = None;
    scenario.proxy.inject(move |request| {
        packs += usize::from(is_pack_upload(request));
        if packs == 3 && start.is_none() {
            start = Some(Instant::now());
            return Some(Fault::LoseResponse);
        }
        (start?.elapsed() < Duration::from_secs(60)).then_some(Fault::Disconnect)
    });
    scenario.bucket.run(scenario.backup_of("uid", SIZE));

    let packs = walk(&scenario.bucket.fixture.path("repository/data"));
    let largest_pack = packs
        .iter()
        .map(|path| path.metadata().unwrap().len())
        .max()
        .unwrap();
    let repeated = uploaded() - baseline();
    println!(
        "{:.2}x: {repeated} bytes were sent again, and the largest pack has {largest_pack}",
        uploaded() as f64 / baseline() as f64
    );
    // The margin is for the headers of the other requests.
    assert!((repeated as u64) < largest_pack + 100_000);
}
