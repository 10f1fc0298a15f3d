//! Tests posting snapshot listings to a fake of the operator's HTTPS endpoint.

use crate::support::{Fixture, source};
use holdfast_protocol::WORK_LIMIT;
use holdfast_protocol::chunks::{Assembly, ListedSnapshot};
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::work::{MeasureBy, Operation, ResultsEndpoint};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const NAME: &str = "holdfast.holdfast-system.svc";

struct Request {
    line: String,
    authorization: String,
    body: Vec<u8>,
}

/// A server that responds with the given statuses in order, then with 204.
struct Server {
    address: SocketAddr,
    ca: String,
    requests: Receiver<Request>,
}

impl Server {
    fn start(statuses: &[u16]) -> Self {
        Self::start_with(statuses, || {})
    }

    fn start_with(statuses: &[u16], before_response: impl Fn() + Clone + Send + 'static) -> Self {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(vec![NAME.to_owned()])
            .unwrap()
            .signed_by(&key, &ca)
            .unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                vec![certificate.der().clone()],
                PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der())),
            )
            .unwrap();
        let config = Arc::new(config);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let statuses = Arc::new(Mutex::new(statuses.to_vec()));
        let (sender, requests) = channel();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let connection = ServerConnection::new(Arc::clone(&config)).unwrap();
                let stream = StreamOwned::new(connection, stream.unwrap());
                let statuses = Arc::clone(&statuses);
                let sender = sender.clone();
                let before_response = before_response.clone();
                std::thread::spawn(move || {
                    let mut stream = BufReader::new(stream);
                    while let Some(request) = read(&mut stream) {
                        let mut statuses = statuses.lock().unwrap();
                        let status = if statuses.is_empty() {
                            204
                        } else {
                            statuses.remove(0)
                        };
                        drop(statuses);
                        let _ = sender.send(request);
                        before_response();
                        let head = format!("HTTP/1.1 {status} x\r\nlocation: https://elsewhere/\r\n");
                        let _ = stream
                            .get_mut()
                            .write_all(format!("{head}content-length: 0\r\n\r\n").as_bytes());
                    }
                });
            }
        });
        Self {
            address,
            ca: ca.as_ref().pem(),
            requests,
        }
    }

    fn endpoint(&self) -> ResultsEndpoint {
        ResultsEndpoint {
            address: self.address,
            server_name: NAME.to_owned(),
            ca: self.ca.clone(),
            scan: "scan-1".to_owned(),
        }
    }
}

fn read(stream: &mut impl BufRead) -> Option<Request> {
    let mut line = String::new();
    if stream.read_line(&mut line).ok()? == 0 {
        return None;
    }
    let mut authorization = String::new();
    let mut length = 0;
    loop {
        let mut header = String::new();
        stream.read_line(&mut header).ok()?;
        let header = header.trim();
        match header.split_once(": ").map(|(k, v)| (k.to_lowercase(), v)) {
            Some((key, value)) if key == "authorization" => authorization = value.to_owned(),
            Some((key, value)) if key == "content-length" => length = value.parse().unwrap(),
            Some(_) => {}
            None => break,
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).ok()?;
    Some(Request {
        line: line.trim().to_owned(),
        authorization,
        body,
    })
}

/// Stores a snapshot whose tag has these keys, and returns it as its backup, a lookup and a listing report it.
fn reports_of_tag(mut tag: Value) -> [Value; 3] {
    let fixture = Fixture::new();
    let mut item = fixture.item("tagged");
    tag["schema"] = json!(1);
    item.tags.insert("kopiur-meta".to_owned(), tag.to_string());
    let taken = fixture.run(Operation::Backup { items: vec![item] }).taken();

    let server = Server::start(&[]);
    let list = Operation::List {
        measure: None,
        size: false,
    };
    fixture.run_spec(&fixture.with_results(list, server.endpoint()));
    let rows: Value = serde_json::from_slice(&server.requests.try_recv().unwrap().body).unwrap();
    let mut listed = rows[0]["metadata"].clone();
    listed["startTime"] = rows[0]["startTime"].clone();

    [json!(taken[0]), json!(fixture.found(0)), listed]
}

#[test]
fn data_time_and_changed_database_are_reported_within_their_limits() {
    let read = json!({ "copiedAfter": "2020-01-01T00:00:00Z" });

    let tag = json!({ "read": read, "dataTime": "2020-01-01T00:01:00Z", "changedDatabase": "db/app.db" });
    for report in reports_of_tag(tag.clone()) {
        assert_eq!(report["dataTime"], tag["dataTime"]);
        assert_eq!(report["changedDatabase"], tag["changedDatabase"]);
    }

    let hostile = format!("{}\u{1b}[2J\napp.db", "ä\"".repeat(3_000));
    let tag = json!({ "read": read, "dataTime": "2999-01-01T00:00:00Z", "changedDatabase": hostile });
    for report in reports_of_tag(tag) {
        assert_eq!(report["dataTime"], report["startTime"]);
        let file = report["changedDatabase"].as_str().unwrap();
        assert!(file.len() <= 120 && file.ends_with("?[2J?app.db"), "{file}");
    }
}

/// The rows of a scan that measures the backups of each namespace.
pub fn measured_rows(fixture: &Fixture) -> Vec<ListedSnapshot> {
    let server = Server::start(&[]);
    let scan = Operation::List {
        measure: Some(MeasureBy::Hostname),
        size: false,
    };
    let run = fixture.run_spec(&fixture.with_results(scan, server.endpoint()));
    let OperationResult::Listed {
        snapshots,
        chunks,
        digest,
        ..
    } = &run.outcome().result
    else {
        panic!("{}", run.message)
    };

    let mut assembly = Assembly::default();
    assembly
        .push(0, server.requests.try_recv().unwrap().body)
        .unwrap();
    assembly.finish(*chunks, *snapshots, digest).unwrap()
}

#[test]
fn posts_complete_listing() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..3);
    let server = Server::start(&[]);
    let run = fixture.run_spec(&fixture.with_results(
        Operation::List {
            measure: Some(MeasureBy::Hostname),
            size: true,
        },
        server.endpoint(),
    ));
    assert_eq!(run.code, Some(0), "{}", run.message);
    let mut assembly = Assembly::default();
    let request = server.requests.try_recv().unwrap();
    assert_eq!(request.line, "POST /v1/results/scan-1/chunks/0 HTTP/1.1");
    assert_eq!(request.authorization, "Bearer secret-token");
    assembly.push(0, request.body).unwrap();
    let OperationResult::Listed {
        snapshots,
        chunks,
        digest,
        stored_bytes: Some(1..),
    } = &run.outcome().result
    else {
        panic!("{}", run.message)
    };
    assert_eq!((*snapshots, *chunks), (3, 1));
    let mut rows = assembly.finish(*chunks, *snapshots, digest).unwrap();
    rows.sort_by_key(|r| r.start_time);
    for (row, taken) in rows.iter().zip(&taken) {
        assert_eq!(
            (&row.snapshot_id, &row.start_time),
            (&taken.snapshot_id, &taken.start_time)
        );
        assert_eq!(row.source, source());
        assert_eq!(row.size_bytes, Some(1500));
        assert!(row.stored_bytes.is_some());
        assert_eq!(row.snapshot_uid.as_ref(), Some(&taken.uid));
        assert_eq!(row.cluster.as_deref(), Some(crate::support::CLUSTER));
    }
}

#[test]
fn newest_backups_that_record_their_owners_are_listed_with_them() {
    let fixture = Fixture::new();
    let tagged = (0..5).map(|number| crate::rollback::backup_item(&fixture, &number.to_string(), false));
    let items = tagged.chain([fixture.item("untagged")]).collect();
    fixture.run(Operation::Backup { items });
    let server = Server::start(&[]);
    let list = Operation::List {
        measure: None,
        size: false,
    };
    fixture.run_spec(&fixture.with_results(list, server.endpoint()));
    let body = server.requests.try_recv().unwrap().body;
    let mut rows: Vec<holdfast_protocol::chunks::ListedSnapshot> = serde_json::from_slice(&body).unwrap();
    rows.sort_by_key(|row| row.start_time);
    let owners: Vec<_> = rows
        .into_iter()
        .map(|row| Some(row.metadata.resolved?.owners.len()))
        .collect();
    assert_eq!(owners, [None, Some(1), Some(1), Some(1), Some(1), None]);
}

#[test]
fn posts_large_listing_in_chunks() {
    let fixture = Fixture::new();
    let path = format!("/pvc/{}", "a folder with a long name ".repeat(120));
    let path = path.trim_end();
    let mut taken = BTreeMap::new();
    // As many items as fit in one job spec.
    for numbers in (0..200).collect::<Vec<_>>().chunks(35) {
        let items = numbers.iter().map(|n| {
            let mut item = fixture.item(&format!("uid-{n}"));
            item.source.path = path.to_owned();
            item
        });
        let spec = fixture.spec(Operation::Backup {
            items: items.collect(),
        });
        assert!(serde_json::to_string(&spec).unwrap().len() <= WORK_LIMIT);
        let run = fixture.run_spec(&spec);
        assert_eq!(run.code, Some(0), "{}", run.message);
        taken.extend(run.taken().into_iter().map(|t| (t.snapshot_id, t.uid)));
    }
    assert_eq!(taken.len(), 200);
    let server = Server::start(&[]);
    let run = fixture.run_spec(&fixture.with_results(
        Operation::List {
            measure: None,
            size: false,
        },
        server.endpoint(),
    ));
    assert_eq!(run.code, Some(0), "{}", run.message);
    let OperationResult::Listed {
        snapshots,
        chunks,
        digest,
        stored_bytes: None,
    } = &run.outcome().result
    else {
        panic!("{}", run.message)
    };
    assert!(*chunks > 1, "{chunks}");
    let mut assembly = Assembly::default();
    for (number, request) in (0..).zip(server.requests.try_iter()) {
        let line = format!("POST /v1/results/scan-1/chunks/{number} HTTP/1.1");
        assert_eq!(request.line, line);
        assembly.push(number, request.body).unwrap();
    }
    let rows = assembly.finish(*chunks, *snapshots, digest).unwrap();
    assert!(rows.iter().all(|row| row.source.path == path));
    let listed = rows
        .into_iter()
        .map(|row| (row.snapshot_id, row.snapshot_uid.unwrap()));
    assert_eq!(listed.collect::<BTreeMap<_, _>>(), taken);
}

#[test]
fn empty_repository_posts_one_empty_chunk() {
    let fixture = Fixture::new();
    let server = Server::start(&[]);
    let run = fixture.run_spec(&fixture.with_results(
        Operation::List {
            measure: None,
            size: false,
        },
        server.endpoint(),
    ));
    assert!(matches!(
        run.outcome().result,
        OperationResult::Listed {
            snapshots: 0,
            chunks: 1,
            ..
        }
    ));
    assert_eq!(server.requests.try_recv().unwrap().body, b"[]");
}

#[test]
fn transient_error_is_retried_with_fresh_token() {
    let fixture = Fixture::new();
    let token = fixture.path("token");
    let server = Server::start_with(&[503, 401], move || fs::write(&token, "renewed").unwrap());
    let spec = fixture.with_results(
        Operation::List {
            measure: None,
            size: false,
        },
        server.endpoint(),
    );

    assert_eq!(fixture.run_spec(&spec).code, Some(0));

    let tokens: Vec<_> = server.requests.try_iter().map(|r| r.authorization).collect();
    assert_eq!(
        tokens,
        ["Bearer secret-token", "Bearer renewed", "Bearer renewed"]
    );
}

#[test]
fn permanent_error_is_not_retried() {
    let fixture = Fixture::new();
    let server = Server::start(&[409]);
    let run = fixture.run_spec(&fixture.with_results(
        Operation::List {
            measure: None,
            size: false,
        },
        server.endpoint(),
    ));
    assert_eq!(
        (run.code, run.class()),
        (Some(1), Some(FailureClass::OperationFailed))
    );
    assert!(run.message.contains("409"), "{}", run.message);
    assert_eq!(server.requests.try_iter().count(), 1);
}

#[test]
fn nothing_is_sent_to_untrusted_endpoint() {
    let fixture = Fixture::new();
    let server = Server::start(&[307]);
    let other = Server::start(&[]);
    let run = |endpoint: ResultsEndpoint| {
        let mut command = fixture.command(&fixture.with_results(
            Operation::List {
                measure: None,
                size: false,
            },
            endpoint,
        ));
        command.env("HOLDFAST_RESULTS_PATIENCE_SECONDS", "1");
        let run = fixture.finish(command);
        assert_eq!(
            (run.code, run.class()),
            (Some(1), Some(FailureClass::OperationFailed))
        );
        assert_eq!(run.outcome().result, OperationResult::None);
        run.message
    };
    // Wrong CA, wrong server name, closed port, malformed settings.
    let wrong_ca = run(ResultsEndpoint {
        ca: other.ca.clone(),
        ..server.endpoint()
    });
    for text in ["within 1 s", "NetworkPolicies", "port 8443"] {
        assert!(wrong_ca.contains(text), "{wrong_ca}");
    }
    run(ResultsEndpoint {
        server_name: "elsewhere.svc".to_owned(),
        ..server.endpoint()
    });
    run(ResultsEndpoint {
        address: ([127, 0, 0, 1], 1).into(),
        ..server.endpoint()
    });
    assert!(
        run(ResultsEndpoint {
            ca: String::new(),
            ..server.endpoint()
        })
        .contains("ca")
    );
    assert_eq!(
        server.requests.try_iter().count() + other.requests.try_iter().count(),
        0
    );
}

#[test]
fn a_redirect_is_not_followed() {
    let fixture = Fixture::new();
    let server = Server::start(&[307, 307]);
    let run = fixture.run_spec(&fixture.with_results(
        Operation::List {
            measure: None,
            size: false,
        },
        server.endpoint(),
    ));
    assert_eq!(run.code, Some(0), "retried until accepted: {}", run.message);
    let lines: Vec<_> = server.requests.try_iter().map(|r| r.line).collect();
    assert_eq!(lines.len(), 3);
    assert!(
        lines
            .iter()
            .all(|l| l.starts_with("POST /v1/results/scan-1/chunks/0 "))
    );
}

#[test]
fn unreadable_snapshot_fails_listing() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..2);
    fs::write(
        fixture
            .path("repository/snapshots")
            .join(taken[0].snapshot_id.as_str()),
        "damaged",
    )
    .unwrap();
    let server = Server::start(&[]);
    let run = fixture.run_spec(&fixture.with_results(
        Operation::List {
            measure: None,
            size: false,
        },
        server.endpoint(),
    ));
    assert_eq!(
        (run.code, run.class()),
        (Some(1), Some(FailureClass::OperationFailed))
    );
    assert!(run.message.contains(taken[0].snapshot_id.as_str()));
    assert_eq!(server.requests.try_iter().count(), 0);
}

#[test]
fn sigterm_exits_immediately() {
    const POLL_INTERVAL: Duration = Duration::from_millis(10);
    // 15 seconds. Waiting for the pending request and its retries would take longer.
    const EXIT_POLLS: u32 = 1500;

    let fixture = Fixture::new();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = ResultsEndpoint {
        address: silent.local_addr().unwrap(),
        ..Server::start(&[]).endpoint()
    };
    let spec = fixture.with_results(
        Operation::List {
            measure: None,
            size: false,
        },
        endpoint,
    );
    let mut command = fixture.command(&spec);
    // The mover must still be posting when the signal arrives.
    command.env("HOLDFAST_RESULTS_PATIENCE_SECONDS", "3600");
    let mut child = command.stdout(Stdio::null()).spawn().unwrap();
    let (_held, _) = silent.accept().unwrap();

    let kill = format!("kill -TERM {}", child.id());
    assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());

    // Intervals are counted, so that a pause of the machine uses up only one.
    for _ in 0..EXIT_POLLS {
        if child.try_wait().unwrap().is_some() {
            break;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    // A mover that is still running ends without an exit code.
    let _ = child.kill();

    assert_eq!(child.wait().unwrap().code(), Some(143));
    assert!(!fixture.path("termination").exists(), "nothing is confirmed");
}
