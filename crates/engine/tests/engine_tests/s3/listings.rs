//! Tests that every listing ends, behind a proxy that changes the last page as some providers do.

use super::{bucket, class, serve};
use crate::conformance::{Fixture, back_up, password};
use crate::network::rewriting_proxy;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine, Location};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

const LAST_PAGE: &str = "<IsTruncated>false</IsTruncated>";
/// The proxy breaks a loop after this many listings, so that a test fails instead of hanging.
const MAX_LISTINGS: usize = 200;

fn last_page_with_a_token_ends_the_listing(engine: &dyn Engine) {
    for token in ["", "old"] {
        let fixture = Fixture::new();
        fs::create_dir(fixture.repository()).unwrap();
        let listings = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&listings);
        let proxy = rewriting_proxy(serve(fixture.repository().parent().unwrap()), move |page| {
            if counter.fetch_add(1, Ordering::SeqCst) >= MAX_LISTINGS {
                return page;
            }
            let end = format!("{LAST_PAGE}<NextContinuationToken>{token}</NextContinuationToken>");
            page.replace(LAST_PAGE, &end)
        });

        let at = Location::S3(bucket(proxy, "repository", ""));
        let mut repository = engine.initialize(&at, &password()).unwrap();
        back_up(&fixture, repository.as_mut(), &["one"]);

        let listed = engine.open(&at, &password()).unwrap().list().unwrap();
        assert_eq!(listed.snapshots.len(), 1);
        assert!(listings.load(Ordering::SeqCst) < MAX_LISTINGS, "token {token:?}");
    }
}

/// The server ignores the token in a request, and sends a new one with each page.
fn listing_that_repeats_a_page_fails(engine: &dyn Engine) {
    let fixture = Fixture::new();
    fs::create_dir(fixture.repository()).unwrap();
    let is_broken = Arc::new(AtomicBool::new(false));
    let (broken, tokens) = (Arc::clone(&is_broken), Arc::new(AtomicUsize::new(0)));
    let proxy = rewriting_proxy(serve(fixture.repository().parent().unwrap()), move |page| {
        if !broken.load(Ordering::SeqCst) || !page.contains("<Contents>") {
            return page;
        }
        // The server takes a token for a key, and each of these comes before all keys.
        let token = tokens.fetch_add(1, Ordering::SeqCst);
        let end =
            format!("<IsTruncated>true</IsTruncated><NextContinuationToken>-{token}</NextContinuationToken>");
        page.replace(LAST_PAGE, &end)
    });
    let at = Location::S3(bucket(proxy, "repository", ""));
    let mut repository = engine.initialize(&at, &password()).unwrap();
    back_up(&fixture, repository.as_mut(), &["one"]);
    is_broken.store(true, Ordering::SeqCst);

    let (_, message) = class(engine.open(&at, &password()).and_then(|opened| opened.list()));

    assert!(message.contains("repeats a page"), "{message}");
}

#[test]
fn restic_ends_a_listing_at_a_last_page_with_a_token() {
    last_page_with_a_token_ends_the_listing(&Restic);
}

#[test]
#[ignore = "needs kopia"]
fn kopia_ends_a_listing_at_a_last_page_with_a_token() {
    last_page_with_a_token_ends_the_listing(&crate::cli::kopia());
}

#[test]
fn restic_fails_a_listing_that_repeats_a_page() {
    listing_that_repeats_a_page_fails(&Restic);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_fails_a_listing_that_repeats_a_page() {
    listing_that_repeats_a_page_fails(&crate::cli::kopia());
}
