//! A fake kopia binary that replays responses from `fixtures/kopia-transcripts.json`.

use crate::conformance::InDirectory;
use crate::repository_ext::RepositoryExt as _;
use holdfast_engine::kopia::Kopia;
use holdfast_engine::{
    BackupOptions, BackupRequest, EngineError, Password, Repository, SnapshotInfo, SourceId,
};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use tempfile::TempDir;

/// Responds to the n-th `<noun> <verb>` command with the files `<noun>-<verb>.<n>.*`, repeating the last
/// response. The verb `any` matches every verb. Logs each command with its config file name.
const PROGRAM: &str = r#"#!/bin/sh
here=$(dirname "$0")
echo "$(basename "$KOPIA_CONFIG_PATH") $*" >> "$here/calls"
words=""
for word in "$@"; do case "$word" in -*) ;; *) words="$words $word" ;; esac; done
set -- $words
name="$1-$2"
[ -e "$here/$1-any.1.exit" ] && name="$1-any"
number=$(cat "$here/$name.count" 2>/dev/null || echo 0)
number=$((number + 1))
while [ $number -gt 1 ] && [ ! -e "$here/$name.$number.exit" ]; do number=$((number - 1)); done
echo $number > "$here/$name.count"
[ "$name" = repository-connect ] && echo '{"readonly":true}' > "$KOPIA_CONFIG_PATH"
cat "$here/$name.$number.out"
cat "$here/$name.$number.err" >&2
exit "$(cat "$here/$name.$number.exit")"
"#;

/// Has the unique id of the recorded repository.
pub const FORMAT_BLOB: &str = r#"{"uniqueID":"zq+6K6icp3IiqiySqSDDf2uV3IqR4zubrOeaxjnyzos="}"#;

pub struct FakeKopia {
    dir: TempDir,
}

/// Exit code and output of one kopia run.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Response {
    #[serde(default)]
    pub case: String,
    pub exit: i64,
    pub stdout: String,
    pub stderr: String,
}

/// All recorded runs, in order.
fn runs() -> Vec<Response> {
    serde_json::from_str(include_str!("../fixtures/kopia-transcripts.json")).unwrap()
}

pub fn recorded(case: &str) -> Response {
    runs().into_iter().find(|run| run.case == case).unwrap()
}

pub fn success(stdout: &str) -> Response {
    Response {
        stdout: stdout.to_owned(),
        ..Response::default()
    }
}

impl FakeKopia {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        holdfast_testkit::script::write(&dir.path().join("kopia"), PROGRAM);
        let fake = Self { dir };
        fs::create_dir_all(fake.repository()).unwrap();
        fs::write(fake.repository().join("kopia.repository.f"), "x").unwrap();
        fs::create_dir_all(fake.source()).unwrap();
        fake.responses("repository-connect", &[recorded("connect")]);
        fake.responses("blob-show", &[success(FORMAT_BLOB)]);
        fake.responses("repository-status", &[recorded("status")]);
        fake.responses("policy-list", &[success("[]")]);
        fake
    }

    pub fn repository(&self) -> PathBuf {
        self.dir.path().join("repository")
    }

    pub fn source(&self) -> PathBuf {
        self.dir.path().join("source")
    }

    pub fn responses(&self, name: &str, responses: &[Response]) {
        for (n, answer) in responses.iter().enumerate() {
            let write = |part: &str, text: &str| {
                fs::write(self.dir.path().join(format!("{name}.{}.{part}", n + 1)), text).unwrap();
            };
            write("out", &answer.stdout);
            write("err", &answer.stderr);
            write("exit", &answer.exit.to_string());
        }
    }

    pub fn connect(&self) -> Result<Box<dyn Repository>, EngineError> {
        self.engine()
            .connect(&self.repository(), &Password::new("open sesame"))
    }

    pub fn engine(&self) -> Kopia {
        Kopia {
            binary: Some(self.dir.path().join("kopia")),
            ..Kopia::default()
        }
    }

    /// The commands so far, prefixed with their config file and without global flags.
    pub fn calls(&self) -> Vec<String> {
        let text = fs::read_to_string(self.dir.path().join("calls")).unwrap();
        assert!(!text.contains("open sesame"), "{text}");
        let common = "--no-progress --no-auto-maintenance --disable-file-logging ";
        text.lines().map(|line| line.replace(common, "")).collect()
    }

    pub fn called(&self, verb: &str) -> Vec<String> {
        self.calls().into_iter().filter(|c| c.contains(verb)).collect()
    }

    pub fn request(&self) -> BackupRequest {
        BackupRequest {
            read_from: self.source(),
            source: SourceId {
                username: "wiki".to_owned(),
                hostname: "apps".to_owned(),
                path: "/data".to_owned(),
            },
            cluster: "cluster".to_owned(),
            snapshot_uid: "uid".to_owned(),
            tags: BTreeMap::new(),
            description: Some("before 3.0".to_owned()),
            options: BackupOptions::default(),
            has_hooks: false,
            is_paused: false,
        }
    }

    pub fn back_up(&self) -> Result<Vec<SnapshotInfo>, EngineError> {
        let mut taken = Vec::new();
        self.connect()?
            .back_up(&[self.request()], &mut |_, info| taken.push(info.clone()))?;
        Ok(taken)
    }
}
