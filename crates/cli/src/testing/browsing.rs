//! Tests which browse sessions the plugin reuses. The mover's own tests cover what a session answers.

use std::cell::RefCell;
use std::collections::BTreeMap;

use holdfast_protocol::browse::{Backup, Request, Response, send};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};

use super::TestEnv;

const REFUSAL: &str = "the storage denied access";

/// The versions of the storage's keys.
#[derive(Default)]
struct Keys {
    accepted: u32,
    in_secret: u32,
    /// By UID. A pod keeps the keys with which it started.
    in_pods: BTreeMap<String, u32>,
}

thread_local! {
    static KEYS: RefCell<Option<Keys>> = const { RefCell::new(None) };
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
        tokio::spawn(serve(server, has_access));
        Ok(Forwarder(Some(client)))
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
