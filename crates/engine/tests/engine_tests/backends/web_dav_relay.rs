//! Tests the relay through which kopia reaches a WebDAV server.

use super::assert_fails;
use super::cutter::{Cut, Cutter};
use super::gateway::{Gateway, accept, impersonating};
use super::servers::{self, Server};
use crate::conformance::{Fixture, InDirectory as _, back_up, password};
use crate::network;
use holdfast_engine::kopia::{BlobTimes, Replica};
use holdfast_engine::{Engine as _, ErrorClass, Location};
use holdfast_protocol::backend::BackendAccess;
use std::io::Write as _;

const INCOMPLETE: &str = "the server's listing is incomplete";

fn at(server: &Server, url: String) -> Location {
    server.load(&BackendAccess::WebDav { url }, &server.keys)
}

/// The test's HTTPS proxy leads to the server under any name.
fn secure(server: &Server, host: &str) -> String {
    format!("https://{host}:{}", server.address().port())
}

/// Starts a server that redirects every request to the same path below `target`, and returns its port.
fn redirect(target: String) -> u16 {
    let address = accept(move |mut client| {
        let request = network::read_request(&client)?;
        let path = request.split(' ').nth(1).unwrap_or_default();
        let head = format!("Location: {target}{path}\r\nContent-Length: 0\r\nConnection: close");
        client.write_all(format!("HTTP/1.1 308 Permanent Redirect\r\n{head}\r\n\r\n").as_bytes())
    });
    address.port()
}

/// Runs `test` in a process of its own, because an error quotes the last failure of any relay.
fn with_server(test: impl FnOnce(&mut Server, &Cutter)) {
    impersonating("localhost", || {
        let (mut server, cutter) = (servers::web_dav(), Cutter::default());
        (server.access)("main");
        Gateway::start(cutter.before_http(server.address()));
        test(&mut server, &cutter);
    });
}

/// Each of these has its announced length, and kopia would find no blob in it.
#[test]
#[ignore = "needs kopia, rclone"]
fn listing_that_kopia_would_read_in_part_is_not_an_empty_collection() {
    let entry = |name: &str, property: &str| {
        format!(
            "<d:response><d:href>/{name}</d:href><d:propstat><d:prop>{property}</d:prop>\
             <d:status>HTTP/1.1 200 OK</d:status></d:propstat></d:response>"
        )
    };
    let root = "<d:multistatus xmlns:d='DAV:'>";
    let start = root.to_owned() + &entry("", "<d:resourcetype><d:collection/></d:resourcetype>");
    let (blob, end) = (entry("kopia.repository.f", ""), "</d:multistatus>");
    let limit =
        "<d:response><d:href>/</d:href><d:status>HTTP/1.1 507 Insufficient Storage</d:status></d:response>";

    with_server(|server, _| {
        let open = |listing: String| {
            let address = network::http(move |_| (207, listing.clone()));
            server
                .kopia
                .open(&at(server, format!("http://{address}")), &password())
        };
        let whole = open(format!("\n<?xml version='1.0'?>{start}{end}\n"));
        assert_fails(
            server,
            whole,
            ErrorClass::NotInitialized,
            "contains no repository",
        );

        for listing in [
            start.clone(),
            format!("{root}{end}"),
            format!("{start}{end}Internal Server Error"),
            format!("{start}{limit}{end}"),
            format!("{start}{}{blob}{end}", entry("this & that", "")),
            format!("{start}{}{blob}{end}", entry("bell\x07", "")),
        ] {
            assert_fails(server, open(listing), ErrorClass::Unreachable, INCOMPLETE);
        }
    });
}

#[test]
#[ignore = "needs kopia, storage-servers"]
fn tls_and_redirects_lead_no_listing_past_the_relay_and_no_password_to_another_host() {
    with_server(|server, cutter| {
        let open = |url: &str| server.kopia.open(&at(server, format!("{url}/main")), &password());
        let main = at(server, secure(server, "localhost") + "/main");
        let mut repository = server.kopia.initialize(&main, &password()).unwrap();
        back_up(&Fixture::new(), repository.as_mut(), &["one"]);

        let upgraded = format!("http://localhost:{}", redirect(secure(server, "localhost")));
        assert_eq!(open(&upgraded).unwrap().list().unwrap().snapshots.len(), 1);
        cutter.during(0, Cut::Unframed, || {
            assert_fails(server, open(&upgraded), ErrorClass::Unreachable, INCOMPLETE);
        });

        let elsewhere = format!(
            "http://localhost:{}",
            redirect(format!("http://{}", server.address()))
        );
        assert_fails(server, open(&elsewhere), ErrorClass::CredentialsRefused, ": 401");
        let error = open(&secure(server, "127.0.0.1")).err().unwrap();
        assert!(
            error.plain().unwrap().contains("for another host name"),
            "{error:?}"
        );

        // Every other command, including the servers, has its URL from one of these.
        assert!(!server.kopia_arguments().contains("localhost"));
    });
}

#[test]
#[ignore = "needs kopia, storage-servers"]
fn error_names_the_cause_of_an_outage() {
    with_server(|server, _| {
        let at = server.location("main");
        server.stop();
        let error = server.kopia.open(&at, &password()).err().unwrap();
        assert!(
            error.plain().unwrap().contains("refuses connections"),
            "{error:?}"
        );
    });
}

/// A replication deletes from its copy what the source does not list.
#[test]
#[ignore = "needs kopia, storage-servers"]
fn cut_listing_fails_a_replication_in_either_direction() {
    with_server(|server, cutter| {
        let (fixture, kopia) = (Fixture::new(), &server.kopia);
        let [local_at, remote_at] = [
            fixture.repository().as_path().into(),
            at(server, secure(server, "localhost") + "/main"),
        ];
        let mut local = kopia.create(&fixture.repository(), &password()).unwrap();
        back_up(&fixture, local.as_mut(), &["one"]);
        let local = &*local.as_kopia().unwrap();
        Replica::open(local, &remote_at)
            .unwrap()
            .copy(1, BlobTimes::Current)
            .unwrap();
        let mut remote = kopia.open(&remote_at, &password()).unwrap();

        for (source, to) in [(local, &remote_at), (&*remote.as_kopia().unwrap(), &local_at)] {
            let open = || Replica::open(source, to);
            let last = cutter.during(usize::MAX - 1, Cut::Empty, || drop(open())) - 1;
            cutter.during(last, Cut::Unframed, || {
                assert_fails(server, open(), ErrorClass::Unreachable, INCOMPLETE);
            });
        }
    });
}
