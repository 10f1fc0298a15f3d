//! Writes benchmark objects directly to a local cluster's etcd, which is far faster than creating them through
//! the API server.
//!
//! The three gRPC requests are encoded by hand to avoid a protobuf compiler. Their field numbers come from
//! etcd's `rpc.proto`.

use std::os::fd::AsFd as _;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::cluster::Running;

const ADDRESS: &str = "127.0.0.1:2379";
/// etcd's default `--max-txn-ops`.
const TRANSACTION_SIZE: usize = 128;

/// A connection to etcd.
pub struct Etcd(h2::client::SendRequest<Bytes>);

/// The etcd key of a namespaced custom resource.
pub fn key(group: &str, plural: &str, namespace: &str, name: &str) -> String {
    format!("/registry/{group}/{plural}/{namespace}/{name}")
}

impl Etcd {
    pub async fn connect(running: &Running) -> Result<Self> {
        let namespace = std::fs::File::open(format!("/run/netns/{}", running.paths.netns()))?;
        // etcd listens only inside the cluster's network namespace, which a temporary thread enters.
        let thread = std::thread::spawn(move || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            std::net::TcpStream::connect(ADDRESS)
        });
        let socket = thread
            .join()
            .map_err(|_| anyhow!("the connecting thread panicked"))?
            .context("cannot connect to etcd")?;
        socket.set_nonblocking(true)?;
        socket.set_nodelay(true)?;
        let (sender, connection) = h2::client::handshake(tokio::net::TcpStream::from_std(socket)?).await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// Stores pairs of a [`key`] and an object's JSON of up to 10 KiB.
    ///
    /// Nothing is validated: each object needs its apiVersion, kind, creationTimestamp and a unique UID, and no
    /// resourceVersion. Objects of one transaction share a resourceVersion, so stop the operator first.
    pub async fn put_all(&self, objects: impl IntoIterator<Item = (String, String)>) -> Result<()> {
        let mut objects = objects.into_iter().peekable();
        while objects.peek().is_some() {
            let mut transaction = Vec::new();
            for (key, json) in objects.by_ref().take(TRANSACTION_SIZE) {
                let put = [field(1, key.as_bytes()), field(2, json.as_bytes())].concat();
                // TxnRequest.success, RequestOp.request_put
                transaction.extend_from_slice(&field(2, &field(2, &put)));
            }
            self.call("Txn", &transaction).await?;
        }
        Ok(())
    }

    /// Deletes every key under `directory`, such as `/registry/<group>/<plural>`, regardless of finalizers.
    pub async fn delete_all(&self, directory: &str) -> Result<()> {
        // `0` follows `/` in ASCII.
        let range = [
            field(1, format!("{directory}/").as_bytes()),
            field(2, format!("{directory}0").as_bytes()),
        ];
        self.call("DeleteRange", &range.concat()).await
    }

    /// Discards the history before `revision`, so that a watch cannot resume from an older resourceVersion.
    pub async fn compact(&self, revision: usize) -> Result<()> {
        self.call("Compact", &[vec![1 << 3], varint(revision)].concat())
            .await
    }

    async fn call(&self, method: &str, message: &[u8]) -> Result<()> {
        let request = http::Request::post(format!("http://{ADDRESS}/etcdserverpb.KV/{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let (response, mut stream) = self.0.clone().ready().await?.send_request(request, false)?;
        let frame = [&[0][..], &u32::try_from(message.len())?.to_be_bytes(), message].concat();
        stream.send_data(frame.into(), true)?;
        let (head, mut body) = response.await?.into_parts();
        while let Some(chunk) = body.data().await {
            body.flow_control().release_capacity(chunk?.len())?;
        }
        let status = body.trailers().await?.unwrap_or(head.headers);
        ensure!(
            status.get("grpc-status").is_some_and(|code| code == "0"),
            "etcd rejected {method}: {status:?}"
        );
        Ok(())
    }
}

/// Encodes a length-delimited protobuf field.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    [&[(number << 3) | 2][..], &varint(value.len()), value].concat()
}

fn varint(mut value: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
    bytes
}
