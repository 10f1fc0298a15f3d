//! Tests for operator startup when some CRDs are missing.

use crate::fake_api::{Handling, Server};
use axum::http::StatusCode;
use holdfast_runtime::clock::Clock;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Returns whether the cache syncs when listing schedules returns 404. `defined` is whether the CRD exists.
async fn syncs(defined: bool) -> bool {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let server = Server::watched(Clock::system(), 0);
    if defined {
        let name = "snapshotschedules.kopiur.home-operations.com";
        server.put(
            &format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}"),
            json!({ "metadata": { "name": name } }),
        );
    }
    let client = server.client_with(Arc::new(|_, path, _| {
        if path.ends_with("v1alpha1/snapshotschedules") {
            Handling::Rejected(StatusCode::NOT_FOUND)
        } else {
            Handling::Normal
        }
    }));
    let (ctx, _watches) = crate::fixture::watching(client);
    let cache = &ctx.cache;
    for _ in 0..30 {
        if cache.is_synced() {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    false
}

#[tokio::test(start_paused = true)]
async fn missing_crd_is_treated_as_empty_list() {
    assert!(syncs(false).await);
}

#[tokio::test(start_paused = true)]
async fn list_404_with_existing_crd_blocks_sync() {
    assert!(!syncs(true).await);
}
