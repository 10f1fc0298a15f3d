//! Tests which browse sessions the plugin opens and reuses. The mover's own tests cover what a session answers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use holdfast_api::{Restore, Snapshot};
use holdfast_protocol::browse::{Backup, File, Request, Response, send};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};

use super::TestEnv;
use super::renames::{back_up, protected, rename};
use crate::backups::snapshots;

const REFUSAL: &str = "the storage denied access";

/// The versions of the storage's keys.
#[derive(Default)]
struct Keys {
    accepted: u32,
    in_secret: u32,
    /// By UID. A pod keeps the keys with which it started.
    in_pods: BTreeMap<String, u32>,
}

/// What a session does when it is asked for a listing.
#[derive(Clone, Copy)]
pub enum SessionFault {
    Refuses,
    Hangs,
    Ends,
}

pub fn set_session_fault(fault: Option<SessionFault>) {
    FAULT.set(fault);
}

thread_local! {
    static FAULT: Cell<Option<SessionFault>> = const { Cell::new(None) };
    static KEYS: RefCell<Option<Keys>> = const { RefCell::new(None) };
    /// The backups that sessions serve, by username and source path. Each has one file.
    static BACKUPS: RefCell<BTreeMap<String, Vec<(Backup, File)>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Stands in for the port-forwards of `kube::Api`, which the fake cluster lacks.
pub struct Pods(pub Api<Pod>);

impl Pods {
    /// Fails as the fake cluster does, unless the test simulates sessions.
    pub async fn portforward(&self, name: &str, ports: &[u16]) -> kube::Result<Forwarder> {
        let uid = self.0.get(name).await?.metadata.uid.unwrap();
        let has_access = KEYS.with_borrow_mut(|keys| {
            let keys = keys.as_mut()?;
            Some(*keys.in_pods.entry(uid).or_insert(keys.in_secret) == keys.accepted)
        });
        let Some(has_access) = has_access else {
            return self.0.portforward(name, ports).await.map(|_| Forwarder(None));
        };

        let (client, server) = tokio::io::duplex(4096);
        match self.backups_served_by(name).await {
            Some(backups) => tokio::spawn(serve_files(server, backups)),
            None => tokio::spawn(serve(server, has_access)),
        };
        Ok(Forwarder(Some(client)))
    }

    /// Those of [`BACKUPS`] that have the identity of the Snapshot which the pod's session names.
    async fn backups_served_by(&self, pod: &str) -> Option<Vec<(Backup, File)>> {
        let client = self.0.clone().into_client();
        let (session, _) = pod.split_once("-restore")?;
        let restore = Api::<Restore>::namespaced(client.clone(), "shop")
            .get(session)
            .await
            .ok()?;
        let name = restore.spec.source.snapshot_ref?.name;
        let snapshot = Api::<Snapshot>::namespaced(client, "shop")
            .get(&name)
            .await
            .ok()?;
        let source = format!(
            "{}:{}",
            snapshots::owner(&snapshot).username,
            snapshots::path(&snapshot)?
        );
        BACKUPS.with_borrow(|all| all.get(&source).cloned())
    }
}

pub struct Forwarder(Option<DuplexStream>);

impl Forwarder {
    pub fn take_stream(&mut self, _port: u16) -> Option<DuplexStream> {
        self.0.take()
    }
}

/// Serves one empty backup.
async fn serve(stream: DuplexStream, has_access: bool) -> std::io::Result<()> {
    let mut requests = BufReader::new(stream).lines();
    while let Some(line) = requests.next_line().await? {
        let mut answer = Vec::new();
        if !has_access {
            send(&mut answer, &Response::Error(REFUSAL.to_owned()))?;
        } else if let Request::Select(wanted) = serde_json::from_str(&line)? {
            let id = wanted.id.unwrap_or_else(|| "newest".to_owned().into());
            let started = Timestamp::UNIX_EPOCH;
            send(&mut answer, &Response::Backup(Backup { id, started }))?;
        }
        send(&mut answer, &Response::Done)?;
        requests.get_mut().write_all(&answer).await?;
    }
    Ok(())
}

/// Selects, lists, reads and searches the backups of one identity.
async fn serve_files(stream: DuplexStream, backups: Vec<(Backup, File)>) -> std::io::Result<()> {
    let mut requests = BufReader::new(stream).lines();
    while let Some(line) = requests.next_line().await? {
        let request: Request = serde_json::from_str(&line)?;
        let mut answer = Vec::new();
        match FAULT.get().filter(|_| matches!(request, Request::List { .. })) {
            Some(SessionFault::Refuses) => send(&mut answer, &Response::Error(REFUSAL.to_owned()))?,
            Some(SessionFault::Hangs) => std::future::pending().await,
            Some(SessionFault::Ends) => break,
            None => {}
        }
        for (backup, file) in backups.iter().cloned() {
            if matches!(&request, Request::Select(wanted) if wanted.id.as_ref() == Some(&backup.id)) {
                send(&mut answer, &Response::Backup(backup))?;
            } else if matches!(&request, Request::List { backup: id, .. } if *id == backup.id) {
                send(&mut answer, &Response::File(file))?;
            } else if matches!(&request, Request::Read { backup: id, .. } if *id == backup.id) {
                send(&mut answer, &Response::File(file))?;
                send(&mut answer, &Response::Data(1))?;
                answer.push(b'\n');
            } else if matches!(&request, Request::Search { .. }) {
                send(&mut answer, &Response::Version(backup, file))?;
            }
        }
        send(&mut answer, &Response::Done)?;
        requests.get_mut().write_all(&answer).await?;
    }
    Ok(())
}

/// Makes sessions serve the first file of each stored backup.
pub fn simulate_sessions(env: &TestEnv) {
    KEYS.set(Some(Keys::default()));
    BACKUPS.take();
    env.edit_backups(|stored| {
        let backup = Backup {
            id: stored.id.as_str().into(),
            started: stored.start,
        };
        let path = stored.files.keys().next().map_or("", String::as_str);
        let file = json!({ "path": path, "type": "file", "size": 1, "mode": 0, "uid": 0, "gid": 0, "fingerprint": path });
        let version = (backup, serde_json::from_value(file).unwrap());
        let source = format!("{}:{}", stored.source.username, stored.source.path);
        BACKUPS.with_borrow_mut(|all| all.entry(source).or_default().push(version));
    });
}

#[tokio::test(start_paused = true)]
async fn diff_and_find_span_a_rename_with_one_session_for_each_identity() {
    let env = protected().await;
    let before = env.now();
    rename(&env, "wiki", "docs").await;
    back_up(&env, "docs", "v2").await;

    simulate_sessions(&env);

    for line in [
        "diff docs".to_owned(),
        format!("diff docs {before}"),
        format!("diff pvc/data --at {before}"),
    ] {
        let output = env.ok(&line).await;
        let has_row = |change, path| {
            output
                .stdout
                .lines()
                .any(|row| row.contains(change) && row.contains(path))
        };
        assert!(has_row("removed", "v1") && has_row("added", "v2"), "{output}");
    }

    let found = env.ok("find docs 'v*'").await;
    found.assert_has("v1").assert_has("v2").assert_has("policy wiki");
    assert_eq!(env.names("restores").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn download_and_cat_print_the_command_for_the_log_of_a_database() {
    let env = protected().await;
    env.set_files("data", &[("app.db", 2 << 20)]);
    env.ok("backup wiki --name nightly").await;
    simulate_sessions(&env);
    let directory = tempfile::tempdir().unwrap();
    let copy = |name| directory.path().join(name).display().to_string();

    let output = env.ok(&format!("download wiki app.db {}", copy("plain"))).await;
    assert!(!output.text.contains("warning"), "{output}");

    BACKUPS.with_borrow_mut(|all| {
        for (_, file) in all.values_mut().flatten() {
            file.log = Some("app.db-wal".to_owned());
        }
    });
    let command = "kubectl holdfast download snapshot/nightly /app.db-wal";
    env.ok(&format!("download wiki app.db {}", copy("old.db")))
        .await
        .assert_has(&format!("{command} {} -n shop", copy("old.db-wal")));
    env.ok("cat wiki app.db")
        .await
        .assert_has(&format!("{command} app.db-wal -n shop"));
}

#[tokio::test(start_paused = true)]
async fn find_explains_that_a_path_is_not_that_of_the_container() {
    let env = TestEnv::protected().await;
    KEYS.set(Some(Keys::default()));
    let output = env.run("find wiki /data/v1").await;
    assert_eq!(output.assert_has("relative to the volume's root").code, 1);
}

#[tokio::test(start_paused = true)]
async fn session_fails_instead_of_waiting_for_an_unusable_repository() {
    for source in ["wiki", "snapshot/wiki-00001"] {
        let env = TestEnv::protected().await;
        KEYS.set(Some(Keys::default()));
        env.delete("secrets/shop/keys");
        env.settle().await;

        let output = env.run(&format!("ls {source} --timeout 10m")).await;
        assert_eq!(
            output
                .assert_has("cannot open the backup")
                .assert_has("Secret")
                .code,
            1
        );
        assert_eq!(env.names("restores"), [""; 0]);
    }
}

fn change_keys(change: impl FnOnce(&mut Keys)) {
    KEYS.with_borrow_mut(|keys| change(keys.get_or_insert_default()));
}

#[tokio::test(start_paused = true)]
async fn session_with_revoked_keys_is_replaced_once() {
    for source in ["wiki", "snapshot/wiki-00001"] {
        let env = TestEnv::protected().await;
        KEYS.set(Some(Keys::default()));
        let list = format!("ls {source}");
        let session = || env.list("restores").pop().unwrap()["metadata"]["uid"].take();
        env.ok(&list).await;
        let first = session();
        env.ok(&list).await;
        assert_eq!(session(), first);

        change_keys(|keys| (keys.accepted, keys.in_secret) = (1, 1));
        env.ok(&list).await;
        assert_ne!(session(), first);

        // A new session does not help if the Secret has the revoked keys.
        change_keys(|keys| keys.accepted = 2);
        let refused = env.run(&list).await;
        assert_eq!(refused.assert_has(REFUSAL).code, 1);
        change_keys(|keys| assert_eq!(keys.in_pods.len(), 3));

        change_keys(|keys| keys.in_secret = 2);
        env.ok(&list).await;
    }
}
