//! Starts the servers of the backends on the loopback interface.

use super::gateway::Gateway;
use crate::network;
use holdfast_devcluster::sh;
use holdfast_engine::Location;
use holdfast_engine::kopia::Kopia;
use holdfast_protocol::backend::BackendAccess;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The keys and values of a Secret.
type Keys = Vec<(&'static str, String)>;

/// A running server and the ways to reach it.
pub struct Server {
    host: Host,
    pub kopia: Kopia,
    /// The location with the given name, which is prepared for a new repository.
    pub access: Box<dyn Fn(&str) -> BackendAccess + Send + Sync>,
    /// A bucket or directory that does not exist and that kopia cannot create.
    pub missing: BackendAccess,
    pub keys: Keys,
    /// Secrets that must be refused, each with a part of the error.
    pub wrong_keys: Vec<(Keys, &'static str)>,
    /// A part of `keys` that must never be shown.
    secret: String,
    /// Whether kopia waits for the server until the command times out.
    pub retries_forever: bool,
}

impl Server {
    pub fn location(&self, name: &str) -> Location {
        self.load(&(self.access)(name), &self.keys)
    }

    /// Reads the credentials from files, as a mover does.
    pub fn load(&self, access: &BackendAccess, keys: &[(&str, String)]) -> Location {
        let mount = tempfile::tempdir().unwrap();
        for (key, value) in keys {
            fs::write(mount.path().join(key), value).unwrap();
        }
        let location = Location::load(access, mount.path()).unwrap();
        self.assert_no_secret(&format!("{location} {location:?}"));
        location
    }

    /// The location `main` of an SFTP server, behind a relay on this local port.
    pub fn sftp_location_through(&self, relay: u16) -> Location {
        let mut access = (self.access)("main");
        let BackendAccess::Sftp { port, .. } = &mut access else {
            panic!("not an SFTP server");
        };
        let mut keys = self.keys.clone();
        for (_, value) in &mut keys {
            *value = value.replace(&format!("]:{port} "), &format!("]:{relay} "));
        }
        *port = relay;
        self.load(&access, &keys)
    }

    pub fn address(&self) -> SocketAddr {
        self.host.address
    }

    /// Where a server of SFTP or WebDAV stores the location with this name.
    pub fn directory(&self, name: &str) -> PathBuf {
        self.host.path("data").join(name)
    }

    /// The arguments of every kopia process so far.
    pub fn kopia_arguments(&self) -> String {
        fs::read_to_string(self.host.path("arguments")).unwrap()
    }

    pub fn assert_no_secret(&self, text: &str) {
        assert!(!text.contains(&self.secret), "{text}");
    }

    pub fn gateway(&self) -> &Gateway {
        self.host.gateway.as_ref().unwrap()
    }

    pub fn stop(&mut self) {
        self.host.stop();
    }
}

/// The process, address and files of a server. Dropping it kills the process.
struct Host {
    program: PathBuf,
    kopia: PathBuf,
    address: SocketAddr,
    process: Option<Child>,
    gateway: Option<Gateway>,
    directory: TempDir,
}

impl Drop for Host {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Host {
    fn new(program: &str) -> Self {
        let kopia = crate::cli::binary();
        let program = sh::which(program).unwrap_or_else(|| panic!("{program} is not in PATH"));
        Self {
            program,
            kopia,
            address: TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap(),
            process: None,
            gateway: None,
            directory: tempfile::tempdir().unwrap(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts the server and waits until it listens.
    fn start(&mut self, command: &mut Command) {
        let log_path = self.path("log");
        let log = fs::File::create(&log_path).unwrap();
        command
            .current_dir(self.directory.path())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        let process = self.process.insert(command.spawn().unwrap());
        let started = Instant::now();
        while TcpStream::connect(self.address).is_err() {
            let is_starting = process.try_wait().unwrap().is_none() && started.elapsed().as_secs() < 240;
            assert!(
                is_starting,
                "{command:?} did not start: {:?}",
                fs::read_to_string(&log_path)
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Sends an HTTP request that must succeed. `target` is the method and the path.
    fn request(&self, target: &str, body: &str) {
        let mut server = TcpStream::connect(self.address).unwrap();
        let mut response = String::new();
        let headers = "Host: 127.0.0.1\r\nContent-Type: application/json\r\nConnection: close";
        let request = format!(
            "{target} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        server.write_all(request.as_bytes()).unwrap();
        server.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 20"), "{target}: {response}");
    }

    /// An engine whose kopia records its arguments.
    fn kopia(&self) -> Kopia {
        let script = format!(
            "#!/bin/sh\necho \"$*\" >> '{}'\nexec '{}' \"$@\"\n",
            self.path("arguments").display(),
            self.kopia.display()
        );
        // Written by a child process to avoid ETXTBSY when another test thread forks.
        self.shell("printf %s \"$1\" > kopia && chmod 755 kopia", Path::new(&script));
        Kopia {
            binary: Some(self.path("kopia")),
            ..Kopia::default()
        }
    }

    /// Runs a script in the server's directory, with `argument` as `$1`, and returns its output.
    fn shell(&self, script: &str, argument: &Path) -> String {
        let mut command = sh::cmd("sh", ["-c", script, "sh"]);
        sh::run(script, command.arg(argument).current_dir(self.directory.path())).unwrap()
    }
}

const AZURE_KEY: &str = "a2V5a2V5a2V5";
/// An account SAS token with all blob permissions, signed with [`AZURE_KEY`].
const AZURE_SAS: &str = "sv=2019-12-12&ss=b&srt=sco&sp=rwdlac&se=2099-01-01T00:00:00Z\
    &sig=AYKKDKVqOwGkQg0Z3ndV1ZdPEJoA8S6bDwAF6Xfy9pI%3D";

pub fn azure_key() -> Server {
    azure(
        "AZURE_STORAGE_KEY",
        AZURE_KEY.to_owned(),
        "b3RoZXI=".to_owned(),
        AZURE_KEY,
    )
}

pub fn azure_sas() -> Server {
    // The Azure portal shows tokens with a leading question mark.
    let token = format!("?{AZURE_SAS}");
    let altered = AZURE_SAS.replace("2099", "2098");
    azure("AZURE_STORAGE_SAS_TOKEN", token, altered, "AYKKDKVqOwGkQg0Z3ndV")
}

fn azure(key: &'static str, value: String, wrong: String, secret: &str) -> Server {
    let mut host = Host::new("azurite-blob");
    let mut command = Command::new(&host.program);
    command
        .args([
            "--inMemoryPersistence",
            "--disableTelemetry",
            "--skipApiVersionCheck",
            "--silent",
        ])
        .args(["--blobPort", &host.address.port().to_string()])
        .env("AZURITE_ACCOUNTS", format!("acct:{AZURE_KEY}"));
    host.start(&mut command);
    host.gateway = Some(Gateway::start(host.address));
    host.request(&format!("PUT /acct/backups?restype=container&{AZURE_SAS}"), "");
    let access = |container: &str, name: &str| BackendAccess::Azure {
        account: "acct".to_owned(),
        container: container.to_owned(),
        prefix: format!("{name}/"),
    };
    Server {
        kopia: host.kopia(),
        access: Box::new(move |name| access("backups", name)),
        missing: access("mistyped", "main"),
        keys: vec![(key, value)],
        wrong_keys: vec![(vec![(key, wrong)], "RESPONSE 403")],
        secret: secret.to_owned(),
        retries_forever: false,
        host,
    }
}

/// The emulator accepts any token, so a stub issues or refuses them.
pub fn gcs() -> Server {
    let mut host = Host::new("fake-gcs-server");
    let mut command = Command::new(&host.program);
    command
        .args(["-scheme", "http", "-host", "127.0.0.1", "-backend", "memory"])
        .args(["-port", &host.address.port().to_string()])
        .args([
            "-public-host",
            "storage.googleapis.com",
            "-external-url",
            "https://storage.googleapis.com",
        ]);
    host.start(&mut command);
    host.gateway = Some(Gateway::start(host.address));
    host.request("POST /storage/v1/b?project=test", r#"{"name":"backups"}"#);
    let tokens = network::http(|request| {
        if request.starts_with("POST /valid ") {
            (
                200,
                r#"{"access_token":"token","token_type":"Bearer","expires_in":3600}"#.to_owned(),
            )
        } else {
            (400, r#"{"error":"invalid_grant"}"#.to_owned())
        }
    });
    let private_key = host.shell(
        "openssl genpkey -algorithm RSA -out \"$1\" && cat \"$1\"",
        Path::new("key.pem"),
    );
    let keys = |path: &str| {
        let key = serde_json::json!({
            "type": "service_account", "project_id": "test", "client_email": "backup@test.iam.gserviceaccount.com",
            "private_key_id": "1", "private_key": private_key, "token_uri": format!("http://{tokens}/{path}"),
        });
        vec![("KOPIA_GCS_CREDENTIALS", key.to_string())]
    };
    let access = |bucket: &str, name: &str| BackendAccess::Gcs {
        bucket: bucket.to_owned(),
        prefix: format!("{name}/"),
    };
    Server {
        kopia: host.kopia(),
        access: Box::new(move |name| access("backups", name)),
        missing: access("mistyped", "main"),
        keys: keys("valid"),
        wrong_keys: vec![(keys("revoked"), "invalid_grant")],
        secret: private_key.lines().nth(5).unwrap().to_owned(),
        retries_forever: true,
        host,
    }
}

pub fn sftp() -> Server {
    let mut host = Host::new("sshd");
    // As root, sshd would need a user and a directory for privilege separation. The account `nobody` may be locked.
    let is_root = rustix::process::geteuid().is_root();
    let user = if is_root {
        "daemon".to_owned()
    } else {
        host.shell("id -un", Path::new("")).trim().to_owned()
    };
    let setup = format!(
        "cp \"$1\" sshd && for key in host user other; do ssh-keygen -q -N '' -t ed25519 -f $key; done && chown -R {user} ."
    );
    host.shell(&setup, &host.program);
    let mut command = Command::new(host.path("sshd"));
    command
        .args(["-D", "-e", "-f", "/dev/null", "-h"])
        .arg(host.path("host"));
    for option in [
        format!("ListenAddress={}", host.address),
        format!("AuthorizedKeysFile={}", host.path("user.pub").display()),
        "StrictModes=no".to_owned(),
        "PidFile=none".to_owned(),
        "Subsystem=sftp internal-sftp".to_owned(),
    ] {
        command.arg("-o").arg(option);
    }
    if is_root {
        command.uid(1).gid(1);
    }
    host.start(&mut command);
    let root = host.path("data");
    sftp_server(host, user, root)
}

/// An SFTP server that cannot report its capacity, because it lacks the extension `statvfs`.
pub fn rclone_sftp() -> Server {
    let mut host = Host::new("rclone");
    let setup = "mkdir data && for key in host user other; do ssh-keygen -q -N '' -t ed25519 -f $key; done";
    host.shell(setup, Path::new(""));

    let mut command = Command::new(&host.program);
    command.args([
        "serve",
        "sftp",
        "data",
        "--key=host",
        "--authorized-keys=user.pub",
    ]);
    command.arg(format!("--addr={}", host.address));
    host.start(&mut command);
    sftp_server(host, "user".to_owned(), "/".into())
}

/// Describes a running server whose directory has the SSH keys `host`, `user` and `other`.
fn sftp_server(host: Host, user: String, root: PathBuf) -> Server {
    let port = host.address.port();
    let read = |name: &str| fs::read_to_string(host.path(name)).unwrap();
    let keys = |private_key: &str, host_key: &str| {
        vec![
            ("KOPIA_SFTP_KEY_DATA", read(private_key)),
            (
                "KOPIA_SFTP_KNOWN_HOSTS",
                format!("[127.0.0.1]:{port} {}", read(host_key)),
            ),
        ]
    };
    let access = move |path: &Path| BackendAccess::Sftp {
        host: "127.0.0.1".to_owned(),
        port,
        username: user.clone(),
        path: path.display().to_string(),
    };
    Server {
        kopia: host.kopia(),
        missing: access(Path::new("/mistyped/main")),
        access: Box::new(move |name| access(&root.join(name))),
        keys: keys("user", "host.pub"),
        wrong_keys: vec![
            (keys("other", "host.pub"), "unable to authenticate"),
            (keys("user", "other.pub"), "key mismatch"),
        ],
        secret: read("user").lines().nth(4).unwrap().to_owned(),
        retries_forever: false,
        host,
    }
}

pub fn web_dav() -> Server {
    const PASSWORD: &str = "not-to-be-seen";
    let mut host = Host::new("rclone");
    let address = host.address;
    let root = host.path("data");
    fs::create_dir(&root).unwrap();
    let mut command = Command::new(&host.program);
    command
        .args(["serve", "webdav", "data", "--user", "backup", "--pass", PASSWORD])
        .args(["--dir-cache-time", "0s", "--addr", &address.to_string()]);
    host.start(&mut command);
    let access = move |name: &str| BackendAccess::WebDav {
        url: format!("http://{address}/{name}"),
    };
    let keys = |password: &str| {
        vec![
            ("KOPIA_WEBDAV_USERNAME", "backup".to_owned()),
            ("KOPIA_WEBDAV_PASSWORD", password.to_owned()),
        ]
    };
    Server {
        kopia: host.kopia(),
        access: Box::new(move |name| {
            fs::create_dir_all(root.join(name)).unwrap();
            access(name)
        }),
        missing: access("mistyped"),
        keys: keys(PASSWORD),
        wrong_keys: vec![(keys("another"), ": 401")],
        secret: PASSWORD.to_owned(),
        retries_forever: false,
        host,
    }
}
