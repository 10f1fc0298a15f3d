//! Reads the operator's API requests from the API server's audit log, so that benchmarks do not depend on the
//! operator's own counts.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_api::names;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;

/// One request of the operator: a subset of an `audit.k8s.io/v1` Event.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Request {
    pub verb: String,
    pub request_received_timestamp: Timestamp,
    stage: String,
    object_ref: Target,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Target {
    api_group: String,
    resource: String,
    namespace: String,
}

impl Request {
    /// The plural name, such as `snapshots`.
    pub fn resource(&self) -> &str {
        &self.object_ref.resource
    }

    pub fn is(&self, verb: &str, resource: &str) -> bool {
        self.verb == verb && self.resource() == resource
    }

    /// Whether the request is a write, successful or not, of anything but an Event.
    pub fn is_write(&self) -> bool {
        !["get", "list", "watch"].contains(&self.verb.as_str()) && self.resource() != "events"
    }

    /// Whether the request reads a page of the Snapshots of all namespaces.
    pub fn lists_all_snapshots(&self) -> bool {
        self.is("list", "snapshots") && self.object_ref.namespace.is_empty()
    }
}

/// Writes an audit policy to `directory` and returns the API server flags that log there.
pub fn flags(directory: &Path) -> Result<Vec<String>> {
    let policy = json!({
        "apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"],
        "rules": [{
            "level": "Metadata",
            "users": [format!("system:serviceaccount:{}:holdfast-operator", names::OPERATOR_NAMESPACE)],
        }],
    });
    fs::create_dir_all(directory)?;
    fs::write(directory.join("policy.json"), policy.to_string())?;
    fs::write(directory.join("audit.log"), "")?;
    Ok(vec![
        format!("--audit-policy-file={}/policy.json", directory.display()),
        format!("--audit-log-path={}/audit.log", directory.display()),
        // In megabytes. The reader does not follow a rotation.
        "--audit-log-maxsize=100000".to_owned(),
    ])
}

/// The requests made since the recording started.
pub struct Recording {
    log: BufReader<File>,
    line: String,
    requests: Vec<Request>,
}

impl Recording {
    /// Starts at the current end of the log in `directory`.
    pub fn start(directory: &Path) -> Result<Self> {
        let mut file = File::open(directory.join("audit.log"))?;
        std::io::Seek::seek(&mut file, std::io::SeekFrom::End(0))?;
        Ok(Self {
            log: BufReader::new(file),
            line: String::new(),
            requests: Vec::new(),
        })
    }

    /// The requests so far, in order of their responses. A watch counts when it starts.
    pub fn requests(&mut self) -> Result<&[Request]> {
        while self.log.read_line(&mut self.line)? > 0 && self.line.ends_with('\n') {
            let line = std::mem::take(&mut self.line);
            // The recording can start in the middle of a line.
            if line.starts_with(r#"{"kind":"Event""#) {
                let request: Request = serde_json::from_str(&line).context("cannot parse the audit log")?;
                if request.verb != "watch" || request.stage == "ResponseStarted" {
                    self.requests.push(request);
                }
            }
        }
        Ok(&self.requests)
    }

    pub fn count(&mut self, matches: impl Fn(&Request) -> bool) -> Result<f64> {
        Ok(self.requests()?.iter().filter(|request| matches(request)).count() as f64)
    }

    /// Waits until the requests satisfy `done`. `description` completes "timed out waiting for …".
    pub async fn until(&mut self, description: &str, mut done: impl FnMut(&[Request]) -> bool) -> Result<()> {
        let started = Instant::now();
        while !done(self.requests()?) {
            ensure!(
                started.elapsed() < super::TIMEOUT,
                "timed out waiting for {description}"
            );
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }

    /// Waits until the operator has not accessed a backup resource, Job or ConfigMap for two seconds.
    pub async fn until_quiet(&mut self) -> Result<()> {
        let started = Timestamp::now();
        self.until("the operator to become idle", |requests| {
            let last = requests.iter().rfind(|r| {
                r.object_ref.api_group == names::GROUP || ["jobs", "configmaps"].contains(&r.resource())
            });
            let since = last.map_or(started, |r| r.request_received_timestamp.max(started));
            Timestamp::now().duration_since(since).as_secs() >= 2
        })
        .await
    }
}
