//! Tests restores and checks on storage that has an outage, stalls, or cannot deliver a pack
//! (`docs/design/writer.md#failed-reads`).

use crate::bucket::Bucket;
use crate::faults::{Fault, FaultyProxy};
use crate::known_damage::corrupt;
use crate::privileged::walk;
use crate::restores::restore_item;
use crate::support::{OUTAGE_TIMEOUT, READ_TIMEOUT, Run, on_both_engines, random_bytes, source};
use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use holdfast_protocol::PROGRESS_DEADLINE;
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::restore::{Existing, RestoreItem};
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs::{self, File};
use std::ops::RangeBounds;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

on_both_engines! {
    |engine| &Scenario::new(Bucket::new(engine));
    restore_continues_at_full_speed_after_an_outage, "needs kopia";
    restore_survives_an_outage_of_two_minutes: "slow", "slow, needs kopia";
    checks_survive_an_outage: "slow", "slow, needs kopia";
    rollback_survives_an_outage_that_starts_at_any_request: "slow", "slow, needs kopia";
    dry_run_reports_an_outage_without_waiting, "needs kopia";
    dry_run_reports_a_silent_server_after_one_request, "slow, needs kopia";
    stalled_download_is_repeated, "slow, needs kopia";
    stalled_download_is_repeated_after_a_minute: "slow", "slow, needs kopia";
    failing_pack_is_not_requested_for_each_file, "slow, needs kopia";
    damaged_pack_loses_only_the_files_with_damaged_chunks, "slow, needs kopia";
    long_outage_skips_no_file: "slow", "slow, needs kopia";
}

on_both_engines! {
    |engine| engine;
    failing_pack_is_not_requested_for_each_listing: "slow", "slow, needs kopia";
}

const FILES: usize = 300;
const DIRECTORIES: usize = 50;
/// How often the S3 client itself sends a request.
const CLIENT_ATTEMPTS: usize = 6;
/// A server error that kopia's S3 library does not retry, so that kopia gives up after ten requests instead of 100.
const SERVER_DOWN: Fault = Fault::Status(521);
/// Longer than kopia's own retries of [`SERVER_DOWN`].
const SHORT_OUTAGE: Duration = Duration::from_secs(40);
/// What the log says when a read waits.
pub const WAITING: &str = "waiting for the storage";

/// A backup whose directory `old` has its contents and its listings in one pack each, and whose file `new` is in another.
struct Scenario {
    bucket: Bucket,
    proxy: FaultyProxy,
    item: RestoreItem,
    /// The largest pack, which has the files in `old`.
    pack: PathBuf,
}

impl Scenario {
    fn new(mut bucket: Bucket) -> Self {
        let proxy = FaultyProxy::in_front_of(&mut bucket);
        let fixture = &bucket.fixture;
        for number in 0..FILES {
            let directory = fixture.path(&format!("source/old/{}", number % DIRECTORIES));
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join(number.to_string()), random_bytes(1_000)).unwrap();
        }
        let back_up = |uid| {
            let items = vec![fixture.item(uid)];
            bucket.run(Operation::Backup { items }).taken().remove(0)
        };
        back_up("old");

        let objects = walk(&fixture.path("repository")).into_iter();
        let pack = objects.max_by_key(|path| path.metadata().unwrap().len()).unwrap();

        fs::write(fixture.path("source/new"), "new").unwrap();
        // The new backup needs its own listing of `old`.
        fs::create_dir(fixture.path("source/old/empty")).unwrap();
        let item = restore_item(fixture, &back_up("new"), Existing::Reject);
        fixture.directory("target", 0o755);

        Self {
            bucket,
            proxy,
            item,
            pack,
        }
    }

    fn pack_name(&self) -> String {
        self.pack.file_name().unwrap().display().to_string()
    }

    fn run(&self, operation: Operation, environment: &[(&str, &str)]) -> Run {
        let mut command = self.bucket.command(self.bucket.fixture.spec(operation));
        command.envs(environment.iter().copied());
        self.bucket.fixture.finish(command)
    }

    fn restore(&self, change: fn(&mut RestoreItem), environment: &[(&str, &str)]) -> Run {
        let mut item = self.item.clone();
        change(&mut item);
        self.run(Operation::Restore { item }, environment)
    }

    /// Rolls back a volume with other data, which checks the backup first.
    fn roll_back(&self) -> Run {
        let fixture = &self.bucket.fixture;
        fs::remove_dir_all(fixture.path("target")).unwrap();
        fixture.directory("target/extra", 0o755);

        let replace_all = |item: &mut RestoreItem| {
            item.options.existing = Existing::Replace;
            item.options.delete_extra = true;
        };
        self.restore(replace_all, &[])
    }

    #[track_caller]
    fn assert_restored(&self, run: &Run) {
        assert_eq!(run.class(), None, "{}\n{}", run.message, run.stderr);
        self.bucket.fixture.assert_restored("");
    }

    /// The number of the restored files in `old`, after a restore that has skipped the others and failed with `class`.
    #[track_caller]
    fn recovered_files(&self, run: &Run, class: FailureClass) -> usize {
        assert_eq!(run.class(), Some(class), "{}", run.message);
        self.bucket.fixture.assert_restored("new");

        let restored = walk(&self.bucket.fixture.path("target/old"));
        restored.iter().filter(|path| path.is_file()).count()
    }

    /// Applies `fault` to the requests for the pack that have these `numbers`. The result counts all requests for it.
    fn fail_pack(
        &self,
        numbers: impl RangeBounds<usize> + Send + 'static,
        fault: Fault,
    ) -> impl Fn() -> usize {
        let name = self.pack_name();
        let count = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&count);
        self.proxy.inject(move |request| {
            (request.contains(&name) && numbers.contains(&counter.fetch_add(1, SeqCst))).then_some(fault)
        });
        move || count.load(SeqCst)
    }

    fn go_down_at_pack(&self, period: Duration, fault: Fault) {
        let name = self.pack_name();
        self.proxy
            .go_down(period, fault, move |request| request.contains(&name));
    }
}

fn ignore_errors(item: &mut RestoreItem) {
    item.options.ignore_errors = true;
}

fn restore_continues_at_full_speed_after_an_outage(scenario: &Scenario) {
    let failures = 2 * CLIENT_ATTEMPTS;
    let requests = scenario.fail_pack(..failures, Fault::Status(429));

    scenario.assert_restored(&scenario.restore(ignore_errors, &[]));

    assert_eq!(requests(), failures + 1);
}

fn restore_survives_an_outage_of_two_minutes(scenario: &Scenario) {
    scenario.go_down_at_pack(Duration::from_secs(120), Fault::Status(503));
    scenario.assert_restored(&scenario.restore(|_| {}, &[]));
}

fn checks_survive_an_outage(scenario: &Scenario) {
    scenario.go_down_at_pack(SHORT_OUTAGE, SERVER_DOWN);
    scenario.assert_restored(&scenario.roll_back());

    let mut safety = scenario.bucket.fixture.item("safety");
    let tag = r#"{"schema":1,"safety":true}"#;
    safety.tags.insert("kopiur-meta".to_owned(), tag.to_owned());
    let verify = Operation::Verify {
        source: source(),
        read_percent: 100,
        restore_to: None,
        tuning: Default::default(),
    };
    for operation in [verify, Operation::Backup { items: vec![safety] }] {
        scenario.go_down_at_pack(SHORT_OUTAGE, SERVER_DOWN);
        scenario.bucket.run(operation);
    }
}

fn rollback_survives_an_outage_that_starts_at_any_request(scenario: &Scenario) {
    let healthy = scenario.bucket.requests_of(|| scenario.roll_back());

    // A run of requests for one object needs only its first and last.
    let is_in_run = |number: usize| {
        healthy
            .get(number.saturating_sub(1)..number + 2)
            .is_some_and(|near| near.iter().all(|path| *path == near[0]))
    };
    for first in (0..healthy.len()).filter(|number| !is_in_run(*number)) {
        println!("from request {first} of {}: {}", healthy.len(), healthy[first]);
        let mut numbers = 0..;
        // Long enough for the S3 client and a starting kopia to give up.
        scenario
            .proxy
            .go_down(Duration::from_secs(4), SERVER_DOWN, move |_| {
                numbers.next() == Some(first)
            });

        let run = scenario.roll_back();
        scenario.assert_restored(&run);
        assert!(!run.stderr.contains("reading through kopia"), "{}", run.stderr);
    }
}

fn dry_run_reports_an_outage_without_waiting(scenario: &Scenario) {
    scenario.proxy.go_down(Duration::MAX, SERVER_DOWN, |_| true);

    let run = scenario.restore(|item| item.dry_run = true, &[]);

    assert_eq!(run.class(), Some(FailureClass::BackendUnreachable));
    assert!(!run.stderr.contains(WAITING), "{}", run.stderr);
}

/// Makes the server silent from the first request that contains `text`, and expects a probe to end the dry run of a rollback.
fn assert_probe_reports_silence(scenario: &Scenario, text: &'static str, read_timeout: &str) {
    scenario
        .proxy
        .go_down(Duration::MAX, Fault::StallAfter(0), move |request| {
            request.contains(text)
        });
    let dry_run = |item: &mut RestoreItem| {
        item.dry_run = true;
        item.check_safety_backup = true;
    };

    // The deadline only ends a test that would hang.
    let run = scenario.restore(
        dry_run,
        &[(READ_TIMEOUT, read_timeout), (PROGRESS_DEADLINE, "60")],
    );

    assert_eq!(run.class(), Some(FailureClass::BackendUnreachable));
    assert!(run.cause().contains("did not answer within"), "{}", run.message);
}

fn dry_run_reports_a_silent_server_after_one_request(scenario: &Scenario) {
    let requests = scenario
        .bucket
        .requests_of(|| assert_probe_reports_silence(scenario, "", "3"));
    assert!(requests.len() <= 1, "{requests:?}");
}

#[test]
#[ignore = "slow, needs kopia"]
fn dry_run_reports_an_outage_that_starts_while_the_index_is_loaded() {
    let scenario = Scenario::new(Bucket::new(EngineKind::Kopia));
    assert_probe_reports_silence(&scenario, "/repository/xn", "15");
}

fn stalled_download_is_repeated(scenario: &Scenario) {
    let name = scenario.pack_name();
    let mut stalls = [0, 100_000].map(Fault::StallAfter).into_iter();
    scenario.proxy.inject(move |request| {
        if request.contains(&name) {
            stalls.next()
        } else {
            None
        }
    });

    // The deadline only ends a test that would hang.
    scenario.assert_restored(&scenario.restore(|_| {}, &[(READ_TIMEOUT, "1"), (PROGRESS_DEADLINE, "30")]));
}

fn stalled_download_is_repeated_after_a_minute(scenario: &Scenario) {
    let requests = scenario.fail_pack(..1, Fault::StallAfter(100_000));

    scenario.assert_restored(&scenario.restore(|_| {}, &[]));

    assert_eq!(requests(), 2);
}

fn failing_pack_is_not_requested_for_each_file(scenario: &Scenario) {
    // A restore that sends more requests gets the files, which fails the test.
    let _ = scenario.fail_pack(..3 * CLIENT_ATTEMPTS, Fault::Status(500));

    let run = scenario.restore(ignore_errors, &[(OUTAGE_TIMEOUT, "0")]);

    assert_eq!(scenario.recovered_files(&run, FailureClass::OperationFailed), 0);
}

fn failing_pack_is_not_requested_for_each_listing(engine: EngineKind) {
    // Long names make the pack of the listings the largest one, and too large for one request.
    let bucket = Bucket::new(engine);
    for number in 0..100 * DIRECTORIES {
        let directory = bucket
            .fixture
            .path(&format!("source/old/{}", number % DIRECTORIES));
        fs::create_dir_all(&directory).unwrap();
        File::create(directory.join(BASE64_URL_SAFE.encode(random_bytes(180)))).unwrap();
    }
    let scenario = Scenario::new(bucket);
    // With Kopia, the first request is for a manifest, without which kopia cannot restore either.
    let requests = scenario.fail_pack(1..DIRECTORIES, Fault::Status(500));

    let run = scenario.restore(ignore_errors, &[(OUTAGE_TIMEOUT, "1")]);

    assert!(scenario.recovered_files(&run, FailureClass::OperationFailed) < 50 * DIRECTORIES);
    assert!(requests() < DIRECTORIES);
}

fn damaged_pack_loses_only_the_files_with_damaged_chunks(scenario: &Scenario) {
    corrupt(&scenario.pack, 50_000);
    assert_eq!(
        scenario.recovered_files(
            &scenario.restore(ignore_errors, &[]),
            FailureClass::SnapshotsDamaged
        ),
        FILES - 1
    );

    let fixture = &scenario.bucket.fixture;
    fs::remove_dir_all(fixture.path("target")).unwrap();
    fixture.directory("target", 0o755);
    let pack = File::options().write(true).open(&scenario.pack).unwrap();
    pack.set_len(200_000).unwrap();

    // Encryption adds a few percent to the 1,000 bytes of each file.
    let recovered = scenario.recovered_files(
        &scenario.restore(ignore_errors, &[]),
        FailureClass::SnapshotsDamaged,
    );
    assert!((185..200).contains(&recovered), "{recovered}");
}

fn long_outage_skips_no_file(scenario: &Scenario) {
    scenario.go_down_at_pack(Duration::MAX, Fault::Disconnect);

    let run = scenario.restore(ignore_errors, &[(OUTAGE_TIMEOUT, "1")]);

    assert_eq!(
        run.class(),
        Some(FailureClass::BackendUnreachable),
        "{}",
        run.message
    );
}

mod through_kopia {
    use super::*;

    #[test]
    #[ignore = "slow, needs kopia"]
    fn restore_survives_an_outage_of_two_minutes() {
        super::restore_survives_an_outage_of_two_minutes(&Scenario::new(Bucket::through_kopia()));
    }

    #[test]
    #[ignore = "slow, needs kopia"]
    fn failing_pack_is_not_requested_for_each_file() {
        let scenario = Scenario::new(Bucket::through_kopia());
        // kopia sends each request ten times, so this is enough for a third of the files.
        let _ = scenario.fail_pack(..10 * FILES / 3, SERVER_DOWN);

        let run = scenario.restore(ignore_errors, &[(OUTAGE_TIMEOUT, "0")]);

        assert_eq!(scenario.recovered_files(&run, FailureClass::OperationFailed), 0);
    }

    #[test]
    #[ignore = "slow, needs kopia"]
    fn outage_after_damage_loses_no_other_file_of_the_pack() {
        const CORRUPT: usize = 20;
        let scenario = Scenario::new(Bucket::through_kopia());
        for number in 1..=CORRUPT {
            corrupt(&scenario.pack, number * 14_000);
        }

        // Only the pack fails, so the repository stays reachable.
        let name = scenario.pack_name();
        let mut requests = 0;
        let mut start = None;
        scenario.proxy.inject(move |request| {
            if !request.contains(&name) {
                return None;
            }
            requests += 1;
            let is_down =
                requests > FILES * 3 / 4 && start.get_or_insert_with(Instant::now).elapsed() < SHORT_OUTAGE;
            is_down.then_some(SERVER_DOWN)
        });

        let mut item = scenario.item.clone();
        item.options.ignore_errors = true;
        item.options.parallel = Some(1);
        let mut spec = scenario.bucket.fixture.spec(Operation::Restore { item });
        // Under a download limit, kopia requests each chunk separately.
        spec.repository.throttle.get_or_insert_default().download = Some(1 << 30);
        let run = scenario.bucket.fixture.finish(scenario.bucket.command(spec));

        assert_eq!(
            scenario.recovered_files(&run, FailureClass::SnapshotsDamaged),
            FILES - CORRUPT
        );
    }
}
