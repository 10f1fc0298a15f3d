//! Runs the conformance suite against SeaweedFS, a production S3 server. Requires `weed` in `PATH`.

use super::{InBuckets, Kopia, SECRET, bucket, conformance};
use holdfast_devcluster::seaweed::{BUCKET, Seaweed};
use holdfast_engine::Engine;
use holdfast_engine::restic::Restic;
use std::net::SocketAddr;

/// Runs the cases that need no direct access to the storage.
fn conforms(server: SocketAddr, engine: &dyn Engine) {
    let engine = InBuckets {
        engine,
        location: Box::new(move |directory| {
            let prefix = format!("{}/", directory.display());
            bucket(server, BUCKET, prefix.trim_start_matches('/'))
        }),
    };
    for (name, case) in [
        (
            "one stable id",
            conformance::unique_id_is_stable as fn(&dyn Engine),
        ),
        ("a wrong password", conformance::wrong_password_is_classified),
        ("listed as reported", conformance::listing_matches_backup_result),
        ("a change is stored once", conformance::changes_are_deduplicated),
        ("deleting", conformance::delete_accepts_absent_and_duplicate_ids),
        ("pins", conformance::pin_round_trips_and_does_not_block_delete),
        ("a listing is fresh", conformance::listing_is_not_cached),
        ("restoring", conformance::restore_matches_source),
        (
            "reclaiming",
            conformance::maintenance_marks_only_unreferenced_data,
        ),
    ] {
        println!("in a bucket of SeaweedFS: {name}");
        case(&engine);
    }
}

#[test]
#[ignore = "slow, needs weed"]
fn restic_keeps_a_repository_in_seaweedfs() {
    let server = Seaweed::start(SECRET);
    conforms(server.address, &Restic);
}

#[test]
#[ignore = "slow, needs kopia, weed"]
fn kopia_keeps_a_repository_in_seaweedfs() {
    let server = Seaweed::start(SECRET);
    conforms(server.address, &Kopia::default());
}
