//! Tests that a backup names the cause of a provider's refusal. A proxy gives the responses of the providers.

use crate::bucket::Bucket;
use crate::persistent_cache::RETRY;
use crate::support::{OUTAGE_TIMEOUT, Run, on_both_engines};
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::work::{CacheSizes, EngineKind, Operation};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;

/// An S3 error, and the start of the requests that get it.
#[derive(Clone, Copy)]
struct Refusal {
    requests: &'static str,
    status: &'static str,
    code: &'static str,
    message: &'static str,
}

impl Refusal {
    /// Refuses one request, or forwards it to `server`.
    fn handle(self, mut client: &TcpStream, server: SocketAddr) -> io::Result<()> {
        let mut reader = BufReader::new(client);
        let mut head = String::new();
        while reader.read_line(&mut head)? > 2 {}
        let length = head
            .to_lowercase()
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = reader.take(length.unwrap_or(0));

        if head.starts_with(self.requests) {
            io::copy(&mut body, &mut io::sink())?;
            let (status, code, message) = (self.status, self.code, self.message);
            let error = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
            return write!(client, "HTTP/1.1 {status}\r\nConnection: close\r\n\r\n{error}");
        }

        let mut server = TcpStream::connect(server)?;
        write!(server, "{}\r\nConnection: close\r\n\r\n", head.trim_end())?;
        io::copy(&mut body, &mut server)?;
        io::copy(&mut server, &mut client).map(drop)
    }

    /// Asserts that a backup with a cache volume fails once, with this class and cause.
    #[track_caller]
    fn assert_explained(self, engine: EngineKind, class: FailureClass, cause: &str) -> Run {
        let mut bucket = Bucket::new(engine);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = std::mem::replace(&mut bucket.address, listener.local_addr().unwrap());
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                thread::spawn(move || self.handle(&client, server));
            }
        });

        let fixture = &bucket.fixture;
        fixture.directory("cache", 0o777);
        let items = vec![fixture.item("uid")];
        let mut spec = fixture.spec(Operation::Backup { items });
        spec.repository.cache = Some(CacheSizes::default());
        let mut command = bucket.command(spec);
        command.env("HOLDFAST_CACHE_DIR", fixture.path("cache"));
        command.env(OUTAGE_TIMEOUT, "1");
        let run = fixture.finish(command);

        assert_eq!(run.class(), Some(class), "{}", run.message);
        assert!(run.cause().contains(cause), "{}", run.message);
        assert!(!run.stdout.contains(RETRY), "{}", run.stdout);
        run
    }
}

on_both_engines! {
    |engine| engine;
    storage_cap_of_b2_is_a_full_repository, "slow, needs kopia";
    download_cap_of_b2_is_not_blamed_on_the_credentials, "slow, needs kopia";
    permanent_redirect_of_aws_names_the_region, "slow, needs kopia";
}

fn storage_cap_of_b2_is_a_full_repository(engine: EngineKind) {
    let refusal = Refusal {
        requests: "PUT ",
        status: "403 Forbidden",
        code: "AccessDenied",
        message: "Cannot upload files, storage cap exceeded. See the Caps &amp; Alerts page to increase your cap.",
    };
    refusal.assert_explained(engine, FailureClass::RepositoryFull, "raise the quota");
}

fn download_cap_of_b2_is_not_blamed_on_the_credentials(engine: EngineKind) {
    let refusal = Refusal {
        requests: "GET ",
        status: "403 Forbidden",
        code: "AccessDenied",
        message: "Cannot download file, download bandwidth or transaction (Class B) cap exceeded.",
    };
    let run = refusal.assert_explained(engine, FailureClass::BackendUnreachable, "daily cap");
    assert!(!run.stderr.contains("waiting for the storage"), "{}", run.stderr);
}

fn permanent_redirect_of_aws_names_the_region(engine: EngineKind) {
    let refusal = Refusal {
        requests: "",
        status: "301 Moved Permanently",
        code: "PermanentRedirect",
        message: "The bucket you are attempting to access must be addressed using the specified endpoint.",
    };
    refusal.assert_explained(engine, FailureClass::BackendUnreachable, "another region");
}
