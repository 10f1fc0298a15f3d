//! Runs the pods of the operator's Jobs as processes of the real mover, on copies of the recorded repositories.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use axum_server::tls_rustls::RustlsConfig;
use holdfast_api::names::{MOVER_SERVICE_ACCOUNT, OP_LABEL, OWNER_UID_LABEL, PASSWORD_KEY};
use holdfast_fakecluster::Exit;
use holdfast_operator::context::Endpoint;
use holdfast_protocol::JOB_SPEC_ANNOTATION;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::results::Results;
use holdfast_runtime::{server, tls};
use jiff::Timestamp;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::recording::{ENGINES, PASSWORD, Recording, items, name, parse, text};

/// The size of the recorded block volumes.
const DEVICE_BYTES: u64 = 4 << 20;

pub struct Movers {
    directory: TempDir,
    /// The operation label of each pod that has run.
    pub operations: Mutex<Vec<String>>,
}

impl Movers {
    pub fn new(recording: &Recording) -> Self {
        let movers = Self {
            directory: tempfile::tempdir().unwrap(),
            operations: Mutex::default(),
        };
        for engine in ENGINES {
            recording.copy_repository(engine, &movers.directory(engine));
        }
        movers
    }

    /// The repository of an engine, the target of the Restore with this UID, or `source`, which every backup reads.
    pub fn directory(&self, name: &str) -> PathBuf {
        let directory = self.directory.path().join(name);
        fs::create_dir_all(&directory).unwrap();
        directory
    }

    pub fn run(&self, pod: &Value) -> Exit {
        let metadata = &pod["metadata"];
        let operation = text(&metadata["labels"][OP_LABEL]);
        self.operations.lock().unwrap().push(operation.to_owned());

        let scratch = tempfile::tempdir().unwrap();
        let file = |name: &str, contents: &str| {
            let path = scratch.path().join(name);
            fs::write(&path, contents).unwrap();
            path
        };
        let spec = self.localize(
            parse(text(&metadata["annotations"][JOB_SPEC_ANNOTATION])),
            &self.target(pod),
        );
        let user = format!(
            "system:serviceaccount:{}:{MOVER_SERVICE_ACCOUNT}",
            text(&metadata["namespace"])
        );
        let termination = file("termination", "");
        file(PASSWORD_KEY, PASSWORD);
        let output = Command::new(env!("CARGO_BIN_EXE_formats-mover"))
            // See `tags::KOPIA`.
            .env_remove("KOPIA_BIN")
            .env("HOLDFAST_WORK_PATH", file("work.json", &spec.to_string()))
            .env("HOLDFAST_SECRET_DIR", scratch.path())
            .env("HOLDFAST_CACHE_DIR", self.directory("cache"))
            .env("HOLDFAST_TOKEN_PATH", file("token", &user))
            .env("HOLDFAST_HEARTBEAT_PATH", file("heartbeat", ""))
            .env("HOLDFAST_TERMINATION_PATH", &termination)
            .output()
            .unwrap();

        let message = fs::read_to_string(termination).unwrap();
        eprintln!("pod {}: {message}", name(pod));
        Exit {
            succeeded: output.status.success(),
            message,
        }
    }

    /// The volume that a restore's pod writes. An image file stands in for a block volume.
    fn target(&self, pod: &Value) -> PathBuf {
        let directory = self.directory(text(&pod["metadata"]["labels"][OWNER_UID_LABEL]));
        if items(&pod["spec"]["containers"][0]["volumeDevices"]).is_empty() {
            return directory;
        }
        let device = directory.join("device");
        let file = fs::File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&device);
        file.unwrap().set_len(DEVICE_BYTES).unwrap();
        device
    }

    /// Replaces the container's paths in a job spec, and keeps the mover from changing its user.
    fn localize(&self, mut spec: Value, target: &Path) -> Value {
        let engine = text(&spec["repository"]["engine"]).to_lowercase();
        spec["repository"]["backend"]["filesystem"]["path"] = json!(self.directory(&engine));
        spec["repository"].as_object_mut().unwrap().remove("user");
        if let Some(item) = spec.pointer_mut("/operation/restore/item") {
            item["to"] = json!(target);
        }
        if let Some(item) = spec.pointer_mut("/operation/backup/items/0") {
            item["readFrom"] = json!(self.directory("source"));
        }
        spec
    }
}

/// Receives the movers' listings on a loopback port. The server has its own thread, because the whole cluster waits
/// while a mover runs.
pub fn serve(results: &Results) -> Endpoint {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let server_name = "holdfast".to_owned();
    let renewal = tls::renew(None, std::slice::from_ref(&server_name), Timestamp::now());
    let certificates = renewal.unwrap().changed.unwrap();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();

    let config = RustlsConfig::from_config(certificates.server_config().unwrap());
    let router = results.router();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let serving = server::serve_https(listener, config, router, Leadership::always(), Default::default());
        runtime.unwrap().block_on(serving).unwrap();
    });
    Endpoint {
        address,
        server_name,
        ca: certificates.bundle(),
    }
}
