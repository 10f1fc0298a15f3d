//! A proxy in front of the emulators of Azure and Google Cloud. It records and alters the requests of Holdfast's own client,
//! and passes kopia's on unchanged.

use crate::network;
use percent_encoding::percent_decode_str;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::{env, fs, thread};

/// Names the file to which the child process writes the address of its gateway.
const ADDRESS_FILE: &str = "HOLDFAST_TEST_GATEWAY";
const OBJECTS_PER_PAGE: usize = 2;

/// Runs `test` in a child process in which `https://HOST` is its [`Gateway`]. Only the environment can redirect the clients.
pub fn impersonating(host: &str, test: impl FnOnce()) {
    if env::var_os(ADDRESS_FILE).is_some() {
        return test();
    }

    let directory = tempfile::tempdir().unwrap();
    let [address, ca] = ["address", "ca.pem"].map(|name| directory.path().join(name));
    let file = address.clone();
    let relay = accept(move |client| {
        let server = TcpStream::connect(fs::read_to_string(&file)?)?;
        tunnel(&client, &client, &server);
        Ok(())
    });
    let (proxy, certificate) = network::impersonate(host, relay);
    fs::write(&ca, certificate).unwrap();

    crate::s3::run_in_child(&[
        (ADDRESS_FILE, address.to_str().unwrap()),
        ("HTTPS_PROXY", &proxy),
        ("SSL_CERT_FILE", ca.to_str().unwrap()),
        ("PATH", &env::var("PATH").unwrap()),
    ]);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A page does not say whether another one follows.
    PageWithoutEnd,
    /// A page stops after its objects.
    CutPage,
    RepeatedPage,
    ForeignPage,
    RefusedUpload,
    UnansweredUpload,
}

#[derive(Default)]
struct State {
    requests: Vec<String>,
    fault: Option<Fault>,
    truncated_page: String,
}

#[derive(Clone, Default)]
pub struct Gateway(Arc<Mutex<State>>);

impl Gateway {
    pub fn start(emulator: SocketAddr) -> Self {
        let file = env::var_os(ADDRESS_FILE).expect("a test that runs in `impersonating`");
        let gateway = Self::default();
        let shared = gateway.clone();
        let address = accept(move |client| shared.serve(&client, &TcpStream::connect(emulator)?));
        fs::write(file, address.to_string()).unwrap();
        gateway
    }

    pub fn set_fault(&self, fault: Option<Fault>) {
        self.0.lock().unwrap().fault = fault;
    }

    /// The first line of each request of Holdfast's own client since the last call.
    pub fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap().requests)
    }

    fn serve(&self, mut client: &TcpStream, mut server: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(client);
        let mut head = String::new();
        while reader.read_line(&mut head)? > 2 {}
        if !head.contains("user-agent: object_store") {
            server.write_all(head.as_bytes())?;
            tunnel(reader, client, server);
            return Ok(());
        }

        let mut body = Vec::new();
        let length = between(&head, "content-length: ", "\r").map_or(0, |text| text.parse().unwrap());
        reader.take(length).read_to_end(&mut body)?;
        let (line, headers) = head.split_once(" HTTP/1.1\r\n").unwrap();
        let fault = {
            let mut state = self.0.lock().unwrap();
            state
                .requests
                .push(percent_decode_str(line).decode_utf8_lossy().into_owned());
            state.fault
        };

        let is_azure = headers.contains("x-ms-version");
        let is_upload = line.starts_with("PUT ");
        let is_listing = line.contains("list-type=2") || line.contains("comp=list");
        let parameter = match (is_azure, is_upload) {
            // fake-gcs-server takes an upload of the XML API only with a signed URL.
            (false, true) => "?X-Goog-Algorithm=x",
            // Azurite cuts the pages itself, unless a key has signed the parameters.
            (true, false) if is_listing && line.contains("sig=") => {
                &format!("&maxresults={OBJECTS_PER_PAGE}")
            }
            _ => "",
        };
        // The response to HTTP/1.0 has no chunks, and ends the connection.
        let mut head = format!("{line}{parameter} HTTP/1.0\r\n{headers}");
        match fault.filter(|_| is_upload) {
            Some(Fault::UnansweredUpload) => return Ok(()),
            Some(Fault::RefusedUpload) if is_azure => {
                head = head.replace("se=2099", "se=2098").replace("x-kopia", "x-other");
            }
            Some(Fault::RefusedUpload) => {
                let error = "<Error><Code>AccessDenied</Code><Message>Access denied.</Message></Error>";
                return respond(client, "HTTP/1.0 403 Forbidden", error.as_bytes());
            }
            _ => {}
        }

        let mut response = Vec::new();
        server.write_all(&[head.as_bytes(), &body].concat())?;
        server.read_to_end(&mut response)?;
        let text = String::from_utf8_lossy(&response);
        let (status, _) = text.split_once('\r').unwrap_or_default();
        if is_listing && status.contains(" 200 ") {
            let (_, listing) = text.split_once("\r\n\r\n").unwrap();
            respond(client, status, self.page(line, listing, is_azure).as_bytes())
        } else if is_upload && !is_azure {
            // The emulator answers as the JSON API does. Like some proxies, this response has no ETag.
            respond(client, status, b"")
        } else {
            client.write_all(&response)
        }
    }

    /// Cuts a page from a listing. fake-gcs-server knows no pages, and omits `IsTruncated`.
    fn page(&self, request: &str, listing: &str, is_azure: bool) -> String {
        let (tag, name, token) = if is_azure {
            ("Blob", "<Name>", "&marker=")
        } else {
            ("Contents", "<Key>", "&continuation-token=")
        };
        let (open, close) = (format!("<{tag}>"), format!("</{tag}>"));
        let key = |object: &str| between(object, name, "<").unwrap().to_owned();
        let token = between(request, token, "&").unwrap_or_default();
        let token = percent_decode_str(token).decode_utf8_lossy().into_owned();

        let objects = listing.split(&open).skip(1);
        let objects = objects.map(|rest| format!("{open}{}{close}", rest.split_once(&close).unwrap().0));
        let mut objects: Vec<String> = objects.filter(|object| key(object) > token).collect();
        let next = match objects.get(OBJECTS_PER_PAGE) {
            Some(_) => key(&objects[OBJECTS_PER_PAGE - 1]),
            None => between(listing, "<NextMarker>", "<")
                .unwrap_or_default()
                .to_owned(),
        };
        let mut state = self.0.lock().unwrap();
        if is_azure && state.fault.is_none() && objects.len() <= OBJECTS_PER_PAGE {
            return listing.to_owned();
        }

        objects.truncate(OBJECTS_PER_PAGE);
        let objects = objects.concat();
        let (root, objects, end) = if is_azure {
            let end = format!("<NextMarker>{next}</NextMarker>");
            ("EnumerationResults", format!("<Blobs>{objects}</Blobs>"), end)
        } else {
            let is_truncated = !next.is_empty();
            let end = format!(
                "<IsTruncated>{is_truncated}</IsTruncated><NextContinuationToken>{next}</NextContinuationToken>"
            );
            ("ListBucketResult", objects, end)
        };

        let page = format!("<{root}>{objects}{end}</{root}>");
        match state.fault {
            Some(Fault::PageWithoutEnd) => page.replace(&end, ""),
            Some(Fault::CutPage) => format!("<{root}>{objects}"),
            Some(Fault::ForeignPage) => page.replace(name, &format!("{name}other/")),
            Some(Fault::RepeatedPage) if !token.is_empty() => state.truncated_page.clone(),
            _ => {
                if !next.is_empty() {
                    state.truncated_page.clone_from(&page);
                }
                page
            }
        }
    }
}

/// The text after `start`, up to `end` if that follows.
fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    text.split_once(start)?.1.split(end).next()
}

fn respond(mut client: &TcpStream, head: &str, body: &[u8]) -> io::Result<()> {
    let length = body.len();
    write!(
        client,
        "{head}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
    )?;
    client.write_all(body)
}

/// Handles each connection on its own thread. Disconnects are expected.
pub fn accept(handle: impl Fn(TcpStream) -> io::Result<()> + Clone + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let handle = handle.clone();
            thread::spawn(move || handle(client));
        }
    });
    address
}

/// Copies `requests` to the server, and its responses to the client.
fn tunnel(mut requests: impl Read + Send, mut client: &TcpStream, server: &TcpStream) {
    thread::scope(|scope| {
        scope.spawn(|| {
            let _ = io::copy(&mut requests, &mut &*server);
            server.shutdown(Shutdown::Write)
        });
        let _ = io::copy(&mut &*server, &mut client);
        let _ = client.shutdown(Shutdown::Both);
    });
}
