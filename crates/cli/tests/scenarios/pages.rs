//! Runs the `console` blocks of the guides in a [`TestEnv`], and compares their output (`CONTRIBUTING.md#pages`).

use std::collections::BTreeMap;
use std::sync::LazyLock;

use holdfast_api::names::{ALLOW_RESTORES_TO, BREAKDOWN, QUOTA_COUNT, QUOTA_SIZE};
use holdfast_pages::{Command, Page, Place, Replay, Step, checkout};
use holdfast_protocol::outcome::FailureClass;
use jiff::Timestamp;
use regex::{Captures, Regex};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::{Fault, Op, Output, TestEnv, applications, quota};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The size of the page that the wiki gains each day.
const DAILY_BYTES: u64 = 48 * KIB;

const INIT: &str = "init s3://my-bucket/shop --password-file shop-password.txt -n shop";

/// The guides in which every command of the plugin runs in a test.
const FULLY_TESTED: [&str; 7] = [
    "application",
    "deletion-protection",
    "disaster-recovery",
    "quota",
    "restore",
    "retention",
    "rollback",
];

macro_rules! pages {
    ($($page:ident),+) => {
        const TESTED: &[&str] = &[$(stringify!($page)),+];
        $(
            #[tokio::test(start_paused = true)]
            async fn $page() {
                follow(&path_of(stringify!($page))).await;
            }
        )+
    };
}

pages!(
    application,
    deletion_protection,
    disaster_recovery,
    plugin,
    protect,
    quota,
    restore,
    retention,
    rollback,
    stop_protecting,
    troubleshooting,
    verification
);

fn path_of(name: &str) -> String {
    format!("docs/{}.md", name.replace('_', "-"))
}

#[test]
fn every_page_with_simulated_output_has_a_test() {
    let root = checkout().unwrap();
    let mut found = Vec::new();
    for directory in ["docs", "docs/design", "docs/reference", "docs/runbooks"] {
        for entry in std::fs::read_dir(root.join(directory)).unwrap() {
            let path = format!("{directory}/{}", entry.unwrap().file_name().display());
            let is_simulated = || {
                let page = Page::read(&path).unwrap();
                page.blocks
                    .iter()
                    .any(|block| block.place == Some(Place::Simulator))
            };
            if path.ends_with(".md") && is_simulated() {
                found.push(path);
            }
        }
    }

    found.sort();
    assert_eq!(found, TESTED.iter().copied().map(path_of).collect::<Vec<_>>());
}

#[test]
fn main_guides_have_no_untested_command_of_the_plugin() {
    for name in FULLY_TESTED {
        for block in Page::read(&path_of(name)).unwrap().blocks {
            let is_untested = block.place.is_none() && block.text.contains("kubectl holdfast ");
            assert!(!is_untested, "{name} needs a console block for:\n{}", block.text);
        }
    }
}

async fn follow(path: &str) {
    let mut replay = Replay::new(Page::read(path).unwrap(), Place::Simulator);
    let mut wiki = Wiki::protected().await;
    let mut suffixes = Suffixes::default();

    for step in replay.steps() {
        match step {
            Step::Given(situation) => wiki.arrange(&situation).await,
            Step::Run(command) => {
                let output = wiki
                    .type_in(&suffixes.to_counters(&replay.line(&command)), &command)
                    .await;
                let printed = suffixes.replace_counters(&output.text);
                replay
                    .record(&command, &printed, output.code)
                    .unwrap_or_else(|error| panic!("{error:#}"));
            }
        }
    }
    replay.finish().unwrap_or_else(|error| panic!("{error:#}"));
}

/// The fake API server ends generated names with a counter. The pages show the suffixes of a real one instead.
#[derive(Default)]
struct Suffixes {
    counters: BTreeMap<String, String>,
}

impl Suffixes {
    fn replace_counters(&mut self, text: &str) -> String {
        const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
        static COUNTER: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"(?-u)-(00\d{3})\b").unwrap());

        let replace = |found: &Captures<'_>| {
            let counter: usize = found[1].parse().unwrap();
            let letters = [(7, 11), (13, 13), (20, 20), (2, 5), (10, 1)]
                .map(|(step, first)| char::from(ALPHABET[(first + step * counter) % ALPHABET.len()]));
            let suffix = format!("-{}", letters.iter().collect::<String>());
            self.counters.insert(suffix.clone(), found[0].to_owned());
            suffix
        };
        // The fake cluster also numbers the pods of a Deployment.
        COUNTER
            .replace_all(text, replace)
            .replace(" wiki-0 ", " wiki-6c8d7f9b54-r2xwn ")
    }

    fn to_counters(&self, line: &str) -> String {
        let pairs = self.counters.iter();
        pairs.fold(line.to_owned(), |line, (suffix, counter)| {
            line.replace(suffix, counter)
        })
    }
}

/// A cluster with the README's application.
struct Wiki {
    env: TestEnv,
    /// Stands for every password file of the pages.
    password: NamedTempFile,
}

impl Wiki {
    async fn unprotected() -> Self {
        let wiki = Self {
            env: TestEnv::new().await,
            password: NamedTempFile::new().unwrap(),
        };
        std::fs::write(&wiki.password, "correct horse battery staple").unwrap();
        wiki.deploy("shop").await;
        wiki
    }

    /// The situation in which each page starts: the wiki has one backup of each day from 1 to 4 January, and it is noon.
    async fn protected() -> Self {
        let wiki = Self::unprotected().await;
        wiki.ok(INIT).await;
        wiki.ok("protect deployment/wiki").await;

        // The simulated mover does not deduplicate.
        let report = json!({ "result": { "backedUp": { "first": { "bytesNew": DAILY_BYTES } } } });
        wiki.env.set_fault(Op::Backup, Fault::Report(report));
        wiki.pass_nights(3).await;
        wiki
    }

    async fn deploy(&self, namespace: &str) {
        self.env.add_namespace(namespace);
        for manifest in include_str!("../../../../examples/wiki/wiki.yaml").split("\n---\n") {
            let mut object: Value = serde_saphyr::from_str(manifest).unwrap();
            object["metadata"]["namespace"] = json!(namespace);
            if object["kind"] == "Deployment" {
                object["spec"]["replicas"] = json!(1);
            }
            self.env.apply(object);
        }

        let files = [
            ("home.md", 2 * KIB),
            ("images/logo.png", 4 * MIB),
            ("images/map.png", 16 * MIB),
        ];
        self.env.set_files(&format!("{namespace}/wiki"), &files);
        self.env.settle().await;
    }

    fn write_file(&self, path: &str, bytes: u64) {
        let mut files = self.env.files("wiki");
        files.insert(path.to_owned(), bytes);
        let files: Vec<_> = files
            .iter()
            .map(|(path, bytes)| (path.as_str(), *bytes))
            .collect();
        self.env.set_files("wiki", &files);
    }

    /// Lets the schedule run `count` times, with a new page before each run, and waits until noon.
    async fn pass_nights(&self, count: usize) {
        let advance_to = async |time: Timestamp| {
            let seconds = time.duration_since(self.env.now()).as_secs() + 1;
            self.env.advance(&format!("{seconds}s")).await;
        };

        for _ in 0..count {
            self.write_file(
                &format!("pages/{}.md", self.env.now().strftime("%F")),
                DAILY_BYTES,
            );
            let next = self.env.get("snapshotschedules/wiki")["status"]["nextSchedule"]["at"].take();
            advance_to(serde_json::from_value(next).unwrap()).await;
        }
        advance_to(
            self.env
                .now()
                .strftime("%FT12:00:00Z")
                .to_string()
                .parse()
                .unwrap(),
        )
        .await;
    }

    /// Gives `init` the keys and the password, which a reader has in the environment and in a file.
    fn with_secrets(&self, line: &str) -> String {
        let mut words = shell_words::split(line).unwrap();
        if !words.iter().any(|word| word == "init") {
            return line.to_owned();
        }

        let after = |flag: &str| words.iter().position(|word| word == flag).map(|at| at + 1);
        crate::commands::init::recovery_tests::HAS_KEYS.set(true);
        if let Some(at) = after("--password-file") {
            words[at] = self.password.path().display().to_string();
        }
        shell_words::join(words)
    }

    async fn ok(&self, line: &str) {
        self.env.ok(&self.with_secrets(line)).await;
        self.env.settle().await;
    }

    async fn type_in(&self, line: &str, command: &Command) -> Output {
        let answers = command.answers();
        let answers: Vec<_> = answers.iter().map(String::as_str).collect();
        let mut output = self.env.answer(&self.with_secrets(line), &answers).await;
        let data_dir = crate::commands::init::recovery_tests::data_dir().unwrap();
        output.text = output
            .text
            .replace(data_dir.to_str().unwrap(), "/home/me/.local/share");
        self.env.settle().await;
        output
    }

    async fn delete_oldest_snapshots(&self, count: usize) {
        let mut snapshots = self.env.list("snapshots");
        snapshots.sort_by_key(|snapshot| snapshot["status"]["timing"]["startTime"].to_string());
        for snapshot in &snapshots[..count] {
            let name = snapshot["metadata"]["name"].as_str().unwrap();
            self.env.delete_as("alice", &format!("snapshots/{name}"));
        }
        self.env.settle().await;
    }

    async fn set_count_limit(&self, count: &str) {
        let hard = json!({ QUOTA_SIZE: "10Gi", QUOTA_COUNT: count });
        // The operator publishes this with the status, but the fake API server ignores the annotations of such a write.
        let annotations = json!({ BREAKDOWN: r#"{"enforced":true}"# });
        let quota = json!({ "metadata": { "annotations": annotations }, "spec": { "hard": hard } });
        self.env.put("resourcequotas/backups", quota);
        self.env.advance("2m").await;
    }

    /// Brings about the situation that a page describes in a `given` comment.
    async fn arrange(&mut self, situation: &str) {
        let env = &self.env;
        match situation {
            "a fresh start" => *self = Self::protected().await,
            "the wiki is not protected" => *self = Self::unprotected().await,
            "home.md was changed, and a file was added" => {
                self.write_file("home.md", KIB);
                self.write_file("spam.md", KIB);
            }
            "the wiki's volume was emptied, and then backed up" => {
                env.set_files("wiki", &[("home.md", 8)]);
                self.pass_nights(1).await;
            }
            "the last backup failed with an I/O error" => {
                let message = "cannot read /images/map.png: input/output error";
                env.set_fault(Op::Backup, Fault::Fail(FailureClass::OperationFailed, message));
                self.pass_nights(1).await;
            }

            "the shop has PostgreSQL and uploads" => {
                self.env = TestEnv::new().await;
                self.ok(INIT).await;
                applications::deploy(&self.env).await;
            }
            "a night passes, and a table is dropped" => {
                let next = env.get("snapshotschedules/postgres")["status"]["nextSchedule"]["at"].take();
                let next: Timestamp = serde_json::from_value(next).unwrap();
                env.advance(&format!("{}s", next.duration_since(env.now()).as_secs() + 1))
                    .await;
                env.advance("9h").await;
                env.set_files("data-postgres-0", &[("global/pg_control", 8 * KIB)]);
            }
            "staging may restore the backups of shop" => {
                Box::pin(self.arrange("the namespace staging exists, and shop allows restores to it")).await;
                self.ok(
                    "init s3://my-bucket/shop --existing --password-file - --name shop-backups -n staging",
                )
                .await;
            }
            "the namespace shop is lost, and connected again" => {
                env.delete("namespaces/shop");
                env.advance("10m").await;
                env.add_namespace("shop");
                self.ok(&format!("{INIT} --existing")).await;
            }

            "eight more nights pass" => self.pass_nights(8).await,
            "the oldest Snapshot is deleted" => self.delete_oldest_snapshots(1).await,
            "the 10 oldest Snapshots are deleted" => self.delete_oldest_snapshots(10).await,
            "all Snapshots are deleted" => self.delete_oldest_snapshots(env.names("snapshots").len()).await,

            "the namespace staging exists, and shop allows restores to it" => {
                env.add_namespace("staging");
                let annotations = json!({ ALLOW_RESTORES_TO: "staging" });
                env.put(
                    "namespaces/shop",
                    json!({ "metadata": { "annotations": annotations } }),
                );
            }
            "the Repository staging/shop-backups is read-only" => {
                env.put(
                    "repositories/staging/shop-backups",
                    json!({ "spec": { "mode": "ReadOnly" } }),
                );
                env.settle().await;
            }

            "shop and blog are protected in the ClusterRepository shared" => {
                *self = Self::unprotected().await;
                self.deploy("blog").await;
                self.ok("init s3://my-bucket/cluster --cluster --password-file cluster-password.txt")
                    .await;
                self.ok("protect --all -A --yes").await;
            }
            "the cluster is lost" => self.env = env.replace_cluster().await,
            "the namespace shop does not exist" => env.delete("namespaces/shop"),

            "enforcement is on, and shop has a ResourceQuota of 10Gi and 30 backups" => {
                env.stop_operator().await;
                quota::install(env);
                env.start_operator().await;
                self.set_count_limit("30").await;
            }
            "the count limit is lowered to 4" => self.set_count_limit("4").await,
            _ => panic!("the situation {situation:?} is unknown: add it to {}", file!()),
        }
    }
}
