//! Tests the operator's start: which objects it reconciles first, and how often it lists StorageClasses.

use crate::fake_api::Server;
use crate::fixture::{Fixture, watching};
use futures::FutureExt as _;
use holdfast_api::names;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::cache::{Change, Observed};
use holdfast_operator::catalog::config_map;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::queue::{Next, Queue};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::hash::Hash;
use std::time::Duration;

const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
/// The cache compresses the finished Snapshots after this many.
const UNCOMPRESSED: usize = 1_000;

/// Takes and finishes every key that is due.
fn drain<K: Clone + Ord + Hash>(queue: &Queue<K>) -> Vec<K> {
    let keys = std::iter::from_fn(|| queue.take().now_or_never());
    keys.inspect(|key| queue.done(key.clone(), Next::AwaitChange))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn resync_reaches_every_snapshot_and_takes_the_compressed_ones_last() {
    let ctx = Fixture::new(10).ctx;
    let add = |name: &str, finalizers: &[&str]| {
        let view = json!({
            "metadata": { "name": name, "namespace": "backup", "uid": name, "finalizers": finalizers },
            "status": { "phase": "Succeeded" },
        });
        let snapshot = Observed::Snapshot(serde_json::from_value(view).unwrap());
        ctx.cache.apply(Change::Set(snapshot), Timestamp::now());
    };
    for number in 0..UNCOMPRESSED + 100 {
        add(&number.to_string(), &[]);
    }
    add("paused-application", &[names::HOOKS_FINALIZER]);

    ctx.queues.add(ctx.cache.everything());
    tokio::time::advance(Duration::from_secs(1)).await;
    ctx.queues.snapshots.add(ObjectKey::new("backup", "new"));

    let taken = drain(&ctx.queues.snapshots);
    let position = |name| taken.iter().position(|key| key.name == name).unwrap();
    assert_eq!(position("paused-application"), UNCOMPRESSED);
    assert_eq!(position("new"), UNCOMPRESSED + 1);
    assert_eq!(taken.iter().collect::<BTreeSet<_>>().len(), UNCOMPRESSED + 102);
}

#[tokio::test(start_paused = true)]
async fn storage_classes_are_listed_once_and_requeue_namespaces_only_for_a_new_summary() {
    let server = Server::watched(Clock::system(), 0);
    let record = format!(
        "/api/v1/namespaces/shop/configmaps/{}",
        names::REPOSITORIES_CONFIG_MAP
    );
    let metadata = json!({ "name": names::REPOSITORIES_CONFIG_MAP, "namespace": "shop" });
    server.put(
        "/api/v1/namespaces/shop",
        json!({ "metadata": { "name": "shop" } }),
    );
    server.put(&record, json!({ "metadata": metadata }));
    for name in ["a", "b", "c"] {
        let class = json!({ "metadata": { "name": name }, "provisioner": "example.com/disk" });
        server.put(&format!("{CLASSES}/{name}"), class);
    }
    let (ctx, _watches) = watching(server.client());
    let requeued = async || {
        server.notify();
        tokio::time::sleep(Duration::from_secs(1)).await;
        drain(&ctx.queues.namespaces)
    };
    let published = async || {
        config_map::reconcile(&ctx, "shop").await.unwrap();
        let map = server.get(&record).unwrap();
        let text = map["data"][names::STORAGE_CLASSES_KEY].as_str().unwrap();
        let classes: Vec<Value> = serde_json::from_str(text).unwrap();
        classes
            .iter()
            .map(|class| class["name"].clone())
            .collect::<Vec<_>>()
    };

    assert_eq!(requeued().await, ["shop"]);
    assert_eq!(published().await, ["a", "b", "c"]);
    assert_eq!(server.reads(CLASSES), 1);
    // The write to the ConfigMap requeues its namespace.
    requeued().await;

    server.edit(&format!("{CLASSES}/a"), |class| {
        class["metadata"]["labels"] = json!({ "tier": "fast" })
    });
    assert!(requeued().await.is_empty());

    server.remove(&format!("{CLASSES}/b"));
    assert_eq!(requeued().await, ["shop"]);
    assert_eq!(published().await, ["a", "c"]);
}
