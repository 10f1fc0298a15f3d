//! An S3 server in the test process that can stall its clients in the middle of a transfer.

use anyhow::Result;
use holdfast_e2e::testkit::{BUCKET, KEYS};
use holdfast_e2e::{Lab, eventually};
use serde_json::json;
use std::net::{SocketAddr, UdpSocket};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// The bytes transferred before the server stalls: enough for a mover to connect, but less than the test data.
const BYTES_BEFORE_STALL: usize = 1 << 20;

/// The number of bytes that may still pass. `None` is unlimited.
type Budget = watch::Sender<Option<usize>>;

/// The server runs until the test ends.
pub struct Storage {
    budget: Budget,
    _folder: TempDir,
}

impl Storage {
    /// Starts the server behind the Service `s3` of the namespace, on port 80.
    pub async fn start(lab: &Lab, namespace: &str) -> Result<Self> {
        let folder = TempDir::new()?;
        std::fs::create_dir(folder.path().join(BUCKET))?;
        let server = TcpListener::bind("127.0.0.1:0").await?;
        let root = folder.path().to_owned();
        let upstream = server.local_addr()?;
        tokio::spawn(async move { holdfast_testkit::s3::serve(server, &root, KEYS.0, KEYS.1).await });

        // Connecting a UDP socket sends nothing, but selects the host's address on the link to the cluster.
        let node = super::kubectl(
            lab,
            "get node holdfast -o jsonpath='{.status.addresses[0].address}'",
        )
        .await?;
        let probe = UdpSocket::bind("0.0.0.0:0")?;
        probe.connect((node.as_str(), 6443))?;
        let listener = TcpListener::bind((probe.local_addr()?.ip(), 0)).await?;
        let address = listener.local_addr()?;
        let budget = Budget::new(None);
        let shared = budget.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, upstream, shared.clone()));
            }
        });

        let labels = json!({ "kubernetes.io/service-name": "s3" });
        let metadata = json!({ "name": "s3", "namespace": namespace, "labels": labels });
        lab.create(json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata,
            "addressType": "IPv4", "ports": [{ "port": address.port() }],
            "endpoints": [{ "addresses": [address.ip()] }],
        }))
        .await?;
        let spec = json!({ "ports": [{ "port": 80 }] });
        lab.create(json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec }))
            .await?;
        Ok(Self {
            budget,
            _folder: folder,
        })
    }

    /// Runs `start`, and returns once the transfer that it starts has stalled.
    pub async fn stall<T>(&self, start: impl Future<Output = kube::Result<T>>) -> Result<()> {
        self.budget.send_replace(Some(BYTES_BEFORE_STALL));
        start.await?;
        eventually("the transfer to stall", || async {
            let left = *self.budget.borrow();
            anyhow::ensure!(left == Some(0), "{left:?} bytes may still pass");
            Ok(())
        })
        .await
    }

    pub fn resume(&self) {
        self.budget.send_replace(None);
    }
}

async fn relay(mut client: TcpStream, upstream: SocketAddr, budget: Budget) -> Result<()> {
    let mut server = TcpStream::connect(upstream).await?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    tokio::try_join!(
        copy(from_client, to_server, &budget),
        copy(from_server, to_client, &budget)
    )?;
    Ok(())
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, budget: &Budget) -> Result<()> {
    let mut buffer = vec![0; 64 << 10];
    let mut changes = budget.subscribe();
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return Ok(to.shutdown().await?);
        }
        budget.send_modify(|left| *left = left.map(|bytes| bytes.saturating_sub(length)));
        while *changes.borrow_and_update() == Some(0) {
            changes.changed().await?;
        }
        to.write_all(&buffer[..length]).await?;
    }
}
