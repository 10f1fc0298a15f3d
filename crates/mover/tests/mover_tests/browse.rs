//! Tests a browse session of the mover binary through its socket.

use crate::bucket::Bucket;
use crate::restores::restore_item;
use crate::support::{Fixture, source};
use holdfast_protocol::browse::{File, Request, Response, Session, Wanted, digest, receive, send};
use holdfast_protocol::restore::{Existing, RestoreItem, SnapshotQuery};
use holdfast_protocol::text::{composed, escape, is_control};
use holdfast_protocol::work::{EngineKind, Operation, short_id};
use proptest::prelude::{Strategy, prop_oneof};
use proptest::sample::select;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use serde_json::json;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::TcpStream;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

const HEADER: &[u8] = b"SQLite format 3\0";
const WAL: &[u8] = b"\x37\x7f\x06\x82 and some commits";

/// A running session.
struct Mover {
    process: Child,
    address: String,
    log: BufReader<ChildStdout>,
}

impl Mover {
    fn start(fixture: &Fixture, session: Operation) -> Self {
        Self::spawn(fixture.command(&fixture.spec(session)))
    }

    fn spawn(mut command: Command) -> Self {
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();

        let mut log = BufReader::new(process.stdout.take().unwrap());
        let address = log
            .by_ref()
            .lines()
            .find_map(|line| line.unwrap().strip_prefix("listening on ").map(str::to_owned))
            .unwrap();
        Self {
            process,
            address,
            log,
        }
    }

    /// Reads until the process ends.
    fn remaining_log(&mut self) -> String {
        std::io::read_to_string(&mut self.log).unwrap()
    }
}

impl Drop for Mover {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The answer in words, with the backups numbered by their position in `ids`.
fn ask(stream: &mut BufReader<TcpStream>, ids: &[&str], request: &impl serde::Serialize) -> String {
    send(stream.get_mut(), request).unwrap();
    let number = |id: &str| ids.iter().position(|known| *known == id).unwrap();
    let mut text = String::new();
    loop {
        let word = match receive::<Response>(stream).unwrap() {
            Response::Done => return text.trim().to_owned(),
            Response::Error(message) => return format!("error: {message}"),
            Response::Missing(newest) => {
                return format!("missing {:?}", newest.map(|backup| number(&backup.id)));
            }
            Response::Backup(backup) => format!(" {}", number(&backup.id)),
            Response::File(file) => {
                format!(" {}:{}", file.path, file.target.or(file.log).unwrap_or_default())
            }
            Response::Version(backup, file) => format!(" {}={}", number(&backup.id), file.size),
            Response::Change(change) => match (change.before, change.after) {
                (Some(_), Some(file)) => format!(" ~{}", file.path),
                (Some(file), None) => format!(" -{}", file.path),
                (None, file) => format!(" +{}", file.unwrap().path),
            },
            Response::Data(length) => {
                let mut data = vec![0_u8; length];
                stream.read_exact(&mut data).unwrap();
                String::from_utf8(data).unwrap()
            }
            Response::Hole(length) => format!("<{length}>"),
            Response::Unreadable(_, cause) => panic!("{cause}"),
        };
        text.push_str(&word);
    }
}

/// Takes two backups of the source, one of another namespace, and one of the source from another cluster.
fn history(fixture: &Fixture) -> Vec<String> {
    fs::write(fixture.path("source/sub/secret-name"), "old").unwrap();
    std::os::unix::fs::symlink("sub/b", fixture.path("source/link")).unwrap();
    let mut taken = fixture.back_up(0..1);
    fs::remove_file(fixture.path("source/a")).unwrap();
    fs::write(fixture.path("source/sub/b"), "new").unwrap();
    fs::write(fixture.path("source/sub/c"), "").unwrap();
    let mut foreign = fixture.item("foreign");
    foreign.source.hostname = "other".to_owned();
    let items = vec![fixture.item("second"), foreign];
    taken.extend(fixture.run(Operation::Backup { items }).taken());
    let items = vec![fixture.item("elsewhere")];
    let mut spec = fixture.spec(Operation::Backup { items });
    spec.cluster = "another-cluster".to_owned();
    taken.extend(fixture.run_spec(&spec).taken());
    assert_eq!(taken.len(), 4);
    taken.into_iter().map(|taken| taken.snapshot_id.into()).collect()
}

fn session(idle_seconds: u64) -> Operation {
    let source = source();
    Operation::Browse {
        wanted: SnapshotQuery {
            username: source.username,
            hostname: source.hostname,
            path: Some(source.path),
            snapshot_id: None,
            offset: 0,
            as_of: None,
            now: None,
            others: None,
            binned: Vec::new(),
            failed: Vec::new(),
            selection: Vec::new(),
        },
        session: Session {
            token_hash: digest(b"token"),
            port: 0,
            idle_seconds,
            other_clusters: false,
        },
    }
}

#[test]
fn newer_plugin_is_refused_only_what_the_session_cannot_answer() {
    let fixture = Fixture::with(EngineKind::Restic);
    let taken = fixture.back_up(0..1);
    let ids = [taken[0].snapshot_id.as_str()];
    let mover = Mover::start(&fixture, session(3600));
    let answer = |request| {
        let mut stream = BufReader::new(TcpStream::connect(&mover.address).unwrap());
        let open = json!({ "open": { "token": "token", "version": 2 } });
        assert_eq!(ask(&mut stream, &ids, &open), "");
        ask(&mut stream, &ids, &request)
    };
    let select = |pinned| json!({ "select": { "binned": [], "run": null, "pinned": pinned } });

    assert_eq!(answer(select(false)), "0");
    for (request, cause) in [(select(true), "`pinned`"), (json!({ "grep": {} }), "`grep`")] {
        let refusal = answer(request);
        assert!(
            refusal.starts_with("error: the operator is older") && refusal.contains(cause),
            "{refusal}"
        );
    }
}

fn serves_only_its_source_to_the_token_holder(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let ids = history(&fixture);
    let ids: Vec<_> = ids.iter().map(String::as_str).collect();
    let mut mover = Mover::start(&fixture, session(3600));
    let address = mover.address.clone();
    assert!(address.starts_with("127.0.0.1:"), "{address}");
    let connect = || BufReader::new(TcpStream::connect(&address).unwrap());

    let open = |token: &str| Request::Open {
        token: token.to_owned(),
        holes: false,
    };
    let list = |n: usize, path: &str, recursive| Request::List {
        backup: ids[n].into(),
        path: path.into(),
        recursive,
    };
    let read = |n: usize, path: &str| Request::Read {
        backup: ids[n].into(),
        path: path.into(),
    };
    let search = |text: &str| Request::Search {
        pattern: text.into(),
        partial: false,
    };
    let diff = |path: &str| Request::Diff {
        from: ids[0].into(),
        to: ids[1].into(),
        path: path.into(),
    };
    for request in [open(&digest(b"token")), read(0, "a")] {
        assert_eq!(
            ask(&mut connect(), &ids, &request),
            "error: the session belongs to another user"
        );
    }
    let mut stream = connect();
    let binned = vec![short_id(ids[1]).to_owned()];
    for (request, expected) in [
        (open("token"), ""),
        (Request::Select(Wanted::default()), "1"),
        (
            Request::Select(Wanted {
                binned,
                ..Wanted::default()
            }),
            "0",
        ),
        (
            Request::Select(Wanted {
                id: Some(ids[2].into()),
                ..Wanted::default()
            }),
            "",
        ),
        (list(0, "/", false), "a: sub: link:sub/b"),
        (
            list(1, ".", true),
            "sub: sub/b: sub/c: sub/secret-name: link:sub/b",
        ),
        (list(0, "/sub/b", false), "sub/b:"),
        (list(0, "sub/..", false), "missing None"),
        (read(1, "sub"), "sub: sub/c: sub/b:new sub/secret-name:old"),
        (read(1, "a"), "missing Some(0)"),
        (Request::Find { path: "sub/b".into() }, "0=500 1=3"),
        (search("c"), "1=0"),
        (search("s*/[c-d]"), "1=0"),
        (search("/*-name"), ""),
        (diff(""), "-a ~sub/b +sub/c"),
        (diff("sub/secret-name"), ""),
    ] {
        assert_eq!(ask(&mut stream, &ids, &request), expected, "{request:?}");
    }
    for hidden in [2, 3] {
        let mut second = connect();
        assert_eq!(ask(&mut second, &ids, &open("token")), "");
        let answer = ask(&mut second, &ids, &read(hidden, "sub/b"));
        assert!(answer.contains("has no backup"), "{answer}");
    }

    mover.process.kill().unwrap();
    let log = mover.remaining_log();
    assert!(!log.contains("secret-name"), "{log}");
}

fn database_is_listed_with_the_path_of_its_log(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    fixture.directory("source/db", 0o755);
    for (name, contents) in [
        ("a", &b"encrypted"[..]),
        ("a-wal", WAL),
        ("b", HEADER),
        ("b-journal", &[0; 512]),
        ("c", HEADER),
        ("c-wal", b""),
        ("diary", b"no database, but a long text"),
        ("diary-journal", &[0; 512]),
        ("diary-wal", b"text"),
    ] {
        fs::write(fixture.path("source/db").join(name), contents).unwrap();
    }
    let id = fixture.back_up(0..1).remove(0).snapshot_id;

    let mover = Mover::start(&fixture, session(3600));
    let mut stream = BufReader::new(TcpStream::connect(&mover.address).unwrap());
    let list = |path: &str| Request::List {
        backup: id.clone(),
        path: path.into(),
        recursive: false,
    };
    for (request, expected) in [
        (
            Request::Open {
                token: "token".into(),
                holes: false,
            },
            "",
        ),
        (list("db/a"), "db/a:db/a-wal"),
        (list("db/a-wal"), "db/a-wal:"),
        (list("/db/b"), "db/b:db/b-journal"),
        (
            list("db"),
            "db/a:db/a-wal db/a-wal: db/b:db/b-journal db/b-journal: db/c: db/c-wal: db/diary: db/diary-journal: db/diary-wal:",
        ),
    ] {
        assert_eq!(ask(&mut stream, &[], &request), expected, "{request:?}");
    }
}

/// An open connection to a session.
struct Client(BufReader<TcpStream>);

impl Client {
    fn open(mover: &Mover) -> Self {
        let mut this = Self(BufReader::new(TcpStream::connect(&mover.address).unwrap()));
        this.ask(&Request::Open {
            token: "token".into(),
            holes: false,
        });
        this
    }

    /// The entries of the answer, with the older side of a change first, and their data.
    fn ask(&mut self, request: &Request) -> (Vec<File>, Vec<u8>) {
        send(self.0.get_mut(), request).unwrap();
        let (mut files, mut data) = (Vec::new(), Vec::new());
        loop {
            match receive::<Response>(&mut self.0).unwrap() {
                Response::Done => return (files, data),
                Response::File(file) | Response::Version(_, file) => files.push(file),
                Response::Change(change) => files.extend(change.before.into_iter().chain(change.after)),
                Response::Data(length) => {
                    _ = self
                        .0
                        .by_ref()
                        .take(length as u64)
                        .read_to_end(&mut data)
                        .unwrap()
                }
                other => panic!("{request:?}: {other:?}"),
            }
        }
    }
}

fn version_includes_the_log_the_mode_and_the_target(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let path = |name: &str| fixture.path("source/sub").join(name);
    fs::write(path("app.db"), HEADER).unwrap();
    fs::write(path("app.db-wal"), WAL).unwrap();
    std::os::unix::fs::symlink("old", path("link")).unwrap();
    let from = fixture.back_up(0..1).remove(0).snapshot_id;

    fs::write(path("app.db-wal"), [WAL, b", and a deletion"].concat()).unwrap();
    fs::set_permissions(path("b"), fs::Permissions::from_mode(0o400)).unwrap();
    fs::remove_file(path("link")).unwrap();
    std::os::unix::fs::symlink("newer", path("link")).unwrap();
    let to = fixture.back_up(1..2).remove(0).snapshot_id;

    let mover = Mover::start(&fixture, session(3600));
    let mut client = Client::open(&mover);
    for name in ["app.db", "b", "link"] {
        let (path, from, to) = (format!("sub/{name}"), from.clone(), to.clone());
        for request in [
            Request::Find { path: path.clone() },
            Request::Search {
                pattern: name.into(),
                partial: false,
            },
            Request::Diff {
                from: from.clone(),
                to: to.clone(),
                path: String::new(),
            },
            Request::Diff {
                from,
                to,
                path: path.clone(),
            },
        ] {
            let (mut files, _) = client.ask(&request);
            files.retain(|file| file.path == path);
            let [a, b] = &files[..] else {
                panic!("{request:?}: {files:?}")
            };
            assert!(
                !a.is_same_version(b, File::has_same_fingerprint),
                "{request:?}: {files:?}"
            );
            if name == "link" && matches!(request, Request::Diff { .. }) {
                assert_eq!(
                    [a, b].map(|file| file.target.as_deref().unwrap()),
                    ["old", "newer"]
                );
            }
        }
    }
}

/// A name of the characters that searches, shells, terminals and Unicode treat specially, and of bytes that are not UTF-8.
fn odd_name() -> impl Strategy<Value = Vec<u8>> {
    let parts = [
        "a", "B", "t", "n", "x", " ", "\t", "\n", "\r", "\\", "*", "?", "[", "]", "{", "}", ",", "!", "-",
        ".", "'", "\"", "$", "\x1b[2J", "\x7f", "\u{a0}", "\u{202e}", "\u{2028}", "\u{fffd}", "é",
        "o\u{308}", "Σ", "日", "👩",
    ];
    let part = prop_oneof![
        8 => select(parts.to_vec()).prop_map(|part| part.as_bytes().to_vec()),
        1 => (0x80_u8..).prop_map(|byte| vec![byte]),
    ];
    let name = proptest::collection::vec(part, 1..6).prop_map(|parts| parts.concat());
    name.prop_filter("a name", |name| name != b"." && name != b"..")
}

fn each_random_name_is_found_read_and_restored_as_it_is_shown(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let seed = std::env::var_os("HOLDFAST_E2E_FULL");
    let mut runner = if seed.is_some() {
        TestRunner::default()
    } else {
        TestRunner::deterministic()
    };
    let names = proptest::collection::vec(odd_name(), 300).new_tree(&mut runner);
    let mut names: BTreeSet<_> = names.unwrap().current().into_iter().collect();
    // The exact name would win.
    let shown: BTreeSet<_> = names
        .iter()
        .filter(|name| escape(name).as_bytes() != *name)
        .map(escape)
        .collect();
    names.retain(|name| !shown.contains(&*String::from_utf8_lossy(name)));
    // kopia stores each byte that is not UTF-8 as U+FFFD, and a backup refuses two names that then collide.
    let mut stored = BTreeSet::new();
    names.retain(|name| stored.insert(String::from_utf8_lossy(name).replace('\u{fffd}', "")));

    let directory = Path::new(OsStr::from_bytes(b"odd \xff\n"));
    fs::create_dir(fixture.path("source").join(directory)).unwrap();
    for name in &names {
        fs::write(
            fixture
                .path("source")
                .join(directory)
                .join(OsStr::from_bytes(name)),
            name,
        )
        .unwrap();
    }
    let taken = fixture.back_up(0..1).remove(0);

    let mover = Mover::start(&fixture, session(3600));
    let mut client = Client::open(&mover);
    let backup = taken.snapshot_id.clone();
    let path = escape(directory.as_os_str().as_bytes());
    let (listed, _) = client.ask(&Request::List {
        backup: backup.clone(),
        path,
        recursive: false,
    });
    assert_eq!(listed.len(), names.len());

    let name_of = |file: &File| file.bytes().rsplit(|byte| *byte == b'/').next().unwrap().to_vec();
    for file in &listed {
        // A keyboard produces the composed form.
        let typed = composed(&file.shown()).into_owned();
        assert!(!typed.contains(is_control), "{typed:?}");
        for path in [typed.clone(), file.argument()] {
            let (_, data) = client.ask(&Request::Read {
                backup: backup.clone(),
                path,
            });
            assert_eq!(data, name_of(file), "{typed}");
        }
        for (pattern, partial) in [
            (typed.as_str(), false),
            (typed.rsplit('/').next().unwrap(), false),
            (&typed, true),
        ] {
            let (found, _) = client.ask(&Request::Search {
                pattern: pattern.into(),
                partial,
            });
            assert!(found.contains(file), "{pattern} {partial}");
        }
    }

    let chosen: Vec<_> = listed.iter().step_by(5).collect();
    let item = RestoreItem {
        paths: chosen
            .iter()
            .map(|file| composed(&file.shown()).into_owned())
            .collect(),
        ..restore_item(&fixture, &taken, Existing::Replace)
    };
    fs::create_dir_all(fixture.path("target")).unwrap();
    let run = fixture.run(Operation::Restore { item });
    assert_eq!(run.class(), None, "{}", run.message);
    let restored = fs::read_dir(fixture.path("target").join(directory)).unwrap();
    let restored: BTreeSet<_> = restored
        .map(|entry| fs::read(entry.unwrap().path()).unwrap())
        .collect();
    assert_eq!(restored, chosen.into_iter().map(name_of).collect());
}

fn exact_name_wins_and_an_ambiguous_one_finds_nothing(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    for name in ["a\tb", r"a\tb", "\u{c5}", "A\u{30a}"] {
        fs::write(fixture.path("source").join(name), name).unwrap();
    }
    let id = fixture.back_up(0..1).remove(0).snapshot_id;
    let mover = Mover::start(&fixture, session(3600));
    let Client(mut stream) = Client::open(&mover);

    for (typed, expected) in [
        (r"a\tb", r"a\tb:a\tb"),
        (r"a\\tb", r"a\tb:a\tb"),
        ("\u{c5}", "\u{c5}:\u{c5}"),
        ("\u{212b}", "missing None"),
    ] {
        assert_eq!(
            ask(
                &mut stream,
                &[],
                &Request::Read {
                    backup: id.clone(),
                    path: typed.into()
                }
            ),
            expected
        );
    }
}

#[test]
#[ignore = "needs kopia"]
fn unfinished_restore_is_noticed_however_its_path_is_typed() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let name = "Mu\u{308}ller";
    fs::write(fixture.path("source").join(name), "whole").unwrap();
    let taken = fixture.back_up(0..1).remove(0);

    fs::create_dir_all(fixture.path("target")).unwrap();
    fs::write(fixture.path("target").join(name), "wh").unwrap();
    let marker = json!({ "paths": [name] }).to_string();
    fs::write(fixture.path("target/.holdfast-restore-earlier"), marker).unwrap();

    let item = RestoreItem {
        paths: vec!["Müller".to_owned()],
        ..restore_item(&fixture, &taken, Existing::Keep)
    };
    let run = fixture.run(Operation::Restore { item });
    assert!(run.message.contains("is unfinished"), "{}", run.message);
}

crate::support::on_both_engines! {
    |engine| engine;
    database_is_listed_with_the_path_of_its_log, "needs kopia";
    version_includes_the_log_the_mode_and_the_target, "needs kopia";
    each_random_name_is_found_read_and_restored_as_it_is_shown, "slow, needs kopia";
    exact_name_wins_and_an_ambiguous_one_finds_nothing, "slow, needs kopia";
}

#[test]
fn session_ends_while_its_client_is_silent() {
    let fixture = Fixture::new();
    let mut mover = Mover::start(&fixture, session(1));

    // On a busy machine, the session can end before the client connects.
    let mut client = TcpStream::connect(&mover.address);
    if let Ok(stream) = &mut client {
        let token = "token".to_owned();
        let _ = send(stream, &Request::Open { token, holes: false });
    }

    let log = mover.remaining_log();
    assert!(log.contains("idle"), "{log}");
    assert!(mover.process.wait().unwrap().success());
}

#[test]
fn restic_session_serves_only_its_source_to_the_token_holder() {
    serves_only_its_source_to_the_token_holder(EngineKind::Restic);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_session_serves_only_its_source_to_the_token_holder() {
    serves_only_its_source_to_the_token_holder(EngineKind::Kopia);
}

/// The plugin replaces a session that answers `Open` with an error, so no cache may hide that its keys were revoked.
fn session_with_revoked_keys_cannot_be_opened(engine: EngineKind) {
    let bucket = Bucket::new(engine);
    let items = vec![bucket.fixture.item("first")];
    bucket.run(Operation::Backup { items });
    let mover = Mover::spawn(bucket.command(bucket.fixture.spec(session(3600))));
    let open = || {
        let mut stream = BufReader::new(TcpStream::connect(&mover.address).unwrap());
        let token = "token".to_owned();
        ask(&mut stream, &[], &Request::Open { token, holes: false })
    };
    assert_eq!(open(), "");

    bucket.refuse_requests("InvalidAccessKeyId");
    let answer = open();
    assert!(answer.starts_with("error: "), "{answer}");
}

#[test]
fn restic_session_with_revoked_keys_cannot_be_opened() {
    session_with_revoked_keys_cannot_be_opened(EngineKind::Restic);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_session_with_revoked_keys_cannot_be_opened() {
    session_with_revoked_keys_cannot_be_opened(EngineKind::Kopia);
}

#[test]
fn zeros_are_sent_as_holes_only_to_a_client_that_understands_them() {
    let fixture = Fixture::new();
    fs::write(fixture.path("source/zeros"), [0; 3]).unwrap();
    let backup = fixture.back_up(0..1).remove(0).snapshot_id;
    let mover = Mover::start(&fixture, session(3600));

    let path = "zeros".to_owned();
    let read = Request::Read { backup, path };
    for (open, expected) in [
        (json!({ "token": "token" }), "zeros:\0\0\0"),
        (json!({ "token": "token", "holes": true }), "zeros:<3>"),
    ] {
        let mut stream = BufReader::new(TcpStream::connect(&mover.address).unwrap());
        assert_eq!(ask(&mut stream, &[], &json!({ "open": open })), "");
        assert_eq!(ask(&mut stream, &[], &read), expected);
    }
}
